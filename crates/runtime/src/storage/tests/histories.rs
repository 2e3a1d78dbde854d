//! Randomized tests of processes that share a storage path. They start concurrently, are killed at arbitrary
//! writes, and encounter corrupt file tails, full disks and power failures. Every flushed write must be
//! present at the next start.
//!
//! To run other seeds:
//!
//! ```text
//! HEARSAY_STORAGE_SEEDS=FIRST..END cargo test -p hearsay-runtime --lib storage::tests::histories
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hearsay_proto::entry::{Entry, Version};
use hearsay_proto::history::{Birth, Ranking};
use hearsay_proto::member::{Generation, Incarnation, MemberId};
use hearsay_proto::saved_rows::SavedCoverage;
use hearsay_proto::time::{Second, Stamp, Wall};
use hearsay_proto::wire::{CoverageRow, CoverageRows};

use super::crashes::{TestRng, kill};
use super::rows;
use crate::storage::directories::{Directories, open_in};
use crate::storage::disk::Disk;
use crate::storage::files::{Files, OpenFile};
use crate::storage::*;

const HOUR: u64 = 3_600_000;
const DAY: Duration = Duration::from_secs(86_400);

/// An in-memory directory and its lock.
#[derive(Clone, Default)]
struct MemoryDirectory {
    disk: Disk,
    is_locked: Arc<AtomicBool>,
}

struct Locked(MemoryDirectory);

impl Drop for Locked {
    fn drop(&mut self) {
        self.0.is_locked.store(false, Ordering::Relaxed);
    }
}

impl Files for Locked {
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn OpenFile>>> {
        self.0.disk.open(name)
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn OpenFile>> {
        self.0.disk.create(name)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.disk.rename(from, to)
    }
    fn has(&self, name: &str) -> io::Result<bool> {
        self.0.disk.has(name)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.disk.remove(name)
    }
    fn sync(&self) -> io::Result<()> {
        self.0.disk.sync()
    }
    fn free_bytes(&self) -> Option<u64> {
        self.0.disk.free_bytes()
    }
}

/// The numbered directories of an in-memory storage path.
#[derive(Default)]
struct MemoryDirectories(Mutex<BTreeMap<u32, MemoryDirectory>>);

impl MemoryDirectories {
    fn disks(&self) -> Vec<Disk> {
        self.0.lock().unwrap().values().map(|directory| directory.disk.clone()).collect()
    }
    fn disk(&self, number: u32) -> Disk {
        self.0.lock().unwrap().entry(number).or_default().disk.clone()
    }
}

impl Directories for MemoryDirectories {
    fn path(&self, number: u32) -> PathBuf {
        PathBuf::from(number.to_string())
    }
    fn lock(&self, number: u32) -> Result<Box<dyn Files>, Failure> {
        let directory = self.0.lock().unwrap().entry(number).or_default().clone();
        if directory.is_locked.swap(true, Ordering::Relaxed) {
            return Err(Failure::InUse);
        }
        Ok(Box::new(Locked(directory)))
    }
    fn with_stores(&self) -> io::Result<Vec<u32>> {
        let directories = self.0.lock().unwrap();
        Ok(directories
            .iter()
            .filter(|(_, directory)| directory.disk.len(FILE).is_some())
            .map(|(&n, _)| n)
            .collect())
    }
}

type State = BTreeMap<u64, Arc<Entry>>;

/// A simulated process and its in-memory state.
struct Instance {
    id: u64,
    store: DiskStore,
    state: State,
    unsaved: BTreeSet<u64>,
}

impl Instance {
    fn take(&mut self, key_hash: u64, entry: &Arc<Entry>) {
        if self.state.get(&key_hash).is_none_or(|held| held.version < entry.version) {
            self.state.insert(key_hash, Arc::clone(entry));
            self.unsaved.insert(key_hash);
        }
    }

    fn flush(&mut self, at: u64) -> Result<(), Failure> {
        let mut writes = vec![own(self.id, at)];
        let entry = |key_hash: &u64| self.state.get(key_hash).map(Arc::clone);
        writes.extend(self.unsaved.iter().map(|key_hash| match entry(key_hash) {
            Some(entry) => Write::Entry { key_hash: *key_hash, entry },
            None => Write::NoEntry { key_hash: *key_hash },
        }));
        self.store.write(&writes)?;
        self.unsaved.clear();
        Ok(())
    }
}

fn own(id: u64, at: u64) -> Write {
    Write::Own(Own {
        name: format!("m-{id}").into(),
        generation: Generation(id),
        id: MemberId(id),
        incarnation: Incarnation(0),
        clock: Stamp::at(Wall(at)),
        seen: Wall(at),
    })
}

fn entry(key_hash: u64, at: u64, writer: u64, bytes: usize) -> Arc<Entry> {
    Arc::new(Entry {
        key: Arc::from(format!("key{key_hash}").as_bytes()),
        value: vec![7; bytes].into(),
        version: Version { stamp: Stamp::at(Wall(at)), writer: MemberId(writer) },
        tombstone: bytes == 0,
        ttl_ms: None,
    })
}

fn state_of(store: &mut DiskStore) -> State {
    let held = rows(store).into_iter().filter_map(|row| match row {
        Write::Entry { key_hash, entry } => Some((key_hash, entry)),
        _ => None,
    });
    held.collect()
}

/// Counts the scenarios that occurred, so that the test can assert their coverage.
#[derive(Default, Debug)]
struct Coverage {
    overlaps: u32,
    refused: u32,
    cuts: u32,
    checked: u32,
}

struct World {
    directories: MemoryDirectories,
    instances: Vec<Instance>,
    flushed: BTreeMap<u64, Version>,
    at: u64,
    ids: u64,
    random: TestRng,
    coverage: Coverage,
}

impl World {
    fn play(seed: u64, coverage: Coverage) -> Coverage {
        let random = TestRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let mut world = World {
            directories: MemoryDirectories::default(),
            instances: Vec::new(),
            flushed: BTreeMap::new(),
            at: 100 * 24 * HOUR,
            ids: 0,
            random,
            coverage,
        };
        for _ in 0..60 {
            world.at += 1 + world.random.below(60_000) as u64;
            match world.random.below(12) {
                0..=2 if world.instances.len() < 4 => world.start(seed),
                3..=5 => world.write(),
                6..=8 => world.flush(),
                9 => world.end(false),
                10 => world.end(true),
                _ => world.lose_power(),
            }
        }
        while !world.instances.is_empty() {
            world.end(false);
        }
        world.start(seed);
        world.coverage
    }

    fn start(&mut self, seed: u64) {
        let fails = self.random.below(3) == 0;
        if fails {
            // The process is killed, or the disk is full, at some write during the start.
            let (changes, is_permanent) = (self.random.below(30) as u64, self.random.below(2) == 0);
            self.directories.disks().iter().for_each(|disk| disk.fail_after(changes, is_permanent));
        }
        self.ids += 1;
        let opened = open_in(&self.directories, "test", !self.instances.is_empty(), DAY);
        if fails {
            self.directories.disks().iter().for_each(Disk::kill);
        }
        let Ok(mut store) = opened else {
            assert!(fails, "seed {seed}: {}", opened.err().unwrap());
            self.coverage.refused += 1;
            return;
        };
        let state = state_of(&mut store);
        let mut instance = Instance { id: self.ids, store, state, unsaved: BTreeSet::new() };
        if let Some(other) = self.instances.first() {
            self.coverage.overlaps += 1;
            other.state.clone().iter().for_each(|(key_hash, entry)| instance.take(*key_hash, entry));
        }
        for (key_hash, version) in &self.flushed {
            let held = instance.state.get(key_hash).map(|entry| entry.version);
            assert!(held >= Some(*version), "seed {seed}: {key_hash} is {held:?}, not {version:?}");
            self.coverage.checked += 1;
        }
        for other in &mut self.instances {
            instance.state.iter().for_each(|(key_hash, entry)| other.take(*key_hash, entry));
        }
        // Like a real member, save the own row before peers learn of this instance.
        if instance.flush(self.at).is_ok() {
            self.instances.push(instance);
        }
    }

    fn write(&mut self) {
        if self.instances.is_empty() {
            return;
        }
        let (writer, key_hash) = (self.random.below(self.instances.len()), self.random.below(20) as u64);
        let bytes = [0, 10, 10, 100_000][self.random.below(4)];
        let entry = entry(key_hash, self.at, self.instances[writer].id, bytes);
        self.instances.iter_mut().for_each(|instance| instance.take(key_hash, &entry));
    }

    fn flush(&mut self) {
        if self.instances.is_empty() {
            return;
        }
        let at = self.random.below(self.instances.len());
        let instance = &mut self.instances[at];
        if instance.flush(self.at).is_ok() {
            self.flushed.extend(instance.state.iter().map(|(key_hash, entry)| (*key_hash, entry.version)));
        }
    }

    /// Stops a random process, either gracefully or by killing it during a flush.
    fn end(&mut self, is_killed: bool) {
        if self.instances.is_empty() {
            return;
        }
        let at = self.random.below(self.instances.len());
        let mut instance = self.instances.swap_remove(at);
        if !is_killed {
            return instance.flush(self.at).unwrap();
        }
        self.coverage.cuts += 1;
        let changes = self.random.below(5) as u64;
        self.directories.disks().iter().for_each(|disk| disk.fail_after(changes, true));
        drop(instance.flush(self.at));
        kill(instance.store);
        self.directories.disks().iter().for_each(Disk::kill);
        if self.random.below(2) == 0 {
            // A crash of the file system may leave garbage after the last batch.
            let garbage = vec![self.random.below(256) as u8; self.random.below(5_000)];
            let disks = self.directories.disks();
            disks.iter().filter(|disk| disk.len(FILE).is_some()).for_each(|disk| disk.append(FILE, &garbage));
        }
    }

    fn lose_power(&mut self) {
        self.instances.drain(..).for_each(|instance| kill(instance.store));
        for disk in self.directories.disks() {
            disk.lose_power(|end| self.random.below(end));
        }
    }
}

#[test]
fn slow_flushed_writes_of_all_processes_survive_restarts() {
    let chosen = std::env::var("HEARSAY_STORAGE_SEEDS").unwrap_or_else(|_| "0..150".to_owned());
    let (first, end) = chosen.split_once("..").unwrap();
    let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
    let coverage = seeds.fold(Coverage::default(), |coverage, seed| World::play(seed, coverage));
    assert!(
        coverage.overlaps > 50 && coverage.refused > 20 && coverage.cuts > 50 && coverage.checked > 1_000,
        "{coverage:?}"
    );
}

/// Writes the store that a process would leave behind if it exited at time `at`.
fn leave(
    directories: &MemoryDirectories,
    number: u32,
    id: u64,
    at: u64,
    synced: &[(u64, u64)],
    entries: &[Arc<Entry>],
) {
    let disk = directories.disk(number);
    let mut store = DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk)).unwrap();
    let second = |at: u64| Second((at / 1_000) as u32);
    let synced = synced.iter().map(|(id, at)| (MemberId(*id), second(*at))).collect();
    let mut writes = vec![own(id, at), Write::History(synced)];
    writes.extend(entries.iter().map(|entry| {
        let key_hash =
            entry.key[3..].iter().fold(0, |key_hash, digit| key_hash * 10 + u64::from(digit - b'0'));
        Write::Entry { key_hash, entry: Arc::clone(entry) }
    }));
    store.write(&writes).unwrap();
}

#[test]
fn merging_stores_removes_and_saves_only_the_values_that_one_has_had() {
    let old = 100 * 24 * HOUR;
    let (deleted, missed) = (entry(1, old - 2 * HOUR, 1, 10), entry(2, old - HOUR, 1, 10));
    for (left, is_in_part) in [(1, false), (2, false), (1, true), (2, true)] {
        let directories = MemoryDirectories::default();
        leave(&directories, left, 1, old, &[], &[Arc::clone(&deleted), Arc::clone(&missed)]);
        leave(&directories, 3 - left, 2, 2 * old, &[(1, old)], &[]);
        let writers = vec![CoverageRow { id: 1, until: deleted.version.stamp, used: Second(0) }];
        let saved = SavedCoverage { process: 2, rows: CoverageRows { writers, ..Default::default() } };
        let empty = SavedCoverage { process: 2, ..Default::default() };
        let (head, saved) = if is_in_part { (empty, saved) } else { (saved, empty) };
        let disk = Box::new(directories.disk(3 - left));
        DiskStore::open(PathBuf::from("disk"), "test", disk)
            .unwrap()
            .write(&[Write::CoveragePart { number: 0, saved }, Write::Coverage(head)])
            .unwrap();
        let mut store = open_in(&directories, "test", false, DAY).unwrap();
        assert_eq!(state_of(&mut store).into_keys().collect::<Vec<_>>(), [2], "outdated directory {left}");
        assert_eq!(store.deleted_values, 1);
        assert!(matches!(store.discard_file, Some(Ok(_))));
    }
}

#[test]
fn merging_an_outdated_store_keeps_its_unreplicated_keys_and_resurrects_no_deleted_key() {
    let old = 100 * 24 * HOUR;
    let long_after = old + 60 * 24 * HOUR;
    let (deleted, unknown) = (entry(1, old - HOUR, 1, 10), entry(2, old + 1_000, 1, 10));
    let shared = entry(3, old - HOUR, 1, 10);
    for left in [1, 2] {
        let directories = MemoryDirectories::default();
        // Both processes were in sync until `old`. The one in directory `left` then wrote once more and
        // exited.
        let all = [Arc::clone(&deleted), Arc::clone(&unknown), Arc::clone(&shared)];
        leave(&directories, left, 1, old + 2_000, &[], &all);
        leave(&directories, 3 - left, 2, long_after, &[(1, old)], &[Arc::clone(&shared)]);
        let mut store = open_in(&directories, "test", false, DAY).unwrap();
        assert_eq!(state_of(&mut store).into_keys().collect::<Vec<_>>(), [2, 3], "outdated directory {left}");
        assert_eq!(store.own().unwrap().unwrap().generation, Generation(2));
        assert_eq!(directories.with_stores().unwrap(), [1]);
    }
}

#[test]
fn merging_stores_keeps_the_established_value_and_saves_the_young_update() {
    let born = 100 * 24 * HOUR;
    let mut young = Ranking::new(DAY, false);
    young.continue_from(Birth::of_group(born << 16));
    let (established, update) = (entry(1, born - HOUR, 1, 10), entry(1, born + 1_000, 2, 3));
    let update = Arc::new(Entry { version: young.mark(update.version, None), ..Entry::clone(&update) });
    for (number, seen, winner) in [(1, 2_000, &established), (2, 2_000, &established), (2, HOUR, &update)] {
        let directories = MemoryDirectories::default();
        leave(&directories, number, 1, born, &[], &[Arc::clone(&established)]);
        leave(&directories, 3 - number, 2, born + seen, &[], &[Arc::clone(&update)]);
        let mut store = open_in(&directories, "test", false, DAY).unwrap();
        assert_eq!(state_of(&mut store)[&1], *winner, "directory {number}, {seen} ms");
        let mut backup = [0; 1_024];
        if let Some(mut file) = store.files.open("discarded-1.backup").unwrap() {
            file.read(0, &mut backup).unwrap();
        }
        let is_saved = String::from_utf8_lossy(&backup).contains(r#"{"key":"key1","base64":"BwcH"}"#);
        let is_discarded = *winner == established;
        assert_eq!((is_saved, store.discarded_updates), (is_discarded, u64::from(is_discarded)));
    }
}

#[test]
fn open_skips_a_subdirectory_of_another_cluster_and_rejects_a_corrupt_one() {
    let directories = MemoryDirectories::default();
    let other = DiskStore::open(PathBuf::from("2"), "other", Box::new(directories.disk(2))).unwrap();
    drop(other);
    drop(open_in(&directories, "test", false, DAY).unwrap());
    assert_eq!(directories.with_stores().unwrap(), [1, 2]);
    directories.disk(3).append(FILE, b"no store");
    let refused = open_in(&directories, "test", false, DAY).err().unwrap().to_string();
    let file = directories.path(3).join(FILE).display().to_string();
    assert!(refused.contains("damaged") && refused.contains(&file), "{refused}");
}
