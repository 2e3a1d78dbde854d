//! Members that start again: whoever is ready, or may lock, has the state.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_proto::rng::Rng;

use crate::histories::starts::run;
use crate::histories::{play, play_without};
use crate::network::BRIDGE;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn whoever_is_ready_has_what_was_written_before_its_start() {
    assert_eq!(play(0..crate::sample(15, 40), 2, false, |seed| run(seed, None, None)).failures, []);
}

#[test]
fn a_cold_start_waits_for_the_disk_of_a_member_with_a_fast_clock() {
    let mut world = World::new(1, 3, Config::lan());
    world.checker.audit_every_steps(10_000);
    world.add_disks(SECOND / 200);
    world.hosts[0].clock_offset_ms = 9_900;
    world.start_all(SECOND);
    world.run(SECOND * 12);
    // With this many keys, a restarted member compares its entries. One key expires each second.
    for n in 1..=1_200_u64 {
        world.command(0, |gossip, now| {
            gossip.set(now, n.to_string().as_bytes(), [0].into(), Some(1_000 * n)).unwrap()
        });
    }
    world.run(SECOND * 15);
    (1..3).for_each(|host| world.crash(host));
    world.write(0, "last", [0]);
    world.run(SECOND / 4);
    world.crash(0);
    (0..3).for_each(|host| world.start(host, &[0, 1, 2]));
    let mut ready = Vec::new();
    for _ in 0..400 {
        world.run(SECOND / 20);
        let members = (0..3).filter_map(|host| world.gossip(host)).filter(|gossip| gossip.is_ready());
        ready = members.map(|gossip| gossip.version_of(b"last").is_some()).collect();
        assert!(!ready.contains(&false), "{:?}", world.now);
    }
    assert_eq!(ready.len(), 3);
}

#[test]
fn a_broken_rule_is_noticed() {
    for rule in [RepairRule::Present, RepairRule::Vouched] {
        let summary = play_without(0..40, 1, Some(rule), |seed, without| run(seed, without, None));
        assert_eq!(summary.failed, 1, "{rule:?}");
    }
}

/// Members 1 and 2 miss two versions of a key, and restart. Member 1 gets only the newest from the writer,
/// and 2 reaches only 1. Returns whether 2 becomes ready with the value from its disk.
fn is_ready_with_outdated_value(seed: u64, without: Option<RepairRule>) -> bool {
    let mut rng = Rng::from_number(seed);
    let mut config = Config::lan();
    config.anti_entropy.without = without;
    let mut world = World::new(seed, 3, config);
    world.checker.audit_every_steps(10_000);
    world.add_disks(SECOND / 200);
    world.start_all(SECOND);
    // With this many keys, a restarted member compares its entries instead of downloading all.
    (0..1_100).for_each(|key| world.write(0, &format!("k/{key}"), &b"first"[..]));
    world.run(SECOND * 10);
    let version = |world: &World| world.gossip(2).and_then(|gossip| gossip.version_of(b"k/0"));
    let outdated = version(&world);
    (1..3).for_each(|host| world.crash(host));
    world.write(0, "k/0", &b"second"[..]);
    world.run(SECOND * 6 + rng.up_to(SECOND));
    world.network.partition(|host| [0, BRIDGE, 1][host]);
    world.start(2, &[0, 1, 2]);
    // By now member 2 compares past states, whereas member 1 will begin with the current one.
    world.run(SECOND * 3 + rng.up_to(SECOND));
    world.write(0, "k/0", &b"third"[..]);
    world.start(1, &[0, 1, 2]);
    let until = world.now + SECOND * 60;
    while !world.gossip(2).is_some_and(|gossip| gossip.is_ready()) {
        assert!(world.step(until), "seed {seed}: not ready");
    }
    version(&world) <= outdated
}

#[test]
fn a_member_that_has_skipped_versions_makes_nobody_ready_without_them() {
    let outdated = |without| (0..20).filter(|seed| is_ready_with_outdated_value(*seed, without)).count();
    assert_eq!(outdated(None), 0);
    assert!(outdated(Some(RepairRule::Skipped)) >= 2);
}

#[test]
fn an_only_seed_that_is_found_after_its_restart_locks_once_it_has_the_state() {
    for seed in 0..8 {
        let mut world = World::new(seed, 3, Config::lan());
        (0..3).for_each(|host| world.start(host, &[0]));
        world.run(SECOND);
        assert!(world.gossip(0).is_some_and(|g| g.may_lock(world.clock(0))), "newcomers bring nothing");
        world.write(1, "orders", &b"100"[..]);
        world.run(SECOND * 5);
        world.crash(0);
        world.start(0, &[0]);
        let locks =
            |world: &World| world.gossip(0).is_some_and(|g| g.live_count() > 1 && g.may_lock(world.clock(0)));
        assert!(world.run_until(SECOND * 60, SECOND / 1_000, locks).is_some(), "seed {seed}");
        assert!(world.get(0, "orders").is_some(), "seed {seed}");
    }
}

#[test]
fn a_member_becomes_ready_though_the_only_other_one_ends_while_both_wait_for_a_seed() {
    let mut world = World::new(1, 3, Config::lan());
    world.network.partition(|host| u32::from(host == 2));
    (0..2).for_each(|host| world.start(host, &[0, 1, 2]));
    world.run(SECOND * 2);
    let is_ready = |world: &World| world.gossip(1).is_some_and(|gossip| gossip.is_ready());
    assert!(!is_ready(&world));
    world.crash(0);
    assert!(world.run_until(SECOND * 10, SECOND / 10, is_ready).is_some());
}
