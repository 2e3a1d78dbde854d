//! Tells a *sole survivor* from an isolated member (`D19`). Neither gets a response to its probes, but the
//! ports of a survivor's peers are closed, and no liveness connection to them is open or was reset.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Detector;
use super::connections::has_liveness_connections;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::tables::Recent;
use crate::time::Mono;

/// Maximum concurrent port checks. Only a refusal makes room before [`CHECK_TIMEOUT`], so peers that run or
/// are unreachable cost few checks.
const CHECKS_MAX: usize = 8;
/// A port check that has found no refusal is repeated after this time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// A process that exits with the handshake unread resets its connection. A reset within this time of the
/// opening therefore does not suggest a firewall.
const NEW_CONNECTION_TTL: Duration = Duration::from_secs(1);
const NEW_CONNECTIONS_MAX: usize = 64;

pub(super) struct SurvivorChecks {
    /// The peers whose ports are being checked, with the checked address.
    running: Recent<MemberId, SocketAddr>,
    newly_connected: Recent<MemberId>,
    /// Live peers whose liveness connection broke without proof of an exit. A firewall may have reset it, and
    /// would make the ports look closed too.
    broken: BTreeSet<MemberId>,
}

impl SurvivorChecks {
    pub(super) fn new() -> SurvivorChecks {
        SurvivorChecks {
            running: Recent::new(CHECKS_MAX, CHECK_TIMEOUT),
            newly_connected: Recent::new(NEW_CONNECTIONS_MAX, NEW_CONNECTION_TTL),
            broken: BTreeSet::new(),
        }
    }

    pub(super) fn record_connection(&mut self, now: Mono, id: MemberId) {
        self.forget(id);
        self.newly_connected.insert(now, id, ());
    }

    pub(super) fn is_broken(&self, id: MemberId) -> bool {
        self.broken.contains(&id)
    }

    pub(super) fn forget(&mut self, id: MemberId) {
        self.running.remove(&id);
        self.newly_connected.remove(&id);
        self.broken.remove(&id);
    }
}

impl Detector {
    /// Probes a peer whose liveness connection has closed without proof of an exit.
    pub fn handle_connection_broken(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if member_table.is_live(id) && !self.survivor.newly_connected.contains(now, &id) {
            self.survivor.broken.insert(id);
        }
        self.probe_if_live(now, id, member_table);
    }

    /// Whether this member misses a peer, and has no sign that any other peer still runs.
    fn may_be_sole_survivor(&self, member_table: &MemberTable) -> bool {
        let me = member_table.my_id();
        self.connections.is_empty()
            && !(self.probes.is_empty() && self.suspicions.is_empty())
            && self.running
            // A peer that has died locally may run, and a firewall may have reset its connection.
            && !self.is_isolated()
            && self.accusers_needed() > 1
            && has_liveness_connections(member_table, me)
            && self.survivor.broken.iter().all(|id| self.suspicions.is_found_gone(*id, me))
    }

    /// Returns the addresses whose ports the host must check now. Call [`Detector::handle_ports_closed`] for
    /// each address at which both ports refuse traffic.
    pub fn take_survivor_checks(&mut self, now: Mono, member_table: &MemberTable) -> Vec<SocketAddr> {
        if !self.may_be_sole_survivor(member_table) {
            return Vec::new();
        }
        let (me, running) = (member_table.my_id(), &mut self.survivor.running);
        let due: Vec<(MemberId, SocketAddr)> = member_table
            .live_profiles()
            .filter(|peer| peer.id != me && peer.has_liveness_connections())
            .filter(|peer| !self.suspicions.is_found_gone(peer.id, me) && !running.contains(now, &peer.id))
            .map(|peer| (peer.id, peer.address))
            .take(CHECKS_MAX - running.iter(now).count())
            .collect();
        due.iter().for_each(|&(id, address)| running.insert(now, id, address));
        due.into_iter().map(|(_, address)| address).collect()
    }

    /// Returns the checked peers at an address whose ports are closed. The engine must suspect each of them,
    /// and then call [`Detector::record_ports_closed`].
    pub fn handle_ports_closed(&mut self, now: Mono, address: SocketAddr) -> Vec<MemberId> {
        let running = &mut self.survivor.running;
        let peers: Vec<MemberId> =
            running.iter(now).filter(|(_, checked)| **checked == address).map(|(id, _)| *id).collect();
        for id in &peers {
            running.remove(id);
        }
        peers
    }
}
