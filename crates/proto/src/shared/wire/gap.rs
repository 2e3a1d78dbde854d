//! The contents of the messages about missed updates (`U13`, `U14`).

use hearsay_base::codec::*;
use hearsay_base::layout;
use hearsay_locks::types::Term;

/// Which confirmed updates a member has.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct GapReport {
    /// The member may have missed updates from `term` on. Otherwise it has missed none.
    pub is_stale: bool,
    /// The member lacks entries that exceeded its limits.
    pub is_partial: bool,
    /// The member has missed no update before this term. `None` if it vouches for nothing.
    pub term: Option<Term>,
}

layout! {
    struct GapReport { (is_stale, is_partial), term: Option<Term> as Maybe };
}
