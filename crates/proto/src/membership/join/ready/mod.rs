//! Decides when a member is *synced*, meaning that it has joined and has the full state (`J1`). Identifiers
//! call this *ready*, after `cluster.ready()`.
//!
//! A joining member is synced once it has pulled all entries from a synced member, or its entries match that
//! member's. Whether a member may declare its own state complete instead is decided in `forming`.

mod peers;
mod sources;

use std::time::Duration;

use super::{Join, JoinAction, Phase};
use crate::rng::Rng;
use crate::shared::join_status::JoinStatus;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Compared;
use crate::time::{CLOCK_AHEAD_MAX, Mono, Now, Second, Stamp};
use peers::PeerSyncStatus;

/// A member that has joined but still lacks the full state downloads all entries again at this interval.
pub(super) const PULL_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum share of a member's bandwidth for answering requests to compare entries, even if all members send
/// them. The answers bypass the bandwidth budget, so the requesters must limit their rate.
const COMPARISON_BANDWIDTH_SHARE: f64 = 1.0 / 8.0;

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
    /// Whether the latest census kept this member from becoming synced with its peers.
    is_held: bool,
    /// Whether any peer has been able to compare entries with this member, which requires similar clocks.
    comparable: bool,
    /// When to download all entries again if no peer has been able to compare entries by then; [`Mono::FAR`]
    /// if not needed.
    pub(super) pull_at: Mono,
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
            is_held: false,
            comparable: false,
            pull_at: Mono::FAR,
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
        now.wall_at(self.incomplete_at).second()
    }

    /// Marks this member as synced without emitting an event, for simulations.
    pub(super) fn adopt(&mut self) {
        self.ready = true;
    }

    /// Whether entries are missing that were rejected because the local clock was behind.
    pub(super) fn lacks_entries(&self) -> bool {
        self.refused_until > Second(0)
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
    fn is_synced_or_matched(&self) -> bool {
        let peers = &self.readiness.peers;
        self.is_ready() || self.awaits_match() && peers.has_matched && !peers.knows_of_synced_member()
    }

    /// Whether this member has the full state, or lacks only entries that it must reject because its clock is
    /// behind or its store is full.
    pub fn has_all_it_can_store(&self) -> bool {
        let lacks = self.readiness.lacks_entries() || self.is_store_full();
        self.is_ready() || self.phase == Phase::Joined && lacks
    }

    /// Whether this member has met peers, but cannot become synced with them because they have found no seed.
    pub fn is_held_by_census(&self) -> bool {
        self.readiness.is_held
            && self.phase != Phase::Stopped
            && !self.readiness.peers.knows_of_synced_member()
    }

    /// Sets whether this member must not become synced by matching peers that are not synced either. Call it
    /// before [`Join::take_comparisons`].
    pub fn set_held(&mut self, is_held: bool) {
        self.readiness.is_held = is_held;
    }

    /// Stops waiting for a cluster at the seeds, because an operator has confirmed that none runs (`L24`).
    pub fn give_up_seeds(&mut self, member_table: &MemberTable) {
        self.readiness.is_held = false;
        if self.phase == Phase::Bootstrapped && self.awaits_match() && member_table.live_count() == 1 {
            self.become_ready();
        }
    }

    pub fn status(&self) -> JoinStatus {
        JoinStatus {
            has_joined: self.phase == Phase::Joined,
            started_alone: self.phase == Phase::Bootstrapped,
            is_synced: self.is_ready(),
            is_synced_or_matched: self.is_synced_or_matched(),
            has_all_it_can_store: self.has_all_it_can_store(),
            is_held: self.is_held_by_census(),
            knows_synced_member: self.readiness.peers.sources.had_synced,
            is_found_by_cluster: self.is_seed_found_by_cluster(),
        }
    }

    /// Records that a peer was able to compare entries with this member, so that anti-entropy can deliver the
    /// missing ones.
    pub fn record_comparable(&mut self) {
        self.readiness.comparable = true;
    }

    /// Records that the peer `with` declined an anti-entropy session for entries.
    pub fn record_declined_session(&mut self, with: MemberId) {
        self.readiness.peers.record_declined_session(with);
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
    pub(super) fn pull_again_if_incomparable(
        &mut self,
        now: Mono,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) {
        if self.readiness.pull_at > now {
            return;
        }
        self.readiness.pull_at = Mono::FAR;
        if self.phase == Phase::Joined && !self.readiness.ready && !self.readiness.comparable {
            self.readiness.pull_at = now + PULL_RETRY_INTERVAL;
            member_table
                .pick(rng, 1, |_| true)
                .into_iter()
                .for_each(|id| self.pull_entries(now, id, member_table));
        }
    }

    /// Handles a peer's report, in a heartbeat's ACK, of whether the entries of both members are equal. If
    /// the peer has the full state and this member does not, downloads the peer's entries. A member that
    /// restored entries from disk first gives anti-entropy time to catch up.
    pub fn handle_compared(
        &mut self,
        now: Mono,
        with: MemberId,
        entries: Compared,
        member_table: &MemberTable,
    ) {
        if !self.awaits_match() {
            return;
        }
        self.readiness.peers.record_comparison(now, with, entries);
        let is_due =
            self.phase == Phase::Joined && self.pull.is_none() && self.readiness.pull_ready_at <= now;
        if is_due && self.readiness.peers.is_worth_pulling(with, member_table) {
            self.readiness.pull_ready_at = now + PULL_RETRY_INTERVAL;
            self.pull_entries(now, with, member_table);
        }
    }

    /// Keeps a download from making this member synced before `until`, because it removes no deleted values.
    pub fn postpone_pull(&mut self, until: Mono) {
        self.readiness.pull_ready_at = self.readiness.pull_ready_at.max(until);
    }

    /// Whether this member's start waits for anti-entropy with the peer `id`, which lacks the full state.
    pub fn needs_session_with(&self, id: MemberId) -> bool {
        self.awaits_match() && self.readiness.peers.needs_session_with(id)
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

    /// Age, in seconds, of the snapshots of entries that this member compares with the peer `with`.
    ///
    /// A member that is not synced yet must not use snapshots from before its start, so it begins with age 0.
    /// The age then ramps up to the configured value, because anti-entropy cannot start on entries that are
    /// still changing.
    pub fn settle_secs(&self, now: Now, with: MemberId) -> u8 {
        let is_slow = self.awaits_match() && self.readiness.peers.may_have_slow_clock(with);
        let age = self.settle_secs.max(if is_slow { CLOCK_AHEAD_MAX.as_secs() as u8 + 1 } else { 0 });
        let passed = now.wall.second().0.saturating_sub(
            self.readiness.earliest_conclusive_snapshot(now).0 + COMPARE_CURRENT_ENTRIES_SECS,
        );
        let is_young = self.awaits_match() && self.needs_fresh_match && passed < u32::from(age);
        if is_young { passed as u8 } else { age }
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
    pub fn record_source(
        &mut self,
        id: MemberId,
        is_ready: bool,
        is_partial: bool,
        member_table: &MemberTable,
    ) {
        if !self.readiness.ready {
            self.readiness.peers.sources.record(id, is_ready, is_partial, member_table);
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
    pub fn handle_awaits(&mut self, now: Mono, members: &[MemberId], member_table: &MemberTable) {
        for &id in members.iter().filter(|_| !self.readiness.ready) {
            self.readiness.peers.sources.record_awaited(now, id, member_table);
        }
    }

    /// The dead members that may hold entries that this member lacks. Includes members whose process is known
    /// to have exited.
    pub fn dead_sources<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = MemberId> + 'a {
        self.readiness.peers.sources.dead(member_table)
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
    pub fn compare_at(&self, member_table: &MemberTable) -> Mono {
        let peers = &self.readiness.peers;
        if self.awaits_match()
            && (member_table.live_count() > 1 || peers.has_matched || self.is_seed_found_by_cluster())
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
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> Vec<MemberId> {
        let is_held = self.is_held_by_census();
        if is_held {
            self.readiness.peers.blocked_at = now;
        }
        if self.readiness.peers.is_cold_start_complete(now, has_met, member_table) && !is_held {
            self.become_ready();
            return Vec::new();
        }
        self.readiness.peers.take_due(now, self.readiness.answer_rate, member_table, rng)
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
        self.readiness.ready = false;
        self.readiness.is_store_full = true;
    }

    /// Whether entries are missing because the store is full. Peers must not mistake this member's entries
    /// for the complete state.
    pub fn is_store_full(&self) -> bool {
        self.readiness.is_store_full
    }

    /// Marks this member as synced, and emits `Ready` unless it already has.
    pub fn become_ready(&mut self) {
        self.readiness.is_held = false;
        self.readiness.is_store_full = false;
        self.readiness.peers = PeerSyncStatus::default();
        if !std::mem::replace(&mut self.readiness.ready, true) {
            self.actions.push_back(JoinAction::Ready);
        }
    }

    /// Whether this member is a seed that started alone and has since been found by a cluster with state. It
    /// must wait for that state, even if anti-entropy outlasts its search for the other seeds.
    fn is_seed_found_by_cluster(&self) -> bool {
        let is_found = self.readiness.comparable && self.readiness.peers.knows_of_synced_member();
        self.phase == Phase::Bootstrapped && self.seeds.lists_me() && is_found
    }
}
