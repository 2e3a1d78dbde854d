//! Tests a member whose store is too small for the state.

use std::time::Duration;

use super::network::{World, config};
use crate::member::Tags;
use crate::persistence::rows::Write;

const KEYS: usize = 20;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn key(n: usize) -> Vec<u8> {
    format!("key{n}").into_bytes()
}

/// How many keys a member has.
fn held(world: &World, host: usize) -> usize {
    (0..KEYS).filter(|n| world.hosts[host].gossip.get(world.now_of(host), &key(*n)).is_some()).count()
}

#[test]
fn a_member_whose_store_was_too_small_is_ready_once_it_has_the_whole_state() {
    // With the staleness check (`S7`), the member would soon pull the whole state again.
    let mut usual = config();
    usual.anti_entropy.stale_check = false;
    let mut small = usual.clone();
    small.limits.entries_max = KEYS / 2;
    let mut world = World::new();
    world.add_with(usual, "a", Tags::new(), 0);
    for n in 0..KEYS {
        world.command(0, |g, now| g.set(now, &key(n), b"v".as_slice().into(), None)).unwrap();
    }
    // Join immediately, while the seed's snapshot at the settled second is still empty, like the new
    // member's.
    let b = world.add_with(small, "b", Tags::new(), 0);
    world.join(b, 0);
    world.run(secs(30));
    assert!(!world.hosts[b].gossip.is_ready(), "it has half of the state");
    // Drop the older half of the keys, so that the state fits in the small store.
    let last = world.hosts[0].gossip.get(world.now_of(0), &key(KEYS / 2 - 1)).unwrap().version.stamp;
    for host in [0, b] {
        world.command(host, |g, now| g.store.drop_written_until(now, last));
    }
    world.run_until(secs(60), |w| w.hosts[b].gossip.is_ready());
    assert_eq!(held(&world, b), KEYS / 2);
}

#[test]
fn restore_counts_entries_that_do_not_fit_as_rejected() {
    let mut small = config();
    small.limits.entries_max = KEYS / 2;
    let mut world = World::new();
    world.add_with(config(), "a", Tags::new(), 0);
    let saved: Vec<Write> = (0..KEYS)
        .map(|n| {
            world.command(0, |g, now| g.set(now, &key(n), b"v".as_slice().into(), None)).unwrap();
            let gossip = &world.hosts[0].gossip;
            let entry = gossip.get(world.now_of(0), &key(n)).unwrap();
            Write::Entry { key_hash: gossip.roster.hasher().key_hash(&key(n)), entry }
        })
        .collect();
    let b = world.add_with(small, "b", Tags::new(), 0);
    world.command(b, |g, now| g.restore(now, &saved));
    assert_eq!(held(&world, b), KEYS / 2);
    assert_eq!(world.hosts[b].gossip.health.capacity.entries_refused(), KEYS as u64 / 2);
}
