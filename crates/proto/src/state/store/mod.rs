//! This member's replica of the shared state. The store resolves conflicting writes, expires values, keeps
//! tombstones and lists keys in order. It also provides the Merkle roots and views that anti-entropy compares
//! (`S1`).
//!
//! An entry's *key hash* is the 64-bit keyed hash of its key. The first 16 bits of the key hash select the
//! entry's bucket, which is a leaf of the Merkle tree.

mod audit;
mod changelog;
mod deletes;
mod early;
mod ephemeral;
mod filling;
mod lifecycle;
mod memory;
mod merge;
mod persistence;
mod quotas;
mod read;
mod retention;
mod settled;
mod snapshot;
mod table;
mod timeline;
mod unsaved;
mod usage;
mod view;

#[cfg(test)]
mod clock_tests;
#[cfg(test)]
mod filling_tests;
#[cfg(test)]
mod oracle;
#[cfg(test)]
mod quota_tests;
#[cfg(test)]
mod retention_tests;
#[cfg(test)]
mod tests;

pub use filling::Filling;
pub use memory::{HeapUse, Intake};
pub use merge::{MergedEntry, RefusedEntry, Replaced, is_discard};
pub use quotas::{Quota, Usage};
pub use retention::Retention;
pub use snapshot::SnapshotPage;
pub use usage::{ScannedName, UsageScan};

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use self::early::PrematureExpiries;
use self::ephemeral::EphemeralIndex;
use self::filling::FillForecast;
use self::memory::MemoryAccounting;
use self::quotas::Quotas;
use self::retention::ShortTombstones;
use self::snapshot::Snapshots;
use self::table::{Keys, Pages, Row};
use self::timeline::Timeline;
use crate::algorithms::merkle::MerkleTree;
use crate::shared::config::{Config, Limits, RepairRule};
use crate::shared::coverage::Coverage;
use crate::shared::entry::{Entry, KEY_BYTES_MAX, Version, is_ephemeral_ttl, is_reserved};
use crate::shared::history::Ranking;
use crate::shared::member::MemberId;
use crate::shared::output::CallError;
use crate::shared::record::RecordHasher;
use crate::time::{HybridClock, Mono, Now, Second, Stamp, Wall, millis};

/// Maximum size of a RECORD message that carries an entry, excluding the key and value.
const RECORD_OVERHEAD_BYTES: usize = 3 + 2 + 2 + 3 + 8 + 8 + 1 + 10;
/// The number of entries for which a bulk merge calls [`Store::prefetch`] before it stores them.
pub(crate) const PREFETCHED_ENTRIES: usize = 16;
/// Maximum entries expired by one call, which takes about 3 ms.
const EXPIRED_PER_CALL_MAX: usize = 1_024;
/// Maximum entries expired by one timer tick, so that the tick takes under a millisecond. API calls are
/// blocked during the tick, and on a busy machine a longer tick would be preempted.
const EXPIRED_PER_TICK_MAX: usize = 256;
/// Minimum pause between two batches of expiries when many entries are due, so that API calls can run in
/// between.
const EXPIRY_BATCH_INTERVAL: Duration = Duration::from_millis(1);
/// If the expiry timer lags by this many milliseconds, each write expires some entries itself.
const EXPIRY_LAG_MAX_MS: u64 = 250;
/// The number of overdue entries that each write expires while the expiry timer lags. A write adds at most
/// two expiries (its value and its tombstone), so the overdue entries shrink in number at any write rate.
const EXPIRED_PER_WRITE_MAX: usize = 3;
/// While the change log is larger than this, a timer trims it even if the store is otherwise idle.
const LOG_TRIM_THRESHOLD_BYTES: usize = 256 << 10;
const LOG_TRIM_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
thread_local! {
    /// How many rows and logged changes this thread has read.
    pub(crate) static READS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// This member's replica of the shared state.
///
/// A value expires at its write timestamp plus its TTL, to the millisecond. Anti-entropy compares the state
/// at the end of a whole second, so computing a Merkle root first expires everything that is due by the end
/// of that second.
pub struct Store {
    hasher: RecordHasher,
    limits: Limits,
    tombstone_lifetime_ms: u64,
    datagram_entry_bytes_max: usize,
    /// Issues the timestamps of local writes.
    pub clock: HybridClock,
    /// Decides which of two versions wins.
    pub ranking: Ranking,
    /// The values that this store has had.
    pub coverage: Coverage,
    /// For simulations only: the disabled rule.
    without: Option<RepairRule>,
    pages: Pages,
    keys: Keys,
    tree: MerkleTree,
    timeline: Timeline,
    /// The expiry queue: (wall-clock ms, key hash) of each value that will expire and each tombstone that
    /// will be removed.
    expiries: BTreeSet<(u64, u64)>,
    /// The earliest time for the next batch of expiries, if the last batch reached its size limit.
    next_expiry_batch_at: Mono,
    /// The changes that [`Store::handle_timeout`] will return for watchers: tombstones of expired values, and
    /// values that were revived after a clock correction.
    expired: Vec<Arc<Entry>>,
    /// The discarded values that the host has yet to save to a file. Holds at most `limits.entries_max`, and
    /// omits further ones.
    discarded: Vec<Arc<Entry>>,
    ephemerals: EphemeralIndex,
    early: PrematureExpiries,
    bytes: usize,
    tombstones: usize,
    quotas: Quotas,
    short: ShortTombstones,
    memory: MemoryAccounting,
    snapshots: Snapshots,
    fill: FillForecast,
    /// Whether a peer's entry was rejected because the store was full, and no space has been freed since.
    rejected_remote: bool,
    /// Whether the last local write was rejected because the store was full.
    rejected_local: bool,
    /// When an entry last replaced an older version.
    replaced_at: Mono,
    /// Key hash of the last local write. [`Store::rumor_of`] is usually called for that write next, and can
    /// then skip hashing the key.
    last_written_hash: u64,
    /// The time that was passed to the last call of the store.
    last_now: Now,
}

impl Store {
    /// An empty store.
    pub fn new(config: &Config, hasher: RecordHasher) -> Store {
        let settle_secs = config.anti_entropy.settle_secs;
        Store {
            hasher,
            limits: config.limits,
            tombstone_lifetime_ms: millis(config.tombstone_lifetime),
            datagram_entry_bytes_max: config.max_payload().saturating_sub(RECORD_OVERHEAD_BYTES),
            clock: HybridClock::default(),
            ranking: Ranking::new(
                config.tombstone_lifetime,
                config.anti_entropy.experiment_disables(RepairRule::Ranking),
            ),
            coverage: Coverage::with_key_rows(
                config.tombstone_lifetime,
                Second(0),
                config.anti_entropy.coverage_rows,
            ),
            without: config
                .anti_entropy
                .without
                .filter(|rule| config.anti_entropy.experiment_disables(*rule)),
            pages: Pages::default(),
            keys: Keys::default(),
            tree: MerkleTree::new(),
            timeline: Timeline::new(config.limits.change_log_max, settle_secs),
            expiries: BTreeSet::new(),
            next_expiry_batch_at: Mono(0),
            expired: Vec::new(),
            discarded: Vec::new(),
            ephemerals: EphemeralIndex::default(),
            early: PrematureExpiries::default(),
            bytes: 0,
            tombstones: 0,
            quotas: Quotas::default(),
            short: ShortTombstones::new(config),
            memory: MemoryAccounting::default(),
            snapshots: Snapshots::default(),
            fill: FillForecast::default(),
            rejected_remote: false,
            rejected_local: false,
            replaced_at: Mono(0),
            last_written_hash: 0,
            last_now: Now::default(),
        }
    }

    /// Sets a user's key. The TTL counts from the timestamp of the write.
    ///
    /// # Errors
    /// [`CallError::Key`], [`CallError::ReservedKey`], [`CallError::Value`], [`CallError::StoreFull`],
    /// [`CallError::Quota`].
    pub fn set(
        &mut self,
        now: Now,
        key: &[u8],
        value: Arc<[u8]>,
        ttl_ms: Option<u64>,
        writer: MemberId,
    ) -> Result<Arc<Entry>, CallError> {
        self.check_write(key, &value)?;
        let ttl_ms = ttl_ms.map(|ttl| if is_ephemeral_ttl(Some(ttl)) { ttl + 1 } else { ttl });
        let writer = self.writer_field_for_value(key, ttl_ms, writer);
        let version = Version { stamp: self.clock.issue(now.wall), writer };
        self.write(now, Entry { key: key.into(), value, version, tombstone: false, ttl_ms })
    }

    /// Writes a default value, which loses to any other write of the key, even an earlier one. Returns `None`
    /// if the key already has a value. If this member has a tombstone for the key, the default value replaces
    /// it.
    ///
    /// # Errors
    /// As [`Store::set`].
    pub fn set_default(
        &mut self,
        now: Now,
        key: &[u8],
        value: Arc<[u8]>,
        writer: MemberId,
    ) -> Result<Option<Arc<Entry>>, CallError> {
        self.check_write(key, &value)?;
        let row = self.row_of(key);
        let after_row = row.map(|row| Stamp(row.version.stamp.0.saturating_add(1)));
        if self.has_value(now, key) || row.is_some_and(|row| self.has_expired_early(now, &row)) {
            return Ok(None);
        }
        let stamp =
            after_row.unwrap_or_else(|| self.coverage.default_stamp(self.hasher.key_hash(key), writer));
        let version = self.mark_if_backdated(now, key, Version { stamp, writer });
        self.clock.adopt(version.stamp);
        let entry = Entry { key: key.into(), value, version, tombstone: false, ttl_ms: None };
        self.write(now, entry).map(Some)
    }

    /// Deletes a user's key and returns the tombstone, or `None` if the key has no value.
    ///
    /// Hidden values are deleted too: ephemeral values whose writer is not live, and values that expired only
    /// because the local clock is ahead.
    ///
    /// # Errors
    /// [`CallError::Key`], [`CallError::ReservedKey`].
    pub fn delete(
        &mut self,
        now: Now,
        key: &[u8],
        writer: MemberId,
    ) -> Result<Option<Arc<Entry>>, CallError> {
        self.check_user_key(key)?;
        if self
            .row_of(key)
            .is_none_or(|row| self.has_expired(now, &row) && !self.has_expired_early(now, &row))
        {
            return Ok(None);
        }
        self.write_tombstone(now, key, writer).map(Some)
    }

    /// Writes a tombstone for a key that has no local value, but may have one on other members. Returns
    /// `None` if the store is too full for the tombstone.
    pub fn delete_unknown_key(&mut self, now: Now, key: &[u8], writer: MemberId) -> Option<Arc<Entry>> {
        if self.has_capacity_for(key, &[]) { self.write_tombstone(now, key, writer).ok() } else { None }
    }

    /// Writes a tombstone whether or not the key has a local value. It is stamped with the next millisecond,
    /// so that it also wins against a write of this millisecond that has not arrived yet.
    ///
    /// # Errors
    /// [`CallError::Key`], [`CallError::ReservedKey`], [`CallError::StoreFull`].
    pub fn force_delete(&mut self, now: Now, key: &[u8], writer: MemberId) -> Result<Arc<Entry>, CallError> {
        self.check_user_key(key)?;
        self.clock.adopt(Stamp::at(Wall(now.wall.0.saturating_add(1))));
        self.write_tombstone(now, key, writer)
    }

    fn write_tombstone(&mut self, now: Now, key: &[u8], writer: MemberId) -> Result<Arc<Entry>, CallError> {
        let writer = self.writer_field_for_delete(key, writer);
        let version = Version { stamp: self.clock.issue(now.wall), writer };
        self.write(
            now,
            Entry { key: key.into(), value: Arc::default(), version, tombstone: true, ttl_ms: None },
        )
    }

    /// Checks whether a user may write this key.
    ///
    /// # Errors
    /// [`CallError::Key`], [`CallError::ReservedKey`].
    pub fn check_user_key(&self, key: &[u8]) -> Result<(), CallError> {
        let bytes_max = self.limits.key_bytes_max.min(KEY_BYTES_MAX);
        if key.is_empty() || key.len() > bytes_max {
            return Err(CallError::Key { bytes: key.len(), bytes_max });
        }
        if is_reserved(key) { Err(CallError::ReservedKey) } else { Ok(()) }
    }

    /// The row of a key, even if it is a tombstone, expired or hidden.
    fn row_of(&self, key: &[u8]) -> Option<Row<'_>> {
        self.pages.get(self.hasher.key_hash(key)).filter(|row| row.key == key)
    }

    /// The newest known version of a key, even if it is a tombstone.
    pub fn version_of(&self, key: &[u8]) -> Option<Version> {
        self.row_of(key).map(|row| row.version)
    }

    fn check_write(&self, key: &[u8], value: &[u8]) -> Result<(), CallError> {
        self.check_user_key(key)?;
        let (bytes, bytes_max) = (value.len(), self.limits.value_bytes_max);
        if bytes > bytes_max { Err(CallError::Value { bytes, bytes_max }) } else { Ok(()) }
    }

    /// Stores a local write. The caller must have checked the entry's size, and the entry's version must be
    /// greater than the stored version.
    pub(crate) fn write(&mut self, now: Now, entry: Entry) -> Result<Arc<Entry>, CallError> {
        self.advance_to(now);
        let key_hash = self.hasher.key_hash(&entry.key);
        self.prefetch(key_hash);
        let hash = self.hasher.version(key_hash, &entry.key, entry.version);
        if !entry.tombstone {
            let row = || self.pages.get(key_hash).filter(|row| row.key == &*entry.key);
            let held = || row().map_or((false, 0), |row| (!row.tombstone, row.bytes()));
            self.quotas.check(&entry.key, entry.key.len() + entry.value.len(), held)?;
        }
        self.rejected_local = !self.fits(key_hash, &entry.key, &entry.value);
        if self.rejected_local {
            let is_new = self.pages.get(key_hash).is_none();
            let has_rows = is_new && self.pages.rows >= self.limits.entries_max;
            return Err(CallError::StoreFull {
                limit: if has_rows { "limits.entriesMax" } else { "limits.storeBytesMax" },
            });
        }
        let entry = Arc::new(entry);
        self.last_written_hash = key_hash;
        self.store_entry(&hash, &entry);
        self.expire_overdue(now);
        Ok(entry)
    }

    /// Expires a few overdue entries if writes outrun the expiry timer. Anti-entropy cannot compare the state
    /// at a given second until all expiries up to that second are processed (`S1`).
    fn expire_overdue(&mut self, now: Now) {
        self.expire_before(now.wall.0.saturating_sub(EXPIRY_LAG_MAX_MS), EXPIRED_PER_WRITE_MAX);
    }

    /// Loads the index slots for this key into the CPU cache before the key is stored. The cache misses then
    /// overlap instead of following each other.
    pub(crate) fn prefetch(&self, key_hash: u64) {
        let bucket = self.tree.peek(RecordHasher::bucket(key_hash));
        std::hint::black_box((self.pages.peek(key_hash), self.timeline.peek(key_hash), bucket));
    }

    /// Whether this write would stay within the store's entry and byte limits.
    pub fn has_capacity_for(&self, key: &[u8], value: &[u8]) -> bool {
        self.fits(self.hasher.key_hash(key), key, value)
    }

    /// The bytes that a key's value or tombstone occupies. `None` if a write of the key would add an entry.
    pub fn stored_bytes(&self, key: &[u8]) -> Option<usize> {
        self.row_of(key).map(|row| row.bytes())
    }

    /// How many more entries, and how many more bytes, the store's limits allow.
    pub fn free_space(&self) -> (usize, usize) {
        let entries = self.limits.entries_max.saturating_sub(self.pages.rows);
        (entries, self.limits.store_bytes_max.saturating_sub(self.bytes))
    }

    /// Whether a peer's entry fits within the store's limits and the available memory.
    pub fn can_accept(&self, entry: &Entry) -> bool {
        !self.memory.is_exhausted && self.has_capacity_for(&entry.key, &entry.value)
    }

    fn fits(&self, key_hash: u64, key: &[u8], value: &[u8]) -> bool {
        let held = self.pages.get(key_hash);
        held.is_none_or(|row| row.key == key) && self.has_capacity(held, key.len() + value.len())
    }

    fn has_capacity(&self, held: Option<Row<'_>>, bytes: usize) -> bool {
        let before = held.map_or(0, |row| row.bytes());
        let rows_fit = held.is_some() || self.pages.rows < self.limits.entries_max;
        rows_fit && (bytes <= before || self.bytes - before + bytes <= self.limits.store_bytes_max)
    }

    fn experiment_disables(&self, rule: RepairRule) -> bool {
        self.without == Some(rule)
    }

    fn advance_to(&mut self, now: Now) {
        self.early.detect_clock_jump(self.last_now, now);
        self.last_now = now;
        self.sample_usage(now.mono);
        self.memory.peak_bytes = self.memory.peak_bytes.max(self.heap_bytes());
        self.timeline.trim(now.wall.second());
    }

    /// The total size of all keys and values, tombstones included.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the quota that local writes to a namespace are checked against.
    pub fn set_quota(&mut self, namespace: &[u8], quota: Quota) {
        self.quotas.set(namespace, quota);
    }

    /// Suspends or resumes all namespace quotas. While they are suspended, writes count towards the quotas
    /// but are not rejected.
    pub fn waive_quotas(&mut self, are_waived: bool) {
        self.quotas.are_waived = are_waived;
    }

    /// Suspends or resumes the quota check for one key, for a write that spans several calls. Suspensions
    /// nest, so each needs its own call to resume.
    pub fn waive_quota_of(&mut self, key: &[u8], is_waived: bool) {
        self.quotas.waive_key(key, is_waived);
    }

    /// The namespaces whose quotas reject writes.
    pub fn quotas_reached(&self) -> Vec<(String, Usage, Quota)> {
        self.quotas.reached()
    }

    /// If the store is full, the namespace that is mainly responsible, if any.
    pub fn filled_by(&self) -> Option<(String, Usage)> {
        if self.rejects_writes() { self.quotas.filling(&self.limits) } else { None }
    }

    /// The number of stored tombstones.
    pub fn tombstones(&self) -> usize {
        self.tombstones
    }

    /// Whether the store rejects local or remote writes because it is full. The member is then unhealthy.
    pub fn rejects_writes(&self) -> bool {
        self.rejected_local || self.is_full()
    }

    /// Whether the entry or byte limit is reached, or a peer's entry was rejected for lack of space or
    /// memory.
    pub fn is_full(&self) -> bool {
        self.rejected_remote
            || self.lacks_memory()
            || self.pages.rows >= self.limits.entries_max
            || self.bytes >= self.limits.store_bytes_max
    }

    /// When [`Store::handle_timeout`] must next be called, to expire entries or to notify watchers about
    /// ephemeral values. Computed from the time of the last call to the store.
    pub fn deadline(&self) -> Mono {
        let is_due = !self.expired.is_empty() || self.early.has_revivable_values(self.last_now);
        if is_due || self.ephemerals.has_announcements() {
            return self.last_now.mono;
        }
        let wait = |end: u64| Duration::from_millis(end.saturating_sub(self.last_now.wall.0));
        let expiries = self
            .next_expiry_ms()
            .map_or(Mono::FAR, |due| self.next_expiry_batch_at.max(self.last_now.mono + wait(due)));
        // Use a timer to free the change log after a burst of writes. On a member without peers, nothing else
        // would call the store.
        let has_large_log = self.timeline.heap_bytes() > LOG_TRIM_THRESHOLD_BYTES;
        let trim = if has_large_log { self.last_now.mono + LOG_TRIM_INTERVAL } else { Mono::FAR };
        expiries.min(trim).min(self.early.deadline(self.last_now))
    }

    /// Expires one batch of due entries. Batches are small so that heartbeats and API calls continue when a
    /// million values expire together. Reads omit an expired value even before its batch is processed.
    ///
    /// Returns the changes for watchers: tombstones of the values that have expired since the last call, and
    /// values that were revived after a clock correction.
    pub fn handle_timeout(&mut self, now: Now) -> Vec<Arc<Entry>> {
        self.advance_to(now);
        if self.next_expiry_batch_at <= now.mono
            && self.expire_before(now.wall.0.saturating_add(1), EXPIRED_PER_TICK_MAX)
        {
            self.next_expiry_batch_at = now.mono + EXPIRY_BATCH_INTERVAL;
        }
        self.revive_expired_values(now);
        std::mem::take(&mut self.expired)
    }
}
