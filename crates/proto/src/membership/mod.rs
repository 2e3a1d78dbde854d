//! Which members belong to the cluster, and which of them are alive.
//!
//! Each module is a component of the engine. It may import `shared` and `algorithms`, but no other component.

pub(crate) mod blocked;
pub(crate) mod detector;
pub(crate) mod join;
