//! Tracks which entries the target of an offload has not confirmed yet.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::tables::Timed;
use crate::time::Mono;

/// The peer that takes over a leaving member's entries, and the entries that it has not confirmed. An entry
/// starts in `unpolled`, moves to `polled` when the peer is asked about it, and to `offered` if the peer
/// lacks it.
pub(super) struct OffloadTarget {
    pub id: MemberId,
    /// When the peer last answered, or last had no entries to confirm.
    pub answered_at: Mono,
    unconfirmed: BTreeSet<RumorId>,
    unpolled: VecDeque<RumorId>,
    /// Entries that the peer was asked about, each with the time after which it counts as missing there.
    polled: VecDeque<(Mono, RumorId)>,
    /// Entries that were offered to the peer, each with the time at which to repeat the offer.
    offered: Timed<RumorId, ()>,
}

impl OffloadTarget {
    pub fn new(now: Mono, id: MemberId) -> OffloadTarget {
        let (unconfirmed, unpolled, polled, offered) = Default::default();
        OffloadTarget { id, answered_at: now, unconfirmed, unpolled, polled, offered }
    }

    pub fn has_confirmed_all(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    pub fn is_unconfirmed(&self, id: &RumorId) -> bool {
        self.unconfirmed.contains(id)
    }

    /// Adds an entry whose receipt the peer must confirm.
    pub fn add(&mut self, now: Mono, id: RumorId) {
        if self.unconfirmed.is_empty() {
            self.answered_at = now;
        }
        if self.unconfirmed.insert(id) {
            self.unpolled.push_back(id);
        }
    }

    /// Adds a new entry if it may replace an unconfirmed one, so that the peer confirms one of the two versions.
    pub fn add_if_replacing(&mut self, now: Mono, id: RumorId) {
        if self.unconfirmed.range(RumorId { tag: 0, ..id }..=RumorId { tag: u32::MAX, ..id }).next().is_some()
        {
            self.add(now, id);
        }
    }

    /// Stops waiting for the confirmation of an entry, because the peer has it or a newer version has
    /// replaced it locally.
    pub fn remove_unconfirmed(&mut self, id: RumorId) {
        self.unconfirmed.remove(&id);
        self.offered.remove(&id);
    }

    /// Takes up to `count` entries that the peer has not been asked about yet. Those that it does not confirm
    /// within `wait` count as missing.
    pub fn take_unpolled(&mut self, now: Mono, wait: Duration, count: usize) -> Vec<RumorId> {
        let ids: Vec<RumorId> = self.unpolled.drain(..count.min(self.unpolled.len())).collect();
        self.polled.extend(ids.iter().map(|id| (now + wait, *id)));
        ids
    }

    /// Takes up to `count` entries that the peer lacks, to be offered now and again at `repeat_at`. At most
    /// `window` offers are unconfirmed at a time.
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
