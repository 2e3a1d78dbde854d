//! Lets the messages of several callbacks share TCP segments (`M2`).
//!
//! A *corked* stream has written its frames to the kernel, which waits for more before it transmits them. A buffer
//! in this process would be cheaper, but the kernel also transmits the frames if the process is killed.

use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hearsay_messages::Messenger;
use hearsay_proto::member::MemberId;
use tokio::sync::Notify;

use super::Messages;
use crate::error::Error;
use crate::sync::lock::lock;

/// The longest that a callback which blocks the event loop delays the messages of earlier callbacks.
const CORKED_FOR_MAX: Duration = Duration::from_millis(5);

/// When the kernel transmits written frames.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transmit {
    Now,
    /// At the next [`Messages::uncork`] at the latest.
    Later,
}

impl Transmit {
    /// Only Linux can cork a single write, with `MSG_MORE`.
    pub(super) fn corks(self) -> bool {
        cfg!(target_os = "linux") && self == Transmit::Later
    }
}

/// The streams that may be corked.
#[derive(Default)]
pub(super) struct CorkedStreams {
    peers: Mutex<Vec<MemberId>>,
    /// Whether `peers` has any, so that a state write need not lock it.
    has_peers: AtomicBool,
    begun: Notify,
}

impl CorkedStreams {
    pub(super) fn add(&self, peer: MemberId) {
        let mut peers = lock(&self.peers);
        if !peers.contains(&peer) {
            peers.push(peer);
        }
        if !self.has_peers.swap(true, Ordering::SeqCst) {
            self.begun.notify_one();
        }
    }
}

impl Messages {
    /// Writes all queued messages to their streams.
    pub(crate) fn flush(&self, transmit: Transmit) -> Result<(), Error> {
        self.refresh_view_if_outdated();
        self.lock_messenger(
            |messenger, now| messenger.flush(now, &self.seal),
            Messenger::take_ready,
            transmit,
        )?;
        if transmit == Transmit::Now {
            self.uncork();
        }
        Ok(())
    }

    /// Has the kernel transmit the frames of all corked streams.
    pub(crate) fn uncork(&self) {
        if !self.corked.has_peers.load(Ordering::SeqCst) {
            return;
        }
        // Keep the lock to the end, so that a concurrent call also returns only after the transmission.
        let mut peers = lock(&self.corked.peers);
        for peer in take(&mut *peers) {
            let stream = lock(&self.outgoing).get(&peer).cloned();
            stream.inspect(|stream| stream.uncork());
        }
        self.corked.has_peers.store(false, Ordering::SeqCst);
    }
}

/// Uncorks the streams that their caller has not uncorked in time. Under load this task is asleep when the next
/// stream is corked, so it costs one wakeup per [`CORKED_FOR_MAX`], not one per turn.
pub(crate) async fn uncork_overdue(messages: Arc<Messages>) {
    loop {
        messages.corked.begun.notified().await;
        tokio::time::sleep(CORKED_FOR_MAX).await;
        messages.uncork();
    }
}
