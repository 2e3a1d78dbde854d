//! Values whose lifetime this member has ended, perhaps too early, because its clock may be ahead. They are kept aside, and come back when the
//! clock is set right (docs/protocol/records.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::life::EntryMeta;
use super::pages::Row;
use super::{ENDED_BY_TIMER_MAX, EXPIRY_BATCH_INTERVAL, Store};
use crate::entry::{Entry, Version};
use crate::record::RecordHasher;
use crate::time::{CLOCK_AHEAD_MAX, Mono, Now, millis};

/// For this long after a start, and after a jump of the wall clock, it is not known whether the clock is right. By then other members have
/// told their time.
const CLOCK_SETTLE_DELAY: Duration = Duration::from_secs(30);

/// For at least this long a value is kept aside.
const RETAINED_TTL: Duration = Duration::from_secs(60);

/// How often a member that keeps values aside looks whether its clock was set right. A member that is alone has nothing else to do.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes that a value kept aside takes besides its key and value.
const RETAINED_OVERHEAD_BYTES: usize = 200;

struct Ended {
    at: Mono,
    /// The end of the lifetime, in wall-clock milliseconds.
    end: u64,
    entry: Arc<Entry>,
}

impl Ended {
    fn bytes(&self) -> usize {
        RETAINED_OVERHEAD_BYTES + self.entry.key.len() + self.entry.value.len()
    }
}

/// The values that were ended in doubt.
#[derive(Default)]
pub(super) struct EarlyEnds {
    /// By key hash. Of a key that is written again and again only the last value can come back.
    retained: BTreeMap<u64, Ended>,
    /// The end of each lifetime, and the key hash.
    ends: BTreeSet<(u64, u64)>,
    pub bytes: usize,
    /// How far this member's clock is ahead of the other members', in milliseconds, if that is more than clocks may differ.
    pub ahead_ms: u64,
    doubt_until: Mono,
    /// When to look for values to forget. It does not depend on the last call, or every write would postpone it.
    check_at: Mono,
    /// Whether ephemeral values came back, of which the store does not know whether their writers live.
    has_revived_ephemerals: bool,
}

impl EarlyEnds {
    fn is_in_doubt(&self, now: Mono) -> bool {
        self.ahead_ms > 0 || now < self.doubt_until
    }

    /// Records a call at `now`, after the last one at `last`.
    pub fn record_time(&mut self, last: Now, now: Now) {
        let expected = last.wall.0.saturating_add(millis(now.mono.since(last.mono)));
        if now.wall.0 > expected.saturating_add(millis(CLOCK_AHEAD_MAX)) {
            self.doubt_until = now.mono + CLOCK_SETTLE_DELAY;
        }
    }

    fn keep(&mut self, key_hash: u64, ended: Ended) {
        self.take(key_hash);
        self.bytes += ended.bytes();
        self.ends.insert((ended.end, key_hash));
        self.retained.insert(key_hash, ended);
    }

    fn take(&mut self, key_hash: u64) -> Option<Ended> {
        let ended = self.retained.remove(&key_hash)?;
        self.bytes -= ended.bytes();
        self.ends.remove(&(ended.end, key_hash));
        Some(ended)
    }

    fn first(&self) -> Option<(u64, &Ended)> {
        let (_, key_hash) = self.ends.first()?;
        self.retained.get(key_hash).map(|ended| (*key_hash, ended))
    }

    /// Forgets up to `most` values whose lifetime is certainly over, and schedules the next check.
    fn forget_ended(&mut self, now: Now, most: usize) {
        self.check_at = now.mono + CHECK_INTERVAL;
        for _ in 0..most {
            let is_over = |ended: &Ended| {
                ended.end.saturating_add(self.ahead_ms) <= now.wall.0 && ended.at + RETAINED_TTL <= now.mono
            };
            let Some((key_hash, _)) = self.first().filter(|(_, first)| is_over(first)) else { return };
            self.take(key_hash);
        }
        self.check_at = now.mono + EXPIRY_BATCH_INTERVAL;
    }

    /// When to look again whether a value comes back or may be forgotten. `last`: the time of the last call.
    pub fn deadline(&self, last: Now) -> Mono {
        if self.retained.is_empty() { Mono::FAR } else { self.check_at.max(last.mono) }
    }

    /// Whether a value that was ended has some of its lifetime left by the clock as it is now.
    pub fn has_early(&self, now: Now) -> bool {
        self.ends.last().is_some_and(|(end, _)| *end > now.wall.0)
    }
}

impl Store {
    /// Tells how far this member's wall clock is ahead of those of the other members, in milliseconds; less than 0 if it is behind.
    pub fn set_clock_off(&mut self, off_ms: i64) {
        let ahead_ms = u64::try_from(off_ms).unwrap_or(0);
        self.early.ahead_ms = if ahead_ms > millis(CLOCK_AHEAD_MAX) { ahead_ms } else { 0 };
    }

    /// Whether the lifetime of this entry is over by the clock here, but not by those of the other members, which still show the value.
    pub(super) fn has_ended_early(&self, now: Now, row: &Row<'_>) -> bool {
        let end = row.ttl_ms.map_or(0, |ttl| EntryMeta::of_row(row).stamp_ms().saturating_add(ttl));
        self.has_ended(now, row) && end.saturating_add(self.early.ahead_ms) > now.wall.0
    }

    /// Whether ephemeral values came back since the last call. Then [`Store::update_writers`] is to be called.
    pub fn take_revived_ephemerals(&mut self) -> bool {
        std::mem::take(&mut self.early.has_revived_ephemerals)
    }

    /// Keeps a value aside whose lifetime is over by the clock here, unless it is certain that it is. `is_long_over`: it came from another
    /// member or from the disk, and was over for so long that the clocks differ.
    pub(super) fn keep_ended(&mut self, key_hash: u64, entry: &Arc<Entry>, is_long_over: bool) {
        let at = self.last_now.mono;
        let Some(end) = self.end_ms(EntryMeta::of(entry)) else { return };
        let ended = Ended { at, end, entry: entry.clone() };
        let fits = self.bytes + self.early.bytes + ended.bytes() <= self.limits.store_bytes_max;
        if fits && (is_long_over || self.early.is_in_doubt(at)) {
            self.early.keep(key_hash, ended);
        }
    }

    /// Brings back values whose lifetime is not over by the clock as it is now, some hundreds in a call.
    pub(super) fn revive(&mut self, now: Now) {
        self.early.forget_ended(now, ENDED_BY_TIMER_MAX);
        for _ in 0..ENDED_BY_TIMER_MAX {
            if !self.early.has_early(now) {
                return;
            }
            let Some(&(_, key_hash)) = self.early.ends.last() else { return };
            let Some(Ended { entry, .. }) = self.early.take(key_hash) else { return };
            if !self.take_back_end(now, key_hash, entry.version) {
                continue;
            }
            self.accept(&self.hasher.version(key_hash, &entry.key, entry.version), &entry);
            if entry.is_ephemeral() {
                self.early.has_revived_ephemerals = true;
            } else {
                self.expired.push(entry);
            }
        }
    }

    /// If the entry at this key hash is this version, whose lifetime was ended but is not over by the clock as it is now, removes its tombstone
    /// from the present and the past, as if it had never been here. Returns whether it did.
    pub(super) fn take_back_end(&mut self, now: Now, key_hash: u64, version: Version) -> bool {
        let Some(row) = self.pages.get(key_hash) else {
            // The clock was so far ahead that the tombstone is gone too, and the change log would reject the value as old.
            let is_gone = self.timeline.last_state(key_hash).is_some_and(|last| last.version == version);
            if is_gone {
                self.timeline.forget(key_hash);
            }
            return false;
        };
        let (meta, bytes) = (EntryMeta::of_row(&row), row.bytes());
        let is_early = meta.tombstone && meta.ttl_ms.is_some() && self.began_ms(meta) > now.wall.0;
        if !is_early || meta.version != version || self.lacks_early_ends {
            return false;
        }
        let state = self.state_of(&self.hasher.version(key_hash, row.key, version), meta);
        if let Some(end) = self.end_ms(meta) {
            self.ends.remove(&(end, key_hash));
        }
        self.quotas.count(row.key, true, bytes, false);
        self.forget_overdue(meta, key_hash);
        self.pages.remove(key_hash);
        self.tree.remove(RecordHasher::bucket(key_hash), state.sum());
        self.count(meta, bytes, false);
        self.timeline.forget(key_hash);
        true
    }
}
