//! The searches of how a cluster forms that every test run includes. The command line offers larger bounds.

use std::time::Duration;

use hearsay_explore::forming::Fault::{
    self, Heal, Kill, Leave, Misroute, NewKey, Partition, Pause, PowerOff, Start,
};
use hearsay_explore::forming::SeedForm::{self, Addresses, Name, Unequal, VirtualIp};
use hearsay_explore::forming::{Bounds, Deployment, Outcome};
use hearsay_locks::types::LockRule;

fn three(form: SeedForm) -> Deployment {
    Deployment { form, ..Deployment::default() }
}

fn two_hosts() -> Deployment {
    Deployment { hosts: 2, ..Deployment::default() }
}

fn one_seed() -> Deployment {
    Deployment { seeds: Some(1), ..Deployment::default() }
}

fn with_storage(deployment: Deployment) -> Deployment {
    Deployment { has_storage: true, ..deployment }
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
fn no_single_fault_causes_a_second_group_or_needs_an_operator() {
    for deployment in [three(Addresses), three(Unequal), three(VirtualIp), two_hosts()] {
        for deployment in [deployment, with_storage(deployment)] {
            let outcome = assert_holds(&one_fault(deployment), 130);
            assert_eq!(outcome.documented_outages, 0, "{deployment:?}");
        }
    }
}

#[test]
fn one_seed_or_seeds_at_new_addresses_fail_only_as_documented() {
    assert_eq!(assert_holds(&one_fault(one_seed()), 650).documented_outages, 0);
    let pods = assert_holds(&one_fault(three(Name)), 350);
    assert!(pods.documented_splits == 0 && pods.documented_outages > 0, "{pods:?}");
    let pods = assert_holds(&one_fault(with_storage(three(Name))), 350);
    assert_eq!((pods.documented_splits, pods.documented_outages), (0, 0));
}

#[test]
fn expecting_most_members_causes_no_second_group_and_needs_no_operator() {
    for deployment in [three(Addresses), three(Name), three(VirtualIp), one_seed(), two_hosts()] {
        assert_holds(&one_fault(Deployment { expect: 2, ..deployment }), 130);
    }
}

#[test]
fn two_hosts_need_no_operator_after_any_two_faults() {
    let kinds = [Kill, Leave, PowerOff, Pause, Partition, Start, Heal];
    for deployment in [two_hosts(), with_storage(two_hosts())] {
        let outcome = assert_holds(&bounds(deployment, 2, &kinds, &[2, 32]), 900);
        assert_eq!((outcome.documented_splits, outcome.documented_outages), (0, 0));
    }
}

#[test]
fn seeds_that_restart_in_a_partition_form_a_second_group_unless_they_expect_all_members() {
    let splits = |expect| {
        let deployment = Deployment { expect, ..Deployment::default() };
        assert_holds(&bounds(deployment, 2, &[Partition, Start], &[9]), 200).documented_splits
    };
    assert!(splits(1) > 0);
    assert_eq!(splits(3), 0);
}

#[test]
fn the_search_finds_a_second_group_if_members_agree_against_their_own_seeds() {
    assert_needed(LockRule::OwnCensus, "one group", bounds(three(Unequal), 2, &[Partition, Start], &[9]));
}

#[test]
fn the_search_finds_a_second_group_if_a_rebooted_seed_is_not_pinged() {
    let bounds = Bounds { is_idle: true, ..bounds(one_seed(), 1, &[PowerOff], &[15, 16, 17, 18]) };
    assert_needed(LockRule::SilentSeeds, "one group", bounds);
}

#[test]
fn the_search_finds_a_second_group_if_a_rejected_key_is_ignored() {
    assert_needed(LockRule::Signs, "one group", bounds(three(Addresses), 1, &[NewKey], &[32]));
}

#[test]
fn the_search_finds_a_second_group_if_members_stay_pinned_to_themselves() {
    assert_needed(LockRule::NewFlows, "one group", bounds(three(VirtualIp), 1, &[Misroute], &[0]));
}

#[test]
fn the_search_finds_an_outage_if_a_survivor_ignores_that_all_hosts_are_back() {
    assert_needed(LockRule::AllBack, "no operator", bounds(two_hosts(), 1, &[PowerOff], &[32]));
}

#[test]
fn the_search_finds_an_outage_if_a_removed_member_is_awaited_after_a_restart() {
    let deployment = with_storage(three(Addresses));
    assert_needed(LockRule::MissedUpdates, "no operator", bounds(deployment, 2, &[PowerOff, Start], &[32]));
}
