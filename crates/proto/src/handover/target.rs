//! Tracks which entries the target of a handover has not confirmed yet.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::member::MemberId;
use crate::record::RumorId;
use crate::tables::Timed;
use crate::time::Mono;

/// The member that takes over the entries, and the entries that it has not confirmed. Each entry moves from
/// `unpolled` through `polled` to `offered`.
pub(super) struct HandoverTarget {
    pub id: MemberId,
    /// When the target last answered, or last had no entries to confirm.
    pub answered_at: Mono,
    unconfirmed: BTreeSet<RumorId>,
    unpolled: VecDeque<RumorId>,
    /// Polled entries, each with the time after which it counts as missing on the target.
    polled: VecDeque<(Mono, RumorId)>,
    /// Offered entries, each due when its offer must be repeated.
    offered: Timed<RumorId, ()>,
}

impl HandoverTarget {
    pub fn new(now: Mono, id: MemberId) -> HandoverTarget {
        let (unconfirmed, unpolled, polled, offered) = Default::default();
        HandoverTarget { id, answered_at: now, unconfirmed, unpolled, polled, offered }
    }

    pub fn has_confirmed_all(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    pub fn is_unconfirmed(&self, id: &RumorId) -> bool {
        self.unconfirmed.contains(id)
    }

    /// Adds an entry that the target must confirm.
    pub fn add(&mut self, now: Mono, id: RumorId) {
        if self.unconfirmed.is_empty() {
            self.answered_at = now;
        }
        if self.unconfirmed.insert(id) {
            self.unpolled.push_back(id);
        }
    }

    /// Removes an entry, because the target has this version or a newer one has replaced it here.
    pub fn settle(&mut self, id: RumorId) {
        self.unconfirmed.remove(&id);
        self.offered.remove(&id);
    }

    /// Takes up to `count` entries for their first POLL, which the target must answer within `wait`.
    pub fn take_unpolled(&mut self, now: Mono, wait: Duration, count: usize) -> Vec<RumorId> {
        let ids: Vec<RumorId> = self.unpolled.drain(..count.min(self.unpolled.len())).collect();
        self.polled.extend(ids.iter().map(|id| (now + wait, *id)));
        ids
    }

    /// Takes up to `count` entries that the target lacks, to be offered now and repeated at `repeat_at`. At
    /// most `window` entries are on offer at a time.
    pub fn take_missing(&mut self, now: Mono, repeat_at: Mono, window: usize, count: usize) -> Vec<RumorId> {
        let mut ids = Vec::new();
        while ids.len() < count {
            let is_window_open = self.offered.len() < window;
            let next = self.offered.next_due(now).or_else(|| {
                self.polled.front().filter(|(due, _)| is_window_open && *due <= now)?;
                self.polled.pop_front().map(|(_, id)| id)
            });
            let Some(id) = next else { break };
            if self.unconfirmed.contains(&id) {
                self.offered.insert(id, repeat_at, ());
                ids.push(id);
            }
        }
        ids
    }
}
