//! The calls for direct messages, requests and queries, and the glue between the
//! [`Exchange`](crate::exchange) and the streams, the engine and the application.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{FromEngine, ToEngine};
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::output::CallError;
use hearsay_proto::wire::AnswerStatus;

use super::Messenger;
use crate::chunk::Seal;
use crate::context;
use crate::exchange::{Action, Exchange, REQUEST, REQUESTS_MAX, status};
use crate::host::{MessengerAction, Sink};
use crate::incoming::IncomingStream;
use crate::subscriptions::{QUERY_BYTES_MAX, QUERY_TOPIC, TOPICS_MAX, check_topic};

/// The `kind` of a direct message whose payload is a gossip protocol message, encoded as in a datagram.
const DATAGRAM_ENCODED_KIND: u8 = 255;
/// Maximum number of messages queued for the gossip engine to send. Further messages are dropped, and retried
/// if they need an ack.
const ENGINE_QUEUE_LEN_MAX: usize = 65_536;

impl Messenger {
    /// Sends a message to the member `to`, retries it until it is acknowledged, and returns its number.
    /// [`Event::DirectEnded`] reports the result, at the latest in [`Messenger::repeat_requests`] after
    /// `timeout`.
    ///
    /// # Errors
    /// [`CallError`]: invalid topic, too large payload, unknown member, too many messages in flight, or this
    /// member has left.
    pub fn send(
        &mut self,
        now: Mono,
        to: MemberId,
        topic: &str,
        payload: Arc<[u8]>,
        timeout: Duration,
    ) -> Result<u32, CallError> {
        self.check_message(topic, &payload)?;
        if to != self.me && !self.ring.has(to) {
            return Err(CallError::UnknownMember);
        }
        let number = self.exchange.send(now, to, topic, payload, timeout);
        self.run_exchange_actions(now);
        number
    }

    /// Wraps a direct message and its trace context in one payload, to send under
    /// [`CONTEXT_TOPIC`](crate::CONTEXT_TOPIC) (`O2`). If this returns `None`, send the message without the
    /// context.
    pub fn wrap(&self, context: &[u8], topic: &str, payload: &[u8]) -> Option<Vec<u8>> {
        context::wrap(context, topic, payload, self.settings.payload_bytes_max)
    }

    /// Stops retrying this message, because its caller no longer waits for it. No event follows.
    pub fn cancel_send(&mut self, number: u32) {
        self.exchange.reliable.cancel(number);
    }

    /// Registers a responder for a topic, so that its queries are emitted as events. Queries of topics
    /// without a responder are answered automatically with the status 'none'.
    ///
    /// # Errors
    /// [`CallError::Topic`], [`CallError::TooMany`]: 1,000,000 topics.
    pub fn respond(&mut self, topic: &str) -> Result<(), CallError> {
        check_topic(topic)?;
        self.exchange.queries.respond(topic, TOPICS_MAX)
    }

    pub fn unrespond(&mut self, topic: &str) {
        self.exchange.queries.unrespond(topic);
    }

    /// Queries the members `to`, whose tags match `filter`, and returns the number of the query.
    /// [`Event::AnswerReceived`] for each answer and [`Event::QueryEnded`] follow, at the latest in
    /// [`Messenger::repeat_requests`] after `timeout`.
    ///
    /// # Errors
    /// [`CallError`]: invalid topic, too large payload, too many queries in flight, or this member has left.
    pub fn query(
        &mut self,
        now: Mono,
        to: BTreeMap<MemberId, Arc<str>>,
        topic: &str,
        payload: &[u8],
        filter: &Tags,
        timeout: Duration,
        seal: &dyn Seal,
    ) -> Result<u32, CallError> {
        self.query_traced(now, to, topic, (payload, &[]), filter, timeout, seal)
    }

    /// As [`Messenger::query`], with a trace context. Responders get the query in an envelope, under
    /// [`CONTEXT_TOPIC`](crate::CONTEXT_TOPIC).
    ///
    /// # Errors
    /// As [`Messenger::query`].
    pub fn query_traced(
        &mut self,
        now: Mono,
        to: BTreeMap<MemberId, Arc<str>>,
        topic: &str,
        (payload, context): (&[u8], &[u8]),
        filter: &Tags,
        timeout: Duration,
        seal: &dyn Seal,
    ) -> Result<u32, CallError> {
        self.check_message(topic, payload)?;
        let context = context::truncate_oversized(context);
        let is_gone = |id: &&MemberId| **id != self.me && !self.ring.has(**id);
        let gone: Vec<MemberId> = to.keys().filter(is_gone).copied().collect();
        let (number, plain) = self.exchange.query(now, to, topic, (payload, context), filter, timeout)?;
        // These members left or died before this call, so no later notification would stop the query from
        // waiting for them.
        gone.into_iter().for_each(|id| self.exchange.handle_member_gone(now, id, true));
        self.append(now, QUERY_TOPIC, (&plain, context), seal);
        self.flush(now, seal);
        self.run_exchange_actions(now);
        Ok(number)
    }

    /// Cancels a query without an event, because its caller has stopped reading the answers.
    pub fn cancel_query(&mut self, number: u32) {
        self.exchange.queries.cancel(number);
    }

    /// Answers [`Event::QueryReceived`]; false if the requester no longer waits for the answer.
    ///
    /// # Errors
    /// [`CallError::Payload`].
    pub fn answer_query(
        &mut self,
        now: Mono,
        query: u64,
        status: AnswerStatus,
        payload: Arc<[u8]>,
    ) -> Result<bool, CallError> {
        self.check_payload(&payload)?;
        let Exchange { common, reliable, queries, .. } = &mut self.exchange;
        let is_awaited = queries.answer(now, (common, reliable), query, (status, payload));
        self.run_exchange_actions(now);
        Ok(is_awaited)
    }

    /// Queues an RPC request to the member with the ID `to` and the name `name`, and returns the request's
    /// number. [`ExchangeEvent::Answered`] or [`ExchangeEvent::Failed`] with this number follows, unless the
    /// caller first calls [`Messenger::end_request`].
    ///
    /// If `to` is this member, only the timeout is tracked. The caller runs the responder itself, and then
    /// calls `end_request`.
    ///
    /// # Errors
    /// [`CallError`]: invalid topic, too large payload, unknown member, full queue to that member, too many
    /// requests in flight, or this member has left.
    pub fn request(
        &mut self,
        now: Mono,
        to: (MemberId, Arc<str>),
        topic: &str,
        payload: &[u8],
        timeout: Duration,
    ) -> Result<u64, CallError> {
        self.start_request(now, to, topic, payload, timeout, false)
    }

    /// As [`Messenger::request`], but the request and its answer open no stream if each fits in a datagram.
    /// It suits a handshake with every member, which would otherwise connect all pairs.
    ///
    /// # Errors
    /// As [`Messenger::request`].
    pub fn request_connectionless(
        &mut self,
        now: Mono,
        to: (MemberId, Arc<str>),
        topic: &str,
        payload: &[u8],
        timeout: Duration,
    ) -> Result<u64, CallError> {
        self.start_request(now, to, topic, payload, timeout, true)
    }

    fn start_request(
        &mut self,
        now: Mono,
        (to, name): (MemberId, Arc<str>),
        topic: &str,
        payload: &[u8],
        timeout: Duration,
        is_connectionless: bool,
    ) -> Result<u64, CallError> {
        let too_many = CallError::TooMany { what: "pending requests", max: REQUESTS_MAX };
        let number = self.exchange.outbound.next_number().ok_or(too_many)?;
        let to = (to != self.me).then_some(to);
        let is_reliable = is_connectionless || self.exchange.leaving.is_self_leaving();
        let reliable_to = to.filter(|to| is_reliable && self.ring.has(*to));
        let direct =
            |this: &mut Self, to| this.send_direct(now, to, (REQUEST, number), topic, payload, now + timeout);
        if let Some(to) = to {
            self.check_message(topic, payload)?;
            if reliable_to.is_none() {
                direct(self, to)?;
            }
        }
        let Exchange { common, reliable, outbound, .. } = &mut self.exchange;
        outbound.register(now, common, to, name, topic, payload, timeout);
        if is_connectionless {
            outbound.set_connectionless(number);
        }
        if let Some(to) = reliable_to {
            if !outbound.send_reliably_now(now, common, reliable, number) {
                direct(self, to).inspect_err(|_| self.end_request(number))?;
            }
            self.run_exchange_actions(now);
        }
        Ok(number)
    }

    /// Removes a request for which the caller no longer waits.
    pub fn end_request(&mut self, number: u64) {
        self.exchange.outbound.end(number, &mut self.exchange.reliable);
    }

    /// As [`Messenger::end_request`], and asks the requested member, if it is live, not to start the request.
    pub fn abandon_request(&mut self, now: Mono, number: u64) {
        if !self.exchange.outbound.target(number).is_some_and(|to| self.ring.has(to)) {
            return self.end_request(number);
        }
        self.exchange.abandon_request(now, number);
        self.run_exchange_actions(now);
    }

    /// Whether the requester of the `ExchangeEvent::Request` with this ticket has stopped waiting. This is true
    /// before `ExchangeEvent::Abandoned` is delivered, and until the request is answered.
    pub fn is_abandoned(&self, ticket: u64) -> bool {
        self.exchange.inbound.is_abandoned(ticket)
    }

    /// Retries unanswered requests, and fails the calls that have timed out or whose member has left
    /// without answering. Call it after `ExchangeEvent::RetryDue`.
    pub fn repeat_requests(&mut self, now: Mono) {
        self.exchange.handle_overdue(now);
        self.run_exchange_actions(now);
    }

    /// Answers the `ExchangeEvent::Request` with this ticket. `status` is one of [`status`]. `load` is the
    /// number of other requests that the responder has, which requesters use for load balancing.
    ///
    /// # Errors
    /// [`CallError::Payload`] if the payload is too large. The request stays open, and must still be
    /// answered.
    pub fn answer_request(
        &mut self,
        now: Mono,
        ticket: u64,
        status: u8,
        load: u32,
        payload: &[u8],
    ) -> Result<(), CallError> {
        // Only successful answers are checked. Error texts are short, and must get through even with a tiny
        // payload limit.
        if status == status::OK {
            self.check_payload(payload)?;
        }
        let Exchange { common, reliable, inbound, .. } = &mut self.exchange;
        inbound.answer(now, (common, reliable), ticket, (status, load), payload);
        self.run_exchange_actions(now);
        Ok(())
    }

    /// Counters of messages to one member, requests and queries.
    pub fn exchange_metrics(&self) -> MessagingMetrics {
        let metrics = self.exchange.metrics();
        let queries_refused = metrics.queries_refused + self.topics.queries_dropped;
        MessagingMetrics { queries_refused, ..metrics }
    }

    pub(super) fn record_limit(&mut self, what: &'static str, max: usize) {
        self.exchange.common.reached_limits.insert((what, max));
    }

    /// Takes the name and maximum of each limit that has dropped or rejected work since the last call.
    pub fn take_reached_limits(&mut self) -> impl Iterator<Item = (&'static str, usize)> + use<> {
        let senders = self.remote.take_reached_limit(self.settings.retention);
        std::mem::take(&mut self.exchange.common.reached_limits).into_iter().chain(senders)
    }

    /// Handles an input from the gossip engine, as returned by `Gossip::take_for_messenger`.
    pub fn handle_engine(&mut self, now: Mono, input: FromEngine) {
        if let FromEngine::Gone { id, left: true } = &input {
            self.record_left(*id);
        }
        self.exchange.handle_engine(now, input);
        self.run_exchange_actions(now);
    }

    /// Takes the queued outputs for the gossip engine. The host passes them to `Gossip::handle_messenger`.
    pub fn take_for_engine(&mut self) -> Vec<ToEngine> {
        std::mem::take(&mut self.for_engine)
    }

    /// Whether anything waits for [`Messenger::take_for_engine`].
    pub fn has_for_engine(&self) -> bool {
        !self.for_engine.is_empty()
    }

    /// Handles a direct message from a stream.
    pub(super) fn handle_direct(
        &mut self,
        now: Mono,
        (from, name): (MemberId, &str),
        (kind, number): (u8, u64),
        topic: &str,
        payload: &[u8],
        sink: &mut dyn Sink,
    ) {
        if kind == REQUEST
            && let Some(incoming) = self.incoming.get_mut(&from)
        {
            incoming.last_request_at = Some(now);
        }
        if kind == DATAGRAM_ENCODED_KIND {
            self.exchange.handle_datagram_encoded(now, (from, name), payload);
        } else {
            let outcome =
                self.exchange.handle_direct(now, (from, name), (kind, number), topic, payload, false);
            if let Some(event) = outcome.exchange_event(name, number, topic, payload) {
                sink.exchange_event(event);
            }
        }
        self.run_exchange_actions(now);
    }

    /// Processes the received queries, runs the timers of requests and reliable messages, and delivers the
    /// deferred request events to `sink`.
    pub(super) fn tick_exchange(&mut self, now: Mono, sink: &mut dyn Sink) {
        if std::mem::take(&mut self.topics.has_overflowed) {
            self.record_limit("bytes of received queries", QUERY_BYTES_MAX);
        }
        for (query, context) in self.topics.take_queries() {
            self.exchange.handle_query(now, &query, &context);
        }
        self.exchange.handle_timeout(now);
        self.run_exchange_actions(now);
        for deferred in std::mem::take(&mut self.deferred_events) {
            if let Some(event) = deferred.exchange_event() {
                sink.exchange_event(event);
            }
        }
    }

    /// Carries out the sends and events that the [`Exchange`] has queued for requests, queries and reliable
    /// messages.
    pub(super) fn run_exchange_actions(&mut self, now: Mono) {
        while let Some(action) = self.exchange.poll() {
            match action {
                Action::Direct(direct) => {
                    let (about, topic) = ((direct.kind, direct.number), &direct.topic);
                    let sent = self.send_direct(now, direct.to, about, topic, &direct.payload, direct.until);
                    // Retry if the queue is full, or if the recipient is unknown but has an open stream: a
                    // member that has just started can send a request before this member knows it. Any other
                    // error means that the recipient is gone.
                    let is_new = || self.incoming.get(&direct.to).is_some_and(IncomingStream::is_open);
                    match sent {
                        Err(CallError::TooMany { .. }) => self.exchange.inbound.retry_later(now, direct),
                        Err(CallError::UnknownMember) if is_new() => {
                            self.exchange.inbound.retry_later(now, direct)
                        }
                        _ => {}
                    }
                }
                Action::Send { to, message, waits } => {
                    let by_stream = waits.is_some_and(|waits| {
                        let plain = self.exchange.encode_as_datagram(&message);
                        self.send_direct(now, to, (DATAGRAM_ENCODED_KIND, 0), "", &plain, now + waits).is_ok()
                    });
                    if !by_stream && self.for_engine.len() < ENGINE_QUEUE_LEN_MAX {
                        self.for_engine.push(ToEngine::Send { to, message });
                    } else if !by_stream {
                        self.record_limit("queued retries", ENGINE_QUEUE_LEN_MAX);
                    }
                }
                Action::Engine(ToEngine::Busy(is_busy)) => {
                    let drain = self.drain.as_mut();
                    self.for_engine.extend(drain.map(|drain| drain.set_answering(is_busy)));
                }
                Action::Engine(wanted) => self.for_engine.push(wanted),
                Action::Defer(deferred) => self.deferred_events.push(deferred),
                Action::Event(event) => self.actions.push_back(MessengerAction::Emit(event)),
            }
        }
    }
}
