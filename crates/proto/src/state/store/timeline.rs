//! Tracks the state of each key at the end of each recent second (`S1`).
//!
//! Anti-entropy needs the Merkle root and node digests of a past second. They are computed by subtracting the
//! later changes, which are summed per second and therefore complete at any write rate. The change log also
//! keeps the latest individual changes, up to its size limit.
//!
//! A key's state at the end of a second is the greatest version written by then. If an older version arrives
//! late, it is therefore inserted into the key's history. Members with the same entries then have the same
//! roots, regardless of arrival order.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::changelog::{Change, ChangeLog, LoggedChange};
use super::view::key_hash_range;
use crate::algorithms::merkle::{Delta, FANOUT};
use crate::shared::entry::Version;
use crate::shared::record::{RecordHasher, RumorId};
use crate::time::{CLOCK_AHEAD_MAX, Second};

/// How many seconds back a past Merkle root can be computed. This is slightly more than the longest
/// configurable settle time plus [`crate::time::CLOCK_AHEAD_MAX`].
pub(super) const ROOT_HISTORY_SECS: u32 = 75;

/// How long a second can still be reconstructed after a peer has compared its Merkle root.
const SESSION_SECS: u32 = 10;

/// The phases of an entry's lifecycle, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    Live,
    Tombstone,
    /// The entry was removed, and does not contribute to the root.
    Gone,
}

/// The state of a key: a version and its phase. `sum` is the hash that it adds to the Merkle tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeyState {
    pub version: Version,
    pub phase: Phase,
    pub tag: u32,
    sum: [u64; 2],
}

impl KeyState {
    pub fn new(version: Version, phase: Phase, tag: u32, sum: u128) -> KeyState {
        let sum = if phase == Phase::Gone { 0 } else { sum };
        KeyState { version, phase, tag, sum: [sum as u64, (sum >> 64) as u64] }
    }

    /// The sort key for states of one key. The greater state wins.
    pub fn order(&self) -> (Version, Phase) {
        (self.version, self.phase)
    }

    pub fn sum(&self) -> u128 {
        u128::from(self.sum[0]) | u128::from(self.sum[1]) << 64
    }

    pub fn is_in_merkle_tree(&self) -> bool {
        self.phase != Phase::Gone
    }
}

fn sum_of(state: Option<&KeyState>) -> u128 {
    state.map_or(0, KeyState::sum)
}

/// The store's recent history, from which anti-entropy reconstructs the state at the end of a past second.
#[derive(Default)]
pub(super) struct Timeline {
    /// For each second, the net change to the Merkle tree's total: the hashes of added entries minus those of
    /// removed entries.
    sums: BTreeMap<u32, u128>,
    /// For each second after `horizon`, the net change to each node of the Merkle tree.
    deltas: BTreeMap<u32, Delta>,
    delta_bytes: usize,
    /// The changes by key hash and second.
    log: ChangeLog,
    log_max: usize,
    /// Seconds for which the log keeps changes.
    log_secs: u32,
    /// Further seconds for which the log keeps changes, for a peer with a slow clock, and when they were
    /// last needed.
    extension: (u32, Second),
    /// The log and `deltas` cover only the seconds after this one.
    horizon: u32,
    /// The latest second for which the log is incomplete, because a change was dropped before it expired.
    last_incomplete_second: u32,
    /// The latest second of a change that removed an entry.
    last_removal: u32,
}

impl Timeline {
    pub fn new(log_max: usize, settle_secs: u8) -> Timeline {
        let log_secs = (u32::from(settle_secs) + 1 + SESSION_SECS).clamp(14, ROOT_HISTORY_SECS - 1);
        Timeline { log_max, log_secs, ..Timeline::default() }
    }

    /// Keeps enough history for sessions with a peer that currently compares the second `settled`.
    pub fn extend_for(&mut self, now: Second, settled: Second) {
        let needed = now.plus(SESSION_SECS).0.saturating_sub(settled.0).min(ROOT_HISTORY_SECS - 1);
        let secs = needed.saturating_sub(self.log_secs);
        // A peer that is further behind rejects new entries, so a session must not make it seem up to date.
        if (self.extension_secs(now)..=CLOCK_AHEAD_MAX.as_secs() as u32).contains(&secs) {
            self.extension = (secs, now);
        }
    }

    fn extension_secs(&self, now: Second) -> u32 {
        let (secs, needed_at) = self.extension;
        if now.0.abs_diff(needed_at.0) <= ROOT_HISTORY_SECS { secs } else { 0 }
    }

    /// Forgets sums and changes that are too old.
    pub fn trim(&mut self, now: Second) {
        // If the wall clock was ahead and has been set back, resume logging from the corrected time.
        let newest = now.plus(CLOCK_AHEAD_MAX.as_secs() as u32).0;
        self.last_incomplete_second = self.last_incomplete_second.min(newest);
        let horizon = self.horizon.min(newest).max(now.minus(self.log_secs + self.extension_secs(now)).0);
        match std::mem::replace(&mut self.horizon, horizon).cmp(&horizon) {
            Ordering::Less => {
                self.deltas.retain(|second, _| *second > horizon);
                self.delta_bytes = self.deltas.values().map(Delta::heap_bytes).sum();
                if self.log.expire(horizon, newest) {
                    self.last_incomplete_second = newest;
                }
            }
            Ordering::Equal => {}
            Ordering::Greater => self.log.rewind(horizon),
        }
        let oldest = now.minus(ROOT_HISTORY_SECS).0;
        while self.sums.first_key_value().is_some_and(|(&s, _)| s < oldest) {
            self.sums.pop_first();
        }
    }

    /// The approximate memory that the history uses, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.log.heap_bytes() + self.delta_bytes
    }

    /// Loads the change log's index for this key into the CPU cache. The returned value has no meaning.
    pub fn peek(&self, key_hash: u64) -> u32 {
        self.log.peek(key_hash)
    }

    fn last_change(&self, key_hash: u64) -> Option<LoggedChange<'_>> {
        self.log.of(key_hash).max_by_key(|logged| logged.second)
    }

    /// Returns the second of a key's last logged change, and the key's state after that change. If that change
    /// created the key, this first completes it with the key's `current` state.
    fn complete_last_change(&mut self, key_hash: u64, current: Option<KeyState>) -> Option<(u32, KeyState)> {
        let last = self.last_change(key_hash)?;
        let second = last.second;
        if let Some(after) = last.after() {
            return Some((second, after));
        }
        debug_assert!(current.is_some(), "a key was removed without a logged change");
        self.log.complete(key_hash, second, current?);
        Some((second, current?))
    }

    /// Whether the log has a change for this key. If not, the key's current state predates the log, so an
    /// older version that arrives late affects no past Merkle root.
    pub fn has_changes_of(&self, key_hash: u64) -> bool {
        self.log.of(key_hash).next().is_some()
    }

    /// Whether the log may still have changes for keys that were removed from the store. A removal is a
    /// key's last change, and `last_removal` counts it even if the log has dropped it.
    fn may_have_removed_keys(&self) -> bool {
        self.last_removal > self.horizon
    }

    /// The last state of a key that the store no longer holds, if the log has it.
    pub fn last_state(&self, key_hash: u64) -> Option<KeyState> {
        if self.may_have_removed_keys() { self.last_change(key_hash)?.after() } else { None }
    }

    /// Erases a key's history, so that the key contributes to no past Merkle root. The key must already be
    /// removed from the store.
    pub fn forget(&mut self, key_hash: u64) {
        self.take_changes(key_hash);
    }

    /// Like [`Timeline::forget`], for a key that is stored with the state `current` and about to be replaced.
    pub fn erase(&mut self, key_hash: u64, current: KeyState) {
        self.complete_last_change(key_hash, Some(current));
        self.forget(key_hash);
    }

    /// Removes a key's changes from the log and from the per-second sums, and returns them in chronological
    /// order.
    fn take_changes(&mut self, key_hash: u64) -> Vec<(u32, Change)> {
        let mut changes: Vec<(u32, Change)> =
            self.log.of(key_hash).filter_map(|logged| Some((logged.second, logged.change()?))).collect();
        debug_assert_eq!(changes.len(), self.log.of(key_hash).count(), "a creation was not completed");
        changes.sort_unstable_by_key(|(second, _)| *second);
        for (second, change) in &changes {
            self.log.remove(key_hash, *second);
            self.add_to_sum(key_hash, *second, sum_of(change.before.as_ref()), change.after.sum());
        }
        changes
    }

    /// Inserts `states` into a key's history, each with the second in which it begins. `current` is the key's
    /// state before this call.
    pub fn insert(&mut self, key_hash: u64, current: Option<KeyState>, states: &[(u32, KeyState)]) {
        let may_have_changes = current.is_some() || self.may_have_removed_keys();
        debug_assert!(may_have_changes || !self.has_changes_of(key_hash));
        let last = if may_have_changes { self.complete_last_change(key_hash, current) } else { None };
        if let [(second, state)] = *states {
            let is_newest = current.is_none_or(|held| held.order() < state.order());
            let follows =
                |(s, after): (u32, KeyState)| s <= second && s > self.horizon && Some(after) == current;
            if is_newest && last.is_none_or(follows) {
                return self.append(key_hash, second, current, state);
            }
        }
        let old = if may_have_changes { self.take_changes(key_hash) } else { Vec::new() };
        let is_complete = old.last().is_none_or(|(_, c)| {
            Some(c.after) == current
                || (!c.after.is_in_merkle_tree() && current.is_none_or(|f| !f.is_in_merkle_tree()))
        });
        let mut events: Vec<(u32, KeyState, u32)> =
            old.iter().map(|(s, c)| (*s, c.after, c.replaced_tag)).collect();
        let mut base = old.first().map_or(current, |(_, c)| c.before);
        if !is_complete {
            // The log has dropped one of this key's changes, so the key's history cannot be rebuilt. Put the
            // old changes back into the per-second sums, but not into the log.
            for (second, change) in &old {
                self.add_to_sum(key_hash, *second, change.after.sum(), sum_of(change.before.as_ref()));
                self.last_incomplete_second = self.last_incomplete_second.max(*second);
            }
            events.clear();
            base = current;
        }
        for (second, state) in states {
            let hidden = |(s, f, _): &(u32, KeyState, u32)| s <= second && f.order() >= state.order();
            if base.is_some_and(|f| f.order() >= state.order()) || events.iter().any(hidden) {
                continue;
            }
            let replaced_tag =
                events.iter().find(|(s, _, _)| s == second).map_or(state.tag, |(_, f, _)| f.tag);
            events.retain(|(s, f, _)| s < second || f.order() > state.order());
            let at = events.partition_point(|(s, _, _)| s < second);
            events.insert(at, (*second, *state, replaced_tag));
        }
        let mut before = base;
        for (second, after, replaced_tag) in events {
            self.record_change(key_hash, second, before, after);
            let change = Change { before, after, replaced_tag };
            if old.is_empty() || !self.log.restore(key_hash, second, change) {
                self.log_change(key_hash, second, change);
            }
            before = Some(after);
        }
    }

    /// The allocation-free fast path of [`Timeline::insert`], for a single state that is the key's newest.
    fn append(&mut self, key_hash: u64, second: u32, before: Option<KeyState>, after: KeyState) {
        self.record_change(key_hash, second, before, after);
        if before.is_none() && after.phase == Phase::Live {
            if self.make_room(second) {
                self.log.push_creation(key_hash, second, after.tag);
            }
        } else if before.is_none() || !self.log.amend(key_hash, second, after) {
            self.log_change(key_hash, second, Change { before, after, replaced_tag: after.tag });
        }
    }

    fn log_change(&mut self, key_hash: u64, second: u32, change: Change) {
        if self.make_room(second) {
            self.log.push(key_hash, second, change);
        }
    }

    /// Makes room in the log for a change in this second. Returns `false` if it is too old to be logged.
    fn make_room(&mut self, second: u32) -> bool {
        if second <= self.horizon {
            return false;
        }
        if self.log.len() >= self.log_max {
            // Evict the oldest change, because late versions and requests usually refer to recent ones.
            self.last_incomplete_second =
                self.last_incomplete_second.max(self.log.drop_oldest().unwrap_or(0));
        }
        true
    }

    fn record_change(&mut self, key_hash: u64, second: u32, before: Option<KeyState>, after: KeyState) {
        self.add_to_sum(key_hash, second, after.sum(), sum_of(before.as_ref()));
        if !after.is_in_merkle_tree() {
            self.last_removal = self.last_removal.max(second);
        }
    }

    fn add_to_sum(&mut self, key_hash: u64, second: u32, after: u128, before: u128) {
        if second > self.horizon {
            let delta = self.deltas.entry(second).or_default();
            self.delta_bytes -= delta.heap_bytes();
            delta.add(RecordHasher::bucket(key_hash), after.wrapping_sub(before));
            self.delta_bytes += delta.heap_bytes();
        }
        let sum = match self.sums.last_entry() {
            Some(last) if *last.key() == second => last.into_mut(),
            _ => self.sums.entry(second).or_default(),
        };
        *sum = sum.wrapping_add(after).wrapping_sub(before);
    }

    /// The net change to the Merkle tree's total since the end of the second `settled`.
    pub fn sum_after(&self, settled: Second) -> u128 {
        self.sums.range(settled.0.saturating_add(1)..).fold(0, |sum, (_, s)| sum.wrapping_add(*s))
    }

    /// The latest second with a change, or 0 if there was none within [`ROOT_HISTORY_SECS`].
    pub fn last_second(&self) -> Second {
        Second(self.sums.last_key_value().map_or(0, |(second, _)| *second))
    }

    /// Whether the history is long enough to reconstruct the Merkle nodes as of the second `settled`.
    pub fn reaches_back_to(&self, settled: Second) -> bool {
        settled.0 >= self.horizon
    }

    /// What the changes after the second `settled` added to each child of a node of the Merkle tree.
    pub fn added_to_children(&self, settled: Second, level: u8, index: u16) -> [u128; FANOUT] {
        let mut sums = [0; FANOUT];
        for (_, delta) in self.deltas.range(settled.0.saturating_add(1)..) {
            delta.add_children(level, index, &mut sums);
        }
        sums
    }

    /// The keys with hashes in `first..=last` that changed after the second `settled`, sorted by hash. Each
    /// key comes with the hash (tag) of the version that it had at the end of that second, or `None` if it
    /// had no entry. Returns an empty list if the log has lost changes since then.
    pub fn version_tags_at(&self, settled: Second, first: u64, last: u64) -> Vec<(u64, Option<u32>)> {
        if settled.0 < self.last_incomplete_second {
            return Vec::new();
        }
        let mut later: Vec<_> =
            self.log.range(first, last).filter(|logged| logged.second > settled.0).collect();
        later.sort_unstable_by_key(|logged| (logged.key_hash, logged.second));
        later.dedup_by_key(|logged| logged.key_hash);
        let tag =
            |before: Option<KeyState>| before.filter(KeyState::is_in_merkle_tree).map(|state| state.tag);
        later.iter().map(|logged| (logged.key_hash, tag(logged.before()))).collect()
    }

    fn changes_in(&self, bucket: u16) -> impl Iterator<Item = LoggedChange<'_>> {
        let (first, last) = key_hash_range(bucket, bucket);
        self.log.range(first, last)
    }

    /// The hash of the key that had this version, if the log still records it.
    pub fn find(&self, id: RumorId) -> Option<u64> {
        let knows = |logged: &LoggedChange<'_>| {
            [logged.after_tag(), logged.replaced_tag()].contains(&id.tag)
                || logged.before().is_some_and(|before| before.tag == id.tag)
        };
        self.changes_in(id.bucket).filter(knows).map(|logged| logged.key_hash).min()
    }

    /// The hashes of the keys in a bucket that had several versions within one second. The log may have
    /// forgotten some of these versions.
    pub fn often_rewritten_in_bucket(&self, bucket: u16) -> BTreeSet<u64> {
        let rewritten = self.changes_in(bucket).filter(|logged| logged.replaced_tag() != logged.after_tag());
        rewritten.map(|logged| logged.key_hash).collect()
    }
}
