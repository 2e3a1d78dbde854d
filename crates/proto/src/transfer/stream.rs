//! The state of one stream.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use super::wants::ids_of_bucket;
use crate::budget::Class;
use crate::member::MemberId;
use crate::output::StreamId;
use crate::record::{Record, RumorId, Tree};
use crate::time::Mono;
use crate::wire::Message;

/// A message or record that is queued for sending.
pub(super) enum QueuedItem {
    /// A short message (WANT, PULL, BUSY), which the budget never delays.
    Control(Message),
    /// A record, which is looked up only when its turn comes. `repair` means that anti-entropy requested it.
    Record { id: RumorId, repair: bool },
    /// A message from `Transfer::send`.
    Push { to: MemberId, message: Message },
    /// A message from `Transfer::answer`.
    Answer(Message),
}

/// The record or message that is being sent, in one frame or in parts.
pub(super) struct Sending {
    pub(super) message: Message,
    pub(super) record: Option<RumorId>,
    /// Set if the record is being forwarded while it is still arriving.
    pub(super) upstream: Option<Forwarding>,
    /// The recipient, if this is a message from `Transfer::send`.
    pub(super) to: Option<MemberId>,
    pub(super) class: Class,
    /// The encoded message, if it is sent in parts.
    pub(super) bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    pub(super) sent: usize,
}

impl Sending {
    /// The number of bytes still to send, or 0 if the message is not split into parts.
    pub(super) fn remaining(&self) -> usize {
        self.bytes.len().saturating_sub(self.sent)
    }
}

/// The upstream state of a record that is forwarded while it arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Forwarding {
    /// More parts will arrive on this stream.
    From(StreamId),
    /// The upstream transfer has failed.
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
    /// Whether the frame that is being written is the last of a record.
    pub(super) sending_record: bool,
    pub(super) queue: VecDeque<QueuedItem>,
    pub(super) sending: Option<Sending>,
    /// The next frame of a bulk transfer.
    pub(super) bulk: Option<Vec<Message>>,
    /// Whether the last frame was a bulk frame. Bulk frames alternate with records and pages.
    pub(super) was_bulk: bool,
    /// The parts received so far of an incomplete message.
    pub(super) parts: Vec<u8>,
    /// The record that `parts` belongs to. Known only if exactly one record was requested when the first part
    /// arrived.
    pub(super) arriving_record: Option<RumorId>,
    /// The ID and key of the last entry received. Other keys' entries with the same ID may follow it
    /// unrequested.
    last_entry: Option<(RumorId, Arc<[u8]>)>,
    /// The turn in which this stream last sent a part. The stream with the smallest turn has waited longest.
    pub(super) turn: u64,
    /// The PULL being served on this stream: the tree, and the key hash at which the next page starts.
    pub(super) pull_served: Option<(Tree, u64)>,
    /// The records that this member has requested on this stream.
    pub(super) requested: BTreeSet<RumorId>,
    pub(super) active_at: Mono,
}

impl Stream {
    /// Removes and returns the request that this record answers. The request may be for an older version,
    /// because peers send the newest that they have.
    pub(super) fn take_request(&mut self, id: RumorId, record: &Record) -> Option<RumorId> {
        let entry_key = match record {
            Record::Entry(entry) => Some((id, entry.key.clone())),
            Record::Member(_) => None,
        };
        let is_collision =
            self.last_entry.as_ref().zip(entry_key.as_ref()).is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1);
        let older = || self.requested.range(ids_of_bucket(id.bucket)).next().copied();
        let requested = self.requested.get(&id).copied().or_else(older).or(is_collision.then_some(id))?;
        self.requested.remove(&requested);
        self.last_entry = entry_key;
        Some(requested)
    }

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
            parts: Vec::new(),
            arriving_record: None,
            last_entry: None,
            turn: 0,
            pull_served: None,
            requested: BTreeSet::new(),
            active_at: now,
        }
    }

    /// Restarts the inactivity timer before queueing work, but only on an idle, open stream. Otherwise a
    /// member that keeps sending on a broken stream would never time out.
    pub(super) fn restart_idle_time(&mut self, now: Mono) {
        if self.open && self.is_idle() {
            self.active_at = now;
        }
    }

    /// The number of records queued or being sent on this stream.
    pub(super) fn records_served(&self) -> usize {
        let waiting = self.queue.iter().filter(|o| matches!(o, QueuedItem::Record { .. })).count();
        let leaving = matches!(&self.sending, Some(s) if s.record.is_some());
        waiting + usize::from(self.sending_record || leaving)
    }

    /// Whether this DIRECT_TO or ANSWER is already queued or being sent. Both are retried until acknowledged,
    /// so duplicates are common.
    pub(super) fn has(&self, message: &Message) -> bool {
        let same = |other: &Message| match (message, other) {
            (Message::DirectTo { seq: a, .. }, Message::DirectTo { seq: b, .. }) => a == b,
            (Message::Answer { query: a, .. }, Message::Answer { query: b, .. }) => a == b,
            _ => false,
        };
        self.queue.iter().any(|o| matches!(o, QueuedItem::Push { message, .. } if same(message)))
            || self.sending.as_ref().is_some_and(|s| s.to.is_some() && same(&s.message))
    }

    /// The unsent bytes of the message that is being sent in parts.
    pub(super) fn remaining(&self) -> usize {
        self.sending.as_ref().map_or(0, Sending::remaining)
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
