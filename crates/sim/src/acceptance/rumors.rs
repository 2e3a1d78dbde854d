//! How soon updates reach all members, and what that costs.

use hearsay_proto::Config;

use super::{Scale, Task, push};
use crate::large_model;
use crate::scenarios::Settings;
use crate::scenarios::update::Updates;
use crate::stats::Quantiles;
use crate::table::Row;

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    for &members in scale.sizes.iter().filter(|&&n| n <= 1_000) {
        singles(scale, members, tasks);
        if members == 100 {
            steady_rate(scale, tasks);
        }
        if members == 100 && !scale.few {
            overload(scale.seed, tasks);
            burst(scale.seed, tasks);
        }
    }
    if scale.sizes.contains(&10_000) {
        ten_thousand_members(scale.seed, tasks);
    }
}

fn singles(scale: &Scale, members: usize, tasks: &mut Vec<Task>) {
    // The loss, whether delays are those of a WAN, and the longest allowed mean time until all members have
    // an update, in ms.
    let cases = match members {
        10 => vec![(0.0, false, 1.0), (0.05, false, 3.0)],
        100 => vec![
            (0.0, false, 2.0),
            (0.05, false, 8.0),
            (0.2, false, 20.0),
            (0.0, true, 200.0),
            (0.05, true, 450.0),
        ],
        1_000 => vec![(0.0, false, 3.0), (0.05, false, 15.0), (0.2, false, 100.0), (0.0, true, 300.0)],
        _ => Vec::new(),
    };
    // With only 20 updates, the error of the mean would be as large as its distance from the bound.
    let count = if members <= 100 { 200 } else { 50 };
    for (loss, wan, required) in cases {
        if scale.few && (wan || loss == 0.2) {
            continue;
        }
        let config = if wan { Config::wan() } else { Config::lan() };
        let settings = Settings { loss, wan, config, ..Settings::lan(members, scale.seed) };
        let updates = Updates::new(settings, count);
        push(tasks, "single", members as f64 * count as f64, move || {
            let place = if wan { " WAN" } else { "" };
            let what = format!("one update{place}, loss {} %", loss * 100.0);
            // A copy is sent again if it or its acknowledgement is lost, so about 1 / (1 - loss)^2 copies are
            // needed. A few more are sent where another member steps in for one that does not answer.
            let copies = if loss > 0.1 { 2.3 } else { 1.0 + 4.0 * loss };
            // At 20 % loss, anti-entropy brings a few updates in a thousand.
            let late = if loss > 0.1 { count.div_ceil(50) } else { 0 };
            vec![
                Row { what, ..updates.run() }
                    .limit("mean ms to all", required)
                    .limit("copies", copies)
                    .limit("late", late as f64)
                    .limit("incomplete", 0.0),
            ]
        });
    }
}

fn steady_rate(scale: &Scale, tasks: &mut Vec<Task>) {
    let (rate, count) = (1_000.0, if scale.few { 2_000 } else { 10_000 });
    for (loss, most_ms) in [(0.05, 40.0), (0.0, 30.0)].into_iter().take(if scale.few { 1 } else { 2 }) {
        let settings = Settings { loss, ..Settings::lan(100, scale.seed) };
        let updates = Updates { rate, ..Updates::new(settings, count) };
        push(tasks, "sustained", 100.0 * count as f64, move || {
            vec![
                Row { what: format!("1,000 updates/s, loss {} %", loss * 100.0), ..updates.run() }
                    .limit("kB/s", 256.0)
                    .limit("busiest second / B", 1.3)
                    .limit("copies", 1.3)
                    .limit("median ms to 99 %", most_ms)
                    .limit("p99 to all", 150.0)
                    .limit("incomplete", 0.0),
            ]
        });
    }
}

/// Records of members must arrive although much more is written than the bandwidth allows.
fn overload(seed: u64, tasks: &mut Vec<Task>) {
    let config = Config { bytes_per_second_max: 100_000, ..Config::lan() };
    let settings = Settings { config, loss: 0.05, ..Settings::lan(100, seed) };
    let updates = Updates { rate: 5_000.0, tags: 100, ..Updates::new(settings, 25_000) };
    push(tasks, "overload", 4_000_000.0, move || {
        let row = Row { what: "5,000 updates/s at B = 100 kB/s, loss 5 %".into(), ..updates.run() };
        let row = row.limit("p99 ms of changed tags", 1_300.0).limit("changed tags lost", 0.0);
        vec![row.limit("busiest second / B", 1.3)]
    });
}

fn burst(seed: u64, tasks: &mut Vec<Task>) {
    let config = Config { bytes_per_second_max: 1_250_000, ..Config::lan() };
    let settings = Settings { config, loss: 0.05, ..Settings::lan(100, seed) };
    let updates = Updates { rate: 10_000.0, one_writer: true, ..Updates::new(settings, 10_000) };
    push(tasks, "burst", 2_000_000.0, move || {
        let what = "10,000 writes of one member in 1 s, B = 1.25 MB/s, loss 5 %".into();
        vec![Row { what, ..updates.run() }.limit("most ms to 99 %", 2_040.0).limit("incomplete", 0.0)]
    });
}

fn ten_thousand_members(seed: u64, tasks: &mut Vec<Task>) {
    push(tasks, "single", 500_000.0, move || {
        let member_table = large_model::member_table(10_000);
        let spread = |run| large_model::spread(&Config::lan(), &member_table, 0.0, seed << 16 ^ run);
        let spreads: Vec<large_model::Spread> = (0..20).map(spread).collect();
        let mean = |of: fn(&large_model::Spread) -> f64| Quantiles::of(spreads.iter().map(of).collect()).mean;
        let row = Row::new("one update, loss 0 %", 10_000, "20 updates, lean model");
        vec![row.at_most("mean ms to all", mean(large_model::Spread::all_ms), 6.0).at_most(
            "copies",
            mean(|s| s.copies),
            1.1,
        )]
    });
}
