//! Tests the warning about a seed that does not return after a restart of the whole cluster.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::Tags;

use crate::fault::Fault;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const SEEDS: [usize; 3] = [0, 1, 2];

/// Runs the first `members` of six hosts with disks.
fn cluster(members: usize) -> World {
    let mut world = World::new(1, 6, Config { forget_dead_after: 10 * MINUTE, ..Config::lan() });
    world.add_disks(SECOND / 50);
    start(&mut world, &Vec::from_iter(0..members));
    world
}

fn start(world: &mut World, hosts: &[usize]) {
    hosts.iter().for_each(|host| world.start(*host, &SEEDS));
    world.run(15 * SECOND);
}

fn cut_power(world: &mut World) {
    Vec::from_iter(world.up()).into_iter().for_each(|host| world.vanish(host));
    world.run(5 * SECOND);
}

fn leave(world: &mut World, host: usize) {
    world.apply(&Fault::Leave { host });
    world.run(SECOND);
    world.flush(host);
    world.crash(host);
    world.run(5 * SECOND);
}

/// The warnings of all members, such as `m0 misses m2`.
fn warnings(world: &World) -> Vec<String> {
    let of = |(host, gossip): (usize, &hearsay_proto::Gossip)| {
        let missing = gossip.health_signals(world.clock(host)).lost;
        missing.into_iter().map(move |lost| format!("m{host} misses {}", lost.name))
    };
    world.members().flat_map(of).collect()
}

#[track_caller]
fn assert_quiet(world: &mut World) {
    for _ in 0..60 {
        world.run(SECOND);
        assert_eq!(warnings(world), [""; 0]);
    }
}

const BOTH_WARN: [&str; 2] = ["m0 misses m2", "m1 misses m2"];

/// Two of three servers are back after a power cut, and warn of the third.
fn without_third() -> World {
    let mut world = cluster(3);
    cut_power(&mut world);
    start(&mut world, &[0, 1]);
    assert_eq!(warnings(&world), [""; 0], "it may still be booting");
    assert!(world.members().all(|(_, gossip)| gossip.is_ready()), "nothing waits for it");
    world.run(20 * SECOND);
    assert_eq!(warnings(&world), BOTH_WARN);
    world
}

#[test]
fn a_seed_that_stays_off_is_missing_until_it_returns() {
    let mut world = without_third();
    start(&mut world, &[2]);
    assert_quiet(&mut world);
    leave(&mut world, 2);
    assert_quiet(&mut world);
}

#[test]
fn a_missing_seed_is_forgotten_like_a_dead_member() {
    let mut world = without_third();
    world.run(9 * MINUTE);
    assert_eq!(warnings(&world), BOTH_WARN);
    world.run(MINUTE);
    assert_quiet(&mut world);
}

#[test]
fn force_leave_on_one_member_clears_the_warning_on_all_and_for_the_next_restart() {
    let mut world = without_third();
    assert_eq!(world.command(0, |gossip, now| gossip.force_leave(now, "m2")), Some(Ok(())));
    assert_quiet(&mut world);
    cut_power(&mut world);
    start(&mut world, &[0, 1]);
    assert_quiet(&mut world);
}

#[test]
fn a_seed_that_died_before_the_others_were_stopped_is_missing() {
    let mut world = cluster(3);
    world.vanish(2);
    world.run(20 * SECOND);
    (0..2).for_each(|host| leave(&mut world, host));
    start(&mut world, &[0, 1]);
    world.run(20 * SECOND);
    assert_eq!(warnings(&world), BOTH_WARN);
}

#[test]
fn workers_under_new_names_do_not_hide_a_missing_seed() {
    let mut world = cluster(4);
    cut_power(&mut world);
    start(&mut world, &[0, 1, 4]);
    world.run(20 * SECOND);
    assert_eq!(warnings(&world), BOTH_WARN);
}

#[test]
fn a_scale_down_raises_no_alarm() {
    let scale_downs: [fn(&mut World); 5] = [
        // Before the power cut.
        |world| {
            leave(world, 2);
            cut_power(world);
            start(world, &[0, 1]);
        },
        // While one of the others is off.
        |world| {
            world.vanish(0);
            leave(world, 2);
            cut_power(world);
            start(world, &[0, 1]);
        },
        // While one is off, and for so long that the running member forgets it.
        |world| {
            world.vanish(0);
            leave(world, 2);
            world.run(11 * MINUTE);
            start(world, &[0]);
        },
        // By stopping all, so that the others do not see the last one leave.
        |world| {
            (0..3).for_each(|host| leave(world, host));
            start(world, &[0, 1]);
        },
        // By killing all, and removing it from the seeds.
        |world| {
            cut_power(world);
            (0..2).for_each(|host| world.start(host, &[0, 1]));
        },
    ];
    for scale_down in scale_downs {
        let mut world = cluster(3);
        scale_down(&mut world);
        assert_quiet(&mut world);
    }
}

#[test]
fn a_worker_that_stays_off_raises_no_alarm() {
    let mut world = cluster(4);
    cut_power(&mut world);
    start(&mut world, &SEEDS);
    assert_quiet(&mut world);
}

#[test]
fn new_addresses_raise_no_alarm() {
    let mut world = cluster(3);
    cut_power(&mut world);
    SEEDS.into_iter().for_each(|host| world.move_address(host));
    start(&mut world, &SEEDS);
    assert_quiet(&mut world);
    // The seeds still list the old address of a server that has moved to another host.
    cut_power(&mut world);
    world.start_as(3, 2, &SEEDS, Tags::new());
    start(&mut world, &[0, 1]);
    assert_quiet(&mut world);
}

#[test]
fn new_names_raise_no_alarm() {
    // The third server returns at its address, or at a new one that the seeds lack.
    for third in [2, 3] {
        let mut world = cluster(3);
        cut_power(&mut world);
        world.random_names = true;
        start(&mut world, &[0, 1, third]);
        assert_quiet(&mut world);
    }
}

#[test]
fn a_crashed_seed_that_was_replaced_at_its_address_raises_no_alarm() {
    for is_scaled_down in [false, true] {
        let mut world = cluster(3);
        world.crash(2);
        world.run(20 * SECOND);
        world.start_as(2, 5, &SEEDS, Tags::new());
        world.run(15 * SECOND);
        if is_scaled_down {
            leave(&mut world, 2);
        }
        cut_power(&mut world);
        if !is_scaled_down {
            world.start_as(2, 5, &SEEDS, Tags::new());
        }
        start(&mut world, &[0, 1]);
        assert_quiet(&mut world);
    }
}
