//! The voter role. A voter acknowledges the coordinator's lease (`L3`), and acts as a Paxos acceptor for one
//! decision per term: the next term (`L1`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::Locks;
use super::far_failover::{EarlyPreVote, Renewals};
use super::revival::TermPoll;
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
    /// When the member that the accepted proposal names as coordinator last sent that proposal. Its first
    /// lease starts no later than this. `None` if only other members sent the proposal.
    pub coordinator_proposed_at: Option<Time>,
    /// This voter does not campaign before this time, because the coordinator may have a lease (`L3`).
    pub lease_until: Time,
    /// The coordinator's lease may depend on this voter's ack, so the voter also rejects other candidates
    /// until `lease_until`.
    pub is_bound: bool,
    /// Until this time, the voters of this term cannot have been replaced without this voter's knowledge
    /// (`L13`).
    pub certain_until: Time,
    /// Members that the coordinator has proposed as future voters. They may have replaced the current voters
    /// since (`L13`).
    pub invited_voters: Vec<MemberId>,
    /// When the coordinator last proposed a change of voters, on the coordinator's clock. Lease renewals that
    /// were sent before that time do not extend `certain_until`.
    pub change_requested_at: Time,
    /// Set while the coordinator proposes to retire this voter, or to remove it as it leaves. If this member
    /// loses its vote before this time, the cause is that plan, and not that it was unreachable.
    pub retiring_until: Option<Time>,
    /// The coordinator has reported that locks are in use.
    pub busy: bool,
    /// Until this time, a member is waiting for a coordinator, so this voter campaigns if there is none.
    pub coordinator_needed_until: Time,
    /// The last holder list from the coordinator, with its version.
    pub holders: Option<(u64, Holders)>,
    /// The list of lock holders from the start of this term. Set if this voter completed the election of
    /// another member as coordinator, which may have exited without receiving the list.
    pub inherited: Option<Vec<MemberId>>,
    /// This voter may have lost a list of lock holders that is newer than `holders`, so a new coordinator
    /// must not rely on the older lists.
    pub forgot: bool,
    /// When this voter will try to replace the coordinator.
    pub campaign_at: Option<Time>,
    pub early_pre_vote: Option<EarlyPreVote>,
    /// Session renewals that this voter will acknowledge if it is elected (`L25`).
    pub renewals: Renewals,
    /// The proposals that exited voters had accepted, from their storage directories (`L22`).
    pub saved: BTreeMap<MemberId, (Ballot, Term)>,
    pub poll: Option<TermPoll>,
}

impl Vote {
    /// The voters of the proposals that this voter or an exited one has accepted.
    pub fn proposed_voters(&self) -> impl Iterator<Item = MemberId> {
        self.accepted.iter().chain(self.saved.values()).flat_map(|(_, next)| &next.voters).copied()
    }

    /// The members outside `term` that may have become voters of the next term (`L15`).
    pub fn heirs(&self, term: &Term) -> BTreeSet<MemberId> {
        self.invited_voters
            .iter()
            .copied()
            .chain(self.proposed_voters())
            .filter(|id| !term.voters.contains(id))
            .collect()
    }

    /// Accepts a term that `from` proposes.
    pub fn accept(&mut self, now: Time, from: MemberId, ballot: Ballot, term: Term) {
        debug_assert!(ballot >= self.promised, "a voter must keep its promise");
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

    /// Resets the voter's state for a new term. The voter respects the new coordinator's first lease,
    /// counting from when the proposal arrived. The coordinator counts from when it sent the proposal, so its
    /// lease expires first (`L3`).
    pub fn begin_term(&mut self, now: Time, term: &Term, config: &LocksConfig, certain_until: Time) {
        let proposed_at = self.proposal_time(term).filter(|_| term.merged_into.is_none());
        let first_until = proposed_at.unwrap_or(now) + with_drift_margin(config.lease);
        // A live coordinator gets time to request its next lease.
        let lease_until = first_until.max(self.lease_until).max(now + 2 * config.retry);
        let (is_bound, busy, coordinator_needed_until) =
            (proposed_at.is_some(), self.busy, self.coordinator_needed_until);
        *self =
            Vote { lease_until, is_bound, certain_until, busy, coordinator_needed_until, ..Vote::default() };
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
        term.voters.contains(&self.id) && !self.has_left_group_in(term)
    }

    /// Whether this member has switched to another group in this term or a later one (`L19`).
    pub(super) fn has_left_group_in(&self, term: &Term) -> bool {
        self.bootstrap
            .left_groups
            .iter()
            .any(|(group, number)| *group == term.group && *number >= term.number)
    }

    /// Whether this voter has just agreed to give up its vote to a better-placed member (`L12`), or because it
    /// leaves (`L28`). False if it is being replaced because it was unreachable.
    pub fn is_retiring(&self, now: Time) -> bool {
        self.vote.retiring_until.is_some_and(|until| now < until)
    }

    /// Notifies the coordinator that this member would now accept an invitation to vote (`L12`).
    pub fn report_catch_up(&mut self) {
        if let Some(coordinator) = self.term.as_ref().map(|term| term.coordinator).filter(|id| *id != self.id)
        {
            self.send(coordinator, Body::CaughtUp);
        }
    }

    /// Whether this member is certain that the voters of its term have not been replaced (`L13`).
    pub(super) fn is_certain_of_voters(&self) -> bool {
        self.config.experiment_disables(LockRule::FreshRevival) || self.now < self.certain_until()
    }

    /// Until when this member is certain that it has not been replaced as a voter.
    pub(super) fn certain_until(&self) -> Time {
        if self.coordinator.is_some() && self.is_voter() {
            // This coordinator stays a voter for at least `config.hold` after its lease: no successor is
            // elected during the lease, and a successor must wait that long to replace a silent voter. The
            // exception is if this coordinator itself proposes a handover or a merge.
            let keeps_role = |next: &Term| next.coordinator == self.id && next.merged_into.is_none();
            let changes = self.proposal.as_ref().is_some_and(|p| !keeps_role(&p.term));
            // Count the lease only up to now, because a coordinator that is a quorum by itself has an
            // unlimited lease, but can be replaced as soon as it steps down. A coordinator that has no lease
            // yet keeps the deadline that it had as a voter.
            let leased = self.lease_until().min(self.now) + self.agreed_times().hold;
            return if changes { 0 } else { leased.max(self.vote.certain_until) };
        }
        self.vote.certain_until
    }

    /// Until when this member can be certain that the voters of the newly adopted `term` have not been
    /// replaced (`L13`). The coordinator's lease renewals extend this time later.
    pub(super) fn certain_until_in(&self, term: &Term) -> Time {
        if term.merged_into.is_some() {
            // This member knows nothing about changes to the voters of the surviving group.
            return 0;
        }
        let is_same_group = self.term.as_ref().is_some_and(|previous| previous.group == term.group);
        if is_same_group && self.is_voter() {
            // An existing voter cannot be replaced until `config.hold` after its last ack.
            return self.certain_until();
        }
        // A new voter cannot be replaced until `config.hold` after it agreed: to its invitation, or to the bootstrap
        // of a new group.
        let agreed_at = if is_same_group {
            self.invitation_accepted_at(term)
        } else if term.number == 1 {
            self.bootstrap.agreed_at(term.coordinator)
        } else {
            None
        };
        agreed_at.map_or(0, |at| at + self.agreed_times_in(Some(term)).hold)
    }

    /// When this member accepted the invitation to vote in `term`; `None` if its last invitation was to another term
    /// or named other voters.
    fn invitation_accepted_at(&self, term: &Term) -> Option<Time> {
        let (invited_in, voters, at) = self.bootstrap.invitation.as_ref()?;
        (*invited_in + 1 == term.number && *voters == term.voters).then_some(*at)
    }

    pub(super) fn handle_renew(&mut self, from: MemberId, renew: Body) {
        let Body::Renew { sent, heard, next, busy, list, holders } = renew else { return };
        if self.term.as_ref().is_none_or(|t| t.coordinator != from) {
            return;
        }
        let steady = next.is_empty();
        // A successor that has learned of its term from another member may still lack the list (`L16`).
        self.handover.take_if(|handover| holders.is_some() || handover.holders == Holders::TooMany);
        if !self.is_voter() {
            return self.handle_invitation(from, sent, next);
        }
        if self.vote.promised.0 > 0 {
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait: 0 });
        }
        self.bootstrap.group_active_at = self.now;
        self.vote.lease_until = self.now + with_drift_margin(self.config.lease);
        self.prolong_removal_wait();
        self.vote.is_bound = true;
        self.vote.campaign_at = None;
        self.vote.early_pre_vote = None;
        self.vote.renewals.clear();
        if self.voter_round_trip().is_far() && !self.has_exited(from) {
            // A far candidate ignores refusals, so it must notice itself that the coordinator is back.
            self.campaign = None;
        }
        self.vote.busy = busy;
        if let (None, None, Some(inherited), Some(term)) =
            (&holders, &self.vote.holders, &self.vote.inherited, &self.term)
        {
            // This voter completed the coordinator's election while the coordinator was unreachable. Send it
            // the list of lock holders, which it may have missed.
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
        self.update_certainty(sent, heard, next);
        let list = self.vote.holders.as_ref().map_or(0, |(list, _)| *list);
        self.send(from, Body::Renewed { sent, at: self.now, steady, list });
    }

    /// Handles a RENEW to a member that is not a voter yet.
    fn handle_invitation(&mut self, from: MemberId, sent: Time, next: Vec<MemberId>) {
        if self.eligibility.lacks_state && !self.config.experiment_disables(LockRule::SyncedVoters) {
            // This member lacks the full cluster state, so it declines to become a voter. Any message
            // shows that to the coordinator, which can then choose another member immediately (`L12`).
            return self.send(from, Body::Known);
        }
        // The coordinator invites this member to become a voter. Accept only once gossip has reported all
        // proposed voters. If an unknown voter exited, this member would not notice, and could not
        // continue the group without it (`L15`).
        if next.iter().any(|id| *id != self.id && !self.peers.contains_key(id)) {
            return;
        }
        let steady = next.is_empty();
        let number = self.term.as_ref().map_or(0, |t| t.number);
        if self.bootstrap.invitation.as_ref().is_none_or(|(of, voters, _)| (*of, voters) != (number, &next)) {
            self.bootstrap.invitation = Some((number, next, self.now));
        }
        self.send(from, Body::Renewed { sent, at: self.now, steady, list: 0 });
    }

    /// Applies what a RENEW says about the future voters (`L13`). See [`Body::Renew`] for the arguments.
    fn update_certainty(&mut self, sent: Time, heard: Time, next: Vec<MemberId>) {
        let steady = next.is_empty();
        if !steady && !next.contains(&self.id) {
            // The proposed voters exclude this member. That counts as a planned retirement only if the member
            // was recently in contact with the coordinator. Otherwise it is being replaced for its silence
            // (`L13`).
            let until = if self.now < self.vote.certain_until { self.now + self.config.hold } else { 0 };
            self.vote.retiring_until.get_or_insert(until);
        }
        if heard > 0 && sent > self.vote.change_requested_at {
            self.vote.certain_until = heard.min(self.now) + self.agreed_times().hold;
            if steady {
                self.vote.invited_voters.clear();
                self.vote.retiring_until = None;
            }
        }
        if !steady {
            self.vote.change_requested_at = self.vote.change_requested_at.max(sent);
            if !next.contains(&self.id) {
                self.vote.certain_until = 0;
            }
            self.vote.invited_voters.extend(next);
            self.vote.invited_voters.sort_unstable();
            self.vote.invited_voters.dedup();
        }
    }

    /// The rest of the coordinator's lease, if it forbids a vote for `candidate` (`L3`). The last `lead` of the
    /// lease forbids nothing (`L25`).
    fn blocking_lease(&self, coordinator: MemberId, candidate: MemberId, lead: Time) -> Option<Time> {
        if self.config.experiment_disables(LockRule::Lease) {
            return None;
        }
        // The coordinator's lease does not block the election if the coordinator has exited or is itself the
        // candidate. Do not rely on the candidate's `gone` list for this, because it may include exits that
        // are only presumed (`L14`).
        if candidate == coordinator || self.has_exited(coordinator) {
            return None;
        }
        // A voter that never acknowledged the coordinator's lease need not enforce it, because each candidate
        // waits for the first lease of a term to expire anyway. A voter that learned of the term late
        // therefore does not delay the election.
        let has_acknowledged = self.coordinator.is_some() || self.vote.is_bound;
        if !has_acknowledged && candidate != self.id {
            return None;
        }
        let until = if self.coordinator.is_some() { self.lease_until() } else { self.vote.lease_until };
        (self.now + lead < until).then(|| until - self.now)
    }

    pub(super) fn handle_prepare(&mut self, from: MemberId, ballot: Ballot, gone: &[MemberId]) {
        if !self.is_voter() && !gone.is_empty() {
            // The sender wants to continue the group without its exited voters, and asks whether this
            // proposed voter knows a later term. Promise not to adopt such a term if it is still in flight.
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
        let lead = if is_pre_vote && gone.is_empty() { self.pre_vote_lead() } else { 0 };
        if let Some(rest) = self.blocking_lease(coordinator, from, lead) {
            let wait = rest.min(SECOND);
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait });
        }
        if is_pre_vote {
            return self.send(from, Body::Promise { ballot, accepted: None, holders: None, forgot: false });
        }
        if from != self.id {
            if self.is_regaining_far_lease() {
                return;
            }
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
        if self.has_begun_leave() && !term.voters.contains(&self.id) {
            self.vote.retiring_until.get_or_insert(self.now + self.config.hold);
        }
        self.vote.accept(self.now, from, ballot, term);
        self.save_vote();
        self.send_accepted(from, ballot);
    }

    /// Stops acting as coordinator. This member can be elected again.
    pub(super) fn step_down(&mut self) {
        // As a plain voter, this member stays certain that it has not been replaced for as long as it was as
        // coordinator.
        let certain_until = self.certain_until();
        if let Some(coordinator) = self.coordinator.take() {
            self.vote.certain_until = certain_until;
            // This member counted towards the quorum that stores the list of lock holders, so it must keep
            // the list (`L8`).
            self.vote.holders =
                coordinator.holders(self.id).map(|holders| (coordinator.list_version, holders));
            self.vote.forgot = self.vote.holders.is_none();
            // While its session with the previous coordinator lasts, this member is on that list, so the next
            // coordinator will query it (`L7`).
            if self.now >= self.client.held_until {
                self.lose_own_locks();
            }
            self.switch_coordinator();
        }
    }
}
