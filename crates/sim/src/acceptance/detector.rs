//! How soon failures are noticed, and how often living members are taken for dead.

use std::time::Duration;

use hearsay_proto::Config;

use super::measure::{self, Blow};
use super::{Scale, Task, by_size, push};
use crate::network::Loss;
use crate::scenarios::{self, Settings};
use crate::table::Row;
use crate::world::Stall;

/// Where nothing is required.
const ANY: f64 = f64::INFINITY;

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    for &members in &scale.sizes {
        idle(scale, members, tasks);
        for case in blows(scale, members) {
            let (seed, cost) = (scale.seed, (members * case.count) as f64 * 30.0);
            push(tasks, case.name, cost, move || vec![case.row(members, seed)]);
        }
        if members <= 1_000 {
            lossy(scale, members, tasks);
            split(scale, members, tasks);
        }
    }
    stalled(scale, tasks);
}

fn idle(scale: &Scale, members: usize, tasks: &mut Vec<Task>) {
    let seed = scale.seed;
    for (what, seal_bytes, bytes) in [("idle, sealed", 24, 132.0), ("idle, unsealed", 8, 94.0)] {
        // Half a minute at least, and five member-hours of small clusters.
        let seconds = if members > 1_000 { 30.0 } else { 180.0 };
        let hours = (members as f64 * seconds / 3_600.0).max(if scale.few { 1.0 } else { 5.0 });
        push(tasks, "idle", members as f64 * 200.0, move || {
            let config = Config { seal_bytes, ..Config::lan() };
            let quiet = measure::quiet(config, members, Loss::Independent(0.0), hours, seed);
            let row = Row::new(what, members, format!("{hours:.1} member-hours"))
                .at_most("payload B/s", quiet.payload, bytes)
                .at_most("datagrams/s", quiet.datagrams, 2.5)
                .none("false deaths", quiet.false_deaths)
                .none("false suspicions", quiet.false_suspicions);
            vec![row.failures(quiet.failures)]
        });
    }
}

/// A failure that is repeated, and how soon it must be noticed. Times are a median and a 99th percentile, in
/// s.
struct Case {
    name: &'static str,
    what: &'static str,
    config: Config,
    wan: bool,
    blow: Blow,
    loss: f64,
    count: usize,
    /// Until the first member suspects the failed one.
    first: (f64, f64),
    /// Until the last member knows of the death.
    last: (f64, f64),
}

impl Case {
    fn row(&self, members: usize, seed: u64) -> Row {
        let &Case { wan, blow, loss, count, first, last, .. } = self;
        let series = measure::series(self.config.clone(), wan, blow, members, loss, count, seed);
        let what = format!("{}, loss {} %", self.what, loss * 100.0);
        // One failure has no median.
        let median = |required: f64| if count == 1 { ANY } else { required };
        Row::new(what, members, format!("{count} times"))
            .at_most("first suspicion s, median", series.first_suspicion.median, median(first.0))
            .at_most("p99", series.first_suspicion.p99, first.1)
            .at_most("last member knows s, median", series.last_member.median, median(last.0))
            .at_most("its p99", series.last_member.p99, last.1)
            .none("unfinished", series.unfinished)
            .failures(series.failures)
    }
}

fn blows(scale: &Scale, members: usize) -> Vec<Case> {
    let count = |count: usize| match members {
        0..1_000 => count,
        1_000 => count.div_ceil(5),
        _ => 1,
    };
    let (crashes, others) = (count(scale.crashes), count(scale.blows));
    let case = |name, what, blow, loss, count, last| {
        let (config, first) = (Config::lan(), (ANY, ANY));
        Case { name, what, config, wan: false, blow, loss, count, first, last }
    };
    let crash = |loss, last| case("crash", "host vanishes", Blow::Crash, loss, crashes, last);
    let normal = by_size(members, [(5.8, 7.0), (5.8, 6.9), (5.9, 6.8)]);
    let first = by_size(members, [(1.6, 2.9), (1.5, 2.6), (1.5, 2.4)]);
    let mut cases = vec![Case { first, ..crash(0.0, normal) }];
    if members > 1_000 {
        return cases;
    }
    cases.extend([
        Case { first, ..crash(0.05, normal) },
        crash(0.3, by_size(members, [(6.0, 8.0), (6.0, 7.8), (6.4, 7.5)])),
        // Killed processes, whose kernels say so (`D16`).
        case("killed", "process killed", Blow::Killed, 0.0, crashes, (0.2, 0.5)),
        case("killed", "killed < 1 s after join", Blow::KilledYoung, 0.0, crashes, (0.3, 8.5)),
        case("killed", "half of all killed at once", Blow::KilledHalf, 0.0, crashes, (0.5, 7.0)),
    ]);
    let partners = by_size(members, [12.0, 12.5, 12.0]);
    for (what, blow, p99) in [
        ("crash with all own partners", Blow::CrashWithPartners, partners),
        ("deaf member", Blow::Deaf, by_size(members, [11.0, 11.0, 12.0])),
        ("mute member", Blow::Mute, by_size(members, [7.0, 7.0, 8.0])),
        ("crash < 1 s after join", Blow::CrashYoung, 8.5),
    ] {
        cases.push(case("blow", what, blow, 0.0, others, (ANY, p99)));
    }
    if scale.few {
        return cases;
    }
    cases.extend([
        case("killed", "process killed", Blow::Killed, 0.05, crashes, (0.3, 5.0)),
        case("killed", "process killed", Blow::Killed, 0.2, crashes, (0.5, 6.0)),
    ]);
    if members < 1_000 {
        cases.push(crash(0.2, (5.8, 7.2)));
    }
    if members != 100 {
        return cases;
    }
    // The median of 2 s and of 8 s, and the WAN rows of 4 s have bounds of their own. The bounds of the `wan`
    // preset, 8 s of patience and 40 ms one way, are those of 4 s and four seconds more.
    let patient = |seconds| {
        let mut config = Config::lan();
        config.detector.patience = Duration::from_secs(seconds);
        config
    };
    for (what, config, wan, loss, last) in [
        ("preset local (patience 2 s)", Config::local(), false, 0.0, (3.8, ANY)),
        ("patience 8 s", patient(8), false, 0.0, (9.9, ANY)),
        ("WAN, patience 4 s", patient(4), true, 0.0, (6.8, 7.8)),
        ("WAN, patience 4 s", patient(4), true, 0.05, (6.8, 7.8)),
        ("preset wan (patience 8 s), WAN", Config::wan(), true, 0.0, (10.8, 11.8)),
        ("preset wan (patience 8 s), WAN", Config::wan(), true, 0.05, (10.8, 11.8)),
    ] {
        cases.push(Case { config, wan, ..case("preset", what, Blow::Crash, loss, crashes, last) });
    }
    cases
}

/// False deaths and suspicions, and the bytes, with several kinds of loss.
fn lossy(scale: &Scale, members: usize, tasks: &mut Vec<Task>) {
    let seed = scale.seed;
    // Most deaths and suspicions per member-hour, and bytes per second.
    let mut cases = vec![
        (Loss::Independent(0.05), [0.0, 0.01, by_size(members, [170.0, 165.0, 165.0])]),
        (
            Loss::Independent(0.2),
            [0.0, by_size(members, [0.05, 0.1, 0.1]), by_size(members, [330.0, 330.0, 350.0])],
        ),
        (
            Loss::Independent(0.3),
            by_size(members, [[0.005, 4.0, 450.0], [0.005, 5.0, 540.0], [0.01, 6.0, 1_700.0]]),
        ),
    ];
    if members < 1_000 {
        for (share, length) in [(0.05, 5.0), (0.05, 20.0), (0.2, 5.0), (0.2, 20.0)] {
            if !scale.few || length > 5.0 {
                cases.push((Loss::LinkBursts { share, length }, [0.0, ANY, ANY]));
            }
        }
    }
    if members == 100 && !scale.few {
        cases.extend([5.0, 20.0].map(|length| (Loss::LinkBursts { share: 0.3, length }, [0.02, ANY, ANY])));
        cases.push((Loss::HostBursts { share: 0.2, length: 10.0 }, [0.05, ANY, ANY]));
    }
    let hours = if members >= 1_000 { scale.member_hours / 4.0 } else { scale.member_hours };
    for (loss, [deaths, suspicions, payload]) in cases {
        push(tasks, "loss", hours * 7_200.0, move || {
            let quiet = measure::quiet(Config::lan(), members, loss, hours, seed);
            let rate = |count: usize| count as f64 / hours;
            // One event is allowed where fewer are to be expected in this exposure.
            let most = |required: f64| if required == 0.0 { 0.0 } else { required.max(1.0 / hours) };
            let row = Row::new(format!("{loss:?}"), members, format!("{hours:.0} member-hours"))
                .at_most("false deaths/member-hour", rate(quiet.false_deaths), most(deaths))
                .at_most("false suspicions/member-hour", rate(quiet.false_suspicions), most(suspicions))
                .at_most("payload B/s", quiet.payload, payload);
            vec![row.failures(quiet.failures)]
        });
    }
}

fn stalled(scale: &Scale, tasks: &mut Vec<Task>) {
    let (seed, rounds) = (scale.seed, scale.stall_rounds);
    for kind in [Stall::Cpu, Stall::Io] {
        for at_once in [1, 4, 16] {
            for ms in [500, 2_000, 4_000, 8_000, 30_000] {
                if scale.few && (at_once != 16 || ![4_000, 30_000].contains(&ms)) {
                    continue;
                }
                push(tasks, "stall", rounds as f64 * 128.0 * 120.0, move || {
                    let time = Duration::from_millis(ms);
                    let seen = measure::stalls(Config::lan(), kind, at_once, time, rounds, seed);
                    let exposure = format!("{} stalls, {:.0} member-hours", seen.stalls, seen.member_hours);
                    let row =
                        Row::new(format!("{kind:?} stalls, {at_once} at once for {time:?}"), 128, exposure)
                            .none("healthy ones dead", seen.healthy_dead)
                            .at_most(
                                "stalled ones dead",
                                seen.stalled_dead as f64,
                                if ms <= 4_000 { 0.0 } else { ANY },
                            );
                    vec![row.failures(seen.failures)]
                });
            }
        }
    }
}

fn split(scale: &Scale, members: usize, tasks: &mut Vec<Task>) {
    let (seed, splits) = (scale.seed, if members >= 1_000 { 1 } else { scale.splits as u64 });
    let healed = by_size(members, [(12.0, 6.0, 8.0), (13.0, 2.0, 5.0), (14.0, 4.0, 8.0)]);
    let mut cases = vec![(0.0, healed)];
    if members == 100 && !scale.few {
        cases.push((0.2, (40.0, 10.0, 10.0)));
    }
    for (loss, (buried, views, roots)) in cases {
        push(tasks, "split", members as f64 * splits as f64 * 150.0, move || {
            let what = format!("split that heals, loss {} %", loss * 100.0);
            let row = Row::new(what, members, format!("{splits} splits"));
            let row = (seed..seed + splits).fold(row, |row, seed| {
                let split = scenarios::partition_heal(&Settings { loss, ..Settings::lan(members, seed) });
                row.at_most("buried s", split.value("s until buried"), buried)
                    .at_most("views s", split.value("s from the heal to full views"), views)
                    .at_most("roots s", split.value("to equal roots"), roots)
                    .failures(split.failures)
            });
            vec![row]
        });
    }
}
