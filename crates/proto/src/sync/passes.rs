//! Splits a long session into two passes (`S13`). The first repairs the keys that both members hold, because
//! one of them is serving an outdated value. The second transfers the keys that only one member holds.

use std::collections::VecDeque;
use std::time::Duration;

/// A session splits its remaining work once it has run for this long and has found [`SPLIT_FOUND`]
/// differences. Shorter sessions would gain too little from listing their ranges twice.
const SPLIT_AFTER: Duration = Duration::from_millis(500);
const SPLIT_FOUND: u64 = 4_096;

/// The first and last bucket of a range.
type Range = (u16, u16);

/// Which one-sided keys a list comparison skips.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Scope {
    /// Keys that the requester lacks.
    pub skips_offers: bool,
    /// Keys that the responder lacks.
    pub skips_wants: bool,
}

#[derive(Default)]
pub(super) enum Pass {
    /// All differences in one pass.
    #[default]
    Single,
    /// Only keys that both members hold. `later` has the ranges for the second pass.
    First {
        later: VecDeque<Range>,
    },
    Second,
}

impl Pass {
    /// Whether a session of this age, with this many differences found, should switch to two passes.
    pub fn is_split_due(&self, age: Duration, found: u64) -> bool {
        matches!(self, Pass::Single) && age >= SPLIT_AFTER && found >= SPLIT_FOUND
    }

    /// Remembers a differing range for the second pass.
    pub fn record(&mut self, range: Range) {
        if let Pass::First { later } = self {
            later.push_back(range);
        }
    }

    /// Whether a second pass has ranges to list.
    pub fn has_later(&self) -> bool {
        matches!(self, Pass::First { later } if !later.is_empty())
    }

    /// Ends the first pass, and returns the ranges to list again.
    pub fn take_later(&mut self) -> VecDeque<Range> {
        let Pass::First { later } = self else { return VecDeque::new() };
        let later = std::mem::take(later);
        *self = Pass::Second;
        later
    }

    /// The scope of the next list. `skips_missing` means that the requester is too full for new keys.
    pub fn scope(&self, skips_missing: bool) -> Scope {
        let is_first = matches!(self, Pass::First { .. });
        Scope { skips_offers: is_first || skips_missing, skips_wants: is_first }
    }
}
