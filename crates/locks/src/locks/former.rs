//! What voters keep on disk (`L22`). A run that finds the folder of an earlier one knows that this one has ended, and how it voted last. The
//! others then know whether the voters that they still have are the newest.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::{ANNOUNCED_MAX, Locks};
use crate::message::{Body, LockMessage};
use crate::runs::Former;
use crate::types::*;

/// Time between two messages about earlier runs, while the others need them.
const TELL_EVERY: Time = 2 * SECOND;

impl Locks {
    /// From now on this member saves how it votes, by [`Locks::unsaved_votes`], before others learn of it.
    pub fn keep_votes(&mut self) {
        self.former.keeps = true;
        // Others may make it a voter without its hearing of that, and then need to know that it has accepted nothing.
        self.former.note(LastVote { id: self.id, group: 0, number: 0, accepted: false });
    }

    /// An earlier run in the folder of this one, which has therefore ended. They may come in any order.
    pub fn restore_vote(&mut self, vote: LastVote) {
        if vote.id != self.id {
            self.former.add(vote);
        }
    }

    /// All votes are restored. `last` is the run before this one, or the one that ran in the folder of which this is a copy.
    pub fn end_restore(&mut self, last: MemberId) {
        self.former.trim(last);
    }

    /// Whether rows wait to be saved, and how many changes were made so far.
    pub fn unsaved_votes(&self) -> (bool, u64) {
        (self.former.keeps && !self.former.unsaved.is_empty(), self.former.noted)
    }

    /// The rows that have changed since the last call.
    pub fn take_unsaved_votes(&mut self) -> Vec<VoteRow> {
        std::mem::take(&mut self.former.unsaved)
    }

    /// The first `noted` changes are on the disk, so answers that waited for them are sent.
    pub fn handle_saved(&mut self, noted: u64) {
        self.former.saved = self.former.saved.max(noted);
        while self.former.held.front().is_some_and(|(change, ..)| *change <= noted)
            && let Some((_, to, message)) = self.former.held.pop_front()
        {
            let queue = if to == self.id { &mut self.inbox } else { &mut self.out };
            queue.push_back((to, message));
        }
    }

    /// This member votes in its term. `accepted`: for the next term.
    pub(super) fn note_vote(&mut self, accepted: bool) {
        let Some(term) = self.term.as_ref().filter(|_| self.former.keeps) else { return };
        self.former.note(LastVote { id: self.id, group: term.group, number: term.number, accepted });
    }

    /// Says that this member has accepted a term, once its disk says so too.
    pub(super) fn post_accepted(&mut self, to: MemberId, ballot: Ballot) {
        let body = Body::Accepted { ballot };
        if !self.former.keeps
            || self.former.saved >= self.former.noted
            || self.config.lacks(LockRule::SaveFirst)
        {
            return self.post(to, body);
        }
        let Some((group, term)) = self.term.as_ref().map(|t| (t.group, t.number)) else { return };
        let message = LockMessage { group, term, body };
        if !self.former.held.iter().any(|(_, other, held)| *other == to && *held == message) {
            self.former.held.push_back((self.former.noted, to, message));
        }
    }

    /// Takes over the votes of `before`, this member under its former id.
    pub(super) fn keep_former(&mut self, mut before: Former) {
        before.held.clear();
        if let Some(vote) = before.mine.take() {
            before.add(vote);
            before.trim(vote.id);
        }
        self.former = before;
        if self.former.keeps {
            self.keep_votes();
        }
    }

    /// Whether this voter needs to know how voters that have ended voted last.
    fn lacks_voters(&self) -> bool {
        self.votes() && self.term.as_ref().is_some_and(|t| !t.decides(&BTreeSet::new(), |id| self.lives(id)))
    }

    /// Tells those who need it that voters of their term were earlier runs of this member, or asks others for that.
    pub(super) fn former_tend(&mut self) {
        let Some(term) = self.term.as_ref().filter(|_| self.now >= self.former.told) else { return };
        let votes = self.former.runs.iter().filter(|vote| term.voters.contains(&vote.id));
        let votes: Vec<LastVote> = votes.copied().collect();
        let lacks_voters = self.lacks_voters();
        if votes.is_empty() && !lacks_voters {
            return;
        }
        let voters = term.voters.iter().copied().filter(|id| *id != self.id && self.lives(*id));
        let voters: Vec<MemberId> = voters.collect();
        self.former.told = self.now + TELL_EVERY;
        let mut others = self.living();
        if others.len() > ANNOUNCED_MAX {
            let first = self.rng.below(others.len());
            others.rotate_left(first);
            others.truncate(ANNOUNCED_MAX);
        }
        if lacks_voters {
            // A member that has the folder of a voter learns so that it is needed.
            self.post_all(others.clone(), &Body::Known);
        }
        // If no voter is left, all others must learn that.
        let told = if voters.is_empty() { others } else { voters };
        for vote in votes {
            self.handle_former(vote);
            self.post_all(told.clone(), &Body::Former(vote));
        }
    }

    pub(super) fn former_deadline(&self) -> Time {
        if !self.inbox.is_empty() {
            return self.now;
        }
        let needed = |term: &Term| self.former.runs.iter().any(|vote| term.voters.contains(&vote.id));
        let is_due = self.term.as_ref().is_some_and(needed) || self.lacks_voters();
        if is_due { self.former.told } else { Time::MAX }
    }

    /// A member has the folder of another one, which has therefore ended (`L14`).
    pub(super) fn handle_former(&mut self, vote: LastVote) {
        let is_needed = self.term.as_ref().is_some_and(|term| term.voters.contains(&vote.id));
        if vote.id == self.id || !is_needed || self.peers.contains_key(&vote.id) && self.lives(vote.id) {
            return;
        }
        self.note_peer(vote.id, Presence::Ended);
        if let Some(peer) = self.peers.get_mut(&vote.id) {
            peer.last_vote = Some(vote);
        }
    }

    /// Whether each other voter of this term is alive, or has ended without a vote for the next term. Then there is no later term, unless
    /// one of those alive knows it.
    pub(super) fn is_vouched_by_disks(&self, term: &Term) -> bool {
        let clean = |id: &MemberId| {
            let Some(peer) = self.peers.get(id) else { return false };
            peer.presence == Presence::Alive
                || peer.presence == Presence::Ended
                    && peer.last_vote.is_some_and(|vote| vote.is_silent_after(term))
        };
        self.vote.accepted.is_none() && term.voters.iter().all(|id| *id == self.id || clean(id))
    }
}
