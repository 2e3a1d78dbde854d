//! Connects [`CatchUp`](crate::coordination::catch_up::CatchUp) to the engine: names the sources, compares Merkle
//! roots with them, and reports a healed partition (`S15`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::Term;

use super::Gossip;
use super::inbound::Sender;
use crate::coordination::catch_up::Standing;
use crate::membership::join::Matched;
use crate::shared::member::{Liveness, Member, MemberId};
use crate::shared::output::Event;
use crate::time::{Now, Second};

/// A member that is in contact with the voters learns of their group within this time of its bootstrap.
const NEW_GROUP_AGE_MAX: Duration = Duration::from_secs(10);

impl Gossip {
    /// Starts or extends the recovery from a partition, because this dead member has returned.
    pub(super) fn begin_heal(&mut self, now: Now, returned: &Member) {
        let (before, clock) = (self.sync_metrics(), self.advertised_clock(now).second());
        self.health.heal.begin(now, returned.name().clone(), before);
        self.catch_up.begin_heal_wait(now, clock);
        self.add_catch_up_source(now, returned.id());
    }

    /// Records that the peer `id` has the writes for which this member has begun to wait.
    pub(super) fn add_catch_up_source(&mut self, now: Now, id: MemberId) {
        if id != self.member_table.my_id() && self.member_table.is_live(id) {
            self.catch_up.add_source(now.mono, id, self.member_table.live_count(), &mut self.rng);
        }
    }

    /// Makes the live voters of the current term sources, while locks wait.
    pub(super) fn add_voters_as_sources(&mut self, now: Now) {
        let catch_up = &mut self.catch_up;
        let Some(term) = self.locking.locks.term().filter(|_| catch_up.may_lack_lock_writes(now.mono)) else {
            return;
        };
        for &id in term
            .voters
            .iter()
            .filter(|id| **id != self.member_table.my_id() && self.member_table.is_live(**id))
        {
            catch_up.add_voter(now.mono, id, self.member_table.live_count(), &mut self.rng);
        }
    }

    /// Whether every quorum of the voters includes this member, so that no lock was held without it.
    pub(super) fn is_in_every_quorum(&self) -> bool {
        let is_other = |id| id != self.member_table.my_id();
        self.locks_term().is_some_and(|term| !term.is_quorum(&BTreeSet::new(), is_other))
    }

    /// Whether this member has lost the voters, or has only just found them again. Its own verdicts then do not
    /// show which side was partitioned.
    pub(super) fn has_lost_voters(&self, now: Now) -> bool {
        self.health.heal.was_recently_partitioned(now.mono)
            || self.forming.missed_updates().is_cut_off()
            || self
                .locks_term()
                .is_some_and(|term| self.member_table.liveness(term.coordinator) == Some(Liveness::Dead))
    }

    /// Makes locks wait until this member has the writes that lock holders have made up to now.
    pub(super) fn begin_lock_wait(&mut self, now: Now) {
        let clock = self.advertised_clock(now).second();
        self.catch_up.begin_lock_wait(now, clock);
        self.add_voters_as_sources(now);
    }

    fn has_new_gap(&self) -> bool {
        self.locks_term()
            .is_some_and(|term| self.forming.missed_updates().has_new_gap(self.member_table.my_id(), term))
    }

    /// Makes locks wait if this member has become stale (`U13`), and reaches the voters again. An earlier wait would
    /// omit later writes, and would hide the lack of a quorum from callers.
    pub(super) fn catch_up_on_contact(&mut self, now: Now) {
        let is_reachable =
            |term: &Term| term.is_quorum(&BTreeSet::new(), |id| self.member_table.is_alive(id));
        if self.has_new_gap() && self.locks_term().is_some_and(is_reachable) {
            self.forming.record_lock_wait();
            self.begin_lock_wait(now);
        }
    }

    /// As [`Gossip::catch_up_on_contact`], for a grant, which can overtake the news that the voters are alive.
    pub(super) fn catch_up_on_grant(&mut self, now: Now) {
        if self.has_new_gap() {
            self.forming.record_lock_wait();
            if self.member_table.live_count() > 1 || self.holds_lock_from_peer() {
                self.begin_lock_wait(now);
            }
        }
    }

    /// Whether another member has granted a lock that this member holds. It is then not alone, whatever its member
    /// table says.
    pub(super) fn holds_lock_from_peer(&self) -> bool {
        self.locking.locks.holds_any()
            && self.locks_term().is_some_and(|term| term.coordinator != self.member_table.my_id())
    }

    /// Makes locks wait if the group of voters that this member has just learned of has worked without it. A joining
    /// member normally learns of the voters before it is ready, and a running member within seconds of the bootstrap.
    pub(super) fn catch_up_with_new_group(&mut self, now: Now, had_group: bool) {
        let Some(term) = self.locks_term().filter(|_| self.join.is_ready()) else { return };
        let bootstrapped_at = term.bootstrapped_at_ms();
        if !had_group && bootstrapped_at < self.member_table.me().profile.generation.0 {
            // It got its state only from other restarted seeds.
            self.record_missed_writes(now);
        } else if Duration::from_millis(now.wall.0.saturating_sub(bootstrapped_at)) > NEW_GROUP_AGE_MAX {
            self.begin_lock_wait(now);
        }
    }

    /// Records whether a match with the sender of a heartbeat or acknowledgement proves anything.
    pub(super) fn record_standing(&mut self, sender: Sender<'_>) {
        let standing = match sender {
            Sender { is_complete: false, .. } => Standing::Useless,
            Sender { is_stale: true, .. } => Standing::Stale,
            _ => Standing::Current,
        };
        self.catch_up.record_standing(sender.id, standing);
    }

    /// Records that this member has the same members and entries as `peer` in the snapshot `settled`, which
    /// may complete the recovery from a partition.
    pub(super) fn record_equal_roots(&mut self, now: Now, peer: MemberId, settled: Second, how: Matched) {
        if self.catch_up.completes_heal(now.mono, peer, settled, how == Matched::Ack) {
            self.report_heal(now);
        }
    }

    pub(super) fn catch_up_timeout(&mut self, now: Now) {
        if self.catch_up.is_heal_overdue(now.mono) {
            self.report_heal(now);
        }
        let source =
            self.catch_up.take_due_comparison(now.mono, self.member_table.live_count(), &mut self.rng);
        if let Some(source) = source.filter(|_| !self.leave.has_begun()) {
            self.detector.confirm(now, source);
        }
    }

    fn report_heal(&mut self, now: Now) {
        self.catch_up.finish_heal_wait(now.mono);
        let metrics = self.sync_metrics();
        if let Some(healed) = self.health.heal.finish(now.mono, metrics) {
            self.emit(Event::PartitionHealed(healed));
        }
    }
}
