//! The N-API bindings between the runtime and JavaScript. They convert values, and contain no protocol logic.
//!
//! Data that would be slow to convert value by value is passed as packed bytes, which [`convert`] writes and
//! `ts/addon/packed.ts` reads. Events go through a bounded queue that JavaScript drains ([`events`]).
//!
//! No function returns a promise. Events report the completion of a start, leave or stop, so a pending
//! promise can neither keep a thread alive nor outlive it.
#![deny(clippy::indexing_slicing)]

mod blocked;
mod bootstrap;
mod calls;
mod cluster;
mod codes;
mod convert;
mod events;
mod external_memory;
mod faults;
mod health;
mod idle_time;
mod inbox;
mod inspection;
mod lock_list;
mod locks;
mod membership;
mod merkle;
mod messaging;
mod metrics;
mod quotas;
mod recovery;
mod registry;
mod simulate;
mod snapshots;
mod state;
mod tap;
mod text;
mod tools;
mod updates;
mod waker;

use napi_derive::napi;

pub use calls::replace_methods;
pub use cluster::NativeCluster;
pub use convert::{JsError, PhiSettings, StartOptions};
pub use merkle::NativeMerkle;
pub use simulate::{NativeSimulation, SimulationSettings};
pub use tools::{NativePhi, NativeRing, RingEntry, RingTable};

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: hearsay_runtime::allocator::Discarding = hearsay_runtime::allocator::Discarding::new();

/// Version of this addon. The TypeScript layer rejects an addon whose version differs from its own.
#[napi]
pub fn native_version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}
