//! Sends each new rumor to a few random peers without waiting for the next gossip round. This first send is
//! called a *flush* (`R2`).
//!
//! All chosen peers normally get the same datagrams. A large flush is *striped* instead: each datagram goes
//! to only one peer.

use std::time::Duration;

use super::Rumors;
use super::content::{PayloadBuilder, PendingPayload};
use super::hot::{Item, Rumor, STATEMENTS, UNSENT_QUEUES};
use crate::rng::Rng;
use crate::shared::budget::{Budget, Class};
use crate::shared::config::{GossipOptions, Style};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// Minimum interval between two sends of new rumors (flushes) from the same queue.
const FLUSH_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Maximum random delay before new rumors are first sent.
const FLUSH_JITTER: Duration = Duration::from_millis(5);
/// If the new records need more than this many datagrams, each datagram goes to only one of the chosen peers
/// instead of to all of them.
const STRIPE_THRESHOLD_DATAGRAMS: usize = 4;

/// The send state for one class of rumors. Queue 0 has liveness statements and member records, and queue 1 has
/// state entries.
pub(super) struct FlushQueue {
    pub class: Class,
    due: Mono,
    last_flush_at: Option<Mono>,
    /// Whether new rumors are currently being sent.
    active: bool,
    /// The peers that receive the new rumors in the current flush.
    peers: Vec<MemberId>,
    /// Whether each datagram of the current flush goes to only one of `peers`.
    striped: bool,
    /// Whether a datagram had to wait for bandwidth since `peers` were chosen.
    pub stalled: bool,
    pub pending: Option<PendingPayload>,
    /// When there will be enough bandwidth to send the `pending` datagram.
    pub bandwidth_available_at: Mono,
    /// The sequence numbers of the rumors that the current gossip round still has to send, in reverse order.
    pub tick: Vec<u64>,
    /// Whether the last datagram repeated older rumors for a gossip round. If so, new rumors go next, so that
    /// neither kind starves.
    pub built_tick_last: bool,
}

impl FlushQueue {
    pub fn new(class: Class) -> FlushQueue {
        FlushQueue {
            class,
            due: Mono::FAR,
            last_flush_at: None,
            active: false,
            peers: Vec::new(),
            striped: false,
            stalled: false,
            pending: None,
            bandwidth_available_at: Mono::FAR,
            tick: Vec::new(),
            built_tick_last: false,
        }
    }

    /// Schedules the sending of new rumors, unless it is already scheduled or in progress. Sending starts
    /// after a random delay of up to [`FLUSH_JITTER`], and at least [`FLUSH_INTERVAL_MIN`] after the previous
    /// flush.
    pub fn schedule(&mut self, now: Mono, rng: &mut Rng) {
        if self.due == Mono::FAR && !self.active {
            let after_gap = self.last_flush_at.map_or(Mono(0), |last| last + FLUSH_INTERVAL_MIN);
            self.due = after_gap.max(now + rng.up_to(FLUSH_JITTER));
        }
    }

    pub fn is_due(&self, now: Mono) -> bool {
        now >= self.due
    }

    /// Moves a scheduled flush forward to `now`, so that it can share datagrams with the other queue's flush.
    pub fn bring_forward(&mut self, now: Mono) {
        if self.due != Mono::FAR {
            self.due = now;
        }
    }

    pub fn deadline(&self) -> Mono {
        if self.pending.is_some() { self.bandwidth_available_at } else { self.due }
    }
}

/// Adds a rumor to a datagram. If `in_full` is set, a record is added with its contents, and otherwise only
/// its ID is announced. Returns `false` if the rumor does not fit.
pub(super) fn add_to_datagram(content: &mut PayloadBuilder, rumor: &Rumor, in_full: bool) -> bool {
    match &rumor.item {
        Item::Statement(statement) => content.add_statement(statement),
        Item::Record(record, _) if in_full && !rumor.large => {
            let bytes = rumor.bytes as usize;
            content.fits_record(bytes) && content.add_record(rumor.hop, record.clone(), bytes)
        }
        Item::Record(_, id) => content.add_id(*id, rumor.large),
    }
}

impl Rumors {
    /// Whether entries travel only in gossip rounds, so that each hop can take a whole interval.
    pub fn waits_for_rounds(&self) -> bool {
        self.gossip.style == Style::Pull || !self.gossip.flush
    }

    /// Whether new entries go to `peer` without waiting for a gossip round.
    pub fn flushes_entries_to(&self, peer: MemberId, member_table: &MemberTable) -> bool {
        self.gossip.flush && self.announces_entries_to(peer, member_table)
    }

    /// Starts sending a queue's new rumors when they are due, and stops when none are left. Returns whether
    /// there is a datagram to build.
    pub(super) fn advance_flush(
        &mut self,
        tree: usize,
        now: Mono,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> bool {
        let waiting = self.hot.has_unsent(tree);
        let payload = self.hot.unsent_record_bytes(tree);
        let state = &mut self.flush_queues[tree];
        if !waiting {
            if state.active {
                state.last_flush_at = Some(now);
                state.active = false;
            }
            state.due = Mono::FAR;
            return false;
        }
        if !state.active && now < state.due {
            return false;
        }
        // A flush that had to wait for bandwidth picks new peers, as if it had just started.
        if !state.active || state.stalled {
            state.active = true;
            state.stalled = false;
            state.due = Mono::FAR;
            state.striped = payload > STRIPE_THRESHOLD_DATAGRAMS * self.max_payload;
            let mut peers = flush_peers(&self.gossip, member_table, rng);
            peers.retain(|id| tree == 0 || self.flushes_entries_to(*id, member_table));
            self.flush_queues[tree].peers = peers;
        }
        true
    }

    /// Builds the next datagram of rumors that have not been sent yet.
    pub(super) fn build_flush(
        &mut self,
        tree: usize,
        now: Mono,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> PendingPayload {
        let mut content = PayloadBuilder::new(self.max_payload);
        let class = self.flush_queues[tree].class;
        let peers = self.flush_queues[tree].peers.clone();
        if tree == 0 {
            self.fill_from_queue(&mut content, STATEMENTS);
        }
        if self.flush_queues[tree].striped && !content.has_statements() {
            let (in_full, ids) = UNSENT_QUEUES[tree];
            let older_ids = match (self.hot.oldest_unsent(in_full), self.hot.oldest_unsent(ids)) {
                (Some(payload), Some(id)) => id < payload,
                (None, _) => true,
                (_, None) => false,
            };
            if older_ids {
                self.fill_from_queue(&mut content, ids);
                return PendingPayload { to: peers, content, class };
            }
            let full = !self.fill_from_queue(&mut content, in_full);
            if full {
                let one = rng.below(peers.len());
                return PendingPayload { to: peers.into_iter().skip(one).take(1).collect(), content, class };
            }
        }
        self.fill_oldest_first(&mut content, tree);
        let may_piggyback_entries = tree == 0
            && !self.waits_for_rounds()
            && self.flush_queues[1].pending.is_none()
            && self.hot.unsent_record_bytes(1) <= STRIPE_THRESHOLD_DATAGRAMS * self.max_payload
            && budget.available(now, Class::Entries) >= (self.max_payload + self.overhead) * peers.len();
        if may_piggyback_entries && self.hot.has_unsent(1) {
            self.fill_oldest_first(&mut content, 1);
            self.flush_queues[1].last_flush_at = Some(now);
        }
        PendingPayload { to: peers, content, class }
    }

    /// Fills the datagram with records and record IDs that have not been sent yet, oldest first.
    fn fill_oldest_first(&mut self, content: &mut PayloadBuilder, tree: usize) {
        let (in_full, ids) = UNSENT_QUEUES[tree];
        let (mut payloads_fit, mut ids_fit) = (true, true);
        loop {
            let payload = self.hot.oldest_unsent(in_full).filter(|_| payloads_fit);
            let id = self.hot.oldest_unsent(ids).filter(|_| ids_fit);
            match (payload, id) {
                (None, None) => return,
                (Some(p), i) if i.is_none_or(|i| p < i) => payloads_fit = self.add_rumor(content, p),
                (_, Some(i)) => ids_fit = self.add_rumor(content, i),
                (Some(_), None) => return,
            }
        }
    }

    /// Fills the datagram with the unsent rumors of one queue, oldest first. Returns `false` if some did not
    /// fit.
    fn fill_from_queue(&mut self, content: &mut PayloadBuilder, queue: usize) -> bool {
        while let Some(number) = self.hot.oldest_unsent(queue) {
            if !self.add_rumor(content, number) {
                return false;
            }
        }
        true
    }

    fn add_rumor(&mut self, content: &mut PayloadBuilder, number: u64) -> bool {
        let fits = self.hot.get(number).is_none_or(|rumor| add_to_datagram(content, rumor, rumor.in_full));
        if fits {
            self.metrics.hot_dropped += self.hot.mark_flushed(number);
        }
        fits
    }
}

/// Picks the random peers to which new rumors are first sent.
///
/// If the relay tree is enabled, one of the peers is the next member on the ring of member IDs. Every member
/// follows some other member, so none depends on a random pick or has to wait for the next gossip round.
fn flush_peers(gossip: &GossipOptions, member_table: &MemberTable, rng: &mut Rng) -> Vec<MemberId> {
    let mut peers = member_table.pick_gossip_targets(rng, gossip.flush_peers);
    let next = member_table.next_on_ring().filter(|next| gossip.has_tree() && !peers.contains(next));
    if let (Some(next), [_, .., last]) = (next, peers.as_mut_slice()) {
        *last = next;
    }
    peers
}
