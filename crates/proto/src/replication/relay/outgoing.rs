//! Builds the relay tree's outgoing datagrams from acknowledgements, records with their forwarding
//! instructions, and record IDs (`T5`, `T6`, `T11`, `T14`).

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearsay_base::Backoff;

use super::in_flight::SentDatagram;
use super::peers::{PendingId, QUEUED_IDS_MAX};
use super::records::RecordCopy;
use super::{
    Datagram, GROUP_BYTES, HOP_RELAYED, ID_DELAY_MAX, RELAY_BYTES, REPLACED_CHECK_AGE_MIN, Relay,
    RelayContext, SPAN_BYTES,
};
use crate::shared::budget::{Budget, Class};
use crate::shared::member::MemberId;
use crate::shared::member_table::ring_position;
use crate::shared::record::{RumorId, Tree};
use crate::shared::wire::{Message, RelayGroup, Span};
use crate::time::Mono;

/// The size of an acknowledgement (RELAYED) or an announcement (IHAVE) message, excluding the numbers or IDs
/// that it lists.
const LIST_HEADER_BYTES: usize = 4;
const DATAGRAM_NUMBER_BYTES: usize = 2;
const ID_BYTES: usize = 6;

/// Maximum datagram numbers acknowledged by one RELAYED message.
const ACKS_PER_MESSAGE_MAX: usize = 200;
/// Maximum records that can share one forwarding instruction in a RELAY message.
const RECORDS_PER_GROUP_MAX: usize = 127;
/// Bandwidth that relayed entries leave unused, in datagrams, so that peers' requests for missing records can
/// always be answered.
const RESPONSE_RESERVE_DATAGRAMS: usize = 2;
/// Bandwidth that announcements of record IDs leave unused, in datagrams, so that they never delay the
/// records themselves (`T14`).
const RECORD_RESERVE_DATAGRAMS: usize = 3;
/// A forwarded record is dropped after this long in a send queue. Peers then learn of it from ID
/// announcements or from anti-entropy.
const FORWARDED_RECORD_TTL: Duration = Duration::from_secs(2);
/// A new record's ID is announced to the next member on the ring no sooner than this, even if it could share
/// a datagram.
const ID_DELAY_MIN: Duration = Duration::from_millis(100);
/// Record IDs are announced to the next responsive member on the ring. At most this many members are checked
/// to find it. The unresponsive members before it are sent the IDs too.
const SUCCESSOR_CANDIDATES_MAX: usize = 8;
/// Delay before an unacknowledged announcement of record IDs is retransmitted.
pub(super) const IDS_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum record IDs in a datagram to an unresponsive peer. The peer gets the rest once it responds.
const IDS_TO_SILENT_PEER_MAX: usize = 16;

/// The member records or entries that were selected for one datagram. `bytes` includes their forwarding
/// instructions.
#[derive(Default)]
struct ChosenRecords {
    copies: Vec<RecordCopy>,
    spans: Vec<Option<Span>>,
    bytes: usize,
}

impl ChosenRecords {
    fn bytes_with(&self, copy: &RecordCopy) -> usize {
        let span = copy.purpose.span();
        let group = match self.spans.contains(&span) {
            true => 0,
            false => GROUP_BYTES + if span.is_some() { SPAN_BYTES } else { 0 },
        };
        self.bytes + copy.relayed.bytes + group
    }

    fn add(&mut self, copy: RecordCopy) {
        self.bytes = self.bytes_with(&copy);
        let span = copy.purpose.span();
        if !self.spans.contains(&span) {
            self.spans.push(span);
        }
        self.copies.push(copy);
    }

    /// Groups the records by the range of members that they must be forwarded to, and returns one forwarding
    /// instruction for each group, in the same order.
    fn make_groups(&mut self) -> Vec<RelayGroup> {
        let spans = &self.spans;
        self.copies.sort_by_key(|copy| spans.iter().position(|span| *span == copy.purpose.span()));
        let records = |span| self.copies.iter().filter(|copy| copy.purpose.span() == span).count() as u8;
        spans.iter().map(|&span| RelayGroup { records: records(span), span }).collect()
    }
}

impl Relay {
    /// Returns the first responsive member after this one on the ring, and the members skipped on the way.
    fn next_on_ring(&self, now: Mono, context: &RelayContext<'_>) -> (Option<MemberId>, Vec<MemberId>) {
        let after = ring_position(context.me)
            .checked_add(1)
            .map_or(0, |place| context.member_table.live_count_below(place));
        let mut skipped = Vec::new();
        for step in 0..SUCCESSOR_CANDIDATES_MAX.min(context.member_table.live_count()) {
            let Some(id) = context.member_table.live_at(after + step).filter(|id| *id != context.me) else {
                break;
            };
            if self.can_forward(now, context, id) {
                return (Some(id), skipped);
            }
            skipped.push(id);
        }
        (None, skipped)
    }

    /// Queues the IDs of new records for sending to the next member on the ring, if the oldest ID cannot wait
    /// any longer (`T11`).
    pub(super) fn send_ids(&mut self, now: Mono, context: &RelayContext<'_>) {
        if self.pending_ids.front().is_some_and(|&(at, ..)| at + ID_DELAY_MAX <= now) {
            let (next, skipped) = self.next_on_ring(now, context);
            self.queue_ids_for_successor(now, context, next, &skipped);
        }
    }

    /// Whether the oldest unannounced record ID may be sent to this peer now.
    ///
    /// If IDs were sent too early, a slow peer would request records that are still in flight to it. An ID
    /// therefore waits for the peer's retransmission timeout, unless too many IDs are waiting.
    pub(super) fn may_send_oldest_id(&self, now: Mono, context: &RelayContext<'_>, to: MemberId) -> bool {
        let Some(age) =
            self.pending_ids.front().map(|&(at, ..)| now.since(at)).filter(|age| *age >= ID_DELAY_MIN)
        else {
            return false;
        };
        let ack_timeout = || self.peers.get(to).map_or(Duration::ZERO, |n| n.ack_timeout(context.round_trip));
        age >= ID_DELAY_MAX || self.pending_ids.len() > QUEUED_IDS_MAX / 2 || age >= ack_timeout()
    }

    fn queue_ids_for_successor(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        next: Option<MemberId>,
        skipped: &[MemberId],
    ) {
        let mut ids = Vec::new();
        while next.is_none_or(|next| self.may_send_oldest_id(now, context, next))
            && let Some(&(at, tree, id)) =
                self.pending_ids.front().filter(|(at, ..)| *at + ID_DELAY_MIN <= now)
        {
            self.pending_ids.pop_front();
            if !(context.is_replaced)(tree, id, at) {
                ids.push((at, tree, id));
            }
        }
        if self.pending_ids.is_empty() {
            self.pending_ids = VecDeque::new();
        }
        if ids.is_empty() {
            return;
        }
        for &to in skipped.iter().chain(&next) {
            let Some(peer) = self.peers.get_or_add(now, to) else { continue };
            let waiting = &mut peer.queues().ids;
            let free = QUEUED_IDS_MAX.saturating_sub(waiting.len());
            waiting.extend(ids.iter().take(free));
            self.peers.schedule(to, now);
        }
    }

    /// Builds a datagram with everything that may be sent to this peer now, and schedules another if anything
    /// is left.
    pub(super) fn fill_datagram(
        &mut self,
        now: Mono,
        to: MemberId,
        context: &RelayContext<'_>,
        budget: &mut Budget,
    ) -> Option<Datagram> {
        if !context.member_table.is_live(to) {
            let copies = self.peers.forget_records(to);
            self.queue_takeover(to, copies);
        } else if self.may_send_oldest_id(now, context, to) {
            let (next, skipped) = self.next_on_ring(now, context);
            if next == Some(to) {
                self.queue_ids_for_successor(now, context, next, &skipped);
            }
        }
        let mut messages = Vec::new();
        // Acknowledgements are charged to the bandwidth budget, but never delayed by it.
        let mut used = self.add_acknowledgements(to, &mut messages);
        let mut unpaid_overhead = self.overhead;
        if used > 0 {
            budget.spend(now, Class::Entries, used + unpaid_overhead);
            unpaid_overhead = 0;
        }
        let is_non_relaying = self.non_relaying_members.contains(&to);
        let mut head = if is_non_relaying { 0 } else { RELAY_BYTES };
        let (mut copies, mut groups, mut retry) = (Vec::new(), Vec::new(), None);
        if self.in_flight.is_full() && !is_non_relaying {
            retry = Some(self.in_flight.deadline());
        }
        for (tree, class, keep) in
            [(Tree::Members, Class::Members, 0), (Tree::Entries, Class::Entries, RESPONSE_RESERVE_DATAGRAMS)]
        {
            if retry.is_some() {
                break;
            }
            let mut chosen =
                self.choose_records(now, to, tree, context, self.max_payload.saturating_sub(used + head));
            if chosen.copies.is_empty() {
                continue;
            }
            let keep = keep * (self.max_payload + self.overhead);
            if !budget.try_spend_keeping(now, class, chosen.bytes + head + unpaid_overhead, keep) {
                retry = Some(budget.available_at(now, class, chosen.bytes + head + unpaid_overhead + keep));
                self.peers.put_back(to, tree, chosen.copies);
                break;
            }
            used += chosen.bytes + head;
            (head, unpaid_overhead) = (0, 0);
            groups.extend(chosen.make_groups());
            copies.extend(chosen.copies);
        }
        let mut ids = Vec::new();
        if retry.is_none() {
            ids = self.choose_ids(now, to, self.max_payload.saturating_sub(used + head));
            let bytes = LIST_HEADER_BYTES + ID_BYTES * ids.len() + head + unpaid_overhead;
            let keep = RECORD_RESERVE_DATAGRAMS * (self.max_payload + self.overhead);
            if !ids.is_empty() && !budget.try_spend_keeping(now, Class::Entries, bytes, keep) {
                retry = Some(budget.available_at(now, Class::Entries, bytes + keep));
                if let Some(peer) = self.peers.get_mut(to) {
                    let waiting = &mut peer.queues().ids;
                    ids.drain(..).rev().for_each(|id| waiting.push_front(id));
                }
            }
        }
        if !copies.is_empty() || !ids.is_empty() {
            let number = self.in_flight.next_unused_number();
            if !is_non_relaying {
                messages.push(Message::Relay { number, groups });
            }
            let record =
                |copy: &RecordCopy| Message::Record { hop: HOP_RELAYED, record: copy.relayed.record.clone() };
            messages.extend(copies.iter().map(record));
            if !ids.is_empty() {
                let ids: Vec<RumorId> = ids.iter().map(|&(_, _, id)| id).collect();
                messages.push(Message::IHave { repair: false, large: false, ids });
            }
            self.record_sent(now, to, number, copies, ids, context.round_trip);
        }
        self.schedule_next(now, to, retry);
        (!messages.is_empty()).then_some(Datagram { to, messages })
    }

    /// Appends the queued acknowledgements for the peer `to` to `messages`, and returns their size in bytes.
    fn add_acknowledgements(&mut self, to: MemberId, messages: &mut Vec<Message>) -> usize {
        let Some(peer) = self.peers.get_mut(to) else { return 0 };
        let mut bytes = 0;
        for (refused, list) in [false, true].into_iter().zip(&mut peer.queues().acks) {
            if !list.is_empty() {
                let numbers: Vec<u16> = list.drain(..list.len().min(ACKS_PER_MESSAGE_MAX)).collect();
                bytes += LIST_HEADER_BYTES + DATAGRAM_NUMBER_BYTES * numbers.len();
                messages.push(Message::Relayed { refused, numbers });
            }
        }
        bytes
    }

    /// Dequeues the oldest records for the peer `to` that fit in `max_payload` bytes. Drops records that have
    /// waited too long or have been overwritten.
    fn choose_records(
        &mut self,
        now: Mono,
        to: MemberId,
        tree: Tree,
        context: &RelayContext<'_>,
        max_payload: usize,
    ) -> ChosenRecords {
        let mut chosen = ChosenRecords::default();
        let Some(peer) = self.peers.get_mut(to) else { return chosen };
        let queue = &mut peer.queues().copies[tree as usize];
        let waited = queue.len();
        while let Some(copy) = queue.front() {
            let age = now.since(copy.relayed.since);
            let late = age > FORWARDED_RECORD_TTL && !copy.relayed.own;
            if late
                || (age > REPLACED_CHECK_AGE_MIN
                    && (context.is_replaced)(tree, copy.relayed.id, copy.relayed.since))
            {
                self.metrics.hot_dropped += u64::from(late);
                queue.pop_front();
                continue;
            }
            if chosen.bytes_with(copy) > max_payload || chosen.copies.len() == RECORDS_PER_GROUP_MAX {
                break;
            }
            if let Some(copy) = queue.pop_front() {
                chosen.add(copy);
            }
        }
        let taken = waited - queue.len();
        self.peers.count_dequeued(taken);
        chosen
    }

    fn choose_ids(&mut self, now: Mono, to: MemberId, max_payload: usize) -> Vec<PendingId> {
        let Some(peer) = self.peers.get_mut(to) else { return Vec::new() };
        let max = if peer.is_silent(now) { IDS_TO_SILENT_PEER_MAX } else { usize::MAX };
        let waiting = &mut peer.queues().ids;
        let fit = (max_payload.saturating_sub(LIST_HEADER_BYTES) / ID_BYTES).min(max).min(waiting.len());
        waiting.drain(..fit).collect()
    }

    /// Tracks a sent datagram for retransmission. Peers that do not use the relay tree never acknowledge, so
    /// datagrams to them are not tracked.
    fn record_sent(
        &mut self,
        now: Mono,
        to: MemberId,
        number: u16,
        copies: Vec<RecordCopy>,
        ids: Vec<PendingId>,
        round_trip: Duration,
    ) {
        // Count each record only the first time that it is sent to any peer. All its copies share the
        // `is_sent` flag.
        let records =
            copies.iter().filter(|copy| !copy.relayed.is_sent.swap(true, Ordering::Relaxed)).count();
        self.pace.count_sent(now, records, copies.len());
        self.metrics.records_sent += copies.len() as u64;
        self.metrics.ids_sent += ids.len() as u64;
        self.metrics.records_repeated += copies.iter().filter(|copy| copy.attempts > 0).count() as u64;
        let Some(peer) = self.peers.get_mut(to) else { return };
        peer.last_sent_at = Some(now);
        if self.non_relaying_members.contains(&to) {
            return self.queue_takeover(to, copies);
        }
        let attempts = copies.iter().map(|copy| copy.attempts).max().unwrap_or(0);
        let timeout = peer.ack_timeout(round_trip) + self.pace.ack_delay(now);
        // The first retransmission keeps the original timeout (`T7`).
        let wait = Backoff::with_doublings(timeout, 2).delay(attempts.saturating_sub(1).into());
        self.in_flight.insert(number, wait, SentDatagram { to, sent_at: now, copies, ids });
    }

    /// Schedules the next datagram to this peer if anything is queued. `retry` is when a blocked send may be
    /// retried.
    fn schedule_next(&mut self, now: Mono, to: MemberId, retry: Option<Mono>) {
        let Some(peer) = self.peers.get(to).filter(|peer| !peer.is_idle()) else {
            return self.peers.free_queues(to);
        };
        let only_ids = !peer.has_queued_records() && !peer.has_queued_acks();
        let at = match retry {
            // Wait at least a millisecond, or a blocked send would spin.
            Some(at) => at.max(now + Duration::from_millis(1)),
            None if only_ids && peer.is_silent(now) => now + IDS_RETRY_DELAY,
            None => now,
        };
        self.peers.schedule(to, at);
    }
}
