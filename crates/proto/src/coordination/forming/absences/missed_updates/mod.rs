//! Owns the fact that this member may have missed updates (`U8`, `U13`).
//!
//! An absence or a copy of a stale peer opens a [`Gap`], and a match or an offload closes it. Until then this member
//! is *stale*, and the locks try to keep stale members from forming a quorum (`L27`). Where they cannot, updates wait
//! for the members or directories that have the missed updates. If there are none, this member reports a possible loss.

mod absence;
mod gap;
mod reports;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::Term;

use self::gap::{Cause, Gap, GapView};
use crate::shared::member::{Incarnation, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::moment::Moment;
use crate::time::{Mono, Now, Second};

/// How long `health()` reports a loss.
const REPORT_TTL: Duration = Duration::from_secs(3_600);

/// Decides whether this member may vote and take part in updates, and whom it waits for.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct MissedUpdates {
    gap: Option<Box<Gap>>,
    /// Changes whenever the gap opens or grows, so that an offload that began earlier does not close it. Never 0 then.
    gap_number: u32,
    /// The number of the last gap for which locks have waited (`S15`).
    gap_awaited_by_locks: u32,
    /// The stale peers whose state this member may be copying. They open a gap once it is synced and knows the voters.
    stale_sources: BTreeSet<MemberId>,
    /// The group in which this member has been up to date beside a voter. A member that founded its own state has no
    /// gap either, but cannot vouch for a group that it meets later.
    followed_group: Option<u64>,
    /// The snapshot in which this member must match a voter before it becomes one (`U8`). Any voter will do,
    /// so that locks never wait for a gap that cannot close.
    votes_from: Option<Moment>,
    /// Since when voters that could continue without this member have been suspect or dead.
    cut_off_since: Option<Mono>,
    /// The newest incarnation of this member that a peer has suspected, and when this member first heard of that.
    suspected: Option<(Incarnation, Mono)>,
    has_seen_update: bool,
    lost_at: Option<Mono>,
    /// The change counter of the member table, and the number of the term, at the last check.
    checked_changes: (u64, u64),
}

impl MissedUpdates {
    /// Whether this member may have missed updates.
    pub fn is_stale(&self) -> bool {
        self.gap.is_some() || !self.stale_sources.is_empty()
    }

    /// Whether a gap has opened or grown since locks last began to wait for the missed writes. A coordinator that has
    /// kept its role up to `term` has granted every lock itself, so its gap does not count.
    pub fn has_new_gap(&self, me: MemberId, term: &Term) -> bool {
        let Some(gap) = &self.gap else { return false };
        if self.gap_awaited_by_locks == self.gap_number {
            return false;
        }
        let has_kept_role = |first: &Term| first.coordinator == me && term.coordinator == me;
        !gap.first_term().is_some_and(has_kept_role)
    }

    /// Whether voters that could continue without this member are suspect or dead.
    pub fn is_cut_off(&self) -> bool {
        self.cut_off_since.is_some()
    }

    /// Whether this member may accept an invitation to vote (`U8`).
    pub fn may_vote(&self) -> bool {
        self.votes_from.is_none()
    }

    /// Whether this member may have missed updates that no reachable member has.
    pub(super) fn blocks_updates(&self, member_table: &MemberTable) -> bool {
        self.awaited().is_some() || self.gap.as_ref().is_some_and(|gap| gap.is_undecided(member_table))
    }

    /// Whether this member's own updates must wait for a voucher. A stale voter answers as soon as it reaches the
    /// members that have the updates, but only its report shows whether this member's round includes them.
    pub fn needs_voucher(&self, member_table: &MemberTable) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.needs_voucher(member_table))
    }

    /// The unreachable voters that updates wait for, and since when. A cluster without updates waits for nobody.
    pub fn awaited(&self) -> Option<(&[MemberId], Mono)> {
        self.gap.as_ref().filter(|_| self.has_seen_update)?.awaited()
    }

    /// The time since this member returned or copied a stale peer; `None` once it has caught up.
    pub fn stale_for(&self, now: Mono) -> Option<Duration> {
        self.gap.as_ref().map(|gap| gap.absence().age(now))
    }

    /// The time since the last possible loss; `None` after an hour.
    pub fn lost_ago(&self, now: Mono) -> Option<Duration> {
        self.lost_at.map(|at| now.since(at)).filter(|ago| *ago < REPORT_TTL)
    }

    /// Whether this member knows that the cluster uses updates.
    pub fn has_seen_update(&self) -> bool {
        self.has_seen_update
    }

    pub(super) fn record_update(&mut self) {
        self.has_seen_update = true;
    }

    /// Records that the voters of `term` may have confirmed updates that this member lacks, up to now.
    fn record_gap(&mut self, now: Now, term: &Term, cause: Cause) {
        self.gap.get_or_insert_with(|| Box::new(Gap::new(now, term))).extend(now, cause);
        self.gap_number = self.gap_number.wrapping_add(1).max(1);
    }

    /// Records that this member's entries match those of `peer` in the snapshot of second `settled`.
    pub(in crate::coordination::forming) fn record_match(
        &mut self,
        now: Now,
        peer: MemberId,
        settled: Second,
        member_table: &MemberTable,
    ) {
        self.gap.take_if(|gap| gap.record_match(now, peer, settled, member_table));
    }

    /// Records that this member has become synced from `sources` alone, whichever other peers it has tried.
    fn record_synced_from(&mut self, sources: &[MemberId]) {
        self.stale_sources.retain(|id| sources.contains(id));
    }

    /// Opens the gap of a synced member that has copied a stale peer.
    fn inherit_gap(&mut self, now: Now, term: &Term, member_table: &MemberTable) {
        if self.stale_sources.is_empty() {
            return;
        }
        self.stale_sources.clear();
        let is_voter = term.voters.contains(&member_table.my_id());
        if is_voter && self.gap.is_none() {
            // An unsynced member gets a vote only as a last resort, so an up-to-date voter is unlikely to exist.
            self.lost_at = Some(now.mono);
        }
        self.followed_group = None;
        self.record_gap(now, term, Cause::StaleSource { is_voter });
    }

    /// Records that the member `id` is synced and not stale, while this member is synced. It may be this member.
    fn record_up_to_date(&mut self, id: MemberId, term: &Term) {
        if !self.is_stale() && self.may_vote() && term.voters.contains(&id) {
            self.followed_group = Some(term.group);
        }
    }

    /// Records whether voters that could continue without this member are unreachable. Returns for how long they
    /// had been until now.
    fn track_cut_off(&mut self, now: Mono, is_cut_off: bool) -> Option<Duration> {
        let before = self.cut_off_since;
        self.cut_off_since = is_cut_off.then(|| before.unwrap_or(now));
        before.map(|since| now.since(since))
    }

    /// Records a peer's suspicion of this member. Returns for how long that suspicion has been known.
    fn track_suspicion(&mut self, now: Mono, incarnation: Incarnation) -> Duration {
        self.suspected.take_if(|(known, _)| *known < incarnation);
        now.since(self.suspected.get_or_insert((incarnation, now)).1)
    }

    /// Whether the member table or the term has changed since the last call.
    fn take_change(&mut self, member_table: &MemberTable, term: &Term) -> bool {
        let changes = (member_table.changes(), term.number);
        std::mem::replace(&mut self.checked_changes, changes) != changes
    }

    /// Whether this member would have to wait for the directories of the saved voters if those exited now.
    pub(super) fn may_need_directories(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.may_need_directories())
    }

    /// Once only directories may have the missed updates, returns the voters that an operator has given up.
    pub(super) fn take_need_for_directories(&mut self, member_table: &MemberTable) -> Option<Vec<MemberId>> {
        self.gap.as_mut()?.take_need_for_directories(member_table)
    }

    /// While this member may need directories: the time since its return, and the voters that it has yet to match.
    pub(super) fn unmatched_voters(
        &self,
        now: Mono,
        member_table: &MemberTable,
    ) -> Option<(Duration, Vec<MemberId>)> {
        let absence = self.gap.as_ref().filter(|gap| gap.may_need_directories())?.absence();
        Some((absence.age(now), absence.unmerged(member_table)))
    }

    /// See [`Gap::record_removal`].
    pub(in crate::coordination::forming) fn record_removal(&mut self, id: MemberId, is_saved: bool) {
        if let Some(gap) = &mut self.gap {
            gap.record_removal(id, is_saved);
        }
    }

    /// Gives up the missed updates, unless live voters still have them on disk.
    pub(in crate::coordination::forming) fn give_up_all(&mut self) {
        self.gap.take_if(|gap| !gap.may_need_directories());
        self.stale_sources.clear();
        self.followed_group = None;
    }

    /// When the gap must be checked again, even without an input.
    pub(in crate::coordination::forming) fn deadline(&self) -> Mono {
        self.gap.as_ref().and_then(|gap| gap.poll_at()).unwrap_or(Mono::FAR)
    }

    fn check(&mut self, now: Mono, view: &GapView<'_>) {
        self.gap.take_if(|gap| gap.absence().is_over(view.member_table));
        let Some(gap) = &mut self.gap else { return };
        gap.check(now, view);
        if gap.take_loss() {
            self.lost_at = Some(now);
        }
        if gap.is_lost() {
            self.followed_group = None;
            self.gap.take_if(|gap| gap.absence().unmerged(view.member_table).is_empty());
        }
    }
}
