//! Round-trip times, from which the protocols derive their retry intervals and response timeouts
//! (`docs/protocol/README.md#timers`).
//!
//! A retry never invalidates the answer to an earlier try. Three kinds of timer do not grow with the round
//! trip: lease renewals, which race a fixed lease; polls, whose late responses still count; and timeouts that
//! already cover the supported range.

use std::time::Duration;

use crate::MemberId;

/// The network's round-trip time to a peer, without pauses and retransmissions. It is zero for a *near* peer,
/// so that all timers on a LAN have their minimum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct RoundTrip {
    millis: u16,
}

impl RoundTrip {
    /// The round trip to a near peer.
    pub const NEAR: RoundTrip = RoundTrip { millis: 0 };
    /// The longest round trip for which all guarantees are tested. Timers that run before any measurement
    /// allow for it.
    pub const SUPPORTED: RoundTrip = RoundTrip { millis: 400 };
    /// A peer is *far* if a round trip takes at least this long.
    pub const FAR_MIN: Duration = Duration::from_millis(40);
    /// Longer round trips count as this long, which bounds every derived timeout.
    pub const MAX: Duration = Duration::from_secs(2);

    /// Rounds a measured time down to whole milliseconds, or to zero if the peer is near.
    pub fn new(measured: Duration) -> RoundTrip {
        if measured < RoundTrip::FAR_MIN {
            return RoundTrip::NEAR;
        }
        RoundTrip { millis: measured.min(RoundTrip::MAX).as_millis() as u16 }
    }

    pub fn is_far(self) -> bool {
        self != RoundTrip::NEAR
    }

    pub fn millis(self) -> u16 {
        self.millis
    }

    pub fn duration(self) -> Duration {
        Duration::from_millis(self.millis.into())
    }

    /// How long to wait for `trips` consecutive round trips: their time plus 50 % for jitter, and at least
    /// `floor`.
    pub fn timeout(self, floor: Duration, trips: u32) -> Duration {
        floor.max(self.duration() * trips * 3 / 2)
    }

    /// [`RoundTrip::timeout`] in microseconds, the unit of the locks.
    pub fn timeout_micros(self, floor: u64, trips: u32) -> u64 {
        self.timeout(Duration::from_micros(floor), trips).as_micros() as u64
    }
}

/// The round trips to the live peers. The table is empty while no peer is far.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct RoundTrips {
    // Both are sorted. The table is copied after membership events, which would be slow with trees.
    measured: Vec<(MemberId, RoundTrip)>,
    far: Vec<(RoundTrip, MemberId)>,
}

impl RoundTrips {
    /// The round trip to `id`. A peer without a measurement is assumed to be as far as the farthest one.
    pub fn to(&self, id: MemberId) -> RoundTrip {
        self.measured(id).unwrap_or_else(|| self.farthest())
    }

    pub fn measured(&self, id: MemberId) -> Option<RoundTrip> {
        let at = self.measured.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.measured.get(at).map(|(_, round_trip)| *round_trip)
    }

    /// The longest round trip to any peer.
    pub fn farthest(&self) -> RoundTrip {
        self.far.last().map_or(RoundTrip::NEAR, |(round_trip, _)| *round_trip)
    }

    /// The far peers, farthest first.
    pub fn far_peers(&self) -> impl Iterator<Item = (RoundTrip, MemberId)> {
        self.far.iter().rev().copied()
    }

    /// Records or removes the round trip to `id`. Returns whether the table has changed.
    pub fn set(&mut self, id: MemberId, round_trip: Option<RoundTrip>) -> bool {
        let far = round_trip.filter(|round_trip| round_trip.is_far());
        let before = self.measured(id);
        if before == round_trip || self.far.is_empty() && far.is_none() {
            return false;
        }
        replace_sorted(&mut self.measured, [before, round_trip].map(|time| Some((id, time?))));
        replace_sorted(&mut self.far, [before, far].map(|time| Some((time?, id))));
        if self.far.is_empty() {
            *self = RoundTrips::default();
        }
        true
    }
}

fn replace_sorted<T: Ord>(list: &mut Vec<T>, [old, new]: [Option<T>; 2]) {
    if let Some(at) = old.and_then(|old| list.binary_search(&old).ok()) {
        list.remove(at);
    }
    if let Some(new) = new {
        list.insert(list.partition_point(|item| *item < new), new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn timeout_grows_from_its_floor_up_to_a_bound() {
        let timeouts = [0, 39, 100, 400, 60_000].map(|ms| RoundTrip::new(MS(ms)).timeout(MS(100), 2));
        assert_eq!(timeouts, [100, 100, 300, 1_200, 6_000].map(MS));
    }

    #[test]
    fn unmeasured_peer_is_as_far_as_the_farthest() {
        let ([near, far, unmeasured], distant) = ([1, 2, 3].map(MemberId), RoundTrip::new(MS(300)));
        let mut table = RoundTrips::default();
        assert!(!table.set(near, Some(RoundTrip::NEAR)), "a LAN needs no table");
        assert!(table.set(far, Some(distant)) && table.set(near, Some(RoundTrip::NEAR)));
        assert_eq!([near, far, unmeasured].map(|id| table.to(id)), [RoundTrip::NEAR, distant, distant]);
        assert!(table.set(far, None));
        assert_eq!(table, RoundTrips::default());
    }
}
