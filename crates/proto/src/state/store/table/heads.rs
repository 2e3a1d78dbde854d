//! Speeds up searches in a sorted list of keys. A key's *head* is the four bytes after the list's common
//! prefix. The full keys are rarely in the CPU cache, so they are read only if their heads tie.

use std::ops::Range;

/// When a list runs out of capacity, it grows by this many items.
pub(super) const GROWTH_STEP: usize = 16;
/// The number of heads in a CPU cache line. Unit tests have short lists, so they use shorter lines.
const HEADS_PER_LINE: usize = if cfg!(test) { 3 } else { 16 };

/// Four bytes of each key in a sorted list, by which most comparisons are decided without reading the keys.
#[derive(Default)]
pub(super) struct Heads {
    /// A prefix that all keys have.
    common: Box<[u8]>,
    /// For each key the four bytes after the common prefix, padded with zeros.
    heads: Vec<u32>,
}

fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn head(key: &[u8], common: usize) -> u32 {
    let byte = |at: usize| u32::from(key.get(common + at).copied().unwrap_or(0));
    byte(0) << 24 | byte(1) << 16 | byte(2) << 8 | byte(3)
}

/// The number of `sorted` values that are less than `head`. It counts whole cache lines first, and then within
/// one line. That beats a binary search, because the cache misses overlap and no branch is mispredicted.
fn count_below(sorted: &[u32], head: u32) -> usize {
    let (lines, _) = sorted.as_chunks::<HEADS_PER_LINE>();
    let skipped = HEADS_PER_LINE * lines.iter().filter(|line| line[HEADS_PER_LINE - 1] < head).count();
    skipped + sorted[skipped..].iter().take(HEADS_PER_LINE).filter(|other| **other < head).count()
}

impl Heads {
    /// Narrows a search for `key` to the keys that have the same four-byte head. Keys before the returned
    /// index range are less than `key`, and keys after it are greater.
    pub fn tied_range(&self, key: &[u8]) -> Range<usize> {
        if common_prefix_len(&self.common, key) < self.common.len() {
            let at = if *key < *self.common { 0 } else { self.heads.len() };
            return at..at;
        }
        let head = head(key, self.common.len());
        let from = count_below(&self.heads, head);
        let rest = &self.heads[from..];
        from..from
            + if rest.first() == Some(&head) { rest.partition_point(|&other| other == head) } else { 0 }
    }

    pub fn insert(&mut self, at: usize, key: &[u8]) {
        let shared = common_prefix_len(&self.common, key);
        if self.heads.is_empty() {
            self.common = key.into();
        } else if shared < self.common.len() {
            // The new key shortens the common prefix. The bytes that are cut from the prefix move to the
            // front of every head.
            let lost = &self.common[shared..];
            let first = head(lost, 0);
            let shifted = |head: u32| head.checked_shr(8 * lost.len() as u32).unwrap_or(0);
            self.heads.iter_mut().for_each(|head| *head = first | shifted(*head));
            self.common = self.common[..shared].into();
        }
        insert_at(&mut self.heads, at, head(key, self.common.len()));
    }

    pub fn remove(&mut self, at: usize) {
        remove_at(&mut self.heads, at);
    }

    /// Builds the search index for a subrange of the keys, when a node is split. `key_at` takes an index
    /// within the subrange. All keys are read only if the subrange has a longer common prefix than the whole
    /// list.
    pub fn part<'a>(&self, range: Range<usize>, key_at: impl Fn(usize) -> &'a [u8]) -> Heads {
        let Some(last) = range.len().checked_sub(1) else { return Heads::default() };
        let first = key_at(0);
        let shared = common_prefix_len(first, key_at(last));
        let mut heads = Vec::with_capacity(range.len() + GROWTH_STEP);
        if shared > self.common.len() {
            heads.extend((0..=last).map(|at| head(key_at(at), shared)));
        } else {
            heads.extend_from_slice(&self.heads[range]);
        }
        Heads { common: first[..shared].into(), heads }
    }
}

/// As `Vec::insert`, but grows by [`GROWTH_STEP`] items instead of doubling.
pub(super) fn insert_at<T>(list: &mut Vec<T>, at: usize, item: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(GROWTH_STEP.min(list.len() + 1));
    }
    list.insert(at, item);
}

/// As `Vec::remove`, and frees memory once half of it is unused.
pub(super) fn remove_at<T>(list: &mut Vec<T>, at: usize) {
    list.remove(at);
    if list.capacity() > 2 * list.len() + GROWTH_STEP {
        list.shrink_to(list.len() + GROWTH_STEP / 2);
    }
}
