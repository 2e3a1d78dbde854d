//! Tests that separate clusters stay apart unless seeds join them (`J9`), and that members follow seeds that
//! move (`J4`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::Tags;

use crate::World;

const SECOND: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(100);
const DISK: Duration = Duration::from_millis(10);

/// Starts these hosts, one after the other, with the first as the seed of all others.
fn cluster(world: &mut World, hosts: &[usize]) {
    for &host in hosts {
        let seeds = if host == hosts[0] { &[][..] } else { &hosts[..1] };
        world.start(host, seeds);
        world.run(SECOND / 5);
    }
    world.run(SECOND * 5);
    assert!(sees(world, hosts, hosts.len()));
}

fn sees(world: &World, hosts: &[usize], living: usize) -> bool {
    hosts.iter().all(|&h| world.gossip(h).is_some_and(|g| g.live_count() == living))
}

fn identities(world: &World, hosts: &[usize]) -> BTreeSet<Option<u64>> {
    hosts.iter().map(|&h| world.gossip(h).and_then(|g| g.cluster_id())).collect()
}

fn one_identity(world: &World, hosts: &[usize]) {
    let all = identities(world, hosts);
    assert!(all.len() == 1 && !all.contains(&None), "{all:?}");
}

#[test]
fn an_address_that_another_service_gets_joins_nothing() {
    // The new process starts at once, while its predecessor is suspected, or long after.
    for (seed, later) in [(1, 0), (2, 3), (3, 20), (4, 300)] {
        for size in [2, 12] {
            let mut world = World::new(seed, 2 * size, Config::lan());
            let (orders, mail): (Vec<usize>, Vec<usize>) = (0..2 * size).partition(|&h| h < size);
            cluster(&mut world, &orders);
            cluster(&mut world, &mail);
            let reused = size - 1;
            world.crash(reused);
            world.run(SECOND * later);
            world.start_as(reused, 99, &mail[..1], Tags::new());
            world.run(SECOND * 120);
            assert!(sees(&world, &orders[..reused], reused), "after {later} s, {size} members");
            assert!(sees(&world, &mail, size + 1) && sees(&world, &[reused], size + 1));
            assert!(identities(&world, &orders[..reused]).is_disjoint(&identities(&world, &mail)));
            assert_eq!(world.checker.failures, [""; 0]);
        }
    }
}

#[test]
fn halves_founded_apart_find_each_other_by_their_seeds() {
    for seed in 0..5 {
        let mut world = World::new(seed, 8, Config::lan());
        world.network.partition(|h| u32::from(h >= 4));
        (0..8).for_each(|h| world.start(h, &[0, 4]));
        world.run(SECOND * 20);
        assert!(sees(&world, &[0, 1, 2, 3, 4, 5, 6, 7], 4));
        world.network.heal();
        let whole = world.run_until(SECOND * 30, LOOK, World::views_full);
        assert!(whole.is_some(), "seed {seed}");
        world.run(SECOND * 10);
        one_identity(&world, &[0, 1, 2, 3, 4, 5, 6, 7]);
    }
}

#[test]
fn all_start_at_once_and_nobody_founds() {
    let mut world = World::new(7, 10, Config::lan());
    let all: Vec<usize> = (0..10).collect();
    all.iter().for_each(|&h| world.start(h, &all));
    world.run(SECOND * 10);
    assert!(world.views_full());
    one_identity(&world, &all);
    assert!(all.iter().all(|&h| world.gossip(h).is_some_and(|g| g.is_ready())));
}

#[test]
fn a_seed_that_moves_is_found_within_half_a_minute() {
    for (seed, size) in [(1, 3), (2, 3), (3, 30)] {
        let mut world = World::new(seed, size, Config::lan());
        let all: Vec<usize> = (0..size).collect();
        cluster(&mut world, &all);
        world.crash(0);
        world.run(SECOND * 2);
        world.move_address(0);
        world.start(0, &[]);
        let whole = world.run_until(SECOND * 30, LOOK, World::views_full);
        assert!(whole.is_some(), "{size} members, seed {seed}");
    }
}

#[test]
fn a_first_member_that_restarts_in_place_without_seeds_is_found() {
    let mut world = World::new(5, 3, Config::lan());
    world.start(1, &[]);
    world.run(SECOND);
    world.start(0, &[1]);
    world.run(SECOND);
    world.start(2, &[0]);
    world.run(SECOND * 5);
    // From now on no running member has a seed that leads to member 1, which founded the cluster.
    world.crash(0);
    world.run(SECOND);
    world.start(0, &[2]);
    world.run(SECOND * 5);
    world.crash(1);
    world.run(SECOND * 20);
    world.start(1, &[]);
    let whole = world.run_until(SECOND * 60, LOOK, World::views_full);
    assert!(whole.is_some());
    world.run(SECOND * 10);
    one_identity(&world, &[0, 1, 2]);
}

#[test]
fn all_come_back_from_their_disks_as_the_same_cluster() {
    for seed in 0..3 {
        let mut world = World::new(seed, 6, Config::lan());
        world.add_disks(DISK);
        let all: Vec<usize> = (0..6).collect();
        cluster(&mut world, &all);
        let before = identities(&world, &all);
        world.run(SECOND * 5);
        all.iter().for_each(|&h| world.crash(h));
        world.run(SECOND * 100_000);
        // One of them has another name, so only its identity can show that it belongs to the cluster.
        all.iter().for_each(|&h| world.start_as(h, if h == 3 { 77 } else { h }, &[], Tags::new()));
        let whole = world.run_until(SECOND * 60, LOOK, |w| sees(w, &[0, 1, 2, 3, 4, 5], 6));
        assert!(whole.is_some(), "seed {seed}");
        assert_eq!(identities(&world, &all), before);
    }
}

#[test]
fn who_was_forgotten_comes_back() {
    let mut config = Config::lan();
    config.forget_dead_after = SECOND * 60;
    for disk in [false, true] {
        let mut world = World::new(11, 6, config.clone());
        if disk {
            world.add_disks(DISK);
        }
        let all: Vec<usize> = (0..6).collect();
        cluster(&mut world, &all);
        // Both sides forget each other. Afterwards only seeds, or addresses on a disk, can join them again.
        world.network.partition(|h| u32::from(h >= 3));
        world.run(SECOND * 200);
        if disk {
            world.crash(5);
            world.run(SECOND * 5);
            world.start(5, &[]);
        }
        world.network.heal();
        let whole = world.run_until(SECOND * 60, LOOK, World::views_full);
        assert!(whole.is_some(), "with disks: {disk}");
        one_identity(&world, &all);
    }
}

#[test]
fn members_that_are_alone_find_each_other_after_their_seed_is_gone() {
    let mut world = World::new(1, 3, Config::lan());
    cluster(&mut world, &[0, 1, 2]);
    world.crash(0);
    world.network.partition(|h| h as u32);
    let alone = world.run_until(SECOND * 120, LOOK, |world| sees(world, &[1, 2], 1));
    assert!(alone.is_some());
    world.network.heal();
    assert!(world.run_until(SECOND * 60, LOOK, World::views_full).is_some());
}

#[test]
fn a_user_may_join_two_clusters() {
    let mut world = World::new(13, 6, Config::lan());
    cluster(&mut world, &[0, 1, 2]);
    cluster(&mut world, &[3, 4, 5]);
    let address = world.address(4);
    let seed = hearsay_proto::Seed { name: "m4".into(), addresses: Ok(vec![address]) };
    world.command(1, |g, now| g.join(now, vec![seed]));
    let whole = world.run_until(SECOND * 20, LOOK, World::views_full);
    assert!(whole.is_some());
    world.run(SECOND * 10);
    one_identity(&world, &[0, 1, 2, 3, 4, 5]);
}
