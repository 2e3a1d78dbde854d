//! Tracks each namespace's usage, and checks local writes against its quota.
//!
//! Quotas are local settings. Entries from peers or from disk, and deletes, are counted but never rejected,
//! so replicas converge regardless of quotas. The entry behind a `claim()` call counts toward the namespace
//! that made the call.

use std::collections::BTreeMap;

use crate::shared::config::Limits;
use crate::shared::entry::NAMESPACED;
use crate::shared::output::CallError;

/// Maximum length of a namespace name in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The internal namespace that stores the entries of all `claim()` calls. Each key in it is the name of the
/// calling namespace, a zero byte and the claimed key.
const CLAIMS_NAMESPACE: &[u8] = b"hearsay/claims";
/// Once a quota has rejected a write, it is reported as reached until usage falls below this percentage. The
/// margin keeps the report from flapping as keys expire.
const CLEAR_PERCENT: usize = 90;
/// A namespace is reported as the cause of a full store if it takes at least this percentage of a store
/// limit.
const MAIN_CONSUMER_PERCENT: usize = 25;

/// A namespace's limits, which apply to local writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota {
    /// Maximum number of keys that have a value.
    pub entries_max: usize,
    /// Maximum total size of keys and values. The keys of tombstones count too, so that a namespace cannot
    /// fill the store with deleted keys.
    pub bytes_max: usize,
}

/// The amount of data in a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The number of keys that have a value.
    pub entries: usize,
    /// The number of deleted or expired keys whose tombstones are still stored.
    pub tombstones: usize,
    /// Bytes of keys and values, tombstones included.
    pub bytes: usize,
    /// The part of `bytes` that tombstones take.
    pub tombstone_bytes: usize,
}

#[derive(Default)]
struct NamespaceAccount {
    usage: Usage,
    quota: Option<Quota>,
    is_reached: bool,
}

/// Usage and quota of each namespace that has entries or a quota.
#[derive(Default)]
pub(super) struct Quotas {
    accounts: BTreeMap<Box<[u8]>, NamespaceAccount>,
    pub are_waived: bool,
    /// The keys that are temporarily exempt from quotas, each with its number of nested exemptions.
    waived_keys: BTreeMap<Box<[u8]>, usize>,
}

pub(super) fn namespace_of(key: &[u8]) -> Option<&[u8]> {
    leading_namespace(key.strip_prefix(NAMESPACED)?)
}

fn leading_namespace(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(..bytes.iter().take(NAME_BYTES_MAX + 1).position(|&byte| byte == 0)?)
}

/// The namespace whose quota a key counts toward.
fn charged_namespace(key: &[u8]) -> Option<&[u8]> {
    let name = namespace_of(key)?;
    let claim = key.get(NAMESPACED.len() + name.len() + 1..).filter(|_| name == CLAIMS_NAMESPACE);
    Some(claim.and_then(leading_namespace).filter(|claimant| !claimant.is_empty()).unwrap_or(name))
}

fn percent(part: usize, whole: usize) -> usize {
    part.saturating_mul(100) / whole.max(1)
}

fn name_to_string(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

impl NamespaceAccount {
    fn count(&mut self, tombstone: bool, bytes: usize, added: bool) {
        let usage = &mut self.usage;
        let rows = if tombstone { &mut usage.tombstones } else { &mut usage.entries };
        let tombstone_bytes = if tombstone { bytes } else { 0 };
        if added {
            *rows += 1;
            usage.tombstone_bytes += tombstone_bytes;
            usage.bytes += bytes;
        } else {
            *rows -= 1;
            usage.tombstone_bytes -= tombstone_bytes;
            usage.bytes -= bytes;
        }
        // Check whether the quota is still reached, unless a value was just removed. A value is only removed
        // to be replaced, so usage is not final until its replacement is added.
        if let Some(quota) = self.quota.filter(|_| self.is_reached && (added || tombstone)) {
            let used = percent(usage.entries, quota.entries_max).max(percent(usage.bytes, quota.bytes_max));
            self.is_reached = used >= CLEAR_PERCENT;
        }
    }
}

impl Quotas {
    pub fn set(&mut self, namespace: &[u8], quota: Quota) {
        let account = self.accounts.entry(namespace.into()).or_default();
        account.is_reached &= account.quota == Some(quota);
        account.quota = Some(quota);
    }

    pub fn waive_key(&mut self, key: &[u8], is_waived: bool) {
        let open = self.waived_keys.remove(key).unwrap_or(0);
        let open = if is_waived { open + 1 } else { open.saturating_sub(1) };
        if open > 0 {
            self.waived_keys.insert(key.into(), open);
        }
    }

    /// Counts an entry that is added to the store or removed from it.
    pub fn count(&mut self, key: &[u8], tombstone: bool, bytes: usize, added: bool) {
        let Some(name) = charged_namespace(key) else { return };
        let Some(account) = self.accounts.get_mut(name) else {
            return self.accounts.entry(name.into()).or_default().count(tombstone, bytes, added);
        };
        account.count(tombstone, bytes, added);
        if tombstone && account.quota.is_none() && account.usage == Usage::default() {
            self.accounts.remove(name);
        }
    }

    /// Checks a local write against its namespace's quota. `bytes` is the size of the new key and value.
    /// `held` returns whether the key already has a value, and the size of its stored entry.
    pub fn check(
        &mut self,
        key: &[u8],
        bytes: usize,
        held: impl FnOnce() -> (bool, usize),
    ) -> Result<(), CallError> {
        let is_waived = self.are_waived || self.waived_keys.contains_key(key);
        let Some(name) = charged_namespace(key).filter(|_| !is_waived) else { return Ok(()) };
        let Some(NamespaceAccount { usage, quota: Some(quota), is_reached }) = self.accounts.get_mut(name)
        else {
            return Ok(());
        };
        let (has_value, before) = held();
        let (limit, max) = if !has_value && usage.entries >= quota.entries_max {
            ("entriesMax", quota.entries_max)
        } else if bytes > before && usage.bytes - before + bytes > quota.bytes_max {
            ("bytesMax", quota.bytes_max)
        } else {
            return Ok(());
        };
        *is_reached = true;
        let is_due_to_tombstones = limit == "bytesMax" && usage.tombstone_bytes > max / 2;
        Err(CallError::Quota { namespace: name_to_string(name), limit, max, is_due_to_tombstones })
    }

    /// The namespaces whose quotas reject writes.
    pub fn reached(&self) -> Vec<(String, Usage, Quota)> {
        let reached = self.accounts.iter().filter(|(_, account)| account.is_reached);
        reached
            .filter_map(|(name, account)| Some((name_to_string(name), account.usage, account.quota?)))
            .collect()
    }

    /// The namespace that takes the largest share of one of the store's limits, if that share is substantial.
    pub fn filling(&self, limits: &Limits) -> Option<(String, Usage)> {
        let share = |usage: Usage| {
            let rows = percent(usage.entries + usage.tombstones, limits.entries_max);
            rows.max(percent(usage.bytes, limits.store_bytes_max))
        };
        let (name, account) = self.accounts.iter().max_by_key(|(_, account)| share(account.usage))?;
        (share(account.usage) >= MAIN_CONSUMER_PERCENT).then(|| (name_to_string(name), account.usage))
    }

    /// The usage of each namespace that has entries.
    pub fn usage(&self) -> Vec<(String, Usage)> {
        let used = self.accounts.iter().filter(|(_, account)| account.usage != Usage::default());
        used.map(|(name, account)| (name_to_string(name), account.usage)).collect()
    }
}
