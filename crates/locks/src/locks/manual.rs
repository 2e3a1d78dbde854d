//! Manual bootstrap: who needs an operator's permission to bootstrap a group (`L34`).
//!
//! A member without the option adopts the mode from its peers. No storage directory would record a group that it
//! created, so the last voters could resume a second one.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::Locks;
use crate::types::*;

/// What this member knows about manual bootstrap on other members.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct ManualPeers {
    ids: BTreeSet<MemberId>,
    /// A member with manual bootstrap has a storage directory. This is never reset, because that directory can
    /// return with a group that this member has not heard of.
    has_directory: bool,
}

impl ManualPeers {
    pub fn forget(&mut self, id: MemberId) {
        self.ids.remove(&id);
    }
}

impl Locks {
    /// Reports that a peer has announced manual bootstrap. For a new peer, call this before [`Locks::handle_peer`].
    pub fn record_manual_peer(&mut self, id: MemberId) {
        if !self.config.experiment_disables(LockRule::ManualPeers) {
            self.manual_peers.ids.insert(id);
        }
    }

    /// Reports that a member of this cluster has manual bootstrap and a storage directory.
    pub fn record_manual_directory(&mut self) {
        self.manual_peers.has_directory = !self.config.experiment_disables(LockRule::ManualPeers);
    }

    /// Whether [`Locks::record_manual_directory`] has been called.
    pub fn knows_manual_directory(&self) -> bool {
        self.manual_peers.has_directory
    }

    /// Whether this member has the option, or has adopted the mode from a directory, a voter or a live peer.
    pub fn is_bootstrap_manual(&self) -> bool {
        let is_voter = |id: &MemberId| self.term.as_ref().is_some_and(|term| term.voters.contains(id));
        self.config.is_bootstrap_manual
            || self.manual_peers.has_directory
            || self.manual_peers.ids.iter().any(|id| self.is_alive(*id) || is_voter(id))
    }

    /// Permits one bootstrap before `until`, for a cluster that is configured for manual bootstrap.
    pub fn permit_bootstrap(&mut self, until: Time) {
        self.bootstrap.permitted_until = until;
    }

    /// Whether an operator's permission is in effect. It does not override the wait for directories.
    pub(super) fn is_permitted(&self) -> bool {
        self.now < self.bootstrap.permitted_until && !self.bootstrap.joined.must_resume
    }

    pub(super) fn needs_permission(&self) -> bool {
        self.is_bootstrap_manual() && !self.is_permitted()
    }

    /// Whether this member has no group, and needs an operator's permission to bootstrap one.
    pub fn awaits_operator(&self) -> bool {
        self.lacks_group() && self.needs_permission() && !self.is_resuming()
    }

    /// Whether the last voter may leave its vote to the peer `id`. A job that declines to vote and lacks the option
    /// will not return with a directory, so locks could not resume after it.
    pub(super) fn may_inherit_last_vote(&self, id: MemberId) -> bool {
        let can_resume = self.config.is_bootstrap_manual && self.has_storage();
        !can_resume || !self.eligibility.declines(id) || self.manual_peers.ids.contains(&id)
    }
}
