//! Explains why an atomic update does not get the lock of its key.

use hearsay_locks::LockWait;
use hearsay_locks::types::{LockKey, Presence};

use super::problems::RECOVERY_ADVICE;
use crate::gossip::Gossip;
use crate::time::Now;

impl Gossip {
    /// What this member's request for the lock `key` is waiting for.
    pub fn lock_wait(&self, key: LockKey) -> Option<LockWait> {
        self.locking.locks.wait_of(key)
    }

    /// Names the voters that do not respond, if the rest are not a quorum. They need not be dead yet: an
    /// isolated member is slow to declare deaths.
    pub fn describe_silent_quorum(&self, now: Now) -> Option<String> {
        // After a pause of this process, all others look silent.
        let state = self.locks_state().filter(|_| self.describe_recent_pause(now).is_none())?;
        let is_isolated = self.detector.isolated_for(now).is_some();
        let is_overdue =
            |id| self.detector.phi(now, id, &self.member_table) >= Some(self.config.detector.threshold);
        let silent: Vec<_> = (state.voters.iter())
            .filter(|voter| voter.id != self.member_table.my_id())
            .filter(|voter| is_isolated || voter.presence != Presence::Alive || is_overdue(voter.id))
            .map(|voter| voter.id)
            .collect();
        if silent.is_empty() || state.is_quorum(|id| !silent.contains(&id)) {
            return None;
        }
        let names: Vec<_> = silent.iter().filter_map(|id| self.name_of(*id)).collect();
        let (count, all, names) = (silent.len(), state.voters.len(), names.join(", "));
        Some(format!("{count} of {all} voters do not answer: {names}; {RECOVERY_ADVICE}"))
    }
}
