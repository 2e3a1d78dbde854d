//! Commands for point-in-time snapshots of the store, and for checking that a restore fits.

use super::Gossip;
use crate::state::store::SnapshotPage;
use crate::time::Now;

impl Gossip {
    /// Opens a snapshot of all values except ephemeral ones. Returns its ID, or `None` if too many are open.
    pub fn open_snapshot(&mut self, now: Now) -> Option<u32> {
        self.store.open_snapshot(now)
    }

    /// Reads the next page of a snapshot. Returns `None` if it was closed, or abandoned after too many
    /// changes.
    pub fn read_snapshot(&mut self, id: u32) -> Option<SnapshotPage> {
        self.store.read_snapshot(id)
    }

    /// Frees a snapshot.
    pub fn close_snapshot(&mut self, id: u32) {
        self.store.close_snapshot(id);
    }

    /// The bytes that a key's value or tombstone occupies. `None` if a write of the key would add an entry.
    pub fn stored_bytes(&self, key: &[u8]) -> Option<usize> {
        self.store.stored_bytes(key)
    }

    /// How many more entries, and how many more bytes, the store's limits allow.
    pub fn free_space(&self) -> (usize, usize) {
        self.store.free_space()
    }
}
