//! Tests `spread` acknowledgements and the completion of a leave, with two or three members on a lossy
//! network.

use std::time::Duration;

use super::network::{World, address};
use crate::shared::entry::{Entry, Version};
use crate::shared::messenger_interface::ToEngine;
use crate::shared::output::{CallError, Event};
use crate::shared::wire::{GapReport, HOP_COLD, Message, PolledKey};
use crate::time::Stamp;
use crate::{Config, Gossip};

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// A cluster of members named m0, m1, ..., which all know each other.
fn members(count: usize, seed: u64) -> World {
    let mut net = World::new();
    net.rng = crate::rng::Rng::from_number(seed);
    for n in 0..count {
        net.add_with(Config::lan(), &format!("m{n}"), crate::shared::member::Tags::new(), 0);
    }
    let all: Vec<_> = net.hosts.iter().map(|h| h.gossip.me().unwrap()).collect();
    for n in 0..count {
        net.command(n, |g, now| g.adopt(now, &all));
    }
    net.run(secs(5));
    net
}

impl World {
    pub(super) fn confirmed(&self, n: usize, number: u64) -> Option<(u64, u64)> {
        self.hosts[n].events.iter().find_map(|event| match event {
            Event::Confirmed { waiter, count, of, .. } if *waiter == number => Some((*count, *of)),
            _ => None,
        })
    }
}

fn left(net: &World, n: usize) -> bool {
    net.hosts[n].events.iter().any(|event| matches!(event, Event::LeaveEnded))
}

#[test]
fn spread_rejects_unknown_and_reserved_keys() {
    let mut net = members(2, 1);
    net.command(0, |g, now| {
        assert_eq!(g.spread(now, b"no", None, 1, secs(1)), Err(CallError::UnknownKey));
        assert_eq!(g.spread(now, b"\0b", None, 1, secs(1)), Err(CallError::ReservedKey));
    });
}

#[test]
fn spread_polls_only_while_a_caller_waits() {
    let poll = 19;
    let mut net = members(3, 7);
    let first = net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
    net.run(secs(2));
    assert_eq!(net.kinds.get(&poll), None, "no caller waits");

    let both = net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(5)).unwrap());
    net.run(ms(100));
    assert_eq!(net.confirmed(0, both), Some((2, 2)));
    let polls = net.kinds[&poll];
    net.run(secs(5));
    assert_eq!(net.kinds[&poll], polls, "polling stops after the confirmation");

    // Any member can wait for a version, even a replaced one. A delete counts as a version.
    net.command(1, |g, now| g.delete(now, b"k").unwrap().unwrap());
    let old = net.command(1, |g, now| g.spread(now, b"k", Some(first.version), 2, secs(5)).unwrap());
    let newest = net.command(1, |g, now| g.spread(now, b"k", None, 2, secs(5)).unwrap());
    net.run(secs(1));
    assert_eq!((net.confirmed(1, old), net.confirmed(1, newest)), (Some((2, 2)), Some((2, 2))));

    // Two writes in a row: no peer ever receives the first, but the second confirms it.
    let lost = net.command(0, |g, now| g.set(now, b"k", b"2"[..].into(), None).unwrap());
    let lost = net.command(0, |g, now| g.spread(now, b"k", Some(lost.version), 2, secs(5)).unwrap());
    net.command(0, |g, now| g.set(now, b"k", b"3"[..].into(), None).unwrap());
    net.run(secs(1));
    assert_eq!(net.confirmed(0, lost), Some((2, 2)));

    // One member is partitioned.
    net.isolate(2);
    net.command(0, |g, now| g.set(now, b"k", b"4"[..].into(), None).unwrap());
    let one = net.command(0, |g, now| g.spread(now, b"k", None, 1, secs(2)).unwrap());
    let two = net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(2)).unwrap());
    let gone = net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(2)).unwrap());
    net.command(0, |g, _| g.cancel_spread(gone));
    net.run(secs(1));
    assert_eq!((net.confirmed(0, one), net.confirmed(0, two)), (Some((1, 1)), None));
    net.run(ms(1_100));
    assert_eq!((net.confirmed(0, two), net.confirmed(0, gone)), (Some((1, 2)), None));
}

/// The poll overtakes the write, so the polled member must answer when the write arrives.
#[test]
fn spread_is_confirmed_when_the_write_arrives_after_the_poll() {
    let mut net = members(3, 9);
    net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
    let both = net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(5)).unwrap());
    net.run(ms(20));
    assert_eq!(net.confirmed(0, both), Some((2, 2)));
}

#[test]
fn spread_is_confirmed_despite_packet_loss() {
    for seed in 0..8 {
        let mut net = members(3, seed);
        net.loss = 0.2;
        net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
        let both = net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(20)).unwrap());
        net.run_until(secs(20), |net| net.confirmed(0, both).is_some());
        assert_eq!(net.confirmed(0, both), Some((2, 2)));
    }
}

/// While a rolling update replaces a member, `spread` must not fail before its timeout.
#[test]
fn spread_counts_the_replacement_of_a_dead_member() {
    let mut net = members(3, 3);
    net.isolate(2);
    net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
    let two = net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(600)).unwrap());
    let dead = |event: &Event| matches!(event, Event::MemberDied(member) if member.name().as_ref() == "m2");
    net.run_until(secs(30), |net| net.hosts[0].events.iter().any(dead));
    net.run(secs(1));
    assert_eq!(net.confirmed(0, two), None);
    assert_eq!(net.command(0, |g, _| g.request_target("m2")).err(), Some(CallError::Gone("is dead")));
    let new = net.add_with(Config::lan(), "m3", crate::shared::member::Tags::new(), 0);
    net.join(new, 0);
    net.run(secs(2));
    assert_eq!(net.confirmed(0, two), Some((2, 2)));
}

#[test]
fn spread_to_all_follows_the_live_members() {
    let mut net = members(3, 3);
    net.isolate(2);
    net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
    let all = net.command(0, |g, now| g.spread(now, b"k", None, u32::MAX as usize, secs(60)).unwrap());
    let new = net.add_with(Config::lan(), "m3", crate::shared::member::Tags::new(), 0);
    net.isolate(2);
    net.join(new, 0);
    net.run(secs(2));
    assert_eq!(net.confirmed(0, all), None, "a new member does not stand in for a silent one");
    net.run_until(secs(30), |net| net.hosts[0].gossip.live_count() == 3);
    net.run(ms(1));
    assert_eq!(net.confirmed(0, all), Some((2, 2)));
}

#[test]
fn slow_spread_holds_all_calls_until_a_lost_host_is_dead() {
    let mut net = members(4, 3);
    net.isolate(3);
    let spread = |g: &mut Gossip, now| g.spread(now, b"k", None, u32::MAX as usize, secs(18));
    net.command(0, |g, now| {
        g.set(now, b"k", b"1"[..].into(), None).unwrap();
        assert!((0..65_536).all(|_| spread(g, now).is_ok()));
        assert!(matches!(spread(g, now), Err(CallError::TooMany { max: 65_536, .. })));
    });
    net.run(secs(12));
    let is_success = |event: &&Event| matches!(event, Event::Confirmed { count: 2, of: 2, .. });
    assert_eq!(net.hosts[0].events.iter().filter(is_success).count(), 65_536);
}

#[test]
fn leave_waits_for_messages_in_flight_until_its_timeout() {
    for finishes in [true, false] {
        let mut net = members(2, 5);
        net.command(1, |g, now| {
            g.handle_messenger(now, ToEngine::Busy(true));
            g.leave(now, secs(3));
        });
        net.run(ms(2_000));
        // Writes still work, because a request handler may need them.
        assert!(!left(&net, 1) && net.command(1, |g, now| g.set(now, b"k", b"1"[..].into(), None)).is_ok());
        if finishes {
            net.command(1, |g, now| g.handle_messenger(now, ToEngine::Busy(false)));
            assert!(net.run_until(secs(1), |net| left(net, 1)) < ms(900));
        } else {
            net.run(ms(990));
            assert!(!left(&net, 1));
            net.run(ms(20));
            assert!(left(&net, 1));
        }
        assert!(net.hosts[0].gossip.get(net.now_of(0), b"k").is_some());
        assert_eq!(net.command(1, |g, now| g.delete(now, b"k")), Err(CallError::Left));
    }
    // Without messages in flight, the leave only waits until it has been announced.
    let mut net = members(2, 6);
    net.command(1, |g, now| g.leave(now, secs(30)));
    assert!(net.run_until(secs(2), |net| left(net, 1)) < secs(1));
}

#[test]
fn early_poll_is_confirmed_when_a_newer_version_arrives() {
    let mut net = World::joined(2);
    let [polled, newer] = [0, 1].map(|later| {
        let stamp = Stamp(Stamp::at(net.now_of(0).wall).0 + later);
        let version = Version { stamp, writer: net.id(0) };
        Entry { key: b"k"[..].into(), value: b"1"[..].into(), version, tombstone: false, ttl_ms: None }
    });
    let hash = net.hosts[0].gossip.member_table.hasher().entry(&polled);
    let key = PolledKey { key_hash: hash.key_hash, version: polled.version, tag: hash.tag };
    let seen = |net: &World| net.hosts[1].gossip.metrics(net.now_of(1)).messages.sent[20];
    net.inject(1, net.id(0), address(0), &[Message::PollKeys(vec![key])]);
    net.run(ms(100));
    assert_eq!(seen(&net), 0);
    net.inject(1, net.id(0), address(0), &[Message::entry(HOP_COLD, newer.into())]);
    net.run(ms(100));
    assert_eq!(seen(&net), 1);
}

#[test]
fn late_acknowledgement_of_a_member_that_has_left_does_not_count() {
    let mut net = members(3, 1);
    net.command(1, |g, now| g.leave(now, secs(2)));
    net.run(secs(3));
    net.isolate(2);
    let gone = net.hosts[1].gossip.id();
    let waiter = net.command(0, |g, now| {
        g.set(now, b"k", b"1"[..].into(), None).unwrap();
        let waiter = g.spread(now, b"k", None, 1, ms(500)).unwrap();
        let entry = g.store.entry_at(g.member_table.hasher().key_hash(b"k")).unwrap();
        let id = g.member_table.hasher().entry_rumor(&entry);
        g.handle_seen(now, gone, &[id]);
        waiter
    });
    net.run(secs(1));
    assert_eq!(net.confirmed(0, waiter), Some((0, 1)));
}

/// Has every member write `per_tick` keys every 2 ms, for `ticks` such intervals.
fn write_steadily(net: &mut World, ticks: usize, per_tick: usize, bytes: usize) {
    for _ in 0..ticks {
        for n in 0..net.hosts.len() {
            let keys: Vec<String> = (0..per_tick).map(|i| format!("{n}/{i}/{}", net.mono.0)).collect();
            for key in keys {
                net.command(n, |g, now| g.set(now, key.as_bytes(), vec![0; bytes].into(), None).unwrap());
            }
        }
        net.pass(ms(2));
    }
}

#[test]
fn an_awaited_write_skips_the_send_intervals_and_overtakes_no_write() {
    // Datagrams to direct neighbors, batches, and datagrams through forwarders.
    for (count, bytes, ticks) in [(3, 8, 100), (3, 1_000, 100), (12, 8, 25)] {
        let mut net = members(count, 3);
        write_steadily(&mut net, ticks, 1, bytes);
        for round in 0..4 {
            write_steadily(&mut net, 1, 1, bytes);
            let [earlier, awaited] = ["earlier", "awaited"].map(|name| format!("{name}{round}").into_bytes());
            let waiter = net.command(0, |g, now| {
                for key in [&earlier, &awaited] {
                    g.set(now, key, b"1"[..].into(), None).unwrap();
                }
                g.spread(now, &awaited, None, count - 1, secs(5)).unwrap()
            });
            // Enough for the hops of the tree and an acknowledgement.
            net.pass(ms(if count == 3 { 2 } else { 4 }));
            assert!(net.confirmed(0, waiter).is_some(), "{count} members, {bytes} bytes, round {round}");
            assert!((0..count).all(|n| net.command(n, |g, now| g.get(now, &earlier).is_some())));
        }
    }
}

#[test]
fn only_calls_that_wait_for_datagrams_are_reported_to_the_host() {
    let mut net = World::new();
    for name in ["a", "b", "c"] {
        let n = net.add(name, 0);
        net.command(n, |g, _| g.add_capabilities(crate::shared::member::HAS_LOCKS));
        if n > 0 {
            net.join(n, 0);
        }
    }
    net.run(secs(8));
    let callers = |net: &mut World| {
        net.run(secs(3));
        [0, 1, 2].map(|n| net.command(n, |g, _| g.take_has_callers()))
    };
    let lock = |net: &mut World, n, name: &[u8]| {
        net.command(n, |g, now| {
            g.attend_locks(now);
            g.lock(now, hearsay_locks::types::key_of(name), secs(5)).unwrap()
        })
    };
    // The first caller becomes the coordinator.
    lock(&mut net, 0, b"first");
    callers(&mut net);
    assert!(net.hosts[0].events.iter().any(|event| matches!(event, Event::LockGranted { .. })));
    net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
    assert_eq!(callers(&mut net), [false; 3], "writes and lease renewals");
    lock(&mut net, 1, b"second");
    assert_eq!(callers(&mut net), [true, true, false]);
    net.command(0, |g, now| g.spread(now, b"k", None, 2, secs(5)).unwrap());
    assert_eq!(callers(&mut net), [true; 3]);
}

#[test]
fn a_leaving_peer_declines_an_offload_right_after_a_change_of_tags() {
    let mut net = World::joined(3);
    net.run(secs(5));
    // Only the first member stays, and the writer cannot reach it.
    net.isolate(0);
    net.command(1, |g, now| {
        g.set(now, b"other", b"v".as_slice().into(), None).unwrap();
        g.leave(now, secs(30));
    });
    net.command(2, |g, now| g.set(now, b"key", b"v".as_slice().into(), None)).unwrap();
    net.run(Duration::from_millis(50));
    net.command(2, |g, now| {
        // Gossip has not delivered the new record yet.
        g.member_table.update_me(now.mono, |me| std::sync::Arc::make_mut(&mut me.profile).revision += 1);
        g.leave(now, secs(2));
    });
    net.run(secs(3));
    assert!(net.hosts[2].events.iter().any(|event| matches!(event, Event::WritesUnconfirmed { .. })));
}

#[test]
fn a_partitioned_member_counts_only_its_own_lasting_writes_as_unconfirmed() {
    let announcement = [crate::shared::entry::NAMESPACED, b"hearsay/leaders\0task"].concat();
    // In the second case, the partition has another member, which falls silent just before the leave.
    for (side, has_written) in [(&[2][..], false), (&[2], true), (&[1, 2], false), (&[1, 2], true)] {
        let mut net = World::joined(3);
        net.command(0, |g, now| g.set(now, b"foreign", b"v".as_slice().into(), None)).unwrap();
        net.command(2, |g, now| g.set(now, b"old", b"v".as_slice().into(), None)).unwrap();
        net.run(secs(15));
        net.isolate(if side.len() == 1 { 2 } else { 0 });
        net.run(secs(30));
        net.isolate(2);
        net.command(2, |g, now| {
            g.set_ephemeral(now, b"presence", b"v".as_slice().into()).unwrap();
            g.set_ephemeral(now, &announcement, b"v".as_slice().into()).unwrap();
            g.delete(now, &announcement).unwrap();
            if has_written {
                g.set(now, b"new", b"v".as_slice().into(), None).unwrap();
                g.delete(now, b"old").unwrap();
            }
            g.leave(now, secs(1));
        });
        net.run(secs(3));
        let reported = net.hosts[2].events.iter().find_map(|event| match event {
            Event::WritesUnconfirmed { writes, is_isolated } => Some((*writes, *is_isolated)),
            _ => None,
        });
        assert_eq!(reported, has_written.then_some((2, side.len() == 1)), "{side:?}");
    }
}

#[test]
fn a_leaving_member_makes_one_offer_per_timeout_to_a_peer_whose_gap_keeps_growing() {
    let wait = Duration::from_millis(50);
    let mut world = World::joined(2);
    let peer = world.id(1);
    let offers = world.command(0, |g, now| {
        g.leaving_entries.record_sender(peer, true);
        g.leaving_entries.begin(now.mono, Duration::from_secs(2), &g.member_table);
        let offers_at = |g: &mut Gossip, at| {
            g.leaving_entries
                .take_catch_up_offers(at, wait, &GapReport::default(), &[], &g.member_table)
                .len()
        };
        let mut offers = vec![offers_at(g, now.mono)];
        for gap in 1..=3 {
            g.handle_catch_up_want(now, peer, gap);
            offers.push(offers_at(g, now.mono));
        }
        offers.push(offers_at(g, now.mono + wait));
        offers
    });
    assert_eq!(offers, [1, 1, 0, 0, 1]);
}
