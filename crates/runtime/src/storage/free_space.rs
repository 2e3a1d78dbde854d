//! Queries the free disk space.

use std::path::Path;

/// Bytes available to this user on the file system of `directory`. `None` if the system does not report it.
#[cfg(any(target_os = "linux", target_vendor = "apple"))]
pub(super) fn free_bytes(directory: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(directory).ok()?;
    // FUSE drivers without `statfs`, and a tmpfs without a limit, report no blocks at all.
    (found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize))
}

#[cfg(windows)]
#[allow(unsafe_code, reason = "the standard library does not offer this call")]
pub(super) fn free_bytes(directory: &Path) -> Option<u64> {
    use std::os::windows::ffi::OsStrExt as _;
    use std::ptr::null_mut;

    use windows_sys::Win32::Storage::FileSystem::GetDiskFreeSpaceExW;

    // The name of a network share must end with a separator.
    let name: Vec<u16> = directory.join("").as_os_str().encode_wide().chain([0]).collect();
    let mut free = 0;
    // SAFETY: `name` ends with a zero, both pointers outlive the call, and the other two results are
    // optional.
    let is_known = unsafe { GetDiskFreeSpaceExW(name.as_ptr(), &raw mut free, null_mut(), null_mut()) } != 0;
    is_known.then_some(free)
}

#[cfg(not(any(target_os = "linux", target_vendor = "apple", windows)))]
pub(super) fn free_bytes(_directory: &Path) -> Option<u64> {
    None
}
