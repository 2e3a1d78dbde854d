//! TODO

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::Keeper;
use crate::message::Holders;
use crate::types::*;

/// What a new keeper waits for before it grants anything new.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Recovery {
    /// Members that may hold locks and have not said yet which; `None` if nobody knows who these members are.
    pub missing: Option<BTreeSet<MemberId>>,
    /// By this time every lock that an earlier keeper granted has run out.
    pub until: Time,
    /// When the missing members were last asked. One that holds nothing any more would not speak by itself.
    pub queried_at: Time,
    /// Nothing is granted before this time, by which the wall clock has reached the first token (`L11`).
    pub grant_from: Time,
    /// When this keeper founded the group, if only somebody that runs at one of its seeds, and that it did not see then, may hold locks.
    pub founded_at: Option<Time>,
    /// The group is on probation. A list of holders would tell the voters that this is over, so they get none (`L23`).
    pub is_probation: bool,
}

impl Recovery {
    /// Whether the keeper knows all locks of earlier keepers that are still held.
    pub(super) fn is_complete(&self, now: Time) -> bool {
        self.missing.as_ref().is_some_and(BTreeSet::is_empty) || now >= self.until
    }
}

impl Keeper {
    /// The former keeper has told who may hold locks, after others had told of the new term.
    pub fn learn_holders(&mut self, holders: Holders) {
        if let Some(recovery) = self.recovery.as_mut().filter(|c| c.missing.is_none())
            && let Holders::These(holders) = holders
        {
            let known = |id: &MemberId| self.sessions.contains_key(id);
            recovery.missing = Some(holders.into_iter().filter(|id| !known(id)).collect());
        }
    }
}
