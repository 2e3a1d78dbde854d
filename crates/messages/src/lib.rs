//! Messaging between members: broadcasts (pub/sub), direct messages, requests (RPC) and queries, over
//! dedicated streams. The rules (`M1` to `M22`) are in `docs/protocol/messaging.md`.
//!
//! [`Messenger`] is a state machine without sockets or a clock. It runs beside the *engine*,
//! [`hearsay_proto::gossip::Gossip`].
//!
//! An *instance* is one process of a member, from start to exit. A *reliable message* is a direct message
//! that is retried until it is acknowledged; metrics call it "mail". A member's *position* in a log is
//! the number of the next message that it expects.
//!
//! The *host*, which is the runtime or the simulator, does all I/O and drives the messenger as follows:
//! - Call [`Messenger::set_view`] before the first message, sent or received, and after each change of the
//!   live members.
//! - Call [`Messenger::tick`] at [`Messenger::deadline`] or when [`Messenger::needs_tick`]. It returns the
//!   actions to carry out.
//! - Call [`Messenger::take_for_engine`] and [`Messenger::handle_engine`] after every call of either state
//!   machine.
//! - On [`MessengerAction::Open`]: connect, send [`hello`], and pass the response to
//!   [`Messenger::handle_opened`]. Pass later frames to [`Messenger::handle_reverse_frame`].
//! - After every call: for each member of [`Messenger::take_ready`], write [`Messenger::next_frame`] until it
//!   returns `None`.
//! - On an accepted stream: respond with [`Messenger::accept`], pass frames to [`Messenger::handle_frame`]
//!   and announced chunks to [`Messenger::handle_chunk`], and write [`Messenger::next_reverse_frame`].
//!   Report a chunk that has arrived only in part to [`Messenger::handle_partial_chunk`].
#![forbid(unsafe_code)]

mod chunk;
mod context;
mod delivery_acks;
mod drain;
mod exchange;
mod frames;
mod host;
mod incoming;
mod interest;
mod link;
mod log;
mod messenger;
mod peer_topics;
mod pending_topics;
mod queue;
mod ring;
mod sent;
mod settings;
mod skipped;
mod subscriptions;
mod transfer;

pub use chunk::{Chunk, ChunkName, Malformed, Seal, topic_hash};
pub use context::{CONTEXT_BYTES_MAX, CONTEXT_TOPIC};
pub use exchange::{ExchangeEvent, FailureReason, REQUEST_TOPIC, REQUESTS_MAX, status};
pub use frames::{Announced, ChunkHead, DatagramMessage, Head, KINDS, Scope, hello};
pub use host::{MessengerAction, Published, Sink};
pub use messenger::Messenger;
pub use queue::Frame;
pub use settings::Settings;
