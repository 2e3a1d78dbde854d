//! The thread that writes to the disk. It takes one batch at a time; meanwhile the state machine gathers the next, so that writes
//! share commits without waiting for each other.
//!
//! If the disk fails, the member goes on in memory: the batch is kept and tried again, and the listener is told, once as it
//! begins and once as it ends. Votes of the lock protocol are saved on their own meanwhile.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use hearsay_proto::persistence::rows::{Batch, Write};
use tokio::sync::oneshot;

use super::{DiskStore, Failure};
use crate::error::Error;
use crate::listener::Listener;
use crate::metrics::Count;
use crate::shared::Shared;

/// A batch that failed is tried again after this.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// A try on a full disk can read the whole file, so the pause after it is at least this many times as long as the try.
const RETRY_FACTOR: u32 = 4;
/// While a batch cannot be saved, the thread looks for new votes at this interval.
const VOTES_INTERVAL: Duration = Duration::from_millis(10);
/// Longest time to save what is left when a member stops.
const SAVE_REST_MAX: Duration = Duration::from_secs(30);
/// A member that stops waits this long for the thread, even if a write never returns.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(33);

enum Order {
    Write(Batch),
    Close(oneshot::Sender<()>),
}

/// Sends batches to the thread, which ends when this is dropped.
pub(crate) struct Writer {
    orders: Sender<Order>,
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
        let (orders, received) = channel();
        let writing = WriterThread { store, shared, listener, orders: received };
        let thread = std::thread::Builder::new().name("hearsay-disk".to_owned());
        thread.spawn(move || writing.run()).map_err(Error::System)?;
        Ok(Writer { orders })
    }

    /// Hands over a batch.
    pub(crate) fn write(&self, batch: Batch) {
        // A thread that is gone has nobody left to answer.
        let _ = self.orders.send(Order::Write(batch));
    }

    /// Saves what is not saved yet, unless the disk fails, for at most [`SAVE_REST_MAX`], and closes the file. Returns after
    /// [`CLOSE_TIMEOUT`] in any case.
    pub(crate) async fn close(self) {
        let (closed, done) = oneshot::channel();
        if self.orders.send(Order::Close(closed)).is_ok() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, done).await;
        }
    }
}

struct WriterThread {
    store: DiskStore,
    shared: Arc<Shared>,
    listener: Arc<dyn Listener>,
    orders: Receiver<Order>,
}

impl WriterThread {
    fn run(mut self) {
        let closing = loop {
            match self.orders.recv() {
                Ok(Order::Write(mut batch)) => {
                    if let Err(closing) = self.save(&mut batch) {
                        // The disk may work again since the last try.
                        if closing.is_some() && self.write(&batch).is_ok() {
                            self.saved(&batch);
                            self.save_rest();
                        }
                        break closing;
                    }
                }
                Ok(Order::Close(closed)) => {
                    self.save_rest();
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

    /// Writes a batch, again and again until it is on the disk or the member ends.
    fn save(&mut self, batch: &mut Batch) -> Result<(), Option<oneshot::Sender<()>>> {
        let mut tried_at = Instant::now();
        let mut written = self.write(batch);
        let failed = written.is_err();
        while let Err(failure) = written {
            self.fails(failure);
            let retry_at = Instant::now() + RETRY_DELAY.max(tried_at.elapsed() * RETRY_FACTOR);
            self.take_votes(batch);
            self.save_votes(batch);
            while Instant::now() < retry_at {
                match self.orders.recv_timeout(VOTES_INTERVAL) {
                    Ok(Order::Close(closed)) => return Err(Some(closed)),
                    // The state machine sends no further batch before this one is saved.
                    Ok(Order::Write(_)) | Err(RecvTimeoutError::Timeout) => {}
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
        self.saved(batch);
        if failed {
            self.listener.storage(None);
        }
        self.shared.wake.set();
        Ok(())
    }

    /// Moves the latest votes into a batch that has failed, in the place of their older rows. Returns whether there were any.
    fn take_votes(&self, batch: &mut Batch) -> bool {
        let votes = self.shared.at_end(|gossip, _| gossip.take_votes()).unwrap_or_default();
        let has_votes = !votes.is_empty();
        for vote in votes {
            batch.writes.retain(|row| row.vote_name().is_none_or(|name| Some(name) != vote.vote_name()));
            batch.writes.push(vote);
        }
        has_votes
    }

    /// Saves the votes of a batch that has failed. They then leave the batch, which would otherwise overwrite later votes.
    fn save_votes(&mut self, batch: &mut Batch) {
        let is_vote = |row: &Write| row.vote_name().is_some();
        let votes: Vec<Write> = batch.writes.iter().filter(|row| is_vote(row)).cloned().collect();
        // The failure of the batch is reported already, and its next try includes the votes.
        if !votes.is_empty() && self.store.write_votes(&votes).is_ok() {
            batch.writes.retain(|row| !is_vote(row));
            self.shared.at_end(|gossip, _| gossip.handle_votes_persisted());
            self.shared.wake.set();
        }
    }

    /// Writes a batch once. If the disk is full, the changes that wait behind the batch may make room.
    fn write(&mut self, batch: &Batch) -> Result<(), Failure> {
        let waiting = |from| self.shared.at_end(|gossip, _| gossip.peek_unsaved(from));
        self.store.write_within_reserve(&batch.writes, &waiting)
    }

    /// Tells the state machine and those who wait for it that a batch is on the disk.
    fn saved(&self, batch: &Batch) {
        let through = self.shared.at_end(|gossip, _| {
            gossip.handle_persisted(batch.seq);
            gossip.persisted()
        });
        self.shared.saved.send_modify(|saved| {
            saved.failure = None;
            saved.through = through.unwrap_or(saved.through);
        });
    }

    fn fails(&self, failure: Failure) {
        let text: Arc<str> = Arc::from(failure.at(&self.store.path).to_string());
        self.shared.counters.storage_failures.one();
        // Told before any flush rejects: whoever sees the rejection finds the member unhealthy.
        if self.shared.saved.borrow().failure.is_none() {
            self.listener.storage(Some(text.to_string()));
        }
        self.shared.saved.send_modify(|saved| saved.failure = Some(text));
    }

    fn save_rest(&mut self) {
        let end = Instant::now() + SAVE_REST_MAX;
        while self.shared.failure().is_none() && Instant::now() < end {
            let Some(batch) = self.shared.at_end(|gossip, now| gossip.persist_rest(now)).flatten() else {
                return;
            };
            if let Err(failure) = self.write(&batch) {
                return self.fails(failure);
            }
            self.saved(&batch);
        }
    }
}
