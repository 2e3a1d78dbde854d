//! The methods of [`NativeCluster`] that read, write and watch the shared state.

use std::sync::Arc;

use hearsay_runtime::Handle;
use napi::bindgen_prelude::{Either, Uint8Array};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{Copied, JsError, Packed, js_error, millis};
use crate::events::Kind;
use crate::text::{Text, VersionText};

/// A page of [`NativeCluster::scan`] is complete once it reaches this size.
const PAGE_BYTES: usize = 1 << 20;
/// Maximum entries per page. The engine is locked while they are collected.
const SCAN_CHUNK_MAX: usize = 1_024;

/// Rejects a write that grows the state while the container is nearly out of memory. All members hold the
/// same state, so they would all be OOM-killed.
pub(crate) fn check_memory(handle: &Handle, key: &[u8], value: &[u8]) -> Result<(), JsError> {
    let Err(memory) = hearsay_runtime::check_capacity(key.len() + value.len()) else { return Ok(()) };
    let current = handle.read(|gossip, now| gossip.get(now, key)).map_err(js_error)?;
    if current.is_some_and(|current| current.value.len() >= value.len()) {
        return Ok(());
    }
    let [left, limit] = [memory.left(), memory.limit].map(|bytes| (bytes + 500_000) / 1_000_000);
    let text = format!("the store is full: this container has {left} MB of its {limit} MB of memory left");
    Err(JsError::new("ERR_HEARSAY_STORE_FULL", text))
}

#[napi]
impl NativeCluster {
    /// Subscribes to changes of keys that start with `prefix`. Returns the number of the latest change to any
    /// key, or 0 if the member has stopped.
    #[napi]
    pub fn watch(&self, prefix: String) -> f64 {
        self.event_queue().watch(&prefix);
        let changes = self.update(|gossip, _| {
            gossip.set_watched(true);
            gossip.changes()
        });
        changes.unwrap_or_default() as f64
    }

    /// Reverses one call of `watch` with this prefix.
    #[napi]
    pub fn unwatch(&self, prefix: String) {
        self.event_queue().unwatch(&prefix);
        if !self.event_queue().has_watchers() {
            let _ = self.update(|gossip, _| gossip.set_watched(false));
        }
    }

    /// Writes a string as UTF-8. It expires after `ttl_ms` or, if ephemeral, with this member. Returns the
    /// version, followed by `!` if this member writes faster than it can replicate.
    #[napi(ts_return_type = "string")]
    pub fn set_text(
        &self,
        #[napi(ts_arg_type = "string")] key: Text<128>,
        #[napi(ts_arg_type = "string")] value: Text<512>,
        ttl_ms: Option<f64>,
        ephemeral: Option<bool>,
    ) -> Result<VersionText, JsError> {
        self.set_bytes(key, value.as_bytes(), ttl_ms, ephemeral)
    }

    /// Writes bytes. Otherwise like `setText`.
    #[napi(ts_return_type = "string")]
    pub fn set_bytes(
        &self,
        #[napi(ts_arg_type = "string")] key: Text<128>,
        value: &[u8],
        ttl_ms: Option<f64>,
        ephemeral: Option<bool>,
    ) -> Result<VersionText, JsError> {
        let handle = self.handle()?;
        check_memory(&handle, key.as_bytes(), value)?;
        let (key, value) = (key.as_bytes(), Arc::from(value));
        let written = handle.write(|gossip, now| match ephemeral {
            Some(true) => gossip.set_ephemeral(now, key, value),
            _ => gossip.set(now, key, value, ttl_ms.map(|ms| ms as u64)),
        });
        written.map_err(js_error)?.map(VersionText).map_err(js_error)
    }

    /// Writes a default, which loses to every other write of the key. Returns false if the key already has a
    /// value.
    #[napi]
    pub fn set_default(&self, key: String, value: Either<String, Uint8Array>) -> Result<bool, JsError> {
        let value: Arc<[u8]> = match &value {
            Either::A(text) => Arc::from(text.as_bytes()),
            Either::B(bytes) => Arc::from(bytes.as_ref()),
        };
        let handle = self.handle()?;
        check_memory(&handle, key.as_bytes(), &value)?;
        let written = handle.write(|gossip, now| gossip.set_default(now, key.as_bytes(), value));
        Ok(written.map_err(js_error)?.map_err(js_error)?.is_some())
    }

    /// Deletes a key. Returns false if it had no value.
    #[napi]
    pub fn delete(&self, #[napi(ts_arg_type = "string")] key: Text<128>) -> Result<bool, JsError> {
        let deleted = self.handle()?.write(|gossip, now| gossip.delete(now, key.as_bytes()));
        Ok(deleted.map_err(js_error)?.map_err(js_error)?.is_some())
    }

    /// Starts waiting until all earlier writes are on disk. The `Flushed` event with `number` follows.
    #[napi]
    pub fn flush(&self, number: f64, timeout_ms: f64) -> Result<(), JsError> {
        let (handle, bridge) = (self.handle()?, self.bridge());
        hearsay_runtime::spawn(async move {
            let (code, message) = match handle.flush(millis(timeout_ms)).await {
                Ok(true) => ("", String::new()),
                Ok(false) => ("ERR_HEARSAY_TIMEOUT", "not all writes were saved to disk in time".to_owned()),
                Err(error) => (error.code(), error.to_string()),
            };
            bridge.emit(Kind::Flushed, |w| w.number(number).text(code).text(&message));
        })
        .map_err(js_error)?;
        Ok(())
    }

    /// The value of a key as a string. Throws `ERR_HEARSAY_CODEC` if it is not UTF-8.
    #[napi]
    pub fn get_text(
        &self,
        #[napi(ts_arg_type = "string")] key: Text<128>,
    ) -> Result<Option<String>, JsError> {
        let bytes = self.handle()?.value(key.as_bytes(), <[u8]>::to_vec).map_err(js_error)?;
        let not_text = |_| {
            let key = String::from_utf8_lossy(key.as_bytes());
            JsError::new("ERR_HEARSAY_CODEC", format!("the value of '{key}' is not UTF-8"))
        };
        bytes.map(String::from_utf8).transpose().map_err(not_text)
    }

    /// The value of a key as bytes.
    #[napi(ts_return_type = "Buffer | null")]
    pub fn get_bytes(
        &self,
        #[napi(ts_arg_type = "string")] key: Text<128>,
    ) -> Result<Option<Copied<Vec<u8>>>, JsError> {
        self.handle()?.value(key.as_bytes(), |value| Copied(value.to_vec())).map_err(js_error)
    }

    /// Whether the key has a value.
    #[napi]
    pub fn has(&self, #[napi(ts_arg_type = "string")] key: Text<128>) -> Result<bool, JsError> {
        Ok(self.handle()?.value(key.as_bytes(), |_| ()).map_err(js_error)?.is_some())
    }

    /// The version of a key that has expired or was deleted. Null if the key has a value or is unknown.
    #[napi]
    pub fn tombstone_version(&self, key: String) -> Result<Option<String>, JsError> {
        self.read(|gossip, now| {
            let version = gossip.version_of(key.as_bytes())?;
            gossip.value(now, key.as_bytes()).is_none().then(|| version.to_string())
        })
    }

    /// Number of live keys.
    #[napi]
    pub fn length(&self) -> Result<f64, JsError> {
        Ok(self.read(|gossip, _| gossip.len())? as f64)
    }

    /// Returns a page of packed entries whose keys sort after `after`, in key order. The scan's last record
    /// has kind 0, and all others kind 1. Unless `values` is set, records contain only keys. `limit` caps the
    /// number of records.
    #[napi(ts_return_type = "Buffer")]
    pub fn scan(
        &self,
        prefix: String,
        after: Option<&[u8]>,
        values: bool,
        limit: Option<f64>,
    ) -> Result<Copied<Vec<u8>>, JsError> {
        let count = limit.map_or(SCAN_CHUNK_MAX, |limit| SCAN_CHUNK_MAX.min(limit as usize));
        let entries = self.read(|gossip, now| gossip.scan(now, prefix.as_bytes(), after, count))?;
        let mut packed = Packed::default();
        let more_beyond = entries.len() == count;
        let mut rest = entries.iter().peekable();
        while let Some(entry) = rest.next() {
            let follows = more_beyond || rest.peek().is_some();
            packed.record(u8::from(follows), |w| if values { w.entry(entry) } else { w.bytes(&entry.key) });
            if packed.0.len() >= PAGE_BYTES {
                break;
            }
        }
        Ok(Copied(packed.0))
    }

    /// The Merkle root of the replica, 64 hex digits.
    #[napi]
    pub fn root(&self) -> Result<String, JsError> {
        Ok(hex::encode(self.read(|gossip, _| gossip.root())?))
    }
}
