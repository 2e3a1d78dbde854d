//! What the gossip reports about members' fitness to vote (`L12`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::placement::{Domains, Seat};
use crate::types::{SECOND, Time};

/// How long a member's report that it lacks the state counts. In a large cluster, this member may never hear from it again.
const UNSYNCED_TTL: Time = 5 * SECOND;

/// Where a member runs, and whether it can give up its vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Placement {
    pub domains: Domains,
    /// False for a member of an older release. It would take the loss of its vote for a partition, and hold back its locks for seconds.
    pub can_retire: bool,
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Eligibility {
    /// Members whose exit could not be witnessed yet.
    pub unwatched: BTreeSet<MemberId>,
    /// This member does not have the whole state yet.
    pub lacks_state: bool,
    /// Other members that lack the state, and until when that counts.
    unsynced: BTreeMap<MemberId, Time>,
    /// Of this member and of its peers.
    pub placements: BTreeMap<MemberId, Placement>,
}

impl Eligibility {
    pub fn is_unsynced(&self, now: Time, id: MemberId) -> bool {
        self.unsynced.get(&id).is_some_and(|until| now < *until)
    }

    /// Records whether another member has the state. Returns whether that is a change.
    pub fn record_synced(&mut self, now: Time, id: MemberId, is_synced: bool) -> bool {
        if is_synced {
            return self.unsynced.remove(&id).is_some();
        }
        let is_new = self.unsynced.insert(id, now + UNSYNCED_TTL).is_none();
        if is_new {
            self.unsynced.retain(|_, until| now < *until);
        }
        is_new
    }

    pub fn placement(&self, id: MemberId) -> Placement {
        self.placements.get(&id).copied().unwrap_or_default()
    }

    pub fn seat(&self, id: MemberId, since: Time, is_voter: bool) -> Seat {
        Seat { id, domains: self.placement(id).domains, is_voter, since }
    }

    pub fn forget(&mut self, id: MemberId) {
        self.unwatched.remove(&id);
        self.unsynced.remove(&id);
        self.placements.remove(&id);
    }
}
