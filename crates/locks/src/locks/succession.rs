//! The terms that a coordinator proposes itself: the first term, a reconfiguration, a revival, or a handover
//! to its successor.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::Locks;
use super::leave::SUCCESSOR_DELAY;
use super::terms::TermStart;
use crate::placement::{VoterCandidate, next_voters};
use crate::types::*;

/// A coordinator that has needed a lease for this long without getting one steps down (`L4`).
const STEP_DOWN_TIMEOUT: Time = SECOND;

impl Locks {
    /// Chooses the voters of a new group from this member and the `live` peers that agreed to the bootstrap
    /// (`L12`).
    pub(super) fn first_voters(&self, live: Vec<MemberId>) -> Vec<MemberId> {
        // An unsynced initiator has established that no member has more state, so unsynced peers qualify too
        // (`J1`).
        let has_state =
            |id: &MemberId| self.eligibility.lacks_state || !self.eligibility.is_unsynced(self.now, *id);
        let candidate =
            |id| self.eligibility.candidate(id, self.peers.get(&id).map_or(0, |p| p.since), id == self.id);
        let mut pool: Vec<VoterCandidate> = live.into_iter().filter(has_state).map(candidate).collect();
        // With two voters, an undetected exit of the second would delay new holders (`L8`). An unwatched peer
        // is therefore added later, by a reconfiguration.
        if matches!(pool[..], [only] if self.eligibility.unwatched.contains(&only.id)) {
            pool.clear();
        }
        pool.push(candidate(self.id));
        next_voters(self.id, &pool, false)
    }

    pub(super) fn tick_coordinator(&mut self) {
        if self.coordinator.is_none() {
            return;
        }
        let mut next = None;
        let mut should_step_down = false;
        self.with_coordinator(|coordinator, context| {
            coordinator.tick_merge(context);
            coordinator.tick(context);
            next = coordinator.next_term(context);
            if coordinator.change.as_ref().is_some_and(|change| change.since == context.now) {
                // The change is sent to the voters immediately, because another voter may exit soon.
                coordinator.renew(context);
            }
            should_step_down =
                coordinator.no_lease_since.is_some_and(|since| context.now >= since + STEP_DOWN_TIMEOUT);
        });
        if should_step_down || self.can_revive() {
            self.step_down();
            self.proposal = None;
            self.vote.wanted_until = self.now + 5 * SECOND;
            return;
        }
        if let Some(until) = self.leave_by.filter(|_| self.proposal.is_none())
            && self.now + SECOND >= until + SUCCESSOR_DELAY
        {
            next = self.successor();
        }
        if self.now < self.lease_until() {
            self.bootstrap.operating_at = self.now;
        }
        if self.vote.promised.0 > 0 {
            return;
        }
        if let Some((next, gone)) = self.term_without_exited() {
            self.propose_as_coordinator(next, gone);
        } else if let Some(next) = next {
            self.propose_as_coordinator(next, BTreeSet::new());
        }
    }

    /// Whether this coordinator has lost its lease and its quorum, and the surviving voters could revive the
    /// group (`L15`). They do so even without a lock request, so that health reports do not show a
    /// recoverable problem.
    fn can_revive(&self) -> bool {
        let gone = self.lost_voters();
        let Some(term) = self.term.as_ref().filter(|_| !gone.is_empty()) else { return false };
        self.now >= self.lease_until() && term.decides(&gone, |id| self.is_alive(id))
    }

    /// The next term without the exited voters, if the rest can never form a quorum. This coordinator still
    /// has its lease, so it continues without a gap (`L15`).
    fn term_without_exited(&self) -> Option<(Term, BTreeSet<MemberId>)> {
        let term = self.term.as_ref().filter(|_| self.now < self.lease_until())?;
        let gone = self.lost_voters();
        if gone.is_empty() || self.proposal.as_ref().is_some_and(|p| p.gone == gone) {
            return None;
        }
        let mut next = Term { number: term.number + 1 + TERMS_SKIPPED, merged_into: None, ..term.clone() };
        // No other coordinator has granted anything since this term began.
        next.base =
            (term.base + self.config.tokens).max(self.coordinator.as_ref().map_or(0, |k| k.next_token));
        next.voters.retain(|v| !gone.contains(v));
        Some((next, gone))
    }

    /// The term that follows this coordinator's leave (`L16`). The successor is the longest-known live voter,
    /// or else a non-voter. Synced members are preferred.
    fn successor(&self) -> Option<Term> {
        let term = self.term.as_ref()?;
        let others = self.peers.iter().filter(|(_, p)| p.presence == Presence::Alive && !p.is_leaving);
        let is_non_voter = |id: &MemberId| !term.voters.contains(id);
        let lacks_state = |id: &MemberId| self.eligibility.is_unsynced(self.now, *id);
        let (is_non_voter, _, _, coordinator) =
            others.map(|(id, p)| (is_non_voter(id), lacks_state(id), p.since, *id)).min()?;
        // A non-voter can become coordinator only if no other voter is left, and not during a probation,
        // which it would not know about (`L23`).
        let is_last = term.voters.iter().all(|id| *id == self.id || self.counts_as_exited(*id));
        let decides = term.decides(&BTreeSet::new(), |id| id == self.id);
        if is_non_voter && !(is_last && decides && !self.is_blocked_by_probation()) {
            return None;
        }
        let voters = if is_non_voter { vec![coordinator] } else { term.voters.clone() };
        let base = term.base + self.config.tokens;
        Some(Term { number: term.number + 1, coordinator, voters, base, ..term.clone() })
    }

    fn propose_as_coordinator(&mut self, next: Term, gone: BTreeSet<MemberId>) {
        let until = self.now + with_drift_margin(self.config.session);
        let start = TermStart {
            proposed_at: self.now,
            holders: None,
            old_locks_until: until,
            keeps_state: !gone.is_empty(),
        };
        // A revival uses ballot 1, because this coordinator may already have used ballot 0 for another term.
        self.propose(Ballot(u32::from(!gone.is_empty()), self.id), next, gone, start);
    }
}
