//! Saves the coverage (`S7`) as a head and numbered parts. Each part has the rows that have changed, so the cost of a
//! write does not depend on the size of the tables.

use std::time::Duration;

use crate::shared::coverage::{Coverage, CoverageLoader};
use crate::shared::member::MemberId;
use crate::shared::saved_rows::{SavedCoverage, Write};
use crate::shared::wire::CoverageRows;
use crate::time::{Mono, Now, Second};

/// How long a change waits for a batch of entries, before it gets a batch of its own.
const DELAY: Duration = Duration::from_secs(1);
/// A coverage with at most this many rows is cheaper to rewrite than to extend.
const HEAD_ROWS_MAX: usize = 6;
/// The overhead of a part, in rows.
const PART_OVERHEAD_ROWS: usize = 2;
/// The parts are replaced by one when they are this many times as large as the coverage.
const GROWTH_MAX: usize = 3;

#[derive(Default)]
pub struct CoverageSaver {
    loader: CoverageLoader,
    /// The saved head. It allows for expiries up to `rows.expired`, and a later one must not reach the disk without it.
    head: SavedCoverage,
    is_head_due: bool,
    /// The saved values of `began` and `evicted`. `None` if the disk lacks the rows of this process.
    limits: Option<(Second, Second)>,
    parts: Vec<u32>,
    /// The size of all parts, in rows.
    parts_size: usize,
    due_at: Option<Mono>,
    is_stopping: bool,
}

impl CoverageSaver {
    /// Reads a row that was loaded from disk.
    pub fn restore(&mut self, now: Now, row: &Write, coverage: &mut Coverage) {
        self.loader.read(row);
        self.loader.take_rows().iter().for_each(|rows| coverage.merge(now.wall.second(), rows));
    }

    /// Schedules the coverage for saving if it has changed.
    pub fn track(&mut self, now: Mono, coverage: &mut Coverage) {
        if std::mem::take(&mut coverage.is_unsaved) {
            self.due_at.get_or_insert(now + DELAY);
        }
    }

    pub(super) fn deadline(&self) -> Mono {
        self.due_at.unwrap_or(Mono::FAR)
    }

    /// Makes the next batch save all changes, and also the head, which the host voids on a full disk.
    pub(super) fn refresh(&mut self, now: Mono) {
        (self.due_at, self.is_head_due) = (Some(now), true);
    }

    /// Moves all rows to the head from now on, where a release without parts finds them. Returns whether a batch is
    /// needed.
    pub fn stop(&mut self, now: Now, coverage: &mut Coverage) -> bool {
        if !std::mem::replace(&mut self.is_stopping, true) {
            coverage.end_waits_for_stop(now.wall.second());
            coverage.is_unsaved |= !self.parts.is_empty();
            self.track(now.mono, coverage);
        }
        self.due_at.is_some()
    }

    /// Appends the rows that are due. They must never cover an entry that is not on disk, so they wait for a batch that
    /// `has_all_entries`. The saved expiry is rounded up to `expiry_step` seconds.
    pub(super) fn save(
        &mut self,
        now: Now,
        process: MemberId,
        coverage: &mut Coverage,
        has_all_entries: bool,
        expiry_step: u32,
        writes: &mut Vec<Write>,
    ) {
        self.track(now.mono, coverage);
        if self.head.process != process.0 {
            self.parts.append(&mut std::mem::take(&mut self.loader).parts);
            (self.head.process, self.limits) = (process.0, None);
            self.set_head(empty());
            self.refresh(now.mono);
        }
        if has_all_entries && self.due_at.take().is_some() {
            self.save_changes(now.wall.second(), coverage, writes);
        }
        if std::mem::take(&mut self.is_head_due) || coverage.expired > self.head.rows.expired {
            self.head.rows.expired =
                Second(coverage.expired.0.div_ceil(expiry_step).saturating_mul(expiry_step));
            writes.push(Write::Coverage(self.head.clone()));
        }
    }

    fn save_changes(&mut self, now: Second, coverage: &mut Coverage, writes: &mut Vec<Write>) {
        let changes = coverage.take_changes(now);
        let saved_limits = self.limits.replace((changes.began, changes.evicted));
        if size(&changes) == 0 && saved_limits == self.limits && !self.is_stopping {
            return;
        }
        let has_room = self.parts_size + size(&changes) < GROWTH_MAX * coverage.row_count();
        if self.is_stopping || coverage.row_count() <= HEAD_ROWS_MAX {
            writes.extend(self.parts.drain(..).map(Write::NoCoveragePart));
            self.set_head(coverage.rows(now));
        } else if saved_limits.is_some() && !self.parts.is_empty() && has_room {
            self.add_part(changes, writes);
        } else {
            writes.extend(self.parts.drain(..).filter(|number| *number != 0).map(Write::NoCoveragePart));
            self.parts_size = 0;
            self.add_part(coverage.rows(now), writes);
            self.set_head(empty());
        }
    }

    fn set_head(&mut self, rows: CoverageRows) {
        (self.head.rows, self.is_head_due) = (rows, true);
    }

    fn add_part(&mut self, rows: CoverageRows, writes: &mut Vec<Write>) {
        let number = self.parts.len() as u32;
        self.parts.push(number);
        self.parts_size += size(&rows) + PART_OVERHEAD_ROWS;
        writes
            .push(Write::CoveragePart { number, saved: SavedCoverage { process: self.head.process, rows } });
    }
}

/// A head that, without the parts, admits to knowing no delete.
fn empty() -> CoverageRows {
    CoverageRows { began: Second(u32::MAX), ..CoverageRows::default() }
}

fn size(rows: &CoverageRows) -> usize {
    rows.writers.len() + rows.keys.len()
}
