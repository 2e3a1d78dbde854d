//! The searches that every test run includes. The nightly workflow has larger bounds.

use hearsay_explore::Fault::{Kill, Partition, Redeploy, Restart};
use hearsay_explore::{Bounds, Outcome};
use hearsay_locks::types::LockRule;

fn assert_holds(bounds: Bounds, least_states: usize) {
    let Outcome { states, violation } = bounds.search(1);
    assert!(violation.is_none(), "{violation:#?}");
    assert!(states >= least_states, "the search has shrunk to {states} states");
}

fn violated(rule: LockRule, bounds: Bounds) -> Option<&'static str> {
    Bounds { without: Some(rule), ..bounds }.search(1).violation.map(|violation| violation.property)
}

fn recovery() -> Bounds {
    Bounds { kinds: vec![Partition, Restart], has_storage: true, checks_recovery: true, ..Bounds::default() }
}

#[test]
fn no_two_faults_give_a_lock_two_holders_or_a_lower_token() {
    assert_holds(Bounds::default(), 30_000);
}

#[test]
fn locks_recover_from_any_two_partitions_and_restarts_with_storage() {
    assert_holds(recovery(), 10_000);
}

#[test]
fn locks_recover_from_any_two_partitions_and_graceful_restarts_with_storage() {
    assert_holds(Bounds { kinds: vec![Partition, Redeploy], ..recovery() }, 3_000);
}

#[test]
fn locks_recover_from_a_fault_while_the_voters_change() {
    assert_holds(Bounds { members: 2, joins: 1, faults: 1, ..recovery() }, 100);
}

#[test]
fn no_fault_gives_a_vote_to_a_member_that_is_still_copying_the_state() {
    let growing = Bounds { members: 1, joins: 2, copy_secs: 5, faults: 1, ..Bounds::default() };
    assert_holds(growing.clone(), 100);
    assert_eq!(violated(LockRule::SyncedVoters, growing), Some("voters are synced"));
}

#[test]
fn locks_recover_from_a_fault_while_members_copy_the_state() {
    assert_holds(Bounds { members: 1, joins: 2, copy_secs: 5, faults: 1, ..recovery() }, 100);
}

#[test]
fn the_search_notices_each_safety_rule_that_is_switched_off() {
    for rule in [LockRule::Lease, LockRule::Collect, LockRule::OwnLocksExpireFirst] {
        assert_eq!(violated(rule, Bounds::default()), Some("one holder"), "{rule:?}");
    }
    assert_eq!(violated(LockRule::EverySeed, Bounds::default()), Some("one holder"));
    assert_eq!(violated(LockRule::EveryDirectory, recovery()), Some("one holder"));
    assert_eq!(violated(LockRule::Tokens, Bounds::default()), Some("tokens increase"));
    let bounds =
        Bounds { members: 2, joins: 1, faults: 3, kinds: vec![Partition, Kill], ..Bounds::default() };
    assert_eq!(violated(LockRule::FreshRevival, bounds), Some("one holder"));
}

#[test]
fn the_search_notices_that_locks_do_not_recover_without_saved_terms() {
    assert_eq!(violated(LockRule::SavedTerms, recovery()), Some("locks recover"));
}

#[test]
fn restarts_of_all_seeds_beside_a_running_member_give_a_lock_no_second_holder() {
    let bounds =
        || Bounds { members: 4, seeds: Some(3), faults: 1, kinds: vec![Restart], ..Bounds::default() };
    assert_holds(bounds(), 100);
    for rule in [LockRule::CallSeeds, LockRule::AwaitCalls] {
        assert_eq!(violated(rule, bounds()), Some("one holder"), "{rule:?}");
    }
}
