//! Tests what members report when the network fails in one direction. Times are virtual.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::gossip::HealthSignals;

use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

fn cluster(seed: u64, members: usize) -> World {
    let mut world = World::new(seed, members, Config::lan());
    world.locks = true;
    world.start_all(SECOND);
    world.command(0, |gossip, now| gossip.lock(now, 1, SECOND * 10));
    world.run(SECOND * 15);
    world
}

/// The hosts whose signals match.
fn reporting(world: &World, matches: impl Fn(&HealthSignals) -> bool) -> Vec<usize> {
    let members =
        world.members().filter(|(host, gossip)| matches(&gossip.health_signals(world.clock(*host))));
    members.map(|(host, _)| host).collect()
}

fn isolated(world: &World) -> Vec<usize> {
    reporting(world, |signals| signals.silence.is_some())
}

#[test]
fn a_member_that_can_receive_but_not_send_is_isolated() {
    for seed in 0..10 {
        for (members, mute) in [(3, 0), (3, 1), (3, 2), (5, 4), (12, 0), (12, 7)] {
            let mut world = cluster(seed, members);
            world.network.mute(mute);
            world.run(SECOND * 20);
            for second in 0..150 {
                assert_eq!(isolated(&world), [mute], "seed {seed}, {members} members, second {second}");
                world.run(SECOND);
            }
            world.network.heal();
            world.run(SECOND * 10);
            assert_eq!(isolated(&world), [0; 0], "seed {seed}, {members} members");
        }
    }
}

#[test]
fn an_isolation_lasts_until_the_member_can_send_again() {
    for (seed, can_send) in (0..10).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = cluster(seed, 3);
        world.network.partition(|host| u32::from(host == 2));
        world.run(SECOND * 40);
        world.network.heal();
        if !can_send {
            world.network.mute(2);
        }
        let has_peers = |world: &World| reporting(world, |signals| signals.others == 2).contains(&2);
        assert!(world.run_until(SECOND * 60, SECOND / 100, has_peers).is_some());
        world.run(SECOND);
        for _ in 0..10 {
            let silence = world.gossip(2).and_then(|gossip| gossip.health_signals(world.clock(2)).silence);
            assert_eq!(silence.map(|time| time > SECOND * 40), (!can_send).then_some(true), "seed {seed}");
            world.run(SECOND);
        }
    }
}

#[test]
fn both_ends_report_a_link_that_fails_in_one_direction() {
    for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))).filter(|(from, to)| from != to)
    {
        let mut world = cluster(1, 4);
        let ends = |world: &World| reporting(world, |signals| !signals.unreachable.is_empty());
        world.network.cut(from, to);
        world.run(SECOND * 20);
        assert_eq!(ends(&world), [from.min(to), from.max(to)], "from {from} to {to}");
        world.network.heal();
        world.run(SECOND * 3);
        assert_eq!(ends(&world), [0; 0], "from {from} to {to}");
    }
}
