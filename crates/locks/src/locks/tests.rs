//! The first locks of a large cluster.

use super::*;
use crate::peer::Peer;
use crate::peer_table::ROWS_READ;

const MEMBERS: u64 = 400;
const START: Time = 60 * SECOND;

struct Run {
    members: Vec<Locks>,
    now: Time,
    messages: u64,
    /// Rows of the peer tables that were read.
    rows: u64,
}

/// A member of a cluster in which the last `dead` members are dead. All see the same random join order.
fn member(id: u64, dead: u64) -> Locks {
    let mut member = Locks::new(MemberId(id), LocksConfig::lan(), Rng::from_number(id));
    let mut rng = Rng::from_number(0);
    for other in 0..MEMBERS + dead {
        let presence = if other < MEMBERS { Presence::Alive } else { Presence::Dead };
        let peer = Peer::new(presence, rng.below(START as usize / 2) as Time);
        if other != id {
            member.peers.insert(MemberId(other), peer);
        }
    }
    member.set_joined(Joined { ready: true, at: START, sees_all: true, ..Joined::default() }, 0);
    member
}

/// Runs until `requesters` members have each acquired a lock of their own. Each message takes `delay`.
fn first_locks(requesters: usize, dead: u64, delay: Time) -> Run {
    let mut members: Vec<Locks> = (0..MEMBERS).map(|id| member(id, dead)).collect();
    ROWS_READ.set(0);
    for (key, member) in (0..).zip(members.iter_mut().rev().take(requesters)) {
        member.lock(START, key, 30 * SECOND);
    }
    let mut in_flight: Vec<(MemberId, MemberId, LockMessage)> = Vec::new();
    let (mut now, mut messages, mut granted) = (START, 0, 0);
    while granted < requesters {
        now += delay;
        for (from, to, message) in in_flight.drain(..).filter(|(_, to, _)| to.0 < MEMBERS) {
            members[to.0 as usize].handle(now, from, message);
            messages += 1;
        }
        for member in &mut members {
            if member.deadline() <= now {
                member.handle_timeout(now);
            }
            while let Some((to, message)) = member.poll_message() {
                in_flight.push((member.id, to, message));
            }
            while let Some(event) = member.poll_event() {
                assert!(!matches!(event, LockEvent::Refused { .. }), "{event:?}");
                granted += usize::from(matches!(event, LockEvent::Granted { .. }));
            }
        }
    }
    Run { members, now, messages, rows: ROWS_READ.get() }
}

#[test]
fn a_message_about_the_first_lock_does_not_make_its_receiver_read_all_peers() {
    for (requesters, dead) in [(1, 0), (MEMBERS as usize / 4, 1)] {
        let Run { messages, rows, .. } = first_locks(requesters, dead, 10 * MS);
        assert!(rows < messages * MEMBERS / 16, "{rows} rows for {messages} messages, with {dead} dead");
    }
}

#[test]
fn slow_members_that_request_the_first_lock_together_do_not_all_query_all() {
    for (requesters, delay) in [(MEMBERS, 10 * MS), (MEMBERS / 2, 300 * MS)] {
        let Run { messages, .. } = first_locks(requesters as usize, 0, delay);
        assert!(messages < MEMBERS * MEMBERS / 3, "{messages} messages for {requesters} locks");
    }
}

#[test]
fn slow_a_heartbeat_does_not_make_a_coordinator_without_a_lease_examine_all_pending_acks() {
    let Run { mut members, now, .. } = first_locks(MEMBERS as usize, 0, 10 * MS);
    let mut coordinator = members.remove(members.iter().position(Locks::is_granting).unwrap());
    let (now, before) = (now + coordinator.config.lease, coordinator.keys_visited());
    for member in &mut members {
        member.handle_timeout(now);
        while let Some((_, message)) = member.poll_message() {
            coordinator.handle(now, member.id, message);
        }
    }
    let visits = coordinator.keys_visited() - before;
    assert!((MEMBERS - 1..5 * MEMBERS).contains(&visits), "{visits} visits");
}

#[test]
fn slow_the_first_coordinator_waits_for_voters_that_query_all_members_slowly() {
    let Run { members, .. } = first_locks(1, 0, 250 * MS);
    assert_eq!(members.iter().filter_map(|member| Some(member.term()?.number)).max(), Some(1));
}

#[test]
fn a_waiting_member_retries_less_often_in_a_large_cluster() {
    let (mut member, coordinator) = (member(0, 0), MemberId(1));
    let term =
        Term { group: 7, number: 2, coordinator, voters: vec![coordinator], base: 1, merged_into: None };
    member.handle(START, coordinator, LockMessage { group: 7, term: 2, body: Body::Term(term) });
    member.lock(START, 5, 30 * SECOND);
    (1..200).for_each(|step| member.handle_timeout(START + step * 10 * MS));
    let sent = std::iter::from_fn(|| member.poll_message());
    let requests =
        sent.filter(|(_, message)| matches!(message.body, Body::Sync { .. } | Body::Lock { .. })).count();
    assert!((4..=7).contains(&requests), "{requests} requests in 2 s");
}

#[test]
fn a_member_reports_an_older_group_again_whenever_its_coordinator_asks() {
    let (mut member, coordinator, other) = (member(0, 0), MemberId(1), MemberId(2));
    let term = |group, coordinator| Term {
        group,
        number: 1,
        coordinator,
        voters: vec![coordinator],
        base: 1,
        merged_into: None,
    };
    let (own, older) = (term(7, coordinator), term(3, other));
    member.handle(START, coordinator, LockMessage { group: 7, term: 1, body: Body::Term(own.clone()) });
    member.handle(START, other, LockMessage { group: 3, term: 1, body: Body::Term(older.clone()) });
    // The first report is lost.
    while member.poll_message().is_some() {}
    let body = Body::Ask { urgent: false, bootstrap_at: None };
    member.handle(START, coordinator, LockMessage { group: 7, term: 1, body });
    let sent: Vec<_> =
        std::iter::from_fn(|| member.poll_message()).map(|(to, sent)| (to, sent.body)).collect();
    assert_eq!(sent, [(coordinator, Body::Term(older)), (coordinator, Body::Term(own))]);
}

#[test]
fn a_release_that_crosses_a_change_of_voters_is_repeated_to_the_same_coordinator() {
    let (mut member, coordinator) = (member(0, 0), MemberId(1));
    let announce = |member: &mut Locks, number| {
        let term =
            Term { group: 7, number, coordinator, voters: vec![coordinator], base: 1, merged_into: None };
        member.handle(START, coordinator, LockMessage { group: 7, term: number, body: Body::Term(term) });
    };
    announce(&mut member, 2);
    let request = member.lock(START, 5, 30 * SECOND).unwrap();
    let at = member.client.last_timestamp;
    for body in [
        Body::Answer { at, holds: false, sync: false },
        Body::Grant { at, request, token: 1, confirm: false },
    ] {
        member.handle(START, coordinator, LockMessage { group: 7, term: 2, body });
    }
    assert!(member.holds(START, request));
    member.release(START, request);
    // The coordinator is in the next term already, so it answers the release only with that term.
    while member.poll_message().is_some() {}
    announce(&mut member, 3);
    member.handle_timeout(START + 100 * MS);
    let mut sent = std::iter::from_fn(|| member.poll_message());
    assert!(sent.any(
        |(to, sent)| to == coordinator && matches!(sent.body, Body::Sync { live, .. } if live.is_empty())
    ));
}

#[test]
fn responses_to_an_earlier_process_at_the_same_address_are_ignored() {
    let earlier = member(0x1234_5678_9abc_def0, 0).lock(START, 5, 30 * SECOND).unwrap();
    let (mut member, coordinator) = (member(0, 0), MemberId(1));
    let send = |member: &mut Locks, body| {
        member.handle(START, coordinator, LockMessage { group: 7, term: 2, body });
    };
    let term =
        Term { group: 7, number: 2, coordinator, voters: vec![coordinator], base: 1, merged_into: None };
    send(&mut member, Body::Term(term));
    let request = member.lock(START, 5, 30 * SECOND).unwrap();
    let (own, foreign) = (member.client.last_timestamp, START + 3_600 * SECOND);
    send(&mut member, Body::Answer { at: own, holds: false, sync: false });

    send(&mut member, Body::Grant { at: foreign, request, token: 1, confirm: false });
    send(&mut member, Body::Grant { at: own, request: earlier, token: 1, confirm: false });
    assert!(!member.holds(START, request));
    send(&mut member, Body::Grant { at: own, request, token: 2, confirm: false });
    assert!(member.holds(START, request));
    send(&mut member, Body::Answer { at: foreign, holds: true, sync: false });
    assert!(!member.holds(START + LocksConfig::lan().session, request));
}

#[test]
fn only_a_new_proposal_gives_its_coordinator_a_lease() {
    let (me, voter) = (MemberId(0), MemberId(2));
    let term = |number, coordinator| {
        let voters = vec![me, MemberId(1), voter];
        Term { group: 7, number, coordinator, voters, base: number << 32, merged_into: None }
    };
    // Elects this member with one other vote, and returns whether it has a lease before any renewal.
    let has_lease = |earlier: Option<(Ballot, Term)>| {
        let (mut member, mut now) = (member(0, 0), START);
        let message = |body| LockMessage { group: 7, term: 2, body };
        member.handle(now, voter, message(Body::Term(term(2, MemberId(1)))));
        member.lock(now, 5, 60 * SECOND);
        while member.coordinator.is_none() {
            now += 10 * MS;
            assert!(now < START + 30 * SECOND, "no election");
            member.handle_timeout(now);
            while let Some((to, sent)) = member.poll_message() {
                let response = match sent.body {
                    Body::Prepare { ballot, .. } if to == voter => {
                        let accepted = earlier.clone().filter(|_| ballot.0 > 0);
                        Body::Promise { ballot, accepted, holders: None, forgot: false }
                    }
                    Body::Accept { ballot, .. } if to == voter => Body::Accepted { ballot },
                    _ => continue,
                };
                member.handle(now, voter, message(response));
            }
        }
        now < member.lease_until()
    };
    assert!(has_lease(None));
    // The repeated term may have been decided long ago, and its voters may have elected another coordinator since.
    assert!(!has_lease(Some((Ballot(1, me), term(3, me)))));
}

/// Returns a member that has waited 10 s for the last voters' directories, and its queries. Its peers answer with `reply`.
fn wait_for_directories(reply: &LockMessage) -> (Locks, usize) {
    let (mut member, mut queries) = (member(0, 0), 0);
    member.set_joined(Joined { must_resume: true, ..member.bootstrap.joined.clone() }, 0);
    member.lock(START, 5, 30 * SECOND);
    for now in (1..100).map(|step| START + step * 100 * MS) {
        member.handle_timeout(now);
        while let Some((to, message)) = member.poll_message() {
            if let Body::Ask { bootstrap_at, .. } = message.body {
                assert_eq!(bootstrap_at, None);
                queries += 1;
                member.handle(now, to, reply.clone());
            }
        }
    }
    (member, queries)
}

#[test]
fn a_member_that_waits_for_directories_finds_a_running_group_without_heartbeats() {
    let coordinator = MemberId(1);
    let term =
        Term { group: 7, number: 2, coordinator, voters: vec![coordinator], base: 1, merged_into: None };
    let (member, _) =
        wait_for_directories(&LockMessage { group: 7, term: 2, body: Body::Term(term.clone()) });
    assert_eq!(member.term(), Some(&term));
}

#[test]
fn a_member_that_waits_for_directories_queries_one_peer_every_two_seconds() {
    let (member, queries) =
        wait_for_directories(&LockMessage { group: 0, term: 0, body: Body::Nothing { agrees: None } });
    assert_eq!((member.term(), queries), (None, 5));
}
