//! Bulk transfers: how the relay tree (`T15`) and anti-entropy (`S9`) use streams, which have congestion
//! control, for large amounts of state.

use crate::member::MemberId;
use crate::output::StreamId;
use crate::wire::Message;

/// Whether a stream can take a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamState {
    Connecting,
    Ready,
    /// The previous frame is waiting for bandwidth or for the receiver.
    Busy,
    Closed,
}

/// The streams of a member. The engine implements it.
pub trait BulkStreams {
    /// Returns this member's stream to `to`, and opens it if necessary. None if `to` lacks the `capability`,
    /// which is a bit of its revision, or if too many streams are open.
    fn open(&mut self, to: MemberId, capability: u64) -> Option<StreamId>;
    fn state(&self, stream: StreamId) -> StreamState;
    /// Sends the messages as one frame of less than 64 KiB. The stream must be [`StreamState::Ready`].
    fn send(&mut self, stream: StreamId, messages: Vec<Message>);
}
