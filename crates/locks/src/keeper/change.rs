//! Which term the keeper proposes next: with other voters, more tokens, or the group that goes on (`L11` to `L13`).

use hearsay_base::MemberId;

use super::{Change, Context, Keeper, Peer, Support};
use crate::types::*;

/// Time for which a member must have been alive before it can become a voter (`L12`).
const SETTLED: Time = 2 * SECOND;
/// With fewer voters than this, the end of one may leave too few to choose another keeper. Then a newcomer only waits until its exit
/// could be witnessed.
const FEW: usize = 3;
/// Time in which all must agree to a change of the voters. After that the keeper gives it up, and tries again later.
const CHANGE: Time = 1_500 * MS;
/// Time until the next try, unless all voters have answered meanwhile.
const PAUSE: Time = SECOND;
/// Time for which a member that did not answer is not asked again to become a voter.
const UNFIT: Time = 10 * SECOND;

impl Keeper {
    /// Voters that this keeper would like to have, if they differ from those of the term.
    fn wanted_voters(&self, context: &Context<'_>) -> Option<Vec<MemberId>> {
        let mut wanted: Vec<MemberId> =
            context.term.voters.iter().copied().filter(|v| context.lives(*v)).collect();
        wanted.truncate(VOTERS_MAX);
        if wanted.len() < VOTERS_MAX {
            let settled = |id: &MemberId, p: &Peer| {
                let is_urgent = wanted.len() < FEW && !context.unwatched.contains(id);
                let has_waited = is_urgent || p.since + SETTLED <= context.now;
                p.presence == Presence::Alive && !p.leaves && has_waited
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

    /// Whether every current voter knows that the voters may change. `replied`: the voter has said so; one that exited or was silent for
    /// `hold` counts as well (`L13`). A voter whose exit is only presumed may still run and be certain of the voters.
    fn all_know(&self, context: &Context<'_>, replied: impl Fn(&Support) -> bool) -> bool {
        if context.config.lacks(LockRule::AgreedChange) {
            return true;
        }
        let hold = stretch(context.config.hold);
        self.supports.iter().filter(|(id, _)| context.term.voters.contains(id)).all(|(id, support)| {
            *id == context.me
                || context.has_exited(*id)
                || replied(support)
                || context.now >= support.heard + hold
        })
    }

    /// The next term, if there should be one.
    pub fn next_term(&mut self, context: &Context<'_>) -> Option<Term> {
        if context.leaves {
            // The next keeper chooses the voters.
            self.change = None;
        }
        if context.proposes || context.leaves || !self.is_valid(context) {
            return None;
        }
        let term = context.term;
        // Each term has tokens of its own: the next keeper may not know which of the old ones were used.
        let base = (term.base + context.config.tokens).max(self.next_token);
        let base = if context.config.lacks(LockRule::Tokens) { term.base } else { base };
        let next = Term { number: term.number + 1, base, ..term.clone() };
        if let Some(absorbing) = &self.absorbing
            && absorbing.above >= term.base + context.config.tokens
        {
            return Some(Term { base: absorbing.above + 1, ..next });
        }
        if self.next_token >= term.base + context.config.tokens || self.refused {
            return Some(next);
        }
        let heir = self.heir(context.now);
        if self.change.take_if(|change| change.ends_group != heir.is_some()).is_some() {
            self.supports.retain(|id, _| term.voters.contains(id));
        }
        if let Some(change) = &self.change {
            // The voters that go know of it, and the new ones are in this group and have answered.
            let ready =
                |id: &MemberId| term.voters.contains(id) || self.supports.get(id).is_some_and(|s| s.agrees);
            if change.voters.iter().all(ready) && self.all_know(context, |s| s.agrees) {
                let voters = if heir.is_some() { term.voters.clone() } else { change.voters.clone() };
                return Some(Term { voters, heir: heir.map(Box::new), ..next });
            }
            // Without a future voter that is gone, the others may agree at once.
            let is_vain = change.voters.iter().any(|id| !term.voters.contains(id) && !context.lives(*id));
            if !is_vain && context.now < change.since + CHANGE {
                return None;
            }
            if !is_vain {
                let missing = change.voters.iter().filter(|id| !ready(id)).copied().collect::<Vec<_>>();
                self.unfit.retain(|_, until| context.now < *until);
                self.unfit.extend(missing.into_iter().map(|id| (id, context.now + UNFIT)));
                self.change_after = context.now + PAUSE;
            }
            self.change = None;
            self.supports.retain(|id, _| term.voters.contains(id));
        }
        // The pause ends once all voters have answered, because one may have ended since, and must be replaced at once.
        let tried = self.change_after.saturating_sub(PAUSE + CHANGE);
        if context.now < self.change_after && !self.all_know(context, |s| s.heard > tried) {
            return None;
        }
        // New voters would know of no probation (`L23`).
        let voters = self.wanted_voters(context).filter(|_| !context.is_held_back);
        if heir.is_none() && voters.is_none() {
            return None;
        }
        // A change only begins if all voters can agree soon.
        let hold = stretch(context.config.hold);
        let reachable =
            self.supports.iter().filter(|(id, _)| term.voters.contains(id)).all(|(id, support)| {
                context.lives(*id) || context.has_exited(*id) || context.now >= support.heard + hold
            });
        if reachable || context.config.lacks(LockRule::AgreedChange) {
            for support in self.supports.values_mut() {
                support.agrees = false;
            }
            let voters = voters.filter(|_| heir.is_none()).unwrap_or_else(|| vec![context.me]);
            for id in &voters {
                self.supports.entry(*id).or_default();
            }
            // Answers count by the time of their question, and one about the change before may have left at this very moment.
            let is_asked = self.supports.values().any(|s| s.asked == context.now && !s.asked_steady);
            let since = context.now + Time::from(is_asked);
            self.change = Some(Change { since, voters, ends_group: heir.is_some() });
        }
        None
    }
}
