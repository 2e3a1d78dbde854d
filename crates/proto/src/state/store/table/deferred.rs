//! Keys that wait to be added to one branch of the sorted index. A joining member receives keys in hash order,
//! where nearly every insert would miss the CPU cache. A sorted group visits each leaf of the branch once.

use std::ops::Range;

/// About ten keys for each leaf of a branch. Adding them takes about a millisecond, during which API calls wait.
const KEYS_MAX: usize = if cfg!(test) { 6 } else { 2_048 };

#[derive(Default)]
pub(super) struct DeferredKeys {
    bytes: Vec<u8>,
    /// Each key's position in `bytes`, and its hash.
    keys: Vec<(Range<usize>, u64)>,
}

impl DeferredKeys {
    pub fn push(&mut self, key: &[u8], key_hash: u64) {
        self.keys.push((self.bytes.len()..self.bytes.len() + key.len(), key_hash));
        self.bytes.extend_from_slice(key);
    }

    pub fn is_full(&self) -> bool {
        self.keys.len() >= KEYS_MAX
    }

    /// The keys that pass `filter`, in order, each with its hash.
    pub fn sorted(&self, filter: impl Fn(&[u8]) -> bool) -> Vec<(&[u8], u64)> {
        let all = self.keys.iter().map(|(at, key_hash)| (&self.bytes[at.clone()], *key_hash));
        let mut keys: Vec<_> = all.filter(|(key, _)| filter(key)).collect();
        keys.sort_unstable_by_key(|(key, _)| *key);
        keys
    }
}
