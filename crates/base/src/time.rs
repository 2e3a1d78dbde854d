//! Time types. The protocols never read a clock: the host passes [`Now`] with every input.

use std::fmt;
use std::ops::{Add, Sub};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A point on the host's monotonic clock, in nanoseconds since an origin of the host's choice. All timers run
/// on it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Mono(pub u64);

impl Mono {
    /// The far future, used to mean "no deadline".
    pub const FAR: Mono = Mono(u64::MAX);

    /// The time since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Mono) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A duration in whole milliseconds.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// How long to wait for a response: the longest recent round-trip time plus 10 %, and 20 ms for the peer's
/// timers.
pub fn answer_wait(rtt_max: Duration) -> Duration {
    rtt_max.mul_f64(1.1) + Duration::from_millis(20)
}

impl Add<Duration> for Mono {
    type Output = Mono;
    fn add(self, d: Duration) -> Mono {
        Mono(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Mono> for Mono {
    type Output = Duration;
    fn sub(self, earlier: Mono) -> Duration {
        self.since(earlier)
    }
}

impl fmt::Debug for Mono {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}s", self.0 as f64 / 1e9)
    }
}

/// Wall-clock time in milliseconds since the Unix epoch. It is used for generations, stamps, settled seconds
/// and TTLs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Wall(pub u64);

crate::layout! { struct Wall(ms: u64); }

impl Wall {
    /// This time, rounded down to whole seconds.
    pub fn second(self) -> Second {
        Second((self.0 / 1000).min(u64::from(u32::MAX)) as u32)
    }
}

/// Wall-clock time in whole seconds since the Unix epoch. Anti-entropy compares entries as they were at the
/// end of such a second (`S1`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Second(pub u32);

crate::layout! { struct Second(second: u32); }

impl Second {
    /// `n` seconds earlier, not below zero.
    pub fn minus(self, n: u32) -> Second {
        Second(self.0.saturating_sub(n))
    }
    /// `n` seconds later.
    pub fn plus(self, n: u32) -> Second {
        Second(self.0.saturating_add(n))
    }
}

/// A reading of both of the host's clocks, passed with every input.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Monotonic clock, for timers.
    pub mono: Mono,
    /// Wall clock, for stamps.
    pub wall: Wall,
}

impl Now {
    /// The wall-clock time of the `earlier` reading, moved back if the wall clock has been set back since.
    pub fn wall_at(self, earlier: Now) -> Wall {
        let passed_ms = self.mono.since(earlier.mono).as_millis() as u64;
        earlier.wall.min(Wall(self.wall.0.saturating_sub(passed_ms)))
    }
}

/// A timestamp of a hybrid logical clock (Kulkarni et al. 2014, "Logical Physical Clocks"): 48 bits of
/// wall-clock milliseconds and a counter of 16 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Stamp(pub u64);

crate::layout! { struct Stamp(stamp: u64); }

impl Stamp {
    /// The smallest stamp of this millisecond.
    pub fn at(wall: Wall) -> Stamp {
        Stamp(wall.0.min((1 << 48) - 1) << 16)
    }
    /// The wall-clock time in this stamp.
    pub fn wall(self) -> Wall {
        Wall(self.0 >> 16)
    }
    /// The wall-clock time in this stamp, rounded down to whole seconds.
    pub fn second(self) -> Second {
        self.wall().second()
    }
    /// Whether this stamp belongs to a default value, which loses to every other write and has no age.
    pub fn is_default(self) -> bool {
        self.wall() == Wall(0)
    }
    /// Whether this stamp is more than [`CLOCK_AHEAD_MAX`] ahead of the wall clock `of`.
    pub fn is_ahead(self, of: Wall) -> bool {
        self.wall().0 > of.0.saturating_add(CLOCK_AHEAD_MAX.as_millis() as u64)
    }
}

/// Stamps further ahead of this member's wall clock than this are rejected.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(10);

/// The hybrid logical clock of one member. Its clones are the same clock, so that message streams can read and
/// advance it without the engine's mutex.
#[derive(Clone, Debug, Default)]
pub struct HybridClock {
    /// Relaxed access suffices, because the mutexes that order a write and a message also order this value.
    last: Arc<AtomicU64>,
}

impl HybridClock {
    /// Issues a stamp that is greater than all stamps issued or seen so far.
    pub fn issue(&mut self, wall: Wall) -> Stamp {
        let next = |last: u64| Stamp::at(wall).0.max(last.saturating_add(1));
        Stamp(next(self.last.update(Relaxed, Relaxed, next)))
    }

    /// Reads the clock without issuing a stamp. The result is at least every stamp issued or seen.
    pub fn read(&self, wall: Wall) -> Stamp {
        self.newest().max(Stamp::at(wall))
    }

    /// The newest stamp issued or seen.
    pub fn newest(&self) -> Stamp {
        Stamp(self.last.load(Relaxed))
    }

    /// Moves the clock past a stamp that came with a record, heartbeat or message. Returns false if the stamp is
    /// over [`CLOCK_AHEAD_MAX`] ahead of the wall clock; the clock is then unchanged.
    #[must_use]
    pub fn observe(&self, wall: Wall, seen: Stamp) -> bool {
        let is_ahead = seen.is_ahead(wall);
        if !is_ahead {
            self.last.fetch_max(seen.0, Relaxed);
        }
        !is_ahead
    }

    /// Moves the clock past a stamp that an earlier process instance issued or saw, regardless of the current
    /// wall clock.
    pub fn adopt(&mut self, earlier: Stamp) {
        self.last.fetch_max(earlier.0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issued_stamps_grow_even_when_the_wall_clock_steps_back() {
        let mut clock = HybridClock::default();
        let a = clock.issue(Wall(1000));
        let b = clock.issue(Wall(400));
        let c = clock.issue(Wall(1000));
        assert!(a < b && b < c);
        assert_eq!(c.wall(), Wall(1000));
    }

    #[test]
    fn observe_rejects_a_stamp_too_far_ahead_without_moving_the_clock() {
        let mut clock = HybridClock::default();
        assert!(!clock.observe(Wall(5), Stamp::at(Wall(10_006))));
        assert_eq!(clock.read(Wall(5)), Stamp::at(Wall(5)));
        assert!(clock.observe(Wall(5), Stamp::at(Wall(10_005))));
        assert!(clock.issue(Wall(6)) > Stamp::at(Wall(10_005)));
    }
}
