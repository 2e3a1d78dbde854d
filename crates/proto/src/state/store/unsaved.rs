//! A FIFO queue of the key hashes whose entries have changed since they were saved, without duplicates.

use std::collections::{BTreeSet, VecDeque};

/// When the queue becomes empty, its capacity shrinks to this many items.
const IDLE_QUEUE_CAPACITY: usize = 1_024;

/// The queue of key hashes whose entries are to be saved.
#[derive(Default)]
pub(super) struct UnsavedQueue {
    queue: VecDeque<u64>,
    waiting: BTreeSet<u64>,
    changes_made: u64,
    taken: u64,
    /// Removals are not recorded once the queue has this length. That is safe, because a restart drops the
    /// expired entries that remain on disk.
    removals_max: usize,
}

impl UnsavedQueue {
    pub fn new(removals_max: usize) -> UnsavedQueue {
        UnsavedQueue { removals_max, ..UnsavedQueue::default() }
    }

    /// Records that the entry with this key hash has changed or, if `removed`, was removed.
    pub fn record(&mut self, key_hash: u64, removed: bool) {
        if removed && self.waiting.len() >= self.removals_max && !self.waiting.contains(&key_hash) {
            return;
        }
        if self.waiting.insert(key_hash) {
            self.queue.push_back(key_hash);
            self.changes_made += 1;
        }
    }

    /// The queued key hashes, starting at `position`.
    pub fn from(&self, position: usize) -> impl Iterator<Item = u64> {
        self.queue.range(position.min(self.queue.len())..).copied()
    }

    /// Pops the oldest key hash.
    pub fn take(&mut self) -> Option<u64> {
        let key_hash = self.queue.pop_front()?;
        self.waiting.remove(&key_hash);
        self.taken += 1;
        if self.queue.is_empty() {
            self.queue.shrink_to(IDLE_QUEUE_CAPACITY);
        }
        Some(key_hash)
    }

    /// Two running totals: the key hashes queued, and the key hashes taken. Everything that is queued now has
    /// been taken once the second total reaches the current value of the first.
    pub fn counts(&self) -> (u64, u64) {
        (self.changes_made, self.taken)
    }
}
