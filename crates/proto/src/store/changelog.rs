//! The table behind the change log: recent changes by key hash and second, in a slab with a hash index.

use hashbrown::HashTable;

use crate::record::RecordHasher;

/// A table that has shrunk to an eighth of its capacity is rebuilt, unless it is this small.
const SHRINK_FROM: usize = 1_024;

#[derive(Clone, Copy)]
struct Link {
    key_hash: u64,
    second: u32,
    index: u32,
}

/// Only the bucket is hashed, because a rumor id names no more of a key hash.
fn hash(key_hash: u64) -> u64 {
    let spread = u64::from(RecordHasher::bucket(key_hash)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    spread ^ spread >> 32
}

/// Changes by key hash and second. Iterators have no order.
pub(super) struct ChangeLog<T> {
    links: HashTable<Link>,
    changes: Vec<T>,
    free: Vec<u32>,
}

impl<T> Default for ChangeLog<T> {
    fn default() -> ChangeLog<T> {
        ChangeLog { links: HashTable::new(), changes: Vec::new(), free: Vec::new() }
    }
}

impl<T: Copy> ChangeLog<T> {
    pub fn len(&self) -> usize {
        self.links.len()
    }

    fn item(&self, link: &Link) -> (u64, u32, &T) {
        (link.key_hash, link.second, &self.changes[link.index as usize])
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, u32, &T)> {
        self.links.iter().map(|link| self.item(link))
    }

    /// The changes of all key hashes in the bucket of this key hash.
    pub fn near(&self, key_hash: u64) -> impl Iterator<Item = (u64, u32, &T)> {
        let links =
            self.links.iter_hash(hash(key_hash)).filter(move |link| (link.key_hash ^ key_hash) >> 48 == 0);
        links.map(|link| self.item(link))
    }

    fn index_of(&self, key_hash: u64, second: u32) -> Option<usize> {
        let link =
            self.links.find(hash(key_hash), |link| (link.key_hash, link.second) == (key_hash, second))?;
        Some(link.index as usize)
    }

    pub fn get(&self, key_hash: u64, second: u32) -> Option<&T> {
        self.changes.get(self.index_of(key_hash, second)?)
    }

    pub fn get_mut(&mut self, key_hash: u64, second: u32) -> Option<&mut T> {
        self.index_of(key_hash, second).and_then(|index| self.changes.get_mut(index))
    }

    /// Adds a change. The table must have none of this key hash and second.
    pub fn insert(&mut self, key_hash: u64, second: u32, change: T) {
        let index = self.free.pop().unwrap_or(self.changes.len() as u32);
        match self.changes.get_mut(index as usize) {
            Some(free) => *free = change,
            None => self.changes.push(change),
        }
        self.links
            .insert_unique(hash(key_hash), Link { key_hash, second, index }, |link| hash(link.key_hash));
    }

    pub fn remove(&mut self, key_hash: u64, second: u32) -> Option<T> {
        let found =
            self.links.find_entry(hash(key_hash), |link| (link.key_hash, link.second) == (key_hash, second));
        let (link, _) = found.ok()?.remove();
        self.free.push(link.index);
        self.changes.get(link.index as usize).copied()
    }

    /// Frees the memory that a burst of changes has left behind.
    pub fn shrink(&mut self) {
        if self.links.is_empty() || self.changes.len() > SHRINK_FROM.max(8 * self.len()) {
            let mut smaller = ChangeLog::default();
            self.iter().for_each(|(key_hash, second, change)| smaller.insert(key_hash, second, *change));
            *self = smaller;
        }
    }
}
