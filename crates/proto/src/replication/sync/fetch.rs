//! The fetch queue: records that peers announced during anti-entropy, and that this member lacks (`S5`,
//! `R4`).
//!
//! A window of a few hundred records is requested at a time, and it grows if peers respond quickly. The
//! stream to a far peer has a much larger window, because each window costs a round trip. An unanswered request
//! is retried, and then moved to the back of the queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use hearsay_base::Backoff;

use super::outgoing::QUEUED_RECORDS_MAX;
use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::tables::{Timed, remove_and_shrink};
use crate::time::Mono;

/// Maximum retries of the request for a record, before the record moves to the back of the fetch queue.
const RETRIES_MAX: u32 = 3;
/// A record is abandoned once it has been requeued this many times, and no record at all has arrived for
/// [`IDLE_TIMEOUT`].
const REQUEUES_MAX: u8 = 2;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of concurrent record requests (the window) doubles if half of them are answered within this
/// time.
pub(super) const FAST_RESPONSE_TIME: Duration = Duration::from_millis(50);
/// The maximum number of concurrent record requests, as a multiple of the initial number.
const WINDOW_GROWTH_MAX: usize = 8;
/// The window on a stream to a far peer: as many records as the peer queues. TCP paces the responses.
pub(super) const FAR_STREAM_WINDOW: usize = QUEUED_RECORDS_MAX;
/// A large window is refilled as soon as this many records have arrived, which keeps a long link busy.
const REFILL_RECORDS: usize = 2_048;

struct PendingFetch {
    peer: MemberId,
    requested_at: Mono,
    retries: u32,
    requeues: u8,
}

/// The IDs of the records to request, grouped by the peer to ask.
pub(super) type WantsByMember = BTreeMap<MemberId, Vec<RumorId>>;

/// A peer's progress in sending the requested records.
#[derive(Clone, Copy)]
struct PeerProgress {
    /// When the last record arrived.
    last: Mono,
    /// The latest request time among the records that have arrived. Peers send in request order, so any
    /// missing record that was requested earlier is lost.
    up_to: Mono,
}

#[derive(Default)]
pub(super) struct FetchQueue {
    pending_min: usize,
    /// The current window: how many records may be requested concurrently.
    pending_max: usize,
    /// The peers to which [`FAR_STREAM_WINDOW`] applies instead.
    pub far_streams: BTreeSet<MemberId>,
    /// When records were last taken from the queue.
    refilled_at: Mono,
    progress: BTreeMap<MemberId, PeerProgress>,
    queue_max: usize,
    queue: VecDeque<(RumorId, u8)>,
    queued: BTreeMap<RumorId, MemberId>,
    /// The requested records, each with its retry deadline.
    pending: Timed<RumorId, PendingFetch>,
    outstanding_by_peer: BTreeMap<MemberId, usize>,
    last_arrived_at: Mono,
    pub dropped: u64,
    /// The peer in the anti-entropy session that this member is running. Records expected from this peer are
    /// never reassigned to another, or the session would end before they arrive.
    pub session_peer: Option<MemberId>,
    /// The number of records that were expected from `session_peer` and were abandoned after too many
    /// retries.
    pub abandoned: u64,
}

impl FetchQueue {
    pub fn new(pending_max: usize, queue_max: usize) -> FetchQueue {
        let pending_min = pending_max.max(2);
        FetchQueue { pending_min, pending_max: pending_min, queue_max, ..FetchQueue::default() }
    }

    /// The number of records that are requested from this peer, or queued to be.
    pub fn outstanding_count(&self, peer: MemberId) -> usize {
        self.outstanding_by_peer.get(&peer).copied().unwrap_or(0)
    }

    /// The number of records that are requested or queued.
    pub fn len(&self) -> usize {
        self.pending.len() + self.queued.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.queued.is_empty()
    }

    fn update_outstanding_count(&mut self, peer: MemberId, more: bool) {
        let open = self.outstanding_by_peer.entry(peer).or_default();
        *open = if more { *open + 1 } else { open.saturating_sub(1) };
        if *open == 0 {
            remove_and_shrink(&mut self.outstanding_by_peer, &peer);
            remove_and_shrink(&mut self.progress, &peer);
        }
    }

    /// A record is requested from `peer` only while fewer than this many requests are unanswered.
    fn window(&self, peer: MemberId) -> usize {
        if self.far_streams.contains(&peer) { FAR_STREAM_WINDOW } else { self.pending_max }
    }

    /// The window for the peer of the next queued record.
    fn next_window(&self) -> usize {
        if self.far_streams.is_empty() {
            return self.pending_max;
        }
        let peer = self.queue.front().and_then(|(id, _)| self.queued.get(id));
        // A record that has arrived while it was queued has no peer, and must not hold up the others.
        peer.map_or(FAR_STREAM_WINDOW, |peer| self.window(*peer))
    }

    /// Whether the fetch queue is so long that anti-entropy should stop looking for more missing records.
    pub fn is_backlogged(&self) -> bool {
        self.queued.len() > self.queue_max / 2
    }

    /// If the record is already requested or queued, makes `peer` the member to fetch it from and returns
    /// `true`.
    fn reassign_record(&mut self, peer: MemberId, id: RumorId) -> bool {
        let target = match (self.pending.get_mut(&id), self.queued.get_mut(&id)) {
            (Some(pending), _) => &mut pending.peer,
            (None, Some(target)) => target,
            (None, None) => return false,
        };
        if Some(*target) != self.session_peer {
            let old = std::mem::replace(target, peer);
            self.update_outstanding_count(old, false);
            self.update_outstanding_count(peer, true);
        }
        true
    }

    /// Queues the records that are not already queued or requested.
    pub fn add(&mut self, peer: MemberId, ids: &[RumorId]) {
        for &id in ids {
            if self.reassign_record(peer, id) {
                continue;
            }
            if self.queued.len() >= self.queue_max {
                self.dropped += 1;
                continue;
            }
            self.queue.push_back((id, 0));
            self.queued.insert(id, peer);
            self.update_outstanding_count(peer, true);
        }
    }

    /// Starts fetching these records from `peer`. Returns the IDs that the caller must request now, as many
    /// as the limit on concurrent requests allows. Queues the rest.
    pub fn admit(&mut self, now: Mono, wait: Duration, peer: MemberId, ids: &[RumorId]) -> Vec<RumorId> {
        let mut requested = Vec::new();
        for &id in ids {
            if self.queue.is_empty()
                && self.pending.len() < self.window(peer)
                && !self.reassign_record(peer, id)
            {
                self.update_outstanding_count(peer, true);
                self.pending.insert(
                    id,
                    now + wait,
                    PendingFetch { peer, requested_at: now, retries: 0, requeues: 0 },
                );
                requested.push(id);
            } else {
                self.add(peer, &[id]);
            }
        }
        requested
    }

    /// Takes queued records up to the limit on concurrent requests, and returns their IDs for the caller to
    /// request. Waits until half of the limit or [`REFILL_RECORDS`] are free, so that each request message
    /// carries many IDs.
    pub fn refill_window(&mut self, now: Mono, wait: impl Fn(MemberId) -> Duration) -> WantsByMember {
        let mut wants = WantsByMember::new();
        let window = self.next_window();
        if self.pending.len() + window.div_ceil(2).min(REFILL_RECORDS) > window {
            return wants;
        }
        if !self.queue.is_empty() {
            if now.since(self.refilled_at) < FAST_RESPONSE_TIME {
                self.pending_max = (self.pending_max * 2).min(self.pending_min * WINDOW_GROWTH_MAX);
            }
            self.refilled_at = now;
        }
        while self.pending.len() < self.next_window() {
            let Some((id, requeues)) = self.queue.pop_front() else { break };
            let Some(peer) = remove_and_shrink(&mut self.queued, &id) else { continue };
            self.pending.insert(
                id,
                now + wait(peer),
                PendingFetch { peer, requested_at: now, retries: 0, requeues },
            );
            wants.entry(peer).or_default().push(id);
        }
        wants
    }

    /// Marks a record as received. Returns the peer that it was expected from, if it was requested or queued.
    pub fn arrived(&mut self, now: Mono, id: RumorId) -> Option<MemberId> {
        if self.pending.is_empty() && self.queued.is_empty() {
            return None;
        }
        let peer = match self.pending.remove(&id) {
            Some(pending) => {
                let new = PeerProgress { last: now, up_to: pending.requested_at };
                let progress = self.progress.entry(pending.peer).or_insert(new);
                (progress.last, progress.up_to) = (now, progress.up_to.max(pending.requested_at));
                pending.peer
            }
            None => remove_and_shrink(&mut self.queued, &id)?,
        };
        self.last_arrived_at = now;
        self.update_outstanding_count(peer, false);
        Some(peer)
    }

    /// Handles a peer's response that it lacks a requested record. If the record was still expected from that
    /// peer, stops fetching it and returns `true`.
    pub fn handle_missing(&mut self, now: Mono, peer: MemberId, id: RumorId) -> bool {
        let requested = self.pending.get(&id).map(|p| p.peer).or(self.queued.get(&id).copied());
        requested == Some(peer) && self.arrived(now, id).is_some()
    }

    pub fn deadline(&self) -> Mono {
        self.pending.deadline()
    }

    /// Returns the overdue records to request again.
    pub fn handle_timeout(&mut self, now: Mono, wait: impl Fn(MemberId) -> Duration) -> WantsByMember {
        let mut wants = WantsByMember::new();
        while let Some((id, _, mut pending)) = self.pending.take_due(now) {
            let (progress, wait) = (self.progress.get(&pending.peer).copied(), wait(pending.peer));
            if let Some(progress) =
                progress.filter(|a| a.up_to <= pending.requested_at && now < a.last + wait)
            {
                // Wait longer instead of retrying, because the peer is still sending records from earlier
                // requests.
                self.pending.insert(id, progress.last + wait, pending);
                continue;
            }
            self.pending_max = self.pending_min;
            if pending.retries < RETRIES_MAX {
                pending.retries += 1;
                pending.requested_at = now;
                wants.entry(pending.peer).or_default().push(id);
                let timeout = Backoff::with_doublings(wait, RETRIES_MAX).delay(pending.retries);
                self.pending.insert(id, now + timeout, pending);
            } else if pending.requeues < REQUEUES_MAX || now.since(self.last_arrived_at) < IDLE_TIMEOUT {
                self.queue.push_back((id, pending.requeues.saturating_add(1)));
                self.queued.insert(id, pending.peer);
            } else {
                self.abandoned += u64::from(Some(pending.peer) == self.session_peer);
                self.update_outstanding_count(pending.peer, false);
            }
        }
        wants
    }

    /// Stops fetching the records that are expected from this peer.
    pub fn forget(&mut self, peer: MemberId) {
        let gone: Vec<RumorId> =
            self.pending.iter().filter(|(_, p)| p.peer == peer).map(|(id, _)| *id).collect();
        for id in gone {
            self.pending.remove(&id);
        }
        self.queued.retain(|_, target| *target != peer);
        let queued = &self.queued;
        self.queue.retain(|(id, _)| queued.contains_key(id));
        remove_and_shrink(&mut self.outstanding_by_peer, &peer);
        remove_and_shrink(&mut self.progress, &peer);
        self.far_streams.remove(&peer);
    }
}
