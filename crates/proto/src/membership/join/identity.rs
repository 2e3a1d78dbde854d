//! Cluster IDs, which keep unrelated clusters from merging by accident (`J9`).
//!
//! The bootstrapping member generates a random cluster ID, and joining members adopt it. Two clusters merge
//! only through a seed that the user configured, or through a member that belonged to both. Other handshakes
//! are rejected, because another service may have reused a former member's address.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Join, JoinAction, PendingHello, Phase};
use crate::rng::Rng;
use crate::shared::member::{Member, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{CLUSTER_IDS_MAX, Cluster, Message};
use crate::tables::{Recent, remove_and_shrink};
use crate::time::{Mono, Now};

/// Maximum remembered addresses that belong to other clusters.
const OTHER_CLUSTERS_MAX: usize = 256;

/// How long an address of another cluster is remembered, and therefore not contacted.
const OTHER_CLUSTERS_TTL: Duration = Duration::from_secs(3_600);

/// Interval between the announcements of a new cluster ID to other members.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Number of times that a member announces a new cluster ID.
const CLUSTER_ID_ANNOUNCEMENTS: u32 = 3;

/// A merge with another cluster is not logged within this time of a member's start, because the cluster may
/// simply still be forming.
const STARTUP_PERIOD: Duration = Duration::from_secs(60);

/// The member with the smallest ID should generate a missing cluster ID. If it does not, each other member
/// generates one after one to two times this delay.
const GENERATE_ID_FALLBACK_DELAY: Duration = Duration::from_secs(60);

/// If a cluster has no cluster ID yet, the member with the smallest ID generates one this long after joining.
const GENERATE_ID_DELAY: Duration = Duration::from_secs(5);

/// The IDs that distinguish this member's cluster from other clusters.
pub(super) struct ClusterIdentity {
    /// The known cluster IDs in ascending order. The smallest is the current one; the others come from merged
    /// clusters.
    ids: Vec<u64>,
    /// When to generate a cluster ID, if none is known by then.
    generate_at: Mono,
    /// Whether this member generates a missing cluster ID itself, instead of leaving that to the member with
    /// the smallest ID.
    generates_as_fallback: bool,
    /// When to send the next announcement of a new cluster ID.
    announce_at: Mono,
    announcements_left: u32,
    /// Addresses at which a member of another cluster answered.
    other_clusters: Recent<SocketAddr>,
}

impl ClusterIdentity {
    pub(super) fn new() -> ClusterIdentity {
        ClusterIdentity {
            ids: Vec::new(),
            generate_at: Mono::FAR,
            generates_as_fallback: false,
            announce_at: Mono::FAR,
            announcements_left: 0,
            other_clusters: Recent::new(OTHER_CLUSTERS_MAX, OTHER_CLUSTERS_TTL),
        }
    }

    pub(super) fn deadline(&self) -> Mono {
        self.generate_at.min(self.announce_at)
    }

    /// Adds cluster IDs, and returns whether the set changed. If there are too many, the smallest are kept,
    /// so that all members keep the same ones.
    fn add(&mut self, ids: &[u64]) -> bool {
        let before = self.ids.clone();
        self.ids.extend(ids);
        self.ids.sort_unstable();
        self.ids.dedup();
        self.ids.truncate(CLUSTER_IDS_MAX);
        self.ids != before
    }

    fn shares_id_with(&self, ids: &[u64]) -> bool {
        self.ids.iter().any(|id| ids.contains(id))
    }
}

impl Join {
    /// The cluster's current ID, followed by the IDs of clusters that merged into it.
    pub fn cluster_ids(&self) -> &[u64] {
        &self.identity.ids
    }

    /// Adds a cluster ID that was saved to disk before this member restarted.
    pub fn restore_cluster(&mut self, id: u64) {
        self.identity.add(&[id]);
    }

    /// Generates the ID of a newly bootstrapped cluster, unless one was restored from disk.
    pub fn generate_cluster_id(&mut self, rng: &mut Rng) {
        if self.identity.ids.is_empty() {
            self.identity.add(&[rng.u64().max(1)]);
        }
    }

    /// Builds the CLUSTER message that accompanies a join request to `to`. It lists this cluster's IDs, and
    /// says why the receiver should admit this member even if their cluster IDs differ.
    pub fn cluster_for_hello(&self, to: SocketAddr, member_table: &MemberTable) -> Message {
        let pending = self.pending.get(&to);
        let target = pending.map_or(to, |p| p.target);
        let named = pending.is_some() && self.seeds.is_configured(target);
        let known = pending.is_some_and(|p| self.knows_responder(to, p, member_table));
        let name = self.name_hash_at(to, member_table).unwrap_or(0);
        Message::Cluster(Cluster { named, known, name, ids: self.identity.ids.clone(), ..Cluster::default() })
    }

    /// Builds the CLUSTER message that tells other members this cluster's IDs.
    pub fn cluster_ids_message(&self) -> Message {
        let ids = self.identity.ids.clone();
        Message::Cluster(Cluster { ids, ..Cluster::default() })
    }

    /// Decides whether the joining member at `at` may enter this cluster, and if so adopts that member's
    /// cluster IDs.
    pub(super) fn admits_joiner(
        &mut self,
        now: Mono,
        at: SocketAddr,
        theirs: &Cluster,
        member_table: &MemberTable,
    ) -> bool {
        let mine = member_table.hasher().key_hash(member_table.me().name().as_bytes());
        // Neither side has a cluster ID yet, but each has met a member at the other's address.
        let both_new = theirs.ids.is_empty() && self.identity.ids.is_empty() && theirs.name != 0;
        let is_allowed = theirs.named
            || theirs.known
            || theirs.name == mine
            || self.identity.shares_id_with(&theirs.ids)
            || both_new && self.name_hash_at(at, member_table).is_some();
        if is_allowed {
            self.adopt_ids(now, &theirs.ids, Some(at));
        } else {
            self.record_other_cluster(now, at);
        }
        is_allowed
    }

    /// Name hash of the member known at `at`, from the member table or the saved peers.
    fn name_hash_at(&self, at: SocketAddr, member_table: &MemberTable) -> Option<u64> {
        let name = member_table.name_at(at).map(|name| member_table.hasher().key_hash(name.as_bytes()));
        name.or_else(|| self.seeds.saved_name_hash_at(at))
    }

    /// Decides whether this member may join the cluster of `by`, which has just admitted it. If so, adopts
    /// that cluster's IDs.
    pub(super) fn accepts_welcome(
        &mut self,
        now: Mono,
        at: SocketAddr,
        by: &Member,
        theirs: &Cluster,
        member_table: &MemberTable,
    ) -> bool {
        let Some(p) = self.pending.get(&at) else { return true };
        let named = self.seeds.is_configured(p.target);
        let known = self.knows_responder(at, p, member_table);
        let by = member_table.hasher().key_hash(by.name().as_bytes());
        let there = self.name_hash_at(at, member_table);
        let both_new = theirs.ids.is_empty() && self.identity.ids.is_empty() && there.is_some();
        let is_allowed =
            named || known || self.identity.shares_id_with(&theirs.ids) || there == Some(by) || both_new;
        if is_allowed {
            self.adopt_ids(now, &theirs.ids, Some(at));
        } else {
            self.record_other_cluster(now, at);
        }
        is_allowed
    }

    /// Adopts the cluster IDs that a member of this cluster has announced.
    pub fn handle_cluster(&mut self, now: Now, from: Option<SocketAddr>, theirs: &Cluster) {
        if !theirs.refused {
            self.adopt_ids(now.mono, &theirs.ids, from);
        }
    }

    /// Adopts the cluster IDs reported by the member at `from`. After the initial join, a new ID usually
    /// means that two clusters have merged, so it is announced to other members.
    fn adopt_ids(&mut self, now: Mono, ids: &[u64], from: Option<SocketAddr>) {
        let had_none = self.identity.ids.is_empty();
        let joins = had_none && self.phase != Phase::Joined;
        if self.identity.add(ids) && !joins {
            self.identity.announce_at = now;
            self.identity.announcements_left = CLUSTER_ID_ANNOUNCEMENTS;
            if !had_none && self.seeds.search_since() + STARTUP_PERIOD <= now {
                self.actions.push_back(JoinAction::Merged { from });
            }
        }
    }

    /// Handles the rejection of a join request because the member at `from` belongs to another cluster.
    pub fn handle_refused(&mut self, now: Now, from: SocketAddr) {
        if self.has_pending_hello(now, from) {
            remove_and_shrink(&mut self.pending, &from);
            self.record_other_cluster(now.mono, from);
        }
    }

    /// Remembers that `at` belongs to another cluster, and emits an event if that is new.
    fn record_other_cluster(&mut self, now: Mono, at: SocketAddr) {
        if self.identity.other_clusters.insert_new(now, at) {
            self.actions.push_back(JoinAction::OtherCluster { at });
        }
    }

    /// Whether `at` was recently found to belong to another cluster, and must not be contacted.
    pub fn is_other_cluster_at(&self, now: Mono, at: SocketAddr) -> bool {
        self.identity.other_clusters.contains(now, &at)
    }

    /// Whether the member that responded to the join request `hello` is known to belong to this cluster.
    /// Gossip may have introduced that member since it responded.
    fn knows_responder(&self, at: SocketAddr, hello: &PendingHello, member_table: &MemberTable) -> bool {
        hello.by.is_some_and(|by| self.is_cluster_member(at, by, member_table))
    }

    /// Whether the member `id` at `at` is known to belong, or to have belonged, to this cluster.
    pub(super) fn is_cluster_member(&self, at: SocketAddr, id: MemberId, member_table: &MemberTable) -> bool {
        member_table.liveness(id).is_some()
            || member_table.is_retired(id)
            || self.peers.iter().any(|(peer, _)| *peer == id)
            || self.welcomed_by.is_some_and(|by| by.id == id)
            || self.seeds.is_saved_peer(at, id)
    }

    /// Called after joining. Schedules the generation of a cluster ID if none is known yet.
    pub fn await_cluster_id(&mut self, now: Mono) {
        if self.identity.ids.is_empty() {
            self.identity.generate_at = now + GENERATE_ID_DELAY;
            self.identity.generates_as_fallback = false;
        }
    }

    pub(super) fn handle_identity_timeout(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        if self.identity.generate_at <= now {
            self.identity.generate_at = Mono::FAR;
            let me = member_table.my_id();
            let smallest = || member_table.live_ids().all(|id: MemberId| me <= id);
            if !self.identity.ids.is_empty() {
                // A peer has supplied a cluster ID in the meantime.
            } else if self.identity.generates_as_fallback || smallest() {
                self.adopt_ids(now, &[rng.u64().max(1)], None);
            } else {
                self.identity.generates_as_fallback = true;
                self.identity.generate_at =
                    now + GENERATE_ID_FALLBACK_DELAY + rng.up_to(GENERATE_ID_FALLBACK_DELAY);
            }
        }
        if self.identity.announce_at <= now {
            self.identity.announcements_left = self.identity.announcements_left.saturating_sub(1);
            self.identity.announce_at =
                if self.identity.announcements_left > 0 { now + ANNOUNCE_INTERVAL } else { Mono::FAR };
            self.actions.push_back(JoinAction::AnnounceCluster);
        }
    }
}
