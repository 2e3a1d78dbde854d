//! Liveness connections (`D16`): idle TCP connections that the host keeps to a few peers, to detect a killed
//! process immediately.

use std::net::SocketAddr;
use std::time::Duration;

use super::Gossip;
use crate::shared::budget::Class;
use crate::shared::member::{Accuser, Liveness, MemberId, Statement};
use crate::shared::output::{Output, SeedCheck};
use crate::shared::wire::{self, HEADER_BYTES, Header, Message};
use crate::time::Now;

/// The member at the other end of a liveness connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionPeer {
    pub id: MemberId,
    /// Whether the peer's operating system resets a killed process's connections instead of closing them.
    pub resets: bool,
}

impl Gossip {
    /// The members to which the host should keep a liveness connection. The list changes slowly, so polling
    /// it once a second is enough.
    pub fn connection_partners(&mut self) -> Vec<MemberId> {
        // Lock voters connect to each other, because they can continue without a voter only if they have
        // proof that its process has exited (`L14`).
        let me = self.member_table.my_id();
        let voters = self.locking.locks.term().map_or(&[][..], |term| &term.voters);
        let fellow_voters = if voters.contains(&me) { voters } else { &[] };
        self.detector.connection_partners(&self.member_table, fellow_voters)
    }

    /// The number of live peers with an open liveness connection to this member. Used by tests.
    pub fn connected_peer_count(&self) -> usize {
        self.member_table.live_ids().filter(|id| self.detector.has_connection(*id)).count()
    }

    /// The address for a liveness connection to this member.
    pub fn connection_address(&self, id: MemberId) -> Option<SocketAddr> {
        let address =
            self.member_table.profile(id).map(|p| p.address).or(self.forming.exits().address_of(id))?;
        Some(self.observed_addresses.stream_to(address))
    }

    /// Whether another member has witnessed the exit of `id`; `None` if checking its ports is of no more use.
    pub fn suspect_has_witness(&self, now: Now, id: MemberId) -> Option<bool> {
        let me = self.member_table.my_id();
        let is_late = || {
            !self.member_table.is_live(id) && self.detector.late_witness_statement(now.mono, id, me).is_some()
        };
        self.detector.has_other_witness(id, me).or_else(|| is_late().then_some(false))
    }

    /// Whether `id` has joined within the last seconds (`D21`).
    pub fn is_newcomer(&self, id: MemberId) -> bool {
        self.detector.is_newcomer(id)
    }

    /// Encodes the packet that identifies this member on a liveness connection. The host must encrypt it like
    /// a datagram.
    pub fn connection_preamble(&self, resets: bool) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + 1);
        wire::begin(&Header::new(self.label, self.member_table.my_id()), &mut bytes);
        bytes.push(u8::from(resets));
        bytes
    }

    /// Decodes a peer's [`Gossip::connection_preamble`]. Returns `None` if the packet is malformed or from
    /// another cluster.
    pub fn connection_peer(&self, plain: &[u8]) -> Option<ConnectionPeer> {
        let header = wire::peek_header(plain).ok()?;
        let flags = plain.get(HEADER_BYTES..)?.first()?;
        let is_valid = header.label == self.label && header.sender != MemberId::NONE;
        is_valid.then_some(ConnectionPeer { id: header.sender, resets: flags & 1 != 0 })
    }

    /// Records that the liveness connection to a member has opened or closed.
    pub fn handle_connection(&mut self, now: Now, id: MemberId, is_open: bool) {
        self.detector.handle_connection(now, id, is_open);
        self.with_forming(now, |forming, cx| forming.handle_connection(cx, id));
        self.report_missing_connection(id);
        self.report_missing_witnesses(now);
    }

    /// Records that a liveness connection to `id` was closed without a goodbye and without a reset. Call it
    /// before checking the ports.
    pub fn handle_connection_eof(&mut self, now: Now, id: MemberId) {
        self.detector.handle_connection_eof(now.mono, id, &self.member_table);
    }

    /// Tells the locks whether this member's own exit would go unwitnessed (`L26`).
    pub(super) fn report_missing_witnesses(&mut self, now: Now) {
        let (at, detector, member_table) = (self.locking.clock(now), &self.detector, &self.member_table);
        self.locking.locks.set_unwitnessed(at, || detector.lacks_witnesses(member_table));
    }

    /// Tells the locks whether the liveness connection to the member `id` is still missing. Without that
    /// connection, this member would not notice the exit of that member's process (`L12`).
    pub(crate) fn report_missing_connection(&mut self, id: MemberId) {
        let can_witness = self
            .member_table
            .profile(self.member_table.my_id())
            .is_some_and(|p| p.has_liveness_connections())
            && self
                .member_table
                .profile(id)
                .is_some_and(|p| p.has_liveness_connections() && !p.is_forwarded());
        let is_unwatched = can_witness && self.member_table.is_live(id) && !self.detector.has_connection(id);
        self.locking.locks.set_unwatched(id, is_unwatched);
    }

    /// Handles a liveness connection that has closed, when a port check could not show whether the peer's
    /// process has exited. The failure detector then probes the peer.
    pub fn handle_connection_broken(&mut self, now: Now, id: MemberId) {
        if !self.has_stopped() {
            self.detector.handle_connection_broken(now.mono, id, &self.member_table);
        }
    }

    /// Handles a liveness connection to `id` that was refused, or answered by another member, after `took`
    /// (`D21`).
    pub fn handle_connection_refused(&mut self, now: Now, id: MemberId, took: Duration) {
        if !self.has_stopped() {
            self.detector.handle_connection_refused(now.mono, id, took, &self.member_table);
            self.report_missing_witnesses(now);
        }
    }

    /// Queues outputs that ask the host to update its liveness connections, and to check the ports of members
    /// and seeds. Returns whether any output is queued.
    pub(super) fn queue_connection_checks(&mut self, now: Now) -> bool {
        if self.detector.take_new_partners() {
            self.output(Output::RefreshLivenessConnections);
        }
        for member in self.detector.take_port_checks() {
            self.output(Output::CheckPorts(member));
        }
        for check in self.with_forming(now, |forming, cx| forming.take_port_checks(cx)) {
            self.output(Output::CheckSeed(check));
        }
        for at in self.detector.take_survivor_checks(now.mono, &self.member_table) {
            // Behind NAT, the advertised address may refuse traffic although the peer runs.
            if self.observed_addresses.address_for(at) == at {
                let check = SeedCheck { at, requested_at: self.locking.clock(now), is_tcp_enough: false };
                self.output(Output::CheckSeed(check));
            }
        }
        !self.ready.is_empty()
    }

    /// Suspects the peers that were checked at `address`, because both ports refuse traffic there (`D19`).
    pub(super) fn handle_ports_closed(&mut self, now: Now, address: SocketAddr) {
        if self.has_stopped() {
            return;
        }
        for id in self.detector.handle_ports_closed(now.mono, address) {
            self.suspect_member(now, id, Accuser::new(self.member_table.my_id(), 0.0));
            self.detector.record_ports_closed(now.mono, id, &self.member_table);
        }
    }

    /// Handles the host's finding that a peer's process has exited. This member marks the peer as suspect,
    /// and tells the cluster that it witnessed the exit.
    pub fn handle_process_exited(&mut self, now: Now, id: MemberId) {
        if self.has_stopped() {
            return;
        }
        self.with_forming(now, |forming, cx| forming.handle_witness(cx, id, None));
        let me = self.member_table.my_id();
        let statement = self.detector.late_witness_statement(now.mono, id, me);
        statement.iter().for_each(|statement| self.count_witnesses(now, statement));
        if self.member_table.is_live(id) {
            self.log_process_exit(id);
            self.suspect_member(now, id, Accuser::witness(me));
        } else if let Some(statement) = statement {
            // A suspicion of a dead member is not gossiped, and only the locks need it.
            let voters = self.locks_term().map(|term| term.voters.clone()).unwrap_or_default();
            for to in voters.into_iter().filter(|to| ![me, id].contains(to)) {
                self.post(to, Message::Claims(vec![statement.clone()]), Class::Detector);
            }
        }
    }

    /// Confirms the exit of a newcomer that is already dead, once enough witnesses have reported it (`D21`).
    pub(super) fn count_witnesses(&mut self, now: Now, suspicion: &Statement) {
        if let Some(exit) = self.detector.record_witnesses(now.mono, suspicion)
            && self.member_table.status(exit.id) == Some((exit.incarnation, Liveness::Dead))
        {
            self.handle_exit_confirmed(now, &exit);
        }
    }

    /// Handles a peer's report that a member is dead because other members saw its process exit. The member
    /// first becomes a suspect here, with those witnesses as its accusers.
    pub(crate) fn handle_exit_reported(&mut self, now: Now, statement: &Statement) {
        let suspect = Statement { liveness: Liveness::Suspect, ..statement.clone() };
        self.handle_suspicion(now, &suspect);
        self.detector.handle_exit_reported(now, statement.id);
    }

    /// Handles a witnessed exit of a member that this member already considers dead. The locks need to know
    /// that its process has exited, and is not just unreachable.
    pub(crate) fn handle_exit_confirmed(&mut self, now: Now, statement: &Statement) {
        if self.detector.confirm_exit(statement.id) {
            self.rumors.put_statement(now, statement.clone(), &mut self.rng);
            self.update_locks_member(now, statement.id);
        }
    }

    /// Marks the member `id` as suspect, gossips the suspicion, and notifies the suspect directly (`D7`).
    /// `accuser` names this member and its evidence: a suspicion level (phi), or a witnessed process exit.
    pub(crate) fn suspect_member(&mut self, now: Now, id: MemberId, accuser: Accuser) {
        let Some((incarnation, liveness)) = self.member_table.status(id) else { return };
        if !liveness.is_live() {
            return;
        }
        let statement = Statement { id, incarnation, liveness: Liveness::Suspect, accusers: vec![accuser] };
        self.handle_suspicion(now, &statement);
        self.post(id, Message::Claims(vec![statement]), Class::Detector);
    }
}
