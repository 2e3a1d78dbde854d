//! What waits until the bandwidth for repair allows it (`S5`): requests and answers first, then the records that peers have asked for.

use std::collections::{BTreeSet, VecDeque};

use super::lanes::FRAME_ROOM;
use super::{Found, RepairSource, Sync, SyncAction};
use crate::budget::{Budget, Class, DATAGRAM_OVERHEAD};
use crate::config::Config;
use crate::member::MemberId;
use crate::record::{Record, RumorId};
use crate::time::{Mono, Now};
use crate::wire::{HEADER_BYTES, HOP_COLD, Message, message_bytes};

/// Requests and answers wait up to this part of a second's bytes. Further ones are dropped, and the requester repeats them.
const QUEUE_SHARE: u64 = 8;
/// Most bytes of requests and answers that wait on a lane.
const LANE_BYTES_MAX: usize = 2 << 20;
/// Most records that wait to be sent, of all peers together. A peer asks again for further ones.
const REQUESTED_MAX: usize = 16_384;
/// A session sends no new requests while at least this many requests and answers wait.
const CROWDED: usize = 4;

/// The content of one datagram.
struct Parcel {
    to: MemberId,
    messages: Vec<Message>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Outgoing {
    /// Most bytes of messages in a datagram, and the bytes that it has beside them.
    room: usize,
    overhead: usize,
    queue_bytes_max: usize,
    parcels: VecDeque<Parcel>,
    parcels_bytes: usize,
    /// Records that peers have asked for, in that order. A record that is not in `requested` any more is skipped.
    order: VecDeque<(MemberId, RumorId)>,
    requested: BTreeSet<(MemberId, RumorId)>,
    /// When the next datagram may leave.
    wake_at: Mono,
}

impl Outgoing {
    pub fn new(config: &Config) -> Outgoing {
        Outgoing {
            room: config.base_room(),
            overhead: HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD,
            queue_bytes_max: usize::try_from(config.datagram_rate() / QUEUE_SHARE).unwrap_or(usize::MAX),
            ..Outgoing::default()
        }
    }

    /// The queue of a lane, which its stream empties.
    pub fn of_lane() -> Outgoing {
        Outgoing { room: FRAME_ROOM, queue_bytes_max: LANE_BYTES_MAX, ..Outgoing::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.parcels.is_empty() && self.order.is_empty()
    }

    /// Queues messages that must share a datagram. False if too much waits already.
    pub fn push(&mut self, to: MemberId, mut messages: Vec<Message>) -> bool {
        let more = messages.iter().map(message_bytes).sum::<usize>();
        let bytes = more + self.overhead;
        if !self.parcels.is_empty() && self.parcels_bytes + bytes > self.queue_bytes_max {
            return false;
        }
        if let Some(last) = self.parcels.back_mut()
            && last.to == to
            && last.bytes + more <= self.room + self.overhead
        {
            last.messages.append(&mut messages);
            last.bytes += more;
            self.parcels_bytes += more;
            return true;
        }
        self.parcels_bytes += bytes;
        self.parcels.push_back(Parcel { to, messages, bytes });
        true
    }

    /// Queues a record that this peer has asked for, unless it is queued already. False if too many wait.
    pub fn request(&mut self, to: MemberId, id: RumorId) -> bool {
        if self.order.len() >= REQUESTED_MAX {
            return self.requested.contains(&(to, id));
        }
        if self.requested.insert((to, id)) {
            self.order.push_back((to, id));
        }
        true
    }

    /// Whether so much waits that a session is to send no new requests.
    pub fn is_crowded(&self) -> bool {
        self.parcels.len() >= CROWDED
    }

    /// Forgets what this peer was to get.
    pub fn forget(&mut self, peer: MemberId) {
        self.parcels.retain(|parcel| parcel.to != peer);
        self.parcels_bytes = self.parcels.iter().map(|parcel| parcel.bytes).sum();
        self.order.retain(|(to, _)| *to != peer);
        self.requested.retain(|(to, _)| *to != peer);
    }

    /// When the next datagram may leave; [`Mono::FAR`] if none waits.
    pub fn deadline(&self) -> Mono {
        if self.is_empty() { Mono::FAR } else { self.wake_at }
    }

    /// Whether a datagram with this many bytes may leave now. If not, it is tried again when the budget allows it.
    fn may_send(&mut self, now: Mono, budget: &mut Budget, bytes: usize) -> bool {
        let ok = budget.allows(now, Class::Repair, bytes, 0);
        if !ok {
            self.wake_at = budget.available_at(now, Class::Repair, bytes);
        }
        ok
    }

    /// Removes the next requests or answers.
    pub fn pop_parcel(&mut self) -> Option<Vec<Message>> {
        let parcel = self.parcels.pop_front()?;
        self.parcels_bytes -= parcel.bytes;
        Some(parcel.messages)
    }
}

impl Sync {
    /// Handles a WANT (repair): the records follow as soon as the bandwidth for repair allows it.
    pub fn handle_want(&mut self, now: Now, from: MemberId, ids: &[RumorId]) {
        self.handle_reply(now, from);
        self.reannounced.record_requested(from, ids);
        // A peer that does not use the lane yet would repeat its request before a frame has reached it.
        let lane = self.lanes.get_mut(&from).filter(|lane| lane.has_received);
        let outgoing = lane.map_or(&mut self.outgoing, |lane| &mut lane.outgoing);
        for &id in ids {
            self.metrics.requests_dropped += u64::from(!outgoing.request(from, id));
        }
    }

    /// The next datagram that the bandwidth for repair allows.
    pub(super) fn next_datagram(
        &mut self,
        now: Now,
        budget: &mut Budget,
        source: &mut RepairSource<'_>,
    ) -> Option<SyncAction> {
        let (to, messages) = if let Some(&Parcel { to, bytes, .. }) = self.outgoing.parcels.front() {
            self.outgoing.may_send(now.mono, budget, bytes).then_some(())?;
            (to, self.outgoing.pop_parcel()?)
        } else {
            let &(to, _) = self.outgoing.order.front()?;
            let room = (source.room)(to).max(self.room);
            self.outgoing.may_send(now.mono, budget, room + self.outgoing.overhead).then_some(())?;
            (to, self.take_records(now, to, room, false, source))
        };
        self.count_sent(&messages);
        Some(SyncAction::Send { to, messages })
    }

    pub(super) fn count_sent(&mut self, messages: &[Message]) {
        self.metrics.bytes_sent += messages.iter().map(message_bytes).sum::<usize>() as u64;
    }

    /// The next records that `to` has asked for, on its lane or by datagram, as many as fit `room` bytes.
    pub(super) fn take_records(
        &mut self,
        now: Now,
        to: MemberId,
        room: usize,
        is_lane: bool,
        source: &mut RepairSource<'_>,
    ) -> Vec<Message> {
        let lane = self.lanes.get_mut(&to).filter(|_| is_lane);
        let outgoing = lane.map_or(&mut self.outgoing, |lane| &mut lane.outgoing);
        let (mut messages, mut large) = (Vec::new(), Vec::new());
        let (mut bytes, mut moved, mut gone) = (0, 0, 0);
        while let Some(&(_, id)) = outgoing.order.front().filter(|(peer, _)| *peer == to) {
            let mut answers = answers(id, source).into_iter();
            let Some(mut answer) = answers.next() else { break };
            let more: usize = answer.iter().map(message_bytes).sum();
            let is_large = more > self.room;
            let more = if is_large { LARGE_BYTES } else { more };
            if bytes + more > room {
                break;
            }
            bytes += more;
            outgoing.order.pop_front();
            outgoing.requested.remove(&(to, id));
            for other in answers {
                // Another record with the same id. The peer may have asked for either.
                let fits = other.iter().map(message_bytes).sum::<usize>() <= self.room;
                let other = if fits { other } else { vec![large_offer(vec![id])] };
                self.metrics.requests_dropped += u64::from(!outgoing.push(to, other));
            }
            if is_large {
                large.push(id);
                continue;
            }
            match answer.first() {
                Some(Message::Busy { .. }) => gone += 1,
                _ => moved += 1,
            }
            messages.append(&mut answer);
        }
        let served = moved + gone + large.len() as u64;
        if !large.is_empty() {
            messages.push(large_offer(large));
        }
        self.metrics.records_sent += moved;
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == to) {
            session.moved += moved;
            session.served += served;
            session.progressed_at = now.mono;
            let written = messages.iter().filter_map(|message| match message {
                Message::Record { record: Record::Entry(entry), .. } => Some(entry.version.stamp.second()),
                _ => None,
            });
            session.findings.oldest_sent = written.chain(session.findings.oldest_sent).min();
        }
        self.check_finished(now);
        messages
    }
}

/// Bytes that a record takes in a datagram that only announces it: an id, and its share of the IHAVE.
const LARGE_BYTES: usize = 10;

fn large_offer(ids: Vec<RumorId>) -> Message {
    Message::IHave { repair: true, large: true, ids }
}

/// Answers a peer that asked for a record: one answer for each record with this id. One that does not fit a datagram is announced instead,
/// and asked for over a stream.
fn answers(id: RumorId, source: &mut RepairSource<'_>) -> Vec<Vec<Message>> {
    let found = (source.find)(id);
    let busy = || Message::Busy { tree: None, id: Some(id) };
    if found.is_empty() {
        // The record was replaced so long ago that the change log no longer knows its successor. Without an answer the peer would go on
        // asking.
        return vec![vec![busy()]];
    }
    let answer = |found| match found {
        Found::Record(record) => vec![Message::Record { hop: HOP_COLD, record }],
        // The successor has another id, so it does not end the peer's request.
        Found::Successor(record) => vec![Message::Record { hop: HOP_COLD, record }, busy()],
        Found::Offer(offer) => {
            let ihave = Message::IHave { repair: true, large: offer.large, ids: vec![offer.id] };
            let claims = offer.claim.map(|claim| Message::Claims(vec![claim]));
            [ihave].into_iter().chain(claims).collect()
        }
    };
    found.into_iter().map(answer).collect()
}
