//! Graceful leave (`J5`). The member announces its leave so that peers send it no new work, and finishes the
//! work that it has already accepted. Peers that have missed the announcement ask for it later.

use std::time::Duration;

use super::Gossip;
use crate::shared::budget::Class;
use crate::shared::member::{Incarnation, Liveness, MemberId, Statement};
use crate::shared::output::{CallError, Event};
use crate::shared::record::Record;
use crate::shared::wire::Message;
use crate::time::{Mono, Now};

/// If the leave timer fires more than this late, the process is assumed to have been paused, and the leave
/// announcement gets more time to propagate.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(50);
/// Departures up to this long before a member's own leave are also reported to it.
const MISSED_DEPARTURES_MARGIN: Duration = Duration::from_secs(1);
/// Maximum departures in one report to a leaving member.
const REPORTED_DEPARTURES_MAX: usize = 16;

/// Asks whether the member `id` has left. The question is the weakest possible statement, so it changes no member
/// table.
fn departure_question(id: MemberId) -> Statement {
    Statement::plain(id, Incarnation(0), Liveness::Alive)
}

/// The phase of a graceful leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leave {
    No,
    /// Before the announcement: the member releases its locks and its coordinator role, finishes replicating
    /// its broadcasts, and offloads its writes.
    Preparing {
        until: Mono,
        has_locks: bool,
    },
    /// The member announces its leave, while it finishes pending responses and the offload.
    Running {
        /// The earliest time at which the leave may finish. It applies once peers have acknowledged the
        /// announcement and this member's last writes.
        earliest_end: Mono,
        /// When the announcement and this member's last writes are expected to have reached all members.
        /// `None` once they have.
        spread: Option<Mono>,
        /// The deadline for the leave, even if work is still pending.
        until: Mono,
    },
    Done,
}

impl Leave {
    pub(super) fn has_begun(self) -> bool {
        self != Leave::No
    }
}

impl Gossip {
    /// Whether this member has finished leaving.
    pub fn has_left(&self) -> bool {
        self.leave == Leave::Done
    }

    /// Starts a graceful leave.
    ///
    /// The leave is announced once the peers have this member's broadcasts and one peer has its writes, or
    /// after half of `timeout`. This member can still write and send until it has answered its last request,
    /// because a request handler may need to.
    ///
    /// [`Event::LeaveEnded`] is emitted within `timeout`, as soon as all members are notified, accepted
    /// queries are answered, and this member's messages and writes are acknowledged.
    /// [`Event::WritesUnconfirmed`] may precede it.
    pub fn leave(&mut self, now: Now, timeout: Duration) {
        if self.leave.has_begun() || self.conflicted {
            return;
        }
        self.leave = Leave::Preparing { until: now.mono + timeout, has_locks: true };
        self.begin_offload(now, timeout);
        if !self.release_locks_for_leave(now, timeout / 2) {
            self.announce_leave(now);
        }
    }

    /// Continues the leave after this member has released its locks.
    pub(crate) fn announce_leave(&mut self, now: Now) {
        if let Leave::Preparing { has_locks, .. } = &mut self.leave {
            *has_locks = false;
            self.continue_leave(now);
        }
    }

    /// Announces the leave to all members, unless locks, broadcasts or the offload still delay it.
    pub(crate) fn continue_leave(&mut self, now: Now) {
        let Leave::Preparing { until, has_locks: false } = self.leave else { return };
        if self.messenger.is_draining || self.leaving_entries.delays_leave() {
            return;
        }
        self.member_table.update_me(now.mono, |me| {
            me.incarnation = me.incarnation.next();
            me.liveness = Liveness::Left;
        });
        self.detector.stop();
        self.rumors.stop_polling();
        for (to, farewell) in self.join.leave_hellos(now.mono, &self.member_table) {
            self.send_join_message(now, to, self.observed_addresses.address_for(to), farewell);
        }
        if self.member_table.live_count() == 0 {
            return self.end_leave(now);
        }
        let statement = self.own_liveness_statement();
        if let Some(to) = self.loopback.rejected_by {
            self.post_statement(to, statement.clone());
        }
        self.rumors.put_statement(now, statement, &mut self.rng);
        // Announce the leave through the relay tree too, which reaches all members within milliseconds. The
        // gossip above covers members that the tree misses.
        let me = self.member_table.me();
        let id = self.member_table.hasher().member_rumor(&me.profile);
        let me = Record::Member(me);
        if self.relay.carries(&me) {
            self.relay.put_own_member(now.mono, me, id);
        }
        self.leave = self.announcing_phase(now, until);
    }

    /// If the peer `to` has announced its leave, reports other leaves to it. Gossip no longer reaches
    /// that peer, so it would wait for their acknowledgements.
    pub(super) fn report_departures(&mut self, to: MemberId) {
        let (Some(Liveness::Left), Some(left_at)) =
            (self.member_table.liveness(to), self.member_table.gone_since(to))
        else {
            return;
        };
        let missed = self.member_table.gone().take_while(|(_, at)| *at + MISSED_DEPARTURES_MARGIN >= left_at);
        let statements = missed.filter_map(|(id, _)| self.accusation_of(id));
        let statements: Vec<_> = statements
            .filter(|statement| statement.id != to && statement.liveness == Liveness::Left)
            .collect();
        // A random choice lets several peers cover a long list.
        let chosen = self.rng.distinct(REPORTED_DEPARTURES_MAX, statements.len());
        for statement in chosen.into_iter().filter_map(|index| statements.get(index)) {
            self.post_statement(to, statement.clone());
        }
    }

    /// Asks `to` whether members that are dead or missing here have left. Call it with a heartbeat or its acknowledgement,
    /// whose datagram the question shares.
    pub(super) fn ask_about_departures(&mut self, to: MemberId) {
        if !self.health.departures.is_due() {
            return;
        }
        let missing = self.unreturned_seeds().into_iter().map(|seed| seed.id);
        let absent: Vec<MemberId> = self.member_table.dead_ids().chain(missing).collect();
        let questions =
            Vec::from_iter(self.health.departures.next(&absent).iter().copied().map(departure_question));
        if !questions.is_empty() {
            self.post(to, Message::Claims(questions), Class::Detector);
        }
    }

    /// If `statement` asks about a member that has left, tells the sender so. If a newer process has taken the name and
    /// then left, the sender gets the record of that process.
    pub(super) fn answer_departure_question(&mut self, from: MemberId, statement: &Statement) {
        if *statement != departure_question(statement.id) {
            return;
        }
        let left_at = match self.member_table.status(statement.id) {
            Some((incarnation, Liveness::Left)) => Some(incarnation),
            Some(_) => None,
            None => self.health.missing.left_at(statement.id),
        };
        if let Some(incarnation) = left_at {
            self.post_statement(from, Statement::plain(statement.id, incarnation, Liveness::Left));
        } else if let Some(successor) = self.member_table.successor(statement.id)
            && successor.liveness == Liveness::Left
        {
            self.post(from, Message::member(0, successor), Class::Members);
        }
    }

    fn end_leave(&mut self, now: Now) {
        self.offload_last_rows();
        while self.pack_next_datagrams(now) {}
        self.end_offload();
        self.leave = Leave::Done;
        self.emit(Event::LeaveEnded);
    }

    /// Whether pending responses, messages, the offload or writes under locks prevent the leave from finishing.
    fn has_pending_work(&self) -> bool {
        self.messenger.is_busy || self.leaving_entries.is_pending() || self.awaits_copy_of_writes()
    }

    fn announcing_phase(&self, now: Now, until: Mono) -> Leave {
        let time = self.rumor_propagation_time();
        // Stay long enough to repeat an announcement that a far peer does not acknowledge.
        let spread = now.mono + self.detector.round_trips().farthest().timeout(time, 2);
        Leave::Running { earliest_end: now.mono + time / 4, spread: Some(spread), until }
    }

    /// Whether the leave announcement and this member's last writes have been delivered. Members further down
    /// the relay tree may still lack them briefly.
    fn is_leave_delivered(&self) -> bool {
        self.relay.is_done() && !self.rumors.is_spreading_entries()
    }

    /// The estimated time for a rumor to reach all members.
    fn rumor_propagation_time(&self) -> Duration {
        let rounds = ((self.member_table.live_count() as f64 + 1.0).ln() / 3.0).ceil() as u32 + 1;
        self.config.gossip.interval * rounds + Duration::from_millis(50)
    }

    /// If this member is leaving, delays the end of the leave so that a new write has time to replicate.
    pub(crate) fn extend_leave(&mut self, now: Now) {
        if let Leave::Running { until, .. } = self.leave {
            self.leave = self.announcing_phase(now, until);
        }
    }

    /// Returns an error if this member is leaving, has left or was stopped.
    pub(crate) fn check_not_leaving(&self) -> Result<(), CallError> {
        if self.leave.has_begun() || self.conflicted { Err(CallError::Left) } else { Ok(()) }
    }

    /// Whether this member is leaving but still owes responses or awaits acknowledgements.
    pub fn is_answering(&self) -> bool {
        matches!(self.leave, Leave::Preparing { .. } | Leave::Running { .. }) && self.messenger.is_busy
    }

    /// Returns an error if the user can no longer write or send messages. Unlike
    /// [`Gossip::check_not_leaving`], it succeeds while a leaving member still has responses to send.
    pub(crate) fn check_can_write(&self) -> Result<(), CallError> {
        if self.is_answering() { Ok(()) } else { self.check_not_leaving() }
    }

    pub(crate) fn leave_deadline(&self) -> Mono {
        let (spread, until) = match self.leave {
            Leave::Running { earliest_end, spread, until } => {
                (spread.map(|spread| if self.is_leave_delivered() { earliest_end } else { spread }), until)
            }
            Leave::Preparing { until, has_locks: false } => return until,
            _ => return Mono::FAR,
        };
        let finished = if self.has_pending_work() { Mono::FAR } else { Mono(0) };
        until.min(spread.unwrap_or(finished))
    }

    pub(crate) fn leave_timeout(&mut self, now: Now) {
        if matches!(self.leave, Leave::Preparing { until, has_locks: false } if until <= now.mono) {
            self.messenger.is_draining = false;
            self.continue_leave(now);
        }
        if let Leave::Running { earliest_end, spread: Some(spread), until } = self.leave {
            if earliest_end <= now.mono && self.is_leave_delivered() {
                self.leave = Leave::Running { earliest_end, spread: None, until };
            } else if spread <= now.mono {
                // If the process was paused, it could not gossip the leave announcement and its last writes
                // in the meantime, so restart the wait.
                let late = now.mono.since(spread) > PAUSE_THRESHOLD && until > now.mono;
                let propagated = Leave::Running { earliest_end, spread: None, until };
                self.leave = if late { self.announcing_phase(now, until) } else { propagated };
            }
        }
        let Leave::Running { spread, until, .. } = self.leave else { return };
        if until <= now.mono || spread.is_none() && !self.has_pending_work() {
            self.end_leave(now);
        }
    }

    /// Stops messages, acknowledgements and the offload from waiting for a member that left, died, was
    /// replaced or was forgotten.
    pub(crate) fn cancel_waits_for(&mut self, id: MemberId) {
        self.notify_messenger_gone(id, self.member_table.liveness(id) == Some(Liveness::Left));
        self.acks.handle_gone(id);
        self.leaving_entries.handle_gone(id);
    }
}
