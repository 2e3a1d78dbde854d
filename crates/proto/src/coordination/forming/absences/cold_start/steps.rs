//! Feeds [`ColdStart`](super::ColdStart): exchanges the saved voter lists (`U12`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::Locks;
use hearsay_locks::types::LockRule;

use super::{ColdStartView, Contacts, has_storage};
use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::saved_rows::Write;
use crate::shared::wire::{Message, SavedVoters, Survivors};
use crate::time::{Mono, Now};

/// Number of random peers to which a member periodically sends its saved voter list while voters are missing.
const VOTER_LIST_FANOUT: usize = 3;

impl Forming {
    /// Whether the cluster uses atomic updates, and no directory can have one that this member lacks.
    fn is_current(&self) -> bool {
        self.cold_start.is_current() && !self.missed.may_need_directories()
    }

    /// Starts to wait for the directories of the saved voters, if those may have the only copy of an update.
    fn await_lost_sources(&mut self, now: Mono, member_table: &MemberTable) {
        if let Some(given_up) = self.missed.take_need_for_directories(member_table) {
            self.cold_start.await_directories(now, given_up);
        }
    }

    /// Gives up the updates that only missing members have.
    pub(in crate::coordination::forming) fn give_up_updates(
        &mut self,
        now: Mono,
        member_table: &MemberTable,
    ) {
        self.await_lost_sources(now, member_table);
        self.missed.give_up_all();
    }

    /// Records that an operator has removed the member `id`, and with it the updates that only it has.
    pub(in crate::coordination::forming) fn record_removal(&mut self, id: MemberId) {
        self.missed.record_removal(id, self.cold_start.saved.is_listed(id));
        self.cold_start.record_removal(id);
    }

    /// Appends the rows that have changed to `writes`.
    pub fn save(&mut self, member_table: &MemberTable, writes: &mut Vec<Write>) {
        self.cold_start.save(member_table, writes);
    }

    /// See [`ColdStart::handle_survivors`](super::ColdStart::handle_survivors).
    pub fn handle_survivors(
        &mut self,
        now: Now,
        from: MemberId,
        report: &Survivors,
        member_table: &MemberTable,
    ) {
        self.cold_start.handle_survivors(now, from, report, member_table);
    }

    /// Whether atomic updates are blocked because a missing voter or its directory may have newer values. If so,
    /// this member neither completes the reads of its own updates nor responds to those of peers.
    pub fn blocks_updates(&self, view: &View<'_>) -> bool {
        if view.config.locks.experiment_disables(LockRule::SavedVoters) {
            return false;
        }
        self.missed.blocks_updates(view.member_table) || self.cold_start.blocks_updates(view.member_table)
    }

    /// Sends this member's saved voter list to a peer, unless neither member has storage. `is_request` asks the peer
    /// to respond with its own list.
    pub(in crate::coordination::forming) fn report_saved_voters(
        &self,
        cx: &mut Context<'_>,
        to: MemberId,
        is_request: bool,
    ) {
        let member_table = cx.view.member_table;
        if has_storage(to, member_table) || has_storage(member_table.my_id(), member_table) {
            let (report, survivors) = self.cold_start.report(is_request, member_table);
            let report = SavedVoters { is_current: self.is_current(), ..report };
            let messages =
                [Message::SavedVoters(report)].into_iter().chain(survivors.map(Message::Survivors));
            cx.actions.extend(messages.map(|message| Action::Send { to, message }));
        }
    }

    fn report_saved_voters_to_all(&self, cx: &mut Context<'_>) {
        let member_table = cx.view.member_table;
        member_table
            .live_ids()
            .filter(|id| *id != member_table.my_id())
            .for_each(|to| self.report_saved_voters(cx, to, false));
    }

    /// Introduces the voters to a joining member, and sends it the saved voter list if this member has all confirmed
    /// updates. A member that restarts into a running cluster thus learns that it need not wait for missing voters.
    pub fn handle_admitted(&mut self, cx: &mut Context<'_>, id: MemberId) {
        self.introduce_voters(cx, id);
        if self.is_current() {
            self.report_saved_voters(cx, id, false);
        }
    }

    /// Returns whether this member may respond to the read request (RESERVE) of a peer's atomic update. If this
    /// member may lack confirmed updates, it first sends its saved voter list, so that a requester without storage
    /// also waits for the missing voters.
    pub fn handle_update_read(&mut self, cx: &mut Context<'_>, from: MemberId) -> bool {
        self.missed.record_update();
        if !self.is_current() {
            self.report_saved_voters(cx, from, true);
        }
        self.record_participation(&cx.view);
        !self.blocks_updates(&cx.view)
    }

    fn record_participation(&mut self, view: &View<'_>) {
        if self.is_current() && !view.config.locks.experiment_disables(LockRule::MissedUpdates) {
            self.cold_start.record_participation(view.member_table);
        }
    }

    /// Records that all live members have responded to the read phase of a local update.
    pub fn record_completed_read(&mut self, cx: &mut Context<'_>) {
        self.record_participation(&cx.view);
        let Some(term) = cx.locks.term() else { return };
        let is_first = self.cold_start.record_update(term, cx.view.member_table);
        if is_first {
            self.report_saved_voters_to_all(cx);
        }
    }

    pub fn handle_saved_voters(&mut self, cx: &mut Context<'_>, from: MemberId, report: &SavedVoters) {
        self.saved_term.record_exits(&report.former_ids);
        self.saved_term.record_exits(&report.given_up);
        self.await_lost_sources(cx.now.mono, cx.view.member_table);
        if !self.missed.may_need_directories() {
            self.cold_start.handle_report(cx.now, from, report, cx.view.member_table);
        }
        if report.is_request {
            self.report_saved_voters(cx, from, false);
        }
    }

    /// Makes all members stop waiting for the named voter. Returns false if updates were not waiting for it.
    pub fn give_up_directory(&mut self, cx: &mut Context<'_>, name: &str) -> bool {
        let was_awaited = self.cold_start.give_up(cx.now.mono, name, cx.view.member_table);
        if was_awaited {
            self.report_saved_voters_to_all(cx);
        }
        was_awaited
    }

    pub(in crate::coordination::forming) fn cold_start_deadline(
        &self,
        view: &View<'_>,
        locks: &Locks,
    ) -> Mono {
        self.cold_start.deadline(locks.term(), view.join.has_all_it_can_store, view.member_table)
    }

    pub(in crate::coordination::forming) fn run_cold_start_timer(&mut self, cx: &mut Context<'_>) {
        self.detect_minority(cx);
        let member_table = cx.view.member_table;
        // Without a quorum no update runs anyway, and the voters may only be partitioned.
        if cx.locks.term().is_some_and(|term| term.is_quorum(&BTreeSet::new(), |id| member_table.is_live(id)))
        {
            self.await_lost_sources(cx.now.mono, member_table);
        }
        let presume_dead_after = cx.view.config.locks.presume_dead_after.map(Duration::from_micros);
        if self.cold_start.is_giving_up(cx.now.mono, presume_dead_after, member_table) {
            self.give_up_updates(cx.now.mono, member_table);
        }
        let catch_up = self.missed.unmatched_voters(cx.now.mono, member_table);
        let view = ColdStartView {
            member_table,
            term: cx.locks.term(),
            is_synced: cx.view.join.has_all_it_can_store,
            presume_dead_after,
            catch_up: catch_up.as_ref().map(|(age, voters)| (*age, voters.as_slice())),
            has_exited: &|id| cx.locks.counts_as_exited(id),
        };
        let Some(Contacts { unmerged, asked }) = self.cold_start.handle_timeout(cx.now.mono, &view) else {
            return;
        };
        // In a large cluster, regular heartbeats might never reach these members.
        cx.actions.extend(unmerged.into_iter().filter(|id| member_table.is_live(*id)).map(Action::Compare));
        let Some(mut peers) = asked else { return };
        peers.extend(member_table.pick_live(cx.rng, VOTER_LIST_FANOUT));
        peers.retain(|id| *id != member_table.my_id() && member_table.is_live(*id));
        peers.sort_unstable();
        peers.dedup();
        peers.into_iter().for_each(|to| self.report_saved_voters(cx, to, true));
    }
}
