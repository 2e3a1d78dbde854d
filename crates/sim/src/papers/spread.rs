//! Rounds until all members know an update: in a plain model of rounds, and with the protocol's own rumors.

use hearsay_proto::Config;
use hearsay_proto::config::{Interest, Loss, Style};
use hearsay_proto::rng::Rng;

use super::rounds::{self, Callers, Spread};
use super::{Effort, mean, mean_and_error, serf};
use crate::large_model;
use crate::papers::svg::{Curve, Plot};
use crate::stats::Quantiles;
use crate::table::Row;

/// Not known.
const NONE: f64 = f64::NAN;

/// Reference values for 10^2 to 10^6 members: who calls, calls per round, mean rounds, and copies per site.
const MEANS: [(Callers, usize, [f64; 5], [f64; 5]); 5] = [
    (Callers::Push, 1, [12.3, 18.1, 23.7, 29.6, 34.5], [5.6, 8.0, 10.3, 12.9, 14.5]),
    (Callers::Pull, 1, [9.8, 13.8, 17.5, 20.9, 24.8], [1.0, NONE, NONE, NONE, NONE]),
    (Callers::PushPull, 1, [6.5, 9.2, 11.5, 14.0, 16.4], [4.5, 5.5, 6.0, 6.9, 7.4]),
    (Callers::Push, 3, [5.7, 8.2, 10.6, 13.0, 15.8], [6.5, 9.0, 11.2, 13.6, 16.8]),
    (Callers::PushPull, 3, [3.9, 5.1, 6.7, 8.0, 9.0], [NONE; 5]),
];

/// Reference values for 10^2 to 10^6 members: who calls, calls per round, and median rounds.
const MEDIANS: [(Callers, usize, [f64; 5]); 10] = [
    (Callers::Push, 1, [12.0, 18.0, 24.0, 29.0, 34.0]),
    (Callers::Push, 2, [7.0, 11.0, 14.0, 17.0, 20.0]),
    (Callers::Push, 3, [6.0, 8.0, 11.0, 13.0, 16.0]),
    (Callers::Push, 4, [5.0, 7.0, 9.0, 11.0, NONE]),
    (Callers::Pull, 1, [10.0, 14.0, 17.0, 21.0, 26.0]),
    (Callers::Pull, 3, [5.0, 7.0, 9.0, 10.0, 12.0]),
    (Callers::PushPull, 1, [7.0, 9.0, 12.0, 14.0, 16.0]),
    (Callers::PushPull, 2, [5.0, 6.0, 8.0, 9.0, 11.0]),
    (Callers::PushPull, 3, [4.0, 5.0, 7.0, 8.0, 9.0]),
    (Callers::PushPull, 4, [3.0, 5.0, 6.0, 7.0, NONE]),
];

/// Runs for this number of members: fewer for more members.
fn runs(effort: &Effort, members: usize) -> usize {
    let table = match members {
        0..=100 => 400,
        101..=1_000 => 200,
        1_001..=10_000 => 50,
        10_001..=100_000 => 10,
        _ => 5,
    };
    (table * effort.runs / 1_000).max(table.min(20)).max(5)
}

pub(super) fn rows(effort: &Effort) -> Vec<Row> {
    of_rounds(effort).into_iter().chain(of_the_protocol(effort)).collect()
}

/// Checks the model of rounds against the reference values. Mean and median rounds must be within 10 %, and
/// up to 10,000 members the copies as well. A median may also be half a round off, since rounds are whole
/// numbers.
pub(super) fn of_rounds(effort: &Effort) -> Vec<Row> {
    let mut rows = Vec::new();
    for (size, n) in effort.sizes().into_iter().enumerate() {
        let runs = runs(effort, n);
        for (way, peers, medians) in MEDIANS {
            let expected = medians[size];
            if expected.is_nan() {
                continue;
            }
            let mut rng = Rng::from_number(effort.seed ^ (n as u64) << 8 ^ (peers as u64) << 4 ^ way as u64);
            let spreads: Vec<Spread> = (0..runs).map(|_| rounds::spread(n, way, peers, &mut rng)).collect();
            let rounds: Vec<f64> = spreads.iter().map(|spread| spread.rounds).collect();
            let (mean_rounds, error) = mean_and_error(&rounds);
            let median = Quantiles::of(rounds).median;
            // The reference median is a whole number, so the true middle may be half a round off in either
            // direction.
            let is_near = |value: f64| (value - expected).abs() <= (0.1 * expected).max(0.5);
            let mut row = Row::new(format!("spread {way:?} f={peers}"), n, format!("{runs} runs")).figure(
                "median rounds",
                median,
                format!("{expected} +- 10 %"),
                is_near(median) || is_near(mean_rounds),
            );
            if let Some((.., means, copies)) = MEANS.iter().find(|known| (known.0, known.1) == (way, peers)) {
                // Karp et al. count what both sides of a call send.
                let both = way == Callers::PushPull;
                let sent =
                    mean(spreads.iter().map(|spread| if both { spread.both_ways } else { spread.copies }));
                row = row.near("mean", mean_rounds, means[size], 0.1).shown("its error", error);
                let is_known = n <= 10_000 && !copies[size].is_nan();
                row = if is_known {
                    row.near("copies", sent, copies[size], 0.1)
                } else {
                    row.shown("copies", sent)
                };
            }
            rows.push(row);
        }
    }
    rows
}

/// A configuration that tells `peers` members in each round, and loses interest so slowly that all members
/// get the update.
fn persistent(style: Style, peers: usize) -> Config {
    let mut config = Config::lan();
    config.gossip.style = style;
    config.gossip.fanout = peers;
    config.gossip.flush_peers = peers;
    config.gossip.interest = Interest::Demers { feedback: false, loss: Loss::Counter, k: 60 };
    config
}

/// Checks the protocol's rumors, one write at a time, in the [`large_model`]. Until all members know an
/// update, they may need at most 1.1 times the rounds that the reference values have for the same number of
/// calls. `pull` is the papers' own algorithm, so it may not be much faster either.
pub(super) fn of_the_protocol(effort: &Effort) -> Vec<Row> {
    let mut rows = Vec::new();
    for (size, n) in effort.sizes().into_iter().enumerate() {
        let runs = (effort.runs * 100 / n).clamp(2, 50).max(40_000 / n);
        let member_table = large_model::member_table(n);
        let kinds = [
            ("default", None, 3, Callers::PushPull),
            ("push-pull", Some(Style::PushPull), 1, Callers::PushPull),
            ("push-pull", Some(Style::PushPull), 2, Callers::PushPull),
            ("push-pull", Some(Style::PushPull), 4, Callers::PushPull),
            ("push", Some(Style::Push), 1, Callers::Push),
            ("push", Some(Style::Push), 3, Callers::Push),
            ("lazy-push", Some(Style::LazyPush), 1, Callers::Pull),
            ("lazy-push", Some(Style::LazyPush), 3, Callers::Pull),
            ("pull", Some(Style::Pull), 1, Callers::Pull),
            ("pull", Some(Style::Pull), 3, Callers::Pull),
        ];
        for (name, style, peers, way) in kinds {
            // A million members take long, so only the default is simulated with them.
            if n > 100_000 && style.is_some() || n == 100_000 && peers == 1 {
                continue;
            }
            let mean_rounds = MEANS.iter().find(|m| (m.0, m.1) == (way, peers)).map(|m| m.2[size]);
            let median = || MEDIANS.iter().find(|m| (m.0, m.1) == (way, peers)).map(|m| m.2[size]);
            let Some(rounds) = mean_rounds.or_else(median) else { continue };
            let config = style.map_or(Config::lan(), |style| persistent(style, peers));
            let tick_ms = config.gossip.interval.as_secs_f64() * 1e3;
            let spread = |run| large_model::spread(&config, &member_table, 0.0, effort.seed << 16 ^ run);
            let spreads: Vec<large_model::Spread> = (0..runs as u64).map(spread).collect();
            let ticks = mean(spreads.iter().map(|spread| spread.all_ms() / tick_ms));
            let mut row =
                Row::new(format!("hearsay {name} f={peers}"), n, format!("{runs} writes, lean model"))
                    .at_most("ticks to all", ticks, rounds * 1.1);
            if style == Some(Style::Pull) {
                // The reference values count the last round as a whole one.
                let begun = mean(spreads.iter().map(|spread| (spread.all_ms() / tick_ms).ceil()));
                row = row.near("rounds", begun, rounds, 0.1);
            }
            rows.push(row.shown("copies", mean(spreads.iter().map(|spread| spread.copies))));
        }
    }
    rows
}

/// Updates from which each curve is computed.
const PLOTTED: u64 = 20;

/// Plots the share of the members that have an update against the time since it was written: along the relay
/// tree, by rumors alone (style `push`), and by serf's formula.
pub fn plot(seed: u64) -> Plot {
    // Ten points for each power of ten, from 0.1 ms to 10 s.
    let times: Vec<f64> = (-10..=40).map(|tenth| 10f64.powf(f64::from(tenth) / 10.0)).collect();
    let mut rumors = Config::lan();
    rumors.gossip.style = Style::Push;
    let mut curves = Vec::new();
    for (name, config) in [("hearsay", &Config::lan()), ("hearsay, push", &rumors)] {
        for n in [100, 1_000] {
            let member_table = large_model::member_table(n);
            let times_of = |run| large_model::spread(config, &member_table, 0.0, seed << 16 ^ run).times_ms;
            let all: Vec<f64> = (0..PLOTTED).flat_map(times_of).collect();
            let known = |ms: f64| all.iter().filter(|&&t| t <= ms).count() as f64;
            let of = n as f64 * PLOTTED as f64;
            let points = times.iter().map(|&ms| (ms.log10(), known(ms) / of * 100.0)).collect();
            curves.push(Curve { name: format!("{name}, {n}"), points, dashed: false });
        }
    }
    for n in [100.0, 1_000.0] {
        let points = times.iter().map(|&ms| (ms.log10(), serf::share_after(n, ms) * 100.0)).collect();
        curves.push(Curve { name: format!("serf's formula, {n}"), points, dashed: true });
    }
    Plot {
        title: "Members that have an update".into(),
        x: "milliseconds since it was written, by number of members".into(),
        y: "percent".into(),
        x_ticks: (-1..=4).map(|power| (f64::from(power), format!("{}", 10f64.powi(power)))).collect(),
        curves,
    }
}
