//! Tests the work that one write causes.

use std::time::Duration;

use super::network::{Host, World};
use crate::algorithms::merkle::HASHES;
use crate::shared::output::{Event, Output};
use crate::time::Now;

fn write(world: &mut World, key: &str) {
    world.command(0, |g, now| g.set(now, key.as_bytes(), b"v".as_slice().into(), None)).unwrap();
}

/// Delivers the datagrams that are due, and returns how many hashes the receiver computed.
fn deliver(now: Now, from: &mut Host, to: &mut Host) -> usize {
    let (mut datagram, mut hashes) = (Vec::new(), 0);
    loop {
        match from.gossip.poll_output(now, &mut datagram) {
            Output::Wait(_) => return hashes,
            Output::Transmit { .. } => {
                let before = HASHES.get();
                to.gossip.handle_datagram(now, from.address, &datagram);
                hashes += HASHES.get() - before;
            }
            _ => {}
        }
    }
}

#[test]
fn each_member_computes_four_hashes_for_a_new_key_and_five_for_an_overwrite() {
    const KEYS: usize = 200;
    let mut world = World::joined(2);
    world.run(Duration::from_secs(5));
    // The members are driven directly, because the audits of `World` hash all entries.
    let mut now = world.now_of(0);
    let [writer, peer] = &mut world.hosts[..] else { unreachable!() };
    for each in [4, 5] {
        let (before, mut merging) = (HASHES.get(), 0);
        for n in 0..KEYS {
            writer.gossip.set(now, format!("key{n}").as_bytes(), b"v".as_slice().into(), None).unwrap();
        }
        for _ in 0..20 {
            now.mono = now.mono + Duration::from_millis(5);
            merging += deliver(now, writer, peer);
            deliver(now, peer, writer);
        }
        // Heartbeats add a few hashes, far fewer than there are keys.
        assert_eq!([HASHES.get() - before - merging, merging].map(|hashes| hashes / KEYS), [each; 2]);
        assert_eq!(writer.gossip.root(), peer.gossip.root());
    }
}

#[test]
fn changes_are_always_numbered_but_emitted_only_while_watched() {
    let mut world = World::joined(2);
    for (key, is_watched) in [("a", true), ("b", false), ("c", true)] {
        (0..2).for_each(|host| world.command(host, |g, _| g.set_watched(is_watched)));
        write(&mut world, key);
        world.run(Duration::from_secs(1));
    }
    for host in &world.hosts {
        let changes = host.events.iter().filter_map(|event| match event {
            Event::StateChanged(change) => Some((change.number, change.entry.key[0])),
            _ => None,
        });
        assert_eq!(changes.collect::<Vec<_>>(), [(1, b'a'), (3, b'c')]);
    }
}

#[test]
fn a_burst_of_writes_without_peers_queues_nothing_and_makes_the_member_busy() {
    let mut world = World::joined(1);
    let now = world.now_of(0);
    let gossip = &mut world.hosts[0].gossip;
    for n in 0..200 {
        gossip.set(now, format!("key{n}").as_bytes(), b"v".as_slice().into(), None).unwrap();
    }
    assert_eq!(gossip.metrics(now).gauges.rumors_hot, 0);
    assert!(gossip.records_per_second(now) >= 800.0, "the host polls instead of waking for each write");
}

#[test]
fn steady_writes_make_writers_and_receivers_busy_until_they_stop() {
    let mut world = World::joined(3);
    let rates = |world: &mut World| [0, 1, 2].map(|n| world.command(n, |g, now| g.records_per_second(now)));
    for n in 0..400 {
        write(&mut world, &format!("key{n}"));
        world.pass(Duration::from_millis(1));
    }
    assert!(rates(&mut world).iter().all(|rate| *rate > 400.0));
    world.run(Duration::from_secs(1));
    assert!(rates(&mut world).iter().all(|rate| *rate < 50.0));
}
