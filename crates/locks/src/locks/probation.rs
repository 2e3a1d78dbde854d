//! A new group is on probation until it may grant its first lock (`L23`). Those who agreed to its founder may have ended or met another group
//! since, so its keeper counts once more who is with it.

use hearsay_base::MemberId;

use super::Locks;
use crate::founder::Probation;
use crate::message::Body;
use crate::types::*;

/// Time between two questions to a member of which the keeper does not know whether it is in the group.
const ASK_EVERY: Time = 300 * MS;

impl Locks {
    /// This member has taken over a term. `knows_holders`: an earlier keeper of the group has told who may hold locks.
    pub(super) fn probation_adopt(&mut self, is_other_group: bool, knows_holders: bool) {
        let groupless = std::mem::take(&mut self.founding.groupless);
        let is_first = self.term.as_ref().is_some_and(|term| term.number == 1);
        if is_first && self.votes() && !self.config.lacks(LockRule::Probation) {
            self.founding.probation = Some(Probation { groupless, ..Probation::default() });
        } else if is_other_group || knows_holders || !self.votes() {
            self.founding.probation = None;
        }
    }

    /// A message names the group of its sender.
    pub(super) fn probation_hear(&mut self, from: MemberId, group: u64) {
        if let Some(probation) = &mut self.founding.probation
            && self.term.as_ref().is_some_and(|term| term.group == group)
            && self.peers.contains_key(&from)
        {
            probation.joined.insert(from);
        }
    }

    /// Somebody has told a term of another group.
    pub(super) fn probation_meet(&mut self, term: &Term) {
        let is_news =
            self.rival().is_none_or(|known| known.group == term.group && known.number < term.number);
        if let Some(probation) = self.founding.probation.as_mut().filter(|_| is_news) {
            probation.rival = Some(term.clone());
        }
    }

    /// The other group of which this member has heard during the probation, as long as that one may grant locks: those of its voters that
    /// have not come over could decide, if need be without the ended ones (`L15`).
    pub(super) fn rival(&self) -> Option<&Term> {
        let probation = self.founding.probation.as_ref()?;
        let rival = probation.rival.as_ref()?;
        let is_gone = |id: &MemberId| *id != self.id && (self.has_ended(*id) || !self.peers.contains_key(id));
        let gone = rival.voters.iter().copied().filter(is_gone).collect();
        rival.decides(&gone, |id| id != self.id && !probation.joined.contains(&id)).then_some(rival)
    }

    /// Whether the group is on probation, and that cannot end now.
    pub(super) fn is_held_back(&self) -> bool {
        let Some(probation) = &self.founding.probation else { return false };
        let mut joined = self.living();
        joined.retain(|id| probation.joined.contains(id));
        self.rival().is_some() || !self.is_most(&joined, &probation.groupless)
    }

    /// Whether the group is on probation, and too few members live to end that.
    pub(super) fn lacks_most(&self) -> bool {
        self.founding.probation.as_ref().is_some_and(|p| !self.is_most(&self.living(), &p.groupless))
    }

    /// Whether it matters at how many seeds strangers may run: this member may found a group, or has one on probation.
    pub fn counts_strangers_at(&mut self, now: Time) -> bool {
        self.lacks_group_at(now) || self.founding.probation.is_some()
    }

    /// The keeper tells the others of the group and asks for theirs, until enough have answered with this one.
    pub(super) fn probation_tend(&mut self) {
        let (Some(keeper), Some(term)) = (&self.keeper, &self.term) else { return };
        if keeper.collect.is_none() {
            self.founding.probation = None;
        }
        if self.now < self.probation_deadline() {
            return;
        }
        let (term, rival, living) = (term.clone(), self.rival().cloned(), self.living());
        let Some(probation) = &mut self.founding.probation else { return };
        probation.next = self.now + ASK_EVERY;
        let (mut joined, asked): (Vec<_>, Vec<_>) =
            living.into_iter().partition(|id| probation.joined.contains(id));
        if let Some(rival) = rival {
            // Each voter may be the next keeper.
            joined.retain(|id| term.voters.contains(id));
            self.post_all(joined, &Body::Term(rival));
        }
        self.post_all(asked.clone(), &Body::Term(term));
        self.post_all(asked, &Body::Ask { urgent: false, founds: None });
    }

    pub(super) fn probation_deadline(&self) -> Time {
        let asks = |_: &&Probation| self.keeper.is_some() && self.is_held_back();
        self.founding.probation.as_ref().filter(asks).map_or(Time::MAX, |probation| probation.next)
    }
}
