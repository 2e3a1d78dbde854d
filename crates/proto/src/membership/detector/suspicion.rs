//! Tracks each suspicion until the suspect refutes it or is declared dead (`D8` to `D12`). Just before the
//! timeout (the *patience*) expires, the suspect gets a few *final pings* as a last chance to respond.

use std::time::Duration;

use super::contacts::{CONTACTS_AFTER_DEATH, RequestKind};
use super::{DeathReportOutcome, Detector, DetectorAction, SuspicionOutcome, VerdictInfo};
use crate::rng::Rng;
use crate::shared::member::{ACCUSERS_MAX, Accuser, Incarnation, Liveness, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::tables::Timed;
use crate::time::{Mono, Now};

/// Average number of random members that verify a suspicion with their own probe, in addition to the
/// suspect's heartbeat partners (`D8`).
const VERIFIERS_PER_SUSPICION: f64 = 3.0;

/// Number of last-chance pings before a suspect is declared dead. Each ping carries the suspicion, so that
/// the suspect can refute it (`D10`).
const FINAL_PINGS: u32 = 4;

/// While no member responds, only about this many suspects are pinged at a time, so that an isolated member
/// stays within its bandwidth limit. The other suspects wait for at most [`FINAL_PING_DELAY_MAX`].
const CONCURRENTLY_PINGED_SUSPECTS: usize = 8;
const FINAL_PING_DELAY_MAX: Duration = Duration::from_secs(8);

/// A running suspicion (`D9`).
#[derive(Debug, Default)]
struct Suspicion {
    incarnation: Incarnation,
    since: Mono,
    accusers: Vec<Accuser>,
    /// Whether a peer has declared the suspect dead. The shorter timeout then applies, however few accusers
    /// there are (`D12`).
    reported_dead: bool,
    /// Whether the exit of the suspect's process is proven, by a peer's death report or by the witnesses that
    /// sufficed when the last-chance pings were sent. No further proof is then needed (`D16`).
    is_exit_proven: bool,
    /// Whether this member has found the suspect's ports closed. That alone proves no exit (`D19`).
    has_closed_ports: bool,
    /// Whether the suspicion has been gossiped a second time, for lack of accusers.
    reminded: bool,
    /// Number of last-chance pings sent to the suspect. Reset when the pings start over because no member
    /// responded.
    final_pings: u32,
    /// When the first last-chance ping was sent to the suspect; `None` before then.
    pinging_since: Option<Mono>,
    /// The detector's count of received responses when the last-chance pings began. If the count is unchanged
    /// at their end, this member may be isolated.
    answers: u64,
    /// Time between the last-chance pings to the suspect.
    gap: Duration,
}

impl Suspicion {
    /// Number of accusers that saw the suspect's process exit.
    fn witness_count(&self) -> usize {
        self.accusers.iter().filter(|a| a.is_witness()).count()
    }

    fn statement(&self, id: MemberId) -> Statement {
        Statement {
            id,
            incarnation: self.incarnation,
            liveness: Liveness::Suspect,
            accusers: self.accusers.clone(),
        }
    }
}

/// Running suspicions, by suspect.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    running: Timed<MemberId, Suspicion>,
    /// Whether one accuser is enough to confirm a suspicion, because no other member is left that could
    /// accuse.
    one_accuser_suffices: bool,
}

impl Suspicions {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether `me` has seen the suspect `id` exit, or has found its ports closed.
    pub(super) fn is_found_gone(&self, id: MemberId, me: MemberId) -> bool {
        let is_own_witness = |accuser: &Accuser| accuser.id == me && accuser.is_witness();
        self.running.get(&id).is_some_and(|s| s.has_closed_ports || s.accusers.iter().any(is_own_witness))
    }

    pub(super) fn contains(&self, id: MemberId) -> bool {
        self.running.contains(&id)
    }

    pub(super) fn incarnation(&self, id: MemberId) -> Option<Incarnation> {
        self.running.get(&id).map(|s| s.incarnation)
    }

    pub(super) fn accused_by(&self, id: MemberId, incarnation: Incarnation, accuser: MemberId) -> bool {
        self.running
            .get(&id)
            .is_some_and(|s| s.incarnation >= incarnation && s.accusers.iter().any(|a| a.id == accuser))
    }

    pub(super) fn statement(&self, id: MemberId) -> Option<Statement> {
        self.running.get(&id).map(|s| s.statement(id))
    }

    #[cfg(test)]
    pub(super) fn statements(&self) -> impl Iterator<Item = Statement> + '_ {
        self.running.iter().map(|(id, s)| s.statement(*id))
    }

    pub(super) fn phi(&self, id: MemberId) -> Option<f64> {
        let accusers = &self.running.get(&id)?.accusers;
        accusers.iter().map(|a| a.phi().unwrap_or(f64::INFINITY)).reduce(f64::max)
    }

    pub(super) fn remove(&mut self, id: MemberId) -> bool {
        self.running.remove(&id).is_some()
    }

    pub(super) fn deadline(&self) -> Mono {
        self.running.deadline()
    }
}

impl Detector {
    /// Number of members that must accuse a suspect for the normal timeout to apply, instead of the doubled
    /// one. One is enough if no other member could accuse (`D9`).
    pub(super) fn accusers_needed(&self) -> usize {
        if self.suspicions.one_accuser_suffices { 1 } else { self.config.accusers }
    }

    /// Handles a statement that a member is suspect. The statement comes from a peer, or from this member's own
    /// [`DetectorAction::Accuse`] (`D8`, `D9`).
    ///
    /// The engine has checked that the suspect is known and live, that the incarnation is current, and that
    /// at least one accuser is not dead. Unless the result is [`SuspicionOutcome::Unchanged`], the engine
    /// then marks the member as suspect and gossips [`Detector::statement_of`].
    pub fn handle_suspicion(
        &mut self,
        now: Now,
        statement: &Statement,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> SuspicionOutcome {
        let (now, id) = (now.mono, statement.id);
        self.update_accusers_needed(now, member_table);
        // A member that is dead or has left can only be suspected at a newer incarnation.
        let is_current = member_table.status(id).is_some_and(|(known, liveness)| {
            known < statement.incarnation || (known == statement.incarnation && liveness.is_live())
        });
        let accusers_are_dead =
            statement.accusers.iter().all(|a| member_table.liveness(a.id) == Some(Liveness::Dead));
        if !is_current || id == member_table.my_id() || accusers_are_dead {
            return SuspicionOutcome::Unchanged;
        }
        let me = member_table.my_id();
        if statement.accusers.contains(&Accuser::witness(me)) && !self.suspicions.is_found_gone(id, me) {
            self.isolation.record_exit(now);
        }
        let accusers_max = self.config.accusers.min(ACCUSERS_MAX);
        if let Some(s) = self.suspicions.running.get_mut(&id) {
            if s.incarnation > statement.incarnation {
                return SuspicionOutcome::Unchanged;
            }
            if s.incarnation == statement.incarnation {
                let mut grew = false;
                for accuser in &statement.accusers {
                    let same = s.accusers.iter().position(|a| a.id == accuser.id);
                    let slot = match same {
                        Some(at) => s.accusers.get(at).filter(|old| accuser.outweighs(**old)).map(|_| at),
                        // The list is full, so an accuser with stronger evidence replaces another.
                        None if s.accusers.len() >= accusers_max => {
                            s.accusers.iter().position(|old| accuser.outweighs(*old))
                        }
                        None => None,
                    };
                    if let Some(old) = slot.and_then(|at| s.accusers.get_mut(at)) {
                        grew |= std::mem::replace(old, *accuser) != *accuser;
                    } else if same.is_none() && s.accusers.len() < accusers_max {
                        s.accusers.push(*accuser);
                        grew = true;
                    }
                }
                self.apply_refusal(now, statement);
                if !grew {
                    return SuspicionOutcome::Unchanged;
                }
                self.schedule_final_pings(now, id);
                return SuspicionOutcome::MoreAccusers;
            }
            self.suspicions.remove(id);
        }
        self.metrics.suspicions += 1;
        let mut accusers: Vec<Accuser> = Vec::with_capacity(accusers_max);
        for accuser in &statement.accusers {
            if accusers.len() < accusers_max && accusers.iter().all(|a| a.id != accuser.id) {
                accusers.push(*accuser);
            }
        }
        let is_accuser = accusers.iter().any(|a| a.id == member_table.my_id());
        let suspicion =
            Suspicion { incarnation: statement.incarnation, since: now, accusers, ..Suspicion::default() };
        self.suspicions.running.insert(id, Mono::FAR, suspicion);
        self.apply_refusal(now, statement);
        self.schedule_final_pings(now, id);
        // Verify the suspicion with a probe if this member monitors the suspect, or is one of a few members
        // chosen at random (`D8`).
        let should_verify = self.edges.is_monitored(id) || self.should_verify(member_table, rng);
        if !is_accuser && should_verify {
            self.start_probe(now, id, statement.incarnation, None);
        }
        SuspicionOutcome::New
    }

    /// Handles a peer's report that a member is dead, while this member still considers it live (`D12`).
    pub fn handle_death_report(
        &mut self,
        now: Now,
        statement: &Statement,
        member_table: &MemberTable,
    ) -> DeathReportOutcome {
        let (now, id) = (now.mono, statement.id);
        let known = member_table.status(id).filter(|(inc, l)| l.is_live() && *inc <= statement.incarnation);
        if known.is_none() || id == member_table.my_id() {
            return DeathReportOutcome::Ignored;
        }
        match self.suspicions.running.get_mut(&id) {
            Some(s) if s.incarnation > statement.incarnation => DeathReportOutcome::Ignored,
            Some(s) if s.incarnation == statement.incarnation => {
                if !s.reported_dead {
                    s.reported_dead = true;
                    self.schedule_final_pings(now, id);
                }
                DeathReportOutcome::Corroborated
            }
            _ => {
                self.start_probe(now, id, statement.incarnation, Some(Box::new(statement.clone())));
                DeathReportOutcome::Probing
            }
        }
    }

    /// Schedules the last-chance pings to a suspect, so that they finish when the suspicion times out (`D9`,
    /// `D10`). If too little time is left, all the pings are still sent.
    ///
    /// With too few accusers the timeout is doubled, and the suspicion is gossiped again halfway through.
    pub(super) fn schedule_final_pings(&mut self, now: Mono, id: MemberId) {
        let p = self.probe_time(id);
        let patience = self.config.patience + self.extra_patience();
        let Some(s) = self.suspicions.running.get(&id).filter(|s| s.pinging_since.is_none()) else { return };
        let due = if self.has_exited(id) || self.is_refusing_newcomer(id) {
            now
        } else if !self.needs_accusers(id) {
            s.since + patience.saturating_sub(p)
        } else if self.needs_regossip(id) {
            s.since + patience
        } else {
            s.since + (patience * 2).saturating_sub(p)
        };
        self.suspicions.running.set_due(id, due.max(now));
    }

    /// Whether too few members have accused `id`, so that its suspicion timeout is doubled.
    fn needs_accusers(&self, id: MemberId) -> bool {
        let needed = self.accusers_needed();
        self.suspicions.running.get(&id).is_some_and(|s| !s.reported_dead && s.accusers.len() < needed)
    }

    /// Whether enough members have seen the process of the suspect `id` exit (`D16`).
    fn has_exited(&self, id: MemberId) -> bool {
        let needed = self.accusers_needed();
        self.suspicions.running.get(&id).is_some_and(|s| s.is_exit_proven || s.witness_count() >= needed)
    }

    /// Total duration of the last-chance pings to a suspect. It is normally as long as a probe, but only one
    /// probe round if members saw the suspect's process exit, or if it is a newcomer that refuses connections
    /// (`D21`). While a liveness connection to the suspect is
    /// open, the normal duration applies. The connection does not clear the suspect, because its closing
    /// packet may have been lost.
    fn final_ping_time(&self, id: MemberId) -> Duration {
        let is_short =
            (self.has_exited(id) || self.is_refusing_newcomer(id)) && !self.connections.is_open(id);
        if is_short { self.probe_round_duration(Some(id)) } else { self.probe_time(id) }
    }

    /// Called when the last liveness connection to `id` has closed. If `id` is a suspect that has exited, its
    /// last-chance pings speed up.
    pub(super) fn handle_connection_closed(&mut self, now: Mono, id: MemberId) {
        let gap = self.final_ping_time(id) / FINAL_PINGS;
        if let Some(s) = self.suspicions.running.get_mut(&id)
            && let Some(since) = s.pinging_since
        {
            s.gap = s.gap.min(gap);
            let due = (since + s.gap * s.final_pings).max(now);
            self.suspicions.running.hasten(id, due);
        }
    }

    /// Whether `me` could help to confirm the exit of the suspect `id`: some members have seen the exit, but
    /// too few, and `me` has not.
    pub(super) fn needs_witnesses(&self, id: MemberId, me: MemberId) -> bool {
        let needed = self.accusers_needed();
        self.suspicions.running.get(&id).is_some_and(|s| {
            (1..needed).contains(&s.witness_count())
                && !s.is_exit_proven
                && s.accusers.iter().all(|a| a.id != me || !a.is_witness())
        })
    }

    /// Whether a member other than `me` has witnessed the exit of `id`; `None` if `id` is neither a suspect nor
    /// being probed. The last survivor only probes, because it cannot tell whether it is isolated (`D14`).
    pub fn has_other_witness(&self, id: MemberId, me: MemberId) -> Option<bool> {
        match self.suspicions.running.get(&id) {
            Some(suspicion) => Some(suspicion.accusers.iter().any(|a| a.id != me && a.is_witness())),
            None => self.probes.contains(id).then_some(false),
        }
    }

    /// Handles a peer's report that the suspect `id` is dead and its process has provably exited (`D16`).
    pub fn handle_exit_reported(&mut self, now: Now, id: MemberId) {
        if let Some(s) = self.suspicions.running.get_mut(&id).filter(|s| !s.is_exit_proven) {
            s.is_exit_proven = true;
            s.reported_dead = true;
            self.schedule_final_pings(now.mono, id);
        }
    }

    fn needs_regossip(&self, id: MemberId) -> bool {
        self.suspicions.running.get(&id).is_some_and(|s| !s.reminded)
            && self.needs_accusers(id)
            && !self.is_refusing_newcomer(id)
    }

    /// Gossips a suspicion again because it has too few accusers, and lets a few members probe the suspect
    /// again (`D9`). A member that missed the suspicion would otherwise start its timeout only when the death
    /// is reported.
    fn regossip_suspicion(&mut self, now: Mono, id: MemberId, member_table: &MemberTable, rng: &mut Rng) {
        let Some(s) = self.suspicions.running.get_mut(&id) else { return };
        s.reminded = true;
        let (incarnation, is_accuser) =
            (s.incarnation, s.accusers.iter().any(|a| a.id == member_table.my_id()));
        self.actions.push_back(DetectorAction::Remind { id });
        self.schedule_final_pings(now, id);
        if !is_accuser && self.should_verify(member_table, rng) {
            self.start_probe(now, id, incarnation, None);
        }
    }

    /// Randomly decides whether this member probes a suspect that it does not monitor (`D8`). Suspects do not
    /// count as possible probers, because in a partition they are on the other side.
    fn should_verify(&self, member_table: &MemberTable, rng: &mut Rng) -> bool {
        let eligible = member_table.live_count().saturating_sub(self.suspicions.running.len()).max(1);
        rng.chance(VERIFIERS_PER_SUSPICION / eligible as f64)
    }

    /// Records that this member has found both ports of the suspect `id` closed (`D19`).
    pub fn record_ports_closed(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if let Some(s) = self.suspicions.running.get_mut(&id) {
            if !std::mem::replace(&mut s.has_closed_ports, true) {
                self.isolation.record_exit(now);
            }
            self.update_accusers_needed(now, member_table);
        }
    }

    /// Whether this member has found all other members gone, so that no member is left to confirm that
    /// (`D19`).
    fn is_sole_survivor(&self, member_table: &MemberTable) -> bool {
        let running = &self.suspicions.running;
        running.len() + 1 == member_table.live_count()
            && running.iter().all(|(id, _)| self.suspicions.is_found_gone(*id, member_table.my_id()))
    }

    /// Reschedules all suspicions when the number of accusers needed has changed.
    pub(super) fn update_accusers_needed(&mut self, now: Mono, member_table: &MemberTable) {
        let one_accuser_suffices = member_table.live_count() <= 2 || self.is_sole_survivor(member_table);
        if one_accuser_suffices != self.suspicions.one_accuser_suffices {
            self.suspicions.one_accuser_suffices = one_accuser_suffices;
            let ids: Vec<MemberId> = self.suspicions.running.iter().map(|(id, _)| *id).collect();
            ids.into_iter().for_each(|id| self.schedule_final_pings(now, id));
        }
    }

    /// Cancels a suspicion because the suspect has announced a newer incarnation.
    pub(super) fn cancel_refuted_suspicion(&mut self, now: Mono, id: MemberId) {
        if self.suspicions.remove(id) {
            self.metrics.refutations += 1;
            self.edges.probe_ended_at(now, id);
        }
    }

    /// Advances the suspicions whose timers are due: gossips them again, pings the suspect, or declares it
    /// dead.
    pub(super) fn run_suspicions(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        self.update_accusers_needed(now, member_table);
        while let Some(id) = self.suspicions.running.next_due(now) {
            let Some(s) = self.suspicions.running.get(&id) else { return };
            if s.pinging_since.is_none() && self.needs_regossip(id) {
                self.regossip_suspicion(now, id, member_table, rng);
            } else if s.final_pings < FINAL_PINGS {
                self.send_final_ping(now, id, member_table, rng);
            } else {
                self.handle_suspicion_timeout(now, id, member_table, rng);
            }
        }
    }

    /// Gives a suspect a last chance, by sending it the suspicion to refute (`D10`). Until some member
    /// responds, also pings a random member to test this member's own connectivity.
    fn send_final_ping(&mut self, now: Mono, id: MemberId, member_table: &MemberTable, rng: &mut Rng) {
        let time = self.final_ping_time(id);
        let (answers, has_exited) = (self.answers, self.has_exited(id));
        let phi = self.edges.phi(now, id, &self.config).unwrap_or(0.0);
        let Some(s) = self.suspicions.running.get_mut(&id) else { return };
        // A member that joins during the pings raises the number of witnesses needed, but has seen nothing.
        s.is_exit_proven = has_exited;
        if s.final_pings == 0 {
            s.answers = answers;
            s.gap = time / FINAL_PINGS;
            s.pinging_since.get_or_insert(now);
        }
        s.final_pings += 1;
        let unanswered = s.answers == answers;
        let due = now + s.gap;
        let accusers = vec![Accuser::new(member_table.my_id(), phi)];
        let statement = Statement { accusers, ..s.statement(id) };
        self.suspicions.running.set_due(id, due);
        self.send(id, Message::Claims(vec![statement]));
        if unanswered && let Some(other) = member_table.pick_alive(rng, 1, &[id]).pop() {
            let seq = self.requests.push(now, other, RequestKind::Ping);
            self.send(other, Message::Ping { seq, origin: None });
        }
    }

    /// Declares a suspect dead after its timeout, unless this member may be isolated (`D10`, `D11`, `D14`).
    fn handle_suspicion_timeout(
        &mut self,
        now: Mono,
        id: MemberId,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) {
        // Locks rely on a proven exit being certain, so an exit counts as proven only if no liveness
        // connection to the member is still open.
        let has_exit_evidence = self.has_exited(id) && !self.connections.is_open(id);
        let skip_isolation_check = self.is_refusing_newcomer(id);
        let pinging_since = self.suspicions.running.get(&id).and_then(|s| s.pinging_since);
        // A local death would discard the evidence of an exit. Such a suspect waits until the other peers have died.
        let is_gone = self.suspicions.is_found_gone(id, member_table.my_id());
        let dies_locally = !is_gone && now >= self.isolated_at(now, pinging_since.unwrap_or(now));
        let needs_answer = !self.suspicions.one_accuser_suffices || self.is_isolated() && !is_gone;
        let Some(s) = self.suspicions.running.get_mut(&id) else { return };
        if s.answers == self.answers && needs_answer && !skip_isolation_check {
            if dies_locally {
                self.declare_isolated(now, id, member_table, rng);
                return;
            }
            s.final_pings = 0;
            let series = s.gap * FINAL_PINGS;
            let turns = (self.suspicions.running.len() / CONCURRENTLY_PINGED_SUSPECTS) as u32;
            if turns == 0 {
                self.send_final_ping(now, id, member_table, rng);
            } else {
                self.suspicions.running.set_due(id, now + (series * turns).min(FINAL_PING_DELAY_MAX));
            }
            return;
        }
        let (accusers, suspected_for) = (std::mem::take(&mut s.accusers), now - s.since);
        let (final_pings, reported) = (s.final_pings, s.reported_dead);
        self.record_verdict(id, || VerdictInfo::Death { accusers, suspected_for, final_pings, reported });
        self.suspicions.remove(id);
        if has_exit_evidence {
            self.connections.exited.insert(id);
            self.metrics.deaths_witnessed += 1;
        }
        self.end_probe(now, id);
        self.contacts.stop_waiting_for(id);
        self.metrics.deaths_declared += 1;
        self.metrics.deaths += 1;
        self.actions.push_back(DetectorAction::Declare { id });
        self.schedule_random_contacts(now, CONTACTS_AFTER_DEATH, rng);
    }
}
