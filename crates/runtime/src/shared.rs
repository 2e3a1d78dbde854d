//! The state that a member's handles, driver and tasks share.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hearsay_proto::gossip::{Gossip, Seed};
use hearsay_proto::time::{Mono, Now, Wall};
use tokio::sync::{Notify, watch};

use crate::error::Error;
use crate::event_loop::EventLoop;
use crate::metrics::Counters;
use crate::net::diagnostics::SocketDiagnostics;
use crate::net::faults::Faults;
use crate::net::limits::Limits;
use crate::net::tap::Tap;
use crate::net::unauthenticated::Unauthenticated;
use crate::os::process::Process;
use crate::os::sleep::suspended_time;
use crate::seal::Sealer;
use crate::sync::fair_mutex::FairMutex;
use crate::sync::lock::{lock, panic_text};
use crate::sync::signal::Signal;

/// The lifecycle phases of a member, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Phase {
    Running,
    Left,
    Stopped,
}

/// Progress of the store on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SaveProgress {
    /// All state changes up to this sequence number are on disk. Mirrors `Gossip::persisted`.
    pub(crate) through: u64,
    /// The error message, while the disk is failing.
    pub(crate) failure: Option<Arc<str>>,
    /// The path of the file with the last discarded values, or why it could not be written.
    pub(crate) discard_file: Option<Result<String, String>>,
}

/// A member's engine behind its lock, and the state that its tasks share.
pub(crate) struct Shared {
    gossip: FairMutex<Gossip>,
    /// The zero point of the engine's monotonic clock.
    pub(crate) origin: Instant,
    /// Wakes the driver after the engine has changed, or when the member must stop.
    pub(crate) wake: Signal,
    /// Whether the driver polls the engine every few milliseconds, so that writes need not wake it.
    pub(crate) is_polling: AtomicBool,
    /// Notified about once a second, when the driver is awake anyway. Tasks use it instead of timers, to save
    /// wakeups.
    pub(crate) each_second: Notify,
    /// The application's event loop, once the driver is to watch it.
    pub(crate) event_loop: OnceLock<Arc<dyn EventLoop>>,
    stopping: AtomicBool,
    failure: Mutex<Option<String>>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) seeds: watch::Sender<SeedNames>,
    /// Notified when a member has died or left.
    pub(crate) departed: Notify,
    /// Notified when the seeds must be looked up immediately.
    pub(crate) seed_lookup_due: Notify,
    /// The latest DNS results for the seeds.
    pub(crate) resolved: watch::Sender<Vec<Seed>>,
    pub(crate) faults: Faults,
    pub(crate) tap: Tap,
    pub(crate) sealer: Sealer,
    pub(crate) counters: Counters,
    pub(crate) diagnostics: SocketDiagnostics,
    pub(crate) unauthenticated: Unauthenticated,
    pub(crate) limits: Limits,
    /// The bound address.
    pub(crate) local: SocketAddr,
    /// Keeps the `hearsay` thread running until the member has stopped.
    pub(crate) process: Mutex<Option<Arc<Process>>>,
    pub(crate) saved: watch::Sender<SaveProgress>,
    pub(crate) has_storage: bool,
    /// The bandwidth limit for datagrams, in bytes per second.
    pub(crate) datagram_rate: u64,
}

/// The seeds as configured, before DNS resolution.
#[derive(Clone, Default)]
pub(crate) struct SeedNames {
    pub(crate) names: Vec<String>,
    /// How many of the first `names` came from the latest `set_seeds` call. The remaining names were kept
    /// from earlier calls.
    /// `None` if the names only replace an earlier result of the seed function, without a new join.
    pub(crate) requested: Option<usize>,
}

/// The arguments of [`Shared::new`].
pub(crate) struct SharedParts {
    pub(crate) gossip: Gossip,
    pub(crate) origin: Instant,
    pub(crate) seeds: SeedNames,
    pub(crate) sealer: Sealer,
    pub(crate) local: SocketAddr,
    pub(crate) process: Arc<Process>,
    pub(crate) has_storage: bool,
    /// The bandwidth limit for datagrams, in bytes per second.
    pub(crate) datagram_rate: u64,
}

/// Reads the clocks for the engine: the time since `origin`, and the wall clock.
pub(crate) fn now_since(origin: Instant) -> Now {
    Now { wall: wall_now(), mono: mono_since(origin) }
}

pub(crate) fn wall_now() -> Wall {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX))
}

fn mono_since(origin: Instant) -> Mono {
    Mono(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

impl Shared {
    pub(crate) fn new(parts: SharedParts) -> Shared {
        // Entries that expired while the member was down count as unsaved changes, but a flush need not wait
        // for them.
        let saved = SaveProgress { through: parts.gossip.persisted(), failure: None, discard_file: None };
        Shared {
            gossip: FairMutex::new(parts.gossip),
            origin: parts.origin,
            wake: Signal::default(),
            is_polling: AtomicBool::new(false),
            each_second: Notify::new(),
            event_loop: OnceLock::new(),
            stopping: AtomicBool::new(false),
            failure: Mutex::new(None),
            phase: watch::Sender::new(Phase::Running),
            seeds: watch::Sender::new(parts.seeds),
            departed: Notify::new(),
            seed_lookup_due: Notify::new(),
            resolved: watch::Sender::new(Vec::new()),
            faults: Faults::default(),
            tap: Tap::default(),
            sealer: parts.sealer,
            counters: Counters::default(),
            diagnostics: SocketDiagnostics::default(),
            unauthenticated: Unauthenticated::default(),
            limits: Limits::default(),
            local: parts.local,
            process: Mutex::new(Some(parts.process)),
            saved: watch::Sender::new(saved),
            has_storage: parts.has_storage,
            datagram_rate: parts.datagram_rate,
        }
    }

    /// Runs `f` on the engine under its lock. A panic stops the member, not the process.
    pub(crate) fn with<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Result<R, Error> {
        self.locked(|gossip| {
            let now = now_since(self.origin);
            gossip.set_slept(suspended_time());
            let value = f(gossip, now);
            crate::os::memory::record_replicated_entries(gossip);
            value
        })
    }

    /// Like [`Shared::with`], but reads no clock and skips the memory check. Only for reads that do not depend
    /// on a lease.
    pub(crate) fn locked<R>(&self, f: impl FnOnce(&mut Gossip) -> R) -> Result<R, Error> {
        let result = catch_unwind(AssertUnwindSafe(|| {
            let mut gossip = self.gossip.lock();
            (!self.is_stopping()).then(|| f(&mut gossip))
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

    /// Pauses briefly if another thread has waited too long for the engine's lock. The driver calls this
    /// between inputs.
    pub(crate) fn yield_if_starved(&self) {
        self.gossip.yield_if_starved();
    }

    /// Runs `f` on the engine even while the member is stopping. Returns `None` if `f` panics.
    pub(crate) fn with_while_stopping<R>(&self, f: impl FnOnce(&mut Gossip, Now) -> R) -> Option<R> {
        let result = catch_unwind(AssertUnwindSafe(|| f(&mut self.gossip.lock(), now_since(self.origin))));
        result.map_err(|payload| self.fail(panic_text(payload.as_ref()))).ok()
    }

    /// The engine's current monotonic time.
    pub(crate) fn mono(&self) -> Mono {
        mono_since(self.origin)
    }

    /// Converts an engine time to an `Instant`. Returns `None` for a time that is never reached.
    pub(crate) fn instant(&self, mono: Mono) -> Option<Instant> {
        if mono == Mono::FAR { None } else { self.origin.checked_add(Duration::from_nanos(mono.0)) }
    }

    /// Records `reason` as the failure, and stops the member.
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

    /// Waits until the member reaches `phase` or a later one.
    pub(crate) async fn wait_for_phase(&self, phase: Phase) {
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }
}

/// Creates the shared state of a member without a driver, for tests.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn without_driver(sockets: &crate::net::socket::Sockets, keys: &[[u8; 32]]) -> Arc<Shared> {
    named_without_driver("m", sockets, keys)
}

/// Like [`without_driver`]. Members with different names can form a cluster.
#[cfg(any(test, feature = "fuzzing"))]
#[allow(clippy::unwrap_used, reason = "for tests")]
pub(crate) fn named_without_driver(
    name: &str,
    sockets: &crate::net::socket::Sockets,
    keys: &[[u8; 32]],
) -> Arc<Shared> {
    use hearsay_proto::{Config, gossip::Identity, member::Tags};

    let (origin, seed) = (Instant::now(), blake3::hash(name.as_bytes()).into());
    let identity = Identity {
        name: name.to_owned(),
        generation_stored: None,
        address: sockets.local,
        tags: Tags::new(),
    };
    let gossip = Gossip::new(Config::lan(), identity, seed, now_since(origin)).unwrap();
    Arc::new(Shared::new(SharedParts {
        gossip,
        origin,
        seeds: SeedNames::default(),
        sealer: Sealer::new("x", keys, 0, 100).unwrap(),
        local: sockets.local,
        process: Process::acquire().unwrap(),
        has_storage: false,
        datagram_rate: Config::lan().datagram_rate(),
    }))
}
