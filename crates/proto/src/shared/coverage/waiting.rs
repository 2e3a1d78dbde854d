//! Holds the replaced values that their writer's row will probably cover soon. Rows of their own would flush the
//! table of keys.

use std::collections::BTreeMap;

use crate::shared::member::MemberId;
use crate::time::{Second, Stamp};

/// Maximum number of writers. The values of further ones do not wait.
const WRITERS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct WaitingValues {
    /// The newest replaced timestamp, by the ID that its row would have.
    pub rows: BTreeMap<u64, Stamp>,
    /// The newest timestamp that was dropped for lack of room.
    pub dropped: Option<Stamp>,
    /// When the writer was last known to run. `None` while it is live.
    pub gone_at: Option<Second>,
    /// Whether no later row of the writer can be expected.
    pub is_final: bool,
}

pub(super) struct Waiting {
    writers: BTreeMap<MemberId, WaitingValues>,
    rows: usize,
    rows_max: usize,
}

impl Waiting {
    pub fn new(rows_max: usize) -> Waiting {
        Waiting { writers: BTreeMap::new(), rows: 0, rows_max }
    }

    pub fn has(&self, writer: MemberId) -> bool {
        self.writers.contains_key(&writer)
    }

    /// Starts or changes the wait for the row of `writer`.
    pub fn set_state(&mut self, writer: MemberId, gone_at: Option<Second>, is_final: bool) {
        if self.writers.len() < WRITERS_MAX || self.has(writer) {
            let values = self.writers.entry(writer).or_default();
            (values.gone_at, values.is_final) = (gone_at, is_final);
        }
    }

    /// Returns false if no row of `writer` is expected.
    pub fn add(&mut self, writer: MemberId, id: u64, stamp: Stamp) -> bool {
        let Some(values) = self.writers.get_mut(&writer).filter(|values| !values.is_final) else {
            return false;
        };
        let before = values.rows.len();
        values.rows.entry(id).and_modify(|until| *until = stamp.max(*until)).or_insert(stamp);
        self.rows += values.rows.len() - before;
        if self.rows > self.rows_max {
            self.make_room();
        }
        true
    }

    /// Drops the older half of the busiest writer's values, which its heartbeat partners most likely cover.
    fn make_room(&mut self) {
        let Some(values) = self.writers.values_mut().max_by_key(|values| values.rows.len()) else { return };
        let mut stamps: Vec<Stamp> = values.rows.values().copied().collect();
        let (_, &mut median, _) = stamps.select_nth_unstable((values.rows.len() - 1) / 2);
        values.rows.retain(|_, stamp| *stamp > median);
        values.dropped = values.dropped.max(Some(median));
        self.rows -= stamps.len() - values.rows.len();
    }

    /// Forgets the values that the row of `writer` now covers. Returns whether there were any.
    pub fn cover(&mut self, writer: MemberId, until: Stamp) -> bool {
        let Some(values) = self.writers.get_mut(&writer) else { return false };
        let before = values.rows.len();
        values.rows.retain(|_, stamp| *stamp > until);
        self.rows -= before - values.rows.len();
        values.dropped.take_if(|dropped| *dropped <= until).is_some() || values.rows.len() < before
    }

    /// Ends the waits that `is_over` selects.
    pub fn take(&mut self, is_over: impl Fn(MemberId, &WaitingValues) -> bool) -> Vec<WaitingValues> {
        let over: Vec<MemberId> = self
            .writers
            .iter()
            .filter(|(writer, values)| is_over(**writer, values))
            .map(|(id, _)| *id)
            .collect();
        let taken: Vec<WaitingValues> =
            over.iter().filter_map(|writer| self.writers.remove(writer)).collect();
        self.rows -= taken.iter().map(|values| values.rows.len()).sum::<usize>();
        taken
    }
}
