//! Commands for point-in-time snapshots of the store.

use super::Gossip;
use crate::store::SnapshotPage;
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
}
