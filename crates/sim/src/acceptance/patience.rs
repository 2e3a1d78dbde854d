//! What a shorter `patience` costs: how soon a host that vanished is dead for all, and which living members
//! are declared dead.

use std::time::Duration;

use hearsay_proto::Config;

use crate::acceptance::measure::{self, Blow};
use crate::network::Loss;
use crate::table::Row;
use crate::world::Stall;

/// Values of `patience` that are compared. The last one is the default.
const PATIENCES: [Duration; 4] =
    [Duration::from_millis(1_500), Duration::from_secs(2), Duration::from_secs(3), Duration::from_secs(4)];
/// Members that stop at the same time, and how often some do for each length.
const STOPPED: usize = 4;
const STOPS: usize = 10;

/// One row for each value: `crashes` hosts vanish, and as many member-hours are simulated at each loss.
pub fn rows(members: usize, crashes: usize, member_hours: f64, seed: u64) -> Vec<Row> {
    let row = |patience: Duration| {
        let mut config = Config::lan();
        config.detector.patience = patience;
        let series = measure::series(config.clone(), false, Blow::Crash, members, 0.0, crashes, seed);
        let exposure =
            format!("{crashes} hosts, {member_hours:.0} member-hours, {} processes", STOPPED * STOPS);
        let mut row = Row::new(format!("patience {patience:?}"), members, exposure)
            .shown("host vanishes, all know s, median", series.last_member.median)
            .shown("p99", series.last_member.p99);
        for percent in [20, 30] {
            let loss = Loss::Independent(f64::from(percent) / 100.0);
            let quiet = measure::quiet(config.clone(), members, loss, member_hours, seed);
            row = row.shown(&format!("false deaths at {percent} % loss"), quiet.false_deaths as f64);
        }
        for seconds in [3, 4] {
            let time = Duration::from_secs(seconds);
            let stalls = measure::stalls(config.clone(), Stall::Cpu, STOPPED, time, STOPS, seed);
            row = row.shown(&format!("dead after a stop of {seconds} s"), stalls.stalled_dead as f64);
        }
        row
    };
    PATIENCES.into_iter().map(row).collect()
}
