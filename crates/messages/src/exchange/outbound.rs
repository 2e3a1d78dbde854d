//! Outbound requests: their timeouts, and their retries as reliable messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_base::rng::Rng;
use hearsay_base::tables::Timed;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::{
    ANSWER_TTL, Action, Direct, LEAVE_GRACE_DELAY, NUMBERS_PER_INSTANCE, RELIABLE_TIMEOUT, REQUEST, SETTLED,
    SharedState, transfer_allowance,
};
use super::events::{DeferredEvent, FailureReason};
use super::format::{REQUEST_TOPIC, RequestEnvelope};
use super::reliable::{MessagePurpose, ReliableChannel, SendOutcome};

/// Maximum outbound requests in flight.
pub const REQUESTS_MAX: usize = 65_536;
/// An unanswered request is first retried after this time.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Initial delay before retrying a request that was delivered, in case its answer was lost.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Backoff between retries of a request. Its maximum is below the TTL of cached answers, so that a retry
/// still finds its answer.
const RETRY_BACKOFF: Backoff = Backoff::new(FIRST_RETRY_DELAY, Duration::from_secs(8));
/// Maximum concurrent retries, so that they do not slow a busy member further.
const CONCURRENT_RETRIES_MAX: usize = 256;
/// After this many answers, or bytes of answers, from a peer, this member tells the peer which requests are
/// finished. The peer can then evict their answers from its cache.
const SETTLE_AFTER_ANSWERS: usize = 64;
const SETTLE_AFTER_BYTES: usize = 1 << 20;

/// An outbound request.
struct PendingRequest {
    /// The requested member; `None` for a request to this member itself, for which only the timeout is
    /// tracked.
    to: Option<MemberId>,
    name: Arc<str>,
    topic: Arc<str>,
    payload: Arc<[u8]>,
    /// When the request times out.
    timeout_at: Mono,
    /// If the requested member is leaving, the time by which it has promised to answer. Otherwise 0.
    draining_until: Mono,
    /// When the next retry is due.
    retry_at: Mono,
    /// The delay after the next retry.
    backoff: Duration,
    /// The number of the reliable message that is currently retrying the request.
    retry_seq: Option<u32>,
    /// Whether the request has ever been sent as a reliable message.
    was_sent_reliably: bool,
    /// Whether the caller wants to open no stream for this request.
    is_connectionless: bool,
    /// Whether the request's failure has been reported to the application.
    has_failed: bool,
}

impl PendingRequest {
    fn deadline(&self) -> Mono {
        if self.has_failed { Mono::FAR } else { self.timeout_at.min(self.retry_at) }
    }

    fn back_off(&mut self, now: Mono) {
        self.retry_at = now + self.backoff;
        self.backoff = RETRY_BACKOFF.next(self.backoff);
    }
}

/// The state of this member's requests to one peer.
#[derive(Default)]
struct PeerRequests {
    pending: BTreeSet<u64>,
    /// Answers received since the peer was last told which cached answers it can evict. Large answers count
    /// more: [`SETTLE_AFTER_BYTES`] of payload count as [`SETTLE_AFTER_ANSWERS`] answers.
    answered: usize,
    is_gone: bool,
}

pub struct OutboundRequests {
    next: u64,
    pending: Timed<u64, PendingRequest>,
    peers: BTreeMap<MemberId, PeerRequests>,
    /// Requests that are due for a retry. `retrying` counts the retries in flight.
    retry_queue: BTreeSet<u64>,
    retrying: usize,
    /// Whether the application was sent a `RetryDue` event, and has not triggered the retries yet.
    is_retry_announced: bool,
}

impl OutboundRequests {
    pub fn new(rng: &mut Rng) -> OutboundRequests {
        OutboundRequests {
            next: NUMBERS_PER_INSTANCE * rng.below(1 << 20) as u64,
            pending: Timed::default(),
            peers: BTreeMap::new(),
            retry_queue: BTreeSet::new(),
            retrying: 0,
            is_retry_announced: false,
        }
    }

    pub fn deadline(&self) -> Mono {
        self.pending.deadline()
    }

    /// Whether any request is waiting for an answer from member `id`.
    pub fn waits_for(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|peer| !peer.pending.is_empty())
    }

    #[cfg(test)]
    pub fn first(&self) -> Option<u64> {
        self.pending.iter().next().map(|(number, _)| *number)
    }

    /// Modifies a request, and reschedules its timer.
    fn update(&mut self, number: u64, change: impl FnOnce(&mut PendingRequest)) {
        if let Some(request) = self.pending.get_mut(&number) {
            change(request);
            let due = request.deadline();
            self.pending.set_due(number, due);
        }
    }

    /// The number of the next request; `None` if too many are in flight.
    pub fn next_number(&self) -> Option<u64> {
        (self.pending.len() < REQUESTS_MAX).then_some(self.next)
    }

    /// Starts tracking the request that was sent with the number from [`OutboundRequests::next_number`]. `to`
    /// is `None` for a request to this member itself.
    pub fn register(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        to: Option<MemberId>,
        name: Arc<str>,
        topic: &str,
        payload: &[u8],
        timeout: Duration,
    ) {
        let (number, until) = (self.next, now + timeout);
        let round_trip = to.map(|to| common.round_trips.to(to)).unwrap_or_default();
        let retry_at = now
            + round_trip.timeout(FIRST_RETRY_DELAY, 1)
            + transfer_allowance(payload.len(), common.settings.network_bytes_per_second);
        self.next += 1;
        common.metrics.requests_sent += 1;
        let request = PendingRequest {
            to,
            name,
            topic: Arc::from(topic),
            payload: if to.is_some() { Arc::from(payload) } else { Arc::default() },
            timeout_at: until,
            draining_until: Mono(0),
            retry_at: if to.is_some() && retry_at < until { retry_at } else { Mono::FAR },
            backoff: RETRY_DELAY,
            retry_seq: None,
            was_sent_reliably: false,
            is_connectionless: false,
            has_failed: false,
        };
        self.pending.insert(number, request.deadline(), request);
        if let Some(to) = to {
            self.peers.entry(to).or_default().pending.insert(number);
        }
    }

    /// Makes a request use datagrams where possible. [`OutboundRequests::send_reliably_now`] then sends it.
    pub fn set_connectionless(&mut self, number: u64) {
        self.update(number, |request| request.is_connectionless = true);
    }

    /// The requested member of a pending request, unless that is this member.
    pub fn target(&self, number: u64) -> Option<MemberId> {
        self.pending.get(&number)?.to
    }

    /// Removes a request, and cancels its retry.
    pub fn end(&mut self, number: u64, reliable: &mut ReliableChannel) {
        let Some(request) = self.pending.remove(&number) else { return };
        self.retry_queue.remove(&number);
        if let Some(number) = request.retry_seq {
            reliable.cancel(number);
            self.retrying -= 1;
        }
        let Some(to) = request.to else { return };
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.pending.remove(&number);
            if peer.pending.is_empty() && peer.is_gone {
                self.peers.remove(&to);
            }
        }
    }

    /// Handles an answer; false if it matches no request.
    pub fn handle_answer(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        reliable: &mut ReliableChannel,
        (name, number): (&str, u64),
        bytes: usize,
    ) -> bool {
        let Some(request) = self.pending.get(&number).filter(|request| &*request.name == name) else {
            return false;
        };
        let Some(to) = request.to else { return false };
        self.end(number, reliable);
        let next = self.next;
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.answered += 1 + bytes.saturating_mul(SETTLE_AFTER_ANSWERS) / SETTLE_AFTER_BYTES;
            if peer.answered >= SETTLE_AFTER_ANSWERS {
                peer.answered = 0;
                let number = peer.pending.first().copied().unwrap_or(next);
                let topic = REQUEST_TOPIC.to_owned();
                let (payload, until) = (Arc::default(), now + ANSWER_TTL);
                let direct = Direct { to, kind: SETTLED, number, topic, payload, until };
                common.push_action(Action::Direct(direct));
            }
        }
        true
    }

    /// Handles a leaving member's notice that it will still answer this request within `time`.
    pub fn handle_still_running(&mut self, now: Mono, name: &str, number: u64, time: Duration) {
        if let Some(request) = self.pending.get_mut(&number).filter(|request| &*request.name == name) {
            request.draining_until = now + time + LEAVE_GRACE_DELAY;
        }
    }

    /// Fails the requests to a member that is gone. A request stays pending if the member has promised an
    /// answer by a deadline later than `from`. Returns the latest of these deadlines.
    pub fn handle_member_gone(&mut self, common: &mut SharedState, id: MemberId, from: Mono) -> Option<Mono> {
        let peer = self.peers.get_mut(&id)?;
        peer.is_gone = true;
        let draining_until =
            |number: &u64| self.pending.get(number).map_or(Mono(0), |request| request.draining_until);
        let (draining_until, failed): (Vec<_>, Vec<_>) = peer
            .pending
            .iter()
            .map(|number| (draining_until(number), *number))
            .partition(|(until, _)| *until > from);
        if peer.pending.is_empty() {
            self.peers.remove(&id);
        }
        failed.into_iter().for_each(|(_, number)| self.fail(common, number, FailureReason::MemberGone));
        draining_until.into_iter().map(|(until, _)| until).max()
    }

    /// Fails requests that were still in the send queue when their recipient died or left, and so have not
    /// run. Requests that were also sent as reliable messages may have run, and are left alone.
    pub fn fail_unsent(&mut self, common: &mut SharedState, numbers: Vec<u64>) {
        for number in numbers {
            if self.pending.get(&number).is_some_and(|request| !request.was_sent_reliably) {
                self.fail(common, number, FailureReason::Unsent);
            }
        }
    }

    /// Reports the failure of a request, once.
    fn fail(&mut self, common: &mut SharedState, number: u64, why: FailureReason) {
        let mut is_new = false;
        self.update(number, |request| is_new = !std::mem::replace(&mut request.has_failed, true));
        if is_new {
            self.retry_queue.remove(&number);
            common.push_action(Action::Defer(DeferredEvent::Failed(number, why)));
        }
    }

    /// Fails the requests that have timed out, and queues those that are due for a retry.
    pub fn handle_timeout(&mut self, now: Mono, common: &mut SharedState) {
        while let Some(number) = self.pending.next_due(now) {
            if self.pending.get(&number).is_some_and(|request| request.timeout_at <= now) {
                self.fail(common, number, FailureReason::TimedOut);
            } else {
                self.update(number, |request| request.retry_at = Mono::FAR);
                self.retry_queue.insert(number);
            }
        }
        self.announce_retries(common);
    }

    /// Emits `RetryDue` instead of retrying directly, so that the application first reads the answers that
    /// have arrived. A busy process reads answers late, and needless retries would add to its load.
    fn announce_retries(&mut self, common: &mut SharedState) {
        if !self.is_retry_announced && !self.retry_queue.is_empty() && self.retrying < CONCURRENT_RETRIES_MAX
        {
            self.is_retry_announced = true;
            common.push_action(Action::Defer(DeferredEvent::RetryDue));
        }
    }

    /// Retries the queued requests, up to [`CONCURRENT_RETRIES_MAX`] at a time.
    pub fn retry(&mut self, now: Mono, common: &mut SharedState, reliable: &mut ReliableChannel) {
        self.is_retry_announced = false;
        while self.retrying < CONCURRENT_RETRIES_MAX
            && let Some(number) = self.retry_queue.pop_first()
        {
            if self.send_reliably(now, common, reliable, number) {
                common.metrics.requests_repeated += 1;
            } else {
                self.update(number, |request| request.back_off(now));
            }
        }
    }

    /// Sends a request as a reliable message immediately, because it is connectionless or this member is
    /// leaving. Peers close their streams to a leaving member, and answer by datagram only if the request was
    /// a reliable message.
    /// Returns false in the same cases as [`OutboundRequests::send_reliably`].
    pub fn send_reliably_now(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        reliable: &mut ReliableChannel,
        number: u64,
    ) -> bool {
        let is_sent = self.send_reliably(now, common, reliable, number);
        if is_sent {
            self.retry_queue.remove(&number);
            self.update(number, |request| {
                (request.retry_at, request.backoff) = (Mono::FAR, FIRST_RETRY_DELAY)
            });
        }
        is_sent
    }

    /// Calls [`OutboundRequests::send_reliably_now`] for all requests that have never been sent as a reliable
    /// message.
    pub fn send_all_reliably(&mut self, now: Mono, common: &mut SharedState, reliable: &mut ReliableChannel) {
        let unsent =
            self.pending.iter().filter(|(_, request)| !request.was_sent_reliably).map(|(number, _)| *number);
        for number in unsent.collect::<Vec<u64>>() {
            common.metrics.requests_repeated +=
                u64::from(self.send_reliably_now(now, common, reliable, number));
        }
    }

    /// Sends a request as a reliable message. Returns false if the request has failed or timed out, targets
    /// this member or is too large, or if too many messages are in flight.
    fn send_reliably(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        reliable: &mut ReliableChannel,
        number: u64,
    ) -> bool {
        let request =
            self.pending.get(&number).filter(|request| request.timeout_at > now && !request.has_failed);
        let Some((request, to)) = request.and_then(|request| Some((request, request.to?))) else {
            return false;
        };
        let plain =
            RequestEnvelope { kind: REQUEST, number, topic: &request.topic, payload: &request.payload };
        let (payload, timeout) =
            (Arc::from(plain.encode()), request.timeout_at.since(now).min(RELIABLE_TIMEOUT));
        let purpose = if request.is_connectionless {
            MessagePurpose::ConnectionlessRequest(number)
        } else {
            MessagePurpose::Request(number)
        };
        let sent = reliable.send(now, common, to, REQUEST_TOPIC, payload, timeout, purpose);
        let Ok(seq) = sent else { return false };
        self.update(number, |request| (request.retry_seq, request.was_sent_reliably) = (Some(seq), true));
        self.retrying += 1;
        true
    }

    /// Handles the result of the reliable message that retried a request.
    pub fn handle_send_outcome(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        number: u64,
        outcome: SendOutcome,
    ) {
        self.retrying -= 1;
        let mut needs_retry = false;
        self.update(number, |request| {
            request.retry_seq = None;
            match outcome {
                // The request has arrived, but its answer may get lost, so schedule another retry.
                SendOutcome::Delivered => request.back_off(now),
                SendOutcome::TimedOut => needs_retry = true,
                SendOutcome::Gone => {}
            }
        });
        if needs_retry {
            self.retry_queue.insert(number);
        }
        self.announce_retries(common);
    }
}
