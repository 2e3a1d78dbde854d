//! The frames of message streams. A [`Messenger`] gets well-formed frames with arbitrary numbers, and damaged
//! ones, from members that have authenticated. The tag of a record has the step in its low four bits and the
//! member in its high four.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_messages::{
    Announced, ChunkHead, ChunkName, DatagramMessage, ExchangeEvent, Head, Malformed, Messenger,
    MessengerAction, REQUEST_TOPIC, Scope, Seal, Settings, Sink, hello, topic_hash,
};
use hearsay_proto::Config;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{Peer, View};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now, Wall};
use hearsay_proto::wire::{Framing, Header, Sink as _, label_hash};

use crate::maker::{Maker, WALL_START_MS};
use crate::records::{put, records, sometimes_damaged};

const STEPS_MAX: usize = 400;
/// More frames at one instant mean an endless loop.
const FRAMES_MAX: usize = 10_000;
pub(crate) const START: Mono = Mono(1_000_000_000);
const ME: MemberId = MemberId(8);
/// The member subscribes to the first two, and responds to the first. The last three are internal.
const TOPICS: [&str; 6] = ["a", "b", "c", REQUEST_TOPIC, "\0hearsay/query\0", "\0hearsay/context\0"];

const ACCEPT: u8 = 0;
const FRAME: u8 = 1;
const CHUNK: u8 = 2;
const OPENED: u8 = 3;
const BACK: u8 = 4;
const DATAGRAM: u8 = 5;
const WAIT: u8 = 6;
const PUBLISH: u8 = 7;
const ASK: u8 = 8;
const SUBSCRIBE: u8 = 9;
const CLOSE: u8 = 10;
const VIEW: u8 = 11;

/// What an input reached.
#[derive(Default, Debug)]
pub struct Reach {
    /// The kinds of frames that were accepted.
    pub kinds: BTreeSet<u8>,
    /// Broadcasts that were delivered.
    pub delivered: usize,
    /// Requests that were run.
    pub requests: usize,
    runs: Vec<u64>,
}

impl Sink for Reach {
    fn message(&mut self, _: &str, topic: &str, _: &[u8]) {
        assert!(TOPICS[..3].contains(&topic), "only subscribed topics are delivered: {topic:?}");
        self.delivered += 1;
    }
    fn exchange_event(&mut self, told: ExchangeEvent<'_>) {
        if let ExchangeEvent::Request { ticket: run, .. } = told {
            self.requests += 1;
            self.runs.push(run);
        }
    }
}

pub(crate) struct Unsealed;

impl Seal for Unsealed {
    fn seal(&self, _: &ChunkName, _: &mut Vec<u8>) {}
    fn open<'a>(&self, _: &ChunkName, sealed: &'a [u8], _: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        Some(sealed)
    }
}

fn address(id: MemberId) -> SocketAddr {
    ([10, 0, 0, id.0 as u8], 7946).into()
}

pub(crate) fn messenger() -> Messenger {
    let mut config = Config::lan();
    config.limits.value_bytes_max = 4_096;
    // Small limits, so that short inputs reach relaying and eviction.
    let settings =
        Settings { fanout: 4, log_bytes_max: 8 << 10, queue_bytes_max: 8 << 10, ..Settings::new(&config) };
    Messenger::new(settings, ME, "me".into(), START, Rng::from_number(1))
}

/// A messenger, and the streams that its host would have.
struct Host {
    messenger: Messenger,
    now: Mono,
    accepted: BTreeMap<MemberId, (u64, Option<Announced>)>,
    /// Streams that the messenger asked for, and whether each was answered.
    opened: BTreeMap<MemberId, (u64, bool)>,
    reach: Reach,
}

impl Host {
    fn new() -> Host {
        let (mut messenger, now) = (messenger(), START);
        assert!(
            messenger
                .subscribe(now, "a")
                .and(messenger.subscribe(now, "b"))
                .and(messenger.respond("a"))
                .is_ok()
        );
        let mut host = Host {
            messenger,
            now,
            accepted: BTreeMap::new(),
            opened: BTreeMap::new(),
            reach: Reach::default(),
        };
        host.set_view(3);
        host
    }

    /// Makes the members with the ids `1..=others` the live ones.
    fn set_view(&mut self, others: u64) {
        let peer = |id| Peer { id, address: address(id), suspect: false, started: Wall(WALL_START_MS) };
        let peers = (1..=others).map(MemberId).map(peer).collect();
        let now = Now { mono: self.now, wall: Wall(WALL_START_MS + self.now.0 / 1_000_000) };
        self.messenger.set_view(View {
            now,
            round_trips: Default::default(),
            me: ME,
            tags: Tags::new(),
            peers,
            wait: Duration::from_millis(100),
        });
    }

    /// Whether the bytes were accepted as a frame.
    fn step(&mut self, step: u8, from: MemberId, bytes: &[u8]) -> Result<bool, Malformed> {
        let (messenger, now, sink) = (&mut self.messenger, self.now, &mut self.reach);
        let number = bytes.first().copied().unwrap_or(0);
        match (step, self.accepted.get_mut(&from), self.opened.get_mut(&from)) {
            (ACCEPT, ..) => drop(self.accepted.insert(from, (messenger.accept(now, from, bytes)?.0, None))),
            (FRAME, Some((_, announced)), _) => {
                *announced = messenger.handle_frame(now, from, bytes, &Unsealed, sink)?
            }
            (OPENED, _, Some((stream, is_answered @ false))) => {
                messenger.handle_opened(now, from, *stream, bytes)?;
                *is_answered = true;
            }
            (BACK, _, Some((stream, true))) => messenger.handle_reverse_frame(now, from, *stream, bytes)?,
            (step, accepted, _) => {
                match step {
                    CHUNK => {
                        if let Some(announced) = accepted.and_then(|(_, announced)| announced.take()) {
                            let mut text = bytes.to_vec();
                            text.resize(announced.bytes, 0);
                            messenger.handle_chunk(now, from, &announced, text, &Unsealed, sink)?;
                        }
                    }
                    DATAGRAM => messenger.handle_datagram(now, (from, address(from)), bytes),
                    WAIT => self.now = now + Duration::from_millis(u64::from(number).pow(2)),
                    PUBLISH => {
                        drop(messenger.publish(now, TOPICS[usize::from(number % 3)], bytes, &Unsealed))
                    }
                    ASK => {
                        drop(messenger.request(now, (from, "m".into()), "a", bytes, Duration::from_secs(5)))
                    }
                    SUBSCRIBE if number.is_multiple_of(2) => drop(messenger.subscribe(now, "c")),
                    SUBSCRIBE => messenger.unsubscribe("c"),
                    CLOSE => self.close(from),
                    VIEW => self.set_view(u64::from(number % 8)),
                    _ => {}
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn close(&mut self, id: MemberId) {
        if let Some((stream, _)) = self.accepted.remove(&id) {
            self.messenger.handle_incoming_closed(self.now, id, stream);
        }
        if let Some((stream, _)) = self.opened.remove(&id) {
            self.messenger.handle_closed(self.now, id, stream);
        }
    }

    /// Carries out what the messenger wants, and checks that all it sends decodes.
    fn tick(&mut self) {
        let (messenger, now) = (&mut self.messenger, self.now);
        for run in std::mem::take(&mut self.reach.runs) {
            drop(messenger.answer_request(now, run, 0, 0, b"done"));
        }
        messenger.flush(now, &Unsealed);
        for action in messenger.tick(now, &Unsealed, &mut self.reach) {
            match action {
                MessengerAction::Open { peer, stream } => drop(self.opened.insert(peer.id, (stream, false))),
                MessengerAction::Send { message, .. } => {
                    assert!(
                        DatagramMessage::decode(&message).is_some(),
                        "what is sent decodes: {message:02x?}"
                    );
                }
                _ => {}
            }
        }
        drop((messenger.take_ready(), messenger.take_for_engine()));
        let check = |frames: &mut dyn Iterator<Item = Vec<u8>>| {
            for (count, frame) in frames.enumerate() {
                assert!(count < FRAMES_MAX, "frames never end");
                assert!(Head::decode(&frame).is_some(), "what is sent decodes: {frame:02x?}");
            }
        };
        for (&id, &(stream, _)) in self.opened.iter().filter(|(_, (_, is_answered))| *is_answered) {
            check(&mut std::iter::from_fn(|| Some(messenger.next_frame(now, id, stream)?.head)));
        }
        for (&id, &(stream, _)) in &self.accepted {
            check(&mut std::iter::from_fn(|| messenger.next_reverse_frame(id, stream)));
        }
    }
}

/// Plays an input. Panics if the messenger does, delivers a topic that it never subscribed to, or sends what
/// does not decode.
pub fn play(data: &[u8]) -> Reach {
    let mut host = Host::new();
    for (tag, bytes) in records(data).take(STEPS_MAX) {
        if let Some(head) = Head::decode(bytes) {
            assert_eq!(Head::decode(&head.encode()), Some(head), "a frame survives encoding");
        }
        let from = MemberId(u64::from(tag >> 4).max(1));
        match host.step(tag & 15, from, bytes) {
            Ok(true) => host.reach.kinds.extend(bytes.first()),
            Ok(false) => {}
            Err(Malformed) => host.close(from),
        }
        host.tick();
    }
    host.reach
}

/// A message number: mostly small, so that frames refer to each other.
fn position(maker: &mut Maker) -> u64 {
    if maker.one_in(8) { maker.number() } else { maker.below(8) }
}

fn topic(maker: &mut Maker) -> u32 {
    if maker.one_in(8) { maker.rng.u32() } else { topic_hash(maker.pick(TOPICS)) }
}

fn topics(maker: &mut Maker) -> Vec<u32> {
    (0..maker.below(4)).map(|_| topic(maker)).collect()
}

fn span(maker: &mut Maker) -> Option<(u64, u64)> {
    maker.one_in(3).then(|| (maker.number(), maker.number()))
}

/// The head of a chunk, and its text.
pub(crate) fn chunk(maker: &mut Maker, sender: MemberId) -> (Vec<u8>, Vec<u8>) {
    let count = 1 + maker.below(3) as u32;
    let mut text = Vec::new();
    text.short_text("m");
    for _ in 0..count {
        let payload = maker.noise(300);
        text.u32(payload.len() as u32);
        text.topic(maker.pick(TOPICS));
        text.put(&payload);
    }
    let name = ChunkName { sender, first: position(maker), count };
    let again = maker.one_in(6).then(|| (topic(maker), maker.any()));
    let head = ChunkHead {
        name,
        bytes: text.len() as u32,
        base: position(maker),
        age_ms: maker.any(),
        again,
        span: span(maker),
    };
    (Head::Chunk(head).encode(), text)
}

/// A request, an answer, or messages of the engine.
pub(crate) fn direct(maker: &mut Maker) -> Vec<u8> {
    let kind = maker.pick([1, 1, 2, 3, 16, 18, 255, 255, 77]);
    let payload = match kind {
        3 => maker.rng.u32().to_le_bytes().to_vec(),
        255 => {
            let header = Header::new(label_hash(&Config::lan().label), maker.any());
            maker.packet(&header, Framing::Frame)
        }
        _ => maker.noise(64),
    };
    Head::Direct { name: "m", kind, number: position(maker), topic: maker.pick(TOPICS), payload: &payload }
        .encode()
}

/// One step of this member, with its bytes.
fn step(maker: &mut Maker, sender: MemberId) -> (u8, Vec<u8>) {
    let (a, b, turn) = (position(maker), position(maker), maker.any());
    let next = maker.one_in(2).then_some(a);
    let (step, head) = match maker.below(26) {
        0 | 1 => (ACCEPT, Head::Hello),
        2..=4 => (OPENED, Head::Welcome { uptime_ms: maker.number(), next, topics: topics(maker) }),
        5 => (BACK, Head::Topic { wanted: maker.any(), topic: topic(maker), turn, since: a }),
        6 => (BACK, Head::Topics(topics(maker))),
        7 => {
            let words = (0..maker.below(4)).map(|_| (maker.any(), maker.rng.u32())).collect();
            (BACK, Head::Interest { scope: maker.pick([Scope::Block, Scope::All]), words })
        }
        8 => (FRAME, Head::Lost { sender, until: a, lost: b }),
        9 => (FRAME, Head::Mark { base: a, until: b }),
        10 => (FRAME, Head::Answered { topic: topic(maker), turn }),
        11 | 12 => (FRAME, Head::Begin { sender, next: a }),
        13 => (FRAME, Head::End { sender, next: a }),
        14 => {
            let topics = maker.one_in(2).then(|| topics(maker));
            (FRAME, Head::Skipped { sender, base: a.min(b), until: a.max(b), span: span(maker), topics })
        }
        15 | 16 => return (FRAME, direct(maker)),
        17 => return (DATAGRAM, DatagramMessage::Held(vec![(sender, a), (maker.any(), b)]).encode()),
        18 => return (DATAGRAM, DatagramMessage::AskHeld.encode()),
        19 => {
            return (
                DATAGRAM,
                DatagramMessage::Repeat {
                    sender: maker.pick([sender, ME, MemberId(u64::MAX)]),
                    next,
                    bytes_max: 0,
                }
                .encode(),
            );
        }
        _ => {
            return (
                maker.pick([WAIT, WAIT, WAIT, PUBLISH, PUBLISH, PUBLISH, ASK, SUBSCRIBE, CLOSE, VIEW]),
                maker.noise(600),
            );
        }
    };
    (step, head.encode())
}

/// Conversations of three members with the messenger.
pub fn conversations(maker: &mut Maker) -> Vec<u8> {
    let mut out = Vec::new();
    (1..=3).for_each(|member| put(&mut out, member << 4 | ACCEPT, &hello()));
    for _ in 0..maker.below(120) {
        let member = 1 + maker.below(3) as u8;
        let sender = if maker.one_in(4) { maker.any() } else { MemberId(member.into()) };
        let steps = if maker.one_in(4) {
            let (head, text) = chunk(maker, sender);
            vec![(FRAME, head), (CHUNK, text)]
        } else {
            vec![step(maker, sender)]
        };
        for (step, bytes) in steps {
            put(&mut out, member << 4 | step, &sometimes_damaged(maker, 24, bytes));
        }
    }
    out
}
