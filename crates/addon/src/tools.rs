//! The stand-alone tools: phi detector and hash ring.

use std::cell::RefCell;

use hearsay_proto::phi::{PhiAccrualDetector, PhiError, PhiOptions};
use hearsay_proto::ring::{HashRing, RingError, RingMember, RingOptions};
use napi::Env;
use napi::bindgen_prelude::{Float64ArraySlice, ObjectFinalize, Uint32Array};
use napi_derive::napi;

use crate::convert::{JsError, PhiSettings, model};
use crate::external_memory::{ExternalMemory, release_on_finalize};
use crate::registry::Registry;

release_on_finalize!(NativeRing);

thread_local! {
    /// The detectors of this thread. A detector stays here until its JavaScript object is collected.
    static DETECTORS: RefCell<Registry<Detector>> = const { RefCell::new(Registry::new()) };
}

struct Detector {
    inner: PhiAccrualDetector,
    memory: ExternalMemory,
}

fn find(all: &mut Registry<Detector>, id: u32) -> Result<&mut Detector, JsError> {
    all.get_mut(id)
        .ok_or_else(|| JsError::new("ERR_HEARSAY_INTERNAL", format!("no detector has the ID {id}")))
}

fn read<R>(id: u32, read: impl FnOnce(&PhiAccrualDetector) -> R) -> Result<R, JsError> {
    DETECTORS.with_borrow_mut(|all| Ok(read(&find(all, id)?.inner)))
}

fn phi_refused(error: PhiError) -> JsError {
    let code = match error {
        PhiError::Option { .. } => "ERR_HEARSAY_OPTION",
        PhiError::TimeNotFinite { .. } | PhiError::TimeBackwards { .. } => "ERR_HEARSAY_TIME",
    };
    JsError::new(code, error.to_string())
}

/// A phi accrual failure detector. Its frequent calls are static and take its `id`, which is valid while the
/// object is reachable.
#[napi(custom_finalize)]
pub struct NativePhi {
    /// The first argument of the static calls.
    #[napi(readonly)]
    pub id: u32,
}

impl ObjectFinalize for NativePhi {
    fn finalize(self, env: Env) -> napi::Result<()> {
        // The registry is gone if the thread is exiting.
        if let Ok(Some(mut detector)) = DETECTORS.try_with(|all| all.borrow_mut().remove(self.id)) {
            detector.memory.report(&env, 0);
        }
        Ok(())
    }
}

#[napi]
impl NativePhi {
    /// Creates a detector that has seen no heartbeat.
    #[napi(factory)]
    pub fn create(settings: PhiSettings) -> Result<NativePhi, JsError> {
        let mut options = PhiOptions::default();
        if let Some(name) = settings.model {
            options.model = model(&name)?;
        }
        options.threshold = settings.threshold.unwrap_or(options.threshold);
        options.window_size = settings.window_size.map_or(options.window_size, |n| n as usize);
        options.min_std_dev_ms = settings.min_std_dev_ms.unwrap_or(options.min_std_dev_ms);
        options.acceptable_pause_ms = settings.acceptable_pause_ms.unwrap_or(options.acceptable_pause_ms);
        options.first_heartbeat_estimate_ms = settings.first_heartbeat_estimate_ms;
        let inner = PhiAccrualDetector::new(options).map_err(phi_refused)?;
        let detector = Detector { inner, memory: ExternalMemory::default() };
        Ok(NativePhi { id: DETECTORS.with_borrow_mut(|all| all.insert(detector)) })
    }

    /// Records the first `count` pairs of the array. Each is a detector's ID and the time of a heartbeat, in ms.
    #[napi(configurable)]
    pub fn heartbeats(env: &Env, pairs: &[f64], count: u32) -> Result<(), JsError> {
        DETECTORS.with_borrow_mut(|all| {
            for &[id, now_ms] in pairs.as_chunks().0.iter().take(count as usize) {
                let Detector { inner, memory } = find(all, id as u32)?;
                inner.heartbeat(now_ms).map_err(phi_refused)?;
                memory.report(env, inner.samples().next_power_of_two() * size_of::<u64>());
            }
            Ok(())
        })
    }

    /// Phi at the given time, in ms.
    #[napi(configurable)]
    pub fn phi(_env: &Env, id: u32, now_ms: f64) -> Result<f64, JsError> {
        read(id, |detector| detector.phi(now_ms))?.map_err(phi_refused)
    }

    /// Writes the phi of each detector to `into`.
    #[napi(configurable)]
    pub fn phi_all(
        _env: &Env,
        ids: &[u32],
        now_ms: f64,
        mut into: Float64ArraySlice<'_>,
    ) -> Result<(), JsError> {
        // SAFETY: no JavaScript runs during this call, and `ids` is another array.
        let into = unsafe { into.as_mut() };
        DETECTORS.with_borrow_mut(|all| {
            for (&id, phi) in ids.iter().zip(into) {
                *phi = find(all, id)?.inner.phi(now_ms).map_err(phi_refused)?;
            }
            Ok(())
        })
    }

    /// Mean of the intervals in the window, in ms.
    #[napi(getter)]
    pub fn mean(&self) -> Result<f64, JsError> {
        read(self.id, PhiAccrualDetector::mean)
    }

    /// Population standard deviation of the intervals in the window, in ms.
    #[napi(getter)]
    pub fn std_dev(&self) -> Result<f64, JsError> {
        read(self.id, PhiAccrualDetector::std_dev)
    }

    /// Number of intervals in the window.
    #[napi(getter)]
    pub fn samples(&self) -> Result<f64, JsError> {
        read(self.id, |detector| detector.samples() as f64)
    }
}

fn ring_refused(error: RingError) -> JsError {
    let code = match error {
        RingError::VirtualNodes(_) => "ERR_HEARSAY_OPTION",
        RingError::EmptyName | RingError::Weight { .. } | RingError::TooManyPoints => "ERR_HEARSAY_ARGUMENT",
    };
    JsError::new(code, error.to_string())
}

/// A node of a hash ring.
#[napi(object)]
pub struct RingEntry {
    /// The node's name.
    pub name: String,
    /// The node's share of the keys, relative to other nodes.
    pub weight: f64,
    /// The failure domain, such as a machine or data centre. Replicas go to different zones.
    pub zone: Option<String>,
}

/// A ring's points as typed arrays, so that JavaScript can look up keys without calling the addon.
#[napi(object)]
pub struct RingTable {
    /// Upper 32 bits of each point, in ascending order.
    pub high: Uint32Array,
    /// Lower 32 bits of each point.
    pub low: Uint32Array,
    /// For each point the index of its name in `names`.
    pub owners: Uint32Array,
    /// For each value of the top bits of a hash, the first point at or above it. A lookup starts there.
    pub starts: Uint32Array,
    /// The node names by index. An unused index has an empty string.
    pub names: Vec<String>,
}

/// A consistent-hash ring.
#[napi(custom_finalize)]
pub struct NativeRing {
    inner: HashRing,
    memory: ExternalMemory,
}

#[napi]
impl NativeRing {
    /// Creates an empty ring.
    #[napi(factory)]
    pub fn create(virtual_nodes: u32, zone_aware: bool) -> Result<NativeRing, JsError> {
        let inner = HashRing::new(RingOptions { virtual_nodes, zone_aware }).map_err(ring_refused)?;
        Ok(NativeRing { inner, memory: ExternalMemory::default() })
    }

    /// Adds, changes and removes nodes in one step. Returns false if nothing changed.
    #[napi]
    pub fn change(
        &mut self,
        env: &Env,
        added: Vec<RingEntry>,
        removed: Vec<String>,
    ) -> Result<bool, JsError> {
        let added =
            added.into_iter().map(|RingEntry { name, weight, zone }| RingMember { name, weight, zone });
        let changed = self.inner.change(added, removed.iter().map(String::as_str));
        self.memory.report(env, self.inner.heap_bytes());
        changed.map_err(ring_refused)
    }

    /// Returns the `n` nodes that own the key, starting with the primary.
    #[napi]
    pub fn owners(&self, key: String, n: u32) -> Vec<&str> {
        self.inner.owners(key.as_bytes(), n as usize)
    }

    /// A hash of the ring as 16 hex digits. Equal rings have equal hashes.
    #[napi]
    pub fn version(&self) -> String {
        format!("{:016x}", self.inner.version())
    }

    /// The points of the ring, for lookups in JavaScript.
    #[napi]
    pub fn table(&self) -> RingTable {
        let points = self.inner.points();
        RingTable {
            high: points.iter().map(|point| (point >> 32) as u32).collect::<Vec<u32>>().into(),
            low: points.iter().map(|point| *point as u32).collect::<Vec<u32>>().into(),
            owners: self.inner.point_owners().to_vec().into(),
            starts: self.inner.starts().to_vec().into(),
            names: self.inner.names().map(|name| name.unwrap_or_default().to_owned()).collect(),
        }
    }
}
