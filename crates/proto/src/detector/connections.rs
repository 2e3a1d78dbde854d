//! Liveness connections (`D16`): idle TCP connections to random members, which the host opens and monitors. A
//! member that sees one close, and then finds the peer's ports closed, is a *witness* of the peer's exit.

use std::collections::{BTreeMap, BTreeSet};

use super::{Detector, edges};
use crate::member::{Liveness, MemberId};
use crate::rng::Rng;
use crate::roster::{Roster, mix_u64};
use crate::time::Now;

/// Expected number of members that check a suspect's ports while there is only one witness.
const PORT_CHECKERS: f64 = 8.0;

/// Each member connects to ln N + `SPARE_CONNECTIONS` peers. If half of the cluster exits together, the
/// chance that some exited member had no connection to a survivor is one in several hundred. Without the
/// spares it is one in eight.
const SPARE_CONNECTIONS: usize = 3;

/// Maximum port checks queued for the host, which normally takes them immediately.
const PORT_CHECKS_MAX: usize = 1_024;

/// Maximum peers whose open connections are tracked. Further peers count as not connected.
const OPEN_MAX: usize = 1_024;

/// This member's liveness connections, and the exits detected through them.
#[derive(Default)]
pub(super) struct LivenessConnections {
    /// The peers that this member connects to.
    chosen: Vec<MemberId>,
    /// [`Roster::changes`] when `chosen` was last set.
    chosen_at: Option<u64>,
    /// Whether members have joined that this member may need to connect to.
    pub(super) has_new_partners: bool,
    /// Number of open connections per peer. Two members that chose each other have two.
    open: BTreeMap<MemberId, u32>,
    /// Dead members whose process exit was witnessed.
    pub(super) exited: BTreeSet<MemberId>,
    /// Dead members that may still be running, for example because their connection was open when they were
    /// declared dead. This member then closes the connection itself, so the close proves nothing.
    doubtful: BTreeSet<MemberId>,
    port_checks: Vec<MemberId>,
}

impl LivenessConnections {
    pub(super) fn is_open(&self, id: MemberId) -> bool {
        self.open.contains_key(&id)
    }

    /// Handles a liveness change; `None` means that the member was removed. This keeps `exited` and
    /// `doubtful` limited to the roster's dead members.
    pub(super) fn handle_liveness(&mut self, id: MemberId, liveness: Option<Liveness>) {
        if liveness != Some(Liveness::Dead) {
            self.exited.remove(&id);
            self.doubtful.remove(&id);
        } else if self.is_open(id) {
            self.doubtful.insert(id);
        }
    }
}

/// Picks `count` members by rendezvous hashing with `me`.
///
/// The choice changes little when members join or leave, and is uniform regardless of join order. That
/// matters because members that started together often exit together.
pub(super) fn preferred(
    me: MemberId,
    candidates: impl Iterator<Item = MemberId>,
    count: usize,
) -> Vec<MemberId> {
    let mut ranked: Vec<(u64, MemberId)> =
        candidates.map(|id| (mix_u64(me.0.rotate_left(32), id.0), id)).collect();
    if ranked.len() > count {
        ranked.select_nth_unstable(count);
        ranked.truncate(count);
    }
    // `into_iter` would reuse the allocation of the whole ranking.
    ranked.iter().map(|&(_, id)| id).collect()
}

impl Detector {
    /// The peers that this member should open liveness connections to. The host calls this about once a
    /// second.
    ///
    /// A small cluster is fully connected. In a larger one, each member connects to ln N +
    /// [`SPARE_CONNECTIONS`] random peers. The members in `voters`, a group that includes this member, are
    /// always fully connected.
    pub fn connection_partners(&mut self, roster: &Roster, voters: &[MemberId]) -> Vec<MemberId> {
        let me = roster.my_id();
        let connections = &mut self.connections;
        if !self.running || !has_liveness_connections(roster, me) {
            connections.chosen.clear();
            connections.chosen_at = None;
        } else if connections.chosen_at != Some(roster.changes()) {
            connections.chosen_at = Some(roster.changes());
            let all = roster.live_count() <= self.config.observe_all_up_to;
            let eligible =
                roster.live_profiles().filter(|p| p.id != me && p.has_liveness_connections()).map(|p| p.id);
            connections.chosen = if all {
                eligible.filter(|id| edges::initiates_edge(me, *id)).collect()
            } else {
                preferred(me, eligible, (roster.live_count() as f64).ln().ceil() as usize + SPARE_CONNECTIONS)
            };
        }
        let mut partners = connections.chosen.clone();
        if connections.chosen_at.is_some() {
            let is_mine =
                |id: &&MemberId| edges::initiates_edge(me, **id) && has_liveness_connections(roster, **id);
            let more = voters.iter().filter(is_mine).filter(|id| !connections.chosen.contains(id));
            partners.extend(more);
        }
        partners
    }

    /// Records that a liveness connection to `id` has opened or closed.
    pub fn handle_connection(&mut self, now: Now, id: MemberId, is_open: bool) {
        let open = &mut self.connections.open;
        if is_open {
            self.metrics.lines_opened += 1;
            if open.len() < OPEN_MAX || open.contains_key(&id) {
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

    /// Randomly decides whether to check the ports of a suspect that has too few witnesses. The suspect's
    /// other connections may have led to members that exited with it.
    pub fn queue_port_check(&mut self, id: MemberId, roster: &Roster, rng: &mut Rng) {
        let me = roster.my_id();
        if !self.needs_witnesses(id, me)
            || self.connections.is_open(id)
            || !has_liveness_connections(roster, me)
        {
            return;
        }
        let all = roster.live_count() <= self.config.observe_all_up_to;
        let port_checks = &mut self.connections.port_checks;
        if port_checks.len() < PORT_CHECKS_MAX
            && (all || rng.chance(PORT_CHECKERS / roster.alive().max(1) as f64))
        {
            port_checks.push(id);
        }
    }

    /// Returns true once after members have joined, so that the host calls [`Detector::connection_partners`]
    /// early. Only heartbeats can detect a member that is killed before it has liveness connections.
    pub fn take_new_partners(&mut self) -> bool {
        std::mem::take(&mut self.connections.has_new_partners)
    }

    /// Takes the members whose ports the host must check now.
    pub fn take_port_checks(&mut self) -> Vec<MemberId> {
        std::mem::take(&mut self.connections.port_checks)
    }

    /// Accepts another member's report that the exit of a dead member was witnessed. Returns false if that
    /// was already known, or if this member has reason to doubt it.
    pub fn confirm_exit(&mut self, id: MemberId) -> bool {
        !self.connections.doubtful.contains(&id) && self.connections.exited.insert(id)
    }

    /// Withdraws the exit verdict for a member that has responded after all. Later reports of its exit are
    /// ignored.
    pub fn doubt_exit(&mut self, id: MemberId) {
        if self.connections.exited.remove(&id) {
            self.connections.doubtful.insert(id);
        }
    }

    /// Whether the process exit of a dead member was witnessed.
    pub fn is_exit_witnessed(&self, id: MemberId) -> bool {
        self.connections.exited.contains(&id)
    }
}

fn has_liveness_connections(roster: &Roster, id: MemberId) -> bool {
    roster.is_live(id) && roster.profile(id).is_some_and(|profile| profile.has_liveness_connections())
}
