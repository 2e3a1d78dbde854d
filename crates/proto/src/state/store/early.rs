//! Keeps values that may have expired prematurely because the local clock is ahead, and revives them when the
//! clock is corrected (docs/protocol/spreading.md#records).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::lifecycle::EntryMeta;
use super::table::Row;
use super::{EXPIRED_PER_TICK_MAX, EXPIRY_BATCH_INTERVAL, Store};
use crate::shared::config::RepairRule;
use crate::shared::entry::{Entry, Version};
use crate::shared::record::RecordHasher;
use crate::time::{CLOCK_AHEAD_MAX, Mono, Now, millis};

/// How long the wall clock is distrusted after startup or a forward jump. Within this time peers report their
/// own clocks, which reveals whether the local clock is ahead.
const CLOCK_DISTRUST_DURATION: Duration = Duration::from_secs(30);

/// Minimum time for which a copy of an expired value is kept, in case the clock turns out to be wrong.
const EXPIRED_VALUE_KEEP_MIN: Duration = Duration::from_secs(60);

/// How often to check whether the clock was corrected, while expired values are kept. A member without peers
/// needs this timer, because nothing else would call its store.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Approximate memory that keeping one expired value takes, excluding its key and value.
const RETAINED_OVERHEAD_BYTES: usize = 200;

struct ExpiredValue {
    at: Mono,
    /// The expiry time, in wall-clock milliseconds.
    end: u64,
    entry: Arc<Entry>,
}

impl ExpiredValue {
    fn bytes(&self) -> usize {
        RETAINED_OVERHEAD_BYTES + self.entry.key.len() + self.entry.value.len()
    }
}

/// Copies of the values that expired while the local clock may have been ahead. They are restored if the
/// clock is set back.
#[derive(Default)]
pub(super) struct PrematureExpiries {
    /// The latest expired value of each key, by key hash. Earlier values cannot be revived.
    retained: BTreeMap<u64, ExpiredValue>,
    /// An index of `retained` in order of expiry, as (expiry time, key hash).
    expiries: BTreeSet<(u64, u64)>,
    pub bytes: usize,
    /// Milliseconds by which the local clock is ahead of the peers' clocks, or 0 if within the tolerated
    /// skew.
    pub ahead_ms: u64,
    distrust_until: Mono,
    /// When to next look for expired values to discard. This is an absolute time: if it were relative to the
    /// last call to the store, every write would postpone the check.
    check_at: Mono,
    /// Whether ephemeral values were revived. The engine must then tell the store whether their writers are
    /// live.
    has_revived_ephemerals: bool,
}

impl PrematureExpiries {
    fn distrusts_clock(&self, now: Mono) -> bool {
        self.ahead_ms > 0 || now < self.distrust_until
    }

    /// Distrusts the wall clock if it has jumped forward between the calls at `last` and `now`.
    pub fn detect_clock_jump(&mut self, last: Now, now: Now) {
        let expected = last.wall.0.saturating_add(millis(now.mono.since(last.mono)));
        if now.wall.0 > expected.saturating_add(millis(CLOCK_AHEAD_MAX)) {
            self.distrust_until = now.mono + CLOCK_DISTRUST_DURATION;
        }
    }

    fn keep(&mut self, key_hash: u64, expired: ExpiredValue) {
        self.take(key_hash);
        self.bytes += expired.bytes();
        self.expiries.insert((expired.end, key_hash));
        self.retained.insert(key_hash, expired);
    }

    fn take(&mut self, key_hash: u64) -> Option<ExpiredValue> {
        let expired = self.retained.remove(&key_hash)?;
        self.bytes -= expired.bytes();
        self.expiries.remove(&(expired.end, key_hash));
        Some(expired)
    }

    fn first(&self) -> Option<(u64, &ExpiredValue)> {
        let (_, key_hash) = self.expiries.first()?;
        self.retained.get(key_hash).map(|expired| (*key_hash, expired))
    }

    /// Discards up to `max` values that have certainly expired, and schedules the next check.
    fn discard_expired(&mut self, now: Now, max: usize) {
        self.check_at = now.mono + CLOCK_CHECK_INTERVAL;
        for _ in 0..max {
            let is_over = |expired: &ExpiredValue| {
                expired.end.saturating_add(self.ahead_ms) <= now.wall.0
                    && expired.at + EXPIRED_VALUE_KEEP_MIN <= now.mono
            };
            let Some((key_hash, _)) = self.first().filter(|(_, first)| is_over(first)) else { return };
            self.take(key_hash);
        }
        self.check_at = now.mono + EXPIRY_BATCH_INTERVAL;
    }

    /// When to next check for values to revive or discard. `last` is the time of the last call to the store.
    pub fn deadline(&self, last: Now) -> Mono {
        if self.retained.is_empty() { Mono::FAR } else { self.check_at.max(last.mono) }
    }

    /// Whether any of the kept values expired too early: by the current clock, its TTL is not over yet.
    pub fn has_revivable_values(&self, now: Now) -> bool {
        self.expiries.last().is_some_and(|(end, _)| *end > now.wall.0)
    }
}

impl Store {
    /// Sets by how many milliseconds the local wall clock is ahead of the peers' clocks. Negative if it is
    /// behind.
    pub fn set_clock_offset(&mut self, off_ms: i64) {
        let ahead_ms = u64::try_from(off_ms).unwrap_or(0);
        self.early.ahead_ms = if ahead_ms > millis(CLOCK_AHEAD_MAX) { ahead_ms } else { 0 };
    }

    /// Whether this entry has expired by the local clock, but not by the peers' clocks.
    pub(super) fn has_expired_early(&self, now: Now, row: &Row<'_>) -> bool {
        let end = row.ttl_ms.map_or(0, |ttl| EntryMeta::of_row(row).stamp_ms().saturating_add(ttl));
        self.has_expired(now, row) && end.saturating_add(self.early.ahead_ms) > now.wall.0
    }

    /// Returns whether a clock correction has revived ephemeral values since the last call. If so, the caller
    /// must call [`Store::update_writers`].
    pub fn take_revived_ephemerals(&mut self) -> bool {
        std::mem::take(&mut self.early.has_revived_ephemerals)
    }

    /// Keeps a copy of an expired value if the local clock may be ahead, so that the value can be revived
    /// later.
    ///
    /// `is_long_expired` means that the value arrived from a peer or from disk long after its expiry, which
    /// suggests that the local clock is wrong.
    pub(super) fn keep_expired_value(&mut self, key_hash: u64, entry: &Arc<Entry>, is_long_expired: bool) {
        let at = self.last_now.mono;
        let Some(end) = self.phase_end_ms(EntryMeta::of(entry)) else { return };
        let expired = ExpiredValue { at, end, entry: entry.clone() };
        let fits = self.bytes + self.early.bytes + expired.bytes() <= self.limits.store_bytes_max;
        if fits && (is_long_expired || self.early.distrusts_clock(at)) {
            self.early.keep(key_hash, expired);
        }
    }

    /// Restores one batch of values that expired too early, because the local clock was ahead and has since
    /// been set back.
    pub(super) fn revive_expired_values(&mut self, now: Now) {
        self.early.discard_expired(now, EXPIRED_PER_TICK_MAX);
        for _ in 0..EXPIRED_PER_TICK_MAX {
            if !self.early.has_revivable_values(now) {
                return;
            }
            let Some(&(_, key_hash)) = self.early.expiries.last() else { return };
            let Some(ExpiredValue { entry, .. }) = self.early.take(key_hash) else { return };
            if !self.undo_expiry(now, key_hash, entry.version) {
                continue;
            }
            self.store_entry(&self.hasher.version(key_hash, &entry.key, entry.version), &entry);
            if entry.is_ephemeral() {
                self.early.has_revived_ephemerals = true;
            } else {
                self.expired.push(entry);
            }
        }
    }

    /// Removes the tombstone that `version` left by expiring too early, so that the value can be stored
    /// again. Returns `false` if the stored entry is not that tombstone, or if the version's TTL is over by
    /// the current clock.
    pub(super) fn undo_expiry(&mut self, now: Now, key_hash: u64, version: Version) -> bool {
        let Some(row) = self.pages.get(key_hash) else {
            // The clock may have been so far ahead that the tombstone is gone too. Erase the key's history in
            // that case, or the change log would reject the value as old.
            let is_gone = self.timeline.last_state(key_hash).is_some_and(|last| last.version == version);
            if is_gone {
                self.timeline.forget(key_hash);
            }
            return false;
        };
        let (meta, bytes) = (EntryMeta::of_row(&row), row.bytes());
        let is_early = meta.tombstone && meta.ttl_ms.is_some() && self.phase_start_ms(meta) > now.wall.0;
        if !is_early || meta.version != version || self.experiment_disables(RepairRule::Lifetimes) {
            return false;
        }
        let state = self.key_state_of(&self.hasher.version(key_hash, row.key, version), meta);
        if let Some(end) = self.phase_end_ms(meta) {
            self.expiries.remove(&(end, key_hash));
        }
        self.quotas.count(row.key, true, bytes, false);
        self.pages.remove(key_hash);
        self.tree.remove(RecordHasher::bucket(key_hash), state.sum());
        self.count(meta, bytes, false);
        self.timeline.forget(key_hash);
        true
    }
}
