//! The writes that the next holder of a lock must have (`L35`).

use hearsay_base::codec::*;
use hearsay_base::{layout, messages};

use crate::shared::entry::Version;
use crate::shared::member::MemberId;

/// Maximum rows in a [`WriteList`].
pub const WRITE_ROWS_MAX: usize = 2_048;
/// Maximum versions that one WRITES_WANT requests.
pub const WANTED_WRITES_MAX: usize = 32;

messages! {
    /// What a log of writes covers.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum LogScope {
        /// The writes that the log's owner made while it held any lock.
        0 Own,
        /// The releases whose locks the coordinator does not know, as after a failover.
        1 AllLocks,
        /// The releases of the lock whose hash has these low bits.
        2 Lock(hash: u64),
    }
}

messages! {
    /// What a row requires of the next holder.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Required {
        /// This version of a key, or a newer one.
        0 Write(write: KeyVersion),
        /// All writes in the member's own log, up to this position.
        1 Log(until: u64 as Varint),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyVersion {
    pub key_hash: u64,
    pub version: Version,
}

/// Identifies a log of writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogId {
    /// The member that numbers the rows.
    pub owner: MemberId,
    pub scope: LogScope,
}

impl LogId {
    /// The log of the writes that `owner` made while it held any lock.
    pub fn own(owner: MemberId) -> LogId {
        LogId { owner, scope: LogScope::Own }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteRow {
    pub position: u64,
    /// The time until the row expires.
    pub left_ms: u16,
    /// The holder that wrote.
    pub member: MemberId,
    pub required: Required,
}

/// The rows of a log at the positions above `after`, up to `until`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteList {
    pub log: LogId,
    pub after: u64,
    pub until: u64,
    pub rows: Vec<WriteRow>,
}

/// A member's request that the coordinator copy its own log, up to `until`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    pub until: u64,
    /// The coordinator may not know the locks of these writes, so it must require them for all locks.
    pub is_for_all_locks: bool,
}

layout! {
    struct KeyVersion { key_hash: u64, version: Version };
    struct LogId { owner: MemberId, scope: LogScope };
    struct WriteRow { position: u64 as Varint, left_ms: u16, member: MemberId, required: Required };
    struct WriteList {
        log: LogId,
        after: u64 as Varint,
        until: u64 as Varint,
        rows: Vec<WriteRow> as U16<WRITE_ROWS_MAX>,
    };
    struct LogReport { until: u64 as Varint, is_for_all_locks: bool };
}
