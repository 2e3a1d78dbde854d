//! How values become bytes, in messages between members and on disk. `layout.rs` shows how they are declared.

mod bytes;
mod error;
mod field;
mod layout;

pub use bytes::{Count, Reader, Sink, TOPIC_BYTES_MAX};
pub use error::DecodeError;
pub use field::*;
