//! The state of one stream.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::requests::Requests;
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::output::StreamId;
use crate::shared::record::{RumorId, Tree};
use crate::shared::wire::Message;
use crate::time::Mono;

/// A message or record that is queued for sending.
pub(super) enum QueuedItem {
    /// A short request or rejection (WANT, PULL, BUSY), which never waits for bandwidth.
    Control(Message),
    /// A requested record, which is looked up only when it reaches the front of the queue. `repair` means
    /// that anti-entropy requested it.
    Record { id: RumorId, repair: bool },
    /// A message for the peer `to`, queued by `Transfer::send`. A failure to send it is reported to the
    /// engine.
    Push { to: MemberId, message: Message },
    /// A response to the peer that opened the stream, queued by `Transfer::answer`.
    Answer(Message),
}

/// The record or message that is being sent, in one frame or in parts.
pub(super) struct OutgoingMessage {
    pub(super) message: Message,
    pub(super) record: Option<RumorId>,
    /// Set if the record is being forwarded while it is still arriving.
    pub(super) upstream: Option<UpstreamState>,
    /// The recipient, if this is a message from `Transfer::send`.
    pub(super) to: Option<MemberId>,
    pub(super) class: Class,
    /// The encoded message, if it is sent in parts.
    pub(super) bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    pub(super) sent: usize,
}

impl OutgoingMessage {
    /// The number of bytes still to send, or 0 if the message is not split into parts.
    pub(super) fn remaining(&self) -> usize {
        self.bytes.len().saturating_sub(self.sent)
    }
}

/// The state of the incoming transfer of a record that this member forwards while it is still arriving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UpstreamState {
    /// More parts will arrive on this stream.
    From(StreamId),
    /// The incoming transfer has failed, so the rest of the record will not arrive.
    Broken,
}

/// A stream that is connecting or connected.
pub(super) struct Stream {
    pub(super) address: SocketAddr,
    /// The peer that sent the first frame. Frames from any other member are rejected.
    pub(super) peer: Option<MemberId>,
    /// Whether this member opened the stream.
    pub(super) opened_here: bool,
    pub(super) open: bool,
    /// Whether the runtime is still writing the last frame.
    pub(super) in_flight: bool,
    /// Whether the frame that is being written completes a large record.
    pub(super) sending_record: bool,
    pub(super) queue: VecDeque<QueuedItem>,
    pub(super) sending: Option<OutgoingMessage>,
    /// The next frame of a bulk transfer, which is a batch of entries or anti-entropy traffic.
    pub(super) bulk: Option<Vec<Message>>,
    /// Whether the last frame belonged to a bulk transfer. Bulk frames alternate with large records and pages
    /// of state, so that neither starves.
    pub(super) was_bulk: bool,
    /// Whether the last frame acknowledged a batch. Under load another acknowledgement is always queued, so
    /// they alternate with all other frames.
    pub(super) was_batch_ack: bool,
    /// The parts received so far of an incomplete message.
    pub(super) parts: Vec<u8>,
    /// The record that `parts` belongs to. Known only if exactly one record was requested when the first part
    /// arrived.
    pub(super) arriving_record: Option<RumorId>,
    /// The value of the frame counter that all streams share, when this stream last sent a part. The stream
    /// with the smallest value has waited longest.
    pub(super) last_sent_frame: u64,
    /// The state download that is being served on this stream: whether it is for members or entries, and the
    /// key hash at which the next page starts.
    pub(super) pull_served: Option<(Tree, u64)>,
    /// The unsent messages that precede the first page of the entries. `None` until they are built.
    pub(super) coverage: Option<Vec<Message>>,
    /// The records that this member has requested on this stream.
    pub(super) requested: Requests,
    pub(super) active_at: Mono,
    /// When a frame last arrived. Unlike `active_at`, writes do not change it.
    pub(super) received_at: Mono,
}

impl Stream {
    pub(super) fn new(now: Mono, address: SocketAddr, opened_here: bool) -> Stream {
        Stream {
            address,
            peer: None,
            opened_here,
            open: !opened_here,
            in_flight: false,
            sending_record: false,
            queue: VecDeque::new(),
            sending: None,
            bulk: None,
            was_bulk: false,
            was_batch_ack: false,
            parts: Vec::new(),
            arriving_record: None,
            last_sent_frame: 0,
            pull_served: None,
            coverage: None,
            requested: Requests::default(),
            active_at: now,
            received_at: now,
        }
    }

    /// Restarts the inactivity timer before queueing work, but only on an idle, open stream. Otherwise a
    /// member that keeps sending on a broken stream would never time out.
    pub(super) fn restart_idle_time(&mut self, now: Mono) {
        if self.open && self.is_idle() {
            self.active_at = now;
        }
    }

    /// Dequeues the oldest message that need not wait for bandwidth.
    pub(super) fn take_control_message(&mut self) -> Option<Message> {
        let at = self.queue.iter().position(|o| matches!(o, QueuedItem::Control(_)))?;
        if let QueuedItem::Control(message) = self.queue.remove(at)? { Some(message) } else { None }
    }

    /// The number of records queued or being sent on this stream.
    pub(super) fn records_served(&self) -> usize {
        let waiting = self.queue.iter().filter(|o| matches!(o, QueuedItem::Record { .. })).count();
        let leaving = matches!(&self.sending, Some(s) if s.record.is_some());
        waiting + usize::from(self.sending_record || leaving)
    }

    /// Whether this direct message, query answer or requested write is already queued or being sent. These
    /// are retried, so duplicates are common.
    pub(super) fn has_queued_duplicate(&self, message: &Message) -> bool {
        let same = |other: &Message| match (message, other) {
            (Message::DirectTo { seq: a, .. }, Message::DirectTo { seq: b, .. }) => a == b,
            (Message::Answer { query: a, .. }, Message::Answer { query: b, .. }) => a == b,
            (Message::WritesRecord(a), Message::WritesRecord(b)) => a == b,
            _ => false,
        };
        self.queue.iter().any(|o| matches!(o, QueuedItem::Push { message, .. } if same(message)))
            || self.sending.as_ref().is_some_and(|s| s.to.is_some() && same(&s.message))
    }

    /// Whether a message of the application is queued or being sent.
    pub(super) fn has_application_messages(&self) -> bool {
        let is_one =
            |o: &QueuedItem| matches!(o, QueuedItem::Push { message, .. } if message.is_from_application());
        self.queue.iter().any(is_one)
            || self.sending.as_ref().is_some_and(|s| s.message.is_from_application())
    }

    /// The unsent bytes of the message that is being sent in parts.
    pub(super) fn remaining(&self) -> usize {
        self.sending.as_ref().map_or(0, OutgoingMessage::remaining)
    }

    /// Whether there is nothing to send and no outstanding request.
    pub(super) fn is_idle(&self) -> bool {
        !self.in_flight
            && self.queue.is_empty()
            && self.sending.is_none()
            && self.bulk.is_none()
            && self.pull_served.is_none()
            && self.requested.is_empty()
    }
}
