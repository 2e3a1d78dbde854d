//! Keeps each datagram within the MTU of the path to its destination.

use std::net::SocketAddr;

use super::Gossip;
use crate::shared::budget::{Class, DATAGRAM_OVERHEAD};
use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::shared::wire::{HEADER_BYTES, HOP_COLD, Message, STATEMENTS_MAX};
use crate::time::Now;

/// The encoded size of an MTU probe without its padding bytes: a PING and an empty PADDING message.
const PROBE_BYTES: usize = 7 + 3;

impl Gossip {
    /// The maximum payload of a datagram to this address, in bytes. Call it only if
    /// [`Config::base_max_payload`](crate::Config::base_max_payload) is too small, because the first call for
    /// an address starts MTU discovery.
    pub(super) fn max_payload_to(&mut self, to: SocketAddr) -> usize {
        let bytes = self.mtu.bytes_max_to(to, &mut self.rng);
        bytes.saturating_sub(self.config.seal_bytes + HEADER_BYTES)
    }

    /// Whether a message of `bytes` fits in a datagram to this member.
    pub(super) fn fits_in_datagram_to(&mut self, to: MemberId, bytes: usize) -> bool {
        bytes <= self.config.base_max_payload()
            || self.address_of(to).is_some_and(|address| bytes <= self.max_payload_to(address))
    }

    /// Splits an oversized message into parts that fit in a datagram on any network path. A record is
    /// replaced by an announcement of its ID, so that the receiver fetches it over a stream. A message that
    /// cannot be split is dropped and counted.
    pub(super) fn split_message(&mut self, message: Message) -> Vec<Message> {
        let max_payload = self.config.base_max_payload();
        let ids_max = max_payload.saturating_sub(4) / 6;
        let of_ids = |ids: Vec<RumorId>, make: &dyn Fn(Vec<RumorId>) -> Message| {
            if ids.len() > ids_max {
                ids.chunks(ids_max).map(|ids| make(ids.to_vec())).collect()
            } else {
                Vec::new()
            }
        };
        let parts = match message {
            Message::Record { hop, record } => {
                let id = self.member_table.hasher().rumor(&record);
                vec![Message::IHave { repair: hop == HOP_COLD, large: true, ids: vec![id] }]
            }
            Message::IHave { repair, large, ids } => {
                of_ids(ids, &|ids| Message::IHave { repair, large, ids })
            }
            Message::Want { repair, large, ids } => of_ids(ids, &|ids| Message::Want { repair, large, ids }),
            Message::Poll(ids) => of_ids(ids, &Message::Poll),
            Message::Seen(ids) => of_ids(ids, &Message::Seen),
            // A liveness statement takes up to 39 bytes, so `STATEMENTS_MAX / 16` statements fit in any datagram.
            Message::Claims(statements) if statements.len() > STATEMENTS_MAX / 16 => statements
                .chunks(STATEMENTS_MAX / 16)
                .map(|statements| Message::Claims(statements.to_vec()))
                .collect(),
            _ => Vec::new(),
        };
        if parts.is_empty() {
            self.traffic.dropped_overload += 1;
        }
        parts
    }

    /// Records a peer's requests for records. A repeated request means that the response was lost, which may
    /// indicate that the path MTU has shrunk.
    pub(super) fn record_requests_for_mtu(&mut self, from: MemberId, ids: &[RumorId]) {
        let Some(address) = self.address_of(from) else { return };
        for &id in ids {
            self.mtu.record_answer(address, from, id, &mut self.rng);
        }
    }

    /// Sends the next MTU probe, if one is due.
    pub(super) fn send_mtu_probe(&mut self, now: Now) {
        let Some((seq, to, bytes)) = self.mtu.handle_timeout(now.mono) else { return };
        let zeros = bytes.saturating_sub(self.config.seal_bytes + HEADER_BYTES + PROBE_BYTES);
        let messages = vec![Message::Ping { seq, origin: None }, Message::Padding { bytes: zeros }];
        self.budget.spend(now.mono, Class::Repair, bytes + DATAGRAM_OVERHEAD);
        if let Some(probe) = self.encode(messages) {
            self.transmit(to, probe);
        }
    }
}
