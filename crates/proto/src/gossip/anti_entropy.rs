//! Connects [anti-entropy](crate::replication::sync) to the engine: gives it the Merkle trees, and runs its timer.

use super::Gossip;
use crate::replication::sync::members::MemberIndex;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::record::Tree;
use crate::shared::replica::{Replica, Replicas};
use crate::state::store::Store;
use crate::time::{CLOCK_AHEAD_MAX, Now, Second, Stamp};

/// Gives anti-entropy access to the Merkle trees of the member table and of the entries.
pub(super) struct MerkleTrees<'a> {
    pub(super) store: &'a mut Store,
    pub(super) member_table: &'a MemberTable,
    pub(super) index: &'a mut MemberIndex,
}

impl Replicas for MerkleTrees<'_> {
    fn root(&mut self, now: Now, tree: Tree, settled: Second) -> Option<u32> {
        match tree {
            Tree::Members => Some(self.member_table.root()),
            Tree::Entries => self.store.settled_root(now, settled),
        }
    }

    fn view(&mut self, now: Now, tree: Tree, settled: Second) -> Option<Box<dyn Replica + '_>> {
        match tree {
            Tree::Members => Some(Box::new(self.index.view(self.member_table))),
            Tree::Entries => self.store.view(now, settled),
        }
    }
}

impl Gossip {
    /// The age, in seconds before a heartbeat's `clock`, of the state snapshot that the heartbeat offers for
    /// comparison. If a peer has pushed `clock` ahead of the local wall clock, the difference is added,
    /// because this member has no snapshot of a time in its future.
    pub(super) fn settle_secs(&self, now: Now, to: MemberId, clock: Stamp) -> u8 {
        let ahead = clock.second().0.saturating_sub(now.wall.second().0);
        let ahead = ahead.min(CLOCK_AHEAD_MAX.as_secs() as u32) as u8;
        self.join.settle_secs(now, to).saturating_add(ahead)
    }

    pub(super) fn sync_timeout(&mut self, now: Now) {
        self.sync.set_rtt(self.detector.rtt_max_recent());
        self.sync.set_skips_missing(self.skips_missing(now));
        let mut trees =
            MerkleTrees { store: &mut self.store, member_table: &self.member_table, index: &mut self.index };
        self.sync.handle_timeout(now, &mut trees, &mut self.rng);
    }
}
