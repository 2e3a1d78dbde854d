//! Liveness connections (`D16`): idle TCP connections to random members, which the host opens and monitors. A
//! member that sees one close, and then finds the peer's ports closed, is a *witness* of the peer's exit.

use std::collections::{BTreeMap, BTreeSet};

use super::{Detector, edges};
use crate::rng::Rng;
use crate::shared::member::{Liveness, MemberId};
use crate::shared::member_table::{MemberTable, mix_u64};
use crate::time::Now;

/// When only one member has seen a suspect's process exit, about this many others check the suspect's ports
/// to confirm the exit.
const PORT_CHECKS_PER_SUSPECT: f64 = 8.0;

/// Each member opens liveness connections to ln N peers, plus this many. If half of the cluster exits
/// together, an exit goes unnoticed when that member had no connection to a survivor. The extra connections
/// reduce the chance of this from one in eight to one in several hundred.
const SPARE_CONNECTIONS: usize = 3;

/// Maximum number of suspects queued for a check of their ports. The runtime normally takes each one
/// immediately.
const PORT_CHECKS_MAX: usize = 1_024;

/// Maximum peers whose open connections are tracked. Further peers count as not connected.
const CONNECTED_PEERS_MAX: usize = 1_024;

/// This member's liveness connections, and the exits detected through them.
#[derive(Default)]
pub(super) struct LivenessConnections {
    /// The peers that this member connects to.
    chosen: Vec<MemberId>,
    /// The member table's change counter when `chosen` was computed. If the counter has moved on, `chosen` is
    /// outdated.
    chosen_at_change_count: Option<u64>,
    /// Whether members have joined that this member may need to connect to.
    pub(super) has_new_partners: bool,
    /// Number of open connections per peer. Two members that chose each other have two.
    open: BTreeMap<MemberId, u32>,
    /// Dead members whose process is known to have exited, because a peer found their ports closed.
    pub(super) exited: BTreeSet<MemberId>,
    /// Dead members that may still be running, for example because their liveness connection was still open
    /// when they were declared dead. This member closes the connection itself in that case, so the close does
    /// not prove an exit.
    doubtful: BTreeSet<MemberId>,
    port_checks: Vec<MemberId>,
}

impl LivenessConnections {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn is_open(&self, id: MemberId) -> bool {
        self.open.contains_key(&id)
    }

    /// Whether `id` ranks before a peer that this member has chosen, so that it will replace that peer.
    pub(super) fn would_choose(&self, me: MemberId, id: MemberId) -> bool {
        self.chosen.iter().any(|chosen| rank(me, id) < rank(me, *chosen))
    }

    /// Updates `exited` and `doubtful` after a member's status has changed, so that both contain only dead
    /// members. `liveness` is `None` if the member was removed from the member table.
    pub(super) fn handle_liveness(&mut self, id: MemberId, liveness: Option<Liveness>) {
        if liveness != Some(Liveness::Dead) {
            self.exited.remove(&id);
            self.doubtful.remove(&id);
        } else if self.is_open(id) {
            self.doubtful.insert(id);
        }
    }
}

fn rank(me: MemberId, id: MemberId) -> u64 {
    mix_u64(me.0.rotate_left(32), id.0)
}

/// Picks `count` members by rendezvous hashing with `me`.
///
/// The choice changes little when members join or leave. It is also independent of the join order, which
/// matters because members that started together often exit together.
pub(super) fn pick_by_rendezvous_hash(
    me: MemberId,
    candidates: impl Iterator<Item = MemberId>,
    count: usize,
) -> Vec<MemberId> {
    let mut ranked: Vec<(u64, MemberId)> = candidates.map(|id| (rank(me, id), id)).collect();
    if ranked.len() > count {
        ranked.select_nth_unstable(count);
        ranked.truncate(count);
    }
    // Avoid `into_iter`, with which the short result would keep the allocation of the whole ranking.
    ranked.iter().map(|&(_, id)| id).collect()
}

impl Detector {
    /// The peers that this member should open liveness connections to. The host calls this about once a
    /// second.
    ///
    /// A small cluster is fully connected. In a larger one, each member connects to ln N +
    /// [`SPARE_CONNECTIONS`] random peers. `voters` lists the lock voters if this member is one of them.
    /// Voters are always fully connected to each other. A newcomer may exit before it opens its own connections
    /// (`D21`), so all members of a small cluster connect to it, and at least one of a larger cluster.
    pub fn connection_partners(&mut self, member_table: &MemberTable, voters: &[MemberId]) -> Vec<MemberId> {
        let me = member_table.my_id();
        let all = member_table.live_count() <= self.config.observe_all_up_to;
        let connections = &mut self.connections;
        if !self.running || !has_liveness_connections(member_table, me) {
            connections.chosen.clear();
            connections.chosen_at_change_count = None;
        } else if connections.chosen_at_change_count != Some(member_table.changes()) {
            connections.chosen_at_change_count = Some(member_table.changes());
            let eligible = member_table
                .live_profiles()
                .filter(|p| p.id != me && p.has_liveness_connections())
                .map(|p| p.id);
            connections.chosen = if all {
                eligible.filter(|id| edges::initiates_edge(me, *id)).collect()
            } else {
                // Reading all profiles is slow, and usually every member is eligible.
                let count = (member_table.live_count() as f64).ln().ceil() as usize + SPARE_CONNECTIONS;
                let picks =
                    pick_by_rendezvous_hash(me, member_table.live_ids().filter(|id| *id != me), count);
                let are_eligible = picks.iter().all(|id| has_liveness_connections(member_table, *id));
                if are_eligible { picks } else { pick_by_rendezvous_hash(me, eligible, count) }
            };
        }
        let mut partners = connections.chosen.clone();
        if connections.chosen_at_change_count.is_some() {
            let is_mine = |id: &&MemberId| {
                edges::initiates_edge(me, **id) && has_liveness_connections(member_table, **id)
            };
            let more = voters.iter().filter(is_mine).filter(|id| !connections.chosen.contains(id));
            partners.extend(more);
            let next = member_table.next_on_ring();
            let is_watched =
                |id: &MemberId| (all || next == Some(*id)) && has_liveness_connections(member_table, *id);
            for id in self.newcomers.ids().filter(is_watched) {
                if !partners.contains(&id) {
                    partners.push(id);
                }
            }
        }
        partners
    }

    /// Records that a liveness connection to `id` has opened or closed.
    pub fn handle_connection(&mut self, now: Now, id: MemberId, is_open: bool) {
        let open = &mut self.connections.open;
        if is_open {
            self.metrics.lines_opened += 1;
            self.survivor.record_connection(now.mono, id);
            if open.len() < CONNECTED_PEERS_MAX || open.contains_key(&id) {
                *open.entry(id).or_default() += 1;
            }
        } else if let Some(count) = open.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                open.remove(&id);
                self.handle_connection_closed(now.mono, id);
            }
        }
    }

    /// Whether a liveness connection to `id` is open.
    pub fn has_connection(&self, id: MemberId) -> bool {
        self.connections.is_open(id)
    }

    /// Whether this member still lacks liveness connections that its peers need to witness its exit. In a small
    /// cluster it needs all of them, because an unconnected peer would declare it dead without evidence (`D21`).
    pub fn lacks_witnesses(&self, member_table: &MemberTable) -> bool {
        let me = member_table.my_id();
        let is_small = member_table.live_count() <= self.config.observe_all_up_to;
        let is_missing = |id: MemberId| {
            id != me
                && !self.connections.is_open(id)
                && has_liveness_connections(member_table, id)
                && !self.has_refused_connection(id)
        };
        member_table.profile(me).is_some_and(|p| p.has_liveness_connections() && !p.is_forwarded())
            && (is_small || self.connections.open.len() < SPARE_CONNECTIONS)
            && member_table.live_ids().any(is_missing)
    }

    /// Helps to confirm that a suspect's process has exited, by queueing a check of its ports. In a large
    /// cluster, only a few random members do so. This is needed if the suspect's other liveness connections
    /// led to members that exited with it.
    pub fn queue_port_check(&mut self, id: MemberId, member_table: &MemberTable, rng: &mut Rng) {
        let me = member_table.my_id();
        if !self.needs_witnesses(id, me)
            || self.connections.is_open(id)
            || !has_liveness_connections(member_table, me)
        {
            return;
        }
        let all = member_table.live_count() <= self.config.observe_all_up_to;
        let port_checks = &mut self.connections.port_checks;
        if port_checks.len() < PORT_CHECKS_MAX
            && (all || rng.chance(PORT_CHECKS_PER_SUSPECT / member_table.alive().max(1) as f64))
        {
            port_checks.push(id);
        }
    }

    /// Returns and clears the flag that members have joined. If it was set, the runtime should call
    /// [`Detector::connection_partners`] early: until a member has liveness connections, its crash is
    /// detected only by missed heartbeats.
    pub fn take_new_partners(&mut self) -> bool {
        std::mem::take(&mut self.connections.has_new_partners)
    }

    /// Takes the suspects whose ports the runtime must check now, to see whether their process has exited.
    pub fn take_port_checks(&mut self) -> Vec<MemberId> {
        std::mem::take(&mut self.connections.port_checks)
    }

    /// Accepts a peer's report that the process of the dead member `id` has exited. Returns false if the exit
    /// was already known, or if `id` may still be running.
    pub fn confirm_exit(&mut self, id: MemberId) -> bool {
        !self.connections.doubtful.contains(&id) && self.connections.exited.insert(id)
    }

    /// Stops treating `id` as exited, because it has responded after all. Later reports of its exit are
    /// ignored.
    pub fn doubt_exit(&mut self, id: MemberId) {
        if self.connections.exited.remove(&id) {
            self.connections.doubtful.insert(id);
        }
    }

    /// Whether the process of the dead member `id` is known to have exited.
    pub fn is_exit_witnessed(&self, id: MemberId) -> bool {
        self.connections.exited.contains(&id)
    }
}

pub(super) fn has_liveness_connections(member_table: &MemberTable, id: MemberId) -> bool {
    member_table.is_live(id)
        && member_table.profile(id).is_some_and(|profile| profile.has_liveness_connections())
}
