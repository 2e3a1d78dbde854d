//! Remembers the size of this member's side across a crash, so that a restart cannot decide a conflict (`S7`).

use crate::time::Second;

/// How long a member that has gone still counts towards its side.
const MEMORY_SECS: u32 = 60;

#[derive(Default)]
pub(super) struct FormerSize {
    members: u16,
    until: Second,
    /// After a restart: a saved peer belongs to the side if it was synchronized later than this.
    restored_since: Option<Second>,
}

impl FormerSize {
    /// Remembers the size before a loss, unless an earlier size still counts. `max_secs` can shorten the memory.
    pub(super) fn record(&mut self, now: Second, max_secs: u32, members: impl FnOnce() -> usize) {
        if now >= self.until {
            let members = u16::try_from(members()).unwrap_or(u16::MAX);
            *self = FormerSize { members, until: now.plus(MEMORY_SECS.min(max_secs)), restored_since: None };
        }
    }

    /// Starts to count the side that this member had before it restarted.
    pub(super) fn restore(&mut self, now: Second, max_secs: u32, since: Second) {
        self.record(now, max_secs, || 1);
        self.restored_since = Some(since);
    }

    pub(super) fn restore_peer(&mut self, synced_at: Second) {
        if self.restored_since.is_some_and(|since| synced_at > since) {
            self.members = self.members.saturating_add(1);
        }
    }

    /// The size to report for a side that has `live` members now.
    pub(super) fn at_least(&self, now: Second, live: u16) -> u16 {
        if now < self.until && self.until <= now.plus(MEMORY_SECS) { live.max(self.members) } else { live }
    }
}
