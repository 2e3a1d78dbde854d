//! Plays random histories on several threads, and sums up what came of them.

pub mod atomic;
pub mod deletes;
mod groups;
pub mod leaves;
mod limits;
pub mod locks;
pub mod meetings;
pub mod merges;
pub mod messages;
mod operator;
pub mod progress;
mod remedy;
mod rules;
pub mod starts;
pub mod swarm;
mod visitors;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde::Serialize;

use crate::stats::Quantiles;

pub use rules::{Rule, play_without};

/// Most failures that are kept, those of the lowest seeds.
const FAILURES_MAX: usize = 20;

/// Figures of histories, by name.
#[derive(Clone, Default, Debug, Serialize)]
pub struct Figures {
    #[serde(flatten)]
    counts: BTreeMap<&'static str, usize>,
    /// Times in s, of which quantiles are printed.
    #[serde(skip)]
    times: BTreeMap<&'static str, Vec<f64>>,
}

impl Figures {
    /// Adds to a count.
    pub fn count(&mut self, name: &'static str, more: usize) {
        *self.counts.entry(name).or_default() += more;
    }

    pub fn time(&mut self, name: &'static str, time: Duration) {
        self.times.entry(name).or_default().push(time.as_secs_f64());
    }

    /// The count of this name.
    pub fn of(&self, name: &str) -> usize {
        self.counts.get(name).copied().unwrap_or(0)
    }

    pub fn add(&mut self, other: Figures) {
        other.counts.into_iter().for_each(|(name, count)| self.count(name, count));
        other.times.into_iter().for_each(|(name, times)| self.times.entry(name).or_default().extend(times));
    }
}

/// What came of many histories.
#[derive(Default, Serialize, Debug)]
pub struct Summary {
    pub histories: u64,
    pub failed: u64,
    /// Seed and cause.
    pub failures: Vec<(u64, String)>,
    /// Sums over all histories.
    pub figures: Figures,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} histories, {} failed", self.histories, self.failed)?;
        self.figures.counts.iter().try_for_each(|(name, count)| write!(f, "; {name} {count}"))?;
        self.figures.times.iter().try_for_each(|(name, times)| {
            let Quantiles { median, p99, max, .. } = Quantiles::of(times.clone());
            write!(f, "; {name} after {median:.2} s (median), {p99:.2} s (99 %), {max:.2} s (most)")
        })
    }
}

/// Plays one history for each seed, on `threads` threads, and prints each failure at once. `history` returns
/// figures, and what went wrong. With `is_broken`, a rule is switched off, which the first failure shows.
/// Then no further history begins.
pub fn play(
    seeds: impl Iterator<Item = u64>,
    threads: usize,
    is_broken: bool,
    history: impl Fn(u64) -> (Figures, Option<String>) + Sync,
) -> Summary {
    let summary = Mutex::new(Summary::default());
    let seeds: Vec<u64> = seeds.collect();
    each(threads, seeds.len(), |number| {
        let seed = seeds[number];
        let (figures, failure) = history(seed);
        let Ok(mut summary) = summary.lock() else { return false };
        summary.histories += 1;
        summary.figures.add(figures);
        if let Some(failure) = failure {
            eprintln!("FAILED seed {seed}: {failure:.600}");
            summary.failed += 1;
            summary.failures.push((seed, failure));
            summary.failures.sort();
            summary.failures.truncate(FAILURES_MAX);
        }
        !is_broken || summary.failed == 0
    });
    summary.into_inner().unwrap_or_default()
}

/// Calls `run` with each number below `count`, on so many threads, until one call returns false.
pub fn each(threads: usize, count: usize, run: impl Fn(usize) -> bool + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    if !run(number) {
                        next.store(count, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}
