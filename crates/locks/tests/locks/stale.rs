//! The choice of a coordinator among voters that may have missed updates (`L27`).

use hearsay_base::MemberId;
use hearsay_locks::Body;
use hearsay_locks::types::Presence;

use crate::network::{Net, SECOND};

/// Ends the first coordinator while the second member holds a lock, and returns its successor.
fn successor(stale: &[u64], end_coordinator: impl FnOnce(&mut Net)) -> u64 {
    let mut net = Net::new();
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    let request = net.members[1].lock(net.now, 2, 60 * SECOND).unwrap();
    net.run(3 * SECOND);
    for member in &mut net.members {
        stale.iter().for_each(|id| member.set_stale(net.now, MemberId(*id), true));
    }
    end_coordinator(&mut net);
    let free = net.members[2].lock(net.now, 3, 60 * SECOND).unwrap();
    net.run(2 * SECOND);
    assert!(net.members[2].holds(net.now, free));
    net.run(5 * SECOND);
    assert!(net.members[1].holds(net.now, request));
    net.members[1].term().unwrap().coordinator.0
}

/// Kills the coordinator. Only the member at index `CANDIDATE` can win an election.
fn kill<const CANDIDATE: usize>(net: &mut Net) {
    net.paused = Some(0);
    net.delivers = |from, _, body| from == CANDIDATE || !matches!(body, Body::Prepare { .. });
    net.members[1..].iter_mut().for_each(|member| member.handle_peer(net.now, MemberId(1), Presence::Exited));
}

#[test]
fn a_stale_candidate_proposes_an_up_to_date_voter() {
    assert_eq!(successor(&[], kill::<1>), 2);
    assert_eq!(successor(&[2], kill::<1>), 3);
    assert_eq!(successor(&[3], kill::<2>), 2);
}

#[test]
fn locks_continue_if_all_voters_are_stale() {
    assert_eq!(successor(&[1, 2, 3], kill::<1>), 2);
}

#[test]
fn a_stale_voter_campaigns_last() {
    successor(&[2], |net| {
        kill::<2>(net);
        let campaigns = [1, 2].map(|index| {
            let mut sent = std::iter::from_fn(|| net.members[index].poll_message());
            sent.any(|(_, message)| matches!(message.body, Body::Prepare { .. }))
        });
        assert_eq!(campaigns, [false, true]);
    });
}

#[test]
fn a_leaving_coordinator_prefers_an_up_to_date_successor() {
    for (stale, expected) in [(&[2][..], 3), (&[3], 2), (&[2, 3], 2)] {
        assert_eq!(successor(stale, |net| net.members[0].leave(net.now)), expected);
    }
}
