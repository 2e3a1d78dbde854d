//! What the handles, the driver and the tasks of one member share.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hearsay_proto::gossip::{Gossip, Seed};
use hearsay_proto::time::{Mono, Now, Wall};
use tokio::sync::{Notify, watch};

use crate::error::Error;
use crate::metrics::Counters;
use crate::net::diagnostics::Evidence;
use crate::net::faults::Faults;
use crate::net::unauthenticated::Unproven;
use crate::os::process::Process;
use crate::os::sleep::slept;
use crate::seal::Sealer;
use crate::sync::fair_mutex::FairMutex;
use crate::sync::lock::{lock, panic_text};
use crate::sync::signal::Signal;

/// The stages of a member's life, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Phase {
    Running,
    Left,
    Stopped,
}

/// How far the writes of a member are saved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Saved {
    /// Changes up to this number are on the disk: the last value of `Gossip::persisted`.
    pub(crate) through: u64,
    /// While the disk fails: the path and the cause.
    pub(crate) failure: Option<Arc<str>>,
}

/// The state machine of one member behind its lock, and what the threads around it need.
pub(crate) struct Shared {
    gossip: FairMutex<Gossip>,
    /// When the clock of the state machine showed 0.
    pub(crate) origin: Instant,
    /// Tells the driver that the state machine has changed, or that the member is to stop.
    pub(crate) wake: Signal,
    /// Whether the driver looks at the state machine every few milliseconds, without being woken.
    pub(crate) is_polling: AtomicBool,
    /// The driver notifies this about once a second, when it is awake anyway, so that an idle member wakes less often.
    pub(crate) second: Notify,
    stopping: AtomicBool,
    failure: Mutex<Option<String>>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) seeds: watch::Sender<SeedNames>,
    /// Notified when a member has died or left.
    pub(crate) departed: Notify,
    /// What the seeds resolved to last.
    pub(crate) resolved: watch::Sender<Vec<Seed>>,
    pub(crate) faults: Faults,
    pub(crate) sealer: Sealer,
    pub(crate) counters: Counters,
    pub(crate) evidence: Evidence,
    pub(crate) unproven: Unproven,
    /// The bound address.
    pub(crate) local: SocketAddr,
    /// Keeps the thread `hearsay` running until the member has stopped.
    pub(crate) process: Mutex<Option<Arc<Process>>>,
    /// How far writes are on the disk.
    pub(crate) saved: watch::Sender<Saved>,
    pub(crate) has_storage: bool,
}

/// The seeds as users name them.
#[derive(Clone, Default)]
pub(crate) struct SeedNames {
    pub(crate) names: Vec<String>,
    /// How many of `names`, from the first on, come from the latest call. The others are from earlier ones.
    pub(crate) asked: usize,
}

/// What [`Shared::new`] needs.
pub(crate) struct Parts {
    pub(crate) gossip: Gossip,
    pub(crate) origin: Instant,
    pub(crate) seeds: SeedNames,
    pub(crate) sealer: Sealer,
    pub(crate) local: SocketAddr,
    pub(crate) process: Arc<Process>,
    pub(crate) has_storage: bool,
}

/// The time for the state machine: nanoseconds since `origin`, and the wall clock.
pub(crate) fn now_since(origin: Instant) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { mono: mono_since(origin), wall: Wall(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)) }
}

fn mono_since(origin: Instant) -> Mono {
    Mono(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

impl Shared {
    pub(crate) fn new(parts: Parts) -> Shared {
        // Entries that expired while the member was away count as changes, but a flush need not wait for them.
        let saved = Saved { through: parts.gossip.persisted(), failure: None };
        Shared {
            gossip: FairMutex::new(parts.gossip),
            origin: parts.origin,
            wake: Signal::default(),
            is_polling: AtomicBool::new(false),
            second: Notify::new(),
            stopping: AtomicBool::new(false),
            failure: Mutex::new(None),
            phase: watch::Sender::new(Phase::Running),
            seeds: watch::Sender::new(parts.seeds),
            departed: Notify::new(),
            resolved: watch::Sender::new(Vec::new()),
            faults: Faults::default(),
            sealer: parts.sealer,
            counters: Counters::default(),
            evidence: Evidence::default(),
            unproven: Unproven::default(),
            local: parts.local,
            process: Mutex::new(Some(parts.process)),
            saved: watch::Sender::new(saved),
            has_storage: parts.has_storage,
        }
    }

    /// Runs `f` on the state machine under the lock; a panic ends the cluster, not the process.
    pub(crate) fn with<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        self.locked(|gossip, now| {
            gossip.set_slept(slept());
            let value = f(gossip, now);
            crate::os::memory::check_intake(gossip);
            value
        })
    }

    /// [`Shared::with`] without the bookkeeping around an input. Only for reads that do not depend on a lease.
    pub(crate) fn locked<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        let result = catch_unwind(AssertUnwindSafe(|| {
            let mut gossip = self.gossip.lock();
            (!self.is_stopping()).then(|| f(&mut gossip, now_since(self.origin)))
        }));
        match result {
            Ok(Some(value)) => Ok(value),
            Ok(None) => Err(self.stopped_error()),
            Err(payload) => {
                self.fail(panic_text(payload.as_ref()));
                Err(self.stopped_error())
            }
        }
    }

    /// Lets a call that has waited long for the state machine go first. The driver calls this between two inputs.
    pub(crate) fn give_way(&self) {
        self.gossip.give_way();
    }

    /// Like [`Shared::with`], but also works while the member stops. `None` if `f` panics.
    pub(crate) fn at_end<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Option<R> {
        let result = catch_unwind(AssertUnwindSafe(|| f(&mut self.gossip.lock(), now_since(self.origin))));
        result.map_err(|payload| self.fail(panic_text(payload.as_ref()))).ok()
    }

    /// The time of the state machine.
    pub(crate) fn mono(&self) -> Mono {
        mono_since(self.origin)
    }

    /// Instant at which the state machine's clock shows `mono`; none if never.
    pub(crate) fn instant(&self, mono: Mono) -> Option<Instant> {
        if mono == Mono::FAR { None } else { self.origin.checked_add(Duration::from_nanos(mono.0)) }
    }

    /// Stops the member for this reason.
    pub(crate) fn fail(&self, reason: String) {
        lock(&self.failure).get_or_insert(reason);
        self.begin_stop();
    }

    pub(crate) fn failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }

    pub(crate) fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.wake.set();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn stopped_error(&self) -> Error {
        self.failure().map_or(Error::Stopped, Error::Failed)
    }

    /// Waits until the member is in this phase or a later one.
    pub(crate) async fn reached(&self, phase: Phase) {
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }
}

/// The shared part of a member that has no driver, for unit tests.
#[cfg(any(test, feature = "fuzzing"))]
#[allow(clippy::unwrap_used, reason = "for tests")]
pub(crate) fn without_driver(sockets: &crate::net::socket::Sockets, keys: &[[u8; 32]]) -> Arc<Shared> {
    use hearsay_proto::{Config, gossip::Identity, member::Tags};

    let origin = Instant::now();
    let identity =
        Identity { name: "m".to_owned(), generation_stored: None, address: sockets.local, tags: Tags::new() };
    let gossip = Gossip::new(Config::lan(), identity, [1; 32], now_since(origin)).unwrap();
    Arc::new(Shared::new(Parts {
        gossip,
        origin,
        seeds: SeedNames::default(),
        sealer: Sealer::new("x", keys, 0, 100).unwrap(),
        local: sockets.local,
        process: Process::acquire().unwrap(),
        has_storage: false,
    }))
}
