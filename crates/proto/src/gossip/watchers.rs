//! Notifies watchers of changes to the user's keys.

use std::sync::Arc;

use super::Gossip;
use crate::shared::entry::Entry;
use crate::shared::output::{Change, ChangeKind, Event};
use crate::time::Now;

impl Gossip {
    /// Notifies watchers of a change to a user key. `had_value` is whether they knew a previous value.
    pub(super) fn emit_change(&mut self, entry: &Arc<Entry>, had_value: bool) {
        let kind = match (entry.tombstone, entry.ttl_ms.is_some()) {
            (false, _) => ChangeKind::Set,
            (true, true) => ChangeKind::Expire,
            (true, false) => ChangeKind::Delete,
        };
        if kind != ChangeKind::Set && !had_value {
            return;
        }
        if !self.is_watched {
            self.changes += 1;
            return;
        }
        let origin = self.origin_of(entry.version);
        self.changes += 1;
        self.emit(Event::StateChanged(Change { number: self.changes, kind, entry: entry.clone(), origin }));
    }

    /// Turns [`Event::StateChanged`] on or off. It is on by default; a host without watchers can turn it off
    /// to save work.
    pub fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    /// The sequence number of the latest [`Change`], whether or not it was emitted.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Notifies watchers of expired entries, and of ephemeral values whose writers have gone or returned.
    pub(super) fn handle_expired_entries(&mut self, now: Now) {
        let expired = self.store.handle_timeout(now);
        if self.store.take_revived_ephemerals() {
            self.update_live_writers();
        }
        for entry in expired.into_iter().chain(self.store.take_announcements()) {
            // Skip an outdated notification: the key has changed since, and watchers already know that.
            if entry.tombstone == self.store.has_value(now, &entry.key) {
                continue;
            }
            self.emit_change(&entry, true);
        }
    }
}
