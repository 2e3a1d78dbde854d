//! Tracks which members are eligible to vote, from what the gossip layer reports about them (`L12`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::placement::{Domains, VoterCandidate};
use crate::types::{SECOND, Time};

/// How long a member stays ineligible to vote after it reports that it lacks the full cluster state. The
/// report must expire, because in a large cluster that member may never send this one another message.
const UNSYNCED_REPORT_TTL: Time = 5 * SECOND;

/// Whether a member wants to be a voter (`locks.voter`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum Voting {
    #[default]
    Offers,
    Declines,
}

/// Where a member runs, and whether it wants to vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Placement {
    pub domains: Domains,
    pub voting: Voting,
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Eligibility {
    /// Members without an open liveness connection, whose exit would go undetected.
    pub unwatched: BTreeSet<MemberId>,
    /// This member has not received the full cluster state yet.
    pub lacks_state: bool,
    /// Peers that reported that they lack the full cluster state, each with the time at which its report
    /// expires.
    unsynced: BTreeMap<MemberId, Time>,
    /// Where this member and each peer run (zone, host and address).
    pub placements: BTreeMap<MemberId, Placement>,
}

impl Eligibility {
    pub fn is_unsynced(&self, now: Time, id: MemberId) -> bool {
        self.unsynced.get(&id).is_some_and(|until| now < *until)
    }

    /// Records whether a peer has the full cluster state. Returns true if its status changed.
    pub fn record_synced(&mut self, now: Time, id: MemberId, is_synced: bool) -> bool {
        if is_synced {
            return self.unsynced.remove(&id).is_some();
        }
        let is_new = self.unsynced.insert(id, now + UNSYNCED_REPORT_TTL).is_none();
        if is_new {
            self.unsynced.retain(|_, until| now < *until);
        }
        is_new
    }

    pub fn placement(&self, id: MemberId) -> Placement {
        self.placements.get(&id).copied().unwrap_or_default()
    }

    pub fn declines(&self, id: MemberId) -> bool {
        self.placement(id).voting == Voting::Declines
    }

    pub fn candidate(&self, id: MemberId, since: Time, is_voter: bool) -> VoterCandidate {
        VoterCandidate {
            id,
            domains: self.placement(id).domains,
            is_voter,
            since,
            declines: self.declines(id),
        }
    }

    pub fn forget(&mut self, id: MemberId) {
        self.unwatched.remove(&id);
        self.unsynced.remove(&id);
        self.placements.remove(&id);
    }
}
