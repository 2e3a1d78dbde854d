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

/// Identifies this process's network namespace while it exists. `None` if the system has no namespaces.
pub(crate) fn network_namespace() -> Option<u64> {
    hash_of(std::fs::read_link("/proc/self/ns/net").ok()?.to_str()?)
}

fn hash_of(text: &str) -> Option<u64> {
    let text = Some(text.trim()).filter(|text| !text.is_empty())?;
    blake3::derive_key("hearsay 2026 host v1", text.as_bytes()).first_chunk().copied().map(u64::from_le_bytes)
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
