//! Replication acknowledgements: counts the members that have a version of a key.
//!
//! While a caller waits, this member sends POLL to its peers. Those that have the version or a newer one
//! respond with SEEN. See `docs/protocol/queries.md`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::entry::{Entry, Key, Version};
use crate::member::MemberId;
use crate::metrics::MessagingMetrics;
use crate::output::{CallError, Event};
use crate::record::RumorId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{Mono, Now};
use crate::wire::{Message, POLLED_KEYS_MAX, PolledKey};

/// Maximum number of calls that wait concurrently for a write to replicate. Further calls are rejected.
pub const WAITERS_MAX: usize = 1_024;
/// Maximum number of acknowledgements that all waiting calls together may need. Further calls are rejected.
const AWAITED_ACKS_MAX: usize = 1 << 18;
/// Maximum number of acknowledgement requests (POLL) in a burst. With [`POLL_INTERVAL`], this allows at most
/// 500 in any second.
const POLL_BURST: u32 = 50;
/// Minimum time between acknowledgement requests (POLL) once [`POLL_BURST`] is used up.
const POLL_INTERVAL: Duration = Duration::from_micros(2_223);
/// If acknowledgements are still missing after one round of polling peers, the next round starts after this
/// delay.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Each round of polling asks this many more members than the number of acknowledgements still needed.
const EXTRA_POLLED_MEMBERS: usize = 3;
/// Estimated replication delay for each doubling of the cluster size, which sets the time between the first
/// two rounds of polling. The first round starts immediately, because a member that lacks the version
/// responds once the version arrives. The second round only recovers lost responses, so it waits until the
/// version has probably reached every member.
const REPLICATION_DELAY_PER_DOUBLING: Duration = Duration::from_millis(25);
/// Maximum number of acknowledgement requests from peers that are kept until the requested version arrives
/// here.
const PENDING_POLLS_MAX: usize = 1_024;
/// How long a peer's acknowledgement request is kept while the requested version has not arrived here.
const PENDING_POLL_TTL: Duration = Duration::from_secs(1);
/// When a wait for replication times out, it names at most this many of the members that did not acknowledge.
const MISSING_NAMES_MAX: usize = 10;
/// Maximum number of version IDs in one acknowledgement request (POLL).
const POLL_IDS_MAX: usize = 200;
/// Maximum number of newer versions of the awaited key that one waiting call remembers. Beyond this, the
/// oldest is evicted.
const NEWER_VERSIONS_POLLED_MAX: usize = 16;

/// An action that the engine executes for [`ReplicationAcks`].
#[derive(Clone, PartialEq, Debug)]
pub enum AckAction {
    /// Send an acknowledgement request (POLL or POLL_KEYS) in a datagram.
    Send { to: MemberId, message: Message },
    /// Emit an event to the user.
    Emit(Event),
}

/// The version of a key whose replication a caller is waiting for.
pub struct Target {
    pub key: Key,
    pub asked: PolledKey,
    /// The key's latest version, if the awaited one has been overwritten.
    pub newer: Option<RumorId>,
}

/// A call that waits for enough members to acknowledge a version.
struct Waiter {
    target: Target,
    /// Newer versions of the key that peers were also asked to acknowledge. A late acknowledgement of any of
    /// them still counts, even if the key has changed again.
    polled_newer: VecDeque<RumorId>,
    /// Number of acknowledgements needed from other members.
    wanted: usize,
    /// Members that have acknowledged the version.
    confirmed: BTreeSet<MemberId>,
    /// Members that have yet to be asked for an acknowledgement in the current round of polling.
    unpolled: BTreeSet<MemberId>,
    /// When the next round of polling peers begins.
    next_round: Mono,
    /// Time from the current round of polling to the next one.
    round_interval: Duration,
    /// Whether the first round of polling peers has started.
    has_polled: bool,
    /// When the wait times out.
    until: Mono,
}

impl Waiter {
    fn is_confirmed_by(&self, ids: &[RumorId]) -> bool {
        let Target { asked, newer, .. } = &self.target;
        ids.iter().any(|id| *id == asked.id() || Some(*id) == *newer || self.polled_newer.contains(id))
    }

    /// Returns the version IDs to ask a peer about: the awaited version, and the key's latest version if that
    /// is newer. Remembers the newer version, so that its acknowledgement counts.
    fn ids_to_poll(&mut self) -> impl Iterator<Item = RumorId> {
        if let Some(newer) = self.target.newer.filter(|newer| self.polled_newer.back() != Some(newer)) {
            if self.polled_newer.len() == NEWER_VERSIONS_POLLED_MAX {
                self.polled_newer.pop_front();
            }
            self.polled_newer.push_back(newer);
        }
        [self.target.asked.id()].into_iter().chain(self.target.newer)
    }

    /// Names of up to [`MISSING_NAMES_MAX`] live members that have not acknowledged.
    fn missing_member_names(&self, roster: &Roster) -> Vec<Arc<str>> {
        let is_missing = |id: MemberId| id != roster.my_id() && !self.confirmed.contains(&id);
        let missing = roster.live_profiles().filter(|profile| is_missing(profile.id));
        missing.take(MISSING_NAMES_MAX).map(|profile| profile.name.clone()).collect()
    }

    fn deadline(&self, send_at: Mono) -> Mono {
        self.until.min(if self.unpolled.is_empty() { self.next_round } else { send_at })
    }
}

/// Tracks replication acknowledgements in both directions: local calls that wait for them, and peers'
/// requests for versions that have not arrived here yet.
#[derive(Default)]
pub struct ReplicationAcks {
    actions: VecDeque<AckAction>,
    waiters: BTreeMap<u64, Waiter>,
    next_number: u64,
    /// Total number of acknowledgements that all waiting calls need.
    awaited: usize,
    /// Versions that this member lacks, each with the peers that asked for its acknowledgement.
    pending_polls: BTreeMap<RumorId, BTreeSet<MemberId>>,
    /// The requests in `pending_polls` in arrival order, for expiring them.
    pending_by_time: VecDeque<(Mono, RumorId, MemberId)>,
    /// Peers' requests (POLL_KEYS) to acknowledge a key once it has at least a given version here. Maps (key
    /// hash, requester, version ID) to the requested version and the request's arrival time.
    pending_key_polls: BTreeMap<(u64, MemberId, RumorId), (Version, Mono)>,
    /// Token bucket: the number of POLLs that may be sent now.
    tokens: u32,
    tokens_at: Mono,
    /// The key in `waiters` of the call whose peers are polled next. Calls are served in round-robin order.
    turn: u64,
    /// How many POLLs were sent, and how many members confirmed a version.
    pub metrics: MessagingMetrics,
}

impl ReplicationAcks {
    pub fn new(now: Now) -> ReplicationAcks {
        ReplicationAcks { tokens: POLL_BURST, tokens_at: now.mono, ..ReplicationAcks::default() }
    }

    /// Starts waiting until `wanted` other members have the version `target` or a newer one. Returns the
    /// number that identifies this wait in [`Event::Confirmed`]. `age` is the version's age by the local wall
    /// clock.
    ///
    /// # Errors
    /// [`CallError::TooMany`] if too many calls are waiting already.
    pub fn wait(
        &mut self,
        now: Now,
        target: Target,
        wanted: usize,
        age: Duration,
        timeout: Duration,
        roster: &Roster,
    ) -> Result<u64, CallError> {
        if self.awaited + wanted > AWAITED_ACKS_MAX {
            return Err(CallError::TooMany { what: "awaited acknowledgements", max: AWAITED_ACKS_MAX });
        }
        if self.waiters.len() >= WAITERS_MAX {
            return Err(CallError::TooMany { what: "calls waiting for acknowledgements", max: WAITERS_MAX });
        }
        let number = self.next_number;
        self.next_number += 1;
        self.awaited += wanted;
        let doublings = usize::BITS - roster.live_count().leading_zeros();
        let arrives = (REPLICATION_DELAY_PER_DOUBLING * doublings).saturating_sub(age);
        let round_interval = if arrives.is_zero() { ROUND_INTERVAL } else { arrives };
        let waiter = Waiter {
            target,
            polled_newer: VecDeque::new(),
            wanted,
            confirmed: BTreeSet::new(),
            unpolled: BTreeSet::new(),
            next_round: now.mono,
            round_interval,
            has_polled: false,
            until: now.mono + timeout,
        };
        self.waiters.insert(number, waiter);
        self.finish_if_done(number);
        Ok(number)
    }

    /// Names of some live members that have not acknowledged the version of a wait.
    pub fn missing(&self, number: u64, roster: &Roster) -> Vec<Arc<str>> {
        self.waiters.get(&number).map_or(Vec::new(), |waiter| waiter.missing_member_names(roster))
    }

    /// Cancels a wait without emitting an event.
    pub fn cancel(&mut self, number: u64) {
        self.remove(number);
    }

    fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&number)?;
        self.awaited -= waiter.wanted;
        Some(waiter)
    }

    fn finish_if_done(&mut self, number: u64) {
        if self.waiters.get(&number).is_some_and(|w| w.confirmed.len() >= w.wanted) {
            self.finish(number, Vec::new());
        }
    }

    /// Stops polling a member that left, died or restarted. Calls keep waiting even if too few members
    /// remain, because a replacement member can still acknowledge.
    pub fn handle_gone(&mut self, id: MemberId) {
        for waiter in self.waiters.values_mut() {
            waiter.unpolled.remove(&id);
        }
    }

    fn finish(&mut self, number: u64, missing: Vec<Arc<str>>) {
        if let Some(waiter) = self.remove(number) {
            let (count, of) = (waiter.confirmed.len() as u64, waiter.wanted as u64);
            self.actions.push_back(AckAction::Emit(Event::Confirmed { waiter: number, count, of, missing }));
        }
    }

    /// Handles an entry that was written or merged here. If calls are waiting for an older version of its
    /// key, an acknowledgement of this newer version now counts for them too. `outranks` is whether the entry
    /// wins against a version.
    pub fn handle_changed(
        &mut self,
        entry: &Entry,
        outranks: impl Fn(Version) -> bool,
        id: impl Fn() -> RumorId,
    ) {
        let targets = self.waiters.values_mut().map(|waiter| &mut waiter.target);
        let mut newer = None;
        for target in targets.filter(|target| target.key == entry.key && outranks(target.asked.version)) {
            target.newer = Some(*newer.get_or_insert_with(&id));
        }
    }

    /// Records that `to` asked for acknowledgements of versions that this member lacks, so that this member
    /// can respond when they arrive.
    pub fn record_query(&mut self, now: Mono, to: MemberId, ids: impl Iterator<Item = RumorId>) {
        for id in ids {
            if self.pending_polls.entry(id).or_default().insert(to) {
                self.pending_by_time.push_back((now, id, to));
            }
        }
        while self.pending_by_time.len() > PENDING_POLLS_MAX
            || self.pending_by_time.front().is_some_and(|(since, ..)| *since + PENDING_POLL_TTL <= now)
        {
            let Some((_, id, to)) = self.pending_by_time.pop_front() else { return };
            if let Some(pending_polls) = self.pending_polls.get_mut(&id) {
                pending_polls.remove(&to);
                if pending_polls.is_empty() {
                    self.pending_polls.remove(&id);
                }
            }
        }
    }

    /// Records that `to` polled for keys that are outdated here, so that this member can respond when a
    /// recent enough version arrives.
    pub fn record_key_query(&mut self, now: Mono, to: MemberId, keys: &[PolledKey]) {
        self.pending_key_polls.retain(|_, (_, since)| *since + PENDING_POLL_TTL > now);
        for key in keys.iter().take(PENDING_POLLS_MAX.saturating_sub(self.pending_key_polls.len())) {
            self.pending_key_polls.insert((key.key_hash, to, key.id()), (key.version, now));
        }
    }

    /// Whether any peer is waiting for this member to acknowledge a version that has not arrived yet.
    pub fn has_pending_polls(&self) -> bool {
        !self.pending_polls.is_empty() || !self.pending_key_polls.is_empty()
    }

    /// Removes the pending requests for this key whose version a newly arrived entry `satisfies`. Returns each
    /// requester with the version ID to acknowledge.
    pub fn take_key_requesters(
        &mut self,
        key_hash: u64,
        satisfies: impl Fn(Version) -> bool,
    ) -> Vec<(MemberId, RumorId)> {
        let first = (key_hash, MemberId(0), RumorId { bucket: 0, tag: 0 });
        let of_key = self.pending_key_polls.range(first..).take_while(|((hash, ..), _)| *hash == key_hash);
        let answered: Vec<(MemberId, RumorId)> =
            of_key.filter(|(_, (asked, _))| satisfies(*asked)).map(|((_, to, id), _)| (*to, *id)).collect();
        for (to, id) in &answered {
            self.pending_key_polls.remove(&(key_hash, *to, *id));
        }
        answered
    }

    /// Removes the pending acknowledgement requests for a newly arrived version, and returns their senders.
    pub fn take_requesters(&mut self, id: RumorId) -> BTreeSet<MemberId> {
        self.pending_polls.remove(&id).unwrap_or_default()
    }

    /// Handles a SEEN message, with which `from` acknowledges that it has the versions `ids`.
    pub fn handle_seen(&mut self, from: MemberId, ids: &[RumorId]) {
        let mut done = Vec::new();
        let seen = &mut self.metrics.seen_received;
        for (&number, waiter) in &mut self.waiters {
            if waiter.is_confirmed_by(ids) && waiter.confirmed.insert(from) {
                *seen += 1;
                waiter.unpolled.remove(&from);
                done.push(number);
            }
        }
        for number in done {
            self.finish_if_done(number);
        }
    }

    fn next_poll_at(&self) -> Mono {
        if self.tokens > 0 { self.tokens_at } else { self.tokens_at + POLL_INTERVAL }
    }

    /// When [`ReplicationAcks::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let send_at = self.next_poll_at();
        self.waiters.values().map(|w| w.deadline(send_at)).min().unwrap_or(Mono::FAR)
    }

    /// Fails the waiting calls that have timed out, and asks peers for missing acknowledgements as far as the
    /// rate limit allows.
    pub fn handle_timeout(&mut self, now: Now, roster: &Roster, rng: &mut Rng) {
        let gained = now.mono.since(self.tokens_at).as_nanos() / POLL_INTERVAL.as_nanos();
        let gained = u32::try_from(gained).unwrap_or(u32::MAX);
        self.tokens = self.tokens.saturating_add(gained).min(POLL_BURST);
        self.tokens_at =
            if self.tokens == POLL_BURST { now.mono } else { self.tokens_at + POLL_INTERVAL * gained };
        let over: Vec<u64> =
            self.waiters.iter().filter(|(_, w)| w.until <= now.mono).map(|(number, _)| *number).collect();
        for number in over {
            let missing =
                self.waiters.get(&number).map_or(Vec::new(), |waiter| waiter.missing_member_names(roster));
            self.finish(number, missing);
        }
        for waiter in self.waiters.values_mut() {
            if !waiter.unpolled.is_empty() || waiter.next_round > now.mono {
                continue;
            }
            if waiter.has_polled {
                waiter.round_interval = ROUND_INTERVAL;
            }
            waiter.has_polled = true;
            waiter.next_round = now.mono + waiter.round_interval;
            let confirmed = &waiter.confirmed;
            let missing = waiter.wanted.saturating_sub(confirmed.len());
            let others = roster.pick(rng, missing + EXTRA_POLLED_MEMBERS, |id| !confirmed.contains(&id));
            waiter.unpolled = others.into_iter().filter(|id| roster.is_live(*id)).collect();
        }
        while self.tokens > 0 {
            let Some((to, ids, keys)) = self.next_poll(now.mono) else { break };
            self.tokens -= 1;
            self.metrics.polls_sent += 1;
            self.actions.push_back(AckAction::Send { to, message: Message::Poll(ids) });
            for keys in keys.chunks(POLLED_KEYS_MAX) {
                self.actions.push_back(AckAction::Send { to, message: Message::PollKeys(keys.to_vec()) });
            }
        }
    }

    /// Picks the next member to ask for acknowledgements. Returns the member, the version IDs that any
    /// waiting call needs from it, and the keys whose awaited version has since been overwritten.
    fn next_poll(&mut self, now: Mono) -> Option<(MemberId, Vec<RumorId>, Vec<PolledKey>)> {
        let has_round = |(number, w): (&u64, &Waiter)| w.unpolled.first().map(|to| (*number, *to));
        let turn = self.waiters.range(self.turn..).find_map(has_round);
        let (number, to) = turn.or_else(|| self.waiters.iter().find_map(has_round))?;
        self.turn = number + 1;
        let mut ids: Vec<RumorId> = Vec::new();
        let mut keys = Vec::new();
        let mut is_full = false;
        for waiter in self.waiters.values_mut() {
            if is_full || !waiter.unpolled.contains(&to) {
                continue;
            }
            is_full = ids.len() + 1 + usize::from(waiter.target.newer.is_some()) > POLL_IDS_MAX;
            if is_full {
                continue;
            }
            waiter.unpolled.remove(&to);
            waiter.next_round = now + waiter.round_interval;
            ids.extend(waiter.ids_to_poll().filter(|id| !ids.contains(id)).collect::<Vec<_>>());
            if waiter.target.newer.is_some() && !keys.contains(&waiter.target.asked) {
                keys.push(waiter.target.asked);
            }
        }
        Some((to, ids, keys))
    }

    pub fn poll_action(&mut self) -> Option<AckAction> {
        self.actions.pop_front()
    }

    /// The number of calls that are waiting for acknowledgements.
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Whether no call is waiting for acknowledgements.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }
}
