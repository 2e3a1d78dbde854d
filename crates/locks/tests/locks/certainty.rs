//! What voters and keepers may rely on: who holds locks, and who the voters are (`L8`, `L9`, `L13`, `L15`, `L18`).

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{
    KEEPER_REQUESTS_MAX, Live, LockEvent, LocksConfig, Presence, REQUESTS_MAX, Term, Time,
};
use hearsay_locks::{Body, Holders, Joined, LockMessage, Locks};

use crate::network::{Net, SECOND, TICK};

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
fn a_former_keeper_does_not_go_on_alone_beside_a_voter_that_may_have_become_keeper() {
    let mut keeper = voter(&Term { number: 1, ..term(7, &[1, 2, 3, 4, 9]) });
    let mine = Term { keeper: MemberId(9), ..term(7, &[1, 2, 3, 4, 9]) };
    keeper.handle(START, MemberId(1), LockMessage { group: 7, term: 2, body: Body::Term(mine.clone()) });
    let now = START + 5 * SECOND;
    keeper.handle_peer(now, MemberId(1), Presence::Dead);
    (2..=4).for_each(|id| keeper.handle_peer(now, MemberId(id), Presence::Ended));
    assert_eq!(lock(&mut keeper, now), None);
    assert_eq!(keeper.term(), Some(&mine));
    let now = now + 10 * SECOND;
    keeper.handle_peer(now, MemberId(1), Presence::Ended);
    keeper.give_up(now, MemberId(1));
    assert!(lock(&mut keeper, now).is_some());
}

#[test]
fn a_keeper_that_has_left_still_tells_a_candidate_who_holds_locks() {
    let mut net = Net::new();
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    // The second member keeps a list without the third one, which gets a lock.
    net.passes = |from, to, _| from != 1 && to != 1;
    net.run(2 * SECOND);
    net.members[2].lock(net.now, 5, 60 * SECOND).unwrap();
    net.run(SECOND / 2);
    net.passes = |_, _, _| false;
    net.members[0].leave(net.now);
    assert!(net.run(SECOND + TICK).contains(&LockEvent::Left));
    net.passes = |from, to, _| from != 2 && to != 2;
    net.members[1].lock(net.now, 5, 60 * SECOND).unwrap();
    net.run(2 * SECOND);
    assert_eq!(net.members[1].term().unwrap().keeper, MemberId(2));
    assert_eq!((net.members[1].holds_any(), net.members[2].holds_any()), (false, true));
}

#[test]
fn slow_a_new_keeper_that_is_full_of_waiting_requests_still_learns_which_locks_are_held() {
    let mine = term(7, &[9]);
    let mut keeper = voter(&Term { number: 1, ..term(7, &[1, 9]) });
    tell(&mut keeper, START, &mine, Body::Handover(mine.clone(), Holders::These(vec![MemberId(1)])));
    let mut sync = |from: u64, live: Vec<Live>| {
        let body = Body::Sync { at: START, next: live.len() as u64 + 1, live };
        keeper.handle_peer(START, MemberId(from), Presence::Alive);
        keeper.handle(START, MemberId(from), LockMessage { group: 7, term: 2, body });
        std::iter::from_fn(|| keeper.poll_message()).map(|(_, said)| said.body).collect::<Vec<_>>()
    };
    for from in 0..(KEEPER_REQUESTS_MAX / REQUESTS_MAX) as u64 {
        sync(
            10 + from,
            (1..=REQUESTS_MAX as u64).map(|request| Live { request, key: 5, token: 0 }).collect(),
        );
    }
    assert!(sync(2, vec![Live { request: 1, key: 6, token: 0 }]).contains(&Body::Full { request: 1 }));
    let said = sync(1, vec![Live { request: 1, key: 5, token: 1 }]);
    assert!(!said.iter().any(|body| matches!(body, Body::Full { .. } | Body::Grant { .. })), "{said:?}");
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

/// Three members whose first one is the keeper. Nobody holds a lock.
fn idle_group() -> Net {
    let mut net = Net::new();
    let request = net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    net.members[0].release(net.now, request);
    net
}

/// The keeper meets an older group, which is ready to take the members in. Returns the term of that one.
fn meet_older(net: &mut Net) -> Term {
    let older = term(0, &[5]);
    tell(&mut net.members[0], net.now, &older, Body::Term(older.clone()));
    tell(&mut net.members[0], net.now, &older, Body::Absorbed(older.clone()));
    older
}

#[test]
fn a_voter_that_agrees_to_other_voters_has_not_agreed_to_the_end_of_its_group() {
    // In one of these the keeper repeats its question about a newcomer at the moment of the meeting.
    for ticks in 0..20 {
        let mut net = idle_group();
        net.members[0].handle_peer(net.now, MemberId(4), Presence::Alive);
        net.passes = |_, to, _| to != 2;
        net.run(2 * SECOND + SECOND / 2 + ticks * TICK);
        net.now += TICK;
        let older = meet_older(&mut net);
        net.passes = |_, to, body| to != 2 || matches!(body, Body::Renew { next, .. } if next.len() > 1);
        net.run(SECOND);
        assert_ne!(net.members[0].term(), Some(&older), "after {ticks} ticks");
    }
}

#[test]
fn a_voter_that_has_agreed_to_the_end_of_its_group_does_not_revive_it() {
    let mut net = idle_group();
    // The third member agrees, and hears nothing of the decision.
    net.passes = |_, to, body| to != 2 || matches!(body, Body::Renew { .. });
    let older = meet_older(&mut net);
    net.run(SECOND);
    assert_eq!(net.members[1].term(), Some(&older));
    let third = &mut net.members[2];
    [1, 2].into_iter().for_each(|id| third.handle_peer(net.now, MemberId(id), Presence::Ended));
    assert_eq!(lock(third, net.now), None);
}
