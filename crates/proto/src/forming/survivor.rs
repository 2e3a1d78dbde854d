//! Decides whether the remaining voters may continue after exits that they noticed too late (`L15`).
//!
//! A survivor cannot tell a reboot from a partition behind which the other voters admitted new ones and then
//! rebooted. Only the deployment's size can rule those out, and `bootstrapExpect` states it.

use std::collections::BTreeSet;

use hearsay_locks::types::LockRule;

use super::calls::wait_for_calls;
use super::objections::count_members;
use super::{Census, Context, Forming, SeedState, View};
use crate::member::MemberId;

impl Forming {
    /// Whether the quorum is lost, but all of the deployment has been back for the length of the wait for calls.
    pub(super) fn are_all_back(&mut self, cx: &Context<'_>) -> bool {
        let (view, locks) = (&cx.view, &*cx.locks);
        let is_accounted_for = |id: &MemberId| view.roster.is_live(*id) || locks.counts_as_exited(*id);
        let are_back =
            locks.term().is_some_and(|term| !locks.can_decide() && term.voters.iter().all(is_accounted_for))
                && !view.config.locks.is_bootstrap_manual
                && view.join.has_all_it_can_store
                && self.is_whole_deployment(view);
        self.all_back_since = are_back.then(|| self.all_back_since.unwrap_or(cx.at()));
        self.all_back_since.is_some_and(|since| cx.at() >= since + wait_for_calls(view))
    }

    /// Whether the live members leave no room for another one. They are the most of which `bootstrapExpect` is a
    /// majority, or a deployment of two servers.
    fn is_whole_deployment(&self, view: &View<'_>) -> bool {
        let (census, expected) = (self.census(view), view.config.bootstrap_expect);
        let live = count_members(view.roster, 2 * expected);
        let is_full = expected > 1 && live == 2 * expected - 1;
        let is_pair = expected == 2 && live == 2 && self.knows_only_two_seeds(view, &census);
        census.is_complete() && (is_full || is_pair || view.config.locks.lacks(LockRule::NoRoom))
    }

    /// Whether this member is one of two seeds, and has no record of a member on a third host.
    fn knows_only_two_seeds(&self, view: &View<'_>, census: &Census) -> bool {
        let addresses = self.exits.addresses().chain([view.roster.me().address()]);
        census.has(SeedState::Own)
            && census.reached() == 2
            && addresses.map(|at| at.ip()).collect::<BTreeSet<_>>().len() <= 2
    }
}
