//! Any bytes and any sequence of inputs against the protocol, on stable Rust.
//!
//! A [`targets::Target`] is a plain function over bytes that panics when a promise is broken.
//! [`harness::hunt`] runs it over seeded inputs: valid ones, damaged ones, arbitrary ones. A libFuzzer entry
//! may call the same functions.

pub mod harness;
pub mod machine;
pub mod maker;
pub mod messages;
pub mod mutate;
mod records;
pub mod storage;
pub mod streams;
pub mod targets;
