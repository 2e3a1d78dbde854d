//! The relay tree (`T1`-`T14`), which replicates a new record from its writer to every member.
//!
//! Each member computes the tree locally from the sorted IDs of the live members, the *ring*. A record is
//! sent together with a *span*: the range of the ring to which the receiver must forward it. The receiver
//! divides its span into *blocks* of adjacent members, and sends the record to one member of each block.
//!
//! Every hop is acknowledged, and retransmitted if necessary. As a safety net, each member also sends the IDs
//! of new records to the next member on the ring, its *successor*. Anti-entropy repairs whatever is still
//! missing.
//!
//! [`Relay::poll_datagram`] returns the datagrams to send. The rules are in `docs/protocol/spreading.md`.

mod awaited;
mod batches;
mod collector;
mod in_flight;
mod links;
mod outgoing;
mod pace;
mod peers;
mod records;
mod retransmit;
mod tree;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_limits;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::budget::{Budget, DATAGRAM_OVERHEAD};
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::member_table::{MemberTable, ring_position};
use crate::shared::metrics::RumorMetrics;
use crate::shared::record::{Record, RumorId, Tree};
use crate::shared::wire::{HEADER_BYTES, HEADER_RELAYS, Message, RelayGroup, Span, record_message_bytes};
use crate::time::Mono;

use awaited::Awaited;
pub use batches::BatchTask;
use batches::Batches;
pub use collector::COLLECTOR_BYTES_PER_SECOND_MIN;
use collector::Collector;
use in_flight::InFlight;
use pace::Pacer;
use peers::{PendingId, RelayPeers};
use records::{ReceiverTask, RecordCopy, RelayRecord, WriteQueue};

const RELAY_BYTES: usize = 5;
const GROUP_BYTES: usize = 1;
const SPAN_BYTES: usize = 8;
/// The size of a RELAY message that gives forwarding instructions for one group of records.
const RELAY_BYTES_MAX: usize = RELAY_BYTES + GROUP_BYTES + SPAN_BYTES;
/// The longest that a new record's ID waits to share a datagram to the next member on the ring. After this
/// time, the ID is sent in a datagram of its own.
const ID_DELAY_MAX: Duration = Duration::from_secs(1);
/// A record that has been queued for longer than this is checked before sending, in case a newer version has
/// replaced it.
const REPLACED_CHECK_AGE_MIN: Duration = Duration::from_millis(10);
/// The hop count that is sent with records on the relay tree. It is so high that a member that does not use
/// the tree gossips only the record's ID, instead of the whole record (`T13`).
pub const HOP_RELAYED: u8 = 199;

/// How long a member remembers to which range of members it forwarded a record, so that it does not forward a
/// duplicate (`T8`). Senders stop retransmitting within this time.
const DUPLICATE_DETECTION_TTL: Duration = Duration::from_secs(4);
/// Maximum forwarded records remembered for duplicate detection. Beyond this, the oldest is forgotten, and
/// would be forwarded again if it were retransmitted.
const REMEMBERED_SPANS_MAX: usize = 16_384;
/// Maximum record IDs queued for announcing to the next member on the ring. Beyond this, the oldest ID is
/// dropped, and anti-entropy covers its record.
const PENDING_IDS_MAX: usize = 16_384;
/// Maximum records queued for forwarding. The queue is drained after each received datagram.
const FORWARD_QUEUE_MAX: usize = 16_384;
/// Minimum interval between announcements of joining members. Records that are sent together share datagrams
/// on every hop.
const JOIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(20);
/// A writer that is short of bandwidth sends each record to just one random peer, which distributes it to the
/// cluster. After this many bytes, about one datagram, the writer picks another peer (`T4`).
const BYTES_PER_SPREADER: usize = 1_300;

/// The messages of one datagram. They fit in [`Config::base_max_payload`], so any network path can carry
/// them, and are already charged to the bandwidth budget.
#[derive(Clone, PartialEq, Debug)]
pub struct Datagram {
    pub to: MemberId,
    /// The messages in wire order: the forwarding instructions (RELAY) precede the records that they apply
    /// to.
    pub messages: Vec<Message>,
}

/// The engine state that the relay tree reads.
pub struct RelayContext<'a> {
    /// This member's id.
    pub me: MemberId,
    pub member_table: &'a MemberTable,
    /// Returns whether a newer version has replaced a record. The arguments are the record's kind, its ID,
    /// and when it arrived or was written. Replaced records are not sent.
    pub is_replaced: &'a dyn Fn(Tree, RumorId, Mono) -> bool,
    /// The longest recent round-trip time to any member.
    pub round_trip: Duration,
    /// When this member may start sending its own records. While it is still downloading the member list, it
    /// knows too few peers to reach the whole cluster (`T12`).
    pub own_records_from: Mono,
}

/// A peer that distributes this member's records to the whole cluster. It is used when this member writes too
/// much to send each record to several forwarders itself (`T4`).
#[derive(Clone, Copy, Debug)]
struct Spreader {
    to: MemberId,
    bytes_left: usize,
}

/// The relay tree's state machine, which sends local records and forwards those of other members.
#[derive(Default)]
pub struct Relay {
    on: bool,
    width: usize,
    max_payload: usize,
    /// Bytes of headers and encryption that each datagram adds to its payload.
    overhead: usize,
    members_max: usize,
    peers: RelayPeers,
    in_flight: InFlight,
    pace: Pacer,
    own_entries: WriteQueue,
    awaited: Awaited,
    batches: Batches,
    collector: Collector,
    /// The records to forward, each with the range of members that must receive it. `None` marks this
    /// member's own member record, which goes to all members.
    forward_queue: VecDeque<(Arc<RelayRecord>, Option<Span>)>,
    /// Records of the joining members that this member admitted. They are sent at `announce_joins_at`.
    joining_members: VecDeque<Arc<RelayRecord>>,
    announce_joins_at: Mono,
    /// Records that a peer was asked to forward but will not, each with that peer. This member must forward
    /// them in the peer's place.
    takeovers: Vec<(MemberId, RecordCopy)>,
    /// For each recently forwarded record, the range of members that it was forwarded to. Used to detect
    /// duplicates (`T8`).
    spans: BTreeMap<RumorId, Span>,
    spans_by_age: VecDeque<(Mono, RumorId)>,
    /// The IDs of new records to announce to the next member on the ring, oldest first. That member requests
    /// any that it has missed (`T11`).
    pending_ids: VecDeque<PendingId>,
    spreader: Option<Spreader>,
    /// The forwarding instructions for the remaining records of the datagram that is being handled.
    arriving: VecDeque<RelayGroup>,
    /// Whether this member declines to forward the current datagram's records, because it is still joining
    /// (`T12`).
    refusing: bool,
    /// Peers that do not use the relay tree (`T13`).
    non_relaying_members: BTreeSet<MemberId>,
    /// Counters for the relay tree's traffic.
    pub metrics: RumorMetrics,
}

impl Relay {
    /// Creates a state machine with no records.
    pub fn new(config: &Config) -> Relay {
        let gossip = &config.gossip;
        let overhead = HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD;
        // Limit the local writes in the peers' send queues to what the bandwidth can send in 1/32 s. The rest
        // wait in `own_entries`.
        let ahead = (config.datagram_rate() / 32) as usize;
        Relay {
            on: gossip.has_tree(),
            width: gossip.relay_width,
            max_payload: config.base_max_payload(),
            overhead,
            members_max: config.limits.members_max,
            pace: Pacer::new(config.datagram_rate()),
            own_entries: WriteQueue::new(config.limits.unflushed_max, ahead),
            ..Relay::default()
        }
    }

    /// Whether this member uses the relay tree. Its datagrams announce that with the flag [`HEADER_RELAYS`].
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Whether a record can be sent along the relay tree (`T3`). The record must fit in a datagram together
    /// with its forwarding instructions.
    pub fn carries(&self, record: &Record) -> bool {
        self.on && record_message_bytes(record) + RELAY_BYTES_MAX <= self.max_payload
    }

    /// The rate of records sent or received, whichever is higher, smoothed over 250 ms. Each record counts
    /// once, regardless of its fan-out.
    pub fn records_per_second(&self, now: Mono) -> f64 {
        self.pace.records_per_second(now).max(self.pace.arrivals.per_second(now))
    }

    /// Counts a record that arrived along the relay tree toward [`Relay::records_per_second`], and toward the
    /// cluster's load (`T19`).
    pub fn count_arrival(&mut self, now: Mono, member_table: &MemberTable) {
        self.pace.arrivals.count(now, 1);
        self.batches.load.count(now, 1, self.pace.arrivals.per_second(now), member_table.live_count());
    }

    /// Records that this member has dropped entries because it cannot keep up with its socket (`D17`). The
    /// cluster then counts as busy, although few records are handled (`T19`).
    pub fn record_shed_entries(&mut self, now: Mono) {
        self.batches.load.mark_busy(now);
    }

    /// Queues a local write for replication (`T4`). Either [`Relay::carries`] or
    /// [`Relay::should_batch_large_entry`] must be true for the record.
    ///
    /// Returns `false` if `limits.unflushed_max` writes are already queued. Anti-entropy then replicates the
    /// entry instead.
    pub fn put_entry(&mut self, now: Mono, record: Record, id: RumorId) -> bool {
        let relayed = RelayRecord::new(record, id, true, now);
        let is_large = relayed.bytes + RELAY_BYTES_MAX > self.max_payload;
        let put = self.own_entries.put(relayed);
        self.own_entries.has_large |= put && is_large;
        self.metrics.unflushed_dropped += u64::from(!put);
        put
    }

    /// Registers a local write made while no peer is live. If a member joins within a second, it is sent the
    /// write's ID (`T11`). The write also counts toward [`Relay::records_per_second`], so that the runtime
    /// does not wake up for every write.
    pub fn put_unsent(&mut self, now: Mono, id: RumorId) {
        self.queue_id(now, Tree::Entries, id);
        self.pace.arrivals.count(now, 1);
    }

    /// Queues this member's own record for replication.
    pub fn put_own_member(&mut self, now: Mono, record: Record, id: RumorId) {
        self.queue_forward(Arc::new(RelayRecord::new(record, id, true, now)), None);
    }

    /// Queues the record of a joining member that this member admitted. The records of members that are
    /// admitted within 20 ms of each other are sent together (`J1`).
    pub fn put_joining_member(&mut self, now: Mono, record: Record, id: RumorId) {
        if self.joining_members.len() < FORWARD_QUEUE_MAX {
            self.joining_members.push_back(Arc::new(RelayRecord::new(record, id, true, now)));
        } else {
            self.metrics.hot_dropped += 1;
        }
    }

    fn queue_forward(&mut self, relayed: Arc<RelayRecord>, span: Option<Span>) {
        if self.forward_queue.len() < FORWARD_QUEUE_MAX {
            self.forward_queue.push_back((relayed, span));
        } else {
            self.metrics.hot_dropped += 1;
        }
    }

    /// Starts handling a datagram or frame from the peer `from`. Its header `flags` show whether that peer
    /// uses the relay tree.
    pub fn handle_header(&mut self, from: MemberId, flags: u8) {
        self.arriving.clear();
        if flags & HEADER_RELAYS != 0 {
            self.non_relaying_members.remove(&from);
        } else if self.non_relaying_members.len() < self.members_max {
            self.non_relaying_members.insert(from);
        }
    }

    /// Forgets a member whose ID has been retired.
    pub fn forget(&mut self, id: MemberId) {
        self.non_relaying_members.remove(&id);
    }

    /// Handles a RELAY message, which says to which members the following records in the datagram must be
    /// forwarded. `joining` means that this member still knows too few peers to forward them (`T12`).
    pub fn handle_relay(
        &mut self,
        now: Mono,
        from: MemberId,
        number: u16,
        groups: Vec<RelayGroup>,
        joining: bool,
    ) {
        if !self.on {
            return;
        }
        self.refusing = joining && groups.iter().any(|group| group.span.is_some());
        self.arriving = groups.into();
        let ack_delay = self.pace.ack_delay(now);
        if let Some(peer) = self.peers.get_or_add(now, from) {
            peer.record_received();
            peer.acknowledge(number, self.refusing);
            self.peers.schedule(from, now + ack_delay);
        }
    }

    /// Returns the range of members to which the next record in the datagram must be forwarded. `Some(None)`
    /// means that the record needs no forwarding, and `None` that it did not arrive along the relay tree.
    pub fn next_record(&mut self) -> Option<Option<Span>> {
        let group = self.arriving.front_mut()?;
        group.records = group.records.saturating_sub(1);
        let (span, last) = (group.span, group.records == 0);
        if last {
            self.arriving.pop_front();
        }
        Some(span)
    }

    /// Handles a record that arrived along the relay tree, and queues it for forwarding to the members in
    /// `span`. `is_new` means that this member did not have the record yet.
    pub fn handle_record(
        &mut self,
        now: Mono,
        record: Record,
        id: RumorId,
        span: Option<Span>,
        is_new: bool,
    ) {
        if is_new {
            self.queue_id(now, record.tree(), id);
        }
        let Some(span) = span.filter(|_| !self.refusing) else { return };
        if !self.carries(&record) {
            self.metrics.hot_dropped += 1;
            return;
        }
        // Do not forward the same record to the same members twice. Duplicates arrive if an acknowledgement
        // was lost, or if the sender has taken over from an unresponsive forwarder (`T8`).
        if self.spans.insert(id, span) == Some(span) {
            return;
        }
        self.spans_by_age.push_back((now, id));
        while let Some(&(at, old)) = self.spans_by_age.front()
            && (at + DUPLICATE_DETECTION_TTL < now || self.spans_by_age.len() > REMEMBERED_SPANS_MAX)
        {
            self.spans_by_age.pop_front();
            self.spans.remove(&old);
        }
        self.queue_forward(Arc::new(RelayRecord::new(record, id, false, now)), Some(span));
    }

    /// Queues a new record's ID for announcing to the next member on the ring, in case that member missed the
    /// record (`T11`).
    fn queue_id(&mut self, now: Mono, tree: Tree, id: RumorId) {
        if self.pending_ids.len() >= PENDING_IDS_MAX {
            self.pending_ids.pop_front();
        }
        self.pending_ids.push_back((now, tree, id));
    }

    /// Handles a peer's acknowledgement of the datagrams with these numbers. If `refused`, the peer will not
    /// forward their records, so this member forwards them instead (`T12`).
    pub fn handle_relayed(&mut self, now: Mono, from: MemberId, refused: bool, numbers: &[u16]) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.record_received();
        }
        for &number in numbers {
            let Some(sent) = self.in_flight.take_acked(from, number) else {
                // A late acknowledgement is still an RTT sample. Without it, every later datagram to an
                // overloaded peer would time out too early.
                if let (Some(took), Some(peer)) =
                    (self.in_flight.take_late_round_trip(now, from, number), self.peers.get_mut(from))
                {
                    peer.record_late_round_trip(took);
                }
                continue;
            };
            if let Some(peer) = self.peers.get_mut(from) {
                peer.record_round_trip(now.since(sent.sent_at));
                if peer.has_queued_ids() {
                    self.peers.schedule(from, now);
                }
            }
            if refused {
                self.metrics.spans_refused += 1;
                self.takeovers.extend(sent.copies.into_iter().map(|copy| (from, copy)));
            }
        }
    }

    /// When to next call [`Relay::poll_datagram`]. `own_records_from` is when this member knows enough peers
    /// to start sending records.
    pub fn deadline(&self, own_records_from: Mono) -> Mono {
        if !self.takeovers.is_empty() {
            return Mono(0);
        }
        let begins = !self.forward_queue.is_empty() || self.own_entries.is_ready();
        let own_records = if begins { own_records_from } else { Mono::FAR };
        let ids_due = self.pending_ids.front().map_or(Mono::FAR, |(at, ..)| *at + ID_DELAY_MAX);
        let joining_members = if self.joining_members.is_empty() {
            Mono::FAR
        } else {
            self.announce_joins_at.max(own_records_from)
        };
        let sent = self.peers.deadline().min(self.in_flight.deadline());
        sent.min(ids_due).min(own_records).min(joining_members).min(self.batches_deadline(own_records_from))
    }

    /// Returns the next datagram that may be sent now. Call it until it returns `None`.
    pub fn poll_datagram(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> Option<Datagram> {
        loop {
            self.handle_timeouts(now, context, rng);
            if context.own_records_from <= now {
                self.choose_receivers(now, context, rng);
            }
            self.send_ids(now, context);
            let to = self.peers.next_due(now)?;
            if let Some(datagram) = self.fill_datagram(now, to, context, budget) {
                return Some(datagram);
            }
        }
    }

    /// Assigns each queued record, local or forwarded, to the peers for its next hop.
    fn choose_receivers(&mut self, now: Mono, context: &RelayContext<'_>, rng: &mut Rng) {
        if !self.joining_members.is_empty() && self.announce_joins_at <= now {
            self.announce_joins_at = now + JOIN_ANNOUNCE_INTERVAL;
            for relayed in std::mem::take(&mut self.joining_members) {
                // The joining member may have died or left meanwhile.
                if context.member_table.is_live(relayed.author()) {
                    self.send_own_record(now, context, &relayed, rng);
                }
            }
        }
        while let Some((relayed, span)) = self.forward_queue.pop_front() {
            match span {
                Some(span) => self.forward(now, context, &relayed, span),
                None => self.send_own_record(now, context, &relayed, rng),
            }
        }
        self.own_entries.drop_sent();
        while let Some(relayed) = self.own_entries.take_next() {
            self.batches.written.count(now, relayed.bytes);
            let is_fresh = now.since(relayed.since) <= REPLACED_CHECK_AGE_MIN;
            if is_fresh || !(context.is_replaced)(Tree::Entries, relayed.id, relayed.since) {
                self.send_own_record(now, context, &relayed, rng);
            }
            drop(relayed);
            self.own_entries.drop_sent();
        }
    }

    /// Starts replicating a local record by sending it to one member in each block (section) of the ring. If
    /// this member has used up its bandwidth allowance for that, it sends the record to a single peer, which
    /// distributes it instead (`T4`).
    fn send_own_record(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        relayed: &Arc<RelayRecord>,
        rng: &mut Rng,
    ) {
        self.queue_id(now, relayed.record.tree(), relayed.id);
        let ring = tree::ring_after(ring_position(context.me));
        let blocks = tree::blocks(context.member_table, context.me, ring, self.width);
        if blocks.len() <= 2
            || self.pace.try_spend_direct_allowance(now, (relayed.bytes + self.overhead) * blocks.len())
        {
            self.send_to_blocks(now, context, relayed, &blocks);
            return;
        }
        let kept = self.spreader.filter(|spreader| {
            spreader.bytes_left >= relayed.bytes
                && self.can_forward(now, context, spreader.to)
                && spreader.to != relayed.author()
        });
        let spreader = kept.or_else(|| {
            let fit = |id| id != context.me && id != relayed.author() && self.can_forward(now, context, id);
            let to = context.member_table.pick(rng, 1, fit).pop()?;
            Some(Spreader { to, bytes_left: BYTES_PER_SPREADER.max(relayed.bytes) })
        });
        match spreader {
            Some(Spreader { to, bytes_left }) => {
                self.spreader = Some(Spreader { to, bytes_left: bytes_left - relayed.bytes });
                self.send(
                    now,
                    to,
                    RecordCopy::new(relayed, ReceiverTask::Forward(tree::ring_after(ring_position(to)))),
                );
            }
            None => self.send_to_blocks(now, context, relayed, &blocks),
        }
    }

    /// Forwards a record to the members whose ring positions lie in `span`.
    fn forward(&mut self, now: Mono, context: &RelayContext<'_>, relayed: &Arc<RelayRecord>, span: Span) {
        if span.first != span.last {
            self.send_to_blocks(
                now,
                context,
                relayed,
                &tree::blocks(context.member_table, context.me, span, self.width),
            );
        } else if let Some(id) = tree::member_at(context.member_table, span.first)
            // A single position means that the sender cannot reach that member and is asking for help. Skip
            // the member if it does not respond to this member either.
            .filter(|id| *id != context.me && !self.peers.is_silent(now, *id))
        {
            self.send(now, id, RecordCopy::new(relayed, ReceiverTask::StoreFromHelper));
        }
    }

    /// Sends a record to one member in each block of adjacent members. That member forwards the record to the
    /// rest of its block.
    fn send_to_blocks(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        relayed: &Arc<RelayRecord>,
        blocks: &[tree::Block],
    ) {
        let author = relayed.author();
        for block in blocks {
            let mut fit =
                block.candidates(context.member_table).filter(|id| *id != author && *id != context.me);
            let Some(first) = fit.next() else { continue };
            if block.members == 1 {
                self.send(now, first, RecordCopy::new(relayed, ReceiverTask::Store));
                continue;
            }
            let head = std::iter::once(first).chain(fit).find(|id| self.can_forward(now, context, *id));
            self.send(
                now,
                head.unwrap_or(first),
                RecordCopy::new(relayed, ReceiverTask::Forward(block.span)),
            );
        }
    }

    /// Whether a peer can be asked to forward records: it is live, uses the relay tree, and has been
    /// acknowledging datagrams.
    fn can_forward(&self, now: Mono, context: &RelayContext<'_>, id: MemberId) -> bool {
        context.member_table.is_live(id)
            && !self.non_relaying_members.contains(&id)
            && !self.peers.is_silent(now, id)
    }

    fn send(&mut self, now: Mono, to: MemberId, copy: RecordCopy) {
        let is_awaited = copy.attempts == 0 && self.awaited.contains(copy.relayed.id);
        let interval = if is_awaited { Duration::ZERO } else { self.pace.interval(now) };
        if !self.peers.push(now, to, copy, interval) {
            self.metrics.hot_dropped += 1;
        }
    }

    /// How long the oldest local or collected write has waited to be sent to any peer, or zero if none waits.
    pub fn backlog_age(&self, now: Mono) -> Duration {
        let oldest = self.own_entries.oldest().into_iter().chain(self.batches.oldest_unsent()).min();
        oldest.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Whether every record that this member sent or forwarded has been acknowledged, and nothing is queued.
    pub fn is_done(&self) -> bool {
        self.on
            && self.non_relaying_members.is_empty()
            && self.waiting() + self.in_flight.len() + self.forward_queue.len() == 0
            && self.joining_members.len() + self.takeovers.len() == 0
            && self.batches.is_empty()
            && self.collector.is_empty()
            && self.peers.all_responsive()
    }

    /// The number of unsent local writes, plus the number of records in the peers' send queues.
    pub fn waiting(&self) -> usize {
        self.own_entries.len() + self.peers.copies
    }

    /// Checks that the counters are consistent and the tables are within their limits. Used by tests.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn audit(&self) -> Result<(), String> {
        let tables = [
            ("relay neighbours", self.peers.len(), peers::PEERS_MAX),
            ("relay copies", self.peers.copies, peers::QUEUED_RECORDS_MAX),
            ("relay datagrams under way", self.in_flight.len(), in_flight::IN_FLIGHT_MAX),
            ("relay spans", self.spans_by_age.len().max(self.spans.len()), REMEMBERED_SPANS_MAX),
            ("bytes of batches", self.batches.kept_bytes, batches::QUEUED_BYTES_MAX),
            ("links for batches", self.batches.links.len(), batches::LINKS_MAX),
            ("relay ids", self.pending_ids.len(), PENDING_IDS_MAX),
            ("relay records taken", self.forward_queue.len(), FORWARD_QUEUE_MAX),
            ("newcomers to be told", self.joining_members.len(), FORWARD_QUEUE_MAX),
            ("members that do not relay", self.non_relaying_members.len(), self.members_max),
        ];
        match tables.iter().find(|(_, len, max)| len > max) {
            Some((name, len, max)) => Err(format!("{name}: {len}, more than {max}")),
            None => self.peers.audit(),
        }
    }
}
