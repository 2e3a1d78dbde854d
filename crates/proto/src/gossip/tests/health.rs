//! Tests that each health signal is reported while its cause lasts, and no longer.

use std::time::Duration;

use super::network::{World, address, config};
use crate::Config;
use crate::gossip::HealthSignals;
use crate::shared::config::Limits;
use crate::shared::member::{Accuser, Incarnation, Liveness, Statement, Tags};
use crate::shared::output::{CallError, Event, StreamId};
use crate::shared::wire::Message;

const HOUR_MS: u64 = 3_600_000;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn signals(world: &World, host: usize) -> HealthSignals {
    world.hosts[host].gossip.health_signals(world.now_of(host))
}

#[test]
fn no_datagram_report_clears_when_its_sender_joins() {
    let mut world = World::new();
    let seed = world.add("seed", 0);
    let early = world.add("early", 0);
    world.command(seed, |g, now| g.handle_inquiry(now, StreamId(1), "early".into(), address(early)));
    world.command(seed, |g, now| g.handle_inquiry(now, StreamId(2), "other".into(), address(9)));
    assert_eq!(signals(&world, seed).no_datagram.len(), 2);
    world.join(early, seed);
    world.run_until(secs(5), |w| w.hosts[seed].gossip.live_count() == 2);
    assert_eq!(signals(&world, seed).no_datagram, [("other".into(), address(9))]);
}

#[test]
fn no_datagram_report_from_a_partition_does_not_return_when_its_sender_leaves() {
    let mut world = World::joined(3);
    world.isolate(2);
    world.run(secs(15));
    world.cut.clear();
    world.command(0, |g, now| g.handle_inquiry(now, StreamId(1), "m2".into(), address(2)));
    world.run_until(secs(15), |w| w.hosts[0].gossip.live_count() == 3);
    world.command(2, |g, now| g.leave(now, secs(5)));
    world.run_until(secs(15), |w| w.hosts[0].gossip.live_count() == 2);
    assert_eq!(signals(&world, 0).no_datagram, []);
}

#[test]
fn no_stream_report_clears_when_its_sender_connects_or_dies() {
    let mut world = World::joined(3);
    world.run(secs(5));
    for host in [1, 2] {
        world.command(host, |g, now| g.report_no_stream(now, address(0)));
    }
    world.run(secs(1));
    assert_eq!(signals(&world, 0).no_stream.len(), 2);
    world.command(0, |g, now| g.handle_inquiry(now, StreamId(1), "m1".into(), address(1)));
    assert_eq!(signals(&world, 0).no_stream.len(), 1);
    world.isolate(2);
    world.run(secs(15));
    assert_eq!(signals(&world, 0).no_stream, []);
}

#[test]
fn no_peer_counts_as_answering_during_an_outage() {
    let mut world = World::joined(3);
    let answers =
        |w: &World| [(0, 2), (2, 0)].map(|(a, b)| w.hosts[a].gossip.answers_at(w.now_of(a), address(b)));
    world.run(secs(5));
    assert_eq!(answers(&world), [true; 2]);
    world.isolate(2);
    world.run(secs(3));
    assert_eq!(answers(&world), [false; 2]);
    world.cut.clear();
    world.run(secs(4));
    assert_eq!(answers(&world), [true; 2]);
}

#[test]
fn stamps_ahead_is_reported_until_peers_accept_the_members_writes() {
    let mut world = World::new();
    let right = world.add("right", 0);
    let ahead = world.add("ahead", HOUR_MS);
    world.join(ahead, right);
    world.run(secs(5));
    world.command(ahead, |g, now| g.set(now, b"early", b"1".as_slice().into(), None)).unwrap();
    assert_eq!(signals(&world, ahead).stamps_ahead, Duration::ZERO, "a wrong clock has its own signal");
    world.hosts[ahead].ahead_ms = 0;
    world.run(secs(10));
    world.command(ahead, |g, now| g.set(now, b"late", b"2".as_slice().into(), None)).unwrap();
    world.run(secs(10));
    let left = signals(&world, ahead).stamps_ahead;
    assert!(left > secs(3_500) && left < secs(3_600), "{left:?}");
    assert_eq!(signals(&world, right).stamps_ahead, Duration::ZERO);
    let has_late = |w: &World| w.hosts[right].gossip.get(w.now_of(right), b"late").is_some();
    assert!(!has_late(&world));
    world.run(left);
    assert_eq!(signals(&world, ahead).stamps_ahead, Duration::ZERO);
    world.run_until(secs(60), has_late);
}

#[test]
fn dead_member_is_reported_as_lost_until_it_returns() {
    let mut world = World::joined(3);
    world.hosts[1].up = false;
    world.run_until(secs(60), |w| w.hosts[0].gossip.live_count() == 2);
    world.run(secs(100));
    let lost = signals(&world, 0).lost;
    assert!(matches!(&lost[..], [one] if &*one.name == "b" && one.address == address(1)));
    assert!(lost.iter().all(|one| one.lasting >= secs(100) && one.lasting < secs(160)));
    let gossip = &world.hosts[0].gossip;
    let gone = gossip.members().into_iter().filter_map(|m| gossip.gone_for(world.now_of(0), m.id()));
    assert_eq!(gone.count(), 1);
    world.hosts[1].up = true;
    world.run_until(secs(60), |w| w.hosts[0].gossip.live_count() == 3);
    assert_eq!(signals(&world, 0).lost, []);
}

#[test]
fn value_over_a_members_limit_does_not_block_other_values() {
    let mut world = World::new();
    let large = world.add("large", 0);
    let limits = Limits { value_bytes_max: 100, ..config().limits };
    let small = world.add_with(Config { limits, ..config() }, "small", Tags::new(), 0);
    world.join(small, large);
    world.run(secs(5));
    for n in 0..20u8 {
        let value = vec![b'x'; if n == 10 { 101 } else { 20 }];
        world.command(large, |g, now| g.set(now, &[b'k', n], value.into(), None)).unwrap();
    }
    world.run_until(secs(10), |w| w.hosts[small].gossip.len() == 19);
}

#[test]
fn full_store_reports_the_number_of_rejected_entries() {
    let mut world = World::new();
    let large = world.add("large", 0);
    for n in 0..20u8 {
        world.command(large, |g, now| g.set(now, &[b'k', n], b"1".as_slice().into(), None)).unwrap();
    }
    let limits = Limits { entries_max: 10, ..config().limits };
    let small = world.add_with(Config { limits, ..config() }, "small", Tags::new(), 0);
    assert_eq!(signals(&world, small).entries_refused, 0);
    world.join(small, large);
    world.run(secs(10));
    let signals = signals(&world, small);
    assert!(signals.store_full && signals.entries_refused >= 10, "{signals:?}");
}

#[test]
fn a_full_lock_coordinator_is_reported_by_the_rejected_member() {
    use hearsay_locks::{Body, LockMessage};

    let mut world = World::new();
    for name in ["a", "b", "c"] {
        let host = world.add(name, 0);
        world.command(host, |g, _| g.add_capabilities(crate::shared::member::HAS_LOCKS));
        world.join(host, 0);
    }
    world.run(secs(8));
    world.command(0, |g, now| g.lock(now, 1, secs(20))).unwrap();
    world.run(secs(21));
    let term = world.hosts[0].gossip.locks_term().unwrap().clone();
    let coordinator = (0..3).find(|host| world.id(*host) == term.coordinator).unwrap();
    let caller = (coordinator + 1) % 3;
    let request = world.command(caller, |g, now| g.lock(now, 2, secs(20))).unwrap();
    let full = LockMessage { group: term.group, term: term.number, body: Body::Full { request } };
    world.inject(caller, term.coordinator, address(coordinator), &[Message::Locks(Box::new(full))]);
    let mut reached = || Vec::from_iter(world.hosts[caller].gossip.take_reached_limits());
    assert_eq!([reached(), reached()], [vec![("requests at the lock coordinator", 1 << 20)], vec![]]);
}

/// How many times each host has reported that it was declared dead.
fn own_deaths(world: &World) -> Vec<usize> {
    let is_own_death = |event: &&Event| matches!(event, Event::DeclaredDead(_));
    world.hosts.iter().map(|host| host.events.iter().filter(is_own_death).count()).collect()
}

fn pause(world: &mut World, host: usize, time: Duration) {
    world.hosts[host].up = false;
    world.run(time);
    world.hosts[host].up = true;
    world.run(secs(15));
}

#[test]
fn a_paused_member_learns_once_of_each_of_its_deaths() {
    for (count, paused) in [(2, 0), (2, 1), (3, 2), (5, 0)] {
        let mut world = World::joined(count);
        pause(&mut world, paused, secs(3));
        assert_eq!(own_deaths(&world), vec![0; count], "a suspicion is no death");
        for deaths in 1..=2 {
            pause(&mut world, paused, secs(14));
            let expected = Vec::from_iter((0..count).map(|host| if host == paused { deaths } else { 0 }));
            assert_eq!(own_deaths(&world), expected);
        }
    }
}

#[test]
fn an_isolated_member_learns_of_its_death_and_its_peers_of_none() {
    let mut world = World::joined(3);
    world.isolate(2);
    world.run(secs(20));
    world.cut.clear();
    world.run(secs(20));
    assert_eq!(own_deaths(&world), [0, 0, 1]);
}

#[test]
fn a_member_learns_of_a_verdict_that_arrives_after_it_has_refuted_the_suspicion() {
    let mut world = World::joined(3);
    let (accuser, accused) = (world.id(0), world.id(2));
    for (liveness, deaths) in [(Liveness::Suspect, 0), (Liveness::Dead, 1)] {
        let accusers = vec![Accuser::new(accuser, 9.0)];
        let statement = Statement { id: accused, incarnation: Incarnation(0), liveness, accusers };
        world.inject(2, accuser, address(0), &[Message::Claims(vec![statement])]);
        assert_eq!(own_deaths(&world), [0, 0, deaths]);
    }
}

#[test]
fn a_paused_member_learns_of_its_death_after_it_was_removed_or_forgotten() {
    for is_removed in [true, false] {
        let mut world = World::new();
        for name in ["a", "b", "c"] {
            let host =
                world.add_with(Config { forget_dead_after: secs(60), ..config() }, name, Tags::new(), 0);
            world.join(host, 0);
        }
        world.run(secs(8));
        world.hosts[2].up = false;
        world.run(secs(if is_removed { 15 } else { 90 }));
        if is_removed {
            world.command(0, |g, now| g.force_leave(now, "c")).unwrap();
        }
        pause(&mut world, 2, secs(2));
        assert_eq!(own_deaths(&world), [0, 0, 1], "removed: {is_removed}");
    }
}

#[test]
fn force_leave_of_a_member_that_answers_advises_a_restart() {
    let error = World::joined(2).command(0, |g, now| g.force_leave(now, "b")).unwrap_err();
    assert_eq!(error, CallError::StillAlive);
    assert!(error.to_string().contains("Restart it"), "{error}");
}

/// Five members, of which `a` and `b` have declared the others dead, and the reverse.
fn split_cluster() -> World {
    let mut world = World::joined(5);
    world.cut = (0..2).flat_map(|left| (2..5).map(move |right| (left, right))).collect();
    world.run(secs(20));
    world
}

fn leave(world: &mut World, host: usize) {
    world.command(host, |g, now| g.leave(now, secs(2)));
    world.run(secs(3));
    world.hosts[host].up = false;
}

#[test]
fn a_departure_during_a_partition_reaches_the_other_side() {
    let departures: [fn(&mut World); 3] = [
        |world| leave(world, 4),
        |world| {
            world.restart(4, "e");
            world.join(4, 2);
            world.run(secs(5));
            leave(world, 4);
        },
        |world| {
            world.hosts[4].up = false;
            world.run(secs(15));
            world.command(2, |g, now| g.force_leave(now, "e")).unwrap();
        },
    ];
    for (index, depart) in departures.into_iter().enumerate() {
        let mut world = split_cluster();
        depart(&mut world);
        world.run(secs(30));
        assert_eq!(world.liveness(0, "e"), Some(Liveness::Dead));
        world.cut.clear();
        world.run(secs(40));
        for host in 0..4 {
            assert_eq!(world.liveness(host, "e"), Some(Liveness::Left), "case {index}, host {host}");
            assert_eq!(signals(&world, host).lost, []);
        }
    }
}

#[test]
fn a_crash_during_a_partition_stays_a_death_and_the_questions_about_it_stop() {
    let mut world = split_cluster();
    world.hosts[4].up = false;
    world.run(secs(15));
    world.cut.clear();
    world.run(secs(40));
    for host in 0..4 {
        assert_eq!(world.liveness(host, "e"), Some(Liveness::Dead));
        assert!(!world.hosts[host].gossip.health.departures.is_due());
    }
}

#[test]
fn heal_summary_counts_each_missed_key_once_on_every_member_and_no_later_write() {
    let mut world = split_cluster();
    for (host, keys) in [(0, 50), (2, 30)] {
        for key in 0..keys {
            world
                .command(host, |g, now| g.set(now, &[b'k', host as u8, key], b"1"[..].into(), None))
                .unwrap();
        }
    }
    world.run(secs(20));
    world.cut.clear();
    world.run_until(secs(30), |w| w.hosts.iter().all(|host| host.gossip.live_count() == 5));
    world.run(secs(1) / 100);
    world.command(0, |g, now| g.set(now, b"later", b"1"[..].into(), None)).unwrap();
    world.run(secs(40));
    let received = (0..5).map(|host| Vec::from_iter(world.heals(host).iter().map(|heal| heal.keys_received)));
    assert_eq!(Vec::from_iter(received), [[30], [30], [50], [50], [50]]);
}
