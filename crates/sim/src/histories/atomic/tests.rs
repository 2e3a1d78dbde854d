use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::gossip::UpdateRule;

use super::check::Register;
use super::users::{KEYS, Kind, Step, Users};
use super::{RunOptions, run_many};
use crate::histories::Rule;

pub(super) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A cluster whose voters are chosen, and in which one call has resolved.
pub(super) fn settled(hosts: usize, members: usize, config: Config, without: Option<UpdateRule>) -> Users {
    let mut users = Users::new(1, hosts, members, config);
    users.without = without;
    users.run_for(secs(5));
    users.call(0, 0, Kind::Change);
    users.run_for(secs(15));
    assert_eq!(users.figures.of("resolved"), 1);
    users
}

/// Invokes a call and runs until it is about to write.
pub(super) fn about_to_write(users: &mut Users, host: usize) -> u64 {
    users.call(host, 0, Kind::Change);
    users.run_to(users.world.now + secs(30), Some(Step::Write)).unwrap()
}

#[test]
fn updates_are_linearizable_under_random_faults() {
    let summary = run_many(0..20, 1, RunOptions::default());
    assert_eq!(summary.failures, [], "{summary}");
    let seen =
        ["resolved", "rejected", "in doubt", "kills", "leaves", "pauses", "replacements of all members"];
    assert!(seen.iter().all(|name| summary.figures.of(name) > 0), "{summary}");
}

#[test]
fn with_manual_bootstrap_updates_are_linearizable_and_resume() {
    let summary = run_many(
        crate::sweep_sample(0..8, 0..300),
        1,
        RunOptions { is_manual: true, ..RunOptions::default() },
    );
    assert_eq!(summary.failures, [], "{summary}");
    assert!(
        ["resolved", "restarts of most members"].iter().all(|name| summary.figures.of(name) > 0),
        "{summary}"
    );
}

#[test]
fn the_checker_refuses_stale_reads_forks_and_falling_tokens() {
    let mut register = Register::new();
    let (first, rival) = (register.change(0, Some(5)), register.change(0, None));
    assert_eq!(register.resolve(0, 0, first), Ok(()));
    assert_eq!(register.resolve(0, 0, 0), Ok(()), "a concurrent read may come first");
    assert!(register.resolve(first, 0, 0).unwrap_err().starts_with("stale read"));
    assert!(register.resolve(0, 0, rival).unwrap_err().starts_with("lost update"));
    let late = register.change(first, Some(4));
    assert!(register.resolve(first, first, late).unwrap_err().starts_with("fence"));
}

#[test]
fn a_member_that_joins_during_a_round_reads_its_write() {
    let outcome = |without| {
        let mut users = settled(4, 3, Config::lan(), without);
        let coordinator = users.coordinator().unwrap();
        let (writer, seed) = ((coordinator + 1) % 3, (coordinator + 2) % 3);
        let call = about_to_write(&mut users, writer);
        // The writer hears nothing of the join until its round is over, and never reaches the newcomer.
        users.world.pause(writer);
        users.world.network.partition(|host| u32::from(host == writer));
        users.world.start(3, &[seed]);
        users.run_for(Duration::from_millis(400));
        users.world.network.heal();
        users.world.network.cut(3, writer);
        users.world.resume(writer);
        users.take_step(call);
        users.call(3, 0, Kind::Change);
        users.run_to(users.world.now + secs(1), Some(Step::Resolve)).unwrap();
        assert_eq!(users.world.gossip(writer).unwrap().live_count(), 3);
        let version = |host: usize| users.world.gossip(host).unwrap().version_of(KEYS[0]);
        assert!(version(3) < version(writer));
        users.world.network.heal();
        users.run_for(secs(30));
        (users.figures.of("resolved"), users.failure)
    };
    assert_eq!(outcome(None), (3, None));
    assert!(outcome(Some(UpdateRule::Read)).1.is_some_and(|why| UpdateRule::Read.prevents(&why)));
}

#[test]
fn a_keeper_that_is_partitioned_in_its_own_round_confirms_nothing() {
    for patience_ms in [100, 500, 1_000, 2_000, 4_000] {
        let mut config = Config::lan();
        config.detector.patience = Duration::from_millis(patience_ms);
        let mut users = settled(5, 5, config, None);
        let coordinator = users.coordinator().unwrap();
        about_to_write(&mut users, coordinator);
        // With a companion, the coordinator does not count as isolated and declares the others dead.
        users.world.network.partition(|host| u32::from(host == coordinator || host == (coordinator + 1) % 5));
        users.call((coordinator + 2) % 5, 0, Kind::Change);
        users.run_for(secs(40));
        users.world.network.heal();
        users.run_for(secs(40));
        users.call(coordinator, 0, Kind::Read);
        users.run_for(secs(30));
        let outcome = (users.figures.of("resolved"), users.figures.of("in doubt"), users.failure);
        assert_eq!(outcome, (3, 1, None), "{patience_ms}");
    }
}

#[test]
fn a_partitioned_writer_whose_clock_is_8_s_ahead_undoes_nothing() {
    let outcome = |without| {
        let mut users = settled(3, 3, Config::local(), without);
        let coordinator = users.coordinator().unwrap();
        let writer = (coordinator + 1) % 3;
        users.world.hosts[writer].clock_offset_ms = 8_000;
        let call = about_to_write(&mut users, writer);
        users.delay(call, secs(1));
        users.world.network.partition(|host| u32::from(host == writer));
        (0..5).for_each(|_| _ = users.call(coordinator, 0, Kind::Change));
        users.run_for(secs(7));
        assert_eq!(users.figures.of("resolved"), 6);
        users.world.network.heal();
        users.run_for(secs(40));
        users.call(coordinator, 0, Kind::Read);
        users.run_for(secs(30));
        (users.figures.of("resolved"), users.failure)
    };
    assert_eq!(outcome(None), (7, None));
    assert!(outcome(Some(UpdateRule::Reserve)).1.is_some_and(|why| UpdateRule::Reserve.prevents(&why)));
}

#[test]
fn a_member_that_has_missed_updates_votes_only_after_it_has_them() {
    let failure = |without, healed_ms| {
        // The wait after an absence would hide a stale voter.
        let mut config = Config::lan();
        config.locks.without = Some(LockRule::SavedVoters);
        let mut users = settled(3, 3, config, without);
        let coordinator = users.coordinator().unwrap();
        let others = [1, 2].map(|offset| (coordinator + offset) % 3);
        // The coordinator replaces one voter after the other, and then confirms an update alone.
        users.world.network.partition(|host| u32::from(host == others[0]));
        users.call(coordinator, 0, Kind::Change);
        users.run_for(secs(30));
        users.world.network.partition(|host| u32::from(host != coordinator));
        users.call(coordinator, 1, Kind::Change);
        users.run_for(secs(30));
        assert_eq!(users.figures.of("resolved"), 3);
        // The partition heals briefly. Without memory, the others cannot catch up meanwhile.
        others.into_iter().for_each(|host| users.exhaust_memory(host, true));
        users.world.network.heal();
        let until = users.world.now + secs(60);
        while users.world.gossip(coordinator).unwrap().live_count() < 3 && users.world.now < until {
            users.run_for(Duration::from_millis(10));
        }
        users.run_for(Duration::from_millis(healed_ms));
        users.world.network.partition(|host| u32::from(host != coordinator));
        others.into_iter().for_each(|host| users.exhaust_memory(host, false));
        users.run_for(secs(40));
        users.call(others[0], 1, Kind::Read);
        users.run_for(secs(30));
        users.failure
    };
    let failures = |without| [100, 500, 1_500, 3_000].map(|healed_ms| failure(without, healed_ms));
    let (with_rule, without_rule) = (failures(None), failures(Some(UpdateRule::CaughtUp)));
    let is_noticed = without_rule.iter().flatten().any(|why| why.contains("stale read"));
    assert!(is_noticed && with_rule.iter().all(Option::is_none), "{with_rule:?}, {without_rule:?}");
}

#[test]
fn consecutive_updates_take_at_most_twice_as_long_as_a_single_one() {
    for members in [3, 10, 30] {
        let mut users = settled(members, members, Config::lan(), None);
        let host = (users.coordinator().unwrap() + 1) % members;
        let mut mean = |calls: u32, gap: Duration| {
            let mut spent = Duration::ZERO;
            for _ in 0..calls {
                users.run_for(gap);
                let began = users.world.now;
                users.call(host, 0, Kind::Change);
                let call = users.run_to(began + secs(30), Some(Step::Resolve)).unwrap();
                users.take_step(call);
                spent += users.world.now - began;
            }
            spent / calls
        };
        let (single, consecutive) = (mean(10, Duration::from_millis(300)), mean(300, Duration::ZERO));
        assert!(consecutive <= single * 2, "{members} members: {consecutive:?} against {single:?}");
    }
}

#[test]
fn updates_at_a_distance_take_three_round_trips_and_survive_loss() {
    const ROUND_TRIP: Duration = Duration::from_millis(400);
    for config in [Config::lan(), Config::wan()] {
        let mut users = Users::new(1, 6, 6, config);
        users.world.network.set_regions(&[ROUND_TRIP / 4; 3], |host| host % 3);
        users.run_for(secs(15));
        users.call(0, 0, Kind::Change);
        users.run_for(secs(20));
        let host = (users.coordinator().unwrap() + 1) % 6;
        users.call(host, 0, Kind::Change);
        users.run_for(secs(4));
        users.call(host, 0, Kind::Change);
        users.run_for(ROUND_TRIP * 7 / 2);
        assert_eq!(users.figures.of("resolved"), 3, "one each for the lock, the read and the write");

        users.world.network.loss = crate::Loss::Independent(0.01);
        for _ in 0..10 {
            (0..6).for_each(|host| _ = users.call(host, 0, Kind::Change));
            users.run_for(secs(30));
        }
        assert_eq!((users.figures.of("resolved"), users.failure), (63, None));
    }
}
