//! What the host of a messenger gives to it, and does for it.

use std::net::SocketAddr;

use hearsay_base::time::Mono;
use hearsay_proto::border::Peer;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::Event;

use crate::chunk::Seal;
use crate::exchange::ExchangeEvent;

/// Takes the delivered messages, in order.
pub trait Sink {
    /// A message of a topic subscribed to.
    fn message(&mut self, from: &str, topic: &str, payload: &[u8]);
    /// The same for a message that came with a trace context, which is not validated yet.
    fn traced(&mut self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        let _ = context;
        self.message(from, topic, payload);
    }
    /// News of a request, of this member or to it.
    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        let _ = event;
    }
}

/// Where delivered messages go, with the time and the keys that open them.
pub struct Delivery<'a> {
    pub now: Mono,
    pub seal: &'a dyn Seal,
    pub sink: &'a mut dyn Sink,
}

/// What the caller of [`Messenger::publish`](crate::Messenger::publish) learns of its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Published {
    /// Number of the message in this member's log.
    pub number: u64,
    /// The slowest member is far behind: wait for [`MessengerAction::Drained`].
    pub backlogged: bool,
    /// A chunk is full and leaves at once: look at [`Messenger::take_ready`](crate::Messenger::take_ready).
    pub full: bool,
}

/// What the host must do.
#[derive(Clone, PartialEq, Debug)]
pub enum MessengerAction {
    /// Connect a stream to this member; answer with [`Messenger::handle_opened`](crate::Messenger::handle_opened) or [`Messenger::handle_closed`](crate::Messenger::handle_closed).
    Open {
        peer: Peer,
        /// Number of the stream in later calls.
        stream: u64,
    },
    /// Close this stream once all frames taken for it are written.
    Close {
        /// The member to which the stream leads.
        to: MemberId,
        stream: u64,
    },
    /// Frames wait to go back on the stream that this member opened: write [`Messenger::next_reverse_frame`](crate::Messenger::next_back).
    WriteReverse(MemberId),
    /// End this stream. The member that opened it then opens another one.
    CloseIncoming {
        /// The member that opened the stream.
        from: MemberId,
        stream: u64,
    },
    /// Send this message as the only one of a datagram.
    Send {
        to: SocketAddr,
        /// Kind, length and body.
        message: Vec<u8>,
    },
    /// Tell the user.
    Emit(Event),
    /// The slowest member has taken most of what waited for it: callers may go on.
    Drained,
}
