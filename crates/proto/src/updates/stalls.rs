//! A round that makes no progress releases the lock of its key (`U9`), and can resume under a new lock if no other round came between (`U10`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{LockEvent, LockKey};

use super::{Round, Stage, UpdateRule};
use crate::gossip::Gossip;
use crate::member::MemberId;
use crate::output::{CallError, Event};
use crate::time::{Mono, Now, answer_wait};

/// How long a round may hold its key without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// On a slow network, the timeout is at least this many round trips.
const STALL_ROUND_TRIPS: u32 = 3;
/// A large entry gets the time for a transfer at this rate in addition.
const TRANSFER_BYTES_PER_SECOND: u64 = 256 << 10;
/// How often the timeout doubles for a resumed round, or an event loop that is blocked repeatedly. A slow caller would otherwise never finish a round.
const DOUBLINGS_MAX: u32 = 2;
/// The doublings are forgotten after this time without a blocked event loop.
const DOUBLINGS_TTL: Duration = Duration::from_secs(60);
/// Most silent members that a stalled round has probed.
const PROBED_MAX: usize = 8;

/// Why a round cannot finish its stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateObstacle {
    /// Live members have not answered.
    Silent,
    /// The members that have answered are no quorum.
    FewVoters,
    /// The caller, or too many voters for a quorum, have no room for the value (`U11`). Waiting does not help.
    NoRoom,
    /// Members know of a newer version for which they had no room, and no live member has it (`U11`).
    MissingValue,
}

/// What a round is waiting for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateStatus {
    /// Whether the round has released the lock of its key. Without an obstacle, it can resume.
    pub is_suspended: bool,
    pub obstacle: Option<UpdateObstacle>,
    /// Names of the members that cause the obstacle.
    pub members: Vec<Arc<str>>,
}

/// When a round last made progress.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    stage_began_at: Mono,
    at: Mono,
    has_probed: bool,
}

impl Progress {
    pub(super) fn new(now: Mono) -> Progress {
        Progress { stage_began_at: now, at: now, has_probed: false }
    }

    /// Records progress at this time, unless there was some later.
    fn record(&mut self, at: Mono) {
        if at > self.at {
            (self.at, self.has_probed) = (at, false);
        }
    }
}

/// What shows whether the holders of key locks make progress. The limit on lock requests bounds the tables.
#[derive(Default)]
pub(super) struct Stalls {
    /// Requests for key locks that are not granted yet.
    requested: BTreeSet<u64>,
    /// Held key locks whose round has not begun or has finished, each with the time since when.
    idle: BTreeMap<u64, Mono>,
    /// The progress of the round that got the latest answer.
    last_answered: Progress,
    doublings: u32,
    /// When a key lock was last taken from a blocked event loop.
    blocked_at: Mono,
}

impl Stalls {
    pub(super) fn has_idle_locks(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Stops tracking a lock that has ended or has a round now.
    pub(super) fn forget(&mut self, request: u64) {
        self.requested.remove(&request);
        self.idle.remove(&request);
    }

    pub(super) fn record_answer(&mut self, now: Mono, progress: &mut Progress) {
        progress.record(now);
        self.last_answered = *progress;
    }

    /// How long a key lock waits for the next step of the event loop.
    fn caller_timeout(&self, since: Mono) -> Duration {
        let is_recent = self.blocked_at <= since && since < self.blocked_at + DOUBLINGS_TTL;
        STALL_TIMEOUT * if is_recent { 1 << self.doublings } else { 1 }
    }

    /// Records that the event loop has not taken a step that was due at `since`. All locks that one block stalls count once.
    fn record_blocked(&mut self, now: Mono, since: Mono) {
        if since >= self.blocked_at {
            let before = if since < self.blocked_at + DOUBLINGS_TTL { self.doublings } else { 0 };
            (self.doublings, self.blocked_at) = ((before + 1).min(DOUBLINGS_MAX), now);
        }
    }

    /// When the first idle lock is due.
    pub(super) fn deadline(&self) -> Option<Mono> {
        self.idle.values().map(|since| *since + self.caller_timeout(*since)).min()
    }
}

impl Gossip {
    /// As [`Gossip::lock`], for the lock of a state key (`U1`). [`Event::LockLost`] also follows if its round makes no progress (`U9`).
    ///
    /// # Errors
    /// [`CallError`]: too many requests, left.
    pub fn lock_for_update(&mut self, now: Now, key: LockKey, timeout: Duration) -> Result<u64, CallError> {
        let request = self.lock(now, key, timeout)?;
        self.updates.stalls.requested.insert(request);
        Ok(request)
    }

    /// Continues the round that was suspended under the lock `before`, under the new lock `request` (`U10`). It reserves a new stamp, and
    /// [`Event::UpdateAdvanced`] follows when the caller can write, or write the same value again. If another round has written the key,
    /// [`Event::LockLost`] follows instead, and the round is gone.
    pub fn resume_update(&mut self, now: Now, before: u64, request: u64, key: &[u8]) {
        self.updates.stalls.forget(request);
        let key_hash = self.roster.hasher().key_hash(key);
        let round = self.updates.rounds.get_mut(&key_hash);
        let Some(round) = round.filter(|round| round.request == before && round.is_suspended) else {
            return self.take_key_lock(now, request);
        };
        (round.request, round.is_suspended) = (request, false);
        round.resumptions = round.resumptions.saturating_add(1);
        self.reserve(now, key_hash);
    }

    /// Whether the key has changed since the caller read or wrote it.
    pub(super) fn is_superseded(&self, round: &Round) -> bool {
        round.basis.as_ref().is_some_and(|basis| basis.version != self.store.version_of(&round.key))
            && !self.updates.lacks(UpdateRule::Resume)
    }

    /// What the round of this lock is waiting for; `None` if there is no such round.
    pub fn update_status(&self, now: Now, request: u64, key: &[u8]) -> Option<UpdateStatus> {
        let round = self.updates.rounds.get(&self.key_hash_of_round(request, key)?)?;
        let (obstacle, ids) = self.obstacle_of(now, round).unzip();
        let members = ids.into_iter().flatten().filter_map(|id| self.name_of(id)).collect();
        Some(UpdateStatus { is_suspended: round.is_suspended, obstacle, members })
    }

    fn obstacle_of(&self, now: Now, round: &Round) -> Option<(UpdateObstacle, Vec<MemberId>)> {
        let me = self.roster.my_id();
        let unanswered = self.unanswered(round);
        let silent: Vec<MemberId> =
            unanswered.iter().copied().filter(|id| !round.without_room.contains(id)).collect();
        match round.stage {
            Stage::Prepared => None,
            _ if round.without_room.contains(&me) => Some((UpdateObstacle::NoRoom, vec![me])),
            _ if !silent.is_empty() => Some((UpdateObstacle::Silent, silent)),
            _ if !unanswered.is_empty() => Some((UpdateObstacle::MissingValue, unanswered)),
            _ if self.lacks_known_version(now, round) => Some((UpdateObstacle::MissingValue, vec![me])),
            _ if self.has_quorum(round) => None,
            Stage::Confirming { .. } if !round.without_room.is_empty() => {
                Some((UpdateObstacle::NoRoom, round.without_room.iter().copied().collect()))
            }
            _ => Some((UpdateObstacle::FewVoters, Vec::new())),
        }
    }

    /// Tracks the key locks among the events of the locks.
    pub(crate) fn updates_lock_event(&mut self, now: Now, event: &LockEvent) {
        match *event {
            LockEvent::Granted { request, .. } if self.updates.stalls.requested.remove(&request) => {
                self.await_caller(now, request);
            }
            LockEvent::Lost { request } | LockEvent::Refused { request, .. } => {
                self.updates_unlocked(request)
            }
            _ => {}
        }
    }

    pub(crate) fn updates_unlocked(&mut self, request: u64) {
        self.updates.stalls.forget(request);
    }

    /// Starts the time in which the caller must begin a round under this key lock, or release it.
    pub(super) fn await_caller(&mut self, now: Now, request: u64) {
        self.updates.stalls.idle.insert(request, now.mono);
        self.updates.wake_at(now.mono + STALL_TIMEOUT);
    }

    /// Releases the key locks that a blocked event loop neither uses nor releases.
    pub(super) fn release_idle_locks(&mut self, now: Now) {
        let stalls = &self.updates.stalls;
        let due =
            stalls.idle.iter().filter(|(_, since)| **since + stalls.caller_timeout(**since) <= now.mono);
        for (request, since) in due.map(|(request, since)| (*request, *since)).collect::<Vec<_>>() {
            self.updates.stalls.record_blocked(now.mono, since);
            self.take_key_lock(now, request);
        }
    }

    /// Releases the lock of a round that has made no progress for too long (`U9`).
    pub(super) fn suspend_if_stalled(&mut self, now: Now, key_hash: u64) {
        let Some(round) = self.updates.rounds.get(&key_hash) else { return };
        if round.is_suspended {
            // The caller need not wait for the silent members to learn that its round cannot resume.
            if self.is_superseded(round) {
                self.abandon_round(now, key_hash);
            }
            return;
        }
        let (request, since) = (round.request, round.progress.at);
        if matches!(round.stage, Stage::Prepared) {
            if now.mono < since + self.updates.stalls.caller_timeout(since) {
                return;
            }
            self.updates.stalls.record_blocked(now.mono, since);
        } else if !self.is_stalled(now, key_hash) {
            return;
        }
        if let Some(round) = self.updates.rounds.get_mut(&key_hash) {
            round.is_suspended = true;
        }
        self.take_key_lock(now, request);
    }

    /// Whether a round has waited too long for members that other callers may well reach.
    fn is_stalled(&mut self, now: Now, key_hash: u64) -> bool {
        let Some(round) = self.updates.rounds.get(&key_hash) else { return false };
        let Some((obstacle, members)) = self.obstacle_of(now, round) else { return false };
        let is_reserving = matches!(round.stage, Stage::Reserving);
        if obstacle == UpdateObstacle::NoRoom
            || is_reserving && members.iter().any(|id| self.detector.is_unreachable(*id))
        {
            return true;
        }
        let (mut progress, timeout) = (round.progress, self.stall_timeout(round));
        // Under a bandwidth limit, the requests of this round are queued behind those of earlier rounds.
        let ahead = self.updates.stalls.last_answered;
        if ahead.stage_began_at <= progress.stage_began_at {
            progress.record(ahead.at);
        }
        // Every other round would wait for a suspect too, until it refutes or is declared dead.
        if members.iter().any(|id| !self.roster.is_alive(*id)) {
            progress.record(now.mono);
        }
        let is_due = now.mono >= progress.at + timeout;
        if is_due && !std::mem::replace(&mut progress.has_probed, true) {
            let me = self.roster.my_id();
            for id in members.iter().filter(|id| **id != me).take(PROBED_MAX) {
                self.detector.probe_living(now.mono, *id, &self.roster);
                // Any datagram from the member ends the probe, which would hide a link that fails only towards it.
                self.detector.check_link(now.mono, *id);
            }
        }
        if let Some(round) = self.updates.rounds.get_mut(&key_hash) {
            round.progress = progress;
        }
        let may_become_suspect = now.mono < progress.at + timeout * 2
            && members.iter().any(|id| self.detector.is_under_doubt(*id));
        is_due && !may_become_suspect
    }

    fn stall_timeout(&self, round: &Round) -> Duration {
        let bytes = match &round.stage {
            Stage::Confirming { entry, .. } => entry.value.len() as u64,
            _ => 0,
        };
        let transfer = Duration::from_millis(bytes * 1_000 / TRANSFER_BYTES_PER_SECOND);
        let timeout = STALL_TIMEOUT.max(answer_wait(self.detector.rtt_max_recent()) * STALL_ROUND_TRIPS);
        (timeout + transfer) * (1 << round.resumptions.min(DOUBLINGS_MAX))
    }

    /// Drops a round that cannot resume, because another round came between (`U10`).
    pub(super) fn abandon_round(&mut self, now: Now, key_hash: u64) {
        if let Some(round) = self.updates.rounds.remove(&key_hash).filter(|round| !round.is_suspended) {
            self.take_key_lock(now, round.request);
        }
    }

    /// Releases a key lock without its caller, and reports it as lost.
    fn take_key_lock(&mut self, now: Now, request: u64) {
        self.unlock(now, request);
        self.emit(Event::LockLost { request });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Mono {
        Mono(0) + Duration::from_secs(1_000 + secs)
    }

    #[test]
    fn the_timeout_doubles_once_for_each_block_up_to_its_limit_and_recovers() {
        let mut stalls = Stalls::default();
        let timeout = |stalls: &Stalls, since| stalls.caller_timeout(at(since)).as_secs();
        assert_eq!(timeout(&stalls, 0), 2);
        stalls.record_blocked(at(2), at(0));
        assert_eq!(timeout(&stalls, 1), 2, "another lock of the same block");
        stalls.record_blocked(at(3), at(1));
        assert_eq!(timeout(&stalls, 5), 4);
        stalls.record_blocked(at(9), at(5));
        stalls.record_blocked(at(18), at(10));
        assert_eq!((timeout(&stalls, 20), timeout(&stalls, 80)), (8, 2));
        stalls.record_blocked(at(82), at(80));
        assert_eq!(timeout(&stalls, 90), 4);
    }
}
