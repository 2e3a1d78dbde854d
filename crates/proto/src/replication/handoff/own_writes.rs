//! The writes that this member made while it held locks, and its releases that the coordinator may not know.

use std::collections::BTreeMap;

use super::log::{Log, Row};
use super::{INLINE_ROWS_MAX, RETENTION, TRIM_DELAY};
use crate::shared::member::MemberId;
use crate::shared::wire::{KeyVersion, LogId, LogScope, Required, WriteList, WriteRow};
use crate::tables::{Timed, remove_and_shrink};
use crate::time::Mono;

/// Maximum rows in the log. Beyond this, the oldest is forgotten.
const ROWS_MAX: usize = 1 << 18;

/// All held locks share one log, so a write costs the same however many there are.
#[derive(Default)]
pub struct OwnWrites {
    log: Log,
    end: u64,
    /// The end of the log at the last release that had writes.
    released_until: u64,
    /// For each request that holds its lock, the end of the log when the hold began.
    holds: BTreeMap<u64, u64>,
    /// The releases that the coordinator has not confirmed, by request.
    unconfirmed: Timed<u64, WriteList>,
    trim_from: Mono,
}

impl OwnWrites {
    pub fn begin_hold(&mut self, request: u64) {
        self.holds.insert(request, self.end);
    }

    pub fn is_held(&self, request: u64) -> bool {
        self.holds.contains_key(&request)
    }

    pub fn holds_any(&self) -> bool {
        !self.holds.is_empty()
    }

    pub fn held_requests(&self) -> Vec<u64> {
        self.holds.keys().copied().collect()
    }

    pub fn record_write(&mut self, now: Mono, me: MemberId, write: KeyVersion) {
        self.append(Row {
            position: 0,
            expires_at: now + RETENTION,
            member: me,
            required: Required::Write(write),
        });
    }

    /// Adds the rows that this member has collected as coordinator, as if it had written and released them.
    pub fn inherit(&mut self, rows: Vec<Row>) {
        for row in rows {
            self.append(row);
            self.released_until = self.end;
        }
    }

    fn append(&mut self, row: Row) {
        if self.log.len() >= ROWS_MAX {
            self.log.remove_oldest();
        }
        self.end += 1;
        self.log.append(Row { position: self.end, ..row }, self.released_until);
    }

    /// Finishes a hold without passing its writes on, because its lease has expired.
    pub fn forget_hold(&mut self, request: u64) {
        remove_and_shrink(&mut self.holds, &request);
    }

    /// Finishes a hold, and lists its writes if it has any. Many writes become one row that refers to this log.
    pub fn release(&mut self, now: Mono, me: MemberId, request: u64, scope: LogScope) -> Option<WriteList> {
        let written = self.log.rows_after(remove_and_shrink(&mut self.holds, &request)?);
        let row = |member, required| {
            Row { position: 0, expires_at: now + RETENTION, member, required }.to_wire(now)
        };
        let rows: Vec<WriteRow> = match written.len() {
            0 => return None,
            1..=INLINE_ROWS_MAX => written.map(|written| row(written.member, written.required)).collect(),
            _ => vec![row(me, Required::Log(self.end))],
        };
        self.released_until = self.end;
        Some(WriteList { log: LogId { owner: me, scope }, after: 0, until: self.end, rows })
    }

    /// The position of the newest released write, unless all of them have expired.
    pub fn released_until(&self) -> Option<u64> {
        self.log.oldest().filter(|row| row.position <= self.released_until).map(|_| self.released_until)
    }

    /// A release of all locks that refers to this log, up to `until`.
    pub fn release_of_all_locks(now: Mono, member: MemberId, until: u64) -> WriteList {
        let row = Row { position: 0, expires_at: now + RETENTION, member, required: Required::Log(until) };
        let log = LogId { owner: member, scope: LogScope::AllLocks };
        WriteList { log, after: 0, until, rows: vec![row.to_wire(now)] }
    }

    pub fn await_confirmation(&mut self, now: Mono, request: u64, release: WriteList) {
        self.unconfirmed.insert(request, now + RETENTION, release);
    }

    pub fn unconfirmed_release(&self, request: u64) -> Option<&WriteList> {
        self.unconfirmed.get(&request)
    }

    pub fn has_unconfirmed_releases(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub fn confirm(&mut self, request: u64) {
        self.unconfirmed.remove(&request);
    }

    /// Confirms all releases of writes up to this position.
    pub fn confirm_until(&mut self, position: u64) {
        let confirmed = self.unconfirmed.iter().filter(|(_, release)| release.until <= position);
        for request in Vec::from_iter(confirmed.map(|(request, _)| *request)) {
            self.confirm(request);
        }
    }

    pub fn list(&self, now: Mono, me: MemberId, (after, until): (u64, u64), rows_max: usize) -> WriteList {
        self.log.list(now, LogId::own(me), (after, until.min(self.end)), rows_max)
    }

    pub fn deadline(&self) -> Mono {
        let oldest = self.log.oldest().map_or(Mono::FAR, |row| row.expires_at);
        oldest.min(self.unconfirmed.deadline()).max(self.trim_from)
    }

    /// Frees what has expired. While replication `is_backlogged`, old writes may not have been sent, so they stay.
    pub fn trim(&mut self, now: Mono, is_backlogged: bool) {
        self.trim_from = now + TRIM_DELAY;
        while self.unconfirmed.take_due(now).is_some() {}
        if !is_backlogged {
            self.log.remove_expired(now);
        }
    }

    /// The name, length and limit of the log, for audits.
    pub fn size(&self) -> (&'static str, usize, usize) {
        ("writes under locks", self.log.len(), ROWS_MAX)
    }
}
