//! Tracks the heartbeats that this member has sent and that are not acknowledged yet.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::shared::wire::Roots;
use crate::tables::remove_and_shrink;
use crate::time::{Mono, Second};

/// Table size at which heartbeats older than [`PENDING_BEAT_TTL`] are pruned.
const PENDING_BEATS_PRUNE_AT: usize = 256;
const PENDING_BEAT_TTL: Duration = Duration::from_secs(10);
/// Maximum number of unacknowledged heartbeats to track.
const PENDING_BEATS_MAX: usize = 4 * PENDING_BEATS_PRUNE_AT;

/// The heartbeats that await an acknowledgement, keyed by receiver and sequence number. Each value has the
/// send time, the second of the state snapshot that was offered for comparison, and the Merkle roots sent.
#[derive(Default)]
pub(super) struct PendingBeats(BTreeMap<(MemberId, u32), (Mono, Second, Roots)>);

impl PendingBeats {
    pub(super) fn record(&mut self, now: Mono, (to, seq): (MemberId, u32), settled: Second, roots: Roots) {
        if self.0.len() >= PENDING_BEATS_PRUNE_AT {
            self.0.retain(|_, (at, ..)| *at + PENDING_BEAT_TTL > now);
        }
        if self.0.len() < PENDING_BEATS_MAX {
            self.0.insert((to, seq), (now, settled, roots));
        }
    }

    /// Removes an acknowledged heartbeat. Returns the Merkle roots that it carried, and the second of the
    /// state snapshot that they describe.
    pub(super) fn take(&mut self, from: MemberId, seq: u32) -> Option<(Second, Roots)> {
        remove_and_shrink(&mut self.0, &(from, seq)).map(|(_, settled, roots)| (settled, roots))
    }

    /// Removes the heartbeats sent to a member that is gone.
    pub(super) fn forget(&mut self, id: MemberId) {
        self.0.retain(|(to, _), _| *to != id);
    }

    pub(super) fn size(&self) -> (&'static str, usize, usize) {
        ("heartbeats", self.0.len(), PENDING_BEATS_MAX)
    }
}
