//! Read-only readiness polling, and the driver's timer. Both avoid needless wakeups.
//!
//! tokio also polls its sockets for writability, so each sent datagram would wake the thread. Its timers wake
//! the thread up to three times per deadline, and again whenever a deadline moves earlier.

use std::time::{Duration, Instant};

#[cfg(unix)]
pub(crate) use unix::ReadInterest;

/// Deadlines are rounded up to a multiple of this, so that tasks due at almost the same time share one
/// wake-up.
const DEADLINE_GRANULARITY: Duration = Duration::from_millis(1);

#[cfg(unix)]
#[allow(unsafe_code)]
mod unix {
    use std::io;
    use std::net::UdpSocket;
    use std::os::fd::AsRawFd;
    use std::task::{Context, Poll, ready};

    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    /// Types that own one open descriptor until they are dropped.
    pub(crate) trait OwnsFd: AsRawFd {}
    impl OwnsFd for UdpSocket {}
    #[cfg(target_os = "linux")]
    impl OwnsFd for std::os::fd::OwnedFd {}

    /// A descriptor that is polled for readability only.
    pub(crate) struct ReadInterest<T: OwnsFd>(AsyncFd<T>);

    impl<T: OwnsFd> ReadInterest<T> {
        /// Must be called within the runtime.
        pub(crate) fn new(inner: T) -> io::Result<ReadInterest<T>> {
            // SAFETY: `inner` owns its descriptor, and cannot be replaced because only shared references are
            // exposed.
            Ok(ReadInterest(unsafe { AsyncFd::register_with_interest(inner, Interest::READABLE) }?))
        }

        #[cfg(target_os = "linux")]
        pub(crate) fn get(&self) -> &T {
            self.0.get_ref()
        }

        /// Ready when data may be available (level-triggered). Wakes only the task that polled last.
        pub(crate) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            ready!(self.0.poll_read_ready(context))?.retain_ready();
            Poll::Ready(Ok(()))
        }

        /// Ready when new data has arrived (edge-triggered). Wakes only the task that polled last.
        #[cfg(target_os = "linux")]
        pub(crate) fn poll_changed(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            ready!(self.0.poll_read_ready(context))?.clear_ready();
            Poll::Ready(Ok(()))
        }

        /// Calls `read`, unless the descriptor is known to have no data.
        pub(crate) fn read<R>(&self, read: impl FnOnce(&T) -> io::Result<R>) -> io::Result<R> {
            self.0.try_io(Interest::READABLE, read)
        }
    }
}

/// Wakes the driver at its deadline.
#[derive(Default)]
pub(crate) struct DeadlineTimer {
    #[cfg(target_os = "linux")]
    timer: kernel::Timer,
}

impl DeadlineTimer {
    /// Resolves at `at` or up to a millisecond later. Never resolves if `at` is `None`.
    pub(crate) async fn sleep_until(&mut self, at: Option<Instant>, origin: Instant) {
        let Some(at) = at else { return std::future::pending().await };
        let since_origin = at.saturating_duration_since(origin);
        let past_step = Duration::from_nanos(
            u64::from(since_origin.subsec_nanos()) % DEADLINE_GRANULARITY.as_nanos() as u64,
        );
        let at = if past_step.is_zero() { at } else { at + (DEADLINE_GRANULARITY - past_step) };
        #[cfg(target_os = "linux")]
        if self.timer.sleep_until(at).await.is_ok() {
            return;
        }
        tokio::time::sleep_until(at.into()).await;
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::future::poll_fn;
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::{Duration, Instant};

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };

    use super::ReadInterest;

    /// A `timerfd`, created on first use.
    #[derive(Default)]
    pub(super) struct Timer {
        descriptor: Option<ReadInterest<OwnedFd>>,
        set_to: Option<Instant>,
    }

    impl Timer {
        /// Resolves at `at`. May resolve early if the timer previously had an earlier deadline.
        pub(super) async fn sleep_until(&mut self, at: Instant) -> io::Result<()> {
            let left = at.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            let descriptor = match &mut self.descriptor {
                Some(descriptor) => descriptor,
                none => none.insert(ReadInterest::new(timerfd_create(
                    TimerfdClockId::Monotonic,
                    TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
                )?)?),
            };
            if self.set_to != Some(at) {
                let timespec = |duration| Timespec::try_from(duration).map_err(io::Error::other);
                let value = Itimerspec { it_interval: timespec(Duration::ZERO)?, it_value: timespec(left)? };
                timerfd_settime(descriptor.get(), TimerfdTimerFlags::empty(), &value)?;
                self.set_to = Some(at);
            }
            poll_fn(|context| descriptor.poll_changed(context)).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_timer_fires_at_its_deadline_after_being_reset() {
        let (origin, mut deadline_timer) = (Instant::now(), DeadlineTimer::default());
        for ms in [500, 300, 20] {
            let early = tokio::time::timeout(
                Duration::from_millis(1),
                deadline_timer.sleep_until(Some(origin + Duration::from_millis(ms)), origin),
            );
            assert!(early.await.is_err() || origin.elapsed() >= Duration::from_millis(ms));
        }
        for ms in [25, 25, 40, 90] {
            let at = origin + Duration::from_millis(ms);
            while Instant::now() < at {
                deadline_timer.sleep_until(Some(at), origin).await;
            }
        }
        assert!(
            tokio::time::timeout(Duration::from_millis(5), deadline_timer.sleep_until(None, origin))
                .await
                .is_err()
        );
    }
}
