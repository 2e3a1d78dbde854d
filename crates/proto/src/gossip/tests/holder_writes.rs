//! Tests that the holder of a lock has the writes of the earlier holders (`L35`).

use std::sync::Arc;
use std::time::Duration;

use super::network::{World, config};
use crate::Config;
use crate::shared::config::Style;
use crate::shared::member::{HAS_LOCKS, REPEATS_RELEASES, Tags};
use crate::shared::output::{Event, LockRefusal};
use crate::shared::wire::{Message, kind_name};

const LOCK: u128 = 7;
const STYLES: [Style; 5] = [Style::Tree, Style::PushPull, Style::Push, Style::LazyPush, Style::Pull];
/// Too short for anything but a few round trips: no retry, and no round of gossip.
const PROMPT: Duration = Duration::from_millis(19);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Members that have all held a lock, of which the first is the coordinator. `edit` changes each configuration.
fn cluster_with(count: usize, style: Style, edit: impl Fn(usize, &mut Config)) -> World {
    let mut world = World::new();
    for host in 0..count {
        let mut config = config();
        config.gossip.style = style;
        edit(host, &mut config);
        world.add_with(config, &format!("m{host}"), Tags::new(), 0);
        world.command(host, |g, _| g.add_capabilities(HAS_LOCKS));
        if host > 0 {
            world.join(host, 0);
        }
    }
    world.pass(ms(8_000));
    for pause in [5_000, 10] {
        (0..count).for_each(|host| _ = with_lock(&mut world, host, |_| ()));
        world.pass(ms(pause));
    }
    assert_eq!(world.hosts[0].gossip.locks_term().unwrap().coordinator, world.id(0));
    world
}

/// Five members. Pull gossip is the slowest style, so only a grant can deliver a write in time.
fn cluster() -> World {
    cluster_with(5, Style::Pull, |_, _| ())
}

fn request(world: &mut World, host: usize, lock: u128) -> u64 {
    world.hosts[host].events.clear();
    world.command(host, |g, now| g.lock(now, lock, ms(30_000))).unwrap()
}

/// The answer to a request, if it has arrived: a grant, or else the refusal.
fn answer(world: &World, host: usize, wanted: u64) -> Option<Result<(), LockRefusal>> {
    world.hosts[host].events.iter().find_map(|event| match event {
        Event::LockGranted { request, .. } if *request == wanted => Some(Ok(())),
        Event::LockRefused { request, why } if *request == wanted => Some(Err(why.clone())),
        _ => None,
    })
}

/// Waits for the answer to a request, and returns the refusal if it is one.
fn await_answer(world: &mut World, host: usize, wanted: u64) -> Option<LockRefusal> {
    while answer(world, host, wanted).is_none() {
        world.pass(ms(1));
    }
    answer(world, host, wanted).unwrap().err()
}

fn lacks_writes_of(host: usize) -> Option<LockRefusal> {
    Some(LockRefusal::MissingWrites(Some(format!("m{host}").into())))
}

/// Repeats the request if the member has returned the lock, as `cluster.lock` does.
fn acquire(world: &mut World, host: usize, lock: u128) -> u64 {
    for _ in 0..3 {
        let request = request(world, host, lock);
        match await_answer(world, host, request) {
            None => return request,
            Some(why) => assert!(matches!(why, LockRefusal::MissingWrites(_)), "{why:?}"),
        }
    }
    panic!("host {host} still lacks writes");
}

fn release(world: &mut World, host: usize, request: u64) {
    world.command(host, |g, now| g.unlock(now, request));
}

/// Runs `work` under the lock, and returns how long the grant took.
fn with_lock(world: &mut World, host: usize, work: impl FnOnce(&mut World)) -> Duration {
    let began = world.mono;
    let request = acquire(world, host, LOCK);
    let took = world.mono.since(began);
    work(world);
    release(world, host, request);
    took
}

/// Sets `count` keys to values of `bytes` bytes that each equal `number`.
fn write(world: &mut World, host: usize, count: usize, number: u8, bytes: usize) {
    world.command(host, |g, now| {
        for n in 0..count {
            g.set(now, format!("k{n}").as_bytes(), vec![number; bytes].into(), None).unwrap();
        }
    });
}

/// How many of the first `count` keys have the value `number`. A missing key has the value 0.
fn found(world: &mut World, host: usize, count: usize, number: u8) -> usize {
    world.command(host, |g, now| {
        let read = |n: &usize| g.value(now, format!("k{n}").as_bytes()).map_or(0, |value| value[0]);
        (0..count).filter(|n| read(n) == number).count()
    })
}

/// Takes the lock, checks that `count` keys have the value `number`, and returns how long the grant took.
fn expect_under_lock(world: &mut World, host: usize, count: usize, number: u8) -> Duration {
    with_lock(world, host, |world| assert_eq!(found(world, host, count, number), count, "host {host}"))
}

/// The number of messages about the writes of holders that all members have sent.
fn holder_writes_messages(world: &World) -> u64 {
    let is_about_writes =
        |kind: usize| kind_name(kind).is_some_and(|name| name == "locks_after" || name.starts_with("writes"));
    let counts = world.hosts.iter().flat_map(|host| host.gossip.messages.sent.into_iter().enumerate());
    counts.filter(|(kind, _)| is_about_writes(*kind)).map(|(_, count)| count).sum()
}

/// Two members request the lock again and again for `time`. The `writer` holds it for 50 ms, and then writes `count`
/// values that need a stream. The `reader` must find the last ones. Returns the number of turns of each.
fn compete(world: &mut World, [writer, reader]: [usize; 2], count: usize, time: Duration) -> [usize; 2] {
    let (end, mut turns, mut last) = (world.mono + time, [0, 0], None);
    let mut requests = [writer, reader].map(|host| request(world, host, LOCK));
    while world.mono < end {
        world.pass(ms(2));
        for (role, host) in [writer, reader].into_iter().enumerate() {
            let Some(outcome) = answer(world, host, requests[role]) else { continue };
            turns[role] += usize::from(outcome.is_ok());
            if outcome.is_ok() && host == writer {
                world.pass(ms(50));
                write(world, host, count, *last.insert(turns[role] as u8), 2_000);
            } else if let Some(last) = last.filter(|_| outcome.is_ok()) {
                assert_eq!(found(world, host, count, last), count);
            }
            release(world, host, requests[role]);
            requests[role] = request(world, host, LOCK);
        }
    }
    release(world, writer, requests[0]);
    release(world, reader, requests[1]);
    turns
}

/// Random members take 60 turns, in which they write, delete or only read. Returns the number of outdated reads.
fn outdated_reads(world: &mut World, hosts: &[usize], keys: usize, bytes: usize) -> usize {
    let (mut last, mut outdated) = (0, 0);
    for turn in 1..=60 {
        let host = hosts[world.rng.below(hosts.len())];
        with_lock(world, host, |world| {
            outdated += keys - found(world, host, keys, last);
            if turn % 10 == 0 {
                (0..keys).for_each(|n| {
                    _ = world.command(host, |g, now| g.delete(now, format!("k{n}").as_bytes()))
                });
                last = 0;
            } else if turn % 3 != 0 {
                write(world, host, keys, turn, bytes);
                last = turn;
            }
        });
        let pause = [0, 0, 0, 3, 50, 300][world.rng.below(6)];
        world.pass(ms(pause));
    }
    outdated
}

#[test]
fn slow_each_holder_reads_the_last_writes_in_every_style() {
    for style in STYLES {
        let mut world = cluster_with(5, style, |_, _| ());
        for (keys, bytes, loss) in [(1, 8, 0.0), (1, 2_000, 0.0), (30, 8, 0.0), (1, 8, 0.1), (30, 2_000, 0.1)]
        {
            world.loss = loss;
            let outdated = outdated_reads(&mut world, &[0, 1, 2, 3, 4], keys, bytes);
            assert_eq!(outdated, 0, "{style:?}, {keys} keys of {bytes} B, loss {loss}");
        }
    }
}

#[test]
fn slow_thirty_members_at_150_ms_read_the_last_writes() {
    let mut world = cluster_with(30, Style::Tree, |_, _| ());
    (world.datagram_delay, world.frame_delay) = (ms(75), ms(75));
    assert_eq!(outdated_reads(&mut world, &Vec::from_iter(0..30), 20, 8), 0);
}

#[test]
fn writes_outside_a_hold_cost_no_message() {
    let mut world = cluster();
    write(&mut world, 1, 100, 1, 8);
    let held = acquire(&mut world, 1, LOCK);
    write(&mut world, 1, 100, 2, 8);
    world.command(1, |g, _| g.begin_hold(held));
    release(&mut world, 1, held);
    let held = world.command(1, |g, now| g.lock_without_writes(now, LOCK, ms(1_000))).unwrap();
    await_answer(&mut world, 1, held);
    write(&mut world, 1, 100, 3, 8);
    release(&mut world, 1, held);
    with_lock(&mut world, 2, |_| ());
    assert_eq!(holder_writes_messages(&world), 0);
}

#[test]
fn a_small_write_travels_with_the_lock_and_outlives_its_writer() {
    let mut world = cluster();
    with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 8));
    world.hosts[1].up = false;
    assert!(expect_under_lock(&mut world, 2, 1, 1) <= ms(2));
    assert_eq!(holder_writes_messages(&world), 2, "the release and the grant");
}

#[test]
fn the_coordinator_serves_many_writes_of_a_lost_host() {
    let mut world = cluster();
    with_lock(&mut world, 1, |world| write(world, 1, 100, 1, 8));
    world.pass(PROMPT);
    world.hosts[1].up = false;
    assert!(expect_under_lock(&mut world, 2, 100, 1) < ms(200));
}

#[test]
fn slow_very_many_and_very_large_writes_are_passed_on() {
    for (count, bytes) in [(10_000, 100), (3, 1_000_000)] {
        let mut world = cluster_with(3, Style::Tree, |_, _| ());
        with_lock(&mut world, 1, |world| write(world, 1, count, 1, bytes));
        expect_under_lock(&mut world, 2, count, 1);
    }
}

#[test]
fn requested_writes_do_not_fill_the_queue_of_a_slow_stream() {
    let mut world = cluster();
    world.frame_delay = ms(150);
    with_lock(&mut world, 1, |world| write(world, 1, 100, 1, 2_000));
    expect_under_lock(&mut world, 2, 100, 1);
    for host in &mut world.hosts {
        assert_eq!(Vec::from_iter(host.gossip.take_reached_limits()), []);
    }
}

/// The number of entries that a member has received over streams in answer to WRITES_WANT.
fn streamed_answers(world: &World, host: usize) -> u64 {
    let counts = world.hosts[host].gossip.messages.received.into_iter().enumerate();
    counts.filter(|(kind, _)| kind_name(*kind) == Some("writes_record")).map(|(_, count)| count).sum()
}

#[test]
fn slow_a_fetch_over_a_slow_stream_does_not_repeat_its_requests() {
    let mut world = cluster();
    world.frame_delay = ms(50);
    with_lock(&mut world, 1, |world| write(world, 1, 300, 1, 2_000));
    expect_under_lock(&mut world, 2, 300, 1);
    let answers = streamed_answers(&world, 2);
    assert!(answers < 400, "{answers} answers");
}

#[test]
fn slow_a_fetch_over_a_stream_continues_if_its_requests_to_the_writer_are_lost() {
    let mut world = cluster();
    // Gossip alone would need several seconds for these.
    with_lock(&mut world, 1, |world| write(world, 1, 2_000, 1, 2_000));
    expect_under_lock(&mut world, 0, 2_000, 1);
    let request = request(&mut world, 2, LOCK);
    while streamed_answers(&world, 2) == 0 {
        world.pass(ms(1));
    }
    world.cut.insert((1, 2));
    world.pass(ms(500));
    let before = streamed_answers(&world, 2);
    world.pass(ms(1_000));
    assert!(streamed_answers(&world, 2) > before, "other members answer");
    release(&mut world, 2, request);
    expect_under_lock(&mut world, 2, 2_000, 1);
}

#[test]
fn a_fetch_begins_with_the_keys_that_anti_entropy_repairs_last() {
    let mut world = cluster();
    world.frame_delay = ms(50);
    with_lock(&mut world, 1, |world| write(world, 1, 100, 1, 2_000));
    request(&mut world, 2, LOCK);
    while streamed_answers(&world, 2) == 0 {
        world.pass(ms(1));
    }
    let hasher = world.hosts[2].gossip.hasher();
    let mut keys = Vec::from_iter((0..100).map(|n| format!("k{n}")));
    keys.sort_by_key(|key| hasher.key_hash(key.as_bytes()));
    assert!(world.command(2, |g, now| g.value(now, keys[99].as_bytes()).is_some()));
}

#[test]
fn a_large_write_does_not_wait_for_a_lost_host_that_announced_it() {
    let mut world = cluster();
    // This opens the stream from 2 to 4.
    with_lock(&mut world, 4, |world| write(world, 4, 1, 1, 100_000));
    expect_under_lock(&mut world, 2, 1, 1);
    world.hosts[4].up = false;
    with_lock(&mut world, 1, |world| write(world, 1, 1, 2, 100_000));
    let id = world.command(1, |g, now| g.store.rumor_of(&g.get(now, b"k0").unwrap()));
    let announcement = Message::IHave { repair: false, large: true, ids: vec![id] };
    world.inject(2, world.id(4), world.hosts[4].address, &[announcement]);
    assert!(expect_under_lock(&mut world, 2, 1, 2) < ms(500));
}

#[test]
fn without_streams_small_writes_are_passed_on_and_a_large_one_refuses_the_lock() {
    let mut world = cluster();
    world.frame_delay = ms(3_600_000);
    with_lock(&mut world, 1, |world| write(world, 1, 500, 1, 8));
    expect_under_lock(&mut world, 2, 500, 1);
    with_lock(&mut world, 1, |world| write(world, 1, 1, 2, 2_000));
    let refused = request(&mut world, 2, LOCK);
    world.pass(ms(500));
    assert!(expect_under_lock(&mut world, 1, 1, 2) < PROMPT, "the waiting caller has returned the lock");
    assert_eq!(await_answer(&mut world, 2, refused), lacks_writes_of(1));
}

#[test]
fn slow_a_caller_that_cannot_fetch_a_write_lets_others_pass_and_gets_no_lock_after_the_rows_have_expired() {
    let mut world = cluster_with(3, Style::Pull, |_, _| ());
    world.frame_delay = ms(3_600_000);
    with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 2_000));
    let [others, lacking] = compete(&mut world, [1, 2], 0, ms(25_000));
    assert!(others >= 400, "{others} of at most 500 turns");
    assert_eq!(lacking, 0);
    let unrelated = acquire(&mut world, 2, LOCK + 1);
    release(&mut world, 2, unrelated);
    world.frame_delay = ms(1);
    expect_under_lock(&mut world, 2, 1, 1);
    assert!(expect_under_lock(&mut world, 2, 1, 1) < PROMPT);
}

#[test]
fn slow_a_slow_caller_gets_turns_beside_a_busy_writer_and_leaves_it_half_of_the_time() {
    for delay in [400, 1_500, 4_000] {
        let mut world = cluster_with(3, Style::Pull, |_, _| ());
        world.frame_delay = ms(delay);
        let [writer, slow] = compete(&mut world, [1, 2], 1, ms(40_000));
        assert!(writer >= 370 && slow >= 2, "{delay} ms: {writer} of at most 740 turns, and {slow}");
    }
}

#[test]
fn slow_a_caller_that_cannot_read_the_rows_lets_others_pass() {
    let mut world = cluster_with(3, Style::Pull, |_, _| ());
    let held = acquire(&mut world, 1, LOCK);
    write(&mut world, 1, 50, 1, 8);
    release(&mut world, 1, held);
    // The coordinator gets the release, but none of the rows to which it refers.
    world.cut.insert((0, 1));
    let [others, _] = compete(&mut world, [2, 0], 0, ms(14_000));
    assert!(others >= 220, "{others} of at most 260 turns");
}

#[test]
fn slow_rows_outlive_their_time_only_while_a_caller_reads_them() {
    for keeps_reading in [true, false] {
        let mut world = cluster_with(3, Style::Tree, |_, _| ());
        // Without streams, the large value cannot arrive, and a round trip brings only a few rows.
        world.frame_delay = ms(3_600_000);
        with_lock(&mut world, 0, |world| {
            write(world, 0, 2_500, 1, 8);
            world.command(0, |g, now| g.set(now, b"last", vec![1; 2_000].into(), None)).unwrap();
        });
        world.pass(ms(12_000));
        world.datagram_delay = ms(40);
        for _ in 0..if keeps_reading { 4 } else { 1 } {
            let refused = world.command(2, |g, now| g.lock(now, LOCK, ms(3_000))).unwrap();
            assert_eq!(await_answer(&mut world, 2, refused), lacks_writes_of(0));
        }
        world.hosts[2].up = keeps_reading;
        world.pass(ms(8_000));
        assert_eq!(world.hosts[0].gossip.holder_writes.tables().map(|table| table.1), [0, 0]);
    }
}

#[test]
fn a_caller_whose_limit_is_below_a_written_value_is_refused_until_that_value_is_replaced() {
    // The first value fits in a datagram, the second in a frame, and the third only in several frames.
    for bytes in [400, 2_000, 200_000] {
        let mut world = cluster_with(3, Style::Pull, |host, config| {
            if host == 2 {
                config.limits.value_bytes_max = 256;
            }
        });
        // Thirteen writes are too many for the release to list.
        for count in [1, 13] {
            with_lock(&mut world, 1, |world| write(world, 1, count, 1, bytes));
            let expect_refusal = |world: &mut World| {
                let refused = request(world, 2, LOCK);
                let why = await_answer(world, 2, refused);
                assert_eq!(why, Some(LockRefusal::OversizedWrite { bytes_max: 256 }), "{count} of {bytes} B");
            };
            expect_refusal(&mut world);
            expect_refusal(&mut world);
            let unrelated = acquire(&mut world, 2, LOCK + 1);
            release(&mut world, 2, unrelated);
            with_lock(&mut world, 1, |world| write(world, 1, count, 2, 256));
            expect_under_lock(&mut world, 2, count, 2);
        }
    }
}

#[test]
fn a_value_over_the_limit_refuses_the_lock_after_its_row_has_expired_but_not_after_its_ttl() {
    let mut world = cluster_with(3, Style::Pull, |host, config| {
        if host == 2 {
            config.limits.value_bytes_max = 256;
        }
    });
    with_lock(&mut world, 1, |world| {
        world.command(1, |g, now| g.set(now, b"k0", vec![1; 2_000].into(), Some(20_000))).unwrap();
    });
    for pause in [18_000, 8_000] {
        let refused = request(&mut world, 2, LOCK);
        assert_eq!(
            await_answer(&mut world, 2, refused),
            Some(LockRefusal::OversizedWrite { bytes_max: 256 })
        );
        world.pass(ms(pause));
    }
    expect_under_lock(&mut world, 2, 1, 0);
}

#[test]
fn passing_writes_on_costs_a_fixed_number_of_messages_and_round_trips() {
    let locks = (0..256).find(|kind| kind_name(*kind) == Some("locks")).unwrap();
    let lock_messages =
        |world: &World| world.hosts[1..].iter().map(|h| h.gossip.messages.sent[locks]).sum::<u64>();
    let costs = [(0, 0), (1, 8), (30, 8), (1, 2_000), (30, 2_000)].map(|(count, bytes)| {
        let mut world = cluster_with(3, Style::Pull, |_, _| ());
        let (before, mut round_trips) = (lock_messages(&world), 0);
        for turn in 1..=10 {
            let host = 1 + usize::from(turn % 2);
            let took = with_lock(&mut world, host, |world| {
                assert_eq!(found(world, host, count, turn - 1), count);
                write(world, host, count, turn, bytes);
            });
            round_trips += took.as_millis() / 2;
        }
        (lock_messages(&world) - before, holder_writes_messages(&world), round_trips)
    });
    assert_eq!(costs, [(20, 0, 10), (10, 19, 10), (10, 73, 28), (10, 37, 19), (10, 361, 92)]);
}

#[test]
fn writes_under_a_longer_hold_are_required_only_once_that_hold_ends() {
    let mut world = cluster();
    // Without streams, the large value cannot arrive.
    world.frame_delay = ms(3_600_000);
    let leading = acquire(&mut world, 1, LOCK + 1);
    write(&mut world, 1, 21, 1, 2_000);
    with_lock(&mut world, 1, |world| write(world, 1, 20, 2, 8));
    expect_under_lock(&mut world, 2, 20, 2);
    release(&mut world, 1, leading);
    let next = request(&mut world, 2, LOCK + 1);
    assert_eq!(await_answer(&mut world, 2, next), lacks_writes_of(1));
}

#[test]
fn the_next_leader_has_the_writes_that_another_lock_has_passed_over() {
    let mut world = cluster();
    let leading = acquire(&mut world, 1, LOCK + 1);
    write(&mut world, 1, 500, 1, 8);
    with_lock(&mut world, 1, |world| write(world, 1, 20, 2, 8));
    expect_under_lock(&mut world, 2, 20, 2);
    assert!(found(&mut world, 2, 500, 1) < 480);
    release(&mut world, 1, leading);
    acquire(&mut world, 2, LOCK + 1);
    assert_eq!([1, 2].map(|number| found(&mut world, 2, 500, number)), [480, 20]);
}

#[test]
fn unconfirmed_releases_delay_other_locks_only_if_they_are_too_many_to_name() {
    for (releases, other_lock) in [(2, None), (3, lacks_writes_of(1))] {
        let mut world = cluster_with(3, Style::Pull, |_, _| ());
        // Without streams, the writes cannot arrive.
        world.frame_delay = ms(3_600_000);
        let leading = acquire(&mut world, 1, LOCK - 1);
        let held = Vec::from_iter((0..releases).map(|n| acquire(&mut world, 1, LOCK + n)));
        world.cut.insert((0, 1));
        write(&mut world, 1, 1, 1, 2_000);
        held.into_iter().for_each(|request| release(&mut world, 1, request));
        // After the loss of a lock, a SYNC replaces the releases.
        world.run_until(ms(5_000), |world| !world.hosts[1].gossip.holds_lock(world.now_of(1), leading));
        world.cut.clear();
        world.pass(ms(1_500));
        let mut refusal = |lock| {
            let request = world.command(0, |g, now| g.lock(now, lock, ms(500))).unwrap();
            await_answer(&mut world, 0, request)
        };
        assert_eq!(refusal(LOCK + releases), other_lock);
        (0..releases).for_each(|n| assert_eq!(refusal(LOCK + n), lacks_writes_of(1)));
    }
}

#[test]
fn a_full_member_gets_the_lock_without_the_writes_that_it_rejects() {
    let mut world = cluster_with(3, Style::Pull, |host, config| {
        if host == 0 {
            config.limits.store_bytes_max = 20_000;
        }
    });
    with_lock(&mut world, 1, |world| write(world, 1, 100, 1, 500));
    assert!(with_lock(&mut world, 0, |world| assert!(found(world, 0, 100, 1) < 100)) < ms(500));
    expect_under_lock(&mut world, 2, 100, 1);
}

#[test]
fn a_write_that_is_lost_with_its_host_delays_only_its_lock_and_only_until_the_death() {
    let mut world = cluster();
    with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 2_000));
    world.hosts[1].up = false;
    let began = world.mono;
    acquire(&mut world, 3, LOCK + 1);
    assert!(world.mono.since(began) < PROMPT);
    let impatient = world.command(3, |g, now| g.lock(now, LOCK, ms(300))).unwrap();
    assert_eq!(await_answer(&mut world, 3, impatient), lacks_writes_of(1));
    world.pass(ms(3_000));
    expect_under_lock(&mut world, 2, 1, 0);
    assert!(!world.hosts[2].gossip.member_table.is_live(world.id(1)));
    assert_eq!(world.hosts[2].gossip.join.metrics.locks_before_catch_up, 1);
    assert!(expect_under_lock(&mut world, 2, 1, 0) < PROMPT);
}

#[test]
fn slow_the_next_holder_has_the_writes_of_a_member_that_has_left() {
    for (leaver, releases, count) in
        [0, 1].into_iter().flat_map(|l| [(l, true, 2), (l, true, 40), (l, false, 40)])
    {
        for is_waiting in [true, false] {
            let mut world = cluster();
            let held = acquire(&mut world, leaver, LOCK);
            let waiting = is_waiting.then(|| request(&mut world, 3, LOCK));
            world.pass(ms(100));
            write(&mut world, leaver, count, 1, 2_000);
            if releases {
                release(&mut world, leaver, held);
            }
            world.command(leaver, |g, now| g.leave(now, ms(3_000)));
            if let Some(waiting) = waiting
                && await_answer(&mut world, 3, waiting).is_none()
            {
                assert_eq!(found(&mut world, 3, count, 1), count, "{leaver}, {releases}, {count}");
                release(&mut world, 3, waiting);
            }
            world.run_until(ms(2_000), |world| world.hosts[leaver].gossip.has_left());
            world.hosts[leaver].up = false;
            expect_under_lock(&mut world, 4, count, 1);
        }
    }
}

#[test]
fn slow_a_release_outlives_its_coordinator() {
    for (releaser, next, leaves) in [(1, 2, true), (2, 3, true), (4, 1, true), (1, 2, false), (3, 4, false)] {
        let mut world = cluster();
        // Without streams, the write cannot arrive.
        world.frame_delay = ms(3_600_000);
        with_lock(&mut world, releaser, |world| write(world, releaser, 1, 1, 2_000));
        world.pass(ms(3));
        if leaves {
            world.command(0, |g, now| g.leave(now, ms(3_000)));
        } else {
            world.hosts[0].up = false;
        }
        let old = world.id(0);
        let is_replaced = |world: &World| world.hosts[next].gossip.locks_term().unwrap().coordinator != old;
        world.run_until(ms(9_000), is_replaced);
        let refused = request(&mut world, next, LOCK);
        assert_eq!(await_answer(&mut world, next, refused), lacks_writes_of(releaser));
    }
}

#[test]
fn slow_a_thousand_locks_of_a_busy_holder_share_one_list_which_expires() {
    let mut world = cluster_with(3, Style::Tree, |_, _| ());
    let take_all = |world: &mut World, host| {
        let requests = Vec::from_iter((0..1_000).map(|lock| request(world, host, lock)));
        let holds_all = |world: &World| {
            requests.iter().all(|request| world.hosts[host].gossip.holds_lock(world.now_of(host), *request))
        };
        world.run_until(ms(1_000), holds_all);
        await_answer(world, host, requests[999]);
        requests
    };
    let rows = |world: &World| {
        world.hosts.iter().flat_map(|h| h.gossip.holder_writes.tables()).map(|t| t.1).sum::<usize>()
    };
    let held = take_all(&mut world, 1);
    write(&mut world, 1, 5_000, 1, 8);
    held.into_iter().for_each(|request| release(&mut world, 1, request));
    take_all(&mut world, 2);
    assert_eq!(found(&mut world, 2, 5_000, 1), 5_000);
    assert!(holder_writes_messages(&world) < 3_000, "{}", holder_writes_messages(&world));
    assert!(rows(&world) <= 15_004, "the log, its copy, and a log of one row for each lock");
    for _ in 0..17 {
        world.command(2, |g, now| g.attend_locks(now));
        world.pass(ms(1_000));
    }
    assert_eq!(rows(&world), 0);
}

#[test]
fn slow_a_stalled_fetch_keeps_its_missing_writes_when_the_writer_releases_more() {
    // Many writes refer to the writer's log, and many releases leave a gap in the log of the lock.
    for (releases, count) in [(1, 20), (20, 1)] {
        let mut world = cluster_with(3, Style::Pull, |_, _| ());
        world.frame_delay = ms(3_600_000);
        with_lock(&mut world, 1, |world| write(world, 1, 20, 1, 2_000));
        for round in 0..4 {
            let refused = request(&mut world, 2, LOCK);
            assert_eq!(await_answer(&mut world, 2, refused), lacks_writes_of(1), "{round}");
            world.pass(ms(3_000));
            for release in 0..releases {
                with_lock(&mut world, 1, |world| {
                    (0..count).for_each(|n| {
                        let key = format!("small/{release}/{n}");
                        world
                            .command(1, |g, now| g.set(now, key.as_bytes(), vec![round].into(), None))
                            .unwrap();
                    });
                });
            }
        }
        world.frame_delay = ms(1);
        expect_under_lock(&mut world, 2, 20, 1);
    }
}

#[test]
fn slow_a_fetch_keeps_a_missing_write_when_it_cannot_read_the_rows_of_a_later_release() {
    let mut world = cluster_with(3, Style::Pull, |_, _| ());
    world.frame_delay = ms(3_600_000);
    with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 2_000));
    with_lock(&mut world, 1, |world| {
        world.command(1, |g, now| (1..50).for_each(|n| _ = g.set(now, &[n], vec![1].into(), None).unwrap()));
    });
    // The coordinator gets the second release, but nobody gets the rows to which it refers.
    world.cut.extend([(0, 1), (1, 2)]);
    let refused = request(&mut world, 2, LOCK);
    world.pass(ms(6_000));
    release(&mut world, 2, refused);
    world.cut.clear();
    world.pass(ms(15_000));
    let request = request(&mut world, 2, LOCK);
    assert_eq!(await_answer(&mut world, 2, request), lacks_writes_of(1));
}

/// Repeats a request for up to `time`, and releases the lock if it is granted. Returns the last refusal otherwise.
fn retry_for(world: &mut World, host: usize, lock: u128, time: Duration) -> Option<LockRefusal> {
    let end = world.mono + time;
    loop {
        let request = request(world, host, lock);
        let refusal = await_answer(world, host, request);
        release(world, host, request);
        if refusal.is_none() || world.mono >= end {
            return refusal;
        }
    }
}

/// The first member leaves. Returns its successor as coordinator.
fn replace_coordinator(world: &mut World) -> usize {
    world.command(0, |g, now| g.leave(now, ms(3_000)));
    world.run_until(ms(5_000), |world| world.hosts[0].gossip.has_left());
    world.hosts[0].up = false;
    let coordinator = world.hosts[1].gossip.locks_term().unwrap().coordinator;
    (1..world.hosts.len()).find(|host| world.id(*host) == coordinator).unwrap()
}

fn late_writers(world: &mut World, host: usize) -> Vec<String> {
    world.command(host, |g, now| g.late_lock_writers(now)).iter().map(|(name, _)| name.to_string()).collect()
}

#[test]
fn slow_after_a_failover_a_stuck_writer_blocks_only_the_lock_under_which_it_wrote() {
    let mut roles = std::collections::BTreeSet::new();
    // Thirteen writes are too many for the release to list.
    for (members, writer, reader, count) in [(3, 1, 2, 1), (3, 2, 1, 13), (5, 3, 4, 1), (5, 4, 3, 13)] {
        let mut world = cluster_with(members, Style::Pull, |_, _| ());
        world.frame_delay = ms(3_600_000);
        with_lock(&mut world, writer, |world| write(world, writer, count, 1, 2_000));
        let other = acquire(&mut world, writer, LOCK + 1);
        world.command(writer, |g, now| g.set(now, b"small", vec![1].into(), None)).unwrap();
        release(&mut world, writer, other);
        let coordinator = replace_coordinator(&mut world);
        roles.insert((coordinator == writer, coordinator == reader));
        assert_eq!(retry_for(&mut world, reader, LOCK, ms(1_000)), lacks_writes_of(writer));
        assert_eq!(retry_for(&mut world, reader, LOCK + 1, ms(12_000)), None, "{members}, {writer}");
        assert_eq!(retry_for(&mut world, reader, LOCK, ms(30_000)), lacks_writes_of(writer));
        assert_eq!(retry_for(&mut world, reader, LOCK + 2, Duration::ZERO), None);
    }
    assert!(roles.contains(&(true, false)) && roles.contains(&(false, true)), "{roles:?}");
}

#[test]
fn slow_after_a_failover_a_reader_without_streams_waits_for_a_value_that_its_peers_have() {
    let mut world = cluster();
    world.without_streams = Some(4);
    with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 2_000));
    // So many later releases push the first out of those that the writer repeats.
    for lock in 1..=600 {
        let held = acquire(&mut world, 1, LOCK + lock);
        world.command(1, |g, now| g.set(now, b"later", vec![1; 2_000].into(), None)).unwrap();
        release(&mut world, 1, held);
    }
    [2, 3].into_iter().for_each(|host| _ = expect_under_lock(&mut world, host, 1, 1));
    replace_coordinator(&mut world);
    assert_eq!(retry_for(&mut world, 4, LOCK, ms(40_000)), lacks_writes_of(1));
}

#[test]
fn slow_after_a_failover_all_locks_keep_waiting_for_a_stuck_writer_that_repeats_no_releases() {
    let mut world = cluster();
    let old = world.add("m5", 0);
    world.command(old, |g, now| {
        g.add_capabilities(HAS_LOCKS);
        g.member_table.update_me(now.mono, |me| Arc::make_mut(&mut me.profile).revision &= !REPEATS_RELEASES);
    });
    world.join(old, 0);
    world.pass(ms(8_000));
    world.frame_delay = ms(3_600_000);
    with_lock(&mut world, old, |world| write(world, old, 1, 1, 2_000));
    replace_coordinator(&mut world);
    assert_eq!(retry_for(&mut world, 4, LOCK + 1, ms(30_000)), lacks_writes_of(old));
}

#[test]
fn slow_a_stuck_value_that_a_former_coordinator_lists_does_not_block_its_own_releases() {
    let mut world = cluster();
    world.frame_delay = ms(3_600_000);
    with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 2_000));
    world.pass(PROMPT);
    world.hosts[0].up = false;
    let old = world.id(0);
    world.run_until(ms(9_000), |world| world.hosts[2].gossip.locks_term().unwrap().coordinator != old);
    world.hosts[0].up = true;
    world.pass(ms(1_000));
    for host in [2, 0] {
        assert_eq!(retry_for(&mut world, host, LOCK + 1, ms(20_000)), None);
    }
    let held = acquire(&mut world, 0, LOCK + 1);
    world.command(0, |g, now| (0..20).for_each(|n| _ = g.set(now, &[n + 1], vec![1].into(), None).unwrap()));
    release(&mut world, 0, held);
    assert_eq!(retry_for(&mut world, 2, LOCK + 1, ms(1_000)), None);
}

#[test]
fn slow_a_writer_is_reported_only_while_callers_keep_waiting_for_it() {
    // The first writer is merely late, the second keeps the lock to itself, and the third is stuck.
    for (delay, reported) in [(400, vec![]), (7_000, vec!["m1"]), (3_600_000, vec!["m1"])] {
        let mut world = cluster_with(3, Style::Pull, |_, _| ());
        world.frame_delay = ms(delay);
        with_lock(&mut world, 1, |world| write(world, 1, 1, 1, 2_000));
        compete(&mut world, [1, 2], 1, ms(9_000));
        assert_eq!(late_writers(&mut world, 2), reported, "{delay} ms");
        world.pass(ms(15_000));
        assert_eq!(late_writers(&mut world, 2), [""; 0]);
    }
}
