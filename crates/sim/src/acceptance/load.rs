//! What a member sends while the cluster is idle and while it is written to, by the number of members.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::measure::settled_cluster;
use super::push;
use crate::table::Row;
use crate::world::World;

/// Updates per second from which on runs are shorter, because ten times as much is sent.
const BUSY_RATE: f64 = 5.0;

/// Measures what one member sends while random members write values of 64 bytes to new keys at this rate in
/// the whole cluster.
fn measure(members: usize, updates_per_second: f64, seconds: f64, seed: u64) -> Row {
    let mut world = settled_cluster(members, 0, seed, Config::lan(), false);
    let mut rng = Rng::from_number(seed ^ 0x6c6f_6164);
    let mut writes = 0;
    let mut run = |world: &mut World, time: Duration| {
        let until = world.now + time;
        while world.now < until {
            let mut gap = time;
            if updates_per_second > 0.0 {
                writes += 1;
                world.set(rng.below(members), &format!("load/{writes:06}"), [7; 64]);
                gap = Duration::from_secs_f64(1.0 / updates_per_second);
            }
            world.run(gap.min(until.since(world.now)));
        }
        writes
    };
    let sent = |w: &World| [w.bytes_sent(), w.datagrams_sent(), w.records_sent()];
    // Counting starts after two seconds of writes.
    let from = run(&mut world, Duration::from_secs(2));
    let before = sent(&world);
    let writes = run(&mut world, Duration::from_secs_f64(seconds)) - from;
    let after = sent(&world);
    let each = |which: usize, of: f64| (after[which] - before[which]) as f64 / members as f64 / of;
    Row::new(format!("{updates_per_second} updates/s"), members, format!("{seconds:.0} s"))
        .shown("payload B/s", each(0, seconds))
        .shown("datagrams/s", each(1, seconds))
        .shown("copies", if writes == 0 { 0.0 } else { each(2, f64::from(writes)) })
        .failures(world.checker.failures)
}

/// The table of `hearsay-sim load`: what members send at these rates of updates. The load of an idle member,
/// and what one update adds to it, must be the same for all numbers of members: within 10 % of the middle
/// between the smallest and the largest value.
pub fn table_of(sizes: &[usize], rates: &[f64], seconds: f64, seed: u64, threads: usize) -> Vec<Row> {
    let mut tasks = Vec::new();
    for &rate in rates {
        for &members in sizes {
            // About the same number of member-seconds for all sizes. A tenth of it at high rates, where ten
            // times as much is sent.
            let seconds = match rate >= BUSY_RATE {
                false => (seconds * 1_000.0 / members as f64).clamp(10.0, 600.0),
                true => (seconds * 100.0 / members as f64).clamp(5.0, 60.0),
            };
            let cost = members as f64 * seconds * (1.0 + rate);
            push(&mut tasks, "load", cost, move || vec![measure(members, rate, seconds, seed)]);
        }
    }
    let rows = super::run(tasks, threads, |row| eprintln!("{row}"));
    let loads: Vec<[f64; 3]> = rows.iter().map(|row| [0, 1, 2].map(|i| row.figures[i].value)).collect();
    // What the rows of one rate have in common: the load if nobody writes, and otherwise what one update adds
    // to it.
    let common = |row: usize| {
        let (rate, [bytes, datagrams, copies]) = (rates[row / sizes.len()], loads[row]);
        let [idle_bytes, idle_datagrams, _] = loads[row % sizes.len()];
        if rate == 0.0 || rates[0] > 0.0 {
            return loads[row];
        }
        [(bytes - idle_bytes) / rate, (datagrams - idle_datagrams) / rate, copies]
    };
    let judged = |(at, row): (usize, Row)| {
        let first = at - at % sizes.len();
        ["bytes", "datagrams", "copies of an update"].iter().enumerate().fold(row, |row, (i, name)| {
            let all = (first..first + sizes.len()).map(|row| common(row)[i]);
            let middle = (all.clone().fold(f64::MAX, f64::min) + all.fold(0.0, f64::max)) / 2.0;
            if middle == 0.0 { row } else { row.near(name, common(at)[i], middle, 0.1) }
        })
    };
    rows.into_iter().enumerate().map(judged).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_send_the_same_whatever_their_number() {
        let rows =
            table_of(&[10, 100, crate::sample(200, 500)], &[0.0, 1.0, 10.0], crate::sample(3.0, 10.0), 1, 2);
        assert!(rows.len() == 9 && rows.iter().all(|row| row.pass), "{}", crate::table::table(&rows));
    }
}
