//! Spreads the last rows of departed writers along the heartbeats (`S7`). The periodic exchange of coverages is too
//! slow for that: a deployment could first replace the few members that have such a row.

use std::collections::BTreeMap;

use crate::shared::member::MemberId;
use crate::shared::wire::COVERED_ROWS_MAX;
use crate::tables::make_room;
use crate::time::{Second, Stamp};

/// Each row follows this many matches, which is about three for each heartbeat partner.
const SENDS: u8 = 12;
/// Maximum number of rows to pass on. The oldest is left to the periodic exchange.
const ROWS_MAX: usize = 256;

struct LastRow {
    until: Stamp,
    /// A comparison of a later second includes all entries that the row covers.
    learned: Second,
    sends: u8,
}

#[derive(Default)]
pub struct LastRows(BTreeMap<MemberId, LastRow>);

impl LastRows {
    pub fn add(&mut self, now: Second, writer: MemberId, until: Stamp) {
        make_room(&mut self.0, &writer, ROWS_MAX, |row| row.learned);
        self.0.insert(writer, LastRow { until, learned: now.max(until.second()), sends: 0 });
    }

    /// The rows for a peer whose entries equal this member's as of the second `settled`.
    pub fn take_proven(&mut self, settled: Second) -> Vec<(MemberId, Stamp)> {
        let mut rows = Vec::new();
        self.0.retain(|writer, row| {
            if row.learned < settled && rows.len() < COVERED_ROWS_MAX {
                rows.push((*writer, row.until));
                row.sends += 1;
            }
            row.sends < SENDS
        });
        rows
    }

    /// The rows that may not have reached all partners yet.
    pub fn pending(&self) -> impl Iterator<Item = (MemberId, Stamp)> {
        self.0.iter().map(|(writer, row)| (*writer, row.until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_follows_a_limited_number_of_later_matches() {
        let mut rows = LastRows::default();
        (0..1_000).for_each(|writer| rows.add(Second(10), MemberId(writer), Stamp(1)));
        assert_eq!(rows.take_proven(Second(10)), []);
        let sizes = [(); 1_000].map(|()| rows.take_proven(Second(11)).len());
        assert_eq!((sizes[0], sizes.iter().sum()), (COVERED_ROWS_MAX, ROWS_MAX * usize::from(SENDS)));
    }
}
