//! The binary encoding of network messages and stored data. `layout.rs` explains how to declare a layout.

mod bytes;
mod error;
mod field;
mod layout;

pub use bytes::{Count, Reader, Sink, TOPIC_BYTES_MAX};
pub use error::DecodeError;
pub use field::*;
