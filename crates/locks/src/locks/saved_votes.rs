//! Votes on disk (`L22`). A run that opens the directory of an earlier run knows that the earlier one has exited, and how it last voted.
//! From its report, the remaining voters know whether their term is the newest.

use std::collections::{BTreeSet, VecDeque};

use hearsay_base::MemberId;

use super::{ANNOUNCED_MAX, Locks};
use crate::message::{Body, LockMessage, TOKEN_MAX};
use crate::types::*;

/// Interval between reports about earlier runs, while other members need them.
const REPORT_INTERVAL: Time = 2 * SECOND;

/// Most earlier runs of one directory to remember.
const RUNS_MAX: usize = 8;

/// The votes of this run and of earlier runs in the same directory.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct SavedVotes {
    /// Whether this member has a disk.
    pub has_disk: bool,
    /// Earlier runs.
    pub runs: Vec<SavedVote>,
    /// The last vote of this run; `None` if it has no disk.
    pub mine: Option<SavedVote>,
    pub unsaved: Vec<VoteRow>,
    /// How many changes were made, and how many of them are on disk.
    pub changes_made: u64,
    pub changes_saved: u64,
    /// How many changes must be on the disk before this run reports that it has accepted a term.
    pub changes_required: u64,
    /// ACCEPTED messages that wait until the given number of changes is on disk.
    pub deferred: VecDeque<(u64, MemberId, LockMessage)>,
    pub next_report_at: Time,
}

impl SavedVotes {
    /// Records this run's latest vote, and queues it for saving.
    pub fn record(&mut self, saved: SavedVote) {
        if self.mine.as_ref() == Some(&saved) {
            return;
        }
        self.unsaved.retain(|row| !matches!(row, VoteRow::Put(known) if known.vote.id == saved.vote.id));
        self.unsaved.push(VoteRow::Put(saved.clone()));
        self.changes_made += 1;
        // Each retry of a proposal has a new ballot. If that had to be saved first, a disk slower than an election would fail every one.
        let is_retry = |mine: &SavedVote| mine.vote == saved.vote && proposal(mine) == proposal(&saved);
        if !self.mine.as_ref().is_some_and(is_retry) {
            self.changes_required = self.changes_made;
        }
        self.mine = Some(saved);
    }

    pub fn add(&mut self, saved: SavedVote) {
        self.runs.retain(|known| known.vote.id != saved.vote.id);
        self.runs.push(saved);
    }

    /// Forgets the runs beyond [`RUNS_MAX`] that have voted longest ago, but never the `last` one.
    pub fn trim(&mut self, last: MemberId) {
        self.runs.sort_by_key(|run| (run.vote.id == last, token_bound(run), run.vote.group, run.vote.number));
        for oldest in self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX)) {
            self.unsaved.push(VoteRow::Remove(oldest.vote.id));
            self.changes_made += 1;
        }
    }

    /// The newest term of the same group that an earlier run saved, if it is newer than `known`.
    pub fn term_after(&self, known: &Term) -> Option<&Term> {
        let saved = self.runs.iter().filter_map(|run| Some(&run.terms.as_ref()?.current));
        saved
            .filter(|term| term.group == known.group && term.number > known.number)
            .max_by_key(|term| term.number)
    }

    /// No term that an earlier run voted in or accepted has a token above this one; 0 if there is no such term (`L11`).
    pub fn token_bound(&self) -> u64 {
        self.runs.iter().map(token_bound).max().unwrap_or(0)
    }
}

impl Locks {
    /// From now on this member saves each vote, through [`Locks::unsaved_votes`], before it sends it.
    pub fn persist_votes(&mut self) {
        self.saved_votes.has_disk = true;
        // It may be made a voter without learning of it, and the other voters then need to know that it accepted nothing.
        let vote = LastVote { id: self.id, group: 0, number: 0, accepted: false };
        self.saved_votes.record(SavedVote { vote, terms: None });
    }

    /// Restores the vote of an earlier run in this directory, which has therefore exited. The order of calls does not matter.
    pub fn restore_vote(&mut self, mut saved: SavedVote) {
        saved.terms.take_if(|_| self.config.lacks(LockRule::SavedTerms));
        if saved.vote.id != self.id {
            self.saved_votes.add(saved);
        }
    }

    /// Call after all votes are restored. `last` is the previous run, or the run of the directory from which this one was copied.
    pub fn end_restore(&mut self, last: MemberId) {
        self.saved_votes.trim(last);
    }

    /// Whether rows wait to be saved, and how many changes were made so far.
    pub fn unsaved_votes(&self) -> (bool, u64) {
        (self.saved_votes.has_disk && !self.saved_votes.unsaved.is_empty(), self.saved_votes.changes_made)
    }

    /// The rows that have changed since the last call.
    pub fn take_unsaved_votes(&mut self) -> Vec<VoteRow> {
        std::mem::take(&mut self.saved_votes.unsaved)
    }

    /// The first `changes` changes are on disk: sends the messages that waited for them.
    pub fn handle_saved(&mut self, changes: u64) {
        self.saved_votes.changes_saved = self.saved_votes.changes_saved.max(changes);
        while self.saved_votes.deferred.front().is_some_and(|(change, ..)| *change <= changes)
            && let Some((_, to, message)) = self.saved_votes.deferred.pop_front()
        {
            let queue = if to == self.id { &mut self.inbox } else { &mut self.outbox };
            queue.push_back((to, message));
        }
    }

    /// Saves the term in which this member votes, and the proposal that it has accepted.
    pub(super) fn save_vote(&mut self) {
        let Some(term) = self.term.as_ref().filter(|_| self.saved_votes.has_disk) else { return };
        let accepted = self.vote.accepted.clone();
        let vote =
            LastVote { id: self.id, group: term.group, number: term.number, accepted: accepted.is_some() };
        self.saved_votes
            .record(SavedVote { vote, terms: Some(VotedTerms { current: term.clone(), accepted }) });
    }

    /// Sends ACCEPTED once the acceptance is on disk.
    pub(super) fn send_accepted(&mut self, to: MemberId, ballot: Ballot) {
        let body = Body::Accepted { ballot };
        if !self.saved_votes.has_disk
            || self.saved_votes.changes_saved >= self.saved_votes.changes_required
            || self.config.lacks(LockRule::SaveFirst)
        {
            return self.send(to, body);
        }
        let Some((group, term)) = self.term.as_ref().map(|t| (t.group, t.number)) else { return };
        let message = LockMessage { group, term, body };
        if !self.saved_votes.deferred.iter().any(|(_, other, held)| *other == to && *held == message) {
            self.saved_votes.deferred.push_back((self.saved_votes.changes_required, to, message));
        }
    }

    /// Takes over the votes of `before`, this member under its former id.
    pub(super) fn inherit_saved_votes(&mut self, mut before: SavedVotes) {
        before.deferred.clear();
        if let Some(saved) = before.mine.take() {
            let id = saved.vote.id;
            before.add(saved);
            before.trim(id);
        }
        self.saved_votes = before;
        if self.saved_votes.has_disk {
            self.persist_votes();
        }
    }

    /// Whether the live voters of this term are too few to decide.
    fn lacks_quorum(&self, term: &Term) -> bool {
        !term.decides(&BTreeSet::new(), |id| self.is_alive(id))
    }

    /// Whether this member is a voter without a live quorum, and so needs the last votes of the exited voters.
    pub(super) fn lacks_voters(&self) -> bool {
        self.is_voter() && self.term.as_ref().is_some_and(|term| self.lacks_quorum(term))
    }

    /// The earlier runs to report: voters of this term and, without a quorum, any run that may have been proposed as a voter of the next
    /// term.
    fn needed_runs<'a>(&'a self, term: &'a Term) -> impl Iterator<Item = &'a SavedVote> {
        let can_revive = || self.lacks_quorum(term) && term.voters.iter().any(|id| self.is_alive(*id));
        let is_needed = move |run: &&SavedVote| {
            term.voters.contains(&run.vote.id) || run.vote.is_silent_after(term) && can_revive()
        };
        self.saved_votes.runs.iter().filter(is_needed)
    }

    /// Adopts and announces a later term that an earlier run saved, because no running member may know that term any more.
    fn recall_term(&mut self) {
        let Some(saved) = self.term.as_ref().and_then(|term| self.saved_votes.term_after(term)).cloned()
        else {
            return;
        };
        self.learn_term(self.id, saved.group, saved.clone(), None);
        if self.term == Some(saved) {
            self.announce();
        }
    }

    /// Reports earlier runs to the members that need their votes, or prompts other members for such reports.
    pub(super) fn tick_saved_votes(&mut self) {
        if self.now < self.saved_votes.next_report_at {
            return;
        }
        self.recall_term();
        let Some(term) = &self.term else { return };
        let report = |run: &SavedVote| {
            let accepted = run.terms.as_ref().and_then(|terms| terms.accepted.clone());
            (run.vote, accepted.filter(|(_, next)| next.group == term.group && next.number > term.number))
        };
        let reports: Vec<_> = self.needed_runs(term).map(report).collect();
        let lacks_voters = self.lacks_voters();
        if reports.is_empty() && !lacks_voters {
            return;
        }
        let voters = term.voters.iter().copied().filter(|id| *id != self.id && self.is_alive(*id));
        let voters: Vec<MemberId> = voters.collect();
        self.saved_votes.next_report_at = self.now + REPORT_INTERVAL;
        let mut others = self.live_peers();
        if others.len() > ANNOUNCED_MAX {
            let first = self.rng.below(others.len());
            others.rotate_left(first);
            others.truncate(ANNOUNCED_MAX);
        }
        if lacks_voters {
            // From this, a member that has the directory of a voter learns that its report is needed.
            self.send_all(others.clone(), &Body::Known);
        }
        // If no voter is left, all others must learn that.
        let targets = if voters.is_empty() { others } else { voters.clone() };
        for (vote, accepted) in reports {
            if let Some(accepted) = accepted {
                self.handle_saved_proposal(vote.id, accepted.clone());
                // An exited voter accepts nothing more, so its directory is as good as its promise. Older releases ignore this message.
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
        let is_needed = self.term.as_ref().is_some_and(|term| self.needed_runs(term).next().is_some());
        if is_needed || self.lacks_voters() { self.saved_votes.next_report_at } else { Time::MAX }
    }

    /// Handles FORMER: the sender has the directory of another run, which has therefore exited (`L14`).
    pub(super) fn handle_former(&mut self, vote: LastVote) {
        let is_needed =
            |term: &Term| term.voters.contains(&vote.id) || self.vote.heirs(term).contains(&vote.id);
        if !self.term.as_ref().is_some_and(is_needed) || self.is_alive(vote.id) {
            return;
        }
        self.record_peer(vote.id, Presence::Ended);
        if let Some(peer) = self.peers.get_mut(&vote.id) {
            peer.last_vote = Some(vote);
        }
    }

    /// The directory of an exited voter holds this accepted proposal.
    pub(super) fn handle_saved_proposal(&mut self, voter: MemberId, (ballot, next): (Ballot, Term)) {
        let follows = |term: &Term| {
            term.voters.contains(&voter) && next.group == term.group && next.number > term.number
        };
        if self.is_voter()
            && self.term.as_ref().is_some_and(follows)
            && self.vote.saved.insert(voter, (ballot, next)).is_none()
        {
            // A revival in progress does not query the voters of this proposal, so it must restart.
            self.campaign.take_if(|campaign| !campaign.gone.is_empty());
        }
    }

    /// Whether each other voter of this term is alive, or has exited and its directory shows which next term it accepted, if any. Then only
    /// the live voters and the voters of those proposals can know a later term.
    pub(super) fn is_vouched_by_disks(&self, term: &Term) -> bool {
        let is_reported = |vote: LastVote| {
            let is_same = (vote.group, vote.number) == (term.group, term.number);
            vote.is_silent_after(term) || is_same && self.vote.saved.contains_key(&vote.id)
        };
        let has_reported = |id: &MemberId| {
            self.has_ended(*id) && self.peers.get(id).and_then(|peer| peer.last_vote).is_some_and(is_reported)
        };
        term.voters.iter().all(|id| self.is_alive(*id) || has_reported(id))
    }
}

fn proposal(run: &SavedVote) -> Option<&Term> {
    run.terms.as_ref()?.accepted.as_ref().map(|(_, next)| next)
}

fn token_bound(run: &SavedVote) -> u64 {
    let Some(terms) = &run.terms else { return 0 };
    let accepted = proposal(run).map_or(0, |next| next.base);
    (terms.current.base.max(accepted) + TOKENS).min(TOKEN_MAX)
}
