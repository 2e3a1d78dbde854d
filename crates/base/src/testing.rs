//! The simulated network that the protocol crates' tests share. Only dev-dependencies enable this module.
//!
//! It holds the packets in flight and orders them against timers. The test harness chooses which packets to
//! drop, duplicate or delay, because it draws those choices from the same seeded generator as its members.

use std::collections::BTreeMap;

use crate::time::Mono;

/// Packets of type `P` in flight, in virtual time of type `T`. Packets with the same arrival time are
/// delivered in the order in which they were sent.
pub struct Network<P, T = Mono> {
    /// Keyed by arrival time and sequence number.
    in_flight: BTreeMap<(T, u64), P>,
    sent: u64,
}

/// The next input for a harness to handle.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<P> {
    /// A packet has arrived.
    Deliver(P),
    /// The harness's earliest timer has expired.
    Timeout,
}

impl<P, T> Default for Network<P, T> {
    fn default() -> Self {
        Network { in_flight: BTreeMap::new(), sent: 0 }
    }
}

impl<P, T: Copy + Ord> Network<P, T> {
    /// Schedules `packet` for delivery at `arrival`.
    pub fn send(&mut self, arrival: T, packet: P) {
        self.sent += 1;
        self.in_flight.insert((arrival, self.sent), packet);
    }

    /// Advances `now` to the next arrival or to the timer's `deadline`, whichever is earlier. A packet wins a
    /// tie. If neither is due by `end`, sets `now` to `end` and returns `None`.
    pub fn step(&mut self, now: &mut T, deadline: T, end: T) -> Option<Step<P>> {
        let (at, step) = match self.pop_due(deadline.min(end)) {
            Some((arrival, packet)) => (arrival, Step::Deliver(packet)),
            None if deadline <= end => (deadline, Step::Timeout),
            None => {
                *now = end;
                return None;
            }
        };
        *now = at.max(*now);
        Some(step)
    }

    /// Removes the next packet if it arrives by `time`, and returns it with its arrival time.
    pub fn pop_due(&mut self, time: T) -> Option<(T, P)> {
        let next = self.in_flight.first_entry().filter(|next| next.key().0 <= time)?;
        Some((next.key().0, next.remove()))
    }

    /// The packets in flight, in delivery order.
    pub fn in_flight(&self) -> impl Iterator<Item = &P> {
        self.in_flight.values()
    }

    /// Drops the packets in flight for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&P) -> bool) {
        self.in_flight.retain(|_, packet| keep(packet));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_delivers_by_arrival_time_then_send_order_and_before_a_simultaneous_timer() {
        let (mut network, mut now) = (Network::default(), 0);
        for (arrival, packet) in [(5, 'b'), (5, 'c'), (3, 'a'), (6, 'd')] {
            network.send(arrival, packet);
        }
        let steps = [(); 4].map(|()| (network.step(&mut now, 5, 10).unwrap(), now));
        let deliver = Step::Deliver;
        assert_eq!(steps, [(deliver('a'), 3), (deliver('b'), 5), (deliver('c'), 5), (Step::Timeout, 5)]);
    }

    #[test]
    fn step_stops_at_the_end_and_keeps_later_packets_in_flight() {
        let (mut network, mut now) = (Network::default(), 0);
        network.send(11, 'a');
        assert_eq!((network.step(&mut now, 12, 10), now), (None, 10));
        assert_eq!((network.step(&mut now, 12, 11), now), (Some(Step::Deliver('a')), 11));
    }

    #[test]
    fn step_fires_an_overdue_timer_without_moving_the_clock_back() {
        let (mut network, mut now) = (Network::<(), u64>::default(), 7);
        assert_eq!((network.step(&mut now, 2, 10), now), (Some(Step::Timeout), 7));
    }
}
