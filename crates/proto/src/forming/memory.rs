//! What the storage directory proves about the cluster as this member last saw it. That outranks the seeds (`J11`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use hearsay_locks::Locks;

use super::{Forming, View};
use crate::member::{Liveness, MemberId};
use crate::persistence::rows::SavedPeer;

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Memory {
    /// The saved peers that had left. They handed their writes over, so their directories are not awaited.
    pub left: BTreeSet<MemberId>,
    /// The IP addresses of the other saved peers.
    hosts: BTreeSet<IpAddr>,
    has_live_peers: bool,
    has_dead_peers: bool,
    /// Whether this member needs no seed majority for its first group, because it was the last member and voter.
    pub was_last_voter: bool,
}

impl Memory {
    /// The number of hosts that the cluster had, including this member's.
    pub fn count_hosts(&self, view: &View<'_>) -> usize {
        self.hosts.len() + usize::from(!self.hosts.contains(&view.roster.me().address().ip()))
    }
}

impl Forming {
    /// Restores a saved peer.
    pub fn restore_peer(&mut self, peer: &SavedPeer) {
        self.memory.hosts.extend((peer.liveness != Liveness::Left).then(|| peer.address.ip()));
        match peer.liveness {
            Liveness::Alive | Liveness::Suspect => self.memory.has_live_peers = true,
            Liveness::Dead => self.memory.has_dead_peers = true,
            Liveness::Left => _ = self.memory.left.insert(peer.id),
        }
    }

    /// Whether the directory proves that the cluster had shrunk to this member, so that no other process can have
    /// continued its group.
    pub(super) fn was_last_voter(&self, view: &View<'_>, locks: &Locks) -> bool {
        // A later process may have joined a group without voting, and then lost its peers in a partition.
        let is_current = |id| self.cold_start.previous_id() == Some(id) || !self.memory.has_dead_peers;
        locks.saved_sole_voter().is_some_and(is_current)
            && !self.memory.has_live_peers
            && self.cold_start.missing(view.roster).is_empty()
    }
}
