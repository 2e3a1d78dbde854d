//! The searches of how a cluster forms that every test run includes. The command line offers larger bounds.

use std::time::Duration;

use hearsay_explore::forming::Fault::{
    self, Bootstrap, Heal, Kill, Leave, Misroute, NewKey, Partition, Pause, PowerOff, Start, Wipe,
};
use hearsay_explore::forming::SeedForm::{self, Addresses, Name, Unequal, VirtualIp};
use hearsay_explore::forming::{Bounds, Deployment, Outcome, Step, Visitor};
use hearsay_locks::types::LockRule;

fn three(form: SeedForm) -> Deployment {
    Deployment { form, ..Deployment::default() }
}

fn two_hosts() -> Deployment {
    Deployment { hosts: 2, ..Deployment::default() }
}

fn two_servers() -> Deployment {
    Deployment { states_size: true, ..two_hosts() }
}

fn one_seed() -> Deployment {
    Deployment { seeds: Some(1), ..Deployment::default() }
}

fn with_storage(deployment: Deployment) -> Deployment {
    Deployment { has_storage: true, ..deployment }
}

fn manual(deployment: Deployment) -> Deployment {
    Deployment { is_manual: true, ..with_storage(deployment) }
}

fn one_fault(deployment: Deployment) -> Bounds {
    Bounds { deployment, ..Bounds::default() }
}

fn bounds(deployment: Deployment, faults: usize, kinds: &[Fault], delays: &[u64]) -> Bounds {
    let delays = delays.iter().copied().map(Duration::from_secs).collect();
    Bounds { deployment, faults, kinds: kinds.into(), delays, ..Bounds::default() }
}

fn assert_holds(bounds: &Bounds, least_runs: usize) -> Outcome {
    let outcome = bounds.search();
    assert!(outcome.violations.is_empty(), "{:?}: {:#?}", bounds.deployment, outcome.violations);
    assert!(outcome.runs >= least_runs, "the search has shrunk to {} runs", outcome.runs);
    outcome
}

/// Asserts that both properties hold within these bounds, and that `property` fails once the rule is switched off.
fn assert_needed(rule: LockRule, property: &str, mut bounds: Bounds) {
    assert_holds(&bounds, 1);
    bounds.deployment.without = Some(rule);
    let found = bounds.search().violations.first().map(|violation| violation.property);
    assert_eq!(found, Some(property), "without {rule:?}");
}

#[test]
fn no_single_fault_causes_a_second_group_or_needs_an_operator_with_storage() {
    for deployment in [three(Addresses), three(Unequal), three(VirtualIp), two_hosts()] {
        assert_holds(&one_fault(deployment), 130);
        assert_eq!(assert_holds(&one_fault(with_storage(deployment)), 130).documented_outages, 0);
    }
}

#[test]
fn one_seed_or_seeds_at_new_addresses_fail_only_as_documented() {
    assert_holds(&one_fault(one_seed()), 650);
    let pods = assert_holds(&one_fault(three(Name)), 350);
    assert!(pods.documented_splits == 0 && pods.documented_outages > 0, "{pods:?}");
    let pods = assert_holds(&one_fault(with_storage(three(Name))), 350);
    assert_eq!((pods.documented_splits, pods.documented_outages), (0, 0));
}

#[test]
fn a_deployment_of_a_fixed_size_has_no_second_group_and_needs_no_operator() {
    for deployment in [three(Addresses), three(Name), three(VirtualIp), one_seed(), two_hosts()] {
        let outcome =
            assert_holds(&one_fault(Deployment { expect: 2, states_size: true, ..deployment }), 130);
        assert!(outcome.documented_outages == 0 || deployment.form == Name, "{deployment:?}");
    }
}

#[test]
fn two_hosts_need_no_operator_after_any_two_faults() {
    let kinds = [Kill, Leave, PowerOff, Pause, Partition, Start, Heal];
    for deployment in [two_servers(), with_storage(two_hosts())] {
        let outcome = assert_holds(&bounds(deployment, 2, &kinds, &[2, 32]), 900);
        assert_eq!((outcome.documented_splits, outcome.documented_outages), (0, 0));
    }
}

#[test]
fn servers_that_restart_in_a_partition_form_no_second_group_with_disks_without_or_mixed() {
    let restarts = |deployment| bounds(deployment, 2, &[Partition, Start], &[1, 32]);
    let [diskless, disks] = [three(Addresses), with_storage(three(Addresses))];
    for deployment in
        [diskless, disks, Deployment { diskless: 1, ..disks }, Deployment { diskless: 2, ..disks }]
    {
        let outcome = assert_holds(&restarts(deployment), 400);
        assert_eq!((outcome.documented_splits, outcome.needless_groups), (0, 0), "{deployment:?}");
    }
    for (rule, deployment) in [(LockRule::EverySeed, diskless), (LockRule::EveryDirectory, disks)] {
        let outcome = restarts(Deployment { without: Some(rule), ..deployment }).search();
        assert_eq!(
            outcome.violations.first().map(|violation| violation.property),
            Some("one group"),
            "{rule:?}"
        );
    }
}

#[test]
fn seeds_that_restart_apart_from_a_voter_that_is_no_seed_form_a_second_group_only_without_disks() {
    let splits =
        |deployment| assert_holds(&bounds(deployment, 2, &[Partition, Start], &[32]), 200).documented_splits;
    assert!(splits(one_seed()) > 0);
    assert_eq!(splits(with_storage(one_seed())), 0);
    assert_eq!(splits(Deployment { diskless: 2, ..with_storage(one_seed()) }), 0);
}

#[test]
fn a_sole_seed_that_restarts_from_disk_in_a_partition_forms_no_group() {
    let steps =
        [Partition, Start].map(|fault| Step { fault, hosts: vec![0], delay: Duration::from_secs(32) });
    for expect in [1, 2] {
        let deployment = with_storage(Deployment { expect, ..one_seed() });
        let outcome = one_fault(deployment).replay(&steps);
        assert!(outcome.violations.is_empty() && outcome.documented_splits == 0, "{outcome:#?}");
        // If it ignores its saved term, only `bootstrapExpect` stops it.
        let outcome =
            one_fault(Deployment { without: Some(LockRule::SavedVoters), ..deployment }).replay(&steps);
        assert_eq!(outcome.violations.is_empty(), expect == 2);
    }
}

#[test]
fn the_search_finds_a_second_group_if_members_agree_against_their_own_seeds() {
    assert_needed(LockRule::OwnCensus, "one group", bounds(three(Unequal), 2, &[Partition, Start], &[1, 32]));
}

#[test]
fn the_search_finds_a_second_group_if_a_rebooted_seed_is_not_pinged() {
    let groups = |without| {
        let bounds = bounds(Deployment { without, ..one_seed() }, 1, &[PowerOff], &[3, 4, 5, 6]);
        Bounds { is_idle: true, ..bounds }.search().needless_groups
    };
    assert_eq!(groups(None), 0);
    assert!(groups(Some(LockRule::SilentSeeds)) > 0);
}

#[test]
fn the_search_finds_a_second_group_if_a_rejected_key_is_ignored() {
    assert_needed(LockRule::Signs, "one group", bounds(three(VirtualIp), 1, &[NewKey], &[32]));
}

#[test]
fn the_search_finds_a_second_group_if_members_stay_pinned_to_themselves() {
    assert_needed(LockRule::NewFlows, "one group", bounds(three(VirtualIp), 1, &[Misroute], &[0]));
}

#[test]
fn two_servers_need_an_operator_after_a_reboot_unless_they_state_their_size() {
    let outages = |deployment| assert_holds(&bounds(deployment, 1, &[PowerOff], &[32]), 1).documented_outages;
    assert!(outages(two_hosts()) > 0);
    assert_eq!(outages(two_servers()), 0);
}

/// Asserts that the run has one group, and a second one once the rule is switched off.
fn assert_run_needs(rule: LockRule, deployment: Deployment, steps: &[(Fault, &[usize], u64)]) {
    let step = |(fault, hosts, delay): &(Fault, &[usize], u64)| Step {
        fault: *fault,
        hosts: hosts.to_vec(),
        delay: Duration::from_secs(*delay),
    };
    let steps = Vec::from_iter(steps.iter().map(step));
    let outcome = one_fault(deployment).replay(&steps);
    assert!(outcome.violations.is_empty() && outcome.documented_splits == 0, "{outcome:#?}");
    let outcome = one_fault(Deployment { without: Some(rule), ..deployment }).replay(&steps);
    assert_eq!(outcome.violations.first().map(|violation| violation.property), Some("one group"));
}

#[test]
fn a_survivor_that_trusted_any_reboot_would_grant_beside_newer_voters() {
    let steps: [(Fault, &[usize], u64); 6] = [
        (Kill, &[2], 9),
        (Partition, &[1], 32),
        (Start, &[2], 9),
        (Kill, &[0], 9),
        (Partition, &[0, 1], 0),
        (Start, &[0], 32),
    ];
    for (expect, states_size) in [(1, false), (2, false), (1, true)] {
        let deployment = Deployment { seeds: Some(2), expect, states_size, ..Deployment::default() };
        assert_run_needs(LockRule::NoRoom, deployment, &steps);
    }
}

#[test]
fn hosts_that_reboot_within_a_second_form_a_second_group_unless_they_expect_most_members() {
    let splits = |expect| {
        let deployment = Deployment { seeds: Some(2), expect, ..Deployment::default() };
        let bounds = Bounds { is_idle: true, ..bounds(deployment, 1, &[PowerOff], &[0]) };
        assert_holds(&bounds, 10).documented_splits
    };
    assert!(splits(1) > 0);
    assert_eq!(splits(2), 0);
}

#[test]
fn the_search_finds_an_outage_if_a_removed_member_is_awaited_after_a_restart() {
    let deployment = with_storage(three(Addresses));
    assert_needed(LockRule::MissedUpdates, "no operator", bounds(deployment, 2, &[PowerOff, Start], &[32]));
}

/// One member leaves, and either of the other two is partitioned. The third then leaves too.
#[test]
fn members_that_restart_beside_a_partitioned_voter_form_no_second_group() {
    for (cut, other) in [(0, 1), (1, 0)] {
        let in_turn =
            [(Leave, 2, 1), (Partition, cut, 9), (Start, 2, 9), (Leave, other, 1), (Start, other, 32)];
        let together =
            [(Leave, 2, 1), (Partition, cut, 9), (Leave, other, 9), (Start, 2, 0), (Start, other, 32)];
        let disks = with_storage(three(Addresses));
        for (deployment, steps) in [(three(Addresses), in_turn), (disks, in_turn), (disks, together)] {
            let steps = steps.map(|(fault, at, delay)| Step {
                fault,
                hosts: vec![at],
                delay: Duration::from_secs(delay),
            });
            let outcome = one_fault(deployment).replay(&steps);
            assert!(outcome.violations.is_empty() && outcome.documented_splits == 0, "{outcome:#?}");
        }
    }
}

fn assert_needs_no_exception(bounds: &Bounds, least_runs: usize) {
    let outcome = assert_holds(bounds, least_runs);
    println!("{:?}: {} runs", bounds.deployment, outcome.runs);
    assert_eq!((outcome.documented_splits, outcome.documented_outages), (0, 0));
}

/// Set `HEARSAY_FULL_SWEEP` to search more deployments, and more pairs of faults.
#[test]
fn with_manual_bootstrap_no_fault_causes_a_second_group_or_needs_an_operator() {
    for deployment in [three(Addresses), three(Name)] {
        assert_needs_no_exception(&one_fault(manual(deployment)), 130);
    }
    assert_needs_no_exception(&bounds(manual(three(Addresses)), 2, &[Partition, Start], &[9]), 200);
    if std::env::var_os("HEARSAY_FULL_SWEEP").is_none() {
        return;
    }
    for deployment in [three(Unequal), three(VirtualIp), one_seed(), two_hosts()] {
        assert_needs_no_exception(&one_fault(manual(deployment)), 130);
    }
    let kinds = [Kill, Leave, PowerOff, Pause, Partition, Start, Heal];
    for deployment in [two_hosts(), three(Addresses)] {
        assert_needs_no_exception(&bounds(manual(deployment), 2, &kinds, &[2, 32]), 900);
    }
}

/// Two servers with storage, and a visitor.
fn visited(visitor: Visitor, is_manual: bool) -> Deployment {
    Deployment { visitor: Some(visitor), is_manual, ..with_storage(three(Addresses)) }
}

/// Set `HEARSAY_FULL_SWEEP` to search every pair of faults.
#[test]
fn with_storage_no_visitor_causes_a_second_group_and_no_job_needs_an_operator() {
    let faults = if std::env::var_os("HEARSAY_FULL_SWEEP").is_some() { 2 } else { 1 };
    let kinds = [Kill, Leave, PowerOff, Pause, Partition, Start, Bootstrap, Heal];
    for traits in 0..16 {
        let visitor =
            Visitor { votes: traits & 1 != 0, has_storage: traits & 2 != 0, joins_late: traits & 4 != 0 };
        let outcome = assert_holds(&bounds(visited(visitor, traits & 8 != 0), faults, &kinds, &[2, 32]), 30);
        println!("{visitor:?}: {} runs, {} need an operator", outcome.runs, outcome.documented_outages);
        assert_eq!(outcome.documented_splits, 0);
        assert!(visitor.votes && !visitor.has_storage || outcome.documented_outages == 0);
    }
}

#[test]
fn the_search_finds_a_second_group_if_the_command_overrides_a_missing_directory() {
    let steps: [(Fault, &[usize], u64); 4] =
        [(Kill, &[1, 2], 9), (Partition, &[1, 2], 0), (Start, &[1, 2], 9), (Bootstrap, &[1], 32)];
    assert_run_needs(LockRule::MustResume, manual(three(Addresses)), &steps);
}

/// The last voter that the directory of host 0 names chooses a successor on host 2, and leaves. Host 2 is partitioned.
const HIDDEN_SUCCESSOR: [(Fault, &[usize], u64); 5] =
    [(Leave, &[2], 9), (Kill, &[0], 9), (Start, &[2], 32), (Leave, &[1], 9), (Partition, &[2], 0)];

#[test]
fn the_search_finds_a_second_group_if_a_closed_port_counts_as_a_directory() {
    let steps = [&HIDDEN_SUCCESSOR[..], &[(Start, &[0], 32)]].concat();
    assert_run_needs(LockRule::PortsProveNothing, with_storage(one_seed()), &steps);
}

#[test]
fn the_search_finds_a_second_group_if_an_address_counts_as_a_directory() {
    let steps = [&HIDDEN_SUCCESSOR[..], &[(Wipe, &[1], 0), (Start, &[0, 1], 32)]].concat();
    assert_run_needs(LockRule::AddressesProveNothing, with_storage(three(Addresses)), &steps);
}
