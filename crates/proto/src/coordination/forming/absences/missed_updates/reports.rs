//! The messages with which a stale member finds a voucher (`U13`), or catches up from a leaving member (`U14`).

use std::collections::BTreeSet;

use hearsay_locks::Locks;
use hearsay_locks::types::Term;

use super::MissedUpdates;
use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{GapReport, Message};

/// How many random peers a member polls besides the voters.
const POLL_FANOUT: usize = 4;

impl MissedUpdates {
    /// The latest term before which this member has missed no update; `None` if it cannot tell.
    pub(super) fn complete_before<'a>(&'a self, current: &'a Term) -> Option<&'a Term> {
        let term = self.gap.as_ref().map_or(Some(current), |gap| gap.first_term())?;
        (self.followed_group == Some(term.group) && self.stale_sources.is_empty()).then_some(term)
    }

    /// Whether the gap is the only reason why this member waits for directories.
    fn awaits_directories(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.awaits_directories())
    }

    /// Handles a CATCH_UP_OFFER. Returns the number of the gap for which this member needs the entries, or 0.
    pub(super) fn handle_offer(
        &mut self,
        from: MemberId,
        finished: u32,
        report: &GapReport,
        member_table: &MemberTable,
    ) -> u32 {
        let Some(gap) = self.gap.as_mut().filter(|gap| gap.gains_from(from, report, member_table)) else {
            return 0;
        };
        if finished != self.gap_number {
            return self.gap_number;
        }
        if gap.first_term().is_none() {
            // Only a valid report narrows an inherited gap, and its sender may be the last voter that is not stale.
            self.followed_group = Some(gap.absence().term.group);
        }
        self.gap.take_if(|gap| gap.record_copy(from, report, member_table));
        0
    }
}

impl Forming {
    /// Describes the updates that this member has. `is_partial` is whether it lacks entries because of its limits.
    pub fn gap_report(&self, view: &View<'_>, locks: &Locks, is_partial: bool) -> GapReport {
        let may_lack_more = self.cold_start.is_waiting() && !self.missed.awaits_directories();
        let current = locks.term().filter(|_| view.join.is_synced && !may_lack_more);
        let term = current.and_then(|current| self.missed.complete_before(current)).cloned();
        GapReport { is_stale: self.missed.is_stale(), is_partial, term }
    }

    /// Requests the reports of the voters and of a few other peers, if that is due.
    pub(super) fn poll_for_voucher(&mut self, cx: &mut Context<'_>) {
        if !self.missed.gap.as_mut().is_some_and(|gap| gap.take_poll(cx.now.mono)) {
            return;
        }
        let member_table = cx.view.member_table;
        let mut peers = BTreeSet::from_iter(member_table.pick_live(cx.rng, POLL_FANOUT));
        peers.extend(cx.locks.term().iter().flat_map(|term| &term.voters));
        peers.retain(|id| *id != member_table.my_id() && member_table.is_live(*id));
        cx.actions.extend(peers.into_iter().map(|to| Action::Send { to, message: Message::GapPoll }));
    }

    pub fn handle_gap_report(&mut self, from: MemberId, report: GapReport) {
        if let Some(gap) = &mut self.missed.gap {
            gap.record_report(from, report);
        }
    }

    /// Handles and answers a leaving member's offer of all its entries.
    pub fn handle_catch_up_offer(
        &mut self,
        cx: &mut Context<'_>,
        from: MemberId,
        finished: u32,
        report: &GapReport,
    ) {
        let awaited_directories = self.missed.awaits_directories();
        let gap = self.missed.handle_offer(from, finished, report, cx.view.member_table);
        if awaited_directories && self.missed.gap.is_none() {
            self.cold_start.record_catch_up(cx.now, from);
        }
        cx.actions.push(Action::Send { to: from, message: Message::CatchUpWant { gap } });
    }
}
