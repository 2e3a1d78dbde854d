//! What scenarios and measurements do with a world and ask of it, beside what the world itself offers.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::entry::Entry;
use hearsay_proto::member::Tags;
use hearsay_proto::metrics::Metrics;
use hearsay_proto::time::Mono;
use hearsay_proto::wire::{self, Framing, Message};
use hearsay_proto::{Event, Gossip};

use crate::world::{MemberEvent, Observation, World};

/// A datagram that a host sends.
pub struct Sent<'a> {
    pub at: Mono,
    pub from: usize,
    pub to: SocketAddr,
    pub messages: &'a [Message],
    /// Length of the sealed datagram, without IP and UDP headers.
    pub bytes: usize,
}

impl Sent<'_> {
    /// Whether the datagram has one of the heartbeats that the host sends regularly.
    pub fn has_beat(&self) -> bool {
        self.messages.iter().any(|message| matches!(message, Message::Beat(beat) if !beat.once))
    }
}

/// Measures what members send for something, beyond what they send when they are idle.
pub struct Meter {
    /// Bytes and datagrams that an idle member sends per second.
    pub idle: (f64, f64),
    from: (u64, u64),
    since: Mono,
}

impl Meter {
    /// Lets the cluster run for this long, which measures the idle load, and begins.
    pub fn start(world: &mut World, idle_for: Duration) -> Meter {
        let idle = world.load(idle_for);
        Meter { idle, from: (world.bytes_sent(), world.datagrams_sent()), since: world.now }
    }

    /// Bytes and datagrams that each member has sent since for each of `count` things.
    pub fn per(&self, world: &World, count: usize) -> (f64, f64) {
        let (members, seconds) = (world.up().count() as f64, world.now.since(self.since).as_secs_f64());
        let beyond = |sent: u64, idle: f64| {
            (sent as f64 - idle * seconds * members).max(0.0) / (members * count.max(1) as f64)
        };
        let (bytes, datagrams) = (world.bytes_sent() - self.from.0, world.datagrams_sent() - self.from.1);
        (beyond(bytes, self.idle.0), beyond(datagrams, self.idle.1))
    }
}

/// What came of a query.
#[derive(Default)]
pub struct Answers {
    /// Hosts whose responders were asked, and those whose answers came.
    pub asked: Vec<usize>,
    pub answered: Vec<usize>,
    /// Until the query ended, and how many members were silent. None if it did not end.
    pub ended: Option<(Duration, usize)>,
}

impl World {
    /// Lets a member ask those with these tags under the topic `q`, and all responders answer at once. Waits
    /// for the end of the query, for twice its timeout at most.
    pub fn ask_all(&mut self, host: usize, filter: &Tags, timeout: Duration, every: Duration) -> Answers {
        let (start, mut read, mut answers) = (self.now, self.message_events.len(), Answers::default());
        if self.query(host, "q", b"?", filter, timeout).is_none() {
            self.checker.fail(format!("a query of host {host} was refused"));
        }
        while answers.ended.is_none() && self.now.since(start) < 2 * timeout && !self.is_stopped() {
            while let Some((at, by, event)) = self.message_events.get(read).cloned() {
                read += 1;
                match event {
                    Event::QueryReceived { query, .. } => {
                        answers.asked.push(by as usize);
                        self.answer_query(by as usize, query, by.to_string().as_bytes());
                    }
                    Event::AnswerReceived { payload, .. } => {
                        answers.answered.extend(String::from_utf8_lossy(&payload).parse::<usize>());
                    }
                    Event::QueryEnded { silent, .. } => answers.ended = Some((at.since(start), silent.len())),
                    _ => {}
                }
            }
            self.run(every);
        }
        if answers.ended.is_none() && !self.is_stopped() {
            self.checker.fail(format!("a query of host {host} did not end"));
        }
        answers
    }

    /// Lets a member write a key. False if its process is down, or if the write is refused.
    pub fn set(&mut self, host: usize, key: &str, value: impl Into<Arc<[u8]>>) -> bool {
        self.command(host, |g, now| g.set(now, key.as_bytes(), value.into(), None).is_ok()) == Some(true)
    }

    /// Like [`World::set`], where it is a failure if nothing is written.
    pub fn write(&mut self, host: usize, key: &str, value: impl Into<Arc<[u8]>>) {
        if !self.set(host, key, value) {
            self.checker.fail(format!("host {host} could not write {key}"));
        }
    }

    /// Hosts that are up, with their members.
    pub fn members(&self) -> impl Iterator<Item = (usize, &Gossip)> {
        self.up().filter_map(|host| Some((host, self.gossip(host)?)))
    }

    /// What a member shows its user under a key.
    pub fn get(&self, host: usize, key: &str) -> Option<Arc<Entry>> {
        self.gossip(host)?.get(self.clock(host), key.as_bytes())
    }

    /// How many members that are up do not show a key.
    pub fn lacking(&self, key: &str) -> usize {
        self.up().filter(|&host| self.get(host, key).is_none()).count()
    }

    /// Whether a cluster that is cut in two has noticed it: each member sees the living ones of its own side.
    /// The first `cut` hosts are one.
    pub fn is_buried(&self, cut: usize) -> bool {
        self.all_see(|host| if host < cut { cut } else { self.hosts.len() - cut })
    }

    /// Whether each member that is up sees as many living ones as `expected` says for its host. All count
    /// themselves.
    pub fn all_see(&self, expected: impl Fn(usize) -> usize) -> bool {
        self.members().all(|(host, gossip)| gossip.live_count() == expected(host))
    }

    /// Runs as [`World::run_until`] does. It is a failure, named by `what`, if `done` was never true.
    pub fn expect(
        &mut self,
        at_most: Duration,
        every: Duration,
        what: &str,
        done: impl FnMut(&World) -> bool,
    ) -> Option<Duration> {
        let took = self.run_until(at_most, every, done);
        if took.is_none() {
            self.checker.fail(format!("not within {at_most:?}: {what}"));
        }
        took
    }

    /// The sum of a counter over all members that are up.
    pub fn sum(&self, counter: impl Fn(&Metrics) -> u64) -> u64 {
        self.members().map(|(host, gossip)| counter(&gossip.metrics(self.clock(host)))).sum()
    }

    /// Copies of records that all members have sent so far.
    pub fn records_sent(&self) -> u64 {
        self.sum(|metrics| metrics.rumors.records_sent)
    }

    /// Anti-entropy sessions so far that found no difference.
    pub fn useless_sessions(&self) -> u64 {
        self.sum(|metrics| metrics.sync.sessions_useless)
    }

    /// Datagrams that all hosts have sent so far.
    pub fn datagrams_sent(&self) -> u64 {
        self.hosts.iter().map(|host| host.datagrams).sum()
    }

    /// Most bytes of datagrams and frames that any host has sent in one second, headers included.
    pub fn busiest_with_streams(&self) -> u64 {
        self.hosts.iter().map(|host| host.busiest_with_streams).max().unwrap_or(0)
    }

    /// Bytes and datagrams that a member has sent per second while the cluster runs for this long.
    pub fn load(&mut self, time: Duration) -> (f64, f64) {
        let before = (self.bytes_sent(), self.datagrams_sent());
        self.run(time);
        let per = self.up().count().max(1) as f64 * time.as_secs_f64();
        ((self.bytes_sent() - before.0) as f64 / per, (self.datagrams_sent() - before.1) as f64 / per)
    }

    /// What members reported to their users about others from this time on.
    pub fn told_since(&self, since: Mono) -> &[Observation] {
        &self.member_events[self.member_events.partition_point(|told| told.at < since)..]
    }

    /// Seconds from `since` to each later report of this event about one of the hosts that `of` selects.
    pub fn seconds_to(
        &self,
        event: MemberEvent,
        since: Mono,
        of: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = f64> {
        let told = self.told_since(since).iter();
        told.filter(move |told| told.event == event && of(told.subject as usize))
            .map(move |told| told.at.since(since).as_secs_f64())
    }

    /// Passes each datagram that hosts send from now on to `note`, which collects what the caller wants to
    /// know.
    pub fn collect_sent<T: Default + 'static>(
        &mut self,
        note: impl Fn(&mut T, &Sent<'_>) + 'static,
    ) -> Rc<RefCell<T>> {
        let seen = Rc::<RefCell<T>>::default();
        let sink = seen.clone();
        let (limits, seal) = (wire::Limits { value_bytes_max: 1 << 20 }, self.config.seal_bytes);
        self.tap = Some(Box::new(move |at, from, to, plain| {
            if let Ok(decoded) = wire::decode(plain, &limits, Framing::Datagram) {
                let sent = Sent { at, from, to, messages: &decoded.messages, bytes: plain.len() + seal };
                note(&mut sink.borrow_mut(), &sent);
            }
        }));
        seen
    }

    /// Passes each event that members report from now on to `note`, with its time and host.
    pub fn collect_events<T: 'static>(
        &mut self,
        collected: T,
        note: impl Fn(&mut T, Mono, usize, &Event) + 'static,
    ) -> Rc<RefCell<T>> {
        let seen = Rc::new(RefCell::new(collected));
        let sink = seen.clone();
        self.event_listener =
            Some(Box::new(move |at, host, event| note(&mut sink.borrow_mut(), at, host, event)));
        seen
    }
}
