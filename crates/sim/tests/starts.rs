//! Members that start again: whoever is ready, or may lock, has the state.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_sim::histories::play;
use hearsay_sim::starts::run;
use hearsay_sim::world::World;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn whoever_is_ready_has_what_was_written_before_its_start() {
    assert_eq!(play(0..40, 2, false, |seed| run(seed, None)).failures, []);
}

#[test]
fn a_broken_rule_is_noticed() {
    for rule in [RepairRule::Present, RepairRule::Vouched] {
        let failures = play(0..40, 2, true, |seed| run(seed, Some(rule))).failures;
        assert!(failures.iter().any(|(_, text)| text.contains("instead of")), "{rule:?}");
    }
}

#[test]
fn after_a_restart_of_all_whoever_is_ready_has_what_the_last_one_wrote() {
    for seed in 0..20 {
        let all: Vec<usize> = (0..3 + seed as usize % 3).collect();
        let mut world = World::new(seed, all.len(), Config::lan());
        world.add_disks(Duration::from_millis(5));
        all.iter().for_each(|host| world.start(*host, &all));
        world.run(SECOND * 5);
        all[1..].iter().for_each(|host| world.crash(*host));
        world.write(0, "last", &b"word"[..]);
        world.command(0, |gossip, _| gossip.flush());
        world.run(SECOND);
        world.crash(0);
        all.iter().for_each(|host| world.start(*host, &all));
        let is_ready = |world: &World, host: usize| world.gossip(host).is_some_and(|g| g.is_ready());
        let took = world.run_until(SECOND * 5, SECOND / 1_000, |world| {
            let lacks = |host: &&usize| is_ready(world, **host) && world.get(**host, "last").is_none();
            assert_eq!(all.iter().find(lacks), None, "seed {seed}");
            all.iter().all(|host| is_ready(world, *host))
        });
        assert!(took.is_some(), "seed {seed}");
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
            |world: &World| world.gossip(0).is_some_and(|g| g.living() > 1 && g.may_lock(world.clock(0)));
        assert!(world.run_until(SECOND * 60, SECOND / 1_000, locks).is_some(), "seed {seed}");
        assert!(world.get(0, "orders").is_some(), "seed {seed}");
    }
}
