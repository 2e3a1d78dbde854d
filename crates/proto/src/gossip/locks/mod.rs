//! Connects the locks to the engine: sends their messages, passes their events to the user, and reports
//! exits, pauses and sleep to them.

mod bootstrap;
mod calls;
mod exits;
mod recovery;
mod seeds;
mod split_brain;

use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{
    LockEvent, LockKey, Presence, REQUESTS_MAX, Refusal, SavedVote, Term, Time, VoteRow,
};
use hearsay_locks::{Body, LockMessage, Locks, LocksState};

use super::Gossip;
use crate::bootstrap::FarSeeds;
use crate::budget::Class;
use crate::exits::SeedChecks;
use crate::member::{EXTENDS_AGREEMENTS, MemberId};
use crate::output::{CallError, Event, LockRefusal};
use crate::persistence::rows::Write;
use crate::recovery::Recovery;
use crate::time::{Mono, Now};
use crate::wire::{self, Message};
pub use bootstrap::BootstrapProblem;
use split_brain::SplitBrain;

/// The initial value of the clock that the locks use, in microseconds. It starts at one hour, so that times
/// before the start of the process are still positive.
const LOCK_CLOCK_START: Time = 3_600_000_000;

/// Ends each error about a missing quorum.
const RECOVERY_ADVICE: &str = "restore the network or the seeds first; if you have confirmed that the missing \
                               processes have stopped, run `hearsay recover`";

/// If this process was paused for at least this long, lock errors name the pause as their cause.
const REPORTED_PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long after a pause of this process lock errors still name the pause as their cause.
const PAUSE_REASON_TTL: Duration = Duration::from_secs(2);

/// The locks of this member, and the state of seeds, storage and system sleep on which they depend.
pub(super) struct Locking {
    pub(super) locks: Locks,
    /// The total time that the machine has been suspended, in microseconds. The monotonic clock omits this
    /// time, but lock leases must count it (`L20`).
    slept: Time,
    /// When this process last resumed, and how long it had been paused or asleep.
    pause: Option<(Mono, Duration)>,
    seed_checks: SeedChecks,
    far_seeds: FarSeeds,
    split_brain: SplitBrain,
    /// Whether this member was invited to vote while it lacked writes (`U8`).
    has_ignored_invitation: bool,
    pub(super) recovery: Recovery,
    /// The ID of the storage directory in which this member saves its lock votes (`L22`).
    directory: Option<u64>,
    /// The member ID of the process that last used the storage directory.
    pub(super) previous_instance: Option<MemberId>,
    /// The number of changes to lock votes that will be on disk once the current storage batch is saved.
    saving: u64,
    /// Whether a full coordinator has rejected a request since the last health check.
    pub(super) has_met_full_coordinator: bool,
}

impl Locking {
    pub(super) fn new(locks: Locks) -> Locking {
        Locking {
            locks,
            slept: 0,
            pause: None,
            seed_checks: SeedChecks::default(),
            far_seeds: FarSeeds::default(),
            split_brain: SplitBrain::default(),
            has_ignored_invitation: false,
            recovery: Recovery::default(),
            directory: None,
            previous_instance: None,
            saving: 0,
            has_met_full_coordinator: false,
        }
    }

    fn time(&mut self, now: Now) -> Time {
        self.locks.set_wall_clock(now.wall.0);
        self.clock(now)
    }

    pub(super) fn clock(&self, now: Now) -> Time {
        self.clock_at(now.mono)
    }

    fn clock_at(&self, at: Mono) -> Time {
        LOCK_CLOCK_START + self.slept + at.0 / 1_000
    }

    /// When the next timer of the locks or of the exit detector is due. `exits_due` is the exit detector's
    /// deadline, on the clock of the locks.
    pub(super) fn deadline(&self, exits_due: Time) -> Mono {
        let due = match self.locks.deadline().min(exits_due) {
            Time::MAX => Mono::FAR,
            at => {
                Mono(at.saturating_sub(LOCK_CLOCK_START + self.slept).saturating_add(1).saturating_mul(1_000))
            }
        };
        due.min(self.far_seeds.deadline()).min(self.far_seeds.lookup_deadline())
    }
}

impl Gossip {
    /// Makes this member save its lock votes in a storage directory that no other process can use at the same
    /// time. `directory` is an ID that must be unique to that directory, and must differ for a copy of it.
    /// Call it after [`Gossip::enable_persistence`] and before [`Gossip::restore`].
    pub fn use_directory(&mut self, directory: u64) {
        self.locking.directory = Some(directory);
        self.locking.locks.persist_votes();
    }

    /// Restores a saved vote, unless it was written in another storage directory and copied here.
    pub(crate) fn restore_vote(&mut self, directory: u64, saved: &SavedVote) {
        if self.locking.directory == Some(directory) {
            self.locking.locks.restore_vote(saved.clone());
        }
    }

    /// Adds the changed lock votes to a storage batch. The first call also finishes restoring votes, because
    /// all rows have been read by then.
    pub(crate) fn append_unsaved_votes(&mut self, writes: &mut Vec<Write>) {
        let Some(directory) = self.locking.directory else { return };
        if let Some(id) = self.locking.previous_instance.take() {
            self.locking.locks.end_restore(id);
        }
        let rows = self.locking.locks.take_unsaved_votes();
        writes.extend(rows.into_iter().map(|row| match row {
            VoteRow::Put(saved) => Write::Vote { directory, saved: Box::new(saved) },
            VoteRow::Remove(id) => Write::NoVote { directory, id },
        }));
        self.locking.saving = self.locking.locks.unsaved_votes().1;
    }

    /// Notifies the locks that the votes in the current storage batch are on disk.
    pub(crate) fn mark_votes_saved(&mut self) {
        self.locking.locks.handle_saved(self.locking.saving);
    }

    /// Sets the total time that the machine has slept, which [`Now::mono`] does not include. Call it before
    /// each input.
    pub fn set_slept(&mut self, slept: Duration) {
        let slept = Time::try_from(slept.as_micros()).unwrap_or(0);
        let more = Duration::from_micros(slept.saturating_sub(self.locking.slept));
        if more >= REPORTED_PAUSE_MIN {
            self.locking.pause = Some((self.wait_deadline, more));
        }
        self.locking.slept = self.locking.slept.max(slept);
    }

    /// Requests the lock of a key, and returns the request number. [`Event::LockGranted`] or
    /// [`Event::LockRefused`] follows within `timeout`. With a timeout of zero, the request is refused as
    /// soon as the lock turns out to be held.
    ///
    /// # Errors
    /// [`CallError`]: too many requests, or this member has left.
    pub fn lock(&mut self, now: Now, key: LockKey, timeout: Duration) -> Result<u64, CallError> {
        self.check_not_leaving()?;
        let at = self.locking.time(now);
        self.update_locks_joined(at);
        let timeout = Time::try_from(timeout.as_micros()).unwrap_or(Time::MAX / 2);
        let request = self.locking.locks.lock(at, key, timeout);
        request.ok_or(CallError::TooMany { what: "held locks and lock requests", max: REQUESTS_MAX })
    }

    fn update_locks_joined(&mut self, at: Time) {
        // Bring the seed information up to date now, because a lone member may bootstrap a group of voters
        // during its first `lock` call.
        let counts = self.locking.locks.needs_unknown_seeds_at(at) && !self.presumes_unknown_seeds_dead(at);
        let unknown_seeds = if counts { self.unknown_seeds().len() } else { 0 };
        let joined = self.check_unseen_seeds(at);
        self.locking.locks.set_joined(joined, unknown_seeds);
        self.update_placement(self.roster.my_id());
    }

    /// Whether `locks.presumeDeadAfterMs` has passed since the join. From then on, seeds that have never
    /// responded are presumed dead (`L14`).
    pub(crate) fn presumes_unknown_seeds_dead(&self, at: Time) -> bool {
        self.bootstrap.presumes_seeds_dead(at, self.config.locks.presume_dead_after)
    }

    /// The seeds that this member has never seen as members, but at which a process may be running.
    pub(crate) fn unknown_seeds(&self) -> Vec<String> {
        let mut unknown_seeds = self.seed_census().missing();
        if !unknown_seeds.is_empty() {
            let known = self.exits.addresses().collect();
            unknown_seeds.retain(|seed| !self.join.knows_seed(&self.roster, seed, &known));
        }
        unknown_seeds
    }

    /// Releases a lock, or cancels a pending request.
    pub fn unlock(&mut self, now: Now, request: u64) {
        let at = self.locking.time(now);
        self.locking.locks.release(at, request);
        self.updates.forget_lock(request);
    }

    /// Whether this lock is held at this moment. The result is correct even if the process has just resumed
    /// from a pause and has handled no input since.
    pub fn holds_lock(&self, now: Now, request: u64) -> bool {
        self.locking.locks.holds(self.locking.clock(now), request)
    }

    /// Reports that the user's event loop is responsive, and returns the time until the next report is due.
    /// If that report is late by `locks.blocked_max`, all locks are released (`L21`).
    pub fn attend_locks(&mut self, now: Now) -> Duration {
        let at = self.locking.time(now);
        Duration::from_micros(self.locking.locks.report_event_loop(at))
    }

    /// The lock coordinator and the voters. `None` if no member has ever requested a lock, or if too few
    /// members are live to grant the first one (`L23`).
    pub fn locks_state(&self) -> Option<LocksState> {
        self.locking.locks.state()
    }

    /// The newest known term, which names the lock coordinator and its voters.
    pub fn locks_term(&self) -> Option<&Term> {
        self.locking.locks.term()
    }

    /// Which voters are missing, as text for the user:
    /// `1 of 3 voters answers; missing: api-2 (dead for 40 s)`. `None` if all are alive.
    pub fn describe_missing_voters(&self) -> Option<String> {
        if self.locking.locks.awaits_operator() {
            return Some("locks.bootstrap is 'manual', so run `hearsay bootstrap-locks` once".to_owned());
        }
        let Some(state) = self.locks_state() else {
            if self.join.waits_for_seeds() {
                return Some(
                    "this member has not joined a cluster yet, because no seed has answered".to_owned(),
                );
            }
            let census = self.seed_census();
            let (here, unseen) = (census.reached(), census.missing());
            if !self.bootstrap.has_seen_majority() && !unseen.is_empty() {
                let (all, unseen) = (here + unseen.len(), unseen.join(", "));
                return Some(format!(
                    "before the first lock, more than half of the seeds must be members; {here} of {all} are; not seen yet: {unseen}"
                ));
            }
            let dead: Vec<Arc<str>> = self.roster.dead_ids().filter_map(|id| self.name_of(id)).collect();
            let mut missing = "a majority of the members must answer before the first lock".to_owned();
            for (what, names) in
                [("dead:", dead.join(", ")), ("not seen yet:", self.unknown_seeds().join(", "))]
            {
                if !names.is_empty() {
                    missing += &format!("; {what} {names}");
                }
            }
            return Some(missing);
        };
        let absent = state.voters.iter().filter(|v| v.presence != Presence::Alive);
        let named = absent.clone().filter_map(|v| {
            let how = if v.presence == Presence::Exited { "exited" } else { "dead" };
            let which = if self.roster.liveness(v.id).is_some() { "" } else { "an earlier process, " };
            Some(format!("{} ({which}{how} for {} s)", self.exits.name_of(v.id)?, v.since.as_secs()))
        });
        let (mut missing, absent): (Vec<String>, usize) = (named.collect(), absent.count());
        if absent == 0 {
            return None;
        }
        if absent > missing.len() {
            missing.push(format!("{} that this member has no record of", absent - missing.len()));
        }
        let (all, answer) = (state.voters.len(), state.voters.len() - absent);
        let answers = if answer == 1 { "voters answers" } else { "voters answer" };
        Some(format!("{answer} of {all} {answers}; missing: {}", missing.join(", ")))
    }

    fn describe_recent_pause(&self, now: Now) -> Option<String> {
        let recorded = self.locking.pause.filter(|(at, _)| now.mono.since(*at) < PAUSE_REASON_TTL);
        // JavaScript can resume before the engine has recorded the pause.
        let pause = self.missed_deadline_by(now).or(recorded.map(|(_, pause)| pause))?;
        Some(format!("this process was paused for {:.0} s; try again", pause.as_secs_f64()))
    }

    /// Explains to the user why a lock call timed out while it waited for [`Gossip::may_lock`]. `None` if the
    /// cause is the initial state transfer.
    pub fn describe_lock_catch_up(&self, now: Now) -> Option<String> {
        const CATCHING_UP: &str =
            "this member was unreachable and is fetching the writes that it missed; try again";
        self.describe_recent_pause(now)
            .or_else(|| self.join.has_all_it_can_store().then(|| CATCHING_UP.to_owned()))
    }

    /// Explains to the user why a lock was not granted although no voter is dead yet: this process was
    /// paused, or some voters have stopped responding.
    fn describe_silent_voters(&self, now: Now) -> String {
        // After a pause of this process, all others look silent.
        if let Some(pause) = self.describe_recent_pause(now) {
            return pause;
        }
        let voters = self.locks_state().map_or(Vec::new(), |state| state.voters);
        let threshold = self.config.detector.threshold;
        let is_silent =
            |id: MemberId| self.detector.phi(now, id, &self.roster).is_some_and(|phi| phi >= threshold);
        let silent = voters.iter().filter(|v| is_silent(v.id)).filter_map(|v| self.name_of(v.id));
        let silent: Vec<Arc<str>> = silent.collect();
        if silent.is_empty() {
            return "no lock coordinator has answered yet".to_owned();
        }
        let (count, all, names) = (silent.len(), voters.len(), silent.join(", "));
        format!("{count} of {all} voters do not answer: {names}; {RECOVERY_ADVICE}")
    }

    /// Why no lock can be granted, as text for the user. `None` if locks can be granted, or if no member has
    /// ever requested one.
    pub fn locks_problem(&self) -> Option<String> {
        self.locks_state().filter(|state| !state.can_decide)?;
        self.describe_missing_voters()
    }

    /// Why this member has no quorum, and what an operator can do. `None` if it has one.
    pub(super) fn describe_missing_quorum(&self) -> Option<String> {
        if self.locking.locks.can_decide() {
            return None;
        }
        let missing = self.describe_missing_voters()?;
        Some(if self.locking.locks.awaits_operator() {
            missing
        } else {
            format!("{missing}; {RECOVERY_ADVICE}")
        })
    }

    pub(crate) fn locks_timeout(&mut self, now: Now) {
        self.detect_pause(now);
        let at = self.locking.time(now);
        self.update_locks_joined(at);
        self.with_exits(now, |exits, cx| exits.handle_timeout(cx));
        self.locking.locks.handle_timeout(at);
        self.send_hello_to_open_seeds(now);
        self.ping_far_seeds(now);
        self.look_up_far_seeds(now);
    }

    pub(crate) fn handle_locks(&mut self, now: Now, from: MemberId, message: LockMessage) {
        if let Body::Caller { id } = message.body {
            return self.record_caller(now, id);
        }
        if self.defers_invitation(&message) {
            self.locking.has_ignored_invitation = true;
            return self.compare_with_inviter(now, from);
        }
        let at = self.locking.time(now);
        self.update_locks_joined(at);
        if self.locking.locks.is_bootstrap_query(from, &message) {
            self.send_hello_to_unseen_seeds(now);
        }
        let voted_in = self.own_voter_group().filter(|_| !self.locking.locks.is_retiring(at));
        let (had_term, was_working) = (self.locks_term().is_some(), !self.locking.locks.lacks_group_at(at));
        self.locking.locks.handle(at, from, message);
        self.detect_group_switch(now, was_working);
        if !had_term {
            self.handle_first_term(now, from);
        }
        self.record_removal_from_voters(now, voted_in);
    }

    /// Asks the coordinator to repeat an ignored invitation to vote, once this member has caught up.
    pub(super) fn report_catch_up(&mut self) {
        if !self.health.heal.may_lack_updates() && std::mem::take(&mut self.locking.has_ignored_invitation) {
            self.locking.locks.report_catch_up();
        }
    }

    /// Removes a dead or departed member from the locks and the exit detector.
    pub(crate) fn forget_lock_peer(&mut self, id: MemberId) {
        self.exits.forget(id);
        self.locking.locks.forget(id);
    }

    /// Gives up all locks, because this process continues under a new ID.
    pub(crate) fn reset_locks_for_new_id(&mut self, now: Now, id: MemberId) {
        let at = self.locking.time(now);
        self.locking.locks.restart_with_new_id(at, id);
    }

    /// Releases all locks and the coordinator role before the leave is announced (`L16`). Returns false if
    /// there is nothing to release.
    pub(crate) fn release_locks_for_leave(&mut self, now: Now) -> bool {
        if self.locking.locks.is_idle() {
            return false;
        }
        let at = self.locking.time(now);
        self.locking.locks.leave(at);
        true
    }

    /// Releases all locks, because this member stops without a graceful leave. Returns false if it held none.
    pub fn abandon_locks(&mut self, now: Now) -> bool {
        let held = !self.has_stopped() && self.locking.locks.holds_any();
        if held {
            let at = self.locking.time(now);
            self.locking.locks.release_all_on_exit(at);
        }
        held
    }

    /// Sends the newest known lock coordinator and voter list along with a heartbeat, if that is due.
    pub(crate) fn piggyback_term(&mut self, now: Now, to: MemberId) {
        if self.exits.is_addressable(to) {
            let at = self.locking.time(now);
            if let Some(message) = self.locking.locks.heartbeat_piggyback(at) {
                self.post(to, Message::Locks(Box::new(message)), Class::Detector);
            }
        }
    }

    pub(crate) fn piggyback_term_on_welcome(&mut self, to: MemberId) {
        if let Some(message) = self.locking.locks.welcome_piggyback() {
            self.post(to, Message::Locks(Box::new(message)), Class::Detector);
        }
    }

    /// How overdue the engine's timer is, if that is long enough to count as a pause of this process.
    fn missed_deadline_by(&self, now: Now) -> Option<Duration> {
        Some(now.mono.since(self.wait_deadline.min(now.mono))).filter(|late| *late >= REPORTED_PAUSE_MIN)
    }

    fn detect_pause(&mut self, now: Now) {
        self.locking.locks.set_synced(self.join.is_ready());
        if let Some(late) = self.missed_deadline_by(now) {
            self.locking.pause = Some((now.mono, late));
        }
    }

    /// Sends one message or emits one event of the locks. Returns false if none is pending.
    pub(crate) fn run_next_lock_action(&mut self, now: Now) -> bool {
        self.detect_pause(now);
        if let Some((to, message)) = self.locking.locks.poll_message() {
            if self.exits.is_contested(to) {
                return true;
            }
            // An older release drops the whole datagram if it does not know the kind of a lock message.
            if matches!(message.body, Body::Extend { .. } | Body::Caller { .. } | Body::CaughtUp)
                && self.roster.profile(to).is_none_or(|peer| peer.revision & EXTENDS_AGREEMENTS == 0)
            {
                return true;
            }
            if matches!(
                message.body,
                Body::Sync { .. } | Body::Renew { .. } | Body::Nothing { agrees: Some(_) }
            ) {
                self.detector.measure_if_unknown(now.mono, to, &self.roster);
            }
            let message = Message::Locks(Box::new(message));
            if self.fits_in_datagram_to(to, wire::message_bytes(&message)) {
                self.post(to, message, Class::Detector);
            } else {
                self.transfer.send(now, to, message, &self.roster);
            }
            return true;
        }
        match self.locking.locks.poll_event().inspect(|event| self.updates.handle_lock_event(now.mono, event))
        {
            Some(LockEvent::Granted { request, token }) => {
                self.record_group_has_granted(now);
                self.join.metrics.locks_before_catch_up +=
                    u64::from(self.health.heal.has_abandoned_catch_up(now.mono));
                self.emit(Event::LockGranted { request, token });
            }
            Some(LockEvent::Lost { request }) => self.emit(Event::LockLost { request }),
            Some(LockEvent::Refused { request, why }) => {
                self.locking.has_met_full_coordinator |= matches!(why, Refusal::Full);
                let why = match why {
                    Refusal::Held(holder) => LockRefusal::Held(holder.and_then(|id| self.name_of(id))),
                    Refusal::Full => LockRefusal::Full,
                    Refusal::NoQuorum => {
                        let problem =
                            self.describe_missing_quorum().or_else(|| self.describe_missing_voters());
                        LockRefusal::NoQuorum(problem.unwrap_or_else(|| self.describe_silent_voters(now)))
                    }
                };
                self.emit(Event::LockRefused { request, why });
            }
            Some(LockEvent::Left) => self.announce_leave(now),
            Some(LockEvent::Began(term)) => {
                self.resume_seed_calls(now);
                self.emit(Event::LockTerm(Box::new(term)));
            }
            None => return false,
        }
        true
    }
}
