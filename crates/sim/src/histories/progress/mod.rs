//! Randomized test of progress: while one member has a fault, the others must keep getting locks, leaders and
//! updates.

mod callers;
mod exceptions;
mod history;
mod meter;
mod plan;
mod report;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Mutex;

pub use plan::Fault;
use plan::Plan;
pub use report::Table;

use crate::histories::{Summary, play};

/// Runs the histories of these seeds on `threads` threads, or `only` those with one fault. `trace` prints the
/// datagrams of that host.
pub fn run_many(
    seeds: Range<u64>,
    only: Option<Fault>,
    threads: usize,
    trace: Option<usize>,
) -> (Summary, Table) {
    let table = Mutex::new(Table::default());
    let seeds = seeds.filter(|seed| only.is_none_or(|fault| Plan::draw(*seed).fault == fault));
    let summary = play(seeds, threads, false, |seed| {
        let plan = Plan::draw(seed);
        let outcome = history::run(seed, &plan, trace);
        if let Ok(mut table) = table.lock() {
            table.add(&plan, &outcome.measurements);
        }
        (outcome.figures, outcome.failure.map(|failure| format!("{failure}; {plan:?}")))
    });
    (summary, table.into_inner().unwrap_or_default())
}
