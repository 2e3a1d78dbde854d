//! The table of the longest delay and the lowest rate, by fault and role.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::callers::Operation;
use super::history::Measurements;
use super::plan::{Fault, Plan, Role};

/// The worst of all histories and healthy members. It includes the time that exceptions cover.
struct Worst {
    delay: Duration,
    /// The rate after the first delay, as a share of the usual one.
    share: f64,
}

#[derive(Default)]
pub struct Table {
    rows: BTreeMap<(Fault, Role), BTreeMap<Operation, Worst>>,
}

impl Table {
    pub(super) fn add(&mut self, plan: &Plan, measurements: &Measurements) {
        for ((operation, _), measurement) in measurements {
            let Some((rate, _)) = measurement.actual.lowest_rate() else { continue };
            let row = self.rows.entry((plan.fault, plan.role)).or_default();
            let worst =
                row.entry(*operation).or_insert(Worst { delay: Duration::ZERO, share: f64::INFINITY });
            worst.delay = worst.delay.max(measurement.actual.longest_delay());
            worst.share = worst.share.min(rate / measurement.usual.rate());
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| fault | role | lock | election | leader | update | unrelated lock |\n|---|---|---|---|---|---|---|"
        )?;
        for ((fault, role), row) in &self.rows {
            write!(f, "| {fault:?} | {role:?} |")?;
            for Worst { delay, share } in row.values() {
                write!(f, " {:.1} s, {:.0}% |", delay.as_secs_f64(), 100.0 * share)?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}
