//! The handle of one member. Each call locks the state machine, changes it once, wakes the driver and returns a value.

mod messages;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearsay_proto::gossip::Gossip;
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::time::Now;

use crate::error::Error;
use crate::health::{self, Health};
use crate::messages::Messages;
use crate::metrics::Metrics;
use crate::net::faults::Faults;
use crate::net::resolve::check_seeds;
use crate::shared::{Phase, SeedNames, Shared};
use crate::sync::lock::lock;

/// The state machine ends a leave when its timeout is over. If the driver is stuck, the member is stopped this much later.
const LEAVE_SLACK: Duration = Duration::from_millis(250);

/// Stops the cluster when the last handle goes.
struct Guard(Arc<Shared>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.begin_stop();
    }
}

/// One running member. Clones are the same member; when the last is dropped the member stops. After a stop every command
/// fails with [`Error::Stopped`]. Commands are synchronous and wait for nothing but the lock, which is held for
/// microseconds; futures may be awaited on any executor.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    messages: Arc<Messages>,
    _guard: Arc<Guard>,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, messages: Arc<Messages>) -> Handle {
        Handle { _guard: Arc::new(Guard(Arc::clone(&shared))), shared, messages }
    }

    /// Any mutation of the state machine: lock, one call, wake the driver. What has no method of its own goes here.
    ///
    /// # Errors
    /// [`Error::Stopped`]; [`Error::Failed`] if it panicked, now or before.
    pub fn update<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        let value = self.shared.with(f);
        self.shared.wake.set();
        value
    }

    /// Like [`Handle::update`], but does not wake a busy driver, which looks for writes by itself.
    ///
    /// # Errors
    /// As [`Handle::update`].
    pub fn write<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        let value = self.shared.with(f);
        if !self.shared.is_polling.load(Ordering::SeqCst) {
            self.shared.wake.set();
        }
        value
    }

    /// Any look at the state machine under the lock; the driver is not woken. Keep it short.
    ///
    /// # Errors
    /// As [`Handle::update`].
    pub fn read<R>(&self, f: impl FnOnce(&Gossip, Now) -> R) -> Result<R, Error> {
        self.shared.with(|gossip, now| f(gossip, now))
    }

    /// A copy of the value of a state key. Cheaper than [`Handle::read`], which also reads the clocks that leases need.
    ///
    /// # Errors
    /// As [`Handle::update`].
    pub fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.shared.locked(|gossip, now| gossip.value(now, key).map(<[u8]>::to_vec))
    }

    /// Counters and present values. Stays readable after a stop, without the protocol's part.
    pub fn metrics(&self) -> Metrics {
        let host = self.shared.counters.read();
        let mut protocol = self.read(|gossip, now| gossip.metrics(now)).unwrap_or_default();
        let MessagingMetrics { polls_sent, seen_received, .. } = protocol.messaging;
        protocol.messaging =
            MessagingMetrics { polls_sent, seen_received, ..self.messages.exchange_metrics() };
        Metrics { protocol, host, messenger: self.messages.metrics() }
    }

    /// What is wrong with this member and around it.
    ///
    /// # Errors
    /// [`Error::Stopped`]; [`Error::Failed`].
    pub fn health(&self) -> Result<Health, Error> {
        Ok(health::judge(&self.shared)?.0)
    }

    /// Replaces the seeds. They are resolved in the background, and the member joins by them. `kept` are seeds of earlier calls: they are
    /// greeted too, but do not decide when this join ends.
    ///
    /// # Errors
    /// [`Error::Stopped`]; [`Error::Option`] for a seed that is not `host:port`.
    pub fn set_seeds(&self, mut seeds: Vec<String>, kept: Vec<String>) -> Result<(), Error> {
        if self.is_stopped() {
            return Err(self.shared.stopped_error());
        }
        let asked = seeds.len();
        seeds.extend(kept);
        check_seeds(&seeds)?;
        self.shared.seeds.send_replace(SeedNames { names: seeds, asked });
        Ok(())
    }

    /// Replaces the cluster keys: the first one encrypts, all of them decrypt. Streams of a removed key are closed, and this member
    /// reopens its own streams under a new first key.
    ///
    /// # Errors
    /// [`Error::Keys`]: none given, too many, or the cluster is not sealed; [`Error::Stopped`].
    pub fn set_keys(&self, keys: &[[u8; 32]]) -> Result<(), Error> {
        if self.is_stopped() {
            return Err(self.shared.stopped_error());
        }
        self.shared.sealer.set_keys(keys)?;
        self.messages.seal.set_keys(keys);
        Ok(())
    }

    /// Leaves the cluster: lets the others know, answers the queries accepted before, both within `timeout`, and then stops. A second call
    /// does no harm.
    pub async fn leave(&self, timeout: Duration) {
        let process = lock(&self.shared.process).clone();
        let is_busy = self.begin_leave(timeout);
        let begun = self.update(|gossip, now| gossip.leave(now, timeout));
        // An answer to a peer may need the messenger.
        if !matches!(is_busy, Ok(true)) {
            let _ = self.messages.with_messenger(|messenger, _| messenger.close());
        }
        if begun.is_ok() {
            let shared = Arc::clone(&self.shared);
            let wait = async move {
                let _ = tokio::time::timeout(timeout + LEAVE_SLACK, shared.reached(Phase::Left)).await;
            };
            if let Some(task) = process.and_then(|process| process.spawn(wait)) {
                let _ = task.await;
            }
        }
        self.stop().await;
    }

    /// Waits until every write so far would survive a loss of power, at most `timeout`; false if the time is over.
    ///
    /// # Errors
    /// [`Error::NoStorage`]; [`Error::StorageFails`] while the disk fails; [`Error::Stopped`] if the member ends first.
    pub async fn flush(&self, timeout: Duration) -> Result<bool, Error> {
        if !self.shared.has_storage {
            return Err(Error::NoStorage);
        }
        let asked = self.update(|gossip, _| gossip.flush())?;
        let process = lock(&self.shared.process).clone().ok_or(Error::Stopped)?;
        let shared = Arc::clone(&self.shared);
        let wait = async move {
            let (mut saved, mut phase) = (shared.saved.subscribe(), shared.phase.subscribe());
            let done = saved.wait_for(|saved| saved.through >= asked || saved.failure.is_some());
            let ended = phase.wait_for(|phase| *phase >= Phase::Stopped);
            tokio::select! {
                biased;
                done = done => match done {
                    Ok(saved) if saved.through >= asked => Ok(true),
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

    /// Stops at once; others see a crash. Resolves when the sockets are closed and the port is free. Idempotent.
    pub async fn stop(&self) {
        self.shared.begin_stop();
        self.shared.reached(Phase::Stopped).await;
    }

    /// Asks for a stop without waiting, from any thread.
    pub fn begin_stop(&self) {
        self.shared.begin_stop();
    }

    /// Whether a stop was asked for or the member has failed.
    pub fn is_stopped(&self) -> bool {
        self.shared.is_stopping()
    }

    /// The faults that are injected into the traffic of this member.
    pub fn faults(&self) -> &Faults {
        &self.shared.faults
    }

    /// The bound address, UDP and TCP.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.local
    }
}
