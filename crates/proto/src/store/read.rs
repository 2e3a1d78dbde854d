//! Reading entries: by key, by prefix, by rumor id and by key hash.

use std::sync::Arc;

use super::life::EntryMeta;
use super::pages::Row;
use super::{RECORD_EXTRA_BYTES, Store};
use crate::entry::{Entry, NAMESPACED, NAMESPACED_END, Version};
use crate::record::{Record, RumorId, Tree};
use crate::replica::Known;
use crate::time::{Mono, Now, Second, Stamp};
use crate::wire::Page;

/// Most bytes of a PAGE message without its entries.
const PAGE_EXTRA_BYTES: usize = 5 + 1 + 8 + 8 + 1 + 3;

impl Store {
    pub(super) fn live_row(&self, now: Now, key: &[u8]) -> Option<Row<'_>> {
        self.row_of(key).filter(|row| self.shows(now, row))
    }

    pub(super) fn shows(&self, now: Now, row: &Row<'_>) -> bool {
        !self.has_ended(now, row) && !self.is_hidden(row)
    }

    /// Whether the row is a tombstone or its lifetime has ended.
    pub(super) fn has_ended(&self, now: Now, row: &Row<'_>) -> bool {
        row.tombstone || self.end_ms(EntryMeta::of_row(row)).is_some_and(|end| end <= now.wall.0)
    }

    /// The version of the key with this hash, even if it is a tombstone.
    pub fn version_at(&self, key_hash: u64) -> Option<Version> {
        self.pages.get(key_hash).map(|row| row.version)
    }

    /// The entry of the key with this hash, even if it is a tombstone.
    pub fn entry_at(&self, key_hash: u64) -> Option<Arc<Entry>> {
        self.pages.get(key_hash).map(|row| row.entry())
    }

    /// The live entry of a key.
    pub fn get(&self, now: Now, key: &[u8]) -> Option<Arc<Entry>> {
        self.live_row(now, key).map(|row| row.entry())
    }

    /// The live value of a key, without a copy.
    pub fn value(&self, now: Now, key: &[u8]) -> Option<&[u8]> {
        self.live_row(now, key).map(|row| row.value())
    }

    /// The rumor id of an entry. For the version that is held this takes one hash instead of three, and for the last write none.
    pub fn rumor_of(&self, entry: &Entry) -> RumorId {
        let last = self.pages.get(self.last_written).filter(|row| row.key == &*entry.key);
        let held = last.or_else(|| self.row_of(&entry.key)).filter(|row| row.version == entry.version);
        held.map_or_else(|| self.hasher.entry_rumor(entry), |row| row.rumor())
    }

    /// At most `count` entries of users that have a value, whose key begins with `prefix` and is greater than `after`, in the order of
    /// keys. Entries of namespaces are left out unless `prefix` is that of namespaces.
    pub fn scan(&self, now: Now, prefix: &[u8], after: Option<&[u8]>, count: usize) -> Vec<Arc<Entry>> {
        let all = prefix.starts_with(NAMESPACED);
        let before = self.keys.scan(&self.pages, prefix, after);
        let before = before.take_while(|row| all || row.key < NAMESPACED);
        let behind = self.keys.scan(&self.pages, prefix, after.max(Some(NAMESPACED_END)));
        let rows = before.chain(behind.take_while(|_| !all));
        rows.filter(|row| self.shows(now, row)).take(count).map(|row| row.entry()).collect()
    }

    /// How many keys of users have a value, including those of namespaces.
    pub fn len(&self) -> usize {
        self.keys.len - self.ephemerals.hidden
    }

    /// How many keys of namespaces have a value.
    pub fn namespaced(&self) -> usize {
        if self.ephemerals.hidden == 0 {
            return self.keys.namespaced;
        }
        // Some of the listed keys are hidden because their writer has gone; they leave the list when watchers have been told so.
        self.keys.scan(&self.pages, NAMESPACED, None).filter(|row| !self.is_hidden(row)).count()
    }

    /// Whether no key of a user has a value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the store has this version, or has replaced it recently enough for the change log to know.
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

    /// Whether a newer version has replaced this one, which was held at `since`. The change log does not know all versions of a key that was
    /// written many times within a second, so what is not held any more counts as replaced.
    pub fn is_replaced(&self, id: RumorId, since: Mono) -> bool {
        self.replaced_at >= since && self.known(id) != Known::Yes
    }

    /// Whether the store has this version or a newer one that replaced it recently.
    pub fn knows(&self, id: RumorId) -> bool {
        self.known(id) != Known::No
    }

    /// The entry with this version, or the newer one if it was replaced recently enough for the change log to know. Of several with this id,
    /// the longest one: short ones go to others without being asked for.
    pub fn find(&self, id: RumorId) -> Option<Arc<Entry>> {
        let row = self.pages.find_all(id).max_by_key(Row::bytes).or_else(|| self.successor(id));
        row.map(|row| row.entry())
    }

    /// The versions of the entries that have this id.
    pub fn versions_of(&self, id: RumorId) -> impl Iterator<Item = Version> {
        self.pages.find_all(id).map(|row| row.version)
    }

    /// All entries that [`Store::find`] may mean.
    pub fn find_all(&self, id: RumorId) -> Vec<Arc<Entry>> {
        let held: Vec<Arc<Entry>> = self.pages.find_all(id).map(|row| row.entry()).collect();
        if held.is_empty() { self.successor(id).map(|row| row.entry()).into_iter().collect() } else { held }
    }

    fn successor(&self, id: RumorId) -> Option<Row<'_>> {
        self.timeline.find(id).and_then(|key_hash| self.pages.get(key_hash))
    }

    /// Whether the store has an entry with this version that does not fit a datagram, or has replaced the version lately.
    pub fn knows_large(&self, id: RumorId) -> bool {
        let mut held = self.pages.find_all(id).peekable();
        if held.peek().is_none() {
            return self.timeline.find(id).is_some();
        }
        held.any(|row| row.bytes() > self.small_bytes_max)
    }

    /// Entries from the key hash `from` on, as many as fit a PAGE message of `bytes_max` bytes, and at least one if there is any.
    pub fn page(&self, from: u64, bytes_max: usize) -> Page {
        let (records, claims) = (Vec::new(), Vec::new());
        let mut page = Page { tree: Tree::Entries, from, next: from, last: true, records, claims };
        let mut room = bytes_max.saturating_sub(PAGE_EXTRA_BYTES);
        for row in self.pages.range(from, u64::MAX) {
            let bytes = row.bytes() + RECORD_EXTRA_BYTES;
            if !page.records.is_empty() && bytes > room {
                page.last = false;
                break;
            }
            room = room.saturating_sub(bytes);
            page.next = row.key_hash.saturating_add(1);
            page.records.push(Record::Entry(row.entry()));
        }
        page
    }

    /// The ids of the entries with these versions that were written in the second `from` or later. It looks at all entries. The stamp of a
    /// default does not say when it was written, so all defaults count.
    pub fn ids_from(
        &self,
        from: Second,
        versions: impl Fn(Version) -> bool,
    ) -> impl Iterator<Item = RumorId> {
        let is_new = move |stamp: Stamp| stamp.second() >= from || stamp.is_default();
        let rows = self.pages.range(0, u64::MAX);
        rows.filter(move |row| is_new(row.version.stamp) && versions(row.version)).map(|row| row.rumor())
    }

    /// Whether there is an entry whose stamp is `stamp` or earlier. It looks at all entries until it finds one. The stamp of a default does not
    /// say when it was written, so defaults do not count.
    pub fn has_entry_until(&self, stamp: Stamp) -> bool {
        let mut stamps = self.pages.range(0, u64::MAX).map(|row| row.version.stamp);
        stamps.any(|of| of <= stamp && !of.is_default())
    }
}
