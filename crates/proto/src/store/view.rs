//! The entries as they were at the end of an earlier second, for an anti-entropy session. The tree and the changed keys are corrected by
//! the changes made since.

use std::sync::Arc;

use super::pages::{Pages, Row};
use super::timeline::{KeyState, Undo};
use crate::merkle::{FANOUT, HashKey, MerkleTree};
use crate::record::RumorId;
use crate::replica::{Offer, Replica};
use crate::wire::ListTag;

/// The entries as of the end of a settled second.
pub(super) struct View<'a> {
    pub pages: &'a Pages,
    pub tree: &'a MerkleTree,
    pub key: &'a HashKey,
    pub undo: Arc<Undo>,
    /// Most bytes of key and value with which a RECORD surely fits a datagram.
    pub small_bytes_max: usize,
}

fn span(first: u16, last: u16) -> (u64, u64) {
    (u64::from(first) << 48, u64::from(last) << 48 | u64::MAX >> 16)
}

impl View<'_> {
    /// The keys changed since whose key hashes are from `first` to `last`, both included.
    fn changed(&self, first: u64, last: u64) -> &[(u64, Option<KeyState>)] {
        let from = self.undo.earlier.partition_point(|(key_hash, _)| *key_hash < first);
        let rest = self.undo.earlier.get(from..).unwrap_or_default();
        let until = rest.partition_point(|(key_hash, _)| *key_hash <= last);
        rest.get(..until).unwrap_or_default()
    }

    fn rows(&self, bucket: u16, tag: u16) -> impl Iterator<Item = Row<'_>> {
        let first = u64::from(bucket) << 48 | u64::from(tag) << 32;
        self.pages.range(first, first | u64::from(u32::MAX))
    }
}

impl Replica for View<'_> {
    fn count(&self) -> usize {
        self.tree.len().saturating_add_signed(self.undo.delta.count.saturating_neg())
    }

    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]> {
        self.tree.digests(self.key, salt, level, index, &|level, index| self.undo.delta.sum(level, index))
    }

    fn list(&self, first: u16, last: u16) -> Vec<ListTag> {
        let (first, last) = span(first, last);
        let mut tags: Vec<ListTag> = self
            .pages
            .range(first, last)
            .filter(|row| self.changed(row.key_hash, row.key_hash).is_empty())
            .map(|row| ListTag::new(row.key_hash, row.tag))
            .collect();
        tags.extend(
            self.changed(first, last)
                .iter()
                .filter_map(|(key_hash, state)| state.as_ref().map(|f| ListTag::new(*key_hash, f.tag))),
        );
        tags.sort_unstable();
        tags
    }

    fn came_since(&self, bucket: u16, tag: u16) -> bool {
        let first = u64::from(bucket) << 48 | u64::from(tag) << 32;
        self.changed(first, first | u64::from(u32::MAX)).iter().any(|(_, earlier)| earlier.is_none())
    }

    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer)) {
        // Entries with the same tag have the same id, and whoever asks for it gets all of them.
        let same = self.rows(tag.bucket, tag.tag).find(|row| row.tag == tag.version);
        // The version that has replaced it is offered instead, because the other member may have missed both.
        let has_replaced = |row: &Row<'_>| {
            let earlier = self.changed(row.key_hash, row.key_hash).first().and_then(|(_, state)| *state);
            earlier.is_some_and(|state| state.tag == tag.version)
        };
        let Some(row) = same.or_else(|| self.rows(tag.bucket, tag.tag).find(has_replaced)) else { return };
        let id = RumorId { bucket: tag.bucket, tag: row.tag };
        let written = Some(row.version.stamp.second());
        take(Offer { id, large: row.bytes() > self.small_bytes_max, claim: None, written });
    }
}
