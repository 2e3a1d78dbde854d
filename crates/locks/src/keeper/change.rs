//! Decides which term the keeper proposes next: one with other voters (a reconfiguration), with a new token range, or one that merges the
//! group into another (`L11` to `L13`).

use hearsay_base::MemberId;

use super::lease::Progress;
use super::{Context, Keeper};
use crate::peer::Peer;
use crate::types::*;

/// Time for which a member must have been alive before it can become a voter (`L12`).
const VOTER_SETTLE_DELAY: Time = 2 * SECOND;
/// With fewer voters than this, one exit may cost the quorum. A newcomer then skips [`VOTER_SETTLE_DELAY`], and only waits until its exit
/// could be witnessed.
const SAFE_VOTERS_MIN: usize = 3;
/// Time for all current and future voters to agree to a change. After it, the keeper aborts the change and retries later.
const CHANGE_TIMEOUT: Time = 1_500 * MS;
/// Delay before that retry, unless all voters respond earlier.
const CHANGE_RETRY_DELAY: Time = SECOND;
/// How long a member that did not respond is excluded from becoming a voter.
const UNFIT_TTL: Time = 10 * SECOND;

/// A reconfiguration that waits for the agreement of the current and the future voters.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Change {
    pub since: Time,
    /// The future voters. If the group is to be dissolved, the keeper names only itself, so that no voter that agreed can revive it later
    /// (`L15`).
    pub voters: Vec<MemberId>,
    pub ends_group: bool,
}

impl Keeper {
    /// The desired set of voters, if it differs from the current one.
    fn wanted_voters(&self, context: &Context<'_>) -> Option<Vec<MemberId>> {
        let mut wanted: Vec<MemberId> =
            context.term.voters.iter().copied().filter(|v| context.is_alive(*v)).collect();
        wanted.truncate(VOTERS_MAX);
        if wanted.len() < VOTERS_MAX {
            let settled = |id: &MemberId, p: &Peer| {
                let is_urgent = wanted.len() < SAFE_VOTERS_MIN && !context.unwatched.contains(id);
                let has_waited = is_urgent || p.since + VOTER_SETTLE_DELAY <= context.now;
                p.presence == Presence::Alive && !p.is_leaving && has_waited
            };
            let fit = |id: &MemberId| {
                !context.term.voters.contains(id)
                    && self.unfit.get(id).is_none_or(|until| context.now >= *until)
            };
            let others = context.peers.iter().filter(|(id, p)| settled(id, p) && fit(id));
            let mut others: Vec<(Time, MemberId)> = others.map(|(id, p)| (p.since, *id)).collect();
            others.sort_unstable();
            let room = VOTERS_MAX - wanted.len();
            wanted.extend(others.into_iter().map(|(_, id)| id).take(room));
        }
        wanted.sort_unstable();
        (wanted != context.term.voters).then_some(wanted)
    }

    /// Whether every current voter knows that the voters may change. `replied` tests whether a voter has confirmed it; a voter that has
    /// exited or was silent for `hold` also counts (`L13`). A presumed exit does not count: that voter may still run and be certain of the
    /// voters.
    fn all_voters_informed(&self, context: &Context<'_>, replied: impl Fn(&Progress) -> bool) -> bool {
        if context.config.lacks(LockRule::AgreedChange) {
            return true;
        }
        let hold = stretch(context.config.hold);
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
            // The next keeper chooses the voters.
            self.change = None;
        }
        if context.is_proposing || context.is_leaving || !self.has_lease(context) {
            return None;
        }
        let term = context.term;
        // Each term has its own token range, because the next keeper may not know which of the old tokens were used.
        let base = (term.base + context.config.tokens).max(self.next_token);
        let base = if context.config.lacks(LockRule::Tokens) { term.base } else { base };
        let next = Term { number: term.number + 1, base, ..term.clone() };
        if let Some(absorbing) = &self.absorbing
            && absorbing.above >= term.base + context.config.tokens
        {
            return Some(Term { base: absorbing.above + 1, ..next });
        }
        if self.next_token >= term.base + context.config.tokens || self.is_preempted {
            return Some(next);
        }
        let heir = self.heir(context.now);
        if self.change.take_if(|change| change.ends_group != heir.is_some()).is_some() {
            self.progress.retain(|id, _| term.voters.contains(id));
        }
        if let Some(change) = &self.change {
            // The outgoing voters must be informed, and the new ones must be in this group and have responded.
            let ready =
                |id: &MemberId| term.voters.contains(id) || self.progress.get(id).is_some_and(|s| s.agrees);
            if change.voters.iter().all(ready) && self.all_voters_informed(context, |s| s.agrees) {
                let voters = if heir.is_some() { term.voters.clone() } else { change.voters.clone() };
                return Some(Term { voters, heir: heir.map(Box::new), ..next });
            }
            // If a future voter is gone, a change without it may succeed immediately.
            let is_futile =
                change.voters.iter().any(|id| !term.voters.contains(id) && !context.is_alive(*id));
            if !is_futile && context.now < change.since + CHANGE_TIMEOUT {
                return None;
            }
            if !is_futile {
                let missing = change.voters.iter().filter(|id| !ready(id)).copied().collect::<Vec<_>>();
                self.unfit.retain(|_, until| context.now < *until);
                self.unfit.extend(missing.into_iter().map(|id| (id, context.now + UNFIT_TTL)));
                self.change_after = context.now + CHANGE_RETRY_DELAY;
            }
            self.change = None;
            self.progress.retain(|id, _| term.voters.contains(id));
        }
        // The retry delay is cut short once all voters have responded: one may have exited since, and must be replaced immediately.
        let tried = self.change_after.saturating_sub(CHANGE_RETRY_DELAY + CHANGE_TIMEOUT);
        if context.now < self.change_after
            && !self.all_voters_informed(context, |s| s.ack_received_at > tried)
        {
            return None;
        }
        // New voters would not know about the probation (`L23`).
        let voters = self.wanted_voters(context).filter(|_| !context.is_held_back);
        if heir.is_none() && voters.is_none() {
            return None;
        }
        // A change starts only if all voters can agree soon.
        let hold = stretch(context.config.hold);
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
            let voters = voters.filter(|_| heir.is_none()).unwrap_or_else(|| vec![context.me]);
            for id in &voters {
                self.progress.entry(*id).or_default();
            }
            // Acks are matched by the send time of their RENEW, and a RENEW for the previous change may have been sent at this same
            // instant.
            let was_just_sent =
                self.progress.values().any(|s| s.renew_sent_at == context.now && !s.sent_steady);
            let since = context.now + Time::from(was_just_sent);
            self.change = Some(Change { since, voters, ends_group: heir.is_some() });
        }
        None
    }
}
