//! Tracks how long this member's replica has differed from those of its peers (`S8`, `S11`).

use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::replication::sync::Divergence;
use crate::shared::member::MemberId;
use crate::shared::record::Tree;
use crate::shared::wire::Compared;
use crate::time::Now;

impl Gossip {
    /// Peers that have differed from this member for at least a minute despite complete repairs (`S8`). Each
    /// item has the peer's name, the tree that differs, and the duration.
    pub fn divergences(&self, now: Now) -> Vec<(Arc<str>, Tree, Duration)> {
        let named = |divergence: Divergence| {
            Some((self.name_of(divergence.peer)?, divergence.tree, divergence.lasting))
        };
        self.sync.divergences(now).into_iter().filter_map(named).collect()
    }

    /// The replication lag: how long this member's entries have differed from those of most peers without a
    /// complete repair (`S11`).
    pub fn behind(&self, now: Now) -> Duration {
        self.sync.lag.behind(now.mono)
    }

    /// Records the result of comparing entries with `peer`, whether or not an anti-entropy session follows.
    pub(super) fn update_replication_lag(&mut self, now: Now, peer: MemberId, entries: Compared) {
        match entries {
            Compared::Equal => self.sync.lag.record_match(now.mono, peer),
            Compared::Differ | Compared::Far => self.sync.lag.record_difference(now.mono, peer),
            Compared::Not => self.sync.lag.forget(peer),
        }
    }
}
