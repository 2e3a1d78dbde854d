//! Classifies a datagram's messages in one pass, for the checks that run before they are dispatched.

use std::net::SocketAddr;

use crate::join::HOP_REFUSED;
use crate::wire::{Cluster, HOP_COLD, Message};

/// A summary of a datagram's messages.
#[derive(Default)]
pub(super) struct Contents {
    /// Whether it has a join message. Such datagrams are accepted from unknown senders too.
    pub has_join_message: bool,
    /// Whether it has an ACK that was not relayed.
    pub has_direct_ack: bool,
    /// Whether it has a REACH, which is an address query or its response (`J7`).
    pub has_reach: bool,
    pub has_diff: bool,
    /// Whether it belongs to an anti-entropy session, in which case `S6` applies to its claims.
    pub is_in_session: bool,
    /// Whether it counts as anti-entropy traffic.
    pub is_repair: bool,
    /// The advertised address in its first HELLO.
    pub hello_address: Option<SocketAddr>,
    /// Its first CLUSTER message.
    pub cluster: Option<Cluster>,
    /// The sender's wall clock, from its first CLOCK_REPORT.
    pub wall_ms: Option<u64>,
}

impl Contents {
    pub fn of(messages: &[Message]) -> Contents {
        let mut contents = Contents::default();
        messages.iter().for_each(|message| contents.add(message));
        contents.is_repair |= contents.is_in_session;
        contents
    }

    fn add(&mut self, message: &Message) {
        match message {
            Message::Hello { member, .. } => {
                self.has_join_message = true;
                self.hello_address.get_or_insert(member.address());
            }
            Message::Challenge { .. }
            | Message::Welcome { .. }
            | Message::Record { hop: HOP_REFUSED, .. } => {
                self.has_join_message = true;
            }
            Message::Cluster(cluster) => {
                self.has_join_message |= cluster.refused;
                self.cluster.get_or_insert_with(|| cluster.clone());
            }
            Message::Reach { asks, .. } => {
                self.has_reach = true;
                self.has_join_message |= !asks;
            }
            Message::ClockReport { wall_ms } => _ = self.wall_ms.get_or_insert(*wall_ms),
            Message::Ack { origin: None, .. } => self.has_direct_ack = true,
            Message::Diff { .. } => (self.has_diff, self.is_in_session) = (true, true),
            Message::IHave { repair: true, .. } | Message::Want { repair: true, .. } => {
                self.is_in_session = true
            }
            Message::Walk { .. }
            | Message::List { .. }
            | Message::PartialList { .. }
            | Message::Record { hop: HOP_COLD, .. } => self.is_repair = true,
            _ => {}
        }
    }
}
