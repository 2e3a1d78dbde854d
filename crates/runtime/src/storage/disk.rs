//! An in-memory disk for tests, with injectable I/O errors and power failures.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

use super::files::{Files, OpenFile};

/// An unsynced write: its offset and bytes.
#[derive(Clone, Debug)]
struct Change(usize, Vec<u8>);

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        let Change(at, part) = self;
        // Only a gap is filled with zeros: an unoptimised `resize` writes one byte at a time.
        bytes.resize(bytes.len().max(*at), 0);
        let (overwritten, appended) = part.split_at(part.len().min(bytes.len() - at));
        bytes[*at..at + overwritten.len()].copy_from_slice(overwritten);
        bytes.extend_from_slice(appended);
    }
}

#[derive(Clone, Debug, Default)]
struct Inode {
    contents: Vec<u8>,
    synced: Vec<u8>,
    unsynced: Vec<Change>,
}

impl Inode {
    fn change(&mut self, change: Change) {
        change.apply(&mut self.contents);
        self.unsynced.push(change);
    }
}

#[derive(Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    synced_names: Vec<BTreeMap<String, usize>>,
    is_full: bool,
    /// Limit on the total size of all files, or `None` for no limit.
    capacity: Option<usize>,
    /// Operations that succeed before one fails. With `is_permanent`, all later ones fail too.
    left: Option<u64>,
    is_permanent: bool,
}

impl State {
    fn free(&self) -> Option<usize> {
        let used: usize = self.names.values().map(|&inode| self.inodes[inode].contents.len()).sum();
        self.capacity.map(|capacity| capacity.saturating_sub(used))
    }

    fn try_change(&mut self) -> io::Result<()> {
        let fails = match &mut self.left {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        };
        if fails && !self.is_permanent {
            self.left = None;
        }
        if fails || self.is_full { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk(Arc<Mutex<State>>);

struct MemoryFile {
    disk: Disk,
    inode: usize,
}

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Sets whether the disk is full, in which case all modifications fail.
    pub(super) fn fill(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Limits the total size of all files.
    pub(super) fn resize(&self, capacity: usize) {
        self.state().capacity = Some(capacity);
    }

    /// Fails the operation that follows `changes` successful ones. With `is_permanent`, all later ones fail
    /// too.
    pub(super) fn fail_after(&self, changes: u64, is_permanent: bool) {
        let mut state = self.state();
        (state.left, state.is_permanent) = (Some(changes), is_permanent);
    }

    /// Simulates a process kill. Injected failures stop, and unsynced writes survive.
    pub(super) fn kill(&self) {
        let mut state = self.state();
        (state.left, state.is_permanent) = (None, false);
    }

    /// Simulates a power failure, which loses random parts of the unsynced data. `random(n)` must return a
    /// number in `0..n`.
    pub(super) fn lose_power(&self, mut random: impl FnMut(usize) -> usize) {
        let mut state = self.state();
        (state.left, state.is_permanent, state.is_full) = (None, false, false);
        let names = state.names.clone();
        state.synced_names.push(names);
        let kept = random(state.synced_names.len());
        state.names = state.synced_names.swap_remove(kept);
        state.synced_names = vec![state.names.clone()];
        for inode in &mut state.inodes {
            let mut bytes = std::mem::take(&mut inode.synced);
            for change in inode.unsynced.drain(..) {
                match (random(3), change) {
                    (0, _) => {}
                    (1, Change(at, part)) => {
                        let (from, to) = (random(part.len() + 1), random(part.len() + 1));
                        let (from, to) = (from.min(to), from.max(to));
                        Change(at + from, part[from..to].to_vec()).apply(&mut bytes);
                    }
                    (_, change) => change.apply(&mut bytes),
                }
            }
            (inode.contents, inode.synced) = (bytes.clone(), bytes);
        }
    }

    /// Length of a file, if it exists.
    pub(super) fn len(&self, name: &str) -> Option<usize> {
        let state = self.state();
        state.names.get(name).map(|&inode| state.inodes[inode].contents.len())
    }

    /// Appends to a file, creating it if necessary.
    pub(super) fn append(&self, name: &str, bytes: &[u8]) {
        let len = self.len(name).unwrap_or(0);
        if !self.state().names.contains_key(name) {
            drop(self.create(name).unwrap());
        }
        let mut state = self.state();
        let inode = state.names[name];
        Change(len, bytes.to_vec()).apply(&mut state.inodes[inode].contents);
        Change(len, bytes.to_vec()).apply(&mut state.inodes[inode].synced);
    }

    /// Truncates a file to `len`.
    pub(super) fn cut(&self, name: &str, len: usize) {
        let mut state = self.state();
        let inode = state.names[name];
        let inode = &mut state.inodes[inode];
        inode.contents.truncate(len);
        inode.synced.truncate(len);
    }
}

impl MemoryFile {
    fn act<T>(&self, act: impl FnOnce(&mut Inode) -> T) -> T {
        act(&mut self.disk.state().inodes[self.inode])
    }

    /// Returns the outcome of the next operation, and whether a failure is permanent.
    fn try_change(&self) -> (io::Result<()>, bool) {
        let mut state = self.disk.state();
        (state.try_change(), state.is_permanent)
    }
}

impl OpenFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.act(|inode| inode.contents.len() as u64))
    }
    fn read(&mut self, at: u64, out: &mut [u8]) -> io::Result<usize> {
        self.act(|inode| {
            let rest = inode.contents.get(at as usize..).unwrap_or_default();
            let bytes = rest.len().min(out.len());
            out[..bytes].copy_from_slice(&rest[..bytes]);
            Ok(bytes)
        })
    }
    fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let (tried, _) = self.try_change();
        // A failed write still stores half of its bytes.
        let part = if tried.is_ok() { bytes } else { &bytes[..bytes.len() / 2] };
        let (len, free) = (self.act(|inode| inode.contents.len()), self.disk.state().free());
        let room = free.map_or(usize::MAX, |free| (len + free).saturating_sub(at as usize));
        self.act(|inode| inode.change(Change(at as usize, part[..part.len().min(room)].to_vec())));
        if part.len() > room { Err(ErrorKind::StorageFull.into()) } else { tried }
    }
    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.try_change().0?;
        self.act(|inode| {
            inode.contents.truncate(len as usize);
            inode.synced.truncate(len as usize);
            inode.unsynced.retain(|Change(at, _)| (*at as u64) < len);
        });
        Ok(())
    }
    fn sync(&mut self) -> io::Result<()> {
        let (tried, is_permanent) = self.try_change();
        self.act(|inode| match (&tried, is_permanent) {
            (Ok(()), _) => {
                let unsynced = std::mem::take(&mut inode.unsynced);
                unsynced.iter().for_each(|change| change.apply(&mut inode.synced));
            }
            (Err(_), true) => {}
            // Like Linux, treat the lost writes as clean after a failed sync.
            (Err(_), false) => inode.unsynced.clear(),
        });
        tried
    }
}

impl Files for Disk {
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn OpenFile>>> {
        let inode = self.state().names.get(name).copied();
        Ok(inode.map(|inode| Box::new(MemoryFile { disk: self.clone(), inode }) as Box<dyn OpenFile>))
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn OpenFile>> {
        let mut state = self.state();
        state.try_change()?;
        state.inodes.push(Inode::default());
        let inode = state.inodes.len() - 1;
        state.change_names(|names| {
            names.insert(name.to_owned(), inode);
        });
        Ok(Box::new(MemoryFile { disk: self.clone(), inode }))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.try_change()?;
        state.change_names(|names| {
            let inode = names.remove(from).unwrap();
            names.insert(to.to_owned(), inode);
        });
        Ok(())
    }
    fn has(&self, name: &str) -> io::Result<bool> {
        Ok(self.len(name).is_some())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.try_change()?;
        state.change_names(|names| {
            names.remove(name);
        });
        Ok(())
    }
    fn sync(&self) -> io::Result<()> {
        let mut state = self.state();
        state.try_change()?;
        state.synced_names = vec![state.names.clone()];
        Ok(())
    }
    fn free_bytes(&self) -> Option<u64> {
        self.state().free().map(|free| free as u64)
    }
}

impl State {
    /// Modifies the directory. A power failure can restore any state since the directory was last synced.
    fn change_names(&mut self, change: impl FnOnce(&mut BTreeMap<String, usize>)) {
        if self.synced_names.is_empty() {
            self.synced_names.push(BTreeMap::new());
        }
        change(&mut self.names);
        let names = self.names.clone();
        self.synced_names.push(names);
    }
}
