//! The identity of a cluster, and the rules by which two clusters may become one (`J9`).
//!
//! A founder draws the identity of its cluster, and newcomers take it over. Two clusters become one only if that is intended: through a
//! seed that a user named, or through a member that belonged to both. All others are refused, because a process of another service may
//! have got an address that a member of this cluster had.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Join, JoinAction, PendingHello, Phase};
use crate::member::{Member, MemberId};
use crate::rng::Rng;
use crate::roster::Roster;
use crate::tables::{Recent, take_out};
use crate::time::{Mono, Now};
use crate::wire::{CLUSTER_IDS_MAX, Cluster, Message};

/// Most addresses of members of other clusters that are remembered.
const OTHER_CLUSTERS_MAX: usize = 256;

/// How long such an address is remembered. Meanwhile nobody is looked for there.
const OTHER_CLUSTERS_TTL: Duration = Duration::from_secs(3_600);

/// The time between two such tellings.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// How many times a member tells others of a new identity.
const ANNOUNCEMENTS: u32 = 3;

/// A member that has looked for others for less than this may belong to a cluster that has only begun, and finds the rest of it.
const BEGINNING: Duration = Duration::from_secs(60);

/// If that member has told none, every other one draws an identity after this time and a random part of it.
const DRAW_ID_FALLBACK_DELAY: Duration = Duration::from_secs(60);

/// If nobody knows an identity of the cluster, the member with the smallest id draws one this long after it has joined.
const DRAW_ID_DELAY: Duration = Duration::from_secs(5);

/// What a member knows of its cluster's identity.
pub(super) struct Identity {
    /// In ascending order. The smallest one is the cluster's identity; the others belonged to clusters that became part of it.
    ids: Vec<u64>,
    /// When this member draws an identity if it has learnt none.
    draw_at: Mono,
    /// Whether it does so even if its id is not the smallest.
    draws_anyway: bool,
    /// When to tell others of a new identity, and how often.
    announce_at: Mono,
    announcements_left: u32,
    /// Addresses at which a member of another cluster answered.
    other_clusters: Recent<SocketAddr>,
}

impl Identity {
    pub(super) fn new() -> Identity {
        Identity {
            ids: Vec::new(),
            draw_at: Mono::FAR,
            draws_anyway: false,
            announce_at: Mono::FAR,
            announcements_left: 0,
            other_clusters: Recent::new(OTHER_CLUSTERS_MAX, OTHER_CLUSTERS_TTL),
        }
    }

    pub(super) fn deadline(&self) -> Mono {
        self.draw_at.min(self.announce_at)
    }

    /// Adds identities and returns whether any is new. If there are too many, the smallest ones stay, which are the same on all members.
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
    /// The identity of this member's cluster first, then those of clusters that became part of it.
    pub fn cluster_ids(&self) -> &[u64] {
        &self.identity.ids
    }

    /// Adds an identity that an earlier run has saved.
    pub fn restore_cluster(&mut self, id: u64) {
        self.identity.add(&[id]);
    }

    /// Draws an identity for a cluster that this member has founded, unless an earlier run had one.
    pub fn draw_cluster(&mut self, rng: &mut Rng) {
        if self.identity.ids.is_empty() {
            self.identity.add(&[rng.u64().max(1)]);
        }
    }

    /// The CLUSTER message that is sent with a HELLO to this address: this cluster's identities, and why this member may join there.
    pub fn cluster_for_hello(&self, to: SocketAddr, roster: &Roster) -> Message {
        let pending = self.pending.get(&to);
        let target = pending.map_or(to, |p| p.target);
        let named = pending.is_some() && self.seeds.is_named(target);
        let known = pending.is_some_and(|p| self.knows_answerer(to, p, roster));
        let name = self.name_at(to, roster).unwrap_or(0);
        Message::Cluster(Cluster { named, known, name, ids: self.identity.ids.clone(), ..Cluster::default() })
    }

    /// The CLUSTER message that is sent with a WELCOME: this cluster's identities.
    pub fn my_cluster(&self) -> Message {
        let ids = self.identity.ids.clone();
        Message::Cluster(Cluster { ids, ..Cluster::default() })
    }

    /// Whether the newcomer at this address, which is of the cluster `theirs`, may be let in.
    pub(super) fn admits_newcomer(
        &mut self,
        now: Mono,
        at: SocketAddr,
        theirs: &Cluster,
        roster: &Roster,
    ) -> bool {
        let mine = roster.hasher().key_hash(roster.me().name().as_bytes());
        // Neither cluster has drawn an identity yet, but each side has met a member at the other's address.
        let both_new = theirs.ids.is_empty() && self.identity.ids.is_empty() && theirs.name != 0;
        let fits = theirs.named
            || theirs.known
            || theirs.name == mine
            || self.identity.shares_id_with(&theirs.ids)
            || both_new && self.name_at(at, roster).is_some();
        if fits {
            self.take_ids(now, &theirs.ids, Some(at));
        } else {
            self.record_other_cluster(now, at);
        }
        fits
    }

    /// Hash of the name of the member that is known at this address, from this run or an earlier one.
    fn name_at(&self, at: SocketAddr, roster: &Roster) -> Option<u64> {
        let name = roster.name_at(at).map(|name| roster.hasher().key_hash(name.as_bytes()));
        name.or_else(|| self.seeds.name_at(at))
    }

    /// Whether this member may join the cluster of `by`, which has answered its HELLO with WELCOME.
    pub(super) fn accepts_welcome(
        &mut self,
        now: Mono,
        at: SocketAddr,
        by: &Member,
        theirs: &Cluster,
        roster: &Roster,
    ) -> bool {
        let Some(p) = self.pending.get(&at) else { return true };
        let named = self.seeds.is_named(p.target);
        let known = self.knows_answerer(at, p, roster);
        let by = roster.hasher().key_hash(by.name().as_bytes());
        let there = self.name_at(at, roster);
        let both_new = theirs.ids.is_empty() && self.identity.ids.is_empty() && there.is_some();
        let fits =
            named || known || self.identity.shares_id_with(&theirs.ids) || there == Some(by) || both_new;
        if fits {
            self.take_ids(now, &theirs.ids, Some(at));
        } else {
            self.record_other_cluster(now, at);
        }
        fits
    }

    /// CLUSTER of a member of the same cluster, at the address `from`: takes over its identities.
    pub fn handle_cluster(&mut self, now: Now, from: Option<SocketAddr>, theirs: &Cluster) {
        if !theirs.refused {
            self.take_ids(now.mono, &theirs.ids, from);
        }
    }

    /// Takes over identities, of which the member at `from` has told. If this member had joined before, two clusters have become one, and it
    /// tells others of new identities.
    fn take_ids(&mut self, now: Mono, ids: &[u64], from: Option<SocketAddr>) {
        let had_none = self.identity.ids.is_empty();
        let joins = had_none && self.phase != Phase::Joined;
        if self.identity.add(ids) && !joins {
            self.identity.announce_at = now;
            self.identity.announcements_left = ANNOUNCEMENTS;
            if !had_none && self.readiness.since + BEGINNING <= now {
                self.actions.push_back(JoinAction::Merged { from });
            }
        }
    }

    /// CLUSTER with a refusal, the answer to a HELLO: the member at this address belongs to another cluster.
    pub fn handle_refused(&mut self, now: Now, from: SocketAddr) {
        if self.has_pending_hello(now, from) {
            take_out(&mut self.pending, &from);
            self.record_other_cluster(now.mono, from);
        }
    }

    /// Remembers that a member of another cluster is at this address. Users are told when it is new.
    fn record_other_cluster(&mut self, now: Mono, at: SocketAddr) {
        if self.identity.other_clusters.insert_new(now, at) {
            self.actions.push_back(JoinAction::OtherCluster { at });
        }
    }

    /// Whether a member of another cluster was met at this address lately, so that nobody is contacted there.
    pub fn is_other_cluster_at(&self, now: Mono, at: SocketAddr) -> bool {
        self.identity.other_clusters.contains(now, &at)
    }

    /// Whether the member that last answered a HELLO to this address is known to belong to this cluster. Another member may have told of it
    /// since it answered.
    fn knows_answerer(&self, at: SocketAddr, hello: &PendingHello, roster: &Roster) -> bool {
        hello.by.is_some_and(|by| self.knows(at, by, roster))
    }

    /// Whether this member knows the id `id` at this address from its own cluster.
    pub(super) fn knows(&self, at: SocketAddr, id: MemberId, roster: &Roster) -> bool {
        roster.liveness(id).is_some()
            || roster.is_retired(id)
            || self.peers.iter().any(|(peer, _)| *peer == id)
            || self.welcomed_by.is_some_and(|by| by.id == id)
            || self.seeds.has_met(at, id)
    }

    /// Called when this member has joined. If it has learnt no identity, it will draw one later.
    pub fn await_cluster_id(&mut self, now: Mono) {
        if self.identity.ids.is_empty() {
            self.identity.draw_at = now + DRAW_ID_DELAY;
            self.identity.draws_anyway = false;
        }
    }

    pub(super) fn handle_identity_timeout(&mut self, now: Mono, roster: &Roster, rng: &mut Rng) {
        if self.identity.draw_at <= now {
            self.identity.draw_at = Mono::FAR;
            let me = roster.my_id();
            let smallest = || roster.living_ids().all(|id: MemberId| me <= id);
            if !self.identity.ids.is_empty() {
                // An identity has come meanwhile.
            } else if self.identity.draws_anyway || smallest() {
                self.take_ids(now, &[rng.u64().max(1)], None);
            } else {
                self.identity.draws_anyway = true;
                self.identity.draw_at = now + DRAW_ID_FALLBACK_DELAY + rng.up_to(DRAW_ID_FALLBACK_DELAY);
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
