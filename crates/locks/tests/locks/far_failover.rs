//! The early election of far voters (`L25`).

use std::time::Duration;

use hearsay_base::{MemberId, RoundTrip};
use hearsay_locks::types::{Ballot, LocksConfig, MS, Presence, Term, Time};
use hearsay_locks::{Body, LockMessage, Locks};

use crate::common::three_members;
use crate::network::SECOND;

const RENEWED_AT: Time = 60 * SECOND;
const COORDINATOR: MemberId = MemberId(1);
const OTHER: MemberId = MemberId(2);
const ME: MemberId = MemberId(3);

fn receive(voter: &mut Locks, now: Time, from: MemberId, body: Body) {
    voter.handle(now, from, LockMessage { group: 7, term: 2, body });
}

/// Runs the timers, and returns the recipients of binding PREPAREs.
fn prepares(voter: &mut Locks, now: Time) -> Vec<MemberId> {
    voter.handle_timeout(now);
    let sent = std::iter::from_fn(|| voter.poll_message());
    let is_binding = |body: &Body| matches!(body, Body::Prepare { ballot, .. } if ballot.0 > 0);
    sent.filter(|(_, message)| is_binding(&message.body)).map(|(to, _)| to).collect()
}

/// A voter of five whose coordinator is silent. It has won the pre-vote with the support of larger IDs only.
fn early_candidate() -> (Locks, Time) {
    let [.., mut voter] = three_members(RENEWED_AT);
    let voters: Vec<MemberId> = (1..=5).map(MemberId).collect();
    voter.set_round_trip(COORDINATOR, Some(RoundTrip::new(Duration::from_millis(400))));
    let term = Term { group: 7, number: 2, coordinator: COORDINATOR, voters, base: 1, merged_into: None };
    receive(&mut voter, RENEWED_AT, COORDINATOR, Body::Term(term));
    let renew = Body::Renew { sent: 1, heard: 0, next: Vec::new(), busy: true, list: 1, holders: None };
    receive(&mut voter, RENEWED_AT, COORDINATOR, renew);
    let now = RENEWED_AT + 2 * SECOND;
    assert_eq!(prepares(&mut voter, now), []);
    for from in [4, 5].map(MemberId) {
        let support = Body::Promise { ballot: Ballot(0, ME), accepted: None, holders: None, forgot: false };
        receive(&mut voter, now, from, support);
    }
    (voter, RENEWED_AT + LocksConfig::lan().lease)
}

#[test]
fn the_coordinator_gets_no_prepare_before_its_lease_has_expired() {
    let (mut voter, early) = early_candidate();
    assert_eq!(prepares(&mut voter, early), [2, 4, 5].map(MemberId));
    assert!(prepares(&mut voter, early + 200 * MS).contains(&COORDINATOR));
}

#[test]
fn an_early_candidate_does_not_yield_to_a_lower_ballot() {
    let (mut voter, early) = early_candidate();
    prepares(&mut voter, early);
    prepares(&mut voter, early + 100 * MS);
    receive(
        &mut voter,
        early + 150 * MS,
        OTHER,
        Body::Prepare { ballot: Ballot(1, OTHER), gone: Vec::new() },
    );
    assert!(prepares(&mut voter, early + 200 * MS).contains(&OTHER));
}

#[test]
fn a_candidate_without_a_quorum_wakes_only_for_its_retries() {
    let [.., mut voter] = three_members(RENEWED_AT);
    let voters = vec![COORDINATOR, OTHER, ME];
    let term = Term { group: 7, number: 2, coordinator: COORDINATOR, voters, base: 1, merged_into: None };
    receive(&mut voter, RENEWED_AT, COORDINATOR, Body::Term(term));
    voter.handle_peer(RENEWED_AT, COORDINATOR, Presence::Dead);
    let (mut wakeups, mut requests) = (0, 0);
    while voter.deadline() < RENEWED_AT + 13 * SECOND {
        voter.handle_timeout(voter.deadline());
        wakeups += 1;
        let sent = std::iter::from_fn(|| voter.poll_message());
        requests +=
            sent.filter(|(to, sent)| *to == OTHER && matches!(sent.body, Body::Prepare { .. })).count();
    }
    assert!(requests >= 30 && wakeups <= 2 * requests, "{wakeups} wakeups for {requests} requests");
}

/// A far coordinator of three voters that has no lease, and a lock request to answer.
fn resumed_coordinator() -> Locks {
    let [mut coordinator, ..] = three_members(RENEWED_AT);
    coordinator.set_round_trip(OTHER, Some(RoundTrip::new(Duration::from_millis(400))));
    let voters = vec![COORDINATOR, OTHER, ME];
    let term = Term { group: 7, number: 2, coordinator: COORDINATOR, voters, base: 1, merged_into: None };
    receive(&mut coordinator, RENEWED_AT, OTHER, Body::Term(term));
    coordinator.lock(RENEWED_AT, 1, 60 * SECOND);
    coordinator
}

/// Runs the timers, and returns the messages to the member `OTHER`.
fn sent_until(member: &mut Locks, now: Time) -> Vec<Body> {
    while member.deadline() <= now {
        member.handle_timeout(member.deadline());
    }
    let sent = std::iter::from_fn(|| member.poll_message());
    sent.filter(|(to, _)| *to == OTHER).map(|(_, message)| message.body).collect()
}

#[test]
fn a_far_coordinator_promises_only_after_it_has_failed_to_regain_its_lease() {
    let mut coordinator = resumed_coordinator();
    for (now, promises) in [(RENEWED_AT + 100 * MS, false), (RENEWED_AT + 1_500 * MS, true)] {
        sent_until(&mut coordinator, now);
        receive(&mut coordinator, now, OTHER, Body::Prepare { ballot: Ballot(1, OTHER), gone: Vec::new() });
        let sent = sent_until(&mut coordinator, now);
        assert_eq!(sent.iter().any(|body| matches!(body, Body::Promise { .. })), promises);
    }
}

#[test]
fn a_deposed_far_coordinator_lets_the_candidate_finish() {
    let mut coordinator = resumed_coordinator();
    let term = Term { number: 3, coordinator: OTHER, ..coordinator.term().unwrap().clone() };
    receive(&mut coordinator, RENEWED_AT, OTHER, Body::Accept { ballot: Ballot(1, OTHER), term });
    for (after, campaigns) in [(SECOND, false), (2 * SECOND, true)] {
        let sent = sent_until(&mut coordinator, RENEWED_AT + after);
        assert_eq!(sent.iter().any(|body| matches!(body, Body::Prepare { .. })), campaigns);
    }
}
