//! The stand-alone tools: phi detector, Merkle map and hash ring.

use hearsay_proto::merkle::{Comparison, MerkleMap, MessageError};
use hearsay_proto::phi::{PhiAccrualDetector, PhiError, PhiOptions};
use hearsay_proto::ring::{HashRing, RingError, RingMember, RingOptions};
use hearsay_proto::wire::DecodeError;
use napi::Env;
use napi::bindgen_prelude::{Float64ArraySlice, Uint8Array, Uint32Array};
use napi_derive::napi;

use crate::convert::{Copied, JsError, PhiSettings, model};
use crate::external_memory::{ExternalMemory, release_on_finalize};
use crate::text::Text;

release_on_finalize!(NativePhi, NativeMerkle, NativeRing);

fn phi_refused(error: PhiError) -> JsError {
    let code = match error {
        PhiError::Option { .. } => "ERR_HEARSAY_OPTION",
        PhiError::TimeNotFinite { .. } | PhiError::TimeBackwards { .. } => "ERR_HEARSAY_TIME",
    };
    JsError::new(code, error.to_string())
}

/// A phi accrual failure detector.
#[napi(custom_finalize)]
pub struct NativePhi {
    inner: PhiAccrualDetector,
    memory: ExternalMemory,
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
        Ok(NativePhi {
            inner: PhiAccrualDetector::new(options).map_err(phi_refused)?,
            memory: ExternalMemory::default(),
        })
    }

    /// Records the first `count` elements of the array as heartbeat times. Then overwrites its first three
    /// elements with the last heartbeat's time, and the mean and standard deviation of the intervals, all in
    /// ms. JavaScript computes phi from these. The mean is infinite while phi stays 0.
    #[napi]
    pub fn heartbeats(
        &mut self,
        env: &Env,
        mut times: Float64ArraySlice<'_>,
        count: u32,
    ) -> Result<(), JsError> {
        let mut last = f64::NEG_INFINITY;
        for &now_ms in times.iter().take(count as usize) {
            self.inner.heartbeat(now_ms).map_err(phi_refused)?;
            last = now_ms;
        }
        self.memory.report(env, self.inner.samples().next_power_of_two() * size_of::<u64>());
        let (mean_ms, std_dev_ms) = self.inner.fit().unwrap_or((f64::INFINITY, 1.0));
        // SAFETY: the JavaScript thread is blocked in this call, so nothing else accesses the array's memory.
        for (place, value) in unsafe { times.as_mut() }.iter_mut().zip([last, mean_ms, std_dev_ms]) {
            *place = value;
        }
        Ok(())
    }

    /// Phi at the given time. JavaScript computes phi itself, and calls this only to get the error for an
    /// invalid time.
    #[napi]
    pub fn phi(&self, now_ms: f64) -> Result<f64, JsError> {
        self.inner.phi(now_ms).map_err(phi_refused)
    }

    /// Mean of the intervals in the window, in ms.
    #[napi(getter)]
    pub fn mean(&self) -> f64 {
        self.inner.mean()
    }

    /// Population standard deviation of the intervals in the window, in ms.
    #[napi(getter)]
    pub fn std_dev(&self) -> f64 {
        self.inner.std_dev()
    }

    /// Number of intervals in the window.
    #[napi(getter)]
    pub fn samples(&self) -> u32 {
        u32::try_from(self.inner.samples()).unwrap_or(u32::MAX)
    }
}

/// A map with a Merkle root.
#[napi(custom_finalize)]
pub struct NativeMerkle {
    inner: MerkleMap,
    memory: ExternalMemory,
}

impl NativeMerkle {
    fn write<R>(&mut self, env: &Env, change: impl FnOnce(&mut MerkleMap) -> R) -> R {
        let result = change(&mut self.inner);
        self.memory.report(env, self.inner.heap_bytes());
        result
    }
}

#[napi]
impl NativeMerkle {
    /// An empty map.
    #[napi(factory)]
    pub fn create() -> NativeMerkle {
        NativeMerkle { inner: MerkleMap::new(), memory: ExternalMemory::default() }
    }

    /// Sets a key to a string, encoded as UTF-8. Returns false if the value is unchanged.
    #[napi]
    pub fn set_text(
        &mut self,
        env: &Env,
        #[napi(ts_arg_type = "string")] key: Text<128>,
        #[napi(ts_arg_type = "string")] value: Text<256>,
    ) -> bool {
        self.write(env, |map| map.set(key.as_bytes(), value.as_bytes()))
    }

    /// Sets a key to bytes. Returns false if the value is unchanged.
    #[napi]
    pub fn set_bytes(
        &mut self,
        env: &Env,
        #[napi(ts_arg_type = "string")] key: Text<128>,
        value: Uint8Array,
    ) -> bool {
        self.write(env, |map| map.set(key.as_bytes(), value.as_ref()))
    }

    /// Removes a key. Returns false if it was absent.
    #[napi]
    pub fn delete(&mut self, env: &Env, key: String) -> bool {
        self.write(env, |map| map.delete(key.as_bytes()))
    }

    /// Whether the map has the key.
    #[napi]
    pub fn has(&self, key: String) -> bool {
        self.inner.contains(key.as_bytes())
    }

    /// Removes all keys.
    #[napi]
    pub fn clear(&mut self, env: &Env) {
        self.write(env, MerkleMap::clear);
    }

    /// Number of keys.
    #[napi(getter)]
    pub fn size(&self) -> f64 {
        self.inner.len() as f64
    }

    /// The Merkle root, 64 hex digits.
    #[napi]
    pub fn root(&self) -> String {
        hex(&self.inner.root())
    }

    /// Returns the keys that differ between the two maps or exist in only one, in key order.
    #[napi]
    pub fn diff(&self, other: &NativeMerkle) -> Vec<String> {
        let keys = self.inner.diff(&other.inner).keys;
        keys.into_iter().map(|key| String::from_utf8_lossy(&key).into_owned()).collect()
    }

    /// Answers a question from the comparison of another map, and hashes about `work` entries at most.
    #[napi(ts_return_type = "Buffer")]
    pub fn answer(&self, question: &[u8], work: u32) -> Result<Copied<Vec<u8>>, JsError> {
        self.inner.answer(question, work as usize).map(Copied).map_err(|error| malformed("question", error))
    }
}

fn malformed(message: &str, error: MessageError) -> JsError {
    let cause = match error {
        MessageError::Checksum => "wrong checksum".to_owned(),
        MessageError::Format(error) => error.to_string(),
    };
    let advice = "pass each question of diffRemote() to answer(), and return its bytes unchanged";
    JsError::new("ERR_HEARSAY_CODEC", format!("cannot decode the MerkleTree {message} ({cause}); {advice}"))
}

/// A comparison of a local map with a map in another process.
#[napi]
pub struct NativeMerkleComparison {
    inner: Comparison,
}

#[napi]
impl NativeMerkleComparison {
    /// Starts a comparison at the root of the local map.
    #[napi(factory)]
    pub fn create() -> NativeMerkleComparison {
        NativeMerkleComparison { inner: Comparison::default() }
    }

    /// Works for about as long as hashing `work` entries takes. Call it until it returns true, before each question.
    #[napi]
    pub fn prepare(&mut self, map: &NativeMerkle, work: u32) -> bool {
        self.inner.prepare(&map.inner, work as usize)
    }

    /// The question for the other map, or null if the comparison has finished.
    #[napi(ts_return_type = "Buffer | null")]
    pub fn question(&self) -> Option<Copied<Vec<u8>>> {
        self.inner.question().map(Copied)
    }

    /// Applies the answer to the current question.
    #[napi]
    pub fn handle_answer(&mut self, answer: &[u8]) -> Result<(), JsError> {
        self.inner.handle_answer(answer).map_err(|error| malformed("answer", error))
    }

    /// Takes the next differing keys in key order, or none after the last. `work` is as in `prepare`.
    #[napi]
    pub fn take_keys(&mut self, work: u32) -> Result<Vec<String>, JsError> {
        let keys = self.inner.take_keys(work as usize).into_iter().map(String::from_utf8);
        keys.collect::<Result<_, _>>().map_err(|_| malformed("answer", DecodeError::Utf8.into()))
    }

    /// Frees the comparison's memory.
    #[napi]
    pub fn close(&mut self) {
        self.inner = Comparison::default();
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

/// Bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
