//! Members that start again: whoever is ready, or may lock, has the state.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_sim::histories::play;
use hearsay_sim::histories::starts::run;
use hearsay_sim::world::World;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn whoever_is_ready_has_what_was_written_before_its_start() {
    assert_eq!(play(0..40, 2, false, |seed| run(seed, None, None)).failures, []);
}

/// All start again together, and ask each other for entries and histories in a circle.
#[test]
fn members_that_start_together_do_not_wait_for_each_other() {
    for seed in [29_000_008, 29_000_029, 29_000_098, 29_000_267] {
        let (figures, failure) = run(seed, None, None);
        assert_eq!((figures.of("ready after over 9 s"), failure), (0, None), "seed {seed}");
    }
}

#[test]
fn a_broken_rule_is_noticed() {
    for rule in [RepairRule::Present, RepairRule::Vouched] {
        let failures = play(0..40, 2, true, |seed| run(seed, Some(rule), None)).failures;
        assert!(failures.iter().any(|(_, text)| text.contains("instead of")), "{rule:?}");
    }
}

/// In both a member compares its entries with those of one that has just become ready, and has missed a
/// version as well.
#[test]
fn a_member_that_has_skipped_versions_makes_nobody_ready_without_them() {
    for seed in [29_001_146, 29_002_131] {
        assert_eq!(run(seed, None, None).1, None, "seed {seed}");
        assert!(run(seed, Some(RepairRule::Skipped), None).1.is_some(), "seed {seed}");
    }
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
