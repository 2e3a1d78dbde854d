//! The messages between members, and their encoding. [`Message`] declares them all in one table, from which
//! the encoder, the decoder and `crates/proto/WIRE.md` are generated.
//!
//! A datagram or frame is either decoded completely or dropped. Messages of unknown kinds, which later
//! releases may send, are skipped and counted. [`encode_message`] rejects any message that the decoder would
//! reject.

mod batch;
mod count;
mod coverage;
mod datagram;
mod event_loop;
mod forms;
mod gap;
mod message;
mod page_records;
mod parts;
mod recovery;
#[cfg(test)]
mod tests;
mod writes;

pub use hearsay_base::codec::{
    Decode, DecodeError, Field, Form, Layout, Limits, Reader, Rest, Sink, TOPIC_BYTES_MAX,
};

pub use batch::{BATCH_BYTES_MAX, append_to_batch, decode_batch};
pub use count::{count_kinds, kind_name};
pub use coverage::{COVERED_ROWS_MAX, CoverageRow, CoverageRows};
pub use datagram::*;
pub use event_loop::LoopStatus;
pub use forms::name_is_valid;
pub use gap::GapReport;
pub use message::*;
pub use page_records::PageRecords;
pub use parts::tags_are_valid;
pub use recovery::*;
pub use writes::*;
