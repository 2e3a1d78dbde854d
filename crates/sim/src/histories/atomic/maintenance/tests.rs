use hearsay_locks::types::LockRule;

use super::*;
use crate::histories::{Summary, play_without};

const AUTOMATIC_AND_MANUAL: [bool; 2] = [false, true];

fn options(is_manual: bool) -> RunOptions {
    RunOptions { is_manual, ..RunOptions::default() }
}

/// Three members with `storage` that lock rarely, each on its own server.
fn three_servers(operations: &[Operation]) -> Plan {
    Plan {
        members: 3,
        members_per_server: 1,
        disks: Disks::All,
        locks_rarely: true,
        starts_with_wan: false,
        knows_machine: true,
        operations: operations.to_vec(),
    }
}

/// Asserts that the plan meets no violation, and no documented exception either.
fn assert_holds(plan: &Plan, is_manual: bool) {
    for seed in 0..6 {
        let (figures, failure) = play(seed, plan.clone(), &options(is_manual));
        assert_eq!(failure, None, "seed {seed}, manual: {is_manual}");
        assert_eq!(figures.of("documented splits") + figures.of("documented outages"), 0, "{plan:?}");
    }
}

#[test]
fn members_that_move_away_with_their_directories_wait_for_the_neighbor_that_keeps_running() {
    let moves = Operation::Restart { staying: 1, stop: Stop::Leave, moves: true, split: Split::AfterStops };
    for is_manual in AUTOMATIC_AND_MANUAL {
        assert_holds(&Plan { members_per_server: 3, ..three_servers(&[moves]) }, is_manual);
    }
}

#[test]
fn a_server_can_retire_between_a_full_restart_and_the_next_lock() {
    let restart = Operation::Restart { staying: 0, stop: Stop::Leave, moves: false, split: Split::Never };
    for is_manual in AUTOMATIC_AND_MANUAL {
        assert_holds(&three_servers(&[restart, Operation::Retire]), is_manual);
    }
}

#[test]
fn a_leader_that_is_cut_off_during_a_change_of_profile_loses_its_lease_first() {
    let rollout =
        Operation::Rollout { stop: Stop::Leave, moves: false, changes_profile: true, cuts_first: true };
    for starts_with_wan in [false, true] {
        assert_holds(&Plan { starts_with_wan, ..three_servers(&[rollout]) }, false);
    }
}

fn sweep(is_manual: bool) -> Summary {
    let history = |seed, without| run(seed, &RunOptions { without, ..options(is_manual) });
    let summary = play_without(crate::sweep_sample(0..30, 0..600), 1, None, history);
    println!("{summary}");
    assert_eq!(summary.failures, []);
    let seen = ["kills", "leaves", "moves", "partitions", "retirements", "changes of profile", "resolved"];
    assert!(seen.iter().all(|name| summary.figures.of(name) > 0), "{summary}");
    summary
}

#[test]
fn maintenance_gives_two_holders_or_needs_an_operator_only_as_documented() {
    sweep(false);
}

#[test]
fn with_manual_bootstrap_maintenance_gives_no_second_group_and_needs_no_operator() {
    let figures = sweep(true).figures;
    assert_eq!(figures.of("documented splits") + figures.of("documented outages"), 0);
}

#[test]
fn the_sweep_finds_a_second_group_if_a_closed_port_or_an_address_counts_as_a_directory() {
    for rule in [LockRule::PortsProveNothing, LockRule::AddressesProveNothing] {
        let history = |seed, without| run(seed, &RunOptions { without, ..options(true) });
        assert_eq!(play_without(0..300, 1, Some(rule), history).failed, 1, "{rule:?}");
    }
}
