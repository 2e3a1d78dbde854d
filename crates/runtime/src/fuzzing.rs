//! Entry points into the private readers of this crate, for the targets of `crates/fuzz`.

pub use crate::storage::fuzzing::{MemoryStore, encode_rows};
