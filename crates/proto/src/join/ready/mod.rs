//! Decides when a member is *synced*, meaning that it has joined and has the full state (`J1`). Identifiers
//! call this *ready*, after `cluster.ready()`.
//!
//! A joining member is synced once it has pulled all entries from a synced member, or its entries match that
//! member's. A member that bootstrapped a cluster is synced:
//!
//! - immediately, if it is its only seed;
//! - after [`OTHER_SEEDS_TIMEOUT`], if it is one of several seeds, because the others may be gone
//!   permanently;
//! - otherwise only when a seed responds, because a cluster may be running that it cannot reach yet.
//!
//! The same waits apply to members that have found only each other, such as workers that share a port.
//!
//! Many platforms add a process to DNS, or start the next one, only after its readiness probe passes. A
//! waiting member may therefore accept traffic before it is synced, once it knows that no process runs at its
//! seeds ([`Join::may_serve`]).

mod peers;
mod sources;

use std::time::Duration;

use super::{Join, JoinAction, Phase};
use crate::census::{Census, SeedState, SyncWait};
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{CLOCK_AHEAD_MAX, Mono, Now, Second, Stamp, Wall};
use crate::wire::Compared;
use peers::PeerSyncStatus;

/// A member that has joined but still lacks the full state downloads all entries again at this interval.
pub(super) const PULL_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum share of a member's bandwidth for answering requests to compare entries, even if all members send
/// them. The answers bypass the bandwidth budget, so the requesters must limit their rate.
const COMPARISON_BANDWIDTH_SHARE: f64 = 1.0 / 8.0;

/// A member that has bootstrapped alone delays reporting its state as complete for this long, after each sign
/// of an existing cluster that it cannot join.
const UNJOINABLE_CLUSTER_WAIT: Duration = Duration::from_secs(30);

/// If DNS has no address for any seed, a member waits this long and then considers its own state complete.
/// This breaks a deadlock: DNS may list only processes that pass their readiness probe, and the probe may
/// wait for `ready()`.
const SEEDS_MISSING_FROM_DNS_TIMEOUT: Duration = Duration::from_secs(25);

/// A member that is itself a seed waits this long for the other seeds to resolve and respond, and then
/// considers its own state complete.
const OTHER_SEEDS_TIMEOUT: Duration = Duration::from_secs(10);

/// For this long after joining, a member that has no entries yet declines to serve downloads, so that joining
/// members try another peer. Afterwards it serves them, because a member with too much clock skew to compare
/// entries can become synced only through a download.
const DECLINE_PULLS_PERIOD: Duration = Duration::from_secs(5);

/// For this many seconds after starting, a member compares its current entries with its peers, instead of a
/// snapshot from a few seconds ago. After that, gossip delivers all new writes to the member, so anti-entropy
/// needs to cover only older snapshots.
const COMPARE_CURRENT_ENTRIES_SECS: u32 = 2;

/// How this member found that its entries match a peer's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Matched {
    /// The Merkle root in the peer's heartbeat equals the local one.
    Beat,
    /// The peer's response to a heartbeat reported that the Merkle roots are equal.
    Ack,
    /// An anti-entropy session transferred all differences.
    Session,
}

/// Whether this member is *synced*, meaning that it has the cluster's full state, and what it is still
/// waiting for.
pub(super) struct Readiness {
    /// Whether this member has the full state, or bootstrapped the cluster and needed none.
    pub(super) ready: bool,
    /// Whether [`JoinAction::Ready`](super::JoinAction::Ready) has been emitted.
    is_reported: bool,
    /// When this member started looking for peers.
    pub(super) since: Mono,
    /// Since when DNS has had no address for any seed. [`Mono::FAR`] if a seed has an address, or if the
    /// lookup failed.
    unlisted_since: Mono,
    /// Since when no process has been running at any seed address. [`Mono::FAR`] if a process may be running.
    vacant_since: Mono,
    /// Whether this member may accept traffic while it is still waiting for its seeds.
    serves: bool,
    /// Whether the latest census kept this member from becoming synced with its peers.
    is_held: bool,
    /// Whether this member has met another seed or a saved peer.
    has_found_cluster: bool,
    /// Whether the port that this member shares has been among its seeds.
    pub(super) shares_seed_port: bool,
    /// Whether any peer has been able to compare entries with this member, which requires similar clocks.
    comparable: bool,
    /// When to download all entries again if no peer has been able to compare entries by then; [`Mono::FAR`]
    /// if not needed.
    pub(super) pull_at: Mono,
    /// Until this time, a member that has bootstrapped alone does not become synced, because it has seen
    /// signs of a cluster that it cannot join.
    unjoinable_until: Mono,
    /// The newest timestamp among the entries that were rejected for being ahead of the local clock, and are
    /// still missing. 0 if there are none.
    refused_until: Second,
    /// When this member last started, dropped its entries or ran out of store capacity. Matching a peer in a
    /// snapshot from before this time does not prove that the state is complete.
    incomplete_at: Now,
    /// The newest timestamp among the entries received before becoming synced. This member may never have
    /// seen earlier versions of those entries, so its snapshots from before this time are unreliable.
    complete_from: Second,
    /// When the join finished, with or without the entries.
    pub(super) joined_at: Mono,
    /// Earliest time to download all entries from a peer with the full state, if one is found after joining.
    pub(super) pull_ready_at: Mono,
    peers: PeerSyncStatus,
    /// Bytes per second that one member may spend on answering requests to compare entries.
    answer_rate: f64,
    /// Whether a downloaded entry was dropped because the store was full. Cleared when this member's entries
    /// next match a peer's.
    is_store_full: bool,
}

impl Readiness {
    pub(super) fn new(now: Now, bytes_per_second_max: u64) -> Readiness {
        Readiness {
            ready: false,
            is_reported: false,
            since: now.mono,
            unlisted_since: Mono::FAR,
            vacant_since: Mono::FAR,
            serves: false,
            is_held: false,
            has_found_cluster: false,
            shares_seed_port: false,
            comparable: false,
            pull_at: Mono::FAR,
            unjoinable_until: Mono(0),
            refused_until: Second(0),
            incomplete_at: now,
            complete_from: Second(0),
            joined_at: Mono(0),
            pull_ready_at: Mono(0),
            peers: PeerSyncStatus::default(),
            answer_rate: bytes_per_second_max as f64 * COMPARISON_BANDWIDTH_SHARE,
            is_store_full: false,
        }
    }

    /// The time of the oldest snapshot in which matching a peer proves that this member's state is complete.
    /// Moves back if the wall clock is set back.
    fn earliest_conclusive_snapshot(&self, now: Now) -> Second {
        let passed_ms = now.mono.since(self.incomplete_at.mono).as_millis() as u64;
        self.incomplete_at.wall.min(Wall(now.wall.0.saturating_sub(passed_ms))).second()
    }

    /// Marks this member as synced without emitting an event, for simulations.
    pub(super) fn adopt(&mut self) {
        (self.ready, self.is_reported) = (true, true);
    }

    /// Whether entries are missing that were rejected because the local clock was behind.
    pub(super) fn lacks_entries(&self) -> bool {
        self.refused_until > Second(0)
    }

    /// Marks this member as not synced, because its entries are incomplete and will be downloaded again.
    pub(super) fn reset(&mut self, now: Now) {
        (self.ready, self.is_store_full) = (false, false);
        self.incomplete_at = now;
    }
}

impl Join {
    /// Whether this member has joined or bootstrapped a cluster.
    pub(super) fn has_joined_or_bootstrapped(&self) -> bool {
        matches!(self.phase, Phase::Bootstrapped | Phase::Joined)
    }

    /// Whether this member is synced: it is in the cluster and has the full state.
    pub fn is_ready(&self) -> bool {
        self.readiness.ready && !self.is_joining() && self.phase != Phase::Stopped
    }

    /// Whether this member has the full state. In a cluster where no member has it yet, matching the entries
    /// of one peer is enough.
    pub fn is_synced_or_matched(&self) -> bool {
        let peers = &self.readiness.peers;
        self.is_ready() || self.awaits_match() && peers.has_matched && !peers.knows_of_synced_member()
    }

    /// Whether this member has the full state, or lacks only entries that it must reject because its clock is
    /// behind or its store is full.
    pub fn has_all_it_can_store(&self) -> bool {
        let lacks = self.readiness.lacks_entries() || self.is_store_full();
        self.is_ready() || self.phase == Phase::Joined && lacks
    }

    /// Whether this member is ready for traffic: it has the full state, or no process has been running at its
    /// seeds for [`OTHER_SEEDS_TIMEOUT`]. Locks, job claims and other users of the state still wait for
    /// [`Join::is_ready`].
    pub fn may_serve(&self) -> bool {
        self.is_ready() || self.readiness.serves && self.is_searching()
    }

    /// Whether this member has met peers, but cannot become synced with them because they have found no seed.
    pub fn is_held_by_census(&self) -> bool {
        self.readiness.is_held
            && self.phase != Phase::Stopped
            && !self.readiness.peers.knows_of_synced_member()
    }

    /// Whether this member's join has found no cluster, and the member is not synced yet.
    pub(super) fn is_searching(&self) -> bool {
        self.phase == Phase::Bootstrapped && !self.readiness.ready || self.is_held_by_census()
    }

    /// When members that have found only each other stop waiting for their seeds.
    fn wait_ends_at(&self, wait: SyncWait) -> Mono {
        let Readiness { since, unlisted_since, unjoinable_until, .. } = self.readiness;
        match wait {
            SyncWait::None => Mono(0),
            SyncWait::Search => (since + OTHER_SEEDS_TIMEOUT).max(unjoinable_until),
            SyncWait::Listing => (unlisted_since + SEEDS_MISSING_FROM_DNS_TIMEOUT).max(unjoinable_until),
            SyncWait::Seed => Mono::FAR,
        }
    }

    /// Decides whether this member may become synced by matching peers that are not synced either. Call it
    /// before [`Join::take_comparisons`].
    pub fn apply_census(&mut self, now: Mono, census: &Census, roster: &Roster) {
        let readiness = &mut self.readiness;
        readiness.has_found_cluster = readiness.has_found_cluster || self.seeds.has_found_peer(roster);
        if !self.is_seed && census.has(SeedState::Own) && !readiness.shares_seed_port {
            (readiness.shares_seed_port, readiness.since) = (true, now);
        }
        self.readiness.is_held =
            !self.readiness.has_found_cluster && now < self.wait_ends_at(census.sync_wait());
    }

    /// Tracks for how long no process has been running at any seed, and lets this member accept traffic after
    /// [`OTHER_SEEDS_TIMEOUT`].
    pub fn check_seeds_vacant(&mut self, now: Mono, census: &Census) {
        if !self.is_searching() || self.readiness.serves {
            return;
        }
        let readiness = &mut self.readiness;
        if !census.is_vacant() {
            readiness.vacant_since = Mono::FAR;
            return;
        }
        readiness.vacant_since = readiness.vacant_since.min(now);
        readiness.serves =
            readiness.vacant_since + OTHER_SEEDS_TIMEOUT <= now && readiness.unjoinable_until <= now;
    }

    /// Records that this member is one of its own seeds. Restarts the wait for the other seeds, because they
    /// may only just have resolved.
    pub(super) fn become_seed(&mut self, now: Mono) {
        if !std::mem::replace(&mut self.is_seed, true) {
            self.readiness.since = now;
        }
    }

    /// Updates the timers that limit the wait for the seeds, after a DNS lookup of the seeds.
    pub(super) fn record_seeds(&mut self, now: Mono, roster: &Roster) {
        if self.seeds.includes_me(roster.me().address()) {
            self.become_seed(now);
        }
        let since = self.readiness.unlisted_since.min(now);
        self.readiness.unlisted_since = if self.seeds.are_all_missing_from_dns() { since } else { Mono::FAR };
    }

    /// Records that a peer was able to compare entries with this member, so that anti-entropy can deliver the
    /// missing ones.
    pub fn record_comparable(&mut self) {
        self.readiness.comparable = true;
    }

    /// Records that a peer offered a snapshot that this member's clock has not reached. The peer may have more
    /// entries, so neither a cold start nor a seed's search may finish without it.
    pub fn record_postponed_comparison(&mut self, now: Mono) {
        self.readiness.peers.differed_at = now;
        self.readiness.comparable |= self.phase == Phase::Bootstrapped;
    }

    /// Downloads all entries again if clock skew keeps this member from comparing entries with any peer. The
    /// first download may have been empty, because members that join each other concurrently have no state to
    /// offer yet.
    pub(super) fn pull_again_if_incomparable(&mut self, now: Mono, roster: &Roster, rng: &mut Rng) {
        if self.readiness.pull_at > now {
            return;
        }
        self.readiness.pull_at = Mono::FAR;
        if self.phase == Phase::Joined && !self.readiness.ready && !self.readiness.comparable {
            self.readiness.pull_at = now + PULL_RETRY_INTERVAL;
            roster.pick(rng, 1, |_| true).into_iter().for_each(|id| self.pull_entries(now, id, roster));
        }
    }

    /// Handles a peer's report, in a heartbeat's ACK, of whether the entries of both members are equal. If
    /// the peer has the full state and this member does not, downloads the peer's entries. A member that
    /// restored entries from disk first gives anti-entropy time to catch up.
    pub fn handle_compared(&mut self, now: Mono, with: MemberId, entries: Compared, roster: &Roster) {
        if !self.awaits_match() {
            return;
        }
        if entries == Compared::Differ {
            self.readiness.peers.differed_at = now;
        }
        let is_due =
            self.phase == Phase::Joined && self.pull.is_none() && self.readiness.pull_ready_at <= now;
        if is_due && self.readiness.peers.is_worth_pulling(with, roster) {
            self.readiness.pull_ready_at = now + PULL_RETRY_INTERVAL;
            self.pull_entries(now, with, roster);
        }
    }

    /// Whether this member serves its entries to joining members. `is_empty` is whether its store is empty.
    pub fn serves_entries(&self, now: Mono, is_empty: bool) -> bool {
        let is_new =
            is_empty && self.phase == Phase::Joined && now < self.readiness.joined_at + DECLINE_PULLS_PERIOD;
        !(self.is_joining()
            || self.is_store_full()
            || self.readiness.peers.awaits
            || is_new && !self.readiness.ready)
    }

    /// Whether this member will be synced as soon as its entries match those of a synced peer.
    fn awaits_match(&self) -> bool {
        self.has_joined_or_bootstrapped()
            && !self.readiness.ready
            && !self.readiness.lacks_entries()
            && !self.is_store_full()
    }

    /// Age, in seconds, of the snapshots of entries that this member compares with its peers.
    ///
    /// A member that is not synced yet must not use snapshots from before its start, so it begins with age 0.
    /// The age then ramps up to the configured value, because anti-entropy cannot start on entries that are
    /// still changing.
    pub fn settle_secs(&self, now: Now) -> u8 {
        let passed = now.wall.second().0.saturating_sub(
            self.readiness.earliest_conclusive_snapshot(now).0 + COMPARE_CURRENT_ENTRIES_SECS,
        );
        let is_young = self.awaits_match() && self.needs_fresh_match && passed < u32::from(self.settle_secs);
        if is_young { passed as u8 } else { self.settle_secs }
    }

    /// Records whether a peer has the full state, as it reported when comparing entries or serving a
    /// download.
    pub fn record_peer_synced(&mut self, id: MemberId, is_ready: bool) {
        if !self.readiness.ready {
            self.readiness.peers.record(id, is_ready);
        }
    }

    /// Records whether a peer has the full state, as it reports in each datagram. This tells which peers may
    /// hold entries that this member lacks.
    pub fn record_source(&mut self, id: MemberId, is_ready: bool, is_partial: bool, roster: &Roster) {
        if !self.readiness.ready {
            self.readiness.peers.sources.record(id, is_ready, is_partial, roster);
        }
    }

    /// Whether the peer `id` has reported that it rejected entries because of its limits.
    pub(super) fn is_peer_partial(&self, id: MemberId) -> bool {
        self.readiness.peers.sources.is_partial(id)
    }

    /// Records that a peer has died, left or restarted.
    pub(super) fn record_source_gone(&mut self, id: MemberId) {
        if !self.readiness.ready {
            self.readiness.peers.sources.record_missing(id);
        }
    }

    /// Handles an AWAITS message, in which a peer lists the dead members whose state it needs before it can
    /// become synced.
    pub fn handle_awaits(&mut self, now: Mono, members: &[MemberId], roster: &Roster) {
        for &id in members.iter().filter(|_| !self.readiness.ready) {
            self.readiness.peers.sources.record_awaited(now, id, roster);
        }
    }

    /// The dead members that may hold entries that this member lacks. Includes members whose process is known
    /// to have exited.
    pub fn dead_sources<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = MemberId> + 'a {
        self.readiness.peers.sources.dead(roster)
    }

    /// Sets whether a dead member that may hold missing entries could still be running. If so, this member
    /// can become synced only through a peer that has the full state.
    pub fn set_awaits_dead_source(&mut self, awaits: bool) {
        self.readiness.peers.awaits = awaits;
    }

    /// Records the timestamp of an entry received from a peer.
    pub fn record_entry(&mut self, stamp: Stamp) {
        if !self.readiness.ready {
            self.readiness.complete_from = self.readiness.complete_from.max(stamp.second());
        }
    }

    /// Whether this member's snapshot of second `settled` is unreliable. The member became synced by copying
    /// newer entries, so it may never have seen the versions that belong in that snapshot.
    pub fn is_snapshot_unreliable(&self, now: Now, settled: Second) -> bool {
        // A `complete_from` later than this was recorded before the wall clock was set back, and is ignored.
        let latest = now.wall.second().plus(CLOCK_AHEAD_MAX.as_secs() as u32);
        self.readiness.ready
            && settled < self.readiness.complete_from
            && self.readiness.complete_from <= latest
    }

    /// Whether the peer `id` is assumed to have the full state: it last reported so, or has not reported
    /// either way.
    pub(super) fn is_peer_synced(&self, id: MemberId) -> bool {
        self.readiness.peers.is_ready(id)
    }

    /// Handles a completed download of the entries, whose last pages came from `from`. `is_from_synced` is
    /// whether all peers that supplied pages had the full state.
    pub(super) fn handle_entries_pulled(&mut self, from: MemberId, is_from_synced: bool) {
        if is_from_synced {
            self.become_ready();
        } else if !self.is_peer_synced(from) {
            self.readiness.peers.record_unsynced_match(from, true);
        }
    }

    /// Called when this member's entries equal those of the peer `with` in the snapshot of second `settled`.
    /// This may make this member synced.
    pub fn handle_match(&mut self, now: Now, with: MemberId, settled: Second, how: Matched) {
        if !self.has_joined_or_bootstrapped()
            || self.readiness.ready
            || settled < self.readiness.refused_until
        {
            return;
        }
        let counts = match how {
            // Ignore the heartbeat of a synced peer, because its snapshot may be unreliable (see
            // `is_snapshot_unreliable`). Only the peer's ACK reveals that.
            Matched::Beat => !(self.awaits_match() && self.is_peer_synced(with)),
            Matched::Ack => true,
            Matched::Session => self.readiness.peers.record_session(with),
        };
        if !counts {
            return;
        }
        let is_fresh = settled >= self.readiness.earliest_conclusive_snapshot(now) || !self.needs_fresh_match;
        if is_fresh {
            (self.readiness.refused_until, self.readiness.is_store_full) = (Second(0), false);
        }
        if !self.readiness.peers.is_ready(with) {
            self.readiness.peers.record_unsynced_match(with, is_fresh);
        } else if is_fresh {
            self.become_ready();
        }
    }

    /// When [`Join::take_comparisons`] is due. It is never due for a member that is alone, unless that member
    /// has met peers before.
    pub fn compare_at(&self, roster: &Roster) -> Mono {
        let peers = &self.readiness.peers;
        if self.awaits_match()
            && (roster.live_count() > 1 || peers.has_matched || self.is_seed_found_by_cluster())
        {
            peers.check_at
        } else {
            Mono::FAR
        }
    }

    /// Returns the peers to compare entries with now. If no peer has the full state and enough peers have
    /// equal entries, makes this member synced instead. `has_met` is whether all members at the seeds have
    /// been found.
    pub fn take_comparisons(
        &mut self,
        now: Mono,
        has_met: bool,
        roster: &Roster,
        rng: &mut Rng,
    ) -> Vec<MemberId> {
        let is_held = self.is_held_by_census();
        if is_held {
            self.readiness.peers.blocked_at = now;
        }
        if self.readiness.peers.is_cold_start_complete(now, has_met, roster) && !is_held {
            self.become_ready();
            return Vec::new();
        }
        self.readiness.peers.take_due(now, self.readiness.answer_rate, roster, rng)
    }

    /// Records that an entry was rejected for being ahead of the local clock. A joining member stays unsynced
    /// until it has that entry.
    pub fn handle_refused_ahead(&mut self, stamp: Stamp) {
        if !self.readiness.ready {
            self.readiness.refused_until = self.readiness.refused_until.max(stamp.second());
        }
    }

    /// Records that a downloaded entry did not fit in the store. Finishing the download then does not make
    /// this member synced; its entries must first match a peer's.
    pub fn handle_store_full(&mut self, now: Now) {
        self.readiness.incomplete_at = now;
        (self.readiness.ready, self.readiness.is_reported) = (false, false);
        self.readiness.is_store_full = true;
    }

    /// Whether entries are missing because the store is full. Peers must not mistake this member's entries
    /// for the complete state.
    pub fn is_store_full(&self) -> bool {
        self.readiness.is_store_full
    }

    /// Records a sign of a cluster that this member cannot join, because of a wrong encryption key or clock
    /// skew. A member that has bootstrapped alone then waits longer before it becomes synced. A member that
    /// is already synced is unaffected, so that unauthenticated senders cannot disable it.
    pub fn record_unjoinable(&mut self, now: Mono) {
        self.readiness.unjoinable_until = now + UNJOINABLE_CLUSTER_WAIT;
    }

    /// Stops waiting for a cluster at the seeds, because an operator has confirmed that none runs (`L24`).
    pub fn give_up_seeds(&mut self, roster: &Roster) {
        (self.readiness.has_found_cluster, self.readiness.is_held) = (true, false);
        if self.phase == Phase::Bootstrapped && self.awaits_match() && roster.live_count() == 1 {
            self.become_ready();
        }
    }

    /// Marks this member as synced, and emits `Ready` unless it already has.
    pub(super) fn become_ready(&mut self) {
        (self.readiness.ready, self.readiness.is_held) = (true, false);
        self.readiness.is_store_full = false;
        self.readiness.peers = PeerSyncStatus::default();
        if !std::mem::replace(&mut self.readiness.is_reported, true) {
            self.actions.push_back(JoinAction::Ready);
        }
    }

    /// Whether this member is a seed that started alone and has since been found by a cluster with state. It
    /// must wait for that state, even if anti-entropy takes longer than [`OTHER_SEEDS_TIMEOUT`].
    fn is_seed_found_by_cluster(&self) -> bool {
        let is_found = self.readiness.comparable && self.readiness.peers.knows_of_synced_member();
        self.phase == Phase::Bootstrapped && self.is_seed && is_found
    }

    /// When a bootstrapped member stops waiting for its seeds and becomes synced.
    pub(super) fn give_up_seeds_at(&self) -> Mono {
        if self.readiness.ready || self.is_seed_found_by_cluster() || self.phase != Phase::Bootstrapped {
            return Mono::FAR;
        }
        self.wait_ends_at(if self.is_seed { SyncWait::Search } else { SyncWait::Listing })
    }

    /// Marks a member that has bootstrapped alone as synced, if it has no other seeds or has waited long
    /// enough for them.
    pub(super) fn check_bootstrap_ready(&mut self, now: Mono, roster: &Roster) {
        if self.phase != Phase::Bootstrapped || self.readiness.ready {
            return;
        }
        let is_only_seed = !self.awaits_seeds
            && roster.live_count() == 1
            && self.seeds.resolve_only_to_me(roster.me().address());
        if is_only_seed || self.give_up_seeds_at() <= now {
            self.become_ready();
        }
    }
}
