//! Random gossip of liveness statements and records (`R1`-`R9`).
//!
//! A *rumor* is a recent update that this member is still gossiping. Its first send, the *flush*, happens
//! soon after it is added. Periodic gossip rounds, the *ticks*, then repeat it for as long as it is *hot*. A
//! member that receives only a record's ID requests the record with a WANT message.
//!
//! All output goes through [`Rumors::poll_datagram`], one datagram at a time, and is charged to the bandwidth
//! [`Budget`]. There are two send queues, so that liveness statements and member records never wait behind state
//! entries.

mod content;
pub mod demers;
mod flush;
mod hot;
mod polling;
mod tick;
mod wants;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_cluster;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::budget::{BACKLOG_DELAY_MAX, Budget, Class, DATAGRAM_OVERHEAD};
use crate::shared::config::{Config, GossipOptions, Interest, Style};
use crate::shared::entry::{Entry, Key};
use crate::shared::member::{Member, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::metrics::RumorMetrics;
use crate::shared::record::{Record, RumorId};
use crate::shared::wire::{HEADER_BYTES, HOP_COLD, Message, record_message_bytes};
use crate::time::{Mono, Now};

use content::{PayloadBuilder, PendingPayload};
use flush::FlushQueue;
use hot::{HotList, Item, Rumor, Subject};
use wants::Wants;

/// The hop count that is sent with a requested record if this member has stopped gossiping the record (`R4`).
pub const HOP_REQUESTED: u8 = 200;

/// How many copies of a whole record the cluster pushes in total, as a fraction of the number of live
/// members. The other members learn only the record's ID, and request it.
const PUSHED_COPIES_PER_MEMBER: f64 = 0.7;

/// Bandwidth that the gossip of entries leaves unused, in datagrams, so that peers' requests for missing
/// records can always be answered. With 100 members, 400 updates/s, 100 kB/s and 5% loss, this reserve raises
/// the share of completed updates from 92% to 100%.
const RESPONSE_RESERVE_DATAGRAMS: usize = 2;

/// The messages of one datagram, and its destinations. The messages fit in [`Config::max_payload`], and are
/// already charged to the bandwidth budget.
#[derive(Clone, PartialEq, Debug)]
pub struct DatagramPayload {
    /// The destinations, which all get the same messages. Never empty.
    pub to: Vec<MemberId>,
    pub messages: Vec<Message>,
    /// The traffic class whose bandwidth budget paid for the datagram.
    pub class: Class,
}

/// The rumor state machine.
pub struct Rumors {
    gossip: GossipOptions,
    /// Maximum payload of a datagram.
    max_payload: usize,
    /// Bytes charged for each datagram in addition to its payload.
    overhead: usize,
    hot: HotList,
    flush_queues: [FlushQueue; 2],
    wants: Wants,
    /// Polls, and responses to the requests of peers. They are already charged to the bandwidth budget.
    replies: VecDeque<DatagramPayload>,
    live_count: usize,
    spread: SpreadParams,
    /// The random offset of this member's gossip rounds within the gossip interval. It is chosen once, when
    /// the first rumor is added.
    tick_phase: Option<Duration>,
    tick_due: Mono,
    tick_number: u16,
    /// The targets of the current gossip round, for each send queue.
    tick_peers: [Vec<MemberId>; 2],
    /// Whether the current round's poll has yet to be sent, together with the IDs of the hot entries (`R8`).
    is_poll_due: bool,
    sender: Sender,
    backlog: Option<BacklogPeriod>,
    /// Counters for the records, IDs and requests that were sent or dropped.
    pub metrics: RumorMetrics,
}

/// What the datagram being handled has revealed about its sender.
#[derive(Default)]
struct Sender {
    /// Whether the sender wants to be told which of its rumors this member already knew.
    wants_feedback: bool,
    /// The records that the sender announced and this member has too. The response to a poll omits them.
    summary: BTreeSet<RumorId>,
}

/// A period in which rumors were repeatedly dropped, because bandwidth ran out or too many were being
/// gossiped. The period ends after [`BACKLOG_DELAY_MAX`] without a drop.
#[derive(Clone, Copy)]
struct BacklogPeriod {
    since: Mono,
    latest: Mono,
}

/// Gossip parameters that depend on the number of live members.
#[derive(Clone, Copy, PartialEq, Debug)]
struct SpreadParams {
    /// For this many hops from the writer, a record is always sent in full instead of being announced by ID.
    levels: u8,
    /// The probability that a record is still sent in full on the hop after `levels`.
    chance: f64,
    /// The number of gossip rounds in which a rumor is repeated.
    rounds: u8,
}

impl SpreadParams {
    /// Computes the gossip parameters for a cluster of `live_count` members.
    ///
    /// `levels` and `chance` are chosen so that a record is sent in full about `share * live_count` times: f
    /// times on the first hop, f^2 times on the second, and so on. f is `flush_peers`, capped at the number
    /// of peers. `rounds` is ceil(ln(`live_count`) / 3) + 1.
    fn new(live_count: usize, flush_peers: usize, share: f64) -> SpreadParams {
        let peers = flush_peers.min(live_count.saturating_sub(1)).max(1) as f64;
        let mut left = share.max(0.0) * live_count as f64;
        let (mut levels, mut level) = (0u8, peers);
        while left >= level && levels < 32 {
            left -= level;
            level *= peers;
            levels += 1;
        }
        let rounds = (live_count.max(1) as f64).ln() / 3.0;
        SpreadParams { levels, chance: (left / level).clamp(0.0, 1.0), rounds: rounds.ceil() as u8 + 1 }
    }
}

impl Rumors {
    /// Creates a state machine with no rumors.
    pub fn new(config: &Config) -> Rumors {
        Rumors {
            gossip: config.gossip,
            max_payload: config.max_payload(),
            overhead: HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD,
            hot: HotList::new(&config.limits),
            flush_queues: [FlushQueue::new(Class::Members), FlushQueue::new(Class::Entries)],
            wants: Wants::new(config.limits.wants_max, config.rtt_initial),
            replies: VecDeque::new(),
            live_count: 1,
            spread: SpreadParams::new(1, config.gossip.flush_peers, PUSHED_COPIES_PER_MEMBER),
            tick_phase: None,
            tick_due: Mono::FAR,
            tick_number: 1,
            tick_peers: Default::default(),
            is_poll_due: false,
            sender: Sender::default(),
            backlog: None,
            metrics: RumorMetrics::default(),
        }
    }

    /// Starts gossiping a statement about a member's liveness, replacing any older statement about that member
    /// (`R1`).
    pub fn put_statement(&mut self, now: Now, statement: Statement, rng: &mut Rng) {
        self.insert(now, Rumor::new(Item::Statement(statement), now.mono), 0, rng);
    }

    /// Starts gossiping a member record, replacing any older record with the same name. `hop` is 0 if the
    /// record originates here, and otherwise the received hop count plus one (saturating).
    pub fn put_member(&mut self, now: Now, member: Member, id: RumorId, hop: u8, own: bool, rng: &mut Rng) {
        self.put_record(now, Record::Member(member), id, hop, own, rng);
    }

    /// Starts gossiping an entry, replacing any older version of its key.
    ///
    /// `hop` is 0 for a local write, and otherwise the received hop count plus one (saturating). For an entry
    /// from anti-entropy, `hop` is [`crate::shared::wire::HOP_COLD`], and only the entry's ID is gossiped.
    ///
    /// Returns `false` if too many local writes are still waiting to be sent. Anti-entropy then replicates
    /// the entry instead.
    pub fn put_entry(
        &mut self,
        now: Now,
        entry: Arc<Entry>,
        id: RumorId,
        hop: u8,
        own: bool,
        rng: &mut Rng,
    ) -> bool {
        if own && !self.hot.has_room_for_local_write(Subject::Entry(&entry.key)) {
            self.drop_entry(&entry.key);
            self.metrics.unflushed_dropped += 1;
            return false;
        }
        self.put_record(now, Record::Entry(entry), id, hop, own, rng);
        true
    }

    fn put_record(&mut self, now: Now, record: Record, id: RumorId, hop: u8, own: bool, rng: &mut Rng) {
        let in_full = match self.gossip.style {
            Style::Push => true,
            Style::LazyPush | Style::Pull => false,
            Style::PushPull if matches!(record, Record::Entry(_)) => hop != HOP_COLD,
            Style::Tree | Style::PushPull => {
                hop < self.spread.levels || (hop == self.spread.levels && rng.chance(self.spread.chance))
            }
        };
        let (tree, bytes) = (record.tree() as usize, record_message_bytes(&record));
        let large = bytes > self.max_payload;
        let rumor = Rumor::new(Item::Record(record, id), now.mono);
        let bytes = bytes as u32;
        self.insert(now, Rumor { hop, bytes, large, in_full: in_full && !large, own, ..rumor }, tree, rng);
    }

    fn insert(&mut self, now: Now, rumor: Rumor, tree: usize, rng: &mut Rng) {
        let dropped = self.hot.insert(rumor);
        self.record_backlog(now.mono, dropped);
        self.metrics.hot_dropped += dropped;
        self.flush_queues[tree].schedule(now.mono, rng);
        self.schedule_tick(now.mono, rng);
    }

    fn schedule_tick(&mut self, now: Mono, rng: &mut Rng) {
        let interval = self.gossip.interval;
        let phase = *self.tick_phase.get_or_insert_with(|| rng.up_to(interval));
        if self.tick_due == Mono::FAR {
            self.tick_due = next_tick(now, phase, interval);
        }
    }

    /// Records that `count` rumors were dropped or not sent, because bandwidth ran out or too many rumors
    /// were being gossiped.
    fn record_backlog(&mut self, now: Mono, count: u64) {
        if count > 0 {
            let since = self
                .backlog
                .filter(|backlog| now.since(backlog.latest) <= BACKLOG_DELAY_MAX)
                .map_or(now, |s| s.since);
            self.backlog = Some(BacklogPeriod { since, latest: now });
        }
    }

    /// Stops gossiping the liveness statement about the member `id`.
    pub fn drop_statement(&mut self, id: MemberId) {
        self.hot.remove_by_subject(Subject::Statement(id));
    }

    /// Stops gossiping `key`, because its entry was replaced by a version that is not gossiped.
    ///
    /// The old version can no longer be sent, so peers would keep requesting it. Each request extends a rumor
    /// by one gossip round (`R3`), so the rumor would never end.
    pub fn drop_entry(&mut self, key: &Key) {
        self.hot.remove_by_subject(Subject::Entry(key));
    }

    /// Stops gossiping an outdated record of the member with this name. `id` identifies the current record,
    /// which is still gossiped. See [`Rumors::drop_entry`] for the reason.
    pub fn drop_member(&mut self, name: &Arc<str>, id: RumorId) {
        let subject = Subject::Member(name);
        if !self.hot.carries(subject, id) {
            self.hot.remove_by_subject(subject);
        }
    }

    /// Requests the `unknown` records that the peer `from` announced (`R4`). If a record was already
    /// requested, the next retry goes to `from`. Large records are fetched by the `transfer` module instead
    /// (`R6`).
    pub fn handle_ihave(&mut self, now: Now, from: MemberId, unknown: &[RumorId]) {
        for &id in unknown {
            self.wants.handle_announced(now.mono, from, id);
        }
    }

    /// Stops requesting a record that has arrived, whether or not it was new.
    pub fn handle_arrived(&mut self, id: RumorId) {
        self.wants.cancel(id);
    }

    /// Stops requesting the version that `from` has answered with the newer version `id`. Call it before
    /// [`Rumors::handle_arrived`].
    pub fn handle_response(&mut self, from: MemberId, id: RumorId) {
        self.wants.cancel_replaced(from, id);
    }

    /// Whether this member wants peers to report which of its rumors they already knew. Only the feedback
    /// rules of Demers et al. need these reports.
    pub fn wants_feedback(&self) -> bool {
        matches!(self.gossip.interest, Interest::Demers { feedback: true, .. })
    }

    /// Call this before handling the messages of a datagram or frame. `wants_feedback` is whether its sender
    /// wants to be told which of its rumors this member already knew.
    pub fn begin_datagram(&mut self, wants_feedback: bool) {
        self.sender = Sender { wants_feedback, summary: BTreeSet::new() };
    }

    /// Tells `from` that this member already knew a record that `from` gossiped, if `from` wants such
    /// feedback.
    pub fn handle_known_record(&mut self, from: MemberId, id: RumorId) {
        self.handle_known_ids(from, &[id]);
    }

    /// Tells `from` that this member already knew these announced records, if `from` wants such feedback.
    pub fn handle_known_ids(&mut self, from: MemberId, known: &[RumorId]) {
        if self.gossip.exchanges() {
            self.sender.summary.extend(known);
        }
        if self.sender.wants_feedback {
            self.wants.queue_seen(from, known);
        }
    }

    /// Handles a peer's report (SEEN) that it already knew these rumors. Only the feedback rules of Demers et
    /// al. use it.
    pub fn handle_seen(&mut self, ids: &[RumorId]) {
        if self.wants_feedback() {
            for id in ids {
                if let Some(rumor) = self.hot.by_id_mut(*id) {
                    rumor.seen = rumor.seen.saturating_add(1);
                }
            }
        }
    }

    /// Sends the records that a peer requested with a WANT message (`R4`). Each record comes from the current
    /// rumors, or else from `find`. Skips duplicate IDs, records that are too large for a datagram, and
    /// records that exceed the bandwidth budget.
    pub fn handle_want(
        &mut self,
        now: Now,
        from: MemberId,
        ids: &[RumorId],
        budget: &mut Budget,
        find: &mut dyn FnMut(RumorId) -> Option<Record>,
    ) {
        let mut contents = [PayloadBuilder::new(self.max_payload), PayloadBuilder::new(self.max_payload)];
        let mut answered = BTreeSet::new();
        let tick = self.tick_number;
        for &id in ids.iter().filter(|&&id| answered.insert(id)) {
            let rumor = self.hot.by_id_mut(id).and_then(|rumor| {
                rumor.count_want(tick);
                rumor.as_record().map(|record| (rumor.hop, record))
            });
            let Some((hop, record)) = rumor.or_else(|| find(id).map(|record| (HOP_REQUESTED, record))) else {
                continue;
            };
            let tree = record.tree() as usize;
            let bytes = record_message_bytes(&record);
            if bytes > self.max_payload {
                continue;
            }
            if !contents[tree].fits_record(bytes) {
                let full = std::mem::replace(&mut contents[tree], PayloadBuilder::new(self.max_payload));
                self.reply(now, from, tree, full, budget);
            }
            contents[tree].add_record(hop, record, bytes);
        }
        for (tree, content) in contents.into_iter().enumerate() {
            self.reply(now, from, tree, content, budget);
        }
    }

    fn reply(&mut self, now: Now, to: MemberId, tree: usize, content: PayloadBuilder, budget: &mut Budget) {
        if content.is_empty() {
            return;
        }
        let class = self.flush_queues[tree].class;
        let records = content.records() as u64;
        if budget.try_spend(now.mono, class, content.bytes + self.overhead) {
            self.metrics.records_sent += records;
            self.replies.push_back(DatagramPayload {
                to: vec![to],
                messages: content.into_messages(),
                class,
            });
        } else {
            self.record_backlog(now.mono, records);
            self.metrics.wants_unanswered += records;
        }
    }

    /// Sets the longest recent round-trip time. A request for a record is retried after 1.1 times this time,
    /// plus 20 ms.
    pub fn set_rtt(&mut self, rtt_max: Duration) {
        self.wants.set_rtt(rtt_max);
    }

    /// When to next call [`Rumors::handle_timeout`] and [`Rumors::poll_datagram`]: when new rumors, a gossip
    /// round or a retry are due, or when bandwidth is available again.
    pub fn deadline(&self) -> Mono {
        let flush_queues = self.flush_queues.iter().map(FlushQueue::deadline).min().unwrap_or(Mono::FAR);
        let requests =
            if self.wants.outbox_is_empty() { Mono::FAR } else { self.wants.bandwidth_available_at };
        flush_queues.min(requests).min(self.wants.deadline()).min(self.tick_due)
    }

    /// Retries overdue requests for records (`R4`). Rumors that are due are sent by the next
    /// [`Rumors::poll_datagram`].
    pub fn handle_timeout(&mut self, now: Now) {
        self.metrics.wants_given_up += self.wants.handle_timeout(now.mono);
    }

    /// Returns the next datagram that may be sent now. Cheap if nothing is due.
    pub fn poll_datagram(
        &mut self,
        now: Now,
        member_table: &MemberTable,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> Option<DatagramPayload> {
        if member_table.live_count() != self.live_count {
            self.live_count = member_table.live_count();
            self.spread =
                SpreadParams::new(self.live_count, self.gossip.flush_peers, PUSHED_COPIES_PER_MEMBER);
            if self.gossip.polls() {
                self.schedule_tick(now.mono, rng);
            }
        }
        if let Some(reply) = self.replies.pop_front() {
            return Some(reply);
        }
        if let Some(datagram) = self.poll_wants(now.mono, budget) {
            return Some(datagram);
        }
        if now.mono >= self.tick_due {
            self.start_tick(now.mono, member_table, budget, rng);
        }
        let [members, entries] = &mut self.flush_queues;
        if entries.is_due(now.mono) {
            members.bring_forward(now.mono);
        }
        for tree in 0..self.flush_queues.len() {
            if let Some(datagram) = self.poll_queue(tree, now.mono, member_table, budget, rng) {
                return Some(datagram);
            }
        }
        self.replies.pop_front()
    }

    fn poll_wants(&mut self, now: Mono, budget: &mut Budget) -> Option<DatagramPayload> {
        if self.wants.outbox_is_empty() {
            return None;
        }
        // Wait until the budget allows the smallest useful datagram: a WANT and a SEEN message with one ID
        // each.
        let least = self.overhead + 2 * content::id_message_bytes(1);
        let available = budget.available(now, Class::Entries);
        if available < least {
            self.wants.bandwidth_available_at = budget.available_at(now, Class::Entries, least);
            return None;
        }
        let requests = self.wants.poll(self.max_payload.min(available - self.overhead))?;
        budget.spend(now, Class::Entries, requests.bytes + self.overhead);
        self.metrics.wants_sent += requests.wanted as u64;
        Some(DatagramPayload { to: vec![requests.to], messages: requests.messages, class: Class::Entries })
    }

    fn poll_queue(
        &mut self,
        tree: usize,
        now: Mono,
        member_table: &MemberTable,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> Option<DatagramPayload> {
        loop {
            let mut pending = match self.flush_queues[tree].pending.take() {
                Some(pending) => pending,
                None => {
                    let flush = self.advance_flush(tree, now, member_table, rng);
                    let state = &mut self.flush_queues[tree];
                    // Alternate between sending new rumors and repeating older ones, so that neither starves
                    // the other when bandwidth is short.
                    state.built_tick_last = !state.tick.is_empty() && (!flush || !state.built_tick_last);
                    match state.built_tick_last {
                        true => self.build_tick(tree, now, budget),
                        false if flush => self.build_flush(tree, now, budget, rng),
                        false => return None,
                    }
                }
            };
            // Skip the datagram if there are no peers, or if none of its rumors is still being gossiped.
            if pending.to.is_empty() || pending.content.is_empty() {
                continue;
            }
            let bytes = pending.content.bytes + self.overhead;
            let mut paid = 0;
            let keep =
                if tree == 1 { RESPONSE_RESERVE_DATAGRAMS * (self.max_payload + self.overhead) } else { 0 };
            while paid < pending.to.len() && budget.try_spend_keeping(now, pending.class, bytes, keep) {
                paid += 1;
            }
            if paid == 0 {
                let state = &mut self.flush_queues[tree];
                state.bandwidth_available_at = budget.available_at(now, pending.class, bytes + keep);
                state.stalled = true;
                state.pending = Some(pending);
                return None;
            }
            let (records, ids) = (pending.content.records() as u64, pending.content.ids() as u64);
            self.metrics.records_sent += records * paid as u64;
            self.metrics.ids_sent += ids * paid as u64;
            let class = pending.class;
            if paid == pending.to.len() {
                return Some(DatagramPayload {
                    to: pending.to,
                    messages: pending.content.into_messages(),
                    class,
                });
            }
            let rest = pending.to.split_off(paid);
            let datagram =
                DatagramPayload { to: pending.to, messages: pending.content.clone().into_messages(), class };
            self.flush_queues[tree].pending =
                Some(PendingPayload { to: rest, content: pending.content, class });
            return Some(datagram);
        }
    }

    /// Whether gossip cannot keep up, so that peers are missing local writes.
    ///
    /// That is the case if a local write has been unsent for over [`BACKLOG_DELAY_MAX`]. It is also the case
    /// if this member has kept dropping rumors or peers' requests for that long.
    pub fn backlogged(&self, now: Now) -> bool {
        let is_persistent = self.backlog.is_some_and(|backlog| {
            backlog.latest.since(backlog.since) > BACKLOG_DELAY_MAX
                && now.mono.since(backlog.latest) <= BACKLOG_DELAY_MAX
        });
        is_persistent || self.backlog_age(now) > BACKLOG_DELAY_MAX
    }

    /// How long the oldest unsent local write has been waiting, or zero if there is none.
    pub fn backlog_age(&self, now: Now) -> Duration {
        self.hot.oldest_unsent_write().map_or(Duration::ZERO, |since| now.mono.since(since))
    }

    /// Whether any entries are still being gossiped. Entries that use the relay tree do not count.
    pub fn is_spreading_entries(&self) -> bool {
        self.hot.has_entries()
    }

    /// Whether the version `id` of this key is still being gossiped.
    pub fn is_entry_hot(&self, key: &[u8], id: RumorId) -> bool {
        self.hot.carries(Subject::Entry(key), id)
    }

    /// The number of rumors being gossiped, including local writes that have not been sent yet.
    pub fn hot(&self) -> usize {
        self.hot.len()
    }
}

/// The first time after `now` that is `phase` after a multiple of `interval`.
fn next_tick(now: Mono, phase: Duration, interval: Duration) -> Mono {
    let interval = (interval.as_nanos() as u64).max(1);
    let phase = phase.as_nanos() as u64 % interval;
    let passed = (now.0 % interval + interval - phase) % interval;
    Mono(now.0.saturating_add(interval - passed))
}
