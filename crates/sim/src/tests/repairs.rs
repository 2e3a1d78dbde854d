//! Tests differences that rumors do not repair any more, so that anti-entropy and the failure detector have
//! to.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_proto::record::{Hashes, RecordHasher};

use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

fn is_whole(world: &World) -> bool {
    world.views_full() && world.roots_equal()
}

#[test]
fn a_newer_small_value_replaces_an_older_large_one_whoever_begins_the_session() {
    // Of two members only one sends heartbeats, and so begins anti-entropy sessions. Therefore each of them
    // writes first once, and the partition is short or long.
    for (older, apart) in [(0, 3), (1, 3), (0, 20), (1, 20)] {
        let mut world = World::new(7, 2, Config::lan());
        world.start_whole(2);
        world.run(SECOND * 3);
        world.network.partition(|host| host as u32);
        for (host, bytes) in [(older, 20_000), (1 - older, 10)] {
            let written =
                world.command(host, |g, now| g.set(now, b"key", vec![7; bytes].into(), None).is_ok());
            assert_eq!(written, Some(true));
            world.run(SECOND / 10);
        }
        world.run(SECOND * apart);
        world.network.heal();
        let took = world.run_until(SECOND * 60, SECOND / 10, is_whole);
        assert!(took.is_some(), "host {older} wrote first, {apart} s apart");
        for host in 0..2 {
            let value = world.gossip(host).and_then(|g| g.get(world.clock(host), b"key"));
            assert_eq!(value.map(|entry| entry.value.len()), Some(10), "host {host}");
        }
    }
}

#[test]
fn large_values_that_share_their_ids_are_repaired() {
    // Each member lacks one of the two values, or one member lacks both.
    for second_writer in [1, 0] {
        let mut world = World::new(7, 2, Config { hashes: Hashes::Short, ..Config::lan() });
        world.start_whole(2);
        world.network.partition(|host| host as u32);
        let hasher = RecordHasher::new(&world.config.label).with_hashes(Hashes::Short);
        let mut write = |host, key: &str| {
            world.write(host, key, [7; 2_000]);
            hasher.entry_rumor(&world.get(host, key).unwrap())
        };
        let shared = write(0, "first");
        let is_in_bucket =
            |key: &String| RecordHasher::bucket(hasher.key_hash(key.as_bytes())) == shared.bucket;
        let second = (0..1_000).map(|n| format!("key/{n}")).find(is_in_bucket).unwrap();
        assert!((0..5_000).any(|_| write(second_writer, &second) == shared));
        world.run(SECOND * 30);
        world.network.heal();
        assert!(world.run_until(SECOND * 120, SECOND, is_whole).is_some(), "host {second_writer}");
    }
}

#[test]
fn a_large_value_that_shares_its_id_with_a_member_is_repaired() {
    let mut config = Config { hashes: Hashes::Short, ..Config::lan() };
    // A full exchange would eventually fetch the value even if its ID seemed known.
    config.anti_entropy.without = Some(RepairRule::Whole);
    let mut world = World::new(7, 2, config);
    world.start_whole(2);
    world.run(SECOND * 3);
    world.network.partition(|host| host as u32);
    let hasher = RecordHasher::new(&world.config.label).with_hashes(Hashes::Short);
    let member_id = |world: &World| hasher.member_rumor(&world.gossip(1).unwrap().me().unwrap().profile);
    // A key with the member's name is in the member's bucket, and each version has another tag.
    let (key, shared) = (World::name(1), member_id(&world));
    assert!((0..5_000).any(|_| {
        world.write(0, &key, [7; 2_000]);
        hasher.entry_rumor(&world.get(0, &key).unwrap()) == shared
    }));
    world.run(SECOND * 30);
    world.network.heal();
    assert!(world.run_until(SECOND * 120, SECOND, is_whole).is_some());
    assert_eq!(member_id(&world), shared);
}

#[test]
fn members_that_exchanged_all_their_addresses_find_each_other() {
    // Each member sends to the old addresses of the others. So it reaches the wrong member, and nobody learns
    // a new address.
    let mut world = World::new(7, 3, Config::lan());
    world.start_whole(3);
    world.run(SECOND * 3);
    world.network.partition(|host| host as u32);
    world.swap_addresses(2, 1);
    world.swap_addresses(0, 2);
    world.run(SECOND * 3);
    world.network.heal();
    assert!(world.run_until(SECOND * 60, SECOND / 10, is_whole).is_some());
}

#[test]
fn one_that_takes_over_a_dead_members_address_does_not_keep_it_alive() {
    // Host 5 is cut off while the others notice the death of host 4. It must notice it by itself, although
    // its PINGs to host 4 now reach host 2.
    let mut world = World::new(7, 6, Config::lan());
    world.start_whole(6);
    world.run(SECOND * 3);
    world.network.partition(|host| u32::from(host == 5));
    world.crash(4);
    world.run(SECOND * 2);
    world.swap_addresses(2, 4);
    world.run(SECOND * 10);
    world.network.heal();
    assert!(world.run_until(SECOND * 60, SECOND / 10, is_whole).is_some());
}

#[test]
fn one_that_was_away_learns_that_a_later_run_of_a_name_has_left() {
    // While host 3 is cut off, host 5 restarts and leaves. Host 3 still knows the earlier run, and
    // anti-entropy compares only living members.
    let mut world = World::new(7, 12, Config::lan());
    world.start_whole(12);
    world.run(SECOND * 3);
    world.network.partition(|host| u32::from(host == 3));
    world.crash(5);
    world.run(SECOND);
    world.start(5, &[0, 1]);
    world.run(SECOND * 5);
    world.command(5, |g, now| g.leave(now, SECOND));
    world.run(SECOND * 3);
    world.crash(5);
    world.network.heal();
    assert!(world.run_until(SECOND * 30, SECOND / 10, is_whole).is_some());
}

#[test]
fn a_difference_that_stays_is_told_on_both_members() {
    // Only one of the two sends heartbeats, so each of them lacks the value once.
    for lacks in 0..2 {
        let mut world = World::new(7, 2, Config::lan());
        let mut small = Config::lan();
        small.limits.value_bytes_max = 16;
        world.configure(lacks, small);
        world.start_all(SECOND);
        world.write(1 - lacks, "key", &[7; 100][..]);
        world.run(SECOND * 75);
        for (host, gossip) in world.members() {
            assert_eq!(gossip.divergences(world.clock(host)).len(), 1, "host {host}, if {lacks} lacks it");
        }
    }
}

#[test]
fn a_repair_of_large_values_that_takes_minutes_is_no_difference_that_stays() {
    for writer in 0..2 {
        let mut config = Config::lan();
        config.bytes_per_second_max = 100_000;
        let mut world = World::new(7, 2, config);
        world.start_all(SECOND);
        world.network.partition(|host| host as u32);
        (0..500).for_each(|n| world.write(writer, &format!("key/{n}"), &[7; 20_000][..]));
        world.run(SECOND * 30);
        world.network.heal();
        let took = world.run_until(SECOND * 300, SECOND, |world| {
            let told =
                world.members().find(|(host, gossip)| !gossip.divergences(world.clock(*host)).is_empty());
            assert_eq!(told.map(|(host, _)| host), None, "host {writer} wrote");
            is_whole(world)
        });
        assert!(took.is_some_and(|took| took > SECOND * 90), "{took:?}");
    }
}

const FAR_ROUND_TRIP: Duration = Duration::from_millis(150);

fn write_keys(world: &mut World, host: usize, prefix: &str, keys: usize, value: u8) {
    for number in 0..keys {
        world.write(host, &format!("{prefix}/{number}"), [value; 100]);
        if number % 1_000 == 0 {
            world.run(SECOND / 1_000);
        }
    }
}

/// Starts two far members with links of 100 Mbit/s. Returns how long the second needed to copy the keys.
fn far_members(keys: usize) -> (World, Duration) {
    let mut world = World::new(7, 2, Config::lan());
    world.checker.audit_every_steps(1_000_000);
    world.network.delay = FAR_ROUND_TRIP / 2;
    (0..2).for_each(|host| world.network.limit_uplink(host, 12.5e6));
    world.start(0, &[]);
    world.run(SECOND);
    write_keys(&mut world, 0, "price", keys, 1);
    world.run(SECOND * 4);
    world.start(1, &[0]);
    let copy = world.run_until(SECOND * 60, SECOND / 20, |w| w.gossip(1).is_some_and(|g| g.len() == keys));
    world.run(SECOND * 10);
    (world, copy.unwrap())
}

/// Writes the keys during a partition, and returns the time from its end until the members are equal.
fn repair_time(world: &mut World, writer: usize, prefix: &str, keys: usize) -> Duration {
    world.network.partition(|host| host as u32);
    write_keys(world, writer, prefix, keys, 2);
    world.run(SECOND * 16);
    world.network.heal();
    let took = world.run_until(SECOND * 60, FAR_ROUND_TRIP, World::roots_equal);
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
    assert_eq!(world.sum(|metrics| metrics.sync.needs_dropped), 0, "the fetch queue has overflowed");
    took.unwrap()
}

#[test]
fn a_far_repair_takes_at_most_one_and_a_half_times_as_long_as_the_first_copy() {
    const KEYS: usize = 300_000;
    // One writer is the session's requester, and the other its responder.
    for writer in 0..2 {
        let (mut world, copy) = far_members(KEYS);
        let repair = repair_time(&mut world, writer, "price", KEYS);
        println!("host {writer} wrote: copy {copy:?}, repair {repair:?}");
        assert!(repair <= copy * 3 / 2, "host {writer} wrote: copy {copy:?}, repair {repair:?}");
    }
}

#[test]
fn a_far_repair_of_new_keys_needs_few_round_trips_although_it_lists_them_twice() {
    const KEYS: usize = 100_000;
    let (mut world, _) = far_members(KEYS);
    let round_trips = repair_time(&mut world, 1, "new", KEYS).div_duration_f64(FAR_ROUND_TRIP);
    println!("{round_trips} round trips");
    assert!(round_trips <= 32.0, "{round_trips}");
}

#[test]
fn requests_for_overwritten_large_values_do_not_block_later_ones() {
    let mut world = World::new(7, 2, Config::lan());
    world.checker.audit_every_steps(20_000);
    world.start_whole(2);
    for value in [1, 2] {
        (0..2_000).for_each(|number| world.write(0, &format!("key/{number}"), [value; 2_000]));
        world.run(SECOND * 20);
        world.network.partition(|host| host as u32);
    }
    // The writer cannot tell that the other member's versions are older. They are gone before it has fetched them.
    (0..2).for_each(|host| world.network.limit_downlink(host, 100_000.0));
    world.network.heal();
    assert!(world.run_until(SECOND * 300, SECOND, is_whole).is_some());
    world.run(SECOND * 30);
    world.write(1, "later", [3; 2_000]);
    world.run(SECOND);
    assert!(world.get(0, "later").is_some());
}
