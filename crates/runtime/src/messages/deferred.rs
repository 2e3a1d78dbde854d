//! Messages that wait for the end of the caller's event loop turn, so that the messages of several callbacks
//! share one write (`M2`).
//!
//! They are sent earlier if the turn takes long, and before anything that could otherwise overtake them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::Messages;
use crate::error::Error;

/// The longest that a callback which blocks the event loop delays the messages of earlier callbacks.
const DEFERRAL_MAX: Duration = Duration::from_millis(5);

const ANY: u8 = 1;
const BROADCASTS: u8 = 2;

/// Which kinds of messages are deferred.
#[derive(Default)]
pub(super) struct Deferred {
    kinds: AtomicU8,
    begun: Notify,
}

impl Messages {
    /// Sends all queued messages.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        self.refresh_view_if_stale();
        self.with_messenger(|messenger, now| {
            self.deferred.kinds.store(0, Ordering::SeqCst);
            messenger.flush(now, &self.seal);
        })
    }

    /// Leaves the queued messages for a later [`Messages::flush`], or for [`flush_overdue`].
    pub(crate) fn defer_flush(&self, has_broadcasts: bool) {
        let kinds = if has_broadcasts { ANY | BROADCASTS } else { ANY };
        if self.deferred.kinds.fetch_or(kinds, Ordering::SeqCst) == 0 {
            self.deferred.begun.notify_one();
        }
    }

    /// Sends all queued messages if any are deferred.
    pub(crate) fn flush_deferred(&self) {
        self.flush_if_deferred(ANY);
    }

    /// Sends all queued messages if broadcasts are deferred.
    pub(crate) fn flush_deferred_broadcasts(&self) {
        self.flush_if_deferred(BROADCASTS);
    }

    fn flush_if_deferred(&self, kind: u8) {
        if self.deferred.kinds.load(Ordering::SeqCst) & kind != 0 {
            // This fails only after a stop.
            let _ = self.flush();
        }
    }
}

/// Sends deferred messages that their caller has not flushed in time. Under load this task is asleep when the
/// next deferral begins, so it costs one wakeup per [`DEFERRAL_MAX`], not one per turn.
pub(crate) async fn flush_overdue(messages: Arc<Messages>) {
    loop {
        messages.deferred.begun.notified().await;
        tokio::time::sleep(DEFERRAL_MAX).await;
        messages.flush_deferred();
    }
}
