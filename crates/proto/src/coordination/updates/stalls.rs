//! Detects stalled atomic updates. An update that makes no progress is suspended, and releases the lock of
//! its key (`U9`). It can resume under a new lock if no other update has written the key meanwhile (`U10`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_locks::types::LockEvent;

use super::round::{Round, Stage};
use super::{UpdateAction, UpdateContext, UpdateView, Updates};
use crate::shared::member::MemberId;
use crate::time::Mono;

/// On a slow network, the stall timeout is extended to this many round trips.
const STALL_ROUND_TRIPS: u32 = 3;
/// The transfer rate assumed when the stall timeout is extended for an update that writes a large value.
const TRANSFER_BYTES_PER_SECOND: u64 = 256 << 10;
/// Maximum number of times that the stall timeout doubles. It doubles when an update resumes, and when the
/// caller's event loop blocks repeatedly. Otherwise a slow caller would never finish an update.
const TIMEOUT_DOUBLINGS_MAX: u32 = 2;
/// The stall timeout returns to its initial value once the caller's event loop has not blocked for this long.
const TIMEOUT_RESET_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of unresponsive members that are probed when an update stalls.
const PROBED_MEMBERS_MAX: usize = 8;

/// Why an atomic update cannot advance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateObstacle {
    /// Some live members have not answered.
    Silent,
    /// The members that have answered do not include a quorum of the lock voters.
    FewVoters,
    /// This member's store is full, or so many voters have full stores that no quorum can store the value
    /// (`U11`). Waiting does not help.
    NoRoom,
    /// Members with full stores have rejected a newer version of the key, and no live member has its value
    /// (`U11`).
    MissingValue,
}

/// What an atomic update is waiting for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateStatus {
    /// Whether the update has stalled and released the lock of its key. It can resume once `obstacle` is
    /// `None`.
    pub is_suspended: bool,
    pub obstacle: Option<UpdateObstacle>,
    /// Names of the members that cause the obstacle.
    pub members: Vec<Arc<str>>,
}

/// When an update began its current stage, and when it last made progress.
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

    /// Records progress at this time, unless later progress is already recorded.
    fn record(&mut self, at: Mono) {
        if at > self.at {
            (self.at, self.has_probed) = (at, false);
        }
    }
}

/// Tracks whether the callers that hold update locks make progress. Both collections are bounded, because a
/// member has at most `REQUESTS_MAX` open lock requests.
#[derive(Default)]
pub(super) struct StallTracker {
    /// How long an update may hold the lock of its key without making progress, before any extension.
    timeout: Duration,
    /// The request numbers of update locks that are not granted yet.
    requested: BTreeSet<u64>,
    /// Update locks that are held while no update runs under them, each with the time at which it became
    /// idle.
    idle: BTreeMap<u64, Mono>,
    /// The progress of the update that most recently got an answer from a peer.
    last_answered: Progress,
    doublings: u32,
    /// When an update lock was last revoked because the caller's event loop was blocked.
    blocked_at: Mono,
}

impl StallTracker {
    pub(super) fn new(timeout: Duration) -> StallTracker {
        StallTracker { timeout, ..StallTracker::default() }
    }

    pub(super) fn has_idle_locks(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Stops tracking a lock, because it is no longer held or its update has begun.
    pub(super) fn forget(&mut self, request: u64) {
        self.requested.remove(&request);
        self.idle.remove(&request);
    }

    pub(super) fn record_answer(&mut self, now: Mono, progress: &mut Progress) {
        progress.record(now);
        self.last_answered = *progress;
    }

    /// How long the caller may take, from `since`, to use or release an update lock. The timeout grows if the
    /// caller's event loop has blocked recently.
    fn caller_timeout(&self, since: Mono) -> Duration {
        let is_recent = self.blocked_at <= since && since < self.blocked_at + TIMEOUT_RESET_DELAY;
        Backoff::with_doublings(self.timeout, TIMEOUT_DOUBLINGS_MAX).delay(if is_recent {
            self.doublings
        } else {
            0
        })
    }

    /// Records that the caller's event loop has been blocked since `since`, which doubles the timeout. One
    /// blocked period counts once, however many locks it stalls.
    fn record_blocked(&mut self, now: Mono, since: Mono) {
        if since >= self.blocked_at {
            let before = if since < self.blocked_at + TIMEOUT_RESET_DELAY { self.doublings } else { 0 };
            (self.doublings, self.blocked_at) = ((before + 1).min(TIMEOUT_DOUBLINGS_MAX), now);
        }
    }

    /// When the next update lock must be revoked because its caller has not used it.
    pub(super) fn deadline(&self) -> Option<Mono> {
        self.idle.values().map(|since| *since + self.caller_timeout(*since)).min()
    }
}

impl Updates {
    /// Marks a lock request as guarding an atomic update, so that the lock is revoked if the update makes no
    /// progress.
    pub fn track_lock(&mut self, request: u64) {
        self.stalls.requested.insert(request);
    }

    /// Stops tracking a lock that was released, lost or refused.
    pub fn forget_lock(&mut self, request: u64) {
        self.stalls.forget(request);
    }

    /// Starts the idle timeout of an update lock when it is granted, and stops tracking it when it is lost or
    /// refused.
    pub fn handle_lock_event(&mut self, now: Mono, event: &LockEvent) {
        match *event {
            LockEvent::Granted { request, .. } if self.stalls.requested.remove(&request) => {
                self.start_idle_lock_timeout(now, request);
            }
            LockEvent::Lost { request } | LockEvent::Refused { request, .. } => self.forget_lock(request),
            _ => {}
        }
    }

    /// Resumes an update that stalled and lost the lock `before`, using the new lock `request` (`U10`).
    /// Revokes the new lock if that update no longer exists.
    pub fn resume(&mut self, cx: &mut UpdateContext<'_>, before: u64, request: u64, key: &[u8]) {
        self.stalls.forget(request);
        let key_hash = cx.member_table.hasher().key_hash(key);
        let round = self.rounds.get_mut(&key_hash);
        let Some(round) = round.filter(|round| round.request == before && round.is_suspended) else {
            return self.revoke_lock(request);
        };
        (round.request, round.is_suspended) = (request, false);
        round.resumptions = round.resumptions.saturating_add(1);
        self.reserve(cx, key_hash);
    }

    /// What the update under the lock `request` is waiting for; `None` if there is no such update.
    pub fn status(&self, view: UpdateView<'_>, request: u64, key: &[u8]) -> Option<UpdateStatus> {
        let round = self.round(view.member_table.hasher().key_hash(key), request)?;
        let (obstacle, ids) = self.obstacle_of(view, round).unzip();
        let profiles = ids.into_iter().flatten().filter_map(|id| view.member_table.profile(id));
        let members = profiles.map(|profile| profile.name.clone()).collect();
        Some(UpdateStatus { is_suspended: round.is_suspended, obstacle, members })
    }

    fn obstacle_of(&self, view: UpdateView<'_>, round: &Round) -> Option<(UpdateObstacle, Vec<MemberId>)> {
        let me = view.member_table.my_id();
        let unanswered = self.unanswered_members(view, round);
        let silent: Vec<MemberId> =
            unanswered.iter().copied().filter(|id| !round.full_members.contains(id)).collect();
        match round.stage {
            Stage::Prepared => None,
            _ if round.full_members.contains(&me) => Some((UpdateObstacle::NoRoom, vec![me])),
            _ if !silent.is_empty() => Some((UpdateObstacle::Silent, silent)),
            _ if !unanswered.is_empty() => Some((UpdateObstacle::MissingValue, unanswered)),
            _ if self.lacks_known_version(view, round) => Some((UpdateObstacle::MissingValue, vec![me])),
            _ if self.has_quorum(view, round) => None,
            Stage::Confirming { .. } if !round.full_members.is_empty() => {
                Some((UpdateObstacle::NoRoom, round.full_members.iter().copied().collect()))
            }
            _ => Some((UpdateObstacle::FewVoters, Vec::new())),
        }
    }

    /// Starts the timeout within which the caller must either begin an update under this lock, or release the
    /// lock.
    pub(super) fn start_idle_lock_timeout(&mut self, now: Mono, request: u64) {
        self.stalls.idle.insert(request, now);
        self.wake_at(now + self.stalls.timeout);
    }

    /// Revokes the update locks that the caller has neither used nor released in time, because its event loop
    /// is blocked.
    pub(super) fn revoke_idle_locks(&mut self, now: Mono) {
        let stalls = &self.stalls;
        let due = stalls.idle.iter().filter(|(_, since)| **since + stalls.caller_timeout(**since) <= now);
        for (request, since) in due.map(|(request, since)| (*request, *since)).collect::<Vec<_>>() {
            self.stalls.record_blocked(now, since);
            self.revoke_lock(request);
        }
    }

    /// Suspends an update that has made no progress for too long, and revokes its lock (`U9`).
    pub(super) fn suspend_if_stalled(&mut self, cx: &mut UpdateContext<'_>, key_hash: u64) {
        let Some(round) = self.rounds.get(&key_hash) else { return };
        if round.is_suspended {
            // If the key has changed, the update can never resume. Drop it now, so that the caller need not
            // wait for the unresponsive members.
            if self.is_superseded(cx.view(), round) {
                self.abandon_round(key_hash);
            }
            return;
        }
        let (now, request, since) = (cx.now.mono, round.request, round.progress.at);
        if matches!(round.stage, Stage::Prepared) {
            if now < since + self.stalls.caller_timeout(since) {
                return;
            }
            self.stalls.record_blocked(now, since);
        } else if !self.is_stalled(cx, key_hash) {
            return;
        }
        if let Some(round) = self.rounds.get_mut(&key_hash) {
            round.is_suspended = true;
        }
        self.revoke_lock(request);
    }

    /// Whether an update has waited too long for answers, and should release its lock to callers on other
    /// members, which may have better connectivity. Unresponsive members are probed first.
    fn is_stalled(&mut self, cx: &mut UpdateContext<'_>, key_hash: u64) -> bool {
        let Some(round) = self.rounds.get(&key_hash) else { return false };
        let Some((obstacle, members)) = self.obstacle_of(cx.view(), round) else { return false };
        let is_reserving = matches!(round.stage, Stage::Reserving);
        if obstacle == UpdateObstacle::NoRoom
            || is_reserving && members.iter().any(|id| cx.peers.is_unreachable(*id))
        {
            return true;
        }
        let (now, mut progress) = (cx.now.mono, round.progress);
        let timeout = stall_timeout(round, self.stalls.timeout, cx.peers.response_timeout());
        // Answers to earlier updates count as progress, because under a bandwidth limit this update's
        // requests are queued behind theirs.
        let ahead = self.stalls.last_answered;
        if ahead.stage_began_at <= progress.stage_began_at {
            progress.record(ahead.at);
        }
        // Waiting for a suspect is not a stall. Any other update would have to wait too, until the suspect
        // responds or is declared dead.
        if members.iter().any(|id| !cx.member_table.is_alive(*id)) {
            progress.record(now);
        }
        let is_due = now >= progress.at + timeout;
        if is_due && obstacle == UpdateObstacle::MissingValue {
            self.missing_values.record(now, key_hash, cx.store.version_at(key_hash));
        }
        if is_due && !std::mem::replace(&mut progress.has_probed, true) {
            let me = cx.member_table.my_id();
            for id in members.iter().filter(|id| **id != me).take(PROBED_MEMBERS_MAX) {
                cx.peers.probe(now, *id, cx.member_table);
            }
        }
        if let Some(round) = self.rounds.get_mut(&key_hash) {
            round.progress = progress;
        }
        let may_become_suspect =
            now < progress.at + timeout * 2 && members.iter().any(|id| cx.peers.is_probed_or_suspect(*id));
        is_due && !may_become_suspect
    }

    /// Drops an update that cannot resume, because another update has written the key (`U10`).
    pub(super) fn abandon_round(&mut self, key_hash: u64) {
        if let Some(round) = self.rounds.remove(&key_hash).filter(|round| !round.is_suspended) {
            self.revoke_lock(round.request);
        }
    }

    fn revoke_lock(&mut self, request: u64) {
        self.forget_lock(request);
        self.actions.push_back(UpdateAction::RevokeLock { request });
    }
}

/// How long an update may wait for other members without progress before it counts as stalled.
fn stall_timeout(round: &Round, base: Duration, response_timeout: Duration) -> Duration {
    let bytes = match &round.stage {
        Stage::Confirming { entry, .. } => entry.value.len() as u64,
        _ => 0,
    };
    let transfer = Duration::from_millis(bytes * 1_000 / TRANSFER_BYTES_PER_SECOND);
    let timeout = base.max(response_timeout * STALL_ROUND_TRIPS);
    Backoff::with_doublings(timeout + transfer, TIMEOUT_DOUBLINGS_MAX).delay(round.resumptions)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Mono {
        Mono(0) + Duration::from_secs(1_000 + secs)
    }

    #[test]
    fn caller_timeout_doubles_per_event_loop_block_up_to_its_limit_and_then_resets() {
        let mut stalls = StallTracker::new(Duration::from_secs(2));
        let timeout = |stalls: &StallTracker, since| stalls.caller_timeout(at(since)).as_secs();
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
