//! All members of the seeds' region restart while one member keeps running in another region (`L17`, `C0`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::Config;

use super::Cluster;
use crate::{Loss, sample};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// The type number of the PING message.
const PING: usize = 3;
const DOWNTIMES_MS: [u32; 6] = [0, 100, 300, 700, 2_000, 20_000];

/// The seeds are the first hosts, and the survivor is the last. Some clusters have other members between them.
fn running_cluster(seed: u64, round_trip: Duration) -> (Cluster, usize) {
    let (seeds, survivor) = [(1, 1), (3, 3), (2, 4), (3, 9)][seed as usize % 4];
    let mut c = Cluster::new(seed, survivor + 1, Config::lan(), true);
    c.seeds = Some((0..seeds).collect());
    c.check.borrow_mut().same_seeds = true;
    c.world.network.set_regions(&[round_trip / 4; 2], |host| usize::from(host == survivor));
    c.world.network.loss = Loss::Independent(0.01);
    (0..=survivor).for_each(|host| c.start(host));
    c.run_for(SECOND * 10 + round_trip * 10);
    assert!(c.world.views_full(), "seed {seed}");
    (c, survivor)
}

fn restart(c: &mut Cluster, survivor: usize, downtime: Duration) {
    c.run_between(8_000, 10_000);
    (0..survivor).for_each(|host| c.crash(host));
    c.run_for(downtime);
    (0..survivor).for_each(|host| c.start(host));
}

/// The survivor's datagrams arrive only after `hidden_for`, as when it must first look up new addresses.
fn keeps_one_group(seed: u64, round_trip: Duration, downtime: Duration, hidden_for: Duration) -> bool {
    let (mut c, survivor) = running_cluster(seed, round_trip);
    // The survivor is either a coordinator with a lock, or an idle member that sends only heartbeats.
    let first = if seed % 8 < 4 { survivor } else { 0 };
    c.lock(first, 1, SECOND * 60);
    c.run_for(SECOND * 5 + round_trip * 10);
    restart(&mut c, survivor, downtime);
    let group = c.world.gossip(survivor).unwrap().locks_term().unwrap().group;
    (0..survivor).for_each(|host| _ = c.lock(host, 1, SECOND * 20));
    c.world.network.mute(survivor);
    c.run_for(hidden_for);
    c.world.network.heal();
    // A new group is legitimate once its members know that the earlier one has lost all its voters.
    let is_informed = |c: &Cluster| {
        c.world.members().all(|(_, gossip)| gossip.locks_term().is_some_and(|term| term.group == group))
    };
    c.run_up_to(SECOND * 20, MS * 20, is_informed);
    let groups: BTreeSet<u64> = c.check.borrow().terms().map(|term| term.group).collect();
    groups.len() == 1 && is_informed(&c) && !c.has_failed()
}

/// All members of the seeds' region exit together, and three seeds start at new addresses.
fn finds_moved_seeds(seed: u64, round_trip: Duration, downtime: Duration) -> bool {
    const SEEDS: usize = 3;
    let (others, survivors) = [(0, 1), (6, 1), (0, 4), (3, 12)][seed as usize % 4];
    let (first_survivor, members) = (SEEDS + others, SEEDS + others + survivors);
    let moved: Vec<usize> = (members..members + SEEDS).collect();
    let mut c = Cluster::new(seed, members + SEEDS, Config::lan(), true);
    c.seeds = Some((0..SEEDS).collect());
    c.check.borrow_mut().same_seeds = true;
    c.world
        .network
        .set_regions(&[round_trip / 4; 2], |host| usize::from((first_survivor..members).contains(&host)));
    c.world.network.loss = Loss::Independent(0.01);
    (0..members).for_each(|host| c.start(host));
    c.run_for(SECOND * 10 + round_trip * 10);
    c.lock(if seed % 8 < 4 { first_survivor } else { 0 }, 1, SECOND * 60);
    c.run_between(12_000, 14_000);
    let group = c.world.gossip(first_survivor).unwrap().locks_term().unwrap().group;
    (0..first_survivor).for_each(|host| c.crash(host));
    c.run_for(downtime);
    c.list_seeds(moved.clone());
    moved.iter().for_each(|host| c.start(*host));
    moved.iter().for_each(|host| _ = c.lock(*host, 1, SECOND * 20));
    let is_informed = |c: &Cluster| {
        c.world.members().all(|(_, gossip)| gossip.locks_term().is_some_and(|term| term.group == group))
    };
    for _ in 0..40 {
        if is_informed(&c) {
            break;
        }
        c.run_for(MS * 250);
        // The runtime's lookups once the exits are confirmed.
        for host in first_survivor..members {
            if c.world.gossip(host).is_some_and(|gossip| gossip.has_lost_seeds() && gossip.is_first_caller())
            {
                c.world.refresh_seeds(host);
            }
        }
    }
    let groups: BTreeSet<u64> = c.check.borrow().terms().map(|term| term.group).collect();
    groups.len() == 1 && is_informed(&c) && !c.has_failed()
}

#[test]
fn slow_seeds_that_restart_at_new_addresses_far_from_running_members_bootstrap_no_second_group() {
    let failed = |&(seed, trip, down): &_| trip <= 580 && !finds_moved_seeds(seed, MS * trip, MS * down);
    assert_eq!(cases(sample(1, 8)).filter(failed).collect::<Vec<_>>(), []);
}

/// Whether every restarted member knows the survivor by the time that it may claim.
fn claims_wait_for_survivor(seed: u64, round_trip: Duration, downtime: Duration) -> bool {
    let (mut c, survivor) = running_cluster(seed, round_trip);
    let id = c.world.gossip(survivor).unwrap().id();
    restart(&mut c, survivor, downtime);
    let mut waiting: Vec<usize> = (0..survivor).collect();
    let mut is_early = false;
    for _ in 0..1_000 {
        c.run_for(MS * 20);
        waiting.retain(|host| {
            let may_claim = c.world.command(*host, |g, now| g.is_ready() && g.may_claim(now)).unwrap();
            is_early |= may_claim && c.world.gossip(*host).unwrap().name_of(id).is_none();
            !may_claim
        });
        if waiting.is_empty() {
            return !is_early;
        }
    }
    false
}

/// So many seeds for each round trip and downtime, in ms.
fn cases(seeds: u64) -> impl Iterator<Item = (u64, u32, u32)> {
    let times =
        [240, 400, 580, 1_000, 2_000].into_iter().flat_map(|trip| DOWNTIMES_MS.map(|down| (trip, down)));
    times.zip(0..).flat_map(move |((trip, down), row)| (0..seeds).map(move |n| (row * seeds + n, trip, down)))
}

#[test]
fn slow_seeds_that_restart_far_from_a_running_member_bootstrap_no_second_group() {
    let failed = |&(seed, trip, down): &_| !keeps_one_group(seed, MS * trip, MS * down, Duration::ZERO);
    assert_eq!(cases(sample(1, 24)).filter(failed).collect::<Vec<_>>(), []);
}

#[test]
fn slow_seeds_that_a_far_member_must_look_up_bootstrap_no_second_group() {
    let failed = |seed: &u64| !keeps_one_group(*seed, MS * 400, SECOND * 20, MS * 400);
    assert_eq!(Vec::from_iter((0..sample(8, 100)).filter(failed)), [0; 0]);
}

#[test]
fn slow_seeds_that_restart_far_from_thirty_members_bootstrap_no_second_group() {
    const SEEDS: usize = 3;
    const MEMBERS: usize = 33;
    for (seed, downtime) in (0..).zip([300, 500, 700, 900]).step_by(sample(2, 1)) {
        let mut c = Cluster::new(seed, MEMBERS, Config::lan(), true);
        c.seeds = Some((0..SEEDS).collect());
        c.check.borrow_mut().same_seeds = true;
        c.world.network.set_regions(&[MS * 100; 2], |host| usize::from(host >= SEEDS));
        (0..MEMBERS).for_each(|host| c.start(host));
        c.run_for(SECOND * 20);
        c.lock(MEMBERS - 1, 1, SECOND * 60);
        c.run_for(SECOND * 10);
        restart(&mut c, SEEDS, MS * downtime);
        (0..SEEDS).for_each(|host| _ = c.lock(host, 1, SECOND * 20));
        c.run_for(SECOND * 10);
        let groups: BTreeSet<u64> = c.check.borrow().terms().map(|term| term.group).collect();
        assert_eq!((groups.len(), c.has_failed()), (1, false), "seed {seed}");
    }
}

#[test]
fn slow_members_that_restart_far_from_a_running_member_meet_it_before_their_first_claim() {
    // A sole seed does not wait for calls before it claims.
    let several_seeds = cases(sample(1, 12)).filter(|(seed, ..)| seed % 4 != 0);
    let failed = |&(seed, trip, down): &_| !claims_wait_for_survivor(seed, MS * trip, MS * down);
    assert_eq!(several_seeds.filter(failed).collect::<Vec<_>>(), []);
}

#[test]
fn seeds_within_the_supported_range_are_not_pinged_while_they_run() {
    for (round_trip, expected) in [(0, 0..20), (400, 0..20), (1_000, 300..450)] {
        let (mut c, survivor) = running_cluster(1, MS * round_trip);
        let pings = |c: &Cluster| {
            c.world.gossip(survivor).unwrap().metrics(c.world.clock(survivor)).messages.sent[PING]
        };
        let before = pings(&c);
        c.run_for(SECOND * 30);
        assert!(expected.contains(&(pings(&c) - before)), "{round_trip} ms: {}", pings(&c) - before);
    }
}
