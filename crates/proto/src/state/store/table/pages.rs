//! Stores entries as packed rows, in pages that each cover a range of key hashes.
//!
//! A write appends its row to the page or overwrites the old row in place, so it allocates nothing and moves
//! no other row. A page is rewritten when it is full or has too many outdated bytes.
//!
//! ```text
//! row: tag u32 | stamp u64 | writer u64 | meta u24 | [ttl u64] | key | value
//! meta = key length (10 bits) | is a tombstone | a ttl follows | the value is stored outside of the page | value length (10 bits)
//! ```

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::segments::Segments;
use super::slots::Slots;
use crate::shared::entry::{Entry, EntryRef, Version};
use crate::shared::member::MemberId;
use crate::shared::record::{RecordHasher, RumorId};
use crate::state::store::unsaved::UnsavedQueue;
use crate::time::Stamp;

/// A page is split when its current rows exceed this size, so that rewriting a page takes well under a
/// millisecond. Unit tests use a small size so that pages split after a few rows.
const PAGE_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };
/// A page that is filled in key hash order stops growing at this size, which leaves room for later writes.
const ORDERED_PAGE_BYTES: usize = PAGE_BYTES / 4 * 3;
/// The number of rows for which [`Pages::reserve`] creates one page.
const RESERVED_PAGE_ROWS: usize = PAGE_BYTES / 256;
/// A page is compacted when over a quarter of its bytes belong to replaced or removed rows.
const OUTDATED_DIVISOR: usize = 4;
/// Values of at least this size are stored outside the pages, and shared with readers instead of copied.
const LARGE_VALUE_BYTES: usize = 1024;
/// The number of bits in an index slot that hold the row's offset in its page. The remaining bits hold part
/// of the row's rumor ID, so that a search by rumor ID rarely reads a row that does not match.
const OFFSET_BITS: u32 = 20;
const OFFSET_MASK: u32 = (1 << OFFSET_BITS) - 1;
const ROW_HEADER_BYTES: usize = 23;
const KEY_LEN_MASK: u32 = 0x3ff;
const FLAG_TOMBSTONE: u32 = 0x400;
const FLAG_TTL: u32 = 0x800;
const FLAG_LARGE_VALUE: u32 = 0x1000;
const VALUE_LEN_SHIFT: u32 = 13;

/// An entry, borrowed from its page.
#[derive(Clone, Copy)]
pub(in crate::state::store) struct Row<'a> {
    pub key_hash: u64,
    /// A 32-bit hash of the entry's version. Together with the key's Merkle bucket, it forms the rumor ID.
    pub tag: u32,
    pub version: Version,
    pub tombstone: bool,
    pub ttl_ms: Option<u64>,
    pub key: &'a [u8],
    value: &'a [u8],
    /// The value, if it is stored outside of the page.
    large_value: Option<&'a Arc<[u8]>>,
}

impl<'a> Row<'a> {
    pub fn rumor(&self) -> RumorId {
        RumorId { bucket: RecordHasher::bucket(self.key_hash), tag: self.tag }
    }

    pub fn bytes(&self) -> usize {
        self.key.len() + self.value().len()
    }

    pub fn value(&self) -> &'a [u8] {
        self.large_value.map_or(self.value, |apart| apart)
    }

    pub fn has_value(&self, value: &[u8]) -> bool {
        self.value() == value
    }

    pub fn borrowed(&self) -> EntryRef<'a> {
        let Row { key, version, tombstone, ttl_ms, .. } = *self;
        EntryRef { key, value: self.value(), version, tombstone, ttl_ms }
    }

    pub fn entry(&self) -> Arc<Entry> {
        Arc::new(Entry {
            key: Arc::from(self.key),
            value: self.large_value.cloned().unwrap_or_else(|| Arc::from(self.value)),
            version: self.version,
            tombstone: self.tombstone,
            ttl_ms: self.ttl_ms,
        })
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn meta_of(row: &[u8]) -> Option<u32> {
    bytes_at(row, 20).map(|[a, b, c]| u32::from_le_bytes([a, b, c, 0]))
}

fn slot_of(offset: usize, row: &[u8]) -> u32 {
    debug_assert!(offset < OFFSET_MASK as usize);
    bytes_at(row, 0).map_or(0, u32::from_le_bytes) << OFFSET_BITS | offset as u32
}

/// The rows for one range of key hashes, in write order.
struct Page {
    slots: Slots,
    bytes: Segments,
    /// Bytes of rows that were replaced or removed.
    outdated: usize,
}

impl Page {
    /// Builds a page from rows that are sorted by key hash.
    fn of(range: RangeInclusive<u64>, rows: &[(u64, &[u8])]) -> Page {
        let len: usize = rows.iter().map(|(_, row)| row.len()).sum();
        let mut bytes = Segments::with_capacity(len);
        let stored = rows.iter().map(|(key_hash, row)| (*key_hash, slot_of(bytes.append(&[row]), row)));
        let slots = Slots::of(range, rows.len(), stored);
        Page { slots, bytes, outdated: 0 }
    }

    /// Creates a page without rows, whose index has capacity for `rows` of them.
    fn empty(range: RangeInclusive<u64>, rows: usize) -> Page {
        Page { slots: Slots::of(range, rows, std::iter::empty()), bytes: Segments::default(), outdated: 0 }
    }

    /// If the upper half of the page's range is unused, moves the unused range to a new page and returns that
    /// page. This copies no rows.
    fn split_off_unused(&mut self) -> Option<Page> {
        let ((first, last), greatest) = (self.slots.range().into_inner(), self.slots.greatest());
        if greatest >= first.midpoint(last) {
            return None;
        }
        self.slots = Slots::of(first..=greatest, self.slots.len(), self.slots.from(first));
        Some(Page::empty(greatest + 1..=last, self.slots.len()))
    }

    fn valid_bytes(&self) -> usize {
        self.bytes.len - self.outdated
    }

    fn row_at(&self, slot: u32) -> Option<&[u8]> {
        let row = self.bytes.from((slot & OFFSET_MASK) as usize)?;
        let meta = meta_of(row)?;
        let ttl = if meta & FLAG_TTL != 0 { 8 } else { 0 };
        row.get(..ROW_HEADER_BYTES + ttl + ((meta & KEY_LEN_MASK) + (meta >> VALUE_LEN_SHIFT)) as usize)
    }

    fn rows_from(&self, first: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.slots.from(first).filter_map(|(key_hash, offset)| Some((key_hash, self.row_at(offset)?)))
    }

    /// Stores the concatenation of `parts` as a row. Returns whether the key hash is new.
    fn put(&mut self, key_hash: u64, parts: [&[u8]; 4]) -> bool {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let old =
            self.slots.get(key_hash).and_then(|slot| Some((slot & OFFSET_MASK, self.row_at(slot)?.len())));
        let offset = match old {
            Some((offset, old_len)) if len <= old_len => {
                self.bytes.overwrite(offset as usize, &parts);
                self.outdated += old_len - len;
                offset as usize
            }
            _ => {
                self.outdated += old.map_or(0, |(_, old_len)| old_len);
                self.bytes.append(&parts)
            }
        };
        self.slots.insert(key_hash, slot_of(offset, parts[0]));
        old.is_none()
    }
}

/// All entries, indexed by key hash. If two keys have the same hash, only one of them can be stored.
#[derive(Default)]
pub(in crate::state::store) struct Pages {
    /// The pages in the order of their ranges, which cover all key hashes.
    pages: Vec<Page>,
    /// The first key hash of each page. Stored separately so that a search stays in the CPU cache.
    first_key_hashes: Vec<u64>,
    /// The index of the page that was found last. A write looks up the same key hash several times.
    last_index: Cell<usize>,
    /// The values that are stored outside the pages, by key hash.
    large_values: BTreeMap<u64, Arc<[u8]>>,
    pub rows: usize,
    /// Key hashes of the entries that have changed since they were saved. `None` if storage is disabled.
    pub unsaved: Option<UnsavedQueue>,
}

impl Pages {
    fn parse_row<'a>(&'a self, key_hash: u64, bytes: &'a [u8]) -> Option<Row<'a>> {
        #[cfg(test)]
        crate::state::store::READS.set(crate::state::store::READS.get() + 1);
        let number_at = |at| bytes_at(bytes, at).map(u64::from_le_bytes);
        let meta = meta_of(bytes)?;
        let (ttl_ms, at) = if meta & FLAG_TTL != 0 {
            (number_at(ROW_HEADER_BYTES), ROW_HEADER_BYTES + 8)
        } else {
            (None, ROW_HEADER_BYTES)
        };
        let (key, value) = bytes.get(at..)?.split_at_checked((meta & KEY_LEN_MASK) as usize)?;
        Some(Row {
            key_hash,
            tag: u32::from_le_bytes(bytes_at(bytes, 0)?),
            version: Version { stamp: Stamp(number_at(4)?), writer: MemberId(number_at(12)?) },
            tombstone: meta & FLAG_TOMBSTONE != 0,
            ttl_ms,
            key,
            value,
            large_value: if meta & FLAG_LARGE_VALUE != 0 { self.large_values.get(&key_hash) } else { None },
        })
    }

    fn index_of(&self, key_hash: u64) -> usize {
        let is_passed = |first: &u64| *first <= key_hash;
        let begins_before = |index| self.first_key_hashes.get(index).is_some_and(is_passed);
        // Both sides are evaluated, because a branch on only one of them cannot be predicted.
        if !begins_before(self.last_index.get()) | begins_before(self.last_index.get() + 1) {
            self.last_index.set(self.first_key_hashes.partition_point(is_passed).saturating_sub(1));
        }
        self.last_index.get()
    }

    /// Creates the pages for this many rows, so that they need not be split while they fill. Does nothing if
    /// there are pages already.
    pub fn reserve(&mut self, rows: usize) {
        if !self.pages.is_empty() {
            return;
        }
        let count = (rows / RESERVED_PAGE_ROWS) as u128;
        let bound = |index: u128| (index << 64) / count;
        let range = |index| bound(index) as u64..=(bound(index + 1) - 1) as u64;
        self.pages = (0..count).map(|index| Page::empty(range(index), rows / count as usize)).collect();
        self.first_key_hashes = self.pages.iter().map(|page| *page.slots.range().start()).collect();
    }

    /// Loads the index slot of this key hash into the CPU cache. The returned value has no meaning.
    pub fn peek(&self, key_hash: u64) -> u32 {
        self.pages.get(self.index_of(key_hash)).map_or(0, |page| page.slots.peek(key_hash))
    }

    pub fn get(&self, key_hash: u64) -> Option<Row<'_>> {
        let page = self.pages.get(self.index_of(key_hash))?;
        self.parse_row(key_hash, page.row_at(page.slots.get(key_hash)?)?)
    }

    /// The first row whose version has this rumor ID.
    pub fn find(&self, id: RumorId) -> Option<Row<'_>> {
        self.find_all(id).next()
    }

    /// All rows whose version has this rumor ID. Collisions are rare: with 16 million entries, one cluster in
    /// three has two entries with the same ID.
    pub fn find_all(&self, id: RumorId) -> impl Iterator<Item = Row<'_>> {
        let first = u64::from(id.bucket) << 48;
        let in_bucket = self.slots_in_range(first, first | u64::MAX >> 16);
        let likely = in_bucket.filter(move |(.., slot)| slot & !OFFSET_MASK == id.tag << OFFSET_BITS);
        let rows = likely.filter_map(|(page, key_hash, slot)| self.parse_row(key_hash, page.row_at(slot)?));
        rows.filter(move |row| row.tag == id.tag)
    }

    /// Rows from the first key hash to the last, inclusive, in order of key hash.
    pub fn range(&self, first: u64, last: u64) -> impl Iterator<Item = Row<'_>> {
        self.slots_in_range(first, last)
            .filter_map(|(page, key_hash, offset)| self.parse_row(key_hash, page.row_at(offset)?))
    }

    fn slots_in_range(&self, first: u64, last: u64) -> impl Iterator<Item = (&Page, u64, u32)> {
        let pages = self.pages.get(self.index_of(first)..).unwrap_or_default();
        let all = pages.iter().flat_map(move |page| {
            page.slots.from(first).map(move |(key_hash, offset)| (page, key_hash, offset))
        });
        all.take_while(move |(_, key_hash, _)| *key_hash <= last)
    }

    /// Stores an entry under its key hash, replacing any existing one.
    pub fn put(&mut self, key_hash: u64, tag: u32, entry: &Entry) {
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.record(key_hash, false);
        }
        let large = entry.value.len() >= LARGE_VALUE_BYTES;
        if large {
            self.large_values.insert(key_hash, entry.value.clone());
        } else {
            self.large_values.remove(&key_hash);
        }
        let value: &[u8] = if large { &[] } else { &entry.value };
        let flag = |on: bool, bit: u32| if on { bit } else { 0 };
        let meta = (entry.key.len() as u32 & KEY_LEN_MASK)
            | flag(entry.tombstone, FLAG_TOMBSTONE)
            | flag(entry.ttl_ms.is_some(), FLAG_TTL)
            | flag(large, FLAG_LARGE_VALUE)
            | (value.len() as u32) << VALUE_LEN_SHIFT;
        let mut head = [0; ROW_HEADER_BYTES];
        head[..4].copy_from_slice(&tag.to_le_bytes());
        head[4..12].copy_from_slice(&entry.version.stamp.0.to_le_bytes());
        head[12..20].copy_from_slice(&entry.version.writer.0.to_le_bytes());
        head[20..].copy_from_slice(&meta.to_le_bytes()[..3]);
        let ttl = entry.ttl_ms.map(u64::to_le_bytes);
        if self.pages.is_empty() {
            (self.pages, self.first_key_hashes) = (vec![Page::of(0..=u64::MAX, &[])], vec![0]);
        }
        let index = self.index_of(key_hash);
        let is_new =
            self.pages[index].put(key_hash, [&head, ttl.as_ref().map_or(&[], |ttl| ttl), &entry.key, value]);
        self.rows += usize::from(is_new);
        self.split_or_compact(index);
    }

    /// Removes the entry at this key hash.
    pub fn remove(&mut self, key_hash: u64) {
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.record(key_hash, true);
        }
        self.large_values.remove(&key_hash);
        let index = self.index_of(key_hash);
        let Some(page) = self.pages.get_mut(index) else { return };
        let Some(offset) = page.slots.remove(key_hash) else { return };
        page.outdated += page.row_at(offset).map_or(0, <[u8]>::len);
        self.rows -= 1;
        self.split_or_compact(index);
    }

    /// Reallocates about `bytes_max` bytes of large values, starting at the key hash `from`. Returns the key
    /// hash to resume from, or `None` when done.
    pub fn move_large_values(&mut self, from: u64, bytes_max: usize) -> Option<u64> {
        let mut bytes = 0;
        for (key_hash, value) in self.large_values.range_mut(from..) {
            if bytes >= bytes_max {
                return Some(*key_hash);
            }
            bytes += value.len();
            *value = Arc::from(&**value);
        }
        None
    }

    /// Splits the page if it is too large, or compacts it if replaced and removed rows waste too much of it.
    /// A compacted page is merged with the previous page if both are small.
    fn split_or_compact(&mut self, index: usize) {
        // A joining member receives rows in key hash order, so they crowd into the start of its last page.
        if self.pages[index].valid_bytes() > ORDERED_PAGE_BYTES
            && let Some(upper) = self.pages[index].split_off_unused()
        {
            self.first_key_hashes.insert(index + 1, *upper.slots.range().start());
            self.pages.insert(index + 1, upper);
        }
        let page = &self.pages[index];
        let is_full = page.valid_bytes() > PAGE_BYTES && page.slots.len() > 1;
        if !is_full && page.outdated <= page.bytes.len / OUTDATED_DIVISOR {
            return;
        }
        let joins = |before: &usize| self.pages[*before].valid_bytes() + page.valid_bytes() <= PAGE_BYTES / 2;
        let from = index.checked_sub(1).filter(joins).unwrap_or(index);
        let (first, last) = (self.first_key_hashes[from], *page.slots.range().end());
        let rows: Vec<(u64, &[u8])> =
            self.pages[from..=index].iter().flat_map(|page| page.rows_from(0)).collect();
        let (lower, upper) = rows.split_at(if is_full { rows.len() / 2 } else { rows.len() });
        let pages = match upper.first() {
            Some(&(middle, _)) => vec![Page::of(first..=middle - 1, lower), Page::of(middle..=last, upper)],
            None => vec![Page::of(first..=last, lower)],
        };
        self.first_key_hashes.splice(from..=index, pages.iter().map(|page| *page.slots.range().start()));
        self.pages.splice(from..=index, pages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const ROWS: usize = 2_000;

    fn key_hashes() -> Vec<u64> {
        let mut rng = Rng::from_number(1);
        (2..ROWS).map(|_| rng.u64()).chain([0, u64::MAX]).collect()
    }

    /// Stores a row for each key hash, and checks that all can be read.
    fn fill(pages: &mut Pages, key_hashes: &[u64]) {
        for key_hash in key_hashes {
            let (key, value) = (key_hash.to_le_bytes().into(), Arc::default());
            let entry = Entry { key, value, version: Version::default(), tombstone: false, ttl_ms: None };
            pages.put(*key_hash, 0, &entry);
        }
        assert!(key_hashes.iter().all(|hash| pages.get(*hash).unwrap().key == hash.to_le_bytes()));
        assert!(pages.range(0, u64::MAX).map(|row| row.key_hash).is_sorted());
        assert_eq!(pages.range(0, u64::MAX).count(), pages.rows);
    }

    #[test]
    fn rows_in_key_hash_order_fill_pages_without_a_rewrite() {
        let (mut pages, mut key_hashes) = (Pages::default(), key_hashes());
        key_hashes.sort_unstable();
        fill(&mut pages, &key_hashes);
        // A rewrite would leave a page half full.
        let sizes: Vec<usize> = pages.pages.iter().map(Page::valid_bytes).collect();
        assert!(sizes[..sizes.len() - 3].iter().all(|size| *size > ORDERED_PAGE_BYTES), "{sizes:?}");
        fill(&mut pages, &key_hashes.iter().map(|key_hash| key_hash ^ 1).collect::<Vec<_>>());
        assert_eq!(pages.rows, 2 * ROWS);
    }

    #[test]
    fn reserved_pages_are_not_split_while_they_fill() {
        let mut pages = Pages::default();
        pages.reserve(RESERVED_PAGE_ROWS - 1);
        assert!(pages.pages.is_empty());
        pages.reserve(ROWS);
        fill(&mut pages, &key_hashes());
        pages.reserve(2 * ROWS);
        assert_eq!((pages.pages.len(), pages.rows), (ROWS / RESERVED_PAGE_ROWS, ROWS));
    }
}
