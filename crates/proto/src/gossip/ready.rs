//! Lets a member that has joined without the whole state compare its entries with those of others, until it is ready (`J1`).

use super::Gossip;
use crate::config::RepairRule;
use crate::member::MemberId;
use crate::time::{Mono, Now, Second};

impl Gossip {
    pub(super) fn ready_deadline(&self) -> Mono {
        if self.leave.has_begun() { Mono::FAR } else { self.join.compare_at(&self.roster) }
    }

    pub(super) fn ready_timeout(&mut self, now: Now) {
        let has_met = self.has_met(now);
        self.greet_unseen(now);
        for id in self.join.take_comparisons(now.mono, has_met, &self.roster, &mut self.rng) {
            self.detector.confirm(now, id);
        }
    }

    /// Whether equal entries as of the second `settled` must make nobody ready, although this member is.
    pub(super) fn is_too_new(&self, now: Now, settled: Second) -> bool {
        self.join.is_too_new(now, settled) && !self.config.anti_entropy.lacks(RepairRule::Skipped)
    }

    /// Records whether a member is ready that has compared its entries, or gives them.
    pub(super) fn record_ready(&mut self, id: MemberId, is_ready: bool) {
        let is_believed = is_ready || self.config.anti_entropy.lacks(RepairRule::Vouched);
        self.join.record_other(id, is_believed);
    }
}
