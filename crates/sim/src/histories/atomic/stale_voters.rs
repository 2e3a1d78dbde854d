//! Tests of voters that change before a returned voter has caught up (`L27`, `U13`).

use std::time::Duration;

use hearsay_proto::Config;

use super::absences::{Fault, SECOND, awaited, coordinator_first, end_faults, miss_an_update};
use super::restarts::Deployment;
use super::users::Users;

/// Three voters, of which one has exited. The new coordinator lacks an update, and is a quorum by itself.
/// It was elected because the other voter had been absent too.
struct Failover {
    deployment: Deployment,
    exited: usize,
    stale: usize,
    /// The only member that has the update.
    current: usize,
}

impl Failover {
    /// Returns `elapsed` after the exit. The exited voter's clock was fast, which delays the repair of its update.
    fn new(config: &Config, has_disks: bool, elapsed: Duration) -> Failover {
        let attempt = |seed| {
            let mut users = Users::new(seed, 3, 0, config.clone());
            if has_disks {
                users.world.add_disks(Duration::from_millis(5));
            }
            let mut deployment = Deployment::start_all(users, 3, 3);
            let [exited, stale, current] = coordinator_first(&deployment, 3)[..] else { unreachable!() };
            deployment.users.world.hosts[exited].clock_offset_ms = 9_990;
            miss_an_update(&mut deployment, exited, &[stale], Fault::Mute);
            deployment.users.world.pause(current);
            deployment.users.run_for(SECOND * 5);
            deployment.users.world.resume(current);
            deployment.users.run_for(SECOND / 2);
            assert!(update(&mut deployment.users, exited, SECOND / 10));
            deployment.stop(exited, false);
            deployment.users.world.hosts[exited].clock_offset_ms = 0;
            end_faults(&mut deployment, &[stale]);
            deployment.users.run_for(elapsed);
            let is_reached =
                deployment.users.coordinator() == Some(stale) && !deployment.users.has_all(stale);
            is_reached.then_some(Failover { deployment, exited, stale, current })
        };
        (1..50).find_map(attempt).expect("the stale voter wins an election")
    }

    fn cut_off_current(&mut self) {
        self.deployment.users.world.network.partition(|host| u32::from(host == self.current));
    }

    /// Checks that updates on `caller` wait for the partitioned voter, and then continue from its value.
    fn assert_waits(&mut self, caller: usize) {
        let has_resolved = update(&mut self.deployment.users, caller, SECOND * 31);
        assert_eq!((has_resolved, &self.deployment.users.failure), (false, &None));
        assert!(awaited(&self.deployment, self.stale) > 0);
        end_faults(&mut self.deployment, &[]);
        assert!(update(&mut self.deployment.users, caller, SECOND * 20));
        assert_eq!(
            (reports_loss(&self.deployment, self.stale), &self.deployment.users.failure),
            (false, &None)
        );
    }
}

/// Updates a key without older versions. The repair of an older version would also deliver the newest one.
fn update(users: &mut Users, host: usize, time: Duration) -> bool {
    users.update(host, 1, time)
}

pub(super) fn reports_loss(deployment: &Deployment, host: usize) -> bool {
    let world = &deployment.users.world;
    world.gossip(host).unwrap().updates_lost(world.clock(host)).is_some()
}

pub(super) fn is_ready(deployment: &Deployment, host: usize) -> bool {
    deployment.users.world.gossip(host).unwrap().is_ready()
}

/// Starts `count` voters, of which the last misses an update. All others but one then exit, `gap` apart.
/// Returns the hosts, beginning with the exited coordinator and the survivor that has the update.
fn one_current_survivor(seed: u64, count: usize, gap: Duration) -> (Deployment, Vec<usize>) {
    let mut deployment = Deployment::start_all(Users::new(seed, count, 0, Config::lan()), count, count);
    let hosts = coordinator_first(&deployment, count);
    let (present, absent) = hosts.split_at(count - 1);
    deployment.users.world.hosts[hosts[0]].clock_offset_ms = 9_990;
    miss_an_update(&mut deployment, hosts[0], absent, Fault::Mute);
    deployment.users.run_for(SECOND * 2);
    assert!(update(&mut deployment.users, hosts[0], SECOND / 10));
    end_faults(&mut deployment, absent);
    for host in present.iter().filter(|host| **host != hosts[1]) {
        deployment.stop(*host, false);
        deployment.users.run_for(gap);
    }
    deployment.users.world.hosts[hosts[0]].clock_offset_ms = 0;
    deployment.users.run_for(SECOND * 2);
    (deployment, hosts)
}

/// Checks that updates continue on the host `current` while it is partitioned from all others.
fn assert_keeps_quorum(deployment: &mut Deployment, current: usize, stale: usize) {
    assert!(!deployment.users.has_all(stale));
    deployment.users.world.network.partition(|host| u32::from(host == current));
    assert!(!update(&mut deployment.users, stale, SECOND * 70));
    assert!(update(&mut deployment.users, current, SECOND * 10));
    end_faults(deployment, &[]);
    deployment.users.run_for(SECOND * 20);
    assert!(update(&mut deployment.users, stale, SECOND * 10));
    assert_eq!(deployment.users.failure, None);
    let world = &deployment.users.world;
    assert_eq!(world.gossip(current).unwrap().voters().len(), world.up().count());
}

#[test]
fn the_quorum_stays_with_the_voter_that_has_the_update() {
    // One election, several elections, and a revival.
    for (count, gap) in [(3, Duration::ZERO), (5, SECOND), (4, Duration::ZERO)] {
        for seed in 1..=3 {
            let (mut deployment, hosts) = one_current_survivor(seed, count, gap);
            assert_keeps_quorum(&mut deployment, hosts[1], hosts[count - 1]);
        }
    }
}

#[test]
fn a_member_that_has_copied_a_stale_voter_forms_no_quorum_with_it() {
    let attempt = |seed| {
        let (mut deployment, hosts) = one_current_survivor(seed, 3, Duration::ZERO);
        deployment.start(hosts[0]);
        deployment.users.run_for(SECOND * 2);
        (!deployment.users.has_all(hosts[0])).then_some((deployment, hosts))
    };
    let (mut deployment, hosts) = (1..50).find_map(attempt).expect("the new member copies the stale voter");
    assert!(is_ready(&deployment, hosts[0]));
    assert_keeps_quorum(&mut deployment, hosts[1], hosts[0]);
}

/// Checks that the host `stale` still knows of its absence just before the missed update is repaired.
fn assert_stays_stale(deployment: &mut Deployment, stale: usize, time: Duration) {
    deployment.users.run_for(time);
    assert!(!deployment.users.has_all(stale));
    let others: Vec<usize> = deployment.users.world.up().filter(|host| *host != stale).collect();
    others.into_iter().for_each(|host| deployment.stop(host, false));
    deployment.users.run_for(SECOND * 10);
    assert!(reports_loss(deployment, stale));
}

#[test]
fn a_new_voter_confirms_no_snapshot_from_before_the_update() {
    let (mut deployment, hosts) = one_current_survivor(1, 3, Duration::ZERO);
    deployment.users.world.start(hosts[0], &[hosts[2]]);
    deployment.users.run_for(SECOND);
    assert!(deployment.users.has_all(hosts[0]));
    assert_stays_stale(&mut deployment, hosts[2], SECOND * 7);
}

#[test]
fn a_voter_that_only_suspected_the_stale_one_confirms_no_snapshot_from_before_the_update() {
    let mut deployment = Deployment::start_all(Users::new(1, 3, 0, Config::lan()), 2, 2);
    let [writer, stale] = coordinator_first(&deployment, 2)[..] else { unreachable!() };
    // The third voter is slower to declare a death, which prolongs the brief state that this test needs.
    deployment.users.world.config.detector.patience *= 4;
    deployment.start(2);
    deployment.users.run_for(SECOND * 5);
    deployment.users.world.hosts[writer].clock_offset_ms = 9_990;
    deployment.users.world.pause(stale);
    deployment.users.run_for(SECOND * 9);
    assert!(update(&mut deployment.users, writer, SECOND / 10));
    deployment.stop(writer, false);
    deployment.users.world.resume(stale);
    assert_stays_stale(&mut deployment, stale, SECOND * 10);
}

#[test]
fn a_voter_stays_stale_if_a_missed_value_exceeds_its_limit() {
    let mut deployment = Deployment::start_all(Users::new(1, 2, 0, Config::lan()), 1, 1);
    deployment.users.world.config.limits.value_bytes_max = 64;
    deployment.start(1);
    deployment.users.run_for(SECOND * 5);
    miss_an_update(&mut deployment, 0, &[1], Fault::Partition);
    let set = deployment
        .users
        .world
        .command(0, |gossip, now| gossip.set(now, b"large", [0; 65].into(), None).is_ok());
    assert_eq!(set, Some(true));
    end_faults(&mut deployment, &[]);
    deployment.users.run_for(SECOND * 150);
    deployment.stop(0, false);
    deployment.users.run_for(SECOND * 10);
    assert!(reports_loss(&deployment, 1));
}

#[test]
fn a_voter_without_room_for_the_missed_update_stays_stale() {
    for has_disks in [false, true] {
        let mut failover = Failover::new(&Config::lan(), has_disks, SECOND * 2);
        let users = &mut failover.deployment.users;
        users.exhaust_memory(failover.stale, true);
        users.run_for(SECOND * 150);
        assert!(!users.has_all(failover.stale));
        failover.cut_off_current();
        failover.deployment.users.run_for(SECOND);
        failover.deployment.users.exhaust_memory(failover.stale, false);
        failover.assert_waits(failover.stale);
    }
}

#[test]
fn a_stale_coordinator_waits_for_the_partitioned_voter() {
    let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
    failover.cut_off_current();
    failover.deployment.users.run_for(SECOND * 70);
    failover.assert_waits(failover.stale);
}

#[test]
fn equal_snapshots_from_before_the_timestamp_of_the_update_do_not_end_the_absence() {
    for has_disks in [false, true] {
        let mut failover = Failover::new(&Config::lan(), has_disks, SECOND * 10);
        failover.cut_off_current();
        failover.assert_waits(failover.stale);
    }
}

#[test]
fn a_new_member_becomes_synced_from_a_waiting_voter_but_does_not_end_the_wait() {
    // After 10 s the partitioned voter is dead, so the new member never hears of it.
    for delay in [0, 10] {
        let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
        failover.cut_off_current();
        failover.deployment.users.run_for(SECOND * delay);
        failover.deployment.start(failover.exited);
        failover.deployment.users.run_for(SECOND * 30);
        assert!(is_ready(&failover.deployment, failover.exited), "after {delay} s");
        failover.assert_waits(failover.exited);
    }
}

#[test]
fn a_new_member_reports_that_its_updates_wait_for_a_stale_voter() {
    let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
    failover.cut_off_current();
    let Failover { mut deployment, exited, .. } = failover;
    let waited =
        |users: &Users| users.world.gossip(exited).unwrap().awaited_catch_up(users.world.clock(exited));
    deployment.start(exited);
    deployment.users.run_for(SECOND * 30);
    assert_eq!(waited(&deployment.users), None, "it has seen no update");
    assert!(!update(&mut deployment.users, exited, SECOND * 15));
    assert!(waited(&deployment.users) >= Some(SECOND * 15));
    end_faults(&mut deployment, &[]);
    deployment.users.run_for(SECOND * 20);
    assert_eq!(waited(&deployment.users), None);
}

#[test]
fn a_new_member_reports_the_loss_if_the_waiting_voter_exits() {
    let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
    failover.cut_off_current();
    let Failover { mut deployment, exited, stale, .. } = failover;
    deployment.users.run_for(SECOND * 10);
    deployment.start(exited);
    deployment.users.run_for(SECOND * 20);
    deployment.stop(stale, false);
    deployment.users.run_for(SECOND * 10);
    assert!(reports_loss(&deployment, exited));
}

#[test]
fn updates_continue_while_the_current_voter_is_reachable_and_without_it_after_the_catch_up() {
    let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
    assert!(update(&mut failover.deployment.users, failover.current, SECOND * 5));
    failover.deployment.users.run_for(SECOND * 10);
    failover.cut_off_current();
    assert!(update(&mut failover.deployment.users, failover.stale, SECOND * 15));
    assert_eq!(
        (reports_loss(&failover.deployment, failover.stale), failover.deployment.users.failure),
        (false, None)
    );
}

#[test]
fn an_exit_an_operator_or_a_timeout_ends_the_wait_for_a_voter_that_never_returns() {
    for ending in ["exit", "operator", "timeout"] {
        let mut config = Config::lan();
        config.locks.presume_dead_after = (ending == "timeout").then_some(20_000_000);
        let mut failover = Failover::new(&config, false, SECOND * 2);
        let Failover { ref mut deployment, exited, stale, current } = failover;
        if ending == "exit" {
            deployment.stop(current, false);
        } else {
            deployment.users.world.vanish(current);
        }
        deployment.start(exited);
        deployment.users.run_for(SECOND * 15);
        assert_eq!(awaited(deployment, stale), usize::from(ending != "exit"), "{ending}");
        if ending == "operator" {
            let name = format!("m{current}");
            let removed = deployment.users.world.command(stale, |gossip, now| gossip.force_leave(now, &name));
            assert_eq!(removed, Some(Ok(())));
        }
        deployment.users.run_for(SECOND * 15);
        assert!(is_ready(deployment, exited), "{ending}");
        update(&mut deployment.users, stale, SECOND * 15);
        assert!(deployment.users.failure.as_ref().is_some_and(|why| why.contains("stale read")), "{ending}");
        assert_eq!(reports_loss(&failover.deployment, failover.stale), ending != "operator", "{ending}");
    }
}

#[test]
fn a_new_member_becomes_synced_without_delay_after_a_pause_of_all_members() {
    for count in [3, 20] {
        let mut deployment = Deployment::start_all(Users::new(1, count + 1, 0, Config::lan()), count, 3);
        let hosts: Vec<usize> = (0..count).collect();
        hosts.iter().for_each(|host| deployment.users.world.pause(*host));
        deployment.users.run_for(SECOND * 8);
        end_faults(&mut deployment, &hosts);
        deployment.start(count);
        deployment.users.run_for(SECOND / 2);
        assert!(is_ready(&deployment, count) && deployment.users.has_all(count), "{count} members");
    }
}
