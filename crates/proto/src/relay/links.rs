//! A *link* carries batches to one peer over a stream, and tracks that stream's queue, window and health
//! (`T17`, `T18`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::bulk::{BulkStreams, StreamState};
use crate::member::{MemberId, TAKES_BATCHES};
use crate::output::StreamId;
use crate::time::Mono;
use crate::wire::{BATCH_BYTES_MAX, Message, Span};

/// The window of a stream: the maximum bytes of unacknowledged batches, counted in full batches.
const WINDOW_BATCHES: usize = 16;
/// A smaller batch still counts as this many bytes of the window. That limits the window to 48 batches, whose
/// acknowledgements fit in the receiver's send queue.
const WINDOW_BYTES_PER_BATCH_MIN: usize = BATCH_BYTES_MAX / 3;
/// A peer counts as slow if it takes this long to acknowledge a batch, and as unreachable if connecting takes
/// this long.
const SLOW_LINK_TIMEOUT: Duration = Duration::from_millis(500);
/// While a peer is unreachable by stream, an empty batch is sent at most this often to test the stream again.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A batch of encoded entries. The send queues of all peers share one instance.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Increases with each batch that this member creates or forwards. The empty batches that test a failed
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

/// A batch in the send queue of one peer.
#[derive(Debug)]
pub(super) struct BatchCopy {
    pub batch: Arc<Batch>,
    /// The range of members to which the receiver should forward the batch.
    pub span: Option<Span>,
    pub may_bypass: bool,
}

impl BatchCopy {
    pub fn take_forwarding(&mut self) -> Option<BatchDelivery> {
        let span = self.span.take()?;
        Some(BatchDelivery { batch: self.batch.clone(), span, may_bypass: self.may_bypass })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum LinkHealth {
    #[default]
    Good,
    /// The peer is slow or still joining. It gets batches, but is asked to forward them only if no other peer
    /// can.
    Lagging,
    /// The stream failed. The peer gets entries by datagram until it acknowledges a probe, which is an empty
    /// batch.
    Blocked,
}

#[derive(Debug, Default)]
pub(super) struct BatchLink {
    pub health: LinkHealth,
    stream: Option<StreamId>,
    /// When the stream started connecting, until it has connected.
    connecting_since: Option<Mono>,
    queue: VecDeque<BatchCopy>,
    /// Unacknowledged batches with their send times. Acknowledgements arrive in the same order.
    in_flight: VecDeque<(Mono, BatchCopy)>,
    probe_at: Mono,
}

impl BatchLink {
    pub fn push(&mut self, copy: BatchCopy) {
        self.queue.push_back(copy);
    }

    /// If the peer is unreachable by stream and a retry is due, queues an empty batch to test the stream
    /// again.
    pub fn probe(&mut self, now: Mono) {
        if self.health == LinkHealth::Blocked && self.is_idle() && self.probe_at <= now {
            self.probe_at = now + PROBE_INTERVAL;
            self.push(BatchCopy { batch: Arc::default(), span: None, may_bypass: false });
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
            || self.connecting_since.is_none_or(|since| now < since + SLOW_LINK_TIMEOUT)
    }

    /// Marks the peer as unreachable by stream. Returns its queued and unacknowledged batches, which must be
    /// delivered another way.
    pub fn block(&mut self) -> Vec<BatchCopy> {
        self.health = LinkHealth::Blocked;
        let in_flight = self.in_flight.drain(..).map(|(_, copy)| copy);
        in_flight.chain(self.queue.drain(..)).filter(|copy| copy.batch.count > 0).collect()
    }

    fn has_room_in_window(&self) -> bool {
        let sizes = self.in_flight.iter().map(|(_, copy)| copy.batch.entries.len());
        let used: usize = sizes.map(|bytes| bytes.max(WINDOW_BYTES_PER_BATCH_MIN)).sum();
        used + WINDOW_BYTES_PER_BATCH_MIN <= WINDOW_BATCHES * BATCH_BYTES_MAX
    }

    /// Sends the next queued batch and returns it, unless the stream is busy or too many batches are
    /// unacknowledged.
    pub fn send(&mut self, now: Mono, streams: &mut dyn BulkStreams) -> Option<Arc<Batch>> {
        let stream = self.stream.filter(|_| !self.queue.is_empty() && self.has_room_in_window())?;
        if streams.state(stream) != StreamState::Ready {
            return None;
        }
        let copy = self.queue.pop_front()?;
        let batch = copy.batch.clone();
        streams.send(stream, vec![Message::Batch { span: copy.span, entries: batch.entries.clone() }]);
        self.in_flight.push_back((now, copy));
        Some(batch)
    }

    /// Handles a BATCH_ACK, and returns the batch that it acknowledges.
    pub fn acknowledge(&mut self, now: Mono, stream: StreamId, is_refused: bool) -> Option<BatchCopy> {
        self.stream.filter(|own| *own == stream)?;
        let (sent_at, copy) = self.in_flight.pop_front()?;
        let is_behind = self.health == LinkHealth::Lagging && self.queue.len() > WINDOW_BATCHES;
        let lags = is_refused || is_behind || now >= sent_at + SLOW_LINK_TIMEOUT;
        self.health = if lags { LinkHealth::Lagging } else { LinkHealth::Good };
        Some(copy)
    }

    /// If an acknowledgement is overdue, marks the peer as slow. Returns the batches that it should have
    /// forwarded, so that other peers can forward them instead.
    pub fn reassign_if_late(&mut self, now: Mono) -> Vec<BatchDelivery> {
        if self.health != LinkHealth::Good
            || self.in_flight.front().is_none_or(|(at, _)| now < *at + SLOW_LINK_TIMEOUT)
        {
            return Vec::new();
        }
        self.health = LinkHealth::Lagging;
        let copies = self.in_flight.iter_mut().map(|(_, copy)| copy).chain(&mut self.queue);
        let spans = copies.filter(|copy| copy.may_bypass).filter_map(BatchCopy::take_forwarding);
        spans.map(|delivery| BatchDelivery { may_bypass: false, ..delivery }).collect()
    }

    /// Drops the queued batches whose number is at most `number`.
    pub fn drop_through(&mut self, number: u64) {
        self.queue.retain(|copy| copy.batch.number > number || copy.batch.count == 0);
    }

    /// When the peer will count as slow or unreachable, unless it connects or acknowledges a batch first.
    pub fn deadline(&self) -> Mono {
        let connecting = self.connecting_since.filter(|_| self.health != LinkHealth::Blocked);
        let sent = self.in_flight.front().map(|(at, _)| *at).filter(|_| self.health == LinkHealth::Good);
        connecting.or(sent).map_or(Mono::FAR, |since| since + SLOW_LINK_TIMEOUT)
    }
}
