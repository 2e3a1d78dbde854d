//! Tests when a member may lock: the first lock of a cluster with missing seeds, and locks after a partition.

use std::collections::BTreeSet;
use std::time::Duration;

use super::network::{World, address, config};

use crate::Seed;
use crate::rng::Rng;
use crate::shared::member::{HAS_LOCKS, Tags};
use crate::shared::output::Event;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// The seeds of all members: one name for each host. `found` returns whether DNS resolves that name, or its
/// error.
fn seeds(hosts: usize, found: impl Fn(usize) -> Result<bool, String>) -> Vec<Seed> {
    let addresses = |host| Ok(if found(host)? { vec![address(host)] } else { Vec::new() });
    (0..hosts).map(|host| Seed { name: format!("host-{host}:7946"), addresses: addresses(host) }).collect()
}

fn start(world: &mut World, host: usize, hosts: usize) {
    world.command(host, |g, now| {
        g.add_capabilities(HAS_LOCKS);
        g.join(now, seeds(hosts, |_| Ok(true)));
    });
}

fn leave_and_stop(world: &mut World, host: usize) {
    world.command(host, |g, now| g.leave(now, secs(2)));
    world.run(secs(3));
    world.hosts[host].up = false;
}

fn gets_a_lock(world: &mut World, host: usize) -> bool {
    let wanted = world.command(host, |g, now| g.lock(now, 1, secs(20))).unwrap();
    world.run(secs(21));
    let is_granted = |e: &Event| matches!(e, Event::LockGranted { request, .. } if *request == wanted);
    world.hosts[host].events.iter().any(is_granted)
}

#[test]
fn first_lock_waits_for_a_seed_that_has_left_until_it_is_removed_from_the_list() {
    let mut world = World::new();
    for name in ["a", "b"] {
        let host = world.add(name, 0);
        start(&mut world, host, 2);
    }
    world.run(secs(8));
    leave_and_stop(&mut world, 1);
    world.command(0, |g, now| g.refresh_seeds(now, seeds(2, |host| Ok(host == 0))));
    assert!(!gets_a_lock(&mut world, 0), "it may have restarted during a DNS outage");
    world.command(0, |g, now| g.refresh_seeds(now, seeds(1, |_| Ok(true))));
    assert!(gets_a_lock(&mut world, 0));
}

#[test]
fn first_lock_is_granted_while_dns_fails_for_live_seeds() {
    let mut world = World::new();
    for name in ["a", "b", "c"] {
        let host = world.add(name, 0);
        start(&mut world, host, 3);
    }
    world.run(secs(8));
    for host in 0..3 {
        for _ in 0..2 {
            world.command(host, |g, now| g.refresh_seeds(now, seeds(3, |_| Err("no answer".into()))));
        }
    }
    assert!(gets_a_lock(&mut world, 0));
}

#[test]
fn first_lock_counts_a_seed_that_joined_after_the_member_was_ready() {
    let mut world = World::new();
    world.add("a", 0);
    start(&mut world, 0, 2);
    world.run(secs(12));
    assert!(world.hosts[0].gossip.is_ready());
    world.add("b", 0);
    start(&mut world, 1, 2);
    world.run(secs(5));
    assert!(gets_a_lock(&mut world, 0));
}

#[test]
fn a_majority_that_waits_for_the_state_of_a_dead_member_names_that_member() {
    let mut world = World::new();
    world.add("source", 0);
    start(&mut world, 0, 1);
    world.run(secs(3));
    world.command(0, |g, now| g.set(now, b"k", vec![0; 50_000].as_slice().into(), None)).unwrap();
    world.run(secs(5));
    // No frame of the state arrives before its source vanishes.
    let frame_delay = std::mem::replace(&mut world.frame_delay, secs(3_600));
    for name in ["a", "b", "c"] {
        let host = world.add(name, 0);
        start(&mut world, host, 4);
    }
    world.run(secs(2));
    (world.hosts[0].up, world.frame_delay) = (false, frame_delay);
    for host in 1..4 {
        world.command(host, |g, now| g.refresh_seeds(now, seeds(4, |_| Ok(true)).split_off(1)));
    }
    world.run(secs(20));
    assert!(!gets_a_lock(&mut world, 1));
    let why = world.hosts[1].gossip.describe_missing_voters().unwrap();
    assert!(why.starts_with("this member waits for the state of source;"), "{why}");
}

/// Of three seeds, the second has left. An unknown process may run at the third, and might hold the lock.
#[test]
fn lone_member_gets_no_lock_while_a_seed_has_never_been_seen() {
    let mut world = World::new();
    for name in ["a", "b"] {
        let host = world.add(name, 0);
        start(&mut world, host, 3);
    }
    world.run(secs(20));
    leave_and_stop(&mut world, 1);
    assert!(!gets_a_lock(&mut world, 0));
    let missing = world.hosts[0].gossip.describe_missing_voters().unwrap();
    assert!(missing.contains(&format!("missing: {} (b), {};", address(1), address(2))), "{missing}");
}

/// A lock holder must see what earlier holders have replicated to all members that they could reach. So a
/// partitioned member must know that it may lack writes, and the members on the holders' side must not assume
/// that they do.
#[test]
fn slow_partitioned_member_may_lock_only_once_it_has_the_writes_of_lock_holders() {
    // A member that is isolated only briefly does not declare the others dead.
    for (away, time) in [(1, 20), (1, 100), (2, 20), (2, 100)] {
        let mut world = World::new();
        for name in ["a", "b", "c", "d", "e"] {
            let host = world.add(name, 0);
            start(&mut world, host, 5);
        }
        world.run(secs(8));
        assert!(gets_a_lock(&mut world, 4));
        assert!(world.hosts.iter().all(|h| h.gossip.may_lock(world.now_of(0))));
        // The second partition begins while the members still remember the first.
        for key in [b"k", b"l"] {
            world.cut = (0..away).flat_map(|a| (away..5).map(move |b| (a, b))).collect();
            world.run(secs(time));
            world.command(4, |g, now| g.set(now, key, b"v".as_slice().into(), None)).unwrap();
            world.cut.clear();
            // A member that counts as dead gets no lock, so check only the members that are visible again.
            let sees = |world: &World, host: usize| world.hosts[host].gossip.live_count() == 5;
            let mut lacked = false;
            let until = world.mono + secs(30);
            while world.mono < until {
                let has_key = |host: usize| world.hosts[host].gossip.get(world.now_of(host), key).is_some();
                let step_ms = if (0..away).all(has_key) { 20 } else { 1 };
                world.run(Duration::from_millis(step_ms));
                for host in 0..5 {
                    let now = world.now_of(host);
                    let gossip = &world.hosts[host].gossip;
                    if host >= away {
                        assert!(gossip.may_lock(now), "{host} was never partitioned");
                    } else if sees(&world, 4) && sees(&world, host) && gossip.get(now, key).is_none() {
                        lacked = true;
                        assert!(!gossip.may_lock(now), "{host} lacks a key");
                        let why = gossip.describe_lock_catch_up(now).unwrap();
                        assert!(why.starts_with("this member was unreachable"), "{why}");
                    }
                }
            }
            assert!(lacked, "the repair takes a moment");
            assert!(world.hosts.iter().all(|h| h.gossip.may_lock(world.now_of(0))));
        }
    }
}

/// Five members with a group of voters. `patience` has each host's failure detector patience, in seconds.
fn voters(patience: [u64; 5]) -> World {
    let mut world = World::new();
    for (name, patience) in ["a", "b", "c", "d", "e"].into_iter().zip(patience) {
        let mut config = config();
        config.detector.patience = secs(patience);
        let host = world.add_with(config, name, Tags::new(), 0);
        start(&mut world, host, 5);
    }
    world.run(secs(8));
    assert!(gets_a_lock(&mut world, 4));
    world
}

/// Waits until host 1 has declared host 0 dead, and then writes a key on host 1.
fn write_without_first(world: &mut World) {
    world.run_until(secs(30), |world| {
        world.hosts[1].gossip.member("a").is_some_and(|a| !a.liveness.is_live())
    });
    world.command(1, |g, now| g.set(now, b"k", b"v".as_slice().into(), None)).unwrap();
    world.run(Duration::from_millis(10));
}

/// Asserts that host 0, once the writer sees it again, may not lock until it has the key.
fn assert_catches_up_first(world: &mut World) {
    let may_lock = |world: &World| world.hosts[0].gossip.may_lock(world.now_of(0));
    let has_key = |world: &World| world.hosts[0].gossip.get(world.now_of(0), b"k").is_some();
    world
        .run_until(secs(30), |world| world.hosts[1].gossip.member("a").is_some_and(|a| a.liveness.is_live()));
    world.run(Duration::from_millis(2));
    assert!(!has_key(world), "the repair takes a moment");
    world.run_until(secs(10), may_lock);
    assert!(has_key(world));
}

#[test]
fn a_member_that_refutes_only_a_suspicion_after_a_partition_catches_up_before_it_locks() {
    let mut world = voters([2, 2, 30, 2, 2]);
    world.isolate(0);
    write_without_first(&mut world);
    world.cut.remove(&(0, 2));
    assert_catches_up_first(&mut world);
}

#[test]
fn a_member_of_a_minority_that_refutes_only_a_suspicion_catches_up_before_it_locks() {
    let mut world = voters([30, 2, 30, 2, 30]);
    world.cut = BTreeSet::from([(0, 1), (0, 2), (0, 3), (1, 4), (2, 4), (3, 4)]);
    write_without_first(&mut world);
    world.cut.remove(&(0, 2));
    assert_catches_up_first(&mut world);
}

#[test]
fn a_member_that_could_not_send_and_gets_no_verdict_catches_up_before_it_locks() {
    let mut world = voters([2, 2, 30, 2, 2]);
    world.muted = Some(0);
    world.cut = BTreeSet::from([(0, 1), (0, 3), (0, 4)]);
    write_without_first(&mut world);
    world.muted = None;
    assert_catches_up_first(&mut world);
}

#[test]
fn a_member_whose_refutations_were_lost_catches_up_before_it_locks() {
    let mut world = voters([2; 5]);
    world.muted = Some(0);
    write_without_first(&mut world);
    world.muted = None;
    assert_catches_up_first(&mut world);
}

#[test]
fn the_verdict_of_a_seed_that_has_just_answered_makes_a_member_catch_up_before_it_locks() {
    let mut world = voters([2; 5]);
    start(&mut world, 0, 5);
    world.run(Duration::from_millis(100));
    world.muted = Some(0);
    write_without_first(&mut world);
    world.muted = None;
    assert_catches_up_first(&mut world);
}

/// After a short partition the members disagree on who is suspect or dead, and their statements arrive in any
/// order.
#[test]
fn slow_a_lock_is_usable_after_a_short_partition_only_with_the_writes_made_meanwhile() {
    let is_granted = |world: &World, wanted| {
        let is_grant = |e: &Event| matches!(e, Event::LockGranted { request, .. } if *request == wanted);
        world.hosts[0].events.iter().any(is_grant)
    };
    let all_vote = |world: &World| {
        world.hosts.iter().all(|h| h.gossip.locks_state().is_some_and(|state| state.voters.len() == 5))
    };
    for seed in 0..100 {
        let mut world = World::new();
        world.rng = Rng::from_number(seed);
        for name in ["a", "b", "c", "d", "e"] {
            let mut config = config();
            // The timers of a busy member run late.
            config.detector.patience = secs(2) + world.rng.up_to(Duration::from_millis(seed % 2 * 600));
            let host = world.add_with(config, name, Tags::new(), 0);
            start(&mut world, host, 5);
        }
        world.run(Duration::from_millis(20 + seed % 100));
        world.command(0, |g, now| g.lock(now, 2, secs(20))).unwrap();
        world.run_until(secs(20), all_vote);
        world.isolate(0);
        write_without_first(&mut world);
        let delay = world.rng.up_to(Duration::from_millis(200));
        world.run(delay);
        let wanted = world.command(0, |g, now| g.lock(now, 1, secs(60))).unwrap();
        world.cut.clear();
        world.run_until(secs(60), |world| is_granted(world, wanted));
        let (gossip, now) = (&world.hosts[0].gossip, world.now_of(0));
        assert!(!gossip.may_lock(now) || gossip.get(now, b"k").is_some(), "seed {seed}");
    }
}
