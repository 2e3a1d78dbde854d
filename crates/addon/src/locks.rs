//! The methods of [`NativeCluster`] for distributed locks.

use hearsay_locks::types::{Presence, key_of};
use hearsay_proto::Gossip;
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{JsError, js_error, millis};

/// A lock voter. The optional fields are absent if this member has no record of the voter. `zone` is also
/// absent without that tag.
#[napi(object)]
pub struct NativeVoter {
    /// The member ID.
    pub id: String,
    /// The member name.
    pub name: Option<String>,
    /// `ip:port`.
    pub address: Option<String>,
    /// The `zone` tag.
    pub zone: Option<String>,
    /// An identifier that members on the same machine share.
    pub host: Option<String>,
    /// Whether the voter is the lock coordinator.
    pub coordinator: bool,
    /// Whether it is reachable, or known to have exited.
    #[napi(ts_type = "'alive' | 'dead' | 'exited'")]
    pub status: String,
}

#[napi]
impl NativeCluster {
    /// Whether this member may hold a lock: it has received the writes that earlier holders replicated, as
    /// far as it can store them.
    #[napi]
    pub fn may_lock(&self) -> Result<bool, JsError> {
        self.read(|gossip, now| gossip.may_lock(now))
    }

    /// Why a lock call timed out while it waited for `mayLock`, or null if the cause is the initial state
    /// transfer.
    #[napi]
    pub fn describe_lock_catch_up(&self) -> Result<Option<String>, JsError> {
        self.read(|gossip, now| gossip.describe_lock_catch_up(now))
    }

    /// Requests a lock and returns the request number. The `LockGranted` or `LockRefused` event with that
    /// number follows. With `skips_writes`, the holder neither waits for writes nor passes them on.
    #[napi]
    pub fn lock(&self, key: String, timeout_ms: f64, skips_writes: Option<bool>) -> Result<f64, JsError> {
        let lock = if skips_writes == Some(true) { Gossip::lock_without_writes } else { Gossip::lock };
        let request = self.update(|gossip, now| {
            let request = lock(gossip, now, key_of(key.as_bytes()), millis(timeout_ms));
            // Add the name under the engine's lock, so that the grant cannot come first.
            request.inspect(|request| self.lock_list().add(*request, key))
        })?;
        Ok(self.handle()?.checked(request).map_err(js_error)? as f64)
    }

    /// Reports that JavaScript has received the grant. The next holder waits only for the writes from now on.
    #[napi]
    pub fn begin_hold(&self, request: f64) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.begin_hold(request as u64))
    }

    /// Releases a lock, or cancels the request for it.
    #[napi]
    pub fn unlock(&self, request: f64) -> Result<(), JsError> {
        self.lock_list().remove(request as u64);
        self.update(|gossip, now| gossip.unlock(now, request as u64))
    }

    /// Whether this member holds the lock of this request now.
    #[napi]
    pub fn holds_lock(&self, request: f64) -> Result<bool, JsError> {
        self.read(|gossip, now| gossip.holds_lock(now, request as u64))
    }

    /// Reports that the event loop is responsive, and returns the milliseconds until the next call is due.
    /// The member releases its locks after `locks.blockedMaxMs` without a call.
    #[napi]
    pub fn attend_locks(&self) -> Result<f64, JsError> {
        let again = self.update(|gossip, now| gossip.attend_locks(now))?;
        Ok(again.as_secs_f64() * 1e3)
    }

    /// Whether this is the last reachable voter, and can replace the unreachable one within `wait_max_ms`.
    #[napi]
    pub fn should_postpone_leave(&self, wait_max_ms: f64) -> Result<bool, JsError> {
        self.read(|gossip, now| gossip.should_postpone_leave(now, millis(wait_max_ms)))
    }

    /// The voters that this member knows, the coordinator first.
    #[napi]
    pub fn voters(&self) -> Result<Vec<NativeVoter>, JsError> {
        let voters = self.read(|gossip, _| gossip.voters())?.into_iter().map(|voter| NativeVoter {
            id: format!("{:?}", voter.id),
            name: voter.name.map(|name| name.to_string()),
            address: voter.address.map(|address| address.to_string()),
            zone: voter.zone,
            host: voter.host,
            coordinator: voter.is_coordinator,
            status: match voter.presence {
                Presence::Alive => "alive",
                Presence::Dead => "dead",
                Presence::Exited => "exited",
            }
            .to_owned(),
        });
        Ok(voters.collect())
    }

    /// Whether this member has made contact with the rest of the cluster, so that claims can be decided.
    #[napi]
    pub fn has_met(&self) -> Result<bool, JsError> {
        self.update(|gossip, now| gossip.may_claim(now))
    }
}
