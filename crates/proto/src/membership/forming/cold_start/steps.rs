//! Feeds [`ColdStart`](super::ColdStart): exchanges the saved voter lists (`U12`), and detects absences (`U13`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::Locks;
use hearsay_locks::types::LockRule;

use super::{ColdStartView, Contacts, has_storage};
use crate::membership::forming::{Action, Context, Forming, View};
use crate::shared::member::{Incarnation, MemberId};
use crate::shared::wire::{Message, SavedVoters};
use crate::time::Mono;

/// Number of random peers to which a member periodically sends its saved voter list while voters are missing.
const VOTER_LIST_FANOUT: usize = 3;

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
        term.is_quorum(&exited, |id| id != cx.view.roster.my_id() && is_away(id))
    }

    /// Records that the other voters may have declared this member dead, and confirmed updates without it.
    pub fn record_absence(&mut self, cx: &mut Context<'_>) {
        let term = cx.locks.term().filter(|_| self.could_continue_without_me(cx, |_| true));
        let (Some(term), roster) = (term, cx.view.roster) else { return };
        let has_directories = self.cold_start.has_peer_directories(roster);
        if has_directories {
            self.cold_start.record_absence(cx.now, term);
        }
        let lacks_storage = |id: &MemberId| roster.profile(*id).is_some() && !has_storage(*id, roster);
        let reports_loss = !has_directories || term.voters.iter().any(lacks_storage);
        self.cold_start.catch_up.record_absence(cx.now, term, reports_loss);
    }

    /// Checks whether this member has been paused or has heard no peer for long enough to be declared dead. It
    /// cannot rely on being told, because the members that declared it dead may have exited.
    pub fn detect_absence(&mut self, cx: &mut Context<'_>, pause: Duration, silence: Duration) {
        let detector = &cx.view.config.detector;
        if pause >= detector.patience || silence >= detector.patience.max(detector.beat_period * 3 / 2) {
            self.record_absence(cx);
        }
    }

    /// Checks whether a peer still suspects this member long after its refutation, because that peer cannot hear it.
    pub fn handle_suspicion(&mut self, cx: &mut Context<'_>, incarnation: Incarnation) {
        if self.cold_start.track_suspicion(cx.now.mono, incarnation) >= cx.view.config.detector.patience / 2 {
            self.record_absence(cx);
        }
    }

    /// Checks whether this member is on the minority side of a partition. The other side may have suspected it
    /// first, so half of the patience counts.
    pub fn detect_minority(&mut self, cx: &mut Context<'_>) {
        let is_cut_off = self.could_continue_without_me(cx, |id| !cx.view.roster.is_alive(id));
        let lasted = self.cold_start.track_cut_off(cx.now.mono, is_cut_off);
        if lasted.is_some_and(|lasted| lasted >= cx.view.config.detector.patience / 2) {
            self.record_absence(cx);
        }
    }

    /// Whether atomic updates are blocked because a missing voter or its directory may have newer values. If so,
    /// this member neither completes the reads of its own updates nor responds to those of peers.
    pub fn blocks_updates(&self, view: &View<'_>) -> bool {
        self.cold_start.blocks_updates(view.roster) && !view.config.locks.lacks(LockRule::SavedVoters)
    }

    /// Sends this member's saved voter list to a peer, unless neither member has storage. `is_request` asks the peer
    /// to respond with its own list.
    fn report_saved_voters(&self, cx: &mut Context<'_>, to: MemberId, is_request: bool) {
        let roster = cx.view.roster;
        if has_storage(to, roster) || has_storage(roster.my_id(), roster) {
            let (report, survivors) = self.cold_start.report(is_request, roster);
            let messages =
                [Message::SavedVoters(report)].into_iter().chain(survivors.map(Message::Survivors));
            cx.actions.extend(messages.map(|message| Action::Send { to, message }));
        }
    }

    fn report_saved_voters_to_all(&self, cx: &mut Context<'_>) {
        let roster = cx.view.roster;
        roster
            .live_ids()
            .filter(|id| *id != roster.my_id())
            .for_each(|to| self.report_saved_voters(cx, to, false));
    }

    /// Sends the saved voter list to a joining member if this member has all confirmed updates. A member that
    /// restarts into a running cluster thus learns that it need not wait for missing voters.
    pub fn handle_admitted(&mut self, cx: &mut Context<'_>, id: MemberId) {
        if self.cold_start.is_current() {
            self.report_saved_voters(cx, id, false);
        }
    }

    /// Returns whether this member may respond to the read request (RESERVE) of a peer's atomic update. If this
    /// member may lack confirmed updates, it first sends its saved voter list, so that a requester without storage
    /// also waits for the missing voters.
    pub fn handle_update_read(&mut self, cx: &mut Context<'_>, from: MemberId) -> bool {
        self.cold_start.catch_up.record_update();
        if !self.cold_start.is_current() {
            self.report_saved_voters(cx, from, true);
        }
        self.record_participation(&cx.view);
        !self.blocks_updates(&cx.view)
    }

    fn record_participation(&mut self, view: &View<'_>) {
        if !view.config.locks.lacks(LockRule::MissedUpdates) {
            self.cold_start.record_participation(view.roster);
        }
    }

    /// Records that all live members have responded to the read phase of a local update.
    pub fn record_completed_read(&mut self, cx: &mut Context<'_>) {
        self.record_participation(&cx.view);
        if cx.locks.term().is_some_and(|term| self.cold_start.record_update(term, cx.view.roster)) {
            self.report_saved_voters_to_all(cx);
        }
    }

    pub fn handle_saved_voters(&mut self, cx: &mut Context<'_>, from: MemberId, report: &SavedVoters) {
        self.cold_start.handle_report(cx.now, from, report, cx.view.roster);
        if report.is_request {
            self.report_saved_voters(cx, from, false);
        }
    }

    /// Makes all members stop waiting for the named voter. Returns false if updates were not waiting for it.
    pub fn give_up_directory(&mut self, cx: &mut Context<'_>, name: &str) -> bool {
        let was_awaited = self.cold_start.give_up(cx.now.mono, name, cx.view.roster);
        if was_awaited {
            self.report_saved_voters_to_all(cx);
        }
        was_awaited
    }

    pub(in crate::membership::forming) fn cold_start_deadline(&self, view: &View<'_>, locks: &Locks) -> Mono {
        self.cold_start.deadline(locks.term(), view.join.has_all_it_can_store, view.roster)
    }

    pub(in crate::membership::forming) fn run_cold_start_timer(&mut self, cx: &mut Context<'_>) {
        self.detect_minority(cx);
        let roster = cx.view.roster;
        let view = ColdStartView {
            roster,
            term: cx.locks.term(),
            is_synced: cx.view.join.has_all_it_can_store,
            presume_dead_after: cx.view.config.locks.presume_dead_after.map(Duration::from_micros),
            has_exited: &|id| cx.locks.counts_as_exited(id),
        };
        let Some(Contacts { unmerged, asked }) = self.cold_start.handle_timeout(cx.now.mono, &view) else {
            return;
        };
        // In a large cluster, regular heartbeats might never reach these members.
        cx.actions.extend(unmerged.into_iter().filter(|id| roster.is_live(*id)).map(Action::Compare));
        let Some(mut peers) = asked else { return };
        peers.extend(roster.pick_live(cx.rng, VOTER_LIST_FANOUT));
        peers.retain(|id| *id != roster.my_id() && roster.is_live(*id));
        peers.sort_unstable();
        peers.dedup();
        peers.into_iter().for_each(|to| self.report_saved_voters(cx, to, true));
    }
}
