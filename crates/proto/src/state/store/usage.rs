//! Finds what takes the store's memory: the usage of each key prefix, and the largest keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::Store;
use super::quotas::{Usage, namespace_of};
use super::table::Row;
use crate::shared::entry::{NAMESPACED, is_reserved};

/// Maximum entries that one step of a scan reads.
const ROWS_PER_STEP: usize = 2_048;
/// Maximum prefixes that a scan counts. When it has more, it forgets the smaller half.
const PREFIXES_MAX: usize = 4_096;
/// A key prefix ends with one of these bytes.
const SEPARATORS: [u8; 2] = *b"/:";

/// A key or key prefix, split from its namespace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ScannedName {
    pub namespace: Option<String>,
    /// `None` if the scan must not reveal the key.
    pub key: Option<String>,
}

/// A scan of the store in short steps. It is not a snapshot: each key is counted as its step finds it.
pub struct UsageScan {
    /// Only keys with this prefix are counted. It includes the prefix of their namespace.
    within: Vec<u8>,
    /// The namespaces whose keys may be revealed.
    visible: BTreeSet<Vec<u8>>,
    count: usize,
    /// The key hash at which the next step starts; `None` once the scan is complete.
    next: Option<u64>,
    prefixes: BTreeMap<Vec<u8>, Usage>,
    largest: BinaryHeap<Reverse<(usize, ScannedName)>>,
    is_approximate: bool,
}

impl UsageScan {
    /// Starts a scan for the `count` largest prefixes and keys among the keys that start with `within`.
    pub fn new(within: Vec<u8>, visible: BTreeSet<Vec<u8>>, count: usize) -> UsageScan {
        let (prefixes, largest) = Default::default();
        UsageScan { within, visible, count, next: Some(0), prefixes, largest, is_approximate: false }
    }

    pub fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// Whether there were too many prefixes to count all, so that each usage is a lower bound.
    pub fn is_approximate(&self) -> bool {
        self.is_approximate
    }

    /// The prefixes with the most bytes, largest first. Each extends `within` to the next separator. Keys
    /// without a further separator are counted under `within` itself.
    pub fn prefixes(&self) -> Vec<(ScannedName, Usage)> {
        let mut all: Vec<_> = self.prefixes.iter().collect();
        all.sort_by_key(|(_, usage)| Reverse(usage.bytes));
        all.into_iter().take(self.count).map(|(prefix, usage)| (split_name(prefix, true), *usage)).collect()
    }

    /// The keys with the most bytes of key and value, largest first.
    pub fn largest(&self) -> Vec<(ScannedName, usize)> {
        let sorted = self.largest.clone().into_sorted_vec();
        sorted.into_iter().map(|Reverse((bytes, name))| (name, bytes)).collect()
    }

    /// The length of a key's namespace prefix, or `None` if the key must stay secret.
    fn visible_from(&self, key: &[u8]) -> Option<usize> {
        match namespace_of(key) {
            Some(name) => self.visible.contains(name).then_some(NAMESPACED.len() + name.len() + 1),
            None => (!key.starts_with(NAMESPACED) && !is_reserved(key)).then_some(0),
        }
    }

    fn add(&mut self, row: &Row<'_>) {
        let visible_from = self.visible_from(row.key);
        // A count of the secret keys with a chosen prefix would reveal them byte by byte.
        if !row.key.starts_with(&self.within) || (visible_from.is_none() && !self.within.is_empty()) {
            return;
        }
        if !row.tombstone {
            self.add_to_largest(row, visible_from.is_some());
        }
        if let Some(start) = visible_from.map(|from| from.max(self.within.len())) {
            let separator = row.key.iter().skip(start).position(|byte| SEPARATORS.contains(byte));
            self.add_to_prefix(row.key.get(..separator.map_or(start, |at| start + at + 1)), row);
        }
    }

    fn add_to_largest(&mut self, row: &Row<'_>, is_visible: bool) {
        if self.largest.len() >= self.count {
            if self.largest.peek().is_none_or(|Reverse((smallest, _))| *smallest >= row.bytes()) {
                return;
            }
            self.largest.pop();
        }
        self.largest.push(Reverse((row.bytes(), split_name(row.key, is_visible))));
    }

    fn add_to_prefix(&mut self, prefix: Option<&[u8]>, row: &Row<'_>) {
        let prefix = prefix.unwrap_or_default();
        let count = |usage: &mut Usage| {
            usage.bytes += row.bytes();
            if row.tombstone {
                usage.tombstones += 1;
                usage.tombstone_bytes += row.bytes();
            } else {
                usage.entries += 1;
            }
        };
        if let Some(usage) = self.prefixes.get_mut(prefix) {
            return count(usage);
        }
        if self.prefixes.len() >= PREFIXES_MAX {
            self.forget_smaller_prefixes();
        }
        count(self.prefixes.entry(prefix.to_vec()).or_default());
    }

    fn forget_smaller_prefixes(&mut self) {
        let mut sizes: Vec<usize> = self.prefixes.values().map(|usage| usage.bytes).collect();
        let median = *sizes.select_nth_unstable(PREFIXES_MAX / 2).1;
        self.prefixes.retain(|_, usage| usage.bytes > median);
        self.is_approximate = true;
    }
}

fn split_name(key: &[u8], is_visible: bool) -> ScannedName {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let namespace = namespace_of(key);
    let start = namespace.map_or(0, |name| NAMESPACED.len() + name.len() + 1);
    ScannedName { namespace: namespace.map(text), key: key.get(start..).filter(|_| is_visible).map(text) }
}

impl Store {
    /// Runs the next step of a scan.
    pub fn continue_usage_scan(&self, scan: &mut UsageScan) {
        let Some(from) = scan.next else { return };
        let mut rows = self.pages.range(from, u64::MAX);
        rows.by_ref().take(ROWS_PER_STEP).for_each(|row| scan.add(&row));
        scan.next = rows.next().map(|row| row.key_hash);
    }

    /// The usage of each namespace that has entries. The empty name stands for the keys outside namespaces.
    pub fn usage_by_namespace(&self) -> Vec<(String, Usage)> {
        let mut all = self.quotas.usage();
        let rest = |total: usize, part: fn(&Usage) -> usize| {
            total.saturating_sub(all.iter().map(|(_, usage)| part(usage)).sum())
        };
        let root = Usage {
            entries: rest(self.pages.rows - self.tombstones, |usage| usage.entries),
            tombstones: rest(self.tombstones, |usage| usage.tombstones),
            bytes: rest(self.bytes, |usage| usage.bytes),
            ..Usage::default()
        };
        all.push((String::new(), root));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::config::Config;
    use crate::shared::member::MemberId;
    use crate::shared::record::RecordHasher;
    use crate::state::store::READS;
    use crate::time::{Mono, Now, Wall};

    const NOW: Now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000) };

    fn store_with(entries: impl IntoIterator<Item = (Vec<u8>, usize)>) -> Store {
        let mut store = Store::new(&Config::lan(), RecordHasher::new("store"));
        for (key, bytes) in entries {
            store.set(NOW, &key, vec![1; bytes].into(), None, MemberId(1)).unwrap();
        }
        store
    }

    fn name(namespace: Option<&str>, key: Option<&str>) -> ScannedName {
        ScannedName { namespace: namespace.map(str::to_owned), key: key.map(str::to_owned) }
    }

    #[test]
    fn each_step_reads_a_bounded_number_of_rows_and_large_prefixes_survive_many_small_ones() {
        let count = 3 * PREFIXES_MAX;
        let unique = (0..count).map(|n| (format!("{n:08}/x").into_bytes(), 1));
        let store = store_with(unique.chain((0..100).map(|n| (format!("big:{n:02}").into_bytes(), 94))));
        let (mut scan, mut steps) = (UsageScan::new(Vec::new(), BTreeSet::new(), 3), 0);
        while !scan.is_complete() {
            READS.set(0);
            store.continue_usage_scan(&mut scan);
            assert!((1..=ROWS_PER_STEP + 1).contains(&READS.get()) && scan.prefixes.len() <= PREFIXES_MAX);
            steps += 1;
        }
        assert_eq!((steps, scan.is_approximate()), ((count + 100).div_ceil(ROWS_PER_STEP), true));
        let usage = Usage { entries: 100, bytes: 10_000, ..Usage::default() };
        assert_eq!(scan.prefixes().first(), Some(&(name(None, Some("big:")), usage)));
        assert_eq!(scan.largest().iter().map(|(_, bytes)| *bytes).collect::<Vec<_>>(), [100; 3]);
    }

    #[test]
    fn no_prefix_reveals_a_key_of_a_hidden_namespace() {
        let secret = [NAMESPACED, b"sessions\0secret/1"].concat();
        let store = store_with([(secret.clone(), 10)]);
        for length in 0..=secret.len() {
            let mut scan = UsageScan::new(secret.iter().copied().take(length).collect(), BTreeSet::new(), 3);
            store.continue_usage_scan(&mut scan);
            let unnamed = (length == 0).then(|| (name(Some("sessions"), None), secret.len() + 10));
            assert_eq!((scan.prefixes(), scan.largest()), (Vec::new(), Vec::from_iter(unnamed)));
        }
    }
}
