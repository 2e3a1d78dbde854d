//! Tests what the ranking of histories costs, and that acknowledgements follow it (`S14`).

use std::sync::Arc;
use std::time::Duration;

use super::network::{World, address};
use super::secs;
use crate::shared::entry::{Entry, Version};
use crate::shared::history::{Birth, Ranking};
use crate::shared::member::HAS_LOCKS;
use crate::shared::output::Event;
use crate::shared::wire::{self, HOP_COLD, Message, PolledKey};
use crate::time::{Stamp, Wall};

fn sent(world: &World, name: &str) -> u64 {
    let kind = (0..256).find(|kind| wire::kind_name(*kind) == Some(name)).unwrap();
    world.hosts.iter().map(|host| host.gossip.messages.sent[kind]).sum()
}

#[test]
fn ordinary_joins_and_partitions_send_no_births() {
    let mut world = World::new();
    for name in ["a", "b", "c"] {
        let host = world.add(name, 0);
        world.command(host, |g, _| g.add_capabilities(HAS_LOCKS));
        world.join(host, 0);
        world.run(secs(5));
        world.command(host, |g, now| g.lock(now, host as _, secs(10))).unwrap();
        world.command(host, |g, now| g.set(now, name.as_bytes(), Arc::from(*b"1"), None)).unwrap();
        world.run(secs(5));
        assert!(world.hosts[host].gossip.locks_term().is_some());
    }
    let histories = |world: &World| sent(world, "heard");
    let before = histories(&world);
    world.cut.extend([(0, 2), (1, 2)]);
    world.run(secs(20));
    world.command(2, |g, now| g.set(now, b"d", Arc::from(*b"1"), None)).unwrap();
    world.cut.clear();
    world.run_until(secs(60), |w| w.hosts[0].gossip.len() == 4);
    assert!(before > 0);
    assert_eq!((sent(&world, "births"), histories(&world)), (0, before));
}

/// Returns an entry of an established history, and a later update of a young history that loses to it.
fn rivals(world: &World) -> [Arc<Entry>; 2] {
    let now = world.now_of(0).wall;
    let mut young = Ranking::new(Duration::from_secs(86_400), false);
    young.continue_from(Birth::of_group(now.0 << 16));
    let at = |wall| Version { stamp: Stamp::at(wall), writer: world.id(1) };
    [at(Wall(now.0 - 1_000)), young.mark(at(now), None)].map(|version| {
        let (key, value) = (Arc::from(*b"k"), Arc::from(*b"1"));
        Arc::new(Entry { key, value, version, tombstone: false, ttl_ms: None })
    })
}

/// Two members that know an old history, and the [`rivals`].
fn established() -> (World, [Arc<Entry>; 2]) {
    let mut world = World::joined(2);
    (0..2).for_each(|host| world.hosts[host].gossip.store.ranking.continue_from(Birth::of_group(1 << 16)));
    let rivals = rivals(&world);
    (world, rivals)
}

#[test]
fn a_demoted_update_does_not_confirm_the_version_that_it_loses_to() {
    for arrives_first in [true, false] {
        let (mut world, [winner, demoted]) = established();
        let deliver = |world: &mut World| {
            world.inject(0, world.id(1), address(1), &[Message::entry(HOP_COLD, demoted.clone())]);
            world.command(1, |g, now| g.store.merge(now, &demoted));
        };
        if arrives_first {
            deliver(&mut world);
        }
        world.command(0, |g, now| g.spread(now, b"k", Some(winner.version), 1, secs(2))).unwrap();
        deliver(&mut world);
        world.run(secs(3));
        let is_timeout = |event: &Event| matches!(event, Event::Confirmed { count: 0, .. });
        assert!(world.hosts[0].events.iter().any(is_timeout), "arrives first: {arrives_first}");
    }
}

#[test]
fn a_marked_update_names_its_writer_after_that_member_has_died() {
    let (mut world, [_, update]) = established();
    world.isolate(1);
    world.run_until(secs(30), |w| w.hosts[0].gossip.live_count() == 1);
    assert_eq!(world.hosts[0].gossip.origin_of(update.version).as_deref(), Some("b"));
}

#[test]
fn a_pending_poll_is_answered_only_for_a_version_that_wins() {
    for (polled, arriving, answers) in [(0, 1, 0), (1, 0, 1)] {
        let (mut world, rivals) = established();
        let hash = world.hosts[0].gossip.hasher().entry(&rivals[polled]);
        let key = PolledKey { key_hash: hash.key_hash, version: rivals[polled].version, tag: hash.tag };
        let messages = [Message::PollKeys(vec![key]), Message::entry(HOP_COLD, rivals[arriving].clone())];
        world.inject(0, world.id(1), address(1), &messages);
        assert_eq!(sent(&world, "seen"), answers);
    }
}
