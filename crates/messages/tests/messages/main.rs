//! The integration tests of the messages, in one program so that they are linked once.

#![allow(clippy::unwrap_used)]

mod backlog;
mod common;
mod log;
