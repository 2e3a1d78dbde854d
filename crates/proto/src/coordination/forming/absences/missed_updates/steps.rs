//! Feeds [`MissedUpdates`](super::MissedUpdates): detects absences (`U13`), and forwards what the engine observes.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::Term;

use super::gap::{Cause, GapView};
use crate::coordination::forming::absences::cold_start::has_storage;
use crate::coordination::forming::{Context, Forming};
use crate::shared::config::Config;
use crate::shared::member::{Incarnation, Liveness, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::moment::Moment;
use crate::time::{Now, Second};

/// How long a member searches for a voucher among near peers before it reports a loss.
const VOUCHER_SEARCH_TIME: Duration = Duration::from_secs(1);
/// Locks need no wait after a shorter pause or silence, because grants list the writes of twice this time (`L35`).
const BRIEF_ABSENCE_MAX: Duration = Duration::from_millis(7_500);

/// Whether peers may have declared a member dead that was paused for `pause`, or has heard no peer for `silence`.
fn may_count_as_dead(Config { detector, .. }: &Config, pause: Duration, silence: Duration) -> bool {
    pause >= detector.patience || silence >= detector.patience.max(detector.beat_period * 3 / 2)
}

/// Whether the member `id` is listed as dead, but may still be running.
fn may_return(cx: &Context<'_>, id: MemberId) -> bool {
    let member_table = cx.view.member_table;
    if member_table.liveness(id) != Some(Liveness::Dead) || cx.locks.counts_as_exited(id) {
        return false;
    }
    let after = cx.view.config.locks.presume_dead_after.map(Duration::from_micros);
    member_table.presumable_from(id).zip(after).is_none_or(|(from, after)| cx.now.mono < from + after)
}

impl Forming {
    /// Whether the voters for which `is_away` holds could confirm updates on their own.
    fn could_continue_without_me(&self, cx: &Context<'_>, is_away: impl Fn(MemberId) -> bool) -> bool {
        let Some(term) = cx.locks.term() else { return false };
        let exited: BTreeSet<MemberId> = term
            .voters
            .iter()
            .copied()
            .filter(|id| self.has_exit_evidence(&cx.view, cx.locks, *id))
            .collect();
        term.is_quorum(&exited, |id| id != cx.view.member_table.my_id() && is_away(id))
    }

    /// Records that the other voters may have declared this member dead, and confirmed updates without it.
    pub fn record_absence(&mut self, cx: &mut Context<'_>) {
        let term = cx.locks.term().filter(|_| self.could_continue_without_me(cx, |_| true));
        let (Some(term), member_table) = (term, cx.view.member_table) else { return };
        let has_directories = self.cold_start.has_peer_directories(member_table);
        if has_directories {
            self.cold_start.compare_again(cx.now.mono);
        }
        let lacks_storage =
            |id: &MemberId| member_table.profile(*id).is_some() && !has_storage(*id, member_table);
        let reports_loss = !has_directories || term.voters.iter().any(lacks_storage);
        let has_directories = has_directories && !self.cold_start.is_waiting();
        self.missed.record_gap(cx.now, term, Cause::Absence { has_directories, reports_loss });
    }

    /// Checks whether this member has been paused or has heard no peer for long enough to be declared dead. It
    /// cannot rely on being told, because the members that declared it dead may have exited.
    pub fn detect_absence(&mut self, cx: &mut Context<'_>, pause: Duration, silence: Duration) {
        if !may_count_as_dead(cx.view.config, pause, silence) {
            return;
        }
        // A brief absence adds no wait for locks, but must not cancel the wait for an earlier gap.
        let has_awaited_all_gaps = self.missed.gap_awaited_by_locks == self.missed.gap_number;
        let is_brief = pause.max(silence) < BRIEF_ABSENCE_MAX;
        self.record_absence(cx);
        if is_brief && has_awaited_all_gaps {
            self.record_lock_wait();
        }
    }

    /// Checks whether a peer still suspects this member long after its refutation, because that peer cannot hear it.
    pub fn handle_suspicion(&mut self, cx: &mut Context<'_>, incarnation: Incarnation) {
        if self.missed.track_suspicion(cx.now.mono, incarnation) >= cx.view.config.detector.patience / 2 {
            self.record_absence(cx);
        }
    }

    /// Checks whether this member is on the minority side of a partition. The other side may have suspected it
    /// first, so half of the patience counts.
    pub fn detect_minority(&mut self, cx: &mut Context<'_>) {
        let is_cut_off = self.could_continue_without_me(cx, |id| !cx.view.member_table.is_alive(id));
        let lasted = self.missed.track_cut_off(cx.now.mono, is_cut_off);
        if lasted.is_some_and(|lasted| lasted >= cx.view.config.detector.patience / 2) {
            self.record_absence(cx);
        }
    }

    /// Checks whether this member has caught up, must search for a voucher, or has lost updates.
    pub(in crate::coordination::forming) fn check_gap(&mut self, cx: &mut Context<'_>) {
        let (now, member_table, term) = (cx.now, cx.view.member_table, cx.locks.term());
        let may_return = |id| may_return(cx, id);
        let search_time = cx.view.observed.farthest_round_trip().timeout(VOUCHER_SEARCH_TIME, 4);
        self.missed.check(now.mono, &GapView { member_table, term, may_return: &may_return, search_time });
        self.poll_for_voucher(cx);
    }

    /// Checks whether this member has caught up or lost updates, and whether it has been absent again.
    pub fn check_missed_updates(&mut self, cx: &mut Context<'_>, pause: Duration, silence: Duration) {
        let member_table = cx.view.member_table;
        if let Some(term) = cx.locks.term().filter(|_| cx.view.join.is_synced) {
            self.missed.inherit_gap(cx.now, term, member_table);
            self.missed.record_up_to_date(member_table.my_id(), term);
        }
        if self.missed.gap.is_some() {
            self.check_gap(cx);
        }
        let Some(term) = cx.locks.term().filter(|term| term.voters != [member_table.my_id()]) else {
            self.missed.cut_off_since = None;
            return;
        };
        if self.missed.take_change(member_table, term) {
            self.detect_minority(cx);
        }
        self.detect_absence(cx, pause, silence);
    }

    /// Records that lock holders may have written without this member before the snapshot `until` (`U8`).
    pub fn record_missed_writes(&mut self, until: Moment) {
        self.missed.votes_from = Some(until);
    }

    /// Records that locks have begun to wait for the writes of the current gap (`S15`).
    pub fn record_lock_wait(&mut self) {
        self.missed.gap_awaited_by_locks = self.missed.gap_number;
    }

    /// Records that this member's entries equal those of a voter in the snapshot `settled`.
    pub fn record_voter_match(&mut self, settled: Moment) {
        self.missed.votes_from.take_if(|until| settled.has_reached(*until));
    }

    /// Records that this member may become synced from the state of a stale peer.
    pub fn record_stale_source(&mut self, id: MemberId, member_table: &MemberTable) {
        self.missed.stale_sources.retain(|id| member_table.liveness(*id).is_some());
        self.missed.stale_sources.insert(id);
    }

    /// Records that this member has become synced from `sources` alone.
    pub fn record_synced_from(&mut self, sources: &[MemberId], member_table: &MemberTable) {
        // The record of a stale source is dropped with its member.
        if sources.iter().all(|id| member_table.liveness(*id).is_some()) {
            self.missed.record_synced_from(sources);
        }
    }

    /// Records that this member begins an update.
    pub fn record_update(&mut self) {
        self.missed.record_update();
    }

    /// Records what the header of a peer's datagram says about its updates. Call it only while this member is synced
    /// or stale.
    pub fn record_sender(&mut self, id: MemberId, is_up_to_date: bool, is_partial: bool, term: &Term) {
        match &mut self.missed.gap {
            Some(gap) => gap.record_sender(id, is_up_to_date, is_partial, term),
            None if is_up_to_date => self.missed.record_up_to_date(id, term),
            None => {}
        }
    }

    /// The members to compare entries with, after a match with any peer in the snapshot `settled`.
    pub fn take_comparisons(
        &mut self,
        now: Now,
        settled: Second,
        member_table: &MemberTable,
    ) -> Vec<MemberId> {
        self.missed.gap.as_mut().map_or_else(Vec::new, |gap| gap.take_comparisons(now, settled, member_table))
    }
}
