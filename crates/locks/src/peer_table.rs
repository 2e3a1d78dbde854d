//! The other members, indexed by liveness. The timers run after every message, and a member may get one from
//! each peer, so they must not read the whole table.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::peer::Peer;
use crate::types::{Presence, Time};

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct PeerTable {
    all: BTreeMap<MemberId, Peer>,
    /// The live peers, in the order of their discovery.
    live: BTreeSet<(Time, MemberId)>,
    dead: BTreeSet<MemberId>,
}

#[cfg(test)]
thread_local! {
    /// Number of rows that iterators have returned on this thread.
    pub static ROWS_READ: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

fn count_read<T>(_: &T) {
    #[cfg(test)]
    ROWS_READ.set(ROWS_READ.get() + 1);
}

impl PeerTable {
    pub fn get(&self, id: &MemberId) -> Option<&Peer> {
        self.all.get(id)
    }

    /// The caller must not change `presence` or `since`, which are indexed. Use [`PeerTable::insert`] for that.
    pub fn get_mut(&mut self, id: &MemberId) -> Option<&mut Peer> {
        self.all.get_mut(id)
    }

    pub fn contains_key(&self, id: &MemberId) -> bool {
        self.all.contains_key(id)
    }

    pub fn insert(&mut self, id: MemberId, peer: Peer) {
        self.remove(&id);
        self.all.insert(id, peer);
        if peer.presence == Presence::Alive {
            self.live.insert((peer.since, id));
        }
        if peer.presence == Presence::Dead {
            self.dead.insert(id);
        }
    }

    pub fn remove(&mut self, id: &MemberId) {
        if let Some(peer) = self.all.remove(id) {
            self.live.remove(&(peer.since, *id));
            self.dead.remove(id);
        }
    }

    /// All peers, by ID.
    pub fn iter(&self) -> impl Iterator<Item = (&MemberId, &Peer)> + Clone {
        self.all.iter().inspect(count_read)
    }

    /// The live peers with the time of their discovery, newest first. Queries go out in the order of the IDs,
    /// so a search in this order soon finds a peer that has yet to respond.
    pub fn newest_live(&self) -> impl Iterator<Item = (MemberId, Time)> + Clone {
        self.live.iter().rev().inspect(count_read).map(|(since, id)| (*id, *since))
    }

    /// The peers that are unreachable but may still be running, by ID.
    pub fn dead(&self) -> impl Iterator<Item = MemberId> + Clone {
        self.dead.iter().inspect(count_read).copied()
    }

    /// The dead peers, followed by the live ones.
    pub fn possibly_running(&self) -> impl Iterator<Item = MemberId> + Clone {
        self.dead().chain(self.newest_live().map(|(id, _)| id))
    }

    pub fn live_count(&self) -> usize {
        self.live.len()
    }

    pub fn dead_count(&self) -> usize {
        self.dead.len()
    }

    pub fn exited_count(&self) -> usize {
        self.all.len() - self.live.len() - self.dead.len()
    }
}
