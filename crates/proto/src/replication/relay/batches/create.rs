//! Decides when local writes use batches, and creates the batches (`T15`, `T19`).

use std::time::Duration;

use super::{Batches, UnsentBatch, span_of_all_except};
use crate::replication::relay::links::{BatchDelivery, BatchLink, LinkHealth};
use crate::replication::relay::pace::SEND_INTERVAL_MAX;
use crate::replication::relay::records::WriteQueue;
use crate::replication::relay::{Relay, collector};
use crate::shared::member::{COLLECTS_BATCHES, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::record::Record;
use crate::shared::wire::{BATCH_BYTES_MAX, append_to_batch, record_message_bytes};
use crate::time::Mono;

/// The rate of local writes at which a member switches from datagrams to batches over streams. A single burst
/// that fills one batch also reaches this rate.
const BATCHING_BYTES_PER_SECOND_MIN: f64 = 240_000.0;
/// A partly filled batch is sent no sooner than this after the previous batch.
const PARTIAL_BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// In a busy cluster, a member switches to batches at this lower write rate (`T19`).
const BUSY_BATCHING_BYTES_PER_SECOND_MIN: f64 = 5_000.0;
/// The interval between batches to and from a collector. It is no longer than a datagram can wait (`T5`),
/// because a crash loses the waiting writes.
const BUSY_BATCH_INTERVAL: Duration = SEND_INTERVAL_MAX;

/// How a batch that this member creates reaches the other members.
#[derive(Clone, Copy, Debug)]
enum BatchPath {
    /// Along the binary tree that is rooted at this member (`T16`).
    Tree,
    /// Through this peer, which combines it with the batches of other writers (`T19`).
    Collector(MemberId),
}

impl Batches {
    /// Whether this member writes enough for batches in any cluster, if the `queued` bytes count too.
    fn writes_fast(&self, now: Mono, queued: usize) -> bool {
        self.written.per_second_with(now, queued) >= BATCHING_BYTES_PER_SECOND_MIN
    }

    /// The path for a batch of the writes in `queue`, or `None` if they should be sent in datagrams.
    fn choose_path(
        &mut self,
        now: Mono,
        queue: &WriteQueue,
        member_table: &MemberTable,
    ) -> Option<BatchPath> {
        let queued = queue.queued_bytes();
        if queue.has_large {
            return Some(BatchPath::Tree);
        }
        if queued == 0 {
            return None;
        }
        if self.writes_fast(now, queued) {
            return self.can_batch(now, member_table).then_some(BatchPath::Tree);
        }
        let wants_collector = !queue.is_urgent
            && self.load.is_busy(now)
            && self.written.per_second_with(now, queued) >= BUSY_BATCHING_BYTES_PER_SECOND_MIN;
        if !wants_collector
            || !self.all_members_have(COLLECTS_BATCHES, member_table)
            || !self.can_batch(now, member_table)
        {
            return None;
        }
        let prompt = collector::candidates(member_table).find_map(|id| {
            if id == member_table.my_id() {
                return Some(BatchPath::Tree);
            }
            self.probe(now, id);
            (self.health(member_table, id) == LinkHealth::Good).then_some(BatchPath::Collector(id))
        });
        prompt.or_else(|| self.choose_slow_collector(now, member_table).map(BatchPath::Collector))
    }

    /// The least delayed of the collectors, if all are slow. They are then probably short of CPU, and
    /// datagrams would cost them more.
    fn choose_slow_collector(&mut self, now: Mono, member_table: &MemberTable) -> Option<MemberId> {
        let (_, collector) = collector::candidates(member_table)
            .filter(|id| member_table.is_alive(*id) && self.health(member_table, *id) == LinkHealth::Lagging)
            .filter_map(|id| Some((self.links.get(&id)?.ack_delay(now)?, id)))
            .min_by_key(|(delay, _)| *delay)?;
        // Slow collectors deliver fewer records, which must not look like a quiet cluster.
        self.load.mark_busy(now);
        Some(collector)
    }

    /// Makes the next partly filled batch due immediately.
    pub fn expedite(&mut self) {
        self.next_at = Mono(0);
    }

    fn restart_interval(&mut self, now: Mono) {
        (self.made_at, self.next_at) = (Some(now), now + PARTIAL_BATCH_INTERVAL);
    }

    /// Tracks the newest batch until a peer has been sent it.
    fn mark_unsent(&mut self, since: Mono, own_entries: usize) {
        self.unsent
            .insert(self.last_number, UnsentBatch { since, own_entries, total_bytes: self.total_bytes });
    }

    /// Queues a batch that this member has created, for delivery to all other members.
    fn queue_new(
        &mut self,
        now: Mono,
        member_table: &MemberTable,
        entries: Vec<u8>,
        count: usize,
        path: BatchPath,
    ) {
        let batch = self.keep(entries.into(), count, now);
        match path {
            BatchPath::Tree => {
                let span = span_of_all_except(member_table.my_id());
                self.to_route.push_back(BatchDelivery { batch, span, may_bypass: true });
            }
            BatchPath::Collector(id) => {
                self.links.entry(id).or_default().push_for_collector(batch, span_of_all_except(id));
            }
        }
    }
}

impl Relay {
    /// Whether a local entry that is too large for a datagram should be sent in a batch. If not, the caller
    /// gossips it as a rumor (`R6`).
    pub fn should_batch_large_entry(
        &mut self,
        now: Mono,
        record: &Record,
        member_table: &MemberTable,
    ) -> bool {
        let bytes = record_message_bytes(record);
        if bytes > BATCH_BYTES_MAX {
            return false;
        }
        let is_wanted = self.batches.writes_fast(now, self.own_entries.queued_bytes())
            && self.batches.can_batch(now, member_table);
        if !is_wanted {
            self.batches.written.count(now, bytes);
        }
        is_wanted
    }

    /// Packs the queued local writes into as many full batches as possible. Call this after
    /// [`Relay::put_entry`].
    pub fn make_full_batches(&mut self, now: Mono, member_table: &MemberTable) {
        while self.own_entries.queued_bytes() >= BATCH_BYTES_MAX && self.batches.can_batch(now, member_table)
        {
            self.make_batch(now, member_table, BatchPath::Tree);
        }
    }

    /// Creates a batch of the collected entries and the queued local writes.
    fn make_batch(&mut self, now: Mono, member_table: &MemberTable, path: BatchPath) {
        if !self.collector.has_room_for(self.own_entries.queued_bytes()) {
            self.forward_collected(now, member_table);
        }
        let (mut entries, collected) = self.collector.take_entries();
        let collected_bytes = entries.len();
        entries.reserve(self.own_entries.queued_bytes().min(BATCH_BYTES_MAX - collected_bytes));
        let (mut count, mut since) = (0, now);
        while let Some(relayed) = self.own_entries.take_fitting(BATCH_BYTES_MAX - entries.len()) {
            if let Record::Entry(entry) = &relayed.record {
                append_to_batch(entry, &mut entries);
            }
            (count, since) = (count + 1, since.min(relayed.since));
        }
        self.pace.count_sent(now, count, 0);
        let batches = &mut self.batches;
        batches.written.count(now, entries.len() - collected_bytes);
        batches.queue_new(now, member_table, entries, collected + count, path);
        batches.mark_unsent(since, count);
        batches.restart_interval(now);
        self.trim_batches(now);
    }

    /// Creates a batch of only the collected entries, if there are any. The interval between batches does not
    /// restart, or frequent calls would postpone the local writes forever.
    pub(super) fn forward_collected(&mut self, now: Mono, member_table: &MemberTable) {
        if self.collector.is_empty() {
            return;
        }
        let (entries, count) = self.collector.take_entries();
        self.batches.queue_new(now, member_table, entries, count, BatchPath::Tree);
        self.batches.mark_unsent(now, 0);
        self.trim_batches(now);
    }

    /// Creates a partly filled batch, if entries are waiting and the previous batch is old enough.
    pub(super) fn make_partial_batch(&mut self, now: Mono, member_table: &MemberTable) {
        let own_path = self.batches.choose_path(now, &self.own_entries, member_table);
        self.own_entries.is_for_batches = own_path.is_some();
        // Collected entries never go to another collector, or they could circle between two of them.
        let path = if self.collector.is_empty() { own_path } else { Some(BatchPath::Tree) };
        let Some(path) = path else { return };
        let is_fast =
            self.own_entries.has_large || self.batches.writes_fast(now, self.own_entries.queued_bytes());
        let interval = if is_fast { PARTIAL_BATCH_INTERVAL } else { BUSY_BATCH_INTERVAL };
        let made_at = self.batches.made_at.filter(|_| !self.own_entries.is_awaited);
        self.batches.next_at = made_at.map_or(Mono(0), |at| at + interval);
        if now < self.batches.next_at {
            return;
        }
        if own_path.is_some() {
            self.make_batch(now, member_table, path);
        } else {
            self.forward_collected(now, member_table);
            self.batches.restart_interval(now);
        }
    }

    /// Whether a collector has yet to acknowledge some local writes.
    pub fn awaits_collector(&self) -> bool {
        self.batches.links.values().any(BatchLink::has_batches_to_collect)
    }

    /// Sends the queued local writes directly, instead of through a collector (`T19`).
    pub fn expedite_writes(&mut self) {
        self.own_entries.is_urgent = self.own_entries.queued_bytes() > 0;
    }

    /// Counts consecutive entries of one `writer` in a received batch toward the cluster's load (`T19`).
    pub fn count_batch_arrival(
        &mut self,
        now: Mono,
        member_table: &MemberTable,
        writer: MemberId,
        entries: usize,
    ) {
        if writer != member_table.my_id() && self.batches.load.is_new_batch_writer(writer) {
            self.batches.load.count(
                now,
                entries,
                self.pace.arrivals.per_second(now),
                member_table.live_count(),
            );
        }
    }
}
