//! A merge sort in which no single call takes long: keys are sorted in short runs as they arrive, and the runs
//! are merged as the keys are taken.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

/// A run is sorted when it has this many keys or bytes.
const RUN_KEYS_MAX: usize = if cfg!(test) { 64 } else { 4_096 };
const RUN_BYTES_MAX: usize = 1 << 20;

/// The work of copying and sorting a key, in the unit of [`super::Comparison`].
pub(super) fn key_work(key: &[u8]) -> usize {
    4 + key.len() / 64
}

/// Keys that share one buffer, so that freeing them is fast too.
#[derive(Debug, Default)]
struct Run {
    bytes: Vec<u8>,
    /// In descending order of the keys, once the run is sorted.
    keys: Vec<Range<usize>>,
}

impl Run {
    fn smallest(&self) -> Option<&[u8]> {
        self.bytes.get(self.keys.last()?.clone())
    }
}

impl Ord for Run {
    /// Reversed, which puts the smallest key at the top of the heap.
    fn cmp(&self, other: &Self) -> Ordering {
        other.smallest().cmp(&self.smallest())
    }
}

impl PartialOrd for Run {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        self.smallest() == other.smallest()
    }
}

impl Eq for Run {}

#[derive(Debug, Default)]
pub(super) struct Sorter {
    unsorted: Run,
    /// None of these runs is empty.
    sorted: BinaryHeap<Run>,
}

impl Sorter {
    pub(super) fn push(&mut self, key: &[u8]) {
        let Run { bytes, keys } = &mut self.unsorted;
        keys.push(bytes.len()..bytes.len() + key.len());
        bytes.extend_from_slice(key);
        if keys.len() >= RUN_KEYS_MAX || bytes.len() >= RUN_BYTES_MAX {
            self.sort_run();
        }
    }

    fn sort_run(&mut self) {
        let Run { bytes, mut keys } = std::mem::take(&mut self.unsorted);
        keys.sort_unstable_by(|a, b| bytes.get(b.clone()).cmp(&bytes.get(a.clone())));
        self.sorted.push(Run { bytes, keys });
    }

    /// Removes the smallest key and its duplicates.
    pub(super) fn pop(&mut self) -> Option<Vec<u8>> {
        if !self.unsorted.keys.is_empty() {
            self.sort_run();
        }
        let key = self.sorted.peek()?.smallest()?.to_vec();
        while let Some(mut run) = self.sorted.peek_mut().filter(|run| run.smallest() == Some(&key[..])) {
            run.keys.pop();
            if run.keys.is_empty() {
                PeekMut::pop(run);
            }
        }
        Some(key)
    }
}
