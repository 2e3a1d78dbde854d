//! The interface between the engine (`crate::gossip`) and the `Messenger` of `crates/messages`.
//!
//! The engine and the messenger each have their own mutex, so messages can be encoded, written and read while
//! the engine is busy. Sending a request or direct message takes the engine's mutex once, to look up the
//! recipient, and may wait for the engine to finish one step.
//!
//! The messenger depends on the engine for membership and datagrams. The engine supplies the live members
//! ([`View`]), reports departures and received datagrams ([`FromEngine`]), and sends messages that the
//! messenger's streams have not delivered ([`ToEngine`]). The host also connects the engine's hybrid logical
//! clock (`Gossip::hybrid_clock`) to the messenger's streams (`M23`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::RoundTrips;

use crate::shared::member::{MemberId, Tags};
use crate::shared::output::Event;
use crate::shared::wire::Message;
use crate::time::{Now, Wall};

/// Maximum time between refreshes of the messenger's membership snapshot ([`View`]) while messages are in
/// flight.
pub const VIEW_TTL: Duration = Duration::from_secs(1);
/// Minimum time between refreshes of the membership snapshot ([`View`]), unless a message is waiting for a
/// refresh. This lets one refresh cover a burst of joins.
pub const VIEW_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// What the messenger knows about another live member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    pub id: MemberId,
    /// Address at which the member accepts streams.
    pub address: SocketAddr,
    /// Whether the member is suspect. Callers do not wait for suspects.
    pub suspect: bool,
    /// When the member started, by its own clock.
    pub started: Wall,
}

/// A snapshot of the cluster's membership for the messenger. It is taken only if this member sends or
/// receives messages.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    /// When the snapshot was taken.
    pub now: Now,
    /// This member's ID, which changes when it rejoins as a new instance.
    pub me: MemberId,
    pub tags: Tags,
    /// The other live members.
    pub peers: Vec<Peer>,
    /// How long to wait for a response. See [`answer_wait`](crate::time::answer_wait).
    pub wait: Duration,
    /// The round trips to the peers.
    pub round_trips: RoundTrips,
}

/// Whether this event may make the messenger's membership snapshot ([`View`]) outdated.
pub fn changes_view(event: &Event) -> bool {
    matches!(
        event,
        Event::MemberJoined(_)
            | Event::MemberSuspected(_)
            | Event::MemberRefuted(_)
            | Event::MemberDied(_)
            | Event::MemberLeft(_)
            | Event::MemberUpdated(_)
            | Event::MemberRevived(_)
            | Event::MemberForgotten(_)
            | Event::Rejoined { .. }
    )
}

/// A notification from the engine, passed to `Messenger::handle_engine`.
#[derive(Clone, PartialEq, Debug)]
pub enum FromEngine {
    /// A message for the messenger (DIRECT, ANSWER, DONE or LEAVING) arrived by datagram from the member
    /// `name`.
    Received { from: MemberId, name: Arc<str>, message: Message },
    /// The engine could not send this message.
    Failed { to: MemberId, message: Message },
    /// The member `id` died, restarted or left. If `left` is set, it left gracefully and may still respond.
    Gone { id: MemberId, left: bool },
}

/// A request from the messenger, passed to `Gossip::handle_messenger`.
#[derive(Clone, PartialEq, Debug)]
pub enum ToEngine {
    /// Send this message in a datagram, or over one of the engine's streams if it is too large.
    Send { to: MemberId, message: Message },
    /// Tells the engine to delay announcing this member's leave. True while peers may still lack this
    /// member's broadcasts.
    Draining(bool),
    /// True while this leaving member is still responding to peers or waiting for acknowledgements.
    Busy(bool),
}
