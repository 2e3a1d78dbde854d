//! Exponential backoff.

use std::time::Duration;

/// A retry policy whose delay doubles with each attempt, up to a maximum.
///
/// The policy is stateless, so it can be a constant. The caller stores either the attempt number, for
/// [`Backoff::delay`], or the current delay, for [`Backoff::next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    /// Starts at `first` and never exceeds `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max }
    }

    /// Starts at `first` and doubles at most `doublings` times.
    pub const fn with_doublings(first: Duration, doublings: u32) -> Backoff {
        Backoff { first, max: doubled(first, doublings) }
    }

    /// The initial delay.
    pub fn first(self) -> Duration {
        self.delay(0)
    }

    /// The delay after attempt number `attempt`, counted from 0.
    pub fn delay(self, attempt: u32) -> Duration {
        doubled(self.first, attempt).min(self.max)
    }

    /// The delay that follows `current`: twice as long, but within the policy's bounds.
    pub fn next(self, current: Duration) -> Duration {
        doubled(current, 1).max(self.first).min(self.max)
    }
}

const fn doubled(delay: Duration, times: u32) -> Duration {
    delay.saturating_mul(2_u32.saturating_pow(times))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let backoff = Backoff::new(ms(10), ms(50));
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|n| backoff.delay(n)), [10, 20, 40, 50, 50].map(ms));
    }

    #[test]
    fn with_doublings_limits_the_number_of_doublings() {
        assert_eq!(Backoff::with_doublings(ms(10), 3), Backoff::new(ms(10), ms(80)));
    }

    #[test]
    fn next_doubles_within_the_bounds() {
        let backoff = Backoff::new(ms(10), ms(50));
        assert_eq!([0, 10, 15, 40, 50].map(|n| backoff.next(ms(n))), [10, 20, 30, 50, 50].map(ms));
    }

    #[test]
    fn the_maximum_overrides_a_longer_first_delay() {
        let backoff = Backoff::new(ms(80), ms(50));
        assert_eq!((backoff.first(), backoff.next(ms(50))), (ms(50), ms(50)));
    }
}
