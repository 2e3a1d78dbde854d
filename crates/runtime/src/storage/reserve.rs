//! Reserves enough free disk space for a compaction, which is the only way to shrink the file.
//!
//! A batch that would use up this reserve is not appended. It is written as part of a compaction instead,
//! together with all queued changes, so deletes and overwrites need no extra space. Deletes are never saved
//! ahead of earlier writes: a program that moves a value writes the new key and deletes the old one, and
//! could lose both.
//!
//! Lock votes are saved ahead of other writes, because locks are unavailable without them. Votes use space
//! that other rows must leave free.

use std::collections::HashSet;

use hearsay_proto::saved_rows::Write;

use super::log::{FIRST_BATCH_AT, Log};
use super::rows;
use super::{DiskStore, Failure};

/// Overhead of a compacted file: its batch headers and the rest of its last block.
const COMPACTION_EXTRA_BYTES: u64 = 16 << 10;
/// Disk space that stays free in addition to the space for a compaction. It is for lock votes and for the
/// rows that a member writes at startup.
const FREE_SPACE_MARGIN_BYTES: u64 = 128 << 10;
/// Bytes that a voter preallocates after its last batch, so that it can still vote after other programs fill
/// the disk.
const VOTE_PREALLOCATION_BYTES: u64 = 32 << 10;
/// When disk space is short, a compaction runs only if it frees at least the state's size divided by this.
/// Otherwise a nearly full disk would be compacted for every batch.
const COMPACTION_GAIN_DIVISOR: u64 = 8;
/// A compaction that saves queued changes must leave room to append the state's size divided by this.
/// Otherwise a nearly full disk would be compacted for every batch.
const APPEND_SPACE_DIVISOR: u64 = 32;
/// If the disk is already too full for a compaction, the state's size divided by this is kept free. Deleting
/// most keys then still makes a compaction possible.
const EMERGENCY_RESERVE_DIVISOR: u64 = 8;
/// While the disk is too full for a compaction, the state's size is measured again only after the file has
/// grown by its length divided by this.
const REMEASURE_GROWTH_DIVISOR: u64 = 16;

/// A callback that returns one page of the changes that are queued behind the batch being saved, starting at
/// the given offset. The page is empty at the end of the queue, and `None` if the member has failed.
pub(super) type QueuedChanges<'a> = &'a dyn Fn(usize) -> Option<Vec<Write>>;

/// An estimate of the space that a compaction needs.
#[derive(Clone, Copy, Default)]
pub(super) struct CompactionReserve {
    /// Size that a compacted file would have had when the log's length was `measured_at`.
    needed: u64,
    measured_at: u64,
    /// Whether appending the last batch would have left too little disk space for a compaction.
    is_short: bool,
}

impl CompactionReserve {
    /// An upper bound on the size of a compacted file, given the log's length `end`.
    fn compacted_size_max(self, end: u64) -> u64 {
        self.needed + end.saturating_sub(self.measured_at)
    }

    /// Whether the disk still has room for a compaction after a batch is appended. The batch counts twice: in
    /// the current file and in the compacted copy.
    fn keeps_reserve(self, end: u64, free: u64, batch: u64) -> bool {
        free >= self.compacted_size_max(end) + 2 * batch + FREE_SPACE_MARGIN_BYTES
    }

    fn allows_compaction(self, free: u64) -> bool {
        free >= self.needed + COMPACTION_EXTRA_BYTES
    }

    /// Whether a batch may be written although the disk is already too full for a compaction. Some file
    /// systems report no free space but accept writes, so the write is also attempted if `free` is 0.
    fn keeps_emergency_reserve(self, free: u64, batch: u64) -> bool {
        !self.allows_compaction(free)
            && (free == 0 || free >= batch + self.needed / EMERGENCY_RESERVE_DIVISOR)
    }
}

impl DiskStore {
    /// Like [`DiskStore::write`], but fails if the rows would use up the space for a compaction. Blocks.
    pub(super) fn write_within_reserve(
        &mut self,
        writes: &[Write],
        waiting: QueuedChanges<'_>,
    ) -> Result<(), Failure> {
        let body = rows::body(writes);
        self.has_voted |= writes.iter().any(Write::is_cast_vote);
        let spare = if self.has_voted { VOTE_PREALLOCATION_BYTES } else { 0 };
        let written = self.ensure_space(body.len() as u64).and_then(|()| self.add_with_spare(&body, spare));
        if written.is_err() && self.reserve.is_short && self.compact_with_changes(writes, waiting)? {
            return self.sync_directory();
        }
        written
    }

    /// Saves lock votes, using the disk space that other batches must leave free. Blocks.
    pub(super) fn write_votes(&mut self, votes: &[Write]) -> Result<(), Failure> {
        self.has_voted |= votes.iter().any(Write::is_cast_vote);
        // Compact before obsolete votes use up the space that a compaction needs. Without that space,
        // deleting keys could not shrink the file.
        let (end, needed) = (self.log()?.end, self.reserve.needed);
        let is_due = |free| {
            self.reserve.allows_compaction(free)
                && free < needed + COMPACTION_EXTRA_BYTES + VOTE_PREALLOCATION_BYTES
        };
        if self.reserve.measured_at > 0
            && end >= needed + VOTE_PREALLOCATION_BYTES
            && self.files.free_bytes().is_some_and(is_due)
            && self.try_compact()?
        {
            let end = self.log()?.end;
            (self.reserve.needed, self.reserve.measured_at) = (end, end);
        }
        self.write(votes)
    }

    fn ensure_space(&mut self, batch: u64) -> Result<(), Failure> {
        self.reserve.is_short = false;
        let Some(mut free) = self.files.free_bytes() else { return Ok(()) };
        self.check_present()?;
        let mut end = self.log()?.end;
        if self.reserve.keeps_reserve(end, free, batch) {
            return Ok(());
        }
        let grown = end.saturating_sub(self.reserve.measured_at);
        let is_recent =
            grown < end / REMEASURE_GROWTH_DIVISOR && self.reserve.keeps_emergency_reserve(free, batch);
        if grown > 0 && !is_recent {
            self.reserve.needed = self.measure_compacted_size(&HashSet::new())?;
            self.reserve.measured_at = end;
        }
        let gain = end.saturating_sub(self.reserve.needed);
        if !self.reserve.keeps_reserve(end, free, batch)
            && self.reserve.allows_compaction(free)
            && gain >= self.reserve.needed / COMPACTION_GAIN_DIVISOR
        {
            let is_compacted = self.try_compact()?;
            (end, free) = (self.log()?.end, self.files.free_bytes().unwrap_or(free));
            if is_compacted {
                (self.reserve.needed, self.reserve.measured_at) = (end, end);
            }
        }
        self.reserve.is_short = !self.reserve.keeps_reserve(end, free, batch);
        if !self.reserve.is_short || self.reserve.keeps_emergency_reserve(free, batch) {
            return Ok(());
        }
        let [state, free] =
            [self.reserve.compacted_size_max(end) + batch, free].map(|bytes| bytes as f64 / 1e6);
        Err(Failure::Other(format!(
            "is on a full disk: {free:.1} MB are free, and compaction needs room for a copy of the state ({state:.1} MB). \
             Delete keys or add disk space"
        )))
    }

    /// Saves a batch and all queued changes as part of one compaction, provided that the disk then still has
    /// room for the next compaction. Returns whether it did. The changes are read twice, to measure and to
    /// write them, so that only one page of them is in memory.
    fn compact_with_changes(&mut self, batch: &[Write], waiting: QueuedChanges<'_>) -> Result<bool, Failure> {
        let Some(free) = self.files.free_bytes() else { return Ok(false) };
        let (mut replaced, mut count, mut added) = (HashSet::new(), 0, 0);
        loop {
            let Some(page) = waiting(count).filter(|_| added <= free) else { return Ok(false) };
            if page.is_empty() {
                break;
            }
            count += page.len();
            replaced.extend(page.iter().filter_map(key_hash_of));
            added += body_without_removals(page.iter()).len() as u64;
        }
        let is_current = |write: &&Write| key_hash_of(write).is_none_or(|hash| !replaced.contains(&hash));
        let body = body_without_removals(batch.iter().filter(is_current));
        replaced.extend(batch.iter().filter_map(key_hash_of));
        let needed = self.measure_compacted_size(&replaced)? + body.len() as u64 + added;
        let available = free + self.log()?.end;
        if free < needed + COMPACTION_EXTRA_BYTES
            || available < 2 * needed + needed / APPEND_SPACE_DIVISOR + FREE_SPACE_MARGIN_BYTES
        {
            return Ok(false);
        }
        self.try_compact_with(&replaced, &|next: &mut Log| {
            next.append_unsynced(&body)?;
            // While a batch is unsaved, the queue of changes only grows at its end. Its first `count` changes
            // therefore still have the keys that were measured above.
            let mut from = 0;
            while from < count {
                let page = waiting(from).filter(|page| !page.is_empty());
                let page = page.ok_or_else(|| Failure::new("lacks changes that were to be saved"))?;
                next.append_unsynced(&body_without_removals(page.iter().take(count - from)))?;
                from += page.len();
            }
            // The changes may remove entries that the saved coverage relies on. A later batch saves it again.
            next.append_unsynced(&body_without_removals([Write::Coverage(Default::default())].iter()))?;
            Ok(())
        })
    }

    /// Computes the size of a compacted file without the entries whose key hashes are in `replaced`.
    fn measure_compacted_size(&mut self, replaced: &HashSet<u64>) -> Result<u64, Failure> {
        let index = self.take_index()?;
        let mut needed = FIRST_BATCH_AT;
        self.read_valid(&index, &mut |row| {
            if !row.is_entry_of(replaced) {
                needed += row.bytes.len() as u64;
            }
            Some(())
        })?;
        self.index = Some(index);
        Ok(needed)
    }
}

/// The key hash of the entry that this row writes or removes.
fn key_hash_of(write: &Write) -> Option<u64> {
    match write {
        Write::Entry { key_hash, .. } | Write::NoEntry { key_hash } => Some(*key_hash),
        _ => None,
    }
}

/// Encodes rows for a compacted file. Removals are omitted, because that file lacks the removed entries.
fn body_without_removals<'a>(writes: impl Iterator<Item = &'a Write>) -> Vec<u8> {
    let mut body = Vec::new();
    writes
        .filter(|write| !matches!(write, Write::NoEntry { .. }))
        .for_each(|write| rows::put(write, &mut body));
    body
}
