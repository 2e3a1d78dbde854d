//! Returns freed memory to the system. glibc and musl keep what the store has freed, and a container counts
//! it as used.
//!
//! With glibc, a *trim* (`malloc_trim`) returns the free pages. musl has no equivalent. There, `allocator.rs`
//! returns the pages of large allocations, and defragmenting the store lets musl unmap the pages of small
//! ones.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use hearsay_proto::store::HeapUse;

use crate::sync::lock::lock;

/// The store's size must change by at least this much before free memory is returned to the system.
const SIZE_CHANGE_BYTES_MIN: usize = 1 << 20;
/// Free memory is returned to the system once the store has shrunk by its peak size divided by this.
const SHRINK_THRESHOLD_DIVISOR: usize = 64;
/// Free memory is also returned once the store has grown by its previous size divided by this, because
/// growing frees the smaller indexes and queues.
const GROWTH_THRESHOLD_DIVISOR: usize = 4;
/// A store that grew by at least this much between two samples is still growing, so returning free memory is
/// postponed.
const GROWING_BYTES_MIN: usize = 256 << 10;
/// `malloc_trim` blocks other threads' allocations. The pause before the next call is therefore this multiple
/// of the last call's duration, and at least [`TRIM_PAUSE_MIN`].
const TRIM_PAUSE_FACTOR: u32 = 50;
const TRIM_PAUSE_MIN: Duration = Duration::from_millis(500);

/// Earliest time at which the process may return free memory to the system again.
static NEXT_TRIM: Mutex<Option<Instant>> = Mutex::new(None);

/// Returns the free pages of the allocator to the system. Returns false if the previous call was too recent.
/// Blocks for milliseconds.
pub(crate) fn trim() -> bool {
    let mut next = lock(&NEXT_TRIM);
    let began = Instant::now();
    if next.is_some_and(|next| began < next) {
        return false;
    }
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code)]
    // SAFETY: the function has no preconditions and is thread-safe.
    unsafe {
        libc::malloc_trim(0);
    }
    *next = Some(Instant::now() + (began.elapsed() * TRIM_PAUSE_FACTOR).max(TRIM_PAUSE_MIN));
    true
}

/// Tracks a store's size, and decides when to return free memory to the system (a trim). A store of constant
/// size never triggers a trim.
#[derive(Default)]
pub(crate) struct TrimSchedule {
    /// The size in bytes at the last trim, the peak since then, and the latest sample.
    trimmed: usize,
    peak: usize,
    latest: usize,
    /// The peak size since the last defragmentation started.
    fragmented_peak: usize,
    /// Where the defragmentation in progress continues, if there is one.
    pub(crate) defragment_from: Option<u64>,
}

impl TrimSchedule {
    /// Records the store's current size, and returns whether to return free memory to the system now. That is
    /// due if the store has shrunk since the last time, or has grown and stopped growing.
    pub(crate) fn is_due(&mut self, heap: HeapUse) -> bool {
        let is_growing = heap.bytes >= std::mem::replace(&mut self.latest, heap.bytes) + GROWING_BYTES_MIN;
        self.peak = self.peak.max(heap.peak_bytes);
        let has_shrunk =
            self.peak - heap.bytes >= SIZE_CHANGE_BYTES_MIN.max(self.peak / SHRINK_THRESHOLD_DIVISOR);
        let has_grown =
            heap.bytes >= self.trimmed + SIZE_CHANGE_BYTES_MIN.max(self.trimmed / GROWTH_THRESHOLD_DIVISOR);
        !is_growing && (has_shrunk || has_grown)
    }

    /// Records the store's current size, and starts a defragmentation once the store has shrunk to half of
    /// its peak. Copying the remaining entries then costs less than the deletes did.
    pub(crate) fn plan_defragmentation(&mut self, heap: HeapUse) {
        self.fragmented_peak = self.fragmented_peak.max(heap.peak_bytes);
        if self.fragmented_peak - heap.bytes >= SIZE_CHANGE_BYTES_MIN.max(heap.bytes) {
            (self.fragmented_peak, self.defragment_from) = (heap.bytes, Some(0));
        }
    }

    pub(crate) fn record_trim(&mut self) {
        (self.trimmed, self.peak) = (self.latest, self.latest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_follows_growth_and_shrinking_but_not_a_steady_size() {
        let mut schedule = TrimSchedule::default();
        let mut sample = |mib: usize, peak_mib: usize| {
            let is_due = schedule.is_due(HeapUse { bytes: mib << 20, peak_bytes: peak_mib << 20 });
            if is_due {
                schedule.record_trim();
            }
            is_due
        };
        assert_eq!([0, 100, 400, 400, 400].map(|mib| sample(mib, mib)), [false, false, false, true, false]);
        assert_eq!([402, 399, 403, 400].map(|mib| sample(mib, mib)), [false; 4]);
        assert_eq!([40, 40].map(|mib| sample(mib, mib)), [true, false]);
        assert!(sample(40, 90), "written and deleted between two samples");
    }

    #[test]
    fn a_few_writes_a_second_do_not_postpone_a_trim() {
        let mut schedule = TrimSchedule::default();
        let mut sample = |bytes| schedule.is_due(HeapUse { bytes, peak_bytes: bytes });
        assert_eq!([0, 1_000].map(|more| sample((200 << 20) + more)), [false, true]);
        assert_eq!([0, 1_000].map(|more| sample((1 << 20) + more)), [true, true], "due until it is recorded");
    }

    #[test]
    fn a_defragmentation_starts_whenever_the_store_halves() {
        let mut schedule = TrimSchedule::default();
        let begun = [0, 400, 300, 201, 200, 200, 101, 100].map(|mib: usize| {
            schedule.plan_defragmentation(HeapUse { bytes: mib << 20, peak_bytes: mib << 20 });
            schedule.defragment_from.take().is_some()
        });
        assert_eq!(begun, [false, false, false, false, true, false, false, true]);
    }
}
