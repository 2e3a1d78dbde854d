//! The cause that a member reports when its wait for a lock times out.

use hearsay_base::MemberId;
use hearsay_locks::types::{LockEvent, LocksConfig, MS, Refusal, Time};

use crate::network::{DELAY, Net, SECOND};

const HELD: Refusal = Refusal::Held(Some(MemberId(1)));

/// The second member has waited for a second for a lock that the first holds, once with each timeout.
fn wait_for_held_lock(timeouts: &[Time]) -> Net {
    let mut net = Net::new();
    let held = net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    assert!(net.members[0].holds(net.now, held));
    // The answer to the first request of a member does not name the holder.
    let first = net.members[1].lock(net.now, 2, 60 * SECOND).unwrap();
    net.run(SECOND);
    net.members[1].release(net.now, first);
    for timeout in timeouts {
        net.members[1].lock(net.now, 1, *timeout).unwrap();
    }
    net.run(SECOND);
    net
}

fn refusals(net: &mut Net) -> Vec<Refusal> {
    std::iter::from_fn(|| net.members[1].poll_event())
        .filter_map(|event| if let LockEvent::Refused { why, .. } = event { Some(why) } else { None })
        .collect()
}

#[test]
fn timeout_names_the_holder_while_a_message_to_the_coordinator_is_in_flight() {
    // The first request is still being cancelled when the second times out.
    let mut net = wait_for_held_lock(&[2 * SECOND, 2 * SECOND + DELAY]);
    net.run(2 * SECOND);
    assert_eq!(refusals(&mut net), [HELD, HELD]);
}

#[test]
fn timeout_reports_no_quorum_once_the_response_of_the_coordinator_is_overdue() {
    let after_heartbeat = SECOND + LocksConfig::lan().poll + 500 * MS;
    for (timeouts, expected) in [
        (vec![after_heartbeat], vec![Refusal::NoQuorum]),
        // The member learns of the partition because nothing answers its first cancellation.
        (vec![1_100 * MS, 1_600 * MS], vec![HELD, Refusal::NoQuorum]),
    ] {
        let mut net = wait_for_held_lock(&timeouts);
        net.delivers = |from, to, _| from != 1 && to != 1;
        net.run(after_heartbeat);
        assert_eq!(refusals(&mut net), expected);
    }
}
