//! Recovery after a failover. A new coordinator grants nothing until every possible holder has reported its
//! locks, or until all locks of earlier coordinators have expired (`L9`).

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::{Context, Coordinator};
use crate::message::{Body, Holders};
use crate::types::*;

/// What a new coordinator waits for before its first grant.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Recovery {
    /// Possible holders that have not reported yet; `None` if the holder list is unknown.
    pub missing: Option<BTreeSet<MemberId>>,
    /// By this time every lock that an earlier coordinator granted has expired.
    pub until: Time,
    /// When the missing members were last queried. A member that no longer holds a lock would not report
    /// unprompted.
    pub queried_at: Time,
    /// Nothing is granted before this time, by which the wall clock has reached the first token (`L11`).
    pub grant_from: Time,
    /// When this coordinator bootstrapped the group. Set only if the sole possible holders are processes at
    /// seeds that were unaccounted for then.
    pub bootstrapped_at: Option<Time>,
    /// The group is on probation. No holder list is sent, because voters would take it as the end of the
    /// probation (`L23`).
    pub is_probation: bool,
}

impl Recovery {
    /// Whether the coordinator knows all locks of earlier coordinators that are still held.
    pub(super) fn is_complete(&self, now: Time) -> bool {
        self.missing.as_ref().is_some_and(BTreeSet::is_empty) || now >= self.until
    }
}

impl Coordinator {
    /// Requests a SYNC from the possible holders that have not reported yet, and finishes the recovery once
    /// it is complete.
    pub(super) fn tick_recovery(&mut self, context: &mut Context<'_>) {
        if let Some(recovery) = &mut self.recovery {
            if let Some(missing) = &mut recovery.missing {
                missing.retain(|id| !context.has_exited(*id));
                if context.now >= recovery.queried_at + 2 * context.config.retry {
                    recovery.queried_at = context.now;
                    for id in missing.iter() {
                        context.outbox.push((*id, Body::Answer { at: 0, holds: false, sync: true }));
                    }
                }
            }
            if !context.is_blocked_by_probation
                && context.now >= recovery.grant_from
                && recovery.is_complete(context.now)
            {
                self.recovery = None;
            }
        }
    }

    /// Takes the holder list from the previous coordinator's HANDOVER, if that arrives after another member
    /// announced the new term.
    pub fn learn_holders(&mut self, holders: Holders) {
        if let Some(recovery) = self.recovery.as_mut().filter(|c| c.missing.is_none())
            && let Holders::These(holders) = holders
        {
            let known = |id: &MemberId| self.sessions.contains_key(id);
            recovery.missing = Some(holders.into_iter().filter(|id| !known(id)).collect());
        }
    }
}
