//! The interface between the messenger and its host: the runtime or the simulator.

use std::net::SocketAddr;

use hearsay_base::time::Mono;
use hearsay_proto::border::Peer;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::Event;

use crate::chunk::Seal;
use crate::exchange::ExchangeEvent;

/// Receives the delivered messages, in order.
pub trait Sink {
    /// A message of a topic subscribed to.
    fn message(&mut self, from: &str, topic: &str, payload: &[u8]);
    /// The same for a message that came with a trace context, which is not validated yet.
    fn traced(&mut self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        let _ = context;
        self.message(from, topic, payload);
    }
    /// An event about an inbound or outbound request.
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

/// The result of [`Messenger::publish`](crate::Messenger::publish).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Published {
    /// Number of the message in this member's log.
    pub number: u64,
    /// The slowest member is far behind: wait for [`MessengerAction::Drained`].
    pub backlogged: bool,
    /// A chunk was full and has been flushed: check [`Messenger::take_ready`](crate::Messenger::take_ready).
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
    /// Frames are queued for the reverse direction of the stream that this peer opened: write
    /// [`Messenger::next_reverse_frame`](crate::Messenger::next_reverse_frame).
    WriteReverse(MemberId),
    /// Close this incoming stream. Its opener then opens a new one.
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
    /// Emit this event to the application.
    Emit(Event),
    /// The backlog of the slowest member has mostly been written: callers may resume.
    Drained,
}
