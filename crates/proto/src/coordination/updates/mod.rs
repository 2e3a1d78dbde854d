//! Implements `state.update`. A *round* is one attempt to update a key under that key's lock. It reserves a
//! timestamp for its write, and reads the newest version from all live members. It then writes, and waits for
//! their acknowledgements. `docs/protocol/updates.md` has the rules.
//!
//! [`Updates`] neither sends nor writes anything itself. It queues [`UpdateAction`]s, and returns the entry
//! to write.

mod context;
mod missing_values;
mod no_room;
mod reservations;
mod round;
mod stalls;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;

pub use self::context::{PeerProbes, UpdateAction, UpdateContext, UpdateStore, UpdateView};
use self::missing_values::MissingValues;
use self::no_room::RejectedVersions;
use self::reservations::Reservations;
use self::round::{ObservedVersion, Round, Stage};
use self::stalls::{Progress, StallTracker};
pub use self::stalls::{UpdateObstacle, UpdateStatus};
use crate::shared::config::Config;
use crate::shared::entry::{Entry, Version, is_ephemeral_ttl};
use crate::shared::member::MemberId;
use crate::shared::record::{RecordHasher, RumorId};
use crate::shared::wire::{HOP_COLD, Message, message_bytes};
use crate::time::{Mono, Now, Stamp};

/// Maximum interval at which an update repeats its unanswered requests. Each retry also checks whether
/// members have died or the voters have changed.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Updates skip their retries while the send queue has at least this many messages. The bandwidth limit may
/// still be holding back their earlier requests.
const CONGESTED_QUEUE_LEN: usize = 256;

/// Safety rules of atomic updates. Experiments disable one at a time, to show that the simulator detects the
/// resulting violations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateRule {
    /// `U3`: an update writes only while it holds the lock of the key.
    HeldWrite,
    /// `U3`: an update that is guarded by a second lock of the caller writes only while that lock is held.
    Fence,
    /// `U4`: an update waits for every live member, not only for a quorum.
    AllLive,
    /// `U4`: the members that respond to an update must include a quorum of the lock voters.
    Quorum,
    /// `U4`: acknowledgements of a write count only while the lock of the key is held.
    HeldConfirm,
    /// `U5`: an update fetches the newest version that any member reports.
    Read,
    /// `U6`: an update writes with a timestamp that it has reserved on the other members.
    Reserve,
    /// `U7`: an update writes the value even if it is unchanged.
    WriteBack,
    /// `U8`: a member that has missed writes does not become a voter until it has caught up.
    CaughtUp,
    /// `U10`: a stalled update resumes only if no other update has written the key meanwhile.
    Resume,
}

/// The TTL of the value that an atomic update writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateTtl {
    /// Keep the expiry time of the previous value.
    Unchanged,
    /// Expire after this many milliseconds; `None` never expires.
    New(Option<u64>),
}

/// The new value that an atomic update writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateWrite {
    /// `None` deletes the key.
    pub value: Option<Arc<[u8]>>,
    pub ttl: UpdateTtl,
    /// The request number of a second lock that must be held at the time of the write.
    pub fence: Option<u64>,
}

/// The outcome of an atomic update's attempt to write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateWritten {
    /// The write was accepted. `Event::UpdateAdvanced` follows once the other members have confirmed it.
    Yes,
    /// The lock of the key is no longer held.
    LockLost,
    /// The lock [`UpdateWrite::fence`] is no longer held.
    Fenced,
}

/// Tells the engine whether to store the result of an atomic update.
pub enum WritePlan {
    /// Write nothing, and return this outcome to the caller.
    Done(UpdateWritten),
    /// Store this entry, then call [`Updates::confirm_write`]. `had_value` is true if the key had a value
    /// before.
    Store { entry: Entry, had_value: bool },
}

/// This member's atomic updates in progress, and the write timestamps that the updates of all members have
/// reserved here.
pub struct Updates {
    /// The updates in progress, by key hash. The map is bounded, because each update has a caller that
    /// removes it, and the host limits the number of callers.
    rounds: BTreeMap<u64, Round>,
    reservations: Reservations,
    rejected: RejectedVersions,
    missing_values: MissingValues,
    stalls: StallTracker,
    actions: VecDeque<UpdateAction>,
    /// The next timer: no update needs a retry, and no unused lock needs revoking, before this time.
    due: Option<Mono>,
    disabled_rule: Option<UpdateRule>,
    /// The payload size that every datagram can carry.
    max_payload: usize,
    tombstone_lifetime: Duration,
}

impl Updates {
    pub fn new(config: &Config) -> Updates {
        Updates {
            rounds: BTreeMap::new(),
            reservations: Reservations::default(),
            rejected: RejectedVersions::default(),
            missing_values: MissingValues::default(),
            stalls: StallTracker::new(config.update_stall_timeout),
            actions: VecDeque::new(),
            due: None,
            disabled_rule: None,
            max_payload: config.base_max_payload(),
            tombstone_lifetime: config.tombstone_lifetime,
        }
    }

    pub fn poll_action(&mut self) -> Option<UpdateAction> {
        self.actions.pop_front()
    }

    pub fn deadline(&self) -> Mono {
        self.due.filter(|_| !self.rounds.is_empty() || self.stalls.has_idle_locks()).unwrap_or(Mono::FAR)
    }

    /// The number of keys whose updates wait for a value that no live member has (`U11`).
    pub fn missing_values(&self, now: Mono, store: &dyn UpdateStore) -> usize {
        self.missing_values.count(now, |key_hash| store.version_at(key_hash))
    }

    fn wake_at(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn send(&mut self, to: MemberId, message: Message) {
        self.actions.push_back(UpdateAction::Send { to, message });
    }

    /// Disables a rule. It has an effect only in the simulator's build.
    pub fn disable(&mut self, rule: Option<UpdateRule>) {
        self.disabled_rule = rule;
    }

    /// Whether this rule is disabled.
    pub fn experiment_disables(&self, rule: UpdateRule) -> bool {
        cfg!(feature = "experiments") && self.disabled_rule == Some(rule)
    }

    /// Begins an atomic update of `key`. `request` is the request number of the key's lock.
    pub fn begin(&mut self, cx: &mut UpdateContext<'_>, request: u64, key: &[u8]) {
        let key_hash = cx.member_table.hasher().key_hash(key);
        self.stalls.forget(request);
        self.rounds.insert(key_hash, Round::new(cx.now.mono, request, key));
        self.reserve(cx, key_hash);
    }

    /// Returns the current value for an update that has finished its read phase, and remembers which version
    /// was read.
    pub fn read(&mut self, view: UpdateView<'_>, request: u64, key: &[u8]) -> Option<Arc<[u8]>> {
        let round = self.rounds.get_mut(&view.member_table.hasher().key_hash(key));
        let round =
            round.filter(|round| round.request == request && matches!(round.stage, Stage::Prepared))?;
        // Read as of the reserved timestamp if that is later than now. A TTL counts from the timestamp of the
        // write, so a value that expires before then could not be written back.
        let wall = view.now.wall.max(round.reserved.stamp.wall());
        let entry = view.store.get(Now { wall, ..view.now }, key);
        let value = entry.as_ref().map(|entry| entry.value.clone());
        round.basis = Some(ObservedVersion { version: view.store.version_of(key), entry });
        value
    }

    /// Checks that an update still holds its locks, and builds the entry to write (`U3`).
    pub fn plan_write(
        &mut self,
        cx: &mut UpdateContext<'_>,
        request: u64,
        key: &[u8],
        write: UpdateWrite,
    ) -> WritePlan {
        let is_lost =
            |lock: u64, rule: UpdateRule| !cx.view().holds_lock(lock) && !self.experiment_disables(rule);
        if write.fence.is_some_and(|fence| is_lost(fence, UpdateRule::Fence)) {
            return WritePlan::Done(UpdateWritten::Fenced);
        }
        let key_hash = cx.member_table.hasher().key_hash(key);
        let round = self.round(key_hash, request).filter(|_| !is_lost(request, UpdateRule::HeldWrite));
        let Some(Round { stage: Stage::Prepared, basis, reserved, .. }) = round else {
            return WritePlan::Done(UpdateWritten::LockLost);
        };
        let (read, reserved) = (basis.as_ref().and_then(|basis| basis.entry.clone()), *reserved);
        let read_version = basis.as_ref().and_then(|basis| basis.version);
        let held = cx.store.version_of(key);
        // Write nothing if an unknown key stays without a value. Otherwise such updates would fill the store
        // with tombstones (`U7`).
        let is_unknown = held.is_none() && write.value.is_none() && write.fence.is_none();
        let is_skipped = self.experiment_disables(UpdateRule::WriteBack)
            && read.as_ref().map(|entry| &entry.value) == write.value.as_ref();
        if is_unknown || is_skipped {
            self.finish_round(cx.now.mono, key_hash, request);
            return WritePlan::Done(UpdateWritten::Yes);
        }
        // If a plain `set` or `delete` has written a higher version since the reservation, take a new
        // timestamp so that this write wins.
        let mut version = cx.store.ranking().mark(reserved, read_version);
        if held >= Some(version) || self.experiment_disables(UpdateRule::Reserve) {
            let stamp = cx.store.clock().issue(cx.now.wall);
            version = cx.store.ranking().mark(Version { stamp, ..reserved }, read_version);
        }
        // The value of an older history has arrived since the read, so the result is void (`S14`).
        if held < read_version && cx.view().outranks(held, read_version)
            || cx.view().outranks(held, Some(version))
        {
            return WritePlan::Done(UpdateWritten::LockLost);
        }
        WritePlan::Store {
            entry: build_updated_entry(cx.now, key, version, write, read.as_deref()),
            had_value: read.is_some(),
        }
    }

    /// Sends the entry that an update has stored to all live members, and waits for their acknowledgements.
    /// `planned` is the version in the [`WritePlan`].
    pub fn confirm_write(&mut self, cx: &UpdateContext<'_>, planned: Version, entry: Arc<Entry>) {
        let hasher = cx.member_table.hasher();
        let (key_hash, id) = (hasher.key_hash(&entry.key), hasher.entry_rumor(&entry));
        if let Some(round) = self.rounds.get_mut(&key_hash) {
            round.reserved = planned;
            let written = Some(entry.clone()).filter(|entry| !entry.tombstone);
            round.basis = Some(ObservedVersion { version: Some(entry.version), entry: written });
        }
        self.begin_stage(cx, key_hash, Stage::Confirming { entry, id });
    }

    /// Removes the update that runs under the lock `request`, whether it has finished or not.
    pub fn remove(&mut self, request: u64, key_hash: u64) {
        if self.round(key_hash, request).is_some() {
            self.rounds.remove(&key_hash);
        }
    }

    /// The update in progress for a key, if it runs under the lock `request`.
    fn round(&self, key_hash: u64, request: u64) -> Option<&Round> {
        self.rounds.get(&key_hash).filter(|round| round.request == request)
    }

    /// Issues a timestamp for an update's write, and reserves it on the other members (`U6`). The timestamp
    /// is higher than any that this member has seen.
    fn reserve(&mut self, cx: &mut UpdateContext<'_>, key_hash: u64) {
        let version = Version { stamp: cx.store.clock().issue(cx.now.wall), writer: cx.member_table.my_id() };
        self.reservations.reserve(cx.now.wall, key_hash, version);
        let Some(round) = self.rounds.get_mut(&key_hash) else { return };
        round.reserved = version;
        self.begin_stage(cx, key_hash, Stage::Reserving);
    }

    fn begin_stage(&mut self, cx: &UpdateContext<'_>, key_hash: u64, stage: Stage) {
        let Some(round) = self.rounds.get_mut(&key_hash) else { return };
        round.stage = stage;
        round.answers.clear();
        round.full_members.clear();
        round.progress = Progress::new(cx.now.mono);
        round.retry_after = cx.peers.response_timeout();
        if !self.try_advance_stage(cx, key_hash) {
            self.send_stage_requests(cx, key_hash, true);
        }
    }

    /// Sends the request of an update's current stage to the members that have not answered it, and schedules
    /// the retry.
    fn send_stage_requests(&mut self, cx: &UpdateContext<'_>, key_hash: u64, is_first: bool) {
        let Some(round) = self.rounds.get(&key_hash) else { return };
        let unanswered = self.unanswered_members(cx.view(), round);
        let reserve = || {
            let held = cx.store.version_of(&round.key);
            Message::Reserve { key_hash, stamp: round.reserved.stamp, held }
        };
        let offer = |entry| self.entry_or_announcement(entry, cx.member_table.hasher());
        let messages = match &round.stage {
            _ if !is_first && cx.queued_messages >= CONGESTED_QUEUE_LEN => Vec::new(),
            Stage::Prepared => Vec::new(),
            Stage::Reserving => vec![reserve()],
            // At first, only ask who has a large entry. Gossip announces it, so that members also fetch it
            // from each other.
            Stage::Confirming { entry, id } if is_first && !self.fits_datagram(entry) => {
                vec![Message::Poll(vec![*id])]
            }
            Stage::Confirming { entry, id } if is_first => vec![offer(entry), Message::Poll(vec![*id])],
            // Repeat the reservation too, for members that have joined since. A member with a full store
            // reports its rejection (NO_ROOM) only for a reserved write.
            Stage::Confirming { entry, id } => vec![reserve(), offer(entry), Message::Poll(vec![*id])],
        };
        for &to in &unanswered {
            for message in &messages {
                self.send(to, message.clone());
            }
        }
        let backoff = Backoff::new(Duration::ZERO, RETRY_INTERVAL_MAX.max(cx.peers.response_timeout()));
        let Some(round) = self.rounds.get_mut(&key_hash) else { return };
        round.awaited = unanswered.into_iter().collect();
        let retry_at = cx.now.mono + round.retry_after;
        (round.retry_at, round.retry_after) = (retry_at, backoff.next(round.retry_after));
        self.wake_at(retry_at);
    }

    /// Whether this entry is small enough to send in a datagram. Members fetch a larger one over a stream.
    pub fn fits_datagram(&self, entry: &Arc<Entry>) -> bool {
        message_bytes(&Message::entry(HOP_COLD, entry.clone())) <= self.max_payload
    }

    /// The message that delivers an entry to one member. If the entry is too large for a datagram, the
    /// message only announces its ID, and the member fetches it.
    fn entry_or_announcement(&self, entry: &Arc<Entry>, hasher: &RecordHasher) -> Message {
        if self.fits_datagram(entry) {
            return Message::entry(HOP_COLD, entry.clone());
        }
        Message::IHave { repair: false, large: true, ids: vec![hasher.entry_rumor(entry)] }
    }

    /// Moves an update to its next stage if all required members have answered (`U4`). Returns whether the
    /// stage ended.
    fn try_advance_stage(&mut self, cx: &UpdateContext<'_>, key_hash: u64) -> bool {
        let Some(round) = self.rounds.get(&key_hash) else { return false };
        let is_reading = matches!(round.stage, Stage::Reserving);
        if !self.is_stage_complete(cx.view(), round) || is_reading && cx.awaits_voters {
            return false;
        }
        let request = round.request;
        self.missing_values.resolve(key_hash);
        if !is_reading {
            self.finish_round(cx.now.mono, key_hash, request);
        } else if self.is_superseded(cx.view(), round) {
            self.abandon_round(key_hash);
        } else {
            self.actions.push_back(UpdateAction::ReadCompleted);
            self.begin_stage(cx, key_hash, Stage::Prepared);
            self.actions.push_back(UpdateAction::Advanced { request });
        }
        true
    }

    fn finish_round(&mut self, now: Mono, key_hash: u64, request: u64) {
        self.rounds.remove(&key_hash);
        self.start_idle_lock_timeout(now, request);
        self.actions.push_back(UpdateAction::Advanced { request });
    }

    fn record_answer(
        &mut self,
        cx: &UpdateContext<'_>,
        key_hash: u64,
        from: MemberId,
        held: Option<Version>,
    ) {
        let Some(round) = self.rounds.get_mut(&key_hash) else { return };
        if round.answers.insert(from, held).is_none() {
            self.stalls.record_answer(cx.now.mono, &mut round.progress);
        }
        round.awaited.remove(&from);
        if round.awaited.is_empty() {
            self.try_advance_stage(cx, key_hash);
        }
    }

    /// The key hashes of the updates that are due for a retry. The engine calls [`Updates::retry`] for each,
    /// and then [`Updates::finish_timeout`]. Separate calls let each retry see how full the previous ones
    /// have made the send queue.
    pub fn due_rounds(&self, now: Mono) -> Vec<u64> {
        self.rounds.iter().filter(|(_, round)| round.retry_at <= now).map(|(key_hash, _)| *key_hash).collect()
    }

    /// Repeats the unanswered requests of an update, and suspends the update if it has stalled. An update
    /// that has lost its lock is dropped instead.
    pub fn retry(&mut self, cx: &mut UpdateContext<'_>, key_hash: u64) {
        let Some(round) = self.rounds.get(&key_hash) else { return };
        let ignores_loss = self.experiment_disables(UpdateRule::HeldWrite)
            || self.experiment_disables(UpdateRule::HeldConfirm);
        if !cx.view().holds_lock(round.request) && !round.is_suspended && !ignores_loss {
            self.rounds.remove(&key_hash);
        } else if !self.try_advance_stage(cx, key_hash) {
            self.send_stage_requests(cx, key_hash, false);
            if !ignores_loss {
                self.suspend_if_stalled(cx, key_hash);
            }
        }
    }

    /// Revokes the update locks that their callers have left unused for too long, and sets the next deadline.
    pub fn finish_timeout(&mut self, now: Mono) {
        self.revoke_idle_locks(now);
        let retries = self.rounds.values().map(|round| round.retry_at);
        self.due = retries.chain(self.stalls.deadline()).min();
    }

    /// Handles RESERVE, with which the peer `from` begins an update: it reserves the timestamp `stamp` for
    /// its write, and asks for the key's newest version. `peer_version` is the version that the peer has.
    pub fn handle_reserve(
        &mut self,
        cx: &mut UpdateContext<'_>,
        from: MemberId,
        key_hash: u64,
        stamp: Stamp,
        peer_version: Option<Version>,
    ) {
        // Do not respond if the timestamp is too far in the future. This member would reject the write, so
        // the update must fail before it writes.
        if !cx.store.clock().observe(cx.now.wall, stamp) {
            return;
        }
        let highest = self.reservations.reserve(cx.now.wall, key_hash, Version { stamp, writer: from });
        let held = cx.store.version_at(key_hash);
        let is_newer = cx.view().outranks(held, peer_version);
        if is_newer
            && !self.experiment_disables(UpdateRule::Read)
            && let Some(entry) = cx.store.entry_at(key_hash)
        {
            self.send(from, self.entry_or_announcement(&entry, cx.member_table.hasher()));
        }
        // The peer may not know yet that its version is demoted (`S14`), and would continue from it. It repeats
        // the request once it has this member's entry.
        if is_newer && held < peer_version {
            return;
        }
        let rejected = self.rejected_version(cx.view(), key_hash);
        if let Some(version) = rejected {
            self.send(from, Message::NoRoom { key_hash, version });
        }
        self.send(from, Message::Reserved { key_hash, highest, held: rejected.or(held) });
    }

    /// Handles RESERVED, the response of the peer `from` to an update's reservation. `highest` is the highest
    /// version reserved for the key at that peer, and `held` is the version that the peer has.
    pub fn handle_reserved(
        &mut self,
        cx: &mut UpdateContext<'_>,
        from: MemberId,
        key_hash: u64,
        highest: Version,
        held: Option<Version>,
    ) {
        let Some(&Round { stage: Stage::Reserving, reserved, is_suspended, .. }) = self.rounds.get(&key_hash)
        else {
            return;
        };
        // Ignore the response to an earlier, lower reservation, because the version that it reports may be
        // outdated.
        if highest < reserved {
            return;
        }
        let newest = held.map_or(highest, |held| held.max(highest));
        if newest == reserved || self.experiment_disables(UpdateRule::Reserve) {
            self.record_answer(cx, key_hash, from, held);
        } else if cx.store.clock().observe(cx.now.wall, newest.stamp) {
            // The peer knows a higher version, so reserve again above it. A suspended update has no lock and
            // must not do that, because it would disturb the update that holds the lock.
            if is_suspended {
                self.record_answer(cx, key_hash, from, held);
            } else {
                self.reserve(cx, key_hash);
            }
        }
    }

    /// Handles the acknowledgement (SEEN) that the peer `from` has the entries with these IDs.
    pub fn handle_seen(&mut self, cx: &UpdateContext<'_>, from: MemberId, ids: &[RumorId]) {
        for seen in ids {
            let first = u64::from(seen.bucket) << 48;
            let bucket = self.rounds.range_mut(first..);
            let mut bucket =
                bucket.take_while(|(key_hash, _)| RecordHasher::bucket(**key_hash) == seen.bucket);
            let found =
                bucket.find(|(_, round)| matches!(round.stage, Stage::Confirming { id, .. } if id == *seen));
            if let Some((&key_hash, round)) = found {
                round.full_members.remove(&from);
                self.record_answer(cx, key_hash, from, None);
            }
        }
    }
}

/// Builds the entry that an update writes. `read` is the previous entry, whose expiry time may be kept.
fn build_updated_entry(
    now: Now,
    key: &[u8],
    version: Version,
    write: UpdateWrite,
    read: Option<&Entry>,
) -> Entry {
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
