//! Short tombstones (`S10`): a key whose values all have a TTL needs its tombstone only until the last of
//! them has expired.
//!
//! The version of such an entry encodes its *retention*: how long after its stamp the key is remembered.
//! Older releases treat the version as opaque, so the wire format and the file format stay the same.
//!
//! ```text
//! writer of a short entry: low half of the member's id u32 | MARK u24 | retention u8
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Store;
use super::lifecycle::EntryMeta;
use super::quotas::namespace_of;
use crate::config::{Config, RepairRule};
use crate::entry::{Entry, Version, is_ephemeral_ttl};
use crate::member::MemberId;
use crate::time::Now;

/// Marks a writer field that encodes a retention (bits 8 to 31). One ID in 16 million has these bits by
/// chance, so new members avoid such IDs.
const MARK: u64 = 0xb5_e7d3;
/// A retention exceeds its TTL by an eighth plus this margin, to tolerate a clock that steps back.
const MARGIN_MS: u64 = 2_000;
const MARGIN_SHARE: u64 = 8;

/// How long after its stamp an entry is remembered: 1 s for 0, doubling every eight steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Retention(u8);

impl Retention {
    /// The retention of an ordinary entry, whose tombstone is kept for the full grace period.
    pub const FULL: Retention = Retention(u8::MAX);

    /// The retention encoded in a version.
    pub fn of(version: Version) -> Retention {
        if Retention::is_marked(version.writer) { Retention(version.writer.0 as u8) } else { Retention::FULL }
    }

    /// The retention of an entry. The ID of a member on an older release can contain the mark by chance, so
    /// the mark is ignored on entries that `S10` cannot have produced.
    pub(super) fn of_entry(key: &[u8], tombstone: bool, version: Version, ttl_ms: Option<u64>) -> Retention {
        let stated = Retention::of(version);
        let fits_ttl = |ttl| stated.ms() > ttl && !is_ephemeral_ttl(ttl_ms);
        let is_short =
            stated < Retention::FULL && namespace_of(key).is_some() && ttl_ms.map_or(tombstone, fits_ttl);
        if is_short { stated } else { Retention::FULL }
    }

    /// Whether this writer field encodes a retention instead of a plain member ID.
    pub fn is_marked(writer: MemberId) -> bool {
        (writer.0 >> 8) & 0xff_ffff == MARK
    }

    /// The low half of the writer's member ID, if the version encodes a retention.
    pub fn writer_place(version: Version) -> Option<u32> {
        Retention::is_marked(version.writer).then_some((version.writer.0 >> 32) as u32)
    }

    /// Whether the member `id` wrote this version.
    pub fn is_written_by(version: Version, id: MemberId) -> bool {
        Retention::writer_place(version).map_or(version.writer == id, |place| place == id.0 as u32)
    }

    /// Whether two versions belong to the same write, and differ at most in their retention.
    pub fn is_same_write(a: Version, b: Version) -> bool {
        a == b || (a.stamp == b.stamp && Retention::is_marked(a.writer) && a.writer.0 >> 8 == b.writer.0 >> 8)
    }

    /// The shortest retention that outlasts this TTL with its margin.
    fn covering(ttl_ms: u64) -> Retention {
        let least_ms = ttl_ms.saturating_add(ttl_ms / MARGIN_SHARE + MARGIN_MS);
        let doublings = (least_ms / 1_000).ilog2().min(31) as u8;
        (doublings * 8..u8::MAX).map(Retention).find(|of| of.ms() >= least_ms).unwrap_or(Retention::FULL)
    }

    /// The retention in milliseconds, before it is capped at the grace period.
    pub fn ms(self) -> u64 {
        (125 * (8 + u64::from(self.0 % 8))) << (self.0 / 8)
    }
}

/// The namespaces that use short tombstones.
#[derive(Default)]
pub(super) struct ShortTombstones {
    namespaces: BTreeSet<Box<[u8]>>,
    /// Simulation switch: behave like a release without short tombstones.
    is_older_release: bool,
    /// Simulation switch: a version does not inherit the retention of the one that it replaces.
    lacks_inheritance: bool,
}

impl ShortTombstones {
    pub fn new(config: &Config) -> ShortTombstones {
        ShortTombstones {
            is_older_release: config.anti_entropy.lacks(RepairRule::ShortTombstones),
            lacks_inheritance: config.anti_entropy.lacks(RepairRule::Inheritance),
            ..ShortTombstones::default()
        }
    }
}

impl Store {
    /// Enables short tombstones in a namespace, for local writes with a TTL and local deletes of such values.
    pub fn shorten_tombstones(&mut self, namespace: &[u8]) {
        if !self.short.is_older_release {
            self.short.namespaces.insert(namespace.into());
        }
    }

    /// The writer field for a value with this TTL that the member `id` writes.
    pub(super) fn writer_of_value(&self, key: &[u8], ttl_ms: Option<u64>, id: MemberId) -> MemberId {
        let Some(ttl_ms) = ttl_ms.filter(|_| self.is_shortened(key)) else { return id };
        let held = self.held_retention(key).filter(|_| !self.short.lacks_inheritance);
        let own = Retention::covering(ttl_ms);
        self.writer_with(held.map_or(own, |held| held.max(own)), id)
    }

    /// The writer field for a delete by the member `id`. If the key is unknown, so are the TTLs of its
    /// values, and the tombstone gets the full grace period.
    pub(super) fn writer_of_delete(&self, key: &[u8], id: MemberId) -> MemberId {
        let held = if self.is_shortened(key) { self.held_retention(key) } else { None };
        held.map_or(id, |held| self.writer_with(held, id))
    }

    fn held_retention(&self, key: &[u8]) -> Option<Retention> {
        self.row_of(key).map(|row| EntryMeta::of_row(&row).retention)
    }

    fn is_shortened(&self, key: &[u8]) -> bool {
        namespace_of(key).is_some_and(|name| self.short.namespaces.contains(name))
    }

    fn writer_with(&self, retention: Retention, id: MemberId) -> MemberId {
        if retention.ms() >= self.tombstone_lifetime_ms {
            return id;
        }
        MemberId(id.0 << 32 | MARK << 8 | u64::from(retention.0))
    }

    /// Called when the version `loser` has lost to the stored entry of `key`. If the loser had the longer
    /// retention, the stored entry inherits it and is returned for replication.
    ///
    /// The new version keeps its order relative to other writes, and every member computes the same one.
    pub fn inherit_retention(&mut self, now: Now, key: &[u8], loser: Version) -> Option<Arc<Entry>> {
        if self.short.is_older_release || self.short.lacks_inheritance || namespace_of(key).is_none() {
            return None;
        }
        let wanted = Retention::of(loser);
        let held = self.row_of(key).filter(|row| EntryMeta::of_row(row).retention < wanted)?.entry();
        let writer = MemberId(held.version.writer.0 & !0xff | u64::from(wanted.0));
        let entry = Arc::new(Entry { version: Version { writer, ..held.version }, ..Entry::clone(&held) });
        self.advance_to(now);
        self.accept(&self.hasher.entry(&entry), &entry);
        Some(entry)
    }

    /// How long after its stamp the tombstone of this entry is needed, in milliseconds.
    pub(super) fn retention_ms(&self, meta: EntryMeta) -> u64 {
        let stated = if self.short.is_older_release { Retention::FULL } else { meta.retention };
        stated.ms().min(self.tombstone_lifetime_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_outlasts_its_ttl_by_at_most_two_sevenths_and_three_seconds() {
        for ttl_ms in (0..100_000_000).step_by(9_973).chain([1, 1_800_000, 31_536_000_000]) {
            let ms = Retention::covering(ttl_ms).ms();
            assert!(
                ms >= ttl_ms + ttl_ms / 8 + 2_000 && ms <= ttl_ms + ttl_ms * 2 / 7 + 3_000,
                "{ttl_ms}: {ms}"
            );
        }
        assert_eq!(Retention::covering(u64::MAX), Retention::FULL);
        assert!((1..=u8::MAX).all(|step| Retention(step - 1).ms() < Retention(step).ms()));
    }
}
