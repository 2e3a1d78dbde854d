//! Tracks the datagrams in flight until they are acknowledged or time out (`T6`, `T7`).

use std::collections::VecDeque;
use std::time::Duration;

use super::peers::PendingId;
use super::records::RecordCopy;
use crate::shared::member::MemberId;
use crate::tables::Timed;
use crate::time::Mono;

/// Maximum unacknowledged datagrams. At this limit, records wait until a datagram is acknowledged or times
/// out.
pub(super) const IN_FLIGHT_MAX: usize = 4_096;
/// If a datagram's timeout is noticed at least this late, the timeout is extended by the delay. The delay
/// shows that this member is overloaded, so the acknowledgement may be unread in its socket, or the peer may
/// be overloaded too.
const OVERLOAD_LATENESS_MIN: Duration = Duration::from_millis(20);
/// A datagram's timeout is never extended beyond this time after it was sent.
const EXTENDED_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// Maximum timed-out datagrams remembered, because a late acknowledgement is still an RTT sample.
const TIMED_OUT_DATAGRAMS_MAX: usize = 256;
/// An acknowledgement that arrives more than this long after its datagram was sent is ignored, because the
/// datagram number may have been reused.
const LATE_ACK_TIMEOUT: Duration = Duration::from_secs(4);

/// An unacknowledged datagram.
#[derive(Debug)]
pub(super) struct SentDatagram {
    pub to: MemberId,
    pub sent_at: Mono,
    pub copies: Vec<RecordCopy>,
    pub ids: Vec<PendingId>,
}

/// All unacknowledged datagrams, by number.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    by_number: Timed<u16, SentDatagram>,
    /// The most recent datagrams that timed out, as (number, receiver, send time).
    timed_out: VecDeque<(u16, MemberId, Mono)>,
    last_number: u16,
}

impl InFlight {
    pub fn is_full(&self) -> bool {
        self.by_number.len() >= IN_FLIGHT_MAX
    }

    pub fn len(&self) -> usize {
        self.by_number.len()
    }

    /// Returns an unused datagram number. One always exists, because at most [`IN_FLIGHT_MAX`] are in use.
    pub fn next_unused_number(&mut self) -> u16 {
        loop {
            self.last_number = self.last_number.wrapping_add(1);
            if !self.by_number.contains(&self.last_number) {
                return self.last_number;
            }
        }
    }

    /// Tracks a sent datagram, which times out after `wait`.
    pub fn insert(&mut self, number: u16, wait: Duration, sent: SentDatagram) {
        self.by_number.insert(number, sent.sent_at + wait, sent);
    }

    /// Removes and returns the datagram that `from` acknowledged.
    pub fn take_acked(&mut self, from: MemberId, number: u16) -> Option<SentDatagram> {
        self.by_number.get(&number).filter(|sent| sent.to == from)?;
        self.by_number.remove(&number)
    }

    /// Removes and returns a datagram that has timed out.
    pub fn take_expired(&mut self, now: Mono) -> Option<SentDatagram> {
        let (number, sent) = loop {
            let (number, due, sent) = self.by_number.take_due(now)?;
            let late = now.since(due);
            if late < OVERLOAD_LATENESS_MIN || now.since(sent.sent_at) >= EXTENDED_TIMEOUT_MAX {
                break (number, sent);
            }
            let until = (now + late).min(sent.sent_at + EXTENDED_TIMEOUT_MAX);
            self.by_number.insert(number, until, sent);
        };
        if self.timed_out.len() >= TIMED_OUT_DATAGRAMS_MAX {
            self.timed_out.pop_front();
        }
        self.timed_out.push_back((number, sent.to, sent.sent_at));
        Some(sent)
    }

    /// Returns the round-trip time of a datagram that `from` acknowledged after it had timed out.
    pub fn take_late_round_trip(&mut self, now: Mono, from: MemberId, number: u16) -> Option<Duration> {
        let place =
            self.timed_out.iter().position(|(timed_out, to, _)| (*timed_out, *to) == (number, from))?;
        let (.., at) = self.timed_out.remove(place)?;
        Some(now.since(at)).filter(|took| *took <= LATE_ACK_TIMEOUT)
    }

    pub fn deadline(&self) -> Mono {
        self.by_number.deadline()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: MemberId = MemberId(7);

    const fn ms(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    fn sent() -> SentDatagram {
        SentDatagram { to: TO, sent_at: ms(0), copies: Vec::new(), ids: Vec::new() }
    }

    fn sent_at_0(number: u16) -> InFlight {
        let mut in_flight = InFlight::default();
        in_flight.insert(number, Duration::from_millis(10), sent());
        in_flight
    }

    #[test]
    fn timeout_noticed_late_is_extended_by_the_lateness() {
        let mut in_flight = sent_at_0(1);
        assert!(in_flight.take_expired(ms(60)).is_none(), "50 ms late: the acknowledgement may be unread");
        assert_eq!(in_flight.deadline(), ms(110));
        assert!(in_flight.take_acked(TO, 1).is_some());
        assert!(sent_at_0(1).take_expired(ms(15)).is_some(), "a timeout noticed on time is not extended");
        let mut in_flight = sent_at_0(1);
        assert!(in_flight.take_expired(ms(100)).is_none() && in_flight.take_expired(ms(400)).is_none());
        assert!(in_flight.take_expired(ms(1_200)).is_some(), "it always times out after a second");
    }

    #[test]
    fn late_acknowledgement_yields_one_rtt_sample() {
        let mut in_flight = sent_at_0(1);
        assert!(in_flight.take_expired(ms(12)).is_some());
        assert_eq!(in_flight.take_late_round_trip(ms(300), MemberId(8), 1), None, "another member");
        assert_eq!(in_flight.take_late_round_trip(ms(300), TO, 1), Some(Duration::from_millis(300)));
        assert_eq!(in_flight.take_late_round_trip(ms(300), TO, 1), None, "twice");
        let mut in_flight = sent_at_0(1);
        assert!(in_flight.take_expired(ms(12)).is_some());
        assert_eq!(
            in_flight.take_late_round_trip(ms(5_000), TO, 1),
            None,
            "its number may belong to another by now"
        );
        (0..1_000).for_each(|number| {
            in_flight.insert(number, Duration::ZERO, sent());
            assert!(in_flight.take_expired(ms(1)).is_some());
        });
        assert_eq!(in_flight.timed_out.len(), TIMED_OUT_DATAGRAMS_MAX);
    }
}
