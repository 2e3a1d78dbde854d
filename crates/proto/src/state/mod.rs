//! The entries of the shared state, and what is saved of them.
//!
//! Each module is a component of the engine. It may import `shared` and `algorithms`, but no other component.

pub mod persistence;
pub mod store;
