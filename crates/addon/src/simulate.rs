//! Runs a simulation on its own thread, and passes the results to a JavaScript callback.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hearsay_proto::CallError;
use hearsay_runtime::Error;
use hearsay_sim_core::simulate::{Request, SCENARIOS, run};
use napi::Status;
use napi::bindgen_prelude::Function;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi_derive::napi;

use crate::convert::{JsError, StartOptions, js_error, millis};

/// Bytes that encryption adds to a datagram.
const SEALED_BYTES: usize = 24;
/// Bytes that the checksum adds to a datagram if there are no keys.
const CHECKSUM_BYTES: usize = 8;

/// The callback that receives the results. It keeps the process alive until it has been called and dropped.
type Done = ThreadsafeFunction<Option<String>, (), Option<String>, Status, false, false, 1>;

/// Settings of a simulation, validated by `ts/tools/simulation.ts`. Fractions are from 0 to 1, and durations
/// are in ms.
#[napi(object, object_to_js = false)]
pub struct SimulationSettings {
    /// What is simulated: `rumor`, `broadcast`, `query`, `crash`, `join` or `partition`.
    pub kind: String,
    /// Number of members.
    pub members: u32,
    /// The random seed, an integer.
    pub seed: f64,
    /// Fraction of datagrams that are lost.
    pub loss: f64,
    /// Fraction of datagrams that are duplicated.
    pub duplicate: f64,
    /// Fraction of datagrams that are reordered.
    pub reorder: f64,
    /// Mean one-way delay of a datagram.
    pub delay_ms: f64,
    /// Number of writes, broadcasts, queries or crashes, or of keys that each side of a partition writes.
    pub count: u32,
    /// Length of a value or payload.
    pub bytes: u32,
    /// Time within which all members start (`join`), or for which the partition lasts.
    pub lasts_ms: f64,
    /// Fraction of the members on the smaller side of a partition.
    pub share: f64,
}

/// A running simulation. It stops when this object is garbage-collected or its environment exits.
#[napi]
pub struct NativeSimulation {
    stop: Arc<AtomicBool>,
}

impl Drop for NativeSimulation {
    fn drop(&mut self) {
        self.stop();
    }
}

#[napi]
impl NativeSimulation {
    /// Starts a simulation. `done` is called once, with the results as JSON, or with null if the simulation
    /// was stopped or failed.
    #[napi(factory)]
    pub fn start(
        options: StartOptions,
        settings: SimulationSettings,
        done: Function<'_, Option<String>, ()>,
    ) -> Result<NativeSimulation, JsError> {
        let scenario = SCENARIOS.into_iter().find(|(name, _)| *name == settings.kind).ok_or_else(|| {
            JsError::new("ERR_HEARSAY_OPTION", format!("no scenario is named {}", settings.kind))
        })?;
        let options = options.into_options()?;
        let mut config = options.config;
        config.seal_bytes = if options.keys.is_empty() { CHECKSUM_BYTES } else { SEALED_BYTES };
        config.check().map_err(|error| js_error(CallError::Config(error)))?;
        let request = Request {
            members: settings.members as usize,
            seed: settings.seed as u64,
            loss: settings.loss,
            duplicate: settings.duplicate,
            reorder: settings.reorder,
            delay: millis(settings.delay_ms),
            tags: options.tags,
            config,
            scenario,
            count: settings.count as usize,
            bytes: settings.bytes as usize,
            lasts: millis(settings.lasts_ms),
            share: settings.share,
        };
        let done: Done = done
            .build_threadsafe_function()
            .callee_handled::<false>()
            .max_queue_size::<1>()
            .build()
            .map_err(|error| JsError::new("ERR_HEARSAY_INTERNAL", error.reason))?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let simulate = move || {
            let figures = catch_unwind(AssertUnwindSafe(|| run(&request, stopped))).ok().flatten();
            // This fails only if the environment has exited.
            let _ = done.call(figures, ThreadsafeFunctionCallMode::NonBlocking);
        };
        std::thread::Builder::new()
            .name("hearsay-sim".into())
            .spawn(simulate)
            .map_err(|error| js_error(Error::System(error)))?;
        Ok(NativeSimulation { stop })
    }

    /// Cancels the simulation. `done` is called with null.
    #[napi]
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
