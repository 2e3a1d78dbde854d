//! Finds out which member runs at a seed address if seeds respond from other addresses (`J8`).
//!
//! A CHALLENGE does not say which HELLO it answers. The ACK of a PING does, so each seed address gets a PING
//! with its own sequence number.

use std::net::SocketAddr;

use super::{HelloReason, Join, JoinAction};
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::Mono;

impl Join {
    /// Records a WELCOME from `address`, in a handshake that began with a HELLO to `target`. If the two differ,
    /// `target` is a guess, and must not count as reached in the census (`J11`).
    pub(super) fn record_seed_welcome(&mut self, address: SocketAddr, target: SocketAddr, by: MemberId) {
        // A member contacts the owner of its port before any seed, so that match is no guess.
        if address == target || self.seeds.is_port_owner_address(target) {
            return self.seeds.record_welcome(target, by);
        }
        self.seeds.expect_aliases(target);
        let is_candidate = |at: SocketAddr, target, reason| at == target && reason == HelloReason::Seed;
        let candidates = self.pending.iter().filter(|(at, p)| is_candidate(**at, p.target, p.reason));
        for at in candidates.map(|(at, _)| *at).collect::<Vec<_>>() {
            self.ping_possible_alias(at);
        }
    }

    /// Handles an unexpected CHALLENGE from a live member. That member may be answering for a seed address that it has
    /// taken over, as a worker does when the owner of its port exits.
    pub(super) fn identify_unanswered_seeds(&mut self, now: Mono) {
        let unanswered = self.pending.iter().filter(|(_, hello)| hello.awaits_seed(now, self.join_timeout));
        for at in Vec::from_iter(unanswered.map(|(at, _)| *at)) {
            self.seeds.expect_aliases(at);
            self.ping_possible_alias(at);
        }
    }

    /// Pings `to` to identify the member there, if any seed has responded from another address.
    pub(super) fn ping_possible_alias(&mut self, to: SocketAddr) {
        if let Some(seq) = self.seeds.track_alias_ping(to, || self.cookies.ping_seq(to)) {
            self.actions.push_back(JoinAction::SendTo { to, message: Message::Ping { seq, origin: None } });
        }
    }

    /// Handles the ACK of a known member. Returns whether it answers a PING to a seed address.
    pub fn handle_ack(&mut self, from: MemberId, seq: u32) -> bool {
        let Some(address) = self.seeds.take_alias_ping(seq) else { return false };
        self.seeds.record_welcome(address, from);
        true
    }
}
