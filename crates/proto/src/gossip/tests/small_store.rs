//! Tests a member whose store is too small for the state.

use std::time::Duration;

use super::network::{World, config};
use crate::shared::member::Tags;
use crate::shared::saved_rows::Write;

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
    // With the check for long absences (`S7`), the member would soon pull the whole state again.
    let mut usual = config();
    usual.anti_entropy.long_absence_check = false;
    usual.tombstone_lifetime = secs(60);
    let mut small = usual.clone();
    small.limits.entries_max = KEYS / 2;
    let mut world = World::new();
    world.add_with(usual, "a", Tags::new(), 0);
    for n in 0..KEYS {
        let ttl_ms = (n < KEYS / 2).then_some(40_000);
        world.command(0, |g, now| g.set(now, &key(n), b"v".as_slice().into(), ttl_ms)).unwrap();
    }
    // Join immediately, while the seed's snapshot at the settled second is still empty, like the new
    // member's.
    let b = world.add_with(small, "b", Tags::new(), 0);
    world.join(b, 0);
    world.run(secs(30));
    assert!(!world.hosts[b].gossip.is_ready(), "it has half of the state");
    // Half of the keys and their tombstones expire, so that the state fits in the small store.
    world.run(secs(30));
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
            Write::Entry { key_hash: gossip.member_table.hasher().key_hash(&key(n)), entry }
        })
        .collect();
    let b = world.add_with(small, "b", Tags::new(), 0);
    world.command(b, |g, now| g.restore(now, &saved));
    assert_eq!(held(&world, b), KEYS / 2);
    assert_eq!(world.hosts[b].gossip.health.capacity.entries_refused(), KEYS as u64 / 2);
}

/// A seed with all keys, and `count` members that joined before the keys were written and have room for half.
fn with_full_members(count: usize) -> World {
    let mut small = config();
    small.limits.entries_max = KEYS / 2;
    let mut world = World::joined(1);
    for n in 0..count {
        let host = world.add_with(small.clone(), &format!("small{n}"), Tags::new(), 0);
        world.join(host, 0);
    }
    world.run(secs(8));
    for n in 0..KEYS {
        world.command(0, |g, now| g.set(now, &key(n), b"v".as_slice().into(), None)).unwrap();
    }
    world.run(secs(8));
    assert!((1..=count).all(|host| held(&world, host) == KEYS / 2 && world.hosts[host].gossip.is_ready()));
    world
}

/// Joins a new member through `seed`, and returns how many keys it has when it becomes ready.
fn held_when_ready(world: &mut World, seed: usize) -> usize {
    let host = world.add(&format!("new{}", world.hosts.len()), 0);
    world.join(host, seed);
    world.run_until(secs(30), |w| w.hosts[host].gossip.is_ready());
    held(world, host)
}

#[test]
fn a_new_member_is_not_ready_with_the_part_of_the_state_that_a_full_member_has() {
    for (count, seed) in [(1, 0), (1, 1), (3, 0), (3, 1)] {
        assert_eq!(held_when_ready(&mut with_full_members(count), seed), KEYS, "{count} full, seed {seed}");
    }
}

#[test]
fn a_new_member_is_not_ready_without_a_value_that_was_too_large_for_a_peer() {
    // The value arrives in a datagram, on a stream, or exceeds what a stream accepts.
    for bytes in [200, 5_000, 100_000] {
        let (mut small, mut world) = (config(), World::joined(1));
        small.limits.value_bytes_max = 100;
        let peer = world.add_with(small, "small", Tags::new(), 0);
        world.join(peer, 0);
        world.run(secs(8));
        for (n, bytes) in [1, bytes].into_iter().enumerate() {
            world.command(0, |g, now| g.set(now, &key(n), vec![0; bytes].into(), None)).unwrap();
        }
        world.run(secs(8));
        assert_eq!((held(&world, peer), held_when_ready(&mut world, 0)), (1, 2), "{bytes} bytes");
    }
}

#[test]
fn a_new_member_copies_a_full_member_if_no_other_is_left() {
    for count in [1, 3] {
        let mut world = with_full_members(count);
        world.command(0, |g, now| g.leave(now, secs(2)));
        world.run(secs(3));
        world.hosts[0].up = false;
        assert!(held_when_ready(&mut world, 1) >= KEYS / 2, "{count} full");
    }
}

#[test]
fn a_member_is_a_source_again_once_it_has_caught_up() {
    let mut world = World::joined(2);
    let lacks_entries = |world: &World| world.hosts[1].gossip.health.capacity.lacks_entries();
    world.command(1, |g, _| g.set_memory_exhausted(true));
    world.command(0, |g, now| g.set(now, &key(0), b"v".as_slice().into(), None)).unwrap();
    world.run(secs(10));
    world.command(1, |g, _| g.set_memory_exhausted(false));
    assert!(lacks_entries(&world), "free memory alone brings no entry");
    world.run_until(secs(60), |w| !lacks_entries(w));
    assert_eq!(held(&world, 1), 1);
}
