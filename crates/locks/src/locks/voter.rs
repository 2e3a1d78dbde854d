//! A voter. It promises the keeper a lease (`L3`), and takes part in one decision for each term: which term comes next (`L1`).

use hearsay_base::MemberId;

use super::Locks;
use crate::message::{Body, Holders};
use crate::types::*;

impl Locks {
    /// Whether this member votes in the current term.
    pub(super) fn is_voter(&self) -> bool {
        self.term.as_ref().is_some_and(|term| self.is_voter_in(term))
    }

    /// Whether this member votes in a term. It does not in one that it had left, because it has forgotten its votes (`L19`).
    pub(super) fn is_voter_in(&self, term: &Term) -> bool {
        let left = |(group, number): &(u64, u64)| *group == term.group && *number >= term.number;
        term.voters.contains(&self.id) && !self.founding.left_groups.iter().any(left)
    }

    /// Whether the voters of the term that this member knows are certainly still the voters (`L13`).
    pub(super) fn is_fresh(&self) -> bool {
        self.config.lacks(LockRule::FreshRevival) || self.now < self.certain_until()
    }

    /// Until when this member knows that it has not been replaced as a voter of its term.
    pub(super) fn certain_until(&self) -> Time {
        if self.keeper.is_some() && self.is_voter() {
            // A new keeper comes only after the lease of this one, and cannot replace this voter before `hold` is over. Only a proposal of
            // this keeper itself can do so earlier, if it gives the role to another member or ends the group.
            let keeps_role = |next: &Term| next.keeper == self.id && next.heir.is_none();
            let changes = self.proposal.as_ref().is_some_and(|p| !keeps_role(&p.term));
            // A keeper that decides alone can be replaced as soon as it gives that up, so nothing after this moment is certain yet.
            // A keeper that has no lease yet is as certain as it was as a voter.
            let leased = self.lease_until().min(self.now) + self.config.hold;
            return if changes { 0 } else { leased.max(self.vote.fresh_until) };
        }
        self.vote.fresh_until
    }

    /// Until when the voters of this new term are certainly not replaced (`L13`), as long as its keeper has not sent a RENEW.
    pub(super) fn fresh_in(&self, term: &Term) -> Time {
        match &self.term {
            // What this member knew of the group that ends says nothing of the one that stays.
            _ if term.heir.is_some() => 0,
            // No keeper can replace a voter before `hold` has passed since its last answer.
            Some(mine) if mine.group == term.group && self.is_voter() => self.certain_until(),
            // Nor a new voter before `hold` has passed since it agreed to become one.
            Some(mine) if mine.group == term.group => match &self.founding.named {
                Some((number, voters, at)) if *number + 1 == term.number && *voters == term.voters => {
                    at + self.config.hold
                }
                _ => 0,
            },
            // The group cannot be older than the agreement to its founder.
            _ if term.number == 1 => {
                self.founding.agreed_at(term.keeper).map_or(0, |at| at + self.config.hold)
            }
            _ => 0,
        }
    }

    pub(super) fn handle_renew(&mut self, from: MemberId, renew: Body) {
        let Body::Renew { sent, heard, next, busy, list, holders } = renew else { return };
        if self.term.as_ref().is_none_or(|t| t.keeper != from) {
            return;
        }
        let steady = next.is_empty();
        self.handover = None;
        if !self.is_voter() {
            // The keeper asks whether this member could become a voter. It could not go on after the end of one that it has never heard
            // of (`L15`), so it waits for the news of all.
            if next.iter().any(|id| *id != self.id && !self.peers.contains_key(id)) {
                return;
            }
            let number = self.term.as_ref().map_or(0, |t| t.number);
            if self.founding.named.as_ref().is_none_or(|(of, voters, _)| (*of, voters) != (number, &next)) {
                self.founding.named = Some((number, next, self.now));
            }
            return self.send(from, Body::Renewed { sent, at: self.now, steady, list: 0 });
        }
        if self.vote.promised.0 > 0 {
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait: 0 });
        }
        self.founding.working_at = self.now;
        self.vote.lease_until = self.now + stretch(self.config.lease);
        self.vote.is_bound = true;
        self.vote.campaign_at = None;
        self.vote.busy = busy;
        if let (None, None, Some(inherited), Some(term)) =
            (&holders, &self.vote.holders, &self.vote.inherited, &self.term)
        {
            // Another voter had to begin this term for a keeper that was out of sight, and may have missed who held locks then.
            let holders = Holders::These(inherited.clone());
            self.send(from, Body::Handover(term.clone(), holders));
        }
        if let Some(holders) = holders
            && self.vote.holders.as_ref().is_none_or(|(known, _)| *known < list)
        {
            self.vote.holders = Some((list, holders));
            self.vote.forgot = false;
            self.founding.probation = None;
        }
        if heard > 0 && sent > self.vote.change_requested_at {
            self.vote.fresh_until = heard.min(self.now) + self.config.hold;
            if steady {
                self.vote.named_voters.clear();
            }
        }
        if !steady {
            self.vote.change_requested_at = self.vote.change_requested_at.max(sent);
            if !next.contains(&self.id) {
                self.vote.fresh_until = 0;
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
            // A voter that revives the group asks whether this member knows a later term. One that is still on its way must not begin.
            self.promise_as_heir(from);
            return self.send(from, Body::Promise { ballot, accepted: None, holders: None, forgot: false });
        }
        let Some(keeper) = self.term.as_ref().filter(|_| self.is_voter()).map(|t| t.keeper) else { return };
        let is_pre_vote = ballot.0 == 0;
        if ballot < self.vote.promised && !is_pre_vote {
            return self.send(from, Body::Refuse { ballot: self.vote.promised, wait: 0 });
        }
        // The lease of a keeper does not matter if it has exited, or if it is the one that asks. `gone` may hold presumed exits (`L14`).
        let free = from == keeper || self.has_exited(keeper);
        let lease_until = if self.keeper.is_some() { self.lease_until() } else { self.vote.lease_until };
        // A candidate waits for the first lease by itself. One that heard of the term sooner need not wait for those that heard later.
        let is_bound = self.keeper.is_some() || self.vote.is_bound || from == self.id;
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
            // The sender has promises of enough voters, which they give only once the lease of this keeper is over.
            self.step_down();
        }
        self.vote.accept(self.now, from, ballot, term);
        self.save_vote();
        self.send_accepted(from, ballot);
    }

    /// This member stops being keeper. It can be elected again.
    pub(super) fn step_down(&mut self) {
        // What the keeper was certain of, it is still certain of as a voter.
        let fresh_until = self.certain_until();
        if let Some(keeper) = self.keeper.take() {
            self.vote.fresh_until = fresh_until;
            // As a voter, this member counted among those that have the list of holders, so it must keep the list (`L8`).
            self.vote.holders = keeper.holders(self.id).map(|holders| (keeper.list_version, holders));
            self.vote.forgot = self.vote.holders.is_none();
            self.lose_own_locks();
            self.switch_keeper();
        }
    }
}
