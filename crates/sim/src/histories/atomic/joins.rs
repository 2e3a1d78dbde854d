//! Tests of members that have not finished joining: they copy a large state slowly, while faults strike the
//! members that have it.

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::config::RepairRule;
use hearsay_proto::{Config, Gossip};

use super::users::{KEYS, Kind, Users};

const SECOND: Duration = Duration::from_secs(1);
/// A copy of the state takes about 10 s at [`UPLINK`] bytes a second.
const DOCUMENTS: usize = 400;
const DOCUMENT_BYTES: usize = 10_000;
const UPLINK: f64 = 400_000.0;

/// The first `members` hosts have a large state and slow uplinks. If `is_used`, each key has a confirmed
/// update.
fn with_large_state(seed: u64, members: usize, config: Config, is_used: bool) -> Users {
    let mut users = Users::new(seed, members + 4, members, config);
    users.run_for(SECOND * 3);
    (0..DOCUMENTS).for_each(|n| users.world.write(0, &format!("document/{n}"), vec![7; DOCUMENT_BYTES]));
    users.run_for(SECOND * 10);
    if is_used {
        assert_eq!(update_all(&mut users, 0, 10), KEYS.len());
    }
    (0..members).for_each(|host| users.world.network.limit_uplink(host, UPLINK));
    users
}

/// Updates each key on this host, and returns how many calls resolve within these seconds.
fn update_all(users: &mut Users, host: usize, seconds: u32) -> usize {
    let before = users.figures.of("resolved");
    (0..KEYS.len()).for_each(|key| _ = users.call(host, key, Kind::Change));
    users.run_for(SECOND * seconds);
    users.figures.of("resolved") - before
}

fn member(users: &Users, host: usize) -> &Gossip {
    users.world.gossip(host).unwrap()
}

fn synced(users: &Users) -> Vec<usize> {
    users.world.members().filter(|(_, gossip)| gossip.is_ready()).map(|(host, _)| host).collect()
}

fn has_documents(gossip: &Gossip) -> bool {
    (0..DOCUMENTS).all(|n| gossip.version_of(format!("document/{n}").as_bytes()).is_some())
}

/// A running member that lacks a part of the state, although it votes or counts as synced.
fn premature(users: &Users) -> Option<String> {
    let votes = |gossip: &Gossip| gossip.locks_term().is_some_and(|term| term.voters.contains(&gossip.id()));
    let mut lacking = users.world.members().filter(|(_, gossip)| !has_documents(gossip));
    let (host, gossip) = lacking.find(|(_, gossip)| votes(gossip) || gossip.is_ready())?;
    Some(format!("host {host} {} without the state", if votes(gossip) { "votes" } else { "is synced" }))
}

/// One member has the state, two others have copied a part of it, and the first is then paused.
fn interrupted(config: Config) -> Users {
    let mut users = with_large_state(1, 1, config, true);
    (1..3).for_each(|host| users.world.start(host, &[0]));
    users.run_for(SECOND * 2);
    users.world.pause(0);
    users
}

fn without(lock_rule: Option<LockRule>, repair_rule: Option<RepairRule>) -> Config {
    let mut config = Config::lan();
    (config.locks.without, config.anti_entropy.without) = (lock_rule, repair_rule);
    config
}

#[test]
fn updates_wait_while_the_only_member_with_the_state_is_paused() {
    let mut users = interrupted(Config::lan());
    users.run_for(SECOND * 90);
    assert_eq!((update_all(&mut users, 1, 31), premature(&users)), (0, None));
    let awaited = member(&users, 1).awaited_sources(users.world.clock(1));
    assert_eq!(awaited.iter().map(|(_, address)| *address).collect::<Vec<_>>(), [users.world.address(0)]);
    users.world.resume(0);
    users.run_for(SECOND * 60);
    assert_eq!((synced(&users), member(&users, 0).voters().len()), (vec![0, 1, 2], 3));
    assert_eq!((update_all(&mut users, 1, 5), users.failure), (KEYS.len(), None));
}

#[test]
fn the_checks_notice_each_rule_of_joins_that_is_switched_off() {
    let found = |config| {
        let mut users = interrupted(config);
        users.run_for(SECOND * 90);
        premature(&users).unwrap_or_default()
    };
    assert!(found(without(Some(LockRule::SyncedVoters), None)).contains("votes"));
    assert!(found(without(None, Some(RepairRule::Interrupted))).contains("is synced"));
}

#[test]
fn members_that_join_after_the_source_is_dead_wait_for_it_too() {
    let mut users = interrupted(Config::lan());
    users.run_for(SECOND * 20);
    (3..5).for_each(|host| users.world.start(host, &[1, 2]));
    users.run_for(SECOND * 120);
    assert_eq!((synced(&users), member(&users, 3).live_count()), (vec![0], 4));
}

#[test]
fn half_filled_members_continue_once_the_source_has_exited_or_is_given_up() {
    let mut presuming = Config::lan();
    presuming.locks.presume_dead_after = Some(30_000_000);
    type End = fn(&mut Users);
    let ends: [(&str, Config, End); 3] = [
        ("killed", Config::lan(), |users| users.world.crash(0)),
        ("presumed dead", presuming, |users| users.world.vanish(0)),
        ("removed", Config::lan(), |users| {
            users.world.vanish(0);
            users.run_for(SECOND * 40);
            assert_eq!(synced(users), [0; 0]);
            assert!(users.world.give_up(1, 0));
        }),
    ];
    for (name, config, end) in ends {
        let mut users = interrupted(config);
        end(&mut users);
        users.run_for(SECOND * 90);
        assert_eq!(synced(&users), [1, 2], "{name}");
        // The first lock needs every seed.
        for host in 1..3 {
            users.world.list_seeds(host, &[1, 2]);
            users.world.refresh_seeds(host);
        }
        let request =
            users.world.command(1, |gossip, now| gossip.lock(now, 1, SECOND * 30).unwrap()).unwrap();
        users.run_for(SECOND * 20);
        assert!(member(&users, 1).holds_lock(users.world.clock(1), request), "{name}");
    }
}

#[test]
fn an_isolated_member_waits_a_minute_longer_before_it_presumes_its_source_dead() {
    let mut config = Config::lan();
    config.locks.presume_dead_after = Some(30_000_000);
    let mut users = interrupted(config);
    users.world.network.partition(|host| host as u32);
    let awaits_source = |users: &Users| {
        let awaited = member(users, 1).awaited_sources(users.world.clock(1));
        awaited.iter().any(|(_, address)| *address == users.world.address(0))
    };
    users.run_for(SECOND * 80);
    assert!(awaits_source(&users));
    users.run_for(SECOND * 30);
    assert!(!awaits_source(&users));
}

#[test]
fn a_half_filled_member_that_is_left_alone_gets_no_lock() {
    let mut users = interrupted(Config::lan());
    users.world.vanish(0);
    users.world.crash(2);
    users.run_for(SECOND * 120);
    let alone = member(&users, 1);
    assert_eq!((alone.live_count(), alone.may_lock(users.world.clock(1))), (1, false));
}

#[test]
fn a_growing_cluster_grants_locks_while_new_members_copy_the_state() {
    for is_used in [true, false] {
        let mut users = with_large_state(1, 1, Config::lan(), is_used);
        (1..5).for_each(|host| users.world.start(host, &[0]));
        users.run_for(SECOND);
        assert_eq!(update_all(&mut users, 0, 5), KEYS.len(), "{is_used}");
        assert_eq!((synced(&users), member(&users, 0).voters().len()), (vec![0], 1), "{is_used}");
        users.run_for(SECOND * 90);
        assert_eq!((member(&users, 0).voters().len(), users.failure.clone()), (5, None), "{is_used}");
    }
}

/// Members join at random times, and those with the state are paused or partitioned meanwhile. Returns the
/// first violation.
fn join_under_faults(seed: u64, config: Config) -> Option<String> {
    let members = 1 + (seed % 3) as usize;
    let mut users = with_large_state(seed, members, config, true);
    let mut joined = members;
    for _ in 0..6 {
        for _ in 0..users.rng.below(3).min(users.world.hosts.len() - joined) {
            let seed = users.rng.below(joined);
            users.world.start(joined, &[0, seed]);
            joined += 1;
        }
        let time = Duration::from_millis(users.rng.below(4_000) as u64);
        users.run_for(time);
        let (struck, is_paused) = (1 + users.rng.below(members), users.rng.chance(0.5));
        if is_paused {
            (0..struck).for_each(|host| users.world.pause(host));
        } else {
            users.world.network.partition(|host| u32::from(host < struck));
        }
        for _ in 0..users.rng.below(30) {
            let (host, key) = (users.rng.below(joined), users.rng.below(KEYS.len()));
            if users.runs(host) {
                users.call(host, key, Kind::Change);
            }
            users.run_for(SECOND);
            users.failure = users.failure.take().or_else(|| premature(&users));
        }
        users.world.network.heal();
        (0..struck).filter(|_| is_paused).for_each(|host| users.world.resume(host));
        users.run_for(SECOND * 3);
    }
    (0..members).for_each(|host| users.world.network.limit_uplink(host, 0.0));
    users.run_for(SECOND * 90);
    let is_stalled = (0..joined).any(|host| update_all(&mut users, host, 5) < KEYS.len());
    let stalled = is_stalled.then(|| "calls failed after all faults".to_owned());
    let split = (users.groups.granting.len() > 1).then(|| "a second group granted locks".to_owned());
    users.failure.or(users.world.checker.failures.first().cloned()).or(split).or(stalled)
}

#[test]
fn updates_are_linearizable_while_members_join_under_random_faults() {
    for seed in 0..crate::sample(8, 24) {
        assert_eq!(join_under_faults(seed, Config::lan()), None, "seed {seed}");
    }
    let config = without(Some(LockRule::SyncedVoters), Some(RepairRule::Interrupted));
    assert!((0..24).any(|seed| join_under_faults(seed, config.clone()).is_some()));
}
