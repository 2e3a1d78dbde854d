//! An unsynced member's view of its peers. One match with a synced peer proves that the state is complete. In
//! a *cold start* no member is synced, so each must match all the others (`J1`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::sources::Sources;
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::Mono;

/// In the cold start of a large cluster, matching this many peers is enough.
const EQUAL_MAX: usize = 64;
/// Number of anti-entropy sessions with one peer that count as a match, since roots may never be equal under
/// constant writes. One is not enough, because a newer version may arrive just after it (`S5`).
const SESSIONS: u8 = 5;
/// Maximum peers compared with in one round.
const COMPARED_MAX: usize = 16;
/// Minimum and maximum interval between comparison rounds. The minimum applies during [`FAST_COMPARE_TTL`],
/// if the bandwidth allows.
const COMPARE_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
const FAST_COMPARE_TTL: Duration = Duration::from_secs(2);
/// Size of the response to a comparison, including all headers.
const ANSWER_BYTES: usize = 64;
/// In a cold start, one match is enough after this long without a mismatch, because the remaining peers may
/// be permanently unreachable.
const NO_DIFFERENCE_DELAY: Duration = Duration::from_secs(8);
/// After this long, one match is enough despite mismatches, which may also be permanent.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Peers {
    pub(super) sources: Sources,
    /// Whether one of the dead `sources` may still be running.
    pub(super) awaits: bool,
    /// Whether each peer last reported being synced.
    ready: BTreeMap<MemberId, bool>,
    /// Number of sessions completed with each peer since its synced status last changed.
    sessions: BTreeMap<MemberId, u8>,
    /// Unsynced peers whose entries have matched this member's, or were pulled completely.
    equal: BTreeSet<MemberId>,
    /// Whether any unsynced peer has matched, even in a snapshot from before this member's start.
    pub(super) has_matched: bool,
    /// When this member started comparing with peers.
    since: Option<Mono>,
    /// When a comparison last found a difference.
    pub(super) differed_at: Mono,
    /// The last time at which a member with more state may have been running.
    blocked_at: Mono,
    compare_at: Mono,
    /// When to evaluate [`Peers::is_cold_start_complete`] again.
    pub(super) check_at: Mono,
}

impl Peers {
    pub(super) fn record(&mut self, id: MemberId, is_ready: bool) {
        if self.ready.insert(id, is_ready) != Some(is_ready) {
            self.sessions.remove(&id);
        }
    }

    pub(super) fn is_ready(&self, id: MemberId) -> bool {
        self.ready.get(&id) != Some(&false)
    }

    /// Records a completed session with `id`. Returns whether enough have completed to count as a match.
    pub(super) fn record_session(&mut self, id: MemberId) -> bool {
        (self.check_at, self.compare_at) = (Mono(0), Mono(0));
        let sessions = self.sessions.entry(id).or_default();
        *sessions = sessions.saturating_add(1);
        *sessions >= SESSIONS
    }

    /// Records a match with an unsynced peer. `is_fresh` is whether the compared snapshot is no older than
    /// this member's start.
    pub(super) fn record_equal(&mut self, id: MemberId, is_fresh: bool) {
        self.has_matched = true;
        if is_fresh && self.equal.insert(id) {
            self.check_at = Mono(0);
        }
    }

    /// Whether the cluster has or had a synced member, which makes a match with an unsynced peer
    /// inconclusive.
    pub(super) fn knows_source(&self) -> bool {
        self.awaits || self.sources.had_synced
    }

    fn synced_peers<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = MemberId> + 'a {
        self.ready.iter().filter(|(id, is_ready)| **is_ready && roster.is_live(**id)).map(|(id, _)| *id)
    }

    /// Whether a cold start is complete: no peer is synced, and enough of them have matched. `has_met` is
    /// whether all members at the seeds have been found.
    pub(super) fn is_cold_start_complete(&mut self, now: Mono, has_met: bool, roster: &Roster) -> bool {
        let since = self.blocked_at.max(*self.since.get_or_insert(now));
        self.ready.retain(|id, _| roster.is_live(*id));
        self.sessions.retain(|id, _| roster.is_live(*id));
        self.equal.retain(|id| roster.is_live(*id));
        if self.awaits || now < self.sources.awaited_until || self.synced_peers(roster).next().is_some() {
            // The others may copy more, so their entries are compared again once no synced member is left.
            self.equal.clear();
            self.blocked_at = now;
            return false;
        }
        let has_all = has_met && self.equal.len() >= roster.live_count().saturating_sub(1).min(EQUAL_MAX);
        let has_waited =
            (since.max(self.differed_at) + NO_DIFFERENCE_DELAY).min(since + READY_TIMEOUT) <= now;
        has_all || self.has_matched && has_waited && self.sources.are_all_unsynced(roster)
    }

    /// Returns the peers to compare with now: one synced peer, or else those that have not matched yet.
    /// `answer_rate` is each peer's total budget for responses, in bytes per second.
    pub(super) fn take_due(
        &mut self,
        now: Mono,
        answer_rate: f64,
        roster: &Roster,
        rng: &mut Rng,
    ) -> Vec<MemberId> {
        let is_due = self.compare_at <= now;
        if is_due {
            let is_soon = self.since.is_none_or(|since| now < since + FAST_COMPARE_TTL);
            let affordable =
                Duration::from_secs_f64((roster.live_count() * ANSWER_BYTES) as f64 / answer_rate);
            self.compare_at = now
                + if is_soon {
                    affordable.clamp(COMPARE_INTERVAL.0, COMPARE_INTERVAL.1)
                } else {
                    COMPARE_INTERVAL.1
                };
        }
        self.check_at = self.compare_at;
        let ready: Vec<MemberId> = self.synced_peers(roster).collect();
        match ready.get(rng.below(ready.len())) {
            _ if !is_due => Vec::new(),
            Some(id) => vec![*id],
            None => roster.pick(rng, COMPARED_MAX, |id| !self.equal.contains(&id)),
        }
    }
}
