//! The file system interface of a store, and its real implementation.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use super::{FILE, Failure};

/// Name of the lock file. The process that locks this file owns the directory. The file is empty and never
/// removed.
pub(super) const LOCK: &str = "hearsay.lock";

/// One open file.
pub(super) trait OpenFile: Send {
    fn len(&self) -> io::Result<u64>;
    /// Reads up to `out.len()` bytes at offset `at`. Returns the number read, or 0 at EOF.
    fn read(&mut self, at: u64, out: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `bytes` at offset `at`. After an error, any part of them may have been written.
    fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Shortens the file to `len` bytes.
    fn truncate(&mut self, len: u64) -> io::Result<()>;
    /// Makes all earlier writes durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// The files of one directory.
pub(super) trait Files: Send {
    /// Opens a file. `None` if it does not exist.
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn OpenFile>>>;
    /// Creates a file, or truncates an existing one.
    fn create(&self, name: &str) -> io::Result<Box<dyn OpenFile>>;
    /// Atomically replaces `to` with `from`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Whether the file still exists in the locked directory. Writes to an open file succeed even after it
    /// was deleted.
    fn has(&self, name: &str) -> io::Result<bool>;
    /// Makes all earlier creations, renames and removals durable.
    fn sync(&self) -> io::Result<()>;
    /// Free space on the disk in bytes, or `None` if it is unknown.
    fn free_bytes(&self) -> Option<u64>;
}

impl OpenFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
    fn read(&mut self, at: u64, out: &mut [u8]) -> io::Result<usize> {
        self.seek(SeekFrom::Start(at))?;
        io::Read::read(self, out)
    }
    fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.seek(SeekFrom::Start(at))?;
        self.write_all(bytes)
    }
    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }
    fn sync(&mut self) -> io::Result<()> {
        fall_back_to_plain_sync(self.sync_data(), || plain_sync(self))
    }
}

/// Falls back to a plain `fsync` if a full sync is unsupported. On macOS, Rust uses `F_FULLFSYNC`, which
/// network and FUSE volumes reject.
fn fall_back_to_plain_sync(full: io::Result<()>, plain: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    match full {
        Err(error)
            if error.raw_os_error().is_some_and(|code| FULL_SYNC_UNSUPPORTED_CODES.contains(&code)) =>
        {
            plain()
        }
        done => done,
    }
}

/// The error codes with which macOS rejects `F_FULLFSYNC`: `ENODEV`, `EINVAL`, `ENOTTY`, `ENOTSUP`, `ENOSYS`
/// and `EOPNOTSUPP`.
const FULL_SYNC_UNSUPPORTED_CODES: [i32; 6] = [19, 22, 25, 45, 78, 102];

#[cfg(target_vendor = "apple")]
fn plain_sync(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fsync(file)?)
}

#[cfg(not(target_vendor = "apple"))]
fn plain_sync(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Creates a directory that only its owner can enter. An existing one keeps its mode, and missing parents get
/// the default mode.
fn create_private_directory(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

/// Options that create a file which only its owner can read.
#[cfg(unix)]
fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

#[cfg(not(unix))]
fn private_file() -> OpenOptions {
    OpenOptions::new()
}

/// Gives `file` the owner, group and mode of the file that it will replace, or mode 600 if there is none.
#[cfg(unix)]
fn copy_access(replaced: &Path, file: &File) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
    let mode = fs::metadata(replaced).map_or(0o600, |old| {
        // Only root can change a file's owner.
        drop(fchown(file, Some(old.uid()), None));
        // If the group cannot be preserved, drop the group's permissions, so that another group does not gain
        // them.
        let has_group = fchown(file, None, Some(old.gid())).is_ok();
        old.mode() & if has_group { 0o777 } else { 0o707 }
    });
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// On Windows a file inherits the access list of its directory.
#[cfg(not(unix))]
fn copy_access(_replaced: &Path, _file: &File) -> io::Result<()> {
    Ok(())
}

/// Whether `path` still refers to the open `file`.
#[cfg(unix)]
fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt as _;
    let (found, open) = (fs::metadata(path)?, file.metadata()?);
    Ok((found.dev(), found.ino()) == (open.dev(), open.ino()))
}

#[cfg(windows)]
fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    Ok(file_id(&File::open(path)?)? == file_id(file)?)
}

/// The volume and the index of a file, which identify it while it is open.
#[cfg(windows)]
#[allow(unsafe_code, reason = "the standard library does not offer this call on stable Rust")]
fn file_id(file: &File) -> io::Result<[u32; 3]> {
    use std::os::windows::io::AsRawHandle as _;

    use windows_sys::Win32::Storage::FileSystem::{BY_HANDLE_FILE_INFORMATION, GetFileInformationByHandle};

    let mut found = BY_HANDLE_FILE_INFORMATION::default();
    // SAFETY: `file` keeps the handle open, and `found` outlives the call.
    if unsafe { GetFileInformationByHandle(file.as_raw_handle(), &raw mut found) } == 0 {
        return Err(io::Error::last_os_error());
    }
    Ok([found.dwVolumeSerialNumber, found.nFileIndexHigh, found.nFileIndexLow])
}

/// A directory that stays locked until this is dropped or the process exits.
pub(super) struct Directory {
    path: PathBuf,
    lock: File,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn lock(path: &Path) -> Result<Directory, Failure> {
        create_private_directory(path)
            .map_err(|error| Failure::Other(format!("cannot be created: {error}")))?;
        // Make newly created directories durable. Errors are ignored, because an unreadable ancestor cannot
        // be synced.
        if cfg!(unix) {
            for directory in fs::canonicalize(path)?.ancestors().skip(1) {
                drop(File::open(directory).and_then(|directory| directory.sync_all()));
            }
        }
        let lock = private_file().create(true).truncate(false).write(true).open(path.join(LOCK))?;
        match lock.try_lock() {
            Ok(()) => Ok(Directory { path: path.to_path_buf(), lock }),
            Err(TryLockError::WouldBlock) => Err(Failure::InUse),
            Err(TryLockError::Error(error)) => Err(Failure::Other(format!("cannot be locked: {error}"))),
        }
    }

    fn open_with(&self, name: &str, options: &mut OpenOptions) -> io::Result<File> {
        options.read(true).write(true).open(self.path.join(name))
    }
}

impl Files for Directory {
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn OpenFile>>> {
        match self.open_with(name, &mut OpenOptions::new()) {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn OpenFile>> {
        let file = self.open_with(name, private_file().create(true).truncate(true))?;
        // Errors are ignored, because file systems without permissions, such as FAT and some network mounts,
        // reject this call.
        drop(copy_access(&self.path.join(FILE), &file));
        Ok(Box::new(file))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }
    fn has(&self, name: &str) -> io::Result<bool> {
        // Check the lock file first: if the directory was deleted, another process may have created a new one
        // at this path.
        match is_same_file(&self.lock, &self.path.join(LOCK)) {
            Ok(true) => self.path.join(name).try_exists(),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(false),
        }
    }
    fn free_bytes(&self) -> Option<u64> {
        super::free_space::free_bytes(&self.path)
    }
    fn sync(&self) -> io::Result<()> {
        // Windows cannot open a directory as a file, and journals directory changes itself.
        if !cfg!(unix) {
            return Ok(());
        }
        let directory = File::open(&self.path)?;
        match fall_back_to_plain_sync(directory.sync_all(), || plain_sync(&directory)) {
            // Some file systems cannot sync directories.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            done => done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_returns_false_after_the_lock_file_is_replaced() {
        let path = std::env::temp_dir().join(format!("hearsay-replaced-lock-{}", std::process::id()));
        let Ok(directory) = Directory::lock(&path) else { panic!("cannot lock {}", path.display()) };
        drop(directory.create(FILE).unwrap());
        assert!(directory.has(FILE).unwrap());
        fs::rename(path.join(LOCK), path.join("moved")).unwrap();
        assert!(!directory.has(FILE).unwrap());
        fs::write(path.join(LOCK), "").unwrap();
        assert!(!directory.has(FILE).unwrap());
        drop(directory);
        fs::remove_dir_all(path).unwrap();
    }

    #[test]
    fn full_sync_falls_back_only_if_it_is_unsupported() {
        let error = |code| Err(io::Error::from_raw_os_error(code));
        let done = |full| {
            let mut plain = false;
            let result = fall_back_to_plain_sync(full, || {
                plain = true;
                Ok(())
            });
            (result.is_ok(), plain)
        };
        assert_eq!(done(Ok(())), (true, false));
        for code in FULL_SYNC_UNSUPPORTED_CODES {
            assert_eq!(done(error(code)), (true, true), "{code}");
        }
        // `EIO` and `ENOSPC`.
        for code in [5, 28] {
            assert_eq!(done(error(code)), (false, false), "{code}");
        }
    }
}
