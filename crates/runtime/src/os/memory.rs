//! Monitors the container's memory limit through cgroups. All members hold the same state, so unchecked
//! growth would get them all OOM-killed at about the same time. Other systems than Linux report no limit, so
//! no write is rejected there.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hearsay_proto::gossip::Gossip;

use crate::os::reclaim::trim;
use crate::sync::lock::lock;

/// The container's memory usage is checked again each time that this many bytes were written to the state.
const BYTES_PER_MEMORY_CHECK: u64 = 512 << 10;
/// Approximate memory overhead of a state entry, besides its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 200;
/// The memory that should stay free (the headroom) is the container's limit divided by this, clamped to
/// [`HEADROOM_MIN`] and [`HEADROOM_MAX`].
const HEADROOM_DIVISOR: u64 = 10;
const HEADROOM_MIN: u64 = 16 << 20;
const HEADROOM_MAX: u64 = 512 << 20;
/// How long health checks cache the container's memory usage: if it has a memory limit, and if it has none.
const USAGE_CACHE_TTL: Duration = Duration::from_secs(2);
const UNLIMITED_CACHE_TTL: Duration = Duration::from_secs(10);
/// The memory usage is cached this many times longer while the state's size is constant and at least half of
/// the memory is free. Reading the usage costs as much CPU as an idle member uses in a second.
const IDLE_CACHE_TTL_FACTOR: u32 = 6;
/// cgroup v1 reports "unlimited" as a number above this.
const NO_LIMIT: u64 = 1 << 60;

/// A container's memory limit and its unreclaimable usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// The limit in bytes.
    pub limit: u64,
    /// Bytes in use, without the caches that the kernel can reclaim.
    pub used: u64,
}

impl Memory {
    /// Bytes that remain before the kernel kills a process.
    pub fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }

    fn headroom(&self) -> u64 {
        (self.limit / HEADROOM_DIVISOR).clamp(HEADROOM_MIN, HEADROOM_MAX).min(self.limit / 4)
    }

    /// Whether the free memory is below the safety margin (the headroom), which is reported as a health
    /// problem.
    pub fn is_low(&self) -> bool {
        self.left() < self.headroom()
    }

    /// Whether the free memory is below half of the safety margin (the headroom), so that new state keys are
    /// rejected.
    pub fn is_out(&self) -> bool {
        self.left() < self.headroom() / 2
    }
}

/// The file names of one cgroup version.
struct CgroupVersion {
    /// The controller's directory below `/sys/fs/cgroup`.
    directory: &'static str,
    limit: &'static str,
    usage: &'static str,
    /// Fields of `memory.stat` that count what the kernel can reclaim: file contents and, in version 2,
    /// directory entries and inodes.
    cache: &'static [&'static str],
}

const V1: CgroupVersion = CgroupVersion {
    directory: "memory",
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    cache: &["total_inactive_file", "total_active_file"],
};
const V2: CgroupVersion = CgroupVersion {
    directory: "",
    limit: "memory.max",
    usage: "memory.current",
    cache: &["inactive_file", "active_file", "slab_reclaimable"],
};

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

impl CgroupVersion {
    /// Reads the cgroup in the directory `group`. Returns `None` if it has no limit.
    fn memory_of(&self, group: &Path) -> Option<Memory> {
        let limit = read_number(&group.join(self.limit)).filter(|limit| *limit < NO_LIMIT)?;
        let usage = read_number(&group.join(self.usage))?;
        let stat = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
        let fields = stat.lines().filter_map(|line| line.split_once(' '));
        let cache = fields.filter(|(name, _)| self.cache.contains(name));
        let cache: u64 = cache.filter_map(|(_, bytes)| bytes.trim().parse::<u64>().ok()).sum();
        Some(Memory { limit, used: usage.saturating_sub(cache) })
    }
}

/// Of this process's cgroup and its ancestors, returns the one with the least free memory. `groups` is the
/// content of `/proc/self/cgroup`.
fn tightest_cgroup_memory(root: &Path, groups: &str) -> Option<Memory> {
    let lines = groups.lines().filter_map(|line| {
        let (_, rest) = line.split_once(':')?;
        rest.split_once(':')
    });
    let found = lines.filter_map(|(controllers, path)| {
        let version = match controllers {
            "" => V2,
            _ if controllers.split(',').any(|name| name == "memory") => V1,
            _ => return None,
        };
        let top = root.join(version.directory);
        // In a container, the path may refer to the host's hierarchy. Only the root exists then, and it is
        // the container's cgroup.
        let group: PathBuf = top.join(path.trim_start_matches('/'));
        let above = group.ancestors().take_while(|directory| directory.starts_with(&top));
        above.filter_map(|directory| version.memory_of(directory)).min_by_key(Memory::left)
    });
    found.min_by_key(Memory::left)
}

/// When the container's memory was last read, and the result.
static LAST_READING: Mutex<Option<(Instant, Option<Memory>)>> = Mutex::new(None);

/// Reads the container's memory. Returns `None` if it has no limit. The limit can change at run time.
fn read() -> Option<Memory> {
    let read = || {
        tightest_cgroup_memory(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
    };
    let memory = if cfg!(target_os = "linux") { read() } else { None };
    *lock(&LAST_READING) = Some((Instant::now(), memory));
    memory
}

/// The size of the state when a health check last read the container's memory.
static STORE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// How long to cache the container's memory usage. `is_idle` means that the size of the state has not changed
/// since the usage was read.
fn cache_ttl(memory: Option<Memory>, is_idle: bool) -> Duration {
    let time = if memory.is_some() { USAGE_CACHE_TTL } else { UNLIMITED_CACHE_TTL };
    if is_idle && memory.is_none_or(|memory| memory.used <= memory.left()) {
        time * IDLE_CACHE_TTL_FACTOR
    } else {
        time
    }
}

/// Returns the container's recent memory usage, from a cache that all members of the process share.
/// `store_bytes` is the size of the calling member's state.
pub(crate) fn cached_usage(store_bytes: usize) -> Option<Memory> {
    let before = *lock(&LAST_READING);
    let is_idle = STORE_BYTES.load(Ordering::Relaxed) == store_bytes;
    let fresh = before.filter(|(at, memory)| at.elapsed() < cache_ttl(*memory, is_idle));
    if fresh.is_none() {
        STORE_BYTES.store(store_bytes, Ordering::Relaxed);
    }
    fresh.map_or_else(read, |(_, memory)| memory)
}

/// Bytes that all members of the process have stored since the last memory check that found enough free
/// memory.
static BYTES_SINCE_CHECK: AtomicU64 = AtomicU64::new(0);

/// Counts newly stored entries, and checks the container's memory after every [`BYTES_PER_MEMORY_CHECK`].
/// Fails if memory is exhausted, in which case the next call checks again.
fn record_stored_entries(entries: usize, bytes: usize) -> Result<(), Memory> {
    let bytes = bytes as u64 + entries as u64 * ENTRY_OVERHEAD_BYTES;
    let written = BYTES_SINCE_CHECK.fetch_add(bytes, Ordering::Relaxed) + bytes;
    if written < BYTES_PER_MEMORY_CHECK {
        return Ok(());
    }
    if let Some(memory) = read().filter(Memory::is_out) {
        return Err(memory);
    }
    BYTES_SINCE_CHECK.store(0, Ordering::Relaxed);
    Ok(())
}

/// Checks that the container has memory for an entry whose key and value total `bytes`. Before failing, tries
/// to return the allocator's free pages to the system.
///
/// # Errors
/// The container's memory limit and usage, if memory is exhausted.
pub fn check_capacity(bytes: usize) -> Result<(), Memory> {
    record_stored_entries(1, bytes)
        .or_else(|memory| if trim() { record_stored_entries(0, 0) } else { Err(memory) })
}

/// Accounts for entries replicated from peers, and makes the engine reject further ones if memory is
/// exhausted.
pub(crate) fn record_replicated_entries(gossip: &mut Gossip) {
    let intake = gossip.take_intake();
    if intake.entries > 0 {
        gossip.set_memory_exhausted(record_stored_entries(intake.entries, intake.bytes).is_err());
    }
}

/// Whether the container is too short of memory to store further entries.
pub(crate) fn is_exhausted() -> bool {
    record_stored_entries(0, 0).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_are_cached_longer_while_the_store_is_idle_and_half_the_memory_is_free() {
        let used = |used| Some(Memory { limit: 100, used });
        let seconds = |is_idle| [None, used(50), used(51)].map(|memory| cache_ttl(memory, is_idle).as_secs());
        assert_eq!((seconds(false), seconds(true)), ([10, 2, 2], [60, 12, 2]));
    }

    fn group(root: &Path, path: &str, files: &[(&str, &str)]) {
        fs::create_dir_all(root.join(path)).unwrap();
        for (name, text) in files {
            fs::write(root.join(path).join(name), text).unwrap();
        }
    }

    #[test]
    fn tightest_reads_cgroup_v1_and_v2_and_excludes_the_page_cache() {
        let root = std::env::temp_dir().join(format!("hearsay-memory-{}", std::process::id()));
        let stat =
            "anon 5\ninactive_file 100\nactive_file 50\ntotal_inactive_file 100\ntotal_active_file 50\n";
        group(
            &root,
            "pod/app",
            &[("memory.max", "1000\n"), ("memory.current", "600\n"), ("memory.stat", stat)],
        );
        group(&root, "pod", &[("memory.max", "max\n"), ("memory.current", "900\n"), ("memory.stat", stat)]);
        assert_eq!(tightest_cgroup_memory(&root, "0::/pod/app\n"), Some(Memory { limit: 1000, used: 450 }));
        assert_eq!(tightest_cgroup_memory(&root, "0::/pod\n"), None, "no limit");
        let v1 = |limit, usage| {
            [("memory.limit_in_bytes", limit), ("memory.usage_in_bytes", usage), ("memory.stat", stat)]
        };
        group(&root, "memory/app", &v1("9223372036854771712", "600"));
        group(&root, "memory", &v1("2000", "900"));
        let groups = "4:cpu,memory:/app\n3:cpuset:/app\n0::/\n";
        assert_eq!(tightest_cgroup_memory(&root, groups), Some(Memory { limit: 2000, used: 750 }));
        let outside = "4:memory:/docker/0123\n";
        assert_eq!(
            tightest_cgroup_memory(&root, outside),
            Some(Memory { limit: 2000, used: 750 }),
            "only the root cgroup exists"
        );
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn reclaimable_slab_counts_as_free() {
        let root = std::env::temp_dir().join(format!("hearsay-slab-{}", std::process::id()));
        let stat = "inactive_file 100\nslab_reclaimable 700\nslab_unreclaimable 20\nslab 720\n";
        group(&root, "app", &[("memory.max", "1000\n"), ("memory.current", "990\n"), ("memory.stat", stat)]);
        let memory = tightest_cgroup_memory(&root, "0::/app\n");
        fs::remove_dir_all(&root).unwrap();
        assert_eq!(memory, Some(Memory { limit: 1000, used: 190 }));
    }

    #[test]
    fn small_entries_trigger_a_check_through_their_overhead() {
        *lock(&LAST_READING) = None;
        for _ in 0..=BYTES_PER_MEMORY_CHECK / ENTRY_OVERHEAD_BYTES {
            // The result is irrelevant: the test machine itself may be low on memory.
            let _ = check_capacity(3);
        }
        assert!(lock(&LAST_READING).is_some(), "the memory was not read");
    }

    #[test]
    fn memory_is_reported_as_low_before_it_is_exhausted() {
        let at = |limit: u64, used: u64| {
            let memory = Memory { limit: limit << 20, used: used << 20 };
            (memory.is_low(), memory.is_out())
        };
        assert_eq!(at(100, 80), (false, false));
        assert_eq!(at(100, 90), (true, false));
        assert_eq!(at(100, 95), (true, true));
        assert_eq!(at(65_536, 65_000), (false, false));
        assert_eq!(at(65_536, 65_400), (true, true));
        assert_eq!(at(8, 5), (false, false), "a quarter at most");
    }
}
