//! What each rule of the failure detector improves: the same run with the rule and without it.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::DetectorRule;

use crate::acceptance::measure::{self, Blow};
use crate::network::Loss;
use crate::table::Row;
use crate::world::{Stall, World};

/// How much is measured, and at which sizes.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Member-hours from which each rate is measured.
    pub member_hours: f64,
    /// Failures from which each time is measured.
    pub blows: usize,
    pub stall_rounds: usize,
    /// Members in most runs.
    pub members: usize,
    /// Members in the runs that measure a mass join or a partition.
    pub members_large: usize,
    /// First seed.
    pub seed: u64,
}

impl Scale {
    /// Enough runs for figures that other seeds confirm.
    pub fn whole(seed: u64) -> Scale {
        Scale { member_hours: 200.0, blows: 100, stall_rounds: 12, members: 100, members_large: 1_000, seed }
    }

    /// A quick run of some seconds, enough to see each effect.
    pub fn small(seed: u64) -> Scale {
        Scale { member_hours: 20.0, blows: 12, stall_rounds: 2, members: 50, members_large: 200, seed }
    }
}

/// Number and name of a rule, what is measured with it and without it, the rule (none: the fifth round of
/// probes), and the measurement, whose figure is smaller with the rule.
type Case = (&'static str, &'static str, Option<DetectorRule>, fn(&Scale, Config) -> f64);

const BURSTS: &str = "false deaths, host bursts of 20, 20 %";
const PARTNERS: &str = "crash with all own partners: last member, p99 s";

const CASES: [Case; 11] = [
    (
        "D6 receipts",
        "healthy members declared dead, 16 of 128 stall (io) for 30 s",
        Some(DetectorRule::Receipts),
        |s, config| {
            let time = Duration::from_secs(30);
            measure::stalls(config, Stall::Io, 16, time, s.stall_rounds, s.seed).healthy_dead as f64
        },
    ),
    ("D10 may be deaf", BURSTS, Some(DetectorRule::IsolationGuard), host_bursts),
    ("D10 whole", BURSTS, Some(DetectorRule::FinalCheck), host_bursts),
    ("D8 checkers", PARTNERS, Some(DetectorRule::Checkers), partners_too),
    ("D11 sweep", PARTNERS, Some(DetectorRule::Sweep), partners_too),
    (
        "D11 dead claim as a rumor",
        "crash at 30 % loss: last member, p99 s",
        Some(DetectorRule::DeathRumor),
        |s, config| blow(s, config, Blow::Crash, 0.3),
    ),
    ("D15 deaf flag", "deaf member: last member, p99 s", Some(DetectorRule::DeafFlag), |s, config| {
        blow(s, config, Blow::Deaf, 0.0)
    }),
    (
        "D2 acknowledged first beat",
        "crash with all own partners among 10: last member, p99 s",
        Some(DetectorRule::FirstBeat),
        |s, config| partners_too(&Scale { members: 10, ..*s }, config),
    ),
    ("D5 fifth round", "false suspicions, 30 % loss", None, |s, config| {
        measure::quiet(config, s.members, Loss::Independent(0.3), s.member_hours, s.seed).false_suspicions
            as f64
    }),
    (
        "D1 new choice",
        "bytes the seed sends in a large join and 60 s after",
        Some(DetectorRule::NewChoice),
        seed_bytes,
    ),
    (
        "D9 reminder",
        "halves of a large cluster bury each other, slowest s",
        Some(DetectorRule::Reminder),
        burial,
    ),
];

/// The 99th percentile of the time until the last member knows of a failure, s.
fn blow(s: &Scale, config: Config, blow: Blow, loss: f64) -> f64 {
    let series = measure::series(config, false, blow, s.members, loss, s.blows, s.seed);
    if series.unfinished > 0 { f64::INFINITY } else { series.last_member.p99 }
}

fn partners_too(s: &Scale, config: Config) -> f64 {
    blow(s, config, Blow::CrashWithPartners, 0.0)
}

fn host_bursts(s: &Scale, config: Config) -> f64 {
    let loss = Loss::HostBursts { share: 0.2, length: 20.0 };
    measure::quiet(config, s.members, loss, s.member_hours, s.seed).false_deaths as f64
}

/// Members choose their heartbeat partners anew, so that the first member does not stay everybody's partner.
fn seed_bytes(s: &Scale, config: Config) -> f64 {
    let mut world = World::new(s.seed, s.members_large, config);
    world.start_all(Duration::from_secs(2));
    world.run(Duration::from_secs(60));
    world.hosts[0].sent_bytes() as f64
}

/// A claim of only one accuser is spread a second time. Otherwise a member that missed it would start to wait
/// only when the others declare the death.
fn burial(s: &Scale, config: Config) -> f64 {
    let half = s.members_large / 2;
    let bury = |seed| {
        let mut world = measure::settled_cluster(s.members_large, 0, seed, config.clone(), false);
        world.network.partition(|h| u32::from(h >= half));
        let (from, minute) = (world.now, Duration::from_secs(60));
        world.seconds_until(from, minute, Duration::from_millis(100), |w| w.is_buried(half))
    };
    (s.seed..s.seed + 3).map(bury).fold(0.0, f64::max)
}

/// The figure with the rule and without it.
fn measure(s: &Scale, &(_, _, rule, measure): &Case) -> [f64; 2] {
    let mut without = Config::lan();
    match rule {
        Some(_) => without.detector.without = rule,
        None => without.detector.probe_rounds = 4,
    }
    [Config::lan(), without].map(|config| measure(s, config))
}

/// Measures all rules.
pub fn rows(s: &Scale) -> Vec<Row> {
    let row = |case: &Case| {
        let [with_it, without] = measure(s, case);
        let row = Row::new(format!("{}: {}", case.0, case.1), s.members, format!("{s:?}"));
        let row = row.shown("with it", with_it).shown("without", without);
        eprintln!("{row}");
        row
    };
    CASES.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without the rule, the figure is at least `times` as bad.
    fn assert_improves(scale: &Scale, rule: &str, times: f64) {
        let [with_it, without] = measure(scale, CASES.iter().find(|case| case.0 == rule).unwrap());
        assert!(without >= with_it * times && without > 0.0, "{rule}: {with_it}, without {without}");
    }

    #[test]
    fn the_fifth_round_buys_few_false_suspicions() {
        assert_improves(&Scale::small(1), "D5 fifth round", 3.0);
    }

    #[test]
    fn the_deaf_flag_gets_the_deaf_buried() {
        // With few failures, the 99th percentile is the longest time, which changes by 1.5 s with other
        // random numbers.
        assert_improves(&Scale { blows: 48, ..Scale::small(1) }, "D15 deaf flag", 1.15);
    }
}
