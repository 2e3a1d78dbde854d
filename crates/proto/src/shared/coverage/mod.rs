//! Records which values a store has had, so that a delete outlives its tombstone (`S7`).
//!
//! A value is *covered* if the store has had it, or a later version of its key. If the store now lacks that key,
//! the key was deleted. A wrong row would erase data on all members, so rows come only from evidence:
//!
//! - The store was compared with the writer itself, and lacked nothing.
//! - The store has confirmed all entries that the writer offloaded when it left.
//! - The store has replaced the value.
//! - The store has all entries of a peer that had the row.

mod loader;
mod table;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::loader::CoverageLoader;
use self::table::{Table, rows_max};
use self::waiting::{Waiting, WaitingValues};
use crate::shared::entry::writer::Writer;
use crate::shared::entry::{Entry, Version, is_ephemeral_ttl};
use crate::shared::member::MemberId;
use crate::shared::wire::{CoverageRow, CoverageRows, Message};
use crate::time::{CLOCK_AHEAD_MAX, Second, Stamp, Wall, millis};

/// The rows that the table of keys keeps. Half as many values can wait.
pub(crate) const KEY_ROWS_KEPT: usize = 32_768;
/// The table of writers is smaller by this factor.
const KEY_ROWS_PER_WRITER_ROW: usize = 8;
/// Maximum number of rows in both tables.
pub(crate) const ROWS_MAX: usize =
    rows_max(KEY_ROWS_KEPT / KEY_ROWS_PER_WRITER_ROW) + rows_max(KEY_ROWS_KEPT);
/// The time in which the last row of a departed writer reaches all members.
const LAST_ROW_SECS: u32 = 60;
/// A member that stops saves more waiting values of a departed writer only if they were written in one burst. A longer
/// backlog counts as evicted: the writer's partners cover it, and it could flush the table of keys in every deployment.
const SAVED_WAITING_MAX: usize = 1_024;
/// Rows in one COVERAGE, which then fits in a frame under any limits.
const ROWS_PER_MESSAGE: usize = 2_048;

struct LiveWriter {
    /// The second of the first stored value.
    first: Second,
    /// The newest stored timestamp. A comparison with the writer turns it into a row.
    newest: Stamp,
    compared: Option<Second>,
    values: usize,
}

impl LiveWriter {
    /// Whether no member can have a much later row, because this is a heartbeat partner or has written only briefly.
    fn is_nearly_covered(&self) -> bool {
        self.newest.second() < self.compared.unwrap_or(self.first).plus(LAST_ROW_SECS)
    }
}

/// The values that a store has had.
pub struct Coverage {
    tombstone_lifetime_ms: u64,
    me: Option<MemberId>,
    /// The newest of this process's values that was replaced.
    own_replaced: Stamp,
    live_writers: BTreeMap<MemberId, LiveWriter>,
    /// A version vector.
    writers: Table,
    /// The replaced values that the version vector will never cover, such as the last writes of a process.
    keys: Table,
    waiting: Waiting,
    /// When the waits were last checked for a timeout.
    checked: Second,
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
        Coverage::with_key_rows(tombstone_lifetime, began, KEY_ROWS_KEPT)
    }

    pub(crate) fn with_key_rows(tombstone_lifetime: Duration, began: Second, kept: usize) -> Coverage {
        Coverage {
            tombstone_lifetime_ms: millis(tombstone_lifetime),
            me: None,
            own_replaced: Stamp(0),
            live_writers: BTreeMap::new(),
            writers: Table::new(kept / KEY_ROWS_PER_WRITER_ROW),
            keys: Table::new(kept),
            waiting: Waiting::new(kept / 2),
            checked: Second(0),
            began,
            expired: Second(0),
            is_unsaved: false,
        }
    }

    /// Forgets all rows, because the store lacks entries that it has had.
    pub(crate) fn clear(&mut self, now: Second) {
        *self =
            Coverage::with_key_rows(Duration::from_millis(self.tombstone_lifetime_ms), now, self.keys.kept);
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
        self.live_writers.get(&version.writer).is_some_and(|of| version.stamp <= of.newest)
    }

    /// Whether a delete of this value may precede the coverage, have been evicted, or look like an early expiry.
    pub(crate) fn may_have_forgotten(&self, entry: &Entry) -> bool {
        let written = entry.version.stamp.second();
        written < self.began
            || self.may_have_evicted(entry)
            || entry.ttl_ms.is_some_and(|ttl| expiry(entry.version, ttl) <= self.expired)
    }

    /// Whether a full table may have lost the evidence that this value was deleted.
    pub(crate) fn may_have_evicted(&self, entry: &Entry) -> bool {
        self.evicted() > Second(0) && entry.version.stamp.second() <= self.evicted()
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
            let unknown = LiveWriter { first: stamp.second(), newest: stamp, compared: None, values: 0 };
            let of = self.live_writers.entry(writer).or_insert(unknown);
            (of.newest, of.values) = (stamp.max(of.newest), of.values.saturating_add(1));
        }
    }

    /// Records a local write of the process `me`, which needs no comparison.
    pub(crate) fn record_own_entry(&mut self, me: MemberId, entry: &Entry) {
        if let Some(former) = self.me.replace(me).filter(|former| *former != me) {
            self.record_match(former, Second(u32::MAX));
            self.live_writers.remove(&former);
        }
        if entry.version.writer == me {
            self.record_entry(entry);
        }
    }

    /// Records that the store has all entries that `peer` had in the second `settled`. That second itself does not
    /// count, because a starting member compares it before it is over.
    pub(crate) fn record_match(&mut self, peer: MemberId, settled: Second) {
        if let Some(writer) = self.live_writers.get_mut(&peer) {
            writer.compared = Some(settled);
            let row = writer_row(peer, writer.newest, settled);
            self.raise_writer(row);
        }
    }

    /// Records that the store has had all values of `writer` up to `until`. Returns whether that is new.
    pub(crate) fn record_covered(&mut self, now: Second, writer: MemberId, until: Stamp) -> bool {
        let is_new = self.raise_writer(CoverageRow { id: writer.0, until, used: now });
        self.is_unsaved |= is_new;
        is_new
    }

    fn raise_writer(&mut self, row: CoverageRow) -> bool {
        let covers_more = self.writers.raise(row);
        self.is_unsaved |= covers_more && self.waiting.cover(MemberId(row.id), row.until);
        covers_more
    }

    /// Records that a member has died or left. If it was a heartbeat partner, returns how far its values
    /// are covered, which most members of a large cluster do not know.
    pub(crate) fn record_gone(
        &mut self,
        now: Second,
        writer: MemberId,
        sends_last_row: bool,
    ) -> Option<Stamp> {
        let gone = self.live_writers.remove(&writer)?;
        let is_final = gone.is_nearly_covered() && !sends_last_row;
        if is_final {
            let ended = self.waiting.take(|id, _| id == writer);
            self.add_rows(now, ended);
        }
        self.waiting.set_state(writer, Some(now), is_final);
        self.writers.until(writer.0).filter(|_| gone.compared.is_some() && gone.is_nearly_covered())
    }

    /// Half a tombstone's lifetime bounds the wait, because a row must exist before the tombstone expires.
    fn wait_secs(&self) -> u32 {
        (self.tombstone_lifetime_ms / 2_000).min(LAST_ROW_SECS.into()) as u32
    }

    /// Gives rows to the values whose writer's last row is overdue, or does not cover them. An isolated member does not
    /// wait for the deaths of its peers, which can take long in a large cluster (`D14`).
    pub(crate) fn end_overdue_waits(&mut self, now: Second, is_isolated: impl Fn() -> bool) {
        if std::mem::replace(&mut self.checked, now) != now {
            let secs = self.wait_secs();
            let is_nearly_covered =
                |id| self.live_writers.get(&id).is_some_and(LiveWriter::is_nearly_covered);
            let ended = self.waiting.take(|id, values| match values.gone_at {
                Some(at) => now.0.abs_diff(at.0) >= secs,
                None => !values.rows.is_empty() && is_isolated() && is_nearly_covered(id),
            });
            self.add_rows(now, ended);
        }
    }

    /// Gives rows to the values of departed writers, so that they are saved before this member stops.
    pub(crate) fn end_waits_for_stop(&mut self, now: Second) {
        let mut ended = self.waiting.take(|_, values| values.gone_at.is_some());
        for values in ended.iter_mut().filter(|values| values.rows.len() > SAVED_WAITING_MAX) {
            let (oldest, newest) = (values.rows.values().min().copied(), values.rows.values().max().copied());
            if oldest.map(|stamp| stamp.second().plus(LAST_ROW_SECS)) < newest.map(Stamp::second) {
                values.rows.clear();
                values.dropped = values.dropped.max(newest);
            }
        }
        self.add_rows(now, ended);
    }

    fn add_rows(&mut self, now: Second, ended: Vec<WaitingValues>) {
        for WaitingValues { rows, dropped, .. } in ended {
            self.is_unsaved |= !rows.is_empty() || dropped.is_some();
            self.keys.evicted = self.keys.evicted.max(dropped.map_or(Second(0), Stamp::second));
            for (id, until) in rows {
                self.keys.raise(CoverageRow { id, until, used: now });
            }
        }
    }

    /// Records that a lasting value was overwritten or deleted. Its writer's row covers it, now or after a wait, or
    /// else it gets a row of its own in the table of keys.
    pub(crate) fn record_replaced(&mut self, now: Second, key_hash: u64, version: Version) {
        self.is_unsaved = true;
        if self.me == Some(version.writer) {
            self.own_replaced = self.own_replaced.max(version.stamp);
        }
        if self.covers_writer(version) {
            // Postpone the eviction of the writer's row, which is now the evidence for this value.
            self.writers.touch(version.writer.0, now);
            return;
        }
        let id = key_id(key_hash, version);
        let awaits_writer_row = self.try_wait(now, id, version);
        if !awaits_writer_row {
            self.keys.raise(CoverageRow { id, until: version.stamp, used: now });
        }
    }

    /// Lets a replaced value wait for its writer's row. Returns false if no such row is expected.
    fn try_wait(&mut self, now: Second, id: u64, version: Version) -> bool {
        let Version { stamp, writer } = version;
        if stamp.is_default() || !Writer::of(version).is_member() {
            return false;
        }
        if self.has_reached(version) {
            self.waiting.set_state(writer, None, false);
        } else if !self.waiting.has(writer) && now < stamp.second().plus(self.wait_secs()) {
            // In a deployment, the writer has left just before this member started.
            self.waiting.set_state(writer, Some(stamp.second()), false);
        }
        self.waiting.add(writer, id, stamp)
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
        for row in &theirs.writers {
            self.raise_writer(dated(row));
        }
        for row in &theirs.keys {
            self.keys.raise(dated(row));
        }
        self.began = self.began.min(theirs.began);
        self.keys.evicted = self.keys.evicted.max(theirs.evicted.min(now));
        self.expired = self.expired.max(theirs.expired);
        self.is_unsaved = true;
    }

    /// The row for all values of this process, unless rows of their own would take a smaller share of the tables.
    pub(crate) fn own_last_row(&self) -> Option<(MemberId, Stamp)> {
        self.own_writes()
            .filter(|(me, _)| self.live_writers.get(me).is_some_and(|of| of.values > KEY_ROWS_PER_WRITER_ROW))
    }

    /// This process and the timestamp of its newest lasting value, if it has written any.
    fn own_writes(&self) -> Option<(MemberId, Stamp)> {
        self.me.and_then(|me| Some((me, self.live_writers.get(&me)?.newest)))
    }

    /// All rows, including one for this member's own writes before the second `now`.
    pub fn rows(&self, now: Second) -> CoverageRows {
        let own =
            self.own_writes().map(|(me, newest)| CoverageRow { used: now, ..writer_row(me, newest, now) });
        let others = self.writers.rows().filter(|row| own.is_none_or(|own| own.id != row.id));
        self.with_limits(others.chain(own).collect(), self.keys.rows().collect())
    }

    pub(crate) fn row_count(&self) -> usize {
        self.writers.len() + self.keys.len()
    }

    /// The rows that have changed since the last call. The first call only starts to track them.
    pub(crate) fn take_changes(&mut self, now: Second) -> CoverageRows {
        if let Some((me, newest)) = self.own_writes() {
            self.writers.raise(writer_row(me, newest, now));
            // That row omits the current second, so a value that was replaced at once needs a later one.
            let soon = now..=now.plus(CLOCK_AHEAD_MAX.as_secs() as u32);
            self.is_unsaved |= soon.contains(&self.own_replaced.second());
        }
        let (writers, keys) = (self.writers.take_changes(), self.keys.take_changes());
        self.with_limits(writers, keys)
    }

    fn with_limits(&self, writers: Vec<CoverageRow>, keys: Vec<CoverageRow>) -> CoverageRows {
        CoverageRows { began: self.began, evicted: self.evicted(), expired: self.expired, writers, keys }
    }
}
