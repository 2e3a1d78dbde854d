use super::*;
use crate::coordination::forming::SeedState::*;
use crate::time::{Mono, Now, Wall};

const SECOND: Time = 1_000 * MS;
const JOINED_AT: Time = 100 * SECOND;

fn census(states: &[SeedState]) -> Census {
    let mut census = Census::default();
    states.iter().for_each(|state| census.add(String::new(), *state));
    census
}

fn joined() -> BootstrapPolicy {
    let mut policy = BootstrapPolicy::default();
    policy.record_join_end(JOINED_AT);
    policy
}

#[test]
fn a_majority_outlasts_its_seeds_but_not_a_longer_list() {
    let mut policy = joined();
    policy.record_census(&census(&[Own, Live]), true);
    policy.record_census(&census(&[Own, Silent]), true);
    assert!(policy.has_seen_majority());
    policy.record_new_seeds(JOINED_AT + SECOND, true);
    policy.record_census(&census(&[Own, Silent, Silent]), true);
    assert!(!policy.has_seen_majority());
}

#[test]
fn a_failed_lookup_is_awaited_like_a_silent_seed() {
    for (state, refused_at) in [(Unresolved, None), (Silent, Some(0))] {
        let (mut policy, census) = (joined(), census(&[Live, state]));
        policy.record_search(JOINED_AT + 5 * SECOND, &census, refused_at, &Config::lan());
        assert!(!policy.has_met());
        policy.record_search(JOINED_AT + 6 * SECOND, &census, refused_at, &Config::lan());
        assert!(policy.has_met());
    }
}

#[test]
fn a_pause_or_a_late_seed_list_restarts_the_wait_for_calls() {
    let (mut policy, later) = (joined(), JOINED_AT + 9 * SECOND);
    assert!(policy.awaits_calls(JOINED_AT, 0, SECOND));
    assert!(policy.awaits_calls(later, later, SECOND));
    policy.record_new_seeds(later, true);
    assert!(!policy.awaits_calls(later, 0, SECOND));
    policy.record_new_seeds(later, false);
    assert!(policy.awaits_calls(later, 0, SECOND));
}

#[test]
fn a_caller_extends_the_wait_until_it_is_admitted_or_falls_silent() {
    let mut policy = joined();
    policy.record_caller(JOINED_AT, MemberId(7), |_| false);
    assert_eq!(policy.handshake_wait(JOINED_AT + SECOND, |_| false), HANDSHAKE_TIMEOUT);
    assert_eq!(policy.handshake_wait(JOINED_AT + SECOND, |_| true), 0);
    assert_eq!(policy.handshake_wait(JOINED_AT + CALLER_TTL, |_| false), 0);
    (0..100).for_each(|id| policy.record_caller(JOINED_AT, MemberId(id), |_| false));
    assert_eq!(policy.callers.len(), CALLERS_MAX);
}

#[test]
fn only_a_sole_seed_claims_without_waiting_for_calls() {
    for (states, is_immediate) in [(&[Own][..], true), (&[Own, Live, Live], false)] {
        let (mut policy, census) = (joined(), census(states));
        policy.record_search(JOINED_AT, &census, None, &Config::lan());
        policy.record_claim_waits(&census, false, true);
        assert!(!policy.may_claim());
        policy.record_claim_waits(&census, true, false);
        assert_eq!(policy.may_claim(), is_immediate);
        policy.record_claim_waits(&census, false, false);
        assert!(policy.may_claim());
    }
}

#[test]
fn claims_wait_at_most_ten_seconds_for_saved_peers_to_be_merged() {
    let started = Now { mono: Mono(0), wall: Wall(1_800_000_000_000) };
    let after = |secs| started.mono + Duration::from_secs(secs);
    let (mut wait, peer) = (DiskWait::new(started), MemberId(7));
    assert!(!wait.is_waiting(after(0), &[]));
    wait.record_match(after(1), peer, Wall(started.wall.0 - 2_000).second());
    assert!(wait.is_waiting(after(1), &[Some(peer)]), "that snapshot lacks the last claims");
    assert_eq!(wait.take_comparisons(after(1), &[Some(peer), None]), [peer]);
    assert_eq!(wait.take_comparisons(after(1), &[Some(peer), None]), []);
    wait.record_match(after(3), peer, started.wall.second());
    assert!(!wait.is_waiting(after(3), &[Some(peer)]));
    assert!(wait.is_waiting(after(9), &[Some(peer), None]));
    assert!(!wait.is_waiting(after(10), &[Some(peer), None]));
}
