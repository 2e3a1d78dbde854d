//! A member that reaches the coordinator, but receives nothing from it (`L6`).

use hearsay_base::MemberId;
use hearsay_locks::Body;
use hearsay_locks::types::{LockKey, LocksConfig, Presence, Time};

use crate::common::three_members_with;
use crate::network::{Net, SECOND, TICK};

const FOREVER: Time = 600 * SECOND;
const SHARED: LockKey = 1;
const OTHER: LockKey = 2;
const HEALTHY: usize = 1;
const DEAF: usize = 2;
/// The deaf member's retries for one session lease, and then the coordinator's wait for that lease.
const STALL_MAX: Time = 11 * SECOND;

/// Three voters, of which the first coordinates. Each has held a lock.
fn cluster_with(config: &LocksConfig) -> Net {
    let mut net = Net::new();
    net.members = three_members_with(net.now, config).into();
    for member in 0..3 {
        assert!(gets_lock(&mut net, member, OTHER, 5 * SECOND));
    }
    net.run(SECOND / 4);
    let term = net.members[0].term().unwrap();
    assert_eq!((term.coordinator, term.voters.len()), (MemberId(1), 3));
    net
}

fn cluster() -> Net {
    cluster_with(&LocksConfig::lan())
}

fn deafen(net: &mut Net) {
    net.delivers = |from, to, _| (from, to) != (0, DEAF);
}

fn request(net: &mut Net, member: usize, key: LockKey) -> u64 {
    net.members[member].lock(net.now, key, FOREVER).unwrap()
}

/// Whether the member holds the lock after `time`. It then releases the lock.
fn gets_lock(net: &mut Net, member: usize, key: LockKey, time: Time) -> bool {
    let request = request(net, member, key);
    net.run(time);
    let holds = net.members[member].holds(net.now, request);
    net.members[member].release(net.now, request);
    holds
}

#[test]
fn a_deaf_member_blocks_a_lock_only_once_and_gets_it_when_it_hears_again() {
    let mut net = cluster();
    deafen(&mut net);
    let waiting = request(&mut net, DEAF, SHARED);
    net.run(SECOND / 4);
    assert!(gets_lock(&mut net, HEALTHY, SHARED, STALL_MAX));
    for _ in 0..40 {
        net.members[DEAF].lock(net.now, SHARED, SECOND / 2).unwrap();
        assert!(gets_lock(&mut net, HEALTHY, SHARED, SECOND));
    }
    net.delivers = |_, _, _| true;
    net.run(2 * SECOND);
    assert!(net.members[DEAF].holds(net.now, waiting));
}

#[test]
fn new_terms_of_the_same_coordinator_do_not_restart_the_retries_of_a_deaf_member() {
    // The tokens of a term last for about two seconds.
    let mut net = cluster_with(&LocksConfig { tokens: 2, ..LocksConfig::lan() });
    let first_term = net.members[0].term().unwrap().number;
    deafen(&mut net);
    request(&mut net, DEAF, SHARED);
    net.run(SECOND / 4);
    let waiting = request(&mut net, HEALTHY, SHARED);
    for _ in 0..=STALL_MAX / SECOND {
        assert!(gets_lock(&mut net, HEALTHY, OTHER, SECOND));
    }
    assert!(net.members[DEAF].term().unwrap().number >= first_term + 4);
    assert!(net.members[HEALTHY].holds(net.now, waiting));
    net.members[HEALTHY].release(net.now, waiting);
    for _ in 0..10 {
        assert!(gets_lock(&mut net, HEALTHY, SHARED, SECOND));
    }
}

#[test]
fn a_deaf_holder_still_returns_its_lock_when_its_lease_expires() {
    let mut net = cluster();
    let held = request(&mut net, DEAF, SHARED);
    net.run(SECOND);
    assert!(net.members[DEAF].holds(net.now, held));
    deafen(&mut net);
    assert!(gets_lock(&mut net, HEALTHY, SHARED, 5 * SECOND));
    assert!(!net.members[DEAF].holds(net.now, held));
}

#[test]
fn a_member_that_was_deaf_to_the_old_coordinator_gets_its_lock_from_the_next() {
    let mut net = cluster();
    deafen(&mut net);
    let waiting = request(&mut net, DEAF, SHARED);
    net.run(STALL_MAX);
    net.paused = Some(0);
    for member in [HEALTHY, DEAF] {
        net.members[member].handle_peer(net.now, MemberId(1), Presence::Dead);
    }
    net.run(10 * SECOND);
    assert!(net.members[DEAF].holds(net.now, waiting));
}

#[test]
fn a_member_that_missed_a_response_in_a_pause_gets_its_lock_when_it_resumes() {
    let mut net = cluster();
    let waiting = request(&mut net, HEALTHY, SHARED);
    net.run(TICK);
    net.paused = Some(HEALTHY);
    net.run(STALL_MAX);
    net.paused = None;
    net.run(SECOND);
    assert!(net.members[HEALTHY].holds(net.now, waiting));
}

#[test]
fn members_that_hold_wait_or_idle_for_several_leases_send_no_probe() {
    let mut net = cluster();
    net.sent.clear();
    let held = request(&mut net, HEALTHY, SHARED);
    net.run(SECOND);
    let waiting = request(&mut net, DEAF, SHARED);
    net.run(20 * SECOND);
    net.members[HEALTHY].release(net.now, held);
    net.run(SECOND);
    assert!(net.members[DEAF].holds(net.now, waiting));
    net.run(20 * SECOND);
    assert!(gets_lock(&mut net, HEALTHY, OTHER, SECOND));
    assert_eq!(net.sent.iter().filter(|(_, body)| matches!(body, Body::Ask { .. })).count(), 0);
}
