//! Tells peers when this member's history began, so that all members rank versions alike (`S14`). Within one
//! group of voters the group's ID says that, so an ordinary update or join sends nothing more.

use super::Gossip;
use super::notice_limiter::Notice;
use crate::budget::Class;
use crate::entry::Version;
use crate::health::Discarded;
use crate::history::{Birth, Births, DiscardReason, Recovery, is_marked};
use crate::member::{MERGES_HISTORIES, MemberId};
use crate::time::Now;
use crate::wire::Message;

impl Gossip {
    /// The entries that this member has discarded in the last hour, because its history lost to another.
    pub fn discarded(&self, now: Now) -> Vec<Discarded> {
        self.discards.recent(now.mono)
    }

    /// Counts the updates that the host has discarded while it merged storage directories.
    pub fn record_discarded_updates(&mut self, now: Now, reason: DiscardReason, entries: u64) {
        self.discards.record(now.mono, reason, entries);
    }

    fn lock_group(&self) -> Option<u64> {
        self.locks_term().map(|term| term.group)
    }

    /// Extends this member's history back to the bootstrap of its group of voters, and records its term.
    pub(super) fn continue_group_history(&mut self) {
        if let Some((group, number)) = self.locks_term().map(|term| (term.group, term.number)) {
            self.store.ranking.continue_from(Birth::of_group(group));
            let is_forced = self.locking.locks.was_forced_within(self.store.ranking.recovery_lasts_ms());
            self.store.ranking.record_term((group, number), is_forced, self.store.clock.newest());
        }
    }

    /// Records that this member's term was forced, which gives up the processes that it cannot reach (`L24`).
    pub(super) fn begin_recovered_history(&mut self, now: Now) {
        self.continue_group_history();
        if let Some(term) = self.locks_term().map(|term| (term.group, term.number)) {
            self.store.ranking.begin_recovery(now.wall.max(self.store.clock.newest().wall()), term);
        }
    }

    /// Call it when a member's liveness changes, or the member is removed.
    pub(super) fn update_unranking_member(&mut self, id: MemberId) {
        let is_older = self.roster.profile(id).is_some_and(|peer| peer.revision & MERGES_HISTORIES == 0);
        self.store.ranking.set_unranking(id, is_older && self.roster.is_live(id));
    }

    pub(super) fn send_births(&mut self, to: MemberId) {
        let births = self.store.ranking.births();
        if births != Births::NONE {
            // Use the traffic class of updates, so that their messages cannot overtake this one.
            self.post(to, Message::Births { group: self.lock_group().unwrap_or(0), births }, Class::Entries);
        }
    }

    /// Whether `birth` is young, although this member knows an older history.
    fn is_misleading(&self, now: Now, birth: Birth) -> bool {
        self.store.ranking.births().oldest < birth && self.store.ranking.is_young(now.wall, birth)
    }

    /// Precedes a response to HISTORY, so that a new member continues this member's history. A group's ID normally
    /// dates it well enough, and a member without values has none to defend.
    pub(super) fn send_births_for_join(&mut self, now: Now, to: MemberId) {
        if self.store.ranking.recent_recovery(now.wall).is_some()
            || !self.store.is_empty()
                && self.lock_group().map(Birth::of_group).is_none_or(|birth| self.is_misleading(now, birth))
        {
            self.send_births(to);
        }
    }

    /// Sends BIRTHS at a limited rate, for example to the sender of a demoted entry.
    pub(super) fn remind_of_births(&mut self, now: Now, to: MemberId) {
        if self.notice_limiter.is_due(now.mono, Notice::Births, to) {
            self.send_births(to);
        }
    }

    /// Precedes a RESERVE that reports the version `held`, or its response. Members of a young group may not
    /// know yet that the group continues an older history, and any member may have missed a recovery. They would
    /// mark or rank their updates wrongly.
    pub(super) fn send_births_for_update(&mut self, now: Now, to: MemberId, held: Option<Version>) {
        let is_misleading = |birth| self.is_misleading(now, birth);
        if held.is_none_or(|held| held.stamp.is_default() || is_marked(held.writer))
            && self.lock_group().map(Birth::of_group).is_some_and(is_misleading)
            || held.and_then(Birth::of_version).is_some_and(is_misleading)
            || self.store.ranking.recent_recovery(now.wall).is_some()
        {
            self.send_births(to);
        }
    }

    pub(super) fn handle_births(&mut self, now: Now, from: MemberId, group: u64, births: Births) {
        self.continue_group_history();
        // The updates of another group stay in their own history until the groups have merged.
        if self.lock_group().is_none_or(|own| own == group) {
            self.store.ranking.continue_from(births.own);
        }
        self.store.ranking.record_history(births.oldest);
        self.store.ranking.record_recovery(now.wall, births.recovery);
        // This member's updates fail until it has the recovered term, which a heartbeat would bring only later.
        if let Some((Recovery { term: (group, number), .. }, known)) =
            births.recovery.zip(self.locking.locks.known_message())
            && known.group == group
            && known.term < number
        {
            self.post(from, Message::Locks(Box::new(known)), Class::Detector);
        }
        // A sender that knows less about a recovery would demote other updates than this member.
        let known = self.store.ranking.births();
        if self.store.ranking.recent_recovery(now.wall).is_some()
            && (births.recovery != known.recovery
                && Recovery::merge(births.recovery, known.recovery) == known.recovery
                || births.oldest > known.oldest)
        {
            self.remind_of_births(now, from);
        }
    }
}
