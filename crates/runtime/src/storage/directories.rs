//! Shares a storage path among concurrent processes. They use the path itself and its subdirectories `2`, `3`
//! and so on.
//!
//! A process locks the first free directory, and merges the stores of all other free directories into it.
//! Saved data is therefore found at the next start, whichever directory it was written to.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::files::{Directory, Files};
use super::{DiskStore, FILE, Failure};
use crate::error::Error;

/// Maximum processes that can share a storage path.
const DIRECTORIES_MAX: u32 = 1_024;
/// How long to wait for a storage directory that another process has locked. A process that was just killed
/// may release its port before it releases the directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The numbered directories of a storage path. Number 1 is the path itself.
pub(super) trait Directories {
    fn path(&self, number: u32) -> PathBuf;
    /// Creates the directory if necessary, and locks it. Fails with [`Failure::InUse`] if another member holds the
    /// lock.
    fn lock(&self, number: u32) -> Result<Box<dyn Files>, Failure>;
    /// Numbers of the directories that contain a store, in ascending order.
    fn with_stores(&self) -> io::Result<Vec<u32>>;
}

/// The directories on the real file system.
struct PathDirectories<'a>(&'a Path);

impl Directories for PathDirectories<'_> {
    fn path(&self, number: u32) -> PathBuf {
        if number == 1 { self.0.to_path_buf() } else { self.0.join(number.to_string()) }
    }

    fn lock(&self, number: u32) -> Result<Box<dyn Files>, Failure> {
        Ok(Box::new(Directory::lock(&self.path(number))?))
    }

    fn with_stores(&self) -> io::Result<Vec<u32>> {
        let mut with_stores = Vec::new();
        for found in fs::read_dir(self.0)? {
            let name = found?.file_name();
            let number = name.to_str().and_then(|name| name.parse::<u32>().ok()).unwrap_or(0);
            if (2..=DIRECTORIES_MAX).contains(&number) && self.path(number).join(FILE).exists() {
                with_stores.push(number);
            }
        }
        with_stores.sort_unstable();
        if self.0.join(FILE).exists() {
            with_stores.insert(0, 1);
        }
        Ok(with_stores)
    }
}

/// Opens or creates a member's store, and merges in what earlier processes saved under `path`. Blocks.
///
/// `is_shared` means that another process with the same configuration is running, so a locked directory is
/// expected.
///
/// # Errors
/// [`Error::Storage`] if the store is locked, read-only, on a full disk, corrupt, or from another version or
/// cluster. No data is changed then.
pub(crate) fn open(
    path: &Path,
    label: &str,
    is_shared: bool,
    tombstone_lifetime: Duration,
) -> Result<DiskStore, Error> {
    open_in(&PathDirectories(path), label, is_shared, tombstone_lifetime)
}

pub(super) fn open_in(
    directories: &dyn Directories,
    label: &str,
    is_shared: bool,
    tombstone_lifetime: Duration,
) -> Result<DiskStore, Error> {
    let (own, files) = lock_first_free(directories, is_shared)?;
    let mut store = DiskStore::open(directories.path(own).join(FILE), label, files)?;
    let with_stores =
        directories.with_stores().map_err(|error| Failure::from(error).at(&directories.path(1)))?;
    for number in with_stores.into_iter().filter(|number| *number != own) {
        let path = directories.path(number);
        let files = match directories.lock(number) {
            Ok(files) => files,
            // A running member uses this directory, and replicates its state through the cluster.
            Err(Failure::InUse) => continue,
            Err(failure) => return Err(failure.at(&path)),
        };
        let mut other = match DiskStore::open(path.join(FILE), label, files) {
            Ok(other) => other,
            Err(Error::Storage { cause: Failure::OtherCluster { .. }, .. }) => continue,
            Err(error) => return Err(error),
        };
        store.take_over(&mut other, tombstone_lifetime)?;
        other.remove().map_err(|failure| failure.at(&path))?;
    }
    Ok(store)
}

/// Locks the first free directory.
fn lock_first_free(directories: &dyn Directories, is_shared: bool) -> Result<(u32, Box<dyn Files>), Error> {
    let end = Instant::now() + LOCK_TIMEOUT;
    let mut number = 1;
    loop {
        match directories.lock(number) {
            Ok(files) => return Ok((number, files)),
            Err(failure) if failure != Failure::InUse => return Err(failure.at(&directories.path(number))),
            Err(_) if is_shared && number < DIRECTORIES_MAX => number += 1,
            Err(_) if !is_shared && Instant::now() < end => std::thread::sleep(LOCK_RETRY_INTERVAL),
            Err(failure) => return Err(failure.at(&directories.path(number))),
        }
    }
}
