//! Warns before the store is full: when it is close to a limit, and when tombstones accumulate fast enough to
//! reach one.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use super::Store;
use super::lifecycle::EntryMeta;
use crate::time::{Mono, millis};

/// The warning that the store is filling up starts at this percentage of a limit, and clears below
/// `CLEAR_PERCENT`. The gap prevents flapping.
const WARN_PERCENT: u128 = 80;
const CLEAR_PERCENT: u128 = 75;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(300);
/// The number of usage samples kept to forecast when the store will be full. The forecast uses the slowest
/// growth between two samples, so that a burst of writes or an initial state transfer causes no warning.
const FORECAST_SAMPLES: usize = 4;

/// A limit that the store is about to reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Filling {
    /// The name of the option that sets the limit, such as `limits.entriesMax`.
    pub limit: &'static str,
    /// The limit, in entries or bytes.
    pub max: usize,
    /// The current usage, in the same unit.
    pub used: usize,
    /// The part of `used` taken by ordinary tombstones, which are kept for the whole tombstone lifetime.
    pub by_tombstones: usize,
    /// The estimated time until tombstones fill the store. `None` if they accumulate too slowly to fill it.
    pub full_in: Option<Duration>,
}

/// The store's usage in one unit: entries or bytes.
#[derive(Clone, Copy)]
struct SpaceUsed {
    used: usize,
    by_tombstones: usize,
}

/// Tracks recent usage to forecast when the store fills up. Each array is `[entries, bytes]`.
#[derive(Default)]
pub(super) struct FillForecast {
    /// The space taken by tombstones that are kept for the whole tombstone lifetime. Short-lived tombstones
    /// are not counted, because their number levels off quickly.
    long_tombstones: [usize; 2],
    samples: VecDeque<(Mono, [SpaceUsed; 2])>,
    next_sample_at: Mono,
    is_close: [Cell<bool>; 2],
}

impl FillForecast {
    /// How fast tombstones make the store grow, per millisecond: the slowest rate among the samples, and the
    /// latest rate. Deleting an existing key adds a tombstone, but does not count as growth.
    fn tombstone_growth_rates(&self, now: Mono, unit: usize) -> (f64, f64) {
        if self.samples.len() < FORECAST_SAMPLES || now > self.next_sample_at + SAMPLE_INTERVAL {
            return (0.0, 0.0);
        }
        let rates = self.samples.iter().zip(self.samples.iter().skip(1)).map(|((from, old), (to, new))| {
            let grown = new[unit].used.saturating_sub(old[unit].used);
            let buried = new[unit].by_tombstones.saturating_sub(old[unit].by_tombstones);
            grown.min(buried) as f64 / millis(to.since(*from)) as f64
        });
        rates.fold((f64::MAX, 0.0), |(slowest, _), rate| (slowest.min(rate), rate))
    }
}

impl Store {
    /// Updates the space taken by long-lived tombstones when an entry is added or removed.
    pub(super) fn count_long_tombstones(&mut self, meta: EntryMeta, bytes: usize, added: bool) {
        if meta.tombstone && self.retention_ms(meta) == self.tombstone_lifetime_ms {
            for (total, amount) in self.fill.long_tombstones.iter_mut().zip([1, bytes]) {
                *total = if added { *total + amount } else { *total - amount };
            }
        }
    }

    fn space_used(&self) -> [SpaceUsed; 2] {
        let [entries, bytes] = self.fill.long_tombstones;
        [
            SpaceUsed { used: self.pages.rows, by_tombstones: entries },
            SpaceUsed { used: self.bytes, by_tombstones: bytes },
        ]
    }

    /// Records the store's current usage, if a sample is due. The samples are used to forecast when the store
    /// will be full.
    pub(super) fn sample_usage(&mut self, now: Mono) {
        if now < self.fill.next_sample_at {
            return;
        }
        if self.fill.samples.len() == FORECAST_SAMPLES {
            self.fill.samples.pop_front();
        }
        self.fill.samples.push_back((now, self.space_used()));
        self.fill.next_sample_at = now + SAMPLE_INTERVAL;
    }

    /// Returns the limit that the store is about to reach, if any. Either usage is already close to the
    /// limit, or tombstones accumulate fast enough to reach it before the oldest ones are removed.
    pub fn filling(&self, now: Mono) -> Option<Filling> {
        let limits = [
            ("limits.entriesMax", self.limits.entries_max),
            ("limits.storeBytesMax", self.limits.store_bytes_max),
        ];
        limits.into_iter().zip(self.space_used()).enumerate().find_map(|(unit, ((limit, max), level))| {
            let SpaceUsed { used, by_tombstones } = level;
            let is_close = &self.fill.is_close[unit];
            let percent = if is_close.get() { CLEAR_PERCENT } else { WARN_PERCENT };
            is_close.set(used as u128 * 100 >= max as u128 * percent);
            let (slowest, latest) = self.fill.tombstone_growth_rates(now, unit);
            let plateau = (used - by_tombstones) as f64 + slowest * self.tombstone_lifetime_ms as f64;
            let full_in = (slowest > 0.0 && plateau >= max as f64)
                .then(|| Duration::from_millis((max.saturating_sub(used) as f64 / latest) as u64));
            (is_close.get() || full_in.is_some()).then_some(Filling {
                limit,
                max,
                used,
                by_tombstones,
                full_in,
            })
        })
    }
}
