//! What crosses the border between the engine (`crate::gossip`) and the messages of a member (`Messenger` in
//! `crates/messages`). They are two state machines with a lock each, so that messages are encoded, written
//! and read without the engine's lock. A request or a direct message takes that lock once, to look up its
//! recipient, and can then wait for one turn of the engine.
//!
//! The engine knows the members and has datagrams; messages need both. So the engine tells who lives
//! ([`View`]), who is gone, and what came by datagram ([`FromEngine`]), and sends what no stream has carried
//! ([`ToEngine`]).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::member::{MemberId, Tags};
use crate::output::Event;
use crate::time::{Now, Wall};
use crate::wire::Message;

/// Longest time between two reads of the [`View`] while messages are in flight.
pub const VIEW_TTL: Duration = Duration::from_secs(1);
/// Least time between two readings, unless a message waits for one. When many members join at once, one
/// reading covers all of them.
pub const VIEW_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Another living member as messages know it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    pub id: MemberId,
    /// Address at which the member accepts streams.
    pub address: SocketAddr,
    /// Whether the member is suspect, so that callers do not wait for it.
    pub suspect: bool,
    /// When the member started, by its own clock.
    pub started: Wall,
}

/// What the engine knows of the members. A member that sends and receives no messages never reads it.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    /// When it was read.
    pub now: Now,
    /// This member. Its id is new when it began a new run.
    pub me: MemberId,
    pub tags: Tags,
    /// The other living members.
    pub peers: Vec<Peer>,
    /// How long an answer may take; see `answer_wait`.
    pub wait: Duration,
}

/// Whether this event can mean that a new [`View`] differs from the last one.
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

/// What the engine has for messages, for `Messenger::handle_engine`.
#[derive(Clone, PartialEq, Debug)]
pub enum FromEngine {
    /// A DIRECT, ANSWER, DONE or LEAVING from the member `name` arrived by datagram.
    Received { from: MemberId, name: Arc<str>, message: Message },
    /// This could not be sent.
    Failed { to: MemberId, message: Message },
    /// This run of a member has died or was replaced or, with `left`, it has left and may still answer.
    Gone { id: MemberId, left: bool },
}

/// What messages have for the engine, for `Gossip::handle_messages`.
#[derive(Clone, PartialEq, Debug)]
pub enum ToEngine {
    /// Send this by datagram, or over a stream of the engine if it is long.
    Send { to: MemberId, message: Message },
    /// True while this member is leaving and peers may still lack its broadcasts: the leave must not be
    /// announced yet.
    Draining(bool),
    /// This member leaves, and answers others or waits for acknowledgements (true), or has finished (false).
    Busy(bool),
}
