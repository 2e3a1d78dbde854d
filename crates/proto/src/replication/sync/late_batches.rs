//! Postpones the repair of entries while batches arrive late from another region (`S2`). The missing entries
//! are then queued on a slow link, and a session would transfer them a second time.

use std::time::Duration;

use crate::time::{Mono, Now, Stamp};

/// A batch is late if its entries are this many seconds old, because heartbeats are about to compare them.
const LATE_SECS: u32 = 2;
/// Repair resumes this long after the last late batch. At 100 kB/s, full batches arrive 0.6 s apart.
const BATCH_GAP_MAX: Duration = Duration::from_millis(1_500);
/// Repair is postponed for at most this long, which is also how long a sender queues a batch.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Minimum interval between the starts of two pauses, so that a member that always lags is still repaired.
const PAUSE_INTERVAL_MIN: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct LateBatches {
    paused_at: Option<Mono>,
    paused_until: Mono,
}

impl LateBatches {
    /// Records the arrival of a batch whose first entry has this stamp.
    pub fn record(&mut self, now: Now, stamp: Stamp) {
        if now.wall.second() < stamp.second().plus(LATE_SECS) {
            return;
        }
        self.paused_at.take_if(|at| *at + PAUSE_INTERVAL_MIN <= now.mono);
        let paused_at = *self.paused_at.get_or_insert(now.mono);
        self.paused_until = (now.mono + BATCH_GAP_MAX).min(paused_at + PAUSE_MAX);
    }

    pub fn postpone_repair(&self, now: Mono) -> bool {
        now < self.paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Wall;

    /// The seconds, of 30, in which repair is postponed if a batch of this age arrives in each.
    fn postponed_seconds(age_secs: u64) -> Vec<u64> {
        let mut batches = LateBatches::default();
        let is_postponed = |second: &u64| {
            let wall = |second| Wall(1_767_225_600_000 + second * 1_000);
            let now = Now { mono: Mono(0) + Duration::from_secs(*second), wall: wall(second + age_secs) };
            batches.record(now, Stamp::at(wall(*second)));
            batches.postpone_repair(now.mono)
        };
        (0..30).filter(is_postponed).collect()
    }

    #[test]
    fn only_late_batches_postpone_repair_and_for_at_most_half_of_the_time() {
        assert_eq!(postponed_seconds(1), []);
        assert_eq!(postponed_seconds(2), (0..10).chain(20..30).collect::<Vec<_>>());
    }
}
