//! Locks that an idle coordinator grants to itself (`L7`).

use hearsay_locks::types::{LockEvent, MS};

use crate::network::{DELAY, Net, SECOND, TICK};

#[test]
fn slow_idle_coordinator_does_not_lose_a_lock_it_just_acquired() {
    let mut net = Net::new();
    let first = net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(SECOND);
    assert!(net.members[0].holds(net.now, first));
    net.members[0].release(net.now, first);
    // Request the lock at every phase of the lease renewal cycle.
    for idle in (0..6 * SECOND).step_by(20 * MS as usize) {
        net.run(idle.max(TICK));
        let request = net.members[0].lock(net.now, 2, 60 * SECOND).unwrap();
        let events = net.run(4 * DELAY);
        assert!(matches!(events[..], [LockEvent::Granted { .. }]), "after {idle} us: {events:?}");
        net.members[0].release(net.now, request);
    }
}
