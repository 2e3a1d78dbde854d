//! What counts as evidence of an exit (`L14`), and the recoveries that rest on it.

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;

use crate::histories::locks::{Cluster, RunOptions, exits};

const SECOND: Duration = Duration::from_secs(1);

/// The violations in the first histories of one of the three kinds of `exits`.
fn failures(kind: u64, without: Option<LockRule>) -> Vec<String> {
    let options = RunOptions { without, ..RunOptions::default() };
    (0..12).filter_map(|n| exits::run(3 * n + kind, &options).1).collect()
}

fn is_found_only_without(rule: LockRule, kind: u64, violation: &str) {
    assert_eq!(failures(kind, None), [""; 0]);
    let found = failures(kind, Some(rule));
    assert!(found.iter().any(|text| text.contains(violation)), "{found:?}");
}

#[test]
fn an_outdated_record_marks_no_running_member_as_exited() {
    is_found_only_without(LockRule::FirstHand, 0, "counts as exited");
}

#[test]
fn a_new_process_at_the_address_of_a_holder_shortens_no_lease() {
    is_found_only_without(LockRule::AddressWait, 1, "counts as exited");
}

#[test]
fn a_newcomer_that_firewalls_reject_bootstraps_no_group() {
    is_found_only_without(LockRule::LocalRefusal, 2, "beside group");
}

/// A cluster with one spare host, whose member 0 is the coordinator and holds key 1.
fn with_a_lock(members: usize, config: Config, random_names: bool) -> Cluster {
    let mut c = Cluster::new(1, members + 1, config, false);
    c.world.random_names = random_names;
    c.seeds = Some((0..members).collect());
    (0..members).for_each(|host| c.start(host));
    c.run_for(SECOND * 3);
    c.lock(0, 1, SECOND * 5);
    c.run_for(SECOND * 5);
    assert_eq!((c.coordinator(), c.check.borrow().granted.len()), (Some(0), 1));
    c
}

/// The time until `host` gets this key; `None` after 30 s.
fn time_to_lock(c: &mut Cluster, host: usize, key: u128) -> Option<Duration> {
    let (began, granted) = (c.world.now, c.check.borrow().granted.len());
    c.lock(host, key, SECOND * 30);
    c.run_up_to(SECOND * 30, SECOND / 100, |c| c.check.borrow().granted.len() > granted);
    assert!(!c.has_failed(), "{:?}", c.check.borrow().failure);
    c.check.borrow().granted.get(granted).map(|(at, ..)| at.since(began))
}

#[test]
fn the_lock_of_a_killed_holder_fails_over_before_its_lease_expires() {
    for members in [2, 3, 5] {
        let mut c = with_a_lock(members, Config::lan(), true);
        c.crash(0);
        let took = time_to_lock(&mut c, 1, 1);
        assert!(took.is_some_and(|time| time < SECOND / 2), "{members} members: {took:?}");
    }
}

#[test]
fn witnesses_count_although_restarted_processes_have_taken_the_names() {
    let mut c = with_a_lock(4, Config::lan(), false);
    let ids = [0, 1].map(|host| c.world.gossip(host).unwrap().id());
    (0..2).for_each(|host| c.crash(host));
    (0..2).for_each(|host| c.start(host));
    c.run_for(SECOND);
    assert!(ids.iter().all(|id| c.world.gossip(2).unwrap().has_exit_evidence(*id)));
}

#[test]
fn voters_that_restart_at_their_addresses_without_witnesses_are_replaced_after_their_leases() {
    let mut config = Config::lan();
    config.detector.lines = false;
    for (members, killed) in [(2, 0..1), (3, 0..2), (3, 1..3), (5, 0..3), (5, 2..5)] {
        for (random_names, down) in [(true, 0), (false, 0), (true, 10), (false, 10)] {
            let mut c = with_a_lock(members, config.clone(), random_names);
            killed.clone().for_each(|host| c.crash(host));
            c.run_for(SECOND * down);
            killed.clone().for_each(|host| c.start(host));
            // By then the lease of a coordinator that has survived is over.
            c.run_for(SECOND * 3);
            let survivor = killed.end % members;
            let took = time_to_lock(&mut c, survivor, 2);
            let is_in_time = took.is_some_and(|time| time > SECOND * 2 && time < SECOND * 11);
            assert!(is_in_time, "{killed:?} of {members}, down for {down} s, {random_names}: {took:?}");
        }
    }
}

#[test]
fn a_member_that_lost_its_address_counts_as_exited_for_revival_only() {
    let mut c = with_a_lock(5, Config::lan(), true);
    c.lock(4, 2, SECOND * 5);
    c.run_for(SECOND);
    c.world.take_address(4, 5);
    c.start(5);
    c.run_for(SECOND * 8);
    let id = c.world.gossip(4).unwrap().id();
    let coordinator = c.world.gossip(0).unwrap();
    assert!(coordinator.locks_exited().any(|other| other == id) && !coordinator.has_exit_evidence(id));
}

#[test]
fn a_member_that_was_given_up_and_answers_loses_the_mark_and_is_reported() {
    let mut c = with_a_lock(3, Config::lan(), true);
    let me = c.world.gossip(2).unwrap().me().unwrap();
    let state = |c: &Cluster| {
        let gossip = c.world.gossip(0).unwrap();
        (gossip.has_exit_evidence(me.id()), gossip.refuted_exits(c.world.clock(0)))
    };
    c.partition(&[0, 0, 1, 0]);
    c.run_for(SECOND * 10);
    assert!(c.world.give_up(0, 2));
    assert_eq!(state(&c), (true, vec![]));
    c.world.network.heal();
    c.run_for(SECOND * 30);
    assert_eq!(state(&c), (false, vec![(me.name().clone(), me.address())]));
    assert!(time_to_lock(&mut c, 2, 2).is_some());
    c.run_for(SECOND * 600);
    assert_eq!(state(&c), (false, vec![]));
}

#[test]
fn late_datagrams_of_a_killed_member_refute_nothing() {
    let mut c = with_a_lock(3, Config::lan(), true);
    let id = c.world.gossip(2).unwrap().id();
    (c.world.network.reorder, c.world.network.reorder_by) = (0.3, SECOND * 5);
    c.run_for(SECOND * 5);
    c.crash(2);
    c.run_for(SECOND * 15);
    let gossip = c.world.gossip(0).unwrap();
    assert!(gossip.has_exit_evidence(id));
    assert_eq!(gossip.refuted_exits(c.world.clock(0)), []);
}

#[test]
fn presume_dead_after_lets_the_last_member_lock_when_the_other_hosts_vanish() {
    for (after, is_granted) in [(None, false), (Some(10_000_000), true)] {
        let mut config = Config::lan();
        config.locks.presume_dead_after = after;
        let mut c = with_a_lock(5, config, true);
        (2..5).for_each(|host| c.world.vanish(host));
        c.run_for(SECOND * 5);
        assert_eq!(time_to_lock(&mut c, 1, 2).is_some(), is_granted);
    }
}
