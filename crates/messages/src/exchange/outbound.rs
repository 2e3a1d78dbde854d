//! Requests of this member that are under way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::tables::Timed;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::{
    ANSWER_TTL, Action, Common, Direct, LEAVE_GRACE_DELAY, MAIL_TIMEOUT, NUMBERS_PER_RUN, REQUEST, SETTLED,
    extra_time,
};
use super::events::{DeferredEvent, Ended};
use super::format::{REQUEST_TOPIC, RequestMail};
use super::mail::{Mail, MailEnd, Purpose};

/// Requests of this member that are under way at most.
pub const REQUESTS_MAX: usize = 65_536;
/// Time after which an unanswered request is repeated by mail.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Pause before a delivered request is repeated again, as its answer may have been lost. It doubles up to the second value, which is less
/// than the time for which answers are kept.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(8);
/// Requests repeated at a time at most, so that repetitions do not slow a busy member further.
const RETRYING_MAX: usize = 256;
/// How many answers, or bytes of answers, a member sends here before it is told which ones it may forget.
const SETTLED_EVERY: usize = 64;
const SETTLED_BYTES: usize = 1 << 20;

/// A request of this member.
struct PendingRequest {
    /// The run that is asked. None: this member itself, which only wants to know when the time is over.
    to: Option<MemberId>,
    name: Arc<str>,
    topic: Arc<str>,
    payload: Arc<[u8]>,
    /// When its time is over.
    timeout_at: Mono,
    /// Until when the member that was asked still answers, although it leaves; 0 if it has not said so.
    draining_until: Mono,
    /// When the request is repeated.
    retry_at: Mono,
    /// How long it waits after the next repetition.
    backoff: Duration,
    /// The mail that repeats it, and whether any has.
    mail: Option<u32>,
    was_mailed: bool,
    /// Whether the user knows that it waits in vain.
    has_failed: bool,
}

impl PendingRequest {
    fn due(&self) -> Mono {
        if self.has_failed { Mono::FAR } else { self.timeout_at.min(self.retry_at) }
    }

    fn back_off(&mut self, now: Mono) {
        self.retry_at = now + self.backoff;
        self.backoff = (self.backoff * 2).min(RETRY_DELAY_MAX);
    }
}

/// A run of a member that was asked.
#[derive(Default)]
struct Peer {
    pending: BTreeSet<u64>,
    /// Answers that it has sent since it was last told which ones it may forget. [`SETTLED_BYTES`] of them count as [`SETTLED_EVERY`].
    answered: usize,
    is_gone: bool,
}

pub struct Outbound {
    next: u64,
    pending: Timed<u64, PendingRequest>,
    peers: BTreeMap<MemberId, Peer>,
    /// Requests that wait to be repeated, and how many are being repeated.
    retry_queue: BTreeSet<u64>,
    retrying: usize,
    /// Whether the user was told of silent requests, and is still to say that it has read everything.
    is_retry_announced: bool,
}

impl Outbound {
    pub fn new(rng: &mut Rng) -> Outbound {
        Outbound {
            next: NUMBERS_PER_RUN * rng.below(1 << 20) as u64,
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

    /// Whether a request waits for an answer of the member `id`.
    pub fn waits_for(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|peer| !peer.pending.is_empty())
    }

    #[cfg(test)]
    pub fn first(&self) -> Option<u64> {
        self.pending.iter().next().map(|(number, _)| *number)
    }

    /// Changes a request, and with it the time when it is due.
    fn update(&mut self, number: u64, change: impl FnOnce(&mut PendingRequest)) {
        if let Some(request) = self.pending.get_mut(&number) {
            change(request);
            let due = request.due();
            self.pending.set_due(number, due);
        }
    }

    /// The number of the next request; none if too many are under way.
    pub fn next_number(&self) -> Option<u64> {
        (self.pending.len() < REQUESTS_MAX).then_some(self.next)
    }

    /// The request with the number that [`Outbound::number`] gave has left for this run of a member; none: it is for this member itself.
    pub fn register(
        &mut self,
        now: Mono,
        common: &mut Common,
        to: Option<MemberId>,
        name: Arc<str>,
        topic: &str,
        payload: &[u8],
        timeout: Duration,
    ) {
        let (number, until) = (self.next, now + timeout);
        let retry_at =
            now + FIRST_RETRY_DELAY + extra_time(payload.len(), common.settings.network_bytes_per_second);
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
            mail: None,
            was_mailed: false,
            has_failed: false,
        };
        self.pending.insert(number, request.due(), request);
        if let Some(to) = to {
            self.peers.entry(to).or_default().pending.insert(number);
        }
    }

    /// Ends a request, if it is under way.
    pub fn end(&mut self, number: u64, mail: &mut Mail) {
        let Some(request) = self.pending.remove(&number) else { return };
        self.retry_queue.remove(&number);
        if let Some(number) = request.mail {
            mail.cancel(number);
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

    /// An answer has come; false if it fits no request.
    pub fn handle_answer(
        &mut self,
        now: Mono,
        common: &mut Common,
        mail: &mut Mail,
        (name, number): (&str, u64),
        bytes: usize,
    ) -> bool {
        let Some(request) = self.pending.get(&number).filter(|request| &*request.name == name) else {
            return false;
        };
        let Some(to) = request.to else { return false };
        self.end(number, mail);
        let next = self.next;
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.answered += 1 + bytes.saturating_mul(SETTLED_EVERY) / SETTLED_BYTES;
            if peer.answered >= SETTLED_EVERY {
                peer.answered = 0;
                let number = peer.pending.first().copied().unwrap_or(next);
                let topic = REQUEST_TOPIC.to_owned();
                let (payload, until) = (Arc::default(), now + ANSWER_TTL);
                let direct = Direct { to, kind: SETTLED, number, topic, payload, until };
                common.act(Action::Direct(direct));
            }
        }
        true
    }

    /// The member that was asked leaves, and still answers this request within `time`.
    pub fn handle_still_running(&mut self, now: Mono, name: &str, number: u64, time: Duration) {
        if let Some(request) = self.pending.get_mut(&number).filter(|request| &*request.name == name) {
            request.draining_until = now + time + LEAVE_GRACE_DELAY;
        }
    }

    /// A run of a member is gone: ends all requests to it but those that it still answers after `from`. Returns until when it answers these.
    pub fn handle_member_gone(&mut self, common: &mut Common, id: MemberId, from: Mono) -> Option<Mono> {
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
        failed.into_iter().for_each(|(_, number)| self.fail(common, number, Ended::MemberGone));
        draining_until.into_iter().map(|(until, _)| until).max()
    }

    /// The member that was asked is gone, and no stream has taken these requests.
    pub fn fail_unsent(&mut self, common: &mut Common, numbers: Vec<u64>) {
        for number in numbers {
            if self.pending.get(&number).is_some_and(|request| !request.was_mailed) {
                self.fail(common, number, Ended::Unsent);
            }
        }
    }

    /// A request waits in vain.
    fn fail(&mut self, common: &mut Common, number: u64, why: Ended) {
        let mut is_new = false;
        self.update(number, |request| is_new = !std::mem::replace(&mut request.has_failed, true));
        if is_new {
            self.retry_queue.remove(&number);
            common.act(Action::Defer(DeferredEvent::Failed(number, why)));
        }
    }

    /// Ends what is late, and has the user look for the answers of what is to be repeated.
    pub fn handle_timeout(&mut self, now: Mono, common: &mut Common) {
        while let Some(number) = self.pending.next_due(now) {
            if self.pending.get(&number).is_some_and(|request| request.timeout_at <= now) {
                self.fail(common, number, Ended::TimedOut);
            } else {
                self.update(number, |request| request.retry_at = Mono::FAR);
                self.retry_queue.insert(number);
            }
        }
        self.announce_retries(common);
    }

    /// If it is the turn of silent requests, has the user look first whether their answers have come: a busy process reads them late, and
    /// repetitions would only keep it busy.
    fn announce_retries(&mut self, common: &mut Common) {
        if !self.is_retry_announced && !self.retry_queue.is_empty() && self.retrying < RETRYING_MAX {
            self.is_retry_announced = true;
            common.act(Action::Defer(DeferredEvent::RetryDue));
        }
    }

    /// Repeats the requests whose turn it is.
    pub fn retry(&mut self, now: Mono, common: &mut Common, mail: &mut Mail) {
        self.is_retry_announced = false;
        while self.retrying < RETRYING_MAX
            && let Some(number) = self.retry_queue.pop_first()
        {
            if self.send_by_mail(now, common, mail, number) {
                common.metrics.requests_repeated += 1;
            } else {
                self.update(number, |request| request.back_off(now));
            }
        }
    }

    /// Sends a request by mail now, because this member leaves. Others close their streams to it, and answer by mail only what came so.
    /// False as for [`Outbound::mail`].
    pub fn mail_early(&mut self, now: Mono, common: &mut Common, mail: &mut Mail, number: u64) -> bool {
        let is_mailed = self.send_by_mail(now, common, mail, number);
        if is_mailed {
            self.retry_queue.remove(&number);
            self.update(number, |request| {
                (request.retry_at, request.backoff) = (Mono::FAR, FIRST_RETRY_DELAY)
            });
        }
        is_mailed
    }

    /// Does so with all requests that no mail has carried yet.
    pub fn mail_all(&mut self, now: Mono, common: &mut Common, mail: &mut Mail) {
        let unmailed =
            self.pending.iter().filter(|(_, request)| !request.was_mailed).map(|(number, _)| *number);
        for number in unmailed.collect::<Vec<u64>>() {
            common.metrics.requests_repeated += u64::from(self.mail_early(now, common, mail, number));
        }
    }

    /// Sends a request by mail. False if it is about to end or is for this member itself, if too much mail is under way, or if it is too
    /// long for mail.
    fn send_by_mail(&mut self, now: Mono, common: &mut Common, mail: &mut Mail, number: u64) -> bool {
        let request =
            self.pending.get(&number).filter(|request| request.timeout_at > now && !request.has_failed);
        let Some((request, to)) = request.and_then(|request| Some((request, request.to?))) else {
            return false;
        };
        let plain = RequestMail { kind: REQUEST, number, topic: &request.topic, payload: &request.payload };
        let (payload, timeout) = (Arc::from(plain.encode()), request.timeout_at.since(now).min(MAIL_TIMEOUT));
        let sent = mail.send(now, common, to, REQUEST_TOPIC, payload, timeout, Purpose::Request(number));
        let Ok(mail) = sent else { return false };
        self.update(number, |request| (request.mail, request.was_mailed) = (Some(mail), true));
        self.retrying += 1;
        true
    }

    /// The mail that repeated a request has ended.
    pub fn handle_mail_ended(&mut self, now: Mono, common: &mut Common, number: u64, how: MailEnd) {
        self.retrying -= 1;
        let mut needs_retry = false;
        self.update(number, |request| {
            request.mail = None;
            match how {
                // The member has the request, but its answer may get lost.
                MailEnd::Delivered => request.back_off(now),
                MailEnd::TimedOut => needs_retry = true,
                MailEnd::Gone => {}
            }
        });
        if needs_retry {
            self.retry_queue.insert(number);
        }
        self.announce_retries(common);
    }
}
