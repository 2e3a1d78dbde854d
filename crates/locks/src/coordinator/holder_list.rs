//! The holder list: the members that may hold locks. The coordinator replicates it to a quorum of voters
//! before it grants a member its first lock, so that the next coordinator knows whom to query (`L8`).

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::lease::VoterProgress;
use super::recovery::Recovery;
use super::{Context, Coordinator};
use crate::message::Holders;

impl Coordinator {
    /// Whether the coordinator knows which members may hold locks, and may replicate that list.
    pub fn knows_holders(&self) -> bool {
        !matches!(self.recovery, Some(Recovery { missing: None, .. } | Recovery { is_probation: true, .. }))
    }

    /// Returns the members that may hold locks. Returns `None` if the list is incomplete, because the next
    /// coordinator would trust a partial list.
    ///
    /// The list includes earlier holders that have not reported their locks to this coordinator yet. It also
    /// includes the coordinator itself while it holds locks that the previous coordinator granted (`L7`).
    pub fn holders(&self, me: MemberId) -> Option<Holders> {
        let missing = match &self.recovery {
            Some(Recovery { missing: None, .. } | Recovery { is_probation: true, .. }) => return None,
            Some(Recovery { missing: Some(missing), .. }) => missing.clone(),
            None => BTreeSet::new(),
        };
        let listed =
            self.sessions.iter().filter(|(_, s)| s.listed_since_version.is_some()).map(|(id, _)| *id);
        let own = (self.own_locks_until > 0).then_some(me);
        let all: BTreeSet<MemberId> = listed.chain(missing).filter(|id| *id != me).chain(own).collect();
        Some(if all.len() > self.holders_max {
            Holders::TooMany
        } else {
            Holders::These(all.into_iter().collect())
        })
    }

    /// The newest version of the holder list that a quorum has, like the commit index of Raft.
    pub fn committed_list_version(&self, context: &Context<'_>) -> u64 {
        let lists: BTreeSet<u64> =
            self.progress.values().map(|s| s.list_version).chain([self.list_version]).collect();
        lists.into_iter().rev().find(|list| self.is_list_committed(context, *list)).unwrap_or(0)
    }

    fn is_list_committed(&self, context: &Context<'_>, version: u64) -> bool {
        let has_list =
            |id| id == context.me || self.progress.get(&id).is_some_and(|s| s.list_version >= version);
        if !context.term.is_quorum(&BTreeSet::new(), has_list) {
            return false;
        }
        if context.term.voters.len() != 2 {
            return true;
        }
        // With two voters, the coordinator is a quorum by itself, but the list must still reach the other
        // voter. If the coordinator exits, the other voter takes over with its own copy of the list. That
        // copy must be complete for as long as the other voter may believe that it is still a voter (`L8`).
        let may_take_over = |id| {
            let is_certain = |s: &VoterProgress| context.now < s.ack_received_at + context.hold_wait(id);
            !context.has_exited(id) && self.progress.get(&id).is_some_and(is_certain)
        };
        context.term.voters.iter().all(|id| has_list(*id) || !may_take_over(*id))
    }

    /// Adds a member to the list of possible lock holders. A quorum of voters must store the new list before
    /// the member gets its first lock (`L8`).
    pub(super) fn add_to_holder_list(&mut self, id: MemberId) {
        if let Some(session) = self.sessions.get_mut(&id).filter(|s| s.listed_since_version.is_none()) {
            self.list_version += 1;
            session.listed_since_version = Some(self.list_version);
        }
    }
}
