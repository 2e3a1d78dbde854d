//! The time of a snapshot, for members whose clocks differ.

use crate::time::{Now, Second};

/// One point in time, by two clocks. A member that was cut off does not know yet how far the cluster's
/// timestamps are ahead of its own clock, so a snapshot must be recent enough by both.
#[derive(Clone, Copy)]
pub struct Moment {
    /// By the timestamps of writes, which follow the fastest clock in the cluster.
    pub stamped: Second,
    /// By this member's wall clock.
    pub local: Second,
}

impl Moment {
    /// The first snapshot that has all writes up to now. `clock` is the current second of the timestamps.
    pub fn after(now: Now, clock: Second) -> Moment {
        Moment { stamped: clock.plus(1), local: now.wall.second().plus(1) }
    }

    pub fn has_reached(self, other: Moment) -> bool {
        self.stamped >= other.stamped && self.local >= other.local
    }
}
