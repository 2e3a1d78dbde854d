//! Who may bootstrap a group: the holders of the last voters' directories (`L33`), an operator (`L34`), or else any
//! member that has all its seeds (`L17`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::Locks;
use crate::types::*;

/// The options of other members that decide how the next group may begin.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct PeerOptions {
    manual: BTreeSet<MemberId>,
    has_storage: BTreeMap<MemberId, bool>,
    /// A peer has reported that the next group must come from storage directories.
    has_directory_report: bool,
}

impl PeerOptions {
    pub fn forget(&mut self, id: MemberId) {
        self.manual.remove(&id);
        self.has_storage.remove(&id);
    }

    fn has_storage(&self, id: MemberId) -> bool {
        self.has_storage.get(&id) == Some(&true)
    }
}

impl Locks {
    /// Reports that a peer has announced manual bootstrap. For a new peer, call this before [`Locks::handle_peer`].
    pub fn record_manual_peer(&mut self, id: MemberId) {
        self.peer_options.manual.insert(id);
    }

    /// Reports whether a peer has a storage directory.
    pub fn record_peer_storage(&mut self, id: MemberId, has_storage: bool) {
        let is_new = self.peer_options.has_storage.insert(id, has_storage).is_none();
        // A joining member learns the term before it meets the voters.
        if is_new && !has_storage && self.term.as_ref().is_some_and(|term| term.voters.contains(&id)) {
            self.save_vote();
        }
    }

    /// Whether the process `id` is known to have run without a storage directory (`L31`).
    pub fn is_diskless(&self, id: MemberId) -> bool {
        let mut saved = self.saved_votes.instances.iter().chain(&self.saved_votes.mine);
        self.peer_options.has_storage.get(&id) == Some(&false)
            || saved.any(|vote| vote.diskless.contains(&id))
    }

    /// Reports that a peer waits for the storage directories of the last voters.
    pub fn record_directory_report(&mut self) {
        self.peer_options.has_directory_report = true;
    }

    /// Whether the directory of a voter can return with a group that this member has not heard of.
    pub fn knows_voter_directory(&self) -> bool {
        let mut voters = self.term.iter().flat_map(|term| &term.voters);
        self.peer_options.has_directory_report || voters.any(|id| self.peer_options.has_storage(*id))
    }

    /// Drops a peer's report once this member sees for itself which voters have a directory.
    pub(super) fn expire_directory_report(&mut self) {
        let is_whole = |term: &Term| term.voters.iter().all(|id| self.is_alive(*id));
        if self.peer_options.has_directory_report && self.term.as_ref().is_some_and(is_whole) {
            self.peer_options.has_directory_report = false;
        }
    }

    /// Whether this member has the option, or knows a voter or a live peer with it.
    pub fn is_bootstrap_manual(&self) -> bool {
        let is_voter = |id: &MemberId| self.term.as_ref().is_some_and(|term| term.voters.contains(id));
        self.config.is_bootstrap_manual
            || self.peer_options.manual.iter().any(|id| self.is_alive(*id) || is_voter(id))
    }

    /// Permits one bootstrap before `until`, for a cluster that is configured for manual bootstrap.
    pub fn permit_bootstrap(&mut self, until: Time) {
        self.bootstrap.permitted_until = until;
    }

    /// Whether an operator's permission is in effect. It does not override the wait for directories.
    pub(super) fn is_permitted(&self) -> bool {
        self.now < self.bootstrap.permitted_until
            && self.is_bootstrap_manual()
            && !self.bootstrap.joined.must_resume
    }

    /// Whether every seed that may be running is a live member.
    pub(super) fn has_all_seeds(&self) -> bool {
        let joined = &self.bootstrap.joined;
        !joined.lacks_seeds && joined.seeds.iter().all(|id| self.is_alive(*id))
    }

    /// Whether this member may bootstrap a group from its seeds alone, or agree to that.
    pub(super) fn may_bootstrap_from_seeds(&self) -> bool {
        !self.needs_more_than_seeds() && self.has_all_seeds()
    }

    /// Whether a bootstrap needs an operator (`L34`) or the directories of the last voters (`L33`).
    fn needs_more_than_seeds(&self) -> bool {
        self.is_bootstrap_manual() || self.bootstrap.joined.must_resume
    }

    pub(super) fn has_right_to_bootstrap(&self) -> bool {
        self.is_permitted() || self.is_resuming() || self.may_bootstrap_from_seeds()
    }

    /// Whether this member has no group, and can only wait for an operator or for the directories of others.
    pub fn awaits_operator(&self) -> bool {
        self.lacks_group() && self.needs_more_than_seeds() && !self.has_right_to_bootstrap()
    }

    /// Whether the last voter may leave its vote to the peer `id`. A job that declines to vote and has no directory
    /// will not return, so locks might not resume after it.
    pub(super) fn may_inherit_last_vote(&self, id: MemberId) -> bool {
        !self.has_storage() || !self.eligibility.declines(id) || self.peer_options.has_storage(id)
    }
}
