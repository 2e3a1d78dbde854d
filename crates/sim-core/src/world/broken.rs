//! Rules that a trial can break, to show that its checks notice it.

use hearsay_messages::REQUEST_TOPIC;
use hearsay_proto::Gossip;
use hearsay_proto::member::{Liveness, MemberId};
use hearsay_proto::messenger_interface::ToEngine;
use hearsay_proto::wire::Message;

use super::World;

/// The kind of datagram that asks for missing messages.
const REPEAT: u8 = 34;

/// A rule that is broken on purpose: the checks must notice it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Broken {
    /// Members keep broadcasts for a second instead of a minute.
    Retention,
    /// Members forget which requests they have answered, and run them again.
    Numbers,
    /// Members believe the sender that what it has skipped is not for them.
    Judging,
    /// Nobody hears which messages others lack.
    Repair,
    /// Members forget which mail they have taken, without a bound for older numbers.
    Mail,
    /// Members leave before the others have their broadcasts, and nobody hears how far their logs went.
    Farewell,
    /// Members that have announced their leave reject no request any more, neither on a stream nor by
    /// datagram.
    Refusals,
}

impl Broken {
    /// All of them, by the names that the command line has for them.
    pub const ALL: [(&str, Broken); 7] = [
        ("retention", Broken::Retention),
        ("numbers", Broken::Numbers),
        ("judging", Broken::Judging),
        ("repair", Broken::Repair),
        ("bound", Broken::Mail),
        ("farewell", Broken::Farewell),
        ("refusals", Broken::Refusals),
    ];
}

impl World {
    /// Whether the broken rule keeps this wish of a host's messenger from the state machine.
    pub(super) fn drops_wish(&self, host: usize, wish: &ToEngine) -> bool {
        match (self.broken, wish) {
            (Some(Broken::Farewell), ToEngine::Draining(_)) | (Some(Broken::Refusals), ToEngine::Busy(_)) => {
                true
            }
            (Some(Broken::Refusals), ToEngine::Send { message: Message::Direct { topic, .. }, .. }) => {
                &**topic == REQUEST_TOPIC && self.has_announced_leave(host)
            }
            _ => false,
        }
    }

    /// Whether it keeps this datagram from the messenger of a host.
    pub(super) fn drops_messenger_datagram(&self, host: usize, from: MemberId, message: &[u8]) -> bool {
        let is_peer = |gossip: &Gossip| gossip.peers().iter().any(|peer| peer.id == from);
        match self.broken {
            Some(Broken::Repair) => message.first() == Some(&REPEAT),
            Some(Broken::Farewell) => !self.gossip(host).is_some_and(is_peer),
            _ => false,
        }
    }

    /// Whether it keeps a host from writing to its streams.
    pub(super) fn drops_frames(&self, host: usize) -> bool {
        self.broken == Some(Broken::Refusals) && self.has_announced_leave(host)
    }

    fn has_announced_leave(&self, host: usize) -> bool {
        self.gossip(host).and_then(Gossip::me).is_some_and(|me| me.liveness == Liveness::Left)
    }
}
