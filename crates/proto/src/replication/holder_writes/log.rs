//! A list of recent writes, in the order of their positions.

use std::collections::VecDeque;
use std::time::Duration;

use super::{INLINE_ROWS_MAX, RETENTION};
use crate::shared::member::MemberId;
use crate::shared::wire::{LogId, Required, WriteList, WriteRow};
use crate::time::Mono;

#[derive(Clone, Copy)]
pub struct Row {
    pub position: u64,
    pub expires_at: Mono,
    pub member: MemberId,
    pub required: Required,
}

impl Row {
    pub fn from_wire(now: Mono, row: &WriteRow, left_min: Duration) -> Row {
        let left = Duration::from_millis(row.left_ms.into()).clamp(left_min, RETENTION);
        Row { position: row.position, expires_at: now + left, member: row.member, required: row.required }
    }

    pub fn to_wire(self, now: Mono) -> WriteRow {
        let left_ms = self.expires_at.since(now.min(self.expires_at)).min(RETENTION).as_millis() as u16;
        WriteRow { position: self.position, left_ms, member: self.member, required: self.required }
    }

    /// Whether a member that meets this row also meets `other`.
    fn covers(&self, other: &Row) -> bool {
        match (self.required, other.required) {
            (Required::Write(a), Required::Write(b)) => a.key_hash == b.key_hash && a.version >= b.version,
            (Required::Log(a), Required::Log(b)) => self.member == other.member && a >= b,
            _ => false,
        }
    }
}

#[derive(Default)]
pub struct Log {
    rows: VecDeque<Row>,
}

impl Log {
    /// Appends a row, and removes a recent one that it covers. Rows up to the position `sealed` stay, because a
    /// release refers to them.
    pub fn append(&mut self, row: Row, sealed: u64) {
        let recent = self.rows.iter().enumerate().rev().take(INLINE_ROWS_MAX);
        let covered = recent.take_while(|(_, old)| old.position > sealed).find(|(_, old)| row.covers(old));
        if let Some((index, _)) = covered {
            self.rows.remove(index);
        }
        if self.rows.is_empty() {
            // Most logs of locks never get a second row.
            self.rows.reserve_exact(1);
        }
        self.rows.push_back(row);
    }

    pub fn has_recently_covered(&self, row: &Row) -> bool {
        self.rows.iter().rev().take(INLINE_ROWS_MAX).any(|old| old.covers(row))
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn oldest(&self) -> Option<&Row> {
        self.rows.front()
    }

    /// When the first row expires.
    pub fn expires_at(&self) -> Mono {
        self.oldest().map_or(Mono::FAR, |row| row.expires_at)
    }

    /// The position of the newest row; 0 if there is none.
    pub fn end(&self) -> u64 {
        self.rows.back().map_or(0, |row| row.position)
    }

    pub fn rows_after(&self, position: u64) -> impl DoubleEndedIterator<Item = &Row> + ExactSizeIterator {
        self.rows.range(self.rows.partition_point(|row| row.position <= position)..)
    }

    /// Lists the positions above `after`, up to `until` or until `rows_max` rows are listed.
    pub fn list(&self, now: Mono, log: LogId, (after, until): (u64, u64), rows_max: usize) -> WriteList {
        let mut wanted = self.rows_after(after).take_while(|row| row.position <= until);
        let rows = wanted.by_ref().take(rows_max).map(|row| row.to_wire(now)).collect();
        WriteList { log, after, until: wanted.next().map_or(until, |next| next.position - 1), rows }
    }

    /// Lists the newest rows, at most `rows_max`.
    pub fn tail(&self, now: Mono, log: LogId, rows_max: usize) -> WriteList {
        let after = self.rows.iter().rev().nth(rows_max).map_or(0, |row| row.position);
        self.list(now, log, (after, self.end()), rows_max)
    }

    /// Removes and returns the rows at the positions above `after`, up to `until`.
    pub fn take(&mut self, after: u64, until: u64) -> Vec<Row> {
        let index = |position| self.rows.partition_point(|row| row.position <= position);
        self.rows.drain(index(after)..index(until)).collect()
    }

    pub fn remove_oldest(&mut self) {
        self.rows.pop_front();
    }

    pub fn remove_expired(&mut self, now: Mono) {
        self.remove_expired_until(now, u64::MAX);
    }

    /// Removes the expired rows at the positions up to `until`.
    pub fn remove_expired_until(&mut self, now: Mono, until: u64) {
        while self.oldest().is_some_and(|row| row.expires_at <= now && row.position <= until) {
            self.remove_oldest();
        }
        if self.rows.len() <= self.rows.capacity() / 4 {
            self.rows.shrink_to(self.rows.len() * 2);
        }
    }
}
