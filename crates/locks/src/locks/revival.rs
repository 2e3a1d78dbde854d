//! Revival: the surviving voters continue a group that has permanently lost its quorum (`L15`).
//!
//! The survivors must first rule out that the exited voters elected a later term, whose coordinator could
//! still be granting locks. An *heir* is a member that was proposed as a voter, and so may be a voter of such
//! a term.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::{ANNOUNCE_RECIPIENTS_MAX, Locks};
use crate::message::Body;
use crate::peer::Peer;
use crate::types::*;

/// Interval between the rounds in which a voter asks the live members whether they know a later term.
const TERM_POLL_INTERVAL: Time = 150 * MS;
/// Number of rounds after which a voter stops asking silent members whether they know a later term. By then
/// the failure detector would have declared them dead. Rounds are counted instead of time, which also passes
/// while this process is paused.
const TERM_POLL_ROUNDS_MAX: u32 = 100;

/// A check that no live member knows a later term. The remaining voters run it before they continue without
/// voters that an operator has removed, or once the whole deployment is back (`L15`).
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct TermPoll {
    /// Members that have shown since the poll began that they know no later term.
    pub answered: BTreeSet<MemberId>,
    /// When the last round of requests was sent.
    pub sent_at: Time,
    pub rounds: u32,
}

/// The promise that a proposed voter (an heir) gives when the surviving voters continue without a lost quorum
/// (`L15`). The heir will not adopt a term that the exited voters may have decided before they exited.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct HeirPromise {
    /// The term that lost its quorum, and whose surviving voters continue the group.
    pub term: Term,
    /// The voters that have received the promise and may still rely on it.
    pub candidates: BTreeSet<MemberId>,
    /// Until this time, the promise is released only if all voters in `candidates` abandon their attempt.
    pub binding_until: Time,
}

impl HeirPromise {
    /// Whether the exited voters may have decided `term`. A revival skips these numbers.
    fn covers(&self, term: &Term) -> bool {
        let skipped = self.term.number + 1..self.term.number + TERMS_SKIPPED_ON_REVIVAL;
        self.term.group == term.group && skipped.contains(&term.number)
    }
}

impl Locks {
    /// Marks the exited voters and proposed voters that may be excluded from the quorum, once this voter has
    /// ruled out that they elected a later term (`L15`).
    pub(super) fn tick_revival(&mut self) {
        if self.should_poll() {
            self.tick_poll();
        } else {
            self.vote.poll = None;
        }
        let Some(term) = self.term.as_ref().filter(|_| self.is_voter()) else { return };
        let is_polled =
            self.vote.poll.as_ref().is_some_and(|poll| self.peers_awaited_by_poll(poll).next().is_none());
        let is_certain = is_polled || self.is_certain_of_voters();
        if !is_certain && !self.is_proven_by_saved_votes(term) {
            return;
        }
        // Saved votes cover only the current voters, so they do not justify excluding a proposed voter.
        let heirs = if is_certain { self.vote.heirs(term) } else { BTreeSet::new() };
        let unknown = self.presumably_exited_voters(term, &heirs, is_polled);
        let presumed = Peer { presumed: true, ..Peer::new(Presence::Exited, self.now) };
        unknown.into_iter().for_each(|id| self.peers.insert(id, presumed));
        for id in term.voters.iter().chain(&heirs) {
            if let Some(peer) = self.peers.get_mut(id) {
                peer.is_excludable = peer.presence == Presence::Exited;
            }
        }
    }

    /// Whether a [`TermPoll`] could let this voter continue without its lost quorum.
    fn should_poll(&self) -> bool {
        if !self.is_voter_without_quorum() {
            return false;
        }
        if self.bootstrap.joined.are_all_back && !self.has_peer_lost_with_quorum() {
            return true;
        }
        self.term.as_ref().is_some_and(|term| self.has_operator_cleared(term))
    }

    /// The voters and `heirs` that this member has never met, and may now presume to have exited.
    ///
    /// Such a voter may be running behind a partition. Until `alone_until`, it could continue the group on its own
    /// (`L13`); afterwards it would need other evidence. So presume its exit only after that time, and only if the
    /// unknown voters are not a quorum by themselves.
    fn presumably_exited_voters(
        &self,
        term: &Term,
        heirs: &BTreeSet<MemberId>,
        is_polled: bool,
    ) -> Vec<MemberId> {
        let exited_at =
            |id| self.peers.get(id).filter(|p| p.presence == Presence::Exited).map_or(0, |p| p.since);
        let last_active_at =
            term.voters.iter().map(exited_at).max().unwrap_or(0).max(self.bootstrap.group_active_at);
        let alone_until = last_active_at + with_drift_margin(self.config.lease + self.config.hold);
        if !self.bootstrap.joined.ready || self.now < alone_until {
            return Vec::new();
        }
        let is_unknown = |id: &&MemberId| **id != self.id && !self.peers.contains_key(id);
        // The removal of one voter says nothing about another, but it does cover the voters that it proposed.
        let voters = term.voters.iter().filter(|_| self.config.presume_dead_after.is_some());
        let candidates = voters.chain(heirs.iter().filter(|_| is_polled));
        let unknown: Vec<MemberId> = candidates.filter(is_unknown).copied().collect();
        if term.is_quorum(&BTreeSet::new(), |id| unknown.contains(&id)) { Vec::new() } else { unknown }
    }

    /// Whether an operator has removed a voter or proposed voter of this term, and every unreachable member
    /// is known to have exited.
    pub(super) fn has_operator_cleared(&self, term: &Term) -> bool {
        let is_removed_by_operator = |id: &MemberId| self.peers.get(id).is_some_and(|peer| peer.is_removed);
        term.voters.iter().chain(&self.vote.heirs(term)).any(is_removed_by_operator) && !self.has_dead_peer()
    }

    /// Whether all missing voters have exited, but this voter noticed that too late to continue without them.
    pub fn has_late_exits(&self) -> bool {
        let is_accounted_for = |id: &MemberId| self.is_alive(*id) || self.counts_as_exited(*id);
        self.is_voter_without_quorum()
            && self.term.as_ref().is_some_and(|term| term.voters.iter().all(is_accounted_for))
            && self.vote.poll.is_none()
            && self.lost_voters().is_empty()
    }

    fn has_dead_peer(&self) -> bool {
        self.peers.dead_count() > 0
    }

    /// Whether a peer has died since the missing voters were last heard. It may have inherited the group from them
    /// behind a partition.
    fn has_peer_lost_with_quorum(&self) -> bool {
        let heard_at = self.bootstrap.joined.missing_voters_heard_at;
        self.peers.dead().filter_map(|id| self.peers.get(&id)).any(|peer| peer.since >= heard_at)
    }

    /// Asks the live members whether they know a later term. An operator's removal proves that a voter has
    /// exited, but the voter may have helped to elect a later term first.
    fn tick_poll(&mut self) {
        let mut poll = self.vote.poll.take().unwrap_or_default();
        if self.now >= poll.sent_at + TERM_POLL_INTERVAL {
            let mut targets: Vec<MemberId> = self.peers_awaited_by_poll(&poll).collect();
            if !targets.is_empty() {
                (poll.sent_at, poll.rounds) = (self.now, poll.rounds + 1);
                // Start at a random peer, so that silent peers cannot fill every round.
                let first = self.rng.below(targets.len());
                targets.rotate_left(first);
                targets.truncate(ANNOUNCE_RECIPIENTS_MAX);
                self.send_all(targets, &Body::Ask { urgent: false, bootstrap_at: None });
            }
        }
        self.vote.poll = Some(poll);
    }

    /// The live members that have not yet confirmed that they know no later term.
    fn peers_awaited_by_poll<'a>(&'a self, poll: &'a TermPoll) -> impl Iterator<Item = MemberId> {
        let waits = poll.rounds < TERM_POLL_ROUNDS_MAX && !self.config.experiment_disables(LockRule::Poll);
        let live = self.peers.iter().filter(move |(_, peer)| waits && peer.presence == Presence::Alive);
        live.map(|(id, _)| *id).filter(|id| !poll.answered.contains(id))
    }

    /// While this voter polls the members for a later term, records that the sender knows none, if the
    /// message header shows that.
    pub(super) fn record_poll_response(&mut self, from: MemberId, group: u64, number: u64) {
        if let (Some(poll), Some(term)) = (&mut self.vote.poll, &self.term)
            && (group != term.group || number <= term.number)
            && self.peers.contains_key(&from)
        {
            poll.answered.insert(from);
        }
    }

    pub(super) fn poll_deadline(&self) -> Time {
        let open = self.vote.poll.as_ref().filter(|poll| self.peers_awaited_by_poll(poll).next().is_some());
        open.map_or(Time::MAX, |poll| poll.sent_at + TERM_POLL_INTERVAL)
    }

    /// The proposed voters that must confirm that they know no later term before the group continues without
    /// its exited voters. If the exited voters' storage shows all accepted proposals, only the voters named
    /// in those proposals are needed.
    pub(super) fn possible_heirs(&self, term: &Term) -> BTreeSet<MemberId> {
        let mut heirs = self.vote.heirs(term);
        if self.is_proven_by_saved_votes(term) {
            heirs.retain(|id| self.vote.proposed_voters().any(|proposed| proposed == *id));
        }
        heirs
    }

    /// Whether the proposed voter `id` exited before it could help to elect further voters. That is proven if
    /// it exited while this member was certain that the voters had not changed, or if its saved vote shows no
    /// later term.
    pub(super) fn exited_without_electing_voters(&self, id: MemberId, term: &Term) -> bool {
        let Some(peer) = self.peers.get(&id).filter(|peer| peer.presence == Presence::Exited) else {
            return false;
        };
        peer.is_excludable
            || peer.last_vote.is_some_and(|vote| vote.accepted_nothing_after(term))
            || self.config.experiment_disables(LockRule::FreshHeirs)
    }

    /// Promises `candidate`, which wants to continue the group without its exited voters, that this member
    /// will not adopt a term that those voters may have decided.
    pub(super) fn promise_as_heir(&mut self, candidate: MemberId) {
        let Some(term) = self.term.clone().filter(|term| term.voters.contains(&candidate)) else { return };
        let mut candidates = self.promise.take().map_or_else(BTreeSet::new, |promise| promise.candidates);
        candidates.insert(candidate);
        self.promise = Some(HeirPromise { term, candidates, binding_until: self.now + self.config.hold });
    }

    /// Releases this member from its promise to `from`, if that voter has adopted `term` itself. `group` is the
    /// group of `from`.
    pub(super) fn release_heir_promise(&mut self, from: MemberId, group: u64, term: &Term) {
        if let Some(promise) = self.promise.as_mut().filter(|promise| promise.covers(term))
            && group == term.group
        {
            promise.candidates.remove(&from);
        }
    }

    /// Whether this member has promised not to adopt `term` (see [`HeirPromise`]). `from` is the member that
    /// reported the term, and `group` is that member's group. The promise has no timeout, because the voters
    /// that rely on it may have succeeded behind a partition.
    pub(super) fn has_promised_not_to_adopt(&self, from: MemberId, group: u64, term: &Term) -> bool {
        let Some(promise) = self.promise.as_ref().filter(|promise| promise.covers(term)) else {
            return false;
        };
        if promise.candidates.is_empty() {
            return false;
        }
        if self.now < promise.binding_until {
            return true;
        }
        // The surviving voters need the promise of every live proposed voter. If another proposed voter has
        // adopted this term, their attempt has failed and the promise is void.
        let is_heir = term.voters.contains(&from) && !promise.term.voters.contains(&from);
        let has_heir_adopted = is_heir && group == term.group;
        if has_heir_adopted && self.is_alive(from) {
            return false;
        }
        // The promise is also void once all voters that received it have exited. Otherwise their crash would
        // block this member forever.
        if promise.candidates.iter().all(|id| self.counts_as_exited(*id)) && !self.has_dead_peer() {
            return false;
        }
        !self.config.experiment_disables(LockRule::LastingPromise)
    }
}
