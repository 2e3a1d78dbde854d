//! Tells the locks which peers have long leases, and reports peers with another profile (`L32`).

use std::sync::Arc;

use crate::gossip::Gossip;
use crate::health::scan_interval;
use crate::shared::member::{DECLINES_TO_VOTE, HAS_LONG_LEASES, MemberId};
use crate::time::{Mono, Now};

/// Describes the live peers whose profile has other leases than this member's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProfileMismatch {
    /// The first name among those peers.
    pub member: Arc<str>,
    /// The number of those peers.
    pub peers: usize,
    /// Whether this member has the profile `wan`, so that those peers have `lan` or `local`.
    pub is_wan: bool,
}

#[derive(Default)]
pub(super) struct ProfileScan {
    mismatch: Option<ProfileMismatch>,
    next_at: Mono,
}

impl Gossip {
    pub(in crate::gossip) fn report_long_leases(&mut self, id: MemberId) {
        if self.member_table.profile(id).is_some_and(|profile| profile.revision & HAS_LONG_LEASES != 0) {
            self.locking.locks.record_long_leases(id);
        }
    }

    /// `None` if each live peer that may vote has the same leases as this member. Call it every few seconds.
    pub fn profile_mismatch(&mut self, now: Now) -> Option<ProfileMismatch> {
        if now.mono >= self.locking.profile_scan.next_at {
            let next_at = now.mono + scan_interval(&self.member_table);
            self.locking.profile_scan = ProfileScan { mismatch: self.find_profile_mismatch(), next_at };
        }
        self.locking.profile_scan.mismatch.clone()
    }

    fn find_profile_mismatch(&self) -> Option<ProfileMismatch> {
        let is_wan = self.config.locks.has_long_leases;
        // A member that declines to vote, such as that of `hearsay lock`, shortens only its own leases.
        let may_vote =
            self.member_table.live_profiles().filter(|profile| profile.revision & DECLINES_TO_VOTE == 0);
        let peers = may_vote.filter(|profile| (profile.revision & HAS_LONG_LEASES != 0) != is_wan);
        let names: Vec<&Arc<str>> = peers.map(|profile| &profile.name).collect();
        Some(ProfileMismatch { member: Arc::clone(names.iter().min()?), peers: names.len(), is_wan })
    }
}
