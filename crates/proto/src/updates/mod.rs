//! The rounds of `state.update`: under the lock of a key, reserve a stamp and read the newest version from all live members, then write and
//! wait for their acknowledgements. `docs/protocol/updates.md` has the rules.

mod no_room;
mod reservations;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::{Body, LockMessage};

use self::no_room::Rejected;
use self::reservations::Reservations;
use self::stalls::{Progress, Stalls};
pub use self::stalls::{UpdateObstacle, UpdateStatus};
use super::Gossip;
use crate::budget::Class;
use crate::entry::{Entry, Key, Version, is_ephemeral_ttl};
use crate::member::{MemberId, RESERVES_STAMPS};
use crate::output::{CallError, Event};
use crate::record::{RecordHasher, RumorId};
use crate::time::{Mono, Now, Stamp, answer_wait};
use crate::wire::{HOP_COLD, Message, message_bytes};

/// Longest time between two retries of a round. It also notices deaths and changes of the voters at this interval.
const RETRY_MAX: Duration = Duration::from_millis(250);
/// Rounds do not retry while the bandwidth limit holds back this many messages, which may include their earlier ones.
const BACKLOG_MIN: usize = 256;

/// Rules that experiments switch off, to show that the simulator's checker notices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateRule {
    /// `U3`: a round writes only while it holds the lock of the key.
    HeldWrite,
    /// `U3`: a fenced round writes only while it holds the caller's lock.
    Fence,
    /// `U4`: a round waits for every live member, not only for a quorum.
    AllLive,
    /// `U4`: the members that answered include a quorum of the voters.
    Quorum,
    /// `U4`: acknowledgements count only while the lock is held.
    HeldConfirm,
    /// `U5`: a round fetches the newest version that any member reports.
    Read,
    /// `U6`: a round writes with a stamp that it has reserved.
    Reserve,
    /// `U7`: a round writes even an unchanged value.
    WriteBack,
    /// `U8`: a member that has missed writes becomes no voter until it has caught up.
    CaughtUp,
    /// `U10`: a suspended round resumes only if no other round came between.
    Resume,
}

/// The TTL of the value that a round writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateTtl {
    /// It expires when the value that the round read would have.
    Unchanged,
    /// It expires after this many milliseconds, or never.
    New(Option<u64>),
}

/// What a round writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateWrite {
    /// `None` deletes the key.
    pub value: Option<Arc<[u8]>>,
    pub ttl: UpdateTtl,
    /// The request of another lock that must be held too.
    pub fence: Option<u64>,
}

/// Whether a round has written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateWritten {
    /// `Event::UpdateAdvanced` follows once the write is confirmed.
    Yes,
    /// The lock of the key is no longer held.
    LockLost,
    /// The lock [`UpdateWrite::fence`] is no longer held.
    Fenced,
}

enum Stage {
    /// Waits for RESERVED.
    Reserving,
    /// Waits for the caller to read and write.
    Prepared,
    /// Waits for SEEN.
    Confirming { entry: Arc<Entry>, id: RumorId },
}

struct Round {
    /// The request for the lock of the key.
    request: u64,
    key: Key,
    stage: Stage,
    reserved: Version,
    /// The members that have answered in this stage, each with the version that it reported.
    answers: BTreeMap<MemberId, Option<Version>>,
    /// The members that were asked last and have not answered. It saves a pass over the roster for each answer.
    awaited: BTreeSet<MemberId>,
    /// The members that have reported in this stage that they had no room for the key (`U11`).
    without_room: BTreeSet<MemberId>,
    retry_at: Mono,
    retry_after: Duration,
    progress: Progress,
    /// Whether the round has released its lock (`U9`). It keeps asking the silent members, but finishes no stage.
    is_suspended: bool,
    /// How often the round has resumed (`U10`).
    resumptions: u32,
    /// What the caller has read, or written since. A resumed round continues only if that is still the newest version.
    basis: Option<Basis>,
}

struct Basis {
    version: Option<Version>,
    /// The entry of that version, if it has a value.
    entry: Option<Arc<Entry>>,
}

/// The rounds of this member, and the stamps that all members have reserved here.
#[derive(Default)]
pub(super) struct Updates {
    /// By the key hash. Each has a caller that ends it, and the host limits the callers.
    rounds: BTreeMap<u64, Round>,
    reservations: Reservations,
    rejected: Rejected,
    stalls: Stalls,
    /// No round or idle lock is due before this time.
    due: Option<Mono>,
    without: Option<UpdateRule>,
}

impl Updates {
    pub(super) fn deadline(&self) -> Mono {
        self.due.filter(|_| !self.rounds.is_empty() || self.stalls.has_idle_locks()).unwrap_or(Mono::FAR)
    }

    fn wake_at(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn lacks(&self, rule: UpdateRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}

impl Gossip {
    /// Checks a key and the length of a value against the limits, without writing.
    ///
    /// # Errors
    /// [`CallError`]: key, value.
    pub fn check_write(&self, key: &[u8], bytes: usize) -> Result<(), CallError> {
        self.store.check_user_key(key)?;
        let bytes_max = self.config.limits.value_bytes_max;
        if bytes > bytes_max { Err(CallError::Value { bytes, bytes_max }) } else { Ok(()) }
    }

    /// Begins a round under the lock `request`, which must be the same lock for all rounds of this key (`U1`). [`Event::UpdateAdvanced`]
    /// follows when the value can be read, unless the lock ends first.
    ///
    /// # Errors
    /// [`CallError`]: key, left.
    pub fn begin_update(&mut self, now: Now, request: u64, key: &[u8]) -> Result<(), CallError> {
        self.check_open()?;
        self.store.check_user_key(key)?;
        let key_hash = self.roster.hasher().key_hash(key);
        let round = Round {
            request,
            key: key.into(),
            stage: Stage::Reserving,
            reserved: Version::default(),
            answers: BTreeMap::new(),
            awaited: BTreeSet::new(),
            without_room: BTreeSet::new(),
            retry_at: now.mono,
            retry_after: Duration::ZERO,
            progress: Progress::new(now.mono),
            is_suspended: false,
            resumptions: 0,
            basis: None,
        };
        self.updates.stalls.forget(request);
        self.updates.rounds.insert(key_hash, round);
        self.reserve(now, key_hash);
        Ok(())
    }

    /// The value that a prepared round is to change.
    pub fn read_update(&mut self, now: Now, request: u64, key: &[u8]) -> Option<Arc<[u8]>> {
        let key_hash = self.key_hash_of_round(request, key)?;
        let round =
            self.updates.rounds.get_mut(&key_hash).filter(|round| matches!(round.stage, Stage::Prepared))?;
        // A TTL counts from the stamp, so a value that expires before the reserved stamp cannot be written again.
        let wall = now.wall.max(round.reserved.stamp.wall());
        let entry = self.store.get(Now { wall, ..now }, key);
        let value = entry.as_ref().map(|entry| entry.value.clone());
        round.basis = Some(Basis { version: self.store.version_of(key), entry });
        value
    }

    /// Checks the locks and writes the result of a prepared round, in one step (`U3`).
    ///
    /// # Errors
    /// [`CallError`]: value, full store, left.
    pub fn write_update(
        &mut self,
        now: Now,
        request: u64,
        key: &[u8],
        write: UpdateWrite,
    ) -> Result<UpdateWritten, CallError> {
        self.check_open()?;
        self.check_write(key, write.value.as_ref().map_or(0, |value| value.len()))?;
        let is_lost = |lock: u64, rule: UpdateRule| !self.holds_lock(now, lock) && !self.updates.lacks(rule);
        if write.fence.is_some_and(|fence| is_lost(fence, UpdateRule::Fence)) {
            return Ok(UpdateWritten::Fenced);
        }
        let key_hash = self.roster.hasher().key_hash(key);
        let round = self.updates.rounds.get(&key_hash).filter(|round| round.request == request);
        let Some(Round { stage: Stage::Prepared, basis, reserved, .. }) =
            round.filter(|_| !is_lost(request, UpdateRule::HeldWrite))
        else {
            return Ok(UpdateWritten::LockLost);
        };
        let (read, mut version) = (basis.as_ref().and_then(|basis| basis.entry.clone()), *reserved);
        let held = self.store.version_of(key);
        // Lookups of unknown keys must not fill the store with tombstones (`U7`).
        let is_unknown = held.is_none() && write.value.is_none() && write.fence.is_none();
        let is_skipped = self.updates.lacks(UpdateRule::WriteBack)
            && read.as_ref().map(|entry| &entry.value) == write.value.as_ref();
        if is_unknown || is_skipped {
            self.finish_round(now, key_hash, request);
            return Ok(UpdateWritten::Yes);
        }
        // Only a `set` or `delete` since the reservation can have a higher version.
        if held >= Some(version) || self.updates.lacks(UpdateRule::Reserve) {
            version.stamp = self.store.clock.issue(now.wall);
        }
        let entry = self.store.write(now, entry_of(now, key, version, write, read.as_deref()))?;
        let id = self.roster.hasher().entry_rumor(&entry);
        if self.fits_datagram(&entry) {
            // The round sends it to every member itself. The relay tree would batch it, which adds up to 20 ms to each hop.
            self.record_written(&entry, read.is_some());
            self.rumors.drop_entry(&entry.key);
        } else {
            self.spread_written(now, entry.clone(), read.is_some());
        }
        if let Some(round) = self.updates.rounds.get_mut(&key_hash) {
            round.reserved = version;
            let written = Some(entry.clone()).filter(|entry| !entry.tombstone);
            round.basis = Some(Basis { version: Some(entry.version), entry: written });
        }
        self.begin_stage(now, key_hash, Stage::Confirming { entry, id });
        Ok(UpdateWritten::Yes)
    }

    /// Forgets a round, finished or not. What it has written spreads by anti-entropy.
    pub fn end_update(&mut self, request: u64, key: &[u8]) {
        if let Some(key_hash) = self.key_hash_of_round(request, key) {
            self.updates.rounds.remove(&key_hash);
        }
    }

    /// Switches a rule off. It has an effect only in the simulator's build.
    #[doc(hidden)]
    pub fn update_without(&mut self, rule: Option<UpdateRule>) {
        self.updates.without = rule;
    }

    /// Whether this is the keeper's invitation to become a voter, and this member must ignore it (`U8`). It has missed writes, so a quorum
    /// of such voters would read outdated values. The keeper repeats the invitation.
    pub(crate) fn defers_invitation(&self, message: &LockMessage) -> bool {
        matches!(message.body, Body::Renew { .. })
            && self.health.heal.may_lack_updates()
            && self.group_voted_in().is_none()
            && !self.updates.lacks(UpdateRule::CaughtUp)
    }

    /// The group of locks in which this member is a voter.
    pub(crate) fn group_voted_in(&self) -> Option<u64> {
        self.locks_term().filter(|term| term.voters.contains(&self.roster.my_id())).map(|term| term.group)
    }

    /// A voter of the group `before` that has been dropped was out of reach, so rounds were confirmed without it (`U8`).
    pub(crate) fn notice_dropped_vote(&mut self, now: Now, before: Option<u64>) {
        let is_in_group = before.is_some() && self.locks_term().map(|term| term.group) == before;
        if is_in_group && self.group_voted_in().is_none() {
            self.health.heal.record_missed(now.mono, self.advertised_clock(now).second());
        }
    }

    fn key_hash_of_round(&self, request: u64, key: &[u8]) -> Option<u64> {
        let key_hash = self.roster.hasher().key_hash(key);
        self.updates.rounds.get(&key_hash).filter(|round| round.request == request).map(|_| key_hash)
    }

    /// Draws a stamp above all that this member has seen, and asks the others to reserve it (`U6`).
    fn reserve(&mut self, now: Now, key_hash: u64) {
        let version = Version { stamp: self.store.clock.issue(now.wall), writer: self.roster.my_id() };
        self.updates.reservations.reserve(now.wall, key_hash, version);
        let Some(round) = self.updates.rounds.get_mut(&key_hash) else { return };
        round.reserved = version;
        self.begin_stage(now, key_hash, Stage::Reserving);
    }

    fn begin_stage(&mut self, now: Now, key_hash: u64, stage: Stage) {
        let Some(round) = self.updates.rounds.get_mut(&key_hash) else { return };
        round.stage = stage;
        round.answers.clear();
        round.without_room.clear();
        round.progress = Progress::new(now.mono);
        round.retry_after = answer_wait(self.detector.rtt_max_recent());
        if !self.advance(now, key_hash) {
            self.send_stage(now, key_hash, true);
        }
    }

    /// Sends the request of the current stage to the members that have not answered it, and sets the time of the retry.
    fn send_stage(&mut self, now: Now, key_hash: u64, is_first: bool) {
        let Some(round) = self.updates.rounds.get(&key_hash) else { return };
        let unanswered = self.unanswered(round);
        let reserve = || {
            let held = self.store.version_of(&round.key);
            Message::Reserve { key_hash, stamp: round.reserved.stamp, held }
        };
        let messages = match &round.stage {
            _ if !is_first && self.outbox.len >= BACKLOG_MIN => Vec::new(),
            Stage::Prepared => Vec::new(),
            Stage::Reserving => vec![reserve()],
            // Rumors announce a large entry first, so that members also fetch it from each other.
            Stage::Confirming { entry, id } if is_first && !self.fits_datagram(entry) => {
                vec![Message::Poll(vec![*id])]
            }
            Stage::Confirming { entry, id } if is_first => {
                vec![self.offer_of(entry), Message::Poll(vec![*id])]
            }
            // A member sends NO_ROOM only for a reserved stamp, and it may have joined since the reservation.
            Stage::Confirming { entry, id } => {
                vec![reserve(), self.offer_of(entry), Message::Poll(vec![*id])]
            }
        };
        for &to in &unanswered {
            for message in &messages {
                self.post(to, message.clone(), Class::Entries);
            }
        }
        let longest = RETRY_MAX.max(answer_wait(self.detector.rtt_max_recent()));
        let Some(round) = self.updates.rounds.get_mut(&key_hash) else { return };
        round.awaited = unanswered.into_iter().collect();
        let retry_at = now.mono + round.retry_after;
        (round.retry_at, round.retry_after) = (retry_at, longest.min(round.retry_after * 2));
        self.updates.wake_at(retry_at);
    }

    fn fits_datagram(&self, entry: &Arc<Entry>) -> bool {
        let message = Message::entry(HOP_COLD, entry.clone());
        message_bytes(&message) <= self.config.base_room()
    }

    /// The message that gives an entry to one member, or makes it fetch a large one.
    fn offer_of(&self, entry: &Arc<Entry>) -> Message {
        if self.fits_datagram(entry) {
            return Message::entry(HOP_COLD, entry.clone());
        }
        Message::IHave { repair: false, large: true, ids: vec![self.roster.hasher().entry_rumor(entry)] }
    }

    /// Whether a member has done its part of the current stage. `held` is this member's version of the key.
    fn has_answered(&self, round: &Round, held: Option<Version>, id: MemberId) -> bool {
        if id == self.roster.my_id() {
            return true;
        }
        match round.stage {
            Stage::Reserving => match round.answers.get(&id) {
                Some(theirs) => *theirs <= held || self.updates.lacks(UpdateRule::Read),
                // Members of older releases ignore RESERVE.
                None => {
                    let profile = self.roster.profile(id).filter(|_| self.roster.is_living(id));
                    profile.is_some_and(|profile| profile.revision & RESERVES_STAMPS == 0)
                }
            },
            Stage::Prepared => true,
            Stage::Confirming { .. } => round.answers.contains_key(&id),
        }
    }

    fn unanswered(&self, round: &Round) -> Vec<MemberId> {
        let held = self.store.version_of(&round.key);
        self.roster.living_ids().filter(|id| !self.has_answered(round, held, *id)).collect()
    }

    /// Whether the members that have answered could elect a keeper (`L2`). "All live members" alone may be the minority of a partition.
    fn has_quorum(&self, round: &Round) -> bool {
        let Some(term) = self.locks_term() else { return false };
        let held = self.store.version_of(&round.key);
        // A write needs a quorum of copies (`U11`).
        let is_write = matches!(round.stage, Stage::Confirming { .. });
        let counts =
            |id| self.has_answered(round, held, id) && !(is_write && round.without_room.contains(&id));
        let answered = term.voters.iter().filter(|id| counts(**id)).count();
        let is_half = answered * 2 == term.voters.len();
        answered * 2 > term.voters.len() || is_half && counts(term.keeper)
    }

    /// Finishes the current stage if it has all its answers (`U4`), and returns whether it did.
    fn advance(&mut self, now: Now, key_hash: u64) -> bool {
        let Some(round) = self.updates.rounds.get(&key_hash) else { return false };
        let lacks = |rule| self.updates.lacks(rule);
        let is_done = !matches!(round.stage, Stage::Prepared)
            && (self.unanswered(round).is_empty() || lacks(UpdateRule::AllLive))
            && !self.lacks_known_version(now, round)
            && (self.has_quorum(round) || lacks(UpdateRule::Quorum))
            && (self.holds_lock(now, round.request) || lacks(UpdateRule::HeldConfirm));
        let is_reading = matches!(round.stage, Stage::Reserving);
        if !is_done || is_reading && self.awaits_voters() {
            return false;
        }
        let request = round.request;
        if !is_reading {
            self.finish_round(now, key_hash, request);
        } else if self.is_superseded(round) {
            self.abandon_round(now, key_hash);
        } else {
            self.record_update();
            self.begin_stage(now, key_hash, Stage::Prepared);
            self.emit(Event::UpdateAdvanced { request });
        }
        true
    }

    fn finish_round(&mut self, now: Now, key_hash: u64, request: u64) {
        self.updates.rounds.remove(&key_hash);
        self.await_caller(now, request);
        self.emit(Event::UpdateAdvanced { request });
    }

    fn record_answer(&mut self, now: Now, key_hash: u64, from: MemberId, held: Option<Version>) {
        let Some(round) = self.updates.rounds.get_mut(&key_hash) else { return };
        if round.answers.insert(from, held).is_none() {
            self.updates.stalls.record_answer(now.mono, &mut round.progress);
        }
        round.awaited.remove(&from);
        if round.awaited.is_empty() {
            self.advance(now, key_hash);
        }
    }

    /// Drops the rounds whose lock has ended, suspends those that have stalled, and retries those that are due.
    pub(crate) fn updates_timeout(&mut self, now: Now) {
        let due = self.updates.rounds.iter().filter(|(_, round)| round.retry_at <= now.mono);
        let due: Vec<_> =
            due.map(|(key_hash, round)| (*key_hash, round.request, round.is_suspended)).collect();
        let ignores_loss =
            self.updates.lacks(UpdateRule::HeldWrite) || self.updates.lacks(UpdateRule::HeldConfirm);
        for (key_hash, request, is_suspended) in due {
            if !self.holds_lock(now, request) && !is_suspended && !ignores_loss {
                self.updates.rounds.remove(&key_hash);
            } else if !self.advance(now, key_hash) {
                self.send_stage(now, key_hash, false);
                if !ignores_loss {
                    self.suspend_if_stalled(now, key_hash);
                }
            }
        }
        self.release_idle_locks(now);
        let retries = self.updates.rounds.values().map(|round| round.retry_at);
        self.updates.due = retries.chain(self.updates.stalls.deadline()).min();
    }

    /// RESERVE: `from` is about to write with this stamp, and has the version `theirs`.
    pub(crate) fn handle_reserve(
        &mut self,
        now: Now,
        from: MemberId,
        key_hash: u64,
        stamp: Stamp,
        theirs: Option<Version>,
    ) {
        if !self.admits_reserve(from) {
            return;
        }
        // This member would refuse the write, so the round must fail before it makes one.
        if !self.store.clock.observe(now.wall, stamp) {
            return;
        }
        let highest = self.updates.reservations.reserve(now.wall, key_hash, Version { stamp, writer: from });
        let held = self.store.version_at(key_hash);
        if held > theirs
            && !self.updates.lacks(UpdateRule::Read)
            && let Some(entry) = self.store.entry_at(key_hash)
        {
            self.post(from, self.offer_of(&entry), Class::Entries);
        }
        let rejected = self.rejected_version(now, key_hash);
        if let Some(version) = rejected {
            self.post(from, Message::NoRoom { key_hash, version }, Class::Entries);
        }
        self.post(from, Message::Reserved { key_hash, highest, held: rejected.or(held) }, Class::Entries);
    }

    /// RESERVED: the highest reservation of a key at `from`, and the version that it has.
    pub(crate) fn handle_reserved(
        &mut self,
        now: Now,
        from: MemberId,
        key_hash: u64,
        highest: Version,
        held: Option<Version>,
    ) {
        let Some(round @ Round { stage: Stage::Reserving, reserved, .. }) =
            self.updates.rounds.get(&key_hash)
        else {
            return;
        };
        // A lower one answers an earlier RESERVE, and its version may be out of date.
        if highest < *reserved {
            return;
        }
        let newest = held.map_or(highest, |held| held.max(highest));
        let is_suspended = round.is_suspended;
        if newest == *reserved || self.updates.lacks(UpdateRule::Reserve) {
            self.record_answer(now, key_hash, from, held);
        } else if self.store.clock.observe(now.wall, newest.stamp) {
            // Without its lock, a round only waits for signs of life. A higher stamp would disturb the round that has the lock.
            if is_suspended {
                self.record_answer(now, key_hash, from, held);
            } else {
                self.reserve(now, key_hash);
            }
        }
    }

    /// SEEN: `from` has these versions.
    pub(crate) fn updates_seen(&mut self, now: Now, from: MemberId, ids: &[RumorId]) {
        for seen in ids {
            let first = u64::from(seen.bucket) << 48;
            let bucket = self.updates.rounds.range(first..);
            let mut bucket =
                bucket.take_while(|(key_hash, _)| RecordHasher::bucket(**key_hash) == seen.bucket);
            let found =
                bucket.find(|(_, round)| matches!(round.stage, Stage::Confirming { id, .. } if id == *seen));
            if let Some(key_hash) = found.map(|(key_hash, _)| *key_hash) {
                if let Some(round) = self.updates.rounds.get_mut(&key_hash) {
                    round.without_room.remove(&from);
                }
                self.record_answer(now, key_hash, from, None);
            }
        }
    }
}

/// The entry that a round writes. `read` is the entry whose value it changed.
fn entry_of(now: Now, key: &[u8], version: Version, write: UpdateWrite, read: Option<&Entry>) -> Entry {
    let stamp_ms = version.stamp.wall().0;
    let expires_ms = match write.ttl {
        UpdateTtl::New(ttl_ms) => ttl_ms.map(|ttl| stamp_ms.max(now.wall.0).saturating_add(ttl)),
        UpdateTtl::Unchanged => read
            .filter(|read| !read.is_ephemeral())
            .and_then(|read| Some(read.version.stamp.wall().0.saturating_add(read.ttl_ms?))),
    };
    let ttl_ms = expires_ms.filter(|_| write.value.is_some()).map(|at| at.saturating_sub(stamp_ms).max(1));
    Entry {
        key: key.into(),
        tombstone: write.value.is_none(),
        value: write.value.unwrap_or_default(),
        version,
        ttl_ms: ttl_ms.map(|ttl| ttl + u64::from(is_ephemeral_ttl(Some(ttl)))),
    }
}
