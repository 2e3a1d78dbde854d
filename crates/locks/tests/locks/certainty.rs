//! When voters and coordinators may trust their holder list and their view of the voters (`L8`, `L9`, `L13`,
//! `L15`, `L18`).

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{
    Ballot, COORDINATOR_REQUESTS_MAX, LockEvent, LocksConfig, Presence, REQUESTS_MAX, SyncEntry, Term, Time,
};
use hearsay_locks::{Body, Holders, Joined, LockMessage, Locks};

use crate::network::{Net, SECOND, TICK};

const START: Time = 60 * SECOND;

/// The second term of a group, with the first voter as coordinator.
fn term(group: u64, voters: &[u64]) -> Term {
    let voters: Vec<MemberId> = voters.iter().copied().map(MemberId).collect();
    Term { group, number: 2, coordinator: voters[0], voters, base: 1, merged_into: None }
}

/// Delivers a message from the term's coordinator.
fn deliver(member: &mut Locks, now: Time, term: &Term, body: Body) {
    member.handle(now, term.coordinator, LockMessage { group: term.group, term: term.number, body });
}

fn renew(holders: Option<Holders>) -> Body {
    Body::Renew { sent: 1, heard: START, next: Vec::new(), busy: false, list: 1, holders }
}

/// Member 9, with members 1 to 3 as live peers. It votes in `term`, and has just received an empty holder
/// list.
fn voter(term: &Term) -> Locks {
    let mut member = Locks::new(MemberId(9), LocksConfig::lan(), Rng::from_number(1));
    member.set_wall_clock(1_800_000_000_000);
    member.set_joined(Joined { ready: true, at: START, ..Joined::default() }, 0);
    (1..=3).for_each(|id| member.handle_peer(START, MemberId(id), Presence::Alive));
    deliver(&mut member, START, term, Body::Term(term.clone()));
    deliver(&mut member, START, term, renew(Some(Holders::These(Vec::new()))));
    member
}

/// Requests a lock and returns the time until it is granted; `None` if that takes over 10 s.
fn lock(member: &mut Locks, from: Time) -> Option<Time> {
    member.lock(from, 5, 60 * SECOND).unwrap();
    (0..10 * SECOND).step_by(TICK as usize).find(|waited| {
        member.handle_timeout(from + waited);
        std::iter::from_fn(|| member.poll_event()).any(|event| matches!(event, LockEvent::Granted { .. }))
    })
}

#[test]
fn second_of_two_voters_trusts_its_holder_list_only_while_it_cannot_have_been_replaced() {
    let waited = |silence: Time| {
        let mut member = voter(&term(7, &[1, 9]));
        member.handle_peer(START + silence, MemberId(1), Presence::Exited);
        member.remove_by_operator(START + silence, MemberId(1));
        // The other members answer its poll.
        for id in [2, 3] {
            member.handle(
                START + silence,
                MemberId(id),
                LockMessage { group: 7, term: 2, body: Body::Known },
            );
        }
        lock(&mut member, START + silence).unwrap()
    };
    let (soon, late) = (waited(5 * SECOND), waited(16 * SECOND));
    assert!(soon < SECOND && late > 5 * SECOND, "{soon} us, {late} us");
}

#[test]
fn former_coordinator_does_not_revive_the_group_while_another_voter_may_be_running() {
    let mut coordinator = voter(&Term { number: 1, ..term(7, &[1, 2, 3, 4, 9]) });
    let mine = Term { coordinator: MemberId(9), ..term(7, &[1, 2, 3, 4, 9]) };
    coordinator.handle(START, MemberId(1), LockMessage { group: 7, term: 2, body: Body::Term(mine.clone()) });
    let now = START + 5 * SECOND;
    coordinator.handle_peer(now, MemberId(1), Presence::Dead);
    (2..=4).for_each(|id| coordinator.handle_peer(now, MemberId(id), Presence::Exited));
    assert_eq!(lock(&mut coordinator, now), None);
    assert_eq!(coordinator.term(), Some(&mine));
    let now = now + 10 * SECOND;
    coordinator.handle_peer(now, MemberId(1), Presence::Exited);
    coordinator.remove_by_operator(now, MemberId(1));
    assert!(lock(&mut coordinator, now).is_some());
}

#[test]
fn coordinator_that_has_left_still_sends_its_holder_list_to_a_candidate() {
    let mut net = Net::new();
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    // The third member gets a lock while the second is partitioned, so the second's holder list is outdated.
    net.delivers = |from, to, _| from != 1 && to != 1;
    net.run(2 * SECOND);
    net.members[2].lock(net.now, 5, 60 * SECOND).unwrap();
    net.run(SECOND / 2);
    net.delivers = |_, _, _| false;
    net.members[0].leave(net.now);
    assert!(net.run(SECOND + TICK).contains(&LockEvent::Left));
    net.delivers = |from, to, _| from != 2 && to != 2;
    net.members[1].lock(net.now, 5, 60 * SECOND).unwrap();
    net.run(2 * SECOND);
    assert_eq!(net.members[1].term().unwrap().coordinator, MemberId(2));
    assert_eq!((net.members[1].holds_any(), net.members[2].holds_any()), (false, true));
}

#[test]
fn slow_new_coordinator_at_its_request_limit_still_accepts_held_locks() {
    let mine = term(7, &[9]);
    let mut coordinator = voter(&Term { number: 1, ..term(7, &[1, 9]) });
    deliver(&mut coordinator, START, &mine, Body::Handover(mine.clone(), Holders::These(vec![MemberId(1)])));
    let mut sync = |from: u64, live: Vec<SyncEntry>| {
        let body = Body::Sync { at: START, next: live.len() as u64 + 1, live };
        coordinator.handle_peer(START, MemberId(from), Presence::Alive);
        coordinator.handle(START, MemberId(from), LockMessage { group: 7, term: 2, body });
        std::iter::from_fn(|| coordinator.poll_message()).map(|(_, sent)| sent.body).collect::<Vec<_>>()
    };
    for from in 0..(COORDINATOR_REQUESTS_MAX / REQUESTS_MAX) as u64 {
        sync(
            10 + from,
            (1..=REQUESTS_MAX as u64).map(|request| SyncEntry { request, key: 5, token: 0 }).collect(),
        );
    }
    assert!(sync(2, vec![SyncEntry { request: 1, key: 6, token: 0 }]).contains(&Body::Full { request: 1 }));
    let sent = sync(1, vec![SyncEntry { request: 1, key: 5, token: 1 }]);
    assert!(!sent.iter().any(|body| matches!(body, Body::Full { .. } | Body::Grant { .. })), "{sent:?}");
}

/// A merge in which member 9 votes in both groups. Returns the younger group's current and final terms, and
/// the older group's term.
fn merging_terms() -> (Term, Term, Term) {
    let (younger, older) = (term(8, &[3, 9]), term(7, &[1, 2, 9]));
    let last = Term { number: 3, merged_into: Some(Box::new(older.clone())), ..younger.clone() };
    (younger, last, older)
}

#[test]
fn certainty_about_the_voters_does_not_carry_over_to_the_surviving_group() {
    let (younger, last, older) = merging_terms();
    let mut member = voter(&younger);
    deliver(&mut member, START, &younger, Body::Term(last));
    [1, 2].into_iter().for_each(|id| member.handle_peer(START, MemberId(id), Presence::Exited));
    assert_eq!(lock(&mut member, START), None, "the exited voters may have replaced this one");
    assert_eq!(member.term(), Some(&older));
}

#[test]
fn holder_list_of_a_merged_group_is_not_sent_to_the_surviving_coordinator() {
    let (younger, last, older) = merging_terms();
    let mut member = voter(&younger);
    deliver(&mut member, START, &younger, Body::Handover(last, Holders::These(Vec::new())));
    deliver(&mut member, START, &older, renew(None));
    let sent: Vec<Body> = std::iter::from_fn(|| member.poll_message()).map(|(_, sent)| sent.body).collect();
    assert!(matches!(sent.last(), Some(Body::Renewed { .. })), "{sent:?}");
    assert!(!sent.iter().any(|body| matches!(body, Body::Handover(..))), "{sent:?}");
}

/// Three members with the first as coordinator, and no lock held.
fn idle_group() -> Net {
    let mut net = Net::new();
    let request = net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    net.members[0].release(net.now, request);
    net
}

/// The coordinator encounters an older group, which agrees to the merge. Returns the older group's term.
fn meet_older(net: &mut Net) -> Term {
    let older = term(0, &[5]);
    deliver(&mut net.members[0], net.now, &older, Body::Term(older.clone()));
    deliver(&mut net.members[0], net.now, &older, Body::Absorbed(older.clone()));
    older
}

#[test]
fn agreement_to_new_voters_does_not_count_as_agreement_to_a_merge() {
    // In one iteration, the coordinator resends its proposal of a new voter at the instant of the encounter.
    for ticks in 0..20 {
        let mut net = idle_group();
        net.members[0].handle_peer(net.now, MemberId(4), Presence::Alive);
        net.delivers = |_, to, _| to != 2;
        net.run(2 * SECOND + SECOND / 2 + ticks * TICK);
        net.now += TICK;
        let older = meet_older(&mut net);
        net.delivers = |_, to, body| to != 2 || matches!(body, Body::Renew { next, .. } if next.len() > 1);
        net.run(SECOND);
        assert_ne!(net.members[0].term(), Some(&older), "after {ticks} ticks");
    }
}

#[test]
fn voter_that_agreed_to_a_merge_does_not_revive_its_old_group() {
    let mut net = idle_group();
    // The third member agrees to the merge, but misses the decision.
    net.delivers = |_, to, body| to != 2 || matches!(body, Body::Renew { .. });
    let older = meet_older(&mut net);
    net.run(SECOND);
    assert_eq!(net.members[1].term(), Some(&older));
    let third = &mut net.members[2];
    [1, 2].into_iter().for_each(|id| third.handle_peer(net.now, MemberId(id), Presence::Exited));
    assert_eq!(lock(third, net.now), None);
}

/// Lets the coordinator exit, and member 2 agree to every election for 2 s. Returns the other messages to member 2.
fn fail_over(member: &mut Locks) -> Vec<Body> {
    member.handle_peer(START, MemberId(1), Presence::Exited);
    member.lock(START, 5, 60 * SECOND).unwrap();
    let mut sent = Vec::new();
    for now in (START..START + 2 * SECOND).step_by(TICK as usize) {
        member.handle_timeout(now);
        while let Some((to, LockMessage { group, term, body })) = member.poll_message() {
            let mut reply = |body| member.handle(now, to, LockMessage { group, term, body });
            match body {
                _ if to != MemberId(2) => {}
                Body::Prepare { ballot, .. } => {
                    reply(Body::Promise { ballot, accepted: None, holders: None, forgot: false })
                }
                Body::Accept { ballot, .. } => reply(Body::Accepted { ballot }),
                other => sent.push(other),
            }
        }
    }
    sent
}

#[test]
fn voter_that_completes_the_proposal_of_an_exited_coordinator_announces_the_holder_list() {
    let current = term(7, &[1, 2, 9]);
    let (mut member, next) = (voter(&current), Term { number: 3, ..current.clone() });
    deliver(
        &mut member,
        START,
        &current,
        Body::Accept { ballot: Ballot(0, MemberId(1)), term: next.clone() },
    );
    let sent = fail_over(&mut member);
    assert!(sent.contains(&Body::Handover(next, Holders::These(Vec::new()))), "{sent:?}");
}

#[test]
fn voter_takes_the_holder_list_of_a_coordinator_that_exited_before_its_first_renewal() {
    let mut member = voter(&term(7, &[1, 2, 9]));
    let next = Term { number: 3, ..term(7, &[1, 2, 9]) };
    for body in [Body::Term(next.clone()), Body::Handover(next, Holders::These(Vec::new()))] {
        member.handle(START, MemberId(2), LockMessage { group: 7, term: 3, body });
    }
    // Without the list, the member would wait for a session lease after its election.
    fail_over(&mut member);
    assert!(member.is_granting());
}

#[test]
fn voter_without_a_quorum_asks_a_member_of_a_younger_group_for_its_term() {
    let mut member = voter(&term(7, &[1, 2, 9]));
    (1..=2).for_each(|id| member.handle_peer(START, MemberId(id), Presence::Dead));
    let (now, ask) = (START + 30 * SECOND, Body::Ask { urgent: false, bootstrap_at: None });
    member.handle_timeout(now);
    while member.poll_message().is_some() {}
    deliver(&mut member, now, &term(8, &[3]), ask.clone());
    assert!(
        std::iter::from_fn(|| member.poll_message()).any(|(to, sent)| to == MemberId(3) && sent.body == ask)
    );
}
