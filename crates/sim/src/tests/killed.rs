//! Killed processes, and living ones behind firewalls that look like killed ones (`D16`).

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::member_table::ring_position;
use hearsay_proto::{Config, Event};

use crate::scenarios::{self, Settings};
use crate::world::World;
use crate::{Loss, MemberEvent};

const MEMBERS: usize = 16;
const MS: Duration = Duration::from_millis(1);
const SHORT_LIVED: usize = 24;

/// Members that know each other and have lines.
fn whole(seed: u64, old: usize) -> World {
    let mut world = World::new(seed, MEMBERS, Config::lan());
    for host in 0..old {
        let mut config = Config::lan();
        config.detector.lines = false;
        world.configure(host, config);
    }
    world.start_whole(MEMBERS);
    world.run(Duration::from_secs(15));
    world.member_events.clear();
    world
}

/// Hosts whose members were declared dead somewhere.
fn dead(world: &World) -> BTreeSet<u32> {
    world.member_events.iter().filter(|e| e.event == MemberEvent::Died).map(|e| e.subject).collect()
}

/// Time from now until all others know that this host's member is dead, in seconds.
fn killed(world: &mut World, host: usize) -> f64 {
    world.crash(host);
    let knows = |w: &World| w.up().all(|h| w.gossip(h).is_some_and(|g| g.live_count() == w.up().count()));
    let took = world.run_until(Duration::from_secs(30), Duration::from_millis(10), knows);
    took.expect("all know").as_secs_f64()
}

#[test]
fn a_firewall_that_refuses_for_some_seconds_kills_nobody() {
    for seed in 1..=4 {
        for apart in [1, MEMBERS / 2] {
            for resets in [false, true] {
                let mut world = whole(seed, 0);
                world.network.partition(|host| u32::from(host < apart));
                world.network.refuses = true;
                if resets {
                    (0..apart).for_each(|host| world.reset_lines(host));
                }
                // One process does end. Its witnesses must not take the members behind the firewall for dead,
                // too.
                world.crash(MEMBERS - 1);
                world.run(Duration::from_secs(4));
                world.network.heal();
                world.run(Duration::from_secs(20));
                let only = BTreeSet::from([MEMBERS as u32 - 1]);
                assert_eq!(dead(&world), only, "seed {seed}, {apart} apart, resets: {resets}");
                assert!(world.views_full());
                assert_eq!(world.checker.failures, Vec::<String>::new());
            }
        }
    }
}

#[test]
fn members_without_lines_are_found_by_silence_and_learn_of_others_at_once() {
    for seed in 1..=4 {
        let mut world = whole(seed, MEMBERS / 2);
        let with_lines = killed(&mut world, MEMBERS - 1);
        assert!(with_lines <= 0.5, "{with_lines} s");
        let without = killed(&mut world, 0);
        assert!((2.0..=7.0).contains(&without), "{without} s");
        assert_eq!(dead(&world), BTreeSet::from([0, MEMBERS as u32 - 1]));
    }
}

#[test]
fn killing_half_of_the_members_is_normally_detected_in_half_a_second() {
    for members in [5, 16, 48] {
        let mut times: Vec<f64> = (1..=5)
            .map(|seed| {
                let row = scenarios::crash(&Settings::lan(members, seed));
                assert!(row.pass, "{row}");
                row.value("until all know of many that are killed at once")
            })
            .collect();
        times.sort_by(f64::total_cmp);
        assert!(times[2] <= 0.5 && times[4] <= 7.0, "{members}: {times:?}");
    }
}

#[test]
fn witnesses_are_found_though_packets_are_lost() {
    let mut world = whole(1, 0);
    world.network.loss = Loss::Independent(0.2);
    let mut times: Vec<f64> = (1..8).map(|host| killed(&mut world, host)).collect();
    times.sort_by(f64::total_cmp);
    assert!(times[3] <= 0.6 && times[6] <= 7.0, "{times:?}");
    assert_eq!(dead(&world), (1..8).collect());
}

/// Whether the host acquires a lock within ten seconds. It releases the lock again.
fn can_lock(world: &mut World, host: usize) -> bool {
    world.lock_events.clear();
    let request = world.command(host, |gossip, now| gossip.lock(now, 1, MS * 10_000)).unwrap().unwrap();
    let is_granted = |world: &World| {
        world
            .lock_events
            .iter()
            .any(|(_, at, event)| *at == host && matches!(event, Event::LockGranted { .. }))
    };
    let took = world.run_until(MS * 10_000, MS, is_granted);
    world.command(host, |gossip, now| gossip.unlock(now, request));
    took.is_some()
}

/// Starts `survivors` members, and then short-lived ones in turn. `lifetime` returns how long each runs.
/// The first liveness connection of a simulated member opens after 100 ms.
fn kill_in_turn(seed: u64, survivors: usize, lifetime: impl Fn(usize) -> Duration) -> World {
    let mut world = World::new(seed, survivors + SHORT_LIVED, Config::lan());
    world.locks = true;
    (0..survivors).for_each(|host| world.start(host, if host == 0 { &[] } else { &[0] }));
    world.run(MS * 5_000);
    assert!(can_lock(&mut world, 0));
    for number in 0..SHORT_LIVED {
        world.start(survivors + number, &[0]);
        world.run(lifetime(number));
        world.crash(survivors + number);
        world.run(MS * 60);
    }
    world
}

#[test]
fn a_sole_survivor_detects_members_that_exit_before_they_are_connected() {
    for seed in 1..=3 {
        for connected_every in [2, SHORT_LIVED + 1] {
            let lifetime =
                |number: usize| MS * if (number + 1).is_multiple_of(connected_every) { 200 } else { 5 };
            let mut world = kill_in_turn(seed, 1, lifetime);
            let took = world.run_until(MS * 6_000, MS * 10, World::views_full);
            assert!(took.is_some(), "seed {seed}: {} are live", world.gossip(0).unwrap().live_count());
            assert_eq!(world.checker.failures, Vec::<String>::new());
        }
    }
}

#[test]
fn a_sole_survivor_keeps_its_lock_quorum_while_short_lived_members_are_killed() {
    for seed in 1..=3 {
        for connected_every in [1, 2] {
            let lifetime =
                |number: usize| MS * if (number + 1).is_multiple_of(connected_every) { 200 } else { 5 };
            let mut world = kill_in_turn(seed, 1, lifetime);
            assert!(can_lock(&mut world, 0), "seed {seed}, {connected_every}");
            assert_eq!(world.checker.failures, Vec::<String>::new());
        }
    }
}

#[test]
fn a_sole_survivor_detects_the_exit_of_more_members_than_it_is_connected_to() {
    let mut world = World::new(1, 60, Config::lan());
    world.start_whole(60);
    world.run(MS * 3_000);
    (1..60).for_each(|host| world.crash(host));
    assert!(world.run_until(MS * 5_500, MS * 10, World::views_full).is_some());
    assert_eq!(world.checker.failures, Vec::<String>::new());
}

#[test]
fn a_member_behind_a_rejecting_firewall_is_not_a_sole_survivor() {
    for resets in [false, true] {
        let mut world = whole(1, 0);
        world.network.partition(|host| u32::from(host == 0));
        world.network.refuses = true;
        if resets {
            world.reset_lines(0);
        }
        world.run(MS * 20_000);
        // Its peers are dead only in its own view (`D14`).
        let seen = world.gossip(0).unwrap().metrics(world.clock(0)).detector;
        assert_eq!((seen.deaths_declared, seen.deaths_witnessed), (0, 0), "resets: {resets}");
    }
}

#[test]
fn a_member_that_exits_before_it_is_connected_is_dead_everywhere_within_a_second() {
    for survivors in [1, 2, 7, 40] {
        let mut world = World::new(1, survivors + 5, Config::lan());
        world.start_whole(survivors);
        world.run(MS * 10_000);
        for host in survivors..survivors + 5 {
            world.start(host, &[0]);
            let is_admitted = |world: &World| world.gossip(0).unwrap().live_count() > survivors;
            assert!(world.run_until(MS * 1_000, MS, is_admitted).is_some());
            world.run(MS * 5);
            world.crash(host);
            world.run(MS * 1_000);
            assert!(world.views_full(), "{survivors} survivors, host {host}");
        }
        assert_eq!(dead(&world), (survivors as u32..survivors as u32 + 5).collect());
        assert_eq!(world.checker.failures, Vec::<String>::new());
    }
}

#[test]
fn replacements_that_join_an_isolated_survivor_do_not_hide_the_lost_quorum() {
    let mut world = World::new(1, 5, Config::lan());
    world.locks = true;
    (0..3).for_each(|host| world.start(host, if host == 0 { &[] } else { &[0] }));
    world.run(MS * 5_000);
    assert!(can_lock(&mut world, 0));
    world.run(MS * 5_000);
    (1..3).for_each(|host| world.vanish(host));
    world.run(MS * 75_000);
    (3..5).for_each(|host| world.start(host, &[0]));
    let seems_healthy = |world: &World| {
        world.members().any(|(_, gossip)| gossip.may_serve() && gossip.locks_problem().is_none())
    };
    assert_eq!(world.run_until(MS * 20_000, MS * 10, seems_healthy), None);
    assert!(world.views_full() && world.members().all(|(_, gossip)| gossip.may_serve()));
}

#[test]
fn a_newcomer_that_no_peer_chooses_still_gets_a_connection() {
    const NEWCOMER: usize = 24;
    let mut world = World::new(1, NEWCOMER + 1, Config::lan());
    world.start_whole(NEWCOMER);
    // All peers together rarely pass over a newcomer, so this looks at the one that must step in.
    let was_passed_over = (0..12).any(|_| {
        world.start(NEWCOMER, &[0]);
        let id = world.gossip(NEWCOMER).unwrap().id();
        let distance = |of| ring_position(id).wrapping_sub(ring_position(of));
        let before = (0..NEWCOMER).min_by_key(|host| distance(world.gossip(*host).unwrap().id())).unwrap();
        let [at_first, later] = [2_000, 8_000].map(|ms| {
            world.run(MS * ms);
            world.command(before, |gossip, _| gossip.connection_partners().contains(&id)).unwrap()
        });
        assert!(at_first);
        killed(&mut world, NEWCOMER);
        !later
    });
    assert!(was_passed_over);
}
