//! Locks that a keeper takes itself after it was idle (`L7`).

use hearsay_locks::types::{LockEvent, MS};

use crate::network::{DELAY, Net, SECOND, TICK};

#[test]
fn slow_a_keeper_that_was_idle_does_not_lose_the_lock_that_it_has_just_taken() {
    let mut net = Net::new();
    let first = net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    assert!(net.members[0].holds(net.now, first));
    net.members[0].release(net.now, first);
    // It asks at each moment between two renewals of its lease.
    for idle in (0..6 * SECOND).step_by(20 * MS as usize) {
        net.run(idle.max(TICK));
        let request = net.members[0].lock(net.now, 2, 60 * SECOND).unwrap();
        let told = net.run(4 * DELAY);
        assert!(matches!(told[..], [LockEvent::Granted { .. }]), "after {idle} us: {told:?}");
        net.members[0].release(net.now, request);
    }
}
