//! Notices that updates may be lost, because the voters that continued without this member have exited, and no
//! directory of theirs can be awaited (`U13`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::Term;

use super::absence::Absence;
use crate::shared::member::MemberId;
use crate::shared::roster::Roster;
use crate::time::{Mono, Now, Second};

/// How long `health()` reports a loss.
const REPORT_TTL: Duration = Duration::from_secs(3_600);

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct Losses {
    absence: Option<Absence>,
    lost_at: Option<Mono>,
    /// The change counter of the member table at the last check.
    checked_changes: u64,
}

impl Losses {
    /// Records that the voters of `term` may have confirmed updates without this member, up to now.
    pub(super) fn record_absence(&mut self, now: Now, term: &Term) {
        self.absence.get_or_insert_with(|| Absence::new(now, term)).extend(now);
    }

    pub(super) fn record_match(&mut self, peer: MemberId, settled: Second) {
        self.absence.iter_mut().for_each(|absence| absence.record_match(peer, settled));
    }

    /// Records that an operator has given up voters, and so knows of the loss.
    pub(super) fn accept(&mut self, is_given_up: impl Fn(&MemberId) -> bool) {
        self.absence.take_if(|absence| absence.term.voters.iter().any(is_given_up));
    }

    /// Whether the member table has changed since the last call.
    pub fn take_roster_change(&mut self, roster: &Roster) -> bool {
        std::mem::replace(&mut self.checked_changes, roster.changes()) != roster.changes()
    }

    /// Checks whether updates can resume in the current `term` without the members that have the missed ones.
    pub fn check(&mut self, now: Mono, term: &Term, roster: &Roster) {
        self.absence.take_if(|absence| absence.is_over(now, roster));
        let Some(absence) = self.absence.as_mut().filter(|absence| absence.term != *term) else { return };
        if !term.is_quorum(&BTreeSet::new(), |id| roster.is_live(id)) {
            return;
        }
        // Voters that were chosen without this member have the updates of their predecessors.
        let has_moved_on = term.group == absence.term.group && !term.voters.contains(&roster.my_id());
        if has_moved_on || absence.is_covered(roster) {
            absence.term = term.clone();
        } else {
            (self.absence, self.lost_at) = (None, Some(now));
        }
    }

    /// The time since the last possible loss; `None` after an hour.
    pub fn lost_ago(&self, now: Mono) -> Option<Duration> {
        self.lost_at.map(|at| now.since(at)).filter(|ago| *ago < REPORT_TTL)
    }
}
