//! Replication acknowledgements: counts the members that have a version of a key.
//!
//! While a caller waits, this member sends POLL to its peers. Those that have the version or a newer one
//! respond with SEEN. See `docs/protocol/messaging.md#queries`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::Term;

use crate::rng::Rng;
use crate::shared::entry::{Key, Version};
use crate::shared::member::{MemberId, Profile};
use crate::shared::member_table::MemberTable;
use crate::shared::metrics::MessagingMetrics;
use crate::shared::output::{CallError, Event};
use crate::shared::record::RumorId;
use crate::shared::wire::{Message, POLLED_KEYS_MAX, PolledKey};
use crate::tables::Timed;
use crate::time::{Mono, Now};

/// Maximum number of calls that wait concurrently for a write to replicate. Further calls are rejected.
/// It holds 5,000 calls a second until a lost host is declared dead.
pub const WAITERS_MAX: usize = 65_536;
/// As the number of wanted acknowledgements: all live peers, including those that join during the wait.
const ALL_PEERS: usize = u32::MAX as usize;
/// Maximum number of acknowledgements that all waiting calls together may need. Further calls are rejected.
const AWAITED_ACKS_MAX: usize = 1 << 20;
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
    /// The request of the lock under which the version was written. A quorum of the voters must then have it too.
    pub lock: Option<u64>,
}

/// A call that waits for enough members to acknowledge a version.
struct Waiter {
    target: Target,
    /// Newer versions of the key that peers were also asked to acknowledge. A late acknowledgement of any of
    /// them still counts, even if the key has changed again.
    polled_newer: VecDeque<RumorId>,
    /// Number of acknowledgements needed from other members, or [`ALL_PEERS`].
    wanted: usize,
    /// This call's share of [`AWAITED_ACKS_MAX`].
    reserved: usize,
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
    /// The live peers that have not acknowledged.
    fn missing<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = &'a Profile> {
        member_table
            .live_profiles()
            .filter(|peer| peer.id != member_table.my_id() && !self.confirmed.contains(&peer.id))
    }

    fn missing_member_names(&self, member_table: &MemberTable) -> Vec<Arc<str>> {
        self.missing(member_table).take(MISSING_NAMES_MAX).map(|profile| profile.name.clone()).collect()
    }

    /// The term whose voters this call still needs for a quorum.
    fn awaited_quorum<'a>(&self, member_table: &MemberTable, term: Option<&'a Term>) -> Option<&'a Term> {
        let has_version = |id| id == member_table.my_id() || self.confirmed.contains(&id);
        term.filter(|term| self.target.lock.is_some() && !term.is_quorum(&BTreeSet::new(), has_version))
    }

    /// The voters that are not live and have not acknowledged, while this call needs a quorum.
    fn unreachable_voters(&self, member_table: &MemberTable, term: Option<&Term>) -> Vec<MemberId> {
        let voters =
            self.awaited_quorum(member_table, term).into_iter().flat_map(|term| &term.voters).copied();
        voters
            .filter(|id| {
                *id != member_table.my_id() && !member_table.is_live(*id) && !self.confirmed.contains(id)
            })
            .collect()
    }

    fn is_done(&self, member_table: &MemberTable, term: Option<&Term>) -> bool {
        self.confirmed.len() >= needed(self.wanted, member_table)
            && self.awaited_quorum(member_table, term).is_none()
            && (self.wanted != ALL_PEERS || self.missing(member_table).next().is_none())
    }

    /// The number of acknowledgements that count, and the number needed.
    fn progress(&self, member_table: &MemberTable) -> (usize, usize) {
        let counts = |id: &&MemberId| self.wanted != ALL_PEERS || member_table.is_live(**id);
        (self.confirmed.iter().filter(counts).count(), needed(self.wanted, member_table))
    }

    fn deadline(&self) -> Mono {
        if self.unpolled.is_empty() { self.until.min(self.next_round) } else { self.until }
    }
}

fn needed(wanted: usize, member_table: &MemberTable) -> usize {
    // A leaving member can still write, but is no longer live.
    if wanted == ALL_PEERS {
        member_table.live_count() - usize::from(member_table.is_live(member_table.my_id()))
    } else {
        wanted
    }
}

/// The numbers of the calls that an index lists under `key`, oldest first.
fn listed<K: Ord + Copy>(index: &BTreeSet<(K, u64)>, key: K) -> impl Iterator<Item = u64> + '_ {
    index.range((key, 0)..=(key, u64::MAX)).map(|(_, number)| *number)
}

/// Tracks replication acknowledgements in both directions: local calls that wait for them, and peers'
/// requests for versions that have not arrived here yet.
#[derive(Default)]
pub struct ReplicationAcks {
    actions: VecDeque<AckAction>,
    /// Thousands of calls wait beside a lost host, so no datagram or timer may scan them.
    waiters: Timed<u64, Waiter>,
    /// The calls that an acknowledgement of each version ID confirms.
    by_version: BTreeSet<(RumorId, u64)>,
    /// The calls that have yet to poll each member in their current round.
    by_unpolled: BTreeSet<(MemberId, u64)>,
    /// The calls under each lock request.
    by_lock: BTreeSet<(u64, u64)>,
    /// The voters for the calls under a lock.
    term: Option<Term>,
    /// The calls that have yet to poll any member in their current round.
    polling: BTreeSet<u64>,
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
        member_table: &MemberTable,
    ) -> Result<u64, CallError> {
        let reserved = needed(wanted, member_table);
        if self.awaited + reserved > AWAITED_ACKS_MAX {
            return Err(CallError::TooMany { what: "awaited acknowledgements", max: AWAITED_ACKS_MAX });
        }
        if self.waiters.len() >= WAITERS_MAX {
            return Err(CallError::TooMany { what: "calls waiting for acknowledgements", max: WAITERS_MAX });
        }
        let number = self.next_number;
        self.next_number += 1;
        self.awaited += reserved;
        let doublings = usize::BITS - member_table.live_count().leading_zeros();
        let arrives = (REPLICATION_DELAY_PER_DOUBLING * doublings).saturating_sub(age);
        let round_interval = if arrives.is_zero() { ROUND_INTERVAL } else { arrives };
        let waiter = Waiter {
            target,
            polled_newer: VecDeque::new(),
            wanted,
            reserved,
            confirmed: BTreeSet::new(),
            unpolled: BTreeSet::new(),
            next_round: now.mono,
            round_interval,
            has_polled: false,
            until: now.mono + timeout,
        };
        self.by_version.insert((waiter.target.asked.id(), number));
        self.by_lock.extend(waiter.target.lock.map(|lock| (lock, number)));
        self.waiters.insert(number, now.mono, waiter);
        self.review(number, member_table);
        Ok(number)
    }

    /// Names of some live members that have not acknowledged the version of a wait.
    pub fn missing(&self, number: u64, member_table: &MemberTable) -> Vec<Arc<str>> {
        self.waiters.get(&number).map_or(Vec::new(), |waiter| waiter.missing_member_names(member_table))
    }

    /// Cancels a wait without emitting an event.
    pub fn cancel(&mut self, number: u64) {
        self.remove(number);
    }

    fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&number)?;
        self.awaited -= waiter.reserved;
        self.polling.remove(&number);
        if let Some(lock) = waiter.target.lock {
            self.by_lock.remove(&(lock, number));
        }
        for id in waiter.polled_newer.iter().chain([&waiter.target.asked.id()]) {
            self.by_version.remove(&(*id, number));
        }
        for member in &waiter.unpolled {
            self.by_unpolled.remove(&(*member, number));
        }
        Some(waiter)
    }

    /// Finishes a call that has its acknowledgements, or else schedules its next step.
    fn review(&mut self, number: u64, member_table: &MemberTable) {
        match self.waiters.get(&number) {
            Some(waiter) if waiter.is_done(member_table, self.term.as_ref()) => {
                self.finish(number, member_table)
            }
            Some(waiter) => self.waiters.set_due(number, waiter.deadline()),
            None => {}
        }
    }

    /// Takes a member out of a call's current round.
    fn skip_in_round(&mut self, number: u64, member: MemberId) {
        let Some(waiter) = self.waiters.get_mut(&number) else { return };
        self.by_unpolled.remove(&(member, number));
        if waiter.unpolled.remove(&member) && waiter.unpolled.is_empty() {
            self.polling.remove(&number);
        }
    }

    /// Stops polling a member that left, died or restarted. Calls for a number of members keep waiting even if
    /// too few remain, because a replacement member can still acknowledge.
    pub fn handle_gone(&mut self, id: MemberId) {
        for number in self.waiters.iter().map(|(number, _)| *number).collect::<Vec<_>>() {
            self.skip_in_round(number, id);
            // The timer reviews the call, by when the member table also has the member's successor.
            self.waiters.set_due(number, self.tokens_at);
        }
    }

    /// Sets the term whose voters must acknowledge the writes under a lock.
    pub fn set_term(&mut self, term: Option<&Term>) {
        if self.term.as_ref() != term {
            self.term = term.cloned();
        }
    }

    /// Fails the calls under a lost lock that have no quorum, because the next holder may miss their writes.
    pub fn handle_lock_lost(&mut self, lock: u64, member_table: &MemberTable) {
        for number in listed(&self.by_lock, lock).collect::<Vec<_>>() {
            let waiter = self.waiters.get(&number);
            if waiter.is_some_and(|waiter| waiter.awaited_quorum(member_table, self.term.as_ref()).is_some())
            {
                self.finish(number, member_table);
            }
        }
    }

    fn finish(&mut self, number: u64, member_table: &MemberTable) {
        let Some(waiter) = self.remove(number) else { return };
        let (count, of) = waiter.progress(member_table);
        let voters = waiter.unreachable_voters(member_table, self.term.as_ref());
        let of = of + voters.len();
        let mut missing = if count < of { waiter.missing_member_names(member_table) } else { Vec::new() };
        missing
            .extend(voters.iter().filter_map(|id| member_table.profile(*id)).map(|voter| voter.name.clone()));
        missing.truncate(MISSING_NAMES_MAX);
        let event = Event::Confirmed { waiter: number, count: count as u64, of: of as u64, missing };
        self.actions.push_back(AckAction::Emit(event));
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
    pub fn handle_seen(&mut self, from: MemberId, ids: &[RumorId], member_table: &MemberTable) {
        for id in ids {
            for number in listed(&self.by_version, *id).collect::<Vec<_>>() {
                if self.waiters.get_mut(&number).is_some_and(|waiter| waiter.confirmed.insert(from)) {
                    self.metrics.seen_received += 1;
                    self.skip_in_round(number, from);
                    self.review(number, member_table);
                }
            }
        }
    }

    fn next_poll_at(&self) -> Mono {
        if self.tokens > 0 { self.tokens_at } else { self.tokens_at + POLL_INTERVAL }
    }

    /// When [`ReplicationAcks::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        self.waiters.deadline().min(if self.polling.is_empty() { Mono::FAR } else { self.next_poll_at() })
    }

    /// Fails the waiting calls that have timed out, and asks peers for missing acknowledgements as far as the
    /// rate limit allows. `newer` returns a key's latest version, if the awaited one has been overwritten.
    pub fn handle_timeout(
        &mut self,
        now: Now,
        member_table: &MemberTable,
        rng: &mut Rng,
        newer: impl Fn(&Target) -> Option<RumorId>,
    ) {
        let gained = now.mono.since(self.tokens_at).as_nanos() / POLL_INTERVAL.as_nanos();
        let gained = u32::try_from(gained).unwrap_or(u32::MAX);
        self.tokens = self.tokens.saturating_add(gained).min(POLL_BURST);
        self.tokens_at =
            if self.tokens == POLL_BURST { now.mono } else { self.tokens_at + POLL_INTERVAL * gained };
        while let Some(number) = self.waiters.next_due(now.mono) {
            if self.waiters.get(&number).is_some_and(|waiter| waiter.until <= now.mono) {
                self.finish(number, member_table);
            } else {
                self.start_round_if_due(now.mono, number, member_table, rng);
                self.review(number, member_table);
            }
        }
        while self.tokens > 0 {
            let Some(to) = self.next_polled_member() else { break };
            self.tokens -= 1;
            self.poll(now.mono, to, member_table, &newer);
        }
    }

    fn start_round_if_due(&mut self, now: Mono, number: u64, member_table: &MemberTable, rng: &mut Rng) {
        let Some(waiter) = self.waiters.get_mut(&number).filter(|waiter| waiter.deadline() <= now) else {
            return;
        };
        if waiter.has_polled {
            waiter.round_interval = ROUND_INTERVAL;
        }
        waiter.has_polled = true;
        waiter.next_round = now + waiter.round_interval;
        let (count, of) = waiter.progress(member_table);
        let others = member_table
            .pick(rng, of.saturating_sub(count) + EXTRA_POLLED_MEMBERS, |id| !waiter.confirmed.contains(&id));
        for id in others.into_iter().filter(|id| member_table.is_live(*id)) {
            waiter.unpolled.insert(id);
            self.by_unpolled.insert((id, number));
            self.polling.insert(number);
        }
    }

    fn next_polled_member(&mut self) -> Option<MemberId> {
        let number = *self.polling.range(self.turn..).next().or(self.polling.first())?;
        self.turn = number + 1;
        self.waiters.get(&number)?.unpolled.first().copied()
    }

    /// Polls a member for as many calls as fit in one message.
    fn poll(
        &mut self,
        now: Mono,
        to: MemberId,
        member_table: &MemberTable,
        newer: impl Fn(&Target) -> Option<RumorId>,
    ) {
        let mut ids = BTreeSet::new();
        let mut keys = Vec::new();
        // A call adds up to two IDs.
        while ids.len() + 2 <= POLL_IDS_MAX {
            let Some(number) = listed(&self.by_unpolled, to).next() else { break };
            let Some(waiter) = self.waiters.get_mut(&number) else { break };
            waiter.next_round = now + waiter.round_interval;
            let is_first = ids.insert(waiter.target.asked.id());
            if let Some(newer) = newer(&waiter.target) {
                ids.insert(newer);
                if is_first {
                    keys.push(waiter.target.asked);
                }
                if self.by_version.insert((newer, number)) {
                    waiter.polled_newer.push_back(newer);
                }
                if waiter.polled_newer.len() > NEWER_VERSIONS_POLLED_MAX
                    && let Some(oldest) = waiter.polled_newer.pop_front()
                {
                    self.by_version.remove(&(oldest, number));
                }
            }
            self.skip_in_round(number, to);
            self.review(number, member_table);
        }
        self.metrics.polls_sent += 1;
        self.actions.push_back(AckAction::Send { to, message: Message::Poll(ids.into_iter().collect()) });
        for keys in keys.chunks(POLLED_KEYS_MAX) {
            self.actions.push_back(AckAction::Send { to, message: Message::PollKeys(keys.to_vec()) });
        }
    }

    pub fn poll_action(&mut self) -> Option<AckAction> {
        self.actions.pop_front()
    }

    /// The number of calls that are waiting for acknowledgements.
    pub fn len(&self) -> usize {
        self.waiters.len()
    }
}
