//! Graceful leave (`J5`). All members are notified first, so that they send nothing new, while this member
//! finishes the work that it has accepted.

use std::time::Duration;

use super::Gossip;
use crate::member::{Liveness, MemberId};
use crate::output::{CallError, Event};
use crate::record::Record;
use crate::time::{Mono, Now};

/// If the end of the spreading is noticed later than this, the host was paused, and some more rounds are
/// needed.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(50);

/// How far a leave has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leave {
    No,
    /// Locks and the role of their keeper are given back first, broadcasts reach the others, and writes are
    /// handed over.
    Preparing {
        until: Mono,
        has_locks: bool,
    },
    /// All members are being told, and answers and the hand-over are finished.
    Running {
        /// When the leave ends at the earliest, if all that this member has told is acknowledged.
        earliest_end: Mono,
        /// When the leave and the last writes will have spread. None if they have.
        spread: Option<Mono>,
        /// When the leave ends, whatever is still under way.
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

    /// Leaves the cluster. The others are told when they have this member's broadcasts and one of them has
    /// its writes, at the latest after half of `timeout`. [`Event::LeaveEnded`] follows when all members have
    /// been told, queries that were accepted before are answered, and this member's messages and writes are
    /// acknowledged, at the latest after `timeout`; [`Event::WritesUnconfirmed`] may come before it. Until
    /// the last answer is given, this member may still write and send, because an answer may need that.
    pub fn leave(&mut self, now: Now, timeout: Duration) {
        if self.leave.has_begun() || self.conflicted {
            return;
        }
        self.leave = Leave::Preparing { until: now.mono + timeout, has_locks: true };
        self.begin_handover(now, timeout);
        if !self.locks_leave(now) {
            self.announce_leave(now);
        }
    }

    /// The locks of this member are released, so the others may hear of its leave.
    pub(crate) fn announce_leave(&mut self, now: Now) {
        if let Leave::Preparing { has_locks, .. } = &mut self.leave {
            *has_locks = false;
            self.continue_leave(now);
        }
    }

    /// Tells all members that this one leaves, if nothing has to happen before.
    pub(crate) fn continue_leave(&mut self, now: Now) {
        let Leave::Preparing { until, has_locks: false } = self.leave else { return };
        if self.for_messages.is_draining || self.handover.delays_leave() {
            return;
        }
        self.roster.update_me(now.mono, |me| {
            me.incarnation = me.incarnation.next();
            me.liveness = Liveness::Left;
        });
        self.detector.stop();
        for (to, farewell) in self.join.leave_hellos(now.mono, &self.roster) {
            self.send_join_message(now, to, self.observed_addresses.address_for(to), farewell);
        }
        if self.roster.live_count() == 0 {
            return self.end_leave(now);
        }
        let claim = self.alive_claim();
        self.rumors.put_claim(now, claim, &mut self.rng);
        // The relay tree tells all members within milliseconds. The claim reaches those that it misses.
        let me = self.roster.me();
        let id = self.roster.hasher().member_rumor(&me.profile);
        let me = Record::Member(me);
        if self.relay.carries(&me) {
            self.relay.put_me(now.mono, me, id);
        }
        self.leave = self.running_leave(now, until);
    }

    fn end_leave(&mut self, now: Now) {
        while self.pack(now) {}
        self.end_handover();
        self.leave = Leave::Done;
        self.emit(Event::LeaveEnded);
    }

    /// Whether answers, messages or the hand-over keep the leave from ending.
    fn has_unfinished(&self) -> bool {
        self.for_messages.are_busy || self.handover.is_pending()
    }

    fn running_leave(&self, now: Now, until: Mono) -> Leave {
        let time = self.spread_time();
        Leave::Running { earliest_end: now.mono + time / 4, spread: Some(now.mono + time), until }
    }

    /// Whether the others have heard of the leave and the last writes. Then only those further down the relay
    /// tree may still lack them for a moment.
    fn has_announced(&self) -> bool {
        self.relay.is_done() && !self.rumors.is_spreading_entries()
    }

    /// How long a rumor is told until all members know it.
    fn spread_time(&self) -> Duration {
        let rounds = ((self.roster.live_count() as f64 + 1.0).ln() / 3.0).ceil() as u32 + 1;
        self.config.gossip.interval * rounds + Duration::from_millis(50)
    }

    /// Prolongs a leave after a write, so that the write can spread.
    pub(crate) fn prolong_leave(&mut self, now: Now) {
        if let Leave::Running { until, .. } = self.leave {
            self.leave = self.running_leave(now, until);
        }
    }

    /// Returns an error if this member is leaving, has left or was stopped.
    pub(crate) fn check_member(&self) -> Result<(), CallError> {
        if self.leave.has_begun() || self.conflicted { Err(CallError::Left) } else { Ok(()) }
    }

    /// Whether this member is leaving, and still answers others or waits for acknowledgements.
    pub fn is_answering(&self) -> bool {
        matches!(self.leave, Leave::Preparing { .. } | Leave::Running { .. }) && self.for_messages.are_busy
    }

    /// Returns an error if the user may no longer write and send. Both are allowed while a leave finishes
    /// answers.
    pub(crate) fn check_open(&self) -> Result<(), CallError> {
        if self.is_answering() { Ok(()) } else { self.check_member() }
    }

    pub(crate) fn leave_deadline(&self) -> Mono {
        let (spread, until) = match self.leave {
            Leave::Running { earliest_end, spread, until } => {
                (spread.map(|spread| if self.has_announced() { earliest_end } else { spread }), until)
            }
            Leave::Preparing { until, has_locks: false } => return until,
            _ => return Mono::FAR,
        };
        let finished = if self.has_unfinished() { Mono::FAR } else { Mono(0) };
        until.min(spread.unwrap_or(finished))
    }

    pub(crate) fn leave_timeout(&mut self, now: Now) {
        if matches!(self.leave, Leave::Preparing { until, has_locks: false } if until <= now.mono) {
            self.for_messages.is_draining = false;
            self.continue_leave(now);
        }
        if let Leave::Running { earliest_end, spread: Some(spread), until } = self.leave {
            if earliest_end <= now.mono && self.has_announced() {
                self.leave = Leave::Running { earliest_end, spread: None, until };
            } else if spread <= now.mono {
                // If the host was paused meanwhile, the leave and the last writes were sent less often than
                // necessary.
                let late = now.mono.since(spread) > PAUSE_THRESHOLD && until > now.mono;
                let again = Leave::Running { earliest_end, spread: None, until };
                self.leave = if late { self.running_leave(now, until) } else { again };
            }
        }
        let Leave::Running { spread, until, .. } = self.leave else { return };
        if until <= now.mono || spread.is_none() && !self.has_unfinished() {
            self.end_leave(now);
        }
    }

    /// Ends calls that wait for a member which left, died, was replaced or forgotten.
    pub(crate) fn end_waits(&mut self, id: MemberId) {
        self.end_messages(id, self.roster.liveness(id) == Some(Liveness::Left));
        self.acks.handle_gone(id);
        self.handover.handle_gone(id);
    }
}
