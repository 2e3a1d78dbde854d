//! Requests of others. Each runs at most once, however often it comes: its number is remembered from its arrival on, also if it is refused,
//! and its answer is kept for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::{ANSWER, Action, Common, Direct, GOES_ON, KEPT, MAIL, RUN, Request, extra_time};
use super::format::{REQUEST_TOPIC, RequestMail, load_topic};
use super::mail::{For, Mail};
use super::told::status;

/// Requests of others that run or wait for their responder at a time.
const RUNNING_MAX: usize = 65_536;
/// Answers kept for repeated requests, at most: how many, and their bytes.
const KEPT_MAX: usize = 65_536;
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Messages that wait for room on a stream, at most, and their bytes. Further ones are dropped: their requests are repeated by mail, and
/// answered in the same way.
const UNSENT_MAX: usize = 65_536;
const UNSENT_BYTES_MAX: usize = 256 << 20;
/// Numbers of answered requests that are remembered after their answers, at most, and for how long after the answer.
const NUMBERS_MAX: usize = 262_144;
const NUMBERS_KEPT: Duration = Duration::from_secs(60);
/// Runs of members whose requests are remembered.
const ASKERS_MAX: usize = 16_384;
/// How long the numbers of an asker count after its last request. No copy of one is as late: TCP gives up within 20 minutes.
const ASKER_KEPT: Duration = Duration::from_secs(3_600);
/// Pause before an answer is sent again for which a stream had no room.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Old answers are forgotten this often.
const SWEEP: Duration = Duration::from_secs(15);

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
    /// Its responder has the request.
    Runs,
    /// The answer is kept. The number is its place in `Answers::kept`.
    Kept(Reply, u64),
    /// The answer is no longer kept. The number is its place in `Answers::numbers`.
    Lost(u64),
}

struct Taken {
    /// The request came by mail, and the answer goes that way too: streams may not work.
    by_mail: bool,
    state: State,
}

/// One run of a member that asks.
struct Asker {
    name: Arc<str>,
    run: u64,
    /// The id under which it asked last, and when.
    id: MemberId,
    heard: Mono,
    taken: BTreeMap<u64, Taken>,
    /// Numbers below are settled or forgotten: their requests do not run again.
    below: u64,
}

#[derive(Default)]
pub struct Answers {
    /// Numbers of the askers here: by name, and by the run of the name.
    names: BTreeMap<Arc<str>, BTreeMap<u64, u64>>,
    askers: BTreeMap<u64, Asker>,
    running: BTreeMap<u64, Request>,
    /// Answers that are kept, oldest first, with the time at which they were given.
    kept: BTreeMap<u64, (Mono, Request)>,
    kept_bytes: usize,
    /// Requests without an answer whose numbers are remembered, oldest first.
    numbers: BTreeMap<u64, (Mono, Request)>,
    /// The last number given to an asker, to a run of a responder, or to an answer.
    last: u64,
    sweep_at: Option<Mono>,
    /// Messages for which the streams to their members had no room, their bytes, and when they are sent again.
    unsent: Vec<Direct>,
    unsent_bytes: usize,
    again_at: Option<Mono>,
    forgets: bool,
}

impl Answers {
    pub fn new(forgets: bool) -> Answers {
        Answers { forgets, ..Answers::default() }
    }

    pub fn deadline(&self) -> Mono {
        [self.sweep_at, self.again_at].into_iter().flatten().min().unwrap_or(Mono::FAR)
    }

    /// Whether messages wait for room on a stream, or for a member that is not known yet.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether responders have requests of others.
    pub fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// How many answers are kept, and their bytes.
    #[cfg(test)]
    pub fn kept(&self) -> (usize, usize) {
        (self.kept.len(), self.kept_bytes)
    }

    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The asker that numbers its requests like this.
    fn asker(&mut self, now: Mono, id: MemberId, name: &str, number: u64) -> u64 {
        let run = number / RUN;
        if let Some(&asker) = self.names.get(name).and_then(|runs| runs.get(&run)) {
            if let Some(known) = self.askers.get_mut(&asker) {
                if known.taken.is_empty() && known.heard + ASKER_KEPT <= now {
                    // Runs of a name have only 20 random bits, so this may be another one, which numbers from the beginning again.
                    known.below = 0;
                }
                (known.id, known.heard) = (id, now);
            }
            return asker;
        }
        if self.askers.len() >= ASKERS_MAX {
            // The one heard longest ago for which nothing is kept. If a copy of its requests came now, it would run again.
            let idle = self.askers.iter().filter(|(_, asker)| asker.taken.is_empty());
            let idle = idle.min_by_key(|(_, asker)| asker.heard).map(|(asker, _)| *asker);
            if let Some(old) = idle.and_then(|idle| self.askers.remove(&idle))
                && let Some(runs) = self.names.get_mut(&old.name)
            {
                runs.remove(&old.run);
                if runs.is_empty() {
                    self.names.remove(&old.name);
                }
            }
        }
        let (asker, name) = (self.number(), Arc::<str>::from(name));
        self.names.entry(Arc::clone(&name)).or_default().insert(run, asker);
        self.askers.insert(asker, Asker { name, run, id, heard: now, taken: BTreeMap::new(), below: 0 });
        asker
    }

    /// The asker has settled all its requests with numbers lower than `below`.
    pub fn settle(&mut self, now: Mono, from: MemberId, name: &str, below: u64) {
        let asker = self.asker(now, from, name, below);
        let Some(asker) = self.askers.get_mut(&asker) else { return };
        asker.below = asker.below.max(below);
        let rest = asker.taken.split_off(&below);
        for taken in std::mem::replace(&mut asker.taken, rest).into_values() {
            match taken.state {
                State::Runs => {}
                State::Kept(reply, place) => {
                    self.kept_bytes -= reply.payload.len();
                    self.kept.remove(&place);
                }
                State::Lost(place) => {
                    self.numbers.remove(&place);
                }
            }
        }
    }

    fn taken(&mut self, (asker, number): Request) -> Option<&mut Taken> {
        self.askers.get_mut(&asker)?.taken.get_mut(&number)
    }

    /// Keeps an answer, and forgets the oldest ones if these are too many.
    fn keep(&mut self, now: Mono, request: Request, reply: Reply) {
        let (place, bytes) = (self.number(), reply.payload.len());
        let Some(taken) = self.taken(request) else { return };
        taken.state = State::Kept(reply, place);
        self.kept.insert(place, (now, request));
        self.kept_bytes += bytes;
        while self.kept.len() > KEPT_MAX || self.kept_bytes > KEPT_BYTES_MAX {
            self.lose_oldest();
        }
        self.sweep_at.get_or_insert(now + SWEEP);
    }

    /// Forgets the oldest answer, but not the number of its request.
    fn lose_oldest(&mut self) {
        let Some((_, (at, request))) = self.kept.pop_first() else { return };
        let place = self.number();
        let Some(taken) = self.taken(request) else { return };
        if let State::Kept(reply, _) = std::mem::replace(&mut taken.state, State::Lost(place)) {
            self.kept_bytes -= reply.payload.len();
        }
        self.numbers.insert(place, (at, request));
        if self.numbers.len() > NUMBERS_MAX {
            self.forget_oldest();
        }
    }

    /// Forgets the number of the oldest request. It and all before it do not run any more.
    fn forget_oldest(&mut self) {
        let Some((_, (_, (asker, number)))) = self.numbers.pop_first() else { return };
        if let Some(asker) = self.askers.get_mut(&asker) {
            asker.taken.remove(&number);
            asker.below = asker.below.max(number.saturating_add(1));
        }
    }

    fn sweep(&mut self, now: Mono) {
        while self.kept.first_key_value().is_some_and(|(_, (at, _))| *at + KEPT <= now) {
            self.lose_oldest();
        }
        while self.numbers.first_key_value().is_some_and(|(_, (at, _))| *at + NUMBERS_KEPT <= now) {
            self.forget_oldest();
        }
        self.sweep_at = (!self.kept.is_empty() || !self.numbers.is_empty()).then(|| now + SWEEP);
    }

    /// A request has come. Returns the number under which its responder is to answer; none if it does not run, now or again.
    pub fn take(
        &mut self,
        now: Mono,
        (common, mail): (&mut Common, &mut Mail),
        (from, name): (MemberId, &str),
        number: u64,
        by_mail: bool,
        is_leaving: bool,
    ) -> Option<u64> {
        let asker = self.asker(now, from, name, number);
        let (request, forgets) = ((asker, number), self.forgets);
        if let Some(before) = self.taken(request).filter(|_| !forgets) {
            before.by_mail |= by_mail;
            if !self.is_under_way(now, common, request) {
                self.say(now, common, mail, request);
            }
            return None;
        }
        if self.askers.get(&asker).is_some_and(|asker| number < asker.below) {
            say_by_stream(now, common, (from, number), &Reply::lost());
            return None;
        }
        let run = self.number();
        let is_full = self.running.len() >= RUNNING_MAX;
        if let Some(asker) = self.askers.get_mut(&asker) {
            asker.taken.insert(number, Taken { by_mail, state: State::Runs });
        }
        if is_leaving || is_full {
            let status = if is_leaving { status::LEFT } else { status::BUSY };
            self.keep(now, request, Reply { status, load: 0, payload: Arc::default() });
            self.say(now, common, mail, request);
            return None;
        }
        self.running.insert(run, request);
        common.metrics.requests_received += 1;
        Some(run)
    }

    /// The responder that runs under this number has ended.
    pub fn answer(
        &mut self,
        now: Mono,
        (common, mail): (&mut Common, &mut Mail),
        run: u64,
        (status, load): (u8, u32),
        payload: &[u8],
    ) {
        let Some(request) = self.running.remove(&run) else { return };
        // If the number is forgotten, the asker does not wait any more.
        if self.taken(request).is_some() {
            self.keep(now, request, Reply { status, load, payload: Arc::from(payload) });
            self.say(now, common, mail, request);
        }
    }

    /// The member that waits for the answer to a request that runs.
    pub fn asker_of(&self, run: u64) -> Option<MemberId> {
        self.askers.get(&self.running.get(&run)?.0).map(|asker| asker.id)
    }

    /// Whether a long answer may still be on its way, so that another copy would only hold it up.
    fn is_under_way(&self, now: Mono, common: &Common, (asker, number): Request) -> bool {
        let taken = self.askers.get(&asker).and_then(|asker| asker.taken.get(&number));
        let Some(Taken { state: State::Kept(reply, place), .. }) = taken else { return false };
        let given = self.kept.get(place).map_or(now, |(at, _)| *at);
        given + extra_time(reply.payload.len(), common.settings.network_bytes_per_second) > now
    }

    /// Sends the answer to a request, if there is one.
    pub fn say(&self, now: Mono, common: &mut Common, mail: &mut Mail, request: Request) {
        let Some(asker) = self.askers.get(&request.0) else { return };
        let Some(taken) = asker.taken.get(&request.1) else { return };
        let (to, number) = (asker.id, request.1);
        match &taken.state {
            State::Runs => {}
            State::Kept(reply, _) if taken.by_mail => {
                let use_of = ANSWER.saturating_add(reply.status);
                let plain = RequestMail { use_of, number, topic: "", payload: &reply.payload };
                let payload = Arc::from(plain.encode());
                if mail.send(now, common, to, REQUEST_TOPIC, payload, MAIL, For::Answer(request)).is_err() {
                    // Too much mail is under way, or the answer is too long for mail.
                    say_by_stream(now, common, (to, number), reply);
                }
            }
            State::Kept(reply, _) => say_by_stream(now, common, (to, number), reply),
            // This goes over the stream, behind the answer itself, which may still wait there.
            State::Lost(_) => say_by_stream(now, common, (to, number), &Reply::lost()),
        }
    }

    /// The stream to a member has no room for this message, so it is sent again later.
    pub fn put_back(&mut self, now: Mono, direct: Direct) {
        let bytes = self.unsent_bytes + direct.payload.len();
        if direct.until > now && self.unsent.len() < UNSENT_MAX && bytes <= UNSENT_BYTES_MAX {
            self.unsent_bytes = bytes;
            self.unsent.push(direct);
            self.again_at.get_or_insert(now + RETRY_AFTER);
        }
    }

    /// Forgets old answers, and sends again what had no room.
    pub fn handle_timeout(&mut self, now: Mono, common: &mut Common) {
        if self.sweep_at.is_some_and(|at| at <= now) {
            self.sweep(now);
        }
        if self.again_at.is_some_and(|at| at <= now) {
            self.again_at = None;
            self.unsent_bytes = 0;
            common.actions.extend(std::mem::take(&mut self.unsent).into_iter().map(Action::Direct));
        }
    }

    /// Tells the members that wait for responders of this one that these go on for at most `timeout`.
    pub fn say_go_on(&self, now: Mono, common: &mut Common, timeout: Duration) {
        let ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let payload: Arc<[u8]> = Arc::from(&ms.to_le_bytes()[..]);
        for (asker, number) in self.running.values() {
            let Some(asker) = self.askers.get(asker) else { continue };
            let (topic, payload) = (REQUEST_TOPIC.to_owned(), Arc::clone(&payload));
            let (to, number, until) = (asker.id, *number, now + KEPT);
            let direct = Direct { to, use_of: GOES_ON, number, topic, payload, until };
            common.act(Action::Direct(direct));
        }
    }
}

/// Sends an answer over the stream.
fn say_by_stream(now: Mono, common: &mut Common, (to, number): (MemberId, u64), reply: &Reply) {
    let (use_of, topic) = (ANSWER.saturating_add(reply.status), load_topic(reply.load));
    let (payload, until) = (Arc::clone(&reply.payload), now + KEPT);
    common.act(Action::Direct(Direct { to, use_of, number, topic, payload, until }));
}
