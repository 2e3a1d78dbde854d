//! The fetch queue of anti-entropy: records that other members announced and that are missing here (`S5`, `R4`). A few hundred are
//! requested at a time, and more from members that answer quickly. A request without an answer is repeated, and later goes to the back of
//! the queue.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::member::MemberId;
use crate::record::RumorId;
use crate::tables::{Timed, take_out};
use crate::time::Mono;

/// Repeats of a WANT before it goes to the back of the queue.
const TRIES: u32 = 3;
/// How often a record goes to the back of the queue before it is forgotten, if nothing at all arrives for [`IDLE_TIMEOUT`].
const TRIPS: u8 = 2;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Half of the requests answered within this time: the next time, twice as many are made.
pub(super) const QUICK: Duration = Duration::from_millis(50);
/// The most requests at once, as a multiple of the least.
const WINDOW_GROWTH_MAX: usize = 8;

struct Pending {
    peer: MemberId,
    requested_at: Mono,
    tries: u32,
    trips: u8,
}

/// The records to ask for with WANT, by the member to ask.
pub(super) type WantsByMember = BTreeMap<MemberId, Vec<RumorId>>;

/// What a peer has sent of the records that it was asked for.
#[derive(Clone, Copy)]
struct Answers {
    /// When the last one came.
    last: Mono,
    /// When the latest record that has come was asked for. Records are sent in the order of the requests, so an earlier one that is
    /// missing was lost.
    up_to: Mono,
}

#[derive(Default)]
pub(super) struct FetchQueue {
    pending_min: usize,
    /// How many records are asked for at once, now.
    pending_max: usize,
    /// When records were last taken from the queue.
    pumped_at: Mono,
    answers: BTreeMap<MemberId, Answers>,
    queue_max: usize,
    queue: VecDeque<(RumorId, u8)>,
    queued: BTreeMap<RumorId, MemberId>,
    /// Records that were asked for, each due when its request is to be repeated.
    pending: Timed<RumorId, Pending>,
    open: BTreeMap<MemberId, usize>,
    last_arrived_at: Mono,
    pub dropped: u64,
    /// The peer of this member's session. No other peer takes over its records, because the session would end before they arrive.
    pub session_peer: Option<MemberId>,
    /// How many records of a session's peer were given up.
    pub abandoned: u64,
}

impl FetchQueue {
    pub fn new(pending_max: usize, queue_max: usize) -> FetchQueue {
        let pending_min = pending_max.max(2);
        FetchQueue { pending_min, pending_max: pending_min, queue_max, ..FetchQueue::default() }
    }

    /// How many records of this peer are outstanding.
    pub fn open(&self, peer: MemberId) -> usize {
        self.open.get(&peer).copied().unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.queued.is_empty()
    }

    fn count(&mut self, peer: MemberId, more: bool) {
        let open = self.open.entry(peer).or_default();
        *open = if more { *open + 1 } else { open.saturating_sub(1) };
        if *open == 0 {
            take_out(&mut self.open, &peer);
            take_out(&mut self.answers, &peer);
        }
    }

    /// Whether so many records wait that no more are to be looked for.
    pub fn is_crowded(&self) -> bool {
        self.queued.len() > self.queue_max / 2
    }

    /// If this record is already asked for or queued, asks `peer` for it from now on. False if it is neither.
    fn retarget(&mut self, peer: MemberId, id: RumorId) -> bool {
        let target = match (self.pending.get_mut(&id), self.queued.get_mut(&id)) {
            (Some(pending), _) => &mut pending.peer,
            (None, Some(target)) => target,
            (None, None) => return false,
        };
        if Some(*target) != self.session_peer {
            let old = std::mem::replace(target, peer);
            self.count(old, false);
            self.count(peer, true);
        }
        true
    }

    /// Queues the records that are not under way yet.
    pub fn add(&mut self, peer: MemberId, ids: &[RumorId]) {
        for &id in ids {
            if self.retarget(peer, id) {
                continue;
            }
            if self.queued.len() >= self.queue_max {
                self.dropped += 1;
                continue;
            }
            self.queue.push_back((id, 0));
            self.queued.insert(id, peer);
            self.count(peer, true);
        }
    }

    /// Returns the records that may be asked of this peer in the message that is being written. The rest is queued.
    pub fn admit(&mut self, now: Mono, wait: Duration, peer: MemberId, ids: &[RumorId]) -> Vec<RumorId> {
        let mut requested = Vec::new();
        for &id in ids {
            if self.queue.is_empty() && self.pending.len() < self.pending_max && !self.retarget(peer, id) {
                self.count(peer, true);
                self.pending.insert(id, now + wait, Pending { peer, requested_at: now, tries: 0, trips: 0 });
                requested.push(id);
            } else {
                self.add(peer, &[id]);
            }
        }
        requested
    }

    /// Takes records from the queue, but only once half of the requests are answered, so that each WANT carries many ids.
    pub fn pump(&mut self, now: Mono, wait: impl Fn(MemberId) -> Duration) -> WantsByMember {
        let mut asks = WantsByMember::new();
        if self.pending.len() > self.pending_max / 2 {
            return asks;
        }
        if !self.queue.is_empty() {
            if now.since(self.pumped_at) < QUICK {
                self.pending_max = (self.pending_max * 2).min(self.pending_min * WINDOW_GROWTH_MAX);
            }
            self.pumped_at = now;
        }
        while self.pending.len() < self.pending_max {
            let Some((id, trips)) = self.queue.pop_front() else { break };
            let Some(peer) = take_out(&mut self.queued, &id) else { continue };
            self.pending.insert(id, now + wait(peer), Pending { peer, requested_at: now, tries: 0, trips });
            asks.entry(peer).or_default().push(id);
        }
        asks
    }

    /// A record arrived. Returns the member that was to send it, if it was asked for or waiting.
    pub fn arrived(&mut self, now: Mono, id: RumorId) -> Option<MemberId> {
        let peer = match self.pending.remove(&id) {
            Some(pending) => {
                let new = Answers { last: now, up_to: pending.requested_at };
                let answers = self.answers.entry(pending.peer).or_insert(new);
                (answers.last, answers.up_to) = (now, answers.up_to.max(pending.requested_at));
                pending.peer
            }
            None => take_out(&mut self.queued, &id)?,
        };
        self.last_arrived_at = now;
        self.count(peer, false);
        Some(peer)
    }

    /// This peer does not have the record. True if it was the one to ask, and no other peer has announced it since.
    pub fn refused(&mut self, now: Mono, peer: MemberId, id: RumorId) -> bool {
        let requested = self.pending.get(&id).map(|p| p.peer).or(self.queued.get(&id).copied());
        requested == Some(peer) && self.arrived(now, id).is_some()
    }

    pub fn deadline(&self) -> Mono {
        self.pending.deadline()
    }

    /// Returns the records to ask for again.
    pub fn handle_timeout(&mut self, now: Mono, wait: impl Fn(MemberId) -> Duration) -> WantsByMember {
        let mut asks = WantsByMember::new();
        while let Some((id, _, mut pending)) = self.pending.take_due(now) {
            let (answers, wait) = (self.answers.get(&pending.peer).copied(), wait(pending.peer));
            if let Some(answers) = answers.filter(|a| a.up_to <= pending.requested_at && now < a.last + wait)
            {
                // The peer is still sending what was asked for before.
                self.pending.insert(id, answers.last + wait, pending);
                continue;
            }
            self.pending_max = self.pending_min;
            if pending.tries < TRIES {
                pending.tries += 1;
                pending.requested_at = now;
                asks.entry(pending.peer).or_default().push(id);
                self.pending.insert(id, now + wait * (1 << pending.tries), pending);
            } else if pending.trips < TRIPS || now.since(self.last_arrived_at) < IDLE_TIMEOUT {
                self.queue.push_back((id, pending.trips.saturating_add(1)));
                self.queued.insert(id, pending.peer);
            } else {
                self.abandoned += u64::from(Some(pending.peer) == self.session_peer);
                self.count(pending.peer, false);
            }
        }
        asks
    }

    /// Forgets the records that this peer was to send.
    pub fn forget(&mut self, peer: MemberId) {
        let gone: Vec<RumorId> =
            self.pending.iter().filter(|(_, p)| p.peer == peer).map(|(id, _)| *id).collect();
        for id in gone {
            self.pending.remove(&id);
        }
        self.queued.retain(|_, target| *target != peer);
        let queued = &self.queued;
        self.queue.retain(|(id, _)| queued.contains_key(id));
        take_out(&mut self.open, &peer);
        take_out(&mut self.answers, &peer);
    }
}
