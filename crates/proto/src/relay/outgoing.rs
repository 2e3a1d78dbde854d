//! Builds the outgoing datagrams from acknowledgements, records with their RELAY, and IDs (`T5`, `T6`, `T11`,
//! `T14`).

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearsay_base::Backoff;

use super::neighbours::{IDS_MAX, PendingId};
use super::records::RecordCopy;
use super::underway::SentDatagram;
use super::{
    Datagram, GROUP_BYTES, HOP_RELAYED, ID_DELAY_MAX, RECHECK_FROM_AGE, RELAY_BYTES, Relay, RelayContext,
    SPAN_BYTES,
};
use crate::budget::{Budget, Class};
use crate::member::MemberId;
use crate::record::{RumorId, Tree};
use crate::roster::place_of;
use crate::time::Mono;
use crate::wire::{Message, RelayGroup, Span};

/// Bytes of a RELAYED without its numbers, or of an IHAVE without its ids.
const LIST_BYTES: usize = 4;
const NUMBER_BYTES: usize = 2;
const ID_BYTES: usize = 6;

/// Maximum datagram numbers acknowledged by one RELAYED message.
const NUMBERS_MAX: usize = 200;
/// Maximum records in one group of a RELAY.
const RECORDS_MAX: usize = 127;
/// Datagrams' worth of budget that entries leave for responses to WANTs, whose records are known to be
/// missing.
const RESERVED_FOR_ANSWERS: usize = 2;
/// Datagrams' worth of budget that IDs leave for records and for responses to WANTs (`T14`).
const RESERVED_BY_IDS: usize = 3;
/// Forwarded records are dropped after this long in a queue, and left to the ring's IDs and anti-entropy.
const DROP_FROM_AGE: Duration = Duration::from_secs(2);
/// Minimum age at which an ID is piggybacked on a datagram to the ring successor.
const ID_DELAY_MIN: Duration = Duration::from_millis(100);
/// How many members along the ring are tried to find a responsive successor. The skipped members get the IDs
/// too.
const NEXT_TRIED_MAX: usize = 8;
/// Delay before unacknowledged IDs are retransmitted.
pub(super) const IDS_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum IDs in a datagram to a silent peer. It gets the rest once it responds.
const IDS_TO_SILENT: usize = 16;

/// The records of one tree that were selected for a datagram. `bytes` includes their RELAY groups.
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

    /// Builds one RELAY group for each span, and sorts the copies into the same order.
    fn make_groups(&mut self) -> Vec<RelayGroup> {
        let spans = &self.spans;
        self.copies.sort_by_key(|copy| spans.iter().position(|span| *span == copy.purpose.span()));
        let records = |span| self.copies.iter().filter(|copy| copy.purpose.span() == span).count() as u8;
        spans.iter().map(|&span| RelayGroup { records: records(span), span }).collect()
    }
}

impl Relay {
    /// Returns the first responsive member after this one on the ring, and the members skipped on the way.
    fn next_on_ring(&self, now: Mono, view: &RelayContext<'_>) -> (Option<MemberId>, Vec<MemberId>) {
        let after = place_of(view.me).checked_add(1).map_or(0, |place| view.roster.living_below(place));
        let mut passed = Vec::new();
        for step in 0..NEXT_TRIED_MAX.min(view.roster.living()) {
            let Some(id) = view.roster.living_at(after + step).filter(|id| *id != view.me) else { break };
            if self.can_take_span(now, view, id) {
                return (Some(id), passed);
            }
            passed.push(id);
        }
        (None, passed)
    }

    /// Queues the pending IDs for the ring successor, if the oldest cannot wait any longer (`T11`).
    pub(super) fn send_ids(&mut self, now: Mono, view: &RelayContext<'_>) {
        if self.pending_ids.front().is_some_and(|&(at, ..)| at + ID_DELAY_MAX <= now) {
            let (next, passed) = self.next_on_ring(now, view);
            self.hand_over_ids(now, view, next, &passed);
        }
    }

    /// Whether the oldest pending ID may be sent to this peer now.
    ///
    /// A slow peer would request records that are still in flight to it. IDs therefore wait for its
    /// retransmission timeout, unless too many are pending.
    pub(super) fn may_send_oldest_id(&self, now: Mono, view: &RelayContext<'_>, to: MemberId) -> bool {
        let Some(age) =
            self.pending_ids.front().map(|&(at, ..)| now.since(at)).filter(|age| *age >= ID_DELAY_MIN)
        else {
            return false;
        };
        let answer_timeout =
            || self.neighbours.get(to).map_or(Duration::ZERO, |n| n.answer_timeout(view.round_trip));
        age >= ID_DELAY_MAX || self.pending_ids.len() > IDS_MAX / 2 || age >= answer_timeout()
    }

    fn hand_over_ids(
        &mut self,
        now: Mono,
        view: &RelayContext<'_>,
        next: Option<MemberId>,
        passed: &[MemberId],
    ) {
        let mut ids = Vec::new();
        while next.is_none_or(|next| self.may_send_oldest_id(now, view, next))
            && let Some(&(at, tree, id)) =
                self.pending_ids.front().filter(|(at, ..)| *at + ID_DELAY_MIN <= now)
        {
            self.pending_ids.pop_front();
            if !(view.is_replaced)(tree, id, at) {
                ids.push((at, tree, id));
            }
        }
        if self.pending_ids.is_empty() {
            self.pending_ids = VecDeque::new();
        }
        if ids.is_empty() {
            return;
        }
        for &to in passed.iter().chain(&next) {
            let Some(neighbour) = self.neighbours.get_or_add(now, to) else { continue };
            let waiting = &mut neighbour.queues().ids;
            let room = IDS_MAX.saturating_sub(waiting.len());
            waiting.extend(ids.iter().take(room));
            self.neighbours.schedule(to, now);
        }
    }

    /// Builds a datagram with everything that may be sent to this peer now, and schedules another if anything
    /// is left.
    pub(super) fn fill_datagram(
        &mut self,
        now: Mono,
        to: MemberId,
        view: &RelayContext<'_>,
        budget: &mut Budget,
    ) -> Option<Datagram> {
        if !view.roster.is_living(to) {
            let copies = self.neighbours.forget_records(to);
            self.give_back(to, copies);
        } else if self.may_send_oldest_id(now, view, to) {
            let (next, passed) = self.next_on_ring(now, view);
            if next == Some(to) {
                self.hand_over_ids(now, view, next, &passed);
            }
        }
        let mut messages = Vec::new();
        // Acknowledgements are charged to the budget, but never delayed by it.
        let mut used = self.add_acknowledgements(to, &mut messages);
        let mut around = self.overhead;
        if used > 0 {
            budget.spend(now, Class::Entries, used + around);
            around = 0;
        }
        let older = self.older_members.contains(&to);
        let mut head = if older { 0 } else { RELAY_BYTES };
        let (mut copies, mut groups, mut retry) = (Vec::new(), Vec::new(), None);
        if self.under_way.is_full() && !older {
            retry = Some(self.under_way.deadline());
        }
        for (tree, class, keep) in
            [(Tree::Members, Class::Members, 0), (Tree::Entries, Class::Entries, RESERVED_FOR_ANSWERS)]
        {
            if retry.is_some() {
                break;
            }
            let mut chosen = self.choose_records(now, to, tree, view, self.room.saturating_sub(used + head));
            if chosen.copies.is_empty() {
                continue;
            }
            let keep = keep * (self.room + self.overhead);
            if !budget.try_spend_keeping(now, class, chosen.bytes + head + around, keep) {
                retry = Some(budget.available_at(now, class, chosen.bytes + head + around + keep));
                self.neighbours.put_back(to, tree, chosen.copies);
                break;
            }
            used += chosen.bytes + head;
            (head, around) = (0, 0);
            groups.extend(chosen.make_groups());
            copies.extend(chosen.copies);
        }
        let mut ids = Vec::new();
        if retry.is_none() {
            ids = self.choose_ids(now, to, self.room.saturating_sub(used + head));
            let bytes = LIST_BYTES + ID_BYTES * ids.len() + head + around;
            let keep = RESERVED_BY_IDS * (self.room + self.overhead);
            if !ids.is_empty() && !budget.try_spend_keeping(now, Class::Entries, bytes, keep) {
                retry = Some(budget.available_at(now, Class::Entries, bytes + keep));
                if let Some(neighbour) = self.neighbours.get_mut(to) {
                    let waiting = &mut neighbour.queues().ids;
                    ids.drain(..).rev().for_each(|id| waiting.push_front(id));
                }
            }
        }
        if !copies.is_empty() || !ids.is_empty() {
            let number = self.under_way.free_number();
            if !older {
                messages.push(Message::Relay { number, groups });
            }
            let record =
                |copy: &RecordCopy| Message::Record { hop: HOP_RELAYED, record: copy.relayed.record.clone() };
            messages.extend(copies.iter().map(record));
            if !ids.is_empty() {
                let ids: Vec<RumorId> = ids.iter().map(|&(_, _, id)| id).collect();
                messages.push(Message::IHave { repair: false, large: false, ids });
            }
            self.record_sent(now, to, number, copies, ids, view.round_trip);
        }
        self.schedule_next(now, to, retry);
        (!messages.is_empty()).then_some(Datagram { to, messages })
    }

    /// Appends the RELAYED messages for `to`, and returns their size.
    fn add_acknowledgements(&mut self, to: MemberId, messages: &mut Vec<Message>) -> usize {
        let Some(neighbour) = self.neighbours.get_mut(to) else { return 0 };
        let mut bytes = 0;
        for (refused, list) in [false, true].into_iter().zip(&mut neighbour.queues().acks) {
            if !list.is_empty() {
                let numbers: Vec<u16> = list.drain(..list.len().min(NUMBERS_MAX)).collect();
                bytes += LIST_BYTES + NUMBER_BYTES * numbers.len();
                messages.push(Message::Relayed { refused, numbers });
            }
        }
        bytes
    }

    /// Dequeues the oldest records for `to` that fit. Drops those that are too old or have been replaced.
    fn choose_records(
        &mut self,
        now: Mono,
        to: MemberId,
        tree: Tree,
        view: &RelayContext<'_>,
        room: usize,
    ) -> ChosenRecords {
        let mut chosen = ChosenRecords::default();
        let Some(neighbour) = self.neighbours.get_mut(to) else { return chosen };
        let queue = &mut neighbour.queues().copies[tree as usize];
        let waited = queue.len();
        while let Some(copy) = queue.front() {
            let age = now.since(copy.relayed.since);
            let late = age > DROP_FROM_AGE && !copy.relayed.own;
            if late
                || (age > RECHECK_FROM_AGE && (view.is_replaced)(tree, copy.relayed.id, copy.relayed.since))
            {
                self.metrics.hot_dropped += u64::from(late);
                queue.pop_front();
                continue;
            }
            if chosen.bytes_with(copy) > room || chosen.copies.len() == RECORDS_MAX {
                break;
            }
            if let Some(copy) = queue.pop_front() {
                chosen.add(copy);
            }
        }
        let taken = waited - queue.len();
        self.neighbours.record_taken(taken);
        chosen
    }

    fn choose_ids(&mut self, now: Mono, to: MemberId, room: usize) -> Vec<PendingId> {
        let Some(neighbour) = self.neighbours.get_mut(to) else { return Vec::new() };
        let most = if neighbour.is_silent(now) { IDS_TO_SILENT } else { usize::MAX };
        let waiting = &mut neighbour.queues().ids;
        let fit = (room.saturating_sub(LIST_BYTES) / ID_BYTES).min(most).min(waiting.len());
        waiting.drain(..fit).collect()
    }

    /// Tracks a sent datagram for retransmission. Peers without the tree never acknowledge, so their
    /// datagrams are not tracked.
    fn record_sent(
        &mut self,
        now: Mono,
        to: MemberId,
        number: u16,
        copies: Vec<RecordCopy>,
        ids: Vec<PendingId>,
        round_trip: Duration,
    ) {
        // The copies of a record share `relayed`, so only its first copy counts.
        let records =
            copies.iter().filter(|copy| !copy.relayed.is_sent.swap(true, Ordering::Relaxed)).count();
        self.pace.count_sent(now, records, copies.len());
        self.metrics.records_sent += copies.len() as u64;
        self.metrics.ids_sent += ids.len() as u64;
        self.metrics.records_repeated += copies.iter().filter(|copy| copy.tries > 0).count() as u64;
        let Some(neighbour) = self.neighbours.get_mut(to) else { return };
        neighbour.last_sent_at = Some(now);
        if self.older_members.contains(&to) {
            return self.give_back(to, copies);
        }
        let tries = copies.iter().map(|copy| copy.tries).max().unwrap_or(0);
        let timeout = neighbour.answer_timeout(round_trip) + self.pace.ack_delay(now);
        // The first retransmission keeps the original timeout (`T7`).
        let wait = Backoff::with_doublings(timeout, 2).delay(tries.saturating_sub(1).into());
        self.under_way.insert(number, wait, SentDatagram { to, sent_at: now, copies, ids });
    }

    /// Schedules the next datagram to this peer if anything is queued. `retry` is when a blocked send may be
    /// retried.
    fn schedule_next(&mut self, now: Mono, to: MemberId, retry: Option<Mono>) {
        let Some(neighbour) = self.neighbours.get(to).filter(|neighbour| !neighbour.is_idle()) else {
            return self.neighbours.free_queues(to);
        };
        let only_ids = !neighbour.has_copies() && !neighbour.has_acks();
        let at = match retry {
            // Wait at least a millisecond, or a blocked send would spin.
            Some(at) => at.max(now + Duration::from_millis(1)),
            None if only_ids && neighbour.is_silent(now) => now + IDS_RETRY_DELAY,
            None => now,
        };
        self.neighbours.schedule(to, at);
    }
}
