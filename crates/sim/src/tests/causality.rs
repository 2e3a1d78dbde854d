//! Random histories of writes and messages under clock skew. A write that follows a message must override what
//! the message's sender had written or read (`M23`).

use std::time::Duration;

use hearsay_messages::{Head, status};
use hearsay_proto::entry::Version;
use hearsay_proto::member::Tags;
use hearsay_proto::metrics::LogMetrics;
use hearsay_proto::rng::Rng;
use hearsay_proto::wire::{self, Framing, Limits, Message};
use hearsay_proto::{Config, Event};

use crate::histories::{Figures, Summary, play};
use crate::world::{RequestEvent, Way};
use crate::{Loss, World, sample};

const SKEW_MAX_MS: usize = 5_000;
const ROUNDS: usize = 4;
const CHAINS_PER_ROUND: usize = 6;
/// The number of messages in a chain, each of which is sent on receipt of the previous one.
const HOPS: usize = 3;
const KEYS: usize = 6;
/// Long enough for a large request to be retried over the engine's streams.
const FAULT_DURATION: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(10);
const TOPIC: &str = "topic";
const KINDS: [&str; 6] = ["request", "response", "send", "query", "answer", "broadcast"];
const WAYS: [Way; 3] = [Way::Messengers, Way::Datagram, Way::Frame];

/// What the sender of a message knew.
#[derive(Clone, Copy)]
struct Cause {
    key: usize,
    /// The newest version of the key that any sender in the chain has written or read.
    version: Option<Version>,
    hops: usize,
}

struct History {
    world: World,
    rng: Rng,
    /// The cause of each message, whose payload starts with its index.
    causes: Vec<Cause>,
    figures: Figures,
}

impl History {
    fn new(seed: u64) -> History {
        let mut rng = Rng::from_number(seed);
        let members = 3 + rng.below(5);
        let mut world = World::new(seed, members, Config::lan());
        // With this fanout, six members forward broadcasts as a large cluster does.
        world.fanout = (members >= 6).then_some(3);
        world.hosts.iter_mut().for_each(|host| host.clock_offset_ms = rng.below(SKEW_MAX_MS + 1) as i64);
        world.start_whole(members);
        for host in 0..members {
            world.subscribe(host, TOPIC);
            world.respond(host, TOPIC);
        }
        History { world, rng, causes: Vec::new(), figures: Figures::default() }
    }

    fn version(&self, host: usize, key: usize) -> Option<Version> {
        self.world.get(host, &key.to_string()).map(|entry| entry.version)
    }

    /// Writes or only reads the key of a chain, and returns the cause of the chain's next message.
    fn access(&mut self, host: usize, kind: &'static str, cause: Cause) -> Cause {
        if self.rng.chance(0.7) {
            // Only these writes depend on the message's stamp.
            self.figures.count(kind, usize::from(self.version(host, cause.key) < cause.version));
            // A large value replicates later than the message that follows it.
            let bytes = if self.rng.chance(0.5) { 3_000 } else { 10 };
            self.world.write(host, &cause.key.to_string(), vec![0; bytes]);
            let written = self.version(host, cause.key);
            if written <= cause.version {
                let earlier = cause.version;
                self.world
                    .checker
                    .fail(format!("lost write after a {kind}: {written:?} follows {earlier:?}"));
            }
        }
        Cause { version: cause.version.max(self.version(host, cause.key)), hops: cause.hops + 1, ..cause }
    }

    /// A payload that fits in a datagram, in one frame of the engine's streams, or in several.
    fn payload(&mut self, cause: Cause) -> Vec<u8> {
        let padding = [0, 0, 0, 0, 0, 2_000, 2_000, 20_000][self.rng.below(8)];
        self.causes.push(cause);
        [&(self.causes.len() - 1).to_le_bytes()[..], &vec![0; padding]].concat()
    }

    fn send(&mut self, host: usize, cause: Cause) {
        let members = self.world.hosts.len();
        let (to, payload) = ((host + 1 + self.rng.below(members - 1)) % members, self.payload(cause));
        match self.rng.below(4) {
            0 => _ = self.world.ask(host, to, &payload, TIMEOUT),
            1 => _ = self.world.send(host, to, TOPIC, &payload.into(), TIMEOUT),
            2 => _ = self.world.query(host, TOPIC, &payload, &Tags::new(), TIMEOUT),
            _ => _ = self.world.publish(host, TOPIC, &payload),
        }
    }

    fn receive(&mut self, host: usize, kind: &'static str, payload: &[u8]) -> Cause {
        let index = usize::from_le_bytes(*payload.first_chunk().unwrap());
        self.access(host, kind, self.causes[index])
    }

    fn continue_chain(&mut self, host: usize, kind: &'static str, payload: &[u8]) {
        let cause = self.receive(host, kind, payload);
        if cause.hops < HOPS && self.rng.chance(0.5) {
            self.send(host, cause);
        }
    }

    fn respond(&mut self, host: usize, kind: &'static str, payload: &[u8]) -> Vec<u8> {
        let cause = self.receive(host, kind, payload);
        self.payload(cause)
    }

    fn handle_messages(&mut self) {
        for (_, host, event) in std::mem::take(&mut self.world.request_events) {
            match event {
                RequestEvent::Run { run, payload } => {
                    let response = self.respond(host, "request", &payload);
                    self.world.answer_request(host, run, status::OK, &response);
                }
                RequestEvent::Answered { status: status::OK, payload, .. } => {
                    self.continue_chain(host, "response", &payload);
                }
                _ => {}
            }
        }
        for (_, host, event) in std::mem::take(&mut self.world.message_events) {
            let host = host as usize;
            match event {
                Event::QueryReceived { query, payload, .. } => {
                    let answer = self.respond(host, "query", &payload);
                    self.world.answer_query(host, query, &answer);
                }
                Event::AnswerReceived { payload, .. } => self.continue_chain(host, "answer", &payload),
                Event::DirectReceived { payload, .. } => self.continue_chain(host, "send", &payload),
                Event::BroadcastReceived { payload, .. } => self.continue_chain(host, "broadcast", &payload),
                _ => {}
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let until = self.world.now + time;
        while self.world.step(until) {
            self.handle_messages();
        }
    }

    /// Blocks some message streams, so that the engine retries messages, and third members repair broadcasts.
    /// Lost datagrams keep heartbeats and records from advancing the clocks first.
    fn begin_fault(&mut self) {
        let (blocked_share, loss) = [(0.0, 0.0), (0.3, 0.3), (1.0, 0.3), (1.0, 1.0)][self.rng.below(4)];
        let members = self.world.hosts.len();
        for (a, b) in (0..members).flat_map(|a| (0..a).map(move |b| (a, b))) {
            if self.rng.chance(blocked_share) {
                self.world.block_streams(a, b);
            }
        }
        self.world.network.loss = Loss::Independent(loss);
    }

    fn chunks(&self, counter: impl Fn(LogMetrics) -> u64) -> usize {
        self.world.up().filter_map(|host| Some(counter(self.world.messenger(host)?.metrics()) as usize)).sum()
    }

    /// Prefers the member with the fastest clock, whose writes are the hardest to override.
    fn first_sender(&mut self) -> usize {
        let hosts = &self.world.hosts;
        let fastest = (0..hosts.len()).max_by_key(|host| hosts[*host].clock_offset_ms).unwrap();
        if self.rng.chance(0.5) { fastest } else { self.rng.below(hosts.len()) }
    }

    fn play_round(&mut self) {
        self.begin_fault();
        for _ in 0..CHAINS_PER_ROUND {
            let (host, key) = (self.first_sender(), self.rng.below(KEYS));
            let cause = self.access(host, "start", Cause { key, version: None, hops: 0 });
            self.send(host, cause);
            let pause = self.rng.up_to(Duration::from_millis(100));
            self.run(pause);
        }
        self.run(FAULT_DURATION);
        self.world.pass_streams();
        self.world.network.loss = Loss::Independent(0.0);
        self.run(FAULT_DURATION);
    }
}

/// Removes the stamp from a datagram or frame, so that it has the same effect as one of version 0.3.0.
fn remove_stamp(way: Way, bytes: &mut Vec<u8>) {
    if way == Way::Messengers {
        if let Some(Head::Direct { name: "", kind, topic, payload, .. }) = Head::decode(bytes) {
            *bytes = Head::Direct { name: "", kind, number: 0, topic, payload }.encode();
        }
        return;
    }
    let framing = if way == Way::Datagram { Framing::Datagram } else { Framing::Frame };
    let decoded = wire::decode(bytes, &Limits { value_bytes_max: usize::MAX }, framing).unwrap();
    let is_stamp = |message: &Message| matches!(message, Message::HybridClock(_));
    if decoded.messages.iter().any(is_stamp) {
        wire::begin(&decoded.header, bytes);
        for message in decoded.messages.iter().filter(|message| !is_stamp(message)) {
            assert!(wire::encode_message(message, bytes, framing));
        }
    }
}

fn play_seeds(count: u64, without_stamps: Option<Way>) -> Summary {
    play(0..count, 2, without_stamps.is_some(), |seed| {
        let mut history = History::new(seed);
        if let Some(broken) = without_stamps {
            history.world.meddler = Some(Box::new(move |way, bytes| {
                if way == broken {
                    remove_stamp(way, bytes);
                }
            }));
        }
        (0..ROUNDS).for_each(|_| history.play_round());
        let forwarded = history.chunks(|metrics| metrics.chunks_relayed);
        let repaired = history.chunks(|metrics| metrics.chunks_repeated);
        history.figures.count("forwarded", forwarded);
        history.figures.count("repaired", repaired);
        (history.figures, history.world.checker.failures.into_iter().next())
    })
}

#[test]
fn a_write_after_a_message_overrides_what_its_sender_had_written_or_read() {
    let summary = play_seeds(sample(20, 500), None);
    assert!(summary.failures.is_empty(), "{:?}", summary.failures);
    for figure in KINDS.into_iter().chain(["forwarded", "repaired"]) {
        assert!(summary.figures.of(figure) > 10, "{figure}: {summary}");
    }
}

#[test]
fn a_write_is_lost_if_any_transport_omits_the_stamp() {
    for way in WAYS {
        let summary = play_seeds(100, Some(way));
        let is_lost_write = |(_, failure): &(u64, String)| failure.contains("lost write");
        assert!(summary.failures.iter().any(is_lost_write), "{way:?}: {summary}");
    }
}
