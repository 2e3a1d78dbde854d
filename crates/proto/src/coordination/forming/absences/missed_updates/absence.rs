//! The doubt of a running member that may have been declared dead, and so may have missed updates (`U13`).
//!
//! A quorum of the voters stored each missed update. The doubt is therefore harmless while a quorum of those
//! voters is live, and is over once this member has merged the entries of such a quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::Term;

use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::{Mono, Now, Second};

#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Absence {
    /// The term in which this member lost contact.
    pub term: Term,
    /// When this member was last out of contact.
    until: Now,
    /// The voters whose entries this member has matched since.
    merged: BTreeSet<MemberId>,
}

impl Absence {
    pub fn new(now: Now, term: &Term) -> Absence {
        Absence { term: term.clone(), until: now, merged: BTreeSet::new() }
    }

    /// Records that this member is still, or again, out of contact.
    pub fn extend(&mut self, now: Now) {
        self.until = now;
        self.merged.clear();
    }

    /// The time since this member was last out of contact.
    pub fn age(&self, now: Mono) -> Duration {
        now.since(self.until.mono)
    }

    pub fn replace_term(&mut self, term: &Term) {
        self.term = term.clone();
        self.merged.clear();
    }

    /// Whether the absence had ended before the second `settled`. Its end moves back if the wall clock is set back.
    pub fn precedes(&self, now: Now, settled: Second) -> bool {
        now.wall_at(self.until).second() < settled
    }

    /// Records that this member has all entries that `peer` had after the absence.
    pub fn record_match(&mut self, peer: MemberId) {
        if self.term.voters.contains(&peer) {
            self.merged.insert(peer);
        }
    }

    pub fn has_matches(&self) -> bool {
        !self.merged.is_empty()
    }

    /// Whether every update that this member has missed is on a live member, where a round finds it.
    pub fn is_covered(&self, member_table: &MemberTable) -> bool {
        self.is_covered_by(|id| member_table.is_live(id))
    }

    /// Whether every update that this member has missed and not yet merged is on one of these members.
    pub fn is_covered_by(&self, is_source: impl Fn(MemberId) -> bool) -> bool {
        self.term.is_quorum(&BTreeSet::new(), |id| is_source(id) || self.merged.contains(&id))
    }

    /// Whether this member has the updates that it missed.
    pub fn is_over(&self, member_table: &MemberTable) -> bool {
        self.is_covered_by(|id| id == member_table.my_id())
    }

    /// The other voters whose entries this member has not matched, whether or not they are live.
    pub fn outstanding(&self, member_table: &MemberTable) -> impl Iterator<Item = MemberId> {
        self.term.voters.iter().copied().filter(|id| *id != member_table.my_id() && !self.merged.contains(id))
    }

    /// The live voters that this member has yet to compare entries with.
    pub fn unmerged(&self, member_table: &MemberTable) -> Vec<MemberId> {
        self.outstanding(member_table).filter(|id| member_table.is_live(*id)).collect()
    }
}
