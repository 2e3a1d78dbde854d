//! Recovery after a failover. A new coordinator grants nothing until every possible holder has reported its
//! locks, or until all locks of earlier coordinators have expired (`L9`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::{Context, Coordinator};
use crate::message::{Body, Holders};
use crate::types::*;

/// What a new coordinator waits for before its first grant.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Recovery {
    /// Members that may hold locks and have not reported them to this coordinator yet. `None` if the
    /// coordinator does not know which members may hold locks.
    pub missing: Option<BTreeSet<MemberId>>,
    /// By this time every lock that an earlier coordinator granted has expired.
    pub until: Time,
    /// When the members in `missing` were last asked for their locks. They must be asked, because a member
    /// that holds no lock any more would never report by itself.
    pub queried_at: Time,
    /// No lock is granted before this time. The wait lets the wall clock catch up with the term's first
    /// fencing token, so that a later group, which derives its tokens from the clock, starts higher (`L11`).
    pub grant_from: Time,
    /// When this coordinator bootstrapped the group. Set only if older locks can be held by no member except
    /// unknown processes at the seed addresses. Checking those addresses can then shorten the recovery.
    pub bootstrapped_at: Option<Time>,
    /// The group is new, and must still confirm that it has a majority (its probation, `L23`). Meanwhile the
    /// voters are sent no holder list, because they would take a list as proof that the probation is over.
    pub is_probation: bool,
    /// The timestamps of session renewals that holders sent to this member during its election (`L25`). The
    /// leases that count from them expire before `until`.
    pub renewals: BTreeMap<MemberId, Time>,
    /// When `renewals` were last acknowledged.
    pub renewed_at: Time,
}

impl Recovery {
    /// Whether the recovery can finish: all possible holders have reported their locks, or all earlier locks
    /// have expired.
    pub(super) fn is_complete(&self, now: Time) -> bool {
        self.missing.as_ref().is_some_and(BTreeSet::is_empty) || now >= self.until
    }

    /// Whether the coordinator may start to grant locks.
    fn may_end(&self, context: &Context<'_>) -> bool {
        if context.is_blocked_by_probation {
            return false;
        }
        context.now >= self.grant_from && self.is_complete(context.now)
    }
}

impl Coordinator {
    /// Asks the possible holders that have not reported yet for their locks, and finishes the recovery when
    /// none is left to wait for.
    pub(super) fn tick_recovery(&mut self, context: &mut Context<'_>) {
        self.acknowledge_early_renewals(context);
        if let Some(recovery) = &mut self.recovery {
            if let Some(missing) = &mut recovery.missing {
                missing.retain(|id| !context.has_exited(*id));
                if context.now >= recovery.queried_at + context.retry_interval() {
                    recovery.queried_at = context.now;
                    for id in missing.iter() {
                        context.outbox.push((*id, Body::Answer { at: 0, holds: false, sync: true }));
                    }
                }
            }
            if recovery.may_end(context) {
                self.recovery = None;
            }
        }
    }

    /// Extends the leases of holders that have not reported their locks yet. That is safe, because the recovery
    /// waits for their reports or outlasts those leases (`L25`).
    fn acknowledge_early_renewals(&mut self, context: &mut Context<'_>) {
        let is_due = |r: &Recovery| {
            let interval = context.config.retry.max(r.renewals.len() as Time * MS);
            !r.renewals.is_empty() && context.now >= r.renewed_at + interval
        };
        if !self.recovery.as_ref().is_some_and(is_due) || !self.has_lease(context) {
            return;
        }
        let Some(Recovery { missing, renewals, renewed_at, until, .. }) = &mut self.recovery else { return };
        // Half a session after the election, a holder that got no answer has lost its locks.
        let is_useful = context.now + context.config.session / 2 < *until;
        let is_awaited = |id: &MemberId| missing.as_ref().is_none_or(|missing| missing.contains(id));
        let has_yet_to_report = |id: &MemberId| is_awaited(id) && !self.sessions.contains_key(id);
        renewals.retain(|id, _| is_useful && has_yet_to_report(id));
        *renewed_at = context.now;
        for (id, at) in renewals {
            context.send(*id, Body::Term(context.term.clone()));
            context.send(*id, Body::Answer { at: *at, holds: true, sync: true });
        }
    }

    /// Applies a list of lock holders that arrives after this coordinator has started its recovery. This
    /// happens if another member announces the new term before the previous coordinator's HANDOVER message
    /// arrives.
    pub fn learn_holders(&mut self, holders: Holders) {
        if let Some(recovery) = self.recovery.as_mut().filter(|c| c.missing.is_none())
            && let Holders::These(holders) = holders
        {
            let known = |id: &MemberId| self.sessions.contains_key(id);
            recovery.missing = Some(holders.into_iter().filter(|id| !known(id)).collect());
        }
    }
}
