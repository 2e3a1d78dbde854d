//! The methods of [`NativeCluster`] for per-namespace sizes, quotas and tombstone retention.

use hearsay_proto::store::Quota;
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::JsError;

#[napi]
impl NativeCluster {
    /// The number of keys that have a value in the namespace with this key prefix.
    #[napi]
    pub fn namespace_length(&self, prefix: String) -> Result<f64, JsError> {
        Ok(self.read(|gossip, now| gossip.namespace_len(now, prefix.as_bytes()))? as f64)
    }

    /// Sets a namespace's quota, which is enforced on local writes. `Infinity` means no limit.
    #[napi]
    pub fn set_quota(&self, namespace: String, entries_max: f64, bytes_max: f64) -> Result<(), JsError> {
        let quota = Quota { entries_max: entries_max as usize, bytes_max: bytes_max as usize };
        self.update(|gossip, _| gossip.set_quota(namespace.as_bytes(), quota))
    }

    /// Makes later writes with a TTL in this namespace leave tombstones that last about as long as the TTL.
    #[napi]
    pub fn shorten_tombstones(&self, namespace: String) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.shorten_tombstones(namespace.as_bytes()))
    }

    /// While quotas are waived, writes count towards them but are not rejected.
    #[napi]
    pub fn waive_quotas(&self, are_waived: bool) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.waive_quotas(are_waived))
    }

    /// Sets whether one key is exempt from its namespace's quota.
    #[napi]
    pub fn waive_quota_of(&self, key: String, is_waived: bool) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.waive_quota_of(key.as_bytes(), is_waived))
    }
}
