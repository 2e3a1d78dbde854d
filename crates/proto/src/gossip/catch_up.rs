//! Connects [`CatchUp`](crate::health::catch_up::CatchUp) to the engine: names the sources, compares Merkle
//! roots with them, and reports a healed partition (`S15`).

use std::collections::BTreeSet;

use super::Gossip;
use super::inbound::Sender;
use crate::health::catch_up::Standing;
use crate::membership::join::Matched;
use crate::shared::member::{Liveness, Member, MemberId};
use crate::shared::output::Event;
use crate::time::{Now, Second};

impl Gossip {
    /// Starts or extends the recovery from a partition, because this dead member has returned.
    pub(super) fn begin_heal(&mut self, now: Now, returned: &Member) {
        let (before, clock) = (self.sync_metrics(), self.advertised_clock(now).second());
        self.health.heal.begin(now, returned.name().clone(), before);
        self.health.catch_up.begin_heal_wait(now, clock);
        self.add_catch_up_source(now, returned.id());
    }

    /// Records that the peer `id` has the writes for which this member has begun to wait.
    pub(super) fn add_catch_up_source(&mut self, now: Now, id: MemberId) {
        if id != self.roster.my_id() && self.roster.is_live(id) {
            self.health.catch_up.add_source(now.mono, id, self.roster.live_count(), &mut self.rng);
        }
    }

    /// Makes the live voters of the current term sources, while locks wait.
    pub(super) fn add_voters_as_sources(&mut self, now: Now) {
        let catch_up = &mut self.health.catch_up;
        let Some(term) = self.locking.locks.term().filter(|_| catch_up.may_lack_lock_writes(now.mono)) else {
            return;
        };
        for &id in term.voters.iter().filter(|id| **id != self.roster.my_id() && self.roster.is_live(**id)) {
            catch_up.add_voter(now.mono, id, self.roster.live_count(), &mut self.rng);
        }
    }

    /// Whether every quorum of the voters includes this member, so that no lock was held without it.
    pub(super) fn is_in_every_quorum(&self) -> bool {
        let is_other = |id| id != self.roster.my_id();
        self.locks_term().is_some_and(|term| !term.is_quorum(&BTreeSet::new(), is_other))
    }

    /// Makes locks wait if a grant has overtaken the news that its coordinator has returned from a partition.
    pub(super) fn detect_grant_from_other_side(&mut self, now: Now) {
        let coordinator = self.locks_term().and_then(|term| self.roster.liveness(term.coordinator));
        if coordinator == Some(Liveness::Dead) && !self.locking.locks.can_decide() {
            self.record_missed_writes(now);
        }
    }

    /// Records whether a match with the sender of a heartbeat or acknowledgement proves anything.
    pub(super) fn record_standing(&mut self, sender: Sender<'_>) {
        let standing = match sender {
            Sender { is_complete: false, .. } => Standing::Useless,
            Sender { is_stale: true, .. } => Standing::Stale,
            _ => Standing::Current,
        };
        self.health.catch_up.record_standing(sender.id, standing);
    }

    /// Records that this member has the same members and entries as `peer` in the snapshot `settled`, which
    /// may complete the recovery from a partition.
    pub(super) fn record_equal_roots(&mut self, now: Now, peer: MemberId, settled: Second, how: Matched) {
        if self.health.catch_up.completes_heal(now.mono, peer, settled, how == Matched::Ack) {
            self.report_heal(now);
        }
    }

    pub(super) fn catch_up_timeout(&mut self, now: Now) {
        if self.health.catch_up.is_heal_overdue(now.mono) {
            self.report_heal(now);
        }
        let source =
            self.health.catch_up.take_due_comparison(now.mono, self.roster.live_count(), &mut self.rng);
        if let Some(source) = source.filter(|_| !self.leave.has_begun()) {
            self.detector.confirm(now, source);
        }
    }

    fn report_heal(&mut self, now: Now) {
        self.health.catch_up.finish_heal_wait(now.mono);
        let metrics = self.sync_metrics();
        if let Some(healed) = self.health.heal.finish(now.mono, metrics) {
            self.emit(Event::PartitionHealed(healed));
        }
    }
}
