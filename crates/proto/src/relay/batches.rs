//! Batches (`T15`-`T18`): a member with a high write rate sends its entries in batches, over streams that
//! form a binary tree.

use std::collections::{BTreeMap, VecDeque};
use std::iter::from_fn;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::links::{Batch, BatchCopy, Delivery, Health, Link};
use super::pace::Rate;
use super::records::RelayRecord;
use super::{Relay, tree};
use crate::bulk::BulkStreams;
use crate::member::{MemberId, TAKES_BATCHES};
use crate::output::StreamId;
use crate::record::Record;
use crate::roster::{Roster, ring_position};
use crate::time::{Mono, Stamp};
use crate::wire::{BATCH_BYTES_MAX, Span, append_to_batch, decode_batch, record_message_bytes};

/// The local write rate at which batching starts. A burst of one full batch also reaches it.
const BUSY_BYTES_PER_SECOND: f64 = 240_000.0;
/// Minimum delay before a batch that is not full.
const INTERVAL: Duration = Duration::from_millis(10);
/// Maximum bytes of batches queued, across all peers. When full, the oldest batch is left to anti-entropy.
pub(super) const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Writes are backlogged once this many bytes are queued behind the oldest unsent local batch.
const BACKLOG_BYTES: u64 = QUEUED_BYTES_MAX as u64 / 2;
/// Bytes counted for each batch in addition to its entries, so that the number of small batches is limited
/// too.
const BATCH_OVERHEAD: usize = 512;
/// A batch is dropped after this long in the queue, because anti-entropy is repairing its entries by then.
const QUEUE_TTL: Duration = Duration::from_secs(10);
/// Maximum links. Further peers get their entries by datagram.
pub(super) const LINKS_MAX: usize = 128;
/// How many members at the start of a span are considered as the forwarder of a batch.
const CANDIDATES: usize = 3;
/// Batches are split into datagrams only while fewer than this many record copies are queued.
const DATAGRAM_COPIES_MAX: usize = 2_048;

/// The batches that this member has created or is forwarding.
#[derive(Default)]
pub(super) struct Batches {
    /// The local write rate in bytes, counted as entries are dequeued into batches or datagrams.
    pub written: Rate,
    /// The earliest time for the next batch that is not full.
    next_at: Mono,
    /// Caches whether all live members support batches, with the [`Roster::changes`] at which that was
    /// checked.
    supported: Option<(u64, bool)>,
    last_number: u64,
    /// All queued batches, oldest first. A batch with no other references is finished.
    kept: VecDeque<Arc<Batch>>,
    pub kept_bytes: usize,
    /// The total size of all batches ever queued.
    total_bytes: u64,
    /// The local batches not yet sent to any peer, by number, as (oldest write time, `total_bytes` at
    /// creation).
    unsent: BTreeMap<u64, (Mono, u64)>,
    to_route: VecDeque<Delivery>,
    /// Deliveries for peers that cannot be reached by stream.
    by_datagram: VecDeque<Delivery>,
    pub links: BTreeMap<MemberId, Link>,
}

impl Batches {
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// The write time of the oldest local entry that has not been sent to any peer.
    pub fn oldest_unsent(&self) -> Option<Mono> {
        self.unsent.values().next().map(|(since, _)| *since)
    }

    fn keep(&mut self, entries: Arc<[u8]>, count: usize, since: Mono, span: Span) {
        self.last_number += 1;
        self.kept_bytes += entries.len() + BATCH_OVERHEAD;
        self.total_bytes += (entries.len() + BATCH_OVERHEAD) as u64;
        let batch = Arc::new(Batch { number: self.last_number, entries, count, since });
        self.kept.push_back(batch.clone());
        self.to_route.push_back(Delivery { batch, span, may_bypass: true });
    }

    fn health(&self, roster: &Roster, id: MemberId) -> Health {
        let takes_batches = roster.profile(id).is_some_and(|profile| profile.revision & TAKES_BATCHES != 0);
        match self.links.get(&id).map(|link| link.health) {
            _ if !takes_batches => Health::Blocked,
            None if self.links.len() >= LINKS_MAX => Health::Blocked,
            None | Some(Health::Good) if roster.is_alive(id) => Health::Good,
            Some(Health::Blocked) => Health::Blocked,
            _ => Health::Lagging,
        }
    }

    /// Whether batching is possible: all members support it, and one of the next members on the ring is
    /// reachable by stream.
    fn can_batch(&mut self, now: Mono, roster: &Roster) -> bool {
        if self.supported.is_none_or(|(changes, _)| changes != roster.changes()) {
            let all = roster.live_profiles().all(|profile| profile.revision & TAKES_BATCHES != 0);
            self.supported = Some((roster.changes(), all));
        }
        let others = members_of(roster, all_others(roster));
        let mut is_reached = others.is_empty();
        for id in others.take(CANDIDATES).filter_map(|index| roster.live_at(index)) {
            self.probe(now, id);
            is_reached |= self.health(roster, id) != Health::Blocked;
        }
        is_reached && self.supported.is_some_and(|(_, all)| all)
    }

    /// Whether batching is possible, and the write rate justifies it after counting `queued` more bytes.
    fn should_batch(&mut self, now: Mono, queued: usize, roster: &Roster) -> bool {
        self.written.per_second_with(now, queued) >= BUSY_BYTES_PER_SECOND && self.can_batch(now, roster)
    }

    fn probe(&mut self, now: Mono, id: MemberId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.probe(now);
        }
    }

    /// Splits the span into halves, and queues the batch for the first member of each (`T16`).
    fn route(&mut self, now: Mono, roster: &Roster, delivery: &Delivery) {
        let members = members_of(roster, delivery.span);
        let middle = members.start + members.len() / 2;
        let Some(second) = roster.live_at(middle).filter(|_| !members.is_empty()).map(ring_position) else {
            return;
        };
        let Span { first, last } = delivery.span;
        let halves = [
            (members.start..middle, Span { first, last: second.wrapping_sub(1) }),
            (middle..members.end, Span { first: second, last }),
        ];
        // If two members share the first place, the first half is empty. Skip it, because its span would mean
        // the whole ring.
        for (members, span) in halves.into_iter().skip(usize::from(second == first)) {
            let candidates = members.take(CANDIDATES).filter_map(|index| roster.live_at(index));
            let candidates: Vec<MemberId> = candidates.filter(|id| *id != roster.my_id()).collect();
            self.route_half(now, roster, &candidates, Delivery { span, ..delivery.clone() });
        }
    }

    fn route_half(&mut self, now: Mono, roster: &Roster, candidates: &[MemberId], half: Delivery) {
        candidates.iter().for_each(|id| self.probe(now, *id));
        let first_with = |health| candidates.iter().position(|id| self.health(roster, *id) == health);
        let Some(head) = first_with(Health::Good).or_else(|| first_with(Health::Lagging)) else {
            self.by_datagram.extend((!candidates.is_empty()).then_some(half));
            return;
        };
        for (index, &id) in candidates.iter().enumerate().take(head + 1) {
            let (place, last) = (ring_position(id), half.span.last);
            if self.health(roster, id) == Health::Blocked {
                let span = if index == head { Span { first: place, last } } else { only(id) };
                self.by_datagram.push_back(Delivery { span, ..half.clone() });
                continue;
            }
            // A member that shares its place with the start of the next half lies beyond `last`. It gets no
            // span, which would wrap around the ring.
            let has_rest = place.wrapping_sub(half.span.first) < last.wrapping_sub(half.span.first);
            let span = (index == head && has_rest).then(|| Span { first: place.wrapping_add(1), last });
            let copy = BatchCopy { batch: half.batch.clone(), span, may_bypass: half.may_bypass };
            self.links.entry(id).or_default().push(copy);
        }
    }

    /// Drops the batches that are finished, too old or over the limit. Returns the number of undelivered
    /// entries dropped, and how many of them were local writes that no peer received.
    fn trim(&mut self, now: Mono) -> (usize, usize) {
        let (mut dropped, mut unsent, mut through) = (0, 0, None);
        while let Some(batch) = self.kept.front() {
            let is_needed = Arc::strong_count(batch) > 1;
            if is_needed && self.kept_bytes <= QUEUED_BYTES_MAX && now < batch.since + QUEUE_TTL {
                break;
            }
            let was_unsent = self.unsent.remove(&batch.number).is_some();
            if is_needed {
                dropped += batch.count;
                unsent += if was_unsent { batch.count } else { 0 };
                through = Some(batch.number);
            }
            self.kept_bytes -= batch.entries.len() + BATCH_OVERHEAD;
            self.kept.pop_front();
        }
        if let Some(number) = through {
            self.links.values_mut().for_each(|link| link.drop_through(number));
            self.to_route.retain(|delivery| delivery.batch.number > number);
            self.by_datagram.retain(|delivery| delivery.batch.number > number);
        }
        if self.kept.is_empty() {
            (self.kept, self.to_route, self.by_datagram) = Default::default();
        }
        (dropped, unsent)
    }
}

/// The span of a single member.
fn only(id: MemberId) -> Span {
    Span { first: ring_position(id), last: ring_position(id) }
}

/// The span of the whole ring without this member.
fn all_others(roster: &Roster) -> Span {
    let place = ring_position(roster.my_id());
    Span { first: place.wrapping_add(1), last: place.wrapping_sub(1) }
}

/// The ring indexes of the live members in a span.
fn members_of(roster: &Roster, span: Span) -> Range<usize> {
    let (first, count) = tree::live_members(roster, span);
    first..first + count
}

impl Relay {
    /// Whether a local entry that is too large for a datagram should be sent in a batch. If not, the caller
    /// gossips it as a rumor (`R6`).
    pub fn batches_large(&mut self, now: Mono, record: &Record, roster: &Roster) -> bool {
        let bytes = record_message_bytes(record);
        if bytes > BATCH_BYTES_MAX {
            return false;
        }
        let is_wanted = self.batches.should_batch(now, self.own_entries.queued_bytes(), roster);
        if !is_wanted {
            self.batches.written.count(now, bytes);
        }
        is_wanted
    }

    /// Packs the queued local writes into as many full batches as possible. Call this after
    /// [`Relay::put_entry`].
    pub fn make_full_batches(&mut self, now: Mono, roster: &Roster) {
        while self.own_entries.queued_bytes() >= BATCH_BYTES_MAX && self.batches.can_batch(now, roster) {
            self.make_batch(now, roster);
        }
    }

    fn make_batch(&mut self, now: Mono, roster: &Roster) {
        let mut entries = Vec::with_capacity(self.own_entries.queued_bytes().min(BATCH_BYTES_MAX));
        let (mut count, mut since) = (0, now);
        while let Some(relayed) = self.own_entries.take_fitting(BATCH_BYTES_MAX - entries.len()) {
            if let Record::Entry(entry) = &relayed.record {
                append_to_batch(entry, &mut entries);
            }
            (count, since) = (count + 1, since.min(relayed.since));
        }
        self.pace.count_sent(now, count, 0);
        let batches = &mut self.batches;
        batches.written.count(now, entries.len());
        batches.next_at = now + INTERVAL;
        batches.keep(entries.into(), count, now, all_others(roster));
        batches.unsent.insert(batches.last_number, (since, batches.total_bytes));
        self.trim_batches(now);
    }

    /// Whether local batches are close to being dropped unsent. A fast writer reaches this point long before
    /// a batch has waited a second.
    pub fn is_nearly_full(&self) -> bool {
        let oldest = self.batches.unsent.values().next();
        oldest.is_some_and(|(_, total_bytes)| self.batches.total_bytes - total_bytes >= BACKLOG_BYTES)
    }

    /// Drops all batches, and the queued local writes stamped at or before `until`, which may have been
    /// deleted since (`S7`). Anti-entropy delivers the batches' newer entries.
    pub fn drop_entries_until(&mut self, until: Stamp) {
        let queued: Vec<RelayRecord> = from_fn(|| self.own_entries.take_fitting(usize::MAX)).collect();
        for RelayRecord { record, id, since, .. } in queued {
            if matches!(&record, Record::Entry(entry) if entry.version.stamp > until) {
                self.put_entry(since, record, id);
            }
        }
        self.batches = Batches::default();
    }

    fn trim_batches(&mut self, now: Mono) {
        let (dropped, unsent) = self.batches.trim(now);
        self.metrics.batched_dropped += dropped as u64;
        self.metrics.unflushed_dropped += unsent as u64;
    }

    /// Queues a received batch of `count` entries for forwarding to `span`.
    pub fn forward_batch(&mut self, now: Mono, entries: Arc<[u8]>, count: usize, span: Span) {
        if count > 0 {
            self.batches.keep(entries, count, now, span);
            self.trim_batches(now);
        }
    }

    /// Handles a BATCH_ACK: `from` has merged the oldest unacknowledged batch on this stream. If
    /// `is_refused`, it will not forward the batch (`T12`).
    pub fn handle_batch_ack(&mut self, now: Mono, from: MemberId, stream: StreamId, is_refused: bool) {
        let Batches { links, to_route, by_datagram, .. } = &mut self.batches;
        let Some(link) = links.get_mut(&from) else { return };
        let was_blocked = link.health == Health::Blocked;
        let Some(mut copy) = link.acknowledge(now, stream, is_refused) else { return };
        if is_refused && let Some(delivery) = copy.take_span() {
            self.metrics.spans_refused += 1;
            to_route.push_back(delivery);
        }
        if was_blocked {
            to_route.append(by_datagram);
        }
    }

    /// Creates, routes and sends the batches that are due. See [`RelayContext`](super::RelayContext) for
    /// `own_records_from`.
    pub fn send_batches(
        &mut self,
        now: Mono,
        roster: &Roster,
        own_records_from: Mono,
        streams: &mut dyn BulkStreams,
    ) {
        let queued = self.own_entries.queued_bytes();
        self.own_entries.is_for_batches =
            self.own_entries.has_large || queued > 0 && self.batches.should_batch(now, queued, roster);
        if self.own_entries.is_for_batches && self.batches.next_at <= now {
            self.make_batch(now, roster);
        }
        if self.batches.is_empty() && self.batches.links.is_empty() {
            return;
        }
        loop {
            while own_records_from <= now
                && let Some(delivery) = self.batches.to_route.pop_front()
            {
                self.batches.route(now, roster, &delivery);
            }
            self.serve_links(now, roster, streams);
            if own_records_from > now || self.batches.to_route.is_empty() {
                break;
            }
        }
        self.split_batches(now, roster);
        self.trim_batches(now);
    }

    /// Sends on all links, and reroutes the batches of peers that are gone, blocked or lagging (`T18`).
    fn serve_links(&mut self, now: Mono, roster: &Roster, streams: &mut dyn BulkStreams) {
        let Batches { links, to_route, by_datagram, unsent, .. } = &mut self.batches;
        links.retain(|&id, link| {
            let is_live = roster.is_live(id);
            if !is_live || !link.connect(now, id, streams) {
                for mut copy in link.block() {
                    to_route.extend(copy.take_span());
                    let own = Delivery { batch: copy.batch, span: only(id), may_bypass: false };
                    by_datagram.extend(is_live.then_some(own));
                }
                if is_live && !by_datagram.is_empty() {
                    link.probe(now);
                    link.connect(now, id, streams);
                }
                return is_live;
            }
            to_route.extend(link.bypass_if_late(now));
            if let Some(batch) = link.send(now, streams) {
                unsent.remove(&batch.number);
                self.metrics.records_sent += batch.count as u64;
            }
            !link.is_unused()
        });
    }

    /// Splits the batches that no stream can carry into records for the datagram tree, at the pace of that
    /// tree.
    fn split_batches(&mut self, now: Mono, roster: &Roster) {
        while self.peers.copies + self.forward_queue.len() < DATAGRAM_COPIES_MAX
            && let Some(Delivery { batch, span, .. }) = self.batches.by_datagram.pop_front()
        {
            self.batches.unsent.remove(&batch.number);
            let is_silent = |id| self.peers.is_silent(now, id);
            if span.first == span.last && tree::member_at(roster, span.first).is_none_or(is_silent) {
                continue;
            }
            for entry in decode_batch(&batch.entries).unwrap_or_default() {
                let (id, record) = (roster.hasher().entry_rumor(&entry), Record::Entry(entry));
                if self.carries(&record) {
                    self.queue_forward(Arc::new(RelayRecord::new(record, id, false, now)), Some(span));
                }
            }
        }
    }

    /// When [`Relay::send_batches`] is next due, unless a stream event comes first.
    pub(super) fn batches_deadline(&self, own_records_from: Mono) -> Mono {
        let batches = &self.batches;
        let has_next = self.own_entries.is_for_batches && self.own_entries.queued_bytes() > 0;
        let has_capacity = self.peers.copies + self.forward_queue.len() < DATAGRAM_COPIES_MAX;
        let due = [
            has_next.then_some(batches.next_at),
            (!batches.to_route.is_empty()).then_some(own_records_from),
            (has_capacity && !batches.by_datagram.is_empty()).then_some(Mono(0)),
            batches.kept.front().map(|batch| batch.since + QUEUE_TTL),
        ];
        due.into_iter().flatten().chain(batches.links.values().map(Link::deadline)).min().unwrap_or(Mono::FAR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::tests::roster;

    #[test]
    fn a_batch_does_not_circle_between_members_that_share_places() {
        let places = [100, 200, 300, 300, 400, 500, 500];
        let members: Vec<MemberId> = (1..).zip(places).map(|(n, place)| MemberId(n << 32 | place)).collect();
        let roster_of = |id| {
            let mut members = members.clone();
            members.sort_by_key(|other| *other != id);
            roster(&members)
        };
        for &writer in &members {
            let (mut forwarders, mut copies) = (vec![(writer, all_others(&roster_of(writer)))], 0);
            while let Some((id, span)) = forwarders.pop() {
                let (mut batches, batch) = (Batches::default(), Batch { count: 1, ..Batch::default() });
                batches.route(
                    Mono(0),
                    &roster_of(id),
                    &Delivery { batch: batch.into(), span, may_bypass: true },
                );
                for (to, link) in &mut batches.links {
                    for copy in link.block() {
                        copies += 1;
                        forwarders.extend(copy.span.map(|span| (*to, span)));
                    }
                }
                assert!(copies < members.len(), "written by {writer:?}");
            }
        }
    }
}
