//! Two of three members without disks start anew while they are cut off from the third one (`L17`). If that one is no
//! seed, they cannot tell this from a first start, and a key may have two holders until all have met.

use std::time::Duration;

use hearsay_locks::types::Term;
use hearsay_proto::Config;
use hearsay_proto::member::MemberId;
use hearsay_proto::time::Mono;

use crate::histories::locks::history::begin_anew;
use crate::histories::locks::{Checker, Cluster};
use crate::histories::play;
use crate::network::BRIDGE;

const SECOND: Duration = Duration::from_secs(1);

/// Three members with the same seeds. Member 0 has got a lock, so there is a group.
fn three_with_a_lock(seeds: &[usize]) -> Cluster {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.seeds = Some(seeds.to_vec());
    c.check.borrow_mut().same_seeds = true;
    (0..3).for_each(|host| c.start(host));
    c.run_for(SECOND * 6);
    c.lock(0, 1, SECOND * 5).unwrap();
    c.run_for(SECOND * 3);
    c
}

#[test]
fn two_seeds_that_start_anew_out_of_sight_have_locks_of_their_own_only_if_the_third_member_is_no_seed() {
    assert_eq!(holders_after_restart(&[0, 1, 2]), 1);
    assert_eq!(holders_after_restart(&[1, 2]), 2);
}

fn holders_after_restart(seeds: &[usize]) -> usize {
    let mut c = three_with_a_lock(seeds);
    // The survivor knows that both have ended, and goes on alone.
    (1..3).for_each(|host| c.crash(host));
    c.run_for(SECOND * 10);
    assert_eq!(c.lost, []);
    c.world.network.partition(|host| u32::from(host == 0));
    (1..3).for_each(|host| c.start(host));
    c.lock(1, 1, SECOND * 30).unwrap();
    c.run_for(SECOND * 20);
    let holders = c.check.borrow().granted.len();
    assert_eq!(c.check.borrow().failure, None);
    c.world.network.heal();
    c.run_for(SECOND * 45);
    let now = c.world.now;
    c.check.borrow_mut().check_met(now);
    assert_eq!(c.check.borrow().failure, None);
    holders
}

#[test]
fn a_seed_that_has_left_its_vote_to_a_paused_member_starts_a_second_group_only_if_that_one_is_no_seed() {
    let holders = |seeds: &[usize]| {
        let mut c = Cluster::new(1, 2, Config::lan(), false);
        let mut job = Config::lan();
        job.locks.declines_to_vote = true;
        c.world.configure(1, job);
        c.seeds = Some(seeds.to_vec());
        c.check.borrow_mut().same_seeds = true;
        (0..2).for_each(|host| c.start(host));
        c.bootstrap();
        c.pause(1);
        c.leave(0);
        c.run_for(SECOND * 10);
        c.partition(&[0, 1]);
        c.start(0);
        c.lock(0, 1, SECOND * 30).unwrap();
        c.run_for(SECOND * 20);
        c.resume(1);
        c.lock(1, 1, SECOND * 30).unwrap();
        c.run_for(SECOND * 20);
        assert_eq!(c.check.borrow().failure, None);
        c.check.borrow().held[&1].len()
    };
    assert_eq!([holders(&[0, 1]), holders(&[0])], [1, 2]);
}

/// Members 0 and 1 are left of five. The new member 4 could reach them, but has joined through 2 and 3, which
/// cannot.
#[test]
fn a_member_that_is_asked_to_found_a_group_looks_for_one_at_its_other_seeds() {
    for seed in 0..8 {
        let mut c = Cluster::new(seed, 5, Config::lan(), false);
        (0..5).for_each(|host| c.start(host));
        c.run_for(SECOND * 6);
        c.lock(0, 1, SECOND * 5).unwrap();
        for host in 2..5 {
            c.run_for(SECOND * 5);
            c.leave(host);
        }
        // By then the coordinator has stopped greeting their addresses.
        c.run_for(SECOND * 70);
        c.partition(&[0, 0, 1, 1, 1]);
        (2..5).for_each(|host| c.start(host));
        c.run_between(15_000, 60_000);
        c.partition(&[0, 0, 1, 1, BRIDGE]);
        c.lock(2, 1, SECOND * 30).unwrap();
        c.run_for(SECOND * 20);
        assert_eq!(c.check.borrow().granted.len(), 1, "seed {seed}");
    }
}

/// Counts the clusters that have two holders of a key, although their members saw each other.
fn wrong_clusters(seeds: u64) -> u64 {
    let history = |seed: u64| {
        let mut c = Cluster::new(seed, 3, Config::lan(), false);
        c.check.borrow_mut().same_seeds = true;
        c.world.network.delay = Duration::from_millis([1, 10, 40][(seed % 3) as usize]);
        (0..3).for_each(|host| c.start(host));
        begin_anew(&mut c);
        c.end(None)
    };
    play(0..seeds, 1, false, history).failed
}

#[test]
fn members_that_start_anew_found_no_group_once_they_see_the_third() {
    assert_eq!(wrong_clusters(crate::sample(60, 240)), 0);
}

#[test]
fn members_that_restart_one_after_the_other_out_of_sight_found_no_group_beside_another() {
    for pause in [1, 8, 30] {
        let mut c = three_with_a_lock(&[1, 2]);
        c.world.network.partition(|host| u32::from(host == 0));
        for host in 1..3 {
            c.run_for(SECOND * pause);
            c.crash(host);
            c.run_for(SECOND);
            c.start(host);
        }
        c.lock(1, 1, SECOND * 30).unwrap();
        c.run_for(SECOND * 35);
        let check = c.check.borrow();
        assert_eq!((check.apart, &check.failure), (false, &None), "{pause} s between two restarts");
    }
}

/// Two groups give one key to two members, although all have the same seeds. `anew`: who founded the second
/// one had never heard of the first.
fn two_holders(anew: bool) -> Option<String> {
    let mut check = Checker::default();
    check.same_seeds = true;
    for (host, beside) in [(0, false), (1, true)] {
        let (group, coordinator) = (host as u64 + 1, MemberId(host as u64 + 1));
        let term =
            Term { group, number: 1, coordinator, voters: vec![coordinator], base: group, merged_into: None };
        check.began(Mono(0), &term, beside, anew && beside);
        check.requests.insert((host, 1), 5);
        check.granted(Mono(0), host, 1, group, group);
    }
    check.failure
}

#[test]
fn the_checker_excuses_no_other_case() {
    assert_eq!(two_holders(true), None);
    assert!(two_holders(false).is_some_and(|text| text.contains("held twice")));
}
