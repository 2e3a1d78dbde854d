//! Detects a member that exits right after joining, before it has a liveness connection (`D21`). No member can
//! witness that exit, so the detector acts on a weaker sign: the *newcomer* refuses its first connection, and
//! ignores pings. That sign shortens the suspicion, but is no evidence of an exit for the locks.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Detector;
use super::connections::has_liveness_connections;
use crate::shared::member::{Liveness, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::tables::make_room;
use crate::time::Mono;

/// How long a member counts as a newcomer after its first record has arrived, at least.
const NEWCOMER_TTL: Duration = Duration::from_secs(5);
/// Maximum newcomers. Beyond this, the oldest is left to the heartbeats.
const NEWCOMERS_MAX: usize = 64;
/// The short probe of a newcomer lasts at least this many times as long as its refusal took, because a far
/// newcomer has no measured round trip yet.
const PROBE_ROUND_TRIPS: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Joined,
    /// The newcomer's kernel has closed a liveness connection. This member can witness the exit, and a short
    /// probe would declare the death before there is evidence.
    Closed,
    /// This member's connection was refused, and a short probe has started. There is no second one, because a
    /// newcomer that answers it runs behind a firewall.
    Probed,
    /// Some member's short probe has failed.
    Accused,
}

/// Each newcomer's stage, and when that stage began.
#[derive(Default)]
pub(super) struct Newcomers(BTreeMap<MemberId, (Mono, Stage)>);

impl Newcomers {
    pub(super) fn ids(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.0.keys().copied()
    }

    pub(super) fn expire(&mut self, now: Mono) {
        self.0.retain(|_, (since, _)| now < *since + NEWCOMER_TTL);
    }

    pub(super) fn forget(&mut self, id: MemberId) {
        self.0.remove(&id);
    }

    fn stage(&self, id: MemberId) -> Option<Stage> {
        self.0.get(&id).map(|(_, stage)| *stage)
    }

    fn set_stage(&mut self, now: Mono, id: MemberId, stage: Stage) {
        make_room(&mut self.0, &id, NEWCOMERS_MAX, |(since, _)| *since);
        self.0.insert(id, (now, stage));
    }
}

impl Detector {
    /// Records that the first record of the live member `id` has arrived.
    pub fn handle_newcomer(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if member_table.live_count() == 2 && member_table.is_live(id) {
            self.first_peer_at = now;
        }
        self.isolation.record_newcomer(id);
        if self.running && has_liveness_connections(member_table, id) {
            self.newcomers.set_stage(now, id, Stage::Joined);
            self.connections.has_new_partners |= self.connections.would_choose(member_table.my_id(), id)
                || member_table.next_on_ring() == Some(id);
        }
    }

    /// Handles a liveness connection to `id` that was refused, or answered by another member, after `took`.
    /// Starts a short probe if `id` is a newcomer whose exit no member can witness.
    pub fn handle_connection_refused(
        &mut self,
        now: Mono,
        id: MemberId,
        took: Duration,
        member_table: &MemberTable,
    ) {
        if self.newcomers.stage(id) == Some(Stage::Joined)
            && !self.connections.is_open(id)
            && !self.survivor.is_broken(id)
            && !self.has_witness(id)
        {
            self.newcomers.set_stage(now, id, Stage::Probed);
            let time = self.probe_round_duration(Some(id)).max(took * PROBE_ROUND_TRIPS);
            self.start_short_probe(now, id, time, member_table);
        }
    }

    /// Records that a liveness connection to `id` was closed without a goodbye and without a reset.
    pub fn handle_connection_eof(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if let Some((incarnation, _)) = member_table.status(id).filter(|_| self.is_newcomer(id)) {
            self.late_witnesses.record_close(now, id, incarnation);
        }
        if self.newcomers.stage(id) == Some(Stage::Joined) {
            self.newcomers.set_stage(now, id, Stage::Closed);
        }
    }

    fn has_witness(&self, id: MemberId) -> bool {
        self.statement_of(id).is_some_and(|statement| statement.accusers.iter().any(|a| a.is_witness()))
    }

    /// Whether `id` is a newcomer with a sign of an exit. Silence alone is no such sign.
    pub(super) fn seems_to_have_exited(&self, id: MemberId) -> bool {
        match self.newcomers.stage(id) {
            None => false,
            Some(Stage::Joined) => self.has_witness(id),
            Some(Stage::Closed) => !self.connections.is_open(id),
            Some(Stage::Probed | Stage::Accused) => self.is_probed_or_suspect(id),
        }
    }

    /// Notes the host of `id`, if `id` is a newcomer that has been declared dead after a sign of an exit (`D22`).
    pub(super) fn record_dead_newcomer(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if self.newcomers.stage(id).is_some_and(|stage| stage != Stage::Joined || self.is_exit_witnessed(id))
            && member_table.liveness(id) == Some(Liveness::Dead)
            && let Some(profile) = member_table.profile(id)
        {
            self.crash_loops.record_death(now, profile.address.ip());
        }
    }

    /// Whether a liveness connection to `id` was refused, so that none is expected soon.
    pub(super) fn has_refused_connection(&self, id: MemberId) -> bool {
        matches!(self.newcomers.stage(id), Some(Stage::Probed | Stage::Accused))
    }

    pub fn is_newcomer(&self, id: MemberId) -> bool {
        self.newcomers.stage(id).is_some()
    }

    /// Whether `statement` reports a failed short probe of a member that is an unconnected newcomer here too.
    pub fn is_refusal_credible(&self, statement: &Statement) -> bool {
        statement.accusers.iter().any(|a| a.was_refused())
            && self.is_newcomer(statement.id)
            && !self.connections.is_open(statement.id)
    }

    /// Shortens the running suspicion that `statement` confirms, if the statement reports a credible refusal.
    pub(super) fn apply_refusal(&mut self, now: Mono, statement: &Statement) {
        if self.is_refusal_credible(statement) {
            self.newcomers.set_stage(now, statement.id, Stage::Accused);
            self.schedule_final_pings(now, statement.id);
        }
    }

    /// Whether `id` was accused within the last seconds as a newcomer that refuses connections.
    pub fn is_refusing_newcomer(&self, id: MemberId) -> bool {
        self.newcomers.stage(id) == Some(Stage::Accused)
    }
}
