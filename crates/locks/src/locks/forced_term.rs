//! Builds and adopts a *forced term*: a term that no quorum has decided, with which an operator recovers a
//! lost quorum (`L24`). The caller checks that no reachable member has a quorum.

use hearsay_base::MemberId;

use super::Locks;
use super::terms::TermStart;
use crate::message::{NUMBER_MAX, TOKEN_MAX};
use crate::types::*;

/// The lost voters may have revived their group several times, without any live member's knowledge.
const TERMS_SKIPPED: u64 = TERMS_SKIPPED_ON_REVIVAL << 10;

impl Locks {
    /// A fencing token above all that may have been issued in the terms that this member knows (`L11`).
    pub fn token_floor(&self) -> u64 {
        let known = self.term.iter().chain(self.active_rival_term()).map(|term| self.safe_token_after(term));
        known.fold(self.token_from_wall_clock().max(self.saved_votes.token_bound()), u64::max)
    }

    /// Whether this member's vote cannot help to grant a lock: its new group cannot finish its probation
    /// (`L23`), or it has promised not to adopt the next term (`L15`).
    pub fn is_vote_blocked(&self) -> bool {
        self.lacks_majority() || self.active_rival_term().is_some() || self.promise.is_some()
    }

    /// Whether this member could bootstrap a group with `peers`, without an operator (`L17`).
    pub fn can_bootstrap_with(&self, peers: &[MemberId]) -> bool {
        self.lacks_group()
            && self.bootstrap.joined.ready
            && self.may_bootstrap_from_seeds()
            && self.is_majority(peers.len(), peers.iter().copied(), &self.bootstrap.peers_without_group)
    }

    /// The peers that are not known to have exited.
    pub fn possibly_running(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.peers.iter().filter(|(_, peer)| peer.presence != Presence::Exited).map(|(id, _)| *id)
    }

    /// Starts a term that supersedes all `known` terms, with this member as coordinator, other voters from
    /// `peers`, and `base` as its first fencing token. Without known terms, the group's ID is `new_group`.
    pub fn force_term(
        &mut self,
        now: Time,
        known: &[Term],
        new_group: u64,
        base: u64,
        peers: Vec<MemberId>,
    ) -> Term {
        self.begin_input(now);
        // Continue the oldest group, so that a member that returns later adopts the term without a merge.
        let group = known.iter().map(|term| term.group).min().unwrap_or(new_group);
        let newest = known.iter().map(|term| term.number).max().unwrap_or(0);
        // Concurrent recoveries must get different numbers, and the one with the larger tokens must win.
        let base = base.min(TOKEN_MAX);
        let number = (newest + TERMS_SKIPPED).max(base << 8) + self.random_between(0, 1 << 20);
        let (number, voters) = (number.min(NUMBER_MAX), self.first_voters(peers));
        let term = Term { group, number, coordinator: self.id, voters, base, merged_into: None };
        self.events.push_back(LockEvent::Began(term.clone()));
        self.adopt_forced_term(now, term.clone());
        term
    }

    /// Adopts a forced term, also of another group, unless this member knows a later term.
    pub fn adopt_forced_term(&mut self, now: Time, term: Term) {
        self.begin_input(now);
        self.bootstrap.probation = None;
        if self.term.as_ref().is_none_or(|mine| mine.number < term.number) {
            self.bootstrap.merged_terms.retain(|merged| merged.group != term.group);
            // No voter has waited for the old coordinator's lease, within which it can renew sessions.
            let old_locks_until = self.now + with_drift_margin(self.config.lease + self.config.session);
            let start = TermStart { proposed_at: 0, holders: None, old_locks_until, keeps_state: false };
            self.adopt_term(term, start);
        }
        self.run_until_idle();
    }
}
