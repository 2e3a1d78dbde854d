//! A consistency check for tests: the indexes and counters must agree with the entries.

use super::Store;
use super::lifecycle::EntryMeta;
use super::quotas::Quotas;
use crate::algorithms::merkle::{LEVEL_MAX, MerkleTree};
use crate::shared::record::RecordHasher;

impl Store {
    /// Recomputes the Merkle tree, counters and expiry queue from the entries, and compares them with the
    /// stored ones. Hashes each entry twice, so use it only in simulations and fuzzing.
    ///
    /// # Errors
    /// Describes the first difference.
    pub fn audit(&self) -> Result<(), String> {
        let (mut rows, mut bytes, mut tombstones, mut listed, mut ending) = (0, 0, 0, 0, 0);
        let (mut ephemeral, mut hidden) = (0, 0);
        let mut elements = Vec::with_capacity(self.pages.rows);
        let mut quotas = Quotas::default();
        let mut from = None;
        for row in self.pages.range(0, u64::MAX) {
            let meta = EntryMeta::of_row(&row);
            let state = self.key_state_of(&self.hasher.version(row.key_hash, row.key, row.version), meta);
            if from.is_some_and(|before| before >= row.key_hash)
                || self.hasher.key_hash(row.key) != row.key_hash
            {
                return Err(format!("the entry at {:016x} is out of place", row.key_hash));
            }
            if state.tag != row.tag {
                return Err(format!("the entry at {:016x} has a wrong tag", row.key_hash));
            }
            from = Some(row.key_hash);
            quotas.count(row.key, row.tombstone, row.bytes(), true);
            rows += 1;
            bytes += row.bytes();
            tombstones += usize::from(row.tombstone);
            listed += usize::from(self.is_in_key_index(meta, row.key_hash));
            ephemeral += usize::from(meta.is_ephemeral());
            hidden += usize::from(self.is_in_key_index(meta, row.key_hash) && self.is_hidden(&row));
            if let Some(end) = self.phase_end_ms(meta) {
                ending += 1;
                if !self.expiries.contains(&(end, row.key_hash)) {
                    return Err(format!("the entry at {:016x} would not end", row.key_hash));
                }
            }
            elements.push((RecordHasher::bucket(row.key_hash), state.sum()));
        }
        let counted = (rows, bytes, tombstones, listed, ending);
        let stored = (self.pages.rows, self.bytes, self.tombstones, self.keys.len, self.expiries.len());
        if counted != stored {
            return Err(format!("rows, bytes, tombstones, keys, lifetimes: {stored:?}, counted {counted:?}"));
        }
        if quotas.usage() != self.quotas.usage() {
            return Err(format!("namespaces hold {:?}, counted {:?}", self.quotas.usage(), quotas.usage()));
        }
        if (ephemeral, hidden) != (self.ephemerals.len(), self.ephemerals.hidden) {
            return Err(format!("{ephemeral} ephemeral entries, {hidden} to be hidden: not as kept"));
        }
        if self.ephemerals.hidden_keys().count() != hidden {
            return Err(format!("{hidden} entries are to be hidden, but not listed as such"));
        }
        let mut tree = MerkleTree::new();
        elements.iter().for_each(|&(bucket, element)| tree.add(bucket, element));
        let differs = |&(bucket, _): &(u16, u128)| {
            (0..=LEVEL_MAX).any(|level| {
                let index = (u32::from(bucket) >> (4 * u32::from(LEVEL_MAX - level))) as u16;
                tree.sum(level, index) != self.tree.sum(level, index)
            })
        };
        if tree.len() != self.tree.len() || tree.total() != self.tree.total() || elements.iter().any(differs)
        {
            return Err("the entry tree differs from a rebuild".into());
        }
        Ok(())
    }
}
