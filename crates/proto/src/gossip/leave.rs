//! How far the leave of this member has come.

mod engine;

use crate::time::Mono;

/// How far a leave has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leave {
    No,
    /// Locks and the role of their keeper are given back first, broadcasts reach the others, and writes are handed over.
    Preparing {
        until: Mono,
        has_locks: bool,
    },
    /// All members are being told, and answers and the hand-over are finished.
    Running {
        /// When the leave ends at the earliest, if all that this member has told is acknowledged.
        told: Mono,
        /// When the leave and the last writes will have spread. None if they have.
        spread: Option<Mono>,
        /// When the leave ends, whatever is still under way.
        until: Mono,
    },
    Done,
}

impl Leave {
    pub(super) fn has_begun(self) -> bool {
        self != Leave::No
    }
}
