//! What each key held at the end of each recent second (`S1`). Settled roots are computed from the sums of changes per second, views
//! from the change log.
//!
//! At the end of a second a key has the greatest of all states that began by then. So an older version that arrives after a newer one is
//! inserted into the past where it belongs: members that got the same entries have the same roots, whatever the order of arrival.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::changelog::{Change, ChangeLog, Logged};
use crate::entry::Version;
use crate::merkle::Delta;
use crate::record::{RecordHasher, RumorId};
use crate::time::{CLOCK_AHEAD_MAX, Second};

/// For how many seconds sums are kept: a little more than the longest settle time and [`crate::time::CLOCK_AHEAD_MAX`] together.
pub(super) const SUMS_SECS: u32 = 75;

/// The phases of an entry's life, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    Live,
    Tombstone,
    /// The entry was forgotten; it counts in no root.
    Gone,
}

/// The state of a key: a version and its phase. `sum` is the hash by which it counts in the Merkle tree.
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

    /// Of two states of a key the one with the larger order wins.
    pub fn order(&self) -> (Version, Phase) {
        (self.version, self.phase)
    }

    pub fn sum(&self) -> u128 {
        u128::from(self.sum[0]) | u128::from(self.sum[1]) << 64
    }

    pub fn is_counted(&self) -> bool {
        self.phase != Phase::Gone
    }
}

fn sum_of(state: Option<&KeyState>) -> u128 {
    state.map_or(0, KeyState::sum)
}

/// What a view of an earlier second has to undo.
pub(super) struct Undo {
    /// The difference of the tree's sums.
    pub delta: Delta,
    /// By key hash the state that each key changed since had in that second. None if it had no entry.
    pub earlier: Vec<(u64, Option<KeyState>)>,
}

/// The sums of changes per second, and the change log.
#[derive(Default)]
pub(super) struct Timeline {
    /// By second the sum of the hashes that its changes added, less those that they removed.
    sums: BTreeMap<u32, u128>,
    /// The changes by place and second.
    log: ChangeLog,
    log_max: usize,
    /// For how many seconds the log keeps changes.
    log_secs: u32,
    /// The log has no changes of this second and earlier ones.
    horizon: u32,
    /// The latest second of a change that did not fit into the log.
    last_lost: u32,
    /// The last result of [`Timeline::undo_after`], because a session asks for the same second many times. It is dropped with the first
    /// change after that second.
    undo: Option<(Second, Arc<Undo>)>,
}

impl Timeline {
    pub fn new(log_max: usize, settle_secs: u8) -> Timeline {
        let log_secs = (u32::from(settle_secs) + 11).clamp(14, SUMS_SECS - 1);
        Timeline { log_max, log_secs, ..Timeline::default() }
    }

    /// Forgets sums and changes that are too old.
    pub fn trim(&mut self, now: Second) {
        // If the wall clock was ahead and has been set back, changes from now on are in the log again.
        let newest = now.plus(CLOCK_AHEAD_MAX.as_secs() as u32).0;
        self.last_lost = self.last_lost.min(newest);
        let horizon = self.horizon.min(newest).max(now.minus(self.log_secs).0);
        if std::mem::replace(&mut self.horizon, horizon) < horizon {
            self.undo.take_if(|(settled, _)| settled.0 < horizon);
            self.log.remove_until(horizon);
        }
        let oldest = now.minus(SUMS_SECS).0;
        while self.sums.first_key_value().is_some_and(|(&s, _)| s < oldest) {
            self.sums.pop_first();
        }
    }

    /// Approximate bytes of memory.
    pub fn heap_bytes(&self) -> usize {
        self.log.heap_bytes()
    }

    /// As [`ChangeLog::peek`].
    pub fn peek(&self, key_hash: u64) -> u32 {
        self.log.peek(key_hash)
    }

    /// The second and the result of a key's last logged change.
    fn last_change(&self, key_hash: u64) -> Option<(u32, KeyState)> {
        self.log.of(key_hash).max_by_key(|logged| logged.second).map(|logged| (logged.second, logged.after))
    }

    /// Whether the log has a change of this key. If not, the key's current state is older than the log, and older versions do not matter.
    pub fn has_changes_of(&self, key_hash: u64) -> bool {
        self.log.of(key_hash).next().is_some()
    }

    /// Whether the log may have changes of keys that the store no longer holds. The removal itself may not have fitted into the log.
    fn may_have_gone_keys(&self) -> bool {
        self.log.removals > 0 || self.last_lost > self.horizon
    }

    /// The last state of a key that the store no longer holds, if the log has it.
    pub fn last_state(&self, key_hash: u64) -> Option<KeyState> {
        if self.may_have_gone_keys() { self.last_change(key_hash).map(|(_, after)| after) } else { None }
    }

    /// Forgets all states that a key had, so that it counts in no second. The store must not hold it any more.
    pub fn forget(&mut self, key_hash: u64) {
        self.take_changes(key_hash);
    }

    /// Takes the changes of a key out of the log and the sums.
    fn take_changes(&mut self, key_hash: u64) -> Vec<(u32, Change)> {
        let mut changes: Vec<(u32, Change)> =
            self.log.of(key_hash).map(|logged| (logged.second, self.log.change(logged))).collect();
        changes.sort_unstable_by_key(|(second, _)| *second);
        for (second, change) in &changes {
            self.log.remove(key_hash, *second);
            self.add_to_sum(*second, sum_of(change.before.as_ref()), change.after.sum());
        }
        changes
    }

    /// Inserts states into a key's past, each from its second on. `current` is the state that the key had until now.
    pub fn insert(&mut self, key_hash: u64, current: Option<KeyState>, states: &[(u32, KeyState)]) {
        let may_have_changes = current.is_some() || self.may_have_gone_keys();
        if let [(second, state)] = *states {
            let last = if may_have_changes { self.last_change(key_hash) } else { None };
            let is_newest = current.is_none_or(|held| held.order() < state.order());
            let follows =
                |(s, after): (u32, KeyState)| s <= second && s > self.horizon && Some(after) == current;
            if is_newest && last.is_none_or(follows) {
                return self.append(key_hash, second, current, state);
            }
        }
        let old = if may_have_changes { self.take_changes(key_hash) } else { Vec::new() };
        let whole = old.last().is_none_or(|(_, c)| {
            Some(c.after) == current || (!c.after.is_counted() && current.is_none_or(|f| !f.is_counted()))
        });
        let mut events: Vec<(u32, KeyState, u32)> =
            old.iter().map(|(s, c)| (*s, c.after, c.replaced_tag)).collect();
        let mut base = old.first().map_or(current, |(_, c)| c.before);
        if !whole {
            // The log was full when this key changed before, so its past is incomplete. It stays in the sums and leaves the log.
            for (second, change) in &old {
                self.add_to_sum(*second, change.after.sum(), sum_of(change.before.as_ref()));
                self.last_lost = self.last_lost.max(*second);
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
            self.add_to_sum(second, after.sum(), sum_of(before.as_ref()));
            self.log_change(key_hash, second, Change { before, after, replaced_tag });
            before = Some(after);
        }
    }

    /// The usual case of [`Timeline::insert`], without allocations: one state that follows all others of its key.
    fn append(&mut self, key_hash: u64, second: u32, before: Option<KeyState>, after: KeyState) {
        self.add_to_sum(second, after.sum(), sum_of(before.as_ref()));
        if before.is_none() || !self.log.amend(key_hash, second, after) {
            self.log_change(key_hash, second, Change { before, after, replaced_tag: after.tag });
        }
    }

    fn log_change(&mut self, key_hash: u64, second: u32, change: Change) {
        if second <= self.horizon {
            return;
        }
        if self.log.len() >= self.log_max {
            self.last_lost = self.last_lost.max(second);
            return;
        }
        self.log.insert(key_hash, second, change);
    }

    fn add_to_sum(&mut self, second: u32, after: u128, before: u128) {
        self.undo.take_if(|(settled, _)| second > settled.0);
        let sum = match self.sums.last_entry() {
            Some(last) if *last.key() == second => last.into_mut(),
            _ => self.sums.entry(second).or_default(),
        };
        *sum = sum.wrapping_add(after).wrapping_sub(before);
    }

    /// The sum of all changes after the second `settled`.
    pub fn sum_after(&self, settled: Second) -> u128 {
        self.sums.range(settled.0.saturating_add(1)..).fold(0, |sum, (_, s)| sum.wrapping_add(*s))
    }

    /// Whether the log has every change after the second `settled`.
    pub fn has_all_since(&self, settled: Second) -> bool {
        settled.0 >= self.horizon && settled.0 >= self.last_lost
    }

    /// The changes after the second `settled`, by place and then by second.
    fn changes_after(&self, settled: Second) -> Vec<(u64, &Logged)> {
        let later = self.log.within(settled.0.saturating_add(1)..=u32::MAX);
        let mut all: Vec<_> = later.map(|logged| (logged.key_hash, logged)).collect();
        all.sort_unstable_by(|(a, of_a), (b, of_b)| a.cmp(b).then_with(|| of_a.second.cmp(&of_b.second)));
        all
    }

    /// What a view of the second `settled` has to undo.
    pub fn undo_after(&mut self, settled: Second) -> Arc<Undo> {
        if let Some((_, undo)) = self.undo.as_ref().filter(|(of, _)| *of == settled) {
            return undo.clone();
        }
        let after = self.changes_after(settled);
        let mut earlier = Vec::with_capacity(after.len());
        let delta = Delta::new(after.into_iter().map(|(key_hash, logged)| {
            let before = self.log.change(logged).before.filter(KeyState::is_counted);
            earlier.push((key_hash, before));
            let added = logged.after.is_counted().then(|| logged.after.sum());
            (RecordHasher::bucket(key_hash), before.as_ref().map(KeyState::sum), added)
        }));
        earlier.dedup_by_key(|(key_hash, _)| *key_hash);
        let undo = Arc::new(Undo { delta, earlier });
        self.undo = Some((settled, undo.clone()));
        undo
    }

    /// The hash of a key of which the log knows this version.
    pub fn find(&self, id: RumorId) -> Option<u64> {
        let knows = |logged: &&Logged| {
            let c = self.log.change(logged);
            c.after.tag == id.tag || c.replaced_tag == id.tag || c.before.is_some_and(|f| f.tag == id.tag)
        };
        self.log.in_bucket(id.bucket).filter(knows).map(|logged| logged.key_hash).min()
    }
}
