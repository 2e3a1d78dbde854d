//! The change log, which records how each key changed in each recent second. It is a queue of slots, indexed
//! by a chained hash table.
//!
//! Adding a change writes one slot and the head of one hash chain, and reads no other change. Chains link from
//! newer to older changes, so the oldest change can be dropped without unlinking it.
//!
//! The *creation* of a key is logged without the key's state, which the store has anyway. That keeps the log
//! of a bulk load small. The state must be added with [`ChangeLog::complete`] before the key changes again.

use std::collections::VecDeque;
use std::iter::successors;
use std::num::NonZeroU8;

use super::timeline::KeyState;

/// The slot number that marks the end of a hash chain.
const NO_SLOT: u32 = u32::MAX;
/// The number of changes in one allocated block of the queue. Small blocks let the log grow without copying.
/// They also avoid large allocations, after which glibc holds on to more freed memory.
const SLOTS_PER_BLOCK: usize = if cfg!(test) { 8 } else { 64 };
/// The hash table shrinks when it has over this many chains per logged change.
const CHAINS_PER_SLOT_MAX: usize = 16;
const CHAINS_MIN: usize = 8;

/// How the state of a key changed within one second.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Change {
    pub before: Option<KeyState>,
    pub after: KeyState,
    /// If the key had several versions within this second, the hash (tag) of the version before `after`.
    /// Otherwise the tag of `after` itself.
    pub replaced_tag: u32,
}

/// The position of a state in [`Block::states`], counted from 1.
type StateIndex = NonZeroU8;

#[derive(Clone, Copy)]
struct Slot {
    key_hash: u64,
    second: u32,
    replaced_tag: u32,
    /// The number of the next older slot in the same hash chain.
    next: u32,
    before: Option<StateIndex>,
    /// `None` for a creation that has not been completed.
    after: Option<StateIndex>,
    is_removed: bool,
}

#[derive(Default)]
struct Block {
    slots: Vec<Slot>,
    /// The states that the slots refer to, at most two each.
    states: States,
    /// The latest second among the changes in this block.
    latest: u32,
}

#[derive(Default)]
struct States(Vec<KeyState>);

impl States {
    fn get(&self, index: Option<StateIndex>) -> Option<KeyState> {
        self.0.get(usize::from(index?.get() - 1)).copied()
    }

    /// Overwrites the state at `index`, or adds it and sets `index`. Returns the number of states added.
    fn set(&mut self, index: &mut Option<StateIndex>, state: KeyState) -> usize {
        if let Some(held) = index.and_then(|index| self.0.get_mut(usize::from(index.get() - 1))) {
            *held = state;
            return 0;
        }
        self.0.push(state);
        *index = StateIndex::new(self.0.len() as u8);
        1
    }
}

/// A reference to one change in the log.
#[derive(Clone, Copy)]
pub(super) struct LoggedChange<'a> {
    pub key_hash: u64,
    pub second: u32,
    slot: &'a Slot,
    block: &'a Block,
}

impl LoggedChange<'_> {
    pub fn before(&self) -> Option<KeyState> {
        self.block.states.get(self.slot.before)
    }

    /// `None` for a creation that has not been completed.
    pub fn after(&self) -> Option<KeyState> {
        self.block.states.get(self.slot.after)
    }

    pub fn after_tag(&self) -> u32 {
        self.after().map_or(self.slot.replaced_tag, |after| after.tag)
    }

    /// See [`Change::replaced_tag`].
    pub fn replaced_tag(&self) -> u32 {
        self.slot.replaced_tag
    }

    /// `None` for a creation that has not been completed.
    pub fn change(&self) -> Option<Change> {
        Some(Change { before: self.before(), after: self.after()?, replaced_tag: self.slot.replaced_tag })
    }
}

/// Recent changes to the store, indexed by key hash and second. Its iterators yield changes in no particular
/// order.
#[derive(Default)]
pub(super) struct ChangeLog {
    blocks: VecDeque<Block>,
    /// The number of the first slot in the first block. Slots are numbered in insertion order.
    base: u32,
    /// How many slots of the first block were dropped.
    dropped: usize,
    /// The number of slots in use. This includes slots whose change was removed or has expired.
    len: usize,
    states: usize,
    /// The hash table: the number of the newest slot in each chain, indexed by the leading bits of the key
    /// hash. The length is zero or a power of two.
    chains: Vec<u32>,
    /// The newest second that is too old to keep. Changes up to this second are ignored until their slots are
    /// dropped.
    horizon: u32,
}

impl ChangeLog {
    pub fn len(&self) -> usize {
        self.len
    }

    /// The approximate memory that the log uses, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.len * size_of::<Slot>() + self.states * size_of::<KeyState>()
    }

    fn chain_index(&self, key_hash: u64) -> usize {
        ((u128::from(key_hash) * self.chains.len() as u128) >> 64) as usize
    }

    /// Reads the head of this key's hash chain, only to load it into the CPU cache.
    pub fn peek(&self, key_hash: u64) -> u32 {
        self.chains.get(self.chain_index(key_hash)).copied().unwrap_or(NO_SLOT)
    }

    /// Iterates over the slots of one hash chain, each with its offset from the start of the first block.
    fn chain(&self, chain: usize) -> impl Iterator<Item = (usize, LoggedChange<'_>)> {
        let at = |number: u32| {
            let offset = Some(number.checked_sub(self.base)? as usize).filter(|at| *at >= self.dropped)?;
            #[cfg(test)]
            super::READS.set(super::READS.get() + 1);
            let block = self.blocks.get(offset / SLOTS_PER_BLOCK)?;
            let slot = block.slots.get(offset % SLOTS_PER_BLOCK)?;
            Some((offset, LoggedChange { key_hash: slot.key_hash, second: slot.second, slot, block }))
        };
        successors(self.chains.get(chain).and_then(|first| at(*first)), move |(_, logged)| {
            at(logged.slot.next)
        })
    }

    /// The changes of the keys whose hashes are from `first` to `last`, both included.
    pub fn range(&self, first: u64, last: u64) -> impl Iterator<Item = LoggedChange<'_>> {
        let slots = (self.chain_index(first)..=self.chain_index(last)).flat_map(|chain| self.chain(chain));
        let in_range =
            slots.map(|(_, logged)| logged).filter(move |logged| (first..=last).contains(&logged.key_hash));
        in_range.filter(|logged| self.is_current(logged))
    }

    /// The changes of a key.
    pub fn of(&self, key_hash: u64) -> impl Iterator<Item = LoggedChange<'_>> {
        let slots = self.chain(self.chain_index(key_hash)).map(|(_, logged)| logged);
        slots.filter(move |logged| logged.key_hash == key_hash && self.is_current(logged))
    }

    fn is_current(&self, logged: &LoggedChange<'_>) -> bool {
        !logged.slot.is_removed && logged.second > self.horizon
    }

    /// Adds a change. The log must not already have one for this key hash and second.
    pub fn push(&mut self, key_hash: u64, second: u32, change: Change) {
        self.push_slot(key_hash, second, change.replaced_tag, [change.before, Some(change.after)]);
    }

    /// Adds the creation of a key, whose version has the hash `tag`. The log must have no change of the key.
    pub fn push_creation(&mut self, key_hash: u64, second: u32, tag: u32) {
        self.push_slot(key_hash, second, tag, [None, None]);
    }

    /// Adds the state with which a key was created.
    pub fn complete(&mut self, key_hash: u64, second: u32, state: KeyState) {
        let Some((slot, states)) = self.find(key_hash, second, false) else { return };
        debug_assert!(slot.after.is_none() && slot.replaced_tag == state.tag);
        self.states += states.set(&mut slot.after, state);
    }

    fn push_slot(&mut self, key_hash: u64, second: u32, replaced_tag: u32, states: [Option<KeyState>; 2]) {
        if self.len >= self.chains.len() || self.base > NO_SLOT / 2 {
            self.rebuild_hash_table();
        }
        if self.blocks.back().is_none_or(|block| block.slots.len() == SLOTS_PER_BLOCK) {
            // The first block grows gradually, because most logs stay small.
            let slots = Vec::with_capacity(if self.blocks.is_empty() { 0 } else { SLOTS_PER_BLOCK });
            self.blocks.push_back(Block { slots, ..Block::default() });
        }
        let (chain, number) = (self.chain_index(key_hash), self.base + (self.dropped + self.len) as u32);
        let Some(block) = self.blocks.back_mut() else { return };
        let next = std::mem::replace(&mut self.chains[chain], number);
        let [before, after] = states.map(|state| {
            let mut index = None;
            self.states += block.states.set(&mut index, state?);
            index
        });
        block.slots.push(Slot { key_hash, second, replaced_tag, next, before, after, is_removed: false });
        block.latest = block.latest.max(second);
        self.len += 1;
    }

    /// Resizes the hash table to between one and two chains per slot, and renumbers the slots from 0.
    fn rebuild_hash_table(&mut self) {
        self.chains = vec![NO_SLOT; (self.len + 1).next_power_of_two().max(CHAINS_MIN)];
        self.base = 0;
        let shift = u64::BITS - self.chains.len().ilog2();
        let slots = self.blocks.iter_mut().flat_map(|block| &mut block.slots);
        for (number, slot) in (0..).zip(slots).skip(self.dropped) {
            slot.next = std::mem::replace(&mut self.chains[(slot.key_hash >> shift) as usize], number);
        }
    }

    fn find(&mut self, key_hash: u64, second: u32, is_removed: bool) -> Option<(&mut Slot, &mut States)> {
        let (offset, _) = self.chain(self.chain_index(key_hash)).find(|(_, logged)| {
            (logged.key_hash, logged.second, logged.slot.is_removed) == (key_hash, second, is_removed)
        })?;
        let Block { slots, states, .. } = self.blocks.get_mut(offset / SLOTS_PER_BLOCK)?;
        Some((slots.get_mut(offset % SLOTS_PER_BLOCK)?, states))
    }

    /// Updates the change already logged for this key and second, so that it ends in the state `after`.
    /// Returns `false` if none is logged.
    pub fn amend(&mut self, key_hash: u64, second: u32, after: KeyState) -> bool {
        let Some((slot, states)) = self.find(key_hash, second, false) else { return false };
        slot.replaced_tag = states.get(slot.after).map_or(slot.replaced_tag, |replaced| replaced.tag);
        self.states += states.set(&mut slot.after, after);
        true
    }

    /// Marks a change as removed. Its slot stays in the queue, so that [`ChangeLog::restore`] can reuse it.
    pub fn remove(&mut self, key_hash: u64, second: u32) {
        if let Some((slot, _)) = self.find(key_hash, second, false) {
            slot.is_removed = true;
        }
    }

    /// Adds a change by reusing the slot of a removed change with the same key and second, so that rewriting
    /// a key's history does not fill the log. Returns `false` if no slot can be reused.
    pub fn restore(&mut self, key_hash: u64, second: u32, change: Change) -> bool {
        let Some((slot, states)) = self.find(key_hash, second, true) else { return false };
        match (slot.before, change.before) {
            (Some(_), Some(before)) => _ = states.set(&mut slot.before, before),
            (_, None) => slot.before = None,
            (None, Some(_)) => return false,
        }
        (slot.replaced_tag, slot.is_removed) = (change.replaced_tag, false);
        self.states += states.set(&mut slot.after, change.after);
        true
    }

    fn oldest(&self) -> Option<&Slot> {
        self.blocks.front()?.slots.get(self.dropped)
    }

    /// Drops the oldest slot. Returns the second of its change, or `None` if the change was already removed.
    pub fn drop_oldest(&mut self) -> Option<u32> {
        let second = self.oldest().map(|slot| (!slot.is_removed).then_some(slot.second))?;
        (self.dropped, self.len) = (self.dropped + 1, self.len - 1);
        if self.dropped == SLOTS_PER_BLOCK {
            self.drop_block();
        }
        second
    }

    fn drop_block(&mut self) {
        let Some(block) = self.blocks.pop_front() else { return };
        self.len -= block.slots.len() - std::mem::take(&mut self.dropped);
        self.states -= block.states.0.len();
        self.base += block.slots.len() as u32;
    }

    /// Forgets the changes up to and including the second `horizon`, and frees the memory left by a burst of
    /// writes.
    ///
    /// Changes dated after the second `newest` come from a wrong clock. They are dropped when they reach the
    /// front of the queue, where they would block expiry. Returns whether any were dropped.
    pub fn expire(&mut self, horizon: u32, newest: u32) -> bool {
        self.horizon = horizon;
        let mut has_lost = false;
        while let Some(&Slot { second, is_removed, .. }) = self.oldest() {
            if self.blocks.front().is_some_and(|block| block.latest <= horizon) {
                self.drop_block();
            } else if is_removed || second <= horizon || second > newest {
                has_lost |= self.drop_oldest().is_some_and(|second| second > newest);
            } else {
                break;
            }
        }
        if self.len == 0 {
            *self = ChangeLog { horizon, ..ChangeLog::default() };
        } else if self.len * CHAINS_PER_SLOT_MAX < self.chains.len() {
            self.rebuild_hash_table();
            self.blocks.shrink_to_fit();
        }
        has_lost
    }

    /// Lets the log accept changes of earlier seconds again, after the wall clock was set back. Changes that
    /// had already expired stay expired.
    pub fn rewind(&mut self, horizon: u32) {
        for slot in self.blocks.iter_mut().flat_map(|block| &mut block.slots) {
            slot.is_removed |= slot.second <= self.horizon;
        }
        self.horizon = horizon;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rng::Rng;
    use crate::shared::entry::Version;
    use crate::state::store::timeline::Phase;

    type Model = BTreeMap<(u64, u32), Change>;

    fn collect<'a>(found: impl Iterator<Item = LoggedChange<'a>>) -> Model {
        let mut all = Model::new();
        for logged in found {
            assert!(all.insert((logged.key_hash, logged.second), logged.change().unwrap()).is_none());
        }
        all
    }

    #[test]
    fn log_matches_a_sorted_map_through_bursts_and_pauses() {
        let mut rng = Rng::from_number(1);
        let (mut log, mut model, mut horizon) = (ChangeLog::default(), Model::new(), 0);
        let hashes: Vec<u64> = (0..60).map(|_| rng.u64() & 0xe001_8000_0000_000f).collect();
        for step in 0..3_000 {
            let (key_hash, second) = (hashes[rng.u64() as usize % 60], horizon + 1 + rng.u64() as u32 % 9);
            let after = KeyState::new(Version::default(), Phase::Live, step, step.into());
            match (rng.u64() % 64, model.get_mut(&(key_hash, second))) {
                (0, _) => {
                    horizon += if rng.u64().is_multiple_of(4) { 9 } else { 1 };
                    assert!(!log.expire(horizon, horizon + 10));
                    model.retain(|(_, second), _| *second > horizon);
                    assert!(log.chains.len() <= CHAINS_PER_SLOT_MAX * log.len());
                    assert_eq!(model.is_empty(), log.heap_bytes() == 0);
                }
                (1..8, _) => {
                    let oldest = log.oldest().map_or(0, |slot| slot.key_hash);
                    if let Some(second) = log.drop_oldest().filter(|second| *second > horizon) {
                        assert!(model.remove(&(oldest, second)).is_some());
                    }
                }
                (8..24, _) => {
                    log.remove(key_hash, second);
                    model.remove(&(key_hash, second));
                }
                (_, Some(change)) => {
                    assert!(log.amend(key_hash, second, after));
                    (change.replaced_tag, change.after) = (change.after.tag, after);
                }
                (_, None) => {
                    assert!(!log.amend(key_hash, second, after));
                    let before = (step % 3 == 0).then(|| KeyState::new(after.version, Phase::Live, !step, 7));
                    let change = Change { before, after, replaced_tag: step };
                    if step % 3 == 1 {
                        log.push_creation(key_hash, second, step);
                        log.complete(key_hash, second, after);
                    } else if !log.restore(key_hash, second, change) {
                        log.push(key_hash, second, change);
                    }
                    model.insert((key_hash, second), change);
                }
            }
            let expected = |first: u64, last: u64| -> Model {
                model.range((first, 0)..=(last, u32::MAX)).map(|(at, change)| (*at, *change)).collect()
            };
            assert_eq!(collect(log.of(key_hash)), expected(key_hash, key_hash));
            for (first, last) in [(key_hash >> 48 << 48, key_hash | u64::MAX >> 16), (0, u64::MAX)] {
                assert_eq!(collect(log.range(first, last)), expected(first, last));
            }
        }
    }

    #[test]
    fn a_creation_takes_24_bytes_and_an_overwrite_104() {
        let state = KeyState::new(Version::default(), Phase::Live, 1, 1);
        let mut log = ChangeLog::default();
        log.push_creation(1, 1, state.tag);
        assert_eq!(log.heap_bytes(), 24);
        log.push(2, 1, Change { before: Some(state), after: state, replaced_tag: state.tag });
        assert_eq!(log.heap_bytes(), 24 + 104);
    }
}
