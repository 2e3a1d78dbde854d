//! Fits the replacement of a silent coordinator into the session leases of far holders (`L25`).
//!
//! The voters must wait for the coordinator's lease, which leaves the holders about three round trips at 400 ms.
//! The pre-vote therefore runs during that wait, and the holders send their renewals to the voters in advance.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::Locks;
use crate::message::Body;
use crate::types::*;

/// Maximum number of holders whose renewal a voter keeps. Further ones must wait for the ack of their SYNC.
const RENEWALS_MAX: usize = 1_024;

/// A pre-vote that runs before the coordinator's lease has expired.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct EarlyPreVote {
    sent_at: Time,
    supporters: BTreeSet<MemberId>,
}

/// For each holder, the timestamp of a session renewal that it sent to this voter.
pub type Renewals = BTreeMap<MemberId, Time>;

impl Locks {
    /// How long before the expiry of the coordinator's lease this voter takes part in a pre-vote. It is 0 on a
    /// LAN. It is also 0 at distances where a running coordinator can be silent for half its lease.
    pub(super) fn pre_vote_lead(&self) -> Time {
        let lead = self.voter_timeout(0, 2);
        let is_useful = self.coordinator.is_none() && lead < self.config.lease;
        if is_useful { lead.min(self.config.lease / 2) } else { 0 }
    }

    /// When the next request of the early pre-vote is due, if this voter runs one.
    fn early_pre_vote_at(&self) -> Option<Time> {
        let coordinator = self.term.as_ref()?.coordinator;
        if coordinator == self.id || self.counts_as_exited(coordinator) {
            return None;
        }
        let is_candidate = self.campaign.is_some() || self.proposal.is_some();
        if is_candidate || self.vote.promised.0 > 0 {
            return None;
        }
        let lead = Some(self.pre_vote_lead()).filter(|lead| *lead > 0)?;
        let retry_at = self.vote.early_pre_vote.as_ref().map_or(0, |vote| vote.sent_at + self.config.retry);
        let at = self.vote.lease_until.saturating_sub(lead).max(retry_at);
        (at.max(self.ticked_at) < self.vote.lease_until && self.should_campaign()).then_some(at)
    }

    /// When this voter starts its campaign without another pre-vote, if it has won the early one.
    fn early_campaign_at(&self) -> Option<Time> {
        let supporters = &self.vote.early_pre_vote.as_ref()?.supporters;
        let term = self.term.as_ref().filter(|term| !self.counts_as_exited(term.coordinator))?;
        if !term.is_quorum(&BTreeSet::new(), |id| id == self.id || supporters.contains(&id)) {
            return None;
        }
        // Voters that were lost with the coordinator still count as alive, so only supporters get a turn.
        let turn = self.campaign_turn(term, |id| supporters.contains(&id));
        // The first request arrives when the other voters' wait for the lease is over.
        let one_way = self.voter_round_trip().duration().as_micros() as Time / 2;
        Some(self.vote.lease_until.saturating_sub(one_way) + turn * self.campaign_stagger())
    }

    /// Runs the early pre-vote. Returns whether this voter must now start its campaign.
    pub(super) fn tick_early_pre_vote(&mut self) -> bool {
        if self.early_campaign_at().is_some_and(|at| at <= self.now) {
            return true;
        }
        if let Some(term) = &self.term
            && self.early_pre_vote_at().is_some_and(|at| at <= self.now)
        {
            let vote = self.vote.early_pre_vote.get_or_insert_default();
            vote.sent_at = self.now;
            let missing = term.voters.iter().filter(|id| **id != self.id && !vote.supporters.contains(id));
            let missing = missing.copied().collect();
            self.send_all(missing, &Body::Prepare { ballot: Ballot(0, self.id), gone: Vec::new() });
        }
        false
    }

    pub(super) fn record_early_support(&mut self, from: MemberId, ballot: Ballot) {
        if let Some(vote) = self.vote.early_pre_vote.as_mut().filter(|_| ballot == Ballot(0, self.id)) {
            vote.supporters.insert(from);
        }
    }

    pub(super) fn early_pre_vote_deadline(&self) -> Option<Time> {
        self.early_pre_vote_at().into_iter().chain(self.early_campaign_at()).min()
    }

    /// Whether this coordinator awaits the acks that would restore its lease. It must promise nothing meanwhile:
    /// its RENEW binds the voters, so a candidate could depose it and still lose the election.
    pub(super) fn is_regaining_far_lease(&self) -> bool {
        self.voter_round_trip().is_far()
            && self.coordinator.as_ref().is_some_and(|c| c.no_lease_since.is_some())
    }

    /// Keeps the session renewal of a holder that gets no response from the coordinator.
    pub(super) fn record_renewal(&mut self, from: MemberId, at: Time) {
        let has_room = self.vote.renewals.len() < RENEWALS_MAX || self.vote.renewals.contains_key(&from);
        if self.is_voter() && has_room {
            let newest = self.vote.renewals.entry(from).or_default();
            *newest = at.max(*newest);
        }
    }
}
