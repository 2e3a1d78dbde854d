//! The voter role. A voter acknowledges the coordinator's lease (`L3`), and acts as a Paxos acceptor for one
//! decision per term: the next term (`L1`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::Locks;
use super::revival::Poll;
use crate::message::{Body, Holders};
use crate::types::*;

/// A voter's state for the current term.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Vote {
    pub promised: Ballot,
    /// The highest ballot number that this voter has seen.
    pub highest_ballot: u32,
    pub accepted: Option<(Ballot, Term)>,
    /// When the coordinator of the accepted term last sent ACCEPT for it. `None` if only other members did.
    pub coordinator_proposed_at: Option<Time>,
    /// This voter does not campaign before this time, because the coordinator may have a lease (`L3`).
    pub lease_until: Time,
    /// The coordinator's lease may depend on this voter's ack, so the voter also rejects other candidates
    /// until `lease_until`.
    pub is_bound: bool,
    /// Until this time, the voters of this term cannot have been replaced without this voter's knowledge
    /// (`L13`).
    pub certain_until: Time,
    /// Members that the coordinator has named as future voters, and that may have replaced the current ones
    /// (`L13`).
    pub named_voters: Vec<MemberId>,
    /// When the coordinator last proposed a change of voters, on its own clock. RENEWs sent earlier do not
    /// extend `certain_until`.
    pub change_requested_at: Time,
    /// Set while the coordinator proposes to retire this voter. Until this time, losing the vote does not
    /// imply that the voter was unreachable.
    pub retiring_until: Option<Time>,
    /// The coordinator has reported that locks are in use.
    pub busy: bool,
    /// Until this time, a member is waiting for a coordinator, so this voter campaigns if there is none.
    pub wanted_until: Time,
    /// The last holder list from the coordinator, with its version.
    pub holders: Option<(u64, Holders)>,
    /// The holder list from the start of this term, if this voter completed the election of another
    /// coordinator, which may have exited.
    pub inherited: Option<Vec<MemberId>>,
    /// This voter may have lost a newer holder list than `holders`.
    pub forgot: bool,
    /// When this voter will try to replace the coordinator.
    pub campaign_at: Option<Time>,
    /// The proposals that exited voters had accepted, from their storage directories (`L22`).
    pub saved: BTreeMap<MemberId, (Ballot, Term)>,
    pub poll: Option<Poll>,
}

impl Vote {
    /// The voters of the proposals that this voter or an exited one has accepted.
    pub fn proposed_voters(&self) -> impl Iterator<Item = MemberId> {
        self.accepted.iter().chain(self.saved.values()).flat_map(|(_, next)| &next.voters).copied()
    }

    /// The members outside `term` that may have become voters of the next term (`L15`).
    pub fn heirs(&self, term: &Term) -> BTreeSet<MemberId> {
        self.named_voters
            .iter()
            .copied()
            .chain(self.proposed_voters())
            .filter(|id| !term.voters.contains(id))
            .collect()
    }

    /// Accepts a term that `from` proposes.
    pub fn accept(&mut self, now: Time, from: MemberId, ballot: Ballot, term: Term) {
        self.coordinator_proposed_at =
            if from == term.coordinator { Some(now) } else { self.proposal_time(&term) };
        self.promised = ballot;
        self.accepted = Some((ballot, term));
    }

    /// When the coordinator of this term last sent ACCEPT for it, if ever.
    fn proposal_time(&self, term: &Term) -> Option<Time> {
        self.coordinator_proposed_at
            .filter(|_| self.accepted.as_ref().is_some_and(|(_, accepted)| accepted == term))
    }

    /// Resets the vote for a new term. The coordinator's first lease counts from its proposal, which it sent
    /// before this voter received it (`L3`).
    pub fn begin_term(&mut self, now: Time, term: &Term, config: &LocksConfig, certain_until: Time) {
        let proposed_at = self.proposal_time(term).filter(|_| term.merged_into.is_none());
        let first_until = proposed_at.unwrap_or(now) + with_drift_margin(config.lease);
        // A live coordinator gets time to request its next lease.
        let lease_until = first_until.max(self.lease_until).max(now + 2 * config.retry);
        let (is_bound, busy, wanted_until) = (proposed_at.is_some(), self.busy, self.wanted_until);
        *self = Vote { lease_until, is_bound, certain_until, busy, wanted_until, ..Vote::default() };
    }
}

impl Locks {
    /// Whether this member votes in the current term.
    pub(super) fn is_voter(&self) -> bool {
        self.term.as_ref().is_some_and(|term| self.is_voter_in(term))
    }

    /// Whether this member votes in `term`. It never votes again in a term that it has left, because it has
    /// forgotten its promises (`L19`).
    pub(super) fn is_voter_in(&self, term: &Term) -> bool {
        let left = |(group, number): &(u64, u64)| *group == term.group && *number >= term.number;
        term.voters.contains(&self.id) && !self.bootstrap.left_groups.iter().any(left)
    }

    /// Whether this voter has just agreed to retire while in contact with the coordinator, as opposed to
    /// being dropped for its silence (`L12`).
    pub fn is_retiring(&self, now: Time) -> bool {
        self.vote.retiring_until.is_some_and(|until| now < until)
    }

    /// Whether this member is certain that the voters of its term have not been replaced (`L13`).
    pub(super) fn is_certain_of_voters(&self) -> bool {
        self.config.lacks(LockRule::FreshRevival) || self.now < self.certain_until()
    }

    /// Until when this member is certain that it has not been replaced as a voter.
    pub(super) fn certain_until(&self) -> Time {
        if self.coordinator.is_some() && self.is_voter() {
            // A new coordinator is elected only after this lease, and cannot replace this voter before `hold`
            // has passed. Only this coordinator's own proposal can do so earlier, if it hands over the role
            // or dissolves the group.
            let keeps_role = |next: &Term| next.coordinator == self.id && next.merged_into.is_none();
            let changes = self.proposal.as_ref().is_some_and(|p| !keeps_role(&p.term));
            // A coordinator that is a quorum by itself can be replaced as soon as it steps down, so its lease
            // counts only up to now. A coordinator without a lease yet is as certain as it was as a voter.
            let leased = self.lease_until().min(self.now) + self.config.hold;
            return if changes { 0 } else { leased.max(self.vote.certain_until) };
        }
        self.vote.certain_until
    }

    /// Until when this member is certain of the voters of a newly adopted term, before any RENEW arrives
    /// (`L13`).
    pub(super) fn certain_until_in(&self, term: &Term) -> Time {
        match &self.term {
            // Certainty about the dissolved group says nothing about the surviving one.
            _ if term.merged_into.is_some() => 0,
            // An existing voter cannot be replaced until `hold` after its last ack.
            Some(mine) if mine.group == term.group && self.is_voter() => self.certain_until(),
            // A new voter cannot be replaced until `hold` after it accepted the invitation.
            Some(mine) if mine.group == term.group => match &self.bootstrap.invitation {
                Some((number, voters, at)) if *number + 1 == term.number && *voters == term.voters => {
                    at + self.config.hold
                }
                _ => 0,
            },
            // A new group cannot be older than this member's agreement to its bootstrap.
            _ if term.number == 1 => {
                self.bootstrap.agreed_at(term.coordinator).map_or(0, |at| at + self.config.hold)
            }
            _ => 0,
        }
    }

    pub(super) fn handle_renew(&mut self, from: MemberId, renew: Body) {
        let Body::Renew { sent, heard, next, busy, list, holders } = renew else { return };
        if self.term.as_ref().is_none_or(|t| t.coordinator != from) {
            return;
        }
        let steady = next.is_empty();
        self.handover = None;
        if !self.is_voter() {
            if self.eligibility.lacks_state && !self.config.lacks(LockRule::SyncedVoters) {
                // Any message shows the coordinator that this member is not synced, so it can choose another
                // one immediately (`L12`).
                return self.send(from, Body::Known);
            }
            // The coordinator invites this member to vote. Acknowledge only once the gossip layer has
            // reported all proposed voters, because this member could not revive the group after an unknown
            // voter's exit (`L15`).
            if next.iter().any(|id| *id != self.id && !self.peers.contains_key(id)) {
                return;
            }
            let number = self.term.as_ref().map_or(0, |t| t.number);
            if self
                .bootstrap
                .invitation
                .as_ref()
                .is_none_or(|(of, voters, _)| (*of, voters) != (number, &next))
            {
                self.bootstrap.invitation = Some((number, next, self.now));
            }
            return self.send(from, Body::Renewed { sent, at: self.now, steady, list: 0 });
        }
        if self.vote.promised.0 > 0 {
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait: 0 });
        }
        self.bootstrap.operating_at = self.now;
        self.vote.lease_until = self.now + with_drift_margin(self.config.lease);
        self.vote.is_bound = true;
        self.vote.campaign_at = None;
        self.vote.busy = busy;
        if let (None, None, Some(inherited), Some(term)) =
            (&holders, &self.vote.holders, &self.vote.inherited, &self.term)
        {
            // Another voter started this term for an unreachable coordinator, which may have missed the
            // holder list.
            let holders = Holders::These(inherited.clone());
            self.send(from, Body::Handover(term.clone(), holders));
        }
        if let Some(holders) = holders
            && self.vote.holders.as_ref().is_none_or(|(known, _)| *known < list)
        {
            self.vote.holders = Some((list, holders));
            self.vote.forgot = false;
            self.bootstrap.probation = None;
        }
        if !steady && !next.contains(&self.id) {
            // A voter that is dropped for its silence is no longer certain at this point, so it does not
            // count as retiring (`L13`).
            let until = if self.now < self.vote.certain_until { self.now + self.config.hold } else { 0 };
            self.vote.retiring_until.get_or_insert(until);
        }
        if heard > 0 && sent > self.vote.change_requested_at {
            self.vote.certain_until = heard.min(self.now) + self.config.hold;
            if steady {
                self.vote.named_voters.clear();
                self.vote.retiring_until = None;
            }
        }
        if !steady {
            self.vote.change_requested_at = self.vote.change_requested_at.max(sent);
            if !next.contains(&self.id) {
                self.vote.certain_until = 0;
            }
            self.vote.named_voters.extend(next);
            self.vote.named_voters.sort_unstable();
            self.vote.named_voters.dedup();
        }
        let list = self.vote.holders.as_ref().map_or(0, |(list, _)| *list);
        self.send(from, Body::Renewed { sent, at: self.now, steady, list });
    }

    pub(super) fn handle_prepare(&mut self, from: MemberId, ballot: Ballot, gone: &[MemberId]) {
        if !self.is_voter() && !gone.is_empty() {
            // A revival's candidate is checking whether this heir knows a later term. Promise not to adopt
            // one that is still in flight.
            self.promise_as_heir(from);
            return self.send(from, Body::Promise { ballot, accepted: None, holders: None, forgot: false });
        }
        let Some(coordinator) = self.term.as_ref().filter(|_| self.is_voter()).map(|t| t.coordinator) else {
            return;
        };
        let is_pre_vote = ballot.0 == 0;
        if ballot < self.vote.promised && !is_pre_vote {
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait: 0 });
        }
        // The coordinator's lease does not matter if the coordinator has exited or is the candidate. `gone`
        // is not used, as it may hold presumed exits (`L14`).
        let free = from == coordinator || self.has_exited(coordinator);
        let lease_until = if self.coordinator.is_some() { self.lease_until() } else { self.vote.lease_until };
        // A voter that never acknowledged the lease need not enforce it, because each candidate waits out the
        // first lease itself. Voters that learned of the term late therefore do not delay the election.
        let is_bound = self.coordinator.is_some() || self.vote.is_bound || from == self.id;
        if self.now < lease_until && is_bound && !free && !self.config.lacks(LockRule::Lease) {
            let wait = (lease_until - self.now).min(SECOND);
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait });
        }
        if is_pre_vote {
            return self.send(from, Body::Promise { ballot, accepted: None, holders: None, forgot: false });
        }
        if from != self.id {
            self.step_down();
        }
        self.vote.promised = ballot;
        let (accepted, holders) = (self.vote.accepted.clone(), self.vote.holders.clone());
        self.send(from, Body::Promise { ballot, accepted, holders, forgot: self.vote.forgot });
    }

    pub(super) fn handle_accept(&mut self, from: MemberId, ballot: Ballot, term: Term) {
        if !self.is_voter() {
            return;
        }
        if ballot < self.vote.promised {
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait: 0 });
        }
        if ballot.0 > 0 && from != self.id {
            // The sender has a quorum of promises, which voters give only after this coordinator's lease has
            // expired.
            self.step_down();
        }
        self.vote.accept(self.now, from, ballot, term);
        self.save_vote();
        self.send_accepted(from, ballot);
    }

    /// Stops acting as coordinator. This member can be elected again.
    pub(super) fn step_down(&mut self) {
        // The coordinator's certainty about the voters carries over to its role as a voter.
        let certain_until = self.certain_until();
        if let Some(coordinator) = self.coordinator.take() {
            self.vote.certain_until = certain_until;
            // This member counted towards the quorum that has the holder list, so it must keep the list
            // (`L8`).
            self.vote.holders =
                coordinator.holders(self.id).map(|holders| (coordinator.list_version, holders));
            self.vote.forgot = self.vote.holders.is_none();
            self.lose_own_locks();
            self.switch_coordinator();
        }
    }
}
