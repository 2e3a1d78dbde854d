//! The methods of [`NativeCluster`] that show operators what takes the memory, and what a call waits for.

use hearsay_locks::LockWait;
use hearsay_locks::types::key_of;
use hearsay_proto::store::{ScannedName, Usage, UsageScan};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::JsError;

/// The usage of a namespace, a key prefix or a key.
#[napi(object, object_from_js = false)]
pub struct NativeUsage {
    /// Absent outside namespaces.
    pub namespace: Option<String>,
    /// The key or prefix. Absent for a whole namespace, and for a key that must stay secret.
    pub key: Option<String>,
    pub keys: f64,
    pub tombstones: f64,
    pub bytes: f64,
}

fn native_usage((ScannedName { namespace, key }, usage): (ScannedName, Usage)) -> NativeUsage {
    let [keys, tombstones, bytes] = [usage.entries, usage.tombstones, usage.bytes].map(|count| count as f64);
    NativeUsage { namespace, key, keys, tombstones, bytes }
}

/// The result of a [`NativeUsageScan`], largest first.
#[napi(object, object_from_js = false)]
pub struct ScannedUsage {
    pub prefixes: Vec<NativeUsage>,
    pub largest: Vec<NativeUsage>,
    /// Whether there were too many prefixes to count all, so that each usage is a lower bound.
    pub is_approximate: bool,
}

/// A scan for the largest key prefixes and keys of a member.
#[napi]
pub struct NativeUsageScan {
    member: NativeCluster,
    scan: UsageScan,
}

#[napi]
impl NativeUsageScan {
    /// Scans a bounded number of keys. Returns the result after the last step, and null before.
    #[napi]
    pub fn step(&mut self) -> Result<Option<ScannedUsage>, JsError> {
        let scan = &mut self.scan;
        self.member.read(|gossip, _| gossip.continue_usage_scan(scan))?;
        let of_key = |(name, bytes)| native_usage((name, Usage { entries: 1, bytes, ..Usage::default() }));
        Ok(scan.is_complete().then(|| ScannedUsage {
            prefixes: scan.prefixes().into_iter().map(native_usage).collect(),
            largest: scan.largest().into_iter().map(of_key).collect(),
            is_approximate: scan.is_approximate(),
        }))
    }
}

/// The member for which a lock request is waiting.
#[napi(object, object_from_js = false)]
pub struct AwaitedMember {
    pub name: String,
    /// Whether it holds the lock. Otherwise it is the lock coordinator.
    pub is_holder: bool,
}

#[napi]
impl NativeCluster {
    /// The usage of each namespace that has entries, and of the keys outside namespaces.
    #[napi]
    pub fn usage_by_namespace(&self) -> Result<Vec<NativeUsage>, JsError> {
        let named = |(name, usage): (String, Usage)| {
            let namespace = Some(name).filter(|name| !name.is_empty());
            native_usage((ScannedName { namespace, key: None }, usage))
        };
        Ok(self.read(|gossip, _| gossip.usage_by_namespace())?.into_iter().map(named).collect())
    }

    /// Starts a scan for the `count` largest prefixes and keys among the keys that start with `within`. It
    /// reveals the keys outside namespaces, and those of the namespaces `visible`.
    #[napi]
    pub fn scan_usage(&self, within: String, visible: Vec<String>, count: u32) -> NativeUsageScan {
        let visible = visible.into_iter().map(String::into_bytes).collect();
        NativeUsageScan {
            member: self.clone(),
            scan: UsageScan::new(within.into_bytes(), visible, count as usize),
        }
    }

    /// The member for which this member's request of `lockForUpdate` is waiting, if it is known.
    #[napi]
    pub fn awaited_for_lock(&self, key: String) -> Result<Option<AwaitedMember>, JsError> {
        let key = key_of(key.as_bytes());
        self.read(|gossip, _| {
            let (id, is_holder) = match gossip.lock_wait(key)? {
                LockWait::Holder(id) => (id, true),
                LockWait::Coordinator(id) => (id, false),
            };
            Some(AwaitedMember { name: gossip.name_of(id)?.to_string(), is_holder })
        })
    }

    /// Some of the live members that have not acknowledged the write for which a `spread` is waiting.
    #[napi]
    pub fn awaited_for_spread(&self, waiter: f64) -> Result<Vec<String>, JsError> {
        let names = self.read(|gossip, _| gossip.missing_acknowledgements(waiter as u64))?;
        Ok(names.iter().map(|name| name.to_string()).collect())
    }

    /// Names the voters that do not respond, if the rest are not a quorum.
    #[napi]
    pub fn silent_quorum(&self) -> Result<Option<String>, JsError> {
        self.read(|gossip, now| gossip.describe_silent_quorum(now))
    }

    /// Up to `max` held locks and `max` waiting lock requests, as JSON. Those of `lockForUpdate` are omitted.
    #[napi]
    pub fn list_locks(&self, max: u32) -> String {
        self.lock_list().to_json(max as usize)
    }

    /// Sets whether `listLocks` omits further requests whose full names begin with `prefix`.
    #[napi]
    pub fn hide_locks(&self, prefix: String, is_hidden: bool) {
        self.lock_list().set_hidden(prefix, is_hidden);
    }
}
