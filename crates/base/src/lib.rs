//! Building blocks shared by all protocol crates: member IDs, time, backoff, rate limiting, seeded
//! randomness, bounded tables and the binary encoding.
#![forbid(unsafe_code)]

mod backoff;
pub mod bucket;
pub mod codec;
mod id;
pub mod rng;
mod round_trip;
pub mod tables;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod time;

pub use backoff::Backoff;
pub use id::MemberId;
pub use round_trip::{RoundTrip, RoundTrips};
