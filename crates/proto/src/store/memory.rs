//! What the host needs to keep the store within the memory of its container, and to return freed memory to the system.

use super::Store;

/// Approximate bytes that an entry takes in pages and indexes besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 56;
/// Approximate bytes of an entry in the queue of expiries.
const END_BYTES: usize = 28;

/// Approximate bytes of memory that a store takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeapUse {
    pub bytes: usize,
    /// The most since the previous [`Store::take_heap_use`].
    pub peak_bytes: usize,
}

/// Entries that merges have stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Intake {
    pub entries: usize,
    /// Bytes of their keys and values.
    pub bytes: usize,
}

#[derive(Default)]
pub(super) struct MemoryState {
    /// Whether the host has no memory left for further entries.
    pub is_exhausted: bool,
    /// Whether an entry was refused for that reason.
    pub has_refused: bool,
    pub intake: Intake,
    pub peak_bytes: usize,
}

impl Store {
    pub(super) fn heap_bytes(&self) -> usize {
        let indexes = self.pages.rows * ROW_OVERHEAD_BYTES + self.ends.len() * END_BYTES;
        self.bytes + indexes + self.early.bytes + self.timeline.heap_bytes()
    }

    /// How much memory the store takes, and has taken since the previous call.
    pub fn take_heap_use(&mut self) -> HeapUse {
        let bytes = self.heap_bytes();
        HeapUse { bytes, peak_bytes: std::mem::take(&mut self.memory.peak_bytes).max(bytes) }
    }

    /// Moves values into the gaps that deletes have left in the heap, so that an allocator without a trim can release the rest. One call
    /// copies about `bytes_max` bytes. Pass 0 for `from`, and then the last result until it is None.
    pub fn defragment(&mut self, from: u64, bytes_max: usize) -> Option<u64> {
        self.pages.move_large_values(from, bytes_max)
    }

    /// What merges have stored since the previous call.
    pub fn take_intake(&mut self) -> Intake {
        std::mem::take(&mut self.memory.intake)
    }

    /// Whether an entry was refused because memory is exhausted, and it still is.
    pub fn lacks_memory(&self) -> bool {
        self.memory.has_refused
    }

    /// While memory is exhausted, merges that would grow the store are refused as at its limits. The host checks local writes itself.
    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.memory.is_exhausted = is_exhausted;
        self.memory.has_refused &= is_exhausted;
    }
}
