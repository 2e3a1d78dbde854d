//! What all parts of the protocol stand on: the id of a member, time as an argument, limits of rates, seeded random choices, tables with a maximum size,
//! and how values become bytes.
#![forbid(unsafe_code)]

mod backoff;
pub mod bucket;
pub mod codec;
mod id;
pub mod rng;
pub mod tables;
pub mod time;

pub use backoff::Backoff;
pub use id::MemberId;
