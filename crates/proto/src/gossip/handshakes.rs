//! Makes sure that traffic is accepted only by the process that it is meant for. This covers streams (`H3`)
//! and those datagrams that would be harmful if replayed to another member (`H6`).

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::Body;

use super::Gossip;
use crate::shared::member::MemberId;
use crate::shared::wire::{HEADER_BOUND, Message};

/// Returns a copy of a plaintext datagram, marked so that the host authenticates it for the process `to`
/// only.
pub(crate) fn bind(plain: &[u8], to: MemberId) -> Option<Arc<[u8]>> {
    let [version, flags, rest @ ..] = plain else { return None };
    Some([&[*version, flags | HEADER_BOUND], rest, &to.0.to_le_bytes()].concat().into())
}

impl Gossip {
    /// Binds the datagrams that must not be replayed to their receiver's ID (`H6`). A host that has encryption keys
    /// calls it before the first datagram.
    pub fn enable_bound_datagrams(&mut self) {
        self.binds_datagrams = true;
    }

    /// The member that a stream to this address is expected to reach, or [`MemberId::NONE`] if there is none.
    /// If several members have the address, a live one is preferred, and then the newest generation.
    pub fn stream_receiver_at(&self, to: SocketAddr) -> MemberId {
        let records = self.member_table.iter().map(|member| (member.id(), member.address()));
        let candidates = records.chain(self.pull_source).filter(|&(id, address)| {
            id != self.member_table.my_id()
                && address.port() == to.port()
                && self.observed_addresses.stream_to(address) == to
        });
        let rank = |id: &MemberId| {
            (self.member_table.is_live(*id), self.member_table.profile(*id).map(|p| p.generation))
        };
        candidates.map(|(id, _)| id).max_by_key(rank).unwrap_or(MemberId::NONE)
    }

    /// Returns `to` if the message must be authenticated for that process only, or `None` if any member may
    /// accept it.
    ///
    /// Lock grants, acknowledgements and responses refer to numbers that their receiver chose, so replaying
    /// them to another member would mislead it. Heartbeats and similar messages are not restricted, because
    /// they must also reach a process that has replaced their receiver.
    pub(crate) fn restricted_receiver(&self, to: MemberId, message: &Message) -> Option<MemberId> {
        let needs_binding = match message {
            Message::Locks(locks) => !matches!(locks.body, Body::Ask { .. } | Body::Term(_) | Body::Known),
            Message::Done { .. } | Message::Answer { .. } | Message::Leaving(_) | Message::Seen(_) => true,
            Message::EventLoop(_) | Message::LocksAfter { .. } | Message::Writes(_) => true,
            Message::WritesAbsent(_) | Message::WritesCopied(_) => true,
            _ => false,
        };
        (needs_binding && self.binds_datagrams).then_some(to)
    }
}
