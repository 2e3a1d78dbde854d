//! Tells peers when this member's history began, so that all members rank versions alike (`S14`). Within one
//! group of voters the group's ID says that, so an ordinary update or join sends nothing more.

use super::Gossip;
use super::notice_limiter::Notice;
use crate::health::Discarded;
use crate::shared::budget::Class;
use crate::shared::entry::Version;
use crate::shared::entry::writer::Writer;
use crate::shared::history::{Birth, Births, DiscardReason};
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::Now;

impl Gossip {
    /// The entries that this member has discarded in the merges of the last hour.
    pub fn discarded(&self, now: Now) -> Vec<Discarded> {
        self.discards.recent(now.mono)
    }

    /// Counts the updates and the deleted values that the host has discarded while it merged storage directories.
    pub fn record_discards(&mut self, now: Now, updates: u64, deleted: u64) {
        self.discards.record(now.mono, DiscardReason::YoungHistory, updates);
        self.discards.record(now.mono, DiscardReason::LongAbsence, deleted);
    }

    fn lock_group(&self) -> Option<u64> {
        self.locks_term().map(|term| term.group)
    }

    /// Extends this member's history back to the bootstrap of its group of voters.
    pub(super) fn continue_group_history(&mut self) {
        if let Some(group) = self.lock_group() {
            self.store.ranking.continue_from(Birth::of_group(group));
        }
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
        if !self.store.is_empty()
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
    /// know yet that the group continues an older history, and would mark or rank their updates wrongly.
    pub(super) fn send_births_for_update(&mut self, now: Now, to: MemberId, held: Option<Version>) {
        let is_misleading = |birth| self.is_misleading(now, birth);
        if held.is_none_or(|held| held.stamp.is_default() || Writer::of(held).is_update())
            && self.lock_group().map(Birth::of_group).is_some_and(is_misleading)
            || held.and_then(Birth::of_version).is_some_and(is_misleading)
        {
            self.send_births(to);
        }
    }

    pub(super) fn handle_births(&mut self, group: u64, births: Births) {
        self.continue_group_history();
        // The updates of another group stay in their own history until the groups have merged.
        if self.lock_group().is_none_or(|own| own == group) {
            self.store.ranking.continue_from(births.own);
        }
        self.store.ranking.record_history(births.oldest);
    }
}
