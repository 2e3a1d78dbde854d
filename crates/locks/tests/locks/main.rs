//! Integration tests for the locks, in one binary so that they are linked only once.

#![allow(clippy::unwrap_used)]

mod bootstrap;
mod burst;
mod certainty;
mod common;
mod deaf;
mod far_failover;
mod handover;
mod idle;
mod late_acks;
mod network;
mod non_voters;
mod presumed;
mod removal;
mod stale;
mod succession;
mod timeouts;
mod voters;
