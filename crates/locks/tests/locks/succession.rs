//! The coordinator pauses just as it proposes new voters, and another voter completes the proposal (`L3`).

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{LockEvent, LocksConfig, Presence};
use hearsay_locks::{Body, Joined, Locks};

use crate::network::{DELAY, Net, SECOND, TICK};

const KEY: u128 = 7;

/// Two members join a group of three. The coordinator, member 1, pauses right after proposing them as voters.
fn coordinator_proposes_and_pauses() -> Net {
    let mut net = Net::new();
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    let now = net.now;
    net.members.extend([4, 5].map(|id| Locks::new(MemberId(id), LocksConfig::lan(), Rng::from_number(id))));
    for member in &mut net.members {
        (1..=5).for_each(|id| member.handle_peer(now, MemberId(id), Presence::Alive));
        member.set_joined(Joined { ready: true, at: now, sees_all: true, ..Joined::default() }, 0);
    }
    // Drop ACCEPTED, so that the proposal is still undecided when the coordinator pauses.
    net.delivers = |_, to, body| !(to == 0 && matches!(body, Body::Accepted { .. }));
    net.run(2 * SECOND + 8 * DELAY);
    net.paused = Some(0);
    assert!(net.members.iter().all(|member| member.term().unwrap().voters.len() == 3));
    net
}

/// Requests the lock on member `index`, and runs until it is granted. Returns the request number.
fn take(net: &mut Net, index: usize) -> u64 {
    let request = net.members[index].lock(net.now, KEY, 60 * SECOND).unwrap();
    let until = net.now + 30 * SECOND;
    let is_grant = |event| matches!(event, LockEvent::Granted { .. });
    while !std::iter::from_fn(|| net.members[index].poll_event()).any(is_grant) {
        assert!(net.now < until, "no lock");
        net.run(TICK);
    }
    request
}

#[test]
fn failover_does_not_wait_for_a_second_lease_of_the_paused_coordinator() {
    let mut net = coordinator_proposes_and_pauses();
    let began = net.now;
    take(&mut net, 3);
    assert_eq!(net.members[3].term().unwrap().voters.len(), 5);
    assert!(net.now - began < 9 * SECOND, "{} us", net.now - began);
}

/// The old voters that still respond to the coordinator may not know that the new voters replaced its term
/// long ago.
#[test]
fn repeating_an_accepted_proposal_gives_the_coordinator_no_lease() {
    let mut net = coordinator_proposes_and_pauses();
    // The third member completes the proposal. The second accepts it, but is partitioned before it learns the
    // result.
    net.delivers = |from, to, body| match (from, to) {
        (2, 1) => matches!(body, Body::Prepare { .. } | Body::Accept { .. }),
        (1, 2) => matches!(body, Body::Promise { .. } | Body::Accepted { .. }),
        _ => (from < 2) == (to < 2),
    };
    take(&mut net, 2);
    // The coordinator resumes, and wins the election among the old voters.
    net.delivers =
        |from, to, body| (from < 2) == (to < 2) && !(from == 1 && matches!(body, Body::Prepare { .. }));
    net.paused = None;
    net.members[0].lock(net.now, KEY, 60 * SECOND).unwrap();
    let events = net.run(10 * SECOND);
    assert_eq!(net.members[0].term().unwrap().voters.len(), 5);
    assert!(net.members[2].holds_any());
    assert!(!events.iter().any(|event| matches!(event, LockEvent::Granted { .. })), "{events:?}");
}
