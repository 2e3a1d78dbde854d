//! Short-lived tombstones (`S10`). If all values of a key have a TTL, the key's tombstone is needed only
//! until the last of these values has expired.
//!
//! An entry's *retention* is how long after the write its tombstone is kept. A short retention is encoded in
//! the writer field of the entry's version.
//!
//! A writer ID from an earlier release can contain the marker by chance, about one in 16 million. The
//! tombstones that such a member wrote in a namespace can be forgotten early.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Store;
use super::lifecycle::EntryMeta;
use super::quotas::namespace_of;
use crate::shared::config::{Config, RepairRule};
use crate::shared::entry::writer::Writer;
use crate::shared::entry::{Entry, Version, is_ephemeral_ttl};
use crate::shared::member::MemberId;
use crate::time::Now;

/// A short-lived tombstone outlasts the value's TTL by an eighth of the TTL plus this margin, to tolerate a
/// clock that steps back.
const RETENTION_MARGIN_MS: u64 = 2_000;
const RETENTION_MARGIN_DIVISOR: u64 = 8;

/// How long after a write the entry's tombstone is kept. The scale is logarithmic: 0 means 1 s, and the
/// duration doubles every eight steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Retention(u8);

impl Retention {
    /// The retention of an ordinary entry, whose tombstone is kept for the whole configured tombstone
    /// lifetime.
    pub const FULL: Retention = Retention(u8::MAX);

    /// Decodes from a version how long its tombstone is kept.
    pub fn of(version: Version) -> Retention {
        match Writer::of(version) {
            Writer::Retained { retention, .. } => Retention(retention),
            _ => Retention::FULL,
        }
    }

    /// How long this entry's tombstone is kept. Only entries in a namespace that have a TTL or are tombstones
    /// can have a short retention (`S10`). On other entries the marker is ignored, because the ID
    /// in an entry that an earlier release stored can contain it by chance.
    pub(super) fn of_entry(key: &[u8], tombstone: bool, version: Version, ttl_ms: Option<u64>) -> Retention {
        let stated = Retention::of(version);
        let fits_ttl = |ttl| stated.ms() > ttl && !is_ephemeral_ttl(ttl_ms);
        let is_short =
            stated < Retention::FULL && namespace_of(key).is_some() && ttl_ms.map_or(tombstone, fits_ttl);
        if is_short { stated } else { Retention::FULL }
    }

    /// The writer field of a version with this retention.
    pub(super) fn mark(self, id: MemberId) -> MemberId {
        Writer::Retained { id_low: id.0 as u32, retention: self.0 }.encode()
    }

    /// Whether two versions belong to the same write, and differ at most in how long their tombstone is kept.
    pub fn is_same_write(a: Version, b: Version) -> bool {
        a.with_retention(0) == b.with_retention(0)
    }

    /// The shortest tombstone retention that is at least this TTL plus a safety margin.
    fn for_ttl(ttl_ms: u64) -> Retention {
        let least_ms = ttl_ms.saturating_add(ttl_ms / RETENTION_MARGIN_DIVISOR + RETENTION_MARGIN_MS);
        let doublings = (least_ms / 1_000).ilog2().min(31) as u8;
        (doublings * 8..u8::MAX).map(Retention).find(|of| of.ms() >= least_ms).unwrap_or(Retention::FULL)
    }

    /// The retention in milliseconds, before it is capped at the configured tombstone lifetime.
    pub fn ms(self) -> u64 {
        (125 * (8 + u64::from(self.0 % 8))) << (self.0 / 8)
    }
}

/// The namespaces whose tombstones are removed soon after their values' TTLs end, instead of after the whole
/// tombstone lifetime.
#[derive(Default)]
pub(super) struct ShortTombstones {
    namespaces: BTreeSet<Box<[u8]>>,
    /// For simulations only: a new version does not take over the longer tombstone retention of the version
    /// that it replaces.
    lacks_inheritance: bool,
}

impl ShortTombstones {
    pub fn new(config: &Config) -> ShortTombstones {
        ShortTombstones {
            lacks_inheritance: config.anti_entropy.experiment_disables(RepairRule::Inheritance),
            ..ShortTombstones::default()
        }
    }
}

impl Store {
    /// Lets a namespace remove tombstones soon after the value's TTL ends. This applies to local writes with
    /// a TTL, and to local deletes of values with a TTL.
    pub fn shorten_tombstones(&mut self, namespace: &[u8]) {
        self.short.namespaces.insert(namespace.into());
    }

    /// The writer field of the version for a value that the member `id` writes. This is `id` itself, unless
    /// the value gets a short-lived tombstone, whose retention is then encoded in the field.
    pub(super) fn writer_field_for_value(&self, key: &[u8], ttl_ms: Option<u64>, id: MemberId) -> MemberId {
        let Some(ttl_ms) = ttl_ms.filter(|_| self.has_short_tombstones(key)) else { return id };
        let held = self.stored_retention(key).filter(|_| !self.short.lacks_inheritance);
        let own = Retention::for_ttl(ttl_ms);
        self.encode_writer_field(held.map_or(own, |held| held.max(own)), id)
    }

    /// The writer field of the version for a delete by the member `id`, which encodes how long the tombstone
    /// is kept. If the key is unknown, so are the TTLs of its values, and the tombstone is kept for the whole
    /// tombstone lifetime.
    pub(super) fn writer_field_for_delete(&self, key: &[u8], id: MemberId) -> MemberId {
        let held = if self.has_short_tombstones(key) { self.stored_retention(key) } else { None };
        held.map_or(id, |held| self.encode_writer_field(held, id))
    }

    fn stored_retention(&self, key: &[u8]) -> Option<Retention> {
        self.row_of(key).map(|row| EntryMeta::of_row(&row).retention)
    }

    fn has_short_tombstones(&self, key: &[u8]) -> bool {
        namespace_of(key).is_some_and(|name| self.short.namespaces.contains(name))
    }

    fn encode_writer_field(&self, retention: Retention, id: MemberId) -> MemberId {
        if retention.ms() >= self.tombstone_lifetime_ms {
            return id;
        }
        retention.mark(id)
    }

    /// Ensures that a key is remembered for as long as an overwritten version of it might still arrive.
    /// Called when the version `loser` has lost to the stored entry of `key`. If `loser` has the longer
    /// tombstone retention, the stored entry takes it over and is returned for replication.
    ///
    /// The updated version keeps its order relative to other writes, and every member computes the same
    /// version.
    pub fn inherit_retention(&mut self, now: Now, key: &[u8], loser: Version) -> Option<Arc<Entry>> {
        if self.short.lacks_inheritance || namespace_of(key).is_none() {
            return None;
        }
        let wanted = Retention::of(loser);
        let held = self.row_of(key).filter(|row| EntryMeta::of_row(row).retention < wanted)?.entry();
        let entry = Arc::new(Entry { version: held.version.with_retention(wanted.0), ..Entry::clone(&held) });
        self.advance_to(now);
        self.store_entry(&self.hasher.entry(&entry), &entry);
        Some(entry)
    }

    /// How long after the write this entry's tombstone is kept, in milliseconds.
    pub(super) fn retention_ms(&self, meta: EntryMeta) -> u64 {
        meta.retention.ms().min(self.tombstone_lifetime_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_outlasts_its_ttl_by_at_most_two_sevenths_and_three_seconds() {
        for ttl_ms in (0..100_000_000).step_by(9_973).chain([1, 1_800_000, 31_536_000_000]) {
            let ms = Retention::for_ttl(ttl_ms).ms();
            assert!(
                ms >= ttl_ms + ttl_ms / 8 + 2_000 && ms <= ttl_ms + ttl_ms * 2 / 7 + 3_000,
                "{ttl_ms}: {ms}"
            );
        }
        assert_eq!(Retention::for_ttl(u64::MAX), Retention::FULL);
        assert!((1..=u8::MAX).all(|step| Retention(step - 1).ms() < Retention(step).ms()));
    }
}
