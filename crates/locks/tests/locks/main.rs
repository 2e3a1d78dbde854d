//! The integration tests of the locks, in one program so that they are linked once.

#![allow(clippy::unwrap_used)]

mod answers;
mod burst;
mod certainty;
mod common;
mod founding;
mod idle;
mod network;
mod presumed;
mod succession;
mod voters;
