//! Measures how long the machine was suspended. `Instant` stops during a suspend on Linux and macOS, but
//! leases must still expire.

use std::time::Duration;

/// Total time that the machine has been suspended since boot.
#[cfg(any(target_os = "linux", target_vendor = "apple"))]
pub(crate) fn suspended_time() -> Duration {
    use nix::libc;
    use nix::time::ClockId;

    #[cfg(target_os = "linux")]
    let (with_sleep, awake) = (libc::CLOCK_BOOTTIME, libc::CLOCK_MONOTONIC);
    #[cfg(target_vendor = "apple")]
    let (with_sleep, awake) = (libc::CLOCK_MONOTONIC_RAW, libc::CLOCK_UPTIME_RAW);

    let since_start = |clock| ClockId::from_raw(clock).now().map(Duration::from);
    // Reading the clocks in this order ensures that a delay between the reads never counts as a suspend.
    match (since_start(with_sleep), since_start(awake)) {
        (Ok(with_sleep), Ok(awake)) => with_sleep.saturating_sub(awake),
        _ => Duration::ZERO,
    }
}

/// On Windows `Instant` includes sleep.
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
pub(crate) fn suspended_time() -> Duration {
    Duration::ZERO
}
