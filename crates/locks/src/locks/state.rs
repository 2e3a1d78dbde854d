//! A snapshot of the lock group for health reports.

use std::time::Duration;

use hearsay_base::MemberId;

use super::Locks;
use crate::types::*;

/// The lock coordinator and its voters, as one member sees them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocksState {
    pub group: u64,
    pub coordinator: MemberId,
    pub voters: Vec<VoterState>,
    /// Whether a quorum of voters is alive.
    pub can_decide: bool,
    /// Members, including non-voters, that are unreachable but may still be running. Locks may stay
    /// unavailable until an operator removes them (`L15`).
    pub dead: Vec<MemberId>,
}

impl LocksState {
    /// Whether the voters for which `have` is true are a quorum (`L2`).
    pub fn is_quorum(&self, have: impl Fn(MemberId) -> bool) -> bool {
        let count = self.voters.iter().filter(|voter| have(voter.id)).count();
        if count * 2 == self.voters.len() { have(self.coordinator) } else { count * 2 > self.voters.len() }
    }
}

/// The liveness of one voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterState {
    pub id: MemberId,
    pub presence: Presence,
    /// How long the voter has had this `presence`.
    pub since: Duration,
}

impl Locks {
    fn reported_term(&self) -> Option<&Term> {
        self.active_rival_term().or(self.term.as_ref().filter(|_| !self.lacks_majority()))
    }

    /// [`LocksState::can_decide`], without the cost of listing the dead members. False if there is no state.
    pub fn can_decide(&self) -> bool {
        self.reported_term().is_some_and(|term| term.is_quorum(&Default::default(), |id| self.is_alive(id)))
    }

    /// Returns the coordinator and the voters with their liveness. `None` if this member has no group, or its
    /// group is new and lacks a majority. While a competing group keeps this member's new group from granting
    /// locks, returns the competing group's state (`L23`).
    pub fn state(&self) -> Option<LocksState> {
        let term = self.reported_term()?;
        let voter = |&id: &MemberId| {
            let peer = self.peers.get(&id).filter(|_| id != self.id);
            let unknown = if id == self.id { Presence::Alive } else { Presence::Dead };
            let since = Duration::from_micros(peer.map_or(0, |p| self.now.saturating_sub(p.since)));
            VoterState { id, presence: peer.map_or(unknown, |p| p.presence), since }
        };
        let voters = term.voters.iter().map(voter).collect();
        let can_decide = self.can_decide();
        let dead = self.peers.dead().collect();
        Some(LocksState { group: term.group, coordinator: term.coordinator, voters, can_decide, dead })
    }
}
