//! How other threads and tasks wake the driver.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use crate::sync::lock::lock;

/// Wakes the one task that waits for it. What is signalled while nobody waits counts for the next wait. Unlike `tokio::sync::Notify` it
/// keeps no list of those that wait, which an idle member would build and take apart at each heartbeat.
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
        // The lock is released first: the woken thread may preempt this one, and would then block on it in `poll`.
        let waker = lock(&self.waker).clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Forgets who waited. A waker keeps the memory of its task, and through that tokio's descriptors.
    pub(crate) fn forget(&self) {
        lock(&self.waker).take();
    }

    /// Ready if there was a signal since this was last ready.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_set.load(Ordering::Acquire) {
            let mut waker = lock(&self.waker);
            if !waker.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
                *waker = Some(context.waker().clone());
            }
        }
        // Checked after the waker is stored: a signal that came before has woken nobody.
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
    async fn a_signal_wakes_whoever_waits_and_else_counts_for_the_next_wait() {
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
