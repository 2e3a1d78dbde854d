//! Merges entries from peers or from disk. The greater version wins.

use std::sync::Arc;

use super::Store;
use super::lifecycle::{EntryMeta, tombstone_of};
use super::retention::Retention;
use super::table::Row;
use crate::shared::entry::{Entry, KEY_BYTES_MAX, Version};
use crate::shared::record::{EntryHash, RumorId};
use crate::time::{CLOCK_AHEAD_MAX, Now, millis};

/// Describes the entry that a merge replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replaced {
    /// The version that was replaced.
    pub version: Version,
    /// Whether watchers believed that the key had a value. That stays true until they are notified of a
    /// delete, an expiry or the loss of an ephemeral value's writer.
    pub live: bool,
    /// Whether the new version has the same value and writer, and only extends the TTL or the time that the
    /// tombstone is kept.
    pub renewed: bool,
}

/// The result of merging an entry.
#[derive(Clone, PartialEq, Debug)]
pub enum MergedEntry {
    /// The entry is the newest version of its key and was stored.
    Accepted {
        /// The entry as stored: a tombstone if it had already expired.
        entry: Arc<Entry>,
        /// The previous entry of the key, if there was one.
        before: Option<Replaced>,
    },
    /// The store has this version already.
    Known,
    /// The store has a newer version.
    Outdated {
        /// Rumor ID of the newer version.
        newer: RumorId,
    },
    /// The entry was not stored. The engine counts such entries.
    Refused(RefusedEntry),
}

/// Why a received entry was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusedEntry {
    /// The entry's timestamp, or a tombstone's expiry time, is over 10 s ahead of the local wall clock.
    Ahead,
    /// The key or value exceeds the size limits, or the key is reserved for the protocol.
    Size,
    /// The entry is so old that its tombstone, or that of a newer version, is already due for removal.
    Old,
    /// The store is full, or the host has no memory left.
    Full,
    /// The store holds another key with the same hash. With a million keys this happens in one of 37 million
    /// clusters.
    KeyHash,
}

impl Store {
    /// Merges an entry into the store. The greater version wins, compared by timestamp and then by writer. Of
    /// two entries with the same version, the tombstone wins. Updates of a young history can lose despite their
    /// timestamp (`S14`).
    pub fn merge(&mut self, now: Now, entry: &Arc<Entry>) -> MergedEntry {
        self.merge_hashed(now, entry, &self.hasher.entry(entry))
    }

    /// [`Store::merge`] for a caller that has computed the entry's hashes already.
    pub fn merge_hashed(&mut self, now: Now, entry: &Arc<Entry>, hash: &EntryHash) -> MergedEntry {
        self.prefetch(hash.key_hash);
        self.advance_to(now);
        if !(1..=KEY_BYTES_MAX).contains(&entry.key.len())
            || entry.is_reserved()
            || entry.value.len() > self.limits.value_bytes_max
            || (entry.tombstone && !entry.value.is_empty())
        {
            return MergedEntry::Refused(RefusedEntry::Size);
        }
        let meta = EntryMeta::of(entry);
        let began = self.phase_start_ms(meta);
        // Reject the tombstone of a value that has not really expired yet: the sender's clock may be ahead,
        // and the value would be missing once that clock is corrected. If the local clock is known to be
        // ahead too, subtract its offset first.
        let ahead_ms = if meta.ttl_ms.is_some() { self.early.ahead_ms } else { 0 };
        let latest = now.wall.0.saturating_add(millis(CLOCK_AHEAD_MAX)).saturating_sub(ahead_ms);
        if meta.tombstone && began > latest {
            return MergedEntry::Refused(RefusedEntry::Ahead);
        }
        // Each member expires values by its own clock, so a peer whose clock is ahead cannot expire a value
        // that is stored here.
        let is_early = meta.tombstone && meta.ttl_ms.is_some() && began > now.wall.0;
        if is_early && self.pages.get(hash.key_hash).is_some_and(|row| row.version == meta.version) {
            return MergedEntry::Known;
        }
        if !self.clock.observe(now.wall, entry.version.stamp) {
            return MergedEntry::Refused(RefusedEntry::Ahead);
        }
        let merged = self.merge_validated(now, entry, hash, meta);
        self.expire_overdue(now);
        merged
    }

    /// Announces that the next merges are one page of a state download, so that their keys can be indexed in
    /// sorted groups. Reads see them immediately.
    pub fn begin_page(&mut self) {
        self.keys.defers = true;
    }

    /// Follows [`Store::begin_page`].
    pub fn finish_page(&mut self, is_last: bool) {
        self.keys.defers = false;
        if is_last {
            self.keys.insert_deferred(&self.pages);
        }
    }

    /// Merges an entry whose size and timestamp need no further checks.
    pub(super) fn merge_validated(
        &mut self,
        now: Now,
        entry: &Arc<Entry>,
        hash: &EntryHash,
        meta: EntryMeta,
    ) -> MergedEntry {
        let key_hash = hash.key_hash;
        let end = self.phase_end_ms(meta).filter(|_| !meta.tombstone);
        if end.is_some_and(|end| end <= now.wall.0) {
            let ended = tombstone_of(entry);
            let merged = self.merge_current(now, &ended, hash);
            // Keep the expired value even if its version is already known. A peer whose clock is ahead may
            // have sent the tombstone first, so this may be the only copy of the value.
            if matches!(merged, MergedEntry::Accepted { .. } | MergedEntry::Known) {
                let is_long_expired =
                    end.is_some_and(|end| end.saturating_add(millis(CLOCK_AHEAD_MAX)) <= now.wall.0);
                self.keep_expired_value(key_hash, entry, is_long_expired);
            }
            return merged;
        }
        if end.is_some() && self.undo_expiry(now, key_hash, meta.version) {
            return self.store_winner(hash, entry.clone(), None);
        }
        self.merge_current(now, entry, hash)
    }

    /// Merges an entry that the caller has already converted to a tombstone if it has expired.
    fn merge_current(&mut self, now: Now, entry: &Arc<Entry>, hash: &EntryHash) -> MergedEntry {
        let (entry, key_hash, meta) = (entry.clone(), hash.key_hash, EntryMeta::of(entry));
        if meta.tombstone {
            self.record_expiry(meta);
        }
        if self.phase_end_ms(meta).is_some_and(|end| end <= now.wall.0) {
            // The tombstone is past its removal time, but peers may have stored it until then. If the key is
            // unknown here, add the entry to the key's history, so that the Merkle roots of earlier seconds
            // match the peers' roots.
            if self.pages.get(key_hash).is_none() {
                let states = self.phases(hash, meta, true);
                let last = self.timeline.last_state(key_hash);
                self.timeline.insert(key_hash, last, &states);
            }
            return MergedEntry::Refused(RefusedEntry::Old);
        }
        let order = (meta.version, meta.phase());
        let Some(row) = self.pages.get(key_hash) else {
            if self.timeline.last_state(key_hash).is_some_and(|f| f.order() >= order) {
                return MergedEntry::Refused(RefusedEntry::Old);
            }
            return self.store_winner(hash, entry, None);
        };
        if row.key != &*entry.key {
            return MergedEntry::Refused(RefusedEntry::KeyHash);
        }
        let held = EntryMeta::of_row(&row);
        self.ranking.observe(meta.version, held.version);
        let by_version = self.ranking.compare(now.wall, meta.version, held.version);
        if by_version.then(meta.phase().cmp(&held.phase())).is_gt() {
            let is_extension = !meta.tombstone && Retention::is_same_write(held.version, meta.version);
            let (live, renewed) = (self.is_visible(&row), is_extension || is_renewal(&row, &entry));
            let before = Replaced { version: held.version, live, renewed };
            return self.store_winner(hash, entry, Some(before));
        }
        if meta.version == held.version {
            return MergedEntry::Known;
        }
        let newer = row.rumor();
        if meta.version < held.version && self.timeline.has_changes_of(key_hash) {
            let current = self.key_state_of(&EntryHash { tag: newer.tag, ..*hash }, held);
            let states = self.phases(hash, meta, true);
            self.timeline.insert(key_hash, Some(current), &states);
        }
        MergedEntry::Outdated { newer }
    }

    fn store_winner(&mut self, hash: &EntryHash, entry: Arc<Entry>, before: Option<Replaced>) -> MergedEntry {
        let (held, bytes) = (self.pages.get(hash.key_hash), entry.key.len() + entry.value.len());
        if !self.has_capacity(held, bytes) {
            self.rejected_remote = true;
            return MergedEntry::Refused(RefusedEntry::Full);
        }
        if self.memory.is_exhausted && held.is_none_or(|row| row.bytes() < bytes) {
            self.memory.has_rejected = true;
            return MergedEntry::Refused(RefusedEntry::Full);
        }
        if self.pages.unsaved.is_some() && self.discarded.len() < self.limits.entries_max {
            let is_discarded = |row: &Row<'_>| is_discard(row.version, entry.version);
            self.discarded.extend(held.filter(is_discarded).map(|row| row.entry()));
        }
        self.memory.intake.entries = self.memory.intake.entries.saturating_add(1);
        self.memory.intake.bytes = self.memory.intake.bytes.saturating_add(bytes);
        self.store_entry(hash, &entry);
        MergedEntry::Accepted { entry, before }
    }
}

/// Whether `entry` is the renewal of the ephemeral value `held`, by the same writer.
fn is_renewal(held: &Row<'_>, entry: &Entry) -> bool {
    let next = held.version.stamp.0.checked_add(1) == Some(entry.version.stamp.0);
    next && held.version.writer == entry.version.writer
        && entry.is_ephemeral()
        && EntryMeta::of_row(held).is_ephemeral()
        && held.has_value(&entry.value)
}

/// Whether replacing `held` by `new` is reported, because it is no ordinary overwrite: a delete was repeated (`S7`),
/// or a later update has lost (`S14`).
pub fn is_discard(held: Version, new: Version) -> bool {
    !held.is_repeated() && !held.stamp.is_default() && (new.is_repeated() || held > new)
}
