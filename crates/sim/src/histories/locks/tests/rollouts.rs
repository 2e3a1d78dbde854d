//! Rolling updates that replace lock holders in quick succession (`L9`, `L16`).

use std::time::Duration;

use hearsay_locks::types::LockKey;
use hearsay_proto::Config;

use crate::histories::locks::Cluster;

const MEMBERS: usize = 5;
const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(10);

/// Takes a lock that no member has had, and keeps it. Returns how long the grant took.
fn take_new_lock(c: &mut Cluster, host: usize) -> Duration {
    let (began, grants) = (c.world.now, c.check.borrow().granted.len());
    c.lock(host, 1 + grants as LockKey, SECOND * 30).unwrap();
    c.run_up_to(SECOND * 30, STEP, |c| c.check.borrow().granted.len() > grants);
    c.world.now.since(began)
}

/// Replaces the coordinator again and again, while some datagrams are late. Returns the longest wait for a lock.
fn longest_wait(seed: u64) -> Duration {
    let mut c = Cluster::new(seed, MEMBERS, Config::lan(), false);
    (0..MEMBERS).for_each(|host| c.start(host));
    c.run_for(SECOND * 6);
    (0..MEMBERS).for_each(|host| _ = take_new_lock(&mut c, host));
    (c.world.network.reorder, c.world.network.reorder_by) = (0.2, STEP);
    let mut longest = Duration::ZERO;
    for _ in 0..2 * MEMBERS {
        let leaver = c.coordinator().unwrap();
        c.leave(leaver);
        c.run_up_to(SECOND * 10, STEP, |c| !c.world.is_up(leaver));
        c.start(leaver);
        longest = longest.max(take_new_lock(&mut c, leaver));
        c.run_between(0, 1_000);
    }
    assert_eq!(c.check.borrow().failure, None, "seed {seed}");
    longest
}

#[test]
fn grants_never_wait_for_a_lease_while_coordinators_are_replaced() {
    let waits = crate::sweep_sample(0..20, 0..300).map(|seed| (seed, longest_wait(seed)));
    assert_eq!(waits.filter(|(_, wait)| *wait > SECOND * 2).collect::<Vec<_>>(), []);
}
