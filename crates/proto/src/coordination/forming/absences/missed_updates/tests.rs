use std::sync::Arc;

use super::*;
use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile, Tags};
use crate::shared::record::RecordHasher;
use crate::shared::wire::GapReport;
use crate::time::Wall;

const RETURN: Now = Now { mono: Mono(0), wall: Wall(100_000) };
const LATER: Second = Second(101);

fn term(voters: &[u64]) -> Term {
    let voters: Vec<MemberId> = voters.iter().copied().map(MemberId).collect();
    Term { group: 1, number: 1, coordinator: voters[0], voters, base: 1, merged_into: None }
}

/// A member that was absent from the voters 1 to 3.
fn returned() -> MissedUpdates {
    let mut missed = MissedUpdates::default();
    missed.record_gap(
        RETURN,
        &term(&[1, 2, 3]),
        Cause::Absence { has_directories: false, reports_loss: true },
    );
    missed
}

/// The member table of the first of the `alive` members.
fn member_table(alive: &[u64]) -> MemberTable {
    let member = |id: u64| {
        let profile = Arc::new(Profile {
            name: format!("m{id}").into(),
            generation: Generation(1),
            id: MemberId(id),
            revision: 0,
            address: ([10, 0, 0, id as u8], 7946).into(),
            tags: Tags::new(),
        });
        Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive }
    };
    let mut member_table = MemberTable::new(RecordHasher::new("test"), member(alive[0]), 7, 64, REPORT_TTL);
    alive[1..].iter().for_each(|id| _ = member_table.merge(RETURN, &member(*id)));
    member_table
}

/// Runs a check on the first of the `alive` members, and returns whom it waits for. Only member 1 has exited.
fn check(missed: &mut MissedUpdates, secs: u64, voters: &[u64], alive: &[u64]) -> Vec<u64> {
    let member_table = member_table(alive);
    let (term, search_time) = (term(voters), Duration::from_secs(1));
    let view =
        GapView { member_table: &member_table, term: Some(&term), may_return: &|id| id.0 != 1, search_time };
    missed.check(Mono(0) + Duration::from_secs(secs), &view);
    missed.awaited().map_or(Vec::new(), |(ids, _)| ids.iter().map(|id| id.0).collect())
}

#[test]
fn a_cluster_without_updates_waits_for_nobody() {
    let mut missed = returned();
    assert!(check(&mut missed, 1, &[2, 3], &[2]).is_empty());
    missed.record_update();
    assert_eq!(check(&mut missed, 1, &[2, 3], &[2]), [3]);
}

#[test]
fn a_copy_of_a_stale_member_awaits_a_voucher_or_reports_a_possible_loss() {
    for (voters, is_voter) in [(&[2][..], false), (&[4], true), (&[2, 4], true)] {
        let (mut missed, member_table) = (MissedUpdates::default(), member_table(&[4, 2]));
        missed.stale_sources.insert(MemberId(2));
        missed.inherit_gap(RETURN, &term(voters), &member_table);
        assert_eq!((missed.needs_voucher(&member_table), missed.lost_at.is_some()), (!is_voter, is_voter));
    }
}

#[test]
fn a_clock_that_is_set_back_does_not_prolong_the_absence() {
    let now = Now { mono: Mono(0) + Duration::from_secs(5), wall: Wall(25_000) };
    for (settled, is_stale) in [(20, true), (21, false)] {
        let mut missed = returned();
        missed.record_match(now, MemberId(3), Second(settled), &member_table(&[2, 3]));
        check(&mut missed, 5, &[1, 2, 3], &[2, 3]);
        assert_eq!(missed.is_stale(), is_stale);
    }
}

#[test]
fn a_non_voter_does_not_catch_up_from_a_stale_coordinator() {
    let mut missed = returned();
    missed.record_update();
    for (voters, awaited) in [(&[2, 3][..], &[3][..]), (&[2], &[])] {
        check(&mut missed, 1, voters, &[4, 2, 3]);
        missed.gap.as_mut().unwrap().record_sender(MemberId(2), false, false, &term(voters));
        missed.record_match(RETURN, MemberId(2), LATER, &member_table(&[4, 2, 3]));
        assert_eq!(check(&mut missed, 2, voters, &[4, 2]), awaited);
        assert!(missed.is_stale());
    }
}

#[test]
fn only_a_complete_voter_stands_in_for_the_earlier_voters() {
    for (is_up_to_date, is_partial) in [(false, false), (true, true), (true, false)] {
        let (mut missed, voters) = (returned(), [2, 4, 5]);
        missed.record_update();
        missed.gap.as_mut().unwrap().record_sender(MemberId(4), is_up_to_date, is_partial, &term(&voters));
        assert_eq!(check(&mut missed, 1, &voters, &voters).is_empty(), is_up_to_date);
        missed.record_match(RETURN, MemberId(4), LATER, &member_table(&voters));
        assert_eq!(check(&mut missed, 2, &voters, &[2, 5]).is_empty(), is_up_to_date && !is_partial);
        assert_eq!(missed.lost_at, None);
    }
}

#[test]
fn a_new_member_is_stale_only_if_its_state_came_from_the_stale_peer() {
    for (sources, is_stale) in [(&[MemberId(3)][..], false), (&[MemberId(3), MemberId(2)], true)] {
        let mut missed = MissedUpdates::default();
        missed.stale_sources.insert(MemberId(2));
        missed.record_synced_from(sources);
        assert_eq!(missed.is_stale(), is_stale);
    }
}

#[test]
fn a_report_prevents_a_loss_only_if_it_covers_the_gap() {
    let later = |voters| Some(Term { number: 2, ..term(voters) });
    for (term, is_stale, vouches) in [
        (later(&[2]), false, true),
        (later(&[2]), true, true),
        (later(&[1]), true, false),
        (Some(term(&[1, 2])), false, false),
        (Some(Term { group: 2, number: 2, ..term(&[4]) }), false, false),
        (None, false, false),
    ] {
        let (mut missed, report) =
            (MissedUpdates::default(), GapReport { is_stale, is_partial: false, term });
        missed.record_gap(
            RETURN,
            &self::term(&[1, 2]),
            Cause::Absence { has_directories: false, reports_loss: true },
        );
        check(&mut missed, 1, &[2], &[2, 4]);
        assert!(missed.blocks_updates(&member_table(&[2, 4])));
        missed.gap.as_mut().unwrap().record_report(MemberId(4), report.clone());
        check(&mut missed, 2, &[2], &[2, 4]);
        missed.record_match(RETURN, MemberId(4), LATER, &member_table(&[2, 4]));
        assert_eq!((missed.lost_at.is_none(), missed.is_stale()), (vouches, false), "{report:?}");
    }
}

#[test]
fn a_member_vouches_only_for_a_group_that_it_has_followed_without_a_loss() {
    let (mut missed, term) = (MissedUpdates::default(), term(&[1, 2]));
    missed.record_up_to_date(MemberId(4), &term);
    assert_eq!(missed.complete_before(&term), None);
    missed.record_up_to_date(MemberId(1), &term);
    assert_eq!(missed.complete_before(&term), Some(&term));
    missed.record_gap(RETURN, &term, Cause::Absence { has_directories: false, reports_loss: true });
    (1..=2).for_each(|secs| _ = check(&mut missed, secs, &[2], &[2]));
    assert_eq!((missed.is_stale(), missed.complete_before(&term)), (false, None));
}

#[test]
fn an_offload_from_before_the_latest_absence_closes_no_gap() {
    let (mut missed, member_table, report) = (returned(), member_table(&[2, 3]), GapReport::default());
    let earlier = missed.handle_offer(MemberId(3), 0, &report, &member_table);
    missed.record_gap(
        RETURN,
        &term(&[1, 2, 3]),
        Cause::Absence { has_directories: false, reports_loss: true },
    );
    let later = missed.handle_offer(MemberId(3), earlier, &report, &member_table);
    assert!(missed.is_stale());
    assert_eq!(
        (missed.handle_offer(MemberId(3), later, &report, &member_table), missed.is_stale()),
        (0, false)
    );
}
