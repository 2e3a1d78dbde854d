//! The coordinator's record of recent releases, and its copies of the members' logs to which they refer.

use std::time::Duration;

use super::log::{Log, Row};
use super::{INLINE_ROWS_MAX, TRIM_DELAY};
use crate::shared::member::MemberId;
use crate::shared::wire::{LogId, LogScope, Required, WriteList};
use crate::tables::Timed;
use crate::time::Mono;

/// Maximum rows in all logs. Beyond this, the oldest is forgotten.
const ROWS_MAX: usize = 1 << 19;
/// A log needs as much memory as this many rows.
const ROWS_PER_LOG: usize = 4;
/// A backlogged writer lists expired rows too, so a copy keeps each row for at least this long.
const COPY_RETENTION_MIN: Duration = Duration::from_secs(5);
/// For [`Log::append`]: the new row replaces no earlier one.
const ALL_SEALED: u64 = u64::MAX;
/// For [`Log::append`]: the new row may replace any recent one that it covers.
const NONE_SEALED: u64 = 0;

#[derive(Default)]
pub struct Ledger {
    /// Each log is due when its oldest row expires. None is empty.
    logs: Timed<LogId, Log>,
    rows: usize,
    /// The last position in any log that this member owns.
    end: u64,
    trim_from: Mono,
}

impl Ledger {
    /// Adds the rows of a release to the log of its lock. The order of releases and their repetition do not matter.
    pub fn record_release(&mut self, now: Mono, me: MemberId, release: &WriteList) {
        let id = LogId { owner: me, scope: release.log.scope };
        // A holder may be reading the log of all locks, whose rows must therefore not move.
        let sealed = if id.scope == LogScope::AllLocks { ALL_SEALED } else { NONE_SEALED };
        for row in &release.rows {
            self.append_unless_covered(id, Row::from_wire(now, row, Duration::ZERO), sealed);
        }
        self.enforce_limit();
    }

    /// Appends `row` at this ledger's next position, unless a recent row of the log already requires as much.
    fn append_unless_covered(&mut self, id: LogId, mut row: Row, sealed: u64) {
        self.end += 1;
        row.position = self.end;
        self.edit(id, |log| {
            if !log.has_recently_covered(&row) {
                log.append(row, sealed);
            }
        });
    }

    /// Adds a part of a member's own log to its copy.
    pub fn record_copy(&mut self, now: Mono, list: &WriteList) {
        self.edit(list.log, |log| {
            for row in &list.rows {
                if row.position > log.end() {
                    log.append(Row::from_wire(now, row, COPY_RETENTION_MIN), ALL_SEALED);
                }
            }
        });
        self.enforce_limit();
    }

    fn edit(&mut self, id: LogId, change: impl FnOnce(&mut Log)) {
        let mut log = self.logs.remove(&id).unwrap_or_default();
        self.rows -= log.len();
        change(&mut log);
        self.rows += log.len();
        if let Some(expires_at) = log.oldest().map(|row| row.expires_at) {
            self.logs.insert(id, expires_at, log);
        }
    }

    fn enforce_limit(&mut self) {
        while self.size().1 > ROWS_MAX
            && let Some(oldest) = self.logs.next_due(Mono::FAR)
        {
            self.edit(oldest, Log::remove_oldest);
        }
    }

    /// What accompanies a grant of `lock`: the newest rows of its log, and the end of the log of all locks.
    pub fn lists_for_grant(&self, now: Mono, me: MemberId, lock: LogScope) -> Vec<WriteList> {
        let tail = |(scope, rows_max)| {
            let id = LogId { owner: me, scope };
            self.logs.get(&id).map(|log| log.tail(now, id, rows_max))
        };
        [(lock, INLINE_ROWS_MAX), (LogScope::AllLocks, 0)].into_iter().filter_map(tail).collect()
    }

    pub fn list(&self, now: Mono, id: LogId, range: (u64, u64), rows_max: usize) -> WriteList {
        self.logs.get(&id).unwrap_or(&Log::default()).list(now, id, range, rows_max)
    }

    /// Empties the ledger, and returns its writes, oldest first. A member whose log was not copied reports that
    /// log to the next coordinator itself.
    pub fn take_writes(&mut self) -> Vec<Row> {
        let logs = std::mem::take(&mut self.logs);
        self.rows = 0;
        let rows = logs.iter().flat_map(|(_, log)| log.rows_after(0).copied());
        let mut writes = Vec::from_iter(rows.filter(|row| matches!(row.required, Required::Write(_))));
        writes.sort_by_key(|row| row.expires_at);
        writes
    }

    pub fn deadline(&self) -> Mono {
        self.logs.deadline().max(self.trim_from)
    }

    pub fn trim(&mut self, now: Mono) {
        self.trim_from = now + TRIM_DELAY;
        while let Some(id) = self.logs.next_due(now) {
            self.edit(id, |log| log.remove_expired(now));
        }
    }

    /// The name, length and limit of the ledger, for audits.
    pub fn size(&self) -> (&'static str, usize, usize) {
        ("writes of released locks", self.rows + ROWS_PER_LOG * self.logs.len(), ROWS_MAX)
    }
}
