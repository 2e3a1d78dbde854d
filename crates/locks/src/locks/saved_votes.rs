//! Saves votes to disk, and reports them after a restart (`L22`).
//!
//! A process that opens its predecessor's storage directory knows that the predecessor has exited, and how it
//! last voted. The process reports that vote, so that the surviving voters can check whether their term is
//! the newest.

use std::collections::{BTreeSet, VecDeque};

use hearsay_base::MemberId;

use super::{ANNOUNCE_RECIPIENTS_MAX, Locks};
use crate::message::{Body, LockMessage, TOKEN_MAX};
use crate::types::*;

/// Interval at which a restarted member reports the votes of its predecessors, while other members need those
/// votes.
const VOTE_REPORT_INTERVAL: Time = 2 * SECOND;

/// Maximum number of earlier processes whose votes a storage directory keeps.
const SAVED_VOTES_MAX: usize = 8;

/// The last vote of this process, and of the earlier processes that used the same storage directory.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct SavedVotes {
    /// Whether this member has storage.
    pub has_storage: bool,
    /// The votes of the earlier processes that used this storage directory.
    pub instances: Vec<SavedVote>,
    /// The last vote of this process; `None` without storage.
    pub mine: Option<SavedVote>,
    pub unsaved: Vec<VoteRow>,
    /// The number of changes to the saved votes so far, and how many of those changes are on disk.
    pub changes_made: u64,
    pub changes_saved: u64,
    /// The value that `changes_saved` must reach before this member may acknowledge a Paxos proposal (with
    /// ACCEPTED).
    pub changes_required: u64,
    /// Acks of Paxos proposals (ACCEPTED) that wait for a disk write, each with the required value of
    /// `changes_saved` and its recipient.
    pub deferred: VecDeque<(u64, MemberId, LockMessage)>,
    /// The value that `changes_saved` must reach before any peer may learn of a new group (`L33`).
    pub withheld_until: Option<u64>,
    pub next_report_at: Time,
    /// Whether any peer has sent this process a message about locks.
    pub has_heard_peer: bool,
    /// See [`SavedVote::was_alone`].
    pub is_alone: bool,
}

impl SavedVotes {
    /// Records the latest vote of this process, and queues it for saving.
    pub fn record(&mut self, saved: SavedVote) {
        if self.mine.as_ref() == Some(&saved) {
            return;
        }
        self.unsaved.retain(|row| !matches!(row, VoteRow::Put(known) if known.vote.id == saved.vote.id));
        self.unsaved.push(VoteRow::Put(saved.clone()));
        self.changes_made += 1;
        // A retry of the same proposal differs only in its ballot, so its ack need not wait for the disk
        // again. Otherwise a disk that is slower than the election timeout would fail every election.
        let is_retry = |mine: &SavedVote| mine.vote == saved.vote && proposal(mine) == proposal(&saved);
        if !self.mine.as_ref().is_some_and(is_retry) {
            self.changes_required = self.changes_made;
        }
        self.mine = Some(saved);
    }

    pub fn add(&mut self, saved: SavedVote) {
        self.instances.retain(|known| known.vote.id != saved.vote.id);
        self.instances.push(saved);
    }

    /// Evicts the oldest votes of earlier processes until [`SAVED_VOTES_MAX`] remain. Never evicts the vote
    /// of the process with ID `last`, and evicts those of the newest voters last.
    pub fn evict_oldest_votes(&mut self, last: MemberId) {
        let terms = self.instances.iter().filter_map(|instance| instance.terms.as_ref());
        let voters = Vec::from_iter(terms.max_by_key(|t| t.rank()).into_iter().flat_map(VotedTerms::voters));
        self.instances.sort_by_key(|instance| {
            let LastVote { id, group, number, .. } = instance.vote;
            (id == last, voters.contains(&id), token_bound(instance), group, number)
        });
        for oldest in self.instances.drain(..self.instances.len().saturating_sub(SAVED_VOTES_MAX)) {
            self.unsaved.push(VoteRow::Remove(oldest.vote.id));
            self.changes_made += 1;
        }
    }

    /// The newest term that an earlier process saved for the group of `known`, if that term is newer than
    /// `known`.
    pub fn term_after(&self, known: &Term) -> Option<&Term> {
        let saved = self.instances.iter().filter_map(|instance| Some(&instance.terms.as_ref()?.current));
        saved
            .filter(|term| term.group == known.group && term.number > known.number)
            .max_by_key(|term| term.number)
    }

    /// The highest fencing token of the saved terms of other groups that would seem newer than `term` after a restart.
    fn token_bound_ahead_of(&self, term: &Term) -> Option<u64> {
        let is_ahead = |terms: &VotedTerms| terms.current.group != term.group && terms.rank().0 >= term.base;
        let ahead = self.instances.iter().filter(|instance| instance.terms.as_ref().is_some_and(is_ahead));
        ahead.map(token_bound).max()
    }

    /// The vote of an earlier process that has the highest fencing tokens.
    pub fn newest(&self) -> Option<&SavedVote> {
        self.instances.iter().max_by_key(|instance| token_bound(instance))
    }

    /// An upper bound on the fencing tokens of all terms that earlier processes voted in or accepted; 0 if
    /// there are none (`L11`).
    pub fn token_bound(&self) -> u64 {
        self.instances.iter().map(token_bound).max().unwrap_or(0)
    }
}

impl Locks {
    /// Enables storage: each vote is then saved, through [`Locks::unsaved_votes`], before it is sent.
    pub fn persist_votes(&mut self) {
        self.saved_votes.has_storage = true;
        // Save an empty vote. This member may be elected a voter without learning of it, and the others then
        // need proof that it accepted nothing.
        let vote = LastVote { id: self.id, group: 0, number: 0, accepted: false };
        self.saved_votes.record(SavedVote::new(vote, None));
    }

    /// Restores a vote from the storage directory. The process that cast the vote must have exited, because
    /// this process now has its directory. Votes may be restored in any order.
    pub fn restore_vote(&mut self, mut saved: SavedVote) {
        if self.config.experiment_disables(LockRule::SavedTerms) {
            saved.terms = None;
        }
        if saved.vote.id != self.id {
            self.saved_votes.add(saved);
        }
    }

    /// Finishes restoring votes from storage. `last` is the member ID of the process that last used this
    /// directory, or the directory that this one was copied from.
    pub fn end_restore(&mut self, last: MemberId) {
        self.saved_votes.evict_oldest_votes(last);
    }

    /// Whether the earlier process that cast the newest vote in this directory was the only voter of its group,
    /// and had proposed no other.
    pub fn has_saved_sole_vote(&self) -> bool {
        self.saved_votes.newest().is_some_and(|newest| {
            let is_sole = |term: &Term| term.voters == [newest.vote.id] && term.merged_into.is_none();
            newest.terms.as_ref().is_some_and(|terms| is_sole(&terms.current))
                && proposal(newest).is_none_or(is_sole)
        })
    }

    /// Whether an earlier process has saved a term in this storage directory.
    pub fn has_saved_terms(&self) -> bool {
        self.saved_votes.token_bound() > 0
    }

    /// Returns whether any changes to the votes still need saving, and the total number of changes so far.
    pub fn unsaved_votes(&self) -> (bool, u64) {
        (self.saved_votes.has_storage && !self.saved_votes.unsaved.is_empty(), self.saved_votes.changes_made)
    }

    /// Takes the changes to the votes that must be written to storage.
    pub fn take_unsaved_votes(&mut self) -> Vec<VoteRow> {
        std::mem::take(&mut self.saved_votes.unsaved)
    }

    /// Reports that the first `changes` changes to the votes are on disk, and sends the acks that were
    /// waiting for that write.
    pub fn handle_saved(&mut self, changes: u64) {
        self.saved_votes.changes_saved = self.saved_votes.changes_saved.max(changes);
        while self.saved_votes.deferred.front().is_some_and(|(change, ..)| *change <= changes)
            && let Some((_, to, message)) = self.saved_votes.deferred.pop_front()
        {
            let queue = if to == self.id { &mut self.inbox } else { &mut self.outbox };
            queue.push_back((to, message));
        }
        self.release_saved_term();
    }

    /// Saves the current term, and the proposal that this member has accepted. A member that has returned to a
    /// group has forgotten what it accepted there, so it saves only later terms.
    pub(super) fn save_vote(&mut self) {
        if self.saved_votes.has_storage
            && self.term.as_ref().is_some_and(|term| !self.has_left_group_in(term))
            && let Some(vote) = self.current_vote()
        {
            self.saved_votes.record(vote);
        }
    }

    /// Keeps the vote of a member without storage that is about to take a new ID. Its report is the only evidence
    /// of the old ID's exit for members that never met that ID.
    pub(super) fn remember_last_vote(&mut self) {
        if !self.saved_votes.has_storage && self.is_voter() {
            self.saved_votes.mine = self.current_vote();
        }
    }

    /// The current term, and the proposal for the next one that this member has accepted.
    pub fn voted_terms(&self) -> Option<VotedTerms> {
        Some(VotedTerms { current: self.term.clone()?, accepted: self.vote.accepted.clone() })
    }

    fn current_vote(&self) -> Option<SavedVote> {
        let terms = self.voted_terms()?;
        let (group, number) = (terms.current.group, terms.current.number);
        let vote = LastVote { id: self.id, group, number, accepted: terms.accepted.is_some() };
        let (has_left, was_alone) = (self.has_begun_leave(), self.saved_votes.is_alone);
        let diskless = BTreeSet::from_iter(terms.voters().filter(|id| self.is_diskless(*id)));
        Some(SavedVote { vote, terms: Some(terms), has_left, was_alone, diskless: Vec::from_iter(diskless) })
    }

    /// Acknowledges a Paxos proposal (with ACCEPTED). With storage, the ack waits until the proposal is on
    /// disk.
    pub(super) fn send_accepted(&mut self, to: MemberId, ballot: Ballot) {
        let body = Body::Accepted { ballot };
        let SavedVotes { has_storage, mine, changes_saved, changes_required, .. } = &self.saved_votes;
        debug_assert!(
            !has_storage || mine.as_ref().is_some_and(|mine| mine.vote.accepted),
            "the proposal is not queued for saving"
        );
        let awaits_disk = *has_storage && changes_saved < changes_required;
        if !awaits_disk || self.config.experiment_disables(LockRule::SaveFirst) {
            return self.send(to, body);
        }
        let Some((group, term)) = self.term.as_ref().map(|t| (t.group, t.number)) else { return };
        let message = LockMessage { group, term, body };
        if !self.saved_votes.deferred.iter().any(|(_, other, held)| *other == to && *held == message) {
            self.saved_votes.deferred.push_back((self.saved_votes.changes_required, to, message));
        }
    }

    /// Carries over the votes that this process saved under its previous member ID.
    pub(super) fn inherit_saved_votes(&mut self, mut before: SavedVotes) {
        before.deferred.clear();
        if let Some(saved) = before.mine.take() {
            let id = saved.vote.id;
            before.add(saved);
            before.evict_oldest_votes(id);
        }
        self.saved_votes = before;
        if self.saved_votes.has_storage {
            self.persist_votes();
        }
    }

    /// Whether the live voters of this term are too few for a quorum.
    fn lacks_quorum(&self, term: &Term) -> bool {
        !term.is_quorum(&BTreeSet::new(), |id| self.is_alive(id))
    }

    /// Whether this member is a voter without a live quorum, and so needs the last votes of the exited
    /// voters.
    pub(super) fn is_voter_without_quorum(&self) -> bool {
        self.is_voter() && self.term.as_ref().is_some_and(|term| self.lacks_quorum(term))
    }

    /// The saved votes that other members need: those of earlier processes that are voters of `term`. If the
    /// quorum is lost, also those of earlier processes that may have been proposed as voters of the next
    /// term.
    fn votes_to_report<'a>(&'a self, term: &'a Term) -> impl Iterator<Item = &'a SavedVote> {
        let can_revive = || self.lacks_quorum(term) && term.voters.iter().any(|id| self.is_alive(*id));
        let is_needed = move |instance: &&SavedVote| {
            let may_be_heir = || instance.vote.accepted_nothing_after(term) && can_revive();
            term.voters.contains(&instance.vote.id) || may_be_heir()
        };
        self.saved_votes.instances.iter().filter(is_needed)
    }

    /// Adopts and announces a later term that an earlier process saved in this storage directory, because no
    /// running member may know that term.
    fn adopt_saved_term(&mut self) {
        let Some(saved) = self.term.as_ref().and_then(|term| self.saved_votes.term_after(term)).cloned()
        else {
            return;
        };
        self.learn_term(self.id, saved.group, saved.clone(), None);
        if self.term == Some(saved) {
            self.announce_term();
        }
    }

    /// Asks the coordinator for a term above those of other groups in this directory, such as one in which the server
    /// ran alone. A restart would otherwise resume that group, beside this one (`L33`).
    fn request_higher_term(&mut self) {
        let Some(term) = &self.term else { return };
        if let Some(above) = self.saved_votes.token_bound_ahead_of(term) {
            self.saved_votes.next_report_at = self.now + VOTE_REPORT_INTERVAL;
            self.send(term.coordinator, Body::Absorb { above });
        }
    }

    /// Reports the votes of earlier processes to the members that need them. If the quorum is lost, also
    /// prompts the peers to report the votes in their storage directories.
    pub(super) fn tick_saved_votes(&mut self) {
        if self.now < self.saved_votes.next_report_at {
            return;
        }
        self.adopt_saved_term();
        self.request_higher_term();
        let Some(term) = &self.term else { return };
        let report = |instance: &SavedVote| {
            let accepted = instance.terms.as_ref().and_then(|terms| terms.accepted.clone());
            (
                instance.vote,
                accepted.filter(|(_, next)| next.group == term.group && next.number > term.number),
            )
        };
        let reports: Vec<_> = self.votes_to_report(term).map(report).collect();
        let lacks_voters = self.is_voter_without_quorum();
        if reports.is_empty() && !lacks_voters {
            return;
        }
        let voters = term.voters.iter().copied().filter(|id| *id != self.id && self.is_alive(*id));
        let voters: Vec<MemberId> = voters.collect();
        self.saved_votes.next_report_at = self.now + VOTE_REPORT_INTERVAL;
        let mut others = self.live_peers();
        if others.len() > ANNOUNCE_RECIPIENTS_MAX {
            let first = self.rng.below(others.len());
            others.rotate_left(first);
            others.truncate(ANNOUNCE_RECIPIENTS_MAX);
        }
        if lacks_voters {
            // KNOWN tells the peers of this term. A peer that has the storage directory of an exited voter
            // then reports that voter's last vote.
            self.send_all(others.clone(), &Body::Known);
        }
        // If no voter survives, all other members must learn of the exits.
        let targets = if voters.is_empty() { others } else { voters.clone() };
        for (vote, accepted) in reports {
            if let Some(accepted) = accepted {
                self.handle_saved_proposal(vote.id, accepted.clone());
                // An exited voter cannot accept anything else, so its saved proposal is sent as a Paxos
                // promise on its behalf.
                let (ballot, accepted) = (Ballot(0, vote.id), Some(accepted));
                self.send_all(
                    voters.clone(),
                    &Body::Promise { ballot, accepted, holders: None, forgot: false },
                );
            }
            self.handle_former(vote);
            self.send_all(targets.clone(), &Body::Former(vote));
        }
    }

    pub(super) fn saved_votes_deadline(&self) -> Time {
        if !self.inbox.is_empty() {
            return self.now;
        }
        let is_needed = self.term.as_ref().is_some_and(|term| {
            self.votes_to_report(term).next().is_some()
                || self.saved_votes.token_bound_ahead_of(term).is_some()
        });
        if is_needed || self.is_voter_without_quorum() { self.saved_votes.next_report_at } else { Time::MAX }
    }

    /// Handles FORMER, which reports the last vote of an earlier process. The sender has opened that
    /// process's storage directory, or is that process under a new ID. Either proves the exit (`L14`).
    pub(super) fn handle_former(&mut self, vote: LastVote) {
        let is_needed =
            |term: &Term| term.voters.contains(&vote.id) || self.vote.heirs(term).contains(&vote.id);
        if !self.term.as_ref().is_some_and(is_needed) || self.is_alive(vote.id) {
            return;
        }
        self.record_peer(vote.id, Presence::Exited);
        if let Some(peer) = self.peers.get_mut(&vote.id) {
            peer.last_vote = Some(vote);
        }
    }

    /// Records a proposal that an exited voter had accepted, as found in its storage directory.
    pub(super) fn handle_saved_proposal(&mut self, voter: MemberId, (ballot, next): (Ballot, Term)) {
        let follows = |term: &Term| {
            term.voters.contains(&voter) && next.group == term.group && next.number > term.number
        };
        if !self.is_voter() || !self.term.as_ref().is_some_and(follows) {
            return;
        }
        if self.vote.saved.insert(voter, (ballot, next)).is_none() {
            // An election that excludes exited voters must consult the voters named in this proposal. One
            // that is already running does not, so restart it.
            self.campaign.take_if(|campaign| !campaign.gone.is_empty());
        }
    }

    /// Whether every voter of `term` is either alive, or has exited and left a saved vote that shows which
    /// proposal it accepted, if any. If so, only the live voters and the voters named in those proposals can
    /// know a later term.
    pub(super) fn is_proven_by_saved_votes(&self, term: &Term) -> bool {
        let is_reported = |vote: LastVote| {
            let is_same = (vote.group, vote.number) == (term.group, term.number);
            let is_proposal_known = is_same && self.vote.saved.contains_key(&vote.id);
            vote.accepted_nothing_after(term) || is_proposal_known
        };
        let has_reported = |id: &MemberId| {
            self.counts_as_exited(*id)
                && self.peers.get(id).and_then(|peer| peer.last_vote).is_some_and(is_reported)
        };
        term.voters.iter().all(|id| self.is_alive(*id) || has_reported(id))
    }
}

fn proposal(instance: &SavedVote) -> Option<&Term> {
    instance.terms.as_ref()?.accepted.as_ref().map(|(_, next)| next)
}

fn token_bound(instance: &SavedVote) -> u64 {
    let Some(terms) = &instance.terms else { return 0 };
    let accepted = proposal(instance).map_or(0, |next| next.base);
    (terms.current.base.max(accepted) + TOKENS_PER_TERM).min(TOKEN_MAX)
}
