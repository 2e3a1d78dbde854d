//! What the store does for persistence: it records changes to be saved, and takes back entries that were read at a start.

use std::sync::Arc;

use super::life::EntryMeta;
use super::unsaved::Unsaved;
use super::{MergedEntry, RefusedEntry, Store};
use crate::entry::Entry;
use crate::persistence::rows::Write;
use crate::record::EntryHash;
use crate::time::Now;

/// Bytes that each saved entry counts besides its key and value.
const ROW_BYTES: usize = 32;

impl Store {
    /// Records changes of users' keys from now on, for [`Store::take_unsaved`].
    pub fn track_unsaved(&mut self) {
        self.pages.unsaved = Some(Unsaved::new(self.limits.entries_max));
    }

    /// Merges an entry that was read from the disk. Its stamp was checked before it was saved, so it is not compared with the wall clock.
    /// If its lifetime has ended meanwhile, it becomes a tombstone or is dropped. Returns false if limits were lowered and it does not fit:
    /// then it stays on the disk only. `key_hash` is the one that was saved with it, and `hash` has those computed now.
    pub fn restore(&mut self, now: Now, key_hash: u64, entry: &Arc<Entry>, hash: &EntryHash) -> bool {
        self.advance_to(now);
        self.clock.adopt(entry.version.stamp);
        let unsaved = self.pages.unsaved.take();
        let meta = EntryMeta::of(entry);
        // A clock that was ahead has ended its lifetime, and a release that knew no better has saved that.
        let is_early = meta.tombstone && meta.ttl_ms.is_some() && self.began_ms(meta) > now.wall.0;
        // Early releases also saved entries of the protocol.
        let merged = if hash.key_hash == key_hash && !is_early && !entry.is_reserved() {
            self.merge_checked(now, entry, hash, meta)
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

    /// How many entries are held, including tombstones.
    pub fn rows(&self) -> usize {
        self.pages.rows
    }

    /// How many changes were recorded so far, and how many of them were taken to be saved. Changes are taken in the order in which they were
    /// recorded.
    pub fn unsaved_counts(&self) -> (u64, u64) {
        self.pages.unsaved.as_ref().map_or((0, 0), Unsaved::counts)
    }

    /// The rows that [`Store::take_unsaved`] would add after the first `from`, without taking them.
    pub fn peek_unsaved(&self, from: usize, rows_max: usize, bytes_max: usize) -> Vec<Write> {
        let mut bytes = 0;
        let key_hashes = self.pages.unsaved.iter().flat_map(|unsaved| unsaved.from(from)).take(rows_max);
        key_hashes
            .map_while(|key_hash| (bytes < bytes_max).then(|| self.row_to_save(key_hash, &mut bytes)))
            .collect()
    }

    /// Adds changed entries to `writes`, each key once and with its current value, those that have waited longest first: at most `rows_max`
    /// entries of about `bytes_max` bytes, and at least one if there is any.
    pub fn take_unsaved(&mut self, writes: &mut Vec<Write>, rows_max: usize, bytes_max: usize) {
        let mut bytes = 0;
        for _ in 0..rows_max {
            if bytes >= bytes_max {
                return;
            }
            let Some(key_hash) = self.pages.unsaved.as_mut().and_then(Unsaved::take) else { return };
            writes.push(self.row_to_save(key_hash, &mut bytes));
        }
    }

    /// The row that saves the current state of a key. Adds its size to `bytes`.
    fn row_to_save(&self, key_hash: u64, bytes: &mut usize) -> Write {
        *bytes += ROW_BYTES;
        let Some(row) = self.pages.get(key_hash) else { return Write::NoEntry { key_hash } };
        *bytes += row.bytes();
        Write::Entry { key_hash, entry: row.entry() }
    }
}
