//! How the coordinator replaces voters (`L12`, `L13`).

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{LockEvent, LocksConfig, MS, Presence, Term, Time};
use hearsay_locks::{Body, Joined, LockMessage, Locks};

use crate::network::{DELAY, Net, SECOND, TICK};

/// An invited member exits before it agrees to vote, and a voter exits with it. If the coordinator kept
/// waiting, one more exit would leave too few voters for an election.
#[test]
fn exit_of_an_invited_member_does_not_delay_replacing_a_voter() {
    let [voter, joiner] = [3, 4].map(MemberId);
    let mut net = Net::new();
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    assert_eq!(net.members[0].term().unwrap().voters, [1, 2, 3].map(MemberId));
    let began = net.now;
    net.members.iter_mut().for_each(|member| member.handle_peer(began, joiner, Presence::Alive));
    // Run until the coordinator has just sent the invitation.
    net.run(2 * SECOND + 10 * TICK);
    let ended = net.now;
    for member in &mut net.members[..2] {
        [voter, joiner].into_iter().for_each(|id| member.handle_peer(ended, id, Presence::Exited));
    }
    net.run(8 * DELAY + 100 * MS);
    assert_eq!(net.members[0].term().unwrap().voters, [1, 2].map(MemberId));
}

/// A change of voters has just timed out, which normally delays the next change by a second.
#[test]
fn voter_that_exits_as_a_paused_voter_resumes_is_replaced_immediately() {
    let mut net = Net::new();
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    let joiner = join(&mut net, false);
    // The change starts 2 s after the join, and times out 1.5 s later.
    net.run(1_900 * MS);
    net.paused = Some(1);
    net.run(1_700 * MS);
    assert_eq!(voters(&net), 3, "the paused voter has not stalled the change");
    net.paused = Some(2);
    for at in [0, 1, 3] {
        net.members[at].handle_peer(net.now, MemberId(3), Presence::Exited);
    }
    net.run(800 * MS);
    assert_eq!(net.members[0].term().unwrap().voters, [MemberId(1), MemberId(2), joiner]);
}

/// A voter learns that the coordinator has exited. A partition has kept it from ever meeting the third voter,
/// which may be running and may have become coordinator.
#[test]
fn unknown_voter_does_not_count_as_exited_until_an_operator_intervenes() {
    let [unseen, coordinator] = [1, 2].map(MemberId);
    let mut now = 60 * SECOND;
    let mut member = Locks::new(MemberId(3), LocksConfig::lan(), Rng::from_number(1));
    member.set_joined(Joined { ready: true, at: now, ..Joined::default() }, 0);
    member.handle_peer(now, coordinator, Presence::Alive);
    member.lock(now, 5, 60 * SECOND).unwrap();
    let term =
        |number, voters| Term { group: 7, number, coordinator, voters, base: number, merged_into: None };
    let voters = vec![unseen, coordinator, MemberId(3)];
    let renew = Body::Renew { sent: 1, heard: 0, next: voters.clone(), busy: true, list: 0, holders: None };
    for (number, body) in
        [(1, Body::Term(term(1, vec![unseen, coordinator]))), (1, renew), (2, Body::Term(term(2, voters)))]
    {
        member.handle(now, coordinator, LockMessage { group: 7, term: number, body });
    }
    member.handle_peer(now, coordinator, Presence::Exited);
    let mut wait = |member: &mut Locks| {
        (0..400).for_each(|_| {
            now += 50 * MS;
            member.handle_timeout(now);
        });
        now
    };
    let now = wait(&mut member);
    assert_eq!(member.term().map(|term| term.number), Some(2));
    // An operator removes the coordinator, and no other member is dead.
    member.remove_by_operator(now, coordinator);
    let now = wait(&mut member);
    assert_eq!(member.term().map(|term| term.number), Some(2), "the other voter may still be running");
    member.handle_peer(now, unseen, Presence::Exited);
    member.remove_by_operator(now, unseen);
    wait(&mut member);
    assert_eq!(member.term().map(|term| term.voters.clone()), Some(vec![MemberId(3)]));
}

/// The first member is the only voter. The other two have exited.
fn lone_coordinator() -> Net {
    let mut net = Net::new();
    net.members.truncate(1);
    [2, 3].into_iter().for_each(|id| net.members[0].handle_peer(net.now, MemberId(id), Presence::Exited));
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(2 * SECOND);
    net
}

/// Starts another member, to which the coordinator has no liveness connection yet if `is_unwatched`.
fn join(net: &mut Net, is_unwatched: bool) -> MemberId {
    let id = MemberId(net.members.len() as u64 + 1);
    let mut joiner = Locks::new(id, LocksConfig::lan(), Rng::from_number(id.0));
    (1..id.0).for_each(|other| joiner.handle_peer(net.now, MemberId(other), Presence::Alive));
    net.members[0].set_unwatched(id, is_unwatched);
    net.members[0].handle_peer(net.now, id, Presence::Alive);
    net.members.push(joiner);
    id
}

fn voters(net: &Net) -> usize {
    net.members[0].term().unwrap().voters.len()
}

#[test]
fn new_member_becomes_a_voter_once_its_liveness_connection_opens() {
    let mut net = lone_coordinator();
    let joiner = join(&mut net, true);
    net.run(SECOND);
    assert_eq!(voters(&net), 1);
    net.members[0].set_unwatched(joiner, false);
    assert!(net.members[0].deadline() <= net.now, "the coordinator proposes it immediately");
    net.run(SECOND / 2);
    assert_eq!(voters(&net), 2);
}

#[test]
fn new_member_becomes_a_voter_even_if_its_liveness_connection_never_opens() {
    let mut net = lone_coordinator();
    join(&mut net, true);
    net.run(3 * SECOND);
    assert_eq!(voters(&net), 2);
}

#[test]
fn bootstrap_does_not_choose_an_unwatched_member_as_the_second_of_two_voters() {
    let mut net = Net::new();
    net.members.truncate(2);
    net.members.iter_mut().for_each(|member| member.handle_peer(net.now, MemberId(3), Presence::Exited));
    net.members[0].set_unwatched(MemberId(2), true);
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    assert!(net.members[0].holds_any());
    assert_eq!(voters(&net), 1);
}

/// The second member vanishes 1 s after it has joined. Returns how long the coordinator and a third member
/// then wait for a free lock.
fn waits_after_second_member_vanishes(is_unwatched: bool) -> [Time; 2] {
    let mut net = lone_coordinator();
    let second = join(&mut net, is_unwatched);
    net.run(SECOND);
    net.paused = Some(1);
    join(&mut net, false);
    net.run(SECOND / 2);
    let began = net.now;
    [0, 2].map(|at| {
        net.members[at].lock(net.now, 5 + at as u128, 60 * SECOND).unwrap();
        while !std::iter::from_fn(|| net.members[at].poll_event())
            .any(|event| matches!(event, LockEvent::Granted { .. }))
        {
            assert!(net.now < began + 30 * SECOND, "no lock");
            if net.now == began + 5 * SECOND {
                net.members[0].handle_peer(net.now, second, Presence::Dead);
            }
            net.run(TICK);
        }
        net.now - began
    })
}

#[test]
fn undetected_exit_of_an_unwatched_member_delays_no_lock() {
    let [coordinator, third] = waits_after_second_member_vanishes(true);
    assert!(coordinator == 0 && third < SECOND, "{coordinator} us, {third} us");
}

/// The other voter may still trust its holder list, so the coordinator cannot add a holder until it may
/// replace that voter (`L8`).
#[test]
fn the_second_of_two_voters_delays_new_holders_when_its_host_vanishes() {
    let [coordinator, third] = waits_after_second_member_vanishes(false);
    assert!(coordinator == 0 && (14 * SECOND..16 * SECOND).contains(&third), "{coordinator} us, {third} us");
}

#[test]
fn election_succeeds_with_disks_slower_than_the_campaign_timeout() {
    let mut net = Net::new();
    net.members.iter_mut().for_each(Locks::persist_votes);
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    // A new group is announced only once it is on disk.
    net.run(SECOND);
    let changes = net.members[0].unsaved_votes().1;
    net.members[0].handle_saved(changes);
    net.run(SECOND);
    net.paused = Some(0);
    net.members[1].lock(net.now, 2, 60 * SECOND).unwrap();
    // Each write takes 2 s.
    for _ in 0..10 {
        let writing: Vec<u64> = net.members.iter().map(|member| member.unsaved_votes().1).collect();
        net.run(2 * SECOND);
        net.members.iter_mut().zip(writing).for_each(|(member, changes)| member.handle_saved(changes));
    }
    assert!(net.members[1].holds_any());
}

#[test]
fn a_member_declines_to_vote_until_it_is_synced() {
    let mut net = lone_coordinator();
    join(&mut net, false);
    net.members[1].set_synced(false);
    net.run(5 * SECOND);
    assert_eq!(voters(&net), 1);
    net.members[1].set_synced(true);
    net.run(15 * SECOND);
    assert_eq!(voters(&net), 2);
}

/// A member agrees to any invitation, but its datagrams say that it is not synced.
#[test]
fn coordinator_skips_an_unsynced_member_even_if_it_agrees() {
    let mut net = lone_coordinator();
    let unsynced = join(&mut net, false);
    net.members[0].set_peer_synced(net.now, unsynced, false);
    let synced = join(&mut net, false);
    net.members[1].handle_peer(net.now, synced, Presence::Alive);
    net.run(SECOND);
    assert_eq!(net.members[0].term().unwrap().voters, [MemberId(1), synced]);
    net.members[0].set_peer_synced(net.now, unsynced, true);
    net.run(SECOND);
    assert_eq!(voters(&net), 3);
}
