//! The interface between the messenger and its host: the runtime or the simulator.

use std::net::SocketAddr;

use hearsay_base::time::{Mono, Stamp};
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::Peer;
use hearsay_proto::output::Event;

use crate::chunk::Seal;
use crate::exchange::ExchangeEvent;

/// Receives the messages that the messenger delivers to the application, in each sender's order.
pub trait Sink {
    /// Delivers a message of a subscribed topic.
    fn message(&mut self, from: &str, topic: &str, payload: &[u8]);
    /// Delivers a message with its trace context, which has not been validated yet.
    fn traced(&mut self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        let _ = context;
        self.message(from, topic, payload);
    }
    /// Delivers an event about an inbound or outbound RPC request.
    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        let _ = event;
    }
    /// Reports a peer's newest stamp, which has not been validated yet. The member's clock must observe it before
    /// the application gets a later message (`M23`).
    fn stamp(&mut self, stamp: Stamp) {
        let _ = stamp;
    }
}

/// The context needed to deliver messages: the time, the decryption keys and the sink.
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
    /// Too many bytes are queued for the slowest peer. The caller should wait for
    /// [`MessengerAction::Drained`] before it publishes more.
    pub backlogged: bool,
    /// This message filled a chunk, which was queued for sending immediately. The host must check
    /// [`Messenger::take_ready`](crate::Messenger::take_ready).
    pub full: bool,
}

/// An I/O operation or event that the host must carry out.
#[derive(Clone, PartialEq, Debug)]
pub enum MessengerAction {
    /// Open a stream to this peer, then call [`Messenger::handle_opened`](crate::Messenger::handle_opened) or
    /// [`Messenger::handle_closed`](crate::Messenger::handle_closed).
    Open {
        peer: Peer,
        /// Identifies the stream in later calls.
        stream: u64,
    },
    /// Close this outgoing stream, after writing all frames that the host has already taken for it.
    Close {
        /// The peer at the other end.
        to: MemberId,
        stream: u64,
    },
    /// Control frames must be sent back to this peer, on the stream that the peer opened. The host gets them
    /// from [`Messenger::next_reverse_frame`](crate::Messenger::next_reverse_frame).
    WriteReverse(MemberId),
    /// Close this incoming stream, which makes the peer reconnect.
    CloseIncoming {
        /// The member that opened the stream.
        from: MemberId,
        stream: u64,
    },
    /// Send this message in a datagram of its own.
    Send {
        to: SocketAddr,
        /// The encoded message: its kind, length and body.
        message: Vec<u8>,
    },
    /// Emit this event to the application.
    Emit(Event),
    /// Backpressure has ended: the send queue of the slowest peer is short again, so callers may resume
    /// publishing.
    Drained,
}
