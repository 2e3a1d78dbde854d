//! Tests ephemeral values, which live as long as their writers, with crashes, cuts, leaves and restarts.

// Clippy allows these only inside test functions, but helpers of tests need them, too.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::time::Duration;

use hearsay_proto::Config;

use crate::World;
use crate::fault::{Fault, Lasts};
use crate::histories::swarm::draw;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const LOOK: Duration = Duration::from_millis(100);
const MEMBERS: usize = 5;
/// Lifetime of tombstones, and of the values of a dead member.
const LIFETIME: Duration = HOUR;

fn world(seed: u64, disks: bool) -> World {
    let mut config = Config::lan();
    config.tombstone_lifetime = LIFETIME;
    let mut world = World::new(seed, MEMBERS, config);
    if disks {
        world.add_disks(Duration::from_millis(10));
    }
    world.start_whole(MEMBERS);
    world.run(SECOND * 5);
    world
}

fn lend(world: &mut World, host: usize, keys: usize) {
    for n in 0..keys {
        let key = format!("of/{host}/{n}");
        world.command(host, |g, now| g.set_ephemeral(now, key.as_bytes(), key.as_bytes().into()).unwrap());
        if n % 100 == 99 {
            world.run(LOOK);
        }
    }
}

/// The number of keys that this host has, and the number that its events have reported.
fn shown(world: &World, host: usize) -> (usize, usize) {
    (world.gossip(host).map_or(0, |g| g.len()), world.checker.ephemeral_keys[host].len())
}

fn all_show(world: &mut World, hosts: &[usize], keys: usize, within: Duration) {
    let all = |w: &World| hosts.iter().all(|&h| shown(w, h) == (keys, keys));
    let reached = world.run_until(within, LOOK, all);
    let now: Vec<_> = hosts.iter().map(|&h| shown(world, h)).collect();
    assert!(reached.is_some(), "{keys} keys wanted, {now:?} shown and told at {:?}", world.now);
    assert_eq!(world.checker.failures, [""; 0]);
}

#[test]
fn they_go_with_a_crash_without_a_message_per_key_and_leave_nothing() {
    let mut world = world(1, false);
    lend(&mut world, 4, 3_000);
    all_show(&mut world, &[0, 1, 2, 3, 4], 3_000, SECOND * 60);
    let before = world.bytes_sent();
    world.run(SECOND * 30);
    let idle = world.bytes_sent() - before;
    world.crash(4);
    let before = world.bytes_sent();
    all_show(&mut world, &[0, 1, 2, 3], 0, SECOND * 30);
    let spent = world.bytes_sent() - before;
    assert!(spent < 2 * idle + 60_000, "{spent} bytes for a death, {idle} in half a minute of peace");
    // Another member can write the key with a lasting value, as usual.
    world.command(0, |g, now| g.set(now, b"of/4/7", b"mine"[..].into(), None).unwrap());
    world.run(SECOND * 5);
    assert!((0..4).all(|h| world.gossip(h).unwrap().get(world.clock(h), b"of/4/7").is_some()));
    world.run(LIFETIME * 2);
    for host in 0..4 {
        let gauges = world.gossip(host).unwrap().metrics(world.clock(host)).gauges;
        assert_eq!((gauges.store_keys, gauges.store_tombstones, gauges.store_bytes), (1, 0, 10));
    }
    assert!(world.roots_equal());
}

#[test]
fn ephemeral_values_return_when_their_writer_is_reachable_again() {
    let mut world = world(2, false);
    lend(&mut world, 4, 50);
    lend(&mut world, 0, 7);
    all_show(&mut world, &[0, 1, 2, 3, 4], 57, SECOND * 30);
    world.network.partition(|host| u32::from(host >= 3));
    all_show(&mut world, &[0, 1, 2], 7, SECOND * 60);
    all_show(&mut world, &[3, 4], 50, SECOND * 60);
    // A key that the others delete meanwhile stays deleted, although they do not see its value.
    let shown = world.command(1, |g, now| g.delete(now, b"of/4/3").unwrap().is_some());
    assert_eq!(shown, Some(false));
    world.network.heal();
    all_show(&mut world, &[0, 1, 2, 3, 4], 56, SECOND * 120);
}

#[test]
fn they_go_with_a_leave_and_with_a_restart_that_has_a_disk() {
    let mut world = world(3, true);
    lend(&mut world, 3, 20);
    lend(&mut world, 4, 30);
    all_show(&mut world, &[0, 1, 2, 3, 4], 50, SECOND * 30);
    world.command(3, |g, now| g.leave(now, SECOND));
    all_show(&mut world, &[0, 1, 2, 4], 30, SECOND * 10);
    world.crash(3);
    world.crash(4);
    world.start(4, &[0]);
    all_show(&mut world, &[0, 1, 2, 4], 0, SECOND * 30);
    // A member that restarts from its disk shows the ephemeral values of others as soon as it knows these
    // members.
    lend(&mut world, 0, 5);
    world.run(SECOND * 5);
    world.crash(1);
    world.start(1, &[0]);
    all_show(&mut world, &[0, 1, 2, 4], 5, SECOND * 30);
}

#[test]
fn they_outlast_their_lifetime_while_the_writer_lives() {
    let mut world = world(4, false);
    lend(&mut world, 4, 200);
    all_show(&mut world, &[0, 1, 2, 3, 4], 200, SECOND * 30);
    world.run(LIFETIME * 4);
    all_show(&mut world, &[0, 1, 2, 3, 4], 200, SECOND * 30);
    assert!(world.run_until(SECOND * 30, LOOK, World::roots_equal).is_some());
    // The writer prolongs its values now and then. A write by another member from before that still wins,
    // even if it arrives later.
    world.network.partition(|host| u32::from(host >= 3));
    world.run(SECOND);
    world.command(0, |g, now| g.set(now, b"of/4/9", b"later"[..].into(), None).unwrap());
    world.run(LIFETIME / 3);
    world.network.heal();
    all_show_value(&mut world, b"of/4/9", b"later");
}

#[test]
fn ephemeral_values_and_their_change_events_agree_after_random_faults() {
    // The variable `SWARM=1000..2000` selects other seeds.
    let range = std::env::var("SWARM").unwrap_or_else(|_| "0..40".to_owned());
    let (from, to) = range.split_once("..").unwrap();
    let mut tried = 0;
    for seed in from.parse().unwrap()..to.parse().unwrap() {
        let case = draw(seed);
        if case
            .schedule
            .iter()
            .any(|timed| matches!(timed.fault, Fault::Write { lasts: Lasts::WhileWriterLives, .. }))
        {
            tried += 1;
            case.run().unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        }
    }
    assert!(tried > 3, "{tried} cases");
}

fn all_show_value(world: &mut World, key: &[u8], value: &[u8]) {
    let same = |w: &World| {
        (0..MEMBERS).all(|h| {
            let entry = w.gossip(h).and_then(|g| g.get(w.clock(h), key));
            entry.is_some_and(|entry| &*entry.value == value)
        })
    };
    assert!(world.run_until(SECOND * 120, LOOK, same).is_some());
}
