//! Finds the member for which a lock request is waiting.

use hearsay_base::MemberId;

use super::Locks;
use crate::types::LockKey;

/// Maximum requests that a lookup examines, starting with the latest timeouts. Those of atomic updates are
/// among them, because they have the longest timeout.
const EXAMINED_REQUESTS_MAX: usize = 1_024;

/// What a lock request is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockWait {
    /// The member that held the lock when the coordinator queued the request.
    Holder(MemberId),
    /// The coordinator has not answered, or cannot grant locks yet.
    Coordinator(MemberId),
}

impl Locks {
    /// What this member's request for `key` is waiting for. `None` without such a request or a coordinator.
    pub fn wait_of(&self, key: LockKey) -> Option<LockWait> {
        let requests = &self.client.requests;
        let latest = requests.waiting.iter().rev().take(EXAMINED_REQUESTS_MAX);
        let request = latest.filter_map(|(_, id)| requests.all.get(id)).find(|request| request.key == key)?;
        request.holder.map(LockWait::Holder).or(Some(LockWait::Coordinator(self.term()?.coordinator)))
    }
}
