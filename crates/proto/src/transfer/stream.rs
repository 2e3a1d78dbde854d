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

/// A message or record that waits to be sent.
pub(super) enum QueuedItem {
    /// A short message (WANT, PULL, BUSY), which the budget does not hold back.
    Control(Message),
    /// A record, which is looked up when its turn comes. `repair`: an anti-entropy session asked for it.
    Record { id: RumorId, repair: bool },
    /// A message of `Transfer::send`.
    Push { to: MemberId, message: Message },
    /// A message of `Transfer::answer`.
    Answer(Message),
}

/// The record or message that is being sent, whole or in pieces.
pub(super) struct Sending {
    pub(super) message: Message,
    pub(super) record: Option<RumorId>,
    /// Set if the record is itself still arriving and is passed on meanwhile.
    pub(super) relay: Option<Forwarding>,
    /// The receiver, if this is a message of `Transfer::send`.
    pub(super) to: Option<MemberId>,
    pub(super) class: Class,
    /// The encoded message, if it leaves in pieces.
    pub(super) bytes: Vec<u8>,
    /// How many of `bytes` have left.
    pub(super) sent: usize,
}

impl Sending {
    /// How many bytes are still to be sent; 0 if the message does not leave in pieces.
    pub(super) fn left(&self) -> usize {
        self.bytes.len().saturating_sub(self.sent)
    }
}

/// Whether more is to come of a record that is passed on while it arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Forwarding {
    /// More will come on this stream.
    From(StreamId),
    /// No more will come.
    Broken,
}

/// A stream, opening or open.
pub(super) struct Stream {
    pub(super) address: SocketAddr,
    /// The member that sent the first frame. Frames of any other member are refused.
    pub(super) peer: Option<MemberId>,
    /// Whether this member opened the stream.
    pub(super) opened_here: bool,
    pub(super) open: bool,
    /// Whether a frame was given to the host and is not written yet.
    pub(super) in_flight: bool,
    /// Whether the frame that is being written is the last of a record.
    pub(super) sending_record: bool,
    pub(super) queue: VecDeque<QueuedItem>,
    pub(super) sending: Option<Sending>,
    /// The next frame of a bulk transfer.
    pub(super) bulk: Option<Vec<Message>>,
    /// Whether the last frame was one of a bulk transfer. Those take turns with records and pages.
    pub(super) was_bulk: bool,
    /// Pieces received of a message that is not complete yet.
    pub(super) parts: Vec<u8>,
    /// The record to which the pieces belong, known if only one record was asked for when the first piece came.
    pub(super) arriving_record: Option<RumorId>,
    /// The id and the key of the entry that came last. Entries of other keys with the same id may follow it unasked.
    taken: Option<(RumorId, Arc<[u8]>)>,
    /// The number of the turn in which this stream last sent a piece; the stream with the smallest one has waited longest.
    pub(super) turn: u64,
    /// The PULL that is served on this stream: which records, and the key hash from which the next page begins.
    pub(super) pull_served: Option<(Tree, u64)>,
    /// Records that this member asked for on this stream.
    pub(super) requested: BTreeSet<RumorId>,
    pub(super) active_at: Mono,
}

impl Stream {
    /// Removes the request that this record answers. It may have been one for an older version, because members send the newest they have.
    pub(super) fn take_request(&mut self, id: RumorId, record: &Record) -> Option<RumorId> {
        let came = match record {
            Record::Entry(entry) => Some((id, entry.key.clone())),
            Record::Member(_) => None,
        };
        let is_namesake =
            self.taken.as_ref().zip(came.as_ref()).is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1);
        let older = || self.requested.range(ids_of_bucket(id.bucket)).next().copied();
        let asked = self.requested.get(&id).copied().or_else(older).or(is_namesake.then_some(id))?;
        self.requested.remove(&asked);
        self.taken = came;
        Some(asked)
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
            taken: None,
            turn: 0,
            pull_served: None,
            requested: BTreeSet::new(),
            active_at: now,
        }
    }

    /// Restarts the idle time before something is sent or asked for. Only for an idle open stream: otherwise a member that keeps sending
    /// over a broken stream would never notice.
    pub(super) fn restart_idle_time(&mut self, now: Mono) {
        if self.open && self.is_idle() {
            self.active_at = now;
        }
    }

    /// How many records are being sent or wait to be sent on this stream.
    pub(super) fn records_served(&self) -> usize {
        let waiting = self.queue.iter().filter(|o| matches!(o, QueuedItem::Record { .. })).count();
        let leaving = matches!(&self.sending, Some(s) if s.record.is_some());
        waiting + usize::from(self.sending_record || leaving)
    }

    /// Whether this DIRECT_TO or ANSWER is being sent or waits to be sent. Both are sent again while they are not acknowledged.
    pub(super) fn has(&self, message: &Message) -> bool {
        let same = |other: &Message| match (message, other) {
            (Message::DirectTo { seq: a, .. }, Message::DirectTo { seq: b, .. }) => a == b,
            (Message::Answer { query: a, .. }, Message::Answer { query: b, .. }) => a == b,
            _ => false,
        };
        self.queue.iter().any(|o| matches!(o, QueuedItem::Push { message, .. } if same(message)))
            || self.sending.as_ref().is_some_and(|s| s.to.is_some() && same(&s.message))
    }

    /// How many bytes are left of the record or message that is leaving in pieces.
    pub(super) fn left(&self) -> usize {
        self.sending.as_ref().map_or(0, Sending::left)
    }

    /// Whether there is nothing to send and nothing was asked for.
    pub(super) fn is_idle(&self) -> bool {
        !self.in_flight
            && self.queue.is_empty()
            && self.sending.is_none()
            && self.bulk.is_none()
            && self.pull_served.is_none()
            && self.requested.is_empty()
    }
}
