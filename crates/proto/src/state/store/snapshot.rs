//! Point-in-time snapshots for backups. A snapshot is read in pages while writes continue. It is
//! copy-on-write, so it holds only the old entries of keys that change before the reader reaches them.
//!
//! A plain scan would not do for counters: a fold between two pages could delete parts after their old base
//! was read.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Store;
use super::table::Row;
use crate::shared::entry::{Entry, Key, is_ephemeral_ttl};
use crate::time::Now;

/// Maximum snapshots open concurrently.
const OPEN_SNAPSHOTS_MAX: usize = 4;
/// A snapshot is abandoned when its copies of overwritten entries exceed this size.
const PRESERVED_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 256 << 20 };
/// Approximate memory for a snapshot's copy of one overwritten entry, excluding its key and value.
const PRESERVED_OVERHEAD_BYTES: usize = 160;
/// Maximum keys visited to build one page of a snapshot. Limits how long the engine's mutex is held.
const PAGE_KEYS_MAX: usize = if cfg!(test) { 8 } else { 1_024 };
/// A page of a snapshot is complete once its keys and values reach this size.
const PAGE_BYTES: usize = 1 << 20;

/// Consecutive entries of a snapshot, in key order.
#[derive(Debug)]
pub struct SnapshotPage {
    /// The entries of this page. The list may be empty even though more pages follow.
    pub entries: Vec<Arc<Entry>>,
    pub is_last: bool,
}

/// The open snapshots of a store.
#[derive(Default)]
pub(super) struct Snapshots {
    open: Vec<Snapshot>,
    last_id: u32,
}

struct Snapshot {
    id: u32,
    at: Now,
    /// The last key that the reader has passed.
    after: Option<Key>,
    /// For each key that changed before the reader reached it, the entry that the key had when the snapshot
    /// was opened. `None` if the key was not part of the snapshot.
    preserved: BTreeMap<Key, Option<Arc<Entry>>>,
    preserved_bytes: usize,
}

impl Snapshots {}

fn preserved_bytes(key: &[u8], entry: Option<&Arc<Entry>>) -> usize {
    PRESERVED_OVERHEAD_BYTES + key.len() + entry.map_or(0, |entry| entry.value.len())
}

impl Store {
    /// Opens a snapshot of all values except ephemeral ones, including those of namespaces. Returns its ID,
    /// or None if too many are open.
    pub fn open_snapshot(&mut self, now: Now) -> Option<u32> {
        let Snapshots { open, last_id } = &mut self.snapshots;
        if open.len() >= OPEN_SNAPSHOTS_MAX {
            return None;
        }
        *last_id = last_id.wrapping_add(1);
        open.push(Snapshot {
            id: *last_id,
            at: now,
            after: None,
            preserved: BTreeMap::new(),
            preserved_bytes: 0,
        });
        Some(*last_id)
    }

    /// Frees a snapshot.
    pub fn close_snapshot(&mut self, id: u32) {
        self.snapshots.open.retain(|snapshot| snapshot.id != id);
    }

    /// The next page of a snapshot. None if it was closed, or abandoned because too much has changed.
    pub fn read_snapshot(&mut self, id: u32) -> Option<SnapshotPage> {
        let index = self.snapshots.open.iter().position(|snapshot| snapshot.id == id)?;
        let mut snapshot = self.snapshots.open.swap_remove(index);
        let page = self.next_page(&mut snapshot);
        self.snapshots.open.push(snapshot);
        Some(page)
    }

    /// Builds the snapshot's next page from the current entries. For keys that have changed since the
    /// snapshot was opened, it uses the saved copies instead.
    fn next_page(&self, snapshot: &mut Snapshot) -> SnapshotPage {
        let from = snapshot.after.clone();
        let mut rows = self.keys.scan(&self.pages, b"", from.as_deref()).peekable();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for _ in 0..PAGE_KEYS_MAX {
            let first = snapshot.preserved.first_entry();
            let (key, entry) = match first.filter(|old| rows.peek().is_none_or(|row| &**old.key() <= row.key))
            {
                Some(old) => {
                    let (key, entry) = old.remove_entry();
                    rows.next_if(|row| row.key == &*key);
                    snapshot.preserved_bytes -= preserved_bytes(&key, entry.as_ref());
                    (key, entry)
                }
                None => match rows.next() {
                    Some(row) => (Key::from(row.key), self.snapshot_entry(snapshot.at, &row)),
                    None => return SnapshotPage { entries, is_last: true },
                },
            };
            bytes += entry.as_ref().map_or(0, |entry| key.len() + entry.value.len());
            entries.extend(entry);
            snapshot.after = Some(key);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        SnapshotPage { entries, is_last: false }
    }

    fn snapshot_entry(&self, at: Now, row: &Row<'_>) -> Option<Arc<Entry>> {
        (!self.has_expired(at, row) && !is_ephemeral_ttl(row.ttl_ms)).then(|| row.entry())
    }

    /// Copies the key's current entry into each open snapshot that has not read the key yet. Must be called
    /// before the entry is added or replaced.
    pub(super) fn preserve_for_snapshots(&mut self, key: &Key) {
        if self.snapshots.open.is_empty() {
            return;
        }
        let mut open = std::mem::take(&mut self.snapshots.open);
        open.retain_mut(|snapshot| {
            let is_unread = snapshot.after.as_ref().is_none_or(|after| key > after);
            if is_unread && !snapshot.preserved.contains_key(key) {
                let entry = self.row_of(key).and_then(|row| self.snapshot_entry(snapshot.at, &row));
                snapshot.preserved_bytes += preserved_bytes(key, entry.as_ref());
                snapshot.preserved.insert(key.clone(), entry);
            }
            snapshot.preserved_bytes <= PRESERVED_BYTES_MAX
        });
        self.snapshots.open = open;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use crate::shared::config::Config;
    use crate::shared::entry::{NAMESPACED, Version, ephemeral_ttl_ms};
    use crate::shared::member::MemberId;
    use crate::shared::record::RecordHasher;
    use crate::time::{Mono, Wall};

    const ME: MemberId = MemberId(1);

    fn at(ms: u64) -> Now {
        Now { mono: Mono(ms * 1_000_000), wall: Wall(1_700_000_000_000 + ms) }
    }

    fn store() -> Store {
        Store::new(&Config::lan(), RecordHasher::new("snapshot"))
    }

    /// Writes, deletes and expires random keys.
    fn churn(store: &mut Store, rng: &mut Rng, ms: &mut u64, steps: usize) {
        for _ in 0..steps {
            *ms += 1;
            let prefix = if rng.u64().is_multiple_of(3) { [NAMESPACED, b"n\0"].concat() } else { Vec::new() };
            let key = [prefix, format!("k{}", rng.u64() % 60).into_bytes()].concat();
            let value: Arc<[u8]> = ms.to_string().as_bytes().into();
            match rng.u64() % 5 {
                0 => drop(store.delete(at(*ms), &key, ME).unwrap()),
                1 => drop(store.set(at(*ms), &key, value, Some(1 + rng.u64() % 200), ME).unwrap()),
                2 => {
                    let version = Version { stamp: store.clock.issue(at(*ms).wall), writer: ME };
                    let ttl_ms = Some(ephemeral_ttl_ms(60_000));
                    store
                        .write(at(*ms), Entry { key: key.into(), value, version, tombstone: false, ttl_ms })
                        .unwrap();
                }
                _ => drop(store.set(at(*ms), &key, value, None, ME).unwrap()),
            }
            store.handle_timeout(at(*ms));
        }
    }

    #[test]
    fn snapshots_show_the_state_at_their_start_while_keys_change() {
        for seed in 0..20 {
            let (mut store, mut rng, mut ms) = (store(), Rng::from_number(seed), 0);
            let mut readers = Vec::new();
            for _ in 0..2 {
                churn(&mut store, &mut rng, &mut ms, 150);
                let mut expected = store.scan(at(ms), b"", None, usize::MAX);
                expected.extend(store.scan(at(ms), NAMESPACED, None, usize::MAX));
                expected.retain(|entry| !entry.is_ephemeral());
                assert!(expected.len() > 2 * PAGE_KEYS_MAX);
                readers.push((store.open_snapshot(at(ms)).unwrap(), expected, Vec::new()));
            }
            while !readers.is_empty() {
                readers.retain_mut(|(id, expected, read)| {
                    churn(&mut store, &mut rng, &mut ms, 10);
                    let page = store.read_snapshot(*id).unwrap();
                    read.extend(page.entries);
                    assert!(!page.is_last || read == expected, "seed {seed}");
                    !page.is_last
                });
            }
        }
    }

    #[test]
    fn snapshots_are_limited_in_number_and_memory() {
        let mut store = store();
        let large: Arc<[u8]> = vec![1; PRESERVED_BYTES_MAX / 2].into();
        for key in [b"a", b"b", b"c"] {
            store.set(at(0), key, large.clone(), None, ME).unwrap();
        }
        let ids: Vec<u32> = std::iter::from_fn(|| store.open_snapshot(at(1))).collect();
        assert_eq!(ids.len(), OPEN_SNAPSHOTS_MAX);
        assert_eq!(store.read_snapshot(ids[0]).unwrap().entries.len(), 2);
        for key in [b"b", b"c"] {
            store.delete(at(2), key, ME).unwrap();
        }
        assert!(store.read_snapshot(ids[1]).is_none());
        assert_eq!(store.read_snapshot(ids[0]).unwrap().entries[0].value, large);
        store.close_snapshot(ids[0]);
        assert!(store.read_snapshot(ids[0]).is_none());
    }
}
