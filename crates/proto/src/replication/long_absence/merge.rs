//! Follows a merge after a long absence, for readiness and for `health()` (`S7`).

use std::time::Duration;

use crate::shared::entry::Key;
use crate::time::Mono;

/// A session only sends the deleted values, and the peer repeats their deletes afterwards. For this long after a
/// conflict or a repeated delete, only equal Merkle roots therefore show that a member has caught up.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Conflicts within this time belong to one merge, so that many peers cannot keep a member waiting.
const SAME_MERGE_TIME: Duration = Duration::from_secs(60);
/// How long `health()` reports unverified values.
const REPORT_TTL: Duration = Duration::from_secs(3_600);
/// How many keys of unverified values are reported.
const NAMED_KEYS_MAX: usize = 10;

/// Accepted values that may have been deleted.
#[derive(Clone, Default, Debug)]
pub struct UnverifiedValues {
    pub count: u64,
    /// The keys of the first few.
    pub keys: Vec<Key>,
}

#[derive(Default)]
pub struct Merge {
    began: Option<Mono>,
    pub settles_at: Mono,
    unverified: UnverifiedValues,
}

impl Merge {
    /// Records a conflict with a peer's history.
    pub(super) fn begin(&mut self, now: Mono) {
        if self.began.is_none_or(|began| began + SAME_MERGE_TIME <= now) {
            *self =
                Merge { began: Some(now), settles_at: now + SETTLE_TIME, unverified: self.unverified(now) };
        }
    }

    /// Records that a repeated delete has removed a value of this member.
    pub fn record_removal(&mut self, now: Mono) {
        self.settles_at = now + SETTLE_TIME;
    }

    /// Counts an accepted value whose delete the coverage may have forgotten.
    pub fn record_unverified(&mut self, key: &Key) {
        self.unverified.count += 1;
        if self.unverified.keys.len() < NAMED_KEYS_MAX {
            self.unverified.keys.push(key.clone());
        }
    }

    /// The unverified values, if this member has merged within the last hour.
    pub fn unverified(&self, now: Mono) -> UnverifiedValues {
        if self.began.is_some_and(|began| now < began + REPORT_TTL) {
            self.unverified.clone()
        } else {
            UnverifiedValues::default()
        }
    }
}
