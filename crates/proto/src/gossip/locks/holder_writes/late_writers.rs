//! Names the members whose writes keep lock calls waiting, so that an operator can repair or stop them.

use std::sync::Arc;
use std::time::Duration;

use super::HolderWrites;
use crate::gossip::Gossip;
use crate::shared::member::MemberId;
use crate::shared::output::LockRefusal;
use crate::shared::wire::LogScope;
use crate::time::{Mono, Now};

/// A shorter wait is normal after a large write.
const REPORTED_WAIT_MIN: Duration = Duration::from_secs(5);
/// A wait is over once no grant has been returned for this long. A waiting call retries several times meanwhile.
const WAIT_TTL: Duration = Duration::from_secs(15);

/// The writer for which the callers of one lock wait.
#[derive(Clone, Copy)]
pub(super) struct WriterWait {
    writer: MemberId,
    since: Mono,
    ends_at: Mono,
}

impl HolderWrites {
    /// Records whose writes a withheld grant still lacks when its wait is over.
    pub(super) fn record_late_writer(&mut self, now: Mono, request: u64) {
        let Some(grant) = self.withheld.get(&request) else { return };
        let Some(writer) = grant.logs.keys().find_map(|log| self.pulls.awaited_writer(*log)) else { return };
        let Some(lag) = self.lags.get_mut(&grant.lock) else { return };
        let earlier = lag.wait.filter(|wait| now < wait.ends_at);
        let since = earlier.map_or(grant.granted_at, |wait| wait.since);
        lag.wait = Some(WriterWait { writer, since, ends_at: now + WAIT_TTL });
        if now.since(since) >= REPORTED_WAIT_MIN {
            while self.late_writers.take_due(now).is_some() {}
            self.late_writers.insert(writer, now + WAIT_TTL, now.since(since));
        }
    }

    fn late_writer_of(&self, lock: LogScope) -> Option<MemberId> {
        Some(self.lags.get(&lock)?.wait?.writer)
    }
}

impl Gossip {
    /// The live members for whose writes lock calls have recently waited for several seconds, and for how long.
    pub fn late_lock_writers(&self, now: Now) -> Vec<(Arc<str>, Duration)> {
        let late = &self.holder_writes.late_writers;
        let current =
            late.iter().filter(|(id, _)| now.mono < late.due(id) && self.member_table.is_live(**id));
        current.filter_map(|(id, waited)| Some((self.name_of(*id)?, *waited))).collect()
    }

    /// The refusal of a withheld grant that lacks writes.
    pub(super) fn missing_writes(&self, request: u64) -> LockRefusal {
        let lock = self.holder_writes.withheld.get(&request).map(|grant| grant.lock);
        let writer = lock.and_then(|lock| self.holder_writes.late_writer_of(lock));
        LockRefusal::MissingWrites(writer.and_then(|id| self.name_of(id)))
    }
}
