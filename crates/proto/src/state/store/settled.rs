//! Merkle roots and views of the store at the end of a past second, which anti-entropy compares (`S1`).

use std::sync::Arc;

use super::timeline::ROOT_HISTORY_SECS;
use super::view::View;
use super::{EXPIRED_PER_CALL_MAX, Store};
use crate::shared::entry::Entry;
use crate::shared::replica::Replica;
use crate::time::{CLOCK_AHEAD_MAX, Now, Second};

impl Store {
    fn is_comparable_second(&self, now: Now, settled: Second) -> bool {
        let here = now.wall.second();
        settled >= here.minus(ROOT_HISTORY_SECS) && settled.0 <= here.plus(CLOCK_AHEAD_MAX.as_secs() as u32).0
    }

    /// Expires the entries that are due by the end of the second `settled`. Returns `false` if some remain,
    /// either because there are too many for one call or because the local clock has not reached their
    /// expiry. A peer whose clock is ahead must not make values expire early here.
    pub(super) fn expire_through(&mut self, now: Now, settled: Second) -> bool {
        let limit = (u64::from(settled.0) + 1) * 1000;
        self.expire_before(limit.min(now.wall.0.saturating_add(1)), EXPIRED_PER_CALL_MAX);
        self.next_expiry_ms().is_none_or(|end| end >= limit)
    }

    /// The store's Merkle root as of the end of the second `settled`. Returns `None` if that second is over
    /// 75 s in the past or over 10 s in the future, or if entries that were due by then have not been expired
    /// yet.
    pub fn settled_root(&mut self, now: Now, settled: Second) -> Option<u32> {
        self.advance_to(now);
        if !self.is_comparable_second(now, settled) || !self.expire_through(now, settled) {
            return None;
        }
        let total = self.tree.total().wrapping_sub(self.timeline.sum_after(settled));
        Some(self.hasher.key().root(settled.0, total))
    }

    /// Records that a peer compares the second `settled`. If its clock is up to 10 s behind, the store keeps a
    /// longer history for the next 75 s. It would otherwise forget that second soon after a session begins.
    pub fn keep_history_for(&mut self, now: Now, settled: Second) {
        self.timeline.extend_for(now.wall.second(), settled);
    }

    /// A second from which on all snapshots include every write in the store. It is in the future after a write
    /// under a fast clock.
    pub fn last_change(&self) -> Second {
        self.timeline.last_second()
    }

    /// The sum of the hashes of all current entries.
    pub fn live_sum(&self) -> u128 {
        self.tree.total()
    }

    /// A view of the entries as of the end of the second `settled`, for an anti-entropy session. Returns
    /// `None` if that second is too old, or if entries that were due by then have not been expired yet. The
    /// peer then gets a BUSY response.
    pub fn view(&mut self, now: Now, settled: Second) -> Option<Box<dyn Replica + '_>> {
        self.advance_to(now);
        let is_known = self.is_comparable_second(now, settled) && self.timeline.reaches_back_to(settled);
        if !is_known || !self.expire_through(now, settled) {
            return None;
        }
        Some(Box::new(View {
            pages: &self.pages,
            tree: &self.tree,
            key: self.hasher.key(),
            timeline: &self.timeline,
            settled,
            datagram_entry_bytes_max: self.datagram_entry_bytes_max,
        }))
    }

    /// The entries in a Merkle bucket whose keys were recently written several times within one second. The
    /// change log misses some versions of these keys, so a version that [`Store::find_all`] cannot find
    /// probably belonged to one of them.
    pub fn often_rewritten_in_bucket(&self, bucket: u16) -> Vec<Arc<Entry>> {
        self.timeline
            .often_rewritten_in_bucket(bucket)
            .into_iter()
            .filter_map(|key_hash| self.entry_at(key_hash))
            .collect()
    }
}
