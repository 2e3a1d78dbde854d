//! A mutex that prevents starvation cooperatively. With the standard mutex, the driver can relock before a
//! waiting thread wakes, so a `set` could wait through a long series of repair messages. Strict fairness
//! would cost a context switch for each contended call.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::sync::lock::lock;

/// Once another thread has waited this long for the mutex, the driver pauses to let it in. This is also the
/// minimum time between two such pauses.
const STARVATION_THRESHOLD: Duration = Duration::from_millis(2);
/// How long the driver pauses for a waiting thread. That thread can make a few hundred calls in this time.
const YIELD_DURATION: Duration = Duration::from_millis(1);
const NO_WAITER: u64 = u64::MAX;

pub(crate) struct FairMutex<T> {
    inner: Mutex<T>,
    origin: Instant,
    /// When the most recent waiter started waiting, in nanoseconds since `origin`.
    waiting_since: AtomicU64,
    /// When the driver last finished pausing for a waiter, in nanoseconds since `origin`.
    paused_until: AtomicU64,
}

impl<T> FairMutex<T> {
    pub(crate) fn new(value: T) -> FairMutex<T> {
        let (waiting_since, paused_until) = (AtomicU64::new(NO_WAITER), AtomicU64::new(0));
        FairMutex { inner: Mutex::new(value), origin: Instant::now(), waiting_since, paused_until }
    }

    fn nanos(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(NO_WAITER)
    }

    /// Locks the mutex, ignoring poisoning.
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        if let Ok(guard) = self.inner.try_lock() {
            return guard;
        }
        let since = self.nanos();
        self.waiting_since.store(since, Ordering::Relaxed);
        let guard = lock(&self.inner);
        // Keep the timestamp if another thread has started waiting meanwhile.
        let _ = self.waiting_since.compare_exchange(since, NO_WAITER, Ordering::Relaxed, Ordering::Relaxed);
        guard
    }

    fn is_starving(&self) -> bool {
        let since = self.waiting_since.load(Ordering::Relaxed).max(self.paused_until.load(Ordering::Relaxed));
        since != NO_WAITER && Duration::from_nanos(self.nanos().saturating_sub(since)) >= STARVATION_THRESHOLD
    }

    /// Sleeps briefly if another thread is starving. The caller must not hold the mutex.
    pub(crate) fn yield_if_starved(&self) {
        if self.is_starving() {
            std::thread::sleep(YIELD_DURATION);
            self.paused_until.store(self.nanos(), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_that_still_waits_counts_as_starving() {
        let mutex = FairMutex::new(0);
        std::thread::scope(|scope| {
            let guard = mutex.lock();
            std::thread::sleep(STARVATION_THRESHOLD);
            assert!(!mutex.is_starving());
            scope.spawn(|| *mutex.lock() += 1);
            let end = Instant::now() + Duration::from_secs(60);
            while !mutex.is_starving() {
                assert!(Instant::now() < end, "the waiting thread was not noticed");
                std::thread::sleep(YIELD_DURATION);
            }
            drop(guard);
        });
        assert_eq!((mutex.is_starving(), *mutex.lock()), (false, 1));
    }
}
