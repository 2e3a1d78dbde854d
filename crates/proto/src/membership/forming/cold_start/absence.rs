//! The doubt of a running member that may have been declared dead, and so may have missed updates (`U13`).
//!
//! A quorum of the voters stored each missed update. The doubt is therefore harmless while a quorum of those
//! voters is live, and is over once this member has merged the entries of such a quorum.

use std::collections::BTreeSet;

use hearsay_locks::types::Term;

use super::wait::ENTRY_MATCH_TIMEOUT;
use crate::shared::member::MemberId;
use crate::shared::roster::Roster;
use crate::time::{Mono, Now, Second};

#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Absence {
    /// The term in which this member lost contact.
    pub term: Term,
    /// When this member was last out of contact.
    until: Now,
    /// The voters whose entries this member has matched since.
    merged: BTreeSet<MemberId>,
    /// The voters that an operator has removed.
    pub given_up: Vec<MemberId>,
}

impl Absence {
    pub fn new(now: Now, term: &Term) -> Absence {
        Absence { term: term.clone(), until: now, merged: BTreeSet::new(), given_up: Vec::new() }
    }

    /// Records that this member is still, or again, out of contact.
    pub fn extend(&mut self, now: Now) {
        self.until = now;
        self.merged.clear();
    }

    pub fn record_match(&mut self, peer: MemberId, settled: Second) {
        if self.term.voters.contains(&peer) && settled > self.until.wall.second() {
            self.merged.insert(peer);
        }
    }

    /// Whether every update that this member has missed is on a live member, where a round finds it.
    pub fn is_covered(&self, roster: &Roster) -> bool {
        self.term.is_quorum(&BTreeSet::new(), |id| roster.is_live(id) || self.merged.contains(&id))
    }

    /// Whether this member can assume that it has the updates that it missed.
    pub fn is_over(&self, now: Mono, roster: &Roster) -> bool {
        self.term.is_quorum(&BTreeSet::new(), |id| id == roster.my_id() || self.merged.contains(&id))
            || self.is_covered(roster) && self.until.mono + ENTRY_MATCH_TIMEOUT <= now
    }

    /// The live voters that this member has yet to compare entries with.
    pub fn unmerged(&self, roster: &Roster) -> Vec<MemberId> {
        let is_open =
            |id: &MemberId| *id != roster.my_id() && roster.is_live(*id) && !self.merged.contains(id);
        self.term.voters.iter().copied().filter(is_open).collect()
    }
}
