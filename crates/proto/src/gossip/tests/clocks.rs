//! Tests the comparison of clocks after a wrong clock was corrected, and after a pause.

use std::time::Duration;

use super::{
    Arc, ClockOff, Entry, Gossip, MergedEntry, Now, Output, Stamp, Version, Wall, World, secs, value,
};

const HOUR_MS: u64 = 3_600_000;

#[test]
fn member_repairs_missed_writes_once_its_fast_clock_is_corrected() {
    let mut world = World::new();
    let (right, ahead) = (world.add("right", 0), world.add("ahead", HOUR_MS));
    world.join(ahead, right);
    world.run(Duration::from_secs(5));
    world.command(ahead, |g, now| g.set(now, b"early", value("1"), None)).unwrap();
    world.hosts[ahead].ahead_ms = 0;
    world.run(Duration::from_secs(30));
    // The entry is not gossiped, so only anti-entropy can deliver it.
    world.command(right, |g, now| {
        let version = Version { stamp: Stamp::at(now.wall), writer: g.id() };
        let entry =
            Entry { key: value("missed"), value: value("2"), version, tombstone: false, ttl_ms: None };
        assert!(matches!(g.store.merge(now, &Arc::new(entry)), MergedEntry::Accepted { .. }));
    });
    world.run_until(Duration::from_secs(60), |w| {
        w.hosts[ahead].gossip.get(w.now_of(ahead), b"missed").is_some()
    });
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
