//! Shares a storage path among concurrent processes. They use the path itself and its subdirectories `2`, `3`
//! and so on.
//!
//! A process locks the first free directory, and merges the stores of all other free directories into it.
//! Saved data is therefore found at the next start, whichever directory it was written to.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::files::{Files, Folder, IN_USE};
use super::{DiskStore, FILE, Failure};
use crate::error::Error;

/// Maximum processes that can share a storage path.
const SHARED_MAX: u32 = 1_024;
/// How long to wait for a locked directory. A process that was just killed may release its port before its
/// lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The numbered directories of a storage path. Number 1 is the path itself.
pub(super) trait Folders {
    fn path(&self, number: u32) -> PathBuf;
    /// Creates the directory if necessary, and locks it. Fails with [`IN_USE`] if another member holds the
    /// lock.
    fn lock(&self, number: u32) -> Result<Box<dyn Files>, Failure>;
    /// Numbers of the directories that contain a store, in ascending order.
    fn filled(&self) -> io::Result<Vec<u32>>;
}

/// The directories on the real file system.
struct PathFolders<'a>(&'a Path);

impl Folders for PathFolders<'_> {
    fn path(&self, number: u32) -> PathBuf {
        if number == 1 { self.0.to_path_buf() } else { self.0.join(number.to_string()) }
    }

    fn lock(&self, number: u32) -> Result<Box<dyn Files>, Failure> {
        Ok(Box::new(Folder::lock(&self.path(number))?))
    }

    fn filled(&self) -> io::Result<Vec<u32>> {
        let mut filled = Vec::new();
        for found in fs::read_dir(self.0)? {
            let name = found?.file_name();
            let number = name.to_str().and_then(|name| name.parse::<u32>().ok()).unwrap_or(0);
            if (2..=SHARED_MAX).contains(&number) && self.path(number).join(FILE).exists() {
                filled.push(number);
            }
        }
        filled.sort_unstable();
        if self.0.join(FILE).exists() {
            filled.insert(0, 1);
        }
        Ok(filled)
    }
}

/// Opens or creates a member's store, and merges in what earlier processes saved under `path`. Blocks.
///
/// `is_shared` means that another process with the same configuration is running, so a locked directory is
/// expected.
///
/// # Errors
/// [`Error::Storage`] if the store is locked, read-only, on a full disk, corrupt, or from another version or
/// cluster. No file is changed then.
pub(crate) fn open(
    path: &Path,
    label: &str,
    is_shared: bool,
    tombstone_lifetime: Duration,
) -> Result<DiskStore, Error> {
    open_in(&PathFolders(path), label, is_shared, tombstone_lifetime)
}

pub(super) fn open_in(
    folders: &dyn Folders,
    label: &str,
    is_shared: bool,
    tombstone_lifetime: Duration,
) -> Result<DiskStore, Error> {
    let (own, files) = lock_own(folders, is_shared)?;
    let mut store = DiskStore::open(folders.path(own).join(FILE), label, files)?;
    let filled = folders.filled().map_err(|error| Failure::from(error).at(&folders.path(1)))?;
    for number in filled.into_iter().filter(|number| *number != own) {
        let path = folders.path(number);
        let files = match folders.lock(number) {
            Ok(files) => files,
            // A running member uses this directory, and replicates its state through the cluster.
            Err(failure) if failure.0 == IN_USE => continue,
            Err(failure) => return Err(failure.at(&path)),
        };
        let mut other = match DiskStore::open(path.join(FILE), label, files) {
            Ok(other) => other,
            Err(Error::Storage { cause, .. }) if cause.starts_with(super::log::OTHER_CLUSTER) => continue,
            Err(error) => return Err(error),
        };
        store.take_over(&mut other, tombstone_lifetime)?;
        other.remove().map_err(|failure| failure.at(&path))?;
    }
    Ok(store)
}

/// Locks the first free directory.
fn lock_own(folders: &dyn Folders, is_shared: bool) -> Result<(u32, Box<dyn Files>), Error> {
    let end = Instant::now() + LOCK_TIMEOUT;
    let mut number = 1;
    loop {
        match folders.lock(number) {
            Ok(files) => return Ok((number, files)),
            Err(failure) if failure.0 != IN_USE => return Err(failure.at(&folders.path(number))),
            Err(_) if is_shared && number < SHARED_MAX => number += 1,
            Err(_) if !is_shared && Instant::now() < end => std::thread::sleep(LOCK_RETRY_INTERVAL),
            Err(failure) => return Err(failure.at(&folders.path(number))),
        }
    }
}
