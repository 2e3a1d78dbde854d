//! Decides which term the coordinator proposes next: one with other voters (a reconfiguration), with a new
//! token range, or one that merges the group into another (`L11` to `L13`).

use hearsay_base::MemberId;

use super::lease::VoterProgress;
use super::{Context, Coordinator};
use crate::peer::Peer;
use crate::placement::{VoterCandidate, next_voters};
use crate::types::*;

/// Time for which a member must have been alive before it can become a voter (`L12`).
const VOTER_SETTLE_DELAY: Time = 2 * SECOND;
/// With fewer voters than this, a single exit may cost the quorum. A new member may then become a voter
/// without waiting for [`VOTER_SETTLE_DELAY`], provided that it has a liveness connection.
const SAFE_VOTERS_MIN: usize = 3;
/// Minimum interval between searches for a better set of voters. A search scans all members, which is too
/// slow to repeat for every message.
const VOTER_REVIEW_INTERVAL: Time = 100 * MS;
/// Time that the current and the proposed voters have to agree to a change of voters. After this time, the
/// coordinator aborts the change and retries later.
const VOTER_CHANGE_TIMEOUT: Time = 1_500 * MS;
/// Delay before a timed-out change of voters is retried. The retry comes earlier if all voters respond.
const VOTER_CHANGE_RETRY_DELAY: Time = SECOND;
/// How long a member that did not respond is excluded from becoming a voter.
const UNRESPONSIVE_EXCLUSION_TIME: Time = 10 * SECOND;

/// A reconfiguration that waits for the agreement of the current and the future voters.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct VoterChange {
    pub since: Time,
    /// The proposed voters. If the group is about to merge into another, the coordinator lists only itself,
    /// so that no voter that agreed can later continue the old group on its own (`L15`).
    pub voters: Vec<MemberId>,
    pub dissolves_group: bool,
}

impl VoterChange {
    /// Whether a proposed new voter is not alive or lacks the cluster state.
    fn is_futile(&self, context: &Context<'_>) -> bool {
        let mut invited = self.voters.iter().filter(|id| !context.term.voters.contains(id));
        invited.any(|id| !context.is_alive(*id) || context.eligibility.is_unsynced(context.now, *id))
    }
}

impl Context<'_> {
    fn voter_change_timeout(&self) -> Time {
        self.round_trips.farthest().timeout_micros(VOTER_CHANGE_TIMEOUT, 2)
    }

    /// Whether `voters` adds a stale member, and stale members could then form a quorum without this coordinator
    /// (`L27`). False if the coordinator is stale too, because there may be no better members.
    fn adds_to_stale_majority(&self, voters: &[MemberId]) -> bool {
        let is_stale = |id| self.eligibility.is_stale(self.now, id);
        !is_stale(self.me)
            && voters.iter().any(|id| is_stale(*id) && !self.term.voters.contains(id))
            && voters.iter().filter(|id| is_stale(**id)).count() * 2 > voters.len()
    }
}

impl Coordinator {
    /// Lets a member that ignored its invitation while it caught up become a voter without further delay.
    pub fn handle_caught_up(&mut self, id: MemberId) {
        if self.unresponsive.remove(&id).is_some() {
            self.next_voter_review_at = 0;
        } else if let Some(progress) = self.progress.get_mut(&id) {
            progress.has_caught_up = true;
        }
    }

    /// Continues the previous coordinator's wait for a silent voter (`L13`). The report is outdated if the voter
    /// has answered in this term, which renews its certainty.
    pub fn handle_silent(&mut self, now: Time, voter: MemberId, duration: Time) {
        if let Some(progress) = self.progress.get_mut(&voter).filter(|s| s.acked_sent_at == 0) {
            progress.ack_received_at = progress.ack_received_at.min(now.saturating_sub(duration));
        }
    }

    /// The desired set of voters, if it differs from the current one. Otherwise postpones the next search.
    fn review_voters(&mut self, context: &Context<'_>) -> Option<Vec<MemberId>> {
        let live = context.term.voters.iter().filter(|id| context.is_alive(**id)).count();
        let is_healthy = live == context.term.voters.len() && live >= SAFE_VOTERS_MIN;
        if is_healthy && context.now < self.next_voter_review_at {
            return None;
        }
        let wanted = self.wanted_voters(context, live);
        if wanted == context.term.voters {
            self.next_voter_review_at = context.now + VOTER_REVIEW_INTERVAL;
            return None;
        }
        Some(wanted)
    }

    /// The voters that the next term should have (`L12`). `live` is the number of live voters.
    fn wanted_voters(&self, context: &Context<'_>, live: usize) -> Vec<MemberId> {
        let Context { now, term, eligibility, .. } = *context;
        let may_vote = |id: &MemberId, p: &Peer| {
            let is_urgent = live < SAFE_VOTERS_MIN && !eligibility.unwatched.contains(id);
            let has_settled = is_urgent || p.since + VOTER_SETTLE_DELAY <= now;
            has_settled
                && !p.is_leaving
                && !eligibility.is_unsynced(now, *id)
                && self.unresponsive.get(id).is_none_or(|until| now >= *until)
        };
        let alive = context.peers.iter().filter(|(_, p)| p.presence == Presence::Alive);
        let candidates = alive.filter_map(|(id, p)| {
            let is_voter = term.voters.contains(id);
            (is_voter || may_vote(id, p)).then(|| eligibility.candidate(*id, p.since, is_voter))
        });
        let mut pool: Vec<VoterCandidate> =
            candidates.chain([eligibility.candidate(context.me, 0, true)]).collect();
        let is_steady = |id: &MemberId| context.peers.get(id).is_none_or(|p| !p.is_leaving);
        let may_retire = live == term.voters.len() && term.voters.iter().all(is_steady);
        let mut wanted = next_voters(context.me, &pool, may_retire);
        if context.adds_to_stale_majority(&wanted) {
            pool.retain(|candidate| candidate.is_voter || !eligibility.is_stale(now, candidate.id));
            wanted = next_voters(context.me, &pool, may_retire);
        }
        wanted
    }

    /// Whether no current voter can be surprised by a change of voters (`L13`). Each voter must have
    /// confirmed the change (which `replied` tests), have exited, or have been silent for `config.hold`. An
    /// exit that is only presumed does not count, because that voter may still be running.
    fn all_voters_informed(&self, context: &Context<'_>, replied: impl Fn(&VoterProgress) -> bool) -> bool {
        debug_assert!(
            context.term.voters.iter().all(|id| self.progress.contains_key(id)),
            "a voter is not tracked"
        );
        if context.config.experiment_disables(LockRule::AgreedChange) {
            return true;
        }
        self.progress.iter().filter(|(id, _)| context.term.voters.contains(id)).all(|(id, progress)| {
            *id == context.me
                || context.has_exited(*id)
                || replied(progress)
                || context.now >= progress.ack_received_at + context.hold_wait(*id)
        })
    }

    /// Returns the term that the coordinator should propose now, if any. Also starts and aborts changes of
    /// voters.
    pub fn next_term(&mut self, context: &Context<'_>) -> Option<Term> {
        if context.is_leaving {
            // This coordinator is leaving, so its successor will choose the voters.
            self.change = None;
            return None;
        }
        if context.is_proposing || !self.has_lease(context) {
            return None;
        }
        let term = context.term;
        // Each term has its own token range, because the next coordinator may not know which of the old
        // tokens were used.
        let base = (term.base + context.config.tokens).max(self.next_token);
        let base = if context.config.experiment_disables(LockRule::Tokens) { term.base } else { base };
        let next = Term { number: term.number + 1, base, ..term.clone() };
        if let Some(incoming_merge) = &self.incoming_merge
            && incoming_merge.above >= term.base + context.config.tokens
        {
            return Some(Term { base: incoming_merge.above + 1, ..next });
        }
        if self.next_token >= term.base + context.config.tokens || self.is_preempted {
            return Some(next);
        }
        let survivor = self.surviving_term(context.now);
        let dissolves_group = survivor.is_some();
        self.abort_outdated_change(context, dissolves_group);
        if let Some(change) = &self.change {
            if self.is_change_agreed(context, change) {
                if self.awaits_holders(context, change) {
                    return None;
                }
                let voters = if dissolves_group { term.voters.clone() } else { change.voters.clone() };
                return Some(Term { voters, merged_into: survivor.map(Box::new), ..next });
            }
            // A futile change is aborted before its timeout, because another change may succeed immediately.
            if !change.is_futile(context) {
                if context.now < change.since + context.voter_change_timeout() {
                    return None;
                }
                let silent = self.silent_invitees(context, change);
                self.back_off(context.now, silent);
            }
            self.abort_change(term);
        }
        if !self.awaits_retry(context) && !self.would_change_stall(context) {
            self.begin_change_if_needed(context, dissolves_group);
        }
        None
    }

    fn abort_change(&mut self, term: &Term) {
        self.change = None;
        self.progress.retain(|id, _| term.voters.contains(id));
    }

    fn abort_outdated_change(&mut self, context: &Context<'_>, dissolves_group: bool) {
        // The answers to an invitation may be the first sign that a member is stale.
        let is_outdated = |change: &VoterChange| {
            change.dissolves_group != dissolves_group || context.adds_to_stale_majority(&change.voters)
        };
        if self.change.as_ref().is_some_and(is_outdated) {
            self.abort_change(context.term);
        }
    }

    /// Whether `id` is a voter already, or has agreed to become one and has the full cluster state.
    fn is_ready_to_vote(&self, context: &Context<'_>, id: MemberId) -> bool {
        if context.term.voters.contains(&id) {
            return true;
        }
        let has_agreed = self.progress.get(&id).is_some_and(|s| s.agrees_to_change);
        has_agreed && !context.eligibility.is_unsynced(context.now, id)
    }

    /// Whether each proposed voter is ready, and the current voters know of the change.
    fn is_change_agreed(&self, context: &Context<'_>, change: &VoterChange) -> bool {
        change.voters.iter().all(|id| self.is_ready_to_vote(context, *id))
            && self.all_voters_informed(context, |s| s.agrees_to_change)
    }

    /// Whether an agreed change must wait until the lock holders are acknowledged. A new term makes each holder
    /// report its locks again, and after a failover far holders have too little of their leases left for that.
    fn awaits_holders(&self, context: &Context<'_>, change: &VoterChange) -> bool {
        let are_holders_waiting = self.recovery.is_some() || !self.pending_acks.is_empty();
        are_holders_waiting && context.now < change.since + context.voter_timeout(0, 2)
    }

    /// The proposed voters that are not ready, except those that have caught up since their invitation.
    fn silent_invitees(&self, context: &Context<'_>, change: &VoterChange) -> Vec<MemberId> {
        let is_silent = |id: &MemberId| {
            !self.is_ready_to_vote(context, *id) && !self.progress.get(id).is_some_and(|s| s.has_caught_up)
        };
        change.voters.iter().copied().filter(is_silent).collect()
    }

    /// Delays the retry of a change that timed out, and excludes the `silent` members from it.
    fn back_off(&mut self, now: Time, silent: Vec<MemberId>) {
        self.unresponsive.retain(|_, until| now < *until);
        self.unresponsive.extend(silent.into_iter().map(|id| (id, now + UNRESPONSIVE_EXCLUSION_TIME)));
        self.retry_voter_change_at = now + VOTER_CHANGE_RETRY_DELAY;
    }

    /// Whether it is too early to retry a change that timed out. The wait stops once all current voters have
    /// responded, so that a voter that has exited in the meantime is replaced immediately.
    fn awaits_retry(&self, context: &Context<'_>) -> bool {
        let tried = self
            .retry_voter_change_at
            .saturating_sub(VOTER_CHANGE_RETRY_DELAY + context.voter_change_timeout());
        context.now < self.retry_voter_change_at
            && !self.all_voters_informed(context, |s| s.ack_received_at > tried)
    }

    /// Whether a voter would stall a change. None does if each is alive, has exited, or has been silent long enough
    /// to be replaced without its consent.
    fn would_change_stall(&self, context: &Context<'_>) -> bool {
        let reachable =
            self.progress.iter().filter(|(id, _)| context.term.voters.contains(id)).all(|(id, progress)| {
                context.is_alive(*id)
                    || context.has_exited(*id)
                    || context.now >= progress.ack_received_at + context.hold_wait(*id)
            });
        !reachable && !context.config.experiment_disables(LockRule::AgreedChange)
    }

    /// Starts a change if the group is about to merge into another, or if other voters are wanted.
    fn begin_change_if_needed(&mut self, context: &Context<'_>, dissolves_group: bool) {
        // While a new group still checks that it has a majority (its probation, `L23`), keep the voters. New
        // voters would not know that this check is unfinished.
        let wanted = if context.is_blocked_by_probation { None } else { self.review_voters(context) };
        let Some(voters) = (if dissolves_group { Some(vec![context.me]) } else { wanted }) else { return };
        for progress in self.progress.values_mut() {
            progress.agrees_to_change = false;
        }
        for id in &voters {
            self.progress.entry(*id).or_default();
        }
        // A voter's ack identifies its RENEW only by the send time. If a RENEW for the previous change
        // was sent at this very instant, start this change 1 µs later, so that the old ack does not count
        // as agreement.
        let was_just_sent =
            self.progress.values().any(|s| s.renew_sent_at == context.now && !s.sent_no_change);
        let since = context.now + Time::from(was_just_sent);
        self.change = Some(VoterChange { since, voters, dissolves_group });
    }
}
