//! Experiments on the simulated cluster of `hearsay-sim-core`. The addon links none of them.

pub mod acceptance;
mod cli;
pub mod commands;
pub mod histories;
pub mod large_model;
pub mod papers;
pub mod scenarios;
pub mod table;
#[cfg(test)]
mod tests;

pub use hearsay_sim_core::{
    Host, Loss, MemberEvent, Network, Stall, World, fault, network, simulate, stats, world,
};
use hearsay_sim_core::{observe, queue};

/// The size of a test's sample: `usual`, or `sweep` if `HEARSAY_SIM_SWEEP` is set, as in the nightly workflow.
#[cfg(test)]
fn sample<T>(usual: T, sweep: T) -> T {
    if std::env::var_os("HEARSAY_SIM_SWEEP").is_some() { sweep } else { usual }
}

/// The cases that a sweep plays: `usual`, or `full` if `HEARSAY_FULL_SWEEP` is set.
#[cfg(test)]
fn sweep_sample<T>(usual: T, full: T) -> T {
    if std::env::var_os("HEARSAY_FULL_SWEEP").is_some() { full } else { usual }
}
