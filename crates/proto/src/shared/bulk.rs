//! The interface through which the relay tree (`T15`) and anti-entropy (`S9`) send large volumes of state.
//! They use streams, because datagrams have no congestion control.

use hearsay_base::RoundTrip;

use crate::shared::member::MemberId;
use crate::shared::output::StreamId;
use crate::shared::wire::Message;

/// Whether a stream can accept another frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamState {
    Connecting,
    Ready,
    /// The previous frame is waiting for bandwidth or for the receiver.
    Busy,
    Closed,
}

/// Access to this member's streams, implemented by the engine.
pub trait BulkStreams {
    /// Returns this member's stream to `to`, opening it if necessary. Returns `None` if `to` lacks the
    /// `capability` bit, or if too many streams are open.
    fn open(&mut self, to: MemberId, capability: u64) -> Option<StreamId>;
    /// The round trip to the member `to`.
    fn round_trip(&self, to: MemberId) -> RoundTrip;
    fn state(&self, stream: StreamId) -> StreamState;
    /// Sends the messages as one frame of less than 64 KiB. The stream must be [`StreamState::Ready`].
    fn send(&mut self, stream: StreamId, messages: Vec<Message>);
}
