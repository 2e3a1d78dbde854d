//! A *link* carries batches to one peer over a stream, and tracks that stream's queue, window and health
//! (`T17`, `T18`).

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hearsay_base::RoundTrip;

use crate::shared::bulk::{BulkStreams, StreamState};
use crate::shared::member::{MemberId, TAKES_BATCHES};
use crate::shared::output::StreamId;
use crate::shared::wire::{BATCH_BYTES_MAX, Message, Span};
use crate::time::Mono;

/// The window of a stream: the maximum bytes of unacknowledged batches, counted in full batches.
const WINDOW_BATCHES: usize = 16;
/// A smaller batch still counts as this many bytes of the window. That limits the window to 48 batches, whose
/// acknowledgements fit in the receiver's send queue.
const WINDOW_BYTES_PER_BATCH_MIN: usize = BATCH_BYTES_MAX / 3;
/// While a collector has this many unacknowledged messages, further batches wait and then share a message.
/// Its many writers would otherwise overload a slow collector.
const COLLECTOR_WINDOW_MESSAGES: usize = 2;
/// Maximum unsent batches that are held back for a slow collector, which limits the delay on a slow network.
const WAITING_FOR_COLLECTOR_MAX: usize = 4;
/// A peer counts as slow if it takes this long to acknowledge a batch, and as unreachable if connecting takes
/// this long.
const SLOW_LINK_TIMEOUT: Duration = Duration::from_millis(500);
/// A batch that its collector has not acknowledged within this time is copied to another peer (`T19`).
const BACKUP_DELAY: Duration = Duration::from_millis(40);
/// While a peer is slow or unreachable, an empty batch is sent at most this often to test its stream again.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A batch of encoded entries. The send queues of all peers share one instance.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Increases with each batch that this member creates or forwards. The empty batches that test a
    /// stream have the number 0.
    pub number: u64,
    pub entries: Arc<[u8]>,
    pub count: usize,
    /// When the batch was created or received.
    pub since: Mono,
}

/// A batch, and the members that still need it.
#[derive(Clone, Debug)]
pub(super) struct BatchDelivery {
    pub batch: Arc<Batch>,
    pub span: Span,
    /// Whether another member may take over the forwarding if the chosen forwarder is slow. This is allowed
    /// only once: if the local network is the bottleneck, every peer seems slow, and more copies would make
    /// it worse.
    pub may_bypass: bool,
}

/// When a far peer first acknowledged a batch. The copies that are routed together share it.
pub(super) type FirstFarAck = Arc<OnceLock<Mono>>;

/// A batch in the send queue of one peer.
#[derive(Debug)]
pub(super) struct BatchCopy {
    pub batch: Arc<Batch>,
    /// The range of members to which the receiver should forward the batch.
    pub span: Option<Span>,
    pub may_bypass: bool,
    /// Whether this copy is the backup of a batch whose collector is late (`T19`).
    pub is_backup: bool,
    pub first_far_ack: FirstFarAck,
}

impl BatchCopy {
    pub fn new(batch: Arc<Batch>, span: Option<Span>, may_bypass: bool) -> BatchCopy {
        BatchCopy { batch, span, may_bypass, is_backup: false, first_far_ack: FirstFarAck::default() }
    }

    pub fn take_forwarding(&mut self) -> Option<BatchDelivery> {
        let span = self.span.take()?;
        Some(BatchDelivery { batch: self.batch.clone(), span, may_bypass: self.may_bypass })
    }
}

/// A BATCH message, which carries one or more batches.
#[derive(Debug)]
struct SentMessage {
    /// When the message was sent, or when a far peer acknowledged the previous one.
    sent_at: Mono,
    bytes: usize,
    copies: Vec<BatchCopy>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum LinkHealth {
    #[default]
    Good,
    /// The peer is slow, full or still joining. It gets batches, but is asked to forward them only if no other
    /// peer can.
    Lagging,
    /// The stream failed. The peer gets entries by datagram until it acknowledges a probe, which is an empty
    /// batch.
    Blocked,
}

#[derive(Debug, Default)]
pub(super) struct BatchLink {
    pub health: LinkHealth,
    /// Whether the peer rejected the last message that it acknowledged.
    has_refused: bool,
    stream: Option<StreamId>,
    /// When the stream started connecting, until it has connected.
    connecting_since: Option<Mono>,
    queue: VecDeque<BatchCopy>,
    /// Unacknowledged messages. Acknowledgements arrive in the same order.
    in_flight: VecDeque<SentMessage>,
    /// The unacknowledged batches that this peer should collect and that have no backup yet, oldest first.
    without_backup: VecDeque<Arc<Batch>>,
    /// The span that asks this peer to collect a batch, once it has been used as a collector.
    collector_span: Option<Span>,
    probe_at: Mono,
    round_trip: RoundTrip,
}

impl BatchLink {
    pub fn push(&mut self, copy: BatchCopy) {
        self.queue.push_back(copy);
    }

    /// Queues a batch that this peer should collect, and deliver to the members in `span` (`T19`).
    pub fn push_for_collector(&mut self, batch: Arc<Batch>, span: Span) {
        self.collector_span = Some(span);
        self.without_backup.push_back(batch.clone());
        self.push(BatchCopy::new(batch, Some(span), true));
    }

    /// A new stream needs several round trips for its handshake, and again for TCP's slow start.
    fn slow_timeout(&self) -> Duration {
        self.round_trip.timeout(SLOW_LINK_TIMEOUT, 5)
    }

    /// When the acknowledgement of a message is overdue. A far peer is also late if it falls behind another far
    /// peer, because neither the distance nor this member's own link explains that.
    fn late_at(&self, sent: &SentMessage) -> Mono {
        let other_ack_at = sent.copies.last().and_then(|copy| copy.first_far_ack.get());
        let since = other_ack_at
            .filter(|_| self.round_trip.is_far())
            .map_or(sent.sent_at, |at| sent.sent_at.min(*at));
        since + self.slow_timeout()
    }

    /// How long the oldest unacknowledged message has waited, or zero if there is none. Returns `None` if the
    /// peer rejected the last message, because its quick response then says nothing.
    pub fn ack_delay(&self, now: Mono) -> Option<Duration> {
        let delay = self.in_flight.front().map_or(Duration::ZERO, |sent| now.since(sent.sent_at));
        (!self.has_refused).then_some(delay)
    }

    fn next_backup_at(&self) -> Mono {
        self.without_backup.front().map_or(Mono::FAR, |batch| batch.since + BACKUP_DELAY)
    }

    /// Returns the next batch that needs a backup, because this collector has not acknowledged it in time.
    pub fn take_due_backup(&mut self, now: Mono) -> Option<Arc<Batch>> {
        if self.next_backup_at() <= now { self.without_backup.pop_front() } else { None }
    }

    /// If the peer is slow or unreachable and a retry is due, queues an empty batch to test the stream again.
    pub fn probe(&mut self, now: Mono) {
        if self.health != LinkHealth::Good && self.is_idle() && self.probe_at <= now {
            self.probe_at = now + PROBE_INTERVAL;
            self.push(BatchCopy::new(Arc::default(), None, false));
        }
    }

    fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_empty()
    }

    /// Whether the link can be dropped: it has no batches, no stream and no failure to remember.
    pub fn is_unused(&self) -> bool {
        self.is_idle() && self.stream.is_none() && self.health != LinkHealth::Blocked
    }

    /// Opens the stream if a batch needs it. Returns `false` if the stream has failed; the caller must then
    /// call [`BatchLink::block`].
    pub fn connect(&mut self, now: Mono, to: MemberId, streams: &mut dyn BulkStreams) -> bool {
        self.round_trip = streams.round_trip(to);
        if self.stream.is_some_and(|stream| streams.state(stream) == StreamState::Closed) {
            self.stream = None;
            // A stream that was closed for being idle has not failed.
            if self.connecting_since.take().is_some() || !self.in_flight.is_empty() {
                return false;
            }
        }
        if self.stream.is_none() && !self.queue.is_empty() {
            self.stream = streams.open(to, TAKES_BATCHES);
            self.connecting_since = self.stream.map(|_| now);
        }
        let Some(stream) = self.stream else { return self.queue.is_empty() };
        self.connecting_since.take_if(|_| streams.state(stream) != StreamState::Connecting);
        self.health == LinkHealth::Blocked
            || self.connecting_since.is_none_or(|since| now < since + self.slow_timeout())
    }

    /// Marks the peer as unreachable by stream. Returns its queued and unacknowledged batches, which must be
    /// delivered another way.
    pub fn block(&mut self) -> Vec<BatchCopy> {
        self.health = LinkHealth::Blocked;
        self.without_backup.clear();
        let in_flight = self.in_flight.drain(..).flat_map(|sent| sent.copies);
        in_flight.chain(self.queue.drain(..)).filter(|copy| copy.batch.count > 0).collect()
    }

    fn is_to_collect(&self, copy: &BatchCopy) -> bool {
        copy.span.is_some() && copy.span == self.collector_span
    }

    /// Whether this peer should collect any of its queued or unacknowledged batches.
    pub fn has_batches_to_collect(&self) -> bool {
        self.in_flight
            .iter()
            .flat_map(|sent| &sent.copies)
            .chain(&self.queue)
            .any(|copy| self.is_to_collect(copy))
    }

    /// Whether the next batch waits, because this collector has not acknowledged the previous ones.
    fn waits_for_collector(&self) -> bool {
        let is_to_collect = |copy| self.is_to_collect(copy);
        let at_collector = self.in_flight.iter().filter(|sent| sent.copies.iter().any(is_to_collect));
        self.queue.len() <= WAITING_FOR_COLLECTOR_MAX
            && self.queue.iter().all(is_to_collect)
            && at_collector.count() >= COLLECTOR_WINDOW_MESSAGES
    }

    fn has_room_in_window(&self) -> bool {
        let used: usize = self.in_flight.iter().map(|sent| sent.bytes.max(WINDOW_BYTES_PER_BATCH_MIN)).sum();
        used + WINDOW_BYTES_PER_BATCH_MIN <= WINDOW_BATCHES * BATCH_BYTES_MAX
    }

    /// Sends one BATCH and returns the batches in it, unless the stream is busy or too many messages are
    /// unacknowledged. Consecutive batches for the same members share the message, so a member that falls
    /// behind spends less CPU per entry.
    pub fn send(&mut self, now: Mono, streams: &mut dyn BulkStreams) -> Option<&[BatchCopy]> {
        let stream = self.stream.filter(|_| !self.queue.is_empty() && self.has_room_in_window())?;
        if streams.state(stream) != StreamState::Ready || self.waits_for_collector() {
            return None;
        }
        let (span, mut bytes) = (self.queue.front()?.span, 0);
        let fitting = self.queue.iter().take_while(|copy| {
            bytes += copy.batch.entries.len();
            copy.span == span && bytes <= BATCH_BYTES_MAX
        });
        let copies: Vec<BatchCopy> = self.queue.drain(..fitting.count()).collect();
        let entries = match copies.as_slice() {
            [only] => only.batch.entries.clone(),
            all => all.iter().map(|copy| &*copy.batch.entries).collect::<Vec<_>>().concat().into(),
        };
        self.in_flight.push_back(SentMessage { sent_at: now, bytes: entries.len(), copies });
        streams.send(stream, vec![Message::Batch { span, entries }]);
        self.in_flight.back().map(|sent| sent.copies.as_slice())
    }

    /// Handles a BATCH_ACK, and returns the batches that it acknowledges.
    pub fn acknowledge(&mut self, now: Mono, stream: StreamId, is_refused: bool) -> Option<Vec<BatchCopy>> {
        self.stream.filter(|own| *own == stream)?;
        let sent = self.in_flight.pop_front()?;
        let (is_late, copies) = (now >= self.late_at(&sent), sent.copies);
        self.without_backup.retain(|batch| copies.iter().all(|copy| copy.batch.number != batch.number));
        if self.round_trip.is_far() {
            copies.iter().for_each(|copy| _ = copy.first_far_ack.set(now));
            // A full window can take seconds here, and a bypass would duplicate it, so progress restarts the timeout.
            if let Some(next) = self.in_flight.front_mut() {
                next.sent_at = now;
            }
        }
        let is_behind = self.health == LinkHealth::Lagging && self.queue.len() > WINDOW_BATCHES;
        self.has_refused = is_refused;
        let lags = is_refused || is_behind || is_late;
        self.health = if lags { LinkHealth::Lagging } else { LinkHealth::Good };
        Some(copies)
    }

    /// If an acknowledgement is overdue, marks the peer as slow. Returns the batches that it should have
    /// forwarded, so that other peers can forward them instead.
    pub fn reassign_if_late(&mut self, now: Mono) -> Vec<BatchDelivery> {
        if self.health != LinkHealth::Good
            || self.in_flight.front().is_none_or(|sent| now < self.late_at(sent))
        {
            return Vec::new();
        }
        self.health = LinkHealth::Lagging;
        let copies = self.in_flight.iter_mut().flat_map(|sent| &mut sent.copies).chain(&mut self.queue);
        let spans = copies.filter(|copy| copy.may_bypass).filter_map(BatchCopy::take_forwarding);
        // A batch that bypasses its collector has not entered the tree yet, and may still bypass a forwarder.
        spans
            .map(|delivery| BatchDelivery {
                may_bypass: Some(delivery.span) == self.collector_span,
                ..delivery
            })
            .collect()
    }

    /// Drops the queued batches whose number is at most `number`.
    pub fn drop_through(&mut self, number: u64) {
        self.queue.retain(|copy| copy.batch.number > number || copy.batch.count == 0);
        self.without_backup.retain(|batch| batch.number > number);
    }

    /// When a backup is due, or the peer will count as slow or unreachable, unless it responds first.
    pub fn deadline(&self) -> Mono {
        let connecting = self.connecting_since.filter(|_| self.health != LinkHealth::Blocked);
        let sent = self.in_flight.front().filter(|_| self.health == LinkHealth::Good);
        let late_at =
            connecting.map(|since| since + self.slow_timeout()).or(sent.map(|sent| self.late_at(sent)));
        late_at.unwrap_or(Mono::FAR).min(self.next_backup_at())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: StreamId = StreamId(2);
    const SPAN: Span = Span { first: 2, last: 0 };

    /// A stream that is always ready, and records the size of each BATCH.
    struct Sizes(Vec<usize>);

    impl BulkStreams for Sizes {
        fn open(&mut self, _: MemberId, _: u64) -> Option<StreamId> {
            Some(STREAM)
        }

        fn round_trip(&self, _: MemberId) -> RoundTrip {
            RoundTrip::NEAR
        }

        fn state(&self, _: StreamId) -> StreamState {
            StreamState::Ready
        }

        fn send(&mut self, _: StreamId, messages: Vec<Message>) {
            if let [Message::Batch { entries, .. }] = messages.as_slice() {
                self.0.push(entries.len());
            }
        }
    }

    fn batch(bytes: usize) -> Arc<Batch> {
        Arc::new(Batch { entries: vec![0; bytes].into(), count: 1, ..Batch::default() })
    }

    #[test]
    fn queued_batches_share_a_message_if_they_fit_and_have_the_same_span() {
        let (mut link, mut sizes) =
            (BatchLink { stream: Some(STREAM), ..BatchLink::default() }, Sizes(vec![]));
        for (bytes, span) in [(10, None), (20, None), (BATCH_BYTES_MAX, None), (1, None), (2, Some(SPAN))] {
            link.push(BatchCopy::new(batch(bytes), span, true));
        }
        while link.send(Mono(0), &mut sizes).is_some() {}
        assert_eq!(sizes.0, [30, BATCH_BYTES_MAX, 1, 2]);
        assert_eq!(link.acknowledge(Mono(0), STREAM, false).map(|copies| copies.len()), Some(2));
        assert_eq!(link.block().len(), 3);
    }

    #[test]
    fn a_peer_that_rejects_batches_does_not_look_fast() {
        let mut link = BatchLink { stream: Some(STREAM), ..BatchLink::default() };
        for (is_refused, delay) in [(true, None), (false, Some(Duration::ZERO))] {
            link.push(BatchCopy::new(batch(10), None, true));
            link.send(Mono(0), &mut Sizes(vec![]));
            link.acknowledge(Mono(0), STREAM, is_refused);
            assert_eq!(link.ack_delay(Mono(0)), delay);
        }
    }

    #[test]
    fn a_far_forwarder_is_bypassed_if_it_stops_acknowledging() {
        let at = |ms| Mono(0) + Duration::from_millis(ms);
        let round_trip = RoundTrip::new(Duration::from_millis(80));
        let mut link = BatchLink { stream: Some(STREAM), round_trip, ..BatchLink::default() };
        for _ in 0..4 {
            link.push(BatchCopy::new(batch(BATCH_BYTES_MAX), Some(SPAN), true));
            link.send(at(0), &mut Sizes(vec![]));
        }
        for ms in [400, 800, 1_200] {
            assert!(link.reassign_if_late(at(ms)).is_empty());
            link.acknowledge(at(ms), STREAM, false);
        }
        assert_eq!(link.reassign_if_late(at(1_800)).len(), 1);
    }

    #[test]
    fn a_far_forwarder_is_bypassed_if_it_falls_behind_a_far_peer_but_not_behind_a_near_one() {
        let at = |ms| Mono(0) + Duration::from_millis(ms);
        let far = RoundTrip::new(Duration::from_millis(80));
        for (other_round_trip, bypassed) in [(far, 3), (RoundTrip::NEAR, 0)] {
            let mut links = [far, other_round_trip].map(|round_trip| BatchLink {
                stream: Some(STREAM),
                round_trip,
                ..BatchLink::default()
            });
            for _ in 0..4 {
                let first_far_ack = FirstFarAck::default();
                for link in &mut links {
                    let copy = BatchCopy::new(batch(BATCH_BYTES_MAX), Some(SPAN), true);
                    link.push(BatchCopy { first_far_ack: first_far_ack.clone(), ..copy });
                    link.send(at(0), &mut Sizes(vec![]));
                }
            }
            let [mut slow, mut other] = links;
            while other.acknowledge(at(100), STREAM, false).is_some() {}
            slow.acknowledge(at(400), STREAM, false);
            assert_eq!(slow.reassign_if_late(at(800)).len(), bypassed);
        }
    }

    #[test]
    fn a_slow_collector_gets_fewer_and_larger_messages() {
        let (mut link, mut sizes) =
            (BatchLink { stream: Some(STREAM), ..BatchLink::default() }, Sizes(vec![]));
        for _ in 0..12 {
            link.push_for_collector(batch(1), SPAN);
            link.send(Mono(0), &mut sizes);
        }
        assert_eq!(sizes.0, [1, 1, 5, 5]);
    }
}
