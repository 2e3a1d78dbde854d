//! Messages between members: a log per sender, carried by streams of their own. The rules `M1` to `M21` are in
//! `docs/protocol/messaging.md`.
//!
//! [`Messenger`] is the state machine of all messages of a member, beside [`hearsay_proto::gossip::Gossip`] and without a socket or a clock. It has the
//! log of this member and those of others, and an `Exchange` for messages to one member, requests and queries. How the host drives it:
//! - [`Messenger::set_view`] before the first message, sent or received, and then after each change of the living members.
//! - [`Messenger::turn`] at [`Messenger::deadline`] or when [`Messenger::needs_tick`]. It returns what the host must do.
//! - [`Messenger::take_for_engine`] and [`Messenger::handle_engine`] after every call of either state machine.
//! - [`MessengerAction::Open`]: connect, send [`hello`], hand in the answer by [`Messenger::handle_opened`]. What comes back later goes to
//!   [`Messenger::handle_reverse_frame`].
//! - After every call: for each member of [`Messenger::take_ready`] write [`Messenger::next_frame`] until there is none.
//! - A stream was accepted: answer [`Messenger::accept`], hand in frames by [`Messenger::handle_frame`] and, where it says so, the chunk
//!   behind them by [`Messenger::handle_chunk`]; write [`Messenger::next_reverse_frame`].
//!
//! Each component owns its state, and `messenger/` hands inputs to them. What members say goes through these:
//! - `own.rs` has the log of this member, `others.rs` those of others, `kept.rs` the chunks of both, and `chunk.rs` and `frames.rs` the bytes
//! - `ring.rs` knows whom a chunk reaches, `link.rs` a stream to another member with its `queue.rs`, `incoming.rs` a stream from one
//! - `subscriptions.rs` has the topics of this member, `wants.rs` those of others, `interest.rs` and `skipped.rs` what is passed on and what not
//! - `news.rs`, `reached.rs` and `farewell.rs` see to it that all get what was said
//! - `exchange/` has messages to one member, requests and queries
//! - `context.rs` has the trace context that travels with any of them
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
mod queue;
mod ring;
mod settings;
mod skipped;
mod subscriptions;

pub use chunk::{Chunk, ChunkName, Malformed, Seal, topic_hash};
pub use context::{CONTEXT_BYTES_MAX, CONTEXT_TOPIC};
pub use delivery_acks::WAITS_MAX;
pub use exchange::{Ended, ExchangeEvent, REQUEST_TOPIC, REQUESTS_MAX, status};
pub use frames::{Announced, ChunkHead, DatagramMessage, Head, KINDS, Scope, hello};
pub use host::{MessengerAction, Published, Sink};
pub use messenger::Messenger;
pub use queue::Frame;
pub use settings::Settings;
