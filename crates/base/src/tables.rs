//! Helpers for tables that have a maximum size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::time::Mono;

/// Ensures that `key` fits in a table of at most `max` entries. If the table is full and lacks the key,
/// evicts the entry with the smallest `age` and returns it.
pub fn make_room<K: Ord + Copy, V, A: Ord>(
    table: &mut BTreeMap<K, V>,
    key: &K,
    max: usize,
    age: impl Fn(&V) -> A,
) -> Option<(K, V)> {
    if table.len() < max || table.contains_key(key) {
        return None;
    }
    let oldest = table.iter().min_by_key(|(_, value)| age(value)).map(|(key, _)| *key)?;
    table.remove_entry(&oldest)
}

/// Like `BTreeMap::remove`, but frees the table's memory once it is empty. The standard library keeps a node
/// for eleven entries, and an idle member has many tables that are nearly always empty.
pub fn remove_and_shrink<K: Ord, V>(table: &mut BTreeMap<K, V>, key: &K) -> Option<V> {
    let value = table.remove(key);
    if table.is_empty() {
        *table = BTreeMap::new();
    }
    value
}

/// A map in which each item has a due time. An item due at [`Mono::FAR`] is never due.
#[derive(Debug)]
pub struct Timed<K, V> {
    items: BTreeMap<K, (Mono, V)>,
    due: BTreeSet<(Mono, K)>,
}

impl<K, V> Default for Timed<K, V> {
    fn default() -> Timed<K, V> {
        Timed { items: BTreeMap::new(), due: BTreeSet::new() }
    }
}

impl<K: Ord + Copy, V> Timed<K, V> {
    pub fn insert(&mut self, key: K, at: Mono, value: V) {
        if let Some((old, _)) = self.items.insert(key, (at, value)) {
            self.due.remove(&(old, key));
        }
        self.due.insert((at, key));
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (at, value) = remove_and_shrink(&mut self.items, key)?;
        self.due.remove(&(at, *key));
        Some(value)
    }

    pub fn contains(&self, key: &K) -> bool {
        self.items.contains_key(key)
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.items.get(key).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.items.get_mut(key).map(|(_, value)| value)
    }

    /// When an item is due; [`Mono::FAR`] if it is not in the table.
    pub fn due(&self, key: &K) -> Mono {
        self.items.get(key).map_or(Mono::FAR, |(at, _)| *at)
    }

    /// Changes when an item is due.
    pub fn set_due(&mut self, key: K, to: Mono) {
        if let Some((at, _)) = self.items.get_mut(&key)
            && *at != to
        {
            self.due.remove(&(*at, key));
            self.due.insert((to, key));
            *at = to;
        }
    }

    /// Moves an item's due time forward to `to`, unless it is already due earlier.
    pub fn hasten(&mut self, key: K, to: Mono) {
        self.set_due(key, to.min(self.due(&key)));
    }

    /// The items with their keys, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.items.iter().map(|(key, (_, value))| (key, value))
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// When the next item is due.
    pub fn deadline(&self) -> Mono {
        self.due.first().map_or(Mono::FAR, |(at, _)| *at)
    }

    /// The key of the earliest item that is due. The caller must remove or reschedule it.
    pub fn next_due(&self, now: Mono) -> Option<K> {
        self.due.first().filter(|(at, _)| *at <= now).map(|(_, key)| *key)
    }

    /// Removes the earliest item that is due, and returns it with its key and due time.
    pub fn take_due(&mut self, now: Mono) -> Option<(K, Mono, V)> {
        let key = self.next_due(now)?;
        let (at, value) = remove_and_shrink(&mut self.items, &key)?;
        self.due.remove(&(at, key));
        Some((key, at, value))
    }
}

/// A bounded map whose entries expire after a fixed TTL. When it is full, the oldest entry is evicted.
#[derive(Clone)]
pub struct Recent<K, V = ()> {
    entries: BTreeMap<K, (Mono, V)>,
    max: usize,
    ttl: Duration,
}

impl<K: Ord + Copy, V> Recent<K, V> {
    pub fn new(max: usize, ttl: Duration) -> Recent<K, V> {
        Recent { entries: BTreeMap::new(), max, ttl }
    }

    pub fn insert(&mut self, now: Mono, key: K, value: V) {
        make_room(&mut self.entries, &key, self.max, |(at, _)| *at);
        self.entries.insert(key, (now, value));
    }

    pub fn contains(&self, now: Mono, key: &K) -> bool {
        self.entries.get(key).is_some_and(|(at, _)| self.is_current(now, *at))
    }

    /// The entries that have not expired, by key.
    pub fn iter(&self, now: Mono) -> impl Iterator<Item = (&K, &V)> {
        let current = self.entries.iter().filter(move |(_, (at, _))| self.is_current(now, *at));
        current.map(|(key, (_, value))| (key, value))
    }

    /// Removes an entry, even if it has expired.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.entries.remove(key).map(|(_, value)| value)
    }

    /// Returns `name`, the number of entries and the capacity, for audits of table sizes.
    pub fn size(&self, name: &'static str) -> (&'static str, usize, usize) {
        (name, self.entries.len(), self.max)
    }

    /// Whether an entry that was inserted at `at` has not expired.
    fn is_current(&self, now: Mono, at: Mono) -> bool {
        at + self.ttl > now
    }
}

impl<K: Ord + Copy> Recent<K> {
    /// Inserts a key unless it has an unexpired entry. Returns whether it was inserted.
    pub fn insert_new(&mut self, now: Mono, key: K) -> bool {
        let first = !self.contains(now, &key);
        if first {
            self.insert(now, key, ());
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(secs: u64) -> Mono {
        Mono(secs * 1_000_000_000)
    }

    #[test]
    fn make_room_evicts_the_oldest_entry_only_for_a_new_key() {
        let mut table = BTreeMap::from([(1, 30), (2, 10), (3, 20)]);
        assert_eq!(make_room(&mut table, &4, 4, |at| *at), None, "there is room");
        assert_eq!(make_room(&mut table, &1, 3, |at| *at), None, "the key is there");
        assert_eq!(make_room(&mut table, &4, 3, |at| *at).map(|(key, _)| key), Some(2));
        assert_eq!(table, BTreeMap::from([(1, 30), (3, 20)]));
    }

    #[test]
    fn remove_and_shrink_removes_only_the_given_key() {
        let mut table = BTreeMap::from([(1, 'a'), (2, 'b')]);
        assert_eq!(remove_and_shrink(&mut table, &3), None);
        assert_eq!(remove_and_shrink(&mut table, &1), Some('a'));
        assert_eq!(table, BTreeMap::from([(2, 'b')]));
        assert_eq!(remove_and_shrink(&mut table, &2), Some('b'));
        assert_eq!(remove_and_shrink(&mut table, &2), None);
        table.insert(4, 'd');
        assert_eq!(table, BTreeMap::from([(4, 'd')]), "an emptied table takes new entries");
    }

    #[test]
    fn timed_orders_items_by_their_current_due_time() {
        let mut timed = Timed::default();
        for (key, at_s) in [('a', 3), ('b', 1), ('c', 2)] {
            timed.insert(key, at(at_s), ());
        }
        timed.set_due('b', at(5));
        timed.insert('c', at(4), ());
        assert_eq!(
            (timed.deadline(), timed.next_due(at(2)), timed.next_due(at(3))),
            (at(3), None, Some('a'))
        );
        timed.remove(&'a');
        timed.remove(&'c');
        assert_eq!((timed.deadline(), timed.len()), (at(5), 1));
        timed.hasten('b', at(7));
        assert_eq!(timed.take_due(at(4)), None);
        assert_eq!(timed.take_due(at(6)), Some(('b', at(5), ())));
        timed.insert('b', at(5), ());
        timed.hasten('b', at(3));
        assert_eq!(timed.deadline(), at(3));
        timed.set_due('b', Mono::FAR);
        assert_eq!((timed.deadline(), timed.next_due(at(9))), (Mono::FAR, None));
    }

    #[test]
    fn recent_entries_expire_and_reinserting_restarts_the_ttl() {
        let mut recent = Recent::new(8, Duration::from_secs(10));
        recent.insert(at(1), 'a', 1);
        assert!(recent.contains(at(10), &'a'));
        assert!(!recent.contains(at(11), &'a'));
        recent.insert(at(11), 'a', 2);
        recent.insert(at(12), 'b', 3);
        assert_eq!(recent.iter(at(20)).collect::<Vec<_>>(), [(&'a', &2), (&'b', &3)]);
        assert_eq!(recent.iter(at(21)).collect::<Vec<_>>(), [(&'b', &3)]);
        assert_eq!(recent.remove(&'a'), Some(2), "expired entries can still be removed");
        assert_eq!(recent.size("letters"), ("letters", 1, 8));
    }

    #[test]
    fn recent_evicts_the_oldest_entry_when_full() {
        let mut recent = Recent::new(2, Duration::from_secs(100));
        for (second, key) in [(1, 'a'), (2, 'b'), (3, 'a'), (4, 'c')] {
            recent.insert(at(second), key, ());
        }
        let keys: Vec<char> = recent.iter(at(5)).map(|(key, ())| *key).collect();
        assert_eq!(keys, ['a', 'c'], "reinserting a made b the oldest");
    }

    #[test]
    fn insert_new_rejects_a_key_until_it_expires() {
        let mut recent = Recent::new(8, Duration::from_secs(10));
        assert!(recent.insert_new(at(1), 'a'));
        assert!(!recent.insert_new(at(10), 'a'), "a rejected insert does not restart the TTL");
        assert!(recent.insert_new(at(11), 'a'));
        assert!(recent.insert_new(at(11), 'b'));
    }
}
