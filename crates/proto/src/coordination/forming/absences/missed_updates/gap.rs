//! A *gap*: the updates that a member may have missed, and the members that can supply them (`U13`).
//!
//! They are on a quorum of the voters from the absence, and on each *voucher*: a member that has missed nothing up to
//! a later term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_locks::types::Term;

use super::absence::Absence;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::GapReport;
use crate::time::{Mono, Now, Second};

/// Bounds of the interval at which a member without a voucher polls its peers.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Maximum number of stored reports. A full table drops the one with the lowest member ID.
const REPORTS_MAX: usize = 16;

/// What [`Gap::check`] needs from the other components.
pub(super) struct GapView<'a> {
    pub member_table: &'a MemberTable,
    pub term: Option<&'a Term>,
    /// Whether a member that is not live may still be running.
    pub may_return: &'a dyn Fn(MemberId) -> bool,
    /// How long to search for a voucher before the updates count as lost.
    pub search_time: Duration,
}

/// Why a member may have missed updates.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// The voters may have declared it dead.
    Absence { has_directories: bool, reports_loss: bool },
    /// It has copied the state of a stale peer.
    StaleSource { is_voter: bool },
}

/// Whether the directories of the saved voters have the missed updates too (`U12`).
#[derive(Clone, PartialEq, Eq)]
enum Directories {
    None,
    /// They are needed if too many voters exit, except those of the voters that an operator has `given_up`.
    Fallback {
        given_up: Vec<MemberId>,
    },
    /// The cold start waits for them, because of this gap alone.
    Awaited,
}

/// Where the missed updates were at the last check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Supply {
    Reachable,
    Unreachable,
    /// On no running member that this one knows of, since this time.
    Unknown(Mono),
    Lost,
}

#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Gap {
    absence: Absence,
    /// Whether `absence` has a replaced or inherited term, whose quorums need not have the updates.
    has_later_term: bool,
    /// The voters of later terms whose last datagram said that they are synced and not stale.
    /// The value is false for one that lacks entries for another reason, so that a match with it proves nothing.
    later_voters: BTreeMap<MemberId, bool>,
    /// What peers have reported of their own gaps.
    reports: BTreeMap<MemberId, GapReport>,
    directories: Directories,
    /// False if directories can be awaited instead, or if the loss is known already.
    reports_loss: bool,
    supply: Supply,
    /// The unreachable voters that updates wait for.
    awaited: Vec<MemberId>,
    /// When `awaited` was last empty.
    unblocked_at: Mono,
    /// When to poll the peers; `None` while this member needs no further voucher.
    poll_at: Option<Mono>,
    /// The last snapshot that has led to a comparison with the voters.
    compared: Second,
}

impl Gap {
    pub fn new(now: Now, term: &Term) -> Gap {
        Gap {
            absence: Absence::new(now, term),
            has_later_term: false,
            later_voters: BTreeMap::new(),
            reports: BTreeMap::new(),
            directories: Directories::None,
            reports_loss: false,
            supply: Supply::Reachable,
            awaited: Vec::new(),
            unblocked_at: now.mono,
            poll_at: None,
            compared: Second(0),
        }
    }

    pub fn absence(&self) -> &Absence {
        &self.absence
    }

    /// Records that this member may have missed updates up to now.
    pub fn extend(&mut self, now: Now, cause: Cause) {
        self.absence.extend(now);
        match cause {
            Cause::Absence { has_directories, reports_loss } => {
                self.reports_loss |= reports_loss;
                if has_directories && !self.may_need_directories() {
                    self.directories = Directories::Fallback { given_up: Vec::new() };
                }
            }
            Cause::StaleSource { is_voter } => {
                self.reports_loss = true;
                // The peer's absence may have begun in an earlier term.
                self.has_later_term |= !is_voter;
            }
        }
    }

    /// The term in which the gap began, if this member knows it.
    pub fn first_term(&self) -> Option<&Term> {
        (!self.has_later_term).then_some(&self.absence.term)
    }

    /// Records what the header of a peer's datagram says. Before the `term` changes, a quorum is better evidence,
    /// because the peer may not have noticed its own absence.
    pub fn record_sender(&mut self, id: MemberId, is_up_to_date: bool, is_partial: bool, term: &Term) {
        if is_up_to_date && self.is_later_voter(id, term) {
            self.later_voters.insert(id, !is_partial);
        } else {
            self.later_voters.remove(&id);
        }
        let is_outdated = |report: &GapReport| {
            let has_fallen_behind = !report.is_stale && !is_up_to_date;
            has_fallen_behind || report.is_partial != is_partial
        };
        if self.reports.get(&id).is_some_and(is_outdated) {
            self.reports.remove(&id);
        }
    }

    /// Whether `id` votes in a term after the one in which the gap began. `term` is the current one.
    fn is_later_voter(&self, id: MemberId, term: &Term) -> bool {
        let earlier = &self.absence.term;
        if self.has_later_term && earlier.voters.contains(&id) {
            return true;
        }
        let has_term_changed = term.group == earlier.group && term != earlier;
        has_term_changed && term.voters.contains(&id)
    }

    pub fn record_report(&mut self, from: MemberId, report: GapReport) {
        if self.reports.remove(&from).is_none() && self.reports.len() >= REPORTS_MAX {
            self.reports.pop_first();
        }
        self.reports.insert(from, report);
    }

    /// Whether the sender of `report` has the missed updates, except those that alive members have.
    fn vouches(&self, report: &GapReport, member_table: &MemberTable) -> bool {
        let Some(term) = &report.term else { return false };
        if term.group != self.absence.term.group {
            return false;
        }
        // The sender may have missed the same updates.
        if self.first_term().is_some_and(|first| term.number <= first.number) {
            return false;
        }
        !report.is_stale || term.is_quorum(&BTreeSet::new(), |id| member_table.is_alive(id))
    }

    /// Whether the entries of the sender of `report` close the gap, or reduce it to that sender's own. A full peer
    /// can only tell a new member in which term the inherited gap began.
    fn is_narrowed_by(&self, report: &GapReport, member_table: &MemberTable) -> bool {
        if !self.vouches(report, member_table) {
            return false;
        }
        let names_first_term = report.is_stale && self.has_later_term;
        !report.is_partial || names_first_term
    }

    fn has_voucher(&self, member_table: &MemberTable) -> bool {
        if self.later_voters.keys().any(|id| member_table.is_alive(*id)) {
            return true;
        }
        self.reports
            .iter()
            .any(|(id, report)| member_table.is_alive(*id) && self.vouches(report, member_table))
    }

    /// See [`MissedUpdates::needs_voucher`](super::MissedUpdates::needs_voucher).
    pub fn needs_voucher(&self, member_table: &MemberTable) -> bool {
        self.has_later_term && !self.has_voucher(member_table)
    }

    /// Whether a copy of the entries of `peer` would bring this member closer to having all updates.
    pub fn gains_from(&self, peer: MemberId, report: &GapReport, member_table: &MemberTable) -> bool {
        if self.is_narrowed_by(report, member_table) {
            return true;
        }
        !self.has_later_term && self.absence.outstanding(member_table).any(|id| id == peer)
    }

    /// Records that this member has all entries that `peer` had after the absence, when its `report` held. Returns
    /// whether that closes the gap.
    pub fn record_copy(&mut self, peer: MemberId, report: &GapReport, member_table: &MemberTable) -> bool {
        if let Some(term) = report.term.as_ref().filter(|_| self.is_narrowed_by(report, member_table)) {
            if !report.is_stale {
                return true;
            }
            self.absence.replace_term(term);
            self.has_later_term = false;
        }
        if !self.has_later_term {
            self.absence.record_match(peer);
        }
        debug_assert!(
            !self.has_later_term || !self.absence.has_matches(),
            "voters of a later term count towards the quorum of the absence"
        );
        self.absence.is_over(member_table)
    }

    /// As [`Gap::record_copy`], for equal entries in the snapshot of second `settled`.
    pub fn record_match(
        &mut self,
        now: Now,
        peer: MemberId,
        settled: Second,
        member_table: &MemberTable,
    ) -> bool {
        if !self.absence.precedes(now, settled) {
            return false;
        }
        // A header does not say whether its sender waits for directories itself.
        if self.later_voters.get(&peer) == Some(&true) && !self.may_need_directories() {
            return true;
        }
        let report = self.reports.get(&peer).cloned().unwrap_or_default();
        self.record_copy(peer, &report, member_table)
    }

    /// The members to compare entries with, after a match with any peer in the snapshot `settled`. Asking earlier
    /// would make the voters repair every returning member of a large cluster.
    pub fn take_comparisons(
        &mut self,
        now: Now,
        settled: Second,
        member_table: &MemberTable,
    ) -> Vec<MemberId> {
        // After a loss, the remaining voters are too few to be sure, but any of them may still have the updates.
        let has_sources = matches!(self.supply, Supply::Reachable | Supply::Lost);
        if !has_sources || settled == self.compared || !self.absence.precedes(now, settled) {
            return Vec::new();
        }
        self.compared = settled;
        let voters = self.later_voters.iter().filter(|(_, is_complete)| **is_complete).map(|(id, _)| *id);
        let others = self.reports.iter().filter(|(_, report)| self.is_narrowed_by(report, member_table));
        let voucher = voters.chain(others.map(|(id, _)| *id)).find(|id| member_table.is_alive(*id));
        voucher.map_or_else(|| self.absence.unmerged(member_table), |id| vec![id])
    }

    /// Records that an operator has removed the member `id`, and so knows of the loss. `is_saved` is whether it is a
    /// saved voter.
    pub fn record_removal(&mut self, id: MemberId, is_saved: bool) {
        self.reports_loss &= !self.absence.term.voters.contains(&id);
        if let Directories::Fallback { given_up } = &mut self.directories
            && is_saved
            && !given_up.contains(&id)
        {
            given_up.push(id);
        }
    }

    pub fn may_need_directories(&self) -> bool {
        matches!(self.directories, Directories::Fallback { .. })
    }

    fn needs_directories(&self, member_table: &MemberTable) -> bool {
        if !self.may_need_directories() {
            return false;
        }
        self.has_later_term || !self.absence.is_covered(member_table)
    }

    /// Once only directories may have the missed updates, returns the voters that an operator has given up.
    pub fn take_need_for_directories(&mut self, member_table: &MemberTable) -> Option<Vec<MemberId>> {
        let Directories::Fallback { given_up } = &self.directories else { return None };
        let given_up = self.needs_directories(member_table).then(|| given_up.clone())?;
        self.directories = Directories::Awaited;
        Some(given_up)
    }

    pub fn awaits_directories(&self) -> bool {
        self.directories == Directories::Awaited
    }

    /// Whether this member has yet to find out where the missed updates are.
    pub fn is_undecided(&self, member_table: &MemberTable) -> bool {
        matches!(self.supply, Supply::Unknown(_)) || self.needs_directories(member_table)
    }

    pub fn is_lost(&self) -> bool {
        self.supply == Supply::Lost
    }

    /// Returns true once for a loss that the user must learn of.
    pub fn take_loss(&mut self) -> bool {
        self.is_lost() && std::mem::take(&mut self.reports_loss)
    }

    /// The unreachable voters that updates wait for, and since when.
    pub fn awaited(&self) -> Option<(&[MemberId], Mono)> {
        (!self.awaited.is_empty()).then_some((&self.awaited, self.unblocked_at))
    }

    /// Whether this member relies on the voters of the current `term` instead of those from its absence. A non-voter
    /// does not wait for replaced voters. If a current voter is stale, that voter blocks updates.
    fn relies_on_current_voters(&self, term: &Term, member_table: &MemberTable) -> bool {
        if term.group != self.absence.term.group || term.voters.contains(&member_table.my_id()) {
            return false;
        }
        !self.absence.is_covered_by(|id| member_table.is_alive(id) || term.voters.contains(&id))
    }

    /// Whether the voter `id` from the absence is unreachable, but can still supply the updates in `term`.
    fn is_worth_awaiting(&self, id: MemberId, term: &Term, view: &GapView<'_>) -> bool {
        if view.member_table.is_alive(id) {
            return false;
        }
        // It is only suspect.
        if view.member_table.is_live(id) {
            return true;
        }
        term.group == self.absence.term.group && (view.may_return)(id)
    }

    /// Whether updates could run in `term`, and this member has no voter or directory left to wait for.
    fn has_nothing_to_await(&self, term: &Term, member_table: &MemberTable) -> bool {
        if !self.awaited.is_empty() || self.may_need_directories() {
            return false;
        }
        term.is_quorum(&BTreeSet::new(), |id| member_table.is_live(id))
    }

    /// Checks whether updates can run in the current term, and whether the missed updates may be lost.
    pub fn check(&mut self, now: Mono, view: &GapView<'_>) {
        let GapView { member_table, search_time, .. } = *view;
        let term = &view.term.unwrap_or(&self.absence.term).clone();
        if self.relies_on_current_voters(term, member_table) {
            self.absence.replace_term(term);
            self.has_later_term = true;
        }
        self.later_voters.retain(|id, _| term.voters.contains(id) || self.absence.term.voters.contains(id));
        self.reports.retain(|id, _| member_table.is_live(*id));
        // A suspect does not count, because a round that this member answers now may finish after its death.
        let is_reachable =
            self.absence.is_covered_by(|id| member_table.is_alive(id)) || self.has_voucher(member_table);
        let is_exposed = !is_reachable && self.absence.term != *term;
        let is_awaited = |id: &MemberId| is_exposed && self.is_worth_awaiting(*id, term, view);
        self.awaited = self.absence.outstanding(member_table).filter(is_awaited).collect();
        if self.awaited.is_empty() {
            self.unblocked_at = now;
        }
        let is_missing = is_exposed && self.has_nothing_to_await(term, member_table);
        self.supply = match self.supply {
            _ if is_reachable => Supply::Reachable,
            _ if !is_missing => Supply::Unreachable,
            Supply::Unknown(since) if now < since + search_time => Supply::Unknown(since),
            Supply::Unknown(_) | Supply::Lost => Supply::Lost,
            Supply::Reachable | Supply::Unreachable => {
                self.poll_at = None;
                Supply::Unknown(now)
            }
        };
        if self.is_lost() {
            debug_assert!(self.awaited.is_empty(), "updates count as lost while a voter is awaited");
            (self.has_later_term, self.directories) = (false, Directories::None);
        }
        let is_searching = is_exposed && !self.is_lost();
        let polls = is_searching || self.needs_voucher(member_table);
        self.poll_at = polls.then(|| self.poll_at.unwrap_or(now));
    }

    pub fn poll_at(&self) -> Option<Mono> {
        self.poll_at
    }

    /// Whether to poll the peers for their reports now.
    pub fn take_poll(&mut self, now: Mono) -> bool {
        let Some(at) = self.poll_at.as_mut().filter(|at| **at <= now) else { return false };
        let is_urgent = matches!(self.supply, Supply::Unknown(_));
        let max = if is_urgent { POLL_INTERVAL_MIN } else { POLL_INTERVAL_MAX };
        *at = now + (self.absence.age(now) / 8).clamp(POLL_INTERVAL_MIN, max);
        true
    }
}
