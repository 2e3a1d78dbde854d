//! Round-trip estimates, state, joins, leaves and messages between regions. Times are virtual.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::Tags;

use crate::Loss;
use crate::world::{MemberEvent, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(400);
/// The type numbers of the messages PAGE and ROUND_TRIP.
const PAGE: usize = 14;
const REPORT: usize = 82;

/// `members` members in three regions, and three spare hosts.
fn regions(seed: u64, members: usize, config: Config, round_trip: Duration) -> World {
    let mut world = World::new(seed, members + 3, config);
    world.checker.audit_every_steps(20_000);
    world.network.set_regions(&[round_trip / 4; 3], |host| host % 3);
    (0..members).for_each(|host| world.start(host, &[0, 1, 2]));
    world.run(SECOND * 20);
    assert!(world.views_full());
    world
}

fn estimate(world: &World, from: usize, to: Option<usize>) -> u16 {
    world.gossip(from).unwrap().round_trip(to.map(World::name).as_deref()).millis()
}

fn write(world: &mut World, host: usize, keys: usize) {
    for number in 0..keys {
        world.write(host, &format!("key/{number}"), [7; 1_000]);
    }
}

fn all_have(world: &World, keys: usize) -> bool {
    world.members().all(|(_, gossip)| gossip.len() == keys)
}

#[test]
fn each_member_knows_its_distance_to_each_other() {
    let world = regions(1, 42, Config::lan(), ROUND_TRIP);
    for (from, to) in (0..42).flat_map(|from| (0..42).map(move |to| (from, to))) {
        let expected = if from % 3 == to % 3 { 0..1 } else { 355..445 };
        let found = estimate(&world, from, Some(to));
        assert!(expected.contains(&found), "{from} to {to}: {found}");
    }
}

#[test]
fn pauses_are_not_distance() {
    let mut world = regions(1, 5, Config::lan(), Duration::ZERO);
    for pause in [100, 700, 1_500, 3_000] {
        world.pause(1);
        world.run(MS * pause);
        world.resume(1);
        let is_raised = |world: &World| (0..5).any(|host| estimate(world, host, None) > 0);
        assert_eq!(world.run_until(SECOND * 3, MS, is_raised), None);
    }
    assert_eq!(world.sum(|metrics| metrics.messages.sent[REPORT]), 0);
}

#[test]
fn estimates_and_health_follow_a_change_of_distance() {
    let mut world = regions(1, 3, Config::lan(), Duration::ZERO);
    for (round_trip, seconds, out_of_range) in [(400, 40, 0), (800, 6, 0), (800, 30, 2), (0, 11, 0)] {
        world.network.set_regions(&[MS * round_trip / 4; 3], |host| host % 3);
        // When the delay drops, an old report can arrive after a new one. Correcting that takes up to two
        // periods of the survey.
        world.run(SECOND * seconds);
        for (host, gossip) in world.members() {
            assert!(u32::from(estimate(&world, host, None)).abs_diff(round_trip) <= round_trip / 9);
            assert_eq!(gossip.health_signals(world.clock(host)).out_of_range.len(), out_of_range);
        }
    }
}

#[test]
fn joiner_copies_the_state_from_its_own_region() {
    for (seed, round_trip) in [(1, 60), (2, 240), (3, 400), (4, 400)] {
        let mut world = regions(seed, 9, Config::lan(), MS * round_trip);
        write(&mut world, 0, 300);
        world.run(SECOND * 10);
        for joiner in 9..12 {
            let pages = |world: &World| -> u64 {
                let near = world.members().filter(|(host, _)| host % 3 == joiner % 3);
                near.map(|(host, gossip)| gossip.metrics(world.clock(host)).messages.sent[PAGE]).sum()
            };
            let before = pages(&world);
            world.start(joiner, &[0]);
            assert!(world.run_until(MS * round_trip * 8, MS * 10, |world| all_have(world, 300)).is_some());
            assert!(pages(&world) - before > 1, "seed {seed}, joiner {joiner}");
            world.run(SECOND * 3);
        }
    }
}

#[test]
fn first_member_of_a_region_copies_the_state_from_afar_and_counts_it() {
    for config in [Config::lan(), Config::wan()] {
        let mut world = regions(1, 2, config, ROUND_TRIP);
        world.network.loss = Loss::Independent(0.01);
        write(&mut world, 0, 300);
        world.run(SECOND * 10);
        world.start(2, &[0]);
        assert!(world.run_until(ROUND_TRIP * 14, MS * 10, |world| all_have(world, 300)).is_some());
        let join = world.gossip(2).unwrap().metrics(world.clock(2)).join;
        assert_eq!(join.pulls_from_far, 1, "{join:?}");
    }
}

#[test]
fn two_megabytes_written_just_before_a_leave_reach_all_regions() {
    for config in [Config::lan(), Config::wan()] {
        let mut world = regions(1, 6, config, ROUND_TRIP);
        world.network.loss = Loss::Independent(0.01);
        write(&mut world, 4, 2_000);
        world.leave(4, SECOND * 2);
        world.run_until(SECOND * 2, MS * 5, |world| world.gossip(4).unwrap().has_left());
        world.end_in_order(4);
        assert!(world.run_until(SECOND * 30, MS * 100, |world| all_have(world, 2_000)).is_some());
        assert_eq!(world.count(MemberEvent::Died), 0);
    }
}

#[test]
fn far_owner_keeps_its_name() {
    for seed in 0..6 {
        let mut world = regions(seed, 3, Config::lan(), ROUND_TRIP);
        let owner = world.gossip(1).unwrap().id();
        world.start_as(3, 1, &[0], Tags::new());
        world.run(SECOND * 10);
        assert_eq!(world.gossip(0).unwrap().member(&World::name(1)).unwrap().id(), owner, "seed {seed}");
    }
}

#[test]
fn peer_that_batches_cannot_reach_is_counted_but_a_far_one_is_not() {
    for is_blocked in [false, true] {
        let mut world = regions(1, 6, Config::lan(), ROUND_TRIP);
        world.network.without_streams.extend((1..6).filter(|_| is_blocked));
        write(&mut world, 0, 1_000);
        assert!(world.run_until(SECOND * 30, MS * 10, |world| all_have(world, 1_000)).is_some());
        assert_eq!(world.sum(|metrics| metrics.rumors.peers_bypassed) > 0, is_blocked);
    }
}

#[test]
fn lock_is_counted_if_its_holder_has_given_up_on_the_writes_that_it_missed() {
    for (is_blocked, expected) in [(false, 0), (true, 1)] {
        let mut world = World::new(1, 3, Config::lan());
        world.locks = true;
        (0..3).for_each(|host| world.start(host, &[0, 1, 2]));
        world.run(SECOND * 5);
        world.network.partition(|host| u32::from(host == 2));
        world.run(SECOND * 20);
        // The value needs a stream.
        world.write(0, "large", vec![7; 50_000]);
        world.run(SECOND * 5);
        world.network.heal();
        world.network.without_streams.extend(is_blocked.then_some(2));
        world.run_until(SECOND * 30, MS * 100, World::views_full).unwrap();
        world.run(SECOND * 40);
        assert_eq!(all_have(&world, 1), !is_blocked);
        assert!(world.gossip(2).unwrap().may_lock(world.clock(2)));
        let request = world.command(2, |gossip, now| gossip.lock(now, 1, SECOND * 10).unwrap()).unwrap();
        let holds = |world: &World| world.gossip(2).unwrap().holds_lock(world.clock(2), request);
        world.run_until(SECOND * 10, MS * 10, holds).unwrap();
        assert_eq!(world.sum(|metrics| metrics.join.locks_before_catch_up), expected);
    }
}
