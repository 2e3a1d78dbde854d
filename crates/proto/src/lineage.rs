//! Tells whether two sides have ever shared a state (`S14`).
//!
//! Every member copies and saves the cluster IDs (`J9`), so related sides have one in common. Two sides that meet
//! exchange their IDs before they compare histories, so only the IDs from before the meeting count.

use hearsay_base::layout;

use crate::time::Second;

/// A side's cluster IDs, as Bloom filters. Each ID sets one bit in each quarter of a filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    /// The IDs without those that arrived last.
    pub before: u64,
    pub all: u64,
    /// When the last IDs arrived.
    pub grew: Second,
}

layout! {
    struct Lineage { before: u64, all: u64, grew: Second };
}

const QUARTERS: [u32; 4] = [0, 16, 32, 48];

/// Whether two filters may have an ID in common. Related sides never seem unrelated, which would let a deleted
/// value return, so an empty filter is related to all.
pub(crate) fn are_related(a: u64, b: u64) -> bool {
    a == 0 || b == 0 || QUARTERS.iter().all(|quarter| ((a & b) >> quarter) as u16 != 0)
}

impl Lineage {
    pub(crate) fn record_ids(&mut self, now: Second, ids: &[u64]) {
        let bits = ids.iter().flat_map(|id| QUARTERS.map(|quarter| 1 << ((id >> quarter) & 15) << quarter));
        let all = bits.fold(self.all, |all, bit: u64| all | bit);
        if all != self.all {
            *self = Lineage { before: if self.all == 0 { all } else { self.all }, all, grew: now };
        }
    }

    /// Adds the filter of a peer whose entries this member has.
    pub(crate) fn merge(&mut self, filter: u64) {
        self.before |= filter;
        self.all |= filter;
    }

    /// Takes the filter of the peer whose state this member copies. A new member may have greeted both sides.
    pub(crate) fn adopt(&mut self, now: Second, filter: u64) {
        if filter != 0 {
            *self = Lineage { before: filter, all: self.all | filter, grew: now };
        }
    }

    /// The filter of the IDs from before a meeting that began after `since`.
    pub(crate) fn filter(self, since: Second) -> u64 {
        if self.grew < since { self.all } else { self.before }
    }
}
