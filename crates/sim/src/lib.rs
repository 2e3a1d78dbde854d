//! The hearsay protocol in virtual time: N state machines, one seeded network, recorded faults, invariants at every step.
//!
//! [`world::World`] does for all members what the runtime's driver does for one: it gives inputs to a [`hearsay_proto::Gossip`] and carries
//! out its outputs. Two runs with the same seed give byte-identical traces.

#[cfg(feature = "experiments")]
pub mod ablation;
pub mod acceptance;
#[cfg(feature = "experiments")]
pub mod atomic;
pub mod baseline;
pub mod deletes;
pub mod fault;
pub mod histories;
pub mod lean;
#[cfg(feature = "experiments")]
pub mod leaves;
#[cfg(feature = "experiments")]
pub mod locks;
pub mod messages;
pub mod network;
mod observe;
pub mod papers;
pub mod patience;
pub mod phi_paper;
mod queue;
pub mod scenario;
pub mod simulate;
#[cfg(feature = "experiments")]
pub mod starts;
pub mod stats;
mod svg;
pub mod swarm;
pub mod table;
pub mod update;
pub mod world;

pub use network::{Loss, Network};
pub use world::{Host, MemberEvent, Stall, World};
