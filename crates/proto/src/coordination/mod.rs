//! What needs agreement among the members: forming one group of voters, catching up before a lock is used,
//! and atomic updates.
//!
//! Each module is a component of the engine. It may import `shared` and `algorithms`, but no other component.

pub(crate) mod catch_up;
pub mod forming;
pub(crate) mod updates;
