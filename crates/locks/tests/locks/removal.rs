//! The removal of a leaving voter (`L28`).

use hearsay_base::MemberId;
use hearsay_locks::Body;
use hearsay_locks::types::{LockEvent, Time};

use crate::network::{DELAY, Net, SECOND};

/// Three idle voters, of which the second is the coordinator.
fn idle_voters() -> Net {
    let mut net = Net::new();
    let request = net.members[1].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(3 * SECOND);
    net.members[1].release(net.now, request);
    net.run(20 * SECOND);
    assert_eq!(net.members[0].term().unwrap().coordinator, MemberId(2));
    net
}

fn has_left_after(net: &mut Net, time: Time) -> bool {
    net.run(time).iter().any(|event| matches!(event, LockEvent::Left))
}

fn assert_removed(net: &Net, coordinator: u64) {
    let term = net.members[0].term().unwrap();
    assert_eq!((term.coordinator, &term.voters[..]), (MemberId(coordinator), &[2, 3].map(MemberId)[..]));
}

#[test]
fn leaver_is_removed_beside_a_silent_voter_although_its_first_message_is_lost() {
    let mut net = idle_voters();
    net.paused = Some(2);
    net.delivers = |_, _, _| false;
    net.members[0].leave(net.now);
    assert!(!has_left_after(&mut net, 2 * DELAY));
    net.delivers = |_, _, _| true;
    assert!(has_left_after(&mut net, SECOND / 2));
    assert_removed(&net, 2);
}

#[test]
fn removal_counts_as_a_retirement() {
    let mut net = idle_voters();
    net.members[0].leave(net.now);
    net.run(3 * DELAY);
    assert!(net.members[0].is_retiring(net.now));
}

#[test]
fn leaver_has_idle_voters_replace_a_silent_coordinator() {
    let mut net = idle_voters();
    net.paused = Some(1);
    net.members[0].leave(net.now);
    assert!(has_left_after(&mut net, 4 * SECOND));
    assert_removed(&net, 3);
}

#[test]
fn coordinator_that_removes_no_leaver_stays_and_delays_it_by_a_second() {
    let mut net = idle_voters();
    let before = net.members[1].term().cloned();
    net.delivers = |_, _, body| *body != Body::Leaves;
    net.members[0].leave(net.now);
    assert!(has_left_after(&mut net, SECOND));
    net.run(5 * SECOND);
    assert_eq!(net.members[1].term().cloned(), before);
}

#[test]
fn isolated_leaver_waits_no_longer_than_its_caller_allows() {
    let mut net = idle_voters();
    net.delivers = |_, _, _| false;
    net.members[0].leave_within(net.now, SECOND / 4);
    assert!(has_left_after(&mut net, SECOND / 4));
}

#[test]
fn voters_that_all_leave_wait_for_no_removal() {
    let mut net = idle_voters();
    net.members.iter_mut().for_each(|member| member.leave(net.now));
    assert!(has_left_after(&mut net, 2 * DELAY));
}
