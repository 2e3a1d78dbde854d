//! The store's side of persistence: tracks unsaved changes, and restores saved entries at startup.

use std::sync::Arc;

use super::lifecycle::EntryMeta;
use super::unsaved::UnsavedQueue;
use super::{MergedEntry, RefusedEntry, Store};
use crate::shared::entry::Entry;
use crate::shared::record::EntryHash;
use crate::shared::saved_rows::Write;
use crate::time::Now;

/// Bytes counted for each saved entry in addition to its key and value.
const SAVED_ROW_OVERHEAD_BYTES: usize = 32;

impl Store {
    /// Starts tracking changed keys for [`Store::take_unsaved`].
    pub fn track_unsaved(&mut self) {
        self.pages.unsaved = Some(UnsavedQueue::new(self.limits.entries_max));
    }

    /// Prepares an empty store for restoring this many entries.
    pub fn reserve(&mut self, entries: usize) {
        self.pages.reserve(entries.min(self.limits.entries_max));
    }

    /// Merges an entry that was loaded from disk. `key_hash` is the hash under which it was saved, and `hash`
    /// is freshly computed.
    ///
    /// The entry's timestamp was validated before saving, so it is not checked against the wall clock. An
    /// entry that has expired meanwhile becomes a tombstone or is dropped. Returns `false` if the entry does
    /// not fit because the limits were lowered. It then stays only on disk.
    pub fn restore(&mut self, now: Now, key_hash: u64, entry: &Arc<Entry>, hash: &EntryHash) -> bool {
        self.advance_to(now);
        self.clock.adopt(entry.version.stamp);
        let unsaved = self.pages.unsaved.take();
        let meta = EntryMeta::of(entry);
        // Older releases could save the tombstone of a value that expired too early because the clock was
        // ahead. Discard such tombstones.
        let is_early = meta.tombstone && meta.ttl_ms.is_some() && self.phase_start_ms(meta) > now.wall.0;
        // Also discard entries with reserved keys, which early releases saved.
        let merged = if hash.key_hash == key_hash && !is_early && !entry.is_reserved() {
            self.merge_validated(now, entry, hash, meta)
        } else {
            MergedEntry::Refused(RefusedEntry::KeyHash)
        };
        self.pages.unsaved = unsaved;
        let fits = !matches!(merged, MergedEntry::Refused(RefusedEntry::Full));
        let as_saved = match merged {
            MergedEntry::Accepted { entry: taken, .. } => taken.tombstone == entry.tombstone,
            _ => !fits,
        };
        if let Some(unsaved) = self.pages.unsaved.as_mut().filter(|_| !as_saved) {
            unsaved.record(key_hash, false);
        }
        fits
    }

    /// Takes the values that were discarded since the last call (`S14`), except those that no backup holds.
    pub fn take_discarded(&mut self) -> Vec<Arc<Entry>> {
        self.discarded.retain(|entry| !entry.tombstone && !entry.is_ephemeral());
        std::mem::take(&mut self.discarded)
    }

    /// The number of stored entries, including tombstones.
    pub fn rows(&self) -> usize {
        self.pages.rows
    }

    /// Two running totals: the changes queued for saving, and the changes taken from that queue. Changes are
    /// taken in FIFO order.
    pub fn unsaved_counts(&self) -> (u64, u64) {
        self.pages.unsaved.as_ref().map_or((0, 0), UnsavedQueue::counts)
    }

    /// Like [`Store::take_unsaved`], but skips the first `from` changes and leaves the queue unchanged.
    pub fn peek_unsaved(&self, from: usize, rows_max: usize, bytes_max: usize) -> Vec<Write> {
        let mut bytes = 0;
        let key_hashes = self.pages.unsaved.iter().flat_map(|unsaved| unsaved.from(from)).take(rows_max);
        key_hashes
            .map_while(|key_hash| (bytes < bytes_max).then(|| self.row_to_save(key_hash, &mut bytes)))
            .collect()
    }

    /// Moves the oldest unsaved changes to `writes`, each key once with its current value. Takes up to
    /// `rows_max` entries and about `bytes_max` bytes, but at least one entry if any is queued.
    pub fn take_unsaved(&mut self, writes: &mut Vec<Write>, rows_max: usize, bytes_max: usize) {
        let mut bytes = 0;
        for _ in 0..rows_max {
            if bytes >= bytes_max {
                return;
            }
            let Some(key_hash) = self.pages.unsaved.as_mut().and_then(UnsavedQueue::take) else { return };
            writes.push(self.row_to_save(key_hash, &mut bytes));
        }
    }

    /// Builds the disk write that saves the current state of a key. Adds the size of the write to `bytes`.
    fn row_to_save(&self, key_hash: u64, bytes: &mut usize) -> Write {
        *bytes += SAVED_ROW_OVERHEAD_BYTES;
        let Some(row) = self.pages.get(key_hash) else { return Write::NoEntry { key_hash } };
        *bytes += row.bytes();
        Write::Entry { key_hash, entry: row.entry() }
    }
}
