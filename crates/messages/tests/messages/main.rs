//! Integration tests for messaging, in one binary so that they are linked only once.

#![allow(clippy::unwrap_used)]

mod allocations;
mod backlog;
mod common;
#[path = "../../../proto/tests/counting/mod.rs"]
mod counting;
mod distance;
mod log;
mod pair;
mod positions;
mod stamps;
