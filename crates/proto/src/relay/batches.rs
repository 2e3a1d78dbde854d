//! Batches (`T15`-`T19`): a member with a high write rate sends its entries in batches, over streams that
//! form a binary tree.

use std::collections::{BTreeMap, VecDeque};
use std::iter::from_fn;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::links::{Batch, BatchCopy, BatchDelivery, BatchLink, LinkHealth};
use super::pace::{ClusterLoad, SmoothedRate};
use super::records::{RelayRecord, WriteQueue};
use super::{Relay, tree};
use crate::bulk::BulkStreams;
use crate::member::{MemberId, TAKES_BATCHES};
use crate::output::StreamId;
use crate::record::Record;
use crate::roster::{Roster, ring_position};
use crate::time::{Mono, Stamp};
use crate::wire::{BATCH_BYTES_MAX, Span, append_to_batch, decode_batch, record_message_bytes};

/// The rate of local writes at which a member switches from datagrams to batches over streams. A single burst
/// that fills one batch also reaches this rate.
const BATCHING_BYTES_PER_SECOND_MIN: f64 = 240_000.0;
/// A partly filled batch is sent no sooner than this after the previous batch.
const PARTIAL_BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// In a busy cluster, a member switches to batches at this lower write rate (`T19`).
const BUSY_BATCHING_BYTES_PER_SECOND_MIN: f64 = 24_000.0;
/// The interval between the batches of a member that batches only because the cluster is busy. Each batch has
/// a fixed CPU cost on every member, so batches of a few entries would cost more than datagrams.
const BUSY_BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum bytes of batches queued, across all peers. Beyond this, the oldest batch is dropped, and
/// anti-entropy delivers its entries.
pub(super) const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Local writes are reported as backlogged once this many bytes are queued behind the oldest local batch that
/// no peer has been sent.
const BACKLOG_BYTES: u64 = QUEUED_BYTES_MAX as u64 / 2;
/// Bytes counted for each batch in addition to its entries, so that the number of small batches is limited
/// too.
const BATCH_OVERHEAD: usize = 512;
/// A batch is dropped after this long in the queue, because anti-entropy is repairing its entries by then.
const QUEUE_TTL: Duration = Duration::from_secs(10);
/// Maximum peers to which batches are sent over streams. Further peers get the entries by datagram.
pub(super) const LINKS_MAX: usize = 128;
/// To forward a batch to a range of members, one of the first this many members in the range is chosen.
const FORWARDER_CANDIDATES: usize = 3;
/// A batch that no stream can carry is split into datagrams only while fewer than this many records are
/// queued for sending.
const QUEUED_DATAGRAM_RECORDS_MAX: usize = 2_048;

/// The batches that this member has created or is forwarding.
#[derive(Default)]
pub(super) struct Batches {
    /// The rate of local writes in bytes per second. An entry is counted when it leaves the write queue for a
    /// batch or a datagram.
    pub written: SmoothedRate,
    pub load: ClusterLoad,
    /// When this member created its previous batch.
    made_at: Option<Mono>,
    /// The earliest time at which a partly filled batch may be sent.
    next_at: Mono,
    /// Caches whether all live members support batches, together with the member table's change counter at
    /// the time of the check.
    supported: Option<(u64, bool)>,
    last_number: u64,
    /// All queued batches, oldest first. Once nothing else references a batch, it has been delivered.
    kept: VecDeque<Arc<Batch>>,
    pub kept_bytes: usize,
    /// The total size of all batches ever queued.
    total_bytes: u64,
    /// This member's own batches that no peer has been sent yet, by batch number. Each has the time of its
    /// oldest write, and the value of `total_bytes` when it was created.
    unsent: BTreeMap<u64, (Mono, u64)>,
    to_route: VecDeque<BatchDelivery>,
    /// The batches for peers that cannot be reached by stream, which will be split into datagrams.
    by_datagram: VecDeque<BatchDelivery>,
    pub links: BTreeMap<MemberId, BatchLink>,
}

impl Batches {
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// The write time of the oldest local entry that has not been sent to any peer.
    pub fn oldest_unsent(&self) -> Option<Mono> {
        self.unsent.values().next().map(|(since, _)| *since)
    }

    fn queue_batch(&mut self, entries: Arc<[u8]>, count: usize, since: Mono, span: Span) {
        self.last_number += 1;
        self.kept_bytes += entries.len() + BATCH_OVERHEAD;
        self.total_bytes += (entries.len() + BATCH_OVERHEAD) as u64;
        let batch = Arc::new(Batch { number: self.last_number, entries, count, since });
        self.kept.push_back(batch.clone());
        self.to_route.push_back(BatchDelivery { batch, span, may_bypass: true });
    }

    fn health(&self, roster: &Roster, id: MemberId) -> LinkHealth {
        let takes_batches = roster.profile(id).is_some_and(|profile| profile.revision & TAKES_BATCHES != 0);
        match self.links.get(&id).map(|link| link.health) {
            _ if !takes_batches => LinkHealth::Blocked,
            None if self.links.len() >= LINKS_MAX => LinkHealth::Blocked,
            None | Some(LinkHealth::Good) if roster.is_alive(id) => LinkHealth::Good,
            Some(LinkHealth::Blocked) => LinkHealth::Blocked,
            _ => LinkHealth::Lagging,
        }
    }

    /// Whether batching is possible: all members support it, and at least one of the next few members on the
    /// ring of member IDs is reachable by stream.
    fn can_batch(&mut self, now: Mono, roster: &Roster) -> bool {
        if self.supported.is_none_or(|(changes, _)| changes != roster.changes()) {
            let all = roster.live_profiles().all(|profile| profile.revision & TAKES_BATCHES != 0);
            self.supported = Some((roster.changes(), all));
        }
        let others = ring_indexes_in(roster, span_of_all_others(roster));
        let mut is_reached = others.is_empty();
        for id in others.take(FORWARDER_CANDIDATES).filter_map(|index| roster.live_at(index)) {
            self.probe(now, id);
            is_reached |= self.health(roster, id) != LinkHealth::Blocked;
        }
        is_reached && self.supported.is_some_and(|(_, all)| all)
    }

    /// Whether this member writes enough for batches in any cluster, if the `queued` bytes count too.
    fn writes_fast(&self, now: Mono, queued: usize) -> bool {
        self.written.per_second_with(now, queued) >= BATCHING_BYTES_PER_SECOND_MIN
    }

    /// The minimum interval between partly filled batches of the writes in `queue`, or `None` if those writes
    /// should be sent in datagrams.
    fn batch_interval(&mut self, now: Mono, queue: &WriteQueue, roster: &Roster) -> Option<Duration> {
        let queued = queue.queued_bytes();
        if queue.has_large {
            return Some(PARTIAL_BATCH_INTERVAL);
        }
        let interval = if queued == 0 {
            None
        } else if self.writes_fast(now, queued) {
            Some(PARTIAL_BATCH_INTERVAL)
        } else {
            let may_wait = !queue.is_urgent
                && self.load.is_busy(now)
                && self.written.per_second_with(now, queued) >= BUSY_BATCHING_BYTES_PER_SECOND_MIN;
            may_wait.then_some(BUSY_BATCH_INTERVAL)
        };
        interval.filter(|_| self.can_batch(now, roster))
    }

    fn probe(&mut self, now: Mono, id: MemberId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.probe(now);
        }
    }

    /// Splits the range of members that need a batch into halves. The first member of each half is sent the
    /// batch, and forwards it to the rest of its half (`T16`).
    fn route(&mut self, now: Mono, roster: &Roster, delivery: &BatchDelivery) {
        let members = ring_indexes_in(roster, delivery.span);
        let middle = members.start + members.len() / 2;
        let Some(second) = roster.live_at(middle).filter(|_| !members.is_empty()).map(ring_position) else {
            return;
        };
        let Span { first, last } = delivery.span;
        let halves = [
            (members.start..middle, Span { first, last: second.wrapping_sub(1) }),
            (middle..members.end, Span { first: second, last }),
        ];
        // If two members share the range's first ring position, the first half is empty. Skip that half,
        // because its end would precede its start, which denotes the whole ring.
        for (members, span) in halves.into_iter().skip(usize::from(second == first)) {
            let candidates = members.take(FORWARDER_CANDIDATES).filter_map(|index| roster.live_at(index));
            let candidates: Vec<MemberId> = candidates.filter(|id| *id != roster.my_id()).collect();
            self.route_half(now, roster, &candidates, BatchDelivery { span, ..delivery.clone() });
        }
    }

    fn route_half(&mut self, now: Mono, roster: &Roster, candidates: &[MemberId], half: BatchDelivery) {
        candidates.iter().for_each(|id| self.probe(now, *id));
        let first_with = |health| candidates.iter().position(|id| self.health(roster, *id) == health);
        let Some(head) = first_with(LinkHealth::Good).or_else(|| first_with(LinkHealth::Lagging)) else {
            self.by_datagram.extend((!candidates.is_empty()).then_some(half));
            return;
        };
        for (index, &id) in candidates.iter().enumerate().take(head + 1) {
            let (place, last) = (ring_position(id), half.span.last);
            if self.health(roster, id) == LinkHealth::Blocked {
                let span = if index == head { Span { first: place, last } } else { span_of_member(id) };
                self.by_datagram.push_back(BatchDelivery { span, ..half.clone() });
                continue;
            }
            // A member can lie beyond `last` if it shares its ring position with the start of the next half.
            // Do not ask it to forward, because its range would wrap around the ring.
            let has_rest = place.wrapping_sub(half.span.first) < last.wrapping_sub(half.span.first);
            let span = (index == head && has_rest).then(|| Span { first: place.wrapping_add(1), last });
            let copy = BatchCopy { batch: half.batch.clone(), span, may_bypass: half.may_bypass };
            self.links.entry(id).or_default().push(copy);
        }
    }

    /// Drops the batches that are delivered, too old or over the size limit. Returns the number of
    /// undelivered entries dropped, and how many of these were local writes that no peer was sent.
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

/// The range of ring positions that contains only this member.
fn span_of_member(id: MemberId) -> Span {
    Span { first: ring_position(id), last: ring_position(id) }
}

/// The range of ring positions that contains every member except this one.
fn span_of_all_others(roster: &Roster) -> Span {
    let place = ring_position(roster.my_id());
    Span { first: place.wrapping_add(1), last: place.wrapping_sub(1) }
}

/// The indexes, in ring order, of the live members whose positions lie in `span`.
fn ring_indexes_in(roster: &Roster, span: Span) -> Range<usize> {
    let (first, count) = tree::live_members(roster, span);
    first..first + count
}

impl Relay {
    /// Whether a local entry that is too large for a datagram should be sent in a batch. If not, the caller
    /// gossips it as a rumor (`R6`).
    pub fn should_batch_large_entry(&mut self, now: Mono, record: &Record, roster: &Roster) -> bool {
        let bytes = record_message_bytes(record);
        if bytes > BATCH_BYTES_MAX {
            return false;
        }
        let is_wanted = self.batches.writes_fast(now, self.own_entries.queued_bytes())
            && self.batches.can_batch(now, roster);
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
        (batches.made_at, batches.next_at) = (Some(now), now + PARTIAL_BATCH_INTERVAL);
        batches.queue_batch(entries.into(), count, now, span_of_all_others(roster));
        batches.unsent.insert(batches.last_number, (since, batches.total_bytes));
        self.trim_batches(now);
    }

    /// Whether the batch queue is so full that local writes will soon be dropped unsent. A fast writer
    /// reaches this point long before any batch has waited a second.
    pub fn is_batch_queue_nearly_full(&self) -> bool {
        let oldest = self.batches.unsent.values().next();
        oldest.is_some_and(|(_, total_bytes)| self.batches.total_bytes - total_bytes >= BACKLOG_BYTES)
    }

    /// Drops all batches, and the queued local writes with a timestamp at or before `until`, because the
    /// cluster may have deleted those keys since (`S7`). Anti-entropy delivers the newer entries of the
    /// dropped batches.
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

    /// Sends the queued local writes without the delay that a busy cluster would add (`T19`).
    pub fn expedite_writes(&mut self) {
        self.own_entries.is_urgent = self.own_entries.queued_bytes() > 0;
    }

    /// Counts a received batch of `entries` entries from `writer` toward the cluster's load (`T19`).
    pub fn count_batch_arrival(&mut self, now: Mono, writer: MemberId, entries: usize) {
        if self.batches.load.is_new_batch_writer(writer) {
            self.batches.load.count(now, entries, self.pace.arrivals.per_second(now));
        }
    }

    /// Queues a received batch of `count` entries for forwarding to the members in the ring range `span`.
    pub fn forward_batch(&mut self, now: Mono, entries: Arc<[u8]>, count: usize, span: Span) {
        if count > 0 {
            self.batches.queue_batch(entries, count, now, span);
            self.trim_batches(now);
        }
    }

    /// Handles a peer's confirmation that it has merged the oldest unacknowledged batch on this stream. If
    /// `is_refused`, the peer will not forward the batch, so another forwarder is chosen (`T12`).
    pub fn handle_batch_ack(&mut self, now: Mono, from: MemberId, stream: StreamId, is_refused: bool) {
        let Batches { links, to_route, by_datagram, .. } = &mut self.batches;
        let Some(link) = links.get_mut(&from) else { return };
        let was_blocked = link.health == LinkHealth::Blocked;
        let Some(mut copy) = link.acknowledge(now, stream, is_refused) else { return };
        if is_refused && let Some(delivery) = copy.take_forwarding() {
            self.metrics.spans_refused += 1;
            to_route.push_back(delivery);
        }
        if was_blocked {
            to_route.append(by_datagram);
        }
    }

    /// Creates, routes and sends the batches that are due. Routing waits until `own_records_from`, because
    /// before then this member knows too few peers.
    pub fn send_batches(
        &mut self,
        now: Mono,
        roster: &Roster,
        own_records_from: Mono,
        streams: &mut dyn BulkStreams,
    ) {
        let interval = self.batches.batch_interval(now, &self.own_entries, roster);
        self.own_entries.is_for_batches = interval.is_some();
        if let Some(interval) = interval {
            self.batches.next_at = self.batches.made_at.map_or(Mono(0), |at| at + interval);
            if self.batches.next_at <= now {
                self.make_batch(now, roster);
            }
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

    /// Sends the next batch to each peer. If a peer is gone, unreachable or slow, other members take over the
    /// forwarding of its batches (`T18`).
    fn serve_links(&mut self, now: Mono, roster: &Roster, streams: &mut dyn BulkStreams) {
        let Batches { links, to_route, by_datagram, unsent, .. } = &mut self.batches;
        links.retain(|&id, link| {
            let is_live = roster.is_live(id);
            if !is_live || !link.connect(now, id, streams) {
                for mut copy in link.block() {
                    to_route.extend(copy.take_forwarding());
                    let own =
                        BatchDelivery { batch: copy.batch, span: span_of_member(id), may_bypass: false };
                    by_datagram.extend(is_live.then_some(own));
                }
                if is_live && !by_datagram.is_empty() {
                    link.probe(now);
                    link.connect(now, id, streams);
                }
                return is_live;
            }
            to_route.extend(link.reassign_if_late(now));
            if let Some(batch) = link.send(now, streams) {
                unsent.remove(&batch.number);
                self.metrics.records_sent += batch.count as u64;
            }
            !link.is_unused()
        });
    }

    /// Splits the batches that no stream can carry into single records, which are relayed by datagram. Pauses
    /// while too many records are queued.
    fn split_batches(&mut self, now: Mono, roster: &Roster) {
        while self.peers.copies + self.forward_queue.len() < QUEUED_DATAGRAM_RECORDS_MAX
            && let Some(BatchDelivery { batch, span, .. }) = self.batches.by_datagram.pop_front()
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
        let has_capacity = self.peers.copies + self.forward_queue.len() < QUEUED_DATAGRAM_RECORDS_MAX;
        let due = [
            has_next.then_some(batches.next_at),
            (!batches.to_route.is_empty()).then_some(own_records_from),
            (has_capacity && !batches.by_datagram.is_empty()).then_some(Mono(0)),
            batches.kept.front().map(|batch| batch.since + QUEUE_TTL),
        ];
        due.into_iter()
            .flatten()
            .chain(batches.links.values().map(BatchLink::deadline))
            .min()
            .unwrap_or(Mono::FAR)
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
            let (mut forwarders, mut copies) = (vec![(writer, span_of_all_others(&roster_of(writer)))], 0);
            while let Some((id, span)) = forwarders.pop() {
                let (mut batches, batch) = (Batches::default(), Batch { count: 1, ..Batch::default() });
                batches.route(
                    Mono(0),
                    &roster_of(id),
                    &BatchDelivery { batch: batch.into(), span, may_bypass: true },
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
