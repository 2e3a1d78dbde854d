//! Follows a merge after a long absence, for readiness and for `health()` (`S7`).

use std::time::Duration;

use crate::time::Mono;

/// A session only sends the deleted values, and the peer repeats their deletes afterwards. For this long after a
/// conflict or a repeated delete, only equal Merkle roots therefore show that a member has caught up.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Conflicts within this time belong to one merge, so that many peers cannot keep a member waiting.
const SAME_MERGE_TIME: Duration = Duration::from_secs(60);
/// How long `health()` reports unverified values.
const REPORT_TTL: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub struct Merge {
    began: Option<Mono>,
    pub settles_at: Mono,
    unverified: u64,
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
    pub fn record_unverified(&mut self) {
        self.unverified += 1;
    }

    /// The number of unverified values, if this member has merged within the last hour.
    pub fn unverified(&self, now: Mono) -> u64 {
        if self.began.is_some_and(|began| now < began + REPORT_TTL) { self.unverified } else { 0 }
    }
}
