//! Tests of voters that change before a returned voter has caught up, so that a quorum can lack an update (`U13`).

use std::time::Duration;

use hearsay_proto::Config;

use super::absences::{Fault, SECOND, awaited, coordinator_first, end_faults, miss_an_update};
use super::restarts::Deployment;
use super::users::Users;

/// Three voters, of which one has exited. The new coordinator lacks an update, and is a quorum by itself.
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
            deployment.users.run_for(SECOND * 2);
            assert!(deployment.update(exited, SECOND / 10));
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

    fn reports_loss(&mut self) -> bool {
        self.deployment
            .users
            .world
            .command(self.stale, |gossip, now| gossip.updates_lost(now))
            .flatten()
            .is_some()
    }

    /// Checks that updates on `caller` wait for the partitioned voter, and then continue from its value.
    fn assert_waits(&mut self, caller: usize) {
        let has_resolved = self.deployment.update(caller, SECOND * 31);
        assert_eq!((has_resolved, &self.deployment.users.failure), (false, &None));
        assert!(awaited(&self.deployment, self.stale) > 0);
        end_faults(&mut self.deployment, &[]);
        assert!(self.deployment.update(caller, SECOND * 20));
        assert_eq!((self.reports_loss(), &self.deployment.users.failure), (false, &None));
    }
}

fn is_ready(deployment: &Deployment, host: usize) -> bool {
    deployment.users.world.gossip(host).unwrap().is_ready()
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
fn a_new_member_does_not_become_synced_from_a_stale_voter() {
    // After 10 s the partitioned voter is dead, so the new member never hears of it.
    for delay in [0, 10] {
        let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
        failover.cut_off_current();
        failover.deployment.users.run_for(SECOND * delay);
        failover.deployment.start(failover.exited);
        failover.deployment.users.run_for(SECOND * 30);
        assert!(!is_ready(&failover.deployment, failover.exited), "after {delay} s");
        failover.assert_waits(failover.exited);
    }
}

#[test]
fn a_new_member_whose_seed_is_stale_copies_another_member() {
    let Failover { mut deployment, exited, stale, .. } = Failover::new(&Config::lan(), false, SECOND * 2);
    deployment.users.world.start(exited, &[stale]);
    deployment.users.run_for(SECOND * 2);
    assert!(is_ready(&deployment, exited) && deployment.users.has_all(exited));
}

#[test]
fn updates_continue_while_the_current_voter_is_reachable_and_without_it_after_the_catch_up() {
    let mut failover = Failover::new(&Config::lan(), false, SECOND * 2);
    assert!(failover.deployment.update(failover.current, SECOND * 5));
    failover.deployment.users.run_for(SECOND * 10);
    failover.cut_off_current();
    assert!(failover.deployment.update(failover.stale, SECOND * 15));
    assert_eq!((failover.reports_loss(), failover.deployment.users.failure), (false, None));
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
        deployment.update(stale, SECOND * 15);
        assert!(deployment.users.failure.as_ref().is_some_and(|why| why.contains("stale read")), "{ending}");
        assert_eq!(failover.reports_loss(), ending != "operator", "{ending}");
    }
}

#[test]
fn a_new_member_becomes_synced_soon_after_a_pause_of_all_members() {
    for count in [3, 20] {
        let mut deployment = Deployment::start_all(Users::new(1, count + 1, 0, Config::lan()), count, 3);
        let hosts: Vec<usize> = (0..count).collect();
        hosts.iter().for_each(|host| deployment.users.world.pause(*host));
        deployment.users.run_for(SECOND * 8);
        end_faults(&mut deployment, &hosts);
        deployment.start(count);
        deployment.users.run_for(SECOND * 7);
        assert!(is_ready(&deployment, count) && deployment.users.has_all(count), "{count} members");
    }
}
