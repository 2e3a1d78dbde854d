//! What the storage directory proves about the cluster as this member last saw it. That outranks the seeds (`J11`).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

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
    /// Whether this member needs no seed majority for its first group, because it was the last member and voter.
    pub was_last_voter: bool,
}

impl Memory {
    /// Whether every saved host has a live member again, and `address` is on none of them.
    pub fn is_back_without(&self, view: &View<'_>, address: SocketAddr) -> bool {
        let is_back = |ip: &IpAddr| view.roster.live_profiles().any(|profile| profile.address.ip() == *ip);
        self.count_hosts(view) > 1 && !self.hosts.contains(&address.ip()) && self.hosts.iter().all(is_back)
    }

    /// The number of hosts that the cluster had, including this member's.
    pub fn count_hosts(&self, view: &View<'_>) -> usize {
        self.hosts.len() + usize::from(!self.hosts.contains(&view.roster.me().address().ip()))
    }
}

impl Forming {
    /// Restores a saved peer.
    pub fn restore_peer(&mut self, peer: &SavedPeer) {
        if peer.liveness == Liveness::Left {
            self.memory.left.insert(peer.id);
        } else {
            self.memory.hosts.insert(peer.address.ip());
        }
    }

    /// Whether the directory proves that the cluster was scaled down to this member. A dead peer rules that out,
    /// because it may be running behind a partition, or may restart by itself.
    pub(super) fn was_last_voter(&self, view: &View<'_>, locks: &Locks) -> bool {
        locks.has_saved_sole_vote()
            && self.memory.hosts.is_empty()
            && self.cold_start.missing(view.roster).is_empty()
    }
}
