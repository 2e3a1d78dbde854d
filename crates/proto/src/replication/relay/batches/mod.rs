//! Batches (`T15`-`T19`): a member with a high write rate sends its entries in batches, over streams that
//! form a binary tree.

mod create;

use std::collections::{BTreeMap, VecDeque};
use std::iter::from_fn;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::links::{Batch, BatchCopy, BatchDelivery, BatchLink, FirstFarAck, LinkHealth};
use super::pace::{ClusterLoad, SmoothedRate};
use super::records::RelayRecord;
use super::{Relay, tree};
use crate::shared::bulk::BulkStreams;
use crate::shared::member::{MemberId, TAKES_BATCHES};
use crate::shared::member_table::{MemberTable, ring_position};
use crate::shared::output::StreamId;
use crate::shared::record::Record;
use crate::shared::wire::{Span, decode_batch};
use crate::time::Mono;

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
/// A member refuses to collect batches while one that it created has waited this long to be sent.
const COLLECTOR_BACKLOG_MAX: Duration = Duration::from_millis(500);

/// What a member does with a received batch, besides merging its entries.
pub enum BatchTask {
    Store,
    /// Forward `count` encoded entries to the members in the ring range `span`. A range of all other members
    /// asks this member to collect the batch (`T19`).
    Forward {
        entries: Arc<[u8]>,
        count: usize,
        span: Span,
    },
    /// Tell the sender that this member does not forward batches yet (`T12`), or has no room for the entries.
    Refuse,
}

/// A batch that this member has created, and that no peer has been sent yet.
struct UnsentBatch {
    /// The time of its oldest local write, or of its creation if it has none.
    since: Mono,
    /// How many of its entries are local writes.
    own_entries: usize,
    /// The value of [`Batches::total_bytes`] when it was created.
    total_bytes: u64,
}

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
    /// Caches the capability bits that all live members have, as (the member table's change counter, bits).
    common_capabilities: Option<(u64, u64)>,
    last_number: u64,
    /// All queued batches, oldest first. Once nothing else references a batch, it has been delivered.
    kept: VecDeque<Arc<Batch>>,
    pub kept_bytes: usize,
    /// The total size of all batches ever queued.
    total_bytes: u64,
    /// By batch number.
    unsent: BTreeMap<u64, UnsentBatch>,
    to_route: VecDeque<BatchDelivery>,
    /// The batches for peers that cannot be reached by stream, which will be split into datagrams.
    by_datagram: VecDeque<BatchDelivery>,
    pub links: BTreeMap<MemberId, BatchLink>,
}

impl Batches {
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Since when the oldest local or collected entry has waited to be sent to any peer.
    pub fn oldest_unsent(&self) -> Option<Mono> {
        self.unsent.values().next().map(|batch| batch.since)
    }

    fn keep(&mut self, entries: Arc<[u8]>, count: usize, since: Mono) -> Arc<Batch> {
        self.last_number += 1;
        self.kept_bytes += entries.len() + BATCH_OVERHEAD;
        self.total_bytes += (entries.len() + BATCH_OVERHEAD) as u64;
        let batch = Arc::new(Batch { number: self.last_number, entries, count, since });
        self.kept.push_back(batch.clone());
        batch
    }

    fn health(&self, member_table: &MemberTable, id: MemberId) -> LinkHealth {
        let takes_batches =
            member_table.profile(id).is_some_and(|profile| profile.revision & TAKES_BATCHES != 0);
        match self.links.get(&id).map(|link| link.health) {
            _ if !takes_batches => LinkHealth::Blocked,
            None if self.links.len() >= LINKS_MAX => LinkHealth::Blocked,
            None | Some(LinkHealth::Good) if member_table.is_alive(id) => LinkHealth::Good,
            Some(LinkHealth::Blocked) => LinkHealth::Blocked,
            _ => LinkHealth::Lagging,
        }
    }

    fn all_members_have(&mut self, capability: u64, member_table: &MemberTable) -> bool {
        self.common_capabilities.take_if(|(changes, _)| *changes != member_table.changes());
        let (_, bits) = self.common_capabilities.get_or_insert_with(|| {
            (
                member_table.changes(),
                member_table.live_profiles().fold(u64::MAX, |bits, profile| bits & profile.revision),
            )
        });
        *bits & capability != 0
    }

    /// Whether batching is possible: all members support it, and at least one of the next few members on the
    /// ring of member IDs is reachable by stream.
    fn can_batch(&mut self, now: Mono, member_table: &MemberTable) -> bool {
        let mut others = next_on_ring(member_table).peekable();
        let mut is_reached = others.peek().is_none();
        for id in others {
            self.probe(now, id);
            is_reached |= self.health(member_table, id) != LinkHealth::Blocked;
        }
        is_reached && self.all_members_have(TAKES_BATCHES, member_table)
    }

    /// Whether this member would forward the batches of other writers promptly. A leaving member may stop
    /// before it has.
    fn can_collect(&mut self, now: Mono, member_table: &MemberTable) -> bool {
        member_table.is_live(member_table.my_id())
            && self.oldest_unsent().is_none_or(|since| now < since + COLLECTOR_BACKLOG_MAX)
            && self.can_batch(now, member_table)
    }

    /// Copies each batch that a collector is slow to acknowledge to one more peer. Its entries then survive
    /// if this member crashes before it bypasses the collector (`T19`).
    fn back_up_late_batches(&mut self, now: Mono, member_table: &MemberTable) {
        let mut late = Vec::new();
        for (&id, link) in &mut self.links {
            late.extend(from_fn(|| link.take_due_backup(now)).map(|batch| (id, batch)));
        }
        for (collector, batch) in late {
            let first_with = |health| {
                next_on_ring(member_table)
                    .find(|id| *id != collector && self.health(member_table, *id) == health)
            };
            if let Some(id) = first_with(LinkHealth::Good).or_else(|| first_with(LinkHealth::Lagging)) {
                let backup = BatchCopy { is_backup: true, ..BatchCopy::new(batch, None, false) };
                self.links.entry(id).or_default().push(backup);
            }
        }
    }

    fn probe(&mut self, now: Mono, id: MemberId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.probe(now);
        }
    }

    /// Splits the range of members that need a batch into halves. The first member of each half is sent the
    /// batch, and forwards it to the rest of its half (`T16`).
    fn route(&mut self, now: Mono, member_table: &MemberTable, delivery: &BatchDelivery) {
        let members = ring_indexes_in(member_table, delivery.span);
        let middle = members.start + members.len() / 2;
        let Some(second) = member_table.live_at(middle).filter(|_| !members.is_empty()).map(ring_position)
        else {
            return;
        };
        let Span { first, last } = delivery.span;
        let halves = [
            (members.start..middle, Span { first, last: second.wrapping_sub(1) }),
            (middle..members.end, Span { first: second, last }),
        ];
        let first_far_ack = FirstFarAck::default();
        // If two members share the range's first ring position, the first half is empty. Skip that half,
        // because its end would precede its start, which denotes the whole ring.
        for (members, span) in halves.into_iter().skip(usize::from(second == first)) {
            let candidates =
                members.take(FORWARDER_CANDIDATES).filter_map(|index| member_table.live_at(index));
            let candidates: Vec<MemberId> = candidates.filter(|id| *id != member_table.my_id()).collect();
            let half = BatchDelivery { span, ..delivery.clone() };
            self.route_half(now, member_table, &candidates, half, &first_far_ack);
        }
    }

    fn route_half(
        &mut self,
        now: Mono,
        member_table: &MemberTable,
        candidates: &[MemberId],
        half: BatchDelivery,
        first_far_ack: &FirstFarAck,
    ) {
        candidates.iter().for_each(|id| self.probe(now, *id));
        let first_with = |health| candidates.iter().position(|id| self.health(member_table, *id) == health);
        let Some(head) = first_with(LinkHealth::Good).or_else(|| first_with(LinkHealth::Lagging)) else {
            if !candidates.is_empty() {
                self.by_datagram.push_back(half);
            }
            return;
        };
        for (index, &id) in candidates.iter().enumerate().take(head + 1) {
            let (place, last) = (ring_position(id), half.span.last);
            if self.health(member_table, id) == LinkHealth::Blocked {
                let span = if index == head { Span { first: place, last } } else { span_of_member(id) };
                self.by_datagram.push_back(BatchDelivery { span, ..half.clone() });
                continue;
            }
            // A member can lie beyond `last` if it shares its ring position with the start of the next half.
            // Do not ask it to forward, because its range would wrap around the ring.
            let has_rest = place.wrapping_sub(half.span.first) < last.wrapping_sub(half.span.first);
            let span = (index == head && has_rest).then(|| Span { first: place.wrapping_add(1), last });
            let copy = BatchCopy {
                batch: half.batch.clone(),
                span,
                may_bypass: half.may_bypass,
                is_backup: false,
                first_far_ack: first_far_ack.clone(),
            };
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
            let own_entries = self.unsent.remove(&batch.number).map_or(0, |batch| batch.own_entries);
            if is_needed {
                dropped += batch.count;
                unsent += own_entries;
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

/// The range of ring positions that contains every member except `id`.
fn span_of_all_except(id: MemberId) -> Span {
    let place = ring_position(id);
    Span { first: place.wrapping_add(1), last: place.wrapping_sub(1) }
}

/// The next few live members after this one on the ring.
fn next_on_ring(member_table: &MemberTable) -> impl Iterator<Item = MemberId> + '_ {
    let others = ring_indexes_in(member_table, span_of_all_except(member_table.my_id()));
    others.take(FORWARDER_CANDIDATES).filter_map(|index| member_table.live_at(index))
}

/// The indexes, in ring order, of the live members whose positions lie in `span`.
fn ring_indexes_in(member_table: &MemberTable, span: Span) -> Range<usize> {
    let (first, count) = tree::live_members(member_table, span);
    first..first + count
}

impl Relay {
    /// Whether the batch queue is so full that local writes will soon be dropped unsent. A fast writer
    /// reaches this point long before any batch has waited a second.
    pub fn is_batch_queue_nearly_full(&self) -> bool {
        let oldest = self.batches.unsent.values().next();
        oldest.is_some_and(|batch| self.batches.total_bytes - batch.total_bytes >= BACKLOG_BYTES)
    }

    fn trim_batches(&mut self, now: Mono) {
        let (dropped, unsent) = self.batches.trim(now);
        self.metrics.batched_dropped += dropped as u64;
        self.metrics.unflushed_dropped += unsent as u64;
    }

    /// Handles a batch that arrived on `stream`, and queues its acknowledgement for
    /// [`Relay::take_due_batch_acks`].
    pub fn handle_batch(&mut self, now: Mono, member_table: &MemberTable, stream: StreamId, task: BatchTask) {
        let is_refused = match task {
            BatchTask::Store | BatchTask::Forward { count: 0, .. } => false,
            BatchTask::Refuse => true,
            BatchTask::Forward { entries, count, span }
                if span != span_of_all_except(member_table.my_id()) =>
            {
                let batch = self.batches.keep(entries, count, now);
                self.batches.to_route.push_back(BatchDelivery { batch, span, may_bypass: true });
                self.trim_batches(now);
                false
            }
            BatchTask::Forward { .. } if !self.batches.can_collect(now, member_table) => true,
            BatchTask::Forward { entries, count, .. } => {
                if !self.collector.has_room_for(entries.len()) {
                    self.forward_collected(now, member_table);
                }
                return self.collector.add(stream, &entries, count);
            }
        };
        // An acknowledgement applies to the oldest message of its stream, so it must not overtake another.
        if self.collector.has_batch_from(stream) {
            self.forward_collected(now, member_table);
        }
        self.collector.acknowledge(stream, is_refused);
    }

    /// Returns the acknowledgements to send now, in order, as (stream, whether forwarding is refused).
    pub fn take_due_batch_acks(&mut self) -> Vec<(StreamId, bool)> {
        self.collector.take_due_acks()
    }

    /// Handles a peer's confirmation that it has merged the oldest unacknowledged BATCH on this stream. If
    /// `is_refused`, the peer will not forward the batch, so another forwarder is chosen (`T12`). A refused
    /// backup may not have been stored, so this member sends it along the tree (`T19`).
    pub fn handle_batch_ack(
        &mut self,
        now: Mono,
        me: MemberId,
        from: MemberId,
        stream: StreamId,
        is_refused: bool,
    ) {
        let Batches { links, to_route, by_datagram, .. } = &mut self.batches;
        let Some(link) = links.get_mut(&from) else { return };
        let was_blocked = link.health == LinkHealth::Blocked;
        let Some(mut copies) = link.acknowledge(now, stream, is_refused) else { return };
        for delivery in copies.iter_mut().filter(|_| is_refused).filter_map(BatchCopy::take_forwarding) {
            self.metrics.spans_refused += 1;
            to_route.push_back(delivery);
        }
        for BatchCopy { batch, .. } in copies.into_iter().filter(|copy| is_refused && copy.is_backup) {
            to_route.push_back(BatchDelivery { batch, span: span_of_all_except(me), may_bypass: true });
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
        member_table: &MemberTable,
        own_records_from: Mono,
        streams: &mut dyn BulkStreams,
    ) {
        self.make_partial_batch(now, member_table);
        if self.batches.is_empty() && self.batches.links.is_empty() {
            return;
        }
        self.batches.back_up_late_batches(now, member_table);
        loop {
            while own_records_from <= now
                && let Some(delivery) = self.batches.to_route.pop_front()
            {
                self.batches.route(now, member_table, &delivery);
            }
            self.serve_links(now, member_table, streams);
            if own_records_from > now || self.batches.to_route.is_empty() {
                break;
            }
        }
        self.split_batches(now, member_table);
        self.trim_batches(now);
    }

    /// Sends the next batch to each peer. If a peer is gone, unreachable or slow, other members take over the
    /// forwarding of its batches (`T18`).
    fn serve_links(&mut self, now: Mono, member_table: &MemberTable, streams: &mut dyn BulkStreams) {
        let Batches { links, to_route, by_datagram, unsent, .. } = &mut self.batches;
        links.retain(|&id, link| {
            let is_live = member_table.is_live(id);
            let was_good = is_live && link.health == LinkHealth::Good;
            if !is_live || !link.connect(now, id, streams) {
                self.metrics.peers_bypassed += u64::from(was_good);
                for mut copy in link.block() {
                    to_route.extend(copy.take_forwarding());
                    let own =
                        BatchDelivery { batch: copy.batch, span: span_of_member(id), may_bypass: false };
                    if is_live {
                        by_datagram.push_back(own);
                    }
                }
                if is_live && !by_datagram.is_empty() {
                    link.probe(now);
                    link.connect(now, id, streams);
                }
                return is_live;
            }
            to_route.extend(link.reassign_if_late(now));
            self.metrics.peers_bypassed += u64::from(was_good && link.health != LinkHealth::Good);
            for BatchCopy { batch, .. } in link.send(now, streams).unwrap_or_default() {
                unsent.remove(&batch.number);
                self.metrics.records_sent += batch.count as u64;
            }
            !link.is_unused()
        });
    }

    /// Splits the batches that no stream can carry into single records, which are relayed by datagram. Pauses
    /// while too many records are queued.
    fn split_batches(&mut self, now: Mono, member_table: &MemberTable) {
        while self.peers.copies + self.forward_queue.len() < QUEUED_DATAGRAM_RECORDS_MAX
            && let Some(BatchDelivery { batch, span, .. }) = self.batches.by_datagram.pop_front()
        {
            self.batches.unsent.remove(&batch.number);
            let is_silent = |id| self.peers.is_silent(now, id);
            if span.first == span.last && tree::member_at(member_table, span.first).is_none_or(is_silent) {
                continue;
            }
            for entry in decode_batch(&batch.entries).unwrap_or_default() {
                let entry = Arc::new(entry.to_entry());
                let (id, record) = (member_table.hasher().entry_rumor(&entry), Record::Entry(entry));
                if self.carries(&record) {
                    self.queue_forward(Arc::new(RelayRecord::new(record, id, false, now)), Some(span));
                }
            }
        }
    }

    /// When [`Relay::send_batches`] is next due, unless a stream event comes first.
    pub(super) fn batches_deadline(&self, own_records_from: Mono) -> Mono {
        let batches = &self.batches;
        let has_next = self.own_entries.is_for_batches && self.own_entries.queued_bytes() > 0
            || !self.collector.is_empty();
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
    use crate::replication::relay::tests::{entry, member_table};
    use crate::shared::config::Config;
    use crate::shared::wire::BATCH_BYTES_MAX;

    #[test]
    fn a_batch_does_not_circle_between_members_that_share_places() {
        let places = [100, 200, 300, 300, 400, 500, 500];
        let members: Vec<MemberId> = (1..).zip(places).map(|(n, place)| MemberId(n << 32 | place)).collect();
        let member_table_of = |id| {
            let mut members = members.clone();
            members.sort_by_key(|other| *other != id);
            member_table(&members)
        };
        for &writer in &members {
            let (mut forwarders, mut copies) = (vec![(writer, span_of_all_except(writer))], 0);
            while let Some((id, span)) = forwarders.pop() {
                let (mut batches, batch) = (Batches::default(), Batch { count: 1, ..Batch::default() });
                batches.route(
                    Mono(0),
                    &member_table_of(id),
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

    /// A relay with the member table of a collector, and a batch of `bytes` bytes that it should collect.
    fn collector(bytes: usize) -> (Relay, MemberTable, impl Fn() -> BatchTask) {
        let member_table = member_table(&[MemberId(100), MemberId(200), MemberId(300)]);
        let span = span_of_all_except(member_table.my_id());
        let task = move || BatchTask::Forward { entries: vec![0; bytes].into(), count: 1, span };
        (Relay::new(&Config::lan()), member_table, task)
    }

    #[test]
    fn a_collector_acknowledges_the_batches_of_a_stream_in_order() {
        let ((mut relay, member_table, task), stream) = (collector(100), StreamId(1));
        relay.handle_batch(Mono(0), &member_table, stream, task());
        assert_eq!(relay.take_due_batch_acks(), []);
        relay.handle_batch(Mono(0), &member_table, stream, BatchTask::Refuse);
        assert_eq!(relay.take_due_batch_acks(), [(stream, false), (stream, true)]);
        assert_eq!(relay.batches.to_route.len(), 1);
    }

    #[test]
    fn a_collector_refuses_batches_that_it_cannot_send() {
        let ((mut relay, member_table, task), stream) = (collector(100), StreamId(1));
        relay.handle_batch(Mono(0), &member_table, stream, task());
        relay.make_partial_batch(Mono(0), &member_table);
        relay.handle_batch(Mono(0) + COLLECTOR_BACKLOG_MAX, &member_table, stream, task());
        assert_eq!(relay.take_due_batch_acks(), [(stream, false), (stream, true)]);
    }

    #[test]
    fn full_collected_batches_do_not_postpone_the_writes_of_the_collector() {
        let (mut relay, member_table, task) = collector(BATCH_BYTES_MAX);
        relay.batches.written.count(Mono(0), 1_000_000);
        for ms in 0..=10 {
            let (now, record) =
                (Mono(0) + Duration::from_millis(ms), entry("own", ms + 1, member_table.my_id()));
            let Record::Entry(own) = record.clone() else { unreachable!() };
            relay.put_entry(now, record, member_table.hasher().entry_rumor(&own));
            relay.handle_batch(now, &member_table, StreamId(1), task());
            relay.make_partial_batch(now, &member_table);
        }
        assert_eq!(relay.own_entries.queued_bytes(), 0);
    }
}
