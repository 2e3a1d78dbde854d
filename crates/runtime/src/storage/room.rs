//! Keeps enough of the disk free for a rewrite, which is the only way in which the file shrinks.
//!
//! A batch is rejected if it would use up that reserve. Deletes that wait behind the batch then go straight into a rewrite, so they need
//! no room of their own.

use std::collections::HashMap;

use hearsay_proto::persistence::rows::Write;

use super::log::FIRST_BATCH_AT;
use super::rows::{self, Row};
use super::{DiskStore, Failure};

/// Bytes that a rewrite needs besides the rows: the frames of its batches, and the rest of its last block.
const REWRITE_EXTRA_BYTES: u64 = 16 << 10;
/// Bytes kept free beyond the reserve, for the rows that each start writes.
const MARGIN_BYTES: u64 = 128 << 10;
/// A rewrite for lack of room must gain at least an eighth of the state. Otherwise a nearly full disk would be rewritten for each batch.
const GAIN_SHARE: u64 = 8;
/// If the disk is already too full for a rewrite, an eighth of the state is reserved, so that deleting most keys still recovers it.
const LAST_RESERVE_SHARE: u64 = 8;
/// On such a disk the file is measured again each time it has grown by a sixteenth.
const MEASURE_SHARE: u64 = 16;

/// Rows that replace those of the same entries in a rewrite, by the key hashes of the entries.
pub(super) type Replacements<'a> = HashMap<u64, &'a Write>;

/// What is known of the room that a rewrite needs.
#[derive(Clone, Copy, Default)]
pub(super) struct Room {
    /// Bytes that a rewritten file would have had when the file ended at `measured_at`.
    needed: u64,
    measured_at: u64,
    /// Whether the last batch found too little room to keep the reserve.
    is_short: bool,
}

impl Room {
    /// An upper bound of the bytes that a rewrite needs now.
    fn needed_max(self, end: u64) -> u64 {
        self.needed + end.saturating_sub(self.measured_at)
    }

    /// Whether a rewrite still fits after a batch. The batch counts twice: in the file, and in its copy.
    fn keeps_reserve(self, end: u64, free: u64, batch: u64) -> bool {
        free >= self.needed_max(end) + 2 * batch + MARGIN_BYTES
    }

    fn allows_rewrite(self, free: u64) -> bool {
        free >= self.needed + REWRITE_EXTRA_BYTES
    }

    /// Whether a batch may be written to a disk that is too full for a rewrite. Some file systems report no free space and still accept
    /// writes, so at 0 the system decides.
    fn keeps_last_reserve(self, free: u64, batch: u64) -> bool {
        !self.allows_rewrite(free) && (free == 0 || free >= batch + self.needed / LAST_RESERVE_SHARE)
    }
}

impl DiskStore {
    /// As [`DiskStore::write`], but fails if the rows would use up the room for a rewrite. Blocks.
    pub(super) fn write_within_reserve(&mut self, writes: &[Write]) -> Result<(), Failure> {
        let body = rows::body(writes);
        self.make_room(body.len() as u64)?;
        self.add(&body)
    }

    /// Whether the last [`DiskStore::write_within_reserve`] was short of room, so that [`DiskStore::purge`] may help.
    pub(super) fn is_short_of_room(&self) -> bool {
        self.room.is_short
    }

    fn make_room(&mut self, batch: u64) -> Result<(), Failure> {
        self.room.is_short = false;
        let Some(mut free) = self.files.free_bytes() else { return Ok(()) };
        self.check_present()?;
        let mut end = self.log()?.end;
        if self.room.keeps_reserve(end, free, batch) {
            return Ok(());
        }
        let grown = end.saturating_sub(self.room.measured_at);
        let is_recent = grown < end / MEASURE_SHARE && self.room.keeps_last_reserve(free, batch);
        if grown > 0 && !is_recent {
            self.room.needed = self.measure(&Replacements::new(), &mut Vec::new())?;
            self.room.measured_at = end;
        }
        let gain = end.saturating_sub(self.room.needed);
        if !self.room.keeps_reserve(end, free, batch)
            && self.room.allows_rewrite(free)
            && gain >= self.room.needed / GAIN_SHARE
        {
            let is_rewritten = self.try_rewrite(&Replacements::new())?;
            (end, free) = (self.log()?.end, self.files.free_bytes().unwrap_or(free));
            if is_rewritten {
                (self.room.needed, self.room.measured_at) = (end, end);
            }
        }
        self.room.is_short = !self.room.keeps_reserve(end, free, batch);
        if !self.room.is_short || self.room.keeps_last_reserve(free, batch) {
            return Ok(());
        }
        let [state, free] = [self.room.needed_max(end) + batch, free].map(|bytes| bytes as f64 / 1e6);
        Err(Failure(format!(
            "is on a full disk: {free:.1} MB are free, and compaction needs room for a copy of the state ({state:.1} MB). \
             Delete keys or add disk space"
        )))
    }

    /// Saves these tombstones and removals ahead of their batches, as far as they replace a row of the file. If there is room, the file is
    /// rewritten without the deleted values. Blocks.
    pub(super) fn purge(&mut self, deletes: &Replacements<'_>) -> Result<(), Failure> {
        self.check_present()?;
        let mut body = Vec::new();
        let needed = self.measure(deletes, &mut body)?;
        if body.is_empty() {
            return Ok(());
        }
        let fits = self.files.free_bytes().is_some_and(|free| free >= needed + REWRITE_EXTRA_BYTES);
        if fits && self.try_rewrite(deletes)? { self.sync_name() } else { self.add(&body) }
    }

    /// The bytes of a rewritten file. Replacements that differ from the row in the file are added to `changed`.
    fn measure(&mut self, replacements: &Replacements<'_>, changed: &mut Vec<u8>) -> Result<u64, Failure> {
        let index = self.take_index()?;
        let (mut needed, mut copy) = (FIRST_BATCH_AT, Vec::new());
        self.read_valid(&index, &mut |row| {
            copy.clear();
            copy_row(row, replacements, &mut copy);
            needed += copy.len() as u64;
            if let Some(write) = replacement(row, replacements).filter(|_| copy != row.bytes) {
                rows::put(write, changed);
            }
            Some(())
        })?;
        self.index = Some(index);
        Ok(needed)
    }
}

fn replacement<'a>(row: &Row<'_>, replacements: &Replacements<'a>) -> Option<&'a Write> {
    replacements.get(&row.entry_key_hash()?).copied()
}

/// Adds to `body` what a rewritten file has for this valid row.
pub(super) fn copy_row(row: &Row<'_>, replacements: &Replacements<'_>, body: &mut Vec<u8>) {
    match replacement(row, replacements) {
        None => body.extend_from_slice(row.bytes),
        Some(Write::NoEntry { .. }) => {}
        Some(write) => rows::put(write, body),
    }
}

/// The key hash of the entry that this row deletes, if it does.
pub(super) fn deleted_key_hash(write: &Write) -> Option<u64> {
    match write {
        Write::Entry { key_hash, entry } if entry.tombstone => Some(*key_hash),
        Write::NoEntry { key_hash } => Some(*key_hash),
        _ => None,
    }
}
