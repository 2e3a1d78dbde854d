//! Messages to one host, requests and queries between simulated hosts.

use std::sync::Arc;
use std::time::Duration;

use hearsay_messages::{ExchangeEvent, FailureReason, Messenger};
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::CallError;
use hearsay_proto::time::Mono;
use hearsay_proto::wire::AnswerStatus;

use super::World;
use super::checksum::Checksum;

/// What the user of a host was told of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestEvent {
    /// The responder is to run, and to answer by [`World::answer_request`].
    Run { run: u64, payload: Vec<u8> },
    /// Answers are overdue. The host's event loop retries or ends the calls as soon as it is not busy.
    Silent,
    /// The answer to a request has come.
    Answered { number: u64, status: u8, payload: Vec<u8> },
    /// A request has ended without an answer.
    Ended { number: u64, why: FailureReason },
    /// The caller of the request that [`RequestEvent::Run`] started has stopped waiting.
    Abandoned { run: u64 },
}

impl From<ExchangeEvent<'_>> for RequestEvent {
    fn from(told: ExchangeEvent<'_>) -> RequestEvent {
        match told {
            ExchangeEvent::Request { ticket: run, payload, .. } => {
                RequestEvent::Run { run, payload: payload.to_vec() }
            }
            ExchangeEvent::Answered { number, status, payload, .. } => {
                RequestEvent::Answered { number, status, payload: payload.to_vec() }
            }
            ExchangeEvent::Abandoned { ticket: run } => RequestEvent::Abandoned { run },
            ExchangeEvent::RetryDue => RequestEvent::Silent,
            ExchangeEvent::Failed { number, why } => RequestEvent::Ended { number, why },
        }
    }
}

impl World {
    /// Finds a member, and calls the messenger of a host with it. None if the process is down, or if the call
    /// is refused.
    fn call_member<R>(
        &mut self,
        host: usize,
        to: usize,
        call: impl Fn(&mut Messenger, Mono, &Member) -> Result<R, CallError>,
    ) -> Option<R> {
        let name = self.running_name(to);
        let member = self.command(host, |g, _| g.request_target(&name))?.ok()?;
        if let Ok(value) = self.lock_messenger(host, |messenger, now| call(messenger, now, &member))? {
            return Some(value);
        }
        // The member has joined just now, or this is the first message.
        self.read_view(host);
        self.lock_messenger(host, |messenger, now| call(messenger, now, &member))?.ok()
    }

    /// Sends a message to another host, and returns its number. None if the process is down, or if the
    /// message is refused.
    pub fn send(
        &mut self,
        host: usize,
        to: usize,
        topic: &str,
        payload: &Arc<[u8]>,
        timeout: Duration,
    ) -> Option<u32> {
        self.call_member(host, to, |messenger, now, member| {
            messenger.send(now, member.id(), topic, Arc::clone(payload), timeout)
        })
    }

    /// Makes queries of this topic events. False if the process is down.
    pub fn respond(&mut self, host: usize, topic: &str) -> bool {
        self.lock_messenger(host, |messenger, _| messenger.respond(topic).is_ok()) == Some(true)
    }

    /// Asks all members with these tags, and returns the number of the query. None if the process is down, or
    /// if the query is refused.
    pub fn query(
        &mut self,
        host: usize,
        topic: &str,
        payload: &[u8],
        filter: &Tags,
        timeout: Duration,
    ) -> Option<u32> {
        let to = self.command(host, |g, _| g.query_targets(filter))?.ok()?;
        self.read_view(host);
        self.lock_messenger(host, |messenger, now| {
            messenger.query(now, to, topic, payload, filter, timeout, &Checksum)
        })?
        .ok()
    }

    /// Answers `Event::QueryReceived` with its number.
    pub fn answer_query(&mut self, host: usize, query: u64, payload: &[u8]) {
        self.lock_messenger(host, |messenger, now| {
            messenger.answer_query(now, query, AnswerStatus::Ok, payload.into()).is_ok()
        });
    }

    /// Asks another host, and returns the number of the request. None if the process is down, or if the
    /// request is refused.
    pub fn ask(&mut self, host: usize, to: usize, payload: &[u8], timeout: Duration) -> Option<u64> {
        let asked = self.call_member(host, to, |messenger, now, member| {
            messenger.request(now, (member.id(), Arc::clone(member.name())), "ask", payload, timeout)
        });
        self.print_logs(host, || format!("asks m{to}: {}, as {asked:?}", String::from_utf8_lossy(payload)));
        asked
    }

    /// Ends a request for which the host waits no longer.
    pub fn end_request(&mut self, host: usize, number: u64) {
        self.lock_messenger(host, |messenger, _| messenger.end_request(number));
    }

    /// As [`World::end_request`], and asks the responder not to start the request.
    pub fn abandon_request(&mut self, host: usize, number: u64) {
        self.lock_messenger(host, |messenger, now| messenger.abandon_request(now, number));
    }

    /// Retries a host's unanswered requests, and ends the calls that are overdue.
    pub(super) fn repeat_requests(&mut self, host: usize) {
        self.lock_messenger(host, |messenger, now| messenger.repeat_requests(now));
    }

    /// Answers [`RequestEvent::Run`] with its number.
    pub fn answer_request(&mut self, host: usize, run: u64, status: u8, payload: &[u8]) {
        self.lock_messenger(host, |messenger, now| {
            messenger.answer_request(now, run, status, 0, payload).is_ok()
        });
    }

    /// Lets a member leave. It answers what it has accepted.
    pub fn leave(&mut self, host: usize, timeout: Duration) {
        let is_busy = self.lock_messenger(host, |messenger, now| messenger.leave(now, timeout)) == Some(true);
        if !is_busy {
            self.lock_messenger(host, |messenger, _| messenger.close());
        }
        self.command(host, |g, now| g.leave(now, timeout));
    }
}
