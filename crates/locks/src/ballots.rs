//! What the decision on the next term consists of: the vote of this member, its campaign and its proposal.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::message::Holders;
use crate::types::*;

/// What a voter remembers of the current term.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Vote {
    pub promised: Ballot,
    /// Highest ballot number that this voter has heard of.
    pub highest_ballot: u32,
    pub accepted: Option<(Ballot, Term)>,
    /// When the member that is to be keeper in the accepted term last asked this voter to accept it. `None` if only others have.
    pub keeper_proposed_at: Option<Time>,
    /// Until when this voter does not stand for election, because the keeper may have a lease (`L3`).
    pub lease_until: Time,
    /// That lease may rest on an answer of this voter, so until then it promises its vote to nobody else either.
    pub is_bound: bool,
    /// Until when this voter knows that the voters of this term have not been replaced (`L13`).
    pub fresh_until: Time,
    /// Members that the keeper has named as future voters, and that may have replaced the current ones (`L13`).
    pub named_voters: Vec<MemberId>,
    /// When the keeper last asked whether the voters may change, by the keeper's clock. Its earlier messages no longer count.
    pub change_requested_at: Time,
    /// The keeper has said that somebody holds or wants a lock.
    pub busy: bool,
    /// Until when this voter tries to replace a missing keeper, because some member needs one.
    pub wanted_until: Time,
    /// The keeper's last list of members that may hold locks, after its version.
    pub holders: Option<(u64, Holders)>,
    /// The members that may hold locks as this term began, if this voter proposed it for another keeper, which may have ended.
    pub inherited: Option<Vec<MemberId>>,
    /// This voter may have had a newer list of holders than the one that it has now.
    pub forgot: bool,
    /// When this voter will try to replace the keeper.
    pub campaign_at: Option<Time>,
    /// The proposals that exited voters had accepted, as their directories report them (`L22`).
    pub saved: BTreeMap<MemberId, (Ballot, Term)>,
    pub poll: Option<Poll>,
}

/// A voter asks the live members for a later term, before it revives the group on an operator's word (`L15`).
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Poll {
    /// Members that have shown since the poll began that they know no later term.
    pub answered: BTreeSet<MemberId>,
    /// When the last round of requests was sent.
    pub sent_at: Time,
    pub rounds: u32,
}

/// The promise of a proposed voter not to adopt a term that a revival overrules (`L15`).
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct HeirPromise {
    /// The term whose voters revive the group.
    pub term: Term,
    /// The voters that have received the promise and may still rely on it.
    pub candidates: BTreeSet<MemberId>,
    /// Until this time only the candidates can release the promise.
    pub firm_until: Time,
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
        self.keeper_proposed_at = if from == term.keeper { Some(now) } else { self.proposal_time(&term) };
        self.promised = ballot;
        self.accepted = Some((ballot, term));
    }

    /// When the keeper of this term last asked this voter to accept it, if ever.
    fn proposal_time(&self, term: &Term) -> Option<Time> {
        self.keeper_proposed_at
            .filter(|_| self.accepted.as_ref().is_some_and(|(_, accepted)| accepted == term))
    }

    /// Begins a new term. The first lease of its keeper counts from the proposal, which was made before this voter heard of it (`L3`).
    pub fn begin_term(&mut self, now: Time, term: &Term, config: &LocksConfig, fresh_until: Time) {
        let proposed_at = self.proposal_time(term).filter(|_| term.heir.is_none());
        let first_until = proposed_at.unwrap_or(now) + stretch(config.lease);
        // A keeper that runs gets the time to ask for its next lease.
        let lease_until = first_until.max(self.lease_until).max(now + 2 * config.retry);
        let (is_bound, busy, wanted_until) = (proposed_at.is_some(), self.busy, self.wanted_until);
        *self = Vote { lease_until, is_bound, fresh_until, busy, wanted_until, ..Vote::default() };
    }
}

/// What a voter's promise says: the proposal that it had accepted, its list of holders with the version, and whether it had forgotten one.
pub type Promised = (Option<(Ballot, Term)>, Option<(u64, Holders)>, bool);

/// The first phase of Paxos: this member asks the voters for promises.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Campaign {
    pub ballot: Ballot,
    /// Voters that have ended for certain, without which the others decide (`L15`). Empty in an ordinary campaign.
    pub gone: BTreeSet<MemberId>,
    /// Members that the voters in `gone` may have made voters of a later term. Each must say that it knows of no such term.
    pub heirs: BTreeSet<MemberId>,
    pub promises: BTreeMap<MemberId, Promised>,
    pub sent_at: Time,
    pub until: Time,
}

/// The second phase of Paxos: this member asks the voters to accept a term.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Proposal {
    pub ballot: Ballot,
    pub term: Term,
    pub gone: BTreeSet<MemberId>,
    pub accepted: BTreeSet<MemberId>,
    pub start: TermStart,
    pub sent_at: Time,
    pub tries: u32,
    pub until: Time,
}

/// A keeper that leaves tells the next one who may hold locks, until that one speaks as keeper.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Handover {
    pub to: MemberId,
    pub holders: Holders,
    pub retry_at: Time,
}

/// What a new keeper knows when its term begins.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct TermStart {
    /// When this member proposed the term. If it is the new keeper, its first lease counts from then. If this is 0, it has no lease yet,
    /// because the term may have begun earlier.
    pub proposed_at: Time,
    /// Members that may hold locks; `None` if that is unknown.
    pub holders: Option<Vec<MemberId>>,
    /// By this time every lock that an earlier keeper granted has run out.
    pub old_locks_until: Time,
    /// The keeper of the last term proposed this one while it still had its lease, so it keeps its memory.
    pub keeps_state: bool,
}
