//! The thread that writes to disk. While it writes one batch, the engine collects the next, so writes are
//! group-committed.
//!
//! If the disk fails, the member keeps running in memory and the batch is retried. The listener is notified
//! of the failure and of the recovery. Lock votes are saved separately meanwhile.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use hearsay_proto::saved_rows::{Batch, Write};
use tokio::sync::oneshot;

use super::{DiskStore, Failure};
use crate::error::Error;
use crate::listener::Listener;
use crate::metrics::Count;
use crate::shared::Shared;

/// Minimum delay before retrying a failed batch.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The delay before retrying a failed batch is at least this multiple of the failed attempt's duration,
/// because an attempt on a full disk can read the whole file.
const RETRY_FACTOR: u32 = 4;
/// While a batch cannot be saved, new lock votes are polled at this interval and saved separately.
const VOTE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time to save the remaining changes when a member stops.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time that a stopping member waits for the writer thread, in case a disk write hangs.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(33);

enum Command {
    Write(Batch),
    Close(oneshot::Sender<()>),
}

/// Sends batches to the writer thread, which exits when this is dropped.
pub(crate) struct Writer {
    commands: Sender<Command>,
}

impl Writer {
    /// Starts the thread.
    ///
    /// # Errors
    /// [`Error::System`].
    pub(crate) fn start(
        store: DiskStore,
        shared: Arc<Shared>,
        listener: Arc<dyn Listener>,
    ) -> Result<Writer, Error> {
        let (commands, received) = channel();
        let writing = WriterThread { store, shared, listener, commands: received };
        let thread = std::thread::Builder::new().name("hearsay-disk".to_owned());
        thread.spawn(move || writing.run()).map_err(Error::System)?;
        Ok(Writer { commands })
    }

    /// Queues a batch.
    pub(crate) fn write(&self, batch: Batch) {
        // Sending fails only if the thread has exited.
        let _ = self.commands.send(Command::Write(batch));
    }

    /// Saves the remaining changes for up to [`FINAL_SAVE_TIMEOUT`], unless the disk fails, and closes the
    /// file. Always returns within [`CLOSE_TIMEOUT`].
    pub(crate) async fn close(self) {
        let (closed, done) = oneshot::channel();
        if self.commands.send(Command::Close(closed)).is_ok() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, done).await;
        }
    }
}

struct WriterThread {
    store: DiskStore,
    shared: Arc<Shared>,
    listener: Arc<dyn Listener>,
    commands: Receiver<Command>,
}

impl WriterThread {
    fn run(mut self) {
        self.report_discard_file();
        let closing = loop {
            match self.commands.recv() {
                Ok(Command::Write(mut batch)) => {
                    if let Err(closing) = self.save(&mut batch) {
                        // The disk may have recovered since the last attempt.
                        if closing.is_some() && self.write(&mut batch).is_ok() {
                            self.report_saved(&batch);
                            self.save_remaining_changes();
                        }
                        break closing;
                    }
                }
                Ok(Command::Close(closed)) => {
                    self.save_remaining_changes();
                    break Some(closed);
                }
                Err(_) => break None,
            }
        };
        drop(self.store);
        if let Some(closed) = closing {
            let _ = closed.send(());
        }
    }

    /// Writes a batch, retrying until it is durable or the member stops.
    fn save(&mut self, batch: &mut Batch) -> Result<(), Option<oneshot::Sender<()>>> {
        let mut tried_at = Instant::now();
        let mut written = self.write(batch);
        let failed = written.is_err();
        while let Err(failure) = written {
            self.report_failure(failure);
            let retry_at = Instant::now() + RETRY_DELAY.max(tried_at.elapsed() * RETRY_FACTOR);
            self.take_votes(batch);
            self.save_votes(batch);
            while Instant::now() < retry_at {
                match self.commands.recv_timeout(VOTE_POLL_INTERVAL) {
                    Ok(Command::Close(closed)) => return Err(Some(closed)),
                    // The engine sends no further batch until this one is saved.
                    Ok(Command::Write(_)) | Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return Err(None),
                }
                if self.take_votes(batch) {
                    self.save_votes(batch);
                }
            }
            tried_at = Instant::now();
            written = self.write(batch);
        }
        self.shared.counters.storage_batches.one();
        self.report_saved(batch);
        if failed {
            self.listener.storage(None);
        }
        self.shared.wake.set();
        Ok(())
    }

    /// Moves the latest lock votes from the engine into a batch that failed to save, replacing older versions
    /// of those votes. Returns whether there were any.
    fn take_votes(&self, batch: &mut Batch) -> bool {
        let votes = self.shared.with_while_stopping(|gossip, _| gossip.take_votes()).unwrap_or_default();
        let has_votes = !votes.is_empty();
        for vote in votes {
            let key = vote.key();
            batch.writes.retain(|row| row.key() != key);
            batch.writes.push(vote);
        }
        has_votes
    }

    /// Saves the lock votes of a failed batch separately. On success, removes them from the batch, so that
    /// its retry cannot overwrite later votes.
    fn save_votes(&mut self, batch: &mut Batch) {
        let votes: Vec<Write> =
            batch.writes.iter().filter(|row| row.is_saved_with_votes()).cloned().collect();
        // An error needs no handling: the batch's failure is already reported, and its retry includes the
        // votes.
        if !votes.is_empty() && self.store.write_votes(&votes).is_ok() {
            batch.writes.retain(|row| !row.is_saved_with_votes());
            self.shared.with_while_stopping(|gossip, _| gossip.handle_votes_persisted());
            self.shared.wake.set();
        }
    }

    /// Makes one attempt to write a batch. On a full disk, the changes queued behind the batch may be saved
    /// with it, because their deletes may free enough space.
    fn write(&mut self, batch: &mut Batch) -> Result<(), Failure> {
        if let Some(Write::Own(own)) = batch.writes.first() {
            self.store.save_discarded(own, std::mem::take(&mut batch.discarded));
            self.report_discard_file();
        }
        let waiting = |from| self.shared.with_while_stopping(|gossip, _| gossip.peek_unsaved(from));
        self.store.write_within_reserve(&batch.writes, &waiting)
    }

    /// Publishes where the store has saved discarded values since the last call.
    fn report_discard_file(&mut self) {
        if let Some(outcome) = self.store.discard_file.take() {
            self.shared.saved.send_modify(|saved| saved.discard_file = Some(outcome));
        }
    }

    /// Notifies the engine and pending flushes that a batch is durable.
    fn report_saved(&self, batch: &Batch) {
        let through = self.shared.with_while_stopping(|gossip, _| {
            gossip.handle_persisted(batch.seq);
            gossip.persisted()
        });
        self.shared.saved.send_modify(|saved| {
            saved.failure = None;
            saved.through = through.unwrap_or(saved.through);
        });
    }

    fn report_failure(&self, failure: Failure) {
        let text: Arc<str> = Arc::from(failure.at(&self.store.path).to_string());
        self.shared.counters.storage_failures.one();
        // Notify the listener first, so that the member is already unhealthy when a flush rejects.
        if self.shared.saved.borrow().failure.is_none() {
            self.listener.storage(Some(text.to_string()));
        }
        self.shared.saved.send_modify(|saved| saved.failure = Some(text));
    }

    fn save_remaining_changes(&mut self) {
        let end = Instant::now() + FINAL_SAVE_TIMEOUT;
        while self.shared.failure().is_none() && Instant::now() < end {
            let Some(mut batch) =
                self.shared.with_while_stopping(|gossip, now| gossip.persist_rest(now)).flatten()
            else {
                return;
            };
            if let Err(failure) = self.write(&mut batch) {
                return self.report_failure(failure);
            }
            self.report_saved(&batch);
        }
    }
}
