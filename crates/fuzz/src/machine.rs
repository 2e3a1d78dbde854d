//! Drives members in the simulator by a script of arbitrary bytes, and holds them to their promises:
//!
//! - nothing panics;
//! - bytes that do not decode, or of another cluster, change neither `members()` nor `root()`;
//! - outputs end with `Wait`, and after a timeout at a time later than now;
//! - what members send decodes and keeps within the limits of datagrams and frames.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hearsay_messages::{ChunkName, KINDS, Malformed, Messenger, Seal, Sink};
use hearsay_proto::member::{Generation, Incarnation, Liveness, Member, MemberId, Profile, Tags};
use hearsay_proto::output::StreamId;
use hearsay_proto::time::{Mono, Now};
use hearsay_proto::wire::{
    AnswerStatus, Cluster, Framing, HEADER_BYTES, Header, Limits, Message, begin, decode, encode_message,
    label_hash, peek_header,
};
use hearsay_proto::{Config, Gossip};
use hearsay_sim_core::MemberEvent;
use hearsay_sim_core::world::{RequestEvent, Way, World};

use crate::maker::Maker;
use crate::mutate::mutate;

/// Most steps of one script.
const STEPS_MAX: usize = 400;
/// The next event is reached if it comes within this time.
const NEAR: Duration = Duration::from_secs(60);
const LABEL: &str = "fuzz";
const LIMITS: Limits = Limits { value_bytes_max: 4_096 };

/// Reads a script; beyond its end everything is zero.
struct Script<'a>(&'a [u8]);

impl<'a> Script<'a> {
    fn byte(&mut self) -> u8 {
        let (first, rest) = self.0.split_first().unwrap_or((&0, &[]));
        self.0 = rest;
        *first
    }
    fn word(&mut self) -> u32 {
        u32::from_le_bytes(std::array::from_fn(|_| self.byte()))
    }
    fn slice(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        let (taken, rest) = self.0.split_at_checked(length).unwrap_or_default();
        self.0 = rest;
        taken
    }
    fn time(&mut self) -> Duration {
        Duration::from_millis(u64::from(self.word() % 5_000))
    }
    /// A payload of up to 6,000 bytes, which no datagram carries.
    fn payload(&mut self) -> Vec<u8> {
        vec![7; self.word() as usize % 6_000]
    }
}

/// Address of the n-th member, as the simulator has it.
fn address(n: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(10, 0, 0, n.wrapping_add(1)), 7946))
}

/// Would this be refused before any state is looked at?
fn is_foreign(plain: &[u8], framing: Framing) -> bool {
    decode(plain, &LIMITS, framing).map_or(true, |decoded| decoded.header.label != label_hash(LABEL))
}

fn is_for_messenger(plain: &[u8]) -> bool {
    plain.get(HEADER_BYTES).is_some_and(|kind| KINDS.contains(kind))
}

/// Gives an input to a member, and looks whether bytes that mean nothing to it have changed anything.
fn unchanged(gossip: &mut Gossip, plain: &[u8], framing: Framing, input: impl FnOnce(&mut Gossip)) {
    let state = |gossip: &Gossip| (gossip.members(), gossip.root(), gossip.len());
    let before = is_foreign(plain, framing).then(|| state(gossip));
    input(gossip);
    if let Some(before) = before {
        assert_eq!(state(gossip), before, "foreign bytes change no member and no key");
    }
}

/// Proves nothing, and hears nothing: for bytes that a stranger says to the messenger.
struct Nobody;

impl Seal for Nobody {
    fn seal(&self, _: &ChunkName, _: &mut Vec<u8>) {}
    fn open<'a>(&self, _: &ChunkName, sealed: &'a [u8], _: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        Some(sealed)
    }
}

impl Sink for Nobody {
    fn message(&mut self, _: &str, _: &str, _: &[u8]) {}
}

/// What a script reached: how deep the harness gets is tested, too.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Reach {
    /// Most members known at the end of a script to the member that knows fewest.
    pub members: usize,
    /// Keys held at the end by the member that holds fewest.
    pub keys: usize,
    /// Valid packets taken in.
    pub datagrams: u64,
    /// Valid frames taken in.
    pub frames: u64,
    /// Suspicions and deaths seen.
    pub deaths: u64,
}

/// Members under test.
struct Trial {
    world: World,
    /// The last cookie that each address was challenged with.
    cookies: Rc<RefCell<BTreeMap<SocketAddr, u64>>>,
    /// If it is not 0, the next bytes under way are damaged by a generator with this seed.
    damage: Rc<Cell<u32>>,
}

impl Trial {
    fn new(members: usize, seed: u8) -> Trial {
        let mut config = Config::lan();
        config.label = LABEL.into();
        config.limits.value_bytes_max = LIMITS.value_bytes_max;
        let mut world = World::new(u64::from(seed), members, config);
        world.tags = [("role".to_owned(), "fuzz".to_owned())].into();
        world.checker.trusts_members = false;
        world.add_disks(Duration::from_millis(10));
        let damage = Rc::new(Cell::new(0));
        let next = Rc::clone(&damage);
        world.meddler = Some(Box::new(move |way, bytes| {
            let framing = match way {
                Way::Datagram if is_for_messenger(bytes) => None,
                Way::Datagram => Some(Framing::Datagram),
                Way::Frame => Some(Framing::Frame),
                Way::Messengers => None,
            };
            if let Some(framing) = framing {
                let decoded = decode(bytes, &LIMITS, framing);
                assert!(decoded.is_ok_and(|d| d.skipped == 0), "what is sent decodes: {bytes:02x?}");
                assert!(!is_foreign(bytes, framing), "what is sent bears the label");
            }
            let seed = next.replace(0);
            if seed != 0 {
                let other = bytes.clone();
                mutate(&mut Maker::new(u64::from(seed)).rng, bytes, &other);
            }
        }));
        let cookies = world.collect_sent(|cookies: &mut BTreeMap<SocketAddr, u64>, sent| {
            if let Some(Message::Challenge { cookie }) = sent.messages.first() {
                cookies.insert(sent.to, *cookie);
            }
        });
        for host in 0..members {
            world.start(host, if host == 0 { &[] } else { &[0] });
        }
        Trial { world, cookies, damage }
    }

    /// Plays a script, of which `step` takes one step at a time.
    fn play(mut self, script: &mut Script<'_>, step: impl Fn(&mut Trial, &mut Script<'_>)) -> Reach {
        for _ in 0..STEPS_MAX {
            if script.0.is_empty() {
                break;
            }
            step(&mut self, script);
            // What is due by now, and the answers of users.
            self.world.run(Duration::ZERO);
            for (_, host, event) in std::mem::take(&mut self.world.request_events) {
                match event {
                    // Some responders fail.
                    RequestEvent::Run { run, payload } => {
                        self.world.answer_request(host, run, (run % 4) as u8, &payload)
                    }
                    RequestEvent::Ended { number, .. } => self.world.abandon_request(host, number),
                    RequestEvent::Answered { .. } | RequestEvent::Abandoned { .. } | RequestEvent::Silent => {
                    }
                }
            }
        }
        let world = self.world;
        assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
        Reach {
            members: world.members().map(|(_, gossip)| gossip.members().len()).min().unwrap_or(0),
            keys: world.members().map(|(_, gossip)| gossip.len()).min().unwrap_or(0),
            datagrams: world.sum(|metrics| metrics.traffic.datagrams_received),
            frames: world.sum(|metrics| metrics.traffic.frames_received),
            deaths: (world.count(MemberEvent::Suspected) + world.count(MemberEvent::Died)) as u64,
        }
    }

    /// To the next event, if it is near enough to matter.
    fn next(&mut self) {
        let until = self.world.now + NEAR;
        self.world.step(until);
    }

    /// Time passes by the script, and nothing runs meanwhile: none, a little, a while, a day, or a step of
    /// the wall clock alone.
    fn pass(&mut self, script: &mut Script<'_>) {
        let time = match script.byte() {
            0..=99 => Duration::from_millis(u64::from(script.byte())),
            100..=199 => Duration::from_millis(20 * u64::from(script.byte())),
            200..=205 => Duration::from_secs(u64::from(script.word() % 100_000)),
            206..=210 => {
                self.world.hosts[0].clock_offset_ms -= i64::from(script.byte());
                return;
            }
            _ => return,
        };
        self.world.now = self.world.now + time;
    }

    fn datagram(&mut self, host: usize, from: SocketAddr, plain: &[u8]) {
        if let Some(header) = peek_header(plain).ok().filter(|_| is_for_messenger(plain)) {
            let message = plain.get(HEADER_BYTES..).unwrap_or_default();
            self.world.lock_messenger(host, |messenger, now| {
                messenger.handle_datagram(now, (header.sender, from), message)
            });
        } else {
            let input = |g: &mut Gossip, now| g.handle_datagram(now, from, plain);
            self.world.command(host, |g, now| unchanged(g, plain, Framing::Datagram, |g| input(g, now)));
        }
    }

    /// A packet made by the script: arbitrary bytes, or valid ones, or damaged ones, from a small population
    /// of senders.
    fn packet(&mut self, host: usize, script: &mut Script<'_>, framing: Framing) -> Vec<u8> {
        let how = script.byte();
        if how < 20 {
            return script.slice().to_vec();
        }
        let mut maker = Maker::new(u64::from(script.word()));
        maker.wall_ms = self.world.clock(host).wall.0;
        let label = if how < 30 { 1 } else { label_hash(LABEL) };
        let me = self.world.gossip(host).map_or(MemberId::NONE, Gossip::id);
        let header = Header::new(label, if how < 40 { me } else { maker.any() });
        let mut bytes = maker.packet(&header, framing);
        if how < 90 {
            let other = maker.packet(&header, framing);
            mutate(&mut maker.rng, &mut bytes, &other);
        }
        bytes
    }

    /// A stranger with the id and name of number `n` greets the first member, and comes back with the cookie
    /// it is challenged with.
    fn introduce(&mut self, n: u8) {
        let id = MemberId(u64::from(n));
        let profile = Profile {
            name: format!("m{n}").into(),
            generation: Generation(self.world.clock(0).wall.0),
            id,
            revision: 1,
            address: address(n),
            tags: [("n".to_owned(), n.to_string())].into(),
        };
        let (profile, incarnation) = (Arc::new(profile), Incarnation(0));
        let member = Member { profile, incarnation, liveness: Liveness::Alive };
        for _ in 0..2 {
            let cookie = self.cookies.borrow().get(&address(n)).copied().unwrap_or(0);
            let mut plain = Vec::new();
            begin(&Header::new(label_hash(LABEL), id), &mut plain);
            let hello = Message::Hello { cookie, spread: n < 5, member: member.clone() };
            encode_message(&hello, &mut plain, Framing::Datagram);
            let cluster = Message::Cluster(Cluster { named: true, ..Cluster::default() });
            encode_message(&cluster, &mut plain, Framing::Datagram);
            self.datagram(0, address(n), &plain);
        }
    }

    /// Bytes of a stranger on every way into the messenger.
    fn poke(&mut self, script: &mut Script<'_>) {
        let (from, way, bytes) = (MemberId(u64::from(script.byte() % 9)), script.byte(), script.slice());
        let (stream, chunk) = (u64::from(way >> 4), bytes.get(40..).unwrap_or_default());
        let say = |messenger: &mut Messenger, now: Mono| -> Result<(), Malformed> {
            match way % 5 {
                0 => messenger.accept(now, from, bytes).map(|_| ()),
                1 => messenger.handle_opened(now, from, stream, bytes),
                2 => messenger.handle_reverse_frame(now, from, stream, bytes),
                _ => match messenger.handle_frame(now, from, bytes, &Nobody, &mut Nobody)? {
                    Some(announced) => {
                        messenger.handle_chunk(now, from, &announced, chunk, &Nobody, &mut Nobody)
                    }
                    None => Ok(()),
                },
            }
        };
        self.world.lock_messenger(0, |messenger, now| say(messenger, now).is_ok());
    }

    /// A call chosen by the script; faults of the caller are answered, never fatal.
    fn call(&mut self, host: usize, script: &mut Script<'_>) {
        let (world, to) = (&mut self.world, usize::from(script.byte() % 9));
        match script.byte() % 22 {
            0 => {
                world.subscribe(host, "t");
                world.respond(host, "q");
            }
            1 => {
                world.unsubscribe(host, "t");
                world.lock_messenger(host, |messenger, _| messenger.unrespond("q"));
            }
            2 => {
                world.publish(host, "t", &script.payload());
                world.wait_for_delivery(host, u64::from(script.byte()), script.time());
            }
            3 => {
                world.send(host, to, "t", &script.payload().into(), script.time());
                world.lock_messenger(host, |messenger, _| messenger.cancel_send(script.word()));
            }
            4 => {
                let role = [("role".to_owned(), "fuzz".to_owned())].into();
                let filter = if script.byte() < 128 { Tags::new() } else { role };
                world.query(host, "q", script.slice(), &filter, script.time());
                world.lock_messenger(host, |messenger, _| messenger.cancel_query(u32::from(script.byte())));
            }
            5 => {
                let status = [AnswerStatus::Ok, AnswerStatus::None, AnswerStatus::Error];
                let status = status[usize::from(script.byte() % 3)];
                let (query, payload) = (u64::from(script.byte() % 8), script.payload().into());
                world.lock_messenger(host, |messenger, now| {
                    messenger.answer_query(now, query, status, payload).is_ok()
                });
            }
            // A third of these numbers, so that enough keys are written.
            6 if to < 3 => {
                world.ask(host, to, script.slice(), script.time());
                world.end_request(host, u64::from(script.byte()));
                if script.byte() < 8 {
                    world.leave(host, script.time());
                }
            }
            7 => world.join(host, to % world.hosts.len()),
            how => {
                world.command(host, |gossip, now| change(gossip, now, how, &World::name(to), script));
            }
        }
    }
}

/// Calls of the state machine itself.
fn change(gossip: &mut Gossip, now: Now, how: u8, name: &str, script: &mut Script<'_>) {
    let key = format!("k{}", script.byte() % 16).into_bytes();
    match how {
        8 => gossip.leave(now, Duration::from_secs(2)),
        9 => drop(gossip.update_tags(now, [(name.to_owned(), "v".to_owned())].into())),
        10 => gossip.update_address(now, address(script.byte())),
        11 => drop(gossip.delete(now, &key)),
        12 => drop(gossip.set(now, script.slice(), vec![1].into(), Some(0))),
        13 => drop(gossip.set(now, &key, script.payload().into(), None)),
        14 => drop(gossip.observe(now, name)),
        15 => gossip.unobserve(name),
        16 => {
            let _ = (gossip.phi(now, name), gossip.get(now, &key), gossip.scan(now, b"k", Some(&key), 3));
            let _ = (gossip.metrics(now), gossip.live_count(), gossip.me());
        }
        17 => {
            drop(gossip.spread(now, &key, None, usize::from(script.byte() % 4), script.time()));
            gossip.cancel_spread(u64::from(script.byte()));
        }
        18 => {
            let asked = gossip.flush();
            assert!(gossip.persisted() <= asked, "nothing is saved before it was written");
        }
        _ => {
            let ttl_ms = (script.byte() < 128).then(|| u64::from(script.word() % 5_000));
            drop(gossip.set(now, &key, script.slice().into(), ttl_ms));
        }
    }
}

/// One member under any sequence of inputs: packets of strangers, streams, timeouts, calls.
pub fn single(data: &[u8]) -> Reach {
    let mut script = Script(data);
    let mut trial = Trial::new(1, script.byte());
    (1..=script.byte() % 4).for_each(|n| trial.introduce(n));
    trial.play(&mut script, |trial, script| {
        trial.pass(script);
        let from = address(script.byte() % 9);
        // Those that the member opens have even numbers, and those of strangers odd ones.
        let stream = StreamId(u64::from(script.byte() % 16));
        match script.byte() % 17 {
            0..=5 => {
                let plain = trial.packet(0, script, Framing::Datagram);
                trial.datagram(0, from, &plain);
            }
            6 | 7 => {
                let plain = trial.packet(0, script, Framing::Frame);
                let input = |g: &mut Gossip, now| g.handle_frame(now, stream, &plain);
                trial.world.command(0, |g, now| unchanged(g, &plain, Framing::Frame, |g| input(g, now)));
            }
            8 => drop(trial.world.command(0, |g, now| g.handle_stream_accepted(now, stream, from))),
            9 => drop(trial.world.command(0, |g, now| g.handle_stream_opened(now, stream))),
            10 => drop(trial.world.command(0, |g, now| g.handle_stream_writable(now, stream))),
            11 => drop(trial.world.command(0, |g, now| g.handle_stream_closed(now, stream))),
            12 => trial.call(0, script),
            13 => trial.introduce(1 + script.byte() % 8),
            14 => trial.poke(script),
            _ => trial.next(),
        }
    })
}

/// Two members that join, write and leave, and a network that delivers, loses, repeats, reorders and damages,
/// all by the script.
pub fn pair(data: &[u8]) -> Reach {
    let mut script = Script(data);
    Trial::new(2, script.byte()).play(&mut script, |trial, script| match script.byte() {
        0..=9 => {
            let network = &mut trial.world.network;
            let share = f64::from(script.byte()) / 512.0;
            match script.byte() % 3 {
                0 => network.loss = hearsay_sim_core::Loss::Independent(share),
                1 => network.duplicate = share,
                _ => network.reorder = share,
            }
        }
        10..=29 => trial.damage.set(script.word()),
        30..=59 => trial.call(usize::from(script.byte() % 2), script),
        60..=69 => {
            let (host, from) = (usize::from(script.byte() % 2), address(script.byte() % 3));
            let plain = trial.packet(host, script, Framing::Datagram);
            trial.datagram(host, from, &plain);
        }
        70..=74 => trial.pass(script),
        _ => trial.next(),
    })
}
