//! A read-only view of the store at the end of an earlier second, for an anti-entropy session. Nothing is
//! precomputed, so a request costs time only for the nodes and buckets that it names.
//!
//! Node digests are exact at any write rate. Lists of entries are exact if the change log still covers that
//! second, and otherwise show the current versions. This costs little, because a session lists only the
//! ranges whose digests differ, and these contain few writes that are still in flight.

use super::table::{Pages, Row};
use super::timeline::Timeline;
use crate::algorithms::merkle::{FANOUT, HashKey, MerkleTree};
use crate::shared::record::RumorId;
use crate::shared::replica::{Offer, Replica, WRITTEN_SINCE};
use crate::shared::wire::ListTag;
use crate::time::Second;

/// The store's entries as they were at the end of the second `settled`, which anti-entropy compares.
pub(super) struct View<'a> {
    pub pages: &'a Pages,
    pub tree: &'a MerkleTree,
    pub timeline: &'a Timeline,
    pub key: &'a HashKey,
    pub settled: Second,
    /// Maximum size of key plus value for which a RECORD is certain to fit in a datagram.
    pub datagram_entry_bytes_max: usize,
}

/// The first and last key hash of a range of buckets.
pub(super) fn key_hash_range(first: u16, last: u16) -> (u64, u64) {
    (u64::from(first) << 48, u64::from(last) << 48 | u64::MAX >> 16)
}

impl View<'_> {
    fn rows(&self, bucket: u16, tag: u16) -> impl Iterator<Item = Row<'_>> {
        let first = u64::from(bucket) << 48 | u64::from(tag) << 32;
        self.pages.range(first, first | u64::from(u32::MAX))
    }
}

impl Replica for View<'_> {
    fn count(&self) -> usize {
        self.tree.len()
    }

    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]> {
        let added = self.timeline.added_to_children(self.settled, level, index);
        self.tree.digests(self.key, salt, level, index, &|_, child| added[usize::from(child) % FANOUT])
    }

    fn list(&self, first: u16, last: u16) -> Vec<ListTag> {
        let (first, last) = key_hash_range(first, last);
        let earlier = self.timeline.version_tags_at(self.settled, first, last);
        let mut tags: Vec<ListTag> =
            earlier.iter().filter_map(|&(key_hash, tag)| Some(ListTag::new(key_hash, tag?))).collect();
        for row in self.pages.range(first, last) {
            if earlier.binary_search_by_key(&row.key_hash, |(key_hash, _)| *key_hash).is_err() {
                tags.push(ListTag::new(row.key_hash, row.tag));
            }
            if row.version.stamp.second() > self.settled {
                tags.push(ListTag::new(row.key_hash, WRITTEN_SINCE));
            }
        }
        tags.sort_unstable();
        tags
    }

    fn is_ambiguous(&self, tag: &ListTag) -> bool {
        self.rows(tag.bucket, tag.tag).nth(1).is_some()
    }

    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer)) {
        // One matching row is enough. Entries with the same version tag share a rumor ID, and a request for
        // that ID returns all of them.
        let same = self.rows(tag.bucket, tag.tag).find(|row| row.tag == tag.version);
        // If the listed version was overwritten, offer its replacement: the peer may have missed both.
        let has_replaced = |row: &Row<'_>| {
            let earlier = self.timeline.version_tags_at(self.settled, row.key_hash, row.key_hash);
            earlier == [(row.key_hash, Some(tag.version))]
        };
        let Some(row) = same.or_else(|| self.rows(tag.bucket, tag.tag).find(has_replaced)) else { return };
        let id = RumorId { bucket: tag.bucket, tag: row.tag };
        let written = Some(row.version.stamp.second());
        take(Offer { id, large: row.bytes() > self.datagram_entry_bytes_max, statement: None, written });
    }
}
