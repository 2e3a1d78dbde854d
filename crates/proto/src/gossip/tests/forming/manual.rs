//! Tests manual bootstrap beside members without the option, and an operator who repeats the command (`L34`).

use hearsay_locks::types::LocksConfig;

use super::resumption::{SEEDS, bootstrapped, bootstrapped_with, manual};
use super::*;
use crate::CallError;

const JOB: usize = 3;
const OTHER_JOB: usize = 4;

/// The options of `hearsay lock`.
fn job() -> Config {
    Config { locks: LocksConfig { declines_to_vote: true, ..config().locks }, ..config() }
}

impl World {
    fn boot_diskless(&mut self, host: usize, config: Config, seeds: &[usize]) {
        self.hosts[host].disk = None;
        self.boot_with(host, config, self.seeds(seeds));
        self.run(secs(5));
    }

    /// Stops the servers without a leave. The `witness` learns of their exits.
    fn crash_servers(&mut self, witness: usize) {
        let ids = SEEDS.map(|host| self.id(host));
        self.power_off(&SEEDS);
        for id in ids {
            self.command(witness, |g, now| {
                g.merge_status(now, &Statement::plain(id, Incarnation(9), Liveness::Left))
            });
        }
    }

    fn bootstrap(&mut self, host: usize) -> Result<bool, CallError> {
        self.command(host, |g, now| g.permit_bootstrap(now, secs(60)))
    }

    fn give_up(&mut self, host: usize, names: &[&str]) {
        names.iter().for_each(|name| self.command(host, |g, now| g.force_leave(now, name)).unwrap());
    }
}

#[test]
fn a_job_that_outlives_the_servers_waits_for_their_directories() {
    let mut world = bootstrapped();
    world.boot_diskless(JOB, job(), &SEEDS);
    world.crash_servers(JOB);
    assert!(!world.locks(JOB, secs(30)));
    assert!(world.advice(JOB).contains("last voters: m0, m1, m2;"), "{}", world.advice(JOB));
    assert!(matches!(world.bootstrap(JOB), Err(CallError::MissingDirectories(_))));
    world.boot_manual(&SEEDS);
    assert!(world.locks(JOB, secs(20)));
}

#[test]
fn a_job_that_never_met_a_server_learns_the_mode_with_the_term() {
    let mut world = bootstrapped();
    world.boot_diskless(JOB, job(), &SEEDS);
    world.crash_servers(JOB);
    world.boot_diskless(OTHER_JOB, config(), &[JOB]);
    world.stop(JOB);
    assert!(!world.locks(OTHER_JOB, secs(30)));
    world.give_up(OTHER_JOB, &["m0", "m1", "m2"]);
    assert!(world.locks(OTHER_JOB, secs(20)));
}

#[test]
fn a_job_does_not_replace_manual_voters_without_storage() {
    let mut world = hosts(4, false);
    world.boot_manual(&SEEDS);
    assert!(world.bootstrap(0).unwrap() && world.locks(0, secs(20)));
    world.boot_diskless(JOB, job(), &SEEDS);
    world.crash_servers(JOB);
    assert!(!world.locks(JOB, secs(30)));
    assert!(world.bootstrap(JOB).unwrap() && world.locks(JOB, secs(20)));
}

#[test]
fn a_visitor_with_the_option_leaves_an_automatic_cluster_automatic() {
    let mut world = hosts(4, true);
    world.boot(&SEEDS, &SEEDS);
    world.boot_diskless(JOB, manual(), &SEEDS);
    world.stop(JOB);
    assert!(world.locks(0, secs(20)));
}

#[test]
fn a_full_restart_without_the_option_returns_to_automatic_bootstrap() {
    let mut world = bootstrapped();
    world.power_off(&SEEDS);
    world.boot(&SEEDS, &SEEDS);
    assert!(world.locks(0, secs(20)));
}

#[test]
fn the_command_is_rejected_while_a_voter_may_run_behind_a_partition() {
    let mut world = bootstrapped();
    world.isolate(2);
    world.boot_manual(&[0, 1]);
    assert!(world.bootstrap(0).unwrap(), "other directories may still arrive");
    assert!(!world.locks(0, secs(20)));
    let error = world.bootstrap(1).unwrap_err().to_string();
    assert!(
        error.ends_with("`hearsay force-leave --yes m2`") && !error.contains("bootstrap-locks"),
        "{error}"
    );
    world.power_off(&[2]);
    world.give_up(1, &["m2"]);
    assert!(world.locks(0, secs(20)));
}

/// The directories would not find a group that another member had created.
#[test]
fn the_command_leaves_the_next_group_to_the_directories() {
    let mut world = bootstrapped();
    world.boot_manual(&SEEDS);
    world.hosts[JOB].disk = None;
    world.boot_manual(&[JOB]);
    assert!(world.bootstrap(JOB).unwrap() && world.locks(JOB, secs(20)));
    assert_ne!(world.hosts[JOB].gossip.locks_term().unwrap().coordinator, world.id(JOB));
}

/// Each restart draws new IDs, because the member with the smallest one has priority in a bootstrap.
#[test]
fn locks_resume_after_a_restart_during_the_switch_to_manual() {
    let mut world = bootstrapped_with(&config());
    for _ in 0..6 {
        world.boot_manual(&[0, 1]);
        world.boot(&[2], &SEEDS);
        assert!(world.locks(2, secs(20)));
        world.run(secs(10));
    }
}

/// The job passes the mode to the servers, so their directories must count.
#[test]
fn servers_that_restart_without_the_option_resume_beside_a_job_that_has_adopted_it() {
    let mut world = bootstrapped();
    world.boot_diskless(JOB, job(), &SEEDS);
    world.crash_servers(JOB);
    world.run(secs(5));
    world.boot(&SEEDS, &SEEDS);
    assert!(world.locks(0, secs(20)));
}

#[test]
fn a_call_counts_as_stalled_after_ten_seconds_and_not_long_after_it_has_failed() {
    let mut world = hosts(3, true);
    world.boot_manual(&SEEDS);
    world.command(0, |g, now| g.lock(now, 1, secs(15))).unwrap();
    let is_stalled = [5, 7, 20].map(|seconds| {
        world.run(secs(seconds));
        world.hosts[0].gossip.has_stalled_call(world.now_of(0))
    });
    assert_eq!(is_stalled, [false, true, false]);
}

#[test]
fn a_job_does_not_inherit_the_last_vote() {
    let mut world = bootstrapped();
    world.boot_diskless(JOB, job(), &SEEDS);
    let held = world.command(JOB, |g, now| g.lock(now, 1, secs(10))).unwrap();
    assert!(world.is_granted(JOB, held));
    SEEDS.iter().for_each(|host| world.stop(*host));
    world.run(secs(5));
    assert!(!world.hosts[JOB].gossip.holds_lock(world.now_of(JOB), held));
    world.power_off(&[JOB]);
    world.boot_manual(&SEEDS);
    assert!(world.locks(0, secs(20)));
}
