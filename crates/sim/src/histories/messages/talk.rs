//! The users of messaging on all members: they broadcast, send, request, query and respond, and report to the
//! checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::Event;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::check::{Check, Kind, Run};
use super::contexts::Contexts;
use super::history::ms;
use super::requests::Requests;
use crate::world::{MemberEvent, Observation, World};

/// Topics of broadcasts. All members subscribe to the first one. The last two have the same short hash, by
/// which members name topics.
const TOPICS: [&str; 4] = ["all", "a", "costarring", "liquid"];
const MAIL: &str = "mail";
const ASK: &str = "ask";

/// The tags by which queries find every second host.
fn half(host: usize) -> Tags {
    Tags::from([("half".to_owned(), (host % 2).to_string())])
}

pub(super) fn run_of(world: &World, host: usize) -> Run {
    (host, world.runs(host))
}

/// The other members that a host sees.
pub(super) fn view(world: &World, host: usize) -> BTreeSet<MemberId> {
    let peers = world.gossip(host).map(|g| g.peers().iter().map(|peer| peer.id).collect());
    peers.unwrap_or_default()
}

pub struct Talk {
    pub(super) check: Check,
    pub(super) requests: Requests,
    pub(super) rng: Rng,
    /// Answers that responders will give: when, by which process, to which query by its own number, and by
    /// its number in `check`.
    pub(super) answers: BTreeSet<(Mono, Run, u64, usize)>,
    contexts: Contexts,
    /// For each wait for a broadcast when it began, and which members its host saw then.
    views: BTreeMap<(Run, u64), (Mono, BTreeSet<MemberId>)>,
}

impl Talk {
    /// With `has_contexts`, most broadcasts carry trace context.
    pub fn new(seed: u64, rng: Rng, has_contexts: bool) -> Talk {
        Talk {
            check: Check::default(),
            requests: Requests::new(seed),
            rng,
            answers: BTreeSet::new(),
            contexts: Contexts { are_sent: has_contexts },
            views: BTreeMap::new(),
        }
    }

    /// Starts a process with its subscribers and responders.
    pub fn start(&mut self, world: &mut World, host: usize, seeds: &[usize]) {
        world.start_with(host, seeds, half(host));
        world.backlogged.remove(&host);
        let (run, now) = (run_of(world, host), world.now);
        self.check.born.insert(run, now);
        world.subscribe(host, MAIL);
        let responds = self.rng.chance(0.9);
        if responds && world.respond(host, ASK) {
            self.check.responders.insert(run);
        }
        for topic in TOPICS {
            if topic == "all" || self.rng.chance(0.6) {
                world.subscribe(host, topic);
                self.check.subscribed.insert((run, topic), now);
            }
        }
    }

    /// Call before a process exits, after [`Talk::hear`].
    pub fn record_exit(&mut self, world: &mut World, host: usize, is_killed: bool) {
        self.check.ended(run_of(world, host));
        self.check.awake_since.remove(&host);
        world.set_busy(host, false);
        if is_killed {
            self.check.killed.insert(host, world.now);
        }
    }

    /// Records from when on the calls of a host must finish in time: [`Mono::FAR`] while it is paused,
    /// blocked or leaving.
    pub fn record_awake(&mut self, host: usize, since: Mono) {
        self.check.awake_since.insert(host, since);
    }

    /// Passes the events of all members to the checks.
    pub fn hear(&mut self, world: &mut World) {
        self.requests.hear(world, &mut self.check);
        while !world.message_events.is_empty() {
            for (at, host, event) in std::mem::take(&mut world.message_events) {
                self.take(world, at, run_of(world, host as usize), event);
            }
        }
    }

    /// Sends all answers that are due, and returns the first violation so far.
    pub fn poll(&mut self, world: &mut World) -> Option<&String> {
        self.hear(world);
        self.requests.answer(world);
        while self.answers.first().is_some_and(|(at, ..)| *at <= world.now) {
            self.answer(world);
        }
        self.hear(world);
        self.check.overdue(world.now);
        self.check.failures.first()
    }

    fn take(&mut self, world: &World, at: Mono, by: Run, event: Event) {
        let number = |payload: &[u8]| {
            let text = std::str::from_utf8(payload).unwrap_or_default();
            text.split(' ').next().and_then(|n| n.parse().ok()).unwrap_or(usize::MAX)
        };
        match event {
            Event::BroadcastReceived { topic, payload, .. } => {
                self.check.got_broadcast(by, &topic, number(&payload));
                self.contexts.check(&mut self.check, by, number(&payload), &payload);
            }
            Event::BroadcastsLagged { dropped } => self.check.lag(by, dropped),
            Event::Confirmed { waiter, count, of, .. } => {
                let all_live = self.views.remove(&(by, waiter)).is_some_and(|(since, before)| {
                    let lost = |seen: &Observation| {
                        seen.host as usize == by.0
                            && matches!(seen.event, MemberEvent::Died | MemberEvent::Left)
                    };
                    let later = world.member_events.iter().rev().take_while(|seen| seen.at >= since);
                    later.filter(|seen| lost(seen)).count() == 0 && before.is_subset(&view(world, by.0))
                });
                // A member that was too slow may never get the broadcast.
                let all_wait = all_live && world.queue_bytes.is_none();
                self.check.reached(at, by, waiter, (count, of), all_wait);
            }
            Event::DirectReceived { payload, .. } => self.check.got_send(by, number(&payload)),
            Event::DirectEnded { number, delivered, gone } => {
                self.check.send_ended(at, by, u64::from(number), delivered, gone);
            }
            Event::QueryReceived { query, payload, .. } => {
                let asked = number(&payload);
                self.check.got_query(by, asked);
                let after = match self.rng.below(10) {
                    0..7 => ms(self.rng.below(5)),
                    7..9 => ms(self.rng.below(3_000)),
                    _ => return,
                };
                self.answers.insert((world.now + after, by, query, asked));
            }
            Event::AnswerReceived { query, payload, .. } => {
                let text = std::str::from_utf8(&payload).unwrap_or_default();
                let mut numbers = text.split(' ').filter_map(|n| n.parse::<u64>().ok());
                if let (Some(asked), Some(host), Some(runs)) =
                    (numbers.next(), numbers.next(), numbers.next())
                {
                    self.check.got_answer(by, u64::from(query), asked as usize, (host as usize, runs));
                }
            }
            Event::QueryEnded { query, silent, .. } => {
                self.check.query_ended(at, by, u64::from(query), silent.len());
            }
            _ => {}
        }
    }

    pub fn answer(&mut self, world: &mut World) {
        let Some((_, by, query, asked)) = self.answers.pop_first() else { return };
        if by != run_of(world, by.0) || !world.is_up(by.0) || world.hosts[by.0].is_stalled() {
            return;
        }
        let payload = format!("{asked} {} {}", by.0, by.1).into_bytes();
        world.answer_query(by.0, query, &payload);
    }

    /// A member sends something, or changes its subscriptions.
    pub fn talk(&mut self, world: &mut World, host: usize) {
        self.requests.talk(world, &mut self.check, host);
        match self.rng.below(100) {
            0..70 => {
                let count = if self.rng.chance(0.1) { 1 + self.rng.below(10) } else { 1 };
                (0..count).for_each(|_| self.broadcast(world, host));
            }
            70..85 => {
                let to = self.rng.below(world.hosts.len());
                let timeout = ms(100 + self.rng.below(10_000));
                let long = if self.rng.chance(0.05) { 40_000 } else { self.rng.below(300) };
                self.send(world, host, to, long, timeout);
            }
            85..88 => self.query(world, host, None),
            88..90 => {
                let half = self.rng.below(2);
                self.query(world, host, Some(half));
            }
            _ => self.change_topic(world, host),
        }
    }

    pub fn broadcast(&mut self, world: &mut World, host: usize) {
        let topic = TOPICS[self.rng.below(TOPICS.len())];
        let long = if self.rng.chance(0.01) { 100_000 } else { self.rng.below(300) };
        let published = self.publish(world, host, topic, long);
        if published.is_some() && topic == "all" && self.rng.chance(0.1) {
            let timeout = ms(100 + self.rng.below(5_000));
            self.reached(world, host, published, timeout);
        }
    }

    /// Broadcasts so many bytes and a number. Returns the place of the broadcast in the log of its sender,
    /// and the number.
    pub fn publish(
        &mut self,
        world: &mut World,
        host: usize,
        topic: &'static str,
        long: usize,
    ) -> Option<(u64, usize)> {
        let number = self.check.broadcasts.len();
        let payload = format!("{number} {}", "x".repeat(long));
        let (now, run) = (world.now, run_of(world, host));
        let context = self.contexts.of(number);
        let place = world.publish_traced(host, topic, (payload.as_bytes(), context.as_bytes()))?;
        self.check.broadcast(now, run, topic);
        Some((place, number))
    }

    pub fn reached(
        &mut self,
        world: &mut World,
        host: usize,
        published: Option<(u64, usize)>,
        timeout: Duration,
    ) {
        if let Some((place, number)) = published
            && let Some(waiter) = world.wait_for_delivery(host, place, timeout)
        {
            let (now, run) = (world.now, run_of(world, host));
            self.check.wait(now, run, Kind::Reached, waiter, number, timeout);
            self.views.insert((run, waiter), (now, view(world, host)));
        }
    }

    pub fn send(&mut self, world: &mut World, host: usize, to: usize, long: usize, timeout: Duration) {
        let number = self.check.sends.len();
        let payload = format!("{number} {}", "x".repeat(long)).into_bytes();
        let (now, run) = (world.now, run_of(world, host));
        if let Some(given) = world.send(host, to, MAIL, &payload.into(), timeout) {
            self.check.send(to);
            self.check.wait(now, run, Kind::Send, u64::from(given), number, timeout);
        }
    }

    /// Asks all members, or those of one half of the hosts.
    pub fn query(&mut self, world: &mut World, host: usize, of: Option<usize>) {
        let timeout = ms(100 + self.rng.below(5_000));
        let number = self.check.queries.len();
        let (now, run) = (world.now, run_of(world, host));
        // The member's own responder is asked during the call, so the checks must know the query before.
        self.check.query(run, of);
        let filter = of.map_or_else(Tags::new, half);
        let asked = world.query(host, ASK, format!("{number} ").as_bytes(), &filter, timeout);
        if let Some(given) = asked {
            self.check.wait(now, run, Kind::Query, u64::from(given), number, timeout);
        }
    }

    fn change_topic(&mut self, world: &mut World, host: usize) {
        let topic = TOPICS[1 + self.rng.below(TOPICS.len() - 1)];
        let (now, run) = (world.now, run_of(world, host));
        if self.check.subscribed.remove(&(run, topic)).is_some() {
            world.unsubscribe(host, topic);
        } else {
            world.subscribe(host, topic);
            self.check.subscribed.insert((run, topic), now);
        }
    }
}
