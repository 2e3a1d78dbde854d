//! The key hashes whose entries changed since they were last saved: each once, in the order of its first change.

use std::collections::{BTreeSet, VecDeque};

/// How many key hashes the queue keeps room for while it is empty.
const QUEUE_CAPACITY: usize = 1_024;

/// The queue of key hashes whose entries are to be saved.
#[derive(Default)]
pub(super) struct Unsaved {
    queue: VecDeque<u64>,
    waiting: BTreeSet<u64>,
    changes_made: u64,
    taken: u64,
    /// When this many key hashes wait, further removals are not recorded. A restart then finds entries that have ended, and drops them.
    removals_max: usize,
}

impl Unsaved {
    pub fn new(removals_max: usize) -> Unsaved {
        Unsaved { removals_max, ..Unsaved::default() }
    }

    /// Records that the entry at this key hash changed or, with `removed`, is gone.
    pub fn record(&mut self, key_hash: u64, removed: bool) {
        if removed && self.waiting.len() >= self.removals_max && !self.waiting.contains(&key_hash) {
            return;
        }
        if self.waiting.insert(key_hash) {
            self.queue.push_back(key_hash);
            self.changes_made += 1;
        }
    }

    /// The key hashes that wait, from the one at this position on.
    pub fn from(&self, position: usize) -> impl Iterator<Item = u64> {
        self.queue.range(position.min(self.queue.len())..).copied()
    }

    /// Takes the key hash that has waited longest.
    pub fn take(&mut self) -> Option<u64> {
        let key_hash = self.queue.pop_front()?;
        self.waiting.remove(&key_hash);
        self.taken += 1;
        if self.queue.is_empty() {
            self.queue.shrink_to(QUEUE_CAPACITY);
        }
        Some(key_hash)
    }

    /// How many key hashes were recorded so far, and how many were taken. A key hash recorded now has been taken when the second count reaches the
    /// current first one.
    pub fn counts(&self) -> (u64, u64) {
        (self.changes_made, self.taken)
    }
}
