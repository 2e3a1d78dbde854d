//! Point-to-point messaging: `cluster.send`, requests with their answers (RPC), and the answers to queries.
//! `docs/protocol/messaging.md#queries` has the rules.
//!
//! A request is written to the stream at most once. If no answer arrives soon, it is retried as a reliable
//! message under the same number. The target deduplicates by number, so no responder runs twice for one
//! request.
//!
//! [`Exchange`] routes each input to one of its components. The [`Messenger`](crate::Messenger) carries out
//! the resulting actions.

mod abandoned;
mod common;
mod dedup;
mod events;
mod format;
mod inbound;
mod leaving;
mod outbound;
mod queries;
mod reliable;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::time::{Mono, answer_wait};
use hearsay_proto::RoundTrips;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{FromEngine, ToEngine, View};
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::output::{CallError, Event, Payload};
use hearsay_proto::record::Record;
use hearsay_proto::wire::{self, Decoded, Framing, Header, LEAVING_QUERIES_MAX, Message};

use crate::settings::Settings;
use abandoned::AbandonedRequests;
use common::{ANSWER, LEAVE_GRACE_DELAY, SETTLED, STILL_RUNNING, SharedState};
pub use common::{Action, CLOCK, REQUEST};
use dedup::DedupVerdict;
pub use events::{DeferredEvent, ExchangeEvent, FailureReason, ReceiveOutcome, status};
pub use format::REQUEST_TOPIC;
use inbound::InboundRequests;
use leaving::LeaveTracker;
use outbound::OutboundRequests;
pub use outbound::REQUESTS_MAX;
use queries::Queries;
use reliable::{DIRECT_BIT, MessagePurpose, ReliableChannel, SendOutcome};

/// How long an ack (DONE) may be queued for a stream before it is dropped. The message's sender then retries
/// by datagram, and is acknowledged by datagram.
const ACK_QUEUE_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of all point-to-point messaging from and to this member. The components are public, so that a
/// call that concerns only one of them needs no wrapper.
pub struct Exchange {
    pub common: SharedState,
    pub reliable: ReliableChannel,
    pub outbound: OutboundRequests,
    abandoned: AbandonedRequests,
    pub inbound: InboundRequests,
    pub queries: Queries,
    pub leaving: LeaveTracker,
}

impl Exchange {
    pub fn new(settings: Settings, me: MemberId, name: Arc<str>, mut rng: Rng) -> Exchange {
        let outbound = OutboundRequests::new(&mut rng);
        // Start the message numbers at random values, so that a late ack or answer meant for this member's
        // previous process matches no new message.
        let [query, last_seq] = [(); 2].map(|()| rng.u32());
        let (actions, metrics) = (VecDeque::new(), MessagingMetrics::default());
        Exchange {
            common: SharedState {
                settings,
                me,
                name,
                actions,
                metrics,
                round_trips: RoundTrips::default(),
                reached_limits: Default::default(),
            },
            reliable: ReliableChannel::new(
                last_seq,
                answer_wait(settings.rtt_initial),
                settings.skips_message_dedup,
            ),
            outbound,
            abandoned: AbandonedRequests::default(),
            inbound: InboundRequests::new(settings.skips_request_dedup),
            queries: Queries::new(query, rng),
            leaving: LeaveTracker::default(),
        }
    }

    /// `live_count` includes this member. The peers of `view` are not used.
    pub fn set_view(&mut self, view: &View, live_count: usize) {
        self.common.me = view.me;
        self.reliable.wait = view.wait;
        self.common.round_trips.clone_from(&view.round_trips);
        self.queries.set_view(view, live_count);
    }

    pub fn poll(&mut self) -> Option<Action> {
        self.common.actions.pop_front()
    }

    pub fn metrics(&self) -> MessagingMetrics {
        self.common.metrics
    }

    /// When [`Exchange::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let requests = self.outbound.deadline().min(self.inbound.deadline()).min(self.abandoned.deadline());
        requests.min(self.queries.deadline()).min(self.reliable.deadline()).min(self.leaving.deadline())
    }

    /// Runs the retries and timeouts that are due, and evicts expired answers.
    pub fn handle_timeout(&mut self, now: Mono) {
        self.outbound.handle_timeout(now, &mut self.common);
        self.abandoned.handle_timeout(now, &mut self.common, &mut self.reliable);
        self.inbound.handle_timeout(now, &mut self.common);
        let mut is_overdue = self.queries.handle_timeout(now);
        while let Some((number, purpose)) = self.reliable.next_timed_out(now, &mut self.common) {
            match purpose {
                MessagePurpose::User => is_overdue = true,
                _ => self.handle_send_outcome(now, number, purpose, SendOutcome::TimedOut),
            }
        }
        if is_overdue {
            self.common.push_action(Action::Defer(DeferredEvent::RetryDue));
        }
        self.tick_leaving(now);
    }

    /// Retries the unanswered requests, and fails the calls that have timed out or whose member has left
    /// without answering. Call it once the application has read its streams after a `RetryDue` event.
    pub fn handle_overdue(&mut self, now: Mono) {
        self.queries.end_overdue(&mut self.common);
        for number in self.reliable.take_overdue() {
            self.handle_send_outcome(now, number, MessagePurpose::User, SendOutcome::TimedOut);
        }
        for id in self.leaving.confirm_expired(now) {
            self.fail_pending_calls(now, id, now);
        }
        self.outbound.retry(now, &mut self.common, &mut self.reliable);
    }

    /// Removes an outbound request, and reports to its responder that the caller has stopped waiting.
    pub fn abandon_request(&mut self, now: Mono, number: u64) {
        if let Some(to) = self.outbound.target(number) {
            self.abandoned.add(to, number);
            self.abandoned.handle_timeout(now, &mut self.common, &mut self.reliable);
        }
        self.outbound.end(number, &mut self.reliable);
    }

    /// Sends a reliable message for the application, and returns its number. [`Event::DirectEnded`] reports
    /// the result.
    ///
    /// # Errors
    /// [`CallError`]: too many messages in flight, or the payload is too large.
    pub fn send(
        &mut self,
        now: Mono,
        to: MemberId,
        topic: &str,
        payload: Arc<[u8]>,
        timeout: Duration,
    ) -> Result<u32, CallError> {
        let common = &mut self.common;
        if to != common.me {
            return self.reliable.send(now, common, to, topic, payload, timeout, MessagePurpose::User);
        }
        let number = self.reliable.next_number();
        common.metrics.mail_received += 1;
        let (from, topic) = (Arc::clone(&common.name), Arc::from(topic));
        common.emit(Event::DirectReceived { from, topic, payload: Payload::new(payload, 0) });
        common.emit(Event::DirectEnded { number, delivered: true, gone: false });
        Ok(number)
    }

    fn handle_send_outcome(&mut self, now: Mono, number: u32, purpose: MessagePurpose, result: SendOutcome) {
        let common = &mut self.common;
        match purpose {
            MessagePurpose::User => {
                let (delivered, gone) = (result == SendOutcome::Delivered, result == SendOutcome::Gone);
                common.metrics.mail_failed += u64::from(!delivered);
                common.emit(Event::DirectEnded { number, delivered, gone });
            }
            MessagePurpose::Query | MessagePurpose::Notice => {}
            MessagePurpose::Request(request) | MessagePurpose::ConnectionlessRequest(request) => {
                self.outbound.handle_send_outcome(now, common, request, result)
            }
            MessagePurpose::Answer(request) | MessagePurpose::ConnectionlessAnswer(request)
                if result == SendOutcome::TimedOut =>
            {
                self.inbound.send_reply(now, common, &mut self.reliable, request);
            }
            MessagePurpose::Answer(_) | MessagePurpose::ConnectionlessAnswer(_) => {}
        }
    }

    /// The numbers of reliable messages in flight, outbound queries and inbound queries.
    #[cfg(test)]
    fn counts(&self) -> [usize; 3] {
        let [outbound, open] = self.queries.counts();
        [self.reliable.len(), outbound, open]
    }

    /// Starts a query of the members in `waiting`. Returns its number, and the message to broadcast.
    ///
    /// # Errors
    /// [`CallError::TooMany`]: too many queries are in flight.
    pub fn query(
        &mut self,
        now: Mono,
        waiting: BTreeMap<MemberId, Arc<str>>,
        topic: &str,
        (payload, context): (&[u8], &[u8]),
        filter: &Tags,
        timeout: Duration,
    ) -> Result<(u32, Vec<u8>), CallError> {
        let channels = (&mut self.common, &mut self.reliable);
        let (number, query) =
            self.queries.start(now, channels, waiting, topic, (payload, context), filter, timeout)?;
        Ok((number, self.encode_as_datagram(&Message::entry(0, query))))
    }

    /// Encodes a gossip protocol message with its datagram header, without encryption, to send it over a
    /// message stream.
    pub fn encode_as_datagram(&self, message: &Message) -> Vec<u8> {
        let mut plain = Vec::new();
        wire::begin(&Header::new(self.common.settings.label, self.common.me), &mut plain);
        wire::encode_message(message, &mut plain, Framing::Frame);
        plain
    }

    fn decode(&mut self, plain: &[u8]) -> Option<Decoded> {
        let settings = &self.common.settings;
        let limits = wire::Limits { value_bytes_max: settings.payload_bytes_max };
        let decoded = wire::decode(plain, &limits, Framing::Frame).ok();
        let decoded = decoded.filter(|decoded| decoded.header.label == settings.label);
        self.common.metrics.malformed += u64::from(decoded.is_none());
        decoded
    }

    /// Handles a message that a peer encoded with [`Exchange::encode_as_datagram`].
    pub fn handle_datagram_encoded(&mut self, now: Mono, (from, name): (MemberId, &str), plain: &[u8]) {
        for message in self.decode(plain).into_iter().flat_map(|decoded| decoded.messages) {
            self.handle_message(now, (from, name), message, true);
        }
    }

    /// Handles a query that another member has broadcast.
    pub fn handle_query(&mut self, now: Mono, plain: &[u8], context: &[u8]) {
        let Some(Decoded { header, messages, .. }) = self.decode(plain) else { return };
        for message in messages {
            if let Message::Record { record: Record::Entry(query), .. } = message
                && query.version.writer == header.sender
            {
                self.queries.handle_query(
                    now,
                    (&mut self.common, &mut self.reliable),
                    (&query, context),
                    self.leaving.is_self_leaving(),
                );
            }
        }
    }

    /// Handles a reliable message, an ack, a query's answer or a leave notice, whether it arrived over a
    /// stream or through the gossip engine.
    fn handle_message(
        &mut self,
        now: Mono,
        (from, name): (MemberId, &str),
        message: Message,
        by_stream: bool,
    ) {
        let common = &mut self.common;
        let seq = match message {
            Message::DirectTo { to, .. } if to != common.me => {
                // The message is for an earlier process at this address. Do not acknowledge it, so that the
                // sender retries until it learns that this earlier process has exited.
                common.metrics.mail_stray += 1;
                return;
            }
            Message::Direct { seq, topic, payload } | Message::DirectTo { seq, topic, payload, .. } => {
                match self.reliable.deduplicate(now, common, from, seq) {
                    DedupVerdict::New if &*topic == REQUEST_TOPIC => {
                        self.handle_reliable_request(now, (from, name), &payload)
                    }
                    DedupVerdict::New => {
                        let payload = Payload::new(payload, 0);
                        common.emit(Event::DirectReceived { from: Arc::from(name), topic, payload });
                    }
                    DedupVerdict::Duplicate => {}
                    DedupVerdict::Rejected => return,
                }
                seq
            }
            Message::Answer { query, status, payload } => {
                self.queries.handle_answer(common, (from, name), query, status, payload);
                query
            }
            Message::Done { seq } => {
                if let Some(purpose) = self.reliable.handle_ack(from, seq) {
                    self.handle_send_outcome(now, seq, purpose, SendOutcome::Delivered);
                }
                return;
            }
            Message::Leaving(will_answer) => return self.handle_leaving(now, from, &will_answer),
            _ => return,
        };
        let waits = by_stream.then_some(ACK_QUEUE_TIMEOUT);
        self.common.push_action(Action::Send { to: from, message: Message::Done { seq }, waits });
    }

    /// Handles a request or an answer that arrived as a reliable message.
    fn handle_reliable_request(&mut self, now: Mono, (from, name): (MemberId, &str), payload: &Arc<[u8]>) {
        let Some(envelope) = format::RequestEnvelope::decode(payload) else { return };
        let about = (envelope.kind, envelope.number);
        let outcome = self.handle_direct(now, (from, name), about, envelope.topic, envelope.payload, true);
        if outcome != ReceiveOutcome::Nothing {
            let waiting =
                DeferredEvent::Reliable { from: Arc::from(name), encoded: Arc::clone(payload), outcome };
            self.common.push_action(Action::Defer(waiting));
        }
    }

    /// Handles an input from the gossip engine: a received message, a failed send, or a member's departure.
    pub fn handle_engine(&mut self, now: Mono, input: FromEngine) {
        match input {
            FromEngine::Received { from, name, message } => {
                self.handle_message(now, (from, &name), message, false)
            }
            FromEngine::Failed { to, message } => self.reliable.handle_send_failure(now, to, &message),
            FromEngine::Gone { id, left } => self.handle_member_gone(now, id, left),
        }
    }

    /// Handles a request, an answer or a control message, from a stream or a reliable message. The result
    /// tells the caller whether to pass the payload to the application.
    pub fn handle_direct(
        &mut self,
        now: Mono,
        (from, name): (MemberId, &str),
        (kind, number): (u8, u64),
        topic: &str,
        payload: &[u8],
        is_reliable: bool,
    ) -> ReceiveOutcome {
        let (common, reliable) = (&mut self.common, &mut self.reliable);
        match kind {
            REQUEST => {
                let leaves_in = self.leaving.time_left(now);
                let ticket = self.inbound.handle_request(
                    now,
                    (common, reliable),
                    (from, name),
                    number,
                    is_reliable,
                    leaves_in,
                );
                return ticket.map_or(ReceiveOutcome::Nothing, ReceiveOutcome::Request);
            }
            SETTLED => match abandoned::decode(number, payload) {
                Some(abandoned) => {
                    self.inbound.settle(now, common, (from, name), number);
                    abandoned.for_each(|number| self.inbound.abandon(now, common, (from, name), number));
                }
                None => common.metrics.malformed += 1,
            },
            STILL_RUNNING => {
                if let Ok(ms) = payload.try_into() {
                    let time = Duration::from_millis(u64::from(u32::from_le_bytes(ms)));
                    self.outbound.handle_still_running(now, name, number, time);
                }
            }
            ANSWER.. if self.outbound.handle_answer(now, common, reliable, (name, number), payload.len()) => {
                return ReceiveOutcome::Answered { status: kind - ANSWER, load: format::parse_load(topic) };
            }
            _ => {}
        }
        ReceiveOutcome::Nothing
    }

    /// Handles a member that has died, has restarted or, with `left`, has left gracefully. Pending calls to
    /// the member fail. After a graceful leave they get a grace period, because the member may still answer.
    pub fn handle_member_gone(&mut self, now: Mono, id: MemberId, left: bool) {
        if !left {
            self.inbound.handle_requester_died(id);
        }
        let waits = || {
            let has_in_flight = self.reliable.receivers().any(|(to, _)| to == id);
            has_in_flight || self.outbound.waits_for(id) || self.queries.waits_for(id)
        };
        if left && waits() {
            self.leaving.wait(id, now + self.common.round_trips.to(id).timeout(LEAVE_GRACE_DELAY, 3));
        } else {
            self.fail_pending_calls(now, id, Mono::FAR);
        }
    }

    /// Fails all messages, queries and requests that wait for member `id`. A request stays pending if the
    /// member has promised an answer by a deadline later than `from`.
    fn fail_pending_calls(&mut self, now: Mono, id: MemberId, from: Mono) {
        self.leaving.forget(id);
        for (number, purpose) in self.reliable.cancel_to(id) {
            self.handle_send_outcome(now, number, purpose, SendOutcome::Gone);
        }
        self.queries.handle_member_gone(&mut self.common, id, &[]);
        if let Some(until) = self.outbound.handle_member_gone(&mut self.common, id, from) {
            self.leaving.wait(id, until);
        }
    }

    /// Handles a leaving member's notice, which lists the only queries that it will still answer.
    fn handle_leaving(&mut self, now: Mono, id: MemberId, will_answer: &[u32]) {
        if will_answer.is_empty() {
            return self.fail_pending_calls(now, id, Mono::FAR);
        }
        if will_answer.len() < LEAVING_QUERIES_MAX {
            self.queries.handle_member_gone(&mut self.common, id, will_answer);
        }
        if self.queries.waits_for(id) {
            self.leaving.extend_wait(now, id);
        }
    }

    /// Starts this member's graceful leave, to finish within `timeout`. Running requests may finish, and
    /// their requesters are told to keep waiting. Later requests are rejected. Returns whether work is in
    /// flight. The gossip engine is told too, and keeps running until the work is done.
    pub fn leave(&mut self, now: Mono, timeout: Duration) -> bool {
        let is_busy = self.is_busy();
        if !self.leaving.is_self_leaving() {
            self.inbound.send_still_running(now, (&mut self.common, &mut self.reliable), timeout);
            self.reliable.send_delayed_now(now);
            if is_busy {
                // Running responders may depend on the answers to this member's own requests.
                self.outbound.send_all_reliably(now, &mut self.common, &mut self.reliable);
            }
        }
        let is_busy = self.leaving.leave(now, timeout, is_busy);
        self.common.push_action(Action::Engine(ToEngine::Busy(is_busy)));
        is_busy
    }

    /// Whether work is in flight that this member should finish before it leaves.
    fn is_busy(&self) -> bool {
        self.inbound.has_running_requests() || self.queries.has_inbound() || self.reliable.delays_leave()
    }

    /// Other members that wait for an answer to a query, each with the numbers of its queries.
    fn query_senders(&self) -> BTreeMap<MemberId, BTreeSet<u32>> {
        let mut requesters: BTreeMap<MemberId, BTreeSet<u32>> = BTreeMap::new();
        let answers = self.reliable.receivers().filter(|(_, number)| number & DIRECT_BIT == 0);
        let all = self.queries.inbound().chain(answers);
        for (requester, number) in all.filter(|(requester, _)| *requester != self.common.me) {
            requesters.entry(requester).or_default().insert(number);
        }
        requesters
    }

    /// Expires the waits for peers that have left, and reports the progress of this member's own leave.
    fn tick_leaving(&mut self, now: Mono) {
        if self.leaving.expire(now) {
            // The application's event loop reads the streams, so an answer or a notice may still be unread.
            self.common.push_action(Action::Defer(DeferredEvent::RetryDue));
        }
        let Some(step) = self.leaving.check(now, self.is_busy()) else { return };
        if let Some(is_busy) = step.busy {
            self.common.push_action(Action::Engine(ToEngine::Busy(is_busy)));
        }
        let Some(will_answer) = step.will_answer else { return };
        for (to, queries) in self.query_senders() {
            // An empty list means that no further answers will come.
            let queries =
                queries.into_iter().take(if will_answer { LEAVING_QUERIES_MAX } else { 0 }).collect();
            self.common.push_action(Action::Send { to, message: Message::Leaving(queries), waits: None });
        }
    }
}
