//! Helpers for both the unit tests and the integration tests.

/// Raises the soft limit on open files. macOS defaults to 256, and all tests of a binary share one process.
pub(crate) fn raise_descriptor_limit() {
    #[cfg(unix)]
    {
        use nix::sys::resource::{Resource, getrlimit, setrlimit};

        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, soft.max(4_096).min(hard), hard).unwrap();
    }
}
