//! Distinguishes a storage directory from its copies, so that a copy never reports the original's votes
//! (`L22`).

use std::fs::Metadata;
use std::path::Path;
use std::time::Duration;

use super::files::LOCK;

/// Derives an ID for a storage path from the creation time and inode of its lock file, so that a copy gets
/// another ID. Returns `None` if the lock file cannot be read.
pub(crate) fn identity(path: &Path) -> Option<u64> {
    // The lock file is stable: processes create it if it is missing, but never write or remove it.
    let lock = path.join(LOCK);
    let metadata = lock.metadata().ok()?;
    let created = created(&lock).or_else(|| changed(&metadata))?;
    #[cfg(unix)]
    let inode = std::os::unix::fs::MetadataExt::ino(&metadata);
    #[cfg(not(unix))]
    let inode = 0_u64;
    Some((created.as_nanos() as u64).wrapping_add(inode.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
}

/// Returns the creation time of a file. Calls `statx` directly, because the standard library does so only
/// with glibc, not with musl.
#[cfg(target_os = "linux")]
fn created(file: &Path) -> Option<Duration> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

    let found = statx(CWD, file, AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let is_known = StatxFlags::from_bits_retain(found.stx_mask).contains(StatxFlags::BTIME);
    is_known.then_some(Duration::new(found.stx_btime.tv_sec.try_into().ok()?, found.stx_btime.tv_nsec))
}

#[cfg(not(target_os = "linux"))]
fn created(file: &Path) -> Option<Duration> {
    file.metadata().ok()?.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()
}

/// Returns a file's ctime, for file systems without creation times. No copy can preserve the ctime. `chown`
/// and `chmod` also change it, which merely makes the directory count as a copy.
#[cfg(unix)]
fn changed(metadata: &Metadata) -> Option<Duration> {
    use std::os::unix::fs::MetadataExt;

    Some(Duration::new(metadata.ctime().try_into().ok()?, metadata.ctime_nsec().try_into().ok()?))
}

#[cfg(not(unix))]
fn changed(_: &Metadata) -> Option<Duration> {
    None
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;

    fn directory(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("hearsay-identity-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        path
    }

    #[test]
    fn a_file_system_without_creation_times_has_an_identity() {
        let path = directory("proc");
        std::os::unix::fs::symlink("/proc/version", path.join(LOCK)).unwrap();
        let (created, identity) = (created(&path.join(LOCK)), identity(&path));
        fs::remove_dir_all(path).unwrap();
        assert_eq!(created, None);
        assert!(identity.is_some());
    }

    /// Version 0.1.0 saved its votes under the creation time that the standard library reports.
    #[cfg(target_env = "gnu")]
    #[test]
    fn the_creation_time_matches_the_standard_library() {
        let path = directory("std");
        let metadata = fs::File::create(path.join(LOCK)).unwrap().metadata().unwrap();
        let expected = metadata.created().ok().map(|at| at.duration_since(std::time::UNIX_EPOCH).unwrap());
        let found = created(&path.join(LOCK));
        fs::remove_dir_all(path).unwrap();
        assert_eq!(found, expected);
    }
}
