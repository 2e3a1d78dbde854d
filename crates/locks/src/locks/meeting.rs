//! Two groups that were founded apart and meet: the older one stays, and the keeper of the younger one sees to it (`L18`).

use hearsay_base::MemberId;

use super::Locks;
use crate::ballots::Start;
use crate::message::Body;
use crate::types::*;

/// Time without a keeper after which a voter leaves its group for another one that it meets (`L19`).
const ORPHAN: Time = 30 * SECOND;
/// Time that such a voter still gives its own group after it has met an older one. Twice as long for a younger one, so that the voters of two
/// groups do not change places.
const GRACE: Time = 3 * SECOND;
/// A meeting counts as a new one after this long without news of another group.
const APART: Time = 10 * SECOND;

impl Locks {
    /// A member of another group has sent its term. The group with the smaller number stays (`L18`).
    pub(super) fn meet(&mut self, from: MemberId, group: u64, term: Term) {
        let theirs = term.heir.as_deref().unwrap_or(&term).clone();
        let Some(mine) = self.term.clone() else { return };
        if let Some(last) = self.last_term(theirs.group) {
            return self.post(from, Body::Term(last));
        }
        if theirs.group == mine.group {
            return self.learn(from, group, theirs, None);
        }
        self.probation_meet(&theirs);
        if self.is_over(&theirs) {
            return;
        }
        // A group that has lost too many voters for good cannot end by a decision. Its members leave it one by one, voters first, and at
        // once if all voters have ended.
        let may_go = if self.votes() {
            // What brought the two groups together may also have brought back its own voters, which could not decide without its vote.
            self.now >= self.note_meeting() + if theirs.group < mine.group { GRACE } else { 2 * GRACE }
        } else {
            !mine.voters.iter().any(|v| *v != self.id && self.lives(*v))
        };
        let keeps = self.keeper.is_some() && self.now < self.lease_until();
        let orphan = self.is_abandoned() || may_go && self.now >= self.founding.works + ORPHAN && !keeps;
        let left = group == theirs.group && (from == mine.keeper || mine.voters.contains(&from));
        if (orphan || left && !self.votes()) && !self.client.holds() {
            let until = self.now + stretch(self.config.session);
            return self.adopt(theirs, Start { first: 0, holders: None, until, goes_on: false });
        }
        if mine.group < theirs.group {
            return self.post(from, Body::Term(mine));
        }
        if term.group == mine.group {
            return;
        }
        match &mut self.keeper {
            Some(keeper) => keeper.give_way(self.now, theirs),
            None if from != mine.keeper => self.post(mine.keeper, Body::Term(theirs)),
            None => {}
        }
    }

    /// Notes news of another group, and returns when this meeting began.
    fn note_meeting(&mut self) -> Time {
        let going_on = self.founding.meeting.filter(|(_, last)| self.now < *last + APART);
        let began = going_on.map_or(self.now, |(began, _)| began);
        self.founding.meeting = Some((began, self.now));
        began
    }

    /// The last term of a group that gave way to another one, if this member remembers it.
    pub(super) fn last_term(&self, group: u64) -> Option<Term> {
        self.founding.ended.iter().find(|t| t.group == group).cloned()
    }

    pub(super) fn handle_absorb(&mut self, from: MemberId, above: u64) {
        if self.keeper.is_some() {
            self.with_keeper(|keeper, context| keeper.absorb(context, from, above));
        } else if self.founding.proposed > 0 {
            // A member that agrees to this founder reports the tokens that its directory knows (`L11`).
            self.founding.token_floor = self.founding.token_floor.max(above);
        } else if let Some(mine) = self.term.clone() {
            self.post(from, Body::Term(mine));
        }
    }
}
