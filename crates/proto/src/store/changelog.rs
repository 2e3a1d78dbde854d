//! The table behind the change log: recent changes by key hash and second, in a slab with hash chains. Adding a change writes 64 bytes
//! and one chain head, and reads no other change.

use std::iter::successors;
use std::ops::RangeInclusive;

use super::slab::{BLOCK, Slab};
use super::timeline::KeyState;

/// The end of a chain, or no state before a change.
const NONE: u32 = u32::MAX;
/// The second of a removed change. The log never has changes of this second.
const REMOVED: u32 = 0;
/// The table is rebuilt when expiry leaves less than one in this many slots in use.
const SPARSE_SHARE: usize = 4;
const CHAINS_MIN: usize = 8;

/// How the state of a key changed within one second.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Change {
    pub before: Option<KeyState>,
    pub after: KeyState,
    /// Tag of the version that `after` replaced within the same second.
    pub replaced_tag: u32,
}

/// A change in the log. [`ChangeLog::change`] returns all of it.
#[derive(Clone, Copy)]
pub(super) struct Logged {
    pub key_hash: u64,
    pub second: u32,
    pub after: KeyState,
    replaced_tag: u32,
    /// Index of the earlier state, which is stored apart because new keys have none.
    before: u32,
    next: u32,
}

/// Changes by key hash and second. Iterators have no order.
#[derive(Default)]
pub(super) struct ChangeLog {
    changes: Slab<Logged>,
    befores: Slab<KeyState>,
    /// The first change of each chain, by the leading bits of the key hash. The length is zero or a power of two.
    chains: Vec<u32>,
    /// For each block of `changes` a range that includes the seconds of its changes, so that a search by time skips most blocks.
    seconds: Vec<(u32, u32)>,
    /// How many of the changes removed an entry.
    pub removals: usize,
}

impl ChangeLog {
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Approximate bytes of memory.
    pub fn heap_bytes(&self) -> usize {
        self.changes.used() * size_of::<Logged>() + self.befores.used() * size_of::<KeyState>()
    }

    pub fn change(&self, logged: &Logged) -> Change {
        let before = self.befores.get(logged.before).copied();
        Change { before, after: logged.after, replaced_tag: logged.replaced_tag }
    }

    fn chain_of(&self, key_hash: u64) -> usize {
        ((u128::from(key_hash) * self.chains.len() as u128) >> 64) as usize
    }

    /// The head of a key's chain, for prefetching.
    pub fn peek(&self, key_hash: u64) -> u32 {
        self.chains.get(self.chain_of(key_hash)).copied().unwrap_or(NONE)
    }

    fn chain(&self, chain: usize) -> impl Iterator<Item = (u32, &Logged)> {
        let at = |index: u32| Some((index, self.changes.get(index)?));
        successors(self.chains.get(chain).and_then(|first| at(*first)), move |(_, logged)| at(logged.next))
    }

    /// The changes of a key.
    pub fn of(&self, key_hash: u64) -> impl Iterator<Item = &Logged> {
        let chain = self.chain(self.chain_of(key_hash));
        chain.map(|(_, logged)| logged).filter(move |logged| logged.key_hash == key_hash)
    }

    /// The changes of all keys in a bucket of the Merkle tree.
    pub fn in_bucket(&self, bucket: u16) -> impl Iterator<Item = &Logged> {
        let first = u64::from(bucket) << 48;
        let chains = self.chain_of(first)..=self.chain_of(first | u64::MAX >> 16);
        let all = chains.flat_map(|chain| self.chain(chain)).map(|(_, logged)| logged);
        all.filter(move |logged| logged.key_hash >> 48 == u64::from(bucket))
    }

    /// The changes of these seconds.
    pub fn within(&self, seconds: RangeInclusive<u32>) -> impl Iterator<Item = &Logged> {
        let (first, last) = (*seconds.start().max(&(REMOVED + 1)), *seconds.end());
        let blocks = self.seconds.iter().enumerate();
        let blocks = blocks.filter(move |(_, (oldest, newest))| *oldest <= last && *newest >= first);
        let all = blocks.flat_map(|(number, _)| self.changes.block(number));
        all.filter(move |logged| (first..=last).contains(&logged.second))
    }

    /// Adds a change. The table must have none of this key hash and second, and the second must not be 0.
    pub fn insert(&mut self, key_hash: u64, second: u32, change: Change) {
        if self.len() >= self.chains.len() {
            self.grow();
        }
        let Change { before, after, replaced_tag } = change;
        let before = before.map_or(NONE, |before| self.befores.insert(before));
        let chain = self.chain_of(key_hash);
        let logged = Logged { key_hash, second, after, replaced_tag, before, next: self.chains[chain] };
        let index = self.changes.insert(logged);
        self.chains[chain] = index;
        match self.seconds.get_mut(index as usize / BLOCK) {
            Some((oldest, newest)) => (*oldest, *newest) = (second.min(*oldest), second.max(*newest)),
            None => self.seconds.push((second, second)),
        }
        self.removals += usize::from(!after.is_counted());
    }

    fn grow(&mut self) {
        self.chains = vec![NONE; CHAINS_MIN.max(2 * self.chains.len())];
        for index in 0..self.changes.used() as u32 {
            let Some(logged) = self.changes.get(index).filter(|logged| logged.second != REMOVED) else {
                continue;
            };
            let chain = self.chain_of(logged.key_hash);
            let next = std::mem::replace(&mut self.chains[chain], index);
            if let Some(logged) = self.changes.get_mut(index) {
                logged.next = next;
            }
        }
    }

    /// The index of a change, and that of the change before it in its chain.
    fn find(&self, key_hash: u64, second: u32) -> Option<(u32, u32)> {
        let mut previous = NONE;
        for (index, logged) in self.chain(self.chain_of(key_hash)) {
            if (logged.key_hash, logged.second) == (key_hash, second) {
                return Some((index, previous));
            }
            previous = index;
        }
        None
    }

    /// Lets the change of this key and second end with another state. Returns false if there is no such change.
    pub fn amend(&mut self, key_hash: u64, second: u32, after: KeyState) -> bool {
        let found = self.find(key_hash, second).and_then(|(index, _)| self.changes.get_mut(index));
        let Some(logged) = found else { return false };
        self.removals += usize::from(!after.is_counted());
        self.removals -= usize::from(!logged.after.is_counted());
        (logged.replaced_tag, logged.after) = (logged.after.tag, after);
        true
    }

    pub fn remove(&mut self, key_hash: u64, second: u32) {
        let Some((index, previous)) = self.find(key_hash, second) else { return };
        let Some(logged) = self.changes.get_mut(index) else { return };
        logged.second = REMOVED;
        let (Logged { before, next, after, .. }, chain) = (*logged, self.chain_of(key_hash));
        match self.changes.get_mut(previous) {
            Some(previous) => previous.next = next,
            None => self.chains[chain] = next,
        }
        self.changes.release(index);
        if before != NONE {
            self.befores.release(before);
        }
        self.removals -= usize::from(!after.is_counted());
    }

    /// Removes the changes of this second and of earlier ones, and frees the memory that a burst has left behind.
    pub fn remove_until(&mut self, horizon: u32) {
        let left = self.len() - self.within(0..=horizon).count();
        if left * SPARSE_SHARE < self.changes.used() {
            let mut smaller = ChangeLog::default();
            for logged in self.within(horizon.saturating_add(1)..=u32::MAX) {
                smaller.insert(logged.key_hash, logged.second, self.change(logged));
            }
            *self = smaller;
            return;
        }
        let expired: Vec<_> =
            self.within(0..=horizon).map(|logged| (logged.key_hash, logged.second)).collect();
        expired.into_iter().for_each(|(key_hash, second)| self.remove(key_hash, second));
        for (number, range) in self.seconds.iter_mut().enumerate().filter(|(_, range)| range.0 <= horizon) {
            let seconds = self.changes.block(number).iter().map(|logged| logged.second);
            let seconds = seconds.filter(|second| *second != REMOVED);
            *range = seconds.fold((u32::MAX, 0), |(oldest, newest), at| (at.min(oldest), at.max(newest)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::entry::Version;
    use crate::rng::Rng;
    use crate::store::timeline::Phase;

    type Model = BTreeMap<(u64, u32), Change>;

    fn collect<'a>(log: &ChangeLog, found: impl Iterator<Item = &'a Logged>) -> Model {
        let mut all = Model::new();
        for logged in found {
            assert!(all.insert((logged.key_hash, logged.second), log.change(logged)).is_none());
        }
        all
    }

    #[test]
    fn the_log_agrees_with_a_sorted_map_through_bursts_and_pauses() {
        let mut rng = Rng::from_number(1);
        let (mut log, mut model, mut horizon) = (ChangeLog::default(), Model::new(), 0);
        let hashes: Vec<u64> = (0..60).map(|_| rng.u64() & 0xe001_8000_0000_000f).collect();
        for step in 0..3_000 {
            let (key_hash, second) = (hashes[rng.u64() as usize % 60], horizon + 1 + rng.u64() as u32 % 9);
            let phase = if step % 5 == 0 { Phase::Gone } else { Phase::Live };
            let after = KeyState::new(Version::default(), phase, step, step.into());
            match (rng.u64() % 64, model.get_mut(&(key_hash, second))) {
                (0, _) => {
                    horizon += if rng.u64().is_multiple_of(4) { 8 } else { 1 };
                    log.remove_until(horizon);
                    model.retain(|(_, second), _| *second > horizon);
                    assert!(log.changes.used() <= SPARSE_SHARE * model.len());
                }
                (1..16, _) => {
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
                    log.insert(key_hash, second, change);
                    model.insert((key_hash, second), change);
                }
            }
            let expected = |is_in: &dyn Fn(u64, u32) -> bool| -> Model {
                model.iter().filter(|(at, _)| is_in(at.0, at.1)).map(|(at, change)| (*at, *change)).collect()
            };
            assert_eq!(collect(&log, log.of(key_hash)), expected(&|hash, _| hash == key_hash));
            let in_bucket = collect(&log, log.in_bucket((key_hash >> 48) as u16));
            assert_eq!(in_bucket, expected(&|hash, _| hash >> 48 == key_hash >> 48));
            assert_eq!(collect(&log, log.within(second..=u32::MAX)), expected(&|_, at| at >= second));
            let removals = model.values().filter(|change| !change.after.is_counted()).count();
            assert_eq!((log.len(), log.removals), (model.len(), removals));
        }
    }
}
