//! Tests of members that miss updates while they are paused or partitioned, and then outlive the members that have
//! those updates (`U13`).

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;

use super::restarts::Deployment;
use super::users::{Kind, Users};

pub(super) const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Pause,
    Partition,
    Mute,
}

/// A cluster of voters with disks, and its hosts with the coordinator first.
fn voters(count: usize, config: Config) -> (Deployment, Vec<usize>) {
    let deployment = Deployment::new(1, count, count, config);
    let hosts = coordinator_first(&deployment, count);
    (deployment, hosts)
}

pub(super) fn coordinator_first(deployment: &Deployment, count: usize) -> Vec<usize> {
    let first = deployment.users.coordinator().unwrap();
    (0..count).map(|n| (first + n) % count).collect()
}

pub(super) fn awaited(deployment: &Deployment, host: usize) -> usize {
    let world = &deployment.users.world;
    world.gossip(host).unwrap().awaited_voters(world.clock(host)).map_or(0, |(names, _)| names.len())
}

/// Keeps the hosts `absent` away until the host `writer` has saved an update without them.
pub(super) fn miss_an_update(deployment: &mut Deployment, writer: usize, absent: &[usize], fault: Fault) {
    // Voters continue without a quorum only within 15 s of their last contact with the coordinator.
    assert!(deployment.update(writer, SECOND));
    let world = &mut deployment.users.world;
    match fault {
        Fault::Pause => absent.iter().for_each(|host| world.pause(*host)),
        Fault::Partition => world.network.partition(|host| u32::from(absent.contains(&host))),
        Fault::Mute => absent.iter().for_each(|host| world.network.mute(*host)),
    }
    let users = &mut deployment.users;
    let before = users.figures.of("resolved");
    users.call(writer, 0, Kind::Change);
    while !users.calls.is_empty() && users.failure.is_none() {
        users.run_for(SECOND / 100);
    }
    assert_eq!(users.figures.of("resolved"), before + 1, "{fault:?}");
    users.world.flush(writer);
    users.run_for(SECOND / 50);
}

pub(super) fn end_faults(deployment: &mut Deployment, absent: &[usize]) {
    let world = &mut deployment.users.world;
    world.network.heal();
    absent.iter().for_each(|host| world.resume(*host));
}

/// Two members, of which the coordinator crashes after an update that the other has missed.
fn stale_survivor(config: Config) -> (Deployment, usize, usize) {
    let (mut deployment, hosts) = voters(2, config);
    miss_an_update(&mut deployment, hosts[0], &hosts[1..], Fault::Pause);
    deployment.stop(hosts[0], false);
    end_faults(&mut deployment, &hosts[1..]);
    (deployment, hosts[0], hosts[1])
}

/// The number of members, how many of them miss an update, and why they do.
type Case = (usize, usize, Fault);

/// Lets the members that have an update crash, and then calls `update` on a member that missed it. If `is_replaced`,
/// they restart with empty disks. Returns the hosts that crashed, and the caller.
fn outlive_the_update(
    case: Case,
    is_replaced: bool,
    without: Option<LockRule>,
) -> (Deployment, Vec<usize>, usize) {
    let ((count, absent, fault), mut config) = (case, Config::lan());
    config.locks.without = without;
    let (mut deployment, hosts) = voters(count, config);
    let (present, absent) = hosts.split_at(count - absent);
    miss_an_update(&mut deployment, present[0], absent, fault);
    present.iter().for_each(|host| deployment.stop(*host, false));
    end_faults(&mut deployment, absent);
    for host in present.iter().filter(|_| is_replaced) {
        deployment.users.world.empty_disk(*host, Duration::from_millis(5));
        deployment.start(*host);
    }
    deployment.update(absent[0], SECOND * 20);
    (deployment, present.to_vec(), absent[0])
}

/// Checks that the caller waits for all crashed members, and that it would otherwise read an old value.
fn assert_waits(case: Case, is_replaced: bool) -> (Deployment, Vec<usize>, usize) {
    let failure = outlive_the_update(case, is_replaced, Some(LockRule::SavedVoters)).0.users.failure;
    assert!(failure.is_some_and(|why| why.contains("stale read")), "{case:?}");
    let (deployment, crashed, caller) = outlive_the_update(case, is_replaced, None);
    assert_eq!((&deployment.users.failure, awaited(&deployment, caller)), (&None, crashed.len()), "{case:?}");
    (deployment, crashed, caller)
}

#[test]
fn updates_wait_for_the_directories_of_voters_that_continued_without_the_survivors() {
    for case in [(2, 1, Fault::Pause), (2, 1, Fault::Mute), (3, 1, Fault::Pause), (5, 2, Fault::Pause)] {
        let (mut deployment, crashed, caller) = assert_waits(case, false);
        crashed.iter().for_each(|host| deployment.start(*host));
        assert!(deployment.update(caller, SECOND * 5), "{case:?}");
        assert_eq!(deployment.users.failure, None, "{case:?}");
    }
}

/// It has declared them dead before they exit, so it has no evidence of that, and no quorum.
#[test]
fn a_member_that_was_cut_off_from_the_exits_of_the_voters_reads_no_old_value() {
    let case = (3, 1, Fault::Partition);
    assert_eq!(outlive_without_storage(case, false, false), (false, false));
    let (mut deployment, crashed, caller) = outlive_the_update(case, false, None);
    crashed.iter().for_each(|host| deployment.start(*host));
    assert!(deployment.update(caller, SECOND * 20));
    assert_eq!(deployment.users.failure, None);
}

#[test]
fn a_minority_does_not_take_members_with_empty_disks_for_the_voters() {
    assert_waits((5, 2, Fault::Partition), true);
}

#[test]
fn a_new_member_does_not_end_the_wait_of_a_stale_survivor() {
    let (mut deployment, crashed, survivor) = stale_survivor(Config::lan());
    deployment.users.world.empty_disk(crashed, Duration::from_millis(5));
    deployment.start(crashed);
    assert!(!deployment.update(crashed, SECOND * 70));
    assert_eq!((awaited(&deployment, survivor), deployment.users.failure), (1, None));
}

#[test]
fn an_operator_or_a_timeout_ends_the_wait_of_a_stale_survivor() {
    for is_timeout in [false, true] {
        let mut config = Config::lan();
        config.locks.presume_dead_after = is_timeout.then_some(20_000_000);
        let (mut deployment, crashed, survivor) = stale_survivor(config);
        deployment.users.run_for(SECOND * 18);
        assert_eq!(awaited(&deployment, survivor), 1);
        if !is_timeout {
            let name = format!("m{crashed}");
            let removed =
                deployment.users.world.command(survivor, |gossip, now| gossip.force_leave(now, &name));
            assert_eq!(removed, Some(Ok(())));
        }
        deployment.update(survivor, SECOND * 5);
        assert!(
            deployment.users.failure.is_some_and(|why| why.contains("stale read")),
            "it has the old value"
        );
    }
}

#[test]
fn removing_a_lost_coordinator_also_gives_up_its_directory() {
    let (mut deployment, hosts) = voters(2, Config::lan());
    deployment.users.world.vanish(hosts[0]);
    deployment.users.run_for(SECOND * 20);
    assert_eq!(awaited(&deployment, hosts[1]), 0, "the missing quorum is the only problem");
    let name = format!("m{}", hosts[0]);
    assert_eq!(
        deployment.users.world.command(hosts[1], |gossip, now| gossip.force_leave(now, &name)),
        Some(Ok(()))
    );
    assert!(deployment.update(hosts[1], SECOND * 25));
    assert_eq!(deployment.users.failure, None);
}

#[test]
fn a_survivor_that_has_missed_nothing_or_caught_up_does_not_wait() {
    for (count, fault) in [2, 3, 5].into_iter().flat_map(|count| [(count, None), (count, Some(Fault::Pause))])
    {
        let (mut deployment, hosts) = voters(count, Config::lan());
        let (others, survivor) = hosts.split_at(count - 1);
        if let Some(fault) = fault {
            miss_an_update(&mut deployment, others[0], survivor, fault);
            end_faults(&mut deployment, survivor);
            assert!(deployment.update(others[0], SECOND), "the return delays no update");
            deployment.users.run_for(SECOND * 7);
        }
        others.iter().for_each(|host| deployment.stop(*host, false));
        assert!(deployment.update(survivor[0], SECOND * 15), "{count} members, {fault:?}");
        assert_eq!(deployment.users.failure, None);
    }
}

#[test]
fn a_pause_of_all_members_blocks_no_update_while_a_quorum_is_left() {
    let (mut deployment, hosts) = voters(3, Config::lan());
    hosts.iter().for_each(|host| deployment.users.world.pause(*host));
    deployment.users.run_for(SECOND * 8);
    deployment.stop(hosts[0], false);
    end_faults(&mut deployment, &hosts[1..]);
    assert!(deployment.update(hosts[1], SECOND * 10));
    assert_eq!(deployment.users.failure, None);
}

#[test]
fn a_survivor_of_two_says_how_to_resume_updates_after_the_coordinator_hung_and_was_killed() {
    // After a longer hang the coordinator is dead already, so the survivor does not witness its exit.
    for (hang_ms, remedy) in [(4_500, "call forceLeave"), (7_000, "hearsay recover")] {
        let (mut deployment, hosts) = voters(2, Config::lan());
        deployment.users.world.pause(hosts[0]);
        deployment.users.run_for(Duration::from_millis(hang_ms));
        deployment.stop(hosts[0], false);
        assert!(!deployment.update(hosts[1], SECOND * 15), "{hang_ms} ms");
        let problem = deployment.users.world.command(hosts[1], |gossip, now| gossip.updates_problem(now));
        let problem = problem.flatten().unwrap();
        assert!(problem.contains(&format!("m{}", hosts[0])) && problem.contains(remedy), "{problem}");
    }
}

/// Lets voters without storage crash, immediately or after the others have caught up. If `is_replaced`, they restart.
/// Returns whether the next update reads an old value, and whether its caller reports that updates may be lost.
fn outlive_without_storage(
    (count, absent, fault): Case,
    is_replaced: bool,
    catches_up: bool,
) -> (bool, bool) {
    let mut deployment = Deployment::start_all(Users::new(1, count, 0, Config::lan()), count, count);
    let hosts = coordinator_first(&deployment, count);
    let (present, absent) = hosts.split_at(count - absent);
    miss_an_update(&mut deployment, present[0], absent, fault);
    if catches_up {
        end_faults(&mut deployment, absent);
        deployment.users.run_for(SECOND * 10);
    }
    present.iter().for_each(|host| deployment.stop(*host, false));
    end_faults(&mut deployment, absent);
    present.iter().filter(|_| is_replaced).for_each(|host| deployment.start(*host));
    deployment.update(absent[0], SECOND * 20);
    let lost = deployment.users.world.command(absent[0], |gossip, now| gossip.updates_lost(now));
    (deployment.users.failure.is_some_and(|why| why.contains("stale read")), lost.flatten().is_some())
}

#[test]
fn without_storage_a_survivor_reports_the_updates_that_it_has_missed() {
    for (case, is_replaced) in [
        ((2, 1, Fault::Pause), false),
        ((2, 1, Fault::Mute), false),
        ((3, 1, Fault::Pause), false),
        ((5, 2, Fault::Partition), true),
    ] {
        assert_eq!(outlive_without_storage(case, is_replaced, false), (true, true), "{case:?}");
        assert_eq!(outlive_without_storage(case, is_replaced, true), (false, false), "{case:?}");
    }
}
