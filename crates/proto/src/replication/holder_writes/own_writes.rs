//! The writes that this member made while it held locks, and its releases that the coordinator may not know.

use std::collections::BTreeMap;

use super::log::{Log, Row};
use super::{INLINE_ROWS_MAX, RETENTION, STALL_TIMEOUT, TRIM_DELAY};
use crate::shared::member::MemberId;
use crate::shared::wire::{KeyVersion, LogId, LogScope, Required, WriteList, WriteRow};
use crate::tables::{Timed, remove_and_shrink};
use crate::time::Mono;

/// Maximum rows in the log. Beyond this, the oldest is forgotten.
const ROWS_MAX: usize = 1 << 18;
/// Maximum lists in a LOCKS_AFTER.
const LISTS_PER_MESSAGE_MAX: usize = 2;
/// Maximum remembered releases with a large value. They fit in one burst of datagrams.
const LARGE_RELEASES_MAX: usize = 512;

/// All held locks share one log, so a write costs the same however many there are.
#[derive(Default)]
pub struct OwnWrites {
    log: Log,
    /// The rows that a release has passed over, because only older holds need them. Peers cannot read them.
    deferred: Log,
    end: u64,
    /// The end of the log at the last release that had writes.
    released_until: u64,
    /// For each request that holds its lock, the end of the log when the hold began.
    holds: BTreeMap<u64, u64>,
    /// The releases that the coordinator has not confirmed, by request.
    unconfirmed: Timed<u64, WriteList>,
    /// The position of the newest write that is too large for a datagram.
    large_at: u64,
    /// The recent releases with such a write, by request.
    large_releases: Timed<u64, WriteList>,
    /// The peers that are reading the log in several parts, and the position that each has reached.
    readers: Timed<MemberId, u64>,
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

    /// Records that the newest write is too large for a datagram.
    pub fn mark_large(&mut self) {
        self.large_at = self.end;
    }

    /// The recent releases whose writes need a stream, and can therefore get stuck.
    pub fn large_releases(&self) -> impl Iterator<Item = &WriteList> {
        self.large_releases.iter().map(|(_, release)| release)
    }

    /// Adds the rows that this member has collected as coordinator, as if it had written and released them.
    pub fn inherit(&mut self, rows: Vec<Row>) {
        for row in rows {
            self.append(row);
            self.released_until = self.end;
        }
    }

    fn append(&mut self, row: Row) {
        if self.size().1 >= ROWS_MAX {
            std::cmp::min_by_key(&mut self.log, &mut self.deferred, |log| log.expires_at()).remove_oldest();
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
        let began = remove_and_shrink(&mut self.holds, &request)?;
        // Peers may have read past the old positions of these rows, so they get new ones.
        for row in self.deferred.take(began, self.end) {
            self.append(row);
        }
        let written = || self.log.rows_after(began);
        let row = |member, required| {
            Row { position: 0, expires_at: now + RETENTION, member, required }.to_wire(now)
        };
        let rows: Vec<WriteRow> = match written().len() {
            0 => return None,
            1..=INLINE_ROWS_MAX => written().map(|written| row(written.member, written.required)).collect(),
            _ => vec![row(me, Required::Log(self.end))],
        };
        for row in self.log.take(self.released_until.min(began), began) {
            self.deferred.append(row, u64::MAX);
        }
        self.released_until = self.end;
        let release = WriteList { log: LogId { owner: me, scope }, after: 0, until: self.end, rows };
        if self.large_at > began {
            self.large_releases.insert(request, now + RETENTION, release.clone());
            if self.large_releases.len() > LARGE_RELEASES_MAX {
                self.large_releases.take_due(Mono::FAR);
            }
        }
        Some(release)
    }

    /// The position of the newest released write, unless all of them have expired.
    pub fn released_until(&self) -> Option<u64> {
        Some(self.released_until).filter(|until| self.has_rows_until(*until))
    }

    /// Whether any row up to this position has not expired.
    pub fn has_rows_until(&self, until: u64) -> bool {
        self.log.oldest().is_some_and(|row| row.position <= until)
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

    /// All unconfirmed releases, unless they are too many to accompany one message.
    pub fn few_unconfirmed_releases(&self) -> Option<Vec<WriteList>> {
        let releases = || self.unconfirmed.iter().map(|(_, release)| release);
        let fits = self.unconfirmed.len() <= LISTS_PER_MESSAGE_MAX
            && releases().map(|release| release.rows.len()).sum::<usize>() <= INLINE_ROWS_MAX;
        fits.then(|| releases().cloned().collect())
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

    /// Keeps the rows after `position` while `reader` continues to read. It would take expired rows for replaced
    /// ones, and get the lock without their writes.
    pub fn record_reader(&mut self, now: Mono, reader: MemberId, position: u64) {
        self.readers.insert(reader, now + STALL_TIMEOUT, position);
    }

    pub fn deadline(&self) -> Mono {
        let oldest = self.log.expires_at().min(self.deferred.expires_at());
        oldest.min(self.unconfirmed.deadline()).min(self.large_releases.deadline()).max(self.trim_from)
    }

    /// Frees what has expired. While replication `is_backlogged`, old writes may not have been sent, so they stay.
    pub fn trim(&mut self, now: Mono, is_backlogged: bool) {
        self.trim_from = now + TRIM_DELAY;
        while self.unconfirmed.take_due(now).is_some() {}
        while self.readers.take_due(now).is_some() {}
        if !is_backlogged {
            let read_by_all = self.readers.iter().map(|(_, position)| *position).min();
            self.log.remove_expired_until(now, read_by_all.unwrap_or(u64::MAX));
            self.deferred.remove_expired(now);
            while self.large_releases.take_due(now).is_some() {}
        }
    }

    /// The name, length and limit of the log, for audits.
    pub fn size(&self) -> (&'static str, usize, usize) {
        ("writes under locks", self.log.len() + self.deferred.len(), ROWS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Rng;
    use crate::shared::entry::Version;

    #[test]
    fn a_peer_that_reads_each_position_once_gets_exactly_the_writes_of_released_holds() {
        let (now, me) = (Mono::default(), MemberId(1));
        for seed in 0..200 {
            let (mut rng, mut own) = (Rng::from_number(seed), OwnWrites::default());
            let mut holds = BTreeMap::<u64, Vec<u64>>::new();
            let (mut released, mut read, mut read_until) = (BTreeSet::new(), BTreeSet::new(), 0);
            for key_hash in 0..1_000 {
                let request = rng.below(80) as u64;
                if request >= 4 && own.holds_any() {
                    own.record_write(now, me, KeyVersion { key_hash, version: Version::default() });
                    holds.values_mut().for_each(|writes| writes.push(key_hash));
                } else if let Some(writes) = holds.remove(&request) {
                    released.extend(writes);
                    let Some(release) = own.release(now, me, request, LogScope::Lock(1)) else { continue };
                    for row in own.list(now, me, (read_until, release.until), usize::MAX).rows {
                        let Required::Write(write) = row.required else { unreachable!() };
                        assert!(read.insert(write.key_hash));
                    }
                    read_until = release.until;
                    assert_eq!(read, released, "seed {seed}");
                } else if request < 4 {
                    own.begin_hold(request);
                    holds.insert(request, Vec::new());
                }
            }
        }
    }
}
