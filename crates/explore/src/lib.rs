//! Bounded model checking of the real lock state machines (`docs/protocol/locks.md`).
//!
//! [`World`] runs them on a deterministic network. [`Bounds::search`] uses Stateright to try every placement
//! of a few faults in such a run. [`forming`] has a second model, which adds the component that forms a cluster.

#![forbid(unsafe_code)]

pub mod forming;
mod knowledge;
mod machine;
mod operator;
mod search;
mod world;

pub use machine::{Machine, Process};
pub use search::{Bounds, Fault, Outcome, Violation};
pub use world::{SECOND, World};
