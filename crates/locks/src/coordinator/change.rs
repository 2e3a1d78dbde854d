//! Decides which term the coordinator proposes next: one with other voters (a reconfiguration), with a new
//! token range, or one that merges the group into another (`L11` to `L13`).

use hearsay_base::MemberId;

use super::lease::Progress;
use super::{Context, Coordinator};
use crate::peer::Peer;
use crate::placement::{VoterCandidate, next_voters};
use crate::types::*;

/// Time for which a member must have been alive before it can become a voter (`L12`).
const VOTER_SETTLE_DELAY: Time = 2 * SECOND;
/// With fewer voters than this, one exit may cost the quorum. A new member then skips [`VOTER_SETTLE_DELAY`],
/// and only needs a liveness connection.
const SAFE_VOTERS_MIN: usize = 3;
/// Minimum interval between searches for better voters. A search scans all members, and the coordinator ticks
/// on every message.
const REVIEW_INTERVAL: Time = 100 * MS;
/// Time for all current and future voters to agree to a change. After it, the coordinator aborts the change
/// and retries later.
const CHANGE_TIMEOUT: Time = 1_500 * MS;
/// Delay before that retry, unless all voters respond earlier.
const CHANGE_RETRY_DELAY: Time = SECOND;
/// How long a member that did not respond is excluded from becoming a voter.
const UNRESPONSIVE_TTL: Time = 10 * SECOND;

/// A reconfiguration that waits for the agreement of the current and the future voters.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Change {
    pub since: Time,
    /// The future voters. If the group is to be dissolved, the coordinator names only itself, so that no
    /// voter that agreed can revive it later (`L15`).
    pub voters: Vec<MemberId>,
    pub dissolves_group: bool,
}

impl Coordinator {
    /// The desired set of voters, if it differs from the current one.
    fn wanted_voters(&mut self, context: &Context<'_>) -> Option<Vec<MemberId>> {
        let Context { now, term, eligibility, .. } = *context;
        let live = term.voters.iter().filter(|id| context.is_alive(**id)).count();
        let is_intact = live == term.voters.len();
        if is_intact && live >= SAFE_VOTERS_MIN && now < self.review_at {
            return None;
        }
        let may_vote = |id: &MemberId, p: &Peer| {
            let is_urgent = live < SAFE_VOTERS_MIN && !eligibility.unwatched.contains(id);
            (is_urgent || p.since + VOTER_SETTLE_DELAY <= now)
                && !p.is_leaving
                && !eligibility.is_unsynced(now, *id)
                && self.unresponsive.get(id).is_none_or(|until| now >= *until)
        };
        let alive = context.peers.iter().filter(|(_, p)| p.presence == Presence::Alive);
        let candidates = alive.filter_map(|(id, p)| {
            let is_voter = term.voters.contains(id);
            (is_voter || may_vote(id, p)).then(|| eligibility.candidate(*id, p.since, is_voter))
        });
        let pool: Vec<VoterCandidate> =
            candidates.chain([eligibility.candidate(context.me, 0, true)]).collect();
        let is_steady = |id: &MemberId| {
            eligibility.placement(*id).can_retire && context.peers.get(id).is_none_or(|p| !p.is_leaving)
        };
        let wanted = next_voters(context.me, &pool, is_intact && term.voters.iter().all(is_steady));
        if wanted == term.voters {
            self.review_at = now + REVIEW_INTERVAL;
            return None;
        }
        Some(wanted)
    }

    /// Whether every current voter knows that the voters may change. `replied` tests whether a voter has
    /// confirmed it; a voter that has exited or was silent for `hold` also counts (`L13`). A presumed exit
    /// does not count: that voter may still run and be certain of the voters.
    fn all_voters_informed(&self, context: &Context<'_>, replied: impl Fn(&Progress) -> bool) -> bool {
        if context.config.lacks(LockRule::AgreedChange) {
            return true;
        }
        let hold = with_drift_margin(context.config.hold);
        self.progress.iter().filter(|(id, _)| context.term.voters.contains(id)).all(|(id, progress)| {
            *id == context.me
                || context.has_exited(*id)
                || replied(progress)
                || context.now >= progress.ack_received_at + hold
        })
    }

    /// The term to propose now, if any. Also starts and aborts reconfigurations.
    pub fn next_term(&mut self, context: &Context<'_>) -> Option<Term> {
        if context.is_leaving {
            // The next coordinator chooses the voters.
            self.change = None;
        }
        if context.is_proposing || context.is_leaving || !self.has_lease(context) {
            return None;
        }
        let term = context.term;
        // Each term has its own token range, because the next coordinator may not know which of the old
        // tokens were used.
        let base = (term.base + context.config.tokens).max(self.next_token);
        let base = if context.config.lacks(LockRule::Tokens) { term.base } else { base };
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
        if self.change.take_if(|change| change.dissolves_group != survivor.is_some()).is_some() {
            self.progress.retain(|id, _| term.voters.contains(id));
        }
        if let Some(change) = &self.change {
            // The outgoing voters must be informed, and the new ones must be in this group and have
            // responded. A member of an older release agrees even while unsynced, so check that separately.
            let lacks_state = |id: &MemberId| context.eligibility.is_unsynced(context.now, *id);
            let ready = |id: &MemberId| {
                term.voters.contains(id)
                    || !lacks_state(id) && self.progress.get(id).is_some_and(|s| s.agrees)
            };
            if change.voters.iter().all(ready) && self.all_voters_informed(context, |s| s.agrees) {
                let voters = if survivor.is_some() { term.voters.clone() } else { change.voters.clone() };
                return Some(Term { voters, merged_into: survivor.map(Box::new), ..next });
            }
            // If an invited voter is gone or unsynced, abort early: a change without it may succeed
            // immediately.
            let mut invited = change.voters.iter().filter(|id| !term.voters.contains(id));
            let is_futile = invited.any(|id| !context.is_alive(*id) || lacks_state(id));
            if !is_futile && context.now < change.since + CHANGE_TIMEOUT {
                return None;
            }
            if !is_futile {
                let missing = change.voters.iter().filter(|id| !ready(id)).copied().collect::<Vec<_>>();
                self.unresponsive.retain(|_, until| context.now < *until);
                self.unresponsive.extend(missing.into_iter().map(|id| (id, context.now + UNRESPONSIVE_TTL)));
                self.change_after = context.now + CHANGE_RETRY_DELAY;
            }
            self.change = None;
            self.progress.retain(|id, _| term.voters.contains(id));
        }
        // The retry delay is cut short once all voters have responded: one may have exited since, and must be
        // replaced immediately.
        let tried = self.change_after.saturating_sub(CHANGE_RETRY_DELAY + CHANGE_TIMEOUT);
        if context.now < self.change_after
            && !self.all_voters_informed(context, |s| s.ack_received_at > tried)
        {
            return None;
        }
        // New voters would not know about the probation (`L23`).
        let voters = self.wanted_voters(context).filter(|_| !context.is_blocked_by_probation);
        if survivor.is_none() && voters.is_none() {
            return None;
        }
        // A change starts only if all voters can agree soon.
        let hold = with_drift_margin(context.config.hold);
        let reachable =
            self.progress.iter().filter(|(id, _)| term.voters.contains(id)).all(|(id, progress)| {
                context.is_alive(*id)
                    || context.has_exited(*id)
                    || context.now >= progress.ack_received_at + hold
            });
        if reachable || context.config.lacks(LockRule::AgreedChange) {
            for progress in self.progress.values_mut() {
                progress.agrees = false;
            }
            let voters = voters.filter(|_| survivor.is_none()).unwrap_or_else(|| vec![context.me]);
            for id in &voters {
                self.progress.entry(*id).or_default();
            }
            // Acks are matched by the send time of their RENEW, and a RENEW for the previous change may have
            // been sent at this same instant.
            let was_just_sent =
                self.progress.values().any(|s| s.renew_sent_at == context.now && !s.sent_steady);
            let since = context.now + Time::from(was_just_sent);
            self.change = Some(Change { since, voters, dissolves_group: survivor.is_some() });
        }
        None
    }
}
