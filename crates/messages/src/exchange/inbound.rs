//! Inbound requests. Each runs at most once, however often it is retried: its number is remembered from its
//! arrival, even if it is rejected, and its answer is cached for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::{
    ANSWER, ANSWER_TTL, Action, Direct, NUMBERS_PER_INSTANCE, RELIABLE_TIMEOUT, Request, STILL_RUNNING,
    SharedState, transfer_allowance,
};
use super::dedup::DUPLICATE_DELAY_MAX;
use super::events::{DeferredEvent, status};
use super::format::{REQUEST_TOPIC, RequestEnvelope, load_topic};
use super::reliable::{IN_FLIGHT_MESSAGES_MAX, MessagePurpose, ReliableChannel};

/// Maximum inbound requests that are running or queued for their responder.
const RUNNING_REQUESTS_MAX: usize = 65_536;
/// Maximum number and total bytes of answers cached for retries.
const CACHED_ANSWERS_MAX: usize = 65_536;
const CACHE_BYTES_MAX: usize = 64 << 20;
/// Maximum number and total bytes of answers that wait for room in a stream's send queue. Further answers are
/// dropped; the requester then retries, and gets the answer as a reliable message.
const UNSENT_ANSWERS_MAX: usize = 65_536;
const UNSENT_BYTES_MAX: usize = 256 << 20;
/// After an answer is evicted from the cache, its request number is still remembered, so that a retry does
/// not run again. These are the maximum count of such numbers, and their TTL from the time of the answer.
const REMEMBERED_NUMBERS_MAX: usize = 262_144;
const NUMBER_TTL: Duration = Duration::from_secs(60);
/// Maximum number of requesting processes to track for deduplication.
const REQUESTERS_MAX: usize = 16_384;
/// Delay before resending an answer that did not fit a stream's send queue.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval at which expired answers are evicted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// An answer of a responder.
#[derive(Clone)]
struct Reply {
    status: u8,
    load: u32,
    payload: Arc<[u8]>,
}

impl Reply {
    fn lost() -> Reply {
        Reply { status: status::LOST, load: 0, payload: Arc::default() }
    }
}

enum State {
    /// The responder is still handling the request. The number is its ticket.
    Running(u64),
    /// The answer is cached. The number is its key in `InboundRequests::cache`.
    Cached(Reply, u64),
    /// The answer was evicted. The number is its key in `InboundRequests::evicted`.
    Evicted(u64),
}

struct InboundRequest {
    /// The request arrived as a reliable message, so the answer is sent as one too, because streams may be
    /// broken.
    is_reliable: bool,
    /// Its first copy was a reliable message, so the requester has no working stream, or wants to open none.
    is_connectionless: bool,
    state: State,
}

/// One process instance that sends requests to this member.
struct Requester {
    name: Arc<str>,
    instance: u64,
    /// The member ID from which the latest request came. Answers are sent there.
    id: MemberId,
    last_request_at: Mono,
    requests: BTreeMap<u64, InboundRequest>,
    /// Requests with lower numbers never run again, because the requester has finished them or this member
    /// has forgotten them.
    settled_below: u64,
}

#[derive(Default)]
pub struct InboundRequests {
    /// Maps a requester's member name and process instance to its key in `requesters`.
    names: BTreeMap<Arc<str>, BTreeMap<u64, u64>>,
    requesters: BTreeMap<u64, Requester>,
    running: BTreeMap<u64, Request>,
    /// The tickets in `running` whose requesters have stopped waiting.
    abandoned: BTreeSet<u64>,
    /// The cached answers, oldest first, each with the time at which it was given.
    cache: BTreeMap<u64, (Mono, Request)>,
    cache_bytes: usize,
    /// Requests whose answers were evicted but whose numbers are still remembered, oldest first.
    evicted: BTreeMap<u64, (Mono, Request)>,
    /// The last id issued. Requesters, tickets and cache keys share this counter.
    last_id: u64,
    sweep_at: Option<Mono>,
    /// Messages that did not fit a stream's send queue. They are resent at `retry_at`.
    unsent: Vec<Direct>,
    unsent_bytes: usize,
    retry_at: Option<Mono>,
    is_dedup_disabled: bool,
    /// Set when a requester is evicted whose duplicates may still arrive.
    has_evicted_early: bool,
}

impl InboundRequests {
    pub fn new(is_dedup_disabled: bool) -> InboundRequests {
        InboundRequests { is_dedup_disabled, ..InboundRequests::default() }
    }

    pub fn deadline(&self) -> Mono {
        [self.sweep_at, self.retry_at].into_iter().flatten().min().unwrap_or(Mono::FAR)
    }

    /// Whether any message is waiting for room in a stream's send queue, or for its recipient to become
    /// known.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether any responder is running.
    pub fn has_running_requests(&self) -> bool {
        !self.running.is_empty()
    }

    /// The number of cached answers, and their bytes.
    #[cfg(test)]
    pub fn cache_size(&self) -> (usize, usize) {
        (self.cache.len(), self.cache_bytes)
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Finds or registers a requester, and returns its local ID. Each process numbers its requests in a
    /// random range, so `name` and the range of `number` identify the process.
    fn requester_id(&mut self, now: Mono, id: MemberId, name: &str, number: u64) -> u64 {
        let instance = number / NUMBERS_PER_INSTANCE;
        if let Some(&requester) = self.names.get(name).and_then(|instances| instances.get(&instance)) {
            if let Some(known) = self.requesters.get_mut(&requester) {
                if known.requests.is_empty() && known.last_request_at + DUPLICATE_DELAY_MAX <= now {
                    // The range of request numbers is chosen with only 20 random bits. After this long, the
                    // request may be from a new process that picked the same range.
                    known.settled_below = 0;
                }
                (known.id, known.last_request_at) = (id, now);
            }
            return requester;
        }
        if self.requesters.len() >= REQUESTERS_MAX {
            // Evict the least recently seen requester that has no tracked requests. A late duplicate from
            // that requester would run again.
            let idle = self.requesters.iter().filter(|(_, requester)| requester.requests.is_empty());
            let idle =
                idle.min_by_key(|(_, requester)| requester.last_request_at).map(|(requester, _)| *requester);
            if let Some(old) = idle.and_then(|idle| self.requesters.remove(&idle))
                && let Some(instances) = self.names.get_mut(&old.name)
            {
                self.has_evicted_early |= now < old.last_request_at + DUPLICATE_DELAY_MAX;
                instances.remove(&old.instance);
                if instances.is_empty() {
                    self.names.remove(&old.name);
                }
            }
        }
        let (requester, name) = (self.next_id(), Arc::<str>::from(name));
        self.names.entry(Arc::clone(&name)).or_default().insert(instance, requester);
        self.requesters.insert(
            requester,
            Requester {
                name,
                instance,
                id,
                last_request_at: now,
                requests: BTreeMap::new(),
                settled_below: 0,
            },
        );
        requester
    }

    /// Frees the cached answers to a requester's requests with numbers lower than `below`, which it reports
    /// as finished. Those that are still running count as abandoned.
    pub fn settle(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        (from, name): (MemberId, &str),
        below: u64,
    ) {
        let requester = self.requester_id(now, from, name, below);
        let Some(requester) = self.requesters.get_mut(&requester) else { return };
        requester.settled_below = requester.settled_below.max(below);
        let rest = requester.requests.split_off(&below);
        for entry in std::mem::replace(&mut requester.requests, rest).into_values() {
            match entry.state {
                State::Running(ticket) => self.mark_abandoned(common, ticket),
                State::Cached(reply, position) => {
                    self.cache_bytes -= reply.payload.len();
                    self.cache.remove(&position);
                }
                State::Evicted(position) => {
                    self.evicted.remove(&position);
                }
            }
        }
    }

    /// Records that a requester has stopped waiting for a request, which may not have arrived yet.
    pub fn abandon(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        (from, name): (MemberId, &str),
        number: u64,
    ) {
        let id = self.requester_id(now, from, name, number);
        let Some(requester) = self.requesters.get_mut(&id) else { return };
        match requester.requests.get(&number) {
            Some(&InboundRequest { state: State::Running(ticket), .. }) => {
                self.mark_abandoned(common, ticket)
            }
            None if number >= requester.settled_below => {
                // Record an answer, so that the request counts as a duplicate when it arrives.
                let entry =
                    InboundRequest { is_reliable: false, is_connectionless: false, state: State::Running(0) };
                requester.requests.insert(number, entry);
                self.cache_reply(now, (id, number), Reply::lost());
            }
            _ => {}
        }
    }

    fn mark_abandoned(&mut self, common: &mut SharedState, ticket: u64) {
        if self.abandoned.insert(ticket) {
            common.push_action(Action::Defer(DeferredEvent::Abandoned(ticket)));
        }
    }

    /// Whether the requester of a running request has stopped waiting.
    pub fn is_abandoned(&self, ticket: u64) -> bool {
        self.abandoned.contains(&ticket)
    }

    fn request_mut(&mut self, (requester, number): Request) -> Option<&mut InboundRequest> {
        self.requesters.get_mut(&requester)?.requests.get_mut(&number)
    }

    /// Caches an answer, and evicts the oldest ones if the cache is over its limits.
    fn cache_reply(&mut self, now: Mono, request: Request, reply: Reply) {
        let (position, bytes) = (self.next_id(), reply.payload.len());
        let Some(entry) = self.request_mut(request) else { return };
        entry.state = State::Cached(reply, position);
        self.cache.insert(position, (now, request));
        self.cache_bytes += bytes;
        while self.cache.len() > CACHED_ANSWERS_MAX || self.cache_bytes > CACHE_BYTES_MAX {
            self.evict_oldest();
        }
        self.sweep_at.get_or_insert(now + SWEEP_INTERVAL);
    }

    /// Evicts the oldest answer, but remembers the number of its request.
    fn evict_oldest(&mut self) {
        let Some((_, (at, request))) = self.cache.pop_first() else { return };
        let position = self.next_id();
        let Some(entry) = self.request_mut(request) else { return };
        if let State::Cached(reply, _) = std::mem::replace(&mut entry.state, State::Evicted(position)) {
            self.cache_bytes -= reply.payload.len();
        }
        self.evicted.insert(position, (at, request));
        if self.evicted.len() > REMEMBERED_NUMBERS_MAX {
            self.forget_oldest();
        }
    }

    /// Forgets the oldest request whose answer was evicted. From now on, that requester's requests with this
    /// or a lower number are rejected.
    fn forget_oldest(&mut self) {
        let Some((_, (_, (requester, number)))) = self.evicted.pop_first() else { return };
        if let Some(requester) = self.requesters.get_mut(&requester) {
            requester.requests.remove(&number);
            requester.settled_below = requester.settled_below.max(number.saturating_add(1));
        }
    }

    fn evict_expired(&mut self, now: Mono) {
        while self.cache.first_key_value().is_some_and(|(_, (at, _))| *at + ANSWER_TTL <= now) {
            self.evict_oldest();
        }
        while self.evicted.first_key_value().is_some_and(|(_, (at, _))| *at + NUMBER_TTL <= now) {
            self.forget_oldest();
        }
        self.sweep_at = (!self.cache.is_empty() || !self.evicted.is_empty()).then(|| now + SWEEP_INTERVAL);
    }

    /// Handles a received request. Returns a ticket, which the responder must pass to
    /// [`InboundRequests::answer`]; `None` if the request is a duplicate or is rejected. `leaves_in` is
    /// set while this member is leaving.
    pub fn handle_request(
        &mut self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        (from, name): (MemberId, &str),
        number: u64,
        is_reliable: bool,
        leaves_in: Option<Duration>,
    ) -> Option<u64> {
        let requester = self.requester_id(now, from, name, number);
        if std::mem::take(&mut self.has_evicted_early) {
            common.reached_limits.insert(("senders of requests", REQUESTERS_MAX));
        }
        let (request, is_dedup_disabled) = ((requester, number), self.is_dedup_disabled);
        if let Some(before) = self.request_mut(request).filter(|_| !is_dedup_disabled) {
            before.is_reliable |= is_reliable;
            if let (State::Running(_), Some(timeout)) = (&before.state, leaves_in) {
                self.send_notice(now, (common, reliable), request, timeout);
            } else if !self.is_in_flight(now, common, request) {
                self.send_reply(now, common, reliable, request);
            }
            return None;
        }
        if self.requesters.get(&requester).is_some_and(|requester| number < requester.settled_below) {
            if self.evicted.len() >= REMEMBERED_NUMBERS_MAX {
                common.reached_limits.insert(("numbers of completed requests", REMEMBERED_NUMBERS_MAX));
            }
            send_by_stream(now, common, (from, number), &Reply::lost());
            return None;
        }
        let ticket = self.next_id();
        let (is_leaving, is_full) = (leaves_in.is_some(), self.running.len() >= RUNNING_REQUESTS_MAX);
        if let Some(requester) = self.requesters.get_mut(&requester) {
            let entry =
                InboundRequest { is_reliable, is_connectionless: is_reliable, state: State::Running(ticket) };
            requester.requests.insert(number, entry);
        }
        if is_full {
            common.reached_limits.insert(("running requests", RUNNING_REQUESTS_MAX));
        }
        if is_leaving || is_full {
            let status = if is_leaving { status::LEFT } else { status::BUSY };
            self.cache_reply(now, request, Reply { status, load: 0, payload: Arc::default() });
            self.send_reply(now, common, reliable, request);
            if is_leaving && !is_reliable {
                // The stream to a blocked caller can stay full until this member has exited.
                let plain = RequestEnvelope { kind: ANSWER + status, number, topic: "", payload: &[] };
                send_copy_by_datagram(now, (common, reliable), from, &plain);
            }
            return None;
        }
        self.running.insert(ticket, request);
        common.metrics.requests_received += 1;
        Some(ticket)
    }

    /// Caches and sends the answer of the responder with this ticket.
    pub fn answer(
        &mut self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        ticket: u64,
        (status, load): (u8, u32),
        payload: &[u8],
    ) {
        let Some(request) = self.running.remove(&ticket) else { return };
        // If the request is abandoned or no longer tracked, its requester has stopped waiting, so the answer is
        // dropped.
        if self.abandoned.remove(&ticket) {
            self.cache_reply(now, request, Reply::lost());
        } else if self.request_mut(request).is_some() {
            self.cache_reply(now, request, Reply { status, load, payload: Arc::from(payload) });
            self.send_reply(now, common, reliable, request);
        }
    }

    /// Stops answering a dead requester reliably, because a leave would wait for its acks. If it is alive after
    /// all, its next retry undoes this.
    pub fn handle_requester_died(&mut self, id: MemberId) {
        for requester in self.requesters.values_mut().filter(|requester| requester.id == id) {
            requester.requests.values_mut().for_each(|request| request.is_reliable = false);
        }
    }

    /// Whether a large answer to this request may still be in transit, in which case resending it would only
    /// delay it.
    fn is_in_flight(&self, now: Mono, common: &SharedState, (requester, number): Request) -> bool {
        let entry = self.requesters.get(&requester).and_then(|requester| requester.requests.get(&number));
        let Some(InboundRequest { state: State::Cached(reply, position), .. }) = entry else { return false };
        let answered_at = self.cache.get(position).map_or(now, |(at, _)| *at);
        answered_at + transfer_allowance(reply.payload.len(), common.settings.network_bytes_per_second) > now
    }

    /// Sends the answer to a request, if there is one.
    pub fn send_reply(
        &self,
        now: Mono,
        common: &mut SharedState,
        reliable: &mut ReliableChannel,
        request: Request,
    ) {
        let Some(requester) = self.requesters.get(&request.0) else { return };
        let Some(entry) = requester.requests.get(&request.1) else { return };
        let (to, number) = (requester.id, request.1);
        match &entry.state {
            State::Running(_) => {}
            State::Cached(reply, _) if entry.is_reliable => {
                let kind = ANSWER.saturating_add(reply.status);
                let plain = RequestEnvelope { kind, number, topic: "", payload: &reply.payload };
                let purpose = if entry.is_connectionless {
                    MessagePurpose::ConnectionlessAnswer(request)
                } else {
                    MessagePurpose::Answer(request)
                };
                if !send_reliably(now, (common, reliable), to, &plain, purpose) {
                    // Too many reliable messages are in flight, or the answer is too large for one.
                    send_by_stream(now, common, (to, number), reply);
                }
            }
            State::Cached(reply, _) => send_by_stream(now, common, (to, number), reply),
            State::Evicted(position) => {
                if self.evicted.get(position).is_some_and(|(at, _)| *at + ANSWER_TTL > now) {
                    common.reached_limits.insert(("cached responses", CACHED_ANSWERS_MAX));
                }
                // Send the status LOST over the stream, so that it cannot overtake the real answer, which may
                // still be queued there.
                send_by_stream(now, common, (to, number), &Reply::lost());
            }
        }
    }

    /// Schedules another attempt to send a message, because its stream's send queue is full or its recipient
    /// is not known yet.
    pub fn retry_later(&mut self, now: Mono, direct: Direct) {
        let bytes = self.unsent_bytes + direct.payload.len();
        if direct.until > now && self.unsent.len() < UNSENT_ANSWERS_MAX && bytes <= UNSENT_BYTES_MAX {
            self.unsent_bytes = bytes;
            self.unsent.push(direct);
            self.retry_at.get_or_insert(now + RETRY_DELAY);
        }
    }

    /// Evicts expired answers, and retries the messages that could not be queued for their streams.
    pub fn handle_timeout(&mut self, now: Mono, common: &mut SharedState) {
        if self.sweep_at.is_some_and(|at| at <= now) {
            self.evict_expired(now);
        }
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.unsent_bytes = 0;
            common.actions.extend(std::mem::take(&mut self.unsent).into_iter().map(Action::Direct));
        }
    }

    /// Notifies the requesters of running requests that these will still be answered within `timeout`.
    pub fn send_still_running(
        &self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        timeout: Duration,
    ) {
        for request in self.running.values() {
            self.send_notice(now, (common, reliable), *request, timeout);
        }
    }

    /// Sends the notice over the stream. For a retried request it is also sent as a reliable message, because
    /// the stream may be broken.
    fn send_notice(
        &self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        (requester, number): Request,
        timeout: Duration,
    ) {
        let Some(requester) = self.requesters.get(&requester) else { return };
        let (to, kind) = (requester.id, STILL_RUNNING);
        let ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).to_le_bytes();
        let (topic, payload, until) = (REQUEST_TOPIC.to_owned(), Arc::from(ms), now + ANSWER_TTL);
        common.push_action(Action::Direct(Direct { to, kind, number, topic, payload, until }));
        let is_reliable = requester.requests.get(&number).is_some_and(|entry| entry.is_reliable);
        if is_reliable {
            let plain = RequestEnvelope { kind, number, topic: "", payload: &ms };
            send_copy_by_datagram(now, (common, reliable), to, &plain);
        }
    }
}

/// Repeats a notice, or a leaving member's rejection, as a reliable message that does not delay a leave.
pub(super) fn send_copy_by_datagram(
    now: Mono,
    (common, reliable): (&mut SharedState, &mut ReliableChannel),
    to: MemberId,
    envelope: &RequestEnvelope<'_>,
) {
    // Leave room for the answers, and for the messages of running responders.
    if reliable.len() < IN_FLIGHT_MESSAGES_MAX / 4 {
        send_reliably(now, (common, reliable), to, envelope, MessagePurpose::Notice);
    }
}

/// Sends an answer or a notice as a reliable message. Returns false if the channel rejects it.
fn send_reliably(
    now: Mono,
    (common, reliable): (&mut SharedState, &mut ReliableChannel),
    to: MemberId,
    envelope: &RequestEnvelope<'_>,
    purpose: MessagePurpose,
) -> bool {
    let payload = Arc::from(envelope.encode());
    reliable.send(now, common, to, REQUEST_TOPIC, payload, RELIABLE_TIMEOUT, purpose).is_ok()
}

/// Sends an answer over the stream.
fn send_by_stream(now: Mono, common: &mut SharedState, (to, number): (MemberId, u64), reply: &Reply) {
    let (kind, topic) = (ANSWER.saturating_add(reply.status), load_topic(reply.load));
    let (payload, until) = (Arc::clone(&reply.payload), now + ANSWER_TTL);
    common.push_action(Action::Direct(Direct { to, kind, number, topic, payload, until }));
}
