//! Measures the progress of one operation, and compares it with the goal.

use std::time::Duration;

/// The longest delay: a session lease of 5.25 s, a failure detection of up to 6.1 s, and the retries after them.
pub const DELAY_MAX: Duration = Duration::from_secs(13);
/// The delay must be over by this time after the start of the fault.
const SETTLED_AFTER: Duration = Duration::from_secs(15);
/// From then on, each period of this length must have [`RATE_MIN`] of the usual successes.
const WINDOW: Duration = Duration::from_secs(10);
const RATE_MIN: f64 = 0.5;

/// The successes of an operation, on a clock that starts with the fault.
#[derive(Default)]
pub struct Meter {
    elapsed: Duration,
    successes: Vec<Duration>,
}

impl Meter {
    /// Advances the clock, and records the successes of that time.
    pub fn record(&mut self, time: Duration, successes: usize) {
        self.elapsed += time;
        self.successes.extend(std::iter::repeat_n(self.elapsed, successes));
    }

    /// Successes per second.
    pub fn rate(&self) -> f64 {
        self.successes.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// The longest time without a success.
    pub fn longest_delay(&self) -> Duration {
        let starts = std::iter::once(&Duration::ZERO).chain(&self.successes);
        let ends = self.successes.iter().chain([&self.elapsed]);
        starts.zip(ends).map(|(start, end)| *end - *start).max().unwrap_or_default()
    }

    /// The successes per second in the worst window after the first delay, and when that window starts. `None` if
    /// the clock has not run for a whole window.
    pub fn lowest_rate(&self) -> Option<(f64, Duration)> {
        let starts = (0..).map(|second| SETTLED_AFTER + Duration::from_secs(second));
        let before = |time: Duration| self.successes.partition_point(|at| *at <= time);
        let windows = starts.take_while(|start| *start + WINDOW <= self.elapsed);
        let (count, start) = windows.map(|start| (before(start + WINDOW) - before(start), start)).min()?;
        Some((count as f64 / WINDOW.as_secs_f64(), start))
    }

    /// Describes how the goal was missed. `usual` is in successes per second.
    pub fn check(&self, usual: f64) -> Result<(), String> {
        let delay = self.longest_delay();
        if delay > DELAY_MAX {
            return Err(format!("no success for {delay:.1?}"));
        }
        match self.lowest_rate() {
            Some((rate, start)) if rate < RATE_MIN * usual => {
                Err(format!("{rate:.1} successes a second instead of {usual:.1}, from {start:?} on"))
            }
            _ => Ok(()),
        }
    }
}
