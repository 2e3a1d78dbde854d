//! How long the machine has slept. `Instant` does not advance during sleep on Linux and macOS, but leases must expire.

use std::time::Duration;

/// Total time for which the machine has slept since it was started.
#[cfg(any(target_os = "linux", target_vendor = "apple"))]
pub(crate) fn slept() -> Duration {
    use nix::libc;
    use nix::time::ClockId;

    #[cfg(target_os = "linux")]
    let (with_sleep, awake) = (libc::CLOCK_BOOTTIME, libc::CLOCK_MONOTONIC);
    #[cfg(target_vendor = "apple")]
    let (with_sleep, awake) = (libc::CLOCK_MONOTONIC_RAW, libc::CLOCK_UPTIME_RAW);

    let since_start = |clock| ClockId::from_raw(clock).now().map(Duration::from);
    // In this order a pause between the two calls never counts as sleep.
    match (since_start(with_sleep), since_start(awake)) {
        (Ok(with_sleep), Ok(awake)) => with_sleep.saturating_sub(awake),
        _ => Duration::ZERO,
    }
}

/// On Windows `Instant` includes sleep.
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
pub(crate) fn slept() -> Duration {
    Duration::ZERO
}
