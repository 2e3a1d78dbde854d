//! Finds the process to which a stream is opened (`H3`), and binds datagrams to their receiver (`H6`).

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::Body;

use super::Gossip;
use crate::member::{HAS_NOISE, MemberId};
use crate::wire::{HEADER_BOUND, Message};

/// This plain datagram, marked so that the host authenticates it for one process.
pub(crate) fn bind(plain: &[u8], to: MemberId) -> Option<Arc<[u8]>> {
    let [version, flags, rest @ ..] = plain else { return None };
    Some([&[*version, flags | HEADER_BOUND], rest, &to.0.to_le_bytes()].concat().into())
}

impl Gossip {
    /// The process that a stream to this address should reach. Of several records, a live one comes first,
    /// and then the newest.
    /// Returns [`MemberId::NONE`] if no member is known there.
    pub fn stream_receiver_at(&self, to: SocketAddr) -> MemberId {
        let records = self.roster.iter().map(|member| (member.id(), member.address()));
        let there = records.chain(self.pull_source).filter(|&(id, address)| {
            id != self.roster.my_id()
                && address.port() == to.port()
                && self.observed_addresses.stream_to(address) == to
        });
        let rank = |id: &MemberId| (self.roster.is_live(*id), self.roster.profile(*id).map(|p| p.generation));
        there.map(|(id, _)| id).max_by_key(rank).unwrap_or(MemberId::NONE)
    }

    /// The process to which the datagram of this message is bound. Grants, acknowledgements and answers refer
    /// to numbers that only their receiver has chosen, so a replay would mislead another member. Heartbeats
    /// and the like stay unbound, because they also find the process that has replaced their receiver.
    pub(crate) fn binding(&self, to: MemberId, message: &Message) -> Option<MemberId> {
        let is_personal = match message {
            Message::Locks(locks) => !matches!(locks.body, Body::Ask { .. } | Body::Term(_) | Body::Known),
            Message::Done { .. } | Message::Answer { .. } | Message::Leaving(_) | Message::Seen(_) => true,
            _ => false,
        };
        let has_noise = |id| self.roster.profile(id).is_some_and(|p| p.revision & HAS_NOISE != 0);
        (is_personal && has_noise(to) && has_noise(self.roster.my_id())).then_some(to)
    }
}
