//! Terms with a voter that other members have never met (`L14`, `L23`).

use hearsay_locks::types::{LockEvent, LocksConfig, MS, Presence, Term, Time};
use hearsay_locks::{Body, Joined, LockMessage, Locks};
use hearsay_proto::member::MemberId;
use hearsay_proto::rng::Rng;

const START: Time = 60_000 * MS;
const ME: MemberId = MemberId(1);
const PEER: MemberId = MemberId(2);

fn member() -> Locks {
    let mut member = Locks::new(ME, LocksConfig::lan(), Rng::from_number(1));
    member.set_wall_clock(1_800_000_000_000);
    member.handle_peer(START, PEER, Presence::Alive);
    member.set_joined(Joined { ready: true, at: 0, sees_all: true, ..Joined::default() }, 0);
    member
}

fn term(voters: Vec<MemberId>) -> Term {
    Term { group: 7, number: 2, coordinator: voters[0], voters, base: 1, merged_into: None }
}

fn receive(member: &mut Locks, now: Time, header: &Term, body: Body) {
    member.handle(now, PEER, LockMessage { group: header.group, term: header.number, body });
}

#[test]
fn a_voter_without_storage_reports_the_exit_of_its_previous_id() {
    let (mut member, term) = (member(), term(vec![MemberId(9), ME]));
    receive(&mut member, START, &term, Body::Term(term.clone()));
    assert_eq!(member.term(), Some(&term));
    member.restart_with_new_id(START, MemberId(3));
    receive(&mut member, START, &term, Body::Term(term.clone()));
    member.handle_timeout(START + 1_000 * MS);
    let mut sent = std::iter::from_fn(|| member.poll_message());
    assert!(sent.any(|(to, sent)| to == PEER && matches!(sent.body, Body::Former(vote) if vote.id == ME)));
}

#[test]
fn a_new_group_waits_for_evidence_that_the_voters_of_a_rival_have_exited() {
    let granted_after = |has_rival| {
        let mut member = member();
        member.lock(START, 5, 60_000 * MS).unwrap();
        let body = Body::Nothing { agrees: Some(START) };
        member.handle(START, PEER, LockMessage { group: 0, term: 0, body });
        let own = member.term().unwrap().clone();
        let rival = Term { group: u64::MAX, ..term(vec![MemberId(9)]) };
        receive(&mut member, START, &own, Body::Term(if has_rival { rival } else { own.clone() }));
        (0..400).find_map(|tick| {
            if tick == 300 {
                member.handle_peer(START + tick * 100 * MS, MemberId(9), Presence::Exited);
            }
            member.handle_timeout(START + tick * 100 * MS);
            let mut events = std::iter::from_fn(|| member.poll_event());
            events.any(|event| matches!(event, LockEvent::Granted { .. })).then_some(tick / 10)
        })
    };
    assert_eq!([false, true].map(granted_after), [Some(0), Some(30)], "simulated seconds");
}

#[test]
fn a_member_whose_group_has_exited_follows_a_group_whose_voters_it_has_never_met() {
    let (mut member, own) = (member(), term(vec![MemberId(8)]));
    receive(&mut member, START, &own, Body::Term(own.clone()));
    member.handle_peer(START, MemberId(8), Presence::Exited);
    let (later, rival) = (START + 10_000 * MS, Term { group: 9, ..term(vec![MemberId(9)]) });
    assert!(member.lacks_group_at(later));
    receive(&mut member, later, &rival, Body::Term(rival.clone()));
    assert!(!member.lacks_group_at(later + 60_000 * MS));
}
