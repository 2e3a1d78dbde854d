//! A bounded table of coverage rows.

use std::collections::BTreeMap;

use crate::shared::wire::CoverageRow;
use crate::time::{Second, Stamp};

/// Keeps the `KEPT` most recently used rows. It grows an eighth beyond that, so that evictions come in batches.
#[derive(Default)]
pub(super) struct Table<const KEPT: usize> {
    rows: BTreeMap<u64, (Stamp, Second)>,
    /// The last use of any evicted row.
    pub evicted: Second,
}

impl<const KEPT: usize> Table<KEPT> {
    pub const ROWS_MAX: usize = KEPT + KEPT / 8;

    pub fn covers(&self, id: u64, stamp: Stamp) -> bool {
        Some(stamp) <= self.until(id)
    }

    pub fn until(&self, id: u64) -> Option<Stamp> {
        self.rows.get(&id).map(|(until, _)| *until)
    }

    /// Postpones the eviction of a row, if it exists.
    pub fn touch(&mut self, id: u64, now: Second) {
        if let Some((_, used)) = self.rows.get_mut(&id) {
            *used = now;
        }
    }

    pub fn raise(&mut self, row: CoverageRow) {
        let (until, used) = self.rows.entry(row.id).or_default();
        (*until, *used) = (row.until.max(*until), row.used.max(*used));
        if self.rows.len() >= Self::ROWS_MAX {
            let mut order: Vec<(Second, u64)> = self.rows().map(|row| (row.used, row.id)).collect();
            let (_, &mut last, _) = order.select_nth_unstable(self.rows.len() - KEPT - 1);
            self.rows.retain(|id, (_, used)| (*used, *id) > last);
            self.evicted = self.evicted.max(last.0);
        }
    }

    pub fn rows(&self) -> impl Iterator<Item = CoverageRow> {
        self.rows.iter().map(|(&id, &(until, used))| CoverageRow { id, until, used })
    }
}
