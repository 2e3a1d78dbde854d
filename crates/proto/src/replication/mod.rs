//! How records reach other members.
//!
//! Each module is a component of the engine. It may import `shared` and `algorithms`, but no other component.

pub(crate) mod acks;
pub(crate) mod holder_writes;
pub(crate) mod leaving_entries;
pub(crate) mod long_absence;
pub mod relay;
pub mod rumors;
pub(crate) mod sync;
pub(crate) mod transfer;
