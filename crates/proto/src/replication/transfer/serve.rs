//! Schedules what is sent on streams, one frame at a time.
//!
//! Large records and messages are sent in parts as the bandwidth budget allows, fewest remaining bytes first.
//! The pages of state that joining members download have their own rate limit. Both kinds of traffic can also
//! use the bandwidth for bulk transfers, if the configuration provides any.

use std::time::Duration;

use super::stream::{OutgoingMessage, QueuedItem, Stream, UpstreamState};
use super::wants::{BUSY_RETRY_DELAY, RETRY_DELAY};
use super::{BACKLOG_TTL, QUEUED_RESPONSES_MAX, StreamSource, Transfer, TransferAction};
use crate::bucket::Bucket;
use crate::shared::budget::{Budget, Class};
use crate::shared::output::StreamId;
use crate::shared::record::{Record, RumorId, Tree};
use crate::shared::wire::{self, Framing, Message, Page, message_bytes};
use crate::time::{Mono, Now};

/// Maximum size of one page of the state that a joining member downloads, unless a single entry is larger.
pub(super) const PAGE_BYTES: usize = 64 * 1024;

/// The combined rate limit for all joining members that are downloading the state from this member.
const PULL_BYTES_PER_SECOND: f64 = 10_000_000.0;

/// The burst size of the rate limit for state downloads ([`PULL_BYTES_PER_SECOND`]).
const PULL_BURST_BYTES: f64 = 500_000.0;

/// Lower bound on the part size for large records and messages.
const PART_BYTES_MIN: usize = 1_024;

/// Upper bound on the part size for large records and messages.
const PART_BYTES_MAX: usize = 16 * 1024;

/// The share of the bandwidth that is guaranteed to large records and messages.
const LARGE_RECORD_BANDWIDTH_SHARE: f64 = 1.0 / 8.0;

/// Once large records have used up their guaranteed bandwidth, they must leave this share of the budget's
/// burst size for other traffic.
const OTHER_TRAFFIC_BURST_SHARE: f64 = 1.0 / 4.0;

/// Overhead of a frame that fits in one TCP segment: header, encryption, length, and the TCP and IP headers.
const FRAME_OVERHEAD: usize = 96;

/// Bytes of a frame that fit in one TCP segment.
const SEGMENT_BYTES: usize = 1_400;

/// The size of the TCP and IP headers of each segment after the first of a frame.
const SEGMENT_OVERHEAD: usize = 52;

/// Maximum time before a stream that is waiting for bandwidth checks the budget again, because other traffic
/// may use less than expected.
const BANDWIDTH_WAIT_MAX: Duration = Duration::from_millis(50);

const BANDWIDTH_WAIT_MIN: Duration = Duration::from_millis(1);

/// The stream with the fewest remaining bytes normally sends next. To prevent starvation, one in this many
/// parts goes to the stream that has waited longest instead.
const PARTS_PER_FAIR_PICK: u64 = 16;

/// Creates the rate limiter that all state downloads from this member share.
pub(super) fn pull_rate(now: Mono) -> Bucket {
    Bucket::new(PULL_BYTES_PER_SECOND, PULL_BURST_BYTES, now)
}

/// The rate limiter for the parts of large records and messages.
#[derive(Default)]
pub(super) struct LargeRecordLimiter {
    bytes_per_second: f64,
    /// Maximum size of a part: what the bandwidth can send in 1/32 s. With larger parts, the traffic within a
    /// single second could far exceed the limit.
    part_bytes: usize,
    /// The token bucket for the share of the bandwidth that is guaranteed to large records and messages.
    share: Bucket,
}

impl LargeRecordLimiter {
    pub(super) fn new(bytes_per_second_max: u64, now: Mono) -> LargeRecordLimiter {
        let bytes_per_second = bytes_per_second_max as f64;
        let part_bytes = ((bytes_per_second / 32.0) as usize).clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        let mut share = Bucket::new(bytes_per_second * LARGE_RECORD_BANDWIDTH_SHARE, part_bytes as f64, now);
        share.left = 0.0;
        LargeRecordLimiter { bytes_per_second, part_bytes, share }
    }

    /// The number of bytes that this member can send in the time that a rejected requester waits before
    /// asking another peer.
    fn bytes_until_retry(&self) -> usize {
        (self.bytes_per_second * RETRY_DELAY.as_secs_f64()) as usize
    }

    /// Pays for sending one part of a large record or message. Uses spare bandwidth if there is enough, and
    /// otherwise the share that is guaranteed to large records. If neither suffices, returns how long to
    /// wait.
    fn try_spend(
        &mut self,
        now: Mono,
        budget: &mut Budget,
        class: Class,
        bytes: usize,
    ) -> Result<(), Duration> {
        self.share.fill(now);
        let kept = (budget.burst_bytes() * OTHER_TRAFFIC_BURST_SHARE) as usize;
        let cost = wire_bytes(bytes);
        if budget.bulk_wait(now) == Some(Duration::ZERO) {
            budget.spend_bulk(now, cost);
            return Ok(());
        }
        if budget.available(now, class) >= cost + kept {
            budget.spend(now, class, cost);
            // Parts sent on spare bandwidth also count toward the guaranteed share.
            self.share.left = (self.share.left - bytes as f64).max(0.0);
            return Ok(());
        }
        if self.share.left >= bytes as f64 {
            self.share.left -= bytes as f64;
            budget.spend(now, class, cost);
            return Ok(());
        }
        let lack = (bytes as f64 - self.share.left).max(0.0);
        let own = Duration::from_secs_f64(lack / (self.bytes_per_second * LARGE_RECORD_BANDWIDTH_SHARE));
        let free = budget.available_at(now, class, cost + kept).since(now);
        let bulk = budget.bulk_wait(now).unwrap_or(BANDWIDTH_WAIT_MAX);
        Err(own.min(free).min(bulk).clamp(BANDWIDTH_WAIT_MIN, BANDWIDTH_WAIT_MAX))
    }
}

/// The size of a frame on the wire, including encryption and the TCP and IP headers.
fn wire_bytes(bytes: usize) -> usize {
    bytes + FRAME_OVERHEAD + bytes / SEGMENT_BYTES * SEGMENT_OVERHEAD
}

/// What a stream does next.
enum NextStep {
    Frame(Message),
    Bulk(Vec<Message>),
    Wait(Duration),
    Nothing,
}

/// Sends a short request or rejection immediately. The message never waits for bandwidth, but it is charged
/// to the budget, which delays other traffic.
fn send_control_message(now: Mono, budget: &mut Budget, message: Message) -> NextStep {
    budget.spend(now, Class::Repair, wire_bytes(message_bytes(&message)));
    NextStep::Frame(message)
}

impl Transfer {
    /// Returns the next action for the engine. Every frame is charged to the bandwidth budget, except the
    /// pages of a state download. Pages have their own 10 MB/s, and only the excess is charged as bulk
    /// traffic.
    pub fn poll_action(
        &mut self,
        now: Now,
        budget: &mut Budget,
        source: &mut dyn StreamSource,
    ) -> Option<TransferAction> {
        if let Some(action) = self.actions.pop_front() {
            return Some(action);
        }
        while let Some(stream) = self.take_next_ready_stream() {
            let Some(mut s) = self.streams.remove(&stream) else { continue };
            let next = if s.open && !s.in_flight {
                self.next_step(now, &mut s, budget, source)
            } else {
                NextStep::Nothing
            };
            let action = self.apply_step(now, stream, &mut s, next);
            self.streams.insert(stream, s);
            if action.is_some() {
                return action;
            }
        }
        None
    }

    /// Applies a stream's next step to its state, and returns the resulting action.
    fn apply_step(
        &mut self,
        now: Now,
        stream: StreamId,
        s: &mut Stream,
        next: NextStep,
    ) -> Option<TransferAction> {
        match next {
            NextStep::Frame(message) => {
                s.was_batch_ack = matches!(message, Message::BatchAck { .. });
                s.in_flight = true;
                s.active_at = now.mono;
                Some(TransferAction::SendFrame { stream, message })
            }
            NextStep::Bulk(messages) => {
                s.in_flight = true;
                s.active_at = now.mono;
                Some(TransferAction::SendBulk { stream, messages })
            }
            NextStep::Wait(wait) => {
                let at = now.mono + wait;
                self.wake_at = if self.blocked.is_empty() { at } else { self.wake_at.min(at) };
                self.blocked.insert(stream);
                None
            }
            NextStep::Nothing => None,
        }
    }

    fn next_step(
        &mut self,
        now: Now,
        s: &mut Stream,
        budget: &mut Budget,
        source: &mut dyn StreamSource,
    ) -> NextStep {
        let yields = std::mem::take(&mut s.was_batch_ack);
        if !yields && let Some(message) = s.take_control_message() {
            return send_control_message(now.mono, budget, message);
        }
        let mut wait: Option<Duration> = None;
        for is_bulk in [!s.was_bulk, s.was_bulk] {
            let step = if is_bulk {
                self.next_bulk(now.mono, s, budget)
            } else {
                self.next_record_or_page(now, s, budget, source)
            };
            match step {
                NextStep::Nothing => {}
                NextStep::Wait(this) => wait = Some(wait.map_or(this, |other| other.min(this))),
                frame => {
                    s.was_bulk = is_bulk;
                    return frame;
                }
            }
        }
        match s.take_control_message() {
            Some(message) => send_control_message(now.mono, budget, message),
            None => wait.map_or(NextStep::Nothing, NextStep::Wait),
        }
    }

    fn next_bulk(&mut self, now: Mono, s: &mut Stream, budget: &mut Budget) -> NextStep {
        if let Some(wait) = s.bulk.as_ref().and_then(|_| budget.bulk_wait(now)).filter(|wait| !wait.is_zero())
        {
            return NextStep::Wait(wait.max(BANDWIDTH_WAIT_MIN));
        }
        let Some(messages) = s.bulk.take() else { return NextStep::Nothing };
        // A message takes two more bytes in a frame than in a datagram.
        budget.spend_bulk(now, wire_bytes(messages.iter().map(|m| message_bytes(m) + 2).sum()));
        self.frames_sent += 1;
        s.last_sent_frame = self.frames_sent;
        NextStep::Bulk(messages)
    }

    fn next_record_or_page(
        &mut self,
        now: Now,
        s: &mut Stream,
        budget: &mut Budget,
        source: &mut dyn StreamSource,
    ) -> NextStep {
        let mut wait = None;
        if s.sending.is_none()
            && let Some(refused) = self.start_next_item(now, s, source)
        {
            return send_control_message(now.mono, budget, refused);
        }
        if s.sending.is_some() {
            match self.send_part(now, s, budget) {
                NextStep::Wait(tokens) => wait = Some(tokens),
                NextStep::Nothing => {}
                frame => return frame,
            }
        }
        let Some((tree, from)) = s.pull_served else { return wait.map_or(NextStep::Nothing, NextStep::Wait) };
        let left = self.pull_rate.fill(now.mono);
        if left <= 0.0 && budget.bulk_wait(now.mono) != Some(Duration::ZERO) {
            let pull_wait = Duration::from_secs_f64(-left / PULL_BYTES_PER_SECOND) + BANDWIDTH_WAIT_MIN;
            return NextStep::Wait(wait.map_or(pull_wait, |w| w.min(pull_wait)));
        }
        let page = self.next_page(s, tree, from, source);
        let bytes = message_bytes(&page);
        if left > 0.0 {
            self.pull_rate.left -= bytes as f64;
        } else {
            budget.spend_bulk(now.mono, wire_bytes(bytes));
        }
        NextStep::Frame(page)
    }

    /// Starts sending the stream's next queued record or message.
    ///
    /// Returns a rejection (BUSY) if this member lacks the record, or still has much of it to send to another
    /// peer. The requester then asks a different member that announced the record. That may be the other
    /// peer, which can forward the record while it is still arriving.
    fn start_next_item(
        &mut self,
        now: Now,
        s: &mut Stream,
        source: &mut dyn StreamSource,
    ) -> Option<Message> {
        let at = s.queue.iter().position(|o| !matches!(o, QueuedItem::Control(Message::BatchAck { .. })))?;
        let (message, record, to, class) = match s.queue.remove(at)? {
            QueuedItem::Control(message) => return Some(message),
            QueuedItem::Push { to, message } => (message, None, Some(to), Class::Entries),
            QueuedItem::Answer(message) => (message, None, None, Class::Members),
            QueuedItem::Record { id, repair } => {
                let busy = Message::Busy { tree: None, id: Some(id) };
                if self.is_busy_sending(now.mono, id) {
                    self.metrics.busy_sent += 1;
                    return Some(busy);
                }
                let known = source.record(id);
                if known.is_none() {
                    s.sending = self.start_forwarding(id, &busy);
                    if s.sending.is_some() {
                        return None;
                    }
                }
                let Some((hop, record)) = known.or_else(|| source.probable_successor(id)) else {
                    self.metrics.busy_sent += 1;
                    // BUSY on the stream makes the peer retry for minutes, which helps only if the record may still come.
                    if let Some(to) = s.peer.filter(|_| !self.wants.contains_key(&id)) {
                        self.actions.push_back(TransferAction::Missing { to, id });
                    }
                    return Some(busy);
                };
                // Send all entries with this ID, because the requester cannot specify which one it lacks.
                for record in source.id_collisions(id, &record) {
                    if let Some(to) = s.peer.filter(|_| s.queue.len() < QUEUED_RESPONSES_MAX) {
                        s.queue.push_front(QueuedItem::Push { to, message: Message::Record { hop, record } });
                    }
                }
                let of_member = matches!(record, Record::Member(_));
                let class = if of_member { Class::Members } else { Class::Entries };
                let message = Message::Record { hop, record };
                if repair {
                    self.metrics.repair_records_sent += 1;
                    self.metrics.repair_bytes_sent += message_bytes(&message) as u64;
                }
                (message, Some(id), None, class)
            }
        };
        let mut bytes = Vec::new();
        if message_bytes(&message) > self.large_record_limiter.part_bytes
            && !wire::encode_message(&message, &mut bytes, Framing::Frame)
        {
            self.metrics.dropped += 1;
            return None;
        }
        s.sending = Some(OutgoingMessage { message, record, upstream: None, to, class, bytes, sent: 0 });
        None
    }

    /// Whether much of this record remains to be sent to another peer that is actively reading it.
    fn is_busy_sending(&self, now: Mono, id: RumorId) -> bool {
        let threshold = self.large_record_limiter.bytes_until_retry();
        let taking = self.streams.values().filter(|s| now < s.active_at + BUSY_RETRY_DELAY);
        let mut sent = taking.filter_map(|s| s.sending.as_ref());
        sent.any(|s| s.record == Some(id) && (s.upstream.is_some() || s.remaining() > threshold))
    }

    /// Starts forwarding a record that is still arriving: first the buffered parts, then the rest as they
    /// come. The rejection `busy` is sent if the record fails to arrive completely.
    fn start_forwarding(&self, id: RumorId, busy: &Message) -> Option<OutgoingMessage> {
        let (&stream, from) = self.streams.iter().find(|(_, s)| s.arriving_record == Some(id))?;
        Some(OutgoingMessage {
            message: busy.clone(),
            record: Some(id),
            upstream: Some(UpstreamState::From(stream)),
            to: None,
            class: Class::Entries,
            bytes: from.parts.clone(),
            sent: 0,
        })
    }

    /// Forwards bytes that arrived on the stream `from` to the peers that are fetching the same record from
    /// this member. `upstream` says whether more bytes will follow or the transfer has failed, and is `None`
    /// if these are the last bytes.
    pub(super) fn forward(&mut self, from: StreamId, bytes: &[u8], upstream: Option<UpstreamState>) {
        let ready = &mut self.ready;
        for (&stream, s) in &mut self.streams {
            if let Some(sending) =
                s.sending.as_mut().filter(|s| s.upstream == Some(UpstreamState::From(from)))
            {
                sending.bytes.extend_from_slice(bytes);
                sending.upstream.clone_from(&upstream);
                ready.insert(stream);
            }
        }
    }

    /// Sends the next part of the current record or message, or all of it if it is short. Returns how long to
    /// wait if there is not enough bandwidth.
    fn send_part(&mut self, now: Now, s: &mut Stream, budget: &mut Budget) -> NextStep {
        let Some(mut sending) = s.sending.take() else { return NextStep::Nothing };
        if sending.upstream == Some(UpstreamState::Broken) {
            s.queue.push_front(QueuedItem::Control(sending.message));
            return NextStep::Frame(Message::Part { last: true, bytes: Vec::new().into() });
        }
        let left = sending.remaining();
        let whole = sending.bytes.is_empty();
        if left == 0 && sending.upstream.is_some() {
            s.sending = Some(sending);
            return NextStep::Nothing;
        }
        let bytes = if whole {
            message_bytes(&sending.message)
        } else {
            left.min(self.large_record_limiter.part_bytes)
        };
        if let Err(wait) = self.large_record_limiter.try_spend(now.mono, budget, sending.class, bytes) {
            let lasting = self.backlog.filter(|(_, latest)| now.mono.since(*latest) <= BACKLOG_TTL);
            self.backlog = Some((lasting.map_or(now.mono, |(since, _)| since), now.mono));
            s.sending = Some(sending);
            return NextStep::Wait(wait);
        }
        self.frames_sent += 1;
        s.last_sent_frame = self.frames_sent;
        let last = whole || (bytes == left && sending.upstream.is_none());
        if last && sending.record.is_some() {
            self.metrics.records_sent += 1;
            s.sending_record = true;
        }
        if whole {
            return NextStep::Frame(sending.message);
        }
        let end = sending.sent + bytes;
        let part = sending.bytes.get(sending.sent..end).unwrap_or_default().into();
        sending.sent = end;
        s.sending = (!last).then_some(sending);
        NextStep::Frame(Message::Part { last, bytes: part })
    }

    /// Picks the ready stream with the fewest bytes left to send. A peer with a complete record can serve it
    /// to others, so finishing transfers one by one spreads a record faster than interleaving them.
    ///
    /// Occasionally picks the stream that has waited longest instead, so that small records cannot starve a
    /// large one.
    fn take_next_ready_stream(&mut self) -> Option<StreamId> {
        let by_turn = self.frames_sent.is_multiple_of(PARTS_PER_FAIR_PICK);
        let key = |id: &StreamId| {
            self.streams
                .get(id)
                .map_or((0, 0), |s| (if by_turn { 0 } else { s.remaining() }, s.last_sent_frame))
        };
        let next = self.ready.iter().copied().min_by_key(|id| (key(id), *id))?;
        self.ready.remove(&next);
        Some(next)
    }

    fn next_page(&mut self, s: &mut Stream, tree: Tree, from: u64, source: &mut dyn StreamSource) -> Message {
        // The coverage must be older than every page, or it could cover an entry that the pages lack.
        if (tree, from) == (Tree::Entries, 0)
            && let Some(message) = s.coverage.get_or_insert_with(|| source.coverage()).pop()
        {
            return message;
        }
        let page: Page = source.page(tree, from, self.page_bytes_max);
        s.pull_served = (!page.last && page.next > from).then_some((tree, page.next));
        self.metrics.pages_sent += 1;
        Message::Page(page)
    }
}
