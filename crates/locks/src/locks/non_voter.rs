//! The member that bootstraps a group becomes its coordinator. A member that declines to vote therefore asks
//! a peer to bootstrap instead (`L12`).

use hearsay_base::MemberId;

use super::Locks;
use crate::types::*;

/// How long a member tries to bootstrap after a peer's request. The peer repeats it while it waits.
const GROUP_REQUEST_TTL: Time = SECOND;
/// After this many requests the next peer is asked, because one may be missing its seeds.
const REQUESTS_PER_DELEGATE: u32 = 20;

impl Locks {
    /// Whether this member, or a peer that declines to vote, is waiting for a lock. A resumption counts too (`L33`).
    pub(super) fn has_lock_demand(&self) -> bool {
        self.client.is_waiting() || self.now < self.bootstrap.requested_until || self.is_resumption_due()
    }

    /// The peer that bootstraps in place of this member, if this member declines to vote.
    pub(super) fn bootstrap_delegate(&self) -> Option<MemberId> {
        // A resumed group must begin in the directory of one of the last voters (`L33`).
        if !self.eligibility.declines(self.id) || self.is_resuming() {
            return None;
        }
        let is_willing = |id: &MemberId| !self.eligibility.declines(*id);
        let mut willing: Vec<_> = self.live_peers().into_iter().filter(is_willing).collect();
        willing.sort_by_key(|id| self.eligibility.is_unsynced(self.now, *id));
        let turn = (self.bootstrap.rounds / REQUESTS_PER_DELEGATE) as usize;
        willing.get(turn.checked_rem(willing.len())?).copied()
    }

    /// Handles NEEDS_GROUP. With `permitted`, an operator has started a manual bootstrap on the sender.
    pub(super) fn handle_needs_group(&mut self, from: MemberId, permitted: bool) {
        if !self.is_alive(from) || !self.lacks_group_at(self.now) {
            return;
        }
        let until = self.now + GROUP_REQUEST_TTL;
        self.bootstrap.requested_until = until;
        if permitted {
            self.permit_bootstrap(self.bootstrap.permitted_until.max(until));
        }
    }
}
