//! Repeats tables 1 to 3 of Demers et al. 1987 (n = 1000) with the code by which `gossip.rumor` loses
//! interest.

use hearsay_proto::config::Loss;
use hearsay_proto::rng::Rng;
use hearsay_proto::rumors::demers::Rule;

use super::epidemic::{self, Direction, Figures};
use super::{Effort, mean_and_error};
use crate::table::Row;

const SITES: usize = 1_000;

/// One row of a table: k, the values that the paper prints (s, m, t_ave, t_last), and exact values of s, m
/// and t_last, each with the unit of its last known digit.
type Printed = (u8, [f64; 4], [(f64, f64); 3]);

/// Exact t_last for k = 1 in table 2. There only one site at a time spreads the rumor, until it contacts a
/// site that knows it. So the expected number of cycles is that of the birthday problem.
fn walker() -> f64 {
    let (mut walks_on, mut exact) = (1.0, 0.0);
    for known in 1..SITES {
        walks_on *= 1.0 - (known - 1) as f64 / (SITES - 1) as f64;
        exact += walks_on;
    }
    exact
}

fn printed(table: u8) -> Vec<Printed> {
    // Exact residue of blind rumors with a coin of 1/4: the solution of s = e^(-4(1-s)).
    let blind = (0..100).fold(0.0, |s: f64, _| (-4.0 * (1.0 - s)).exp());
    match table {
        1 => vec![
            (1, [0.18, 1.7, 11.0, 16.8], [(0.1746, 1e-4), (1.746, 1e-3), (16.7, 0.1)]),
            (2, [0.037, 3.3, 12.1, 16.9], [(0.0366, 1e-4), (3.30, 0.01), (17.1, 0.1)]),
            (3, [0.011, 4.5, 12.5, 17.4], [(0.0106, 1e-4), (4.53, 0.01), (17.4, 0.1)]),
            (4, [0.0036, 5.6, 12.7, 17.5], [(0.0036, 1e-4), (5.64, 0.01), (17.6, 0.1)]),
            (5, [0.0012, 6.7, 12.8, 17.7], [(0.0013, 1e-4), (6.68, 0.01), (17.8, 0.1)]),
        ],
        2 => vec![
            (1, [0.96, 0.04, 19.0, 38.0], [(0.96, 0.01), (0.04, 0.01), (walker(), 0.0)]),
            (2, [0.20, 1.6, 17.0, 33.0], [(0.204, 1e-3), (1.593, 1e-3), (33.0, 1.0)]),
            (3, [0.060, 2.8, 15.0, 32.0], [(0.0594, 1e-4), (2.82, 0.01), (32.0, 1.0)]),
            (4, [0.021, 3.9, 14.1, 32.0], [(blind, 0.0), (4.0 * (1.0 - blind), 0.0), (32.0, 1.0)]),
            (5, [0.008, 4.9, 13.8, 32.0], [(0.0070, 1e-4), (4.94, 0.01), (32.0, 0.1)]),
        ],
        _ => vec![
            (1, [3.1e-2, 2.7, 9.97, 17.6], [(3.16e-2, 1e-4), (2.70, 0.01), (17.4, 0.1)]),
            (2, [5.8e-4, 4.5, 10.07, 15.4], [(5.6e-4, 1e-5), (4.49, 0.01), (15.2, 0.1)]),
            (3, [4.0e-6, 6.1, 10.08, 14.0], [(4.0e-6, 1e-6), (6.09, 0.01), (14.0, 0.1)]),
        ],
    }
}

/// Repeats table 1, 2 or 3. Residue, traffic and t_last must be within 4 standard errors of the exact values;
/// t_ave is only printed. All exact values are multiplied by `factor`, to test that wrong ones are noticed.
pub fn rows(table: u8, effort: &Effort, factor: f64) -> Vec<Row> {
    let (name, feedback, loss, direction) = match table {
        1 => ("push, feedback, counter", true, Loss::Counter, Direction::Push),
        2 => ("push, blind, coin", false, Loss::Coin, Direction::Push),
        _ => ("pull, feedback, counter", true, Loss::Counter, Direction::Pull),
    };
    let row = |(k, [s, m, t_ave, t_last], exact): Printed| {
        // For k = 1 in table 2 the standard deviation is as large as the mean.
        let count = if table == 2 && k == 1 { effort.runs * 10 } else { effort.runs };
        let mut rng = Rng::from_number(effort.seed ^ u64::from(table) << 8 ^ u64::from(k));
        let rule = Rule { feedback, loss, k };
        let runs: Vec<Figures> =
            (0..count).map(|_| epidemic::run(SITES, rule, direction, &mut rng)).collect();
        let of = |pick: fn(&Figures) -> f64| mean_and_error(&runs.iter().map(pick).collect::<Vec<_>>());
        let (residue, traffic, last) =
            (of(|f| f.residue), of(|f| f.traffic), of(|f| f64::from(f.last_delay)));
        let is_near = |(mean, error): (f64, f64), (value, unit): (f64, f64)| {
            // A residue of 4e-6 is one site in 250 runs. If no run left a site, the sample has no deviation,
            // so the error is computed from the expected value.
            let least = if value < 1e-5 { (value / (count * SITES) as f64).sqrt() } else { 0.0 };
            (mean - value * factor).abs() <= 4.0 * error.max(least) + unit / 2.0
        };
        // The printed and the exact t_last differ by up to 0.2, since the printed one is a sample's. Either
        // may match.
        let is_last_near = is_near(last, exact[2]) || is_near(last, (t_last, exact[2].1));
        Row::new(format!("demers-{table} {name} k={k}"), SITES, format!("{count} runs"))
            .figure("s", residue.0, s.to_string(), is_near(residue, exact[0]))
            .figure("m", traffic.0, m.to_string(), is_near(traffic, exact[1]))
            .figure("t_last", last.0, t_last.to_string(), is_last_near)
            .figure("t_ave", of(|f| f.mean_delay).0, t_ave.to_string(), true)
    };
    printed(table).into_iter().map(row).collect()
}
