//! The signal with which other threads and tasks wake the driver.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use crate::sync::lock::lock;

/// Wakes a single task. If no task is waiting, the signal stays set until the next poll. This is cheaper than
/// `tokio::sync::Notify`, whose waiter list an idle member would update on every heartbeat.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Signal {
    pub(crate) fn set(&self) {
        if self.is_set.swap(true, Ordering::AcqRel) {
            return;
        }
        // Release the lock before waking. The woken thread may preempt this one, and would then block on the
        // lock in `poll`.
        let waker = lock(&self.waker).clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Drops the stored waker, which would keep its task and tokio's descriptors alive.
    pub(crate) fn forget(&self) {
        lock(&self.waker).take();
    }

    /// Consumes the signal if it is set, and otherwise registers the task for a wakeup.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_set.load(Ordering::Acquire) {
            let mut waker = lock(&self.waker);
            if !waker.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
                *waker = Some(context.waker().clone());
            }
        }
        // Check again after storing the waker, because a signal set just before that woke no task.
        if self.is_set.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn set_wakes_the_waiter_or_is_kept_for_the_next_poll() {
        let signal = Arc::new(Signal::default());
        let set = Arc::clone(&signal);
        let wait = async || poll_fn(|context| signal.poll(context)).await;
        signal.set();
        signal.set();
        wait().await;
        assert!(timeout(Duration::from_millis(5), wait()).await.is_err());
        let later = tokio::spawn(async move {
            tokio::task::yield_now().await;
            set.set();
        });
        wait().await;
        later.await.unwrap();
    }
}
