//! The sorted list of users' keys that have a value. It consists of chunks of key hashes; the keys themselves are in the pages.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::pages::{Pages, Row};
use crate::entry::NAMESPACED;

const CHUNK_MAX: usize = 256;
/// A full chunk grows by this many key hashes at a time.
const CHUNK_GROWTH: usize = 16;

/// Users' keys that have a value, in their order. The pages hold an entry for each.
#[derive(Default)]
pub(super) struct Keys {
    /// Each chunk is found by a key that is greater than all keys before the chunk and not greater than its first one; that of the first
    /// chunk is empty.
    chunks: BTreeMap<Box<[u8]>, Chunk>,
    pub len: usize,
    /// How many of them belong to namespaces.
    pub namespaced: usize,
}

/// Up to [`CHUNK_MAX`] keys that follow each other. Of each key it holds the four bytes after the common prefix, so that a search seldom
/// has to read a key from the pages, which are mostly not in the processor's cache.
#[derive(Default)]
struct Chunk {
    /// The common prefix of its keys.
    common: Box<[u8]>,
    /// For each key the four bytes after the common prefix, filled up with zeros.
    heads: Vec<u32>,
    key_hashes: Vec<u64>,
}

fn key_of(pages: &Pages, key_hash: u64) -> &[u8] {
    pages.get(key_hash).map_or(&[], |row| row.key)
}

fn shared_bytes(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn head(key: &[u8], common: usize) -> u32 {
    let byte = |at: usize| u32::from(key.get(common + at).copied().unwrap_or(0));
    byte(0) << 24 | byte(1) << 16 | byte(2) << 8 | byte(3)
}

impl Chunk {
    /// The range of the keys that have the same head as `key`. It is empty at the place where `key` belongs if there are none.
    fn with_head_of(&self, key: &[u8]) -> (usize, usize) {
        if !key.starts_with(&self.common) {
            let at = if *key < *self.common { 0 } else { self.key_hashes.len() };
            return (at, at);
        }
        let head = head(key, self.common.len());
        (self.heads.partition_point(|&h| h < head), self.heads.partition_point(|&h| h <= head))
    }

    /// How many of its keys are less than `key`.
    fn count_below(&self, key: &[u8], pages: &Pages) -> usize {
        let (from, to) = self.with_head_of(key);
        let same_head = self.key_hashes.get(from..to).unwrap_or_default();
        // Quick for keys that count up, which belong at the end.
        if same_head.last().is_some_and(|&last| key_of(pages, last) < key) {
            return to;
        }
        from + same_head.partition_point(|&key_hash| key_of(pages, key_hash) < key)
    }

    /// Inserts a key at the index `at`.
    fn insert(&mut self, at: usize, key: &[u8], key_hash: u64) {
        let shared = if self.key_hashes.is_empty() { key.len() } else { shared_bytes(&self.common, key) };
        if self.key_hashes.is_empty() {
            self.common = key.into();
        } else if shared < self.common.len() {
            // The common prefix becomes shorter, and the bytes that it loses become the first ones of each head.
            let lost = self.common.get(shared..).unwrap_or_default();
            let first = head(lost, 0);
            let kept = |h: u32| h.checked_shr(8 * lost.len() as u32).unwrap_or(0);
            self.heads.iter_mut().for_each(|h| *h = first | kept(*h));
            self.common = self.common.get(..shared).unwrap_or_default().into();
        }
        if self.key_hashes.len() == self.key_hashes.capacity() {
            self.key_hashes.reserve_exact(CHUNK_GROWTH);
            self.heads.reserve_exact(CHUNK_GROWTH);
        }
        self.heads.insert(at, head(key, self.common.len()));
        self.key_hashes.insert(at, key_hash);
    }

    /// Splits off the upper half.
    fn split(&mut self, pages: &Pages) -> Chunk {
        let middle = CHUNK_MAX / 2;
        let mut upper = Chunk {
            common: self.common.clone(),
            heads: self.heads.split_off(middle),
            key_hashes: self.key_hashes.split_off(middle),
        };
        self.heads.shrink_to(middle + CHUNK_GROWTH);
        self.key_hashes.shrink_to(middle + CHUNK_GROWTH);
        self.lengthen_prefix(pages);
        upper.lengthen_prefix(pages);
        upper
    }

    /// Lengthens the common prefix if its keys have more in common by now, and takes new heads.
    fn lengthen_prefix(&mut self, pages: &Pages) {
        let (Some(&first), Some(&last)) = (self.key_hashes.first(), self.key_hashes.last()) else { return };
        let first = key_of(pages, first);
        let shared = shared_bytes(first, key_of(pages, last));
        if shared > self.common.len() {
            self.common = first.get(..shared).unwrap_or_default().into();
            let heads = self.key_hashes.iter().map(|&key_hash| head(key_of(pages, key_hash), shared));
            self.heads = heads.collect();
        }
    }
}

impl Keys {
    /// Adds a key. The pages must hold it at this key hash.
    pub fn insert(&mut self, key: &[u8], key_hash: u64, pages: &Pages) {
        if self.chunks.is_empty() {
            self.chunks.insert(Box::default(), Chunk::default());
        }
        let last = self.chunks.last_key_value().is_some_and(|(first, _)| **first <= *key);
        let Some((_, chunk)) =
            self.chunks.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
        else {
            return;
        };
        let at = chunk.count_below(key, pages);
        if chunk.key_hashes.get(at) == Some(&key_hash) {
            return;
        }
        self.len += 1;
        self.namespaced += usize::from(key.starts_with(NAMESPACED));
        if last && at == chunk.key_hashes.len() && at >= CHUNK_MAX {
            let mut next = Chunk::default();
            next.insert(0, key, key_hash);
            self.chunks.insert(key.into(), next);
            return;
        }
        chunk.insert(at, key, key_hash);
        if chunk.key_hashes.len() > CHUNK_MAX {
            let upper = chunk.split(pages);
            if let Some(&first) = upper.key_hashes.first() {
                self.chunks.insert(key_of(pages, first).into(), upper);
            }
        }
    }

    /// Removes a key. The pages must hold it at this key hash.
    pub fn remove(&mut self, key: &[u8], key_hash: u64) {
        let found = self.chunks.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        let Some((first, chunk)) = found else { return };
        let (from, to) = chunk.with_head_of(key);
        let Some(at) = chunk.key_hashes[from..to].iter().position(|&p| p == key_hash) else { return };
        chunk.key_hashes.remove(from + at);
        chunk.heads.remove(from + at);
        self.len -= 1;
        self.namespaced -= usize::from(key.starts_with(NAMESPACED));
        if chunk.key_hashes.is_empty() && !first.is_empty() {
            let first = first.clone();
            self.chunks.remove(&first);
        }
    }

    /// Rows whose key begins with `prefix` and is greater than `after`, in the order of keys.
    pub fn scan<'a>(
        &'a self,
        pages: &'a Pages,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = Row<'a>> {
        let from = after.map_or(prefix, |after| after.max(prefix));
        let chunk = self.chunks.range::<[u8], _>((Bound::Unbounded, Bound::Included(from))).next_back();
        let start: &[u8] = chunk.map_or(&[], |(first, _)| first);
        self.chunks
            .range::<[u8], _>((Bound::Included(start), Bound::Unbounded))
            .flat_map(move |(first, chunk)| {
                let at = if **first > *from { 0 } else { chunk.count_below(from, pages) };
                chunk.key_hashes.get(at..).unwrap_or_default()
            })
            .filter_map(move |&key_hash| pages.get(key_hash))
            .skip_while(move |row| after == Some(row.key))
            .take_while(move |row| row.key.starts_with(prefix))
    }
}
