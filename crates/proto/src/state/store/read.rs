//! Reads entries by key, prefix, rumor ID or key hash.

use std::sync::Arc;

use super::lifecycle::EntryMeta;
use super::table::Row;
use super::{RECORD_OVERHEAD_BYTES, Store};
use crate::shared::entry::{Entry, NAMESPACED, NAMESPACED_END, Version};
use crate::shared::record::{RumorId, Tree};
use crate::shared::replica::Known;
use crate::shared::wire::{Page, PageRecords};
use crate::time::{Mono, Now, Second, Stamp, Wall};

/// Maximum size of a PAGE message, excluding its entries.
const PAGE_OVERHEAD_BYTES: usize = 5 + 1 + 8 + 8 + 1 + 3;

impl Store {
    pub(super) fn live_row(&self, now: Now, key: &[u8]) -> Option<Row<'_>> {
        self.row_of(key).filter(|row| self.shows(now, row))
    }

    pub(super) fn shows(&self, now: Now, row: &Row<'_>) -> bool {
        !self.has_expired(now, row) && !self.is_hidden(row)
    }

    /// Whether the row is a tombstone or has expired.
    pub(super) fn has_expired(&self, now: Now, row: &Row<'_>) -> bool {
        self.has_expired_at(|| now.wall, row)
    }

    fn has_expired_at(&self, clock: impl FnOnce() -> Wall, row: &Row<'_>) -> bool {
        row.tombstone || self.phase_end_ms(EntryMeta::of_row(row)).is_some_and(|end| end <= clock().0)
    }

    /// The version of the key with this hash, even if it is a tombstone.
    pub fn version_at(&self, key_hash: u64) -> Option<Version> {
        self.pages.get(key_hash).map(|row| row.version)
    }

    /// The entry of the key with this hash, even if it is a tombstone.
    pub fn entry_at(&self, key_hash: u64) -> Option<Arc<Entry>> {
        self.pages.get(key_hash).map(|row| row.entry())
    }

    /// Like [`Store::entry_at`], but only if the key and the value have at most `bytes_max` bytes together.
    pub fn small_entry_at(&self, key_hash: u64, bytes_max: usize) -> Option<Arc<Entry>> {
        self.pages
            .get(key_hash)
            .filter(|row| row.key.len() + row.value().len() <= bytes_max)
            .map(|row| row.entry())
    }

    /// The hash of an entry's key, which needs no hashing if that was the last local write.
    pub fn key_hash_of_write(&self, entry: &Entry) -> u64 {
        let is_last = self.pages.get(self.last_written_hash).is_some_and(|row| row.key == &*entry.key);
        if is_last { self.last_written_hash } else { self.hasher.key_hash(&entry.key) }
    }

    /// The entry of a key, unless it is deleted, expired or hidden.
    pub fn get(&self, now: Now, key: &[u8]) -> Option<Arc<Entry>> {
        self.live_row(now, key).map(|row| row.entry())
    }

    /// Borrows the value of a key, unless it is deleted, expired or hidden.
    pub fn value(&self, now: Now, key: &[u8]) -> Option<&[u8]> {
        self.value_at(|| now.wall, key)
    }

    /// Like [`Store::value`], but calls `clock` only for a value that can expire.
    pub fn value_at(&self, clock: impl FnOnce() -> Wall, key: &[u8]) -> Option<&[u8]> {
        let row = self.row_of(key)?;
        (!self.has_expired_at(clock, &row) && !self.is_hidden(&row)).then(|| row.value())
    }

    /// Returns the rumor ID of an entry. Reuses the stored ID where possible, because computing it takes
    /// three hashes. Looking up a stored version takes one hash, and looking up the last local write takes
    /// none.
    pub fn rumor_of(&self, entry: &Entry) -> RumorId {
        let last = self.pages.get(self.last_written_hash).filter(|row| row.key == &*entry.key);
        let held = last.or_else(|| self.row_of(&entry.key)).filter(|row| row.version == entry.version);
        held.map_or_else(|| self.hasher.entry_rumor(entry), |row| row.rumor())
    }

    /// Returns up to `count` live entries in key order, whose keys start with `prefix` and are greater than
    /// `after`. Namespaced entries are included only if `prefix` itself is namespaced.
    pub fn scan(&self, now: Now, prefix: &[u8], after: Option<&[u8]>, count: usize) -> Vec<Arc<Entry>> {
        let all = prefix.starts_with(NAMESPACED);
        let before = self.keys.scan(&self.pages, prefix, after);
        let before = before.take_while(|row| all || row.key < NAMESPACED);
        let behind = self.keys.scan(&self.pages, prefix, after.max(Some(NAMESPACED_END)));
        let rows = before.chain(behind.take_while(|_| !all));
        rows.filter(|row| self.shows(now, row)).take(count).map(|row| row.entry()).collect()
    }

    /// The number of keys that have a value, including namespaced keys.
    pub fn len(&self) -> usize {
        self.keys.len - self.ephemerals.hidden
    }

    /// The number of namespaced keys that have a value.
    pub fn namespaced(&self) -> usize {
        self.keys.namespaced - self.count_hidden(NAMESPACED)
    }

    /// The number of keys that a scan of the namespace with this key prefix would return.
    pub fn namespace_len(&self, now: Now, prefix: &[u8]) -> usize {
        // An expired key stays in the index until the expiry timer has processed it.
        let due = self.expiries.iter().take_while(|(end, _)| *end <= now.wall.0);
        let expired = due.filter_map(|(_, key_hash)| self.pages.get(*key_hash));
        let expired =
            expired.filter(|row| row.key.starts_with(prefix) && !row.tombstone && !self.is_hidden(row));
        self.keys.namespace_len(prefix).saturating_sub(expired.count() + self.count_hidden(prefix))
    }

    /// Counts the hidden ephemeral keys with this prefix that stay in the index until watchers are notified.
    fn count_hidden(&self, prefix: &[u8]) -> usize {
        let hidden = self.ephemerals.hidden_keys().filter_map(|key_hash| self.pages.get(key_hash));
        hidden.filter(|row| row.key.starts_with(prefix)).count()
    }

    /// Whether no key has a value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the store has this version, or replaced it so recently that the change log still records it.
    pub fn known(&self, id: RumorId) -> Known {
        if self.pages.find(id).is_some() {
            return Known::Yes;
        }
        match self.timeline.find(id) {
            None => Known::No,
            Some(key_hash) => {
                self.pages.get(key_hash).map_or(Known::Yes, |row| Known::Replaced { newer: row.rumor() })
            }
        }
    }

    /// Whether the version `id`, which was stored at the time `since`, has been overwritten. Any version that
    /// is no longer stored counts as overwritten, because the change log misses versions of keys that are
    /// written many times a second.
    pub fn is_replaced(&self, id: RumorId, since: Mono) -> bool {
        self.replaced_at >= since && self.known(id) != Known::Yes
    }

    /// Whether the store has this version or a newer one that replaced it recently.
    pub fn knows(&self, id: RumorId) -> bool {
        self.known(id) != Known::No
    }

    /// Returns the entry with this rumor ID or, if it was overwritten recently, the entry that replaced it.
    /// If several entries share the ID, returns the largest, because peers receive small entries without
    /// requesting them.
    pub fn find(&self, id: RumorId) -> Option<Arc<Entry>> {
        let row = self.pages.find_all(id).max_by_key(Row::bytes).or_else(|| self.replacement_row(id));
        row.map(|row| row.entry())
    }

    /// The versions of all entries with this ID.
    pub fn versions_of(&self, id: RumorId) -> impl Iterator<Item = Version> {
        self.pages.find_all(id).map(|row| row.version)
    }

    /// Like [`Store::find`], but returns all entries that share the ID.
    pub fn find_all(&self, id: RumorId) -> Vec<Arc<Entry>> {
        let held: Vec<Arc<Entry>> = self.pages.find_all(id).map(|row| row.entry()).collect();
        if held.is_empty() {
            self.replacement_row(id).map(|row| row.entry()).into_iter().collect()
        } else {
            held
        }
    }

    fn replacement_row(&self, id: RumorId) -> Option<Row<'_>> {
        self.timeline.find(id).and_then(|key_hash| self.pages.get(key_hash))
    }

    /// Whether the store has this version as an entry too large for a datagram, or has recently replaced it.
    pub fn knows_large_entry(&self, id: RumorId) -> bool {
        let mut held = self.pages.find_all(id).peekable();
        if held.peek().is_none() {
            return self.timeline.find(id).is_some();
        }
        held.any(|row| row.bytes() > self.datagram_entry_bytes_max)
    }

    /// Builds a PAGE message of up to `bytes_max` bytes, starting at the key hash `from`. The first entry is
    /// included even if it exceeds the limit.
    pub fn page(&self, from: u64, bytes_max: usize) -> Page {
        let (records, statements) = (PageRecords::default(), Vec::new());
        let mut page = Page { tree: Tree::Entries, from, next: from, last: true, records, statements };
        let mut bytes_left = bytes_max.saturating_sub(PAGE_OVERHEAD_BYTES);
        for row in self.pages.range(from, u64::MAX) {
            let bytes = row.bytes() + RECORD_OVERHEAD_BYTES;
            if !page.records.is_empty() && bytes > bytes_left {
                page.last = false;
                break;
            }
            bytes_left = bytes_left.saturating_sub(bytes);
            page.next = row.key_hash.saturating_add(1);
            page.records.push_entry(row.borrowed());
        }
        page
    }

    /// The rumor IDs of the entries that were written in or after the second `from`, and whose version passes
    /// the filter `versions`. Values from `setDefault` count as recent, because their timestamps are not
    /// write times. Scans the whole store.
    pub fn ids_from(
        &self,
        from: Second,
        versions: impl Fn(Version) -> bool,
    ) -> impl Iterator<Item = RumorId> {
        let is_new = move |stamp: Stamp| stamp.second() >= from || stamp.is_default();
        let rows = self.pages.range(0, u64::MAX);
        rows.filter(move |row| is_new(row.version.stamp) && versions(row.version)).map(|row| row.rumor())
    }

    /// Whether any entry was written at or before the timestamp `stamp`. Values from `setDefault` are
    /// ignored, because their timestamps are not write times. May scan the whole store.
    pub fn has_entry_at_or_before(&self, stamp: Stamp) -> bool {
        let mut stamps = self.pages.range(0, u64::MAX).map(|row| row.version.stamp);
        stamps.any(|of| of <= stamp && !of.is_default())
    }
}
