//! The encoding of a member's coverage (`S7`), in COVERAGE and on disk.

use hearsay_base::codec::U16;
use hearsay_base::layout;

use crate::time::{Second, Stamp};

/// Maximum number of rows in one COVERED.
pub const COVERED_ROWS_MAX: usize = 32;

/// States that a store has had the values of `id` up to a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CoverageRow {
    /// A writer's ID, or a hash of a key and its writer.
    pub id: u64,
    pub until: Stamp,
    /// When one of these values was last written or replaced. The least recently used rows are evicted.
    pub used: Second,
}

/// Some or all rows of a coverage. Each row is valid without the others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CoverageRows {
    /// When the first process that contributed to the coverage started.
    pub began: Second,
    /// The last use of any evicted row.
    pub evicted: Second,
    /// The latest expiry that the store has processed.
    pub expired: Second,
    pub writers: Vec<CoverageRow>,
    pub keys: Vec<CoverageRow>,
}

layout! {
    struct CoverageRow { id: u64, until: Stamp, used: Second };
    struct CoverageRows {
        began: Second,
        evicted: Second,
        expired: Second,
        writers: Vec<CoverageRow> as U16,
        keys: Vec<CoverageRow> as U16,
    };
}
