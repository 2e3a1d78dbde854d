//! Lines (`D16`): idle connections that the host keeps to some members, to notice at once when their
//! processes are killed.

use std::net::SocketAddr;

use super::Gossip;
use crate::budget::Class;
use crate::member::{Accuser, Claim, Liveness, MemberId};
use crate::output::Output;
use crate::time::Now;
use crate::wire::{self, HEADER_BYTES, Header, Message};

/// The member at the other end of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionPeer {
    pub id: MemberId,
    /// Whether that member's system resets the connections of a killed process instead of closing them.
    pub resets: bool,
}

impl Gossip {
    /// The members to which the host is to keep a line. They change slowly, so it need not ask more than once
    /// a second.
    pub fn connection_partners(&mut self) -> Vec<MemberId> {
        // Voters of locks go on without others only if they know for certain that these have ended (`L14`).
        let me = self.roster.my_id();
        let voters = self.locking.locks.term().map_or(&[][..], |term| &term.voters);
        let close = if voters.contains(&me) { voters } else { &[] };
        self.detector.connection_partners(&self.roster, close)
    }

    /// The address to which a line to this member is opened.
    pub fn connection_address(&self, id: MemberId) -> Option<SocketAddr> {
        let address = self.roster.profile(id).map(|p| p.address).or(self.exits.address_of(id))?;
        Some(self.observed_addresses.stream_to(address))
    }

    /// The packet by which this member names itself on a line. The host is to encrypt it like a datagram.
    pub fn connection_greeting(&self, resets: bool) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + 1);
        wire::begin(&Header::new(self.label, self.roster.my_id()), &mut bytes);
        bytes.push(u8::from(resets));
        bytes
    }

    /// The member that has sent this [`Gossip::connection_greeting`]. None if it belongs to another cluster
    /// or the packet is malformed.
    pub fn connection_peer(&self, plain: &[u8]) -> Option<ConnectionPeer> {
        let header = wire::peek_header(plain).ok()?;
        let flags = plain.get(HEADER_BYTES..)?.first()?;
        let fits = header.label == self.label && header.sender != MemberId::NONE;
        fits.then_some(ConnectionPeer { id: header.sender, resets: flags & 1 != 0 })
    }

    /// A line to this member was opened or has ended.
    pub fn handle_connection(&mut self, now: Now, id: MemberId, is_open: bool) {
        self.detector.handle_connection(now, id, is_open);
        self.update_unwatched(id);
    }

    /// Tells the locks whether this member still lacks the line by which it would witness the exit of another
    /// one (`L12`).
    pub(crate) fn update_unwatched(&mut self, id: MemberId) {
        let can_witness =
            self.roster.profile(self.roster.my_id()).is_some_and(|p| p.has_liveness_connections())
                && self.roster.profile(id).is_some_and(|p| p.has_liveness_connections() && !p.is_forwarded());
        let is_unwatched = can_witness && self.roster.is_live(id) && !self.detector.has_connection(id);
        self.locking.locks.set_unwatched(id, is_unwatched);
    }

    /// A line has ended, and the member's ports do not show whether its process has ended, too. The failure
    /// detector will ask the member.
    pub fn handle_connection_broken(&mut self, now: Now, id: MemberId) {
        if !self.has_stopped() {
            self.detector.probe_if_live(now.mono, id, &self.roster);
        }
    }

    /// Queues the connections that the host must try. Returns whether there are any.
    pub(super) fn queue_checks(&mut self, now: Now) -> bool {
        if self.detector.take_new_partners() {
            self.output(Output::RefreshLines);
        }
        for member in self.detector.take_port_checks() {
            self.output(Output::CheckPorts(member));
        }
        for check in self.take_seed_checks(now) {
            self.output(Output::CheckSeed(check));
        }
        !self.ready.is_empty()
    }

    /// The host has found that the process of a member has ended. This member becomes a witness of that.
    pub fn handle_process_exited(&mut self, now: Now, id: MemberId) {
        if self.has_stopped() {
            return;
        }
        self.record_exit_witness(now, id, None);
        if self.roster.is_live(id) {
            self.log_process_exit(id);
            self.accuse_as(now, id, Accuser::witness(self.roster.my_id()));
        }
    }

    /// Handles the claim that a member is dead because witnesses have seen its process end. It counts as an
    /// accusation by these witnesses.
    pub(crate) fn handle_exit_reported(&mut self, now: Now, claim: &Claim) {
        let suspect = Claim { liveness: Liveness::Suspect, ..claim.clone() };
        self.handle_suspicion(now, &suspect);
        self.detector.handle_exit_reported(now, claim.id);
    }

    /// The claim that a member is dead has the mark of witnesses, and the member already counts as dead here
    /// without it. Locks need it.
    pub(crate) fn handle_exit_confirmed(&mut self, now: Now, claim: &Claim) {
        if self.detector.confirm_exit(claim.id) {
            self.rumors.put_claim(now, claim.clone(), &mut self.rng);
            self.update_locks_member(now, claim.id);
        }
    }

    /// Accuses a member: spreads that, and tells the member itself (`D7`). `accuser` is this member, with its
    /// phi or as a witness.
    pub(crate) fn accuse_as(&mut self, now: Now, id: MemberId, accuser: Accuser) {
        let Some((incarnation, liveness)) = self.roster.status(id) else { return };
        if !liveness.is_live() {
            return;
        }
        let claim = Claim { id, incarnation, liveness: Liveness::Suspect, accusers: vec![accuser] };
        self.handle_suspicion(now, &claim);
        self.post(id, Message::Claims(vec![claim]), Class::Detector);
    }
}
