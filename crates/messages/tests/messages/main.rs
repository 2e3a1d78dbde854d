//! The integration tests of the messages, in one program so that they are linked once.

#![allow(clippy::unwrap_used)]

mod allocations;
mod backlog;
mod common;
#[path = "../../../proto/tests/counting/mod.rs"]
mod counting;
mod log;
