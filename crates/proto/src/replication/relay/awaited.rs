//! Records whose replication a caller waits for. They skip the intervals that batch records under load (`T5`,
//! `T15`), and take the records queued before them along, so the order of writes stays the same.

use std::collections::BTreeSet;
use std::mem::take;

use super::Relay;
use crate::shared::record::RumorId;
use crate::time::Mono;

/// Maximum IDs remembered. Beyond this, all are forgotten, and their records wait like any other.
const AWAITED_IDS_MAX: usize = 512;

/// What callers on this member or on its peers wait for.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    /// Recently polled IDs. A poll can reach a forwarder before its record does.
    ids: BTreeSet<RumorId>,
    has_callers: bool,
}

impl Awaited {
    pub fn contains(&self, id: RumorId) -> bool {
        self.ids.contains(&id)
    }
}

impl Relay {
    /// Sends the records with these IDs without delay, whether they are queued or have yet to arrive.
    pub fn expedite_records(&mut self, now: Mono, ids: &[RumorId]) {
        if ids.iter().any(|id| self.own_entries.contains(*id)) {
            self.own_entries.is_awaited = true;
            self.batches.expedite();
        }
        if self.pace.interval(now).is_zero() {
            return;
        }
        if self.awaited.ids.len() + ids.len() > AWAITED_IDS_MAX {
            self.awaited.ids.clear();
        }
        self.awaited.ids.extend(ids.iter().take(AWAITED_IDS_MAX));
        self.peers.expedite(now, |id| self.awaited.contains(id));
    }

    /// Notes that a caller waits for a message that was just sent or received.
    pub fn record_caller(&mut self) {
        self.awaited.has_callers = true;
    }

    /// Whether [`Relay::record_caller`] was called since the last call of this method.
    pub fn take_has_callers(&mut self) -> bool {
        take(&mut self.awaited.has_callers)
    }
}
