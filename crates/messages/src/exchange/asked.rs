//! Requests of this member that are under way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::tables::Timed;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::{Action, Common, Direct, GRACE, KEPT, MAIL, REQUEST, RUN, SETTLED, extra_time};
use super::format::{REQUEST_TOPIC, RequestMail};
use super::mail::{For, Mail, MailEnd};
use super::told::{Ended, Waiting};

/// Requests of this member that are under way at most.
pub const REQUESTS_MAX: usize = 65_536;
/// Time after which an unanswered request is repeated by mail.
const REPEAT: Duration = Duration::from_millis(500);
/// Pause before a delivered request is repeated again, as its answer may have been lost. It doubles up to the second value, which is less
/// than the time for which answers are kept.
const AGAIN: Duration = Duration::from_secs(2);
const AGAIN_MAX: Duration = Duration::from_secs(8);
/// Requests repeated at a time at most, so that repetitions do not slow a busy member further.
const REPEATED_MAX: usize = 256;
/// How many answers, or bytes of answers, a member sends here before it is told which ones it may forget.
const SETTLED_EVERY: usize = 64;
const SETTLED_BYTES: usize = 1 << 20;

/// A request of this member.
struct Open {
    /// The run that is asked. None: this member itself, which only wants to know when the time is over.
    to: Option<MemberId>,
    name: Arc<str>,
    topic: Arc<str>,
    payload: Arc<[u8]>,
    /// When its time is over.
    until: Mono,
    /// Until when the member that was asked still answers, although it leaves; 0 if it has not said so.
    goes_on: Mono,
    /// When the request is repeated.
    repeat: Mono,
    /// How long it waits after the next repetition.
    pause: Duration,
    /// The mail that repeats it, and whether any has.
    mail: Option<u32>,
    was_mailed: bool,
    /// Whether the user knows that it waits in vain.
    is_over: bool,
}

impl Open {
    fn due(&self) -> Mono {
        if self.is_over { Mono::FAR } else { self.until.min(self.repeat) }
    }

    fn wait_again(&mut self, now: Mono) {
        self.repeat = now + self.pause;
        self.pause = (self.pause * 2).min(AGAIN_MAX);
    }
}

/// A run of a member that was asked.
#[derive(Default)]
struct Peer {
    open: BTreeSet<u64>,
    /// Answers that it has sent since it was last told which ones it may forget. [`SETTLED_BYTES`] of them count as [`SETTLED_EVERY`].
    answered: usize,
    is_gone: bool,
}

pub struct Asked {
    next: u64,
    open: Timed<u64, Open>,
    peers: BTreeMap<MemberId, Peer>,
    /// Requests that wait to be repeated, and how many are being repeated.
    silent: BTreeSet<u64>,
    repeated: usize,
    /// Whether the user was told of silent requests, and is still to say that it has read everything.
    is_told: bool,
}

impl Asked {
    pub fn new(rng: &mut Rng) -> Asked {
        Asked {
            next: RUN * rng.below(1 << 20) as u64,
            open: Timed::default(),
            peers: BTreeMap::new(),
            silent: BTreeSet::new(),
            repeated: 0,
            is_told: false,
        }
    }

    pub fn deadline(&self) -> Mono {
        self.open.deadline()
    }

    /// Whether a request waits for an answer of the member `id`.
    pub fn waits_for(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|peer| !peer.open.is_empty())
    }

    #[cfg(test)]
    pub fn first(&self) -> Option<u64> {
        self.open.iter().next().map(|(number, _)| *number)
    }

    /// Changes a request, and with it the time when it is due.
    fn change(&mut self, number: u64, change: impl FnOnce(&mut Open)) {
        if let Some(open) = self.open.get_mut(&number) {
            change(open);
            let due = open.due();
            self.open.set_due(number, due);
        }
    }

    /// The number of the next request; none if too many are under way.
    pub fn number(&self) -> Option<u64> {
        (self.open.len() < REQUESTS_MAX).then_some(self.next)
    }

    /// The request with the number that [`Asked::number`] gave has left for this run of a member; none: it is for this member itself.
    pub fn ask(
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
        let repeat = now + REPEAT + extra_time(payload.len(), common.settings.network_bytes_per_second);
        self.next += 1;
        common.metrics.requests_sent += 1;
        let open = Open {
            to,
            name,
            topic: Arc::from(topic),
            payload: if to.is_some() { Arc::from(payload) } else { Arc::default() },
            until,
            goes_on: Mono(0),
            repeat: if to.is_some() && repeat < until { repeat } else { Mono::FAR },
            pause: AGAIN,
            mail: None,
            was_mailed: false,
            is_over: false,
        };
        self.open.insert(number, open.due(), open);
        if let Some(to) = to {
            self.peers.entry(to).or_default().open.insert(number);
        }
    }

    /// Ends a request, if it is under way.
    pub fn end(&mut self, number: u64, mail: &mut Mail) {
        let Some(open) = self.open.remove(&number) else { return };
        self.silent.remove(&number);
        if let Some(number) = open.mail {
            mail.cancel(number);
            self.repeated -= 1;
        }
        let Some(to) = open.to else { return };
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.open.remove(&number);
            if peer.open.is_empty() && peer.is_gone {
                self.peers.remove(&to);
            }
        }
    }

    /// An answer has come; false if it fits no request.
    pub fn answered(
        &mut self,
        now: Mono,
        common: &mut Common,
        mail: &mut Mail,
        (name, number): (&str, u64),
        bytes: usize,
    ) -> bool {
        let Some(open) = self.open.get(&number).filter(|open| &*open.name == name) else {
            return false;
        };
        let Some(to) = open.to else { return false };
        self.end(number, mail);
        let next = self.next;
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.answered += 1 + bytes.saturating_mul(SETTLED_EVERY) / SETTLED_BYTES;
            if peer.answered >= SETTLED_EVERY {
                peer.answered = 0;
                let number = peer.open.first().copied().unwrap_or(next);
                let topic = REQUEST_TOPIC.to_owned();
                let (payload, until) = (Arc::default(), now + KEPT);
                let direct = Direct { to, use_of: SETTLED, number, topic, payload, until };
                common.act(Action::Direct(direct));
            }
        }
        true
    }

    /// The member that was asked leaves, and still answers this request within `time`.
    pub fn goes_on(&mut self, now: Mono, name: &str, number: u64, time: Duration) {
        if let Some(open) = self.open.get_mut(&number).filter(|open| &*open.name == name) {
            open.goes_on = now + time + GRACE;
        }
    }

    /// A run of a member is gone: ends all requests to it but those that it still answers after `from`. Returns until when it answers these.
    pub fn gone(&mut self, common: &mut Common, id: MemberId, from: Mono) -> Option<Mono> {
        let peer = self.peers.get_mut(&id)?;
        peer.is_gone = true;
        let goes_on = |number: &u64| self.open.get(number).map_or(Mono(0), |open| open.goes_on);
        let (goes_on, over): (Vec<_>, Vec<_>) =
            peer.open.iter().map(|number| (goes_on(number), *number)).partition(|(until, _)| *until > from);
        if peer.open.is_empty() {
            self.peers.remove(&id);
        }
        over.into_iter().for_each(|(_, number)| self.over(common, number, Ended::MemberGone));
        goes_on.into_iter().map(|(until, _)| until).max()
    }

    /// The member that was asked is gone, and no stream has taken these requests.
    pub fn unsent(&mut self, common: &mut Common, numbers: Vec<u64>) {
        for number in numbers {
            if self.open.get(&number).is_some_and(|open| !open.was_mailed) {
                self.over(common, number, Ended::Unsent);
            }
        }
    }

    /// A request waits in vain.
    fn over(&mut self, common: &mut Common, number: u64, why: Ended) {
        let mut is_new = false;
        self.change(number, |open| is_new = !std::mem::replace(&mut open.is_over, true));
        if is_new {
            self.silent.remove(&number);
            common.act(Action::Tell(Waiting::Ended(number, why)));
        }
    }

    /// Ends what is late, and has the user look for the answers of what is to be repeated.
    pub fn handle_timeout(&mut self, now: Mono, common: &mut Common) {
        while let Some(number) = self.open.next_due(now) {
            if self.open.get(&number).is_some_and(|open| open.until <= now) {
                self.over(common, number, Ended::TimedOut);
            } else {
                self.change(number, |open| open.repeat = Mono::FAR);
                self.silent.insert(number);
            }
        }
        self.tell_silent(common);
    }

    /// If it is the turn of silent requests, has the user look first whether their answers have come: a busy process reads them late, and
    /// repetitions would only keep it busy.
    fn tell_silent(&mut self, common: &mut Common) {
        if !self.is_told && !self.silent.is_empty() && self.repeated < REPEATED_MAX {
            self.is_told = true;
            common.act(Action::Tell(Waiting::Silent));
        }
    }

    /// Repeats the requests whose turn it is.
    pub fn repeat(&mut self, now: Mono, common: &mut Common, mail: &mut Mail) {
        self.is_told = false;
        while self.repeated < REPEATED_MAX
            && let Some(number) = self.silent.pop_first()
        {
            if self.mail(now, common, mail, number) {
                common.metrics.requests_repeated += 1;
            } else {
                self.change(number, |open| open.wait_again(now));
            }
        }
    }

    /// Sends a request by mail now, because this member leaves. Others close their streams to it, and answer by mail only what came so.
    /// False as for [`Asked::mail`].
    pub fn mail_early(&mut self, now: Mono, common: &mut Common, mail: &mut Mail, number: u64) -> bool {
        let is_mailed = self.mail(now, common, mail, number);
        if is_mailed {
            self.silent.remove(&number);
            self.change(number, |open| (open.repeat, open.pause) = (Mono::FAR, REPEAT));
        }
        is_mailed
    }

    /// Does so with all requests that no mail has carried yet.
    pub fn mail_all(&mut self, now: Mono, common: &mut Common, mail: &mut Mail) {
        let unmailed = self.open.iter().filter(|(_, open)| !open.was_mailed).map(|(number, _)| *number);
        for number in unmailed.collect::<Vec<u64>>() {
            common.metrics.requests_repeated += u64::from(self.mail_early(now, common, mail, number));
        }
    }

    /// Sends a request by mail. False if it is about to end or is for this member itself, if too much mail is under way, or if it is too
    /// long for mail.
    fn mail(&mut self, now: Mono, common: &mut Common, mail: &mut Mail, number: u64) -> bool {
        let open = self.open.get(&number).filter(|open| open.until > now && !open.is_over);
        let Some((open, to)) = open.and_then(|open| Some((open, open.to?))) else { return false };
        let plain = RequestMail { use_of: REQUEST, number, topic: &open.topic, payload: &open.payload };
        let (payload, timeout) = (Arc::from(plain.encode()), open.until.since(now).min(MAIL));
        let sent = mail.send(now, common, to, REQUEST_TOPIC, payload, timeout, For::Request(number));
        let Ok(mail) = sent else { return false };
        self.change(number, |open| (open.mail, open.was_mailed) = (Some(mail), true));
        self.repeated += 1;
        true
    }

    /// The mail that repeated a request has ended.
    pub fn mailed(&mut self, now: Mono, common: &mut Common, number: u64, how: MailEnd) {
        self.repeated -= 1;
        let mut is_silent = false;
        self.change(number, |open| {
            open.mail = None;
            match how {
                // The member has the request, but its answer may get lost.
                MailEnd::Delivered => open.wait_again(now),
                MailEnd::Late => is_silent = true,
                MailEnd::Gone => {}
            }
        });
        if is_silent {
            self.silent.insert(number);
        }
        self.tell_silent(common);
    }
}
