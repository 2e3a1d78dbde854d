//! Member IDs.

use std::fmt;

/// Identifies one process instance of a member. It is chosen at random at each start, and 0 means no member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MemberId(pub u64);

crate::layout! { struct MemberId(id: u64) if *id != 0 => Id; }

impl MemberId {
    /// No member.
    pub const NONE: MemberId = MemberId(0);
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
