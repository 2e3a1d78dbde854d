//! Decides whether the remaining voters may continue after exits that they noticed too late (`L15`).
//!
//! A survivor cannot tell a reboot from a partition behind which the other voters admitted new ones and then
//! rebooted. Only the size of the deployment can rule those out, and only the user knows it.

use hearsay_locks::Locks;
use hearsay_locks::types::{LockRule, Time};

use crate::coordination::forming::seeds::objections::count_members;
use crate::coordination::forming::{Context, Forming, View};
use crate::shared::member::{DECLINES_TO_VOTE, MemberId};

/// The live members that count towards `deploymentSize`, up to one too many; `None` without that option. Members
/// that decline to vote are often visitors, and do not count.
fn count_deployed(view: &View<'_>) -> Option<usize> {
    let size = view.config.deployment_size;
    (size > 0).then(|| {
        count_members(view.member_table, size + 1, |profile| profile.revision & DECLINES_TO_VOTE == 0)
    })
}

impl Forming {
    /// If `deploymentSize` is too small, its value and what exceeds it.
    pub fn exceeded_size(view: &View<'_>) -> Option<(usize, &'static str)> {
        let size = view.config.deployment_size;
        if count_deployed(view)? > size {
            Some((size, "the number of live members"))
        } else {
            (view.config.bootstrap_expect > size).then_some((size, "`bootstrapExpect`"))
        }
    }

    pub(super) fn record_voter_heard(&mut self, cx: &Context<'_>, sender: MemberId) {
        let term = cx.locks.term().filter(|_| cx.view.config.deployment_size > 0);
        if let Some(term) = term.filter(|term| term.voters.contains(&sender)) {
            self.voters_heard_at.retain(|id, _| term.voters.contains(id));
            self.voters_heard_at.insert(sender, cx.at());
        }
    }

    pub(super) fn missing_voters_heard_at(&self, view: &View<'_>, locks: &Locks) -> Time {
        let voters = locks.term().into_iter().flat_map(|term| &term.voters);
        let missing = voters.filter(|id| !view.member_table.is_live(**id));
        missing.map(|id| self.voters_heard_at.get(id).copied().unwrap_or(0)).min().unwrap_or(0)
    }

    /// Whether the quorum is lost, although the live members leave no room for a voter behind a partition.
    pub(super) fn are_all_back(&self, view: &View<'_>, locks: &Locks) -> bool {
        let Some(term) = locks.term() else { return false };
        if locks.can_decide() || locks.is_bootstrap_manual() {
            return false;
        }
        let is_accounted_for = |id: &MemberId| view.member_table.is_live(*id) || locks.counts_as_exited(*id);
        if !term.voters.iter().all(is_accounted_for) || !view.join.has_all_it_can_store {
            return false;
        }
        if count_deployed(view) == Some(view.config.deployment_size) {
            return true;
        }
        view.config.locks.experiment_disables(LockRule::NoRoom) && self.census(view).is_complete()
    }
}
