//! The hearsay protocol as one deterministic state machine: cluster membership, failure detection and shared
//! state. The crate does no I/O and starts no threads. The caller supplies time, randomness and received
//! bytes.
//!
//! The *host* (`hearsay-runtime` or the simulator) feeds datagrams, frames and timeouts to [`Gossip`], then
//! polls [`Output`]s until it gets `Wait`. `docs/contributors/architecture.md` shows how the modules work together.
//! Comments cite rules such as `D6` or `S3`, which are defined in `docs/protocol/`.
#![forbid(unsafe_code)]

mod acks;
pub mod address;
mod blocked;
pub mod budget;
pub mod bulk;
pub mod config;
pub mod coverage;
mod detector;
pub mod entry;
pub mod forming;
pub mod gossip;
mod handover;
mod health;
pub mod history;
mod join;
pub mod join_status;
pub mod log_record;
pub mod member;
pub mod merkle;
pub mod messenger_interface;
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
mod rows_read;
pub mod rumors;
pub mod seeds;
mod staleness;
pub mod store;
mod sync;
mod transfer;
mod updates;
pub mod wire;

pub use config::Config;
pub use gossip::{Gossip, Identity, Seed};
pub use hearsay_base::{RoundTrip, RoundTrips, rng, time};
use hearsay_base::{bucket, tables};
pub use output::{CallError, Event, Output};
