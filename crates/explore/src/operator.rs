//! The only wait for an operator that the search of the locks accepts with storage: most voters of a new group crashed
//! before they learned of it, and had saved an earlier group's term.

use std::collections::BTreeSet;

use hearsay_base::MemberId;
use hearsay_locks::types::Term;

use crate::world::World;

impl World {
    /// Runs `force-leave` for such voters on each initiator that lacks a quorum without them. Returns whether there was one.
    pub fn give_up_uninformed_voters(&mut self) -> bool {
        let stranded = Vec::from_iter((0..self.machines.len()).filter_map(|at| {
            let (id, term) = (self.machines[at].process.as_ref()?.id, self.term(at)?);
            let missing = self.uninformed_voters(term);
            let has_quorum = term.is_quorum(&BTreeSet::new(), |voter| !missing.contains(&voter));
            (term.number == 1 && term.coordinator == id && !has_quorum).then_some((at, missing))
        }));
        for (at, missing) in &stranded {
            for id in missing {
                self.input(*at, |locks, now| locks.remove_by_operator(now, *id));
            }
        }
        !stranded.is_empty()
    }

    /// The voters of `term` that have exited, and whose last saved term is of an earlier group.
    fn uninformed_voters(&self, term: &Term) -> Vec<MemberId> {
        let saved = self.machines.iter().flat_map(|machine| machine.disk.values());
        let votes = saved.filter(|saved| saved.terms.is_some()).map(|saved| saved.vote);
        let outdated = votes.filter(|vote| vote.group < term.group).map(|vote| vote.id);
        outdated.filter(|id| term.voters.contains(id) && self.processes().all(|p| p.id != *id)).collect()
    }
}
