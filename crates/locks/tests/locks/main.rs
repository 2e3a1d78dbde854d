//! Integration tests for the locks, in one binary so that they are linked only once.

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
