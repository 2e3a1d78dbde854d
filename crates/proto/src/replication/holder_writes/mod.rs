//! Passes the writes of a lock's holders to its next holder (`L35`).
//!
//! A holder lists its writes in [`OwnWrites`], and sends that list with its release. The coordinator collects the
//! releases in a [`Ledger`], and repeats them with each grant. The next holder fetches what it lacks in [`Pulls`].

mod ledger;
mod log;
mod own_writes;
mod pulls;

use std::time::Duration;

pub use ledger::Ledger;
pub use own_writes::OwnWrites;
pub use pulls::{LIVE_WRITER_TIMEOUT, PullContext, Pulls};

/// How long grants list a write. A member that lacks it for longer was absent, and must catch up first (`S15`).
const RETENTION: Duration = Duration::from_secs(15);
/// A pull that lacks only rows fails after this time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Expired rows are freed this much later, so that one timer frees many.
const TRIM_DELAY: Duration = Duration::from_secs(1);
/// Maximum rows that accompany a release or a grant.
const INLINE_ROWS_MAX: usize = 12;
/// Maximum rows in a list that must fit in any datagram.
pub const DATAGRAM_ROWS_MAX: usize = 24;
