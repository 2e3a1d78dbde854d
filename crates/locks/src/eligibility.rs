//! Tracks which members are eligible to vote, from what the gossip layer reports about them (`L12`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::placement::{Domains, VoterCandidate};
use crate::types::{SECOND, Time};

/// How long a member's report that it is unsynced or stale counts. The report must expire, because in a large
/// cluster that member may never send this one another message.
const REPORT_TTL: Time = 5 * SECOND;

/// The members that have reported a condition, each with the time at which its report expires.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
struct Reports(BTreeMap<MemberId, Time>);

impl Reports {
    fn contains(&self, now: Time, id: MemberId) -> bool {
        self.0.get(&id).is_some_and(|until| now < *until)
    }

    /// Returns true if the member's status changed.
    fn record(&mut self, now: Time, id: MemberId, applies: bool) -> bool {
        if !applies {
            return self.0.remove(&id).is_some();
        }
        let is_new = self.0.insert(id, now + REPORT_TTL).is_none();
        if is_new {
            self.0.retain(|_, until| now < *until);
        }
        is_new
    }
}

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
    /// Peers that lack the full cluster state.
    unsynced: Reports,
    /// Members that may have missed atomic updates, including this one (`L27`).
    stale: Reports,
    /// Where this member and each peer run (zone, host and address).
    pub placements: BTreeMap<MemberId, Placement>,
}

impl Eligibility {
    pub fn is_unsynced(&self, now: Time, id: MemberId) -> bool {
        self.unsynced.contains(now, id)
    }

    /// Records whether a peer has the full cluster state. Returns true if its status changed.
    pub fn record_synced(&mut self, now: Time, id: MemberId, is_synced: bool) -> bool {
        self.unsynced.record(now, id, !is_synced)
    }

    pub fn is_stale(&self, now: Time, id: MemberId) -> bool {
        self.stale.contains(now, id)
    }

    pub fn record_stale(&mut self, now: Time, id: MemberId, is_stale: bool) {
        self.stale.record(now, id, is_stale);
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
        self.unsynced.0.remove(&id);
        self.stale.0.remove(&id);
        self.placements.remove(&id);
    }
}
