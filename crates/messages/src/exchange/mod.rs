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

mod answers;
mod asked;
mod common;
mod format;
mod leaving;
mod mail;
mod queries;
mod taken;
#[cfg(test)]
mod tests;
mod told;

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
use answers::Answers;
use asked::Asked;
pub use asked::REQUESTS_MAX;
use common::{ANSWER, Common, GOES_ON, GRACE, SETTLED};
pub use common::{Action, REQUEST};
pub use format::REQUEST_TOPIC;
use leaving::Leaving;
use mail::{DIRECT_BIT, For, Mail, MailEnd};
use queries::Queries;
use taken::Taking;
pub use told::{Ended, ExchangeEvent, Heard, Waiting, status};

/// How long a DONE may wait for a stream. The mail that it confirms is sent again by datagram, and then confirmed in the same way.
const DONE_WAIT: Duration = Duration::from_millis(500);

/// All messages of this member to others alone, and theirs to it. Calls that concern one part alone go to that part.
pub struct Exchange {
    pub common: Common,
    pub mail: Mail,
    pub asked: Asked,
    pub answers: Answers,
    pub queries: Queries,
    pub leaving: Leaving,
}

impl Exchange {
    pub fn new(settings: Settings, me: MemberId, name: Arc<str>, mut rng: Rng) -> Exchange {
        let asked = Asked::new(&mut rng);
        // Runs that follow each other begin far apart, so that a late DONE or ANSWER for one of them fits nothing of the next.
        let [query, mail] = [(); 2].map(|()| rng.u32());
        let (actions, metrics) = (VecDeque::new(), MessagingMetrics::default());
        Exchange {
            common: Common { settings, me, name, actions, metrics },
            mail: Mail::new(mail, answer_wait(settings.rtt_initial), settings.forgets_mail),
            asked,
            answers: Answers::new(settings.forgets_requests),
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
        let requests = self.asked.deadline().min(self.answers.deadline());
        requests.min(self.queries.deadline()).min(self.mail.deadline()).min(self.leaving.deadline())
    }

    /// Repeats and ends what is due, and forgets old answers.
    pub fn handle_timeout(&mut self, now: Mono) {
        self.asked.handle_timeout(now, &mut self.common);
        self.answers.handle_timeout(now, &mut self.common);
        self.queries.handle_timeout(now, &mut self.common);
        while let Some((number, what_for)) = self.mail.next_late(now, &mut self.common) {
            self.mail_ended(now, number, what_for, MailEnd::Late);
        }
        self.look_after_leaving(now);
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
            return self.mail.send(now, common, to, topic, payload, timeout, For::User);
        }
        let number = self.mail.number();
        common.metrics.mail_received += 1;
        let (from, topic) = (Arc::clone(&common.name), Arc::from(topic));
        common.tell(Event::DirectReceived { from, topic, payload: Payload::new(payload, 0) });
        common.tell(Event::DirectEnded { number, delivered: true, gone: false });
        Ok(number)
    }

    fn mail_ended(&mut self, now: Mono, number: u32, what_for: For, how: MailEnd) {
        let common = &mut self.common;
        match what_for {
            For::User => {
                let (delivered, gone) = (how == MailEnd::Delivered, how == MailEnd::Gone);
                common.metrics.mail_failed += u64::from(!delivered);
                common.tell(Event::DirectEnded { number, delivered, gone });
            }
            For::Query => {}
            For::Request(request) => self.asked.mailed(now, common, request, how),
            For::Answer(request) if how == MailEnd::Late => {
                self.answers.say(now, common, &mut self.mail, request);
            }
            For::Answer(_) => {}
        }
    }

    /// Numbers of mail under way, of queries of this member, and of queries that wait for a responder here.
    #[cfg(test)]
    fn counts(&self) -> [usize; 3] {
        let [asked, open] = self.queries.counts();
        [self.mail.len(), asked, open]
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
            self.queries.ask(now, post, waiting, topic, (payload, context), filter, timeout)?;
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
    pub fn hear_plain(&mut self, now: Mono, (from, name): (MemberId, &str), plain: &[u8]) {
        for message in self.decode(plain).into_iter().flat_map(|decoded| decoded.messages) {
            self.hear(now, (from, name), message, true);
        }
    }

    /// Handles a query that another member has broadcast.
    pub fn hear_query(&mut self, now: Mono, plain: &[u8], context: &[u8]) {
        let Some(Decoded { header, messages, .. }) = self.decode(plain) else { return };
        for message in messages {
            if let Message::Record { record: Record::Entry(query), .. } = message
                && query.version.writer == header.sender
            {
                self.queries.take(
                    now,
                    (&mut self.common, &mut self.mail),
                    (&query, context),
                    self.leaving.is_me(),
                );
            }
        }
    }

    /// Handles a message that came over the stream of messages, or by the engine.
    fn hear(&mut self, now: Mono, (from, name): (MemberId, &str), message: Message, by_stream: bool) {
        let common = &mut self.common;
        let seq = match message {
            Message::DirectTo { to, .. } if to != common.me => {
                // It is for an earlier run at this address. Without DONE its sender tries again until it knows that that run is over.
                common.metrics.mail_stray += 1;
                return;
            }
            Message::Direct { seq, topic, payload } | Message::DirectTo { seq, topic, payload, .. } => {
                match self.mail.take(now, common, from, seq) {
                    Taking::New if &*topic == REQUEST_TOPIC => self.hear_request(now, (from, name), &payload),
                    Taking::New => {
                        let payload = Payload::new(payload, 0);
                        common.tell(Event::DirectReceived { from: Arc::from(name), topic, payload });
                    }
                    Taking::Known => {}
                    Taking::Refused => return,
                }
                seq
            }
            Message::Answer { query, status, payload } => {
                self.queries.take_answer(common, (from, name), query, status, payload);
                query
            }
            Message::Done { seq } => {
                if let Some(what_for) = self.mail.confirm(from, seq) {
                    self.mail_ended(now, seq, what_for, MailEnd::Delivered);
                }
                return;
            }
            Message::Leaving(goes_on) => return self.heard_leaving(now, from, &goes_on),
            _ => return,
        };
        let waits = by_stream.then_some(DONE_WAIT);
        self.common.act(Action::Send { to: from, message: Message::Done { seq }, waits });
    }

    /// Handles a request, or an answer to one, that came by mail.
    fn hear_request(&mut self, now: Mono, (from, name): (MemberId, &str), payload: &Arc<[u8]>) {
        let Some(mail) = format::RequestMail::decode(payload) else { return };
        let about = (mail.use_of, mail.number);
        let heard = self.handle(now, (from, name), about, mail.topic, mail.payload, true);
        if heard != Heard::Nothing {
            let waiting = Waiting::Mail { from: Arc::from(name), mail: Arc::clone(payload), heard };
            self.common.act(Action::Tell(waiting));
        }
    }

    /// Handles what the engine has for messages.
    pub fn handle_engine(&mut self, now: Mono, news: FromEngine) {
        match news {
            FromEngine::Received { from, name, message } => self.hear(now, (from, &name), message, false),
            FromEngine::Failed { to, message } => self.mail.failed(now, to, &message),
            FromEngine::Gone { id, left } => self.gone(now, id, left),
        }
    }

    /// Handles a direct message, or mail that says the same. The payload of a request or an answer is left to the caller.
    pub fn handle(
        &mut self,
        now: Mono,
        (from, name): (MemberId, &str),
        (use_of, number): (u8, u64),
        topic: &str,
        payload: &[u8],
        by_mail: bool,
    ) -> Heard {
        let (common, mail) = (&mut self.common, &mut self.mail);
        match use_of {
            REQUEST => {
                let is_leaving = self.leaving.is_me();
                let run = self.answers.take(now, (common, mail), (from, name), number, by_mail, is_leaving);
                return run.map_or(Heard::Nothing, Heard::Run);
            }
            SETTLED => self.answers.settle(now, from, name, number),
            GOES_ON => {
                if let Ok(ms) = payload.try_into() {
                    let time = Duration::from_millis(u64::from(u32::from_le_bytes(ms)));
                    self.asked.goes_on(now, name, number, time);
                }
            }
            ANSWER.. if self.asked.answered(now, common, mail, (name, number), payload.len()) => {
                return Heard::Answered { status: use_of - ANSWER, load: format::load(topic) };
            }
            _ => {}
        }
        Heard::Nothing
    }

    /// A run of a member has died, was replaced or, with `left`, has left. Then it may still answer for a while.
    pub fn gone(&mut self, now: Mono, id: MemberId, left: bool) {
        let waits = || {
            let has_mail = self.mail.receivers().any(|(to, _)| to == id);
            has_mail || self.asked.waits_for(id) || self.queries.waits_for(id)
        };
        if left && waits() {
            self.leaving.wait(id, now + GRACE);
        } else {
            self.end_waits(now, id, Mono::FAR);
        }
    }

    /// Ends all that waits for a member, but not the requests that it still answers after `from`.
    fn end_waits(&mut self, now: Mono, id: MemberId, from: Mono) {
        self.leaving.forget(id);
        for (number, what_for) in self.mail.end_to(id) {
            self.mail_ended(now, number, what_for, MailEnd::Gone);
        }
        self.queries.gone(&mut self.common, id, &[]);
        if let Some(until) = self.asked.gone(&mut self.common, id, from) {
            self.leaving.wait(id, until);
        }
    }

    /// Handles a LEAVING: the member still answers these queries, and no others.
    fn heard_leaving(&mut self, now: Mono, id: MemberId, goes_on: &[u32]) {
        if goes_on.is_empty() {
            return self.end_waits(now, id, Mono::FAR);
        }
        if goes_on.len() < LEAVING_MAX {
            self.queries.gone(&mut self.common, id, goes_on);
        }
        if self.queries.waits_for(id) {
            self.leaving.renew(now, id);
        }
    }

    /// This member leaves within `timeout`: what it has accepted may finish, and the members that wait for it are told so. What comes later
    /// is refused. Returns whether anything is under way, and tells the engine so, which does not end before it hears that all is finished.
    pub fn leave(&mut self, now: Mono, timeout: Duration) -> bool {
        let is_busy = self.is_busy();
        if !self.leaving.is_me() {
            self.answers.say_go_on(now, &mut self.common, timeout);
            self.mail.hasten(now);
            if is_busy {
                // Responders may wait for the answers.
                self.asked.mail_all(now, &mut self.common, &mut self.mail);
            }
        }
        let is_busy = self.leaving.leave(now, timeout, is_busy);
        self.common.act(Action::Engine(ToEngine::Busy(is_busy)));
        is_busy
    }

    /// Whether anything is under way that this member should finish before it leaves.
    fn is_busy(&self) -> bool {
        self.answers.are_running() || self.queries.are_open() || self.mail.len() > 0
    }

    /// Other members that wait for an answer to a query, each with the numbers of its queries.
    fn askers(&self) -> BTreeMap<MemberId, BTreeSet<u32>> {
        let mut askers: BTreeMap<MemberId, BTreeSet<u32>> = BTreeMap::new();
        let answers = self.mail.receivers().filter(|(_, number)| number & DIRECT_BIT == 0);
        let all = self.queries.open().chain(answers);
        for (asker, number) in all.filter(|(asker, _)| *asker != self.common.me) {
            askers.entry(asker).or_default().insert(number);
        }
        askers
    }

    /// Ends the waits for members that left and have been silent since, and tells how the leave of this one goes on.
    fn look_after_leaving(&mut self, now: Mono) {
        for id in self.leaving.silent(now) {
            self.end_waits(now, id, now);
        }
        let Some(look) = self.leaving.look(now, self.is_busy()) else { return };
        if let Some(is_busy) = look.busy {
            self.common.act(Action::Engine(ToEngine::Busy(is_busy)));
        }
        let Some(goes_on) = look.says else { return };
        for (to, queries) in self.askers() {
            // An empty list says that no answer will come any more.
            let queries = queries.into_iter().take(if goes_on { LEAVING_MAX } else { 0 }).collect();
            self.common.act(Action::Send { to, message: Message::Leaving(queries), waits: None });
        }
    }
}
