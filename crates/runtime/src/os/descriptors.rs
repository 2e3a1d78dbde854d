//! The process's limit on open file descriptors. Windows has no such limit for sockets.

use std::io;

use socket2::Socket;

/// Whether the process or the system had no free descriptor.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    #[cfg(unix)]
    {
        use nix::errno::Errno;
        matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EMFILE | Errno::ENFILE))
    }
    // WSAEMFILE.
    #[cfg(not(unix))]
    matches!(error.raw_os_error(), Some(10_024))
}

/// The maximum number of open descriptors (`ulimit -n`), if the system has one.
pub(crate) fn limit() -> Option<u64> {
    #[cfg(unix)]
    {
        use nix::sys::resource::{Resource, getrlimit};
        #[allow(clippy::useless_conversion, reason = "`rlim_t` differs between systems")]
        getrlimit(Resource::RLIMIT_NOFILE).ok().and_then(|(soft, _)| u64::try_from(soft).ok())
    }
    #[cfg(not(unix))]
    None
}

/// How many descriptors message streams leave to replication, joins and the application. The minimum allows
/// for the usual number of liveness connections, which stay open and also use the reserve.
fn reserve(limit: u64) -> u64 {
    (limit / 16).clamp(64, 256).min(limit / 4)
}

/// Whether a new socket took one of the last descriptors, which form the [`reserve`].
///
/// The system always assigns the lowest free number, so all descriptors below the socket's are in use.
pub(crate) fn is_reserved(socket: &Socket) -> bool {
    #[cfg(unix)]
    let number = u64::try_from(std::os::fd::AsRawFd::as_raw_fd(socket)).ok();
    #[cfg(not(unix))]
    let (number, _) = (None::<u64>, socket);
    number.zip(limit()).is_some_and(|(number, limit)| number >= limit - reserve(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_as_documented() {
        assert_eq!([96, 256, 1_024, 2_048, u64::MAX].map(reserve), [24, 64, 64, 128, 256]);
    }
}
