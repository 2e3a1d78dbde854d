//! The entries as of the end of a second, which anti-entropy compares (`S1`).

use std::sync::Arc;

use super::timeline::SUMS_SECS;
use super::view::View;
use super::{ENDED_PER_CALL_MAX, Store};
use crate::entry::Entry;
use crate::replica::Replica;
use crate::time::{CLOCK_AHEAD_MAX, Now, Second};

impl Store {
    fn is_in_range(&self, now: Now, settled: Second) -> bool {
        let here = now.wall.second();
        settled >= here.minus(SUMS_SECS) && settled.0 <= here.plus(CLOCK_AHEAD_MAX.as_secs() as u32).0
    }

    /// Ends the lifetimes that end in the second `settled` or before. Returns false if some are left: too many end at once, or one is not over
    /// yet by the clock here. Then the clock of the member that compares is ahead, and must not end it for this one.
    pub(super) fn end_second(&mut self, now: Now, settled: Second) -> bool {
        let limit = (u64::from(settled.0) + 1) * 1000;
        self.end_before(limit.min(now.wall.0.saturating_add(1)), ENDED_PER_CALL_MAX);
        self.next_end_ms().is_none_or(|end| end >= limit)
    }

    /// The Merkle root of the entries as of the end of the second `settled`. None if that is over 75 s ago or over 10 s ahead, or if lifetimes are
    /// still to end that end by then.
    pub fn settled_root(&mut self, now: Now, settled: Second) -> Option<u32> {
        self.advance_to(now);
        if !self.is_in_range(now, settled) || !self.end_second(now, settled) {
            return None;
        }
        let total = self.tree.total().wrapping_sub(self.timeline.sum_after(settled));
        Some(self.hasher.key().root(settled.0, total))
    }

    /// The sum of the hashes of all entries as they are now.
    pub fn live_sum(&self) -> u128 {
        self.tree.total()
    }

    /// The entries as of the second `settled`, for an anti-entropy session. None if that second is too old, or if lifetimes
    /// are still to end by then; the session is then answered by BUSY.
    pub fn view(&mut self, now: Now, settled: Second) -> Option<Box<dyn Replica + '_>> {
        self.advance_to(now);
        let is_known = self.is_in_range(now, settled) && self.timeline.reaches_back_to(settled);
        if !is_known || !self.end_second(now, settled) {
            return None;
        }
        Some(Box::new(View {
            pages: &self.pages,
            tree: &self.tree,
            key: self.hasher.key(),
            timeline: &self.timeline,
            settled,
            small_bytes_max: self.small_bytes_max,
        }))
    }

    /// The entries of a bucket whose keys are written several times a second. A version that [`Store::find_all`] no longer knows probably
    /// belonged to one of them.
    pub fn rewritten_in(&self, bucket: u16) -> Vec<Arc<Entry>> {
        self.timeline
            .rewritten_in(bucket)
            .into_iter()
            .filter_map(|key_hash| self.entry_at(key_hash))
            .collect()
    }
}
