//! The send queue. Messages to the same address are packed into shared datagrams. A rumor datagram is encoded
//! once and sent to several members.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::Body;

use super::{Gossip, handshakes};
use crate::replication::relay::RelayContext;
use crate::shared::budget::{Class, DATAGRAM_OVERHEAD};
use crate::shared::member::{MemberId, Statement};
use crate::shared::output::{Output, StreamId};
use crate::shared::record::{RumorId, Tree};
use crate::shared::wire::{
    self, Framing, HEADER_BYTES, HEADER_CLUSTER, HEADER_FEEDBACK, HEADER_PARTIAL, HEADER_RELAYS,
    HEADER_STALE, HEADER_UNREADY, HYBRID_CLOCK_BYTES, Header, Message, STATEMENTS_MAX,
};
use crate::time::{Mono, Now};

/// Maximum number of queued messages. Further messages are dropped and counted as overload.
pub(super) const OUTBOX_MAX: usize = 16_384;

/// Maximum number of empty per-address send queues kept for reuse.
const SPARE_QUEUES_MAX: usize = 16;

/// An empty send queue is kept for reuse only if its capacity is at most this many messages.
const SPARE_QUEUE_CAPACITY_MAX: usize = 8;

/// A message in the send queue.
struct QueuedMessage {
    message: Message,
    bytes: usize,
    class: Class,
    /// If set, the datagram is authenticated for this process only, so that it cannot be replayed to another
    /// (`H6`).
    bound_to: Option<MemberId>,
}

/// Outgoing messages, in one queue per address. The queues are served round-robin.
#[derive(Default)]
pub(super) struct Outbox {
    waiting: BTreeMap<SocketAddr, VecDeque<QueuedMessage>>,
    /// The order in which the addresses are served. Addresses without queued messages are skipped.
    turns: VecDeque<SocketAddr>,
    /// The total number of queued messages.
    pub(super) len: usize,
    /// Empty queues, kept to avoid an allocation for the next address.
    spare: Vec<VecDeque<QueuedMessage>>,
}

/// Messages that share a datagram.
struct Batch {
    messages: Vec<Message>,
    bytes: usize,
    /// The highest-priority traffic class among the messages. The whole datagram counts against the bandwidth
    /// of that class.
    class: Class,
    bound_to: Option<MemberId>,
}

impl Outbox {
    fn push(&mut self, to: SocketAddr, queued: QueuedMessage) {
        let queue = self.waiting.entry(to).or_insert_with(|| self.spare.pop().unwrap_or_default());
        if queue.is_empty() {
            self.turns.push_back(to);
        }
        queue.push_back(queued);
        self.len += 1;
    }

    pub(super) fn audit(&self) -> Result<(), String> {
        let len: usize = self.waiting.values().map(VecDeque::len).sum();
        let turns = self.waiting.iter().all(|(to, queue)| !queue.is_empty() && self.turns.contains(to));
        if len == self.len && turns {
            Ok(())
        } else {
            Err(format!("outbox: {len} wait, {} counted", self.len))
        }
    }

    fn has(&self, to: SocketAddr) -> bool {
        self.waiting.contains_key(&to)
    }

    fn bytes(&self, to: SocketAddr) -> usize {
        self.waiting.get(&to).map_or(0, |queue| queue.iter().map(|queued| queued.bytes).sum())
    }

    /// Takes the next address that has queued messages.
    fn next(&mut self) -> Option<SocketAddr> {
        while let Some(to) = self.turns.pop_front() {
            if self.has(to) {
                return Some(to);
            }
        }
        None
    }

    /// Takes as many of the oldest messages for `to` as fit in one datagram. If any remain, the address is
    /// scheduled again.
    fn take(&mut self, to: SocketAddr, max_payload: usize) -> Option<Batch> {
        let queue = self.waiting.get_mut(&to)?;
        let first = queue.pop_front()?;
        let mut taken = Batch {
            messages: vec![first.message],
            bytes: first.bytes,
            class: first.class,
            bound_to: first.bound_to,
        };
        while queue.front().is_some_and(|queued| {
            taken.bytes + queued.bytes <= max_payload
                && queued.bound_to.zip(taken.bound_to).is_none_or(|(a, b)| a == b)
        }) && let Some(queued) = queue.pop_front()
        {
            taken.messages.push(queued.message);
            taken.bytes += queued.bytes;
            taken.bound_to = taken.bound_to.or(queued.bound_to);
            taken.class = taken.class.min(queued.class);
        }
        self.len -= taken.messages.len();
        if !queue.is_empty() {
            self.turns.push_back(to);
        } else if let Some(queue) = self.waiting.remove(&to)
            && queue.capacity() <= SPARE_QUEUE_CAPACITY_MAX
            && self.spare.len() < SPARE_QUEUES_MAX
        {
            self.spare.push(queue);
        }
        Some(taken)
    }
}

/// An output queued for the host.
pub(super) enum ReadyOutput {
    Datagram(SocketAddr, Arc<[u8]>),
    Frame(StreamId, Vec<u8>),
    /// An output that carries no bytes.
    Other(Output),
}

impl ReadyOutput {
    /// Converts this into the host's output, and appends any bytes to send to `buf`.
    pub(super) fn into_output(self, buf: &mut Vec<u8>) -> Output {
        match self {
            ReadyOutput::Datagram(to, bytes) => {
                buf.extend_from_slice(&bytes);
                Output::Transmit { to }
            }
            ReadyOutput::Frame(stream, bytes) => {
                buf.extend_from_slice(&bytes);
                Output::Send { stream }
            }
            ReadyOutput::Other(output) => output,
        }
    }
}

impl Gossip {
    pub(crate) fn header(&self) -> Header {
        let feedback = if self.rumors.wants_feedback() { HEADER_FEEDBACK } else { 0 };
        let flags = feedback | if self.relay.is_on() { HEADER_RELAYS } else { 0 };
        let flags = flags | if self.join.is_ready() { 0 } else { HEADER_UNREADY | self.objection_flag() };
        let flags = flags | if self.health.capacity.lacks_entries() { HEADER_PARTIAL } else { 0 };
        let flags = flags | if self.is_stale() { HEADER_STALE } else { 0 };
        Header { flags: flags | HEADER_CLUSTER, ..Header::new(self.label, self.member_table.my_id()) }
    }

    /// Queues a message for an address. A message that exceeds the path MTU goes through
    /// [`Gossip::split_message`]. If it cannot be split, or [`OUTBOX_MAX`] messages are already queued, it is
    /// dropped and counted.
    pub(crate) fn post_to(&mut self, to: SocketAddr, message: Message, class: Class) {
        self.queue_message(to, None, message, class);
    }

    fn queue_message(&mut self, to: SocketAddr, bound_to: Option<MemberId>, message: Message, class: Class) {
        let bytes = datagram_bytes(&message);
        if bytes > self.config.base_max_payload() && bytes > self.max_payload_to(to) {
            for part in self.split_message(message) {
                self.queue_message(to, bound_to, part, class);
            }
            return;
        }
        if self.outbox.len >= OUTBOX_MAX {
            self.traffic.dropped_overload += 1;
            return;
        }
        self.outbox.push(to, QueuedMessage { message, bytes, class, bound_to });
    }

    /// The destination for datagrams to a member: its advertised address, unless it responds only at another
    /// one.
    pub(crate) fn address_of(&self, id: MemberId) -> Option<SocketAddr> {
        self.member_table.profile(id).map(|p| self.observed_addresses.address_of(id, p.address))
    }

    /// Queues a message for a member.
    pub(crate) fn post(&mut self, to: MemberId, message: Message, class: Class) {
        if let Some(address) = self.address_of(to)
            && to != self.member_table.my_id()
        {
            self.queue_message(address, self.restricted_receiver(to, &message), message, class);
        }
    }

    /// Sends messages in a single datagram. Together they must fit in [`crate::Config::max_payload`].
    pub(crate) fn post_together(&mut self, now: Now, to: MemberId, messages: Vec<Message>, class: Class) {
        let Some(address) = self.address_of(to) else { return };
        // Flush the queue for this address first. Otherwise older messages could fill the datagram and split
        // `messages` across two.
        while self.outbox.has(address) {
            self.pack_datagram_for(now, address);
        }
        for message in messages {
            self.queue_message(address, self.restricted_receiver(to, &message), message, class);
        }
        self.pack_datagram_for(now, address);
    }

    /// Queues a liveness statement for one member (`D7`, `D13`). The bandwidth limit never delays it.
    pub(crate) fn post_statement(&mut self, to: MemberId, statement: Statement) {
        self.post(to, Message::Claims(vec![statement]), Class::Detector);
    }

    /// Builds the next datagrams from the send queue, the relay tree or the rumors, in that order of
    /// priority. Returns false if there is nothing to send.
    pub(crate) fn pack_next_datagrams(&mut self, now: Now) -> bool {
        if let Some(to) = self.outbox.next() {
            self.pack_datagram_for(now, to);
            return true;
        }
        if self.relay.deadline(self.own_records_from()) <= now.mono && self.pack_relay_datagram(now) {
            return true;
        }
        let payload = self.rumors.poll_datagram(now, &self.member_table, &mut self.budget, &mut self.rng);
        let Some(payload) = payload else { return false };
        let may_split = self.config.max_payload() > self.config.base_max_payload();
        let messages = if may_split { payload.messages.clone() } else { Vec::new() };
        let Some(bytes) = self.encode(payload.messages) else { return true };
        let is_long = bytes.len() - HEADER_BYTES > self.config.base_max_payload();
        for id in payload.to {
            let Some(to) = self.address_of(id) else { continue };
            if is_long && bytes.len() - HEADER_BYTES > self.max_payload_to(to) {
                for message in messages.iter().cloned() {
                    self.post_to(to, message, payload.class);
                }
            } else {
                self.transmit(to, bytes.clone());
            }
        }
        true
    }

    /// The time from which this member may start replicating its own writes and member record. A joining
    /// member first waits for the member list, unless it is already leaving.
    pub(crate) fn own_records_from(&self) -> Mono {
        if self.leave.has_begun() { Mono(0) } else { self.join.own_records_from() }
    }

    /// Builds the next relay tree datagram. Returns false if there is none.
    fn pack_relay_datagram(&mut self, now: Now) -> bool {
        self.member_table.index_rumors();
        let (store, member_table) = (&self.store, &self.member_table);
        let is_replaced = |tree, id: RumorId, since| match tree {
            Tree::Members => member_table.find_rumor(id).is_none(),
            Tree::Entries => store.is_replaced(id, since),
        };
        let round_trip = self.detector.rtt_max_recent();
        let own_records_from = self.own_records_from();
        let view = RelayContext {
            me: member_table.my_id(),
            member_table,
            is_replaced: &is_replaced,
            round_trip,
            own_records_from,
        };
        let datagram = self.relay.poll_datagram(now.mono, &view, &mut self.budget, &mut self.rng);
        let Some(datagram) = datagram else { return false };
        if let (Some(to), Some(bytes)) = (self.address_of(datagram.to), self.encode(datagram.messages)) {
            self.transmit(to, bytes);
        }
        true
    }

    /// Encodes messages into a datagram. Messages that violate the wire format are dropped and counted.
    /// Returns `None` if no message remains.
    pub(crate) fn encode(&mut self, mut messages: Vec<Message>) -> Option<Arc<[u8]>> {
        merge_statements(&mut messages);
        let mut bytes = take(&mut self.encoding);
        bytes.clear();
        wire::begin(&self.header(), &mut bytes);
        for message in messages {
            if !wire::encode_message(&message, &mut bytes, Framing::Datagram) {
                self.traffic.dropped_overload += 1;
            }
        }
        let datagram = (bytes.len() > HEADER_BYTES).then(|| Arc::from(bytes.as_slice()));
        self.encoding = bytes;
        datagram
    }

    pub(crate) fn transmit(&mut self, to: SocketAddr, plain: Arc<[u8]>) {
        self.transmit_bound(to, None, plain);
    }

    fn transmit_bound(&mut self, to: SocketAddr, bound_to: Option<MemberId>, plain: Arc<[u8]>) {
        self.traffic.datagrams_sent += 1;
        wire::count_kinds(&plain, Framing::Datagram, &mut self.messages.sent);
        self.traffic.bytes_sent += (plain.len() + self.config.seal_bytes) as u64;
        let plain = bound_to.and_then(|id| handshakes::bind(&plain, id)).unwrap_or(plain);
        self.ready.push_back(ReadyOutput::Datagram(to, plain));
    }

    /// Builds one datagram from the messages queued for `to`. Messages that do not fit stay queued.
    fn pack_datagram_for(&mut self, now: Now, to: SocketAddr) {
        let base = self.config.base_max_payload();
        let may_be_long = self.config.max_payload() > base && self.outbox.bytes(to) > base;
        let max_payload = if may_be_long { self.max_payload_to(to) } else { base };
        let Some(Batch { mut messages, bytes, class, bound_to }) = self.outbox.take(to, max_payload) else {
            return;
        };
        let wire_bytes = bytes + HEADER_BYTES + self.config.seal_bytes + DATAGRAM_OVERHEAD;
        if !self.budget.try_spend(now.mono, class, wire_bytes) {
            self.traffic.dropped_overload += 1;
            return;
        }
        messages.iter().for_each(|message| self.expedite_for_caller(now, message));
        if messages.iter().any(Message::is_from_application) {
            messages.push(self.hybrid_clock_message());
        }
        messages.sort_by_key(order_in_datagram);
        if let Some(bytes) = self.encode(messages) {
            self.transmit_bound(to, bound_to, bytes);
        }
    }

    /// Stops batching from delaying a lock, an update or a wait for replication that this message belongs to
    /// (`T5`). Called for sent and for received messages.
    pub(super) fn expedite_for_caller(&mut self, now: Now, message: &Message) {
        match message {
            Message::Poll(ids) => self.relay.expedite_records(now.mono, ids),
            Message::Reserve { .. } | Message::WritesPoll { .. } | Message::WritesWant { .. } => {}
            Message::Locks(locks) | Message::LocksAfter { message: locks, .. }
                if matches!(locks.body, Body::Lock { .. } | Body::Sync { .. } | Body::Grant { .. }) => {}
            _ => return,
        }
        self.relay.record_caller();
    }

    /// Whether a caller on this member or on a peer has waited for this member's datagrams since the last
    /// call. The host should then read datagrams without delay for a while.
    pub fn take_has_callers(&mut self) -> bool {
        self.relay.take_has_callers()
    }

    /// Encodes and queues a stream frame. If a message violates the wire format, closes the stream instead,
    /// because the peer would otherwise keep waiting for that message.
    pub(crate) fn send_frame(&mut self, now: Now, stream: StreamId, messages: &[Message]) {
        let mut bytes = Vec::new();
        wire::begin(&self.header(), &mut bytes);
        if !messages.iter().all(|message| wire::encode_message(message, &mut bytes, Framing::Frame)) {
            self.traffic.dropped_overload += 1;
            self.transfer.refuse(now, stream, &self.member_table);
            return;
        }
        self.traffic.frames_sent += 1;
        wire::count_kinds(&bytes, Framing::Frame, &mut self.messages.sent);
        self.traffic.frame_bytes_sent += bytes.len() as u64;
        self.ready.push_back(ReadyOutput::Frame(stream, bytes));
    }
}

/// The room that a message needs in a datagram. A message of the application also needs room for the clock (`M23`).
pub(super) fn datagram_bytes(message: &Message) -> usize {
    wire::message_bytes(message) + if message.is_from_application() { HYBRID_CLOCK_BYTES } else { 0 }
}

/// The sort key of a message within a datagram. Messages that need an immediate response come first, followed
/// by records, announcements, statements and record requests.
fn order_in_datagram(message: &Message) -> u8 {
    match message {
        Message::Beat(_) | Message::Ack { .. } | Message::Ping { .. } | Message::PingVia { .. } => 0,
        Message::Record { .. } | Message::Page(_) => 1,
        Message::IHave { .. } => 2,
        Message::Claims(_) => 3,
        Message::Want { .. } => 4,
        _ => 0,
    }
}

/// Merges adjacent messages with liveness statements into one, and removes duplicate statements.
fn merge_statements(messages: &mut Vec<Message>) {
    messages.dedup_by(|message, before| match (before, message) {
        (Message::Claims(known), Message::Claims(more)) if known.len() + more.len() <= STATEMENTS_MAX => {
            for statement in more.drain(..) {
                if !known.contains(&statement) {
                    known.push(statement);
                }
            }
            true
        }
        _ => false,
    });
}
