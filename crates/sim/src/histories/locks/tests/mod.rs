mod anew;
mod bootstrap;
mod distance;
mod exits;
mod far_seeds;
mod placement;
mod rollouts;
mod rules;
mod unknown_voters;

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::cluster::between;
use super::deployment::{bear, kill, load};
use super::*;
use crate::sample;

#[test]
fn locks_stay_exclusive_in_random_histories() {
    assert_eq!(failures(Kind::Random, 0..24, None), []);
}

#[test]
fn with_manual_bootstrap_locks_stay_exclusive_and_resume_once_all_directories_are_back() {
    let options = RunOptions { is_manual: true, ..RunOptions::default() };
    assert_eq!(run_many(crate::sweep_sample(0..12, 0..300), 1, &options).failures, []);
}

#[test]
fn with_manual_bootstrap_a_repeated_command_would_split_the_locks_without_its_rule() {
    let options =
        RunOptions { is_manual: true, without: Some(LockRule::MustResume), ..RunOptions::default() };
    assert_eq!(run_many(0..300, 1, &options).failed, 1);
}

#[test]
fn the_histories_find_a_second_group_if_most_seeds_or_most_directories_suffice() {
    for rule in [LockRule::EverySeed, LockRule::EveryDirectory] {
        for kind in [Kind::Random, Kind::Maintenance] {
            assert_eq!(failures(kind, 0..300, Some(rule)).len(), 1, "{rule:?}");
        }
    }
}

#[test]
fn a_member_with_a_wrong_clock_gets_locks_but_does_not_regain_its_vote() {
    let votes_again = |offset_ms: i64| {
        let second = Duration::from_secs(1);
        let mut c = Cluster::new(1, 3, Config::lan(), false);
        c.hold_for = Some(|_| Duration::from_millis(10));
        (0..3).for_each(|host| c.start(host));
        load(&mut c, second * 10);
        let member = (c.coordinator().unwrap() + 1) % 3;
        c.set_clock(member, offset_ms);
        c.partition(&[0, 1, 2].map(|host| u32::from(host == member)));
        load(&mut c, second * 30);
        c.world.network.heal();
        let healed = c.world.now;
        load(&mut c, second * 60);
        assert_eq!(c.check.borrow().failure, None);
        assert!(c.check.borrow().granted.iter().any(|(at, host, _)| *host == member && *at > healed));
        let gossip = c.world.gossip(member).unwrap();
        gossip.locks_term().unwrap().voters.contains(&gossip.id())
    };
    assert_eq!([-120_000, -70_000, 11_000, 15_000].map(votes_again), [false, true, true, false]);
}

#[test]
fn a_job_keeps_its_lock_when_the_last_voter_leaves_if_it_has_storage_and_disks_are_fast() {
    const JOB: usize = 1;
    let keeps_lock = |(has_storage, sync_ms): (bool, u64)| {
        let second = Duration::from_secs(1);
        let mut c = Cluster::new(1, 2, Config::lan(), false);
        let mut job = Config::lan();
        job.locks.declines_to_vote = true;
        c.world.configure(JOB, job);
        c.seeds = Some(vec![0]);
        c.add_disks(Duration::from_millis(sync_ms));
        if !has_storage {
            c.world.hosts[JOB].disk = None;
        }
        (0..=JOB).for_each(|host| c.start(host));
        c.bootstrap();
        c.lock(JOB, 1, second * 10).unwrap();
        c.run_for(second * 10);
        c.leave(0);
        c.run_for(second * 10);
        assert_eq!(c.check.borrow().failure, None);
        c.check.borrow().held.values().flatten().any(|holding| holding.host == JOB)
    };
    assert_eq!([(true, 150), (false, 150), (true, 500)].map(keeps_lock), [true, false, false]);
}

/// A cancelled request runs the timers of the locks, without a new look at the seeds and directories.
#[test]
fn a_survivor_that_cancels_requests_bootstraps_no_group_until_the_servers_are_back() {
    const JOB: usize = 3;
    let second = Duration::from_secs(1);
    for has_disks in [false, true] {
        let mut c = Cluster::new(1, 4, Config::lan(), false);
        let mut job = Config::lan();
        job.locks.declines_to_vote = true;
        c.world.configure(JOB, job);
        c.seeds = Some(vec![0, 1, 2]);
        if has_disks {
            c.add_disks(second / 1_000);
        }
        (0..=JOB).for_each(|host| c.start(host));
        c.bootstrap();
        c.run_for(second * 10);
        let group = |c: &Cluster| c.world.gossip(JOB).unwrap().locks_term().unwrap().group;
        let before = group(&c);
        (0..JOB).for_each(|host| c.crash(host));
        let waiting = c.lock(JOB, 1, second * 60).unwrap();
        let cancelled = Vec::from_iter((2..1_000).map(|key| c.lock(JOB, key, second * 60).unwrap()));
        for request in cancelled {
            c.run_for(second / 250);
            c.release(JOB, request);
        }
        assert_eq!(group(&c), before, "with disks: {has_disks}");
        (0..JOB).for_each(|host| c.start(host));
        c.run_for(second * 20);
        let check = c.check.borrow();
        assert_eq!(check.failure, None);
        assert!(check.granted.iter().any(|(_, host, request)| (*host, *request) == (JOB, waiting)));
    }
}

/// Two members outlive all voters. More processes exit than their table of exits has room for.
#[test]
fn survivors_remember_the_exits_of_the_previous_voters_in_a_new_group() {
    assert_eq!(failures(Kind::Random, 1_799_123_794..1_799_123_795, None), []);
}

/// The voters return at new addresses, so only their directories show that they have exited (`L33`).
#[test]
fn a_resumed_group_grants_locks_although_a_member_reports_the_previous_term() {
    const BYSTANDER: usize = 3;
    let second = Duration::from_secs(1);
    let mut config = Config::lan();
    config.locks.is_bootstrap_manual = true;
    let mut c = Cluster::new(1, BYSTANDER + 1, config.clone(), false);
    config.locks.declines_to_vote = true;
    c.world.configure(BYSTANDER, config);
    c.add_disks(Duration::from_millis(5));
    (0..=BYSTANDER).for_each(|host| c.start(host));
    c.bootstrap();
    c.run_for(second * 10);
    c.world.network.partition(|host| u32::from(host == BYSTANDER));
    for host in 0..BYSTANDER {
        c.crash(host);
        c.world.move_address(host);
    }
    (0..BYSTANDER).for_each(|host| c.start(host));
    let has_resumed = |c: &Cluster| c.check.borrow().terms().filter(|term| term.number == 1).count() == 2;
    c.run_up_to(second * 30, second / 100, has_resumed);
    assert!(has_resumed(&c));
    c.world.network.heal();
    c.join(BYSTANDER, 0);
    c.lock(0, 1, second * 60).unwrap();
    c.run_for(second * 60);
    assert_eq!((c.check.borrow().granted.len(), c.has_failed()), (2, false), "{}", c.states());
}

fn failures(kind: Kind, seeds: Range<u64>, without: Option<LockRule>) -> Vec<(u64, String)> {
    run_many(seeds, 1, &RunOptions { without, kind, ..RunOptions::default() }).failures
}

#[test]
fn faults_just_as_a_group_is_founded_give_no_key_two_holders() {
    assert_eq!(failures(Kind::Foundings, 100..140, None), []);
}

#[test]
fn faults_just_as_a_term_is_decided_give_no_key_two_holders() {
    assert_eq!(failures(Kind::Terms, 0..24, None), []);
}

#[test]
fn holders_read_the_released_writes_of_earlier_holders() {
    assert_eq!(failures(Kind::Reads, crate::sweep_sample(0..5, 0..300), None), []);
}

#[test]
fn locks_stay_available_through_ordinary_deployments() {
    assert_eq!(failures(Kind::Deployments, 0..8, None), []);
}

/// Kills one or two processes of a small cluster again and again, often while the voters change. The network
/// loses and delays messages, so members learn late of an end and of new voters. Returns the failure if locks
/// ever stop.
fn kill_often(seed: u64) -> Option<String> {
    let mut rng = Rng::from_number(seed);
    let members = 3 + (seed % 3) as usize;
    let mut c = Cluster::new(rng.u64(), 2 * members, Config::lan(), false);
    let network = &mut c.world.network;
    network.delay = Duration::from_millis([1, 10, 40][(seed / 3 % 3) as usize]);
    network.loss = crate::Loss::Independent(0.05);
    (network.reorder, network.reorder_by) = (0.05, Duration::from_millis(300));
    c.hold_for = Some(|rng| between(rng, 1, 20));
    c.seeds = Some((0..members).collect());
    (0..members).for_each(|host| c.start(host));
    for _ in 0..40 {
        let living = c.living();
        let (first, count) = (rng.below(living.len()), 1 + rng.below(2));
        let killed: Vec<usize> = living.iter().cycle().skip(first).take(count).copied().collect();
        let pause = between(&mut rng, 0, 1_500);
        bear(&mut c, "killed often", Duration::from_secs(30), |c| kill(c, &killed, pause));
        load(&mut c, between(&mut rng, 0, 2_000));
        if c.has_failed() {
            break;
        }
    }
    c.check.borrow_mut().failure.take()
}

#[test]
fn locks_never_stop_when_processes_are_killed_together() {
    let failures: Vec<_> = (0..sample(9, 16)).filter_map(|seed| Some((seed, kill_often(seed)?))).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

/// A cluster that has locked for some seconds. So many of its hosts run members.
fn busy(seed: u64, hosts: usize, members: usize) -> Cluster {
    let mut c = Cluster::new(seed, hosts, Config::lan(), false);
    c.hold_for = Some(|rng| between(rng, 1, 20));
    c.seeds = Some((0..members).collect());
    (0..members).for_each(|host| c.start(host));
    load(&mut c, Duration::from_secs(8));
    c
}

#[test]
fn voters_notice_the_end_of_the_keeper_even_if_all_others_end_that_had_lines_to_it() {
    for seed in 0..sample(4, 12) {
        let mut c = busy(seed, 20, 20);
        let (ids, coordinator) = (c.ids(), c.coordinator().unwrap());
        let lines = |c: &mut Cluster, host| -> Vec<usize> {
            let partners = c.world.command(host, |gossip, _| gossip.connection_partners()).unwrap();
            partners.iter().map(|id| ids[id]).collect()
        };
        let voters = c.world.gossip(coordinator).unwrap().locks_term().unwrap().voters.clone();
        let others: Vec<usize> =
            voters.iter().map(|id| ids[id]).filter(|host| *host != coordinator).collect();
        // Two of the five voters live on.
        let ends = |c: &mut Cluster, host| {
            let has_connection =
                lines(c, coordinator).contains(&host) || lines(c, host).contains(&coordinator);
            host == coordinator || (has_connection || others.contains(&host)) && !others[..2].contains(&host)
        };
        let ends: Vec<usize> = (0..20).filter(|host| ends(&mut c, *host)).collect();
        bear(&mut c, "killed", Duration::from_secs(9), |c| ends.iter().for_each(|host| c.crash(*host)));
        assert_eq!(c.check.borrow().failure, None, "seed {seed}");
    }
}

#[test]
fn a_voter_that_goes_on_alone_takes_a_number_that_no_forgotten_term_has() {
    let mut c = busy(1, 7, 7);
    let (ids, coordinator) = (c.ids(), c.coordinator().unwrap());
    let term = |c: &Cluster, host| c.world.gossip(host).unwrap().locks_term().unwrap().clone();
    let mut voters: Vec<usize> = term(&c, coordinator).voters.iter().map(|id| ids[id]).collect();
    voters.retain(|host| *host != coordinator);
    let last = voters.pop().unwrap();
    // The coordinator goes on without three voters, and ends before the last one hears of it.
    c.world.network.partition(|host| u32::from(host == last));
    voters.iter().for_each(|host| c.crash(*host));
    c.run_for(Duration::from_secs(1));
    let forgotten = term(&c, coordinator).number;
    assert!(forgotten > 1_000);
    (0..7).filter(|host| *host != last && !voters.contains(host)).for_each(|host| c.crash(host));
    c.world.network.heal();
    bear(&mut c, "alone", Duration::from_secs(9), |_| ());
    assert_eq!(c.check.borrow().failure, None);
    assert!(term(&c, last).number > forgotten);
}

#[test]
fn a_keeper_that_comes_back_soon_knows_who_holds_locks() {
    // It is cut off just as it lets the voters decide on others, and one of them has to finish that.
    for micros in (0..40_u64).map(|n| 105_000 + 25 * n) {
        let mut c = busy(1, 6, 5);
        let coordinator = c.coordinator().unwrap();
        let gap = bear(&mut c, "cut off", Duration::from_secs(9), |c| {
            c.crash((coordinator + 1) % 5);
            load(c, Duration::from_micros(micros));
            c.world.network.partition(|host| u32::from(host == coordinator));
            load(c, Duration::from_secs(4));
            c.world.network.heal();
        });
        assert!(gap < Duration::from_secs(5), "cut off after {micros} us: {gap:?}");
    }
}

#[test]
fn a_keeper_that_knows_the_holders_again_tells_the_voters_at_once() {
    for seed in 0..24 {
        let mut c = busy(seed, 4, 4);
        // Half of the voters and the coordinator are lost, so the next one does not know who may hold locks.
        let coordinator = c.coordinator().unwrap();
        kill(&mut c, &[coordinator, (coordinator + 1) % 4], Duration::from_millis(60 * seed));
        // The first locks go to the new coordinator itself, for which the voters need no list.
        c.run_for(Duration::from_secs(1));
        let next = c.coordinator().unwrap();
        let granted = c.check.borrow().granted.len();
        while c.check.borrow().granted.len() == granted {
            c.lock(next, 1, Duration::from_secs(5));
            c.run_for(Duration::from_millis(5));
        }
        let gap = bear(&mut c, "killed again", Duration::from_secs(1), |c| c.crash(next));
        assert!(gap < Duration::from_secs(1), "seed {seed}: {gap:?}");
    }
}

#[test]
fn the_first_lock_waits_for_a_remote_seed_that_refuses_or_is_silent_and_then_for_a_lease() {
    for is_silent in [false, true] {
        let mut c = Cluster::new(1, 3, Config::lan(), false);
        c.world.network.partition(|host| u32::from(host == 2 && is_silent));
        (0..2).for_each(|host| c.start(host));
        c.lock(0, 1, Duration::from_secs(60));
        c.run_for(Duration::from_secs(30));
        assert_eq!(c.coordinator(), None, "a refusal may come from a firewall");
        c.world.network.heal();
        c.start(2);
        let began = c.world.now;
        c.run_for(Duration::from_secs(10));
        let took = c.check.borrow().granted.first().unwrap().0.since(began);
        assert!(took > Duration::from_secs(5), "a holder may have outlived the seeds: {took:?}");
    }
}

#[test]
fn a_newcomer_knows_of_the_group_as_soon_as_somebody_lets_it_in() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.seeds = Some(vec![0, 1]);
    c.start(0);
    c.start(1);
    c.lock(0, 1, Duration::from_secs(30));
    c.run_for(Duration::from_secs(5));
    c.start(2);
    let has_met = |c: &Cluster| c.world.gossip(2).is_some_and(|gossip| gossip.live_count() > 1);
    while !has_met(&c) {
        c.run_for(Duration::from_micros(100));
    }
    // It may be cut off from now on.
    c.run_for(Duration::from_millis(2));
    assert!(c.world.gossip(2).unwrap().locks_term().is_some());
}

/// Members that start together may first join in two clusters. Whoever founds a group of locks then has to
/// find the others, because one of them may hold a lock.
#[test]
fn a_founder_looks_for_those_who_run_at_its_seeds() {
    for seed in 0..8 {
        let mut c = Cluster::new(seed, 5, Config::lan(), false);
        c.world.network.partition(|host| u32::from(host > 2));
        (0..5).for_each(|host| c.start(host));
        c.run_for(Duration::from_millis(500));
        c.world.network.heal();
        c.lock(0, 1, Duration::from_secs(30));
        c.run_for(Duration::from_secs(2));
        assert_eq!(c.coordinator(), Some(0), "seed {seed}");
    }
}

/// All members have the same single seed. Its process ends, leaves or is killed, and starts again later, so
/// nobody tells it of the others.
#[test]
fn an_only_seed_that_restarts_founds_no_group_beside_that_of_the_others() {
    for seed in 0..32 {
        let mut config = Config::lan();
        config.locks.blocked_max = u64::MAX;
        let mut c = Cluster::new(seed, 2 + (seed % 4) as usize, config, false);
        c.seeds = Some(vec![0]);
        for host in 0..c.hosts() {
            c.start(host);
            c.run_for(Duration::from_secs(1));
        }
        c.lock(1, 1, Duration::from_secs(10));
        c.run_for(Duration::from_secs(6));
        if seed % 3 == 0 {
            c.leave(0)
        } else {
            c.crash(0)
        }
        let pause = between(&mut c.rng, 0, 50_000);
        c.run_for(if seed % 8 < 4 { pause / 50 } else { pause });
        c.start(0);
        c.lock(0, 1, Duration::from_secs(30));
        c.run_for(Duration::from_secs(15));
        let check = c.check.borrow();
        assert_eq!((check.granted.len(), &check.failure), (1, &None), "seed {seed}");
        assert!(!check.apart, "seed {seed}");
    }
}

/// The holder is behind a proxy that ends, while the holder lives on. `is_said`: its record says that it is
/// behind a proxy.
fn end_proxy_of_holder(is_said: bool) -> Option<String> {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.world.proxied = is_said.then_some(2);
    for host in 0..3 {
        c.start(host);
        c.run_for(Duration::from_secs(2));
    }
    c.lock(2, 1, Duration::from_secs(5));
    c.run_for(Duration::from_secs(5));
    c.lock(0, 1, Duration::from_secs(30));
    c.world.end_proxy(2);
    c.run_for(Duration::from_secs(10));
    assert_eq!(c.check.borrow().granted.len(), 2);
    c.check.borrow_mut().failure.take()
}

#[test]
fn a_proxy_that_ends_gives_nobody_the_lock_of_a_member_behind_it() {
    assert_eq!(end_proxy_of_holder(true), None);
    assert!(end_proxy_of_holder(false).is_some(), "the mark of its record makes the difference");
}

/// Most machines are lost while nobody can see that, all but the first `left`. Some seconds later the user
/// gives up so many of them. Returns whether a lock is granted then.
fn locks_without(members: usize, left: usize, given_up: usize) -> bool {
    let mut c = Cluster::new(1, members, Config::lan(), false);
    for host in 0..members {
        c.start(host);
        c.run_for(Duration::from_secs(2));
    }
    c.lock(0, 1, Duration::from_secs(5));
    c.run_for(Duration::from_secs(10));
    assert_eq!(c.check.borrow().granted.len(), 1);
    c.world.network.partition(|host| u32::from(host < left));
    (left..members).for_each(|host| c.crash(host));
    c.run_for(Duration::from_secs(15));
    for host in left..left + given_up {
        assert!(c.world.give_up(0, host));
    }
    c.run_for(Duration::from_secs(10));
    let problem = c.world.gossip(0).and_then(|gossip| gossip.locks_problem());
    c.lock(0, 2, Duration::from_secs(20));
    c.run_for(Duration::from_secs(20));
    assert_eq!(c.check.borrow_mut().failure.take(), None);
    let is_granted = c.check.borrow().granted.len() == 2;
    assert_eq!(problem.is_none(), is_granted, "health reports know before anybody asks: {problem:?}");
    is_granted
}

#[test]
fn members_that_the_user_gives_up_stop_no_locks() {
    assert!(!locks_without(5, 2, 0), "nobody can know whether the others still run");
    assert!(!locks_without(5, 2, 2), "the last one may still run");
    assert!(locks_without(5, 2, 3));
    assert!(locks_without(3, 1, 2), "also for a member that is alone");
}

#[test]
fn newcomers_vote_at_once_where_few_voters_are_left() {
    let mut c = Cluster::new(1, 5, Config::lan(), false);
    c.seeds = Some(vec![0, 1, 2]);
    (0..3).for_each(|host| c.start(host));
    c.run_for(Duration::from_secs(6));
    c.lock(0, 1, Duration::from_secs(5));
    c.run_for(Duration::from_secs(4));
    (3..5).for_each(|host| c.start(host));
    c.run_for(Duration::from_secs(1));
    let coordinator = c.coordinator().unwrap();
    (0..3).filter(|host| *host != coordinator).for_each(|host| c.crash(host));
    c.run_for(Duration::from_millis(500));
    c.crash(coordinator);
    let began = c.world.now;
    c.lock(3, 1, Duration::from_secs(20));
    c.run_for(Duration::from_secs(20));
    let check = c.check.borrow();
    let again = check.granted.get(1).map(|(at, ..)| at.since(began));
    assert!(again.is_some_and(|time| time < Duration::from_secs(1)), "{again:?}");
}

#[test]
fn two_members_that_leave_together_hand_over_to_a_newcomer() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.seeds = Some(vec![0, 1]);
    (0..2).for_each(|host| c.start(host));
    c.run_for(Duration::from_secs(6));
    c.lock(0, 1, Duration::from_secs(5));
    c.run_for(Duration::from_millis(100));
    c.start(2);
    c.run_for(Duration::from_millis(300));
    let coordinator = c.coordinator().unwrap();
    c.leave(coordinator);
    c.run_for(Duration::from_millis(50));
    c.leave(1 - coordinator);
    let began = c.world.now;
    c.lock(2, 1, Duration::from_secs(20));
    c.run_for(Duration::from_secs(20));
    let check = c.check.borrow();
    let again = check.granted.get(1).map(|(at, ..)| at.since(began));
    assert!(again.is_some_and(|time| time < Duration::from_secs(1)), "{again:?}");
}

#[test]
fn the_last_member_still_gets_locks_when_all_others_are_killed() {
    for members in [3, 5, 8] {
        let mut c = Cluster::new(1, members, Config::lan(), false);
        for host in 0..members {
            c.start(host);
            c.run_for(Duration::from_secs(2));
        }
        c.lock(0, 1, Duration::from_secs(5));
        c.run_for(Duration::from_secs(5));
        let last = members - 1;
        (0..last).for_each(|host| c.crash(host));
        if !c.world.gossip(last).unwrap().voters().iter().any(|voter| c.ids().contains_key(&voter.id)) {
            // A member that was no voter starts a new group, which needs every seed.
            c.list_seeds(vec![last]);
            c.world.refresh_seeds(last);
        }
        let began = c.world.now;
        c.lock(last, 1, Duration::from_secs(20));
        c.run_for(Duration::from_secs(20));
        let check = c.check.borrow();
        let again = check.granted.get(1).map(|(at, ..)| at.since(began));
        assert!(again.is_some_and(|time| time < Duration::from_secs(9)), "{members} members: {again:?}");
    }
}

/// Three of five machines are lost while nobody can see that, and start again a minute later. Returns how
/// long it then takes until a lock is granted.
fn locks_again_after_reboot(disks: bool) -> Option<Duration> {
    let mut c = Cluster::new(1, 5, Config::lan(), false);
    if disks {
        c.add_disks(Duration::from_millis(5));
    }
    for host in 0..5 {
        c.start(host);
        c.run_for(Duration::from_secs(2));
    }
    c.lock(0, 1, Duration::from_secs(5));
    c.run_for(Duration::from_secs(10));
    c.world.network.partition(|host| u32::from(host < 2));
    (2..5).for_each(|host| c.crash(host));
    c.run_for(Duration::from_secs(60));
    c.world.network.heal();
    (2..5).for_each(|host| c.start(host));
    let began = c.world.now;
    c.lock(0, 2, Duration::from_secs(20));
    c.run_for(Duration::from_secs(20));
    let mut check = c.check.borrow_mut();
    assert_eq!(check.failure.take(), None);
    check.granted.get(1).map(|(at, ..)| at.since(began))
}

#[test]
fn a_copy_of_the_folder_of_a_keeper_does_not_say_that_it_has_ended() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    c.add_disks(Duration::from_millis(5));
    c.seeds = Some(vec![0, 1]);
    (0..2).for_each(|host| c.start(host));
    c.run_for(Duration::from_secs(2));
    c.lock(0, 1, Duration::from_secs(10));
    c.run_for(Duration::from_secs(8));
    assert_eq!((c.coordinator(), c.check.borrow().granted.len()), (Some(0), 1));
    c.world.copy_disk(0, 2);
    c.partition(&[1, 0, 0]);
    c.start(2);
    c.lock(1, 1, Duration::from_secs(30));
    c.run_for(Duration::from_secs(30));
    let check = c.check.borrow();
    assert_eq!((check.granted.len(), &check.failure), (1, &None));
}

#[test]
fn locks_resume_when_voters_restart_with_their_disks() {
    assert_eq!(locks_again_after_reboot(false), None, "there may be newer voters");
    let again = locks_again_after_reboot(true);
    assert!(again.is_some_and(|time| time < Duration::from_secs(9)), "{again:?}");
}

/// Two of five voters are cut off, one of them the coordinator, and nobody there needs a lock. The others
/// replace them and end, and start again on the side of the two, which must not believe that these were the
/// last voters.
#[test]
fn a_quiet_keeper_that_was_replaced_revives_nothing() {
    for disks in [false, true] {
        let mut config = Config::lan();
        config.locks.blocked_max = u64::MAX;
        let mut c = Cluster::new(1, 7, config, false);
        c.seeds = Some((0..5).collect());
        if disks {
            c.add_disks(Duration::from_millis(5));
        }
        for host in 0..5 {
            c.start(host);
            c.run_for(Duration::from_secs(2));
        }
        let first = c.lock(0, 1, Duration::from_secs(10));
        c.run_for(Duration::from_secs(10));
        c.release(0, first.unwrap());
        c.run_for(Duration::from_secs(10));
        let coordinator = c.coordinator().unwrap();
        let quiet = [coordinator, (coordinator + 1) % 5];
        let others: Vec<usize> = (0..5).filter(|host| !quiet.contains(host)).collect();
        c.world.network.partition(|host| u32::from(quiet.contains(&host)));
        (5..7).for_each(|host| c.start(host));
        c.run_for(Duration::from_secs(10));
        c.lock(5, 1, Duration::from_secs(30));
        c.run_for(Duration::from_secs(40));
        assert_eq!(c.check.borrow().granted.len(), 2, "the others go on");
        others.iter().for_each(|host| c.crash(*host));
        c.world.network.heal();
        c.world.network.partition(|host| u32::from(host < 5));
        others.iter().for_each(|host| c.start(*host));
        c.lock(coordinator, 1, Duration::from_secs(20));
        c.run_for(Duration::from_secs(20));
        assert_eq!(c.check.borrow().granted.len(), 2, "disks: {disks}");
    }
}

#[test]
fn histories_without_a_fault_notice_what_went_wrong_there() {
    for rule in [LockRule::AckOnlyListed, LockRule::KeepOwn, LockRule::NewTokens] {
        assert_ne!(failures(Kind::Random, 0..240, Some(rule)), [], "{rule:?}");
    }
}

/// A member takes one lock after the other, and meanwhile waits for another one, of which the coordinator has
/// forgotten its request. Returns whether it gets that one.
#[test]
fn a_member_that_is_busy_with_one_key_gets_another_one() {
    let mut c = Cluster::new(1, 3, Config::lan(), false);
    for host in 0..3 {
        c.start(host);
        c.run_for(Duration::from_secs(1));
    }
    let first = c.lock(0, 1, Duration::from_secs(10)).unwrap();
    c.run_for(Duration::from_secs(6));
    let wanted = c.lock(1, 1, Duration::from_secs(60)).unwrap();
    c.run_for(Duration::from_millis(100));
    // It is called when its turn comes, and does not answer.
    c.pause(1);
    c.run_for(Duration::from_millis(600));
    c.release(0, first);
    c.run_for(Duration::from_millis(600));
    c.resume(1);
    let resumed = c.world.now;
    for key in 100..2_000 {
        let busy = c.lock(1, key, Duration::from_secs(5)).unwrap();
        c.run_for(Duration::from_millis(5));
        c.release(1, busy);
    }
    let check = c.check.borrow();
    let got = check.granted.iter().find(|(_, host, request)| (*host, *request) == (1, wanted));
    let late = got.map(|(at, ..)| at.since(resumed));
    assert!(late.is_some_and(|time| time < Duration::from_secs(1)), "{late:?}");
}

#[test]
fn nobody_loses_a_lock_when_the_member_leaves_that_grants_them() {
    for seed in 0..8 {
        let mut c = Cluster::new(seed, 3, Config::lan(), false);
        (0..3).for_each(|host| c.start(host));
        c.run_for(Duration::from_secs(6));
        let mut held = Vec::new();
        for host in 0..3 {
            held.push(c.lock(host, 1 + host as u128, Duration::from_secs(5)).unwrap());
        }
        c.run_for(Duration::from_secs(1 + seed % 4));
        let coordinator = c.coordinator().unwrap();
        c.release(coordinator, held[coordinator]);
        c.leave(coordinator);
        c.run_for(Duration::from_secs(10));
        assert_eq!(c.lost, [], "seed {seed}");
        assert_eq!(c.check.borrow_mut().failure.take(), None, "seed {seed}");
    }
}

/// The event loop of the coordinator says again and again that it turns, more often than the coordinator does
/// anything by itself. That must put off nothing.
#[test]
fn a_keeper_renews_its_lease_however_often_its_event_loop_reports() {
    let mut config = Config::lan();
    config.locks.blocked_max = 100_000;
    let mut c = Cluster::new(1, 3, config, false);
    (0..3).for_each(|host| c.start(host));
    c.run_for(Duration::from_secs(1));
    c.lock(0, 1, Duration::from_secs(5)).unwrap();
    c.run_for(Duration::from_secs(60));
    let keepers: std::collections::BTreeSet<_> =
        c.check.borrow().terms().map(|term| term.coordinator).collect();
    assert_eq!(keepers.len(), 1, "nobody had to be elected");
    assert_eq!(c.lost, []);
}
