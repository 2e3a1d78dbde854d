//! Replaces a group whose voters have all exited (`L33`). The caller tracks the storage directories of those voters.
//! This part binds their holders to one bootstrap.

use hearsay_base::MemberId;

use super::Locks;
use crate::message::TOKEN_MAX;
use crate::types::*;

/// Lets this member start a bootstrap without an operator, because the directory of each last voter has a live holder.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Resumption {
    /// The peers that hold those directories, each with the send time of the last bootstrap request that it has
    /// answered with a report of its directory.
    pub holders: Vec<(MemberId, Time)>,
    /// No term or proposal in the directories has a higher first token.
    pub base_max: u64,
    /// A last voter had no directory, so only the seeds can rule out its successors (`L31`).
    pub needs_all_seeds: bool,
}

impl Locks {
    /// The earlier processes whose votes this member has. A copy of a directory has none.
    pub fn saved_instances(&self) -> &[SavedVote] {
        &self.saved_votes.instances
    }

    pub fn has_storage(&self) -> bool {
        self.saved_votes.has_storage
    }

    fn resumption(&self) -> Option<&Resumption> {
        let resumption = self.bootstrap.joined.resumption.as_ref()?;
        if resumption.needs_all_seeds && !self.has_all_seeds() {
            return None;
        }
        self.lacks_group().then_some(resumption)
    }

    /// Whether this member has no group, and may start the next one from the directories of the last voters.
    pub(super) fn is_resuming(&self) -> bool {
        self.resumption().is_some()
    }

    /// Whether this member should resume the group now, even if no call waits for a lock: the directories are back, it
    /// has joined, and enough members are live to agree.
    pub(super) fn is_resumption_due(&self) -> bool {
        self.is_resuming() && self.bootstrap.joined.ready && self.has_bootstrap_majority()
    }

    /// Whether each holder has agreed to the bootstrap. Its report must be as recent as its agreement, because
    /// it may have been in another group since an earlier one.
    pub(super) fn have_holders_agreed(&self) -> bool {
        let has_agreed = |(id, reported): &(MemberId, Time)| {
            self.is_alive(*id) && self.valid_agreement(*id).is_some_and(|agreed| agreed.asked <= *reported)
        };
        self.resumption().is_some_and(|resumption| resumption.holders.iter().all(has_agreed))
    }

    /// A fencing token above those of all terms in the directories; 0 unless this member is resuming.
    pub(super) fn resumed_token_floor(&self) -> u64 {
        self.resumption()
            .map_or(0, |resumption| resumption.base_max.saturating_add(TOKENS_PER_TERM).min(TOKEN_MAX))
    }

    /// Sends nothing until the new term is on disk. Otherwise the directories could all return without it, and start
    /// another group beside the members that have adopted it.
    pub(super) fn withhold_term_until_saved(&mut self) {
        if self.saved_votes.has_storage && !self.config.experiment_disables(LockRule::SaveFirst) {
            self.saved_votes.withheld_until = Some(self.saved_votes.changes_made);
        }
    }

    pub(super) fn is_term_withheld(&self) -> bool {
        self.saved_votes.withheld_until.is_some()
    }

    /// Announces a withheld term, if it is on disk now.
    pub(super) fn release_saved_term(&mut self) {
        let saved = self.saved_votes.changes_saved;
        if self.saved_votes.withheld_until.is_some_and(|change| change <= saved) {
            self.saved_votes.withheld_until = None;
            self.announce_term();
        }
    }
}
