//! Bounded model checking of how a cluster forms (`docs/protocol/forming.md`).
//!
//! Each process runs the real `Forming`, `Locks`, `Seeds` and `MemberTable`. The join, the failure detector and the
//! application around them are small models. [`Bounds::search`] tries every sequence of a few faults.

mod checks;
mod cluster;
mod deployment;
mod process;
mod search;

pub use cluster::Fault;
pub use deployment::{Deployment, SeedForm, Visitor};
pub use search::{Bounds, Outcome, Step};
