//! Scatter-gather queries: outbound ones with the members that have not answered yet, and inbound ones that
//! wait for a responder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::tables::Timed;
use hearsay_base::time::{CLOCK_AHEAD_MAX, Mono, Stamp, Wall};
use hearsay_proto::entry::{Entry, Version};
use hearsay_proto::member::{MemberId, Tags, has_tags};
use hearsay_proto::messenger_interface::View;
use hearsay_proto::output::{CallError, Event, Payload};
use hearsay_proto::wire::{AnswerStatus, Message};

use super::common::SharedState;
use super::format;
use super::reliable::{DIRECT_BIT, MessagePurpose, ReliableChannel};
use crate::context::{CONTEXT_TOPIC, envelope};
use crate::delivery_acks::waiting_calls_max;

/// Maximum inbound queries that wait for a responder; further ones are answered with an error.
const INBOUND_QUERIES_MAX: usize = 4_096;
/// A member without a responder answers a query with 'none' after a random delay, so that the requester gets
/// no burst of answers. The delay is at most this value times the cluster size, and at most a quarter of the
/// query's timeout.
const EMPTY_ANSWER_DELAY_PER_MEMBER: Duration = Duration::from_millis(1);
/// A query is still passed to a responder this long after its timeout, because the clock of its sender may be as far
/// behind as that of a writer.
const CLOCK_SKEW_TOLERANCE_MS: u64 = CLOCK_AHEAD_MAX.as_millis() as u64;

struct OutboundQuery {
    waiting: BTreeMap<MemberId, Arc<str>>,
    /// Members that left or died before they answered.
    gone: BTreeMap<MemberId, Arc<str>>,
    answered: BTreeSet<MemberId>,
}

struct InboundQuery {
    from: MemberId,
    number: u32,
    until: Mono,
}

pub struct Queries {
    /// This member's tags, and the number of live members.
    tags: Tags,
    live_count: u32,
    /// The wall clock, in milliseconds, at the origin of the monotonic clock.
    epoch_ms: u64,
    rng: Rng,
    /// Topics to which this member responds.
    topics: BTreeSet<Arc<str>>,
    next: u32,
    outbound: Timed<u32, OutboundQuery>,
    /// The outbound queries that have timed out, but whose answers may wait unread in a stream.
    overdue: Vec<u32>,
    next_inbound: u64,
    inbound: Timed<u64, InboundQuery>,
}

impl Queries {
    /// Queries are numbered consecutively from `first`, ignoring its highest bit.
    pub fn new(first: u32, rng: Rng) -> Queries {
        Queries {
            tags: Tags::new(),
            live_count: 1,
            epoch_ms: 0,
            rng,
            topics: BTreeSet::new(),
            next: first,
            outbound: Timed::default(),
            overdue: Vec::new(),
            next_inbound: 0,
            inbound: Timed::default(),
        }
    }

    pub fn set_view(&mut self, view: &View, live_count: usize) {
        self.tags.clone_from(&view.tags);
        self.live_count = u32::try_from(live_count).unwrap_or(u32::MAX);
        self.epoch_ms = view.now.wall.0.saturating_sub(view.now.mono.0 / 1_000_000);
    }

    fn wall(&self, now: Mono) -> Wall {
        Wall(self.epoch_ms + now.0 / 1_000_000)
    }

    pub fn deadline(&self) -> Mono {
        self.outbound.deadline().min(self.inbound.deadline())
    }

    /// Whether any query is waiting for an answer from member `id`.
    pub fn waits_for(&self, id: MemberId) -> bool {
        self.outbound.iter().any(|(_, outbound)| outbound.waiting.contains_key(&id))
    }

    pub fn has_inbound(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// The sender and the number of each inbound query.
    pub fn inbound(&self) -> impl Iterator<Item = (MemberId, u32)> + '_ {
        self.inbound.iter().map(|(_, inbound)| (inbound.from, inbound.number))
    }

    #[cfg(test)]
    pub fn counts(&self) -> [usize; 2] {
        [self.outbound.len(), self.inbound.len()]
    }

    /// Registers a responder for this topic, up to `max` topics.
    ///
    /// # Errors
    /// [`CallError::TooMany`].
    pub fn respond(&mut self, topic: &str, max: usize) -> Result<(), CallError> {
        let topics = &mut self.topics;
        if topics.len() >= max && !topics.contains(topic) {
            return Err(CallError::TooMany { what: "topics", max });
        }
        topics.insert(Arc::from(topic));
        Ok(())
    }

    pub fn unrespond(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// Starts a query of the members in `waiting`. Returns its number, and the entry to broadcast.
    ///
    /// # Errors
    /// [`CallError::TooMany`]: too many queries are in flight.
    pub fn start(
        &mut self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        waiting: BTreeMap<MemberId, Arc<str>>,
        topic: &str,
        (payload, context): (&[u8], &[u8]),
        filter: &Tags,
        timeout: Duration,
    ) -> Result<(u32, Arc<Entry>), CallError> {
        let max = waiting_calls_max(self.live_count as usize);
        if self.outbound.len() >= max {
            return Err(CallError::TooMany { what: "queries", max });
        }
        let number = self.next & !DIRECT_BIT;
        self.next = self.next.wrapping_add(1);
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let value = format::query(&common.name, topic, timeout_ms, filter, payload);
        let query = Arc::new(Entry {
            key: Arc::from(format::query_key(common.me, number)),
            value: Arc::from(value),
            version: Version { stamp: Stamp::at(self.wall(now)), writer: common.me },
            tombstone: false,
            ttl_ms: None,
        });
        let includes_me = waiting.contains_key(&common.me);
        let outbound = OutboundQuery { waiting, gone: BTreeMap::new(), answered: BTreeSet::new() };
        self.outbound.insert(number, now + timeout, outbound);
        common.metrics.queries_sent += 1;
        self.finish_if_complete(common, number);
        if includes_me {
            self.handle_query(now, (common, reliable), (&query, context), false);
        }
        Ok((number, query))
    }

    /// Cancels a query without an event, because its caller has stopped reading the answers.
    pub fn cancel(&mut self, number: u32) {
        self.outbound.remove(&number);
    }

    fn finish_if_complete(&mut self, common: &mut SharedState, number: u32) {
        if self.outbound.get(&number).is_some_and(|outbound| outbound.waiting.is_empty()) {
            self.end(common, number);
        }
    }

    fn end(&mut self, common: &mut SharedState, number: u32) {
        if let Some(outbound) = self.outbound.remove(&number) {
            let silent = outbound.waiting.into_values().collect();
            let gone = outbound.gone.into_values().collect();
            common.emit(Event::QueryEnded { query: number, silent, gone });
        }
    }

    /// Handles an ANSWER to a query of this member.
    pub fn handle_answer(
        &mut self,
        common: &mut SharedState,
        (from, name): (MemberId, &str),
        number: u32,
        status: AnswerStatus,
        payload: Arc<[u8]>,
    ) {
        let Some(outbound) = self.outbound.get_mut(&number) else { return };
        let expected = outbound.waiting.remove(&from).or_else(|| outbound.gone.remove(&from));
        if !outbound.answered.insert(from) {
            return;
        }
        if status != AnswerStatus::None {
            common.metrics.answers_received += 1;
            let from = expected.unwrap_or_else(|| Arc::from(name));
            common.emit(Event::AnswerReceived { query: number, from, status, payload });
        }
        self.finish_if_complete(common, number);
    }

    /// Handles a received query, which may be this member's own. While this member is leaving, it answers the
    /// queries of its peers with 'none'.
    pub fn handle_query(
        &mut self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        (entry, context): (&Entry, &[u8]),
        is_leaving: bool,
    ) {
        let query = format::query_number(entry).zip(format::parse_query(&entry.value));
        let Some((number, query)) = query else {
            common.metrics.malformed += 1;
            return;
        };
        let ends = entry.version.stamp.wall().0.saturating_add(u64::from(query.timeout_ms));
        if !has_tags(&self.tags, &query.filter) || ends + CLOCK_SKEW_TOLERANCE_MS < self.wall(now).0 {
            return;
        }
        common.metrics.queries_received += 1;
        let from = entry.version.writer;
        let timeout = Duration::from_millis(u64::from(query.timeout_ms));
        let until = now + timeout;
        let is_refused = is_leaving && from != common.me;
        let Some(topic) = self.topics.get(query.topic).filter(|_| !is_refused).cloned() else {
            let max_delay = (EMPTY_ANSWER_DELAY_PER_MEMBER * self.live_count).min(timeout / 4);
            let is_immediate = is_refused || from == common.me;
            let at = if is_immediate { now } else { now + self.rng.up_to(max_delay) };
            let none = (AnswerStatus::None, Arc::default());
            return self.send(now, (common, reliable), (from, number), none, (at, until));
        };
        if self.inbound.len() >= INBOUND_QUERIES_MAX {
            common.reached_limits.insert(("running queries", INBOUND_QUERIES_MAX));
            common.metrics.queries_refused += 1;
            let error = (AnswerStatus::Error, Arc::from(&b"too many queries at once"[..]));
            return self.send(now, (common, reliable), (from, number), error, (now, until));
        }
        let inbound = self.next_inbound;
        self.next_inbound += 1;
        self.inbound.insert(inbound, until, InboundQuery { from, number, until });
        let payload = Payload::new(entry.value.clone(), query.payload_at);
        let (topic, payload) = match context {
            [] => (topic, payload),
            _ => (Arc::from(CONTEXT_TOPIC), Payload::new(envelope(context, &topic, &payload).into(), 0)),
        };
        common.emit(Event::QueryReceived { query: inbound, from: Arc::from(query.name), topic, payload });
    }

    /// Sends the answer of a responder; false if the requester no longer waits for it.
    pub fn answer(
        &mut self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        query: u64,
        answer: (AnswerStatus, Arc<[u8]>),
    ) -> bool {
        let Some(inbound) = self.inbound.remove(&query) else { return false };
        self.send(now, (common, reliable), (inbound.from, inbound.number), answer, (now, inbound.until));
        true
    }

    /// Sends an answer as a reliable message, with the first attempt at `at`.
    fn send(
        &mut self,
        now: Mono,
        (common, reliable): (&mut SharedState, &mut ReliableChannel),
        (to, number): (MemberId, u32),
        (status, payload): (AnswerStatus, Arc<[u8]>),
        (at, until): (Mono, Mono),
    ) {
        if to == common.me {
            let name = Arc::clone(&common.name);
            return self.handle_answer(common, (to, &name), number, status, payload);
        }
        let message = Message::Answer { query: number, status, payload };
        if reliable
            .schedule_message(now, common, (to, number), message, (at, until), MessagePurpose::Query)
            .is_err()
        {
            common.metrics.queries_refused += 1;
        }
    }

    /// Expires queries. Returns true if an outbound query now waits for [`Queries::end_overdue`].
    pub fn handle_timeout(&mut self, now: Mono) -> bool {
        let before = self.overdue.len();
        while let Some(number) = self.outbound.next_due(now) {
            self.outbound.set_due(number, Mono::FAR);
            self.overdue.push(number);
        }
        while let Some(query) = self.inbound.next_due(now) {
            self.inbound.remove(&query);
        }
        self.overdue.len() > before
    }

    /// Finishes the queries that have timed out.
    pub fn end_overdue(&mut self, common: &mut SharedState) {
        std::mem::take(&mut self.overdue).into_iter().for_each(|number| self.end(common, number));
    }

    /// Stops waiting for answers from member `id`, except to the queries in `will_answer`.
    pub fn handle_member_gone(&mut self, common: &mut SharedState, id: MemberId, will_answer: &[u32]) {
        let numbers: Vec<u32> = self.outbound.iter().map(|(number, _)| *number).collect();
        for number in numbers.into_iter().filter(|number| !will_answer.contains(number)) {
            if let Some(outbound) = self.outbound.get_mut(&number)
                && let Some(name) = outbound.waiting.remove(&id)
            {
                outbound.gone.insert(id, name);
                self.finish_if_complete(common, number);
            }
        }
    }
}
