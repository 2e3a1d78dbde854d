//! Tests members whose clocks differ, were corrected, or were paused.

use super::*;
use crate::replication::acks::Target;
use crate::shared::messenger_interface::{FromEngine, ToEngine};
use crate::shared::wire::{AnswerStatus, PolledKey};
use crate::state::store::RefusedEntry;

const HOUR_MS: u64 = 3_600_000;

/// Stores an entry that only anti-entropy can deliver.
fn write_without_gossip(world: &mut World, host: usize, key: &str) {
    world.command(host, |g, now| {
        let version = Version { stamp: Stamp::at(now.wall), writer: g.id() };
        let entry = Entry { key: value(key), value: value("2"), version, tombstone: false, ttl_ms: None };
        assert!(matches!(g.store.merge(now, &Arc::new(entry)), MergedEntry::Accepted { .. }));
    });
}

fn expire_a_key_each_second(world: &mut World) {
    for n in 1..=90 {
        world.command(0, |g, now| g.set(now, &[n], value("1"), Some(1_000 * u64::from(n)))).unwrap();
    }
}

fn has(world: &World, host: usize, key: &str) -> bool {
    world.hosts[host].gossip.get(world.now_of(host), key.as_bytes()).is_some()
}

#[test]
fn missed_writes_are_repaired_while_keys_expire_whichever_clock_is_ahead() {
    for (fast, ahead_ms) in [(0, 4_000), (1, 4_000), (0, 9_900), (1, 9_900)] {
        let mut world = World::joined(2);
        world.hosts[fast].ahead_ms = ahead_ms;
        expire_a_key_each_second(&mut world);
        world.run(secs(20));
        write_without_gossip(&mut world, 0, "first");
        write_without_gossip(&mut world, 1, "second");
        world.run_until(secs(25), |w| has(w, 1, "first") && has(w, 0, "second"));
    }
}

#[test]
fn long_repair_needs_no_more_sessions_if_the_peers_clock_is_ahead() {
    let sessions = [0, 9_900].map(|skew_ms| {
        let mut world = World::new();
        for (name, ahead_ms) in [("a", skew_ms), ("b", 0)] {
            let config = Config { bytes_per_second_max: 10_000, ..network::config() };
            world.add_with(config, name, Tags::default(), ahead_ms);
        }
        world.join(1, 0);
        expire_a_key_each_second(&mut world);
        world.run(secs(20));
        (0..2_000).for_each(|n| write_without_gossip(&mut world, 0, &format!("key/{n}")));
        world.run(secs(45));
        assert!((0..2_000).all(|n| has(&world, 1, &format!("key/{n}"))));
        world.hosts.iter().map(|host| host.gossip.sync.metrics().sessions).sum::<u64>()
    });
    assert!(sessions[1] <= sessions[0], "{sessions:?}");
}

#[test]
fn returned_member_with_a_slow_clock_has_the_missed_writes_before_it_takes_locks() {
    let mut world = World::joined(2);
    expire_a_key_each_second(&mut world);
    // As after a partition, it learns of its death before any heartbeat shows it the faster clock.
    world.hosts[0].ahead_ms = 8_000;
    write_without_gossip(&mut world, 0, "missed");
    let accusers = vec![Accuser::new(world.id(0), 9.0)];
    let death =
        Statement { id: world.id(1), incarnation: Incarnation(0), liveness: Liveness::Dead, accusers };
    world.inject(1, world.id(0), address(0), &[Message::Claims(vec![death])]);
    let mut seconds = 0;
    while world.hosts[1].gossip.catch_up.may_lack_lock_writes(world.mono) {
        world.command(0, |g, now| g.set(now, b"busy", value("1"), None)).unwrap();
        world.run(secs(1));
        seconds += 1;
    }
    assert!(has(&world, 1, "missed") && seconds < 20, "after {seconds} s");
}

#[test]
fn returned_member_waits_for_the_missed_write_although_no_other_write_shows_the_faster_clock() {
    // Only one of the two sends heartbeats.
    for (fast, slow) in [(0, 1), (1, 0)] {
        let mut world = World::joined(2);
        world.hosts[fast].ahead_ms = 8_000;
        world.cut = [(0, 1)].into();
        world.run(secs(30));
        assert_eq!(world.liveness(0, "b"), Some(Liveness::Dead));
        world.cut.clear();
        write_without_gossip(&mut world, fast, "missed");
        let is_waiting = |world: &World| world.hosts[slow].gossip.catch_up.may_lack_lock_writes(world.mono);
        let mut has_waited = false;
        for _ in 0..200 {
            world.run(secs(1) / 10);
            has_waited |= is_waiting(&world);
            assert!(!has_waited || is_waiting(&world) || has(&world, slow, "missed"), "host {slow}");
        }
        assert!(has_waited && !is_waiting(&world));
    }
}

#[test]
fn member_repairs_missed_writes_once_its_fast_clock_is_corrected() {
    let mut world = World::new();
    let (right, ahead) = (world.add("right", 0), world.add("ahead", HOUR_MS));
    world.join(ahead, right);
    world.run(Duration::from_secs(5));
    world.command(ahead, |g, now| g.set(now, b"early", value("1"), None)).unwrap();
    world.hosts[ahead].ahead_ms = 0;
    world.run(Duration::from_secs(30));
    write_without_gossip(&mut world, right, "missed");
    world.run_until(Duration::from_secs(60), |w| has(w, ahead, "missed"));
    let metrics = world.hosts[ahead].gossip.metrics(world.now_of(ahead));
    assert!(metrics.sync.sessions > 0, "its own heartbeats compare entries");
}

#[test]
fn resumed_member_ignores_clock_readings_queued_during_its_pause() {
    let mut world = World::joined(3);
    world.run(secs(30));
    let others = [world.id(1), world.id(2)];
    let before = world.now_of(0);
    let later = |s: u64| Now { mono: before.mono + secs(s), wall: Wall(before.wall.0 + 1_000 * s) };
    let gossip = &mut world.hosts[0].gossip;
    let wrong = |gossip: &mut Gossip, now: Now| {
        others.iter().for_each(|id| gossip.record_clock(now, *id, before.wall.0));
        gossip.health_signals(now).clocks.into_iter().map(|(off, _)| off).collect::<Vec<_>>()
    };
    assert_eq!(wrong(gossip, later(60)), []);
    let mut buf = Vec::new();
    while !matches!(gossip.poll_output(later(60), &mut buf), Output::Wait(_)) {}
    assert_eq!(wrong(gossip, later(61)), [], "queued datagrams are still being read");
    // After the catch-up delay, clock readings count again.
    for s in 61..64 {
        while !matches!(gossip.poll_output(later(s), &mut buf), Output::Wait(_)) {}
    }
    assert_eq!(wrong(gossip, later(63)), [ClockOff::Own(63_000)]);
}

#[test]
fn member_rejects_a_premature_expiry_as_soon_as_it_learns_that_its_clock_is_ahead() {
    let mut world = World::joined(3);
    let (others, right) = ([world.id(1), world.id(2)], world.now_of(0).wall);
    let version = Version { stamp: Stamp::at(right), writer: others[0] };
    let expiry =
        Entry { key: value("k"), value: value(""), version, tombstone: true, ttl_ms: Some(HOUR_MS / 2) };
    world.hosts[0].ahead_ms = HOUR_MS;
    let merged = world.command(0, |g, now| {
        others.iter().for_each(|id| g.record_clock(now, *id, right.0));
        g.store.merge(now, &Arc::new(expiry))
    });
    assert_eq!(merged, MergedEntry::Refused(RefusedEntry::Ahead));
}

/// Three members whose clocks agree, and can be set back by up to an hour.
fn agreeing_members() -> World {
    let mut world = World::new();
    for name in ["a", "b", "c"] {
        let host = world.add(name, HOUR_MS);
        if host > 0 {
            world.join(host, 0);
        }
    }
    world.run(secs(15));
    world
}

fn set_and_spread(world: &mut World, host: usize, key: &str) -> u64 {
    world.command(host, |g, now| {
        g.set(now, key.as_bytes(), value("new"), None).unwrap();
        g.spread(now, key.as_bytes(), None, u32::MAX as usize, secs(18)).unwrap()
    })
}

#[test]
fn write_of_a_slow_clock_is_confirmed_only_if_no_earlier_write_outranks_it() {
    // At 15 s, the slow member accepts the earlier write while it waits.
    for behind_ms in [15_000, 60_000] {
        let mut world = agreeing_members();
        world.hosts[2].ahead_ms -= behind_ms;
        world.run(secs(15));
        for key in ["once", "twice"] {
            world.command(0, |g, now| g.set(now, key.as_bytes(), value("old"), None)).unwrap();
        }
        world.run(secs(2));
        let waiters = ["once", "twice", "twice", "own", "own"].map(|key| set_and_spread(&mut world, 2, key));
        world.run(secs(19));
        let counts = waiters.map(|waiter| world.confirmed(2, waiter).unwrap().0);
        assert_eq!(counts, [0, 0, 0, 2, 2], "{behind_ms} ms behind");
    }
}

#[test]
fn fast_clock_of_one_member_does_not_fail_the_overwritten_writes_of_the_others() {
    let mut world = agreeing_members();
    world.hosts[2].ahead_ms += 60_000;
    world.run(secs(15));
    let version = world.command(0, |g, now| g.set(now, b"k", value("1"), None)).unwrap().version;
    world.run(secs(1));
    world.command(1, |g, now| g.set(now, b"k", value("2"), None)).unwrap();
    world.run(secs(1));
    // The poll names only the overwritten version, as for a key that changes faster than it replicates.
    let hasher = world.hosts[0].gossip.hasher();
    let hash = hasher.version(hasher.key_hash(b"k"), b"k", version);
    let asked = PolledKey { key_hash: hash.key_hash, version, tag: hash.rumor().tag };
    let target = Target { key: value("unknown"), asked, lock: None };
    let waiter =
        world.command(0, |g, now| g.acks.wait(now, target, 2, secs(2), secs(5), &g.member_table).unwrap());
    for host in [1, 2] {
        world.inject(host, world.id(0), address(0), &[Message::PollKeys(vec![asked])]);
    }
    world.run(secs(6));
    assert_eq!(world.confirmed(0, waiter), Some((2, 2)));
}

#[test]
fn member_whose_clock_jumps_back_does_not_blame_its_timestamps() {
    let mut world = agreeing_members();
    world.command(2, |g, now| g.set(now, b"k", value("1"), None)).unwrap();
    world.hosts[2].ahead_ms -= 60_000;
    for _ in 0..15 {
        assert_eq!(world.hosts[2].gossip.stamps_ahead(world.now_of(2)), Duration::ZERO);
        world.run(secs(1));
    }
}

#[test]
fn members_report_a_majority_of_fast_clocks_and_stay_ready() {
    let mut world = World::new();
    for (name, ahead_ms) in [("a", 20_000), ("b", 20_000), ("c", 0)] {
        let host = world.add(name, ahead_ms);
        if host > 0 {
            world.join(host, 0);
        }
    }
    world.run(secs(30));
    let signals = [0, 1, 2].map(|host| world.hosts[host].gossip.health_signals(world.now_of(host)));
    assert!(matches!(signals[2].clocks[..], [(ClockOff::Own(-20_100..=-19_900), None)]));
    assert!(signals.iter().all(|signals| signals.joined));
}

#[test]
fn messages_of_each_size_advance_the_clock_unless_their_stamp_is_too_far_ahead() {
    let datagram_max = network::config().base_max_payload();
    for bytes in [1, 5_000, 100_000].into_iter().chain(datagram_max - 32..datagram_max) {
        let payload: Arc<[u8]> = vec![0; bytes].into();
        let direct = Message::Direct { seq: 1, topic: "t".into(), payload: Arc::clone(&payload) };
        let answer = Message::Answer { query: 1, status: AnswerStatus::Ok, payload };
        let mut world = World::joined(2);
        for (message, ahead_ms) in [(&direct, 4_000), (&answer, 8_000), (&direct, HOUR_MS)] {
            let (to, stamp) = (world.id(1), Stamp::at(Wall(world.now_of(0).wall.0 + ahead_ms)));
            let is_delivered = |world: &mut World| {
                let received = world.hosts[1].gossip.take_for_messenger();
                received.iter().any(|input| matches!(input, FromEngine::Received { .. }))
            };
            world.command(0, |g, now| {
                g.store.clock.adopt(stamp);
                g.handle_messenger(now, ToEngine::Send { to, message: message.clone() });
            });
            assert!((0..2_000).any(|_| {
                world.pass(Duration::from_millis(1));
                is_delivered(&mut world)
            }));
            let has_advanced = world.hosts[1].gossip.hybrid_clock().newest() >= stamp;
            assert_eq!(has_advanced, ahead_ms < HOUR_MS, "{bytes} B, {ahead_ms} ms ahead");
        }
    }
}
