//! The client role: the locks that this member holds or waits for. No other record of a lock survives a
//! failover, so a new coordinator asks the holders for their locks (`L9`).
//!
//! A holder counts its session lease from the time it sent a message, not from the ack. A slow ack can
//! therefore only expire a lock early (`L6`).

use std::collections::BTreeSet;

use hearsay_base::{MemberId, RoundTrip};

use super::Locks;
use crate::message::Body;
use crate::requests::{Request, RequestState, RequestTable};
use crate::token_history::TokenHistory;
use crate::types::*;

/// A coordinator that does not respond within this time is reported to the voters.
const COORDINATOR_SILENCE_TIMEOUT: Time = 400 * MS;
/// Maximum number of members to notify that the coordinator is not responding: the voters and one random
/// peer.
const SILENCE_REPORT_RECIPIENTS_MAX: usize = VOTERS_MAX + 1;
/// How many times per `blocked_max` the event loop must call [`Locks::report_event_loop`].
const EVENT_LOOP_REPORTS_PER_TIMEOUT: Time = 8;
/// A try-lock (a request with a timeout of zero) fails after this time if no coordinator has responded.
/// Distant voters get the round trips of a bootstrap or a failover.
const TRY_LOCK_TIMEOUT: Time = 5 * SECOND;
/// How long after it has met its first peer a member delays its first request for liveness connections (`L26`).
const WITNESS_TIMEOUT: Time = SECOND;
/// Maximum unacknowledged requests and releases in flight to a near coordinator. Thousands, with their retries,
/// would queue ahead of the messages that renew its lease.
const SEND_WINDOW: usize = 512;

/// The first request number of a process: 20 bits of its random ID. A grant that was in flight to an earlier process
/// at the same address then matches no request, even if both were equally old (`L10`).
pub fn first_request(id: MemberId) -> u64 {
    1 + (id.0 >> 44)
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Client {
    pub next: u64,
    pub requests: RequestTable,
    /// When this member's session lease, and with it all its locks, expires unless the coordinator extends
    /// it.
    pub held_until: Time,
    /// Timestamp of the newest message to the coordinator. Timestamps increase strictly.
    pub last_timestamp: Time,
    /// Timestamp of the first message to any coordinator; 0 before it.
    first_timestamp: Time,
    /// The coordinator's record of this member's requests may be outdated, so the member must send the full list
    /// (SYNC).
    pub needs_sync: bool,
    /// Timestamp of the last full list of requests (SYNC). Retries do not advance it, because the ack of the
    /// first try may take longer than the retry interval.
    pub synced_at: Time,
    /// The last full list of requests (SYNC) is unacknowledged and not outdated, so the next one is a retry.
    pub is_sync_pending: bool,
    /// Number of the first request that was made after the full list of requests (SYNC) of `synced_at`.
    pub first_request_after_sync: u64,
    /// When the full list of requests (SYNC) was last sent; 0 if that list is outdated and must be sent again
    /// immediately.
    pub sync_sent_at: Time,
    /// When this member last sent the coordinator the checksum or the full list of its requests. Also reset
    /// when a member without requests makes a new one.
    pub checksum_sent_at: Time,
    /// When this member last renewed its session lease, by sending a heartbeat (BEAT) or by being granted a
    /// lock.
    pub beat_at: Time,
    /// The coordinator has not acknowledged the last session heartbeat (BEAT) yet.
    pub is_beat_pending: bool,
    /// Send time of the oldest message to which the coordinator has not responded; `None` if there is none.
    pub unanswered_since: Option<Time>,
    /// When the coordinator last responded to a probe; see [`Locks::is_coordinator_inaudible`].
    probe_answered_at: Time,
    /// When the coordinator's silence was last reported to the voters.
    pub silence_reported_at: Time,
    /// When the last message from the coordinator arrived.
    pub received_at: Time,
    /// When the application's event loop last ran (`L21`).
    pub event_loop_seen_at: Time,
    pub token_history: TokenHistory,
    /// This member has changed groups, and the new coordinator has not received `token_history` yet.
    pub must_send_history: bool,
    /// When this member stops waiting for its first liveness connections; `None` until one is expected.
    witnesses_due: Option<Time>,
    is_unwitnessed: bool,
}

impl Client {
    /// `next` is the first request number. A process that takes a new member ID keeps counting, so numbers
    /// are never reused.
    pub fn new(next: u64) -> Client {
        Client { next: next.max(1), ..Client::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.requests.all.is_empty()
    }

    pub fn holds_any_lock(&self) -> bool {
        !self.requests.held.is_empty()
    }

    pub fn is_done(&self) -> bool {
        self.is_empty() && !self.needs_sync
    }

    pub fn is_waiting(&self) -> bool {
        !self.requests.waiting.is_empty()
    }

    /// The numbers of the requests that are waiting for a grant.
    pub fn waiting(&self) -> Vec<u64> {
        self.requests.waiting.iter().map(|(_, id)| *id).collect()
    }

    pub fn next_timestamp(&mut self, now: Time) -> Time {
        self.last_timestamp = now.max(self.last_timestamp + 1);
        if self.first_timestamp == 0 {
            self.first_timestamp = self.last_timestamp;
        }
        self.last_timestamp
    }

    /// Whether a SYNC is in flight whose list of requests is not outdated.
    fn awaits_sync_ack(&self) -> bool {
        self.is_sync_pending && self.sync_sent_at > 0
    }

    /// Whether a response that repeats the timestamp `at` can be for this process. One for an earlier process at
    /// the same address has that process's clock (`L10`).
    fn may_have_sent(&self, at: Time) -> bool {
        (self.first_timestamp..=self.last_timestamp).contains(&at)
    }
}

impl Locks {
    /// Requests a lock. [`LockEvent::Granted`] or [`LockEvent::Refused`] follows, at the latest after
    /// `timeout`. A timeout of zero is a try-lock, which fails if the lock is held. Returns `None` if this
    /// member already has [`REQUESTS_MAX`] requests.
    pub fn lock(&mut self, now: Time, key: LockKey, timeout: Time) -> Option<u64> {
        self.begin_input(now);
        if self.client.requests.all.len() >= REQUESTS_MAX {
            return None;
        }
        let id = self.client.next;
        self.client.next += 1;
        self.client.event_loop_seen_at = self.now;
        if self.client.is_empty() {
            self.client.checksum_sent_at = self.now;
            // After this long without contact, the coordinator may have dropped this member's session.
            self.client.needs_sync |= self.now >= self.client.received_at + self.agreed_times().session;
        }
        let is_try_lock = timeout == 0;
        let timeout = if is_try_lock { self.voter_timeout(TRY_LOCK_TIMEOUT, 12) } else { timeout };
        let until = self.now.saturating_add(timeout);
        let state = RequestState::Waiting { queued: false };
        let request = Request { key, state, until, is_try_lock, holder: None, resend_at: 0, tries: 0 };
        self.client.requests.put(id, request);
        self.run_until_idle();
        Some(id)
    }

    /// Reports whether this member lacks the liveness connections through which peers would witness its exit.
    /// Its first request waits for them, because a crash would otherwise block the lock for a whole lease (`L26`).
    /// `is_unwitnessed` is called only while its result matters.
    pub fn set_unwitnessed(&mut self, now: Time, is_unwitnessed: impl FnOnce() -> bool) {
        let client = &mut self.client;
        client.is_unwitnessed = client.witnesses_due.is_none_or(|due| now < due) && is_unwitnessed();
        if client.is_unwitnessed {
            client.witnesses_due.get_or_insert(now + WITNESS_TIMEOUT);
        }
    }

    /// Until when this member sends no request; 0 if it may. Renewals and releases are never delayed.
    fn first_request_at(&self) -> Time {
        let client = &self.client;
        let waits = client.is_unwitnessed && client.last_timestamp == 0 && self.coordinator.is_none();
        client.witnesses_due.filter(|_| waits).unwrap_or(0)
    }

    /// Releases a lock, or cancels a waiting request.
    pub fn release(&mut self, now: Time, request: u64) {
        self.begin_input(now);
        self.finish_request(request);
        self.run_until_idle();
    }

    /// Reports that the application's event loop is running (`L21`). Returns the time until the next report
    /// is due.
    pub fn report_event_loop(&mut self, now: Time) -> Time {
        self.begin_input(now);
        self.client.event_loop_seen_at = self.now;
        self.config.blocked_max / EVENT_LOOP_REPORTS_PER_TIMEOUT
    }

    /// The time at which this member gives up its locks unless its event loop reports again. This is
    /// `blocked_max` plus one report interval after the last report, because the loop may have run for that
    /// interval before it blocked.
    fn event_loop_deadline(&self) -> Time {
        let longest =
            self.config.blocked_max.saturating_add(self.config.blocked_max / EVENT_LOOP_REPORTS_PER_TIMEOUT);
        self.client.event_loop_seen_at.saturating_add(longest)
    }

    fn finish_request(&mut self, request: u64) {
        self.client
            .requests
            .edit(request, |r| (r.state, r.resend_at, r.tries) = (RequestState::Finished, 0, 0));
    }

    /// Whether the request still holds its lock. Checks the lease against `now`, so the result is correct
    /// even right after a process pause.
    pub fn holds(&self, now: Time, request: u64) -> bool {
        let in_time = now < self.held_until() || self.config.experiment_disables(LockRule::ExpireFirst);
        in_time && self.client.requests.held.contains(&request)
    }

    fn held_until(&self) -> Time {
        if self.coordinator.is_some() && !self.config.experiment_disables(LockRule::OwnLocksExpireFirst) {
            // The coordinator's own locks must expire before its lease, because the next coordinator does not
            // ask it for them (`L7`). The exception is while its session with the previous coordinator lasts:
            // it is then still on the list of holders, and will be asked.
            let by_session =
                if self.config.experiment_disables(LockRule::KeepOwn) { 0 } else { self.client.held_until };
            return self.lease_until().saturating_sub(self.agreed_times().margin / 2).max(by_session);
        }
        self.client.held_until
    }

    /// Drops all locks of this member if its session has expired or its event loop is blocked.
    pub(super) fn expire_own_locks(&mut self) {
        if !self.client.holds_any_lock() {
            return;
        }
        if self.now >= self.event_loop_deadline() || self.now >= self.held_until() {
            self.lose_own_locks();
        }
    }

    /// Returns when the locks that the previous coordinator granted to this member expire, or 0 if it holds
    /// none. Called when this member becomes coordinator.
    pub(super) fn inherited_locks_until(&mut self) -> Time {
        if !self.client.holds_any_lock() {
            self.client.held_until = 0;
        }
        self.client.held_until
    }

    /// The fencing tokens that this member held before it switched groups, unless the new group's coordinator
    /// has already received them.
    fn unsent_history(&self) -> impl Iterator<Item = SyncEntry> {
        // A group in its first term has granted no token below `base`, the term's first token. Smaller tokens
        // from other groups cannot conflict, so they are omitted.
        let least = self.term.as_ref().filter(|t| t.number == 1).map_or(0, |t| t.base);
        let capacity = REQUESTS_MAX.saturating_sub(self.client.requests.all.len());
        self.client.token_history.entries_from_token(least).take(if self.client.must_send_history {
            capacity
        } else {
            0
        })
    }

    pub(super) fn lose_own_locks(&mut self) {
        self.client.held_until = 0;
        for request in std::mem::take(&mut self.client.requests.held) {
            self.client.requests.take(request);
            // A list of requests (SYNC) in flight still includes this lock. Send a new list, and ignore the
            // ack of the old one.
            (self.client.needs_sync, self.client.sync_sent_at) = (true, 0);
            self.events.push_back(LockEvent::Lost { request });
        }
    }

    /// Resets the client for a new coordinator, which must be sent the full list of this member's requests.
    pub(super) fn switch_coordinator(&mut self) {
        // The new coordinator never knew the released requests, so it need not be told of their release.
        self.client.requests.drop_finished();
        let has_history = self.unsent_history().next().is_some();
        self.client.must_send_history = has_history;
        self.client.needs_sync = !self.client.is_empty() || self.client.must_send_history;
        self.client.sync_sent_at = 0;
        self.client.is_beat_pending = false;
        self.client.unanswered_since = None;
        self.client.received_at = 0;
    }

    /// Releases all locks and cancels all waiting requests.
    pub(super) fn release_all(&mut self) {
        self.lose_own_locks();
        for request in self.client.requests.all.keys().copied().collect::<Vec<_>>() {
            self.finish_request(request);
        }
    }

    /// Replaces the releases that wait for the send window with one SYNC, at a renewal or before an exit. The
    /// end of the session would free those locks too, but without their writes (`L35`).
    pub(super) fn flush_releases(&mut self) {
        if self.has_unsent() && !self.client.needs_sync {
            (self.client.needs_sync, self.client.sync_sent_at) = (true, 0);
            self.tick_client();
        }
    }

    /// [`SEND_WINDOW`], which grows with the round trip so that distance does not lower the rate.
    fn send_window(&self) -> usize {
        let retry_delay = self.config.retry_delay(0, self.coordinator_round_trip());
        SEND_WINDOW * (retry_delay / self.config.retry.max(1)).max(1) as usize
    }

    /// Interval between retries to a coordinator that does not respond.
    fn retry_interval(&self) -> Time {
        let waited = self.client.unanswered_since.map_or(0, |since| self.now.saturating_sub(since));
        let interval = if waited >= 2 * SECOND { SECOND } else { 2 * self.config.retry };
        // The session lease does not grow with distance, so a holder cannot afford to retry less often.
        if self.client.holds_any_lock() {
            interval
        } else {
            // In a large cluster, the retries of all members together could overload the coordinator.
            let backoff = (waited / 2).min(self.query_round_interval()).min(SECOND);
            self.coordinator_round_trip().timeout_micros(interval.max(backoff), 1)
        }
    }

    fn coordinator_round_trip(&self) -> RoundTrip {
        let coordinator = self.term.as_ref().map(|term| term.coordinator).filter(|id| *id != self.id);
        coordinator.map_or(RoundTrip::NEAR, |id| self.round_trips.to(id))
    }

    /// When the coordinator counts as silent, unless it responds.
    fn response_overdue_at(&self) -> Time {
        let Some(since) = self.client.unanswered_since else { return Time::MAX };
        since + self.coordinator_round_trip().timeout_micros(COORDINATOR_SILENCE_TIMEOUT, 2)
    }

    /// When to report the coordinator to the voters, unless it responds.
    fn silence_report_at(&self) -> Time {
        self.response_overdue_at().max(self.client.silence_reported_at + COORDINATOR_SILENCE_TIMEOUT)
    }

    /// Since when the coordinator has not responded, if it counts as silent.
    pub(super) fn coordinator_silent_since(&self) -> Option<Time> {
        self.client.unanswered_since.filter(|_| self.now >= self.response_overdue_at())
    }

    /// Whether the coordinator has not responded for a whole session lease, so that this member holds no lock.
    /// The coordinator may still hear this member. Each retry would then renew the session, and block the locks
    /// whose grants never arrive (`L6`).
    fn is_coordinator_inaudible(&self) -> bool {
        let Client { unanswered_since, probe_answered_at, .. } = self.client;
        unanswered_since.is_some_and(|since| self.now >= since.max(probe_answered_at) + self.config.session)
            && self.term.as_ref().is_some_and(|term| term.coordinator != self.id)
    }

    /// Asks the coordinator for its term, which renews no session. The requests follow in a new SYNC.
    fn probe_coordinator(&mut self, coordinator: MemberId) {
        self.client.requests.drop_finished();
        (self.client.is_sync_pending, self.client.sync_sent_at) = (false, self.now);
        self.send(coordinator, Body::Ask { urgent: false, bootstrap_at: None });
    }

    /// Resumes the requests if a TERM from `from` shows that the coordinator is audible again.
    pub(super) fn record_probe_response(&mut self, from: MemberId) {
        if self.is_coordinator_inaudible() && self.term.as_ref().is_some_and(|term| term.coordinator == from)
        {
            self.client.probe_answered_at = self.now;
            (self.client.needs_sync, self.client.sync_sent_at) = (true, 0);
        }
    }

    pub(super) fn tick_client(&mut self) {
        while let Some((until, id)) = self.client.requests.waiting.first().copied()
            && until <= self.now
        {
            self.refuse_request(id, self.timeout_reason(id));
        }
        let Some(coordinator) = self.term.as_ref().map(|t| t.coordinator) else { return };
        if self.now < self.first_request_at() {
            return;
        }
        let is_inaudible = self.is_coordinator_inaudible();
        self.client.needs_sync |= is_inaudible;
        if self.client.needs_sync {
            if self.client.sync_sent_at == 0 || self.now >= self.client.sync_sent_at + self.retry_interval() {
                if is_inaudible { self.probe_coordinator(coordinator) } else { self.send_sync(coordinator) }
            }
        } else {
            self.send_unacked_requests(coordinator);
            let needs_heartbeats = !self.client.is_empty() && self.coordinator.is_none();
            if needs_heartbeats && self.now >= self.next_heartbeat_at() {
                if self.has_unsent() { self.flush_releases() } else { self.send_beat(coordinator) }
            }
        }
        if self.now >= self.silence_report_at() {
            self.report_silent_coordinator(coordinator);
        }
    }

    /// Why the waiting request `id` was not granted before its timeout.
    fn timeout_reason(&self, id: u64) -> Refusal {
        let is_queued = |request: &&Request| request.state == RequestState::Waiting { queued: true };
        let Some(request) = self.client.requests.all.get(&id).filter(is_queued) else {
            return Refusal::NoQuorum;
        };
        if self.term.is_none() || self.now >= self.response_overdue_at() {
            return Refusal::NoQuorum;
        }
        if request.holder.is_some() || self.can_grant() {
            Refusal::Held(request.holder)
        } else {
            Refusal::NoQuorum
        }
    }

    /// Whether the coordinator can grant locks, as far as this member knows.
    fn can_grant(&self) -> bool {
        let decides = |term: &Term| term.is_quorum(&BTreeSet::new(), |id| self.is_alive(id));
        if self.lacks_majority() || self.active_rival_term().is_some() {
            false
        } else if self.coordinator.is_some() {
            self.now < self.lease_until()
        } else {
            self.term.as_ref().is_some_and(decides)
        }
    }

    fn refuse_request(&mut self, request: u64, why: Refusal) {
        self.finish_request(request);
        self.events.push_back(LockEvent::Refused { request, why });
    }

    fn next_heartbeat_at(&self) -> Time {
        let client = &self.client;
        // A failover between far voters takes longer, so the holder keeps more of its lease in reserve.
        let beat = self.agreed_times().beat;
        let beat = beat.saturating_sub(self.voter_timeout(0, 6)).max(beat / 8);
        let every = if client.holds_any_lock() || self.has_unsent() { beat } else { self.config.poll };
        let every = if client.is_beat_pending { self.retry_interval() } else { every };
        // Each grant extends the session lease, so a member that takes one lock after another could skip
        // heartbeats forever. It must still send one now and then, because a heartbeat carries the checksum
        // of its requests. A mismatch costs a full resync, so the interval grows with the number of requests.
        let compare = client.checksum_sent_at + self.config.poll + client.requests.all.len() as Time * MS;
        let next = (client.beat_at + every).min(compare.max(client.beat_at + self.config.retry));
        // Delay the heartbeat while a request or release is in flight, because its checksum would differ from
        // the coordinator's.
        let trips = if client.is_beat_pending { 1 } else { 2 };
        let delay = self.coordinator_round_trip().timeout_micros(self.retry_interval(), trips);
        if client.requests.unacked.is_empty() { next } else { next + delay }
    }

    /// Reports to the voters that the coordinator does not respond. The voters may then elect another
    /// coordinator, or reply with a newer term.
    fn report_silent_coordinator(&mut self, coordinator: MemberId) {
        self.client.silence_reported_at = self.now;
        let mut targets = self.term.as_ref().map_or(Vec::new(), |t| t.voters.clone());
        targets.extend(self.random_live_peers(1));
        targets.retain(|id| *id != self.id && *id != coordinator);
        targets.truncate(SILENCE_REPORT_RECIPIENTS_MAX);
        if self.client.holds_any_lock() && self.voter_round_trip().is_far() {
            // The next coordinator can acknowledge this renewal a round trip earlier than a SYNC (`L25`).
            let at = self.client.next_timestamp(self.now);
            let is_voter = |id: &MemberId| self.term.as_ref().is_some_and(|term| term.voters.contains(id));
            let voters = targets.iter().copied().filter(is_voter).collect();
            self.send_all(voters, &Body::Beat { at, sum: self.client.requests.checksum });
        }
        self.send_all(targets, &Body::Ask { urgent: true, bootstrap_at: None });
        if self.is_voter() {
            self.vote.coordinator_needed_until = self.now + 2 * SECOND;
        }
    }

    /// Sends the coordinator a SYNC that lists all current requests.
    fn send_sync(&mut self, coordinator: MemberId) {
        let at = self.client.next_timestamp(self.now);
        // A retry may be lost while the first try is acknowledged. So requests and releases that were made
        // in between stay unacknowledged, and are sent on their own afterwards.
        // After a whole session lease the first ack is useless, and the releases must not pile up.
        let is_retry =
            self.client.awaits_sync_ack() && at < self.client.synced_at + self.agreed_times().session;
        if !is_retry {
            self.client.requests.drop_finished();
            self.client.synced_at = at;
            self.client.first_request_after_sync = self.client.next;
            self.client.is_sync_pending = true;
        }
        let live = |(id, r): (&u64, &Request)| {
            let token = if let RequestState::Held { token } = r.state { token } else { 0 };
            SyncEntry { request: *id, key: r.key, token }
        };
        let unfinished = self.client.requests.all.iter().filter(|(_, r)| r.state != RequestState::Finished);
        let live = unfinished.map(live).chain(self.unsent_history()).collect();
        self.client.sync_sent_at = self.now;
        self.client.checksum_sent_at = self.now;
        self.client.unanswered_since.get_or_insert(self.now);
        self.send(coordinator, Body::Sync { at, next: self.client.next, live });
    }

    /// Sends each lock request (LOCK) and release (DONE) that the coordinator has not acknowledged, retrying
    /// with exponential backoff.
    fn send_unacked_requests(&mut self, coordinator: MemberId) {
        if self.client.requests.unacked.is_empty() {
            return;
        }
        let (round_trip, window) = (self.coordinator_round_trip(), self.send_window());
        while let Some((due, id)) = self.client.requests.next_unacked(window)
            && due <= self.now
        {
            let at = self.client.next_timestamp(self.now);
            self.client.requests.edit(id, |r| {
                r.resend_at = self.now + self.config.retry_delay(r.tries, round_trip);
                r.tries += 1;
            });
            let Some(request) = self.client.requests.all.get(&id) else { continue };
            let body = match request.state {
                RequestState::Finished => Body::Done { at, request: id },
                _ => Body::Lock { at, request: id, key: request.key },
            };
            self.client.unanswered_since.get_or_insert(self.now);
            self.send(coordinator, body);
        }
    }

    fn send_beat(&mut self, coordinator: MemberId) {
        let at = self.client.next_timestamp(self.now);
        self.client.beat_at = self.now;
        self.client.checksum_sent_at = self.now;
        self.client.is_beat_pending = true;
        self.client.unanswered_since.get_or_insert(self.now);
        self.send(coordinator, Body::Beat { at, sum: self.client.requests.checksum });
    }

    pub(super) fn handle_coordinator_message(&mut self, from: MemberId, body: &Body) {
        let is_coordinator = self.term.as_ref().is_some_and(|t| t.coordinator == from);
        if !is_coordinator && !self.config.experiment_disables(LockRule::OldMessages) {
            return;
        }
        let is_foreign = match *body {
            // A new coordinator requests a SYNC without a timestamp, and a needless SYNC is harmless.
            Body::Answer { holds: false, sync: true, .. } => false,
            Body::Answer { at, .. } | Body::Grant { at, .. } => !self.client.may_have_sent(at),
            _ => false,
        };
        if is_foreign {
            return;
        }
        self.client.unanswered_since = None;
        self.client.received_at = self.now;
        match *body {
            Body::Answer { at, holds, sync } => self.handle_answer(at, holds, sync),
            Body::Grant { at, request, token, confirm } => {
                self.handle_grant(from, at, request, token, confirm)
            }
            Body::Queued { request, holder } => match self.client.requests.all.get(&request) {
                Some(known) if !known.is_waiting() => {}
                Some(known) if known.is_try_lock && holder.is_some() => {
                    self.refuse_request(request, Refusal::Held(holder));
                }
                _ => self.client.requests.edit(request, |r| {
                    (r.state, r.holder) = (RequestState::Waiting { queued: true }, holder);
                }),
            },
            Body::Ended { request } => match self.client.requests.state(request) {
                Some(RequestState::Held { .. }) => {
                    self.client.requests.take(request);
                    (self.client.needs_sync, self.client.is_sync_pending) = (true, false);
                    self.events.push_back(LockEvent::Lost { request });
                }
                Some(RequestState::Finished) => {
                    self.client.requests.take(request);
                }
                // The coordinator dropped this waiting request, because this member missed a liveness check
                // (CALL). Request the lock again.
                Some(RequestState::Waiting { .. }) => self.client.requests.edit(request, |r| {
                    (r.state, r.resend_at, r.tries) = (RequestState::Waiting { queued: false }, 0, 0);
                }),
                _ => {}
            },
            Body::Full { request }
                if self.client.requests.all.get(&request).is_some_and(Request::is_waiting) =>
            {
                self.refuse_request(request, Refusal::Full);
            }
            Body::Call { .. } => self.send_beat(from),
            _ => {}
        }
    }

    fn handle_answer(&mut self, at: Time, holds: bool, sync: bool) {
        if holds && sync {
            // The answer to a renewal from before the election. The change of term has already caused a SYNC.
            if self.client.holds_any_lock() {
                self.extend_session(at);
            }
            return;
        }
        self.client.is_beat_pending = false;
        if sync {
            // The last SYNC already covers older messages, of which hundreds can get this answer.
            if at == 0 || at >= self.client.synced_at {
                (self.client.needs_sync, self.client.sync_sent_at) = (true, 0);
            }
            return;
        }
        if at >= self.client.synced_at && self.client.awaits_sync_ack() {
            (self.client.needs_sync, self.client.is_sync_pending) = (false, false);
            self.client.must_send_history = false;
            if self.voter_round_trip().is_far() && !self.client.holds_any_lock() {
                // An immediate heartbeat would cross the grant, and its outdated checksum would cost a resync.
                self.client.beat_at = self.now;
            }
            // The ack does not cover requests made after the SYNC was sent.
            let synced_below = if self.config.experiment_disables(LockRule::AckOnlyListed) {
                u64::MAX
            } else {
                self.client.first_request_after_sync
            };
            let open = self.client.requests.unacked.iter().map(|(_, id)| *id);
            for id in open.filter(|id| *id < synced_below).collect::<Vec<_>>() {
                // Leave a try-lock unacknowledged, so that it is sent again as a LOCK. Only the response to a
                // LOCK reports whether another member holds the lock.
                self.client.requests.edit(id, |r| {
                    if r.is_waiting() && !r.is_try_lock {
                        r.state = RequestState::Waiting { queued: true };
                    }
                });
            }
        }
        if holds && !self.client.needs_sync {
            self.extend_session(at);
        }
    }

    fn extend_session(&mut self, at: Time) {
        debug_assert!(
            self.client.may_have_sent(at),
            "a session lease must count from this member's own message"
        );
        let from = if self.config.experiment_disables(LockRule::CountFromSend) { self.now } else { at };
        self.client.held_until = self.client.held_until.max(self.session_end(from));
    }

    /// When a session lease that counts from `from` expires for its holder.
    fn session_end(&self, from: Time) -> Time {
        let agreed = self.agreed_times();
        from + agreed.session - agreed.margin
    }

    /// Cuts a long session lease short if the new term has short leases. Once this member has reported its locks to
    /// that term's coordinator, the coordinator waits only for the short lease (`L32`).
    pub(super) fn shorten_session(&mut self) {
        if self.agreed_times().session < self.config.session {
            self.client.held_until = self.client.held_until.min(self.session_end(self.now));
        }
    }

    fn handle_grant(&mut self, from: MemberId, at: Time, request: u64, token: u64, confirm: bool) {
        let Some(state) = self.client.requests.state(request) else {
            // The request was cancelled, and the coordinator does not know that yet.
            let at = self.client.next_timestamp(self.now);
            return self.send(from, Body::Done { at, request });
        };
        // Ignore a grant that predates the last full list of requests (SYNC). It may belong to an expired
        // session, and another member may hold the lock by now (`L10`).
        let is_outdated =
            at < self.client.synced_at && !self.config.experiment_disables(LockRule::OldMessages);
        match state {
            RequestState::Waiting { .. } if !is_outdated => {
                if from != self.id || self.config.experiment_disables(LockRule::OwnLocksExpireFirst) {
                    self.extend_session(at);
                }
                if self.has_grant_expired(from, at) {
                    // Send a heartbeat, so that the coordinator resends the grant with a newer timestamp.
                    if from != self.id {
                        self.send_beat(from);
                    }
                    return;
                }
                self.client.requests.edit(request, |r| r.state = RequestState::Held { token });
                if let Some(request) = self.client.requests.all.get(&request) {
                    self.client.token_history.record(request.key, token);
                }
                // The session counts from `at`. A distant coordinator's grant may arrive several round trips
                // later, so the first renewal is due earlier.
                self.client.beat_at = at.max(self.now.saturating_sub(self.voter_timeout(0, 3))).min(self.now);
                self.client.event_loop_seen_at = self.now;
                self.events.push_back(LockEvent::Granted { request, token });
            }
            RequestState::Held { .. } => {}
            _ => return,
        }
        if confirm {
            let at = self.client.next_timestamp(self.now);
            self.send(from, Body::Got { at, request });
        }
    }

    /// Whether a grant that repeats the timestamp `at` is so old that the lock would expire immediately (`L6`).
    fn has_grant_expired(&self, from: MemberId, at: Time) -> bool {
        if self.now >= self.held_until() {
            return true;
        }
        let counts_from_send = from != self.id && !self.config.experiment_disables(LockRule::CountFromSend);
        counts_from_send && self.now >= self.session_end(at)
    }

    pub(super) fn client_deadline(&self) -> Time {
        let client = &self.client;
        if client.is_done() {
            return Time::MAX;
        }
        let mut at = client.requests.waiting.first().map_or(Time::MAX, |(until, _)| *until);
        if client.holds_any_lock() {
            at = at.min(self.held_until()).min(self.event_loop_deadline());
        }
        if self.term.is_none() {
            return at;
        }
        if self.ticked_at < self.first_request_at() {
            return at.min(self.first_request_at());
        }
        if client.needs_sync {
            at = at.min(client.sync_sent_at + self.retry_interval());
        } else {
            at = at.min(client.requests.next_unacked(self.send_window()).map_or(Time::MAX, |(due, _)| due));
            if self.coordinator.is_none() {
                at = at.min(self.next_heartbeat_at());
            }
        }
        at.min(self.silence_report_at())
    }
}
