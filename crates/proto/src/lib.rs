//! The hearsay protocol as one deterministic state machine: cluster membership, failure detection and shared
//! state. The crate does no I/O and starts no threads. The caller supplies time, randomness and received
//! bytes.
//!
//! The *host* (`hearsay-runtime` or the simulator) feeds datagrams, frames and timeouts to [`Gossip`], then
//! polls [`Output`]s until it gets `Wait`. `docs/contributors/architecture.md` shows how the modules work together.
//! Comments cite rules such as `D6` or `S3`, which are defined in `docs/protocol/`.
#![forbid(unsafe_code)]

mod algorithms;
mod coordination;
pub mod gossip;
mod health;
mod membership;
mod replication;
mod shared;
mod state;

pub use algorithms::{merkle, phi, ring};
pub use config::Config;
pub use coordination::forming;
pub use gossip::{Gossip, Identity, Seed};
pub use hearsay_base::{RoundTrip, RoundTrips, rng, time};
use hearsay_base::{bucket, tables};
pub use output::{CallError, Event, Output};
pub use replication::long_absence::UnverifiedValues;
pub use replication::{relay, rumors};
pub use shared::{
    address, budget, bulk, config, coverage, entry, history, join_status, log_record, member, member_table,
    messenger_interface, metrics, output, record, saved_rows, seeds, wire,
};
pub use state::{persistence, store};
