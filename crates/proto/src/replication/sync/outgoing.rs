//! The send queue, which paces repair traffic to its bandwidth budget (`S5`). Requests and responses are sent
//! before the records that peers have requested.

use std::collections::{BTreeSet, VecDeque};

use super::streams::FRAME_PAYLOAD_MAX;
use super::{Found, Reconciler, RepairSource, SyncAction};
use crate::shared::budget::{Budget, Class, DATAGRAM_OVERHEAD};
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::record::{Record, RumorId};
use crate::shared::wire::{HEADER_BYTES, HOP_COLD, Message, message_bytes};
use crate::time::{Mono, Now};

/// The queue of anti-entropy requests and responses holds one second of bandwidth divided by this number.
/// Further messages are dropped, and the requester retries.
const QUEUE_RATE_DIVISOR: u64 = 8;
/// Maximum bytes of requests and responses queued for a stream.
const STREAM_QUEUE_BYTES_MAX: usize = 2 << 20;
/// Maximum records queued for sending, across all peers. Further requests are dropped, and the peer retries.
pub(super) const QUEUED_RECORDS_MAX: usize = 16_384;
/// An anti-entropy session sends no new requests while at least this many datagrams are queued.
const BACKLOG_DATAGRAMS: usize = 4;

/// The messages of one queued datagram.
struct DatagramPayload {
    to: MemberId,
    messages: Vec<Message>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct SendQueue {
    /// Maximum payload of a datagram.
    max_payload: usize,
    /// Bytes that each datagram adds to its payload.
    overhead: usize,
    queue_bytes_max: usize,
    payloads: VecDeque<DatagramPayload>,
    payload_bytes: usize,
    /// The records that peers have requested, in request order. `requested` has the same records, for
    /// deduplication.
    order: VecDeque<(MemberId, RumorId)>,
    requested: BTreeSet<(MemberId, RumorId)>,
    /// When there will be enough bandwidth for the next datagram.
    wake_at: Mono,
}

impl SendQueue {
    pub fn new(config: &Config) -> SendQueue {
        SendQueue {
            max_payload: config.base_max_payload(),
            overhead: HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD,
            queue_bytes_max: usize::try_from(config.datagram_rate() / QUEUE_RATE_DIVISOR)
                .unwrap_or(usize::MAX),
            ..SendQueue::default()
        }
    }

    /// Creates the queue for a stream, which is drained as fast as the stream accepts frames.
    pub fn for_stream() -> SendQueue {
        SendQueue {
            max_payload: FRAME_PAYLOAD_MAX,
            queue_bytes_max: STREAM_QUEUE_BYTES_MAX,
            ..SendQueue::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.payloads.is_empty() && self.order.is_empty()
    }

    /// Queues messages that must share a datagram. Returns `false` if the queue is full.
    pub fn push(&mut self, to: MemberId, mut messages: Vec<Message>) -> bool {
        let more = messages.iter().map(message_bytes).sum::<usize>();
        let bytes = more + self.overhead;
        if !self.payloads.is_empty() && self.payload_bytes + bytes > self.queue_bytes_max {
            return false;
        }
        // The peer limits its work per list, but handles a whole frame under one hold of its mutex.
        let is_list =
            |message: &Message| matches!(message, Message::List { .. } | Message::PartialList { .. });
        let is_streamed_list = self.max_payload == FRAME_PAYLOAD_MAX && messages.iter().any(is_list);
        if let Some(last) = self.payloads.back_mut()
            && last.to == to
            && last.bytes + more <= self.max_payload + self.overhead
            && !(is_streamed_list && last.messages.iter().any(is_list))
        {
            last.messages.append(&mut messages);
            last.bytes += more;
            self.payload_bytes += more;
            return true;
        }
        self.payload_bytes += bytes;
        self.payloads.push_back(DatagramPayload { to, messages, bytes });
        true
    }

    /// Queues a record that this peer has requested, unless it is already queued. Returns `false` if the
    /// queue is full.
    pub fn request(&mut self, to: MemberId, id: RumorId) -> bool {
        if self.order.len() >= QUEUED_RECORDS_MAX {
            return self.requested.contains(&(to, id));
        }
        if self.requested.insert((to, id)) {
            self.order.push_back((to, id));
        }
        true
    }

    /// Whether the send queue is so long that the anti-entropy session should pause.
    pub fn is_backlogged(&self) -> bool {
        self.payloads.len() >= BACKLOG_DATAGRAMS
    }

    /// Drops everything that is queued for this peer.
    pub fn forget(&mut self, peer: MemberId) {
        self.payloads.retain(|payload| payload.to != peer);
        self.payload_bytes = self.payloads.iter().map(|payload| payload.bytes).sum();
        self.order.retain(|(to, _)| *to != peer);
        self.requested.retain(|(to, _)| *to != peer);
    }

    /// When the next datagram may be sent, or [`Mono::FAR`] if the queue is empty.
    pub fn deadline(&self) -> Mono {
        if self.is_empty() { Mono::FAR } else { self.wake_at }
    }

    /// Whether the bandwidth budget allows a datagram of `bytes` now. If not, schedules a wake-up for when it
    /// does.
    fn may_send(&mut self, now: Mono, budget: &mut Budget, bytes: usize) -> bool {
        let ok = budget.allows(now, Class::Repair, bytes, 0);
        if !ok {
            self.wake_at = budget.available_at(now, Class::Repair, bytes);
        }
        ok
    }

    /// Pops the next datagram of requests or responses.
    pub fn pop_payload(&mut self) -> Option<Vec<Message>> {
        let payload = self.payloads.pop_front()?;
        self.payload_bytes -= payload.bytes;
        Some(payload.messages)
    }
}

impl Reconciler {
    /// Queues the records that a peer has requested during anti-entropy.
    pub fn handle_want(&mut self, now: Now, from: MemberId, ids: &[RumorId]) {
        self.record_peer_activity(now, from);
        self.reannounced.record_requested(from, ids);
        // Respond by datagram until the peer has sent something on the stream. Until then the peer uses its
        // short datagram timeout, which would expire before a frame arrived.
        let sync_stream = self.sync_streams.get_mut(&from).filter(|sync_stream| sync_stream.has_received);
        let outgoing = sync_stream.map_or(&mut self.outgoing, |sync_stream| &mut sync_stream.outgoing);
        for &id in ids {
            self.metrics.requests_dropped += u64::from(!outgoing.request(from, id));
        }
    }

    /// The next anti-entropy datagram to send, if the bandwidth budget allows one.
    pub(super) fn next_datagram(
        &mut self,
        now: Now,
        budget: &mut Budget,
        source: &mut RepairSource<'_>,
    ) -> Option<SyncAction> {
        let (to, messages) = if let Some(&DatagramPayload { to, bytes, .. }) = self.outgoing.payloads.front()
        {
            self.outgoing.may_send(now.mono, budget, bytes).then_some(())?;
            (to, self.outgoing.pop_payload()?)
        } else {
            let &(to, _) = self.outgoing.order.front()?;
            let max_payload = (source.max_payload)(to).max(self.max_payload);
            self.outgoing.may_send(now.mono, budget, max_payload + self.outgoing.overhead).then_some(())?;
            (to, self.take_records(now, to, max_payload, false, source))
        };
        self.count_sent(&messages);
        Some(SyncAction::Send { to, messages })
    }

    pub(super) fn count_sent(&mut self, messages: &[Message]) {
        self.metrics.bytes_sent += messages.iter().map(message_bytes).sum::<usize>() as u64;
    }

    /// Dequeues as many requested records for the peer `to` as fit in `max_payload` bytes. `is_stream`
    /// selects the queue of the peer's stream instead of the shared datagram queue.
    pub(super) fn take_records(
        &mut self,
        now: Now,
        to: MemberId,
        max_payload: usize,
        is_stream: bool,
        source: &mut RepairSource<'_>,
    ) -> Vec<Message> {
        let sync_stream = self.sync_streams.get_mut(&to).filter(|_| is_stream);
        let outgoing = sync_stream.map_or(&mut self.outgoing, |sync_stream| &mut sync_stream.outgoing);
        let (mut messages, mut large) = (Vec::new(), Vec::new());
        let (mut bytes, mut transferred, mut gone) = (0, 0, 0);
        while let Some(&(_, id)) = outgoing.order.front().filter(|(peer, _)| *peer == to) {
            let mut responses = build_responses(id, source).into_iter();
            let Some(mut response) = responses.next() else { break };
            let more: usize = response.iter().map(message_bytes).sum();
            let is_large = more > self.max_payload;
            let more = if is_large { LARGE_OFFER_BYTES } else { more };
            if bytes + more > max_payload {
                break;
            }
            bytes += more;
            outgoing.order.pop_front();
            outgoing.requested.remove(&(to, id));
            for other in responses {
                // Another record has the same ID. Send both, because the peer may want either.
                let fits = other.iter().map(message_bytes).sum::<usize>() <= self.max_payload;
                let other = if fits { other } else { vec![large_offer(vec![id])] };
                self.metrics.requests_dropped += u64::from(!outgoing.push(to, other));
            }
            if is_large {
                large.push(id);
                continue;
            }
            match response.first() {
                Some(Message::Busy { .. }) => gone += 1,
                _ => transferred += 1,
            }
            messages.append(&mut response);
        }
        let served = transferred + gone + large.len() as u64;
        if !large.is_empty() {
            messages.push(large_offer(large));
        }
        self.metrics.records_sent += transferred;
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == to) {
            session.transferred += transferred;
            session.served += served;
            session.progressed_at = now.mono;
            let written = messages.iter().filter_map(|message| match message {
                Message::Record { record: Record::Entry(entry), .. } => Some(entry.version.stamp.second()),
                _ => None,
            });
            session.findings.oldest_sent = written.chain(session.findings.oldest_sent).min();
        }
        self.end_session_if_finished(now);
        messages
    }
}

/// Bytes needed to announce a large record: its ID, and its share of the IHAVE header.
const LARGE_OFFER_BYTES: usize = 10;

fn large_offer(ids: Vec<RumorId>) -> Message {
    Message::IHave { repair: true, large: true, ids }
}

/// Builds the responses to a request for `id`, one for each record with that ID. The caller replaces a
/// response that is too large for a datagram with an announcement.
fn build_responses(id: RumorId, source: &mut RepairSource<'_>) -> Vec<Vec<Message>> {
    let found = (source.find)(id);
    let busy = || Message::Busy { tree: None, id: Some(id) };
    if found.is_empty() {
        // The record was overwritten, and the change log no longer shows by what. Respond with BUSY, so that
        // the peer stops retrying.
        return vec![vec![busy()]];
    }
    let response = |found| match found {
        Found::Record(record) => vec![Message::Record { hop: HOP_COLD, record }],
        // The newer version has a different ID, so also send BUSY to make the peer stop waiting for the
        // requested one.
        Found::Successor(record) => vec![Message::Record { hop: HOP_COLD, record }, busy()],
        Found::Offer(offer) => {
            let ihave = Message::IHave { repair: true, large: offer.large, ids: vec![offer.id] };
            let statements = offer.statement.map(|statement| Message::Claims(vec![statement]));
            [ihave].into_iter().chain(statements).collect()
        }
    };
    found.into_iter().map(response).collect()
}
