//! The methods of [`NativeCluster`] for metrics, health checks and logging.

use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{Copied, JsError, Packed, js_error};
use crate::metrics::Parts;

#[napi]
impl NativeCluster {
    /// Counters and gauges by part and name; `ts/addon/counters.ts` has their types.
    #[napi(ts_return_type = "Record<string, Record<string, number>>")]
    pub fn metrics(&self) -> Result<Parts, JsError> {
        Ok(crate::metrics::parts(&self.handle()?.metrics()))
    }

    /// Runs a health check, and returns the packed result.
    #[napi(ts_return_type = "Buffer")]
    pub fn health(&self) -> Result<Copied<Vec<u8>>, JsError> {
        let health = self.handle()?.health().map_err(js_error)?;
        let mut packed = Packed::default();
        packed.health(&health);
        Ok(Copied(packed.0))
    }

    /// Returns the number of queued events, and the total number lost.
    #[napi]
    pub fn event_counts(&self) -> Vec<f64> {
        let (waiting, lost) = self.event_queue().counts();
        vec![waiting as f64, lost as f64]
    }

    /// Sets whether the engine logs its decisions as `Logged` events.
    #[napi]
    pub fn set_notes(&self, on: bool) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.set_logging(on))
    }
}
