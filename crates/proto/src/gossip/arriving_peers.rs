//! Tracks which writes a starting peer must have before it is synced (`J1`), and a returning peer before it
//! takes locks. The peer's own time of arrival is not enough: if any clock is ahead of the peer's, writes from
//! before that time have later timestamps.

use std::collections::BTreeMap;

use crate::shared::member::{Generation, MemberId};
use crate::tables::remove_and_shrink;
use crate::time::{CLOCK_AHEAD_MAX, Second, Wall};

/// For each live peer that needs one, the oldest snapshot that includes all writes from before it arrived.
#[derive(Default)]
pub(super) struct ArrivingPeers {
    complete_from: BTreeMap<MemberId, Second>,
    /// The latest second in `complete_from`.
    latest: Second,
}

impl ArrivingPeers {
    /// Records a new peer. `last_change` is the second of this member's newest write.
    pub(super) fn record_start(&mut self, id: MemberId, generation: Generation, last_change: Second) {
        let started = Wall(generation.0).second();
        let second = last_change.min(started.plus(CLOCK_AHEAD_MAX.as_secs() as u32));
        if second > started {
            self.insert(id, second);
        }
    }

    /// Records a peer that was suspect or considered dead until `now`.
    pub(super) fn record_return(&mut self, id: MemberId, now: Wall, last_change: Second) {
        self.insert(id, last_change.min(now.second().plus(CLOCK_AHEAD_MAX.as_secs() as u32)));
    }

    fn insert(&mut self, id: MemberId, second: Second) {
        self.complete_from.insert(id, second);
        self.latest = self.latest.max(second);
    }

    /// Whether the snapshot of second `settled` may omit writes from before the peer `id` arrived.
    pub(super) fn is_too_early(&self, id: MemberId, settled: Second) -> bool {
        self.complete_from.get(&id).is_some_and(|second| settled < *second)
    }

    pub(super) fn forget(&mut self, id: MemberId) {
        remove_and_shrink(&mut self.complete_from, &id);
    }

    /// Frees the table once no peer can compare such early snapshots. `settled` is this member's own snapshot.
    pub(super) fn expire(&mut self, settled: Second) {
        if settled > self.latest.plus(CLOCK_AHEAD_MAX.as_secs() as u32 * 2) {
            self.complete_from.clear();
        }
    }
}
