//! Restarts of seeds, manual bootstrap, and the report of a split brain (`L17`, `L18`).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::gossip::BootstrapProblem;

use crate::histories::locks::{Cluster, Kind};

const SECOND: Duration = Duration::from_secs(1);

fn manual() -> Config {
    let mut config = Config::lan();
    config.locks.is_bootstrap_manual = true;
    config
}

fn grants(c: &Cluster) -> usize {
    c.check.borrow().granted.len()
}

fn permit(c: &mut Cluster, host: usize) -> bool {
    c.world.command(host, |gossip, now| gossip.permit_bootstrap(now, SECOND * 10)).unwrap().unwrap()
}

/// Member 0 holds a lock. The other two restart while they cannot reach it, and request the same lock.
fn restart_two_apart(c: &mut Cluster) {
    (1..3).for_each(|host| c.crash(host));
    c.run_for(SECOND * 10);
    c.partition(&[1, 0, 0]);
    (1..3).for_each(|host| c.start(host));
    c.lock(1, 1, SECOND * 30);
    c.run_for(SECOND * 20);
}

fn three(config: Config) -> Cluster {
    let mut c = Cluster::new(1, 3, config, false);
    c.check.borrow_mut().same_seeds = true;
    (0..3).for_each(|host| c.start(host));
    c
}

/// Member 0 is no seed, and holds a lock.
fn with_one_unlisted(members: usize, config: Config) -> Cluster {
    let mut c = Cluster::new(1, members, config, false);
    c.check.borrow_mut().same_seeds = true;
    c.seeds = Some(Vec::from_iter(1..members));
    (0..members).for_each(|host| c.start(host));
    c.lock(0, 1, SECOND * 10);
    c.run_for(SECOND * 10);
    c
}

fn merges_reported(c: &Cluster) -> usize {
    c.world.members().filter(|(host, gossip)| gossip.groups_merged(c.world.clock(*host)).is_some()).count()
}

#[test]
fn seeds_that_restart_together_bootstrap_no_second_group() {
    assert_eq!(super::failures(Kind::Seeds, 0..16, None), []);
}

#[test]
fn restarted_seeds_wait_for_the_call_of_a_running_member() {
    let has_second_group = |without, variant: u32| {
        let mut config = Config::lan();
        config.locks.without = without;
        let mut c = with_one_unlisted(4, config);
        (1..4).for_each(|host| c.crash(host));
        c.run_for(SECOND * 80 + SECOND * variant / 3);
        c.world.network.set_regions(&[SECOND / 10; 2], |host| usize::from(host == 0));
        (1..4).for_each(|host| c.start(host));
        c.lock(1, 1, SECOND * 20);
        c.run_for(SECOND * 15);
        c.check.borrow().terms().filter(|term| term.number == 1).count() > 1
    };
    assert!(!(0..3).any(|variant| has_second_group(None, variant)));
    for rule in [LockRule::CallSeeds, LockRule::AwaitCalls] {
        assert!((0..3).any(|variant| has_second_group(Some(rule), variant)), "{rule:?}");
    }
}

/// The group of the lone run is younger, so its tokens are higher than those of the cluster.
#[test]
fn a_server_that_ran_alone_before_it_joined_does_not_resume_that_group() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.add_disks(SECOND / 200);
    c.seeds = Some(vec![0, 1]);
    (0..2).for_each(|host| c.start(host));
    c.bootstrap();
    c.lock(0, 1, SECOND * 10);
    c.run_for(SECOND * 10);
    (c.seeds, c.has_disjoint_seeds) = (Some(vec![2]), true);
    c.start(2);
    let request = c.lock(2, 2, SECOND * 20).unwrap();
    c.run_for(SECOND * 20);
    c.release(2, request);
    c.crash(2);
    (c.seeds, c.has_disjoint_seeds) = (None, false);
    c.start(2);
    c.run_for(SECOND * 20);
    assert_eq!((grants(&c), c.has_failed()), (3, false));

    restart_two_apart(&mut c);
    assert_eq!((grants(&c), c.has_failed()), (3, false), "{}", c.states());
}

#[test]
fn vanished_members_that_decline_to_vote_do_not_delay_the_first_lock() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    let mut laptop = Config::lan();
    laptop.locks.declines_to_vote = true;
    (1..3).for_each(|host| c.world.configure(host, laptop.clone()));
    c.seeds = Some(vec![0]);
    (0..3).for_each(|host| c.start(host));
    c.run_for(SECOND * 10);
    c.partition(&[0, 1, 1]);
    c.run_for(SECOND * 25);
    (0..3).for_each(|host| _ = c.lock(host, 1, SECOND * 60));
    c.run_for(SECOND * 30);
    assert_eq!(Vec::from_iter(c.check.borrow().granted.iter().map(|(_, host, _)| *host)), [0]);
}

#[test]
fn a_member_without_storage_reports_that_it_has_been_its_only_seed_for_a_minute() {
    let reports = |seeds: &[usize], config, has_disks| {
        let mut c = Cluster::new(1, 3, config, false);
        if has_disks {
            c.add_disks(SECOND / 200);
        }
        c.seeds = Some(seeds.to_vec());
        (0..3).for_each(|host| c.start(host));
        c.bootstrap();
        [5, 45, 20].map(|seconds| {
            c.run_for(SECOND * seconds);
            (0..3)
                .filter(|host| c.world.command(*host, |gossip, now| gossip.is_only_seed(now)).unwrap())
                .count()
        })
    };
    assert_eq!(reports(&[0], Config::lan(), false), [0, 0, 1]);
    assert_eq!(reports(&[0, 1, 2], Config::lan(), false), [0; 3]);
    assert_eq!(reports(&[0], Config::lan(), true), [0; 3]);
    assert_eq!(reports(&[0], Config { bootstrap_expect: 2, ..Config::lan() }, false), [0; 3]);
}

/// The newcomer counts a majority, but yields to an initiator with a smaller ID, which knows of more dead members.
#[test]
fn a_first_lock_that_waits_for_dead_members_is_reported_until_they_are_removed() {
    let mut waits = 0;
    for seed in 0..8 {
        let mut c = Cluster::new(seed, 5, Config::lan(), false);
        c.seeds = Some(vec![0]);
        (0..4).for_each(|host| c.start(host));
        c.run_for(SECOND * 10);
        (1..4).for_each(|host| c.world.vanish(host));
        c.run_for(SECOND * 90);
        c.start(4);
        c.run_for(SECOND * 20);
        [0, 4].into_iter().for_each(|host| _ = c.lock(host, 1, SECOND * 90));
        c.run_for(SECOND * 30);
        if grants(&c) == 0 {
            waits += 1;
            assert!(c.world.members().all(|(_, gossip)| gossip.bootstrap_problem().is_some()), "seed {seed}");
            assert!((1..4).all(|host| c.world.give_up(0, host)));
            c.run_for(SECOND * 30);
        }
        assert_eq!((grants(&c), c.has_failed()), (1, false), "seed {seed}");
    }
    assert!(waits > 0);
}

#[test]
fn the_coordinator_of_a_merged_group_sends_its_final_term_to_the_other_voter() {
    let mut c = with_one_unlisted(3, Config::lan());
    restart_two_apart(&mut c);
    c.world.network.heal();
    let check = Rc::clone(&c.check);
    let merged = || check.borrow().terms().find(|term| term.merged_into.is_some()).cloned();
    c.run_unless(c.world.now + SECOND * 30, || merged().is_some());
    let last = merged().unwrap();
    let coordinator = c.ids()[&last.coordinator];
    assert_eq!(last.voters.len(), 2);
    // The third member can learn of the merge only from what is already in flight.
    [0, coordinator].into_iter().for_each(|host| c.crash(host));
    c.run_for(SECOND / 20);
    assert_ne!(c.world.gossip(3 - coordinator).unwrap().locks_term().unwrap().group, last.group);
}

#[test]
fn a_seed_address_without_a_member_gets_traffic_that_does_not_grow_with_the_cluster() {
    for members in [2, 10, 100] {
        let mut c = Cluster::new(1, members + 1, Config::lan(), false);
        c.seeds = Some(vec![0, 1]);
        (0..=members).for_each(|host| c.start(host));
        c.lock(1, 1, SECOND * 10);
        c.run_for(SECOND * 10);
        c.leave(0);
        c.run_for(SECOND * 70);
        let received: Rc<Cell<usize>> = Rc::default();
        let (counted, seed) = (Rc::clone(&received), c.world.address(0));
        c.world.tap = Some(Box::new(move |_, _, to, _| counted.set(counted.get() + usize::from(to == seed))));
        c.run_for(SECOND * 30);
        let rate = received.get() / 30;
        // Twelve calls, and a HELLO and a PING for each of four lookups and two contacts (`J4`).
        assert!((4..=24).contains(&rate), "{members} members: {rate} a second");
    }
}

#[test]
fn a_manual_cluster_grants_no_lock_before_an_operator_bootstraps_it() {
    let mut c = three(manual());
    c.lock(0, 1, SECOND * 60);
    c.run_for(SECOND * 20);
    assert_eq!(
        (grants(&c), c.world.gossip(0).unwrap().bootstrap_problem()),
        (0, Some(BootstrapProblem::Manual))
    );
    assert!(permit(&mut c, 2));
    c.lock(2, 2, SECOND * 10);
    c.run_for(SECOND * 3);
    assert_eq!((grants(&c), c.world.gossip(0).unwrap().bootstrap_problem()), (2, None));
    assert!(!permit(&mut c, 1), "a second request finds the group");
}

#[test]
fn a_manual_cluster_has_one_group_when_most_seeds_restart_during_a_partition() {
    let mut c = three(manual());
    permit(&mut c, 0);
    c.lock(0, 1, SECOND * 10);
    c.run_for(SECOND * 8);
    restart_two_apart(&mut c);
    assert_eq!(grants(&c), 1);
    c.world.network.heal();
    c.lock(1, 2, SECOND * 30);
    c.run_for(SECOND * 20);
    assert_eq!((grants(&c), merges_reported(&c), c.has_failed()), (2, 0, false));
}

#[test]
fn an_automatic_member_cannot_bootstrap_a_manual_cluster() {
    let mut c = Cluster::new(1, 3, manual(), false);
    c.world.configure(0, Config::lan());
    (0..3).for_each(|host| c.start(host));
    c.lock(0, 1, SECOND * 20);
    c.run_for(SECOND * 20);
    assert_eq!(grants(&c), 0);
}

#[test]
fn all_members_report_a_merge_of_two_groups_that_granted_locks_for_ten_minutes() {
    let mut c = with_one_unlisted(3, Config::lan());
    restart_two_apart(&mut c);
    assert_eq!((grants(&c), merges_reported(&c)), (2, 0));
    c.world.network.heal();
    c.run_for(SECOND * 30);
    assert_eq!(merges_reported(&c), 3);
    c.run_for(SECOND * 600);
    assert_eq!(merges_reported(&c), 0);
}

#[test]
fn a_first_lock_that_waits_for_seeds_is_reported() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.partition(&[0, 1, 1]);
    c.start(0);
    c.lock(0, 1, SECOND * 60);
    c.run_for(SECOND * 15);
    let problem = c.world.gossip(0).unwrap().bootstrap_problem();
    assert!(
        matches!(&problem, Some(BootstrapProblem::NoQuorum(text)) if text.contains("seeds")),
        "{problem:?}"
    );
}

#[test]
fn restarted_seeds_take_no_lock_before_they_have_the_state_of_the_running_members() {
    for seed in 0..10 {
        let mut c = Cluster::new(seed, 4, Config::lan(), false);
        c.seeds = Some(vec![0, 1, 2]);
        (0..4).for_each(|host| c.start(host));
        c.lock(3, 1, SECOND * 10);
        c.run_for(SECOND * 10);
        (0..3).for_each(|host| c.crash(host));
        c.world.command(3, |gossip, now| gossip.set(now, b"key", b"value"[..].into(), None));
        c.run_between(7_000, 9_000);
        (0..3).for_each(|host| c.start(host));
        let may_lock = |c: &Cluster, host| {
            c.world.gossip(host).is_some_and(|g| g.locks_term().is_some() && g.may_lock(c.world.clock(host)))
        };
        c.run_up_to(SECOND * 10, SECOND / 200, |c| (0..3).any(|host| may_lock(c, host)));
        let first = (0..3).find(|host| may_lock(&c, *host)).unwrap();
        assert!(c.world.gossip(first).unwrap().version_of(b"key").is_some(), "seed {seed}");
    }
}

/// Both new processes challenge the datagrams that the third member still sends to their predecessors. Neither
/// challenge is a response of a silent seed.
#[test]
fn half_of_the_seeds_bootstrap_no_group_when_two_of_them_restart_together() {
    for seed in 0..12 {
        let mut c = Cluster::new(seed, 6, Config::lan(), false);
        (0..3).for_each(|host| c.start(host));
        c.run_for(SECOND * 3);
        c.lock(0, 1, SECOND * 60);
        c.partition(&[1, 0, 0, 0, 0, 0]);
        c.run_for(SECOND);
        (1..3).for_each(|host| c.crash(host));
        (1..3).for_each(|host| c.start(host));
        c.run_between(1_000, 3_000);
        c.world.network.heal();
        c.run_for(SECOND * 15);
        for (host, gossip) in c.world.members() {
            assert_eq!(gossip.seed_census().missing().len(), 3, "seed {seed}, host {host}");
            assert_eq!(gossip.locks_term(), None, "seed {seed}, host {host}");
        }
    }
}
