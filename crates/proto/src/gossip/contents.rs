//! Classifies a datagram's messages in one pass, for the checks that run before they are dispatched.

use std::net::SocketAddr;

use crate::membership::join::HOP_REFUSED;
use crate::shared::wire::{Cluster, HOP_COLD, Message};

/// A summary of a datagram's messages.
#[derive(Default)]
pub(super) struct DatagramSummary {
    /// Whether the datagram has a message of the join handshake. Such datagrams are accepted from unknown
    /// senders too.
    pub has_join_message: bool,
    /// Whether the datagram has an ACK that came directly, instead of through another member.
    pub has_direct_ack: bool,
    /// Whether the datagram has an address discovery query or response (`J7`).
    pub has_reach: bool,
    pub has_diff: bool,
    /// Whether the datagram belongs to an anti-entropy session. If so, outdated liveness statements in it are
    /// answered with a correction (`S6`).
    pub is_in_session: bool,
    /// Whether the datagram counts as anti-entropy traffic in the metrics.
    pub is_repair: bool,
    /// The address that the sender advertises in its first join request (HELLO).
    pub hello_address: Option<SocketAddr>,
    /// The first CLUSTER message, which identifies the sender's cluster or rejects a join.
    pub cluster: Option<Cluster>,
    /// The sender's wall clock, from its first CLOCK_REPORT.
    pub wall_ms: Option<u64>,
}

impl DatagramSummary {
    pub fn of(messages: &[Message]) -> DatagramSummary {
        let mut contents = DatagramSummary::default();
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
            | Message::LoopbackRejected { .. }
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
