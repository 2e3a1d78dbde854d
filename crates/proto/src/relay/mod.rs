//! The relay tree (`T1`-`T14`): a new record travels from its writer to every member along a tree that each member computes from the
//! sorted ids of the living ones. Each hop is acknowledged and, if need be, repeated. What is lost all the same is found because members
//! tell the next one on the ring the ids of new records, and by anti-entropy.
//!
//! `docs/protocol/spreading.md` has the rules. [`Relay::poll_datagram`] returns everything that is to be sent.
//!
//! - `tree.rs` spans of the ring and their blocks
//! - `records.rs` records on their way
//! - `neighbours.rs` the members to which records are sent
//! - `pace.rs` how often datagrams leave, and how much a writer sends at once
//! - `underway.rs` datagrams that wait for their acknowledgement
//! - `outgoing.rs` fills datagrams
//! - `repeat.rs` what happens when no acknowledgement comes
//! - `batches.rs` many entries at once, over streams
//! - `links.rs` the stream of batches to one member

mod batches;
mod links;
mod neighbours;
mod outgoing;
mod pace;
mod records;
mod repeat;
mod tree;
mod underway;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_limits;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::budget::{Budget, DATAGRAM_OVERHEAD};
use crate::config::Config;
use crate::member::MemberId;
use crate::metrics::RumorMetrics;
use crate::record::{Record, RumorId, Tree};
use crate::rng::Rng;
use crate::roster::{Roster, place_of};
use crate::time::Mono;
use crate::wire::{HEADER_BYTES, HEADER_RELAYS, Message, RelayGroup, Span, record_message_bytes};

use batches::Batches;
use neighbours::{Neighbours, PendingId};
use pace::Pace;
use records::{Purpose, RecordCopy, RelayRecord, WaitingEntries};
use underway::UnderWay;

const RELAY_BYTES: usize = 5;
const GROUP_BYTES: usize = 1;
const SPAN_BYTES: usize = 8;
/// Bytes of a RELAY with one group and its span.
const RELAY_BYTES_MAX: usize = RELAY_BYTES + GROUP_BYTES + SPAN_BYTES;
/// Age at which an id leaves in a datagram of its own.
const ID_DELAY_MAX: Duration = Duration::from_secs(1);
/// Only a record that waited for longer than this is looked up again before it leaves, in case a newer version has replaced it.
const RECHECK_FROM_AGE: Duration = Duration::from_millis(10);
/// Hop count of a RECORD sent along the tree. It makes members of older versions announce the record's id and not push it (`T13`).
pub const HOP_RELAYED: u8 = 199;

/// How long this member remembers the span with which a record came (`T8`). Its sender gives up earlier.
const SPAN_TTL: Duration = Duration::from_secs(4);
/// Most records whose span is remembered. When full, the oldest is forgotten; if its acknowledgement was lost, the members of that span
/// get the record a second time.
const SPANS_MAX: usize = 16_384;
/// Most ids of records that the next member of the ring is still to be told. When full, the oldest is left to anti-entropy.
const PENDING_IDS_MAX: usize = 16_384;
/// Most records that wait to be passed on; that happens as soon as all messages of a datagram are handled.
const TO_PASS_ON_MAX: usize = 16_384;
/// Least time between two batches of records of newcomers. Records that leave together share datagrams on their whole way.
const NEWCOMERS_INTERVAL: Duration = Duration::from_millis(20);
/// A writer whose allowance is used up gives this many bytes of records to one member before it chooses another one (`T4`): about a
/// datagram.
const SPREADER_BYTES: usize = 1_300;

/// One datagram's content. It fits [`Config::base_room`], so any path carries it, and its bytes are charged to the budget already.
#[derive(Clone, PartialEq, Debug)]
pub struct Datagram {
    pub to: MemberId,
    /// In the order in which they must stand: RELAY before its RECORDs.
    pub messages: Vec<Message>,
}

/// What the relay tree has to know of the rest of the member.
pub struct RelayContext<'a> {
    /// This member's id.
    pub me: MemberId,
    pub roster: &'a Roster,
    /// Whether a newer version has replaced a record, given by its tree, its id and the time at which it came or was written here. A
    /// replaced record is not sent.
    pub is_replaced: &'a dyn Fn(Tree, RumorId, Mono) -> bool,
    /// The longest recent round trip to any member.
    pub round_trip: Duration,
    /// When this member may send its own records: while it still pulls the list of members, it knows too few to reach all (`T12`).
    pub own_records_from: Mono,
}

/// The member to which this one gives its records to spread them, because it writes too much to send them to all blocks itself (`T4`).
#[derive(Clone, Copy, Debug)]
struct Spreader {
    to: MemberId,
    bytes_left: usize,
}

/// This member's part in the relay tree: the records that it starts or passes on.
#[derive(Default)]
pub struct Relay {
    on: bool,
    width: usize,
    room: usize,
    /// Bytes that each datagram takes from the bandwidth besides its messages: headers and seal.
    overhead: usize,
    members_max: usize,
    neighbours: Neighbours,
    under_way: UnderWay,
    pace: Pace,
    own_entries: WaitingEntries,
    batches: Batches,
    /// Records to be passed on, each with the span that is to get it. None stands for this member's own records, which go to everybody.
    to_pass_on: VecDeque<(Arc<RelayRecord>, Option<Span>)>,
    /// Records of newcomers that this member let in, and when they may leave.
    newcomers: VecDeque<Arc<RelayRecord>>,
    newcomers_at: Mono,
    /// Copies whose receivers refused to pass them on.
    returned: Vec<(MemberId, RecordCopy)>,
    /// The spans that this member took on lately, to recognise a record that comes a second time (`T8`).
    spans: BTreeMap<RumorId, Span>,
    spans_by_age: VecDeque<(Mono, RumorId)>,
    /// Ids of new records that the next member of the ring is still to be told, oldest first (`T11`).
    pending_ids: VecDeque<PendingId>,
    spreader: Option<Spreader>,
    /// What RELAY said of those RECORDs of the current datagram that are still to be handled.
    arriving: VecDeque<RelayGroup>,
    /// Whether this member refuses the spans of the current datagram, because it is still joining (`T12`).
    refusing: bool,
    /// Members that do not know RELAY.
    older_members: BTreeSet<MemberId>,
    /// What this member has sent and received along the relay tree since its start.
    pub metrics: RumorMetrics,
}

impl Relay {
    /// A relay tree without any record.
    pub fn new(config: &Config) -> Relay {
        let gossip = &config.gossip;
        let overhead = HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD;
        // Entries written here may be queued for neighbours up to the bytes that leave in a 32nd of a second; the others wait in `own`.
        let ahead = (config.datagram_rate() / 32) as usize;
        Relay {
            on: gossip.has_tree(),
            width: gossip.relay_width,
            room: config.base_room(),
            overhead,
            members_max: config.limits.members_max,
            pace: Pace::new(config.datagram_rate()),
            own_entries: WaitingEntries::new(config.limits.unflushed_max, ahead),
            ..Relay::default()
        }
    }

    /// Whether this member passes records on along the tree. It tells others by the flag [`HEADER_RELAYS`] of its datagrams.
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Whether a record may travel along the tree (`T3`): it must fit a datagram together with its RELAY.
    pub fn carries(&self, record: &Record) -> bool {
        self.on && record_message_bytes(record) + RELAY_BYTES_MAX <= self.room
    }

    /// How many records this member sends in a second, or receives if those are more, smoothed over 250 ms. Each counts once, however many
    /// members it goes to.
    pub fn records_per_second(&self, now: Mono) -> f64 {
        self.pace.records_per_second(now).max(self.pace.arrivals.per_second(now))
    }

    /// Records that a record has come along the tree.
    pub fn count_arrival(&mut self, now: Mono) {
        self.pace.arrivals.count(now, 1);
    }

    /// Starts an entry written here on its way to everybody (`T4`). [`Relay::carries`] or [`Relay::batches_large`] must be true for it. Returns false if
    /// `limits.unflushed_max` others wait already: then it is left to anti-entropy.
    pub fn put_entry(&mut self, now: Mono, record: Record, id: RumorId) -> bool {
        let relayed = RelayRecord::new(record, id, true, now);
        let is_large = relayed.bytes + RELAY_BYTES_MAX > self.room;
        let put = self.own_entries.put(relayed);
        self.own_entries.has_large |= put && is_large;
        self.metrics.unflushed_dropped += u64::from(!put);
        put
    }

    /// Takes an entry written here while no other member is live. A member that joins within a second is told its id (`T11`), and the
    /// write counts towards [`Relay::records_per_second`], so that the host does not wake for each one.
    pub fn put_unsent(&mut self, now: Mono, id: RumorId) {
        self.queue_id(now, Tree::Entries, id);
        self.count_arrival(now);
    }

    /// Starts this member's own record on its way to everybody.
    pub fn put_me(&mut self, now: Mono, record: Record, id: RumorId) {
        self.queue_to_pass_on(Arc::new(RelayRecord::new(record, id, true, now)), None);
    }

    /// Starts the record of a newcomer that this member let in on its way to everybody. Newcomers of the next 20 ms leave together (`J1`).
    pub fn put_newcomer(&mut self, now: Mono, record: Record, id: RumorId) {
        if self.newcomers.len() < TO_PASS_ON_MAX {
            self.newcomers.push_back(Arc::new(RelayRecord::new(record, id, true, now)));
        } else {
            self.metrics.hot_dropped += 1;
        }
    }

    fn queue_to_pass_on(&mut self, relayed: Arc<RelayRecord>, span: Option<Span>) {
        if self.to_pass_on.len() < TO_PASS_ON_MAX {
            self.to_pass_on.push_back((relayed, span));
        } else {
            self.metrics.hot_dropped += 1;
        }
    }

    /// Prepares for the messages of the next datagram or frame of `from`, whose header has these flags.
    pub fn handle_header(&mut self, from: MemberId, flags: u8) {
        self.arriving.clear();
        if flags & HEADER_RELAYS != 0 {
            self.older_members.remove(&from);
        } else if self.older_members.len() < self.members_max {
            self.older_members.insert(from);
        }
    }

    /// Forgets a member whose id is not used any more.
    pub fn forget(&mut self, id: MemberId) {
        self.older_members.remove(&id);
    }

    /// RELAY: says to whom the RECORDs after it in this datagram are to be passed on. `joining`: this member knows too few others to pass
    /// anything on (`T12`).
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
        if let Some(neighbour) = self.neighbours.get_or_add(now, from) {
            neighbour.record_received();
            neighbour.acknowledge(number, self.refusing);
            self.neighbours.schedule(from, now + ack_delay);
        }
    }

    /// What RELAY said of the RECORD that is handled next: the span to pass it on to, if there is one. The outer None stands for a RECORD
    /// that did not come along the tree.
    pub fn next_record(&mut self) -> Option<Option<Span>> {
        let group = self.arriving.front_mut()?;
        group.records = group.records.saturating_sub(1);
        let (span, last) = (group.span, group.records == 0);
        if last {
            self.arriving.pop_front();
        }
        Some(span)
    }

    /// Takes a record that came along the tree and is to be passed on to `span`. `is_new`: this member did not have it.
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
        // The record came with this span before: an acknowledgement was lost, or the sender acts for a silent member (`T8`).
        if self.spans.insert(id, span) == Some(span) {
            return;
        }
        self.spans_by_age.push_back((now, id));
        while let Some(&(at, old)) = self.spans_by_age.front()
            && (at + SPAN_TTL < now || self.spans_by_age.len() > SPANS_MAX)
        {
            self.spans_by_age.pop_front();
            self.spans.remove(&old);
        }
        self.queue_to_pass_on(Arc::new(RelayRecord::new(record, id, false, now)), Some(span));
    }

    /// Records an id that the next member of the ring is to be told (`T11`).
    fn queue_id(&mut self, now: Mono, tree: Tree, id: RumorId) {
        if self.pending_ids.len() >= PENDING_IDS_MAX {
            self.pending_ids.pop_front();
        }
        self.pending_ids.push_back((now, tree, id));
    }

    /// RELAYED: `from` received the datagrams with these numbers. `refused`: it does not pass their records on, so this member does it
    /// (`T12`).
    pub fn handle_relayed(&mut self, now: Mono, from: MemberId, refused: bool, numbers: &[u16]) {
        if let Some(neighbour) = self.neighbours.get_mut(from) {
            neighbour.record_received();
        }
        for &number in numbers {
            let Some(sent) = self.under_way.take_answered(from, number) else {
                // A late answer counts as a round trip, too. Otherwise all further datagrams to an overloaded member would be given up too
                // early.
                if let (Some(took), Some(neighbour)) =
                    (self.under_way.take_late_round_trip(now, from, number), self.neighbours.get_mut(from))
                {
                    neighbour.record_late_round_trip(took);
                }
                continue;
            };
            if let Some(neighbour) = self.neighbours.get_mut(from) {
                neighbour.record_round_trip(now.since(sent.sent_at));
                if neighbour.has_ids() {
                    self.neighbours.schedule(from, now);
                }
            }
            if refused {
                self.metrics.spans_refused += 1;
                self.returned.extend(sent.copies.into_iter().map(|copy| (from, copy)));
            }
        }
    }

    /// When [`Relay::poll_datagram`] is to be called next. `own_records_from` as in [`RelayContext`].
    pub fn deadline(&self, own_records_from: Mono) -> Mono {
        if !self.returned.is_empty() {
            return Mono(0);
        }
        let begins = !self.to_pass_on.is_empty() || self.own_entries.is_ready();
        let own_records = if begins { own_records_from } else { Mono::FAR };
        let told = self.pending_ids.front().map_or(Mono::FAR, |(at, ..)| *at + ID_DELAY_MAX);
        let newcomers =
            if self.newcomers.is_empty() { Mono::FAR } else { self.newcomers_at.max(own_records_from) };
        let sent = self.neighbours.deadline().min(self.under_way.deadline());
        sent.min(told).min(own_records).min(newcomers).min(self.batches_deadline(own_records_from))
    }

    /// The next datagram that may leave now. Call it again until there is none.
    pub fn poll_datagram(
        &mut self,
        now: Mono,
        view: &RelayContext<'_>,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> Option<Datagram> {
        loop {
            self.handle_unanswered(now, view, rng);
            if view.own_records_from <= now {
                self.choose_receivers(now, view, rng);
            }
            self.send_ids(now, view);
            let to = self.neighbours.next_due(now)?;
            if let Some(datagram) = self.fill_datagram(now, to, view, budget) {
                return Some(datagram);
            }
        }
    }

    /// Chooses the first receivers of all records that wait to be started or passed on.
    fn choose_receivers(&mut self, now: Mono, view: &RelayContext<'_>, rng: &mut Rng) {
        if !self.newcomers.is_empty() && self.newcomers_at <= now {
            self.newcomers_at = now + NEWCOMERS_INTERVAL;
            for relayed in std::mem::take(&mut self.newcomers) {
                // The newcomer may have died or left meanwhile.
                if view.roster.is_living(relayed.author()) {
                    self.spread(now, view, &relayed, rng);
                }
            }
        }
        while let Some((relayed, span)) = self.to_pass_on.pop_front() {
            match span {
                Some(span) => self.pass_on(now, view, &relayed, span),
                None => self.spread(now, view, &relayed, rng),
            }
        }
        self.own_entries.drop_sent();
        while let Some(relayed) = self.own_entries.take_next() {
            self.batches.written.count(now, relayed.bytes);
            let is_fresh = now.since(relayed.since) <= RECHECK_FROM_AGE;
            if is_fresh || !(view.is_replaced)(Tree::Entries, relayed.id, relayed.since) {
                self.spread(now, view, &relayed, rng);
            }
            drop(relayed);
            self.own_entries.drop_sent();
        }
    }

    /// `T4`: a record of this member goes to all blocks at once, or, beyond the writer's allowance, to one member that brings it to all.
    fn spread(&mut self, now: Mono, view: &RelayContext<'_>, relayed: &Arc<RelayRecord>, rng: &mut Rng) {
        self.queue_id(now, relayed.record.tree(), relayed.id);
        let ring = tree::ring_after(place_of(view.me));
        let blocks = tree::blocks(view.roster, view.me, ring, self.width);
        if blocks.len() <= 2 || self.pace.take_allowance(now, (relayed.bytes + self.overhead) * blocks.len())
        {
            self.send_to_blocks(now, view, relayed, &blocks);
            return;
        }
        let kept = self.spreader.filter(|spreader| {
            spreader.bytes_left >= relayed.bytes
                && self.can_take_span(now, view, spreader.to)
                && spreader.to != relayed.author()
        });
        let spreader = kept.or_else(|| {
            let fit = |id| id != view.me && id != relayed.author() && self.can_take_span(now, view, id);
            let to = view.roster.pick(rng, 1, fit).pop()?;
            Some(Spreader { to, bytes_left: SPREADER_BYTES.max(relayed.bytes) })
        });
        match spreader {
            Some(Spreader { to, bytes_left }) => {
                self.spreader = Some(Spreader { to, bytes_left: bytes_left - relayed.bytes });
                self.send(now, to, RecordCopy::new(relayed, Purpose::Bring(tree::ring_after(place_of(to)))));
            }
            None => self.send_to_blocks(now, view, relayed, &blocks),
        }
    }

    /// Passes a record on to the members of the span with which it came.
    fn pass_on(&mut self, now: Mono, view: &RelayContext<'_>, relayed: &Arc<RelayRecord>, span: Span) {
        if span.first != span.last {
            self.send_to_blocks(now, view, relayed, &tree::blocks(view.roster, view.me, span, self.width));
        } else if let Some(id) = tree::member_at(view.roster, span.first)
            // A silent member is not reached from here either.
            .filter(|id| *id != view.me && !self.neighbours.is_silent(now, *id))
        {
            self.send(now, id, RecordCopy::new(relayed, Purpose::Help));
        }
    }

    /// Sends a record to one member of each block.
    fn send_to_blocks(
        &mut self,
        now: Mono,
        view: &RelayContext<'_>,
        relayed: &Arc<RelayRecord>,
        blocks: &[tree::Block],
    ) {
        let author = relayed.author();
        for block in blocks {
            let mut fit = block.candidates(view.roster).filter(|id| *id != author && *id != view.me);
            let Some(first) = fit.next() else { continue };
            if block.members == 1 {
                self.send(now, first, RecordCopy::new(relayed, Purpose::Keep));
                continue;
            }
            let head = std::iter::once(first).chain(fit).find(|id| self.can_take_span(now, view, *id));
            self.send(now, head.unwrap_or(first), RecordCopy::new(relayed, Purpose::Bring(block.span)));
        }
    }

    /// Whether this member can be given a span: it is living, knows RELAY, and has answered lately.
    fn can_take_span(&self, now: Mono, view: &RelayContext<'_>, id: MemberId) -> bool {
        view.roster.is_living(id) && !self.older_members.contains(&id) && !self.neighbours.is_silent(now, id)
    }

    fn send(&mut self, now: Mono, to: MemberId, copy: RecordCopy) {
        if !self.neighbours.push(now, to, copy, self.pace.interval(now)) {
            self.metrics.hot_dropped += 1;
        }
    }

    /// How long the oldest entry written here has waited for its first copy to leave; zero if none waits.
    pub fn backlog_age(&self, now: Mono) -> Duration {
        let oldest = self.own_entries.oldest().into_iter().chain(self.batches.oldest_unsent()).min();
        oldest.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Whether all records that this member has sent or passed on are acknowledged, and nothing waits.
    pub fn is_done(&self) -> bool {
        self.on
            && self.older_members.is_empty()
            && self.waiting() + self.under_way.len() + self.to_pass_on.len() == 0
            && self.newcomers.len() + self.returned.len() == 0
            && self.batches.is_empty()
            && self.neighbours.all_answer()
    }

    /// How many entries written here have not left yet, plus how many copies of all records wait.
    pub fn waiting(&self) -> usize {
        self.own_entries.len() + self.neighbours.copies
    }

    /// Checks for tests that counts are right and that tables keep their limits.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn audit(&self) -> Result<(), String> {
        let tables = [
            ("relay neighbours", self.neighbours.len(), neighbours::NEIGHBOURS_MAX),
            ("relay copies", self.neighbours.copies, neighbours::COPIES_MAX),
            ("relay datagrams under way", self.under_way.len(), underway::UNDER_WAY_MAX),
            ("relay spans", self.spans_by_age.len().max(self.spans.len()), SPANS_MAX),
            ("bytes of batches", self.batches.kept_bytes, batches::KEPT_BYTES_MAX),
            ("links for batches", self.batches.links.len(), batches::LINKS_MAX),
            ("relay ids", self.pending_ids.len(), PENDING_IDS_MAX),
            ("relay records taken", self.to_pass_on.len(), TO_PASS_ON_MAX),
            ("newcomers to be told", self.newcomers.len(), TO_PASS_ON_MAX),
            ("members of older versions", self.older_members.len(), self.members_max),
        ];
        match tables.iter().find(|(_, len, max)| len > max) {
            Some((name, len, max)) => Err(format!("{name}: {len}, more than {max}")),
            None => self.neighbours.audit(),
        }
    }
}
