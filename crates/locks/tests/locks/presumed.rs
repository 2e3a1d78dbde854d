//! A voter whose address was taken over may still be running, so its presumed exit shortens neither its
//! leases nor its certainty (`L13`, `L14`).

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{Ballot, LocksConfig, MS, Presence, Term, Time};
use hearsay_locks::{Body, LockMessage, Locks};

use crate::network::{Net, SECOND};

/// The first member takes a lock, which makes it coordinator. Then the second one is partitioned, and another
/// instance answers at its address.
fn displace_second(net: &mut Net) {
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    // This lock makes the coordinator send the voters a holder list.
    net.members[1].lock(net.now, 2, 60 * SECOND).unwrap();
    net.run(2 * SECOND);
    assert_eq!(voters(net).len(), net.members.len());
    net.delivers = |from, to, _| from != 1 && to != 1;
    let since = net.now;
    net.run(5_250 * MS);
    net.members[0].presume_exit(net.now, MemberId(2), since);
}

fn voters(net: &Net) -> &[MemberId] {
    &net.members[0].term().unwrap().voters
}

#[test]
fn voter_presumed_exited_is_replaced_only_after_its_certainty_expires() {
    let mut net = Net::new();
    displace_second(&mut net);
    net.run(8 * SECOND);
    assert_eq!(voters(&net), [1, 2, 3].map(MemberId));
    net.run(4 * SECOND);
    assert_eq!(voters(&net), [1, 3].map(MemberId));
}

#[test]
fn no_holder_is_added_without_the_second_of_two_voters_if_its_exit_is_only_presumed() {
    let mut net = Net::new();
    net.members.truncate(2);
    net.members.iter_mut().for_each(|member| member.handle_peer(net.now, MemberId(3), Presence::Exited));
    displace_second(&mut net);
    let mut joiner = Locks::new(MemberId(3), LocksConfig::lan(), Rng::from_number(3));
    joiner.handle_peer(net.now, MemberId(1), Presence::Alive);
    joiner.lock(net.now, 5, 60 * SECOND).unwrap();
    net.members.push(joiner);
    net.members[0].handle_peer(net.now, MemberId(3), Presence::Alive);
    net.run(2 * SECOND);

    // The coordinator crashes. The second voter learns of that, and trusts its own list of holders.
    net.paused = Some(0);
    net.members[1].set_wall_clock(1_800_000_000_000);
    net.members[1].handle_peer(net.now, MemberId(1), Presence::Exited);
    net.members[1].lock(net.now, 5, 60 * SECOND).unwrap();
    net.run(2 * SECOND);
    assert_eq!((net.members[1].holds_any(), net.members[2].holds_any()), (true, false));
}

#[test]
fn revival_waits_for_the_coordinator_lease_unless_its_exit_is_proven() {
    const START: Time = 60 * SECOND;
    let promises = |after: Time, coordinator: Presence| {
        let voters = (1..=5).map(MemberId).collect();
        let term = Term { group: 7, number: 2, coordinator: MemberId(1), voters, base: 1, merged_into: None };
        let message = |body| LockMessage { group: 7, term: 2, body };
        let mut voter = Locks::new(MemberId(5), LocksConfig::lan(), Rng::from_number(5));
        (1..=4).for_each(|id| voter.handle_peer(START, MemberId(id), Presence::Alive));
        let renew = Body::Renew { sent: 1, heard: 0, next: Vec::new(), busy: false, list: 0, holders: None };
        for body in [Body::Term(term), renew] {
            voter.handle(START, MemberId(1), message(body));
        }
        voter.handle_peer(START, MemberId(1), coordinator);
        let candidate = MemberId(4);
        let prepare = Body::Prepare { ballot: Ballot(9, candidate), gone: (1..=3).map(MemberId).collect() };
        voter.handle(START + after, candidate, message(prepare));
        std::iter::from_fn(|| voter.poll_message()).any(|(_, sent)| matches!(sent.body, Body::Promise { .. }))
    };
    assert!(!promises(SECOND, Presence::Alive), "the candidate may only presume the exit");
    assert!(promises(3 * SECOND, Presence::Alive));
    assert!(promises(SECOND, Presence::Exited));
}
