//! Tests that batches (`T15`-`T18`) follow the same rules as entries in datagrams.

use super::*;
use crate::shared::member_table::ring_position;
use crate::shared::wire::Span;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn an_old_entry_from_a_long_absent_member_is_not_forwarded() {
    let mut world = World::joined(3);
    let never_synced = MemberId(99);
    let now = world.now_of(0);
    let mut entries = Vec::new();
    for (key, age_ms) in [("deleted", 30 * HOUR_MS), ("new", 0)] {
        let version = Version { stamp: Stamp::at(Wall(now.wall.0 - age_ms)), writer: never_synced };
        let entry = Entry { key: value(key), value: value("v"), version, tombstone: false, ttl_ms: None };
        wire::append_to_batch(&entry, &mut entries);
    }
    let place = ring_position(world.id(1));
    let span = Some(Span { first: place, last: place });
    world.command(0, |g, now| g.handle_batch(now, StreamId(1_001), never_synced, span, entries.into()));
    world.run(Duration::from_millis(100));
    for host in [0, 1] {
        let has = |key: &str| world.hosts[host].gossip.get(world.now_of(host), key.as_bytes()).is_some();
        assert_eq!(["deleted", "new"].map(has), [false, true], "host {host}");
    }
}

#[test]
fn writes_are_backlogged_before_the_queue_of_batches_overflows() {
    let mut world = World::joined(2);
    let (now, large): (Now, Arc<[u8]>) = (world.now_of(0), vec![7; 59_000].into());
    let gossip = &mut world.hosts[0].gossip;
    let mut write = |number: usize| {
        let written = gossip.set(now, format!("key/{number}").as_bytes(), large.clone(), None).unwrap();
        (written.backlogged, gossip.metrics(now).rumors.unflushed_dropped > 0)
    };
    let mut states: Vec<(bool, bool)> = (0..1_200).map(&mut write).collect();
    states.dedup();
    assert_eq!(states, [(false, false), (true, false), (true, true)]);
}

#[test]
fn a_write_during_a_leave_is_sent_immediately_to_the_last_other_member() {
    let mut world = World::joined(2);
    world.command(0, |g, now| {
        g.messenger.is_busy = true;
        g.leave(now, secs(5));
    });
    world.run_until(secs(3), |w| w.liveness(1, "a") == Some(Liveness::Left));
    world.command(0, |g, now| g.set(now, b"key", value("v"), None)).unwrap();
    world.run(Duration::from_millis(2));
    assert_eq!(world.hosts[1].gossip.len(), 1);
}
