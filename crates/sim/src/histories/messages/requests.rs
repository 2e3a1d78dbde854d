//! Requests in random histories, and what `docs/guides/rpc.md` promises about them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_messages::{FailureReason, status};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::check::{Check, Kind, Run, SLACK, Wait};
use super::history::ms;
use crate::world::{RequestEvent, World};

/// A request that was sent, or that the member refused to send.
struct Request {
    asker: Run,
    /// The process that the host ran when it was asked.
    to: Run,
    /// Whether a responder may run it: it was not refused, neither here nor there.
    may_run: bool,
    ran: bool,
    /// Whether it reached a responder, which may have been busy.
    arrived: bool,
}

/// All requests of a history.
pub(super) struct Requests {
    rng: Rng,
    all: Vec<Request>,
    /// Requests for which their users wait no longer.
    given_up: BTreeSet<(Run, u64)>,
    /// Answers that responders will give: when, by which process, to which request by its number there, and
    /// by its number in `all`.
    answers: BTreeSet<(Mono, Run, u64, usize)>,
    answered: usize,
    /// For each responding process and its number for a request, the request's number in `all`.
    tickets: BTreeMap<(Run, u64), usize>,
    /// Requests that were made when all was at rest.
    last: Vec<usize>,
}

impl Requests {
    pub fn new(seed: u64) -> Requests {
        let rng = Rng::from_number(seed ^ 0x6173_6b73);
        Requests {
            rng,
            all: Vec::new(),
            given_up: BTreeSet::new(),
            answers: BTreeSet::new(),
            answered: 0,
            tickets: BTreeMap::new(),
            last: Vec::new(),
        }
    }

    /// How many requests were made, and how many of them were answered.
    pub fn figures(&self) -> (usize, usize) {
        (self.all.len(), self.answered)
    }

    /// Lets a host ask another one, or give up a request.
    pub fn talk(&mut self, world: &mut World, check: &mut Check, host: usize) {
        if self.rng.chance(0.7) {
            return;
        }
        let asker = (host, world.runs(host));
        if self.rng.chance(0.1)
            && let Some((&(run, kind, number), _)) = check.waits.range((asker, Kind::Request, 0)..).next()
            && run == asker
        {
            check.waits.remove(&(run, kind, number));
            self.give_up(world, run, number);
        }
        let to = (host + 1 + self.rng.below(world.hosts.len() - 1)) % world.hosts.len();
        let most = if self.rng.chance(0.5) { 1_000 } else { 20_000 };
        let timeout = ms(50 + self.rng.below(most));
        self.ask(world, check, host, to, timeout);
    }

    pub fn ask(&mut self, world: &mut World, check: &mut Check, host: usize, to: usize, timeout: Duration) {
        let (number, asker) = (self.all.len(), (host, world.runs(host)));
        let given = world.ask(host, to, number.to_string().as_bytes(), timeout);
        if let Some(given) = given {
            check.wait(world.now, asker, Kind::Request, given, number, timeout);
        }
        let to = (to, world.runs(to));
        self.all.push(Request { asker, to, may_run: given.is_some(), ran: false, arrived: false });
    }

    /// When the next responder answers.
    pub fn due(&self) -> Mono {
        self.answers.first().map_or(Mono::FAR, |(at, ..)| *at)
    }

    /// Lets the responders answer whose time has come.
    pub fn answer(&mut self, world: &mut World) {
        while self.due() <= world.now
            && let Some((_, by, run, number)) = self.answers.pop_first()
        {
            let is_up = by.1 == world.runs(by.0) && world.is_up(by.0);
            if is_up && !world.hosts[by.0].is_stalled() {
                world.answer_request(by.0, run, status::OK, number.to_string().as_bytes());
            }
        }
    }

    /// Handles what users were told.
    pub fn hear(&mut self, world: &mut World, check: &mut Check) {
        while !world.request_events.is_empty() {
            for said in std::mem::take(&mut world.request_events) {
                self.take(world, said, check);
            }
        }
    }

    fn take(&mut self, world: &mut World, (at, host, event): (Mono, usize, RequestEvent), check: &mut Check) {
        let by = (host, world.runs(host));
        match event {
            RequestEvent::Silent => {}
            RequestEvent::Run { run, payload } => self.run(world, by, run, &payload, check),
            RequestEvent::Abandoned { run } => self.abandoned(by, run, check),
            RequestEvent::Answered { number, status, payload } => {
                match check.waits.remove(&(by, Kind::Request, number)) {
                    Some(wait) => self.answered(wait.of, status, &payload, check),
                    // The answer may have come just before the user gave up.
                    None if self.given_up.remove(&(by, number)) => {}
                    None => check.fail(format!("request {number} of {by:?} was answered twice")),
                }
            }
            RequestEvent::Ended { number, why } => {
                let Some(Wait { of: asked, until, .. }) = check.waits.remove(&(by, Kind::Request, number))
                else {
                    return;
                };
                self.give_up(world, by, number);
                let request = &mut self.all[asked];
                if why == FailureReason::Unsent {
                    request.may_run = false;
                }
                let (to, arrived) = (request.to, request.arrived);
                let can_know = || {
                    let knew = check.left.get(&to).is_some_and(|knew| knew.contains(&by));
                    // An asker that stood still has not read the refusal yet.
                    let awake = check.awake_since.get(&by.0).is_none_or(|awake| *awake + SLACK < at);
                    // Nobody answers a member that has left.
                    knew && awake && !check.left.contains_key(&by)
                };
                if arrived == (why == FailureReason::Unsent)
                    && (arrived || why == FailureReason::MemberGone && can_know())
                {
                    let did = if arrived { "arrived at" } else { "never arrived at" };
                    check.fail(format!("request {asked} of {by:?} {did} {to:?}, and ends with {why:?}"));
                }
                if at > check.latest(by, until) {
                    check.fail(format!("request {asked} of {by:?} ended late, at {at:?}: {why:?}"));
                }
            }
        }
    }

    fn give_up(&mut self, world: &mut World, asker: Run, number: u64) {
        self.given_up.insert((asker, number));
        // Callers in hearsay's own namespaces do not report that they have stopped waiting.
        if number.is_multiple_of(4) {
            world.end_request(asker.0, number);
        } else {
            world.abandon_request(asker.0, number);
        }
    }

    /// A responder must never be told to stop while its caller waits.
    fn abandoned(&self, by: Run, ticket: u64, check: &mut Check) {
        check.figures.count("requests abandoned while running", 1);
        let Some(&number) = self.tickets.get(&(by, ticket)) else {
            return check.fail(format!("{by:?} was told that a request which it never got is abandoned"));
        };
        let asker = self.all[number].asker;
        let mut waits = check.waits.range((asker, Kind::Request, 0)..=(asker, Kind::Request, u64::MAX));
        if waits.any(|(_, wait)| wait.of == number) {
            check.fail(format!("request {number} counts as abandoned, but {asker:?} waits for it"));
        }
    }

    fn run(&mut self, world: &mut World, by: Run, run: u64, payload: &[u8], check: &mut Check) {
        let number = std::str::from_utf8(payload).ok().and_then(|text| text.parse::<usize>().ok());
        let Some((number, request)) = number.and_then(|n| self.all.get_mut(n).map(|request| (n, request)))
        else {
            return check.fail(format!("{by:?} got a request that nobody sent"));
        };
        if by != request.to || request.ran || !request.may_run {
            let (to, may_run) = (request.to, request.may_run);
            let before = if request.ran { "for the second time" } else { "" };
            check.fail(format!(
                "{by:?} runs request {number} of {:?} to {to:?} {before} (may run: {may_run})",
                request.asker
            ));
        }
        request.arrived = true;
        self.tickets.insert((by, run), number);
        if self.rng.chance(0.05) {
            // The responder is busy, so the request does not begin.
            request.may_run = false;
            return world.answer_request(by.0, run, status::BUSY, b"");
        }
        request.ran = true;
        let after = match self.rng.below(10) {
            0..6 => ms(self.rng.below(5)),
            6..9 => ms(self.rng.below(4_000)),
            _ => return,
        };
        self.answers.insert((world.now + after, by, run, number));
    }

    fn answered(&mut self, asked: usize, status: u8, payload: &[u8], check: &mut Check) {
        let request = &mut self.all[asked];
        match status {
            status::OK => {
                self.answered += 1;
                if payload != asked.to_string().as_bytes() || !request.ran {
                    check.fail(format!("request {asked} of {:?} got a wrong answer", request.asker));
                }
            }
            status::BUSY | status::LEFT => {
                request.may_run = false;
                if request.ran {
                    check.fail(format!("request {asked} of {:?} counts as refused, but ran", request.asker));
                }
            }
            // The answer is no longer kept.
            _ => {}
        }
    }

    /// At rest, each living host asks the next one.
    pub fn ask_around(&mut self, world: &mut World, check: &mut Check) {
        let living: Vec<usize> = world.up().collect();
        if living.len() == 1 {
            return;
        }
        for (place, &host) in living.iter().enumerate() {
            self.last.push(self.all.len());
            self.ask(world, check, host, living[(place + 1) % living.len()], Duration::from_secs(5));
        }
    }

    /// All requests of [`Requests::ask_around`] must have run.
    pub fn finish(&self, check: &mut Check) {
        if let Some(asked) = self.last.iter().find(|asked| !self.all[**asked].arrived) {
            check.fail(format!("request {asked} did not arrive, though all was at rest"));
        }
    }
}
