//! Notes and forgets the early ends of keys.

use std::sync::Arc;

use super::Ended;
use crate::entry::{Entry, Version};
use crate::record::RecordHasher;
use crate::store::life::EntryMeta;
use crate::store::pages::Row;
use crate::store::{ENDED_BY_TIMER_MAX, Store};
use crate::time::{CLOCK_AHEAD_MAX, Now, millis};

impl Store {
    /// Tells how far this member's wall clock is ahead of those of the other members, in milliseconds; less than 0 if it is behind.
    pub fn set_clock_off(&mut self, off_ms: i64) {
        let ahead_ms = u64::try_from(off_ms).unwrap_or(0);
        self.early.ahead_ms = if ahead_ms > millis(CLOCK_AHEAD_MAX) { ahead_ms } else { 0 };
    }

    /// Whether the lifetime of this entry is over by the clock here, but not by those of the other members, which still show the value.
    pub(in crate::store) fn has_ended_early(&self, now: Now, row: &Row<'_>) -> bool {
        let end = row.ttl_ms.map_or(0, |ttl| EntryMeta::of_row(row).stamp_ms().saturating_add(ttl));
        self.has_ended(now, row) && end.saturating_add(self.early.ahead_ms) > now.wall.0
    }

    /// Whether ephemeral values came back since the last call. Then [`Store::update_writers`] is to be called.
    pub fn take_revived_ephemerals(&mut self) -> bool {
        std::mem::take(&mut self.early.has_revived_ephemerals)
    }

    /// Keeps a value aside whose lifetime is over by the clock here, unless it is certain that it is. `is_long_over`: it came from another
    /// member or from the disk, and was over for so long that the clocks differ.
    pub(in crate::store) fn keep_ended(&mut self, place: u64, entry: &Arc<Entry>, is_long_over: bool) {
        let at = self.last_now.mono;
        let Some(end) = self.end_ms(EntryMeta::of(entry)) else { return };
        let ended = Ended { at, end, entry: entry.clone() };
        let fits = self.bytes + self.early.bytes + ended.bytes() <= self.limits.store_bytes_max;
        if fits && (is_long_over || self.early.is_in_doubt(at)) {
            self.early.keep(place, ended);
        }
    }

    /// Brings back values whose lifetime is not over by the clock as it is now, some hundreds in a call.
    pub(in crate::store) fn revive(&mut self, now: Now) {
        self.early.forget_ended(now, ENDED_BY_TIMER_MAX);
        for _ in 0..ENDED_BY_TIMER_MAX {
            if !self.early.has_early(now) {
                return;
            }
            let Some(&(_, place)) = self.early.ends.last() else { return };
            let Some(Ended { entry, .. }) = self.early.take(place) else { return };
            if !self.take_back_end(now, place, entry.version) {
                continue;
            }
            self.accept(&self.hasher.version(place, &entry.key, entry.version), &entry);
            if entry.is_ephemeral() {
                self.early.has_revived_ephemerals = true;
            } else {
                self.expired.push(entry);
            }
        }
    }

    /// If the entry at this place is this version, whose lifetime was ended but is not over by the clock as it is now, removes its tombstone
    /// from the present and the past, as if it had never been here. Returns whether it did.
    pub(in crate::store) fn take_back_end(&mut self, now: Now, place: u64, version: Version) -> bool {
        let Some(row) = self.pages.get(place) else { return false };
        let (meta, bytes) = (EntryMeta::of_row(&row), row.bytes());
        let is_early = meta.tombstone && meta.ttl_ms.is_some() && self.began_ms(meta) > now.wall.0;
        if !is_early || meta.version != version || self.lacks_early_ends {
            return false;
        }
        let state = self.state_of(&self.hasher.version(place, row.key, version), meta);
        if let Some(end) = self.end_ms(meta) {
            self.ends.remove(&(end, place));
        }
        self.quotas.count(row.key, true, bytes, false);
        self.pages.remove(place);
        self.tree.remove(RecordHasher::bucket(place), state.sum());
        self.count(meta, bytes, false);
        self.timeline.forget(place);
        true
    }
}
