//! The exchange with one member: what `cluster.send` sends, requests with their answers, and the answers to queries.
//! `docs/protocol/queries.md` has the rules.
//!
//! - `mail.rs` numbers messages and repeats them until they are confirmed, and `taken.rs` has each taken once. All three kinds use it.
//! - `asked.rs` has the requests of this member, and `answers.rs` those of others. A request goes over the stream of messages at most once.
//!   If no answer comes soon, it is repeated by mail under the same number. The member that was asked takes each number once, so no
//!   responder runs twice for one request.
//! - `queries.rs` has queries, which the log broadcasts.
//! - `leaving.rs` knows who leaves, and how long to wait for it.
//! - `format.rs` has the bytes, `told.rs` what the user hears of requests, and `common.rs` what all of these use.
//!
//! [`Exchange`] hands each input to the part that it concerns. The [`Messenger`](crate::Messenger) carries out the actions.

mod common;
mod dedup;
mod events;
mod format;
mod inbound;
mod leaving;
mod mail;
mod outbound;
mod queries;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::time::{Mono, answer_wait};
use hearsay_proto::border::{FromEngine, ToEngine, View};
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::output::{CallError, Event, Payload};
use hearsay_proto::record::Record;
use hearsay_proto::wire::{self, Decoded, Framing, Header, LEAVING_MAX, Message};

use crate::settings::Settings;
use common::{ANSWER, Common, LEAVE_GRACE_DELAY, SETTLED, STILL_RUNNING};
pub use common::{Action, REQUEST};
use dedup::Verdict;
pub use events::{DeferredEvent, Ended, ExchangeEvent, Outcome, status};
pub use format::REQUEST_TOPIC;
use inbound::Inbound;
use leaving::Leaving;
use mail::{DIRECT_BIT, Mail, MailEnd, Purpose};
use outbound::Outbound;
pub use outbound::REQUESTS_MAX;
use queries::Queries;

/// How long a DONE may wait for a stream. The mail that it confirms is sent again by datagram, and then confirmed in the same way.
const DONE_TIMEOUT: Duration = Duration::from_millis(500);

/// All messages of this member to others alone, and theirs to it. Calls that concern one part alone go to that part.
pub struct Exchange {
    pub common: Common,
    pub mail: Mail,
    pub outbound: Outbound,
    pub inbound: Inbound,
    pub queries: Queries,
    pub leaving: Leaving,
}

impl Exchange {
    pub fn new(settings: Settings, me: MemberId, name: Arc<str>, mut rng: Rng) -> Exchange {
        let outbound = Outbound::new(&mut rng);
        // Runs that follow each other begin far apart, so that a late DONE or ANSWER for one of them fits nothing of the next.
        let [query, mail] = [(); 2].map(|()| rng.u32());
        let (actions, metrics) = (VecDeque::new(), MessagingMetrics::default());
        Exchange {
            common: Common { settings, me, name, actions, metrics },
            mail: Mail::new(mail, answer_wait(settings.rtt_initial), settings.forgets_mail),
            outbound,
            inbound: Inbound::new(settings.forgets_requests),
            queries: Queries::new(query, rng),
            leaving: Leaving::default(),
        }
    }

    pub fn set_view(&mut self, view: &View) {
        self.common.me = view.me;
        self.mail.wait = view.wait;
        self.queries.set_view(view);
    }

    pub fn poll(&mut self) -> Option<Action> {
        self.common.actions.pop_front()
    }

    pub fn metrics(&self) -> MessagingMetrics {
        self.common.metrics
    }

    /// When [`Exchange::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let requests = self.outbound.deadline().min(self.inbound.deadline());
        requests.min(self.queries.deadline()).min(self.mail.deadline()).min(self.leaving.deadline())
    }

    /// Repeats and ends what is due, and forgets old answers.
    pub fn handle_timeout(&mut self, now: Mono) {
        self.outbound.handle_timeout(now, &mut self.common);
        self.inbound.handle_timeout(now, &mut self.common);
        self.queries.handle_timeout(now, &mut self.common);
        while let Some((number, purpose)) = self.mail.next_timed_out(now, &mut self.common) {
            self.mail_ended(now, number, purpose, MailEnd::TimedOut);
        }
        self.tick_leaving(now);
    }

    /// Sends mail of the user, and returns its number. [`Event::DirectEnded`] follows.
    ///
    /// # Errors
    /// [`CallError`]: too much mail under way, too large payload.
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
            return self.mail.send(now, common, to, topic, payload, timeout, Purpose::User);
        }
        let number = self.mail.next_number();
        common.metrics.mail_received += 1;
        let (from, topic) = (Arc::clone(&common.name), Arc::from(topic));
        common.emit(Event::DirectReceived { from, topic, payload: Payload::new(payload, 0) });
        common.emit(Event::DirectEnded { number, delivered: true, gone: false });
        Ok(number)
    }

    fn mail_ended(&mut self, now: Mono, number: u32, purpose: Purpose, how: MailEnd) {
        let common = &mut self.common;
        match purpose {
            Purpose::User => {
                let (delivered, gone) = (how == MailEnd::Delivered, how == MailEnd::Gone);
                common.metrics.mail_failed += u64::from(!delivered);
                common.emit(Event::DirectEnded { number, delivered, gone });
            }
            Purpose::Query => {}
            Purpose::Request(request) => self.outbound.handle_mail_ended(now, common, request, how),
            Purpose::Answer(request) if how == MailEnd::TimedOut => {
                self.inbound.send_reply(now, common, &mut self.mail, request);
            }
            Purpose::Answer(_) => {}
        }
    }

    /// Numbers of mail under way, of queries of this member, and of queries that wait for a responder here.
    #[cfg(test)]
    fn counts(&self) -> [usize; 3] {
        let [outbound, open] = self.queries.counts();
        [self.mail.len(), outbound, open]
    }

    /// Asks the members in `waiting`. Returns the number of the query, and the message to broadcast.
    ///
    /// # Errors
    /// [`CallError::TooMany`]: 1,024 under way.
    pub fn query(
        &mut self,
        now: Mono,
        waiting: BTreeMap<MemberId, Arc<str>>,
        topic: &str,
        (payload, context): (&[u8], &[u8]),
        filter: &Tags,
        timeout: Duration,
    ) -> Result<(u32, Vec<u8>), CallError> {
        let post = (&mut self.common, &mut self.mail);
        let (number, query) =
            self.queries.start(now, post, waiting, topic, (payload, context), filter, timeout)?;
        Ok((number, self.plain(&Message::entry(0, query))))
    }

    /// A message as in a datagram: header and body.
    pub fn plain(&self, message: &Message) -> Vec<u8> {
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

    /// Handles what [`Exchange::plain`] of another member made for this one.
    pub fn handle_plain(&mut self, now: Mono, (from, name): (MemberId, &str), plain: &[u8]) {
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
                    (&mut self.common, &mut self.mail),
                    (&query, context),
                    self.leaving.is_local(),
                );
            }
        }
    }

    /// Handles a message that came over the stream of messages, or by the engine.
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
                // It is for an earlier run at this address. Without DONE its sender tries again until it knows that that run is over.
                common.metrics.mail_stray += 1;
                return;
            }
            Message::Direct { seq, topic, payload } | Message::DirectTo { seq, topic, payload, .. } => {
                match self.mail.deduplicate(now, common, from, seq) {
                    Verdict::New if &*topic == REQUEST_TOPIC => {
                        self.handle_request_mail(now, (from, name), &payload)
                    }
                    Verdict::New => {
                        let payload = Payload::new(payload, 0);
                        common.emit(Event::DirectReceived { from: Arc::from(name), topic, payload });
                    }
                    Verdict::Duplicate => {}
                    Verdict::Rejected => return,
                }
                seq
            }
            Message::Answer { query, status, payload } => {
                self.queries.handle_answer(common, (from, name), query, status, payload);
                query
            }
            Message::Done { seq } => {
                if let Some(purpose) = self.mail.confirm(from, seq) {
                    self.mail_ended(now, seq, purpose, MailEnd::Delivered);
                }
                return;
            }
            Message::Leaving(will_answer) => return self.handle_leaving(now, from, &will_answer),
            _ => return,
        };
        let waits = by_stream.then_some(DONE_TIMEOUT);
        self.common.act(Action::Send { to: from, message: Message::Done { seq }, waits });
    }

    /// Handles a request, or an answer to one, that came by mail.
    fn handle_request_mail(&mut self, now: Mono, (from, name): (MemberId, &str), payload: &Arc<[u8]>) {
        let Some(mail) = format::RequestMail::decode(payload) else { return };
        let about = (mail.kind, mail.number);
        let outcome = self.handle_direct(now, (from, name), about, mail.topic, mail.payload, true);
        if outcome != Outcome::Nothing {
            let waiting = DeferredEvent::Mail { from: Arc::from(name), mail: Arc::clone(payload), outcome };
            self.common.act(Action::Defer(waiting));
        }
    }

    /// Handles what the engine has for messages.
    pub fn handle_engine(&mut self, now: Mono, input: FromEngine) {
        match input {
            FromEngine::Received { from, name, message } => {
                self.handle_message(now, (from, &name), message, false)
            }
            FromEngine::Failed { to, message } => self.mail.failed(now, to, &message),
            FromEngine::Gone { id, left } => self.handle_member_gone(now, id, left),
        }
    }

    /// Handles a direct message, or mail that says the same. The payload of a request or an answer is left to the caller.
    pub fn handle_direct(
        &mut self,
        now: Mono,
        (from, name): (MemberId, &str),
        (kind, number): (u8, u64),
        topic: &str,
        payload: &[u8],
        by_mail: bool,
    ) -> Outcome {
        let (common, mail) = (&mut self.common, &mut self.mail);
        match kind {
            REQUEST => {
                let is_leaving = self.leaving.is_local();
                let ticket = self.inbound.handle_request(
                    now,
                    (common, mail),
                    (from, name),
                    number,
                    by_mail,
                    is_leaving,
                );
                return ticket.map_or(Outcome::Nothing, Outcome::Request);
            }
            SETTLED => self.inbound.settle(now, from, name, number),
            STILL_RUNNING => {
                if let Ok(ms) = payload.try_into() {
                    let time = Duration::from_millis(u64::from(u32::from_le_bytes(ms)));
                    self.outbound.handle_still_running(now, name, number, time);
                }
            }
            ANSWER.. if self.outbound.handle_answer(now, common, mail, (name, number), payload.len()) => {
                return Outcome::Answered { status: kind - ANSWER, load: format::load(topic) };
            }
            _ => {}
        }
        Outcome::Nothing
    }

    /// A run of a member has died, was replaced or, with `left`, has left. Then it may still answer for a while.
    pub fn handle_member_gone(&mut self, now: Mono, id: MemberId, left: bool) {
        let waits = || {
            let has_mail = self.mail.receivers().any(|(to, _)| to == id);
            has_mail || self.outbound.waits_for(id) || self.queries.waits_for(id)
        };
        if left && waits() {
            self.leaving.wait(id, now + LEAVE_GRACE_DELAY);
        } else {
            self.end_waits(now, id, Mono::FAR);
        }
    }

    /// Ends all that waits for a member, but not the requests that it still answers after `from`.
    fn end_waits(&mut self, now: Mono, id: MemberId, from: Mono) {
        self.leaving.forget(id);
        for (number, purpose) in self.mail.end_to(id) {
            self.mail_ended(now, number, purpose, MailEnd::Gone);
        }
        self.queries.handle_member_gone(&mut self.common, id, &[]);
        if let Some(until) = self.outbound.handle_member_gone(&mut self.common, id, from) {
            self.leaving.wait(id, until);
        }
    }

    /// Handles a LEAVING: the member still answers these queries, and no others.
    fn handle_leaving(&mut self, now: Mono, id: MemberId, will_answer: &[u32]) {
        if will_answer.is_empty() {
            return self.end_waits(now, id, Mono::FAR);
        }
        if will_answer.len() < LEAVING_MAX {
            self.queries.handle_member_gone(&mut self.common, id, will_answer);
        }
        if self.queries.waits_for(id) {
            self.leaving.renew(now, id);
        }
    }

    /// This member leaves within `timeout`: what it has accepted may finish, and the members that wait for it are told so. What comes later
    /// is refused. Returns whether anything is under way, and tells the engine so, which does not end before it hears that all is finished.
    pub fn leave(&mut self, now: Mono, timeout: Duration) -> bool {
        let is_busy = self.is_busy();
        if !self.leaving.is_local() {
            self.inbound.send_still_running(now, &mut self.common, timeout);
            self.mail.send_delayed_now(now);
            if is_busy {
                // Responders may wait for the answers.
                self.outbound.mail_all(now, &mut self.common, &mut self.mail);
            }
        }
        let is_busy = self.leaving.leave(now, timeout, is_busy);
        self.common.act(Action::Engine(ToEngine::Busy(is_busy)));
        is_busy
    }

    /// Whether anything is under way that this member should finish before it leaves.
    fn is_busy(&self) -> bool {
        self.inbound.are_running() || self.queries.has_inbound() || self.mail.len() > 0
    }

    /// Other members that wait for an answer to a query, each with the numbers of its queries.
    fn query_senders(&self) -> BTreeMap<MemberId, BTreeSet<u32>> {
        let mut requesters: BTreeMap<MemberId, BTreeSet<u32>> = BTreeMap::new();
        let answers = self.mail.receivers().filter(|(_, number)| number & DIRECT_BIT == 0);
        let all = self.queries.inbound().chain(answers);
        for (requester, number) in all.filter(|(requester, _)| *requester != self.common.me) {
            requesters.entry(requester).or_default().insert(number);
        }
        requesters
    }

    /// Ends the waits for members that left and have been silent since, and tells how the leave of this one goes on.
    fn tick_leaving(&mut self, now: Mono) {
        for id in self.leaving.expired(now) {
            self.end_waits(now, id, now);
        }
        let Some(step) = self.leaving.check(now, self.is_busy()) else { return };
        if let Some(is_busy) = step.busy {
            self.common.act(Action::Engine(ToEngine::Busy(is_busy)));
        }
        let Some(will_answer) = step.will_answer else { return };
        for (to, queries) in self.query_senders() {
            // An empty list says that no answer will come any more.
            let queries = queries.into_iter().take(if will_answer { LEAVING_MAX } else { 0 }).collect();
            self.common.act(Action::Send { to, message: Message::Leaving(queries), waits: None });
        }
    }
}
