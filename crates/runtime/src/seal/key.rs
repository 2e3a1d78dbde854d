//! A cluster key, shared with the streams that it authenticated so that they notice a rotation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An installed cluster key. Reinstalling a removed key creates a new `Key`, so its earlier streams stay
/// closed.
pub(crate) struct Key {
    pub(super) bytes: [u8; 32],
    is_primary: AtomicBool,
    is_removed: AtomicBool,
}

impl Key {
    /// Whether this is the first of the cluster keys, which is used for encryption.
    pub(super) fn is_primary(&self) -> bool {
        self.is_primary.load(Ordering::Acquire)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }
}

/// Builds the list of installed keys that replaces `before`, without duplicates. Old keys that are missing
/// from `keys` are marked as removed.
pub(super) fn replace(before: &[Arc<Key>], keys: &[[u8; 32]]) -> Vec<Arc<Key>> {
    let mut after: Vec<Arc<Key>> = Vec::with_capacity(keys.len());
    for bytes in keys {
        if after.iter().all(|key| key.bytes != *bytes) {
            let kept = before.iter().find(|key| key.bytes == *bytes).cloned();
            let new = || Arc::new(Key { bytes: *bytes, is_primary: false.into(), is_removed: false.into() });
            after.push(kept.unwrap_or_else(new));
        }
    }
    for key in before.iter().chain(&after) {
        key.is_primary.store(keys.first() == Some(&key.bytes), Ordering::Release);
        key.is_removed.store(!keys.contains(&key.bytes), Ordering::Release);
    }
    after
}
