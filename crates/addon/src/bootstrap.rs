//! The methods of [`NativeCluster`] that control how the group of lock voters is bootstrapped.

use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{JsError, js_error, millis};

#[napi]
impl NativeCluster {
    /// Permits this member to bootstrap one group within `timeout_ms`, although `locks.bootstrap` is
    /// `'manual'`. Zero revokes the permission. Returns whether this member has no group yet.
    #[napi]
    pub fn permit_bootstrap(&self, timeout_ms: f64) -> Result<bool, JsError> {
        self.update(|gossip, now| gossip.permit_bootstrap(now, millis(timeout_ms)))?.map_err(js_error)
    }

    /// Lets this member bootstrap without waiting to be contacted by running members. For test clusters only.
    #[napi]
    pub fn skip_bootstrap_wait(&self) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.skip_bootstrap_wait())
    }
}
