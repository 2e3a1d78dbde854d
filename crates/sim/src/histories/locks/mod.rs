//! Simulates locks with the real failure detector and messages, in virtual time: random histories, and
//! figures about them.

mod check;
mod cluster;
mod deployment;
mod exits;
mod fault_free;
mod founding;
mod history;
mod holder_writes;
mod reads;
mod seeds;
mod servers;
mod terms;
#[cfg(test)]
mod tests;
mod writers;

use std::ops::Range;

pub use check::Checker;
pub use cluster::Cluster;
pub(super) use history::hold_for;
pub use history::{Kind, RunOptions, run};

use crate::histories::atomic::maintenance;
use crate::histories::{Summary, play_without};

/// Runs the histories of these seeds on `threads` threads.
pub fn run_many(seeds: Range<u64>, threads: usize, options: &RunOptions) -> Summary {
    play_without(seeds, threads, options.without, |seed, without| {
        let options = &RunOptions { without, ..*options };
        match options.kind {
            Kind::Random => run(seed, options),
            Kind::Deployments => deployment::run(seed, options.trace),
            Kind::Foundings => founding::run(seed, options),
            Kind::Reads => holder_writes::run(seed, options),
            Kind::Exits => exits::run(seed, options),
            Kind::Seeds => seeds::run(seed, options),
            Kind::Maintenance => maintenance::run(seed, options),
            Kind::Terms => terms::run(seed, options),
        }
    })
}
