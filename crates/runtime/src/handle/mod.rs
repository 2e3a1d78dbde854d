//! The public handle of a member. A call locks the engine, applies one command, wakes the driver and returns.

mod messages;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearsay_proto::gossip::Gossip;
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::output::CallError;
use hearsay_proto::time::Now;

use crate::error::Error;
use crate::event_loop::EventLoop;
use crate::health::{self, Health};
use crate::messages::Messages;
use crate::metrics::Metrics;
use crate::net::faults::Faults;
use crate::net::resolve::check_seeds;
use crate::net::tap::Tap;
use crate::shared::{Phase, SeedNames, Shared, wall_now};
use crate::sync::lock::lock;

/// Extra time to wait for a graceful leave beyond its timeout. The engine normally finishes on time, so this
/// matters only if the member's event loop is stuck.
const LEAVE_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// Stops the member when the last handle is dropped.
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.begin_stop();
    }
}

/// A handle to a running member. Clones refer to the same member, which stops when the last one is dropped.
///
/// Commands are synchronous, and block only on the engine's lock, which is held for microseconds. After a
/// stop they fail with [`Error::Stopped`]. Futures can be awaited on any executor.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    messages: Arc<Messages>,
    _guard: Arc<StopOnDrop>,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, messages: Arc<Messages>) -> Handle {
        Handle { _guard: Arc::new(StopOnDrop(Arc::clone(&shared))), shared, messages }
    }

    /// Runs `f` on the engine under its lock, then wakes the driver.
    ///
    /// # Errors
    /// [`Error::Stopped`], or [`Error::Failed`] if this or an earlier call panicked.
    pub fn update<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        // A command such as releasing a lock must not overtake the messages of earlier callbacks.
        self.messages.uncork();
        let value = self.shared.with(f);
        self.shared.wake.set();
        value
    }

    /// Like [`Handle::update`], but does not wake a busy driver, which polls for writes.
    ///
    /// # Errors
    /// As [`Handle::update`].
    pub fn write<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        self.messages.uncork();
        let value = self.shared.with(f);
        if !self.shared.is_polling.load(Ordering::SeqCst) {
            self.shared.wake.set();
        }
        value
    }

    /// Reads from the engine under its lock, without waking the driver. `f` should return quickly.
    ///
    /// # Errors
    /// As [`Handle::update`].
    pub fn read<R>(&self, f: impl FnOnce(&Gossip, Now) -> R) -> Result<R, Error> {
        self.shared.with(|gossip, now| f(gossip, now))
    }

    /// Converts the result of a call. If a limit rejected the call, [`Handle::health`] reports that limit.
    ///
    /// # Errors
    /// [`Error::Call`] with the error of `result`.
    pub fn checked<R>(&self, result: Result<R, CallError>) -> Result<R, Error> {
        Ok(result.inspect_err(|error| self.shared.limits.record_call_error(error))?)
    }

    /// Calls `read` with the value of a state key, if it has one. Cheaper than [`Handle::read`], because it reads
    /// the clock only for a value that can expire.
    ///
    /// # Errors
    /// As [`Handle::update`].
    pub fn value<R>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> R) -> Result<Option<R>, Error> {
        self.shared.locked(|gossip| gossip.value_at(wall_now, key).map(read))
    }

    /// Returns the current metrics. After a stop, the engine's metrics are zero.
    pub fn metrics(&self) -> Metrics {
        let host = self.shared.counters.read();
        let mut protocol = self.read(|gossip, now| gossip.metrics(now)).unwrap_or_default();
        let MessagingMetrics { polls_sent, seen_received, .. } = protocol.messaging;
        protocol.messaging =
            MessagingMetrics { polls_sent, seen_received, ..self.messages.exchange_metrics() };
        Metrics { protocol, host, messenger: self.messages.metrics() }
    }

    /// Runs a health check.
    ///
    /// # Errors
    /// [`Error::Stopped`]; [`Error::Failed`].
    pub fn health(&self) -> Result<Health, Error> {
        Ok(health::check(&self.shared)?.0)
    }

    /// Replaces the seeds as a new DNS result would. Starts no join, so no `JoinEnded` follows.
    ///
    /// # Errors
    /// [`Error::Option`] for a seed that is not `host:port`.
    pub fn refresh_seeds(&self, names: Vec<String>) -> Result<(), Error> {
        check_seeds(&names)?;
        self.shared.seeds.send_replace(SeedNames { names, requested: None });
        Ok(())
    }

    /// Replaces the seeds, then resolves and joins them in the background. `kept` lists seeds from earlier
    /// calls, which are contacted too, but which this join does not wait for.
    ///
    /// # Errors
    /// [`Error::Stopped`]; [`Error::Option`] for a seed that is not `host:port`.
    pub fn set_seeds(&self, mut seeds: Vec<String>, kept: Vec<String>) -> Result<(), Error> {
        if self.is_stopped() {
            return Err(self.shared.stopped_error());
        }
        let requested = Some(seeds.len());
        seeds.extend(kept);
        check_seeds(&seeds)?;
        self.shared.seeds.send_replace(SeedNames { names: seeds, requested });
        Ok(())
    }

    /// Replaces the cluster keys: the first one encrypts, all of them decrypt. Streams that use a removed key
    /// are closed. If the first key changes, this member reopens its outgoing streams with the new key.
    ///
    /// # Errors
    /// [`Error::Keys`] if the keys are invalid or the member was started without keys; [`Error::Stopped`].
    pub fn set_keys(&self, keys: &[[u8; 32]]) -> Result<(), Error> {
        if self.is_stopped() {
            return Err(self.shared.stopped_error());
        }
        crate::seal::validate_keys(keys)?;
        // Update the chunk keys first. A stream that opens under a new key could otherwise deliver chunks that
        // cannot be decrypted yet, and these would be skipped as lost.
        self.messages.seal.set_keys(keys);
        self.shared.sealer.set_keys(keys)
    }

    /// Leaves gracefully, then stops. Within `timeout`, it notifies the peers and finishes the queries
    /// already accepted. Idempotent.
    pub async fn leave(&self, timeout: Duration) {
        let process = lock(&self.shared.process).clone();
        let is_busy = self.begin_leave(timeout);
        let begun = self.update(|gossip, now| gossip.leave(now, timeout));
        // Keep the messenger open while responses to peers are pending.
        if !matches!(is_busy, Ok(true)) {
            let _ = self.messages.with_messenger(|messenger, _| messenger.close());
        }
        if begun.is_ok() {
            let shared = Arc::clone(&self.shared);
            let wait = async move {
                // Two separate timers: if the process was paused past the timeout, the engine still gets the
                // grace period to finish the leave and report unacknowledged writes.
                for limit in [timeout, LEAVE_GRACE_PERIOD] {
                    let _ = tokio::time::timeout(limit, shared.wait_for_phase(Phase::Left)).await;
                }
            };
            if let Some(task) = process.and_then(|process| process.spawn(wait)) {
                let _ = task.await;
            }
        }
        self.stop().await;
    }

    /// Waits until all earlier writes are durable. Returns false if `timeout` expires first.
    ///
    /// # Errors
    /// [`Error::NoStorage`]; [`Error::StorageFails`] while the disk is failing; [`Error::Stopped`] if the
    /// member stops first.
    pub async fn flush(&self, timeout: Duration) -> Result<bool, Error> {
        if !self.shared.has_storage {
            return Err(Error::NoStorage);
        }
        let requested = self.update(|gossip, _| gossip.flush())?;
        let process = lock(&self.shared.process).clone().ok_or(Error::Stopped)?;
        let shared = Arc::clone(&self.shared);
        let wait = async move {
            let (mut saved, mut phase) = (shared.saved.subscribe(), shared.phase.subscribe());
            let done = saved.wait_for(|saved| saved.through >= requested || saved.failure.is_some());
            let ended = phase.wait_for(|phase| *phase >= Phase::Stopped);
            tokio::select! {
                biased;
                done = done => match done {
                    Ok(saved) if saved.through >= requested => Ok(true),
                    Ok(saved) => Err(Error::StorageFails(saved.failure.as_deref().unwrap_or_default().to_owned())),
                    Err(_) => Err(Error::Stopped),
                },
                _ = ended => Err(shared.stopped_error()),
                () = tokio::time::sleep(timeout) => Ok(false),
            }
        };
        let task = process.spawn(wait).ok_or(Error::Stopped)?;
        task.await.map_err(|error| Error::Failed(error.to_string()))?
    }

    /// Stops immediately, which peers see as a crash. Resolves when the port is free. Idempotent.
    pub async fn stop(&self) {
        self.begin_stop();
        self.shared.wait_for_phase(Phase::Stopped).await;
    }

    /// Requests a stop without waiting for it. Can be called from any thread.
    pub fn begin_stop(&self) {
        self.messages.uncork();
        self.shared.begin_stop();
    }

    /// Whether a stop was requested or the member has failed.
    pub fn is_stopped(&self) -> bool {
        self.shared.is_stopping()
    }

    /// The faults that are injected into the traffic of this member.
    pub fn faults(&self) -> &Faults {
        &self.shared.faults
    }

    /// The recorder of this member's packets, which only the playground turns on.
    pub fn tap(&self) -> &Tap {
        &self.shared.tap
    }

    /// The bound address, UDP and TCP.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.local
    }

    /// Reports to the peers whenever this event loop is blocked (`E1`). Only the first call has an effect.
    pub fn watch_event_loop(&self, event_loop: Arc<dyn EventLoop>) {
        if self.shared.event_loop.set(event_loop).is_ok() {
            self.shared.wake.set();
        }
    }
}
