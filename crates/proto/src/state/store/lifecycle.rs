//! The lifecycle of an entry (live, tombstone, gone), and the bookkeeping when one entry replaces another.

use std::sync::Arc;

use super::Store;
use super::retention::Retention;
use super::table::Row;
use super::timeline::{KeyState, Phase};
use crate::shared::entry::{Entry, Version, is_ephemeral_ttl};
use crate::shared::record::{EntryHash, RecordHasher};
use crate::time::{Stamp, Wall};

/// The fields of an entry that determine when it expires and when its tombstone is removed.
#[derive(Clone, Copy)]
pub(super) struct EntryMeta {
    pub tombstone: bool,
    pub version: Version,
    pub ttl_ms: Option<u64>,
    pub retention: Retention,
}

impl EntryMeta {
    pub fn of(entry: &Entry) -> EntryMeta {
        EntryMeta::new(&entry.key, entry.tombstone, entry.version, entry.ttl_ms)
    }

    pub fn of_row(row: &Row<'_>) -> EntryMeta {
        EntryMeta::new(row.key, row.tombstone, row.version, row.ttl_ms)
    }

    fn new(key: &[u8], tombstone: bool, version: Version, ttl_ms: Option<u64>) -> EntryMeta {
        EntryMeta {
            tombstone,
            version,
            ttl_ms,
            retention: Retention::of_entry(key, tombstone, version, ttl_ms),
        }
    }

    pub fn stamp_ms(self) -> u64 {
        self.version.stamp.wall().0
    }

    /// Whether the entry is a value that is visible only while its writer is live.
    pub fn is_ephemeral(self) -> bool {
        !self.tombstone && is_ephemeral_ttl(self.ttl_ms)
    }

    pub fn phase(self) -> Phase {
        if self.tombstone { Phase::Tombstone } else { Phase::Live }
    }
}

/// The tombstone that an entry becomes when it expires. It keeps the version and the TTL.
pub(super) fn tombstone_of(entry: &Entry) -> Arc<Entry> {
    Arc::new(Entry { key: entry.key.clone(), value: Arc::default(), tombstone: true, ..*entry })
}

impl Store {
    /// When the entry was written or, for the tombstone of an expired value, when the value expired. In
    /// wall-clock milliseconds.
    pub(super) fn phase_start_ms(&self, meta: EntryMeta) -> u64 {
        let ttl = meta.ttl_ms.filter(|_| meta.tombstone).unwrap_or(0);
        meta.stamp_ms().saturating_add(ttl)
    }

    /// When the value expires or the tombstone is removed, in wall-clock milliseconds. `None` for a value
    /// without a TTL.
    pub(super) fn phase_end_ms(&self, meta: EntryMeta) -> Option<u64> {
        let (stamp, ttl) = (meta.stamp_ms(), meta.ttl_ms);
        if meta.tombstone {
            Some(stamp.saturating_add(self.retention_ms(meta).max(ttl.unwrap_or(0))))
        } else {
            ttl.map(|ttl| stamp.saturating_add(ttl))
        }
    }

    /// Summarizes an entry for the change log and the Merkle tree. `hash` must be the hash of the entry's
    /// version.
    pub(super) fn key_state_of(&self, hash: &EntryHash, meta: EntryMeta) -> KeyState {
        let sum = self.hasher.entry_element(&hash.name, meta.version, meta.tombstone, meta.ttl_ms);
        KeyState::new(meta.version, meta.phase(), hash.tag, sum)
    }

    /// Lists the phases that the entry has gone through (live, tombstone, gone), each with the second in
    /// which it begins. With `all`, future phases are included too.
    pub(super) fn phases(&self, hash: &EntryHash, meta: EntryMeta, all: bool) -> Vec<(u32, KeyState)> {
        let mut phases = Vec::with_capacity(3);
        if meta.tombstone && meta.ttl_ms.is_some() {
            let live = EntryMeta { tombstone: false, ..meta };
            phases.push((second_of(live.stamp_ms()), self.key_state_of(hash, live)));
        }
        let mut last = meta;
        phases.push((second_of(self.phase_start_ms(meta)), self.key_state_of(hash, meta)));
        if all && !meta.tombstone && meta.ttl_ms.is_some() {
            last = EntryMeta { tombstone: true, ..meta };
            phases.push((second_of(self.phase_start_ms(last)), self.key_state_of(hash, last)));
        }
        if let Some(end) = self.phase_end_ms(last).filter(|_| all) {
            let gone = KeyState::new(meta.version, Phase::Gone, hash.tag, 0);
            phases.push((second_of(end), gone));
        }
        phases
    }

    /// Stores an entry that wins over the stored one, and updates the Merkle tree, key index, counters and
    /// change log.
    pub(super) fn store_entry(&mut self, hash: &EntryHash, entry: &Arc<Entry>) {
        self.preserve_for_snapshots(&entry.key);
        let (key_hash, meta) = (hash.key_hash, EntryMeta::of(entry));
        let mut states = self.phases(hash, meta, false);
        let (Some(&(began, _)), Some(&(_, state))) = (states.first(), states.last()) else { return };
        let bucket = RecordHasher::bucket(key_hash);
        let held = self.pages.get(key_hash).map(|row| (EntryMeta::of_row(&row), row.bytes(), row.tag));
        let mut current = None;
        let mut listed = false;
        if let Some((held, bytes, tag)) = held {
            if held.version != meta.version {
                self.replaced_at = self.last_now.mono;
                self.update_coverage(key_hash, held, meta);
            }
            let of_held = EntryHash { tag, ..*hash };
            let old = self.key_state_of(&of_held, held);
            current = Some(old);
            listed = self.is_in_key_index(held, key_hash);
            let over = self.phase_end_ms(held).is_some_and(|end| second_of(end) <= began);
            if over && held.version < meta.version {
                // The old entry was due to expire or be removed before the new entry was written, but the
                // expiry timer has not processed it yet. Add its remaining phases to the key's history.
                states.splice(0..0, self.phases(&of_held, held, true));
            }
            if held.version > meta.version {
                // A demoted version (`S14`) must vanish from past Merkle roots too, because the members of
                // the older history have never stored it.
                self.timeline.erase(key_hash, old);
                current = None;
            }
            self.tree.replace(bucket, old.sum(), state.sum());
            self.count(held, bytes, false);
            self.quotas.count(&entry.key, held.tombstone, bytes, false);
        } else {
            self.tree.add(bucket, state.sum());
        }
        let lists = self.track_ephemeral(key_hash, held.map(|(held, ..)| held), meta);
        if listed && !lists {
            self.keys.remove(&entry.key, key_hash, &self.pages);
        }
        self.pages.put(key_hash, state.tag, entry);
        if !listed && lists {
            self.keys.insert(&entry.key, key_hash, &self.pages);
        }
        let bytes = entry.key.len() + entry.value.len();
        self.count(meta, bytes, true);
        self.quotas.count(&entry.key, meta.tombstone, bytes, true);
        if let Some(end) = held.and_then(|(held, ..)| self.phase_end_ms(held)) {
            self.expiries.remove(&(end, key_hash));
        }
        if let Some(end) = self.phase_end_ms(meta) {
            self.expiries.insert((end, key_hash));
        }
        self.timeline.insert(key_hash, current, &states);
        if meta.tombstone {
            // Skip the timestamp right after the tombstone's, because `setDefault` uses that one to replace a
            // tombstone. An ordinary write with the same timestamp could lose to the default value, or even
            // share its version.
            self.clock.adopt(Stamp(meta.version.stamp.0.saturating_add(1)));
        }
    }

    /// When the next entry becomes a tombstone or is removed, in wall-clock milliseconds.
    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries.first().map(|(end, _)| *end)
    }

    /// Pops the next item from the expiry queue if it is due before `limit_ms`. Returns its due time and key
    /// hash.
    fn pop_expired(&mut self, limit_ms: u64) -> Option<(u64, u64)> {
        self.next_expiry_ms().filter(|end| *end < limit_ms)?;
        self.expiries.pop_first()
    }

    /// Updates the store's byte and tombstone counts when an entry is added or removed.
    pub(super) fn count(&mut self, meta: EntryMeta, bytes: usize, added: bool) {
        let one = usize::from(meta.tombstone);
        if added {
            self.bytes += bytes;
            self.tombstones += one;
        } else {
            self.bytes -= bytes;
            self.tombstones -= one;
        }
        debug_assert_eq!(
            self.tree.len(),
            self.pages.rows,
            "the Merkle tree needs one element for each entry"
        );
        debug_assert!(self.tombstones <= self.pages.rows, "there are more tombstones than entries");
        self.count_long_tombstones(meta, bytes, added);
        self.rejected_remote &= added;
        self.rejected_local &= added;
    }

    /// Processes up to `max` expiries that are due before `limit_ms` (wall clock), earliest first. Values
    /// become tombstones, and tombstones are removed. Returns whether more may be due.
    pub(super) fn expire_before(&mut self, limit_ms: u64, max: usize) -> bool {
        for _ in 0..max {
            let Some((end, key_hash)) = self.pop_expired(limit_ms) else { return false };
            let Some(row) = self.pages.get(key_hash) else { continue };
            let (meta, bytes) = (EntryMeta::of_row(&row), row.bytes());
            let hash = self.hasher.version(key_hash, row.key, meta.version);
            if meta.tombstone {
                let state = self.key_state_of(&hash, meta);
                self.quotas.count(row.key, true, bytes, false);
                self.pages.remove(key_hash);
                self.tree.remove(RecordHasher::bucket(key_hash), state.sum());
                self.count(meta, bytes, false);
                let gone = KeyState::new(meta.version, Phase::Gone, state.tag, 0);
                self.timeline.insert(key_hash, Some(state), &[(second_of(end), gone)]);
            } else {
                let entry = row.entry();
                let tombstone = tombstone_of(&entry);
                self.keep_expired_value(key_hash, &entry, false);
                self.record_expiry(meta);
                let is_visible =
                    !meta.is_ephemeral() || self.ephemerals.is_visible(meta.version.writer, key_hash);
                self.store_entry(&hash, &tombstone);
                if is_visible {
                    self.expired.push(tombstone);
                }
            }
        }
        true
    }
}

fn second_of(ms: u64) -> u32 {
    Wall(ms).second().0
}
