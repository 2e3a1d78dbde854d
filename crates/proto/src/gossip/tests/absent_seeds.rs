//! Tests which unresponsive seeds deserve a warning.

use super::network::config;
use super::{World, address, secs};
use crate::shared::member::{HAS_LOCKS, Tags};
use crate::shared::output::Event;
use crate::{Config, Seed};

fn seeds() -> Vec<Seed> {
    (0..4).map(|host| Seed { name: format!("m{host}"), addresses: Ok(vec![address(host)]) }).collect()
}

fn join(world: &mut World, host: usize) {
    world.hosts[host].up = true;
    world.hosts[host].gossip.add_capabilities(HAS_LOCKS);
    world.command(host, |g, now| g.join(now, seeds()));
}

fn cluster(count: usize) -> World {
    let mut world = World::new();
    for host in 0..count {
        world.add_with(
            Config { forget_dead_after: secs(60), ..config() },
            &format!("m{host}"),
            Tags::new(),
            0,
        );
        join(&mut world, host);
    }
    world.run(secs(15));
    world
}

fn leave(world: &mut World, host: usize) {
    world.command(host, |g, now| g.leave(now, secs(2)));
    world.run(secs(3));
    world.hosts[host].up = false;
}

/// Three members that tolerate absent seeds, because a fourth has left.
fn scaled_down_cluster() -> World {
    let mut world = cluster(4);
    leave(&mut world, 3);
    assert!(is_quiet(&world, 0));
    world
}

fn is_quiet(world: &World, host: usize) -> bool {
    let gossip = &world.hosts[host].gossip;
    gossip.tolerates_absent_seeds() && gossip.may_have_had_leave()
}

#[test]
fn the_oldest_member_of_a_new_cluster_warns_of_a_seed_that_never_ran() {
    assert!(!is_quiet(&cluster(3), 0));
}

#[test]
fn a_scale_down_stays_quiet_after_the_peers_are_forgotten_and_on_a_new_member() {
    let mut world = cluster(3);
    for host in [2, 1] {
        assert!(!world.hosts[0].gossip.is_last_member());
        leave(&mut world, host);
        assert!(is_quiet(&world, 0));
    }
    world.run(secs(70));
    assert!(is_quiet(&world, 0) && world.hosts[0].gossip.is_last_member());
    world.restart(1, "new");
    join(&mut world, 1);
    for _ in 0..1_000 {
        world.pass(secs(1) / 1_000);
        assert_eq!(world.hosts[0].gossip.health_signals(world.now_of(0)).silence, None);
    }
    assert!(is_quiet(&world, 0) && is_quiet(&world, 1));
    world.isolate(0);
    world.run_until(secs(90), |world| world.hosts[0].gossip.live_count() == 1);
    assert!(world.hosts[0].gossip.health_signals(world.now_of(0)).silence.is_some());
    assert!(!is_quiet(&world, 0) && !world.hosts[0].gossip.is_last_member());
}

#[test]
fn a_leave_does_not_hide_a_partitioned_seed() {
    let mut world = scaled_down_cluster();
    world.isolate(2);
    world.run(secs(15));
    assert!(!is_quiet(&world, 0));
    leave(&mut world, 1);
    world.run(secs(70));
    assert!(!is_quiet(&world, 0) && !world.hosts[0].gossip.is_last_member());
}

#[test]
fn a_crashed_seed_does_not_count_once_it_is_replaced() {
    let mut world = cluster(3);
    world.hosts[2].up = false;
    world.run(secs(15));
    world.restart(2, "new");
    join(&mut world, 2);
    world.run(secs(3));
    (1..3).for_each(|host| leave(&mut world, host));
    assert!(is_quiet(&world, 0));
}

#[test]
fn a_minority_of_the_seeds_that_starts_without_the_others_warns() {
    for count in [1, 2] {
        let world = cluster(count);
        assert!((0..count).any(|host| !is_quiet(&world, host)), "{count} members");
    }
}

#[test]
fn a_rolling_update_keeps_a_minority_warning_and_a_scaled_down_cluster_quiet() {
    for started in [2, 3] {
        let mut world = cluster(started);
        (2..started).for_each(|host| leave(&mut world, host));
        for host in 0..2 {
            leave(&mut world, host);
            world.restart(host, &format!("new{host}"));
            join(&mut world, host);
            world.run(secs(5));
        }
        assert_eq!([0, 1].map(|host| is_quiet(&world, host)), [started == 3; 2], "{started} members");
    }
}

#[test]
fn a_failed_lookup_is_a_fault_only_while_the_seed_is_live() {
    let (mut world, mut seeds) = (scaled_down_cluster(), seeds());
    seeds[2].addresses = Err("temporary failure".into());
    world.command(0, |g, now| g.refresh_seeds(now, seeds));
    assert!(!is_quiet(&world, 0));
    leave(&mut world, 2);
    assert!(is_quiet(&world, 0));
}

#[test]
fn a_seed_that_leaves_after_its_challenge_is_no_fault() {
    let mut world = cluster(3);
    world.hosts[0].gossip.join.seeds_mut().record_challenge(address(2));
    leave(&mut world, 2);
    world.forget_events();
    join(&mut world, 0);
    let is_failure = |event: &Event| matches!(event, Event::SeedFailed { seed, .. } if seed == "m2");
    world.run_until(secs(10), |world| world.hosts[0].events.iter().any(is_failure));
    assert!(is_quiet(&world, 0));
}

#[test]
fn a_seed_on_the_same_machine_that_is_not_restarted_is_not_missing() {
    let mut world = World::new();
    for name in ["m0", "m1", "m2"] {
        let host = world.add(name, 0);
        world.hosts[host].disk = Some(Default::default());
        world.restart(host, name);
        join(&mut world, host);
    }
    world.run(secs(15));
    world.hosts[2].up = false;
    for host in 0..2 {
        world.restart(host, &format!("m{host}"));
    }
    (0..2).for_each(|host| join(&mut world, host));
    world.run(secs(60));
    let gossip = &world.hosts[0].gossip;
    assert_eq!(gossip.health.missing.seeds(|_| true).len(), 1, "it was saved");
    assert_eq!(gossip.missing_seeds(world.now_of(0)), []);
}
