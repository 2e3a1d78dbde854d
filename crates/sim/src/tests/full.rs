//! Tests anti-entropy on members whose state is at a limit. Times are virtual.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use hearsay_proto::Config;

use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 1_000;
/// Bytes of each key and its value.
const ENTRY_BYTES: usize = 8 + 100;

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

/// Limits that [`KEYS`] entries just fit.
fn limited(is_by_bytes: bool) -> Config {
    let mut config = Config::lan();
    if is_by_bytes {
        config.limits.store_bytes_max = KEYS * ENTRY_BYTES;
    } else {
        config.limits.entries_max = KEYS;
    }
    config
}

/// Three members with [`KEYS`] keys. `full` has the configuration `small`.
fn filled(others: Config, full: usize, small: Config) -> World {
    let mut world = World::new(3, 3, others);
    world.checker.audit_every_steps(20_000);
    world.configure(full, small);
    world.start_all(SECOND);
    (0..KEYS).for_each(|n| world.write((full + 1) % 3, &key(n), [1; 100]));
    world.run(SECOND * 10);
    world
}

/// Deletes every second key and overwrites the first one, while `absent` is partitioned for 12 s.
fn miss_changes(world: &mut World, absent: usize) {
    let writer = (absent + 1) % 3;
    world.network.partition(|host| u32::from(host == absent));
    for n in (1..KEYS).step_by(2) {
        world.command(writer, |gossip, now| gossip.delete(now, key(n).as_bytes()).unwrap());
    }
    world.write(writer, &key(0), [2; 100]);
    world.run(SECOND * 12);
    assert!(!has_changes(world, absent));
    world.network.heal();
}

fn has_changes(world: &World, host: usize) -> bool {
    let is_overwritten = world.get(host, &key(0)).is_some_and(|entry| entry.value[0] == 2);
    is_overwritten && (1..KEYS).step_by(2).all(|n| world.get(host, &key(n)).is_none())
}

#[test]
fn members_with_the_same_limits_repair_deletes_and_overwrites_while_all_are_full() {
    for (is_by_bytes, absent) in [false, true].into_iter().flat_map(|by| (0..3).map(move |host| (by, host))) {
        let mut world = filled(limited(is_by_bytes), absent, limited(is_by_bytes));
        miss_changes(&mut world, absent);
        let took = world.run_until(SECOND * 10, SECOND / 10, |w| has_changes(w, absent) && w.roots_equal());
        assert!(took.is_some(), "host {absent}, by bytes: {is_by_bytes}");
    }
}

#[test]
fn a_member_that_lacks_keys_repairs_the_ones_it_holds_and_fetches_the_rest_when_room_returns() {
    const EXTRA: usize = 300;
    for (is_by_bytes, full) in [false, true].into_iter().flat_map(|by| (0..3).map(move |host| (by, host))) {
        let what = format!("host {full}, by bytes: {is_by_bytes}");
        let mut world = filled(Config::lan(), full, limited(is_by_bytes));
        (KEYS..KEYS + EXTRA).for_each(|n| world.write((full + 1) % 3, &key(n), [1; 100]));
        world.run(SECOND * 600);
        let fetched = world.gossip(full).unwrap().metrics(world.clock(full)).sync.records_received;
        assert!(fetched <= 20 * EXTRA as u64, "{what}: {fetched} records fetched in vain");
        for (host, gossip) in world.members() {
            assert_eq!(
                gossip.divergences(world.clock(host)),
                [],
                "{what}: a full store explains the difference"
            );
            assert_eq!(gossip.behind(world.clock(host)) > SECOND * 30, host == full, "{what}: {host}");
        }
        miss_changes(&mut world, full);
        assert!(world.run_until(SECOND * 10, SECOND / 10, |w| has_changes(w, full)).is_some(), "{what}");
        // Deletes free bytes, but their tombstones count as entries.
        assert_eq!(world.run_until(SECOND * 15, SECOND, World::roots_equal).is_some(), is_by_bytes, "{what}");
    }
}

/// Host `full` has [`KEYS`] keys and lacks 80,000, on links of 100 kB/s.
fn far_behind(full: usize) -> World {
    let mut slow = Config::lan();
    slow.bytes_per_second_max = 100_000;
    let mut small = slow.clone();
    small.limits.entries_max = KEYS;
    let mut world = filled(slow, full, small);
    for n in 0..80_000 {
        world.write((full + 1 + n % 2) % 3, &format!("more/{n}"), [1; 8]);
        world.run(SECOND / 500);
    }
    world
}

#[test]
fn slow_a_full_member_that_lacks_most_keys_gets_its_deletes_within_a_minute_over_a_slow_link() {
    let mut world = far_behind(0);
    miss_changes(&mut world, 0);
    let took = world.run_until(SECOND * 600, SECOND, |w| has_changes(w, 0));
    println!("{took:?}");
    assert!(took.is_some_and(|took| took <= SECOND * 60), "{took:?}");
}

#[test]
fn overwrites_do_not_end_the_pause_of_a_member_that_is_full_by_bytes() {
    const EXTRA: usize = 300;
    let mut small = limited(true);
    small.limits.store_bytes_max += ENTRY_BYTES / 2;
    let mut world = filled(Config::lan(), 2, small);
    (KEYS..KEYS + EXTRA).for_each(|n| world.write(0, &key(n), [1; 100]));
    for n in 0..3_000 {
        world.write(0, &key(n % KEYS), [2; 100]);
        world.run(SECOND / 10);
    }
    let fetched = world.gossip(2).unwrap().metrics(world.clock(2)).sync.records_received;
    assert!(fetched <= 15 * EXTRA as u64, "{fetched} records fetched in vain");
}

/// Hosts 1 and 2 restart from disk beside host 0, which lacks most keys but has the last write. Returns the
/// time until both are ready.
fn restart_beside_full_member(seed: u64, skew_secs: i64, restarts_too: bool) -> Duration {
    // With this many keys, a restarted member compares its entries instead of downloading them.
    const FITTING: usize = 1_200;
    let mut small = Config::lan();
    small.limits.entries_max = FITTING;
    let mut world = World::new(seed, 3, Config::lan());
    world.checker.audit_every_steps(20_000);
    world.add_disks(SECOND / 200);
    world.configure(0, small);
    world.hosts[0].clock_offset_ms = skew_secs * 1_000;
    world.start_all(SECOND);
    // While keys expire, a member cannot compare a snapshot that is ahead of its clock.
    for n in 1..100_u64 {
        world.command(1, |gossip, now| {
            gossip.set(now, n.to_string().as_bytes(), [0].into(), Some(1_000 * n)).unwrap()
        });
    }
    for keys in [0..FITTING - 99, FITTING..FITTING + 3_000] {
        keys.for_each(|n| world.write(1, &key(n), [1; 8]));
        world.run(SECOND * 10);
    }
    (1..3).for_each(|host| world.crash(host));
    world.write(0, &key(0), [2; 8]);
    let version = |world: &World, host| world.gossip(host).unwrap().version_of(key(0).as_bytes());
    let last = version(&world, 0);
    world.run(SECOND);
    if restarts_too {
        world.crash(0);
    }
    world.start(1, &[0, 1, 2]);
    if restarts_too {
        world.run(SECOND * 7 * (seed as u32 % 2));
        world.start(0, &[0, 1, 2]);
        // A cold start does not wait for a seed that it last found stopped.
        world.run(SECOND / 2);
    }
    world.start(2, &[0, 1, 2]);
    let are_ready = |world: &World| {
        let ready = (1..3).filter(|host| world.gossip(*host).unwrap().is_ready());
        ready.inspect(|host| assert_eq!(version(world, *host), last, "seed {seed}")).count() == 2
    };
    world.run_until(SECOND * 90, SECOND / 100, are_ready).unwrap()
}

#[test]
fn members_that_restart_beside_a_full_member_are_soon_ready_with_its_last_write() {
    for (seed, restarts_too) in (0..9).flat_map(|seed| [(seed, true), (seed, false)]) {
        let skew_secs = [0, 9, -9][seed as usize % 3];
        let took = restart_beside_full_member(seed, skew_secs, restarts_too);
        assert!(
            took <= SECOND * if skew_secs == 0 { 6 } else { 20 },
            "seed {seed}, {restarts_too}: {took:?}"
        );
    }
}
