//! The methods of [`NativeCluster`] that read TTLs, snapshots and the store's free space.

use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{Copied, JsError, Packed};

#[napi]
impl NativeCluster {
    /// Milliseconds until a key expires: `Infinity` without a TTL, -1 for an ephemeral value, and null if the
    /// key has no value.
    #[napi]
    pub fn ttl_ms(&self, key: String) -> Result<Option<f64>, JsError> {
        self.read(|gossip, now| {
            let entry = gossip.get(now, key.as_bytes())?;
            Some(match entry.expires_at() {
                Some(end) => end.0.saturating_sub(now.wall.0) as f64,
                None if entry.is_ephemeral() => -1.0,
                None => f64::INFINITY,
            })
        })
    }

    /// Opens a point-in-time snapshot of all values except ephemeral ones. Returns its ID, or null if too
    /// many are open.
    #[napi]
    pub fn open_snapshot(&self) -> Result<Option<u32>, JsError> {
        self.update(|gossip, now| gossip.open_snapshot(now))
    }

    /// Returns the next page of a snapshot, or null if the snapshot was abandoned. The page is packed as a
    /// last-page flag, then a list of key, value and expiry time (0 for none).
    #[napi(ts_return_type = "Buffer | null")]
    pub fn read_snapshot(&self, id: u32) -> Result<Option<Copied<Vec<u8>>>, JsError> {
        let Some(mut page) = self.update(|gossip, _| gossip.read_snapshot(id))? else { return Ok(None) };
        // Skip keys that are not UTF-8, which JavaScript can neither read nor write.
        page.entries.retain(|entry| std::str::from_utf8(&entry.key).is_ok());
        let mut packed = Packed::default();
        packed.flag(page.is_last).list(&page.entries, |to, entry| {
            to.bytes(&entry.key)
                .bytes(&entry.value)
                .number(entry.expires_at().map_or(0.0, |end| end.0 as f64))
        });
        Ok(Some(Copied(packed.0)))
    }

    /// Frees a snapshot.
    #[napi]
    pub fn close_snapshot(&self, id: u32) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.close_snapshot(id))
    }

    /// The bytes that a key's value or tombstone occupies, or null if a write of the key would add an entry.
    #[napi]
    pub fn stored_bytes(&self, key: String) -> Result<Option<f64>, JsError> {
        self.read(|gossip, _| gossip.stored_bytes(key.as_bytes()).map(|bytes| bytes as f64))
    }

    /// How many more entries, and how many more bytes, the store's limits allow.
    #[napi]
    pub fn free_space(&self) -> Result<Vec<f64>, JsError> {
        let (entries, bytes) = self.read(|gossip, _| gossip.free_space())?;
        Ok(vec![entries as f64, bytes as f64])
    }
}
