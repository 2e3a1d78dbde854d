//! Repeats the median-counter algorithm of Karp, Schindelhauer, Shenker and Vöcking (FOCS 2000): push-pull
//! with one call per site and round. It needs log3 n + O(ln ln n) rounds and O(n ln ln n) transmissions, and
//! every site stops by itself.

use hearsay_proto::rng::Rng;

use super::{Effort, mean};
use crate::table::Row;

/// Push-pull takes this x ln ln n rounds more than log3 n. Measured: 1.40 to 1.50.
const BEYOND: f64 = 1.45;

#[derive(Clone, Copy, PartialEq)]
enum State {
    /// The site does not know the rumor.
    A,
    /// The site spreads the rumor. Holds its counter.
    B(u32),
    /// The site spreads the rumor for this many more rounds.
    C(u32),
    /// The site knows the rumor and does not spread it any more.
    D,
}

struct Run {
    /// Rounds until all sites knew the rumor; none if some never did.
    rounds: Option<u32>,
    /// Rounds until no site spread the rumor any more.
    silent: u32,
    sent: u64,
}

fn run(sites: usize, counter_max: u32, rng: &mut Rng) -> Run {
    let mut states = vec![State::A; sites];
    states[0] = State::B(1);
    let (mut rounds, mut all, mut sent) = (0, None, 0u64);
    // For each site in this round: calls for a higher counter minus those against it, and whether it got the
    // rumor from a site in state B, and in state C.
    let mut votes = vec![(0i32, false, false); sites];
    while states.iter().any(|s| matches!(s, State::B(_) | State::C(_))) {
        rounds += 1;
        votes.fill((0, false, false));
        for site in 0..sites {
            let peer = (site + 1 + rng.below(sites - 1)) % sites;
            for (one, other) in [(site, peer), (peer, site)] {
                let (mine, theirs) = (states[one], states[other]);
                sent += u64::from(matches!(theirs, State::B(_) | State::C(_)));
                let vote = &mut votes[one];
                match (mine, theirs) {
                    (State::B(m), State::B(other)) => vote.0 += if other >= m { 1 } else { -1 },
                    (State::B(_), State::C(_) | State::D) => vote.0 += 1,
                    (State::B(_), _) => vote.0 -= 1,
                    (State::A, State::B(_)) => vote.1 = true,
                    (State::A, State::C(_)) => vote.2 = true,
                    _ => {}
                }
            }
        }
        for (state, (more, from_b, from_c)) in states.iter_mut().zip(&votes) {
            *state = match *state {
                State::A if *from_b => State::B(1),
                State::A if *from_c => State::C(counter_max),
                State::B(m) if *more > 0 && m >= counter_max => State::C(counter_max),
                State::B(m) if *more > 0 => State::B(m + 1),
                State::C(0..=1) => State::D,
                State::C(left) => State::C(left - 1),
                same => same,
            };
        }
        if all.is_none() && !states.contains(&State::A) {
            all = Some(rounds);
        }
    }
    Run { rounds: all, silent: rounds, sent }
}

/// Requires that the rumor reaches all sites, within 10 % of log3 n + 1.45 ln ln n rounds, and that the
/// transmissions grow as n ln ln n, to within 25 %.
pub fn rows(effort: &Effort) -> Vec<Row> {
    let sizes = effort.sizes();
    let log_log = |n: usize| (n as f64).ln().ln();
    let runs = |&n: &usize| -> Vec<Run> {
        let mut rng = Rng::from_number(effort.seed ^ n as u64);
        let count = (effort.runs * 1_000 / n).clamp(3, 200);
        (0..count).map(|_| run(n, log_log(n).ceil() as u32, &mut rng)).collect()
    };
    let all: Vec<Vec<Run>> = sizes.iter().map(runs).collect();
    // Transmissions of a site, divided by ln ln n.
    let sent = |n: usize, runs: &[Run]| mean(runs.iter().map(|run| run.sent as f64 / n as f64)) / log_log(n);
    let middle = mean(sizes.iter().zip(&all).map(|(&n, runs)| sent(n, runs)));
    let row = |(&n, runs): (&usize, &Vec<Run>)| {
        let expected = (n as f64).ln() / 3f64.ln() + BEYOND * log_log(n);
        Row::new("karp", n, format!("{} runs", runs.len()))
            .near(
                "rounds until all know",
                mean(runs.iter().filter_map(|run| run.rounds.map(f64::from))),
                expected,
                0.1,
            )
            .none("runs that missed a site", runs.iter().filter(|run| run.rounds.is_none()).count())
            .near("transmissions per site / ln ln n", sent(n, runs), middle, 0.25)
            .shown("silent after", mean(runs.iter().map(|run| f64::from(run.silent))))
    };
    sizes.iter().zip(&all).map(row).collect()
}
