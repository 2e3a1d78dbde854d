//! Tests bulk transfers: batches of writes (`T15`-`T19`) and anti-entropy over streams (`S9`). Times are
//! virtual.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::Style;
use hearsay_proto::record::Tree;
use hearsay_proto::wire::Message;

use crate::sample;
use crate::world::World;

const MS: Duration = Duration::from_millis(1);
/// Anti-entropy compares entries that are 3 s old, so whatever arrives sooner has come without it.
const BEFORE_REPAIR: Duration = Duration::from_millis(2_900);
/// Bytes of an entry of [`write`] on the wire.
const ENTRY_BYTES: u64 = 129;
/// The type number of the RECORD message.
const RECORD: usize = 7;
/// In [`busy_cluster`], 15 writers send 50 batches each to the collector, which sends 50 to 15 members.
const COLLECTED_BATCHES_PER_SECOND: u64 = 15 * 50 + 50 * 15;

fn cluster(members: usize, config: Config) -> World {
    let mut world = World::new(1, members, config);
    world.checker.audit_every_steps(20_000);
    world.start_whole(members);
    world.run(Duration::from_secs(5));
    world
}

/// Lets a host write these keys, `per_ms` in each millisecond.
fn write(world: &mut World, host: usize, numbers: Range<usize>, per_ms: usize) {
    for number in numbers {
        world.write(host, &format!("key/{number:06}"), [7; 100]);
        if number % per_ms == per_ms - 1 {
            world.run(MS);
        }
    }
}

/// Asserts that these hosts have this many keys within the time, and returns how long it took.
#[track_caller]
fn expect_keys(world: &mut World, hosts: &[usize], keys: usize, within: Duration) -> Duration {
    let counts = |w: &World| hosts.iter().map(|&h| w.gossip(h).map_or(0, |g| g.len())).collect::<Vec<_>>();
    let took = world.run_until(within, MS * 5, |w| counts(w).iter().all(|count| *count == keys));
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
    took.unwrap_or_else(|| panic!("not all have {keys} keys: {:?}", counts(world)))
}

fn all(world: &World) -> Vec<usize> {
    world.up().collect()
}

/// The hosts in the order of the ring, beginning after host 0.
fn ring(world: &World) -> Vec<usize> {
    let place = |host: usize| world.gossip(host).map_or(0, |gossip| gossip.id().0 as u32);
    let mut hosts: Vec<usize> = (1..world.hosts.len()).collect();
    hosts.sort_by_key(|&host| place(host).wrapping_sub(place(0)));
    hosts
}

fn batches_sent(world: &World) -> u64 {
    world.sum(|metrics| metrics.messages.sent[53])
}

#[test]
fn a_burst_reaches_each_member_once_and_no_member_sends_over_two_copies() {
    const KEYS: usize = 5_000;
    let mut world = cluster(20, Config::lan());
    write(&mut world, 0, 0..KEYS, KEYS);
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, KEYS, MS * 100);
    // The first writes leave by datagram, and those may be repeated.
    assert!(world.sum(|m| m.rumors.records_known) <= world.sum(|m| m.rumors.records_repeated));
    let most = world.hosts.iter().map(|host| host.stream_bytes).max().unwrap();
    assert!(most <= 2 * KEYS as u64 * ENTRY_BYTES, "{most}");
    assert_eq!(world.sum(|metrics| metrics.rumors.unflushed_dropped + metrics.rumors.batched_dropped), 0);
}

#[test]
fn a_burst_reaches_a_thousand_members() {
    const KEYS: usize = 600;
    let mut world = World::new(1, 1_000, Config::lan());
    world.start_whole(1_000);
    world.command(0, |gossip, now| {
        for number in 0..KEYS {
            gossip.set(now, format!("key/{number:06}").as_bytes(), [7; 100].into(), None).unwrap();
        }
    });
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, KEYS, MS * 100);
    assert_eq!(batches_sent(&world), 2 * 999);
    assert_eq!(world.sum(|metrics| metrics.transfer.streams_opened), 999);
}

#[test]
fn moderate_writes_and_rewrites_of_one_key_open_no_stream() {
    let mut world = cluster(5, Config::lan());
    write(&mut world, 0, 0..1_000, 1);
    world.run(Duration::from_secs(1));
    world.command(0, |gossip, now| {
        (0..10_000).for_each(|_| drop(gossip.set(now, b"hot", [7; 100].into(), None)));
    });
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, 1_001, MS * 100);
    assert_eq!(world.sum(|metrics| metrics.transfer.streams_opened), 0);
}

#[test]
fn many_values_that_fit_no_datagram_travel_in_batches() {
    let mut world = cluster(5, Config::lan());
    (0..2_000).for_each(|number| world.write(0, &format!("key/{number}"), [7; 3_000]));
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, 2_000, MS * 1_000);
}

#[test]
fn a_stalled_member_is_bypassed_and_gets_its_batches_later() {
    const KEYS: usize = 10_000;
    let mut world = cluster(10, Config::lan());
    let ring = ring(&world);
    world.pause(ring[0]);
    write(&mut world, 0, 0..KEYS, 10);
    expect_keys(&mut world, &ring[1..], KEYS, MS * 50);
    world.resume(ring[0]);
    expect_keys(&mut world, &ring, KEYS, MS * 500);
}

#[test]
fn the_members_behind_a_crashed_or_vanished_one_get_their_batches() {
    const KEYS: usize = 6_000;
    for end in [World::crash, World::vanish] {
        let mut world = cluster(10, Config::lan());
        let ring = ring(&world);
        write(&mut world, 0, 0..KEYS / 2, 20);
        world.run(MS * 50);
        end(&mut world, ring[0]);
        write(&mut world, 0, KEYS / 2..KEYS, 20);
        expect_keys(&mut world, &ring[1..], KEYS, MS * 1_000);
    }
}

#[test]
fn writes_arrive_by_datagram_where_streams_are_blocked() {
    const KEYS: usize = 6_000;
    for blocked in [1, 6] {
        let mut world = cluster(6, Config::lan());
        let ring = ring(&world);
        world.network.without_streams.extend(ring.iter().chain(&[0]).take(blocked));
        write(&mut world, 0, 0..KEYS, 10);
        expect_keys(&mut world, &ring, KEYS, BEFORE_REPAIR - MS * 600);
        world.network.without_streams.clear();
        write(&mut world, 0, KEYS..KEYS + 3_000, 1);
        world.run(Duration::from_secs(5));
        let datagrams = world.datagrams_sent();
        write(&mut world, 0, KEYS + 3_000..3 * KEYS, 100);
        expect_keys(&mut world, &ring, 3 * KEYS, MS * 500);
        assert!(world.datagrams_sent() - datagrams < 1_000, "streams are used again");
    }
}

#[test]
fn a_limit_that_the_user_sets_holds_for_batches_and_datagrams_together() {
    const LIMIT: u64 = 10_000_000;
    let mut config = Config::lan();
    config.set("bandwidth.bytesPerSecondMax", &LIMIT.to_string()).unwrap();
    let mut world = cluster(3, config);
    let mut backlogged = Vec::new();
    for number in 0..20_000 {
        let key = format!("key/{number}");
        let written =
            world.command(0, |gossip, now| gossip.set(now, key.as_bytes(), [7; 1_000].into(), None));
        backlogged.push(written.unwrap().unwrap().backlogged);
        if number % 10 == 9 {
            world.run(MS);
        }
    }
    assert!(!backlogged[..10_000].contains(&true));
    expect_keys(&mut world, &[1, 2], 20_000, MS * 3_000);
    assert!(batches_sent(&world) > 0);
    let busiest = world.busiest_with_streams();
    assert!((LIMIT * 9 / 10..LIMIT * 11 / 10).contains(&busiest), "{busiest}");
}

#[test]
fn no_batches_are_sent_under_a_low_bandwidth_limit_or_beside_a_member_without_the_tree() {
    let mut push = Config::lan();
    push.gossip.style = Style::Push;
    let limited = Config { bytes_per_second_max: 256_000, ..Config::wan() };
    for (config, other) in [(limited.clone(), limited), (Config::lan(), push)] {
        let mut world = World::new(1, 3, config);
        world.configure(2, other);
        world.start_all(Duration::from_secs(1));
        world.run(Duration::from_secs(5));
        write(&mut world, 0, 0..2_000, 2_000);
        expect_keys(&mut world, &[1, 2], 2_000, Duration::from_secs(60));
        assert_eq!(batches_sent(&world), 0);
    }
}

/// Two members with `keys` keys, of which `writer` has written these again or anew during a partition.
/// Returns how long the repair took from its first request, and the records that it moved.
fn repair(
    keys: usize,
    writer: usize,
    numbers: impl Iterator<Item = usize>,
    has_streams: bool,
) -> (Duration, u64) {
    let mut world = cluster(2, Config::lan());
    write(&mut world, 0, 0..keys, 1_000);
    world.run(Duration::from_secs(5));
    world.network.partition(|host| host as u32);
    world.run(Duration::from_secs(15));
    numbers.for_each(|number| world.write(writer, &format!("key/{number:06}"), [8; 100]));
    world.run(Duration::from_secs(20));
    world.network.without_streams.extend((!has_streams).then_some(0));
    world.network.heal();
    let moved = |w: &World| w.sum(|metrics| metrics.sync.records_received);
    let has_begun = world.collect_sent(|has_begun: &mut bool, sent| {
        *has_begun |= sent.messages.iter().any(|message| {
            matches!(
                message,
                Message::Walk { tree: Tree::Entries, .. } | Message::List { tree: Tree::Entries, .. }
            )
        });
    });
    assert!(world.run_until(Duration::from_secs(60), MS, |_| *has_begun.borrow()).is_some());
    let took = world.run_until(Duration::from_secs(60), MS, World::roots_equal);
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
    (took.unwrap(), moved(&world))
}

#[test]
fn a_large_repair_moves_only_what_differs_at_200_000_keys_a_second() {
    for writer in [0, 1] {
        for (keys, step, differing) in [(40_000, 4, 10_000), (100, 1, 20_000)] {
            let (took, moved) = repair(keys, writer, (0..differing * step).step_by(step), true);
            println!("{differing} of {keys}, written by {writer}: {took:?}, {moved} records");
            assert!(took.as_secs_f64() <= differing as f64 / 200_000.0, "{took:?}");
            assert!(moved <= differing as u64 * 101 / 100, "{moved}");
        }
    }
}

#[test]
fn a_large_repair_continues_by_datagram_where_streams_are_blocked() {
    for writer in [0, 1] {
        let (took, _) = repair(100, writer, 0..10_000, false);
        assert!(took < Duration::from_secs(2), "{took:?}");
    }
}

/// Lets each of the first `writers` hosts write one new key in every `interval_ms`, for `duration_ms`.
fn write_everywhere(world: &mut World, writers: usize, interval_ms: usize, duration_ms: usize) {
    let run = world.gossip(0).unwrap().len();
    for ms in 0..duration_ms {
        for host in (0..writers).filter(|host| (host + ms) % interval_ms == 0) {
            world.write(host, &format!("key/{run}/{host}/{ms}"), [7; 100]);
        }
        world.run(MS);
    }
}

fn datagram_records(world: &World) -> u64 {
    world.sum(|metrics| metrics.messages.sent[RECORD])
}

fn all_have_key(world: &World, key: &str) -> bool {
    world.members().all(|(host, gossip)| gossip.get(world.clock(host), key.as_bytes()).is_some())
}

/// The hosts in the order of their ring positions. The first one is the collector (`T19`).
fn by_position(world: &World) -> Vec<usize> {
    let mut hosts = all(world);
    hosts.sort_by_key(|&host| world.gossip(host).unwrap().id().0 as u32);
    hosts
}

/// A cluster of 16 members that has been taking 8,000 writes a second for one second.
fn busy_cluster() -> World {
    let mut world = cluster(16, Config::lan());
    write_everywhere(&mut world, 16, 2, 1_000);
    world
}

#[test]
fn a_collector_combines_the_batches_of_moderate_writers_while_the_cluster_is_busy() {
    let mut world = busy_cluster();
    // The collected batches must keep the cluster busy beyond the five seconds that the datagrams caused.
    write_everywhere(&mut world, 16, 2, 5_000);
    let (batches, records) = (batches_sent(&world), datagram_records(&world));
    write_everywhere(&mut world, 16, 2, 1_000);
    let sent = (batches_sent(&world) - batches, datagram_records(&world) - records);
    assert!(sent.0.abs_diff(COLLECTED_BATCHES_PER_SECOND) <= 15 && sent.1 == 0, "{sent:?}");
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, 56_000, MS * 45);

    // At 1,000 writes a second, the cluster is no longer busy.
    write_everywhere(&mut world, 4, 4, 6_000);
    let batches = batches_sent(&world);
    write_everywhere(&mut world, 4, 4, 500);
    assert_eq!(batches_sent(&world), batches);
}

#[test]
fn a_bulk_load_does_not_keep_moderate_writers_on_batches() {
    let mut world = cluster(3, Config::lan());
    let load = |world: &mut World, duration: Range<usize>| {
        for ms in duration {
            (0..10).for_each(|number| world.write(0, &format!("{ms}/{number}"), [7; 20]));
            world.write(1, &format!("key/{ms}"), [7; 100]);
            world.run(MS);
        }
        world.gossip(1).unwrap().metrics(world.clock(1)).messages.sent[RECORD]
    };
    // The load starts in datagrams, which makes the cluster busy for five seconds.
    let before = load(&mut world, 0..6_000);
    let datagram_records = load(&mut world, 6_000..7_000) - before;
    assert!(datagram_records >= 1_000, "{datagram_records}");
}

#[test]
fn the_small_batches_of_many_writers_keep_up_on_a_slow_network() {
    let mut world = cluster(32, Config::lan());
    world.network.delay = MS * 100;
    write_everywhere(&mut world, 32, 4, 2_500);
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, 20_000, MS * 800);
}

#[test]
fn a_crash_in_a_busy_cluster_loses_no_write_that_is_older_than_the_datagram_interval() {
    for position in 0..4 {
        let mut world = busy_cluster();
        let host = by_position(&world)[position];
        world.write(host, "last", [7; 100]);
        write_everywhere(&mut world, 16, 2, 22);
        world.vanish(host);
        assert!(world.run_until(BEFORE_REPAIR, MS * 5, |world| all_have_key(world, "last")).is_some());
    }
}

#[test]
fn writers_send_their_batches_again_if_the_collector_fails_before_forwarding_them() {
    for (turn, fail) in [World::crash, World::vanish, World::pause].into_iter().enumerate() {
        // Each delay catches the batches of different writers at the collector.
        for delay_ms in [10, 20, 30].into_iter().cycle().skip(turn).take(sample(1, 3)) {
            let mut world = busy_cluster();
            let hosts = by_position(&world);
            hosts[1..].iter().for_each(|&host| world.write(host, &format!("last/{host}"), [7; 100]));
            world.run(MS * delay_ms);
            fail(&mut world, hosts[0]);
            world.run(MS * 600);
            world.vanish(hosts[0]);
            for host in &hosts[1..] {
                assert!(all_have_key(&world, &format!("last/{host}")), "host {host} after {delay_ms} ms");
            }
        }
    }
}

#[test]
fn a_write_survives_its_writer_while_the_collector_is_lost() {
    let mut world = busy_cluster();
    let hosts = by_position(&world);
    world.vanish(hosts[0]);
    world.write(hosts[5], "last", [7; 100]);
    world.run(MS * 65);
    world.vanish(hosts[5]);
    assert!(world.run_until(BEFORE_REPAIR * 10, MS * 5, |world| all_have_key(world, "last")).is_some());
}

#[test]
fn a_write_survives_its_writer_while_the_collector_is_lost_and_the_backup_member_is_full() {
    // The member has long been full, or the last write is the first that does not fit.
    for entries_max in [16, 15 * 500] {
        let hosts = by_position(&cluster(16, Config::lan()));
        let (collector, writer, full) = (hosts[0], hosts[5], hosts[6]);
        let mut small = Config::lan();
        small.limits.entries_max = entries_max;
        let mut world = World::new(1, 16, Config::lan());
        world.checker.audit_every_steps(20_000);
        world.configure(full, small);
        world.start_whole(16);
        world.run(Duration::from_secs(5));
        assert_eq!(by_position(&world), hosts);
        for round in 0..500 {
            for host in (0..16).filter(|host| *host != full) {
                world.write(host, &format!("key/{host}/{round}"), [7; 100]);
            }
            world.run(MS * 2);
        }
        world.run(MS * 45);
        world.pause(collector);
        world.write(writer, "last", [7; 100]);
        world.run(MS * 70);
        [collector, writer, full].into_iter().for_each(|host| world.vanish(host));
        assert!(world.run_until(BEFORE_REPAIR * 10, MS * 5, |world| all_have_key(world, "last")).is_some());
    }
}

#[test]
fn writers_return_to_their_collector_after_all_candidates_were_slow() {
    let mut world = busy_cluster();
    let delay = std::mem::replace(&mut world.network.delay, MS * 300);
    write_everywhere(&mut world, 16, 2, 2_000);
    world.network.delay = delay;
    write_everywhere(&mut world, 16, 2, 3_000);
    let batches = batches_sent(&world);
    write_everywhere(&mut world, 16, 2, 1_000);
    let sent = batches_sent(&world) - batches;
    assert!(sent.abs_diff(COLLECTED_BATCHES_PER_SECOND) <= 15, "{sent}");
}

#[test]
fn writers_keep_using_batches_while_all_collectors_are_slow() {
    let mut world = busy_cluster();
    let hosts = by_position(&world);
    let (collectors, writers) = hosts.split_at(3);
    let sent = |world: &World| -> u64 {
        let of = |&host: &usize| world.gossip(host).unwrap().metrics(world.clock(host)).messages.sent[RECORD];
        writers.iter().map(of).sum()
    };
    let before = sent(&world);
    for round in 0..3 {
        collectors.iter().for_each(|&host| world.pause(host));
        for step in 0..70 {
            writers.iter().for_each(|&host| world.write(host, &format!("{host}/{round}/{step}"), [7; 200]));
            world.run(MS * 10);
        }
        collectors.iter().for_each(|&host| world.resume(host));
        world.run(MS * 50);
    }
    assert_eq!(sent(&world), before);
    expect_keys(&mut world, &hosts, 8_000 + 13 * 3 * 70, MS * 1_000);
}

#[test]
fn a_member_that_sheds_entries_sends_its_own_writes_in_batches() {
    let mut world = cluster(16, Config::lan());
    let hosts = by_position(&world);
    let (writer, starved) = (hosts[4], hosts[5]);
    let datagram = Rc::new(RefCell::new(Vec::new()));
    let tapped = datagram.clone();
    world.tap = Some(Box::new(move |_, _, _, plain| *tapped.borrow_mut() = plain.to_vec()));
    world.write(writer, "shed", [7; 100]);
    let (from, datagram) = (world.address(writer), datagram.take());
    world.command(starved, |gossip, now| gossip.handle_late_datagram(now, from, &datagram));
    assert_eq!(world.sum(|metrics| metrics.traffic.dropped_late), 1);
    write(&mut world, starved, 0..100, 1);
    expect_keys(&mut world, &hosts, 101, MS * 100);
    assert!(batches_sent(&world) > 0);
}

#[test]
fn the_next_member_replaces_a_paused_collector() {
    let mut world = busy_cluster();
    let hosts = by_position(&world);
    world.pause(hosts[0]);
    for ms in 0..2_000 {
        for &host in hosts[1..].iter().filter(|&host| (host + ms) % 2 == 0) {
            world.write(host, &format!("more/{host}/{ms}"), [7; 100]);
        }
        world.run(MS);
    }
    world.run(MS * 45);
    world.vanish(hosts[0]);
    assert!(hosts[1..].iter().all(|host| all_have_key(&world, &format!("more/{host}/{}", 1_998 + host % 2))));
}

#[test]
fn a_collector_serves_only_its_group_of_a_large_cluster() {
    let mut world = cluster(130, Config::lan());
    let opened = |world: &World| world.sum(|metrics| metrics.transfer.streams_opened);
    write_everywhere(&mut world, 130, 2, 150);
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, 9_750, BEFORE_REPAIR * 10);
    // Each member opens a stream to its collector, and receives from the tree of each of three collectors.
    assert!((2 * 130..=4 * 130).contains(&opened(&world)), "{}", opened(&world));
}

#[test]
fn a_busy_cluster_keeps_using_datagrams_if_one_member_has_a_low_bandwidth_limit() {
    let mut config = Config::lan();
    config.set("bandwidth.bytesPerSecondMax", "10000000").unwrap();
    let mut world = World::new(1, 16, Config::lan());
    world.checker.audit_every_steps(20_000);
    world.configure(7, config);
    world.start_whole(16);
    world.run(Duration::from_secs(5));
    write_everywhere(&mut world, 16, 2, 1_000);
    let hosts = all(&world);
    expect_keys(&mut world, &hosts, 8_000, MS * 100);
    assert_eq!(batches_sent(&world), 0);
}

#[test]
fn a_write_that_a_caller_waits_for_bypasses_the_collector() {
    // After 25 ms, the write is already in a batch.
    for delay_ms in [0, 25] {
        let mut world = busy_cluster();
        let hosts = by_position(&world);
        world.vanish(hosts[0]);
        world.write(hosts[1], "awaited", [7; 100]);
        world.run(MS * delay_ms);
        world.command(hosts[1], |gossip, now| gossip.spread(now, b"awaited", None, 14, MS * 1_000).unwrap());
        world.run(MS * 100);
        assert!(all_have_key(&world, "awaited"), "after {delay_ms} ms");
    }
}

#[test]
fn a_batch_bypasses_a_forwarder_that_is_lost_together_with_the_collector() {
    let mut world = busy_cluster();
    let hosts = by_position(&world);
    hosts[..2].iter().for_each(|&host| world.vanish(host));
    world.write(hosts[15], "last", [7; 100]);
    world.run(MS * 1_100);
    assert!(all_have_key(&world, "last"));
}

/// Nine members in three regions. Each stream carries 250 kB a second.
fn slow_regions() -> World {
    let mut world = World::new(1, 9, Config::lan());
    world.checker.audit_every_steps(20_000);
    world.network.set_regions(&[MS * 5, MS * 35, MS * 85], |host| host % 3);
    world.start_whole(9);
    world.run(Duration::from_secs(15));
    (0..9).for_each(|host| world.network.limit_uplink(host, 250_000.0));
    world
}

const IMPORTED_KEYS: usize = 1_800;

/// Lets host 0 write 1.8 MB at once, and asserts that these hosts have it within the time. Returns how many copies
/// all members have sent, up to 5 s later.
#[track_caller]
fn import(world: &mut World, hosts: &[usize], within: Duration) -> f64 {
    let before = world.bytes_sent();
    world.command(0, |gossip, now| {
        for number in 0..IMPORTED_KEYS {
            gossip.set(now, format!("key/{number:06}").as_bytes(), [7; 1_000].into(), None).unwrap();
        }
    });
    expect_keys(world, hosts, IMPORTED_KEYS, within);
    world.run(Duration::from_secs(5));
    (world.bytes_sent() - before) as f64 / (IMPORTED_KEYS * 1_029) as f64
}

#[test]
fn an_import_over_slow_links_between_regions_reaches_each_member_once() {
    let mut world = slow_regions();
    let hosts = all(&world);
    let copies = import(&mut world, &hosts, Duration::from_secs(10));
    assert!(copies < 8.1, "{copies} copies");
}

/// Five members with round trips of 150 ms. Those in `slow` receive 250 kB a second.
fn distant_members(slow: &[usize]) -> World {
    let mut world = World::new(1, 5, Config::lan());
    world.checker.audit_every_steps(20_000);
    world.network.delay = MS * 75;
    world.start_whole(5);
    world.run(Duration::from_secs(15));
    slow.iter().for_each(|host| world.network.limit_downlink(*host, 250_000.0));
    world
}

#[test]
fn a_distant_member_behind_a_slow_link_does_not_delay_an_import_for_the_others() {
    for slow in 1..5 {
        let mut world = distant_members(&[slow]);
        let healthy = Vec::from_iter((1..5).filter(|host| *host != slow));
        import(&mut world, &healthy, BEFORE_REPAIR);
        expect_keys(&mut world, &[slow], IMPORTED_KEYS, Duration::from_secs(5));
    }
}

#[test]
fn bypassing_a_slow_forwarder_for_an_equally_slow_member_costs_less_than_half_a_copy() {
    let ring = ring(&distant_members(&[]));
    let mut world = distant_members(&ring[..2]);
    let copies = import(&mut world, &ring, Duration::from_secs(10));
    assert_eq!(world.sum(|metrics| metrics.rumors.peers_bypassed), 1);
    assert!(copies < 4.5, "{copies} copies");
}
