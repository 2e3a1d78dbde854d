//! Decides whether the remaining voters may continue after exits that they noticed too late (`L15`).
//!
//! A survivor cannot tell a reboot from a partition behind which the other voters admitted new ones and then
//! rebooted. Only the size of the deployment can rule those out, and only the user knows it.

use hearsay_locks::Locks;
use hearsay_locks::types::LockRule;

use super::objections::count_members;
use super::{Forming, View};
use crate::member::{DECLINES_TO_VOTE, MemberId};

/// Whether `deploymentSize` members are live. Members that decline to vote are often visitors, and do not count.
fn is_whole_deployment(view: &View<'_>) -> bool {
    let size = view.config.deployment_size;
    size > 0
        && count_members(view.roster, size + 1, |profile| profile.revision & DECLINES_TO_VOTE == 0) == size
}

impl Forming {
    /// Whether the quorum is lost, although the live members leave no room for a voter behind a partition.
    pub(super) fn are_all_back(&self, view: &View<'_>, locks: &Locks) -> bool {
        let is_accounted_for = |id: &MemberId| view.roster.is_live(*id) || locks.counts_as_exited(*id);
        locks.term().is_some_and(|term| !locks.can_decide() && term.voters.iter().all(is_accounted_for))
            && !view.config.locks.is_bootstrap_manual
            && view.join.has_all_it_can_store
            && (is_whole_deployment(view)
                || view.config.locks.lacks(LockRule::NoRoom) && self.census(view).is_complete())
    }
}
