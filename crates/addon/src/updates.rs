//! The methods of [`NativeCluster`] for `state.update` and for writes fenced by a lock.

use std::sync::Arc;

use hearsay_locks::types::key_of;
use hearsay_proto::gossip::{UpdateObstacle, UpdateTtl, UpdateWrite, UpdateWritten};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{Copied, JsError, js_error, millis};
use crate::state::check_memory;
use crate::text::VersionText;

/// What a round of `state.update` is waiting for.
#[napi(object)]
pub struct RoundStatus {
    /// Whether the round has released the lock of its key. Without an obstacle, it can resume.
    pub is_suspended: bool,
    #[napi(ts_type = "'silent' | 'fewVoters' | 'noRoom' | 'missingValue'")]
    pub obstacle: Option<String>,
    /// Names of the members that cause the obstacle.
    pub members: Vec<String>,
}

#[napi]
impl NativeCluster {
    /// Throws if the key or the length of a value is over its limit.
    #[napi]
    pub fn check_write(&self, key: String, bytes: f64) -> Result<(), JsError> {
        self.read(|gossip, _| gossip.check_write(key.as_bytes(), bytes as usize))?.map_err(js_error)
    }

    /// Like `lock`, for the lock of a state key. `LockLost` is also emitted if the update's round makes no
    /// progress.
    #[napi]
    pub fn lock_for_update(&self, key: String, timeout_ms: f64) -> Result<f64, JsError> {
        let key = key_of(key.as_bytes());
        let request = self.update(|gossip, now| gossip.lock_for_update(now, key, millis(timeout_ms)))?;
        Ok(self.handle()?.checked(request).map_err(js_error)? as f64)
    }

    /// Begins a round under the lock of this request. The event `UpdateAdvanced` follows when the value can
    /// be read.
    #[napi]
    pub fn begin_update(&self, request: f64, key: String) -> Result<(), JsError> {
        self.update(|gossip, now| gossip.begin_update(now, request as u64, key.as_bytes()))?.map_err(js_error)
    }

    /// Returns the current value for a round to update.
    #[napi(ts_return_type = "Buffer | null")]
    pub fn read_update(&self, request: f64, key: String) -> Result<Option<Copied<Arc<[u8]>>>, JsError> {
        let value =
            self.handle()?.write(|gossip, now| gossip.read_update(now, request as u64, key.as_bytes()));
        Ok(value.map_err(js_error)?.map(Copied))
    }

    /// Writes a round's result or deletes the key, provided that the key's lock and the lock `fence` are
    /// held. After `written`, the `UpdateAdvanced` event follows once all live members have the write.
    #[napi(ts_return_type = "'written' | 'lockLost' | 'fenced'")]
    pub fn write_update(
        &self,
        request: f64,
        key: String,
        value: Option<&[u8]>,
        keeps_ttl: bool,
        ttl_ms: Option<f64>,
        fence: Option<f64>,
    ) -> Result<&'static str, JsError> {
        if let Some(value) = value {
            check_memory(&*self.handle()?, key.as_bytes(), value)?;
        }
        let ttl = if keeps_ttl { UpdateTtl::Unchanged } else { UpdateTtl::New(ttl_ms.map(|ms| ms as u64)) };
        let write = UpdateWrite { value: value.map(Arc::from), ttl, fence: fence.map(|fence| fence as u64) };
        let written =
            self.update(|gossip, now| gossip.write_update(now, request as u64, key.as_bytes(), write))?;
        Ok(match written.map_err(js_error)? {
            UpdateWritten::Yes => "written",
            UpdateWritten::LockLost => "lockLost",
            UpdateWritten::Fenced => "fenced",
        })
    }

    /// Abandons an unfinished round.
    #[napi]
    pub fn end_update(&self, request: f64, key: String) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.end_update(request as u64, key.as_bytes()))
    }

    /// Resumes a round that was suspended under the lock `before`, under the new lock `request`.
    /// `UpdateAdvanced` follows, or `LockLost` if another round ran in between.
    #[napi]
    pub fn resume_update(&self, before: f64, request: f64, key: String) -> Result<(), JsError> {
        self.update(|gossip, now| gossip.resume_update(now, before as u64, request as u64, key.as_bytes()))
    }

    /// What a round is waiting for; null if it is gone.
    #[napi]
    pub fn update_status(&self, request: f64, key: String) -> Result<Option<RoundStatus>, JsError> {
        let status = self.read(|gossip, now| gossip.update_status(now, request as u64, key.as_bytes()))?;
        let name = |obstacle| match obstacle {
            UpdateObstacle::Silent => "silent",
            UpdateObstacle::FewVoters => "fewVoters",
            UpdateObstacle::NoRoom => "noRoom",
            UpdateObstacle::MissingValue => "missingValue",
        };
        Ok(status.map(|status| RoundStatus {
            is_suspended: status.is_suspended,
            obstacle: status.obstacle.map(|obstacle| name(obstacle).to_owned()),
            members: status.members.iter().map(|name| name.to_string()).collect(),
        }))
    }

    /// Like `setBytes`, but returns null without writing unless the lock request `fence` is held.
    #[napi(ts_return_type = "string | null")]
    pub fn set_fenced(
        &self,
        fence: f64,
        key: String,
        value: &[u8],
        ttl_ms: Option<f64>,
        ephemeral: Option<bool>,
    ) -> Result<Option<VersionText>, JsError> {
        check_memory(&*self.handle()?, key.as_bytes(), value)?;
        let (key, value) = (key.as_bytes(), Arc::from(value));
        let written = self.update(|gossip, now| {
            gossip.holds_lock(now, fence as u64).then(|| match ephemeral {
                Some(true) => gossip.set_ephemeral(now, key, value),
                _ => gossip.set(now, key, value, ttl_ms.map(|ms| ms as u64)),
            })
        })?;
        Ok(written.transpose().map_err(js_error)?.map(VersionText))
    }

    /// Like `delete`, but returns null without deleting unless the lock request `fence` is held.
    #[napi]
    pub fn delete_fenced(&self, fence: f64, key: String) -> Result<Option<bool>, JsError> {
        let deleted = self.update(|gossip, now| {
            gossip.holds_lock(now, fence as u64).then(|| gossip.delete(now, key.as_bytes()))
        })?;
        Ok(deleted.transpose().map_err(js_error)?.map(|written| written.is_some()))
    }

    /// Deletes a key even if it has no local value, and returns the version of the delete. Returns null
    /// without deleting if the lock request `fence` is given and not held.
    #[napi(ts_return_type = "string | null")]
    pub fn force_delete(&self, key: String, fence: Option<f64>) -> Result<Option<VersionText>, JsError> {
        let written = self.update(|gossip, now| {
            let may_write = fence.is_none_or(|fence| gossip.holds_lock(now, fence as u64));
            may_write.then(|| gossip.force_delete(now, key.as_bytes()))
        })?;
        Ok(written.transpose().map_err(js_error)?.map(VersionText))
    }

    /// Describes the missing voters, if their absence blocks updates.
    #[napi]
    pub fn missing_quorum(&self) -> Result<Option<String>, JsError> {
        self.read(|gossip, now| gossip.updates_problem(now))
    }

    /// Milliseconds within which a member on a failed host is declared dead, including a margin.
    #[napi]
    pub fn detection_ms(&self) -> Result<f64, JsError> {
        self.read(|gossip, _| gossip.detection_time().as_secs_f64() * 1e3)
    }
}
