//! The binding between the runtime and JavaScript. It only converts, and decides nothing.
//!
//! Data that would be slow to convert value by value crosses as packed bytes: [`convert`] writes them, `ts/addon/packed.ts` reads them. Events
//! are queued in a bounded ring that JavaScript drains ([`events`]). Nothing here returns a promise: events tell that a start, a leave or a
//! stop has ended, so no pending promise can hold or outlive a thread.
#![deny(clippy::indexing_slicing)]

mod bootstrap;
mod calls;
mod cluster;
mod codes;
mod convert;
mod events;
mod inbox;
mod locks;
mod messaging;
mod metrics;
mod quotas;
mod simulate;
mod snapshots;
mod text;
mod tools;
mod updates;

use napi_derive::napi;

pub use calls::replace_methods;
pub use cluster::NativeCluster;
pub use convert::{JsError, PhiSettings, StartOptions};
pub use simulate::{NativeSimulation, SimulationSettings};
pub use tools::{NativeMerkle, NativePhi, NativeRing, RingEntry, RingTable};

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: hearsay_runtime::allocator::Discarding = hearsay_runtime::allocator::Discarding::new();

/// Version of this addon. The TypeScript layer refuses an addon of another version than its own.
#[napi]
pub fn native_version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}
