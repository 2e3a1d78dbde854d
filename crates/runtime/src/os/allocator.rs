//! An allocator for musl that returns the pages of freed blocks to the system.
//!
//! musl unmaps a group of up to 32 blocks only when all are free, and has no `malloc_trim`. Up to 1.2.4 it
//! marks the pages of a free block with `MADV_FREE`, but a container counts those as used until it runs out
//! of memory.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::Range;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Sizes of the allocations whose pages may be returned to the system when they are freed. A smaller
/// allocation may contain no whole page, and musl maps a larger one separately.
const DISCARDABLE_BLOCK_BYTES: Range<usize> = 8 << 10..128 << 10;
/// Up to this many bytes of freed allocations keep their pages, so that a steady workload reuses them without
/// system calls and page faults.
const SPARE_BYTES_MAX: usize = 4 << 20;

/// Wraps the system allocator, and discards the pages of freed blocks while the heap shrinks.
pub struct Discarding {
    /// Bytes of freed blocks that kept their pages and have not been reallocated.
    spare_bytes: AtomicUsize,
}

impl Discarding {
    /// Creates an allocator with no spare blocks.
    #[allow(clippy::new_without_default)]
    pub const fn new() -> Discarding {
        Discarding { spare_bytes: AtomicUsize::new(0) }
    }

    fn record_allocation(&self, bytes: usize) {
        if DISCARDABLE_BLOCK_BYTES.contains(&bytes) {
            let _ = self.spare_bytes.try_update(Relaxed, Relaxed, |spare| Some(spare.saturating_sub(bytes)));
        }
    }

    /// Records that a block is freed, and returns whether to discard its pages.
    fn record_free(&self, bytes: usize) -> bool {
        let added = |spare| Some(spare + bytes).filter(|spare| *spare <= SPARE_BYTES_MAX);
        DISCARDABLE_BLOCK_BYTES.contains(&bytes)
            && self.spare_bytes.try_update(Relaxed, Relaxed, added).is_err()
    }
}

/// Returns the pages that lie wholly within a block to the system. They read as zeros afterwards.
///
/// # Safety
/// The caller owns the block, and no longer needs its content.
unsafe fn discard(block: *mut u8, bytes: usize) {
    // SAFETY: the function has no preconditions, and does not allocate.
    let Ok(page @ 1..) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else { return };
    let (first, end) = (block.addr().next_multiple_of(page), (block.addr() + bytes) / page * page);
    if first < end {
        // SAFETY: the range lies within the block, so it contains no other block and no allocator metadata. A
        // failure is harmless.
        unsafe { libc::madvise(block.with_addr(first).cast(), end - first, libc::MADV_DONTNEED) };
    }
}

// SAFETY: every call goes to the system's allocator with the caller's arguments. Only blocks that are being
// freed are changed.
unsafe impl GlobalAlloc for Discarding {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.record_allocation(layout.size());
        // SAFETY: see above.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        self.record_allocation(layout.size());
        // SAFETY: see above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        self.record_allocation(bytes);
        // SAFETY: see above.
        unsafe { System.realloc(block, layout, bytes) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if self.record_free(layout.size()) {
            // SAFETY: the block belongs to the caller until the next statement frees it.
            unsafe { discard(block, layout.size()) };
        }
        // SAFETY: see above.
        unsafe { System.dealloc(block, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_discarded_only_beyond_the_spare_limit() {
        let (allocator, block) = (Discarding::new(), 16 << 10);
        for _ in 0..1_000 {
            allocator.record_allocation(block);
            assert!(!allocator.record_free(block));
        }
        (0..1_000).for_each(|_| allocator.record_allocation(block));
        let kept = (0..1_000).filter(|_| !allocator.record_free(block)).count();
        assert_eq!(kept * block, SPARE_BYTES_MAX);
        assert!(!allocator.record_free(100));
    }

    #[test]
    fn only_whole_pages_within_the_block_are_discarded() {
        // SAFETY: the function has no preconditions.
        let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        let mut bytes = vec![1u8; 6 * page];
        let aligned = bytes.as_ptr().align_offset(page);
        // SAFETY: the range is within the vector, and zeros are valid bytes.
        unsafe { discard(bytes.as_mut_ptr().add(aligned + 1), 4 * page - 2) };
        let zeros = aligned + page..aligned + 3 * page;
        assert!(bytes.iter().enumerate().all(|(at, byte)| (*byte == 0) == zeros.contains(&at)));
    }
}
