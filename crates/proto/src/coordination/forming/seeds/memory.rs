//! What the storage directory proves about the cluster as this member last saw it. That outranks the seeds (`J11`).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use hearsay_locks::Locks;

use super::objections::count_members;
use crate::coordination::forming::{Forming, View};
use crate::shared::member::{Liveness, MemberId};
use crate::shared::saved_rows::SavedPeer;

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct Memory {
    /// The saved peers that had left. They offloaded their writes, so their directories are not awaited.
    pub left: BTreeSet<MemberId>,
    /// The IP addresses of the other saved peers.
    hosts: BTreeSet<IpAddr>,
    /// Whether this directory had the last member and voter of its cluster, and this process has no group yet.
    pub was_last_voter: bool,
}

impl Memory {
    /// Whether every saved host has a live member again, and `address` is on none of them.
    pub fn is_back_without(&self, view: &View<'_>, address: SocketAddr) -> bool {
        if self.count_hosts(view) <= 1 || self.hosts.contains(&address.ip()) {
            return false;
        }
        let is_back =
            |ip: &IpAddr| view.member_table.live_profiles().any(|profile| profile.address.ip() == *ip);
        self.hosts.iter().all(is_back)
    }

    /// Whether several members are live, on more than half as many hosts as were saved. Hosts are counted instead of
    /// compared, because pods return at new addresses.
    pub fn are_most_back(&self, view: &View<'_>) -> bool {
        let live = BTreeSet::from_iter(view.member_table.live_profiles().map(|profile| profile.address.ip()));
        live.len() * 2 > self.count_hosts(view) && count_members(view.member_table, 2, |_| true) == 2
    }

    /// The number of hosts that the cluster had, including this member's.
    pub fn count_hosts(&self, view: &View<'_>) -> usize {
        self.hosts.len() + usize::from(!self.hosts.contains(&view.member_table.me().address().ip()))
    }
}

impl Forming {
    /// Restores a saved peer, which is expected at `address`.
    pub fn restore_peer(&mut self, peer: &SavedPeer, address: SocketAddr) {
        self.saved_term.restore_peer(peer);
        if peer.liveness == Liveness::Left {
            self.memory.left.insert(peer.id);
        } else {
            self.memory.hosts.insert(address.ip());
        }
    }

    /// Checks whether the directory shows that the cluster was scaled down to this member. A dead peer rules that
    /// out, because it may be running behind a partition, or may restart by itself.
    pub(in crate::coordination::forming) fn recall_last_vote(&mut self, view: &View<'_>, locks: &Locks) {
        self.memory.was_last_voter = locks.has_saved_sole_vote()
            && self.memory.hosts.is_empty()
            && self.cold_start.missing(view.member_table).is_empty();
    }

    /// Whether the cluster was scaled down to this member before it restarted, and it has no group yet. It still
    /// needs most of its seeds, because they may have formed a cluster while it was down.
    pub fn was_last_voter(&self) -> bool {
        self.memory.was_last_voter
    }
}
