//! Keeps restarted members from bootstrapping a second group of voters (`L17`). Running members periodically
//! contact ("call") their lost seeds, and a member waits for such calls before it bootstraps. With
//! `locks.bootstrap: 'manual'`, only an operator's request bootstraps.

use std::time::Duration;

use hearsay_locks::types::{LockRule, Term, Time};

use crate::bootstrap::call_wait;
use crate::gossip::Gossip;
use crate::join::SEED_CALL_INTERVAL_MIN;
use crate::member::MemberId;
use crate::output::CallError;
use crate::time::Now;

/// Why a member that needs a lock has no group of voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapProblem {
    /// `locks.bootstrap` is `'manual'`, and no operator has bootstrapped the locks.
    Manual,
    /// Too few members or seeds are reachable. The text names the missing ones.
    NoQuorum(String),
}

impl Gossip {
    /// Lets this member bootstrap a group of voters without first waiting to be contacted by running members.
    /// Use it only if every member's seed knows all running members.
    pub fn skip_bootstrap_wait(&mut self) {
        self.bootstrap.skip_call_wait();
    }

    /// Whether this member must still wait before it bootstraps a group of voters, because members of an
    /// existing cluster may not have had time to contact it.
    pub(in crate::gossip) fn awaits_calls(&self, at: Time) -> bool {
        let wait = call_wait(&self.config, SEED_CALL_INTERVAL_MIN, self.roster.me().profile.is_forwarded())
            + self.bootstrap.handshake_wait(at, |id| self.roster.liveness(id).is_some());
        let resumed_at = self.locking.pause.map_or(0, |(resumed, _)| self.locking.clock_at(resumed));
        self.bootstrap.awaits_calls(at, resumed_at, wait) && !self.config.locks.lacks(LockRule::AwaitCalls)
    }

    /// Starts contacting lost seeds and checks for missed writes, once this member learns that a group of
    /// voters exists. Call it after each lock message that arrives while no group is known.
    pub(super) fn handle_first_term(&mut self, now: Now, from: MemberId) {
        let Some(bootstrapped_at_ms) = self.locks_term().map(Term::bootstrapped_at_ms) else { return };
        self.resume_seed_calls(now);
        // A joining member normally learns of the voters before it is ready. If it became ready first, and
        // the group is older than this process, it got its state only from other restarted seeds. It then
        // lacks the writes of lock holders.
        if self.join.is_ready() && bootstrapped_at_ms < self.roster.me().profile.generation.0 {
            let clock = self.advertised_clock(now).second();
            self.health.heal.record_considered_absent_by(now, clock, from);
            // That call ignores a peer that was only just contacted, such as another restarted seed.
            self.health.heal.record_missed_writes(now, clock);
        }
    }

    /// Permits this member to bootstrap one group of voters within `time`, although `locks.bootstrap` is
    /// `'manual'`. A `time` of zero withdraws the permission. Returns whether this member still lacks a
    /// group.
    ///
    /// # Errors
    /// [`CallError::Left`].
    pub fn permit_bootstrap(&mut self, now: Now, time: Duration) -> Result<bool, CallError> {
        self.check_not_leaving()?;
        let at = self.locking.time(now);
        let time = Time::try_from(time.as_micros()).unwrap_or(Time::MAX);
        self.locking.locks.permit_bootstrap(at.saturating_add(time));
        Ok(self.locking.locks.lacks_group_at(at))
    }

    /// Why this member has no group of voters, if that needs an operator's attention.
    pub fn bootstrap_problem(&self) -> Option<BootstrapProblem> {
        if self.locking.locks.awaits_operator() {
            return Some(BootstrapProblem::Manual);
        }
        let is_stalled = self.locking.locks.is_bootstrap_stalled() && self.locks_state().is_none();
        is_stalled.then(|| self.describe_missing_voters()).flatten().map(BootstrapProblem::NoQuorum)
    }
}
