//! The protocol of hearsay as one deterministic state machine: cluster membership, failure detection and
//! shared state by gossip. It has no socket, clock, source of randomness or thread. Time, randomness and
//! bytes are arguments.
//!
//! The host (`hearsay-runtime`, or the simulator) gives datagrams, frames and timeouts to [`Gossip`], and
//! takes [`Output`]s from it until one says `Wait`. `docs/architecture.md` shows how the modules work
//! together, and `docs/protocol/` has the rules that comments name (`D6`, `S3`).
#![forbid(unsafe_code)]

mod acks;
pub mod address;
pub mod border;
pub mod budget;
pub mod bulk;
mod cold_start;
pub mod config;
mod detector;
pub mod entry;
mod exits;
pub mod gossip;
mod handover;
mod health;
mod join;
pub mod log_record;
pub mod member;
pub mod merkle;
pub mod metrics;
mod mtu;
pub mod output;
pub mod persistence;
pub mod phi;
pub mod record;
pub mod relay;
mod replica;
pub mod ring;
pub mod roster;
pub mod rumors;
mod staleness;
pub mod store;
mod sync;
mod transfer;
mod updates;
pub mod wire;

pub use config::Config;
pub use gossip::{Gossip, Identity, Seed};
use hearsay_base::{bucket, tables};
pub use hearsay_base::{rng, time};
pub use output::{CallError, Event, Output};
