//! Locks and elections between regions.

use std::time::Duration;

use hearsay_proto::Config;

use super::Cluster;
use crate::{Loss, sample};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(400);

/// A cluster in three regions, whose first member has taken and released a lock.
fn regions(seed: u64, hosts: usize, config: Config, round_trip: Duration, loss: f64) -> Cluster {
    let mut c = Cluster::new(seed, hosts, config, true);
    c.world.network.set_regions(&[round_trip / 4; 3], |host| host % 3);
    c.world.network.loss = Loss::Independent(loss);
    (0..hosts).for_each(|host| c.start(host));
    c.run_for(SECOND * 15);
    let request = acquire(&mut c, 0, 1, SECOND * 15);
    c.release(0, request);
    c.run_for(SECOND * 15);
    c
}

#[track_caller]
fn acquire(c: &mut Cluster, host: usize, key: u128, within: Duration) -> u64 {
    let request = c.lock(host, key, SECOND * 60).unwrap();
    let is_granted = |c: &Cluster| c.check.borrow().granted.iter().any(|g| (g.1, g.2) == (host, request));
    c.run_up_to(within, MS * 10, is_granted);
    assert_eq!(c.check.borrow().failure, None);
    assert!(is_granted(c), "host {host} has no lock after {within:?}: {}", c.states());
    request
}

fn profiles_and_seeds(seeds: u64) -> impl Iterator<Item = (Config, u64)> {
    (0..seeds).flat_map(|seed| [(Config::lan(), seed), (Config::wan(), seed)])
}

#[test]
fn first_lock_of_an_idle_cluster_takes_three_round_trips_and_the_next_takes_one() {
    for (config, seed) in profiles_and_seeds(4) {
        let retry = Duration::from_micros(config.locks.retry);
        let mut c = regions(seed, 6, config, ROUND_TRIP, 0.0);
        let far = (c.coordinator().unwrap() + 1) % 6;
        // The request, the lease and the holder list, which may wait for a renewal that is in flight.
        acquire(&mut c, far, 2, ROUND_TRIP * 7 / 2 + retry);
        for key in 3..20 {
            acquire(&mut c, far, key, ROUND_TRIP * 9 / 8);
        }
    }
}

#[test]
fn an_idle_coordinator_keeps_a_lock_that_it_takes_at_any_point_of_its_lease() {
    let mut c = regions(1, 3, Config::lan(), ROUND_TRIP, 0.0);
    let coordinator = c.coordinator().unwrap();
    for step in 0..100 {
        c.run_for(SECOND * 10 + MS * 50 * step);
        let request = acquire(&mut c, coordinator, 2, ROUND_TRIP * 2);
        c.run_for(SECOND);
        assert_eq!(c.lost, []);
        c.release(coordinator, request);
    }
}

#[test]
fn a_coordinator_takes_locks_at_three_times_the_supported_distance() {
    let mut c = regions(1, 3, Config::lan(), ROUND_TRIP, 0.0);
    c.world.network.set_regions(&[ROUND_TRIP * 3 / 4; 3], |host| host % 3);
    c.run_for(SECOND * 120);
    let coordinator = c.coordinator().unwrap();
    acquire(&mut c, coordinator, 2, SECOND * 5);
}

#[test]
fn far_voters_replace_a_coordinator_whose_host_fails() {
    for (config, seed) in profiles_and_seeds(6) {
        let lease = Duration::from_micros(config.locks.lease);
        let mut c = regions(seed, 3, config, ROUND_TRIP, 0.01);
        let coordinator = c.coordinator().unwrap();
        acquire(&mut c, coordinator, 2, SECOND * 5);
        c.world.network.partition(|host| u32::from(host == coordinator));
        acquire(&mut c, (coordinator + 1) % 3, 2, lease + ROUND_TRIP * 12);
    }
}

#[test]
fn far_holders_keep_their_locks_under_loss_and_when_the_coordinator_leaves() {
    for (config, seed) in profiles_and_seeds(4) {
        let mut c = regions(seed, 3, config, ROUND_TRIP, 0.01);
        (0..3).for_each(|host| _ = acquire(&mut c, host, 10 + host as u128, SECOND * 5));
        c.run_for(SECOND * 120 + MS * 500 * seed as u32);
        c.leave(c.coordinator().unwrap());
        c.run_for(SECOND * 20);
        assert_eq!(c.lost, [], "seed {seed}");
    }
}

/// Fails the coordinator while all other members hold a lock. Returns whether they keep their locks.
fn locks_outlive(fail: fn(&mut Cluster, usize), seed: u64, config: Config, round_trip: Duration) -> bool {
    let hosts = [3, 6][seed as usize % 2];
    let mut c = regions(seed, hosts, config, round_trip, 0.01);
    let coordinator = c.coordinator().unwrap();
    for next in 1..hosts {
        acquire(&mut c, (coordinator + next) % hosts, 10 + next as u128, SECOND * 5);
    }
    c.run_between(5_000, 7_000);
    fail(&mut c, coordinator);
    c.run_for(SECOND * 12);
    assert_eq!(c.check.borrow().failure, None);
    c.lost.is_empty()
}

#[test]
fn far_holders_keep_their_locks_when_the_coordinator_crashes() {
    for (config, seed) in profiles_and_seeds(12) {
        assert!(locks_outlive(Cluster::crash, seed, config, ROUND_TRIP), "seed {seed}");
    }
}

#[test]
fn far_holders_keep_their_locks_when_the_host_of_the_coordinator_fails() {
    for seed in 0..6 {
        assert!(locks_outlive(isolate, seed, Config::lan(), ROUND_TRIP), "seed {seed}");
        assert!(locks_outlive(isolate, seed, Config::wan(), ROUND_TRIP), "seed {seed}, wan");
    }
}

#[test]
fn slow_far_holders_keep_their_locks_when_the_host_or_region_of_the_coordinator_fails() {
    for (what, fail) in [("host", isolate as fn(&mut Cluster, usize)), ("region", lose_region)] {
        for round_trip in [100, 400] {
            let loses = |seed: &u64| !locks_outlive(fail, *seed, Config::lan(), MS * round_trip);
            assert_eq!(Vec::from_iter((0..sample(6, 30)).filter(loses)), [0; 0], "{what}, {round_trip} ms");
        }
    }
}

#[test]
fn slow_locks_stay_exclusive_and_are_rarely_lost_when_a_far_coordinator_resumes_during_the_election() {
    let loses = |seed: &u64| !locks_outlive(pause_for_about_a_lease, *seed, Config::lan(), ROUND_TRIP);
    // Far fewer than 1% of these pauses cost a lock, so other random draws also stay within the bound.
    let lost = Vec::from_iter((0..60).filter(loses));
    assert!(lost.len() <= 2, "{lost:?}");
}

fn pause_for_about_a_lease(c: &mut Cluster, paused: usize) {
    c.pause(paused);
    c.run_between(2_000, 3_000);
    c.resume(paused);
}

/// Loses the coordinator together with the other members of its region, which may include a voter.
fn lose_region(c: &mut Cluster, lost: usize) {
    (0..c.hosts()).filter(|host| host % 3 == lost % 3).for_each(|host| {
        c.check.borrow_mut().crashed(host);
        c.world.vanish(host);
    });
}

fn isolate(c: &mut Cluster, lost: usize) {
    c.world.network.partition(|host| u32::from(host == lost));
}

#[test]
fn far_waiter_keeps_its_place_in_the_queue() {
    let mut c = regions(1, 3, Config::lan(), ROUND_TRIP, 0.0);
    let near = c.coordinator().unwrap();
    for key in 2..10 {
        let held = acquire(&mut c, near, key, SECOND * 5);
        for host in [(near + 1) % 3, near] {
            c.lock(host, key, SECOND * 60);
            c.run_for(SECOND * 3 / 2);
        }
        c.release(near, held);
        c.run_for(SECOND * 3);
        assert_eq!(c.check.borrow().held[&key][0].host, (near + 1) % 3);
    }
}

#[test]
fn locks_bootstrap_at_twice_the_supported_distance() {
    let mut c = regions(1, 6, Config::lan(), ROUND_TRIP * 2, 0.01);
    acquire(&mut c, 1, 2, SECOND * 10);
}
