//! Repeats experiments from papers and from other libraries, and prints their tables beside our results.

mod demers;
mod epidemic;
mod karp;
pub mod phi;
mod rounds;
mod serf;
mod spread;
#[cfg(test)]
mod styles;
mod svg;

pub use spread::plot;

use crate::stats::Quantiles;
use crate::table::Row;

/// How much is simulated.
#[derive(Clone, Debug)]
pub struct Effort {
    /// Number of runs for each row of a table. Rows for many members have fewer runs, and say how many.
    pub runs: usize,
    /// Largest number of members.
    pub members_max: usize,
    /// First seed.
    pub seed: u64,
}

impl Effort {
    /// A quick run of some seconds.
    pub fn small(seed: u64) -> Effort {
        Effort { runs: 100, members_max: 1_000, seed }
    }

    /// The whole tables.
    pub fn whole(seed: u64) -> Effort {
        Effort { runs: 1_000, members_max: 1_000_000, seed }
    }

    /// The numbers of members to simulate: powers of ten from a hundred on.
    pub fn sizes(&self) -> Vec<usize> {
        [100, 1_000, 10_000, 100_000, 1_000_000].into_iter().filter(|&n| n <= self.members_max).collect()
    }
}

/// The table with this name. None if there is no such table.
pub fn rows(name: &str, effort: &Effort) -> Option<Vec<Row>> {
    Some(match name {
        "demers-1" => demers::rows(1, effort, 1.0),
        "demers-2" => demers::rows(2, effort, 1.0),
        "demers-3" => demers::rows(3, effort, 1.0),
        "karp" => karp::rows(effort),
        "serf-formula" => serf::rows(effort),
        "spread" => spread::rows(effort),
        _ => return None,
    })
}

fn mean(values: impl IntoIterator<Item = f64>) -> f64 {
    Quantiles::of(values.into_iter().collect()).mean
}

/// Mean of a sample and its standard error.
fn mean_and_error(values: &[f64]) -> (f64, f64) {
    let n = values.len() as f64;
    let mean = mean(values.iter().copied());
    let square = values.iter().map(|v| (v - mean).powi(2)).sum::<f64>() / (n - 1.0).max(1.0);
    (mean, (square / n).sqrt())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::table;

    fn assert_all_pass(rows: &[Row], at_least: usize) {
        assert!(rows.len() >= at_least && rows.iter().all(|row| row.pass), "{}", table(rows));
    }

    #[test]
    fn demers_tables_are_reproduced() {
        for which in 1..=3 {
            assert_all_pass(&demers::rows(which, &Effort { runs: 150, ..Effort::small(1987) }, 1.0), 3);
        }
    }

    #[test]
    fn a_false_table_is_noticed() {
        let effort = Effort { runs: 150, ..Effort::small(1987) };
        let shifted = demers::rows(1, &effort, 1.1);
        assert!(shifted.iter().any(|row| !row.pass), "{}", table(&shifted));
    }

    #[test]
    fn rounds_of_push_pull_and_push_pull_are_reproduced() {
        assert_all_pass(&spread::of_rounds(&Effort::small(1)), 20);
    }

    #[test]
    fn rumors_are_no_slower_than_the_tables() {
        let effort = Effort { runs: 5, members_max: crate::sample(100, 1_000), seed: 1 };
        assert_all_pass(&spread::of_the_protocol(&effort), 10);
    }

    #[test]
    fn median_counters_stop_in_time_and_cost_little() {
        assert_all_pass(&karp::rows(&Effort { members_max: 10_000, runs: 20, seed: 1 }), 3);
    }

    #[test]
    fn serfs_formula_gives_serfs_table_and_ours_is_faster() {
        assert_all_pass(&serf::rows(&Effort { runs: 5, ..Effort::small(1) }), 8);
    }
}
