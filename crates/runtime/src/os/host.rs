//! Identifies the machine, so that lock voters can be spread across machines (`L12`).

/// Random for each boot of a Linux kernel. Containers share it with their host, unlike host names and IP
/// addresses.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A hash that is equal for all processes on this machine until it reboots. `None` if the system has no boot
/// ID.
pub(crate) fn host_hash() -> Option<u64> {
    let boot_id = if cfg!(target_os = "linux") { std::fs::read_to_string(BOOT_ID).ok() } else { None };
    hash_of(&boot_id?)
}

fn hash_of(boot_id: &str) -> Option<u64> {
    let boot_id = Some(boot_id.trim()).filter(|id| !id.is_empty())?;
    blake3::derive_key("hearsay 2026 host v1", boot_id.as_bytes())
        .first_chunk()
        .copied()
        .map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_boot_id_has_no_hash() {
        assert_eq!(hash_of("\n"), None);
        assert_eq!(hash_of("7e0c\n"), hash_of("7e0c"));
        assert_ne!(hash_of("7e0c"), hash_of("7e0d"));
    }
}
