//! Handles gossiped *statements* that a member is alive, suspect, dead or has left. Refutes
//! false statements about this member (`D13`), and reports liveness changes to the components and the user.

use super::Gossip;
use super::notice_limiter::Notice;
use crate::coordination::catch_up::Standing;
use crate::membership::detector::SuspicionOutcome;
use crate::shared::member::{
    Accuser, INCARNATION_JUMP_MAX, Incarnation, Liveness, Member, MemberId, Statement,
};
use crate::shared::output::{CallError, Event};
use crate::time::Now;

/// Whether peers learn of a decision of the failure detector.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Gossiped,
    /// The decision is due to this member's own isolation (`D14`).
    Local,
}

impl Gossip {
    /// Applies a peer's statement that a member is alive, suspect, dead or has left.
    pub(super) fn handle_statement(&mut self, now: Now, from: MemberId, statement: &Statement) {
        if statement.id == self.member_table.my_id() {
            self.handle_statement_about_me(now, from, statement);
            return;
        }
        self.answer_departure_question(from, statement);
        if statement.accusers.iter().any(|a| a.is_witness()) {
            self.with_forming(now, |forming, cx| {
                forming.handle_witness(cx, statement.id, Some(statement.incarnation))
            });
        }
        let Some((incarnation, liveness)) = self.member_table.status(statement.id) else {
            return self.handle_unlisted_statement(now, statement);
        };
        match statement.liveness {
            Liveness::Alive | Liveness::Left => self.merge_status(now, statement),
            Liveness::Suspect => {
                self.count_witnesses(now, statement);
                if statement.incarnation < incarnation
                    || (statement.incarnation == incarnation && !liveness.is_live())
                {
                    return;
                }
                if !self.accusers_all_dead(statement) && !self.is_incarnation_jump(statement, incarnation) {
                    self.handle_suspicion(now, statement);
                }
            }
            Liveness::Dead => {
                let is_witnessed = statement.accusers.iter().any(|a| a.is_witness());
                if is_witnessed && statement.incarnation == incarnation && liveness == Liveness::Dead {
                    return self.handle_exit_confirmed(now, statement);
                }
                if statement.incarnation < incarnation
                    || !liveness.is_live()
                    || self.accusers_all_dead(statement)
                {
                    return;
                }
                if self.is_incarnation_jump(statement, incarnation) {
                    return;
                }
                if is_witnessed {
                    self.handle_exit_reported(now, statement);
                } else if self.detector.is_refusal_credible(statement) {
                    // The death of a newcomer can overtake its short suspicion (`D21`).
                    self.handle_suspicion(
                        now,
                        &Statement { liveness: Liveness::Suspect, ..statement.clone() },
                    );
                } else {
                    self.detector.handle_death_report(now, statement, &self.member_table);
                }
            }
        }
    }

    /// Whether the incarnation number in a liveness statement is implausibly far above the `known` one. If so,
    /// the statement is counted as rejected, and the caller must ignore it.
    fn is_incarnation_jump(&mut self, statement: &Statement, known: Incarnation) -> bool {
        let is_jump = statement.incarnation.0 > known.0.saturating_add(INCARNATION_JUMP_MAX);
        self.traffic.dropped_records_refused += u64::from(is_jump);
        is_jump
    }

    /// Whether a liveness statement comes only from accusers that this member considers dead. False if it has no
    /// accusers.
    fn accusers_all_dead(&self, statement: &Statement) -> bool {
        !statement.accusers.is_empty()
            && statement.accusers.iter().all(|a| self.member_table.liveness(a.id) == Some(Liveness::Dead))
    }

    pub(super) fn merge_status(&mut self, now: Now, statement: &Statement) {
        match self.member_table.merge_status(
            now.mono,
            statement.id,
            statement.incarnation,
            statement.liveness,
        ) {
            Ok(Some(was)) => {
                self.rumors.put_statement(now, statement.clone(), &mut self.rng);
                self.handle_liveness_change(now, statement.id, Some(was));
            }
            Ok(None) => {}
            Err(_) => self.traffic.dropped_records_refused += 1,
        }
    }

    /// Applies and gossips a statement that a member is suspect. Also called when this member is the accuser
    /// (`D8`).
    pub(super) fn handle_suspicion(&mut self, now: Now, statement: &Statement) {
        let outcome = self.detector.handle_suspicion(now, statement, &self.member_table, &mut self.rng);
        if outcome == SuspicionOutcome::Unchanged {
            return;
        }
        self.detector.queue_port_check(statement.id, &self.member_table, &mut self.rng);
        let was =
            self.member_table.merge_status(now.mono, statement.id, statement.incarnation, Liveness::Suspect);
        if let Some(hot) = self.detector.statement_of(statement.id) {
            self.rumors.put_statement(now, hot, &mut self.rng);
        }
        if let Ok(Some(was)) = was {
            self.handle_liveness_change(now, statement.id, Some(was));
        }
    }

    /// Refutes a false statement about this member's liveness by raising its incarnation number (`D13`). A statement
    /// needs refuting if it has a higher incarnation, or denies that this member is alive at the current one.
    fn handle_statement_about_me(&mut self, now: Now, from: MemberId, statement: &Statement) {
        let Member { incarnation: mine, liveness, .. } = self.member_table.me();
        // Until it announces its leave, a member must stay live to hand over its locks and writes.
        if liveness == Liveness::Left {
            return;
        }
        let is_accusation = statement.liveness != Liveness::Alive;
        let accuser = statement.accusers.first().map_or(from, |a| a.id);
        if statement.liveness == Liveness::Suspect && accuser == from && statement.incarnation <= mine {
            self.with_forming(now, |forming, cx| forming.handle_suspicion(cx, statement.incarnation));
        }
        // After a partition, a suspicion may hide that another peer has already declared this member dead.
        // Refuting the suspicion also overrides that verdict, so this member would never learn of it.
        let may_be_dead = statement.liveness == Liveness::Suspect
            && self.member_table.live_count() > 2
            && self.has_lost_voters(now);
        if self.is_incarnation_jump(statement, mine) {
            return;
        }
        // An outdated verdict counts too: this member may have refuted the suspicion before it heard the verdict.
        if !statement.liveness.is_live() {
            self.report_own_death(now);
        }
        if statement.incarnation > mine || is_accusation && statement.incarnation == mine {
            self.health.departures.restart();
            self.detector_counts.refuted_self += 1;
            if statement.liveness == Liveness::Dead {
                self.health.heal.record_own_death_refuted(now.mono);
            }
            if statement.liveness == Liveness::Dead || may_be_dead {
                self.record_writes_missed_from(now, accuser);
            }
            let next = statement.incarnation.next();
            self.member_table.update_me(now.mono, |me| me.incarnation = next);
            let alive = self.own_liveness_statement();
            self.rumors.put_statement(now, alive.clone(), &mut self.rng);
            self.post_statement(from, alive.clone());
            for accuser in statement.accusers.iter().filter(|a| a.id != from) {
                self.post_statement(accuser.id, alive.clone());
            }
        } else if is_accusation {
            let alive = self.own_liveness_statement();
            self.post_statement(from, alive.clone());
            match statement.liveness {
                // The sender has missed this member's earlier refutation, and still considers this member
                // dead.
                Liveness::Dead if accuser == from => self.record_writes_missed_from(now, accuser),
                Liveness::Dead => self.post_statement(accuser, alive),
                Liveness::Suspect if may_be_dead => self.record_writes_missed_from(now, accuser),
                Liveness::Alive | Liveness::Suspect | Liveness::Left => {}
            }
        }
    }

    /// Tells the user that peers have treated this member as gone, and so have taken over its work.
    pub(super) fn report_own_death(&mut self, now: Now) {
        if self.health.heal.take_death_report(now.mono, self.config.detector.patience) {
            self.emit(Event::DeclaredDead(self.member_table.me()));
        }
    }

    /// Records that this member may have missed writes by lock holders on the accuser's side of a partition.
    fn record_writes_missed_from(&mut self, now: Now, accuser: MemberId) {
        if self.is_in_every_quorum() {
            return;
        }
        if self.member_table.is_live(accuser) {
            self.record_considered_absent_by(now, accuser);
        }
        // An accuser that was dead until now is ignored only by a member that has kept its voters.
        if self.has_lost_voters(now) || self.locks_term().is_none_or(|term| term.coordinator == accuser) {
            self.record_missed_writes(now);
        } else if !self.member_table.is_live(accuser) {
            return;
        }
        if !self.forming.missed_updates().may_vote() {
            self.with_forming(now, |forming, cx| forming.record_absence(cx));
        }
    }

    /// A statement with this member's current incarnation and liveness, which is `Left` during a leave.
    pub(super) fn own_liveness_statement(&self) -> Statement {
        let me = self.member_table.me();
        Statement::plain(me.id(), me.incarnation, me.liveness)
    }

    /// Builds a statement that the peer `id` is suspect, dead or has left, according to the member table. `None`
    /// if the peer is alive or unknown, or dead only because this member is isolated (`D14`).
    pub(super) fn accusation_of(&self, id: MemberId) -> Option<Statement> {
        let (incarnation, liveness) = self.member_table.status(id)?;
        let my_id = self.member_table.my_id();
        let me = if self.detector.is_exit_witnessed(id) {
            Accuser::witness(my_id)
        } else if self.detector.is_refusing_newcomer(id) {
            Accuser::refused(my_id)
        } else {
            Accuser::new(my_id, 0.0)
        };
        match liveness {
            Liveness::Alive => None,
            Liveness::Suspect => self.detector.statement_of(id),
            Liveness::Dead if self.detector.is_dead_locally(id) => None,
            Liveness::Dead => Some(Statement { id, incarnation, liveness, accusers: vec![me] }),
            Liveness::Left => Some(Statement::plain(id, incarnation, liveness)),
        }
    }

    /// Notifies the peer `id` if this member considers it suspect, dead or departed, so that the peer can
    /// prove that it is alive (`D13`). Rate-limited per peer.
    pub(super) fn send_accusation(&mut self, now: Now, id: MemberId) {
        if let Some(statement) = self.accusation_of(id)
            && self.notice_limiter.is_due(now.mono, Notice::Accusation, id)
        {
            self.post_statement(id, statement);
        }
    }

    /// Reports a change of a member's liveness to the components and the user. `was` is the previous
    /// liveness, or `None` for a new member.
    pub(super) fn handle_liveness_change(&mut self, now: Now, id: MemberId, was: Option<Liveness>) {
        self.health.departures.restart();
        let is_back = was == Some(Liveness::Dead) && self.member_table.is_live(id);
        self.detector.handle_member(now, id, &self.member_table, &mut self.rng);
        if was.is_none() {
            self.detector.handle_newcomer(now.mono, id, &self.member_table);
        }
        self.report_missing_witnesses(now);
        self.update_locks_member(now, id);
        let Some(member) = self.member_table.get(id) else { return };
        if was.is_none() {
            self.health.missing.record_member(&member.profile);
        }
        if was.is_some() || member.liveness.is_live() {
            self.join.seeds_mut().record_liveness(&member, &self.member_table);
        }
        if was.is_none_or(|was| !was.is_live()) && member.liveness.is_live() {
            self.reject_loopback_peers(&member);
            self.long_absence.handle_new_member(id);
            self.health.reports.forget_no_datagram(member.address());
            if is_back {
                self.arriving_peers.record_return(id, now.wall, self.store.last_change());
            } else {
                self.arriving_peers.record_start(id, member.profile.generation, self.store.last_change());
            }
        } else if was == Some(Liveness::Suspect) && member.liveness == Liveness::Alive {
            // Another member may have declared it dead, and written without it.
            self.arriving_peers.record_return(id, now.wall, self.store.last_change());
        }
        if !member.liveness.is_live() {
            self.record_writer_gone(now, id);
            // A member that had left before this one heard of it may be of an unrelated side.
            if was.is_some_and(Liveness::is_live) {
                self.long_absence.handle_gone(now, id, &self.member_table);
            }
            self.forget(now, id);
        }
        // A member can go directly from dead to suspect, or from one suspicion to the next. It must have been
        // alive in between, so emit the event for that transition first.
        let as_alive = Member { liveness: Liveness::Alive, ..member.clone() };
        match was {
            Some(Liveness::Dead) if member.liveness.is_live() => {
                self.detector_counts.revived += 1;
                self.health.heal.record_member_returned(now.mono, id);
                self.detector.handle_revival(now, &mut self.rng);
                self.begin_heal(now, &member);
                self.emit(Event::MemberRevived(as_alive));
            }
            Some(Liveness::Left) if member.liveness.is_live() => self.emit(Event::MemberRevived(as_alive)),
            Some(Liveness::Suspect) if member.liveness.is_live() => self.emit(Event::MemberRefuted(as_alive)),
            None if member.liveness.is_live() => self.emit(Event::MemberJoined(as_alive)),
            _ => {}
        }
        if member.liveness == Liveness::Suspect {
            self.log_suspicion(id);
        }
        let event = match (was, member.liveness) {
            (_, Liveness::Suspect) => Event::MemberSuspected(member),
            (_, Liveness::Dead) => {
                self.detector_counts.deaths += 1;
                Event::MemberDied(member)
            }
            (Some(Liveness::Alive | Liveness::Suspect | Liveness::Dead), Liveness::Left) => {
                Event::MemberLeft(member)
            }
            // No event for a member that was never seen alive or had already left.
            (_, Liveness::Left | Liveness::Alive) => return,
        };
        self.emit(event);
    }

    /// Marks a dead member as left throughout the cluster, so that members stop contacting it and waiting for
    /// it. If its process is still running, it rejoins automatically.
    ///
    /// # Errors
    /// [`CallError::UnknownMember`], [`CallError::StillAlive`], [`CallError::Left`].
    pub fn force_leave(&mut self, now: Now, name: &str) -> Result<(), CallError> {
        self.check_can_write()?;
        // Check first whether locks or updates are waiting for a voter that is not listed as dead: it was lost
        // before this member started, or a process without its storage directory has taken its name.
        let is_not_dead = self.member_table.by_name(name).is_none_or(|member| member.liveness.is_live());
        let was_awaited = self.with_lock_input(now, |forming, cx| {
            forming.give_up_directory(cx, name) | forming.give_up_voter(cx, name)
        });
        let was_missing = self.give_up_missing_seed(now, name);
        if was_missing || was_awaited && is_not_dead {
            return Ok(());
        }
        let member = self.member_table.by_name(name).ok_or(CallError::UnknownMember)?;
        let phi = self.detector.phi(now, member.id(), &self.member_table);
        match member.liveness {
            // An isolated member lists its peers as alive until it declares them dead. Such a peer can
            // therefore be removed too, once its suspicion level (`phi`) reaches the threshold.
            Liveness::Alive if phi.is_none_or(|phi| phi < self.config.detector.threshold) => {
                Err(CallError::StillAlive)
            }
            Liveness::Left => Ok(()),
            Liveness::Alive | Liveness::Suspect | Liveness::Dead => {
                self.merge_status(now, &Statement::plain(member.id(), member.incarnation, Liveness::Left));
                Ok(())
            }
        }
    }

    /// Cancels all pending work for a member that died, left, was replaced or was forgotten.
    pub(super) fn forget(&mut self, now: Now, id: MemberId) {
        if self.member_table.liveness(id) != Some(Liveness::Dead) || self.has_exit_evidence(id) {
            self.catch_up.record_standing(id, Standing::Useless);
        }
        self.sync.handle_gone(now, id);
        self.join.handle_gone(now, id);
        self.cancel_waits_for(id);
        self.forget_blocked(id);
        self.health.clocks.forget(now.mono, id);
        self.health.reports.forget_no_stream(id);
        self.beats.forget(id);
        self.arriving_peers.forget(id);
    }

    /// Marks a member as dead or alive again, as the failure detector has decided.
    pub(super) fn apply_liveness_verdict(
        &mut self,
        now: Now,
        id: MemberId,
        liveness: Liveness,
        verdict: Verdict,
    ) {
        // The member may have left or recovered since the failure detector made its decision.
        let still_applies = match self.member_table.liveness(id) {
            Some(was) if liveness == Liveness::Dead => was.is_live(),
            was => was == Some(Liveness::Dead),
        };
        if !still_applies {
            return;
        }
        let Some(was) = self.member_table.set_liveness(now.mono, id, liveness) else { return };
        if liveness == Liveness::Dead
            && let Some(address) = self.member_table.profile(id).map(|p| p.address)
        {
            self.transfer.handle_dead(now, address, &self.member_table);
        }
        if verdict == Verdict::Gossiped
            && let Some(statement) = self.accusation_of(id)
        {
            self.rumors.put_statement(now, statement, &mut self.rng);
        }
        self.handle_liveness_change(now, id, Some(was));
    }
}
