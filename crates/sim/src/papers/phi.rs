//! Repeats the experiment of the phi paper (Hayashibara, Defago, Yared, Katayama, "The phi accrual failure
//! detector", JAIST IS-RR-2004-010, section V) on a synthetic trace.
//!
//! The trace is drawn from the statistics that the paper prints: one heartbeat each 103.5 ms for seven days,
//! the histogram of arrival intervals (figure 6), the lengths of the loss bursts (figure 5), and a mean round
//! trip of 283.3 ms. The detector is `hearsay_proto::phi` with a window of 1,000. Above phi 8 the paper's
//! curves do not follow a normal distribution. So only values up to 8 are compared, with those that an
//! exactly computed normal distribution gives on such a trace.

use std::time::Duration;

use hearsay_proto::phi::{ArrivalWindow, Model, normal_z, phi};
use hearsay_proto::rng::Rng;

use crate::network::normal;
use crate::table::Row;

/// Heartbeats that were received during the week of the paper's experiment.
const RECEIVED: usize = 5_822_521;
/// Intervals in the window, as in all experiments of the paper.
const WINDOW: usize = 1_000;
/// Time from the departure of a heartbeat to its arrival, s: half of the mean round trip.
const TRANSIT_S: f64 = 0.1417;
const PERIOD_MS: f64 = 103.5;

/// The phi at which a suspicion starts, with the expected results: the detection time by an exactly computed
/// normal distribution in s, the mistakes per second by the same where known, and both as the paper's figures
/// 8 and 9 show them.
const EXPECTED: [(f64, f64, Option<f64>, [f64; 2]); 6] = [
    (0.5, 0.251, None, [0.251, 0.2375]),
    (1.0, 0.260, Some(0.053), [0.259, 0.0872]),
    (2.0, 0.272, Some(0.033), [0.269, 0.0501]),
    (4.0, 0.288, Some(0.023), [0.284, 0.0330]),
    (6.0, 0.300, Some(0.020), [0.295, 0.0263]),
    (8.0, 0.310, Some(0.018), [0.305, 0.0221]),
];

/// How many heartbeats were lost in a row, and how often that happened: single losses by figure 6, 2 to 26 by
/// figure 5.
const BURSTS: [(u32, u32); 20] = [
    (1, 7_290),
    (2, 462),
    (3, 109),
    (4, 62),
    (5, 28),
    (6, 39),
    (7, 22),
    (8, 8),
    (9, 4),
    (11, 1),
    (12, 1),
    (14, 2),
    (15, 4),
    (16, 5),
    (17, 11),
    (18, 2),
    (23, 1),
    (25, 4),
    (26, 1),
    (495, 1),
];
/// Four of the five longest bursts. The fifth, 495, is in [`BURSTS`].
const LONGEST: [u32; 4] = [503, 621, 819, 1_093];
/// Further bursts, of 34 to 495 heartbeats, whose single lengths the paper does not print. Their sum follows
/// from the total loss.
const LONG_COUNT: u32 = 43;
const LOST: u32 = 5_845_712 - RECEIVED as u32;

/// Number of arrival intervals in the bins that are 1, 2, ... ms below the most frequent interval, and as
/// many above it (figure 6).
const SIDE_BINS: [u32; 21] = [
    70_000, 14_000, 8_000, 3_800, 1_450, 700, 400, 300, 275, 275, 275, 275, 275, 275, 275, 275, 275, 275,
    275, 275, 275,
];

/// The lengths of all bursts of the week.
fn bursts() -> Vec<u32> {
    let mut lengths: Vec<u32> =
        BURSTS.iter().flat_map(|&(length, count)| std::iter::repeat_n(length, count as usize)).collect();
    lengths.extend(LONGEST);
    let rest = f64::from(LOST - lengths.iter().sum::<u32>());
    // The lengths of the remaining bursts are spread evenly from 34 upwards, around their mean.
    let mean = rest / f64::from(LONG_COUNT);
    for i in 0..LONG_COUNT {
        let at = (f64::from(i) + 0.5) / f64::from(LONG_COUNT);
        lengths.push((34.0 + (mean - 34.0) * 2.0 * at).round() as u32);
    }
    lengths
}

/// The week's arrival intervals in ms, in an order that the seed decides.
pub fn trace(seed: u64) -> Vec<f64> {
    let mut rng = Rng::from_number(seed);
    let mut intervals: Vec<f64> = Vec::with_capacity(RECEIVED);
    for (distance, &count) in (1..).zip(&SIDE_BINS) {
        for _ in 0..count {
            intervals.push(103.0 + f64::from(distance) + rng.unit());
            intervals.push(103.0 - f64::from(distance) + rng.unit());
        }
    }
    while intervals.len() < RECEIVED {
        intervals.push((PERIOD_MS + 0.19 * normal(&mut rng)).clamp(103.0, 104.0));
    }
    for i in (1..intervals.len()).rev() {
        let j = rng.below(i + 1);
        intervals.swap(i, j);
    }
    for length in bursts() {
        let at = rng.below(intervals.len());
        intervals[at] += PERIOD_MS * f64::from(length);
    }
    intervals
}

/// Runs the detector over a trace. Detection times may differ from the expected ones by 5 %, and mistakes by
/// 20 %.
pub fn rows(intervals: &[f64]) -> Vec<Row> {
    let mut window = ArrivalWindow::new(WINDOW);
    let mut mistakes = [0u64; EXPECTED.len()];
    let (mut means, mut deviations, mut seconds, mut windows) = (0.0, 0.0, 0.0, 0u64);
    let (mut sum, mut squares) = (0.0, 0.0);
    let lowest = normal_z(EXPECTED[0].0) * 0.99;
    for &interval in intervals {
        sum += interval;
        squares += interval * interval;
        if window.len() == WINDOW {
            let (mean, deviation) = (window.mean_ms(), window.std_dev_ms());
            means += mean;
            deviations += deviation;
            seconds += interval / 1e3;
            windows += 1;
            if interval > mean + lowest * deviation {
                let level = phi(Model::Normal, interval, mean, deviation);
                for (count, (threshold, ..)) in mistakes.iter_mut().zip(EXPECTED) {
                    *count += u64::from(level > threshold);
                }
            }
        }
        window.push(Duration::from_secs_f64(interval / 1e3));
    }
    let (n, windows) = (intervals.len() as f64, windows as f64);
    let mean = sum / n;
    let lost = (sum / PERIOD_MS - n).max(0.0);
    let mut rows = vec![
        Row::new("trace of heartbeats, beside the paper's", 2, "7 days")
            .near("mean interval ms", mean, 103.9, 0.001)
            .near("deviation ms", (squares / n - mean * mean).max(0.0).sqrt(), 104.1, 0.1)
            .near("lost %", lost / (n + lost) * 100.0, 0.4, 0.05)
            .shown("mean deviation of a window ms (10.5 by the paper's curves)", deviations / windows),
    ];
    for ((threshold, detection, wrong, [paper, paper_wrong]), count) in EXPECTED.into_iter().zip(mistakes) {
        let detected = TRANSIT_S + (means + normal_z(threshold) * deviations) / windows / 1e3;
        let row = Row::new(
            format!("phi {threshold}"),
            2,
            format!("the paper has {paper} s, {paper_wrong} mistakes/s"),
        )
        .near("detection time s", detected, detection, 0.05);
        let rate = count as f64 / seconds;
        rows.push(match wrong {
            Some(wrong) => row.near("mistakes/s", rate, wrong, 0.2),
            None => row.shown("mistakes/s", rate),
        });
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::table;

    #[test]
    fn the_paper_is_reproduced_and_another_trace_is_noticed() {
        let mut intervals = trace(1);
        let found = rows(&intervals);
        assert!(found.iter().all(|row| row.pass), "{}", table(&found));
        intervals.iter_mut().for_each(|interval| *interval *= 1.3);
        assert!(rows(&intervals).iter().all(|row| !row.pass));
    }
}
