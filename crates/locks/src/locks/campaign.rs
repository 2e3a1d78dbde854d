//! Elections. The voters of the current term decide the next term by single-decree Paxos (`L1`). The
//! coordinator may skip the prepare phase by using ballot 0. Any other voter must first collect promises,
//! which the voters refuse while the coordinator's lease is valid (`L4`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::{MemberId, RoundTrip};

use super::Locks;
use super::far_failover::Renewals;
use super::leave::Handover;
use super::terms::TermStart;
use crate::message::{Body, Holders};
use crate::types::*;

/// Voters start their campaigns this far apart, so that they do not compete when the coordinator fails.
const CAMPAIGN_STAGGER_DELAY: Time = 60 * MS;
/// A campaign that has not won within this time is aborted, and retried later. Distant voters get three round
/// trips: for the pre-vote, the vote and one retry.
const CAMPAIGN_TIMEOUT: Time = 600 * MS;

/// Time allowed for the news of an exit to reach all voters.
const EXIT_SPREAD_DELAY: Time = 100 * MS;

/// A voter's reply to a Paxos prepare request: the proposal that it last accepted, its versioned list of lock
/// holders, and whether it may have lost a newer list.
pub type PromiseReply = (Option<(Ballot, Term)>, Option<(u64, Holders)>, bool);

/// Phase 1 of Paxos: this member collects promises.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Campaign {
    pub ballot: Ballot,
    /// Exited voters that do not count towards the quorum. Empty unless so many voters have exited that the
    /// rest must continue without them (a revival, `L15`).
    pub gone: BTreeSet<MemberId>,
    /// Members that were proposed as future voters. The exited voters in `gone` may have elected them in a
    /// later term, so each must confirm that it knows no such term.
    pub heirs: BTreeSet<MemberId>,
    pub promises: BTreeMap<MemberId, PromiseReply>,
    pub sent_at: Time,
    pub until: Time,
}

impl Campaign {
    fn is_revival(&self) -> bool {
        !self.gone.is_empty()
    }

    fn has_promised(&self, id: MemberId) -> bool {
        self.promises.contains_key(&id)
    }
}

/// Phase 2 of Paxos: this member collects acceptances of a term.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Proposal {
    pub ballot: Ballot,
    pub term: Term,
    pub gone: BTreeSet<MemberId>,
    pub accepted: BTreeSet<MemberId>,
    pub start: TermStart,
    /// The session renewals that arrived before the wait for old locks began (`L25`).
    pub renewals: Renewals,
    pub sent_at: Time,
    pub tries: u32,
    pub until: Time,
}

impl Proposal {
    /// Whether enough voters of the current `term` have accepted (`L2`, `L15`).
    fn is_decided(&self, term: &Term, config: &LocksConfig) -> bool {
        let half =
            config.experiment_disables(LockRule::Majority) && self.accepted.len() * 2 >= term.voters.len();
        if !term.is_quorum(&self.gone, |id| self.accepted.contains(&id)) && !half {
            return false;
        }
        if self.gone.is_empty() || self.start.keeps_state {
            return true;
        }
        // If the proposal excludes exited voters, every remaining voter must accept it. Any of them may later
        // continue alone, and must then know which fencing tokens to skip.
        term.voters.iter().all(|id| self.accepted.contains(id) || self.gone.contains(id))
    }
}

impl Locks {
    /// Whether this voter should try to replace the coordinator once the coordinator's lease has expired.
    /// True if the coordinator is gone, or if some member holds or needs a lock.
    pub(super) fn should_campaign(&self) -> bool {
        let Some(term) = &self.term else { return false };
        if self.coordinator.is_some() || !self.is_voter() {
            return false;
        }
        if self.has_begun_leave() {
            return false;
        }
        // A term that names this member has no coordinator if this member has stepped down.
        let is_vacant = !self.is_alive(term.coordinator) || term.coordinator == self.id;
        let is_needed = self.vote.busy || self.now < self.vote.coordinator_needed_until;
        is_vacant || is_needed
    }

    pub(super) fn tick_election(&mut self) {
        let Some(term) = self.term.clone() else { return };
        self.tick_proposal();
        let retry = self.prepare_retry_interval();
        if let Some(campaign) = &mut self.campaign {
            if campaign.until <= self.now {
                self.campaign = None;
                self.vote.campaign_at = Some(self.now + self.campaign_backoff());
            } else if campaign.sent_at + retry <= self.now {
                campaign.sent_at = self.now;
                self.send_prepare();
            }
            return;
        }
        if self.proposal.is_some() || !self.should_campaign() {
            self.vote.campaign_at = None;
            self.vote.early_pre_vote = None;
            return;
        }
        if self.tick_early_pre_vote() {
            return self.begin_campaign(&term, true);
        }
        let free = self.has_exited(term.coordinator) || term.coordinator == self.id;
        let turn = self.campaign_turn(&term, |id| self.is_alive(id));
        let from = if free { self.now } else { self.now.max(self.vote.lease_until) };
        let stagger = self.campaign_stagger();
        let at = *self.vote.campaign_at.get_or_insert(from + stagger * turn);
        if at <= self.now {
            self.begin_campaign(&term, false);
        }
    }

    /// How many of the voters that `take_part` campaign before this one. Stale voters go last (`L27`).
    pub(super) fn campaign_turn(&self, term: &Term, take_part: impl Fn(MemberId) -> bool) -> Time {
        if term.coordinator == self.id {
            return 0;
        }
        let rank = |id| (self.is_stale(id), id);
        let rivals = term.voters.iter().copied().filter(|id| *id != term.coordinator && take_part(*id));
        rivals.filter(|id| rank(*id) < rank(self.id)).count() as Time
    }

    /// The coordinator that this candidate proposes to succeed that of `term`. A coordinator breaks ties, and so may
    /// become a quorum alone. A stale candidate therefore prefers one of the `voters` that has promised (`L27`).
    fn nominee(&self, term: &Term, campaign: &Campaign, voters: &[MemberId]) -> MemberId {
        let is_better = |id: &MemberId| {
            self.is_stale(self.id)
                && !self.is_stale(*id)
                && *id != term.coordinator
                && campaign.promises.contains_key(id)
                && self.peers.get(id).is_some_and(|p| p.presence != Presence::Exited && !p.is_leaving)
        };
        voters.iter().copied().find(is_better).unwrap_or(self.id)
    }

    pub(super) fn campaign_stagger(&self) -> Time {
        self.voter_timeout(CAMPAIGN_STAGGER_DELAY, 2)
    }

    /// Whether holders may still have session leases from a coordinator that has been silent for its lease.
    fn races_session_leases(&self) -> bool {
        self.pre_vote_lead() > 0 && self.now + self.config.lease < self.vote.lease_until + self.config.session
    }

    fn has_coordinator_exited(&self) -> bool {
        self.term.as_ref().is_some_and(|term| self.has_exited(term.coordinator))
    }

    /// The round trip that paces the retries of an election. A failover races the holders' session leases,
    /// which do not grow with distance, so it retries as often as on a LAN.
    fn election_round_trip(&self) -> RoundTrip {
        if self.has_coordinator_exited() || self.races_session_leases() {
            RoundTrip::NEAR
        } else {
            self.voter_round_trip()
        }
    }

    fn prepare_retry_interval(&self) -> Time {
        // Each voter promises only once its own wait for the lease is over, so a longer interval would add to it.
        let intervals = if self.races_session_leases() { 1 } else { 2 };
        self.election_round_trip().timeout_micros(intervals * self.config.retry, 1)
    }

    /// A random delay after a failed campaign, so that competing candidates do not collide again.
    fn campaign_backoff(&mut self) -> Time {
        self.random_between(50 * MS, self.voter_timeout(400 * MS, 2))
    }

    /// Postpones this voter's own campaign after it has voted for another. A far candidate needs two more
    /// round trips, during which a higher ballot would make it start over.
    pub(super) fn yield_to_far_candidate(&mut self) {
        // Two candidates can vote for each other before their own wait for the lease is over. Only the one
        // with the lower ballot cancels its campaign, or no candidate would be left.
        let is_ahead = self.campaign.as_ref().is_some_and(|campaign| campaign.ballot > self.vote.promised);
        if self.voter_round_trip().is_far() && !is_ahead {
            self.campaign = None;
            self.vote.early_pre_vote = None;
            let until = self.now + self.voter_timeout(0, 2);
            // A coordinator that has just stepped down has no campaign scheduled, and would start one immediately.
            let is_deposed = self.term.as_ref().is_some_and(|term| term.coordinator == self.id);
            self.vote.campaign_at =
                self.vote.campaign_at.or(is_deposed.then_some(until)).map(|at| at.max(until));
        }
    }

    fn begin_campaign(&mut self, term: &Term, has_won_pre_vote: bool) {
        self.vote.early_pre_vote = None;
        let gone = self.lost_voters();
        let heirs = if gone.is_empty() { BTreeSet::new() } else { self.possible_heirs(term) };
        // Start with a non-binding pre-vote (ballot 0), as in Raft. The other voters may still reach the
        // coordinator, and a real ballot would disrupt it (`L4`). One that has exited needs no such protection.
        let cannot_disrupt = has_won_pre_vote || self.has_coordinator_exited();
        let skips_pre_vote = cannot_disrupt && gone.is_empty();
        let ballot = if skips_pre_vote { self.next_ballot() } else { Ballot(0, self.id) };
        let until = self.now + self.voter_timeout(CAMPAIGN_TIMEOUT, 3);
        self.campaign =
            Some(Campaign { ballot, gone, heirs, promises: BTreeMap::new(), sent_at: self.now, until });
        self.send_prepare();
    }

    fn next_ballot(&mut self) -> Ballot {
        self.vote.highest_ballot = self.vote.highest_ballot.max(self.vote.promised.0) + 1;
        Ballot(self.vote.highest_ballot, self.id)
    }

    /// Returns the exited voters if the remaining voters can never form a quorum, and so must continue
    /// without them (`L15`). Empty if a quorum is still possible.
    pub(super) fn lost_voters(&self) -> BTreeSet<MemberId> {
        let Some(term) = &self.term else { return BTreeSet::new() };
        let lost = |v: &MemberId| {
            self.peers.get(v).is_some_and(|p| p.presence == Presence::Exited && p.is_excludable)
        };
        let lost: BTreeSet<MemberId> = term.voters.iter().copied().filter(lost).collect();
        if term.is_quorum(&BTreeSet::new(), |v| !lost.contains(&v)) { BTreeSet::new() } else { lost }
    }

    fn send_prepare(&mut self) {
        let (Some(campaign), Some(term)) = (&self.campaign, &self.term) else { return };
        let body = Body::Prepare { ballot: campaign.ballot, gone: campaign.gone.iter().copied().collect() };
        // An early PREPARE would depose a coordinator that has just resumed, although its next RENEW ends this
        // campaign (`L25`).
        let may_have_lease = self.now < self.vote.lease_until && !self.has_coordinator_exited();
        let is_early = may_have_lease && self.pre_vote_lead() > 0;
        let spared = Some(term.coordinator).filter(|id| is_early && *id != self.id);
        let missing = |v: &&MemberId| {
            !campaign.promises.contains_key(v) && !campaign.gone.contains(v) && spared != Some(**v)
        };
        let targets = term.voters.iter().chain(&campaign.heirs);
        self.send_all(targets.filter(missing).copied().collect(), &body);
    }

    /// Whether a refusal ends the campaign. The voter has promised `ballot`, and enforces a lease for `wait`.
    fn must_restart_campaign(&self, campaign: &Campaign, ballot: Ballot, wait: Time) -> bool {
        if ballot > campaign.ballot {
            return true;
        }
        if wait == 0 {
            return false;
        }
        // A voter that still enforces the lease will soon learn of the coordinator's exit, or see the lease
        // expire. Starting over would discard the promises that are in flight from far voters.
        let is_early = self.now < self.vote.lease_until + self.pre_vote_lead();
        let will_promise_soon = self.has_coordinator_exited() || is_early;
        !(will_promise_soon && self.voter_round_trip().is_far())
    }

    pub(super) fn handle_refuse(&mut self, ballot: Ballot, wait: Time) {
        let counts_as_exited = self.term.as_ref().is_some_and(|t| self.counts_as_exited(t.coordinator));
        if let Some(campaign) = &self.campaign {
            if self.must_restart_campaign(campaign, ballot, wait) {
                let wait = if counts_as_exited { wait.min(EXIT_SPREAD_DELAY) } else { wait };
                self.campaign = None;
                self.vote.highest_ballot = self.vote.highest_ballot.max(ballot.0);
                self.vote.campaign_at = Some(self.now + wait + self.random_between(20 * MS, 200 * MS));
            }
        } else if self.coordinator.is_some() && ballot.0 > 0 {
            self.with_coordinator(|coordinator, _| coordinator.is_preempted = true);
        }
    }

    pub(super) fn handle_promise(&mut self, from: MemberId, ballot: Ballot, promised: PromiseReply) {
        self.record_early_support(from, ballot);
        let Some(campaign) = self.campaign.as_mut().filter(|campaign| campaign.ballot == ballot) else {
            return;
        };
        campaign.promises.insert(from, promised);
        let (Some(campaign), Some(term)) = (&self.campaign, &self.term) else { return };
        if !self.has_quorum_of_promises(campaign, term) {
            return;
        }
        if ballot.0 == 0 {
            let ballot = self.next_ballot();
            if let Some(campaign) = &mut self.campaign {
                campaign.ballot = ballot;
                campaign.promises.clear();
            }
            return self.send_prepare();
        }
        if !self.has_required_promises(campaign, term) {
            return;
        }
        let (term, Some(campaign)) = (term.clone(), self.campaign.take()) else { return };
        let earlier = self.earlier_proposal(&campaign).cloned();
        let mut next = earlier.clone().unwrap_or_else(|| self.new_proposal(&campaign, &term));
        if campaign.is_revival() && next.number < term.number + TERMS_SKIPPED_ON_REVIVAL {
            self.skip_ahead(&mut next, &campaign, &term);
        }
        let holders = self.complete_holder_list(&campaign, &term);
        let until = self.now + with_drift_margin(self.config.session);
        // Only a new proposal gives its coordinator a lease. A repeated proposal may have been decided long
        // ago, and its voters may have elected another coordinator since.
        let is_new = earlier.is_none_or(|accepted| accepted != next);
        let first =
            if is_new || self.config.experiment_disables(LockRule::FirstLease) { self.now } else { 0 };
        let start = TermStart { proposed_at: first, holders, old_locks_until: until, keeps_state: false };
        self.propose(ballot, next, campaign.gone, start);
    }

    /// Whether a quorum has promised, and no heir can know a later term (`L2`, `L15`).
    fn has_quorum_of_promises(&self, campaign: &Campaign, term: &Term) -> bool {
        if self.config.experiment_disables(LockRule::Majority)
            && campaign.promises.len() * 2 >= term.voters.len()
        {
            return true;
        }
        let knows_no_later_term =
            |id: &MemberId| campaign.has_promised(*id) || self.exited_without_electing_voters(*id, term);
        campaign.heirs.iter().all(knows_no_later_term)
            && term.is_quorum(&campaign.gone, |id| campaign.has_promised(id))
    }

    /// Whether the promises include those that are needed in addition to a quorum.
    fn has_required_promises(&self, campaign: &Campaign, term: &Term) -> bool {
        // Voters that never acknowledged the term's first lease rely on the candidate to wait for it (`L3`).
        if !campaign.has_promised(self.id) {
            return false;
        }
        if !campaign.is_revival() {
            return true;
        }
        // To continue without the exited voters, every remaining voter must promise. The exited voters
        // may have elected a silent voter as coordinator, which would then continue on its own.
        term.voters.iter().all(|id| campaign.has_promised(*id) || campaign.gone.contains(id))
    }

    /// The accepted proposal that Paxos requires this candidate to repeat, if any.
    fn earlier_proposal<'a>(&'a self, campaign: &'a Campaign) -> Option<&'a Term> {
        // An exited voter's storage may hold a proposal that already skips ahead in term numbers (an earlier
        // revival). That proposal may have been decided, so never replace it with a lower-numbered term
        // (`L22`).
        let saved = || self.vote.saved.values().filter(|_| campaign.is_revival());
        let least = saved().map(|(_, next)| next.number).max().unwrap_or(0);
        let accepted = campaign.promises.values().filter_map(|(accepted, ..)| accepted.as_ref());
        accepted.chain(saved()).max_by_key(|(b, t)| (t.number >= least, *b, t.number)).map(|(_, next)| next)
    }

    /// The successor of `term`, if no voter has accepted one.
    fn new_proposal(&self, campaign: &Campaign, term: &Term) -> Term {
        let base = if self.config.experiment_disables(LockRule::Tokens) {
            term.base
        } else {
            term.base + self.config.tokens
        };
        let coordinator = self.nominee(term, campaign, &term.voters);
        let mut next = Term { number: term.number + 1, coordinator, base, ..term.clone() };
        next.voters.retain(|v| !campaign.gone.contains(v));
        next
    }

    /// Moves a revival's proposal far ahead in term numbers and fencing tokens (`L15`). The old coordinator may have
    /// started later terms with fewer voters, and exited before this voter learned of them.
    fn skip_ahead(&mut self, next: &mut Term, campaign: &Campaign, term: &Term) {
        next.number +=
            TERMS_SKIPPED_ON_REVIVAL + self.rng.below(TERMS_SKIPPED_ON_REVIVAL as usize / 2) as u64;
        let saved = self.vote.saved.values().map(|(_, other)| self.safe_token_after(other));
        next.base = saved.fold(self.safe_token_after(next), u64::max);
        if next.merged_into.is_none() {
            if !next.voters.contains(&self.id) {
                next.voters.clone_from(&term.voters);
            }
            next.coordinator = self.nominee(term, campaign, &next.voters);
            next.voters.retain(|v| !campaign.gone.contains(v) && !self.counts_as_exited(*v));
        }
    }

    /// The newest list of lock holders among the promises, unless a newer one may exist (`L8`).
    fn complete_holder_list(&self, campaign: &Campaign, term: &Term) -> Option<Vec<MemberId>> {
        if campaign.promises.values().any(|(_, _, forgot)| *forgot) {
            return None;
        }
        // Only the exited voters may have had the newest list. That is ruled out if there were just two voters
        // and this one is certain that it was not replaced.
        if campaign.is_revival() {
            let has_heir_exited = campaign.heirs.iter().any(|id| self.counts_as_exited(*id));
            let may_be_replaced = has_heir_exited || !self.is_certain_of_voters();
            if term.voters.len() > 2 || may_be_replaced {
                return None;
            }
        }
        let lists = campaign.promises.values().filter_map(|(_, h, _)| h.as_ref());
        match lists.max_by_key(|(list, _)| *list) {
            Some((_, Holders::These(holders))) => Some(holders.clone()),
            Some((_, Holders::TooMany)) => None,
            // This term's coordinator granted no lock to another member, so the previous term's list still
            // applies.
            None => self.vote.inherited.clone(),
        }
    }

    /// Starts phase 2 of Paxos: asks the current voters to accept `term` as the next term. The coordinator
    /// may use ballot 0, once per term.
    pub(super) fn propose(&mut self, ballot: Ballot, term: Term, gone: BTreeSet<MemberId>, start: TermStart) {
        debug_assert_eq!(ballot.1, self.id, "a proposer must use its own ballot");
        debug_assert!(ballot.0 > 0 || self.coordinator.is_some(), "only the coordinator may use ballot 0");
        let until =
            if ballot.0 == 0 { Time::MAX } else { self.now + self.voter_timeout(CAMPAIGN_TIMEOUT, 3) };
        let proposal = Proposal {
            ballot,
            term,
            gone,
            accepted: BTreeSet::new(),
            start,
            renewals: self.vote.renewals.clone(),
            sent_at: self.now,
            tries: 0,
            until,
        };
        self.proposal = Some(proposal);
        self.send_accept();
    }

    fn send_accept(&mut self) {
        let (Some(proposal), Some(term)) = (&self.proposal, &self.term) else { return };
        let body = Body::Accept { ballot: proposal.ballot, term: proposal.term.clone() };
        let missing = |v: &&MemberId| !proposal.accepted.contains(v) && !proposal.gone.contains(v);
        self.send_all(term.voters.iter().filter(missing).copied().collect(), &body);
    }

    fn tick_proposal(&mut self) {
        let round_trip = self.election_round_trip();
        let Some(proposal) = &mut self.proposal else { return };
        if proposal.until <= self.now || proposal.ballot < self.vote.promised {
            self.proposal = None;
            self.vote.campaign_at = Some(self.now + self.campaign_backoff());
            return;
        }
        if proposal.sent_at + self.config.retry_delay(proposal.tries, round_trip) <= self.now {
            proposal.sent_at = self.now;
            proposal.tries += 1;
            self.send_accept();
        }
    }

    pub(super) fn handle_accepted(&mut self, from: MemberId, ballot: Ballot) {
        let (Some(proposal), Some(term)) = (&mut self.proposal, &self.term) else { return };
        if proposal.ballot != ballot {
            return;
        }
        proposal.accepted.insert(from);
        if !proposal.is_decided(term, &self.config) {
            return;
        }
        if proposal.start.keeps_state && self.now >= self.lease_until() {
            // This coordinator's lease expired during the vote, so another coordinator may have been elected.
            // Drop the proposal.
            self.proposal = None;
            return;
        }
        let Some(Proposal { term: next, start, renewals, .. }) = self.proposal.take() else { return };
        self.events.push_back(LockEvent::Began(next.clone()));
        let own_list = self.coordinator.as_ref().and_then(|coordinator| coordinator.holders(self.id));
        let (to, had_role) = (next.coordinator, self.coordinator.is_some());
        let elects_peer = to != self.id && next.merged_into.is_none();
        let hands_over = had_role && elects_peer;
        let listed = start.holders.clone().filter(|_| elects_peer);
        // After a merge, only the final term makes the other voters switch to the surviving group.
        if next.merged_into.is_some() {
            let others = next.voters.iter().copied().filter(|id| *id != self.id).collect();
            self.send_all(others, &Body::Term(next.clone()));
        }
        let silent_voters = if hands_over { self.silent_voters() } else { Vec::new() };
        self.adopt_term(next, start);
        if let Some(holders) = own_list.filter(|_| hands_over) {
            // The list precedes the announcement, so that the successor's first RENEW can confirm it.
            self.handover = Some(Handover { to, holders, retry_at: self.now });
            self.tick_handover();
        }
        self.announce_term();
        // Sent only in this term, because the successor forgets who has answered when the next one begins.
        for (voter, duration) in silent_voters {
            self.send(to, Body::Silent { voter, duration });
        }
        if let Some(recovery) =
            self.coordinator.as_mut().and_then(|c| c.recovery.as_mut()).filter(|_| !had_role)
        {
            recovery.renewals = renewals;
        }
        if let (Some(holders), Some(term)) = (listed, self.term.clone()) {
            // The decided term names another voter as coordinator. That voter did not see the voters'
            // promises, so send it the list of lock holders.
            self.send(to, Body::Handover(term, Holders::These(holders)));
        }
    }

    pub(super) fn election_deadline(&self) -> Time {
        let campaign = self.campaign.as_ref().map(|c| c.until.min(c.sent_at + self.prepare_retry_interval()));
        let proposal = self
            .proposal
            .as_ref()
            .map(|p| p.until.min(p.sent_at + self.config.retry_delay(p.tries, self.election_round_trip())));
        // The start of a running campaign is in the past.
        let at = self.vote.campaign_at.filter(|_| self.campaign.is_none());
        [campaign, proposal, at, self.early_pre_vote_deadline()]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(Time::MAX)
    }
}
