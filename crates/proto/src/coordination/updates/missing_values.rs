//! Tracks the keys whose updates are blocked because no live member has their newest value (`U11`), so that
//! `health()` can report them after the calls have timed out.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::shared::entry::Version;
use crate::time::Mono;

/// Maximum number of keys tracked as blocked by a missing value. Further keys are not counted.
const KEYS_MAX: usize = 1_024;
/// How long health reports count a key after its missing value last blocked an update.
const REPORT_TTL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct MissingValues {
    /// By key hash: when an update of the key was last blocked, and the version that was stored at that time.
    blocked: BTreeMap<u64, (Mono, Option<Version>)>,
}

impl MissingValues {
    pub(super) fn record(&mut self, now: Mono, key_hash: u64, stored: Option<Version>) {
        if self.blocked.len() >= KEYS_MAX {
            self.blocked.retain(|_, (at, _)| now < *at + REPORT_TTL);
        }
        if self.blocked.len() < KEYS_MAX || self.blocked.contains_key(&key_hash) {
            self.blocked.insert(key_hash, (now, stored));
        }
    }

    /// Stops counting a key as blocked, because an update has succeeded in reading it.
    pub(super) fn resolve(&mut self, key_hash: u64) {
        self.blocked.remove(&key_hash);
    }

    /// The number of keys whose updates are blocked by a missing value. `stored` returns a key's current
    /// version. A key whose version has changed is not counted, because a new value has arrived.
    pub(super) fn count(&self, now: Mono, stored: impl Fn(u64) -> Option<Version>) -> usize {
        let is_blocked = |key_hash, at, version| now < at + REPORT_TTL && stored(key_hash) == version;
        self.blocked.iter().filter(|(key_hash, (at, version))| is_blocked(**key_hash, *at, *version)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::member::MemberId;
    use crate::time::{Stamp, Wall};

    fn at(secs: u64) -> Mono {
        Mono(0) + Duration::from_secs(secs)
    }

    #[test]
    fn a_key_counts_until_a_value_arrives_a_round_reads_it_or_the_report_expires() {
        let mut missing = MissingValues::default();
        missing.record(at(1), 7, None);
        missing.record(at(5), 8, None);
        assert_eq!(missing.count(at(60), |_| None), 2);
        assert_eq!(missing.count(at(61), |_| None), 1);
        let version = Version { stamp: Stamp::at(Wall(9)), writer: MemberId(1) };
        assert_eq!(missing.count(at(6), |key_hash| (key_hash == 7).then_some(version)), 1);
        missing.resolve(8);
        assert_eq!(missing.count(at(6), |_| None), 1);
    }

    #[test]
    fn a_full_table_admits_new_keys_only_after_reports_expire() {
        let mut missing = MissingValues::default();
        for key_hash in 0..=KEYS_MAX as u64 {
            missing.record(at(1), key_hash, None);
        }
        assert_eq!(missing.count(at(2), |_| None), KEYS_MAX);
        missing.record(at(61), u64::MAX, None);
        assert_eq!(missing.count(at(62), |_| None), 1);
    }
}
