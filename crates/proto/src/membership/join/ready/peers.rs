//! What a member that is not synced yet knows about its peers. If its entries match those of one synced peer,
//! its state is complete. In a *cold start* no member is synced, so each member must match all the others
//! (`J1`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::sources::StateSources;
use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Compared;
use crate::time::Mono;

/// When a large cluster starts and no member has the full state, a member is synced once its entries match
/// those of this many peers.
const COLD_START_MATCHES_MAX: usize = 64;
/// After this many anti-entropy sessions with one peer, the entries of both count as equal. Under constant
/// writes, their Merkle roots may never match. One session is not enough, because a newer version may arrive
/// just after it (`S5`).
const SESSIONS_PER_MATCH: u8 = 5;
/// Maximum number of peers with which a member compares its entries at a time.
const COMPARISONS_PER_ROUND_MAX: usize = 16;
/// Minimum and maximum interval at which a member that is not synced compares entries with its peers. The
/// minimum applies for the first [`FAST_COMPARE_PERIOD`], if the bandwidth allows.
const COMPARE_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
const FAST_COMPARE_PERIOD: Duration = Duration::from_secs(2);
/// Size of the response to a request to compare entries, including all headers.
const COMPARISON_RESPONSE_BYTES: usize = 64;
/// When no member has the full state, matching one peer is enough once no comparison has found a difference
/// for this long. The remaining peers may be permanently unreachable.
const NO_DIFFERENCE_DELAY: Duration = Duration::from_secs(8);
/// When no member has the full state, matching one peer is enough after this long, even if other peers still
/// differ. Their differences may be permanent.
const COLD_START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct PeerSyncStatus {
    pub(super) sources: StateSources,
    /// Whether a dead member that may hold missing entries could still be running.
    pub(super) awaits: bool,
    /// For each peer, whether it last reported having the full state.
    ready: BTreeMap<MemberId, bool>,
    /// Number of anti-entropy sessions completed with each peer, since the peer's value in `ready` last
    /// changed.
    sessions: BTreeMap<MemberId, u8>,
    /// Peers without the full state whose entries this member has matched or downloaded completely.
    equal: BTreeSet<MemberId>,
    /// Peers that declined the usual snapshot, perhaps because their clocks had not reached it.
    slow_clocks: BTreeSet<MemberId>,
    /// Whether this member's entries have matched those of any peer without the full state, even in a
    /// snapshot from before this member's start.
    pub(super) has_matched: bool,
    /// When this member started comparing entries with its peers.
    since: Option<Mono>,
    /// When a comparison last showed that a peer has, or may have, other entries.
    pub(super) differed_at: Mono,
    /// The last time at which a member with more entries than this one may have been running.
    pub(super) blocked_at: Mono,
    compare_at: Mono,
    /// When to evaluate [`PeerSyncStatus::is_cold_start_complete`] again.
    pub(super) check_at: Mono,
}

impl PeerSyncStatus {
    pub(super) fn record(&mut self, id: MemberId, is_ready: bool) {
        if self.ready.insert(id, is_ready) != Some(is_ready) {
            self.sessions.remove(&id);
        }
    }

    pub(super) fn is_ready(&self, id: MemberId) -> bool {
        self.ready.get(&id) != Some(&false)
    }

    /// Whether to download the entries of `id`. A part of the state is worth one download if no peer has more.
    pub(super) fn is_worth_pulling(&self, id: MemberId, member_table: &MemberTable) -> bool {
        self.is_ready(id)
            || self.sources.is_partial(id) && !self.has_matched && self.sources.are_all_unsynced(member_table)
    }

    /// Records the answer of `id` to a comparison. A peer that cannot compare yet, as with clock skew, may have
    /// more entries.
    pub(super) fn record_comparison(&mut self, now: Mono, id: MemberId, entries: Compared) {
        if entries == Compared::Differ || entries == Compared::Not && !self.equal.contains(&id) {
            self.differed_at = now;
        }
        // The answer does not say whether the snapshot was too new or too old, so alternate.
        if entries == Compared::Not && !self.slow_clocks.remove(&id) {
            self.slow_clocks.insert(id);
        }
    }

    /// A peer with a fast clock can compare the older snapshot, but lacks the history for a session on it.
    pub(super) fn record_declined_session(&mut self, id: MemberId) {
        self.slow_clocks.remove(&id);
    }

    /// Whether to offer `id` an older snapshot. A synced peer needs none, because its entries can be downloaded.
    pub(super) fn may_have_slow_clock(&self, id: MemberId) -> bool {
        !self.is_ready(id) && self.slow_clocks.contains(&id)
    }

    /// A full peer's Merkle root never matches, so only sessions show that it has no further entries.
    pub(super) fn needs_session_with(&self, id: MemberId) -> bool {
        !self.is_ready(id) && self.sessions.get(&id).is_none_or(|count| *count < SESSIONS_PER_MATCH)
    }

    /// Records a completed anti-entropy session with `id`. Returns whether enough sessions have completed to
    /// count the entries of both as equal.
    pub(super) fn record_session(&mut self, id: MemberId) -> bool {
        if self.is_ready(id) || self.needs_session_with(id) {
            (self.check_at, self.compare_at) = (Mono(0), Mono(0));
        }
        let sessions = self.sessions.entry(id).or_default();
        *sessions = sessions.saturating_add(1);
        *sessions >= SESSIONS_PER_MATCH
    }

    /// Records that this member's entries equal those of `id`, a peer without the full state. `is_fresh` is
    /// whether the compared snapshot is no older than this member's start.
    pub(super) fn record_unsynced_match(&mut self, id: MemberId, is_fresh: bool) {
        self.has_matched = true;
        if is_fresh && self.equal.insert(id) {
            self.check_at = Mono(0);
        }
    }

    /// Whether the cluster has, or has had, a member with the full state. If so, matching a peer without the
    /// full state proves nothing.
    pub(super) fn knows_of_synced_member(&self) -> bool {
        self.awaits || self.sources.had_synced
    }

    fn synced_peers<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = MemberId> + 'a {
        self.ready.iter().filter(|(id, is_ready)| **is_ready && member_table.is_live(**id)).map(|(id, _)| *id)
    }

    /// Whether this member may become synced although no peer is, because enough peers have the same entries.
    /// `has_met` is whether all members at the seeds have been found.
    pub(super) fn is_cold_start_complete(
        &mut self,
        now: Mono,
        has_met: bool,
        member_table: &MemberTable,
    ) -> bool {
        let since = self.blocked_at.max(*self.since.get_or_insert(now));
        self.ready.retain(|id, _| member_table.is_live(*id));
        self.sessions.retain(|id, _| member_table.is_live(*id));
        self.equal.retain(|id| member_table.is_live(*id));
        self.slow_clocks.retain(|id| member_table.is_live(*id));
        if self.awaits || now < self.sources.awaited_until || self.synced_peers(member_table).next().is_some()
        {
            // Peers may still copy more entries from a synced member. Forget which peers matched, and compare
            // again once no synced member is left.
            self.equal.clear();
            self.blocked_at = now;
            return false;
        }
        let has_all = has_met
            && self.equal.len() >= member_table.live_count().saturating_sub(1).min(COLD_START_MATCHES_MAX);
        let has_waited =
            (since.max(self.differed_at) + NO_DIFFERENCE_DELAY).min(since + COLD_START_TIMEOUT) <= now;
        has_all || self.has_matched && has_waited && self.sources.are_all_unsynced(member_table)
    }

    /// Returns the peers to compare entries with now: one peer that has the full state, or else the peers
    /// that have not matched yet. `answer_rate` is each peer's total budget for responses, in bytes per
    /// second.
    pub(super) fn take_due(
        &mut self,
        now: Mono,
        answer_rate: f64,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> Vec<MemberId> {
        let is_due = self.compare_at <= now;
        if is_due {
            let is_soon = self.since.is_none_or(|since| now < since + FAST_COMPARE_PERIOD);
            let affordable = Duration::from_secs_f64(
                (member_table.live_count() * COMPARISON_RESPONSE_BYTES) as f64 / answer_rate,
            );
            self.compare_at = now
                + if is_soon {
                    affordable.clamp(COMPARE_INTERVAL.0, COMPARE_INTERVAL.1)
                } else {
                    COMPARE_INTERVAL.1
                };
        }
        self.check_at = self.compare_at;
        let ready: Vec<MemberId> = self.synced_peers(member_table).collect();
        match ready.get(rng.below(ready.len())) {
            _ if !is_due => Vec::new(),
            Some(id) => vec![*id],
            None => member_table.pick(rng, COMPARISONS_PER_ROUND_MAX, |id| !self.equal.contains(&id)),
        }
    }
}
