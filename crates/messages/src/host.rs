//! The interface between the messenger and its host: the runtime or the simulator.

use std::net::SocketAddr;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::Peer;
use hearsay_proto::output::Event;

use crate::chunk::Seal;
use crate::exchange::ExchangeEvent;

/// Receives the delivered messages, in order.
pub trait Sink {
    /// Delivers a message of a subscribed topic.
    fn message(&mut self, from: &str, topic: &str, payload: &[u8]);
    /// Delivers a message with its trace context, which has not been validated yet.
    fn traced(&mut self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        let _ = context;
        self.message(from, topic, payload);
    }
    /// An event about an inbound or outbound request.
    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        let _ = event;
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
    /// The slowest member has a large backlog. The caller should wait for [`MessengerAction::Drained`].
    pub backlogged: bool,
    /// A chunk was full and has been flushed: check [`Messenger::take_ready`](crate::Messenger::take_ready).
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
    /// Close this stream once all frames taken for it are written.
    Close {
        /// The peer at the other end.
        to: MemberId,
        stream: u64,
    },
    /// Frames are queued for the reverse direction of the stream that this peer opened: write
    /// [`Messenger::next_reverse_frame`](crate::Messenger::next_reverse_frame).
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
        /// Kind, length and body.
        message: Vec<u8>,
    },
    /// Emit this event to the application.
    Emit(Event),
    /// The slowest member's backlog has fallen below the low-water mark, so callers may resume.
    Drained,
}
