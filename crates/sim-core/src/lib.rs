//! The hearsay protocol in virtual time: N state machines, one seeded network, recorded faults, invariants at
//! every step.
//!
//! [`world::World`] does for all members what the runtime's driver does for one: it gives inputs to a
//! [`hearsay_proto::Gossip`] and carries out its outputs. Two runs with the same seed give byte-identical
//! traces.

#[cfg(any(test, feature = "faults"))]
pub mod fault;
pub mod network;
pub mod observe;
pub mod queue;
pub mod simulate;
pub mod stats;
pub mod world;

pub use network::{Loss, Network};
pub use world::{Host, MemberEvent, Stall, World};
