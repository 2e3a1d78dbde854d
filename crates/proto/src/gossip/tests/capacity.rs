//! Tests a member whose full store rejects replicated entries.

use std::time::Duration;

use super::network::{World, config};
use crate::gossip::Gossip;
use crate::shared::member::Tags;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn write(world: &mut World, key: &str, value: &str) {
    world.command(0, |g, now| g.set(now, key.as_bytes(), value.as_bytes().into(), None)).unwrap();
}

fn value(world: &World, host: usize, key: &str) -> Option<String> {
    let bytes = world.hosts[host].gossip.value(world.now_of(host), key.as_bytes())?;
    Some(String::from_utf8(bytes.to_vec()).unwrap())
}

/// The number of members that have reported to `host` that they reject its entries.
fn full_peer_count(world: &World, host: usize) -> usize {
    world.hosts[host].gossip.health_signals(world.now_of(host)).full_members.len()
}

#[test]
fn member_without_memory_rejects_growth_notifies_the_writer_and_catches_up_later() {
    let mut world = World::joined(3);
    ["same", "longer", "deleted"].into_iter().for_each(|key| write(&mut world, key, "1"));
    world.run(secs(5));
    world.command(1, |g, _| g.set_memory_exhausted(true));
    for (key, value) in [("new", "2"), ("longer", "22"), ("same", "2")] {
        write(&mut world, key, value);
    }
    world.command(0, |g, now| g.delete(now, b"deleted")).unwrap();
    for _ in 0..20 {
        world.run(secs(2));
        assert_eq!([0, 2].map(|host| full_peer_count(&world, host)), [1, 0], "only the writer is notified");
        assert!(world.hosts[1].gossip.health_signals(world.now_of(1)).store_full);
        world.command(1, Gossip::repeat_store_full);
    }
    let held = ["new", "longer", "same", "deleted"].map(|key| value(&world, 1, key));
    assert_eq!(held, [None, Some("1".into()), Some("2".into()), None]);

    world.command(1, |g, _| g.set_memory_exhausted(false));
    world.command(1, |g, _| g.clear_rejections());
    world.run_until(secs(60), |w| w.hosts[1].gossip.root() == w.hosts[0].gossip.root());
    world.command(1, Gossip::repeat_store_full);
    world.run(secs(15));
    assert_eq!((value(&world, 1, "longer"), full_peer_count(&world, 0)), (Some("22".into()), 0));
}

#[test]
fn a_member_without_memory_repairs_a_delete_that_it_missed() {
    let mut world = World::joined(2);
    (0..200).for_each(|n| write(&mut world, &format!("deleted{n}"), "1"));
    world.run(secs(5));
    world.command(1, |g, _| g.set_memory_exhausted(true));
    (0..200).for_each(|n| write(&mut world, &format!("refused{n}"), "1"));
    world.run(secs(600));
    world.isolate(1);
    world.run(secs(15));
    for n in 0..200 {
        world.command(0, |g, now| g.delete(now, format!("deleted{n}").as_bytes())).unwrap();
    }
    world.run(secs(15));
    world.cut.clear();
    world.run(secs(150));
    assert_eq!(world.hosts[1].gossip.len(), 0);
    let sessions = world.hosts[1].gossip.metrics(world.now_of(1)).sync.sessions;
    assert!(sessions <= 20, "{sessions} sessions: each fetches the refused entries again");
}

#[test]
fn member_with_lower_limits_notifies_the_writer_once() {
    let mut small = config();
    small.limits.entries_max = 1;
    let mut world = World::new();
    world.add_with(config(), "a", Tags::new(), 0);
    let b = world.add_with(small, "b", Tags::new(), 0);
    world.join(b, 0);
    world.run(secs(5));
    (0..50).for_each(|n| write(&mut world, &format!("key{n}"), "1"));
    world.run(secs(2));
    assert_eq!(world.hosts[0].gossip.health_signals(world.now_of(0)).full_members, ["b".into()]);
    assert_eq!(world.kinds.get(&58), Some(&1), "one notice for all of them");
}

#[test]
fn writer_of_a_rejected_short_entry_is_notified() {
    let mut world = World::joined(2);
    world.command(1, |g, _| g.set_memory_exhausted(true));
    world.command(0, |g, _| g.shorten_tombstones(b"sessions"));
    let key = [crate::shared::entry::NAMESPACED, b"sessions\0id"].concat();
    world.command(0, |g, now| g.set(now, &key, b"1"[..].into(), Some(60_000))).unwrap();
    world.run(secs(2));
    assert_eq!(full_peer_count(&world, 0), 1);
}

#[test]
fn store_stays_reported_as_full_after_an_overwrite_while_a_key_is_missing() {
    let mut small = config();
    small.limits.store_bytes_max = 1_024;
    let mut world = World::new();
    world.add_with(config(), "a", Tags::new(), 0);
    let b = world.add_with(small, "b", Tags::new(), 0);
    world.join(b, 0);
    world.run(secs(15));
    ["held", "missing"].into_iter().for_each(|key| write(&mut world, key, &"1".repeat(600)));
    world.run_until(secs(30), |w| w.hosts[b].gossip.is_repair_paused(w.now_of(b)));
    let is_full = |world: &World| world.hosts[b].gossip.health_signals(world.now_of(b)).store_full;
    write(&mut world, "held", &"2".repeat(600));
    world.run(secs(1));
    assert!(value(&world, b, "held").is_some_and(|held| held.starts_with('2')));
    assert!(is_full(&world) && !world.hosts[b].gossip.store.rejects_writes());
    for step in 0..1_500 {
        world.command(b, |g, now| g.set(now, b"held", vec![b'2'; 600].into(), None)).unwrap();
        world.pass(Duration::from_millis(50));
        let gauge = world.hosts[b].gossip.metrics(world.now_of(b)).gauges.store_full;
        assert!(is_full(&world) && gauge == 1, "also between two pauses, step {step}");
    }
    write(&mut world, "held", "3");
    world.run_until(secs(30), |w| value(w, b, "missing").is_some());
    world.run_until(secs(1), |w| !is_full(w));
}
