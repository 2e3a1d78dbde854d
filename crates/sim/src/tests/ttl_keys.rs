//! An application that writes 500 new keys a second with a TTL of 30 minutes, scaled to a hundredth: 5 keys a
//! second, and a hundredth of the default limits. All other options are the defaults.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::entry::NAMESPACED;
use hearsay_proto::store::Filling;

use crate::fault::Fault;
use crate::world::World;

const MEMBERS: usize = 3;
const SCALE: usize = 100;
const KEYS_PER_SECOND: usize = 500 / SCALE;
const TTL_MS: u64 = 1_800_000;
const HOUR_SECS: usize = 3_600;

fn key(id: usize) -> Vec<u8> {
    [NAMESPACED, format!("nonces\0{id:036}").as_bytes()].concat()
}

fn start(has_short_tombstones: bool) -> World {
    let mut config = Config::lan();
    config.limits.entries_max /= SCALE;
    config.limits.store_bytes_max /= SCALE;
    let mut world = World::new(1, MEMBERS, config);
    world.checker.audit_every_steps(20_000);
    world.start_whole(MEMBERS);
    for host in (0..MEMBERS).filter(|_| has_short_tombstones) {
        world.command(host, |gossip, _| gossip.shorten_tombstones(b"nonces"));
    }
    world
}

fn write_for_a_second(world: &mut World, second: usize) {
    world.command(second % MEMBERS, |gossip, now| {
        for id in second * KEYS_PER_SECOND..(second + 1) * KEYS_PER_SECOND {
            gossip.set(now, &key(id), b"true"[..].into(), Some(TTL_MS)).unwrap();
        }
    });
    world.run(Duration::from_secs(1));
}

fn entries(world: &World) -> usize {
    let gauges = world.gossip(0).unwrap().metrics(world.clock(0)).gauges;
    (gauges.store_keys + gauges.store_tombstones) as usize
}

fn warning(world: &World) -> Option<Filling> {
    world.gossip(0).unwrap().health_signals(world.clock(0)).filling
}

#[test]
fn keys_with_short_tombstones_level_off_at_a_fifteenth_of_the_default_limit() {
    let mut world = start(true);
    let mut levels = Vec::new();
    for second in 0..2 * HOUR_SECS {
        write_for_a_second(&mut world, second);
        assert_eq!(warning(&world), None);
        if (second + 1).is_multiple_of(HOUR_SECS / 2) {
            levels.push(entries(&world) * SCALE);
        }
    }
    println!("entries after each half hour, at 500 keys a second: {levels:?}");
    assert!(levels[1..].iter().all(|level| level.abs_diff(levels[1]) <= 500), "{levels:?}");
    assert!(levels[1] < Config::lan().limits.entries_max / 15, "{levels:?}");
    assert_eq!(world.checker.failures, [""; 0]);
}

#[test]
fn without_short_tombstones_the_warning_comes_in_the_first_of_nine_hours() {
    let mut world = start(false);
    let warned = (0..HOUR_SECS).find_map(|second| {
        write_for_a_second(&mut world, second);
        Some((second as u64, warning(&world)?))
    });
    let (second, filling) = warned.unwrap();
    println!("after {second} s: {filling:?}");
    assert_eq!(
        (filling.limit, (second + filling.full_in.unwrap().as_secs()) / 1_800),
        ("limits.entriesMax", 17)
    );
}

/// This is why short tombstones are not the default.
#[test]
fn only_a_full_tombstone_hides_an_older_and_longer_write_from_across_a_long_partition() {
    for has_short_tombstones in [false, true] {
        let mut world = start(has_short_tombstones);
        world.apply(&Fault::Partition { hosts: vec![2] });
        for (host, ttl_ms) in [(2, TTL_MS), (0, 1_000)] {
            world.command(host, |gossip, now| {
                gossip.set(now, &key(0), b"1"[..].into(), Some(ttl_ms)).unwrap()
            });
            world.run(Duration::from_secs(10));
        }
        world.apply(&Fault::Heal);
        let (within, every) = (Duration::from_secs(120), Duration::from_secs(1));
        assert!(world.expect(within, every, "equal replicas", World::is_whole).is_some());
        assert_eq!(world.gossip(0).unwrap().get(world.clock(0), &key(0)).is_some(), has_short_tombstones);
    }
}
