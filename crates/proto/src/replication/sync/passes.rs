//! Splits a long anti-entropy session into two passes (`S13`). The first pass repairs the keys that both
//! members hold, because one of the members is serving an outdated value. The second pass transfers the keys
//! that only one member holds.

use std::collections::VecDeque;
use std::time::Duration;

/// An anti-entropy session switches to two passes, outdated values first and missing keys second, once it has
/// run for this long and has found [`TWO_PASS_DIFFERENCES_MIN`] differences. A shorter session would gain too
/// little from listing its records twice.
const TWO_PASS_AGE_MIN: Duration = Duration::from_millis(500);
const TWO_PASS_DIFFERENCES_MIN: u64 = 4_096;

/// The first and last bucket of a range.
type Range = (u16, u16);

/// Which keys to ignore when two members compare their lists of records, out of the keys that only one of
/// them has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ListScope {
    /// Ignore the keys that the requester lacks, instead of offering them.
    pub skips_offers: bool,
    /// Ignore the keys that the responder lacks, instead of requesting them.
    pub skips_wants: bool,
}

#[derive(Default)]
pub(super) enum Pass {
    /// Repairs all differences in one pass.
    #[default]
    Single,
    /// Repairs only the keys that both members hold. `later` collects the bucket ranges to compare again in
    /// the second pass.
    First {
        later: VecDeque<Range>,
    },
    Second,
}

impl Pass {
    /// Whether an anti-entropy session that has run for `age` and found `found` differences should switch to
    /// two passes.
    pub fn is_split_due(&self, age: Duration, found: u64) -> bool {
        matches!(self, Pass::Single) && age >= TWO_PASS_AGE_MIN && found >= TWO_PASS_DIFFERENCES_MIN
    }

    /// During the first pass, remembers a differing range of buckets so that the second pass compares it
    /// again.
    pub fn record(&mut self, range: Range) {
        if let Pass::First { later } = self {
            later.push_back(range);
        }
    }

    /// Whether the first pass has left any ranges of buckets for the second pass.
    pub fn has_deferred_ranges(&self) -> bool {
        matches!(self, Pass::First { later } if !later.is_empty())
    }

    /// Ends the first pass, and returns the ranges of buckets that the second pass must compare again.
    pub fn take_deferred_ranges(&mut self) -> VecDeque<Range> {
        let Pass::First { later } = self else { return VecDeque::new() };
        let later = std::mem::take(later);
        *self = Pass::Second;
        later
    }

    /// Which keys the next list comparison ignores. `skips_missing` means that the requester's store is too
    /// full for new keys.
    pub fn scope(&self, skips_missing: bool) -> ListScope {
        let is_first = matches!(self, Pass::First { .. });
        ListScope { skips_offers: is_first || skips_missing, skips_wants: is_first }
    }
}
