//! A standalone phi accrual detector for applications, which record heartbeats and query phi themselves.

use core::cell::OnceCell;
use core::fmt;
use core::time::Duration;

use super::model::{Model, Threshold, phi};
use super::window::{ArrivalWindow, WINDOW_MAX};

/// A heartbeat that is late within this many heartbeats of another late one indicates a slowdown, not an outage.
const SLOWDOWN_HEARTBEATS: u8 = 32;

/// Options of a [`PhiAccrualDetector`]. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct PhiOptions {
    /// The distribution of heartbeat intervals. Default: [`Model::Normal`].
    pub model: Model,
    /// Phi at which the monitored resource counts as unavailable. Must be positive. Default: 8.
    pub threshold: f64,
    /// Number of samples kept, from 1 to [`WINDOW_MAX`]. Default: 1000.
    pub window_size: usize,
    /// Lower bound for the standard deviation used in phi; it does not affect `std_dev()`. Must not be
    /// negative. Default: 100.
    pub min_std_dev_ms: f64,
    /// Extra silence tolerated beyond the mean (Pekko's `acceptable-heartbeat-pause`). Must not be negative.
    /// Default: 0.
    pub acceptable_pause_ms: f64,
    /// Estimated heartbeat interval, which lets phi rise before any interval has been measured. The first
    /// heartbeat adds two samples, at 75% and 125% of the estimate (as in Pekko). The exponential model adds
    /// the estimate itself (as in Cassandra).
    ///
    /// Default: `None`, which keeps phi at 0 until the second heartbeat. For [`Model::Pekko`], `None`
    /// means 1000.
    pub first_heartbeat_estimate_ms: Option<f64>,
}

impl Default for PhiOptions {
    fn default() -> Self {
        Self {
            model: Model::Normal,
            threshold: 8.0,
            window_size: 1000,
            min_std_dev_ms: 100.0,
            acceptable_pause_ms: 0.0,
            first_heartbeat_estimate_ms: None,
        }
    }
}

/// Invalid input to a [`PhiAccrualDetector`]. The detector is left unchanged.
#[derive(Clone, Debug, PartialEq)]
pub enum PhiError {
    /// An option is out of its range.
    Option {
        /// The option's name.
        name: &'static str,
        /// The rejected value.
        value: f64,
        /// A description of the valid range.
        must_be: &'static str,
    },
    /// A time is NaN or infinite.
    TimeNotFinite {
        /// The rejected time.
        now_ms: f64,
    },
    /// A time is earlier than the last heartbeat.
    TimeBackwards {
        /// The rejected time.
        now_ms: f64,
        /// The time of the last heartbeat.
        last_ms: f64,
    },
}

impl fmt::Display for PhiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Option { name, value, must_be } => write!(f, "{name} is {value}; it must be {must_be}"),
            Self::TimeNotFinite { now_ms } => {
                write!(f, "the time {now_ms} is not a finite number of milliseconds")
            }
            Self::TimeBackwards { now_ms, last_ms } => {
                write!(
                    f,
                    "the time {now_ms} ms is before the last heartbeat at {last_ms} ms; use a monotonic clock"
                )
            }
        }
    }
}

impl core::error::Error for PhiError {}

/// A phi accrual failure detector for one resource. The caller supplies times in milliseconds from any
/// monotonic clock.
///
/// An interval in which phi reached the threshold is an outage, and is not sampled. If such intervals recur, the
/// resource has slowed down. They are then sampled, up to twice the silence at which phi reaches the threshold.
///
/// With [`Model::Pekko`] it matches Pekko's `PhiAccrualFailureDetector`: it starts with two estimated
/// samples, uses the logistic formula, and never samples an interval in which phi reached the threshold.
#[derive(Clone, Debug)]
pub struct PhiAccrualDetector {
    pub(super) options: PhiOptions,
    window: ArrivalWindow,
    last_ms: Option<f64>,
    threshold: Threshold,
    /// Number of heartbeats since the last late one.
    timely_heartbeats: u8,
    /// The result of [`Self::fit`] until the next heartbeat. It costs as much as phi itself.
    fit: OnceCell<(f64, f64)>,
}

impl PhiAccrualDetector {
    /// Creates a detector without heartbeats. Errors: [`PhiError::Option`].
    pub fn new(options: PhiOptions) -> Result<Self, PhiError> {
        let refuse = |name, value, must_be| Err(PhiError::Option { name, value, must_be });
        let at_least_0 = |value: f64| value.is_finite() && value >= 0.0;
        if !(options.threshold.is_finite() && options.threshold > 0.0) {
            return refuse("threshold", options.threshold, "a finite number above 0");
        }
        if options.window_size == 0 || options.window_size > WINDOW_MAX {
            return refuse("window_size", options.window_size as f64, "1 to 65536");
        }
        if !at_least_0(options.min_std_dev_ms) {
            return refuse("min_std_dev_ms", options.min_std_dev_ms, "a finite number, 0 or above");
        }
        if !at_least_0(options.acceptable_pause_ms) {
            return refuse("acceptable_pause_ms", options.acceptable_pause_ms, "a finite number, 0 or above");
        }
        if let Some(estimate_ms) = options.first_heartbeat_estimate_ms
            && !(estimate_ms.is_finite() && estimate_ms > 0.0)
        {
            return refuse("first_heartbeat_estimate_ms", estimate_ms, "a finite number above 0");
        }
        Ok(Self {
            window: ArrivalWindow::new(options.window_size),
            last_ms: None,
            threshold: Threshold::new(options.model, options.threshold),
            timely_heartbeats: u8::MAX,
            fit: OnceCell::new(),
            options,
        })
    }

    /// Records a heartbeat at `now_ms`. Errors: [`PhiError::TimeNotFinite`], [`PhiError::TimeBackwards`].
    pub fn heartbeat(&mut self, now_ms: f64) -> Result<(), PhiError> {
        match self.silence_ms(now_ms)? {
            None => self.push_initial_estimate(),
            Some(interval_ms) => self.record_interval(interval_ms),
        }
        self.last_ms = Some(now_ms);
        self.fit.take();
        Ok(())
    }

    /// Phi at `now_ms`, or 0 while the window is empty (see [`PhiOptions::first_heartbeat_estimate_ms`]).
    /// Fails like [`Self::heartbeat`].
    pub fn phi(&self, now_ms: f64) -> Result<f64, PhiError> {
        Ok(self.silence_ms(now_ms)?.map_or(0.0, |silence_ms| self.phi_after(silence_ms)))
    }

    /// The mean and standard deviation that phi currently uses, in milliseconds, including the acceptable
    /// pause and the lower bound. `None` while the window is empty.
    #[must_use]
    pub fn fit(&self) -> Option<(f64, f64)> {
        if self.window.is_empty() {
            return None;
        }
        Some(*self.fit.get_or_init(|| {
            let mean_ms = self.window.mean_ms() + self.options.acceptable_pause_ms;
            (mean_ms, self.window.std_dev_ms().max(self.options.min_std_dev_ms))
        }))
    }

    /// The mean interval in milliseconds, without the acceptable pause; 0 while the window is empty.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.window.mean_ms()
    }

    /// The population standard deviation in milliseconds, without the lower bound.
    #[must_use]
    pub fn std_dev(&self) -> f64 {
        self.window.std_dev_ms()
    }

    /// The number of intervals in the window, including the initial samples from
    /// `first_heartbeat_estimate_ms`.
    #[must_use]
    pub fn samples(&self) -> usize {
        self.window.len()
    }

    fn record_interval(&mut self, interval_ms: f64) {
        let mean_ms = self.window.mean_ms() + self.options.acceptable_pause_ms;
        // A very low threshold is reached before the mean, but a heartbeat is not late by then.
        let limit_with = |std_dev_ms| self.threshold.timeout(mean_ms, std_dev_ms).max(mean_ms);
        // Most heartbeats are timely even with the least deviation, which saves computing the real one.
        let mut limit_ms = limit_with(self.options.min_std_dev_ms);
        if interval_ms > limit_ms {
            limit_ms = self.fit().map_or(f64::INFINITY, |(_, std_dev_ms)| limit_with(std_dev_ms));
        }
        let is_late = interval_ms > limit_ms;
        let is_outage = match self.options.model {
            Model::Pekko => self.phi_after(interval_ms) >= self.options.threshold,
            Model::Normal | Model::Exponential => is_late && self.timely_heartbeats >= SLOWDOWN_HEARTBEATS,
        };
        self.timely_heartbeats = if is_late { 0 } else { self.timely_heartbeats.saturating_add(1) };
        if !is_outage {
            self.window.push(duration_from_ms(interval_ms.min(limit_ms * 2.0)));
        }
    }

    fn phi_after(&self, silence_ms: f64) -> f64 {
        self.fit()
            .map_or(0.0, |(mean_ms, std_dev_ms)| phi(self.options.model, silence_ms, mean_ms, std_dev_ms))
    }

    fn silence_ms(&self, now_ms: f64) -> Result<Option<f64>, PhiError> {
        if !now_ms.is_finite() {
            return Err(PhiError::TimeNotFinite { now_ms });
        }
        match self.last_ms {
            Some(last_ms) if now_ms < last_ms => Err(PhiError::TimeBackwards { now_ms, last_ms }),
            last_ms => Ok(last_ms.map(|last_ms| now_ms - last_ms)),
        }
    }

    fn push_initial_estimate(&mut self) {
        let pekko_default_ms = (self.options.model == Model::Pekko).then_some(1000.0);
        let Some(estimate_ms) = self.options.first_heartbeat_estimate_ms.or(pekko_default_ms) else {
            return;
        };
        if self.options.model == Model::Exponential {
            self.window.push(duration_from_ms(estimate_ms));
        } else {
            self.window.push(duration_from_ms(estimate_ms * 0.75));
            self.window.push(duration_from_ms(estimate_ms * 1.25));
        }
    }
}

/// Converts milliseconds to a `Duration`, rounded to whole microseconds. Out-of-range values saturate.
fn duration_from_ms(interval_ms: f64) -> Duration {
    Duration::from_micros((interval_ms * 1e3).round() as u64)
}
