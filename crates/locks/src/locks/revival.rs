//! Revival: the surviving voters continue a group that has permanently lost its quorum (`L15`).
//!
//! They must first rule out a later term, whose voters could still be granting locks. An *heir* is a proposed
//! voter, which may have become a voter of such a term.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::{ANNOUNCED_MAX, Locks};
use crate::message::Body;
use crate::peer::Peer;
use crate::types::*;

/// Interval between the rounds of a poll.
const POLL_INTERVAL: Time = 150 * MS;
/// Rounds after which a poll stops waiting for silent members. This takes longer than the failure detector
/// needs to declare them dead. Rounds are counted instead of time, which also passes while this process is
/// paused.
const POLL_ROUNDS: u32 = 100;

/// A check that no live member knows a later term. It precedes a revival that relies on an operator's removal
/// of a voter (`L15`).
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Poll {
    /// Members that have shown since the poll began that they know no later term.
    pub answered: BTreeSet<MemberId>,
    /// When the last round of requests was sent.
    pub sent_at: Time,
    pub rounds: u32,
}

/// An heir's promise not to adopt any term that a revival overrules (`L15`).
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct HeirPromise {
    /// The term whose voters revive the group.
    pub term: Term,
    /// The voters that have received the promise and may still rely on it.
    pub candidates: BTreeSet<MemberId>,
    /// Until this time only the candidates can release the promise.
    pub firm_until: Time,
}

impl Locks {
    /// Marks the exited voters and heirs that a revival may exclude.
    pub(super) fn tick_revival(&mut self) {
        if !self.lacks_voters() || !self.term.as_ref().is_some_and(|term| self.is_removed_by_operator(term)) {
            self.vote.poll = None;
        } else {
            self.tick_poll();
        }
        let Some(term) = self.term.as_ref().filter(|_| self.is_voter()) else { return };
        let is_polled = self.vote.poll.as_ref().is_some_and(|poll| self.unpolled(poll).next().is_none());
        let is_certain = is_polled || self.is_certain_of_voters();
        if !is_certain && !self.is_proven_by_saved_votes(term) {
            return;
        }
        // The voters' saved votes do not show what the heirs did afterwards.
        let heirs = if is_certain { self.vote.heirs(term) } else { BTreeSet::new() };
        // An unknown voter may be running behind a partition. It can revive the group on its own until
        // `alone_until` (`L13`), and after that only with other evidence about the lost voters. Presume its
        // exit only then, and only if the unknown voters are not a quorum by themselves.
        let exited_at =
            |id| self.peers.get(id).filter(|p| p.presence == Presence::Exited).map_or(0, |p| p.since);
        let last_active_at =
            term.voters.iter().map(exited_at).max().unwrap_or(0).max(self.bootstrap.operating_at);
        let alone_until = last_active_at + with_drift_margin(self.config.lease + self.config.hold);
        let is_late = self.bootstrap.joined.ready && self.now >= alone_until;
        let is_unknown = |id: &&MemberId| is_late && **id != self.id && !self.peers.contains_key(id);
        let candidates = term.voters.iter().chain(heirs.iter().filter(|_| is_polled));
        let mut unknown: Vec<MemberId> = candidates.filter(is_unknown).copied().collect();
        if term.decides(&BTreeSet::new(), |id| unknown.contains(&id)) {
            unknown.clear();
        }
        let presumed = Peer { presumed: true, ..Peer::new(Presence::Exited, self.now) };
        self.peers.extend(unknown.into_iter().map(|id| (id, presumed)));
        for id in term.voters.iter().chain(&heirs) {
            if let Some(peer) = self.peers.get_mut(id) {
                peer.is_excludable = peer.presence == Presence::Exited;
            }
        }
    }

    /// Whether an operator has removed a voter or heir of this term, and every unreachable member is known to
    /// have exited.
    pub(super) fn is_removed_by_operator(&self, term: &Term) -> bool {
        let is_removed_by_operator = |id: &MemberId| self.peers.get(id).is_some_and(|peer| peer.is_removed);
        term.voters.iter().chain(&self.vote.heirs(term)).any(is_removed_by_operator) && !self.knows_dead()
    }

    fn knows_dead(&self) -> bool {
        self.peers.values().any(|peer| peer.presence == Presence::Dead)
    }

    /// Queries the live members for their term. An operator's removal proves that a voter has exited, but not
    /// that it elected no later term.
    fn tick_poll(&mut self) {
        let mut poll = self.vote.poll.take().unwrap_or_default();
        if self.now >= poll.sent_at + POLL_INTERVAL {
            let mut targets: Vec<MemberId> = self.unpolled(&poll).collect();
            if !targets.is_empty() {
                (poll.sent_at, poll.rounds) = (self.now, poll.rounds + 1);
                // Start at a random peer, so that silent peers cannot fill every round.
                let first = self.rng.below(targets.len());
                targets.rotate_left(first);
                targets.truncate(ANNOUNCED_MAX);
                self.send_all(targets, &Body::Ask { urgent: false, bootstrap_at: None });
            }
        }
        self.vote.poll = Some(poll);
    }

    /// The live members that the poll still waits for.
    fn unpolled<'a>(&'a self, poll: &'a Poll) -> impl Iterator<Item = MemberId> {
        let waits = poll.rounds < POLL_ROUNDS && !self.config.lacks(LockRule::Poll);
        let live = self.peers.iter().filter(move |(_, peer)| waits && peer.presence == Presence::Alive);
        live.map(|(id, _)| *id).filter(|id| !poll.answered.contains(id))
    }

    /// Counts a message as a response to the poll, unless its header names a later term of this group.
    pub(super) fn record_poll_response(&mut self, from: MemberId, group: u64, number: u64) {
        if let (Some(poll), Some(term)) = (&mut self.vote.poll, &self.term)
            && (group != term.group || number <= term.number)
            && self.peers.contains_key(&from)
        {
            poll.answered.insert(from);
        }
    }

    pub(super) fn poll_deadline(&self) -> Time {
        let open = self.vote.poll.as_ref().filter(|poll| self.unpolled(poll).next().is_some());
        open.map_or(Time::MAX, |poll| poll.sent_at + POLL_INTERVAL)
    }

    /// The heirs that a revival must consult. If the saved votes show all accepted proposals, only the voters
    /// of those proposals qualify.
    pub(super) fn possible_heirs(&self, term: &Term) -> BTreeSet<MemberId> {
        let mut heirs = self.vote.heirs(term);
        if self.is_proven_by_saved_votes(term) {
            heirs.retain(|id| self.vote.proposed_voters().any(|proposed| proposed == *id));
        }
        heirs
    }

    /// Whether an heir exited before it could elect further voters. That is proven if it exited while this
    /// voter was certain of the voters, or if its saved vote shows no later term.
    pub(super) fn had_no_successors(&self, id: MemberId, term: &Term) -> bool {
        let Some(peer) = self.peers.get(&id).filter(|peer| peer.presence == Presence::Exited) else {
            return false;
        };
        peer.is_excludable
            || peer.last_vote.is_some_and(|vote| vote.accepted_nothing_after(term))
            || self.config.lacks(LockRule::FreshHeirs)
    }

    /// Promises a revival's candidate that this member will adopt no term that the revival overrules.
    pub(super) fn promise_as_heir(&mut self, candidate: MemberId) {
        let Some(term) = self.term.clone().filter(|term| term.voters.contains(&candidate)) else { return };
        let mut candidates = self.promise.take().map_or_else(BTreeSet::new, |promise| promise.candidates);
        candidates.insert(candidate);
        self.promise = Some(HeirPromise { term, candidates, firm_until: self.now + self.config.hold });
    }

    /// Whether this member's promise as an heir forbids adopting `term`, which was reported by `from`, a
    /// member of `group`. The promise has no timeout, because the revival may have succeeded behind a
    /// partition.
    pub(super) fn is_bound_against(&mut self, from: MemberId, group: u64, term: &Term) -> bool {
        let Some(promise) = self.promise.as_mut().filter(|promise| promise.term.group == term.group) else {
            return false;
        };
        if !(promise.term.number + 1..promise.term.number + TERMS_SKIPPED).contains(&term.number) {
            return false;
        }
        // A candidate that has adopted the term has abandoned its revival.
        let has_adopted = group == term.group;
        promise.candidates.retain(|candidate| !(has_adopted && *candidate == from));
        let Some(promise) = self.promise.as_ref().filter(|promise| !promise.candidates.is_empty()) else {
            return false;
        };
        // A revival needs the promise of every live heir, so it has failed if one of them has adopted the
        // term.
        let is_heir = term.voters.contains(&from) && !promise.term.voters.contains(&from);
        let has_failed = has_adopted && is_heir && self.is_alive(from);
        // Without this release, a candidate that crashes during its revival would block the heirs
        // permanently.
        let is_orphaned =
            promise.candidates.iter().all(|id| self.counts_as_exited(*id)) && !self.knows_dead();
        self.now < promise.firm_until
            || !(has_failed || is_orphaned || self.config.lacks(LockRule::LastingPromise))
    }
}
