//! Periodically returns the memory that a member's store has freed to the system.

use std::time::Duration;

use crate::os::memory;
use crate::os::reclaim::{TrimSchedule, trim};
use crate::shared::Shared;

/// Bytes that one defragmentation step copies under the engine's lock.
const DEFRAGMENT_STEP_BYTES: usize = 512 << 10;
/// Pause between defragmentation steps, so that other work can take the engine's lock.
const DEFRAGMENT_PAUSE: Duration = Duration::from_millis(1);
/// Maximum number of defragmentation steps in one periodic run.
const DEFRAGMENT_STEPS_MAX: usize = 128;

/// Tells the engine whether memory is exhausted. If due, also returns free memory to the system and
/// defragments the store. Called every one to two seconds.
pub(crate) async fn tick(shared: &Shared, trims: &mut TrimSchedule) {
    let is_exhausted = memory::is_exhausted();
    let heap = shared.with(|gossip, _| {
        gossip.set_memory_exhausted(is_exhausted);
        gossip.take_heap_use()
    });
    let heap = heap.ok();
    if heap.is_some_and(|heap| trims.is_due(heap) || is_exhausted)
        && tokio::task::spawn_blocking(trim).await.unwrap_or(false)
    {
        trims.record_trim();
    }
    if let Some(heap) = heap.filter(|_| cfg!(target_env = "musl")) {
        trims.plan_defragmentation(heap);
        defragment(shared, &mut trims.defragment_from).await;
    }
}

/// Continues a defragmentation, if one is in progress.
async fn defragment(shared: &Shared, position: &mut Option<u64>) {
    for _ in 0..DEFRAGMENT_STEPS_MAX {
        let Some(from) = *position else { return };
        *position = shared.with(|gossip, _| gossip.defragment(from, DEFRAGMENT_STEP_BYTES)).ok().flatten();
        tokio::time::sleep(DEFRAGMENT_PAUSE).await;
    }
}
