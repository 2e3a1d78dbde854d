//! Repeats deletes whose tombstones have expired, and keeps the store's coverage true (`S7`).

use std::sync::Arc;

use super::lifecycle::EntryMeta;
use super::{Retention, Store};
use crate::shared::config::RepairRule;
use crate::shared::entry::{Entry, Version};
use crate::time::{Now, Wall};

/// A write that replaces a default within this time has probably found that default on all members.
const RECENT_WRITE_MS: u64 = 60_000;

impl Store {
    /// If this store has had a peer's value and its key was deleted since, returns the entry that deletes it again.
    pub fn repeated_delete(&self, now: Now, key_hash: u64, entry: &Entry) -> Option<Arc<Entry>> {
        if !self.coverage.proves_delete(now.wall, key_hash, entry)
            || self.experiment_disables(RepairRule::RepeatedDeletes)
        {
            return None;
        }
        let (held, stamp) = (self.pages.get(key_hash), entry.version.ranked_stamp());
        let hides_delete = |held: Version| {
            (held.stamp.is_default() || held.is_repeated())
                && self.ranking.outranks(now.wall, Some(entry.version), Some(held))
        };
        if held.is_some_and(|row| row.key != &*entry.key || !hides_delete(row.version)) {
            return None;
        }
        // A default that was set after the delete takes the tombstone's place, and wins against it.
        let default = held.filter(|row| !row.tombstone).map(|row| row.entry().value.clone());
        // Members with different defaults must not write the same version.
        let salt_ms = default
            .as_ref()
            .map_or(0, |value| self.hasher.key_hash(value) % (self.tombstone_lifetime_ms / 8).max(1));
        let deleted = Wall(stamp.wall().0 + u64::from(default.is_some()));
        // The date lies before all recent writes, but is not so old that peers would reject the entry.
        let dated = Wall(now.wall.0.saturating_sub(self.tombstone_lifetime_ms / 4) / 1_000 * 1_000 + salt_ms);
        Some(Arc::new(Entry {
            key: entry.key.clone(),
            tombstone: default.is_none(),
            value: default.unwrap_or_default(),
            version: Version::repeated(dated, deleted),
            ttl_ms: None,
        }))
    }

    /// Records that `new` is stored in place of `held`.
    pub(super) fn update_coverage(&mut self, key_hash: u64, held: EntryMeta, new: EntryMeta) {
        let wall = self.last_now.wall;
        // Each starting member replaces its own defaults by the cluster's values, which would fill the table.
        let is_routine =
            held.version.stamp.is_default() && !new.tombstone && new.stamp_ms() + RECENT_WRITE_MS < wall.0;
        if !held.tombstone && held.version < new.version && self.coverage.lasts(held.ttl_ms) && !is_routine {
            self.coverage.record_replaced(wall.second(), key_hash, held.version);
        }
    }

    pub(super) fn record_expiry(&mut self, meta: EntryMeta) {
        if let Some(ttl_ms) = meta.ttl_ms.filter(|_| !self.experiment_disables(RepairRule::EarlyExpiry)) {
            self.coverage.record_expiry(meta.version, ttl_ms);
        }
    }

    /// The version for a local write that creates a key under an earlier timestamp. Peers may cover that timestamp
    /// already, and would take the key for deleted, so such a version does not name its writer in full.
    pub fn mark_if_backdated(&self, now: Now, key: &[u8], version: Version) -> Version {
        let is_backdated = !version.stamp.is_default()
            && version.stamp.second() < self.clock.read(now.wall).second()
            && self.coverage.has_reached(version)
            && !self.experiment_disables(RepairRule::Backdating);
        let is_vacant = || {
            self.row_of(key).is_none_or(|row| {
                let is_default = row.version.stamp.is_default() || row.version.is_repeated();
                (row.tombstone || row.ttl_ms.is_some() || is_default) && row.version.stamp < version.stamp
            })
        };
        if is_backdated && is_vacant() {
            return Version { writer: Retention::FULL.mark(version.writer), ..version };
        }
        version
    }
}
