//! A bounded table of coverage rows.

use std::collections::{BTreeMap, BTreeSet};

use crate::shared::wire::CoverageRow;
use crate::time::{Second, Stamp};

/// A later use alone counts as a change only once in this time, so that it costs few disk writes.
const USE_RESOLUTION_SECS: u32 = 600;

/// The size at which a table that keeps `kept` rows evicts some.
pub(super) const fn rows_max(kept: usize) -> usize {
    kept + kept.div_ceil(8)
}

/// Keeps the `kept` most recently used rows. It grows an eighth beyond that, so that evictions come in batches.
pub(super) struct Table {
    pub kept: usize,
    rows: BTreeMap<u64, (Stamp, Second)>,
    /// The rows that have changed since [`Table::take_changes`]. `None` before its first call.
    changed: Option<BTreeSet<u64>>,
    /// The last use of any evicted row.
    pub evicted: Second,
}

impl Table {
    pub fn new(kept: usize) -> Table {
        Table { kept: kept.max(1), rows: BTreeMap::new(), changed: None, evicted: Second(0) }
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn covers(&self, id: u64, stamp: Stamp) -> bool {
        Some(stamp) <= self.until(id)
    }

    pub fn until(&self, id: u64) -> Option<Stamp> {
        self.rows.get(&id).map(|(until, _)| *until)
    }

    /// Postpones the eviction of a row, if it exists.
    pub fn touch(&mut self, id: u64, now: Second) {
        if let Some(until) = self.until(id) {
            self.raise(CoverageRow { id, until, used: now });
        }
    }

    /// Returns whether the row covers more than before.
    pub fn raise(&mut self, row: CoverageRow) -> bool {
        let (until, used) = self.rows.entry(row.id).or_default();
        let covers_more = row.until > *until;
        if let Some(changed) = &mut self.changed
            && (covers_more || row.used.0 / USE_RESOLUTION_SECS > used.0 / USE_RESOLUTION_SECS)
        {
            changed.insert(row.id);
        }
        (*until, *used) = (row.until.max(*until), row.used.max(*used));
        if self.rows.len() >= rows_max(self.kept) {
            self.evict();
        }
        covers_more
    }

    fn evict(&mut self) {
        let mut order: Vec<(Second, u64)> = self.rows().map(|row| (row.used, row.id)).collect();
        let (_, &mut last, _) = order.select_nth_unstable(self.rows.len() - self.kept - 1);
        self.rows.retain(|id, (_, used)| (*used, *id) > last);
        if let Some(changed) = &mut self.changed {
            changed.retain(|id| self.rows.contains_key(id));
        }
        self.evicted = self.evicted.max(last.0);
    }

    pub fn rows(&self) -> impl Iterator<Item = CoverageRow> {
        self.rows.iter().map(|(&id, &(until, used))| CoverageRow { id, until, used })
    }

    /// The rows that have changed since the last call. The first call only starts to track them.
    pub fn take_changes(&mut self) -> Vec<CoverageRow> {
        let changed = self.changed.replace(BTreeSet::new()).into_iter().flatten();
        changed
            .filter_map(|id| self.rows.get(&id).map(|&(until, used)| CoverageRow { id, until, used }))
            .collect()
    }
}
