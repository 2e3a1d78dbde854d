//! Records which values a store has had, so that a delete outlives its tombstone (`S7`).
//!
//! A value is *covered* if the store has had it, or a later version of its key. If the store now lacks that key,
//! the key was deleted. A wrong row would erase data on all members, so rows come only from evidence:
//!
//! - The store was compared with the writer itself, and lacked nothing.
//! - The store has replaced the value.
//! - The store has all entries of a peer that had the row.

mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::table::Table;
use crate::shared::entry::{Entry, Version, is_ephemeral_ttl};
use crate::shared::member::MemberId;
use crate::shared::wire::{CoverageRow, CoverageRows, Message};
use crate::time::{Second, Stamp, Wall, millis};

type Writers = Table<4_096>;
type Keys = Table<32_768>;

/// Maximum number of rows in both tables.
pub(crate) const ROWS_MAX: usize = Writers::ROWS_MAX + Keys::ROWS_MAX;
/// Maximum number of replaced values that wait for a comparison with their writer. The oldest is dropped.
const UNCOMPARED_MAX: usize = 256;
/// Rows in one COVERAGE, which then fits in a frame under any limits.
const ROWS_PER_MESSAGE: usize = 2_048;

/// The values that a store has had.
#[derive(Default)]
pub struct Coverage {
    tombstone_lifetime_ms: u64,
    me: Option<MemberId>,
    /// The newest stored timestamp of each live writer. A comparison with the writer turns it into a row.
    live_writers: BTreeMap<MemberId, Stamp>,
    /// A version vector.
    writers: Writers,
    /// The replaced values that the version vector will never cover, such as the last writes of a process.
    keys: Keys,
    /// The last replaced values of live writers. They need rows only if their writer goes before a comparison.
    uncompared: VecDeque<(MemberId, CoverageRow)>,
    began: Second,
    /// The latest expiry that the store has processed. It is in the future after a fast clock was corrected.
    pub(crate) expired: Second,
    /// Whether a restart would lose the evidence of a delete.
    pub(crate) is_unsaved: bool,
}

fn key_id(key_hash: u64, version: Version) -> u64 {
    key_hash ^ version.writer.0 ^ u64::from(version.stamp.is_default())
}

/// The row for a writer whose writes before the second `before` are all known.
fn writer_row(writer: MemberId, newest: Stamp, before: Second) -> CoverageRow {
    let until = newest.min(Stamp(Stamp::at(Wall(u64::from(before.0) * 1_000)).0.saturating_sub(1)));
    CoverageRow { id: writer.0, until, used: until.second() }
}

fn expiry(version: Version, ttl_ms: u64) -> Second {
    Wall(version.stamp.wall().0.saturating_add(ttl_ms)).second()
}

/// A checksum of rows in any order.
pub(crate) fn digest(rows: &[CoverageRow]) -> u32 {
    let hash = |row: &CoverageRow| ((row.id ^ row.until.0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
    rows.iter().map(hash).fold(0, u32::wrapping_add)
}

/// Splits rows into COVERAGE messages. There is none for an empty coverage.
pub(crate) fn messages(taken: Second, rows: &CoverageRows) -> Vec<Message> {
    let message = |writers: &[CoverageRow], keys: &[CoverageRow]| {
        let rows = Box::new(CoverageRows { writers: writers.to_vec(), keys: keys.to_vec(), ..*rows });
        Message::Coverage { taken, rows }
    };
    let writers = rows.writers.chunks(ROWS_PER_MESSAGE).map(|part| message(part, &[]));
    writers.chain(rows.keys.chunks(ROWS_PER_MESSAGE).map(|part| message(&[], part))).collect()
}

impl Coverage {
    /// An empty coverage, which knows of no delete from before `began`.
    pub fn new(tombstone_lifetime: Duration, began: Second) -> Coverage {
        Coverage { tombstone_lifetime_ms: millis(tombstone_lifetime), began, ..Coverage::default() }
    }

    /// Forgets all rows, because the store lacks entries that it has had.
    pub(crate) fn clear(&mut self, now: Second) {
        *self = Coverage::new(Duration::from_millis(self.tombstone_lifetime_ms), now);
    }

    /// Whether a value with this TTL can outlive the tombstone that deletes it.
    pub(crate) fn lasts(&self, ttl_ms: Option<u64>) -> bool {
        ttl_ms.is_none_or(|ttl| ttl > self.tombstone_lifetime_ms && !is_ephemeral_ttl(ttl_ms))
    }

    /// Whether this is a value whose tombstone may have expired by now.
    pub(crate) fn is_at_risk(&self, wall: Wall, entry: &Entry) -> bool {
        entry.version.stamp.wall().0 + self.tombstone_lifetime_ms / 2 < wall.0
            && !entry.tombstone
            && self.lasts(entry.ttl_ms)
    }

    /// Whether this value was deleted, given that the store lacks its key.
    pub fn proves_delete(&self, wall: Wall, key_hash: u64, entry: &Entry) -> bool {
        let version = entry.version;
        self.is_at_risk(wall, entry)
            && entry.ttl_ms.is_none_or(|ttl| expiry(version, ttl) > self.expired.max(wall.second()))
            && (self.covers_writer(version) || self.keys.covers(key_id(key_hash, version), version.stamp))
    }

    /// A default has no time, so no row of its writer covers it.
    fn covers_writer(&self, Version { stamp, writer }: Version) -> bool {
        !stamp.is_default()
            && (self.writers.covers(writer.0, stamp)
                || self.me == Some(writer) && self.has_reached(Version { stamp, writer }))
    }

    /// Whether the store has a value of this live writer with the same or a later timestamp.
    pub(crate) fn has_reached(&self, version: Version) -> bool {
        self.live_writers.get(&version.writer).is_some_and(|newest| version.stamp <= *newest)
    }

    /// Whether a delete of this value may precede the coverage, have been evicted, or look like an early expiry.
    pub(crate) fn may_have_forgotten(&self, entry: &Entry) -> bool {
        let written = entry.version.stamp.second();
        written < self.began
            || written <= self.evicted()
            || entry.ttl_ms.is_some_and(|ttl| expiry(entry.version, ttl) <= self.expired)
    }

    /// The stamp for a default of an unknown key. It exceeds that of the writer's deleted defaults.
    pub(crate) fn default_stamp(&self, key_hash: u64, writer: MemberId) -> Stamp {
        let deleted = self.keys.until(key_id(key_hash, Version { stamp: Stamp(0), writer }));
        Stamp(deleted.map_or(0, |stamp| stamp.0.min(0xff00)) + 1)
    }

    fn evicted(&self) -> Second {
        self.writers.evicted.max(self.keys.evicted)
    }

    /// Records a stored entry of a live writer.
    pub(crate) fn record_entry(&mut self, entry: &Entry) {
        let Version { stamp, writer } = entry.version;
        if !entry.tombstone && !stamp.is_default() && self.lasts(entry.ttl_ms) {
            let newest = self.live_writers.entry(writer).or_default();
            *newest = stamp.max(*newest);
        }
    }

    /// Records a local write of the process `me`, which needs no comparison.
    pub(crate) fn record_own_entry(&mut self, me: MemberId, entry: &Entry) {
        if let Some(former) = self.me.replace(me).filter(|former| *former != me) {
            self.record_match(former, Second(u32::MAX));
            self.record_gone(former);
        }
        if entry.version.writer == me {
            self.record_entry(entry);
        }
    }

    /// Records that the store has all entries that `peer` had in the second `settled`. That second itself does not
    /// count, because a starting member compares it before it is over.
    pub(crate) fn record_match(&mut self, peer: MemberId, settled: Second) {
        if let Some(newest) = self.live_writers.get(&peer) {
            self.writers.raise(writer_row(peer, *newest, settled));
        }
    }

    pub(crate) fn record_gone(&mut self, writer: MemberId) {
        if self.live_writers.remove(&writer).is_none() {
            return;
        }
        for (_, row) in self.uncompared.iter().filter(|(of, _)| *of == writer) {
            if !self.writers.covers(writer.0, row.until) {
                self.keys.raise(*row);
                self.is_unsaved = true;
            }
        }
    }

    /// Records that a lasting value was overwritten or deleted.
    pub(crate) fn record_replaced(&mut self, now: Second, key_hash: u64, version: Version) {
        self.is_unsaved = true;
        let row = CoverageRow { id: key_id(key_hash, version), until: version.stamp, used: now };
        if self.covers_writer(version) {
            self.writers.touch(version.writer.0, now);
        } else if version.stamp.is_default() || !self.has_reached(version) {
            self.keys.raise(row);
        } else {
            if self.uncompared.len() == UNCOMPARED_MAX {
                self.uncompared.pop_front();
            }
            self.uncompared.push_back((version.writer, row));
        }
    }

    /// Records that a value has expired. If the clock is ahead, the store will lack it although it was not deleted.
    pub(crate) fn record_expiry(&mut self, version: Version, ttl_ms: u64) {
        if self.lasts(Some(ttl_ms)) && expiry(version, ttl_ms) > self.expired {
            (self.expired, self.is_unsaved) = (expiry(version, ttl_ms), true);
        }
    }

    /// Adds the rows of another store. Call it only if this store has all entries that the other had at that time.
    pub fn merge(&mut self, now: Second, theirs: &CoverageRows) {
        let dated = |row: &CoverageRow| CoverageRow { used: row.used.min(now), ..*row };
        theirs.writers.iter().for_each(|row| self.writers.raise(dated(row)));
        theirs.keys.iter().for_each(|row| self.keys.raise(dated(row)));
        self.began = self.began.min(theirs.began);
        self.keys.evicted = self.keys.evicted.max(theirs.evicted.min(now));
        self.expired = self.expired.max(theirs.expired);
        self.is_unsaved = true;
    }

    /// All rows, including one for this member's own writes before the second `now`.
    pub fn rows(&self, now: Second) -> CoverageRows {
        let own = self.me.and_then(|me| Some(writer_row(me, *self.live_writers.get(&me)?, now)));
        let own = own.map(|row| CoverageRow { used: now, ..row });
        let others = self.writers.rows().filter(|row| own.is_none_or(|own| own.id != row.id));
        CoverageRows {
            began: self.began,
            evicted: self.evicted(),
            expired: self.expired,
            writers: others.chain(own).collect(),
            keys: self.keys.rows().collect(),
        }
    }
}
