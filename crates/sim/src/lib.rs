//! Experiments on the simulated cluster of `hearsay-sim-core`. The addon links none of them.

pub mod acceptance;
pub mod histories;
pub mod large_model;
pub mod papers;
pub mod scenarios;
pub mod table;

pub use hearsay_sim_core::{
    Host, Loss, MemberEvent, Network, Stall, World, fault, network, simulate, stats, world,
};
use hearsay_sim_core::{observe, queue};
