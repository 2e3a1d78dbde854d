//! Objections to founding a cluster (`J11`). A member that objects does not become synced by itself and supports
//! no bootstrap. It says so in each datagram, so that peers with other options or seeds wait too.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hearsay_locks::types::LockRule;

use super::balancers::{has_only_shared_seeds, shared_seeds};
use crate::coordination::forming::{Forming, View};
use crate::shared::config::Config;
use crate::shared::member::{MemberId, Profile, SHARES_PORT};
use crate::shared::member_table::MemberTable;
use crate::tables::make_room;
use crate::time::Mono;

/// How long a sign of a cluster that this member cannot join counts.
const UNJOINABLE_CLUSTER_WAIT: Duration = Duration::from_secs(30);
/// Maximum number of such signs. A full table evicts its oldest sign.
const SIGNS_MAX: usize = 16;

/// Why this member cannot join a process that runs at a seed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Sign {
    /// The process has other keys, or its cluster is full. A rollout can cause that on most hosts.
    Rejection,
    /// The clocks differ, UDP is blocked, or the process is paused.
    Fault,
}

#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct Objections {
    /// `bootstrapExpect`.
    option: usize,
    /// Whether this member or its storage directory has been part of a cluster.
    pub remembers_cluster: bool,
    /// Whether this process has restarted from a cluster's directory, and has known no group of voters since.
    pub is_restarting: bool,
    /// The most members that have been live together during that restart, up to `option`.
    met: usize,
    /// The addresses of processes that this member cannot join, each with the time until which that counts.
    signs: BTreeMap<(SocketAddr, Sign), Mono>,
    /// The peers whose latest datagram had an objection.
    peers: BTreeSet<MemberId>,
}

impl Objections {
    pub fn new(config: &Config) -> Objections {
        Objections {
            option: config.bootstrap_expect,
            is_restarting: false,
            met: 1,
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

    pub fn record_members(&mut self, member_table: &MemberTable) {
        if self.is_restarting && self.met < self.option {
            self.met = self.met.max(count_members(member_table, self.option, |_| true));
        }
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
}

/// The number of live members for which `counts` holds, up to `max`. Workers that share a port count once, also
/// after its owner has exited. So do a process and its predecessor at the same address.
pub(in crate::coordination::forming) fn count_members(
    member_table: &MemberTable,
    max: usize,
    counts: fn(&Profile) -> bool,
) -> usize {
    let members = || member_table.live_profiles().filter(|profile| counts(profile));
    let is_worker = |profile: &&Profile| profile.revision & SHARES_PORT != 0;
    let mut owners = BTreeSet::new();
    for profile in members().filter(|profile| !is_worker(profile)) {
        if owners.insert(profile.address) && owners.len() == max {
            return max;
        }
    }
    let workers = members().filter(is_worker).map(|profile| profile.address.ip());
    let without_owner: BTreeSet<IpAddr> =
        workers.filter(|ip| owners.iter().all(|at| at.ip() != *ip)).collect();
    max.min(owners.len() + without_owner.len())
}

/// Whether this member has the state of a cluster, or can copy it.
fn has_found_cluster(view: &View<'_>) -> bool {
    let has_synced_peer = view.join.knows_synced_member && view.member_table.live_count() > 1;
    view.join.is_synced || has_synced_peer
}

impl Forming {
    /// How many members must meet before this one founds a cluster.
    fn expected_members(&self) -> usize {
        if self.objections.remembers_cluster { 1 } else { self.objections.option }
    }

    /// While a restarted member supports no bootstrap, how many members have met and how many are expected. Its
    /// directory lowers `bootstrapExpect` to a majority of the saved hosts, so that a scaled-down cluster can restart.
    pub fn awaited_for_locks(&self, view: &View<'_>) -> Option<(usize, usize)> {
        let Objections { option, is_restarting, met, .. } = self.objections;
        let expected = is_restarting.then(|| option.min(self.memory.count_hosts(view) / 2 + 1))?;
        (met < expected).then_some((met, expected))
    }

    /// Whether this member would object without its peers.
    pub(super) fn may_object(&self) -> bool {
        self.expected_members() > 1 || !self.objections.signs.is_empty()
    }

    /// While this member waits for `bootstrapExpect` members, how many have met and how many are expected.
    pub fn awaited_members(&self, view: &View<'_>) -> Option<(usize, usize)> {
        let expected = self.expected_members();
        let is_waiting = expected > 1 && !has_found_cluster(view);
        is_waiting
            .then(|| (count_members(view.member_table, expected, |_| true), expected))
            .filter(|(met, _)| *met < expected)
    }

    /// Records a sign of a cluster at `address` that this member cannot join, such as a wrong encryption key or
    /// clock skew. A member that is synced is unaffected, so that unauthenticated senders cannot disable it.
    pub fn record_unjoinable(&mut self, now: Mono, address: SocketAddr, sign: Sign) {
        make_room(&mut self.objections.signs, &(address, sign), SIGNS_MAX, |until| *until);
        self.objections.signs.insert((address, sign), now + UNJOINABLE_CLUSTER_WAIT);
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
    pub(in crate::coordination::forming) fn is_founding_forbidden(&self, view: &View<'_>) -> bool {
        if self.objects(view) {
            return true;
        }
        !has_found_cluster(view) && self.objections.peers.iter().any(|id| view.member_table.is_live(*id))
    }

    /// The cluster IDs that belong on disk. They prove to the next process that the cluster was formed, so a member
    /// that still waits for `bootstrapExpect` members saves none.
    pub fn ids_to_save<'a>(&self, cluster_ids: &'a [u64]) -> &'a [u64] {
        if self.objections.option > 1 && !self.objections.remembers_cluster { &[] } else { cluster_ids }
    }

    /// Whether a faulty process counts as partitioned, because several members are most of the seeds. Most of the saved
    /// hosts do too, because a cluster may have only one or two seeds.
    fn outnumbers_faults(&self, view: &View<'_>) -> bool {
        if self.objections.remembers_cluster && self.memory.are_most_back(view) {
            return true;
        }
        let census = self.census(view);
        let has_most_seeds = census.reached() > 1 && census.has_majority(false);
        has_most_seeds && !has_only_shared_seeds(view)
    }

    /// The addresses at which this member has a sign of a cluster that it cannot join. A fault is void once it is
    /// outnumbered. A live member at the address voids any sign, and so does the return of all saved hosts,
    /// unless others may share that address.
    pub fn unjoinable_seeds(&self, view: &View<'_>) -> Vec<SocketAddr> {
        if self.objections.signs.is_empty()
            || has_found_cluster(view)
            || view.config.locks.experiment_disables(LockRule::Signs)
        {
            return Vec::new();
        }
        let shared = shared_seeds(view);
        let is_void = |at| {
            if view.seeds.live_at(at, view.member_table).is_some() {
                return true;
            }
            self.objections.remembers_cluster && self.memory.is_back_without(view, at)
        };
        let counts = |at: &SocketAddr| shared.contains(at) || !is_void(*at);
        let is_outnumbered = LazyCell::new(|| self.outnumbers_faults(view));
        let signs =
            self.objections.signs.keys().filter(|(_, sign)| *sign == Sign::Rejection || !*is_outnumbered);
        let mut addresses = Vec::from_iter(signs.map(|(at, _)| *at).filter(counts));
        addresses.dedup();
        addresses
    }

    /// Whether this member objects to founding a cluster: it expects more members, or has a sign of another cluster.
    pub fn objects(&self, view: &View<'_>) -> bool {
        self.awaited_members(view).is_some() || !self.unjoinable_seeds(view).is_empty()
    }
}
