//! Objections to founding a cluster (`J11`). A member that objects does not become synced by itself and supports
//! no bootstrap. It says so in each datagram, so that peers with other options or seeds wait too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hearsay_locks::types::LockRule;

use super::{Forming, View};
use crate::config::Config;
use crate::member::{MemberId, Profile, SHARES_PORT};
use crate::roster::Roster;
use crate::tables::make_room;
use crate::time::Mono;

/// How long a sign of a cluster that this member cannot join counts.
const UNJOINABLE_CLUSTER_WAIT: Duration = Duration::from_secs(30);
/// Maximum number of addresses with such a sign. A full table evicts its oldest sign.
const SIGNS_MAX: usize = 16;

#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Objections {
    /// `bootstrapExpect`.
    pub expected: usize,
    /// Whether this member or its storage directory has been part of a cluster.
    pub remembers_cluster: bool,
    /// The addresses of processes that this member cannot join, each with the time until which that counts.
    signs: BTreeMap<SocketAddr, Mono>,
    /// The peers whose latest datagram had an objection.
    peers: BTreeSet<MemberId>,
}

impl Objections {
    pub fn new(config: &Config) -> Objections {
        Objections {
            expected: config.bootstrap_expect,
            remembers_cluster: false,
            signs: BTreeMap::new(),
            peers: BTreeSet::new(),
        }
    }

    pub fn record_cluster(&mut self) {
        self.remembers_cluster = true;
        self.signs.clear();
        self.peers.clear();
    }

    pub fn forget(&mut self, id: MemberId) {
        self.peers.remove(&id);
    }

    /// When the next sign expires.
    pub fn deadline(&self) -> Mono {
        self.signs.values().copied().min().unwrap_or(Mono::FAR)
    }

    pub fn expire_signs(&mut self, now: Mono) {
        self.signs.retain(|_, until| now < *until);
    }

    /// Whether this member would object without its peers.
    pub fn may_object(&self) -> bool {
        self.expects_members() || !self.signs.is_empty()
    }

    /// Whether `bootstrapExpect` applies to this member.
    pub fn expects_members(&self) -> bool {
        self.expected > 1 && !self.remembers_cluster
    }
}

/// The number of live members, up to `max`. Workers that share a port count once, also after its owner has exited.
pub(super) fn count_members(roster: &Roster, max: usize) -> usize {
    let is_worker = |profile: &&Profile| profile.revision & SHARES_PORT != 0;
    let owners: Vec<IpAddr> =
        roster.live_profiles().filter(|p| !is_worker(p)).take(max).map(|p| p.address.ip()).collect();
    if owners.len() == max {
        return max;
    }
    let workers = roster.live_profiles().filter(is_worker).map(|profile| profile.address.ip());
    let without_owner: BTreeSet<IpAddr> = workers.filter(|ip| !owners.contains(ip)).collect();
    max.min(owners.len() + without_owner.len())
}

/// Whether this member has the state of a cluster, or can copy it.
fn has_found_cluster(view: &View<'_>) -> bool {
    view.join.is_synced || view.join.knows_synced_member && view.roster.live_count() > 1
}

impl Forming {
    /// While this member waits for `bootstrapExpect` members, how many have met and how many are expected.
    pub fn awaited_members(&self, view: &View<'_>) -> Option<(usize, usize)> {
        let expected = self.objections.expected;
        let is_waiting = self.objections.expects_members() && !has_found_cluster(view);
        is_waiting
            .then(|| (count_members(view.roster, expected), expected))
            .filter(|(met, _)| *met < expected)
    }

    /// Records a sign of a cluster at `address` that this member cannot join, such as a wrong encryption key or
    /// clock skew. A member that is synced is unaffected, so that unauthenticated senders cannot disable it.
    pub fn record_unjoinable(&mut self, now: Mono, address: SocketAddr) {
        make_room(&mut self.objections.signs, &address, SIGNS_MAX, |until| *until);
        self.objections.signs.insert(address, now + UNJOINABLE_CLUSTER_WAIT);
    }

    /// Whether this member objects to founding a cluster: it expects more members, or has seen a sign of a cluster
    /// at an address that has no live member.
    pub fn objects(&self, view: &View<'_>) -> bool {
        let is_foreign = |at: &SocketAddr| {
            view.seeds.live_at(*at, view.roster).is_none() && !view.config.locks.lacks(LockRule::Signs)
        };
        self.awaited_members(view).is_some()
            || !has_found_cluster(view) && self.objections.signs.keys().any(is_foreign)
    }

    /// Records whether the latest datagram of a member had an objection.
    pub fn record_objection(&mut self, from: MemberId, objects: bool) {
        if objects && !self.objections.remembers_cluster {
            self.objections.peers.insert(from);
        } else {
            self.objections.peers.remove(&from);
        }
    }

    /// Whether this member or a live peer objects to founding a cluster.
    pub(super) fn is_founding_forbidden(&self, view: &View<'_>) -> bool {
        self.objects(view)
            || !has_found_cluster(view) && self.objections.peers.iter().any(|id| view.roster.is_live(*id))
    }

    /// The cluster IDs that belong on disk. They prove to the next process that the cluster was formed, so a member
    /// that still waits for `bootstrapExpect` members saves none.
    pub fn ids_to_save<'a>(&self, cluster_ids: &'a [u64]) -> &'a [u64] {
        if self.objections.expects_members() { &[] } else { cluster_ids }
    }
}
