//! The index of one page: an ordered hash table (Amble and Knuth, "Ordered hash tables", 1974).
//!
//! Key hashes are already uniformly distributed, so a hash's preferred slot, its *home*, follows from its
//! position in the page's range. A lookup usually reads one cache line.

use std::ops::RangeInclusive;

/// The table grows when more than 7 of 8 slots are used, and then has 4 slots for every 3 key hashes.
const LOAD_MAX: (usize, usize) = (7, 8);
const LOAD_AFTER_GROWTH: (usize, usize) = (3, 4);
/// Spare slots at the end of the table, for key hashes that collisions push past the last regular slot.
const OVERFLOW_SLOTS: usize = 8;
/// Maximum linear probes before a lookup falls back to binary search.
const PROBES_MAX: usize = 16;

/// A key hash and the offset of its row. Packed, because padding would cost four bytes for each entry.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct Slot {
    key_hash: u64,
    offset: u32,
}

const EMPTY: Slot = Slot { key_hash: u64::MAX, offset: u32::MAX };

impl Slot {
    fn is_used(&self) -> bool {
        self.offset != EMPTY.offset
    }

    fn holds(&self, key_hash: u64) -> bool {
        self.is_used() && { self.key_hash } == key_hash
    }
}

/// An ordered hash table from key hashes to row offsets. Used slots are sorted by key hash, and no empty slot
/// lies between a key hash and its preferred (*home*) slot.
pub(super) struct Slots {
    slots: Vec<Slot>,
    range: RangeInclusive<u64>,
    homes: usize,
    /// The factor that maps a key hash's position in `range` to its preferred slot. A fixed-point number with
    /// 64 fractional bits.
    scale: u128,
    len: usize,
    /// All slots from this index on are empty.
    end: usize,
    /// No key hash in the table is greater than this one.
    greatest: u64,
}

impl Slots {
    /// Builds a table for `range` with capacity for `len` key hashes, and fills it from `sorted`.
    pub fn of(range: RangeInclusive<u64>, len: usize, sorted: impl Iterator<Item = (u64, u32)>) -> Slots {
        let homes = len * LOAD_AFTER_GROWTH.1 / LOAD_AFTER_GROWTH.0 + 2;
        let scale = ((homes as u128) << 64) / (u128::from(range.end() - range.start()) + 1);
        let mut slots = Vec::with_capacity(homes + OVERFLOW_SLOTS);
        slots.resize(homes, EMPTY);
        let mut table = Slots { slots, range, homes, scale, len: 0, end: 0, greatest: 0 };
        sorted.for_each(|(key_hash, offset)| {
            let at = table.home_slot(key_hash).max(table.end);
            match table.slots.get_mut(at) {
                Some(slot) => *slot = Slot { key_hash, offset },
                None => table.push(Slot { key_hash, offset }),
            }
            (table.len, table.end, table.greatest) = (table.len + 1, at + 1, key_hash);
        });
        table
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn range(&self) -> RangeInclusive<u64> {
        self.range.clone()
    }

    /// An upper bound of the key hashes in the table.
    pub fn greatest(&self) -> u64 {
        self.greatest
    }

    fn home_slot(&self, key_hash: u64) -> usize {
        ((u128::from(key_hash.saturating_sub(*self.range.start())) * self.scale) >> 64) as usize
    }

    /// Loads the preferred slot of this key hash into the CPU cache. The returned value has no meaning.
    pub fn peek(&self, key_hash: u64) -> u32 {
        self.slots.get(self.home_slot(key_hash)).map_or(0, |slot| slot.offset)
    }

    /// The index of the slot that holds this key hash, or where it would be inserted.
    fn seek(&self, key_hash: u64) -> usize {
        let home = self.home_slot(key_hash);
        let tail = self.slots.get(home..).unwrap_or_default();
        let is_before = |slot: &Slot| key_hash > { slot.key_hash };
        let near = tail.iter().take(PROBES_MAX).take_while(|slot| is_before(slot)).count();
        if near < PROBES_MAX {
            return home + near;
        }
        // Long probe sequences occur on a joining member: it receives entries in key hash order, so they crowd
        // into the first slots of its last page, and each belongs after all others.
        if self.slots[..self.end].last().is_some_and(is_before) {
            return self.end;
        }
        home + tail.partition_point(is_before)
    }

    fn find(&self, key_hash: u64) -> Option<(usize, u32)> {
        if key_hash > self.greatest {
            return None;
        }
        let at = self.seek(key_hash);
        self.slots.get(at).filter(|slot| slot.holds(key_hash)).map(|slot| (at, slot.offset))
    }

    pub fn get(&self, key_hash: u64) -> Option<u32> {
        self.find(key_hash).map(|(_, offset)| offset)
    }

    /// Key hashes and offsets from `first` on, in order.
    pub fn from(&self, first: u64) -> impl Iterator<Item = (u64, u32)> {
        let slots = self.slots.get(self.seek(first)..).unwrap_or_default();
        slots.iter().filter(|slot| slot.is_used()).map(|slot| (slot.key_hash, slot.offset))
    }

    /// Sets the offset for a key hash, which must be within this table's range.
    pub fn insert(&mut self, key_hash: u64, offset: u32) {
        let mut at = self.seek(key_hash);
        if let Some(slot) = self.slots.get_mut(at).filter(|slot| slot.holds(key_hash)) {
            slot.offset = offset;
            return;
        }
        if self.len * LOAD_MAX.1 >= self.homes * LOAD_MAX.0 {
            *self = Slots::of(self.range(), self.len + 1, self.from(0));
            at = self.seek(key_hash);
        }
        (self.len, self.greatest) = (self.len + 1, self.greatest.max(key_hash));
        // Shift the larger key hashes up, as far as the next empty slot.
        let mut moving = Slot { key_hash, offset };
        for (index, slot) in self.slots.iter_mut().enumerate().skip(at) {
            moving = std::mem::replace(slot, moving);
            if !moving.is_used() {
                self.end = self.end.max(index + 1);
                return;
            }
        }
        self.push(moving);
        self.end = self.slots.len();
    }

    fn push(&mut self, slot: Slot) {
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(OVERFLOW_SLOTS.max(self.slots.len() - self.homes));
        }
        self.slots.push(slot);
    }

    /// Removes a key hash and returns its offset.
    pub fn remove(&mut self, key_hash: u64) -> Option<u32> {
        let (mut gap, offset) = self.find(key_hash)?;
        while let Some(&next) =
            self.slots.get(gap + 1).filter(|next| next.is_used() && self.home_slot(next.key_hash) <= gap)
        {
            self.slots[gap] = next;
            gap += 1;
        }
        self.slots[gap] = EMPTY;
        self.len -= 1;
        Some(offset)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn slots_match_a_sorted_map_even_when_hashes_cluster() {
        for (seed, mask) in (0..).zip([u64::MAX, 0xff, 0xf000_0000_0000_00ff, 0x0fff << 52]) {
            let mut rng = Rng::from_number(seed);
            let (mut slots, mut model) = (Slots::of(0..=u64::MAX, 0, [].into_iter()), BTreeMap::new());
            let key_hashes: Vec<u64> =
                (0..300).flat_map(|_| [rng.u64() & mask, !(rng.u64() & mask)]).chain([0, u64::MAX]).collect();
            for step in 0..4_000 {
                let key_hash = key_hashes[rng.u64() as usize % key_hashes.len()];
                if rng.u64().is_multiple_of(3) {
                    assert_eq!(slots.remove(key_hash), model.remove(&key_hash));
                } else {
                    slots.insert(key_hash, step);
                    model.insert(key_hash, step);
                }
                let other = key_hashes[rng.u64() as usize % key_hashes.len()];
                assert_eq!((slots.get(other), slots.len()), (model.get(&other).copied(), model.len()));
                assert!(slots.from(other).take(9).eq(model.range(other..).take(9).map(|(p, o)| (*p, *o))));
            }
            assert!(slots.from(0).eq(model));
        }
    }
}
