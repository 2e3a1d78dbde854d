//! Reports this member's blocked event loop to its peers, and keeps their reports (`E2` to `E5`).
//!
//! Each member counts *phases*: the number is odd while its event loop is blocked, and even while it runs.
//! Every message carries the sender's phase, and the receiver's phase as far as the sender knows it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use hearsay_base::Backoff;

use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{LoopStatus, Message};
use crate::time::{Mono, millis};

/// How often a blocked member repeats its report.
const REPEAT_INTERVAL: Duration = Duration::from_millis(1_500);
/// A report expires unless it is repeated within this time.
const REPORT_TTL: Duration = Duration::from_secs(5);
/// Delays between retries to the peers that have not acknowledged the current phase.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), REPEAT_INTERVAL);
/// A member notifies this many peers every [`BURST_INTERVAL`].
const BURST_PEERS: usize = 32;
const BURST_INTERVAL: Duration = Duration::from_millis(5);
/// While this many peers are blocked too, a member reports to only [`BURST_PEERS`] peers. Otherwise a cluster
/// that is short of CPU would send a datagram for each pair of members.
const CROWD_SIZE: usize = 8;

/// A peer's report that its event loop is blocked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockReport {
    /// Counts the blocks of the peer's process, from 1.
    pub episode: u32,
    /// For how long the event loop had been blocked, at least, when the peer sent the report.
    pub blocked_ms: u32,
    /// The features that the peer uses. The TypeScript layer defines the bits.
    pub features: u8,
    pub received_at: Mono,
}

/// What a member knows about its own blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnBlocks {
    /// The number of blocks that are over.
    pub episode: u32,
    /// The length of the last one. No peer was told a greater length.
    pub blocked_ms: u32,
    /// Whether no peer can still hold a report about this member.
    pub is_resume_known: bool,
}

struct HeldReport {
    report: BlockReport,
    /// Whether the peer knew this member's current phase when it sent the report (`E4`).
    is_current: bool,
}

/// The reports of blocked event loops, in both directions.
pub(crate) struct BlockedLoops {
    phase: u32,
    /// When the current phase began.
    since: Mono,
    last_blocked_ms: u32,
    features: u8,
    /// The latest phase of each peer that has ever been blocked.
    phases: BTreeMap<MemberId, u32>,
    reports: BTreeMap<MemberId, HeldReport>,
    /// The peers that may hold a report about this member.
    notified: BTreeSet<MemberId>,
    /// The peers in `notified` that have not acknowledged the current phase.
    unacknowledged: BTreeSet<MemberId>,
    /// The peers that the next bursts notify, last first.
    queue: Vec<MemberId>,
    send_at: Mono,
    repeat_at: Mono,
    retries: u32,
    outgoing: Vec<(MemberId, Message)>,
    has_changed: bool,
}

const fn is_blocked(phase: u32) -> bool {
    phase % 2 == 1
}

impl BlockedLoops {
    pub fn new() -> BlockedLoops {
        BlockedLoops {
            phase: 0,
            since: Mono(0),
            last_blocked_ms: 0,
            features: 0,
            phases: BTreeMap::new(),
            reports: BTreeMap::new(),
            notified: BTreeSet::new(),
            unacknowledged: BTreeSet::new(),
            queue: Vec::new(),
            send_at: Mono::FAR,
            repeat_at: Mono::FAR,
            retries: 0,
            outgoing: Vec::new(),
            has_changed: false,
        }
    }

    pub fn add_features(&mut self, features: u8) {
        self.features |= features;
    }

    /// Starts to report that the event loop has been blocked since `since`.
    pub fn handle_blocked(&mut self, now: Mono, since: Mono) {
        if !is_blocked(self.phase) {
            self.begin_phase(now, since);
            self.repeat_at = now;
        }
    }

    /// Withdraws the report.
    pub fn handle_resumed(&mut self, now: Mono) {
        if is_blocked(self.phase) {
            self.last_blocked_ms = self.blocked_ms(now);
            self.begin_phase(now, now);
            self.repeat_at = Mono::FAR;
        }
    }

    fn begin_phase(&mut self, now: Mono, since: Mono) {
        self.phase = self.phase.wrapping_add(1);
        (self.since, self.send_at, self.retries) = (since, now, 0);
        self.queue.clear();
        self.unacknowledged.clone_from(&self.notified);
        self.reports.values_mut().for_each(|held| held.is_current = false);
    }

    fn blocked_ms(&self, now: Mono) -> u32 {
        let blocked_ms = u32::try_from(millis(now.since(self.since))).unwrap_or(u32::MAX);
        if is_blocked(self.phase) { blocked_ms } else { 0 }
    }

    /// Handles the status of a live peer.
    pub fn handle_status(&mut self, now: Mono, from: MemberId, status: LoopStatus) {
        let LoopStatus { wants_ack, phase, seen, blocked_ms, features } = status;
        if phase < self.phases.get(&from).copied().unwrap_or(0) {
            return;
        }
        if phase > 0 {
            self.phases.insert(from, phase);
        }
        let is_current = seen == self.phase;
        let held = self.reports.get(&from).filter(|held| held.is_current).map(|held| held.report.episode);
        let episode = phase.div_ceil(2);
        if !is_blocked(phase) {
            self.has_changed |= self.reports.remove(&from).is_some_and(|held| held.is_current);
        } else if is_current || held != Some(episode) {
            let report = BlockReport { episode, blocked_ms, features, received_at: now };
            self.reports.insert(from, HeldReport { report, is_current });
            self.has_changed |= is_current || held.is_some();
        }
        if wants_ack || (is_blocked(phase) && !is_current) {
            self.send(now, from, !is_current);
        }
        if is_current {
            self.stop_retrying(from);
        }
    }

    fn stop_retrying(&mut self, peer: MemberId) {
        if self.unacknowledged.remove(&peer) && !is_blocked(self.phase) {
            self.notified.remove(&peer);
            self.has_changed |= self.notified.is_empty();
        }
    }

    fn send(&mut self, now: Mono, to: MemberId, wants_ack: bool) {
        if is_blocked(self.phase) && self.notified.insert(to) {
            self.unacknowledged.insert(to);
        }
        let status = LoopStatus {
            wants_ack,
            phase: self.phase,
            seen: self.phases.get(&to).copied().unwrap_or(0),
            blocked_ms: self.blocked_ms(now),
            features: self.features,
        };
        self.outgoing.push((to, Message::EventLoop(status)));
    }

    /// Removes a peer that has died, left or restarted.
    pub fn forget(&mut self, peer: MemberId) {
        self.phases.remove(&peer);
        self.has_changed |= self.reports.remove(&peer).is_some();
        self.stop_retrying(peer);
        self.notified.remove(&peer);
    }

    pub fn deadline(&self) -> Mono {
        let expiries = self.reports.values().map(|held| held.report.received_at + REPORT_TTL);
        expiries.fold(self.send_at, Mono::min)
    }

    pub fn handle_timeout(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        let held = self.reports.len();
        self.reports.retain(|_, held| now < held.report.received_at + REPORT_TTL);
        self.has_changed |= self.reports.len() < held;
        if now < self.send_at {
            return;
        }
        if self.queue.is_empty() {
            self.fill_queue(now, member_table, rng);
        }
        self.send_burst(now, member_table);
        self.send_at = if !self.queue.is_empty() {
            now + BURST_INTERVAL
        } else if self.unacknowledged.is_empty() {
            self.repeat_at
        } else {
            self.retries += 1;
            self.repeat_at.min(now + RETRY_BACKOFF.delay(self.retries - 1))
        };
    }

    fn fill_queue(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        if now >= self.repeat_at {
            self.repeat_at = now + REPEAT_INTERVAL;
            let peers = member_table.live_profiles();
            self.queue = peers.map(|peer| peer.id).filter(|&peer| peer != member_table.my_id()).collect();
            // Members that are blocked together must not all begin with the same peers.
            let first = rng.below(self.queue.len().max(1));
            self.queue.rotate_left(first);
        } else if is_blocked(self.phase) || now < self.since + REPORT_TTL {
            self.queue = self.unacknowledged.iter().copied().collect();
        } else {
            // The report has expired on the peers that never acknowledged.
            self.unacknowledged.clear();
            self.has_changed |= !take(&mut self.notified).is_empty();
        }
    }

    fn send_burst(&mut self, now: Mono, member_table: &MemberTable) {
        let mut sent = 0;
        while sent < BURST_PEERS
            && let Some(peer) = self.queue.pop()
        {
            let is_new = !self.notified.contains(&peer);
            let is_crowded = self.reports.len() >= CROWD_SIZE && self.notified.len() >= BURST_PEERS;
            if !member_table.is_live(peer) || (is_new && (is_crowded || !is_blocked(self.phase))) {
                continue;
            }
            self.send(now, peer, is_new || self.unacknowledged.contains(&peer));
            sent += 1;
        }
    }

    /// The reports that this member may act on.
    pub fn reports(&self) -> impl Iterator<Item = (MemberId, BlockReport)> + '_ {
        self.reports.iter().filter(|(_, held)| held.is_current).map(|(&id, held)| (id, held.report))
    }

    pub fn own(&self) -> OwnBlocks {
        let is_resume_known = !is_blocked(self.phase) && self.notified.is_empty();
        OwnBlocks { episode: self.phase / 2, blocked_ms: self.last_blocked_ms, is_resume_known }
    }

    /// Takes the messages to send.
    pub fn take_outgoing(&mut self) -> Vec<(MemberId, Message)> {
        take(&mut self.outgoing)
    }

    /// Whether a peer or a timer has changed [`BlockedLoops::reports`] or [`BlockedLoops::own`] since the last
    /// call.
    pub fn take_change(&mut self) -> bool {
        take(&mut self.has_changed)
    }
}
