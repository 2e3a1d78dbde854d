//! Delays the first claim after all members restart from disk (`C0`). A member that stopped later than this
//! one may have the only record of a claim. A claim with `minMembers` needs no quorum, so the wait is
//! limited.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::time::{Mono, Now, Second};

/// How long after its start a member waits for the peers that it saved to disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
const COMPARE_INTERVAL: Duration = Duration::from_millis(250);
const COMPARISONS_PER_ROUND_MAX: usize = 16;

/// Tracks whose entries a restarted member has merged.
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct DiskWait {
    started: Now,
    merged: BTreeSet<MemberId>,
    compare_at: Mono,
}

impl DiskWait {
    pub fn new(started: Now) -> DiskWait {
        DiskWait { started, merged: BTreeSet::new(), compare_at: Mono(0) }
    }

    fn has_expired(&self, now: Mono) -> bool {
        now >= self.started.mono + DISK_TIMEOUT
    }

    /// Records that this member's entries match those of `peer` in the snapshot of second `settled`.
    pub fn record_match(&mut self, now: Mono, peer: MemberId, settled: Second) {
        if self.has_expired(now) {
            self.merged.clear();
        } else if settled >= self.started.wall.second() {
            self.merged.insert(peer);
        }
    }

    /// Whether claims must wait. `successors` has, for each saved peer, the live member that replaced it.
    pub fn is_waiting(&self, now: Mono, successors: &[Option<MemberId>]) -> bool {
        !self.has_expired(now) && successors.iter().any(|id| id.is_none_or(|id| !self.merged.contains(&id)))
    }

    /// The members to compare entries with now.
    pub fn take_comparisons(&mut self, now: Mono, successors: &[Option<MemberId>]) -> Vec<MemberId> {
        if now < self.compare_at || self.has_expired(now) {
            return Vec::new();
        }
        self.compare_at = now + COMPARE_INTERVAL;
        let unmerged = successors.iter().flatten().filter(|id| !self.merged.contains(id));
        unmerged.take(COMPARISONS_PER_ROUND_MAX).copied().collect()
    }
}
