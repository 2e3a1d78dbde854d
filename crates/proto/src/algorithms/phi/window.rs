//! A sliding window of heartbeat intervals, with their mean and standard deviation.

use core::time::Duration;
use std::collections::VecDeque;

use super::model::{Model, Threshold, phi};

/// Maximum window size, in samples.
pub const WINDOW_MAX: usize = 65_536;
/// Samples are capped at 2^46 microseconds (814 days). With [`WINDOW_MAX`], this keeps the variance
/// calculation within 128 bits.
pub const INTERVAL_MAX: Duration = Duration::from_micros(1 << 46);

/// A sliding window of the last `capacity` intervals between heartbeats (Hayashibara et al. 2004, section
/// V-A; rule `D3`).
///
/// Samples and their sums are integers (microseconds), so a push is O(1) and accumulates no rounding error.
/// The variance is the population variance, as in the paper and in Pekko.
#[derive(Clone, Debug)]
pub struct ArrivalWindow {
    capacity: usize,
    samples_us: VecDeque<u64>,
    sum_us: u128,
    sum_squares_us: u128,
}

impl ArrivalWindow {
    /// Creates an empty window. `capacity` is clamped to 1..=[`WINDOW_MAX`], and memory is allocated as
    /// samples arrive.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity: capacity.clamp(1, WINDOW_MAX),
            samples_us: VecDeque::new(),
            sum_us: 0,
            sum_squares_us: 0,
        }
    }

    /// Creates a window whose initial mean is `mean` and whose standard deviation is `spread` (`D3`). It
    /// starts with the two samples `mean - spread` and `mean + spread`, which are evicted like any others.
    #[must_use]
    pub fn with_prior(capacity: usize, mean: Duration, spread: Duration) -> Self {
        let mut window = Self::new(capacity);
        window.push(mean.saturating_sub(spread));
        window.push(mean.saturating_add(spread));
        window
    }

    /// Adds an interval, truncated to microseconds and capped at [`INTERVAL_MAX`]. Evicts the oldest sample
    /// if the window is full.
    pub fn push(&mut self, interval: Duration) {
        let sample = interval.min(INTERVAL_MAX).as_micros() as u64;
        if self.samples_us.len() >= self.capacity
            && let Some(oldest) = self.samples_us.pop_front()
        {
            self.sum_us -= u128::from(oldest);
            self.sum_squares_us -= u128::from(oldest) * u128::from(oldest);
        }
        self.samples_us.push_back(sample);
        self.sum_us += u128::from(sample);
        self.sum_squares_us += u128::from(sample) * u128::from(sample);
    }

    /// The number of samples held.
    #[must_use]
    pub fn len(&self) -> usize {
        self.samples_us.len()
    }

    /// Whether the window has no samples.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.samples_us.is_empty()
    }

    /// The mean interval in milliseconds; 0 for an empty window.
    #[must_use]
    pub fn mean_ms(&self) -> f64 {
        if self.samples_us.is_empty() {
            return 0.0;
        }
        self.sum_us as f64 / (self.samples_us.len() as f64 * 1e3)
    }

    /// The population variance in square milliseconds; 0 for fewer than two samples.
    #[must_use]
    pub fn variance_ms2(&self) -> f64 {
        if self.samples_us.is_empty() {
            return 0.0;
        }
        let count = self.samples_us.len() as u128;
        // Integer arithmetic is exact, so this difference loses no precision and is never negative.
        let spread = (count * self.sum_squares_us).saturating_sub(self.sum_us * self.sum_us);
        spread as f64 / ((count * count) as f64 * 1e6)
    }

    /// The population standard deviation in milliseconds; 0 for fewer than two samples.
    #[must_use]
    pub fn std_dev_ms(&self) -> f64 {
        self.variance_ms2().sqrt()
    }

    /// Phi after a silence of `elapsed`, using a standard deviation of at least `min_std`. Always finite, and
    /// 0 for an empty window.
    #[must_use]
    pub fn phi(&self, elapsed: Duration, model: Model, min_std: Duration) -> f64 {
        if self.samples_us.is_empty() {
            return 0.0;
        }
        phi(model, millis(elapsed), self.mean_ms(), self.std_dev_ms().max(millis(min_std)))
    }

    /// The silence after which phi reaches `threshold` (`D4`), rounded up to a microsecond and using a
    /// standard deviation of at least `min_std`. `None` for an empty window, whose phi stays 0.
    #[must_use]
    pub fn timeout(&self, threshold: Threshold, min_std: Duration) -> Option<Duration> {
        if self.samples_us.is_empty() {
            return None;
        }
        let limit_ms = threshold.timeout(self.mean_ms(), self.std_dev_ms().max(millis(min_std)));
        // The cast from a float saturates, so a huge threshold cannot overflow.
        Some(Duration::from_micros((limit_ms * 1e3).ceil() as u64))
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
