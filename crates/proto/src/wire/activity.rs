//! What SUMMARY adds to the contents of HISTORY (`S14`).

use hearsay_base::codec::U8;
use hearsay_base::layout;

use crate::time::Second;

/// Maximum number of forgotten members that a member remembers as possible sides of a split.
pub const FORGOTTEN_MAX: usize = 16;

/// What the sender's side of the cluster has done. Unknown times are 0.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Activity {
    /// The last write that is old by now.
    pub wrote: Second,
    /// The last time at which a member was running, among the times that are old by now.
    pub ran: Second,
    /// A Bloom filter of the cluster IDs that the side had before this meeting.
    pub lineage: u64,
    /// Forgotten members that may still have the state: the low half of each ID, and its last synchronized time.
    pub forgotten: Vec<(u32, Second)>,
}

layout! {
    struct Activity {
        wrote: Second,
        ran: Second,
        lineage: u64,
        forgotten: Vec<(u32, Second)> as U8<FORGOTTEN_MAX>,
    };
}
