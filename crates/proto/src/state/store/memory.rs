//! Memory accounting. The runtime uses it to keep the store within the container's memory limit, and to
//! return freed memory to the OS.

use super::Store;

/// Approximate memory that the table and its indexes need for each entry, excluding the key and value.
const ROW_OVERHEAD_BYTES: usize = 56;
/// Approximate bytes per item in the expiry queue.
const EXPIRY_BYTES: usize = 28;

/// The store's approximate memory use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeapUse {
    pub bytes: usize,
    /// The highest memory use since the previous [`Store::take_heap_use`].
    pub peak_bytes: usize,
}

/// The amount of data that the store has accepted from peers or from disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Intake {
    pub entries: usize,
    /// The total size of the entries' keys and values.
    pub bytes: usize,
}

#[derive(Default)]
pub(super) struct MemoryAccounting {
    /// Whether the host has no memory left for further entries.
    pub is_exhausted: bool,
    /// Whether an entry was rejected because memory is exhausted.
    pub has_rejected: bool,
    pub intake: Intake,
    pub peak_bytes: usize,
}

impl Store {
    pub(super) fn heap_bytes(&self) -> usize {
        let indexes = self.pages.rows * ROW_OVERHEAD_BYTES + self.expiries.len() * EXPIRY_BYTES;
        self.bytes + indexes + self.early.bytes + self.timeline.heap_bytes()
    }

    /// Returns the current memory use, and the peak since the previous call.
    pub fn take_heap_use(&mut self) -> HeapUse {
        let bytes = self.heap_bytes();
        HeapUse { bytes, peak_bytes: std::mem::take(&mut self.memory.peak_bytes).max(bytes) }
    }

    /// Reallocates large values so that they fill the gaps that deletes left in the heap. An allocator
    /// without a trim call can then return the free memory to the OS.
    ///
    /// Each call copies about `bytes_max` bytes. Start with `from` = 0, then pass each result until it is
    /// `None`.
    pub fn defragment(&mut self, from: u64, bytes_max: usize) -> Option<u64> {
        self.pages.move_large_values(from, bytes_max)
    }

    /// Returns the amount of data that the store has accepted from peers or from disk since the previous
    /// call.
    pub fn take_intake(&mut self) -> Intake {
        std::mem::take(&mut self.memory.intake)
    }

    /// Whether memory is exhausted and has caused an entry to be rejected.
    pub fn lacks_memory(&self) -> bool {
        self.memory.has_rejected
    }

    /// Sets whether the host is out of memory. While it is, the store rejects received entries that would
    /// make it grow. The runtime checks local writes itself.
    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.memory.is_exhausted = is_exhausted;
        self.memory.has_rejected &= is_exhausted;
    }
}
