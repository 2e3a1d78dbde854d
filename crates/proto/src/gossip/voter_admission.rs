//! Keeps a member from becoming a lock voter until it has all confirmed updates (`U8`).

use hearsay_locks::{Body, LockMessage};

use super::Gossip;
use crate::coordination::updates::UpdateRule;
use crate::shared::member::MemberId;
use crate::time::Now;

impl Gossip {
    /// Whether `message` invites this member to become a lock voter, and must be ignored until this member
    /// has caught up on missed writes (`U8`). Atomic updates could read stale values from a quorum of such
    /// voters. The lock coordinator repeats the invitation.
    pub(crate) fn defers_invitation(&self, message: &LockMessage) -> bool {
        matches!(message.body, Body::Renew { .. })
            && !self.forming.missed_updates().may_vote()
            && self.own_voter_group().is_none()
            && !self.updates.experiment_disables(UpdateRule::CaughtUp)
    }

    /// The ID of the voter group that this member belongs to, if it is a voter.
    pub(crate) fn own_voter_group(&self) -> Option<u64> {
        self.locks_term()
            .filter(|term| term.voters.contains(&self.member_table.my_id()))
            .map(|term| term.group)
    }

    /// Records that this member may have missed writes, if it has just been removed from the lock voters. It
    /// was removed for being unreachable, so updates were confirmed without it (`U8`). `before` is the group
    /// in which it voted until now.
    pub(crate) fn record_removal_from_voters(&mut self, now: Now, before: Option<u64>) {
        let is_in_group = before.is_some() && self.locks_term().map(|term| term.group) == before;
        if is_in_group && self.own_voter_group().is_none() {
            self.record_missed_writes(now);
        }
    }

    /// Compares entries with a lock coordinator that has invited this member to vote, so that this member can
    /// catch up and accept. In a large cluster, regular heartbeats may never reach a voter.
    pub(super) fn compare_with_inviter(&mut self, now: Now, from: MemberId) {
        if self.join.is_ready() {
            self.detector.confirm(now, from);
        }
    }

    /// Whether matching this peer's entries proves that this member has all confirmed updates (`U8`). Only a
    /// voter qualifies, because a non-voter may have missed them too.
    pub(super) fn vouches_for_updates(&self, id: MemberId) -> bool {
        self.locks_term().is_none_or(|term| term.voters.contains(&id))
    }
}
