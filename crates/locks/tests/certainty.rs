//! What a voter knows of its group holds only for some time, and says nothing of another group (`L8`, `L13`, `L15`, `L18`).

#![allow(clippy::unwrap_used)]

mod common;
mod network;

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{LockEvent, LocksConfig, Presence, Term, Time};
use hearsay_locks::{Body, Holders, Joined, LockMessage, Locks};

use network::{Net, SECOND, TICK};

const START: Time = 60 * SECOND;

/// The second term of a group. The first of these voters is its keeper.
fn term(group: u64, voters: &[u64]) -> Term {
    let voters: Vec<MemberId> = voters.iter().copied().map(MemberId).collect();
    Term { group, number: 2, keeper: voters[0], voters, base: 1, heir: None }
}

/// The keeper of the term sends a message.
fn tell(member: &mut Locks, now: Time, term: &Term, body: Body) {
    member.handle(now, term.keeper, LockMessage { group: term.group, term: term.number, body });
}

fn renew(holders: Option<Holders>) -> Body {
    Body::Renew { sent: 1, heard: START, next: Vec::new(), busy: false, list: 1, holders }
}

/// Member 9, which sees the members 1 to 3. It votes in this term, and the keeper has just told it that nobody holds a lock.
fn voter(term: &Term) -> Locks {
    let mut member = Locks::new(MemberId(9), LocksConfig::lan(), Rng::from_number(1));
    member.set_wall(1_800_000_000_000);
    member.set_joined(Joined { ready: true, at: START, ..Joined::default() }, 0);
    (1..=3).for_each(|id| member.handle_peer(START, MemberId(id), Presence::Alive));
    tell(&mut member, START, term, Body::Term(term.clone()));
    tell(&mut member, START, term, renew(Some(Holders::These(Vec::new()))));
    member
}

/// Asks for a lock, and returns after how long it is granted; `None` if not within 10 s.
fn lock(member: &mut Locks, from: Time) -> Option<Time> {
    member.lock(from, 5, 60 * SECOND).unwrap();
    (0..10 * SECOND).step_by(TICK as usize).find(|waited| {
        member.handle_timeout(from + waited);
        std::iter::from_fn(|| member.poll_event()).any(|event| matches!(event, LockEvent::Granted { .. }))
    })
}

#[test]
fn the_second_of_two_voters_trusts_its_list_of_holders_only_while_the_keeper_cannot_have_passed_it_over() {
    let waited = |silence: Time| {
        let mut member = voter(&term(7, &[1, 9]));
        member.handle_peer(START + silence, MemberId(1), Presence::Ended);
        member.give_up(START + silence, MemberId(1));
        lock(&mut member, START + silence).unwrap()
    };
    let (soon, late) = (waited(5 * SECOND), waited(16 * SECOND));
    assert!(soon < SECOND && late > 5 * SECOND, "{soon} us, {late} us");
}

/// The last term of a group, which gives way to one in which member 9 is a voter as well.
fn giving_way() -> (Term, Term, Term) {
    let (younger, older) = (term(8, &[3, 9]), term(7, &[1, 2, 9]));
    let last = Term { number: 3, heir: Some(Box::new(older.clone())), ..younger.clone() };
    (younger, last, older)
}

#[test]
fn a_voter_of_a_group_that_ends_is_not_certain_of_the_voters_of_the_one_that_stays() {
    let (younger, last, older) = giving_way();
    let mut member = voter(&younger);
    tell(&mut member, START, &younger, Body::Term(last));
    [1, 2].into_iter().for_each(|id| member.handle_peer(START, MemberId(id), Presence::Ended));
    assert_eq!(lock(&mut member, START), None, "they may have replaced it by other voters");
    assert_eq!(member.term(), Some(&older));
}

#[test]
fn the_holders_of_a_group_that_ends_are_not_told_to_the_keeper_of_the_one_that_stays() {
    let (younger, last, older) = giving_way();
    let mut member = voter(&younger);
    tell(&mut member, START, &younger, Body::Handover(last, Holders::These(Vec::new())));
    tell(&mut member, START, &older, renew(None));
    let said: Vec<Body> = std::iter::from_fn(|| member.poll_message()).map(|(_, said)| said.body).collect();
    assert!(matches!(said.last(), Some(Body::Renewed { .. })), "{said:?}");
    assert!(!said.iter().any(|body| matches!(body, Body::Handover(..))), "{said:?}");
}

#[test]
fn a_voter_that_has_agreed_to_the_end_of_its_group_does_not_revive_it() {
    let mut net = Net::new();
    let request = net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    net.members[0].release(net.now, request);
    // The third member agrees, and hears nothing of the decision.
    net.passes = |_, to, body| to != 2 || matches!(body, Body::Renew { .. });
    let older = term(0, &[4]);
    tell(&mut net.members[0], net.now, &older, Body::Term(older.clone()));
    tell(&mut net.members[0], net.now, &older, Body::Absorbed(older.clone()));
    net.run(SECOND);
    assert_eq!(net.members[1].term(), Some(&older));
    let third = &mut net.members[2];
    [1, 2].into_iter().for_each(|id| third.handle_peer(net.now, MemberId(id), Presence::Ended));
    assert_eq!(lock(third, net.now), None);
}
