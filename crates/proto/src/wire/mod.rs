//! The messages between members and their encoding. [`Message`] is the table of all messages; encoder,
//! decoder and the documentation of the bytes (`docs/protocol/wire-format.md`) follow from it.
//!
//! A datagram or frame is decoded as a whole or dropped. Messages of unknown kinds, which later versions may
//! send, are skipped and counted. [`encode_message`] refuses what a decoder would refuse.

mod batch;
mod count;
mod datagram;
mod forms;
mod message;
mod parts;
#[cfg(test)]
mod tests;

pub use hearsay_base::codec::{
    Decode, DecodeError, Field, Form, Layout, Limits, Reader, Rest, Sink, TOPIC_BYTES_MAX,
};

pub use batch::{BATCH_BYTES_MAX, append_to_batch, decode_batch};
pub use count::{count_kinds, kind_name};
pub use datagram::*;
pub use forms::name_is_valid;
pub use message::*;
pub use parts::tags_are_valid;
