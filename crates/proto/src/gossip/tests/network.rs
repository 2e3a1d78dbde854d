//! The engine's test harness: hosts that exchange datagrams and stream frames in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hearsay_base::testing::{Network, Step};

use crate::gossip::{Gossip, Identity};
use crate::rng::Rng;
use crate::shared::member::Tags;
use crate::shared::output::{Event, Output, SeedCheck, StreamId};
use crate::shared::saved_rows::{RowKey, Write};
use crate::shared::wire::HEADER_BYTES;
use crate::time::{Mono, Now, Wall};
use crate::{Config, Seed};

const START_MS: u64 = 1_700_000_000_000;
const DELAY: Duration = Duration::from_millis(1);

pub fn address(port: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7000 + port as u16))
}

enum Packet {
    Datagram(SocketAddr, Vec<u8>),
    Opened(StreamId),
    Accepted(StreamId, SocketAddr),
    Frame(StreamId, Vec<u8>),
    Writable(StreamId),
    Closed(StreamId),
    Saved(u64),
    Refused(SeedCheck),
}

pub struct Host {
    pub gossip: Gossip,
    pub address: SocketAddr,
    /// The engine's next deadline.
    wait: Mono,
    pub events: Vec<Event>,
    pub up: bool,
    /// How far this host's wall clock is ahead of the simulated time, in milliseconds.
    pub ahead_ms: u64,
    /// The number of datagrams sent. `longest` is the size of the largest, in bytes.
    pub sent: usize,
    pub longest: usize,
    /// The rows of the storage directory, which outlives the process. `None` without storage.
    pub disk: Option<BTreeMap<RowKey, Write>>,
    /// Differs between a machine and its containers.
    pub network_namespace: u64,
    /// The machine's IP addresses besides that of `address`.
    pub other_ips: Vec<IpAddr>,
    /// The remote host and its stream ID, for each open stream.
    streams: BTreeMap<StreamId, (usize, StreamId)>,
}

impl Host {
    pub fn save(&mut self, writes: Vec<Write>) {
        let disk = self.disk.as_mut().unwrap();
        for row in writes {
            _ = if row.is_removal() { disk.remove(&row.key()) } else { disk.insert(row.key(), row) };
        }
    }
}

/// A cluster of engines on a simulated network. Time advances only when the test runs it.
pub struct World {
    pub mono: Mono,
    pub hosts: Vec<Host>,
    /// Each packet is paired with the index of the receiving host.
    network: Network<(usize, Packet)>,
    /// Counts packets and streams. Accepted streams derive their unique, odd IDs from it.
    serial: u64,
    /// Partitioned pairs of hosts, lower index first. They cannot exchange datagrams or open streams, but
    /// streams that are already open keep working.
    pub cut: BTreeSet<(usize, usize)>,
    /// Addresses whose ports a check finds closed.
    pub closed: BTreeSet<SocketAddr>,
    /// For each host and virtual IP, the backend to which a load balancer has pinned its datagrams.
    pub pinned: BTreeMap<(usize, SocketAddr), SocketAddr>,
    /// A host whose datagrams are all lost. It still receives.
    pub muted: Option<usize>,
    /// A host that receives no stream frames.
    pub without_streams: Option<usize>,
    /// The probability that a datagram is lost.
    pub loss: f64,
    pub datagram_delay: Duration,
    /// The latency of a stream frame, including the time that a slow receiver needs to read it.
    pub frame_delay: Duration,
    pub rng: Rng,
    /// Datagrams sent to addresses that belong to no host.
    pub stray: Vec<(SocketAddr, Vec<u8>)>,
    /// The number of datagrams sent by all hosts, by the kind of their first message.
    pub kinds: BTreeMap<u8, u64>,
    /// The maximum number of hashes plus store reads for one input, among inputs with anti-entropy traffic.
    pub repair_work_max: usize,
}

pub fn config() -> Config {
    Config { label: "engine".into(), ..Config::lan() }
}

impl World {
    pub fn new() -> World {
        World {
            mono: Mono(1_000_000_000),
            hosts: Vec::new(),
            network: Network::default(),
            serial: 0,
            cut: BTreeSet::new(),
            closed: BTreeSet::new(),
            pinned: BTreeMap::new(),
            muted: None,
            without_streams: None,
            loss: 0.0,
            datagram_delay: DELAY,
            frame_delay: DELAY,
            rng: Rng::from_number(1),
            stray: Vec::new(),
            kinds: BTreeMap::new(),
            repair_work_max: 0,
        }
    }

    /// Creates up to five members, named `a` to `e`, that have joined through the first and know each other.
    pub fn joined(count: usize) -> World {
        let mut world = World::new();
        for name in ["a", "b", "c", "d", "e"].iter().take(count) {
            let host = world.add(name, 0);
            if host > 0 {
                world.join(host, 0);
            }
        }
        world.run(Duration::from_secs(8));
        assert!(world.hosts.iter().all(|h| h.gossip.live_count() == count), "a full view before the test");
        world
    }

    pub fn now_of(&self, host: usize) -> Now {
        let ms = self.mono.0 / 1_000_000;
        Now { mono: self.mono, wall: Wall(START_MS + ms + self.hosts.get(host).map_or(0, |h| h.ahead_ms)) }
    }

    pub fn add(&mut self, name: &str, ahead_ms: u64) -> usize {
        self.add_with(config(), name, Tags::new(), ahead_ms)
    }

    pub fn add_with(&mut self, config: Config, name: &str, tags: Tags, ahead_ms: u64) -> usize {
        let host = self.hosts.len();
        let now = Now { wall: Wall(self.now_of(host).wall.0 + ahead_ms), ..self.now_of(host) };
        let address = address(host);
        let identity = Identity { name: name.into(), generation_stored: None, address, tags };
        let mut seed = [host as u8 + 1; 32];
        seed[1] = self.rng.u32() as u8;
        let gossip = Gossip::new(config, identity, seed, now).unwrap();
        self.hosts.push(Host {
            network_namespace: 0,
            other_ips: Vec::new(),
            gossip,
            address,
            wait: Mono(0),
            events: Vec::new(),
            up: true,
            ahead_ms,
            sent: 0,
            longest: 0,
            disk: None,
            streams: BTreeMap::new(),
        });
        host
    }

    /// Replaces a host's engine with a new process at the same address.
    pub fn restart(&mut self, host: usize, name: &str) {
        self.restart_with(config(), host, name);
    }

    /// Like [`World::restart`], with this configuration. The process opens the host's storage directory, if any.
    pub fn restart_with(&mut self, config: Config, host: usize, name: &str) {
        let (now, address) = (self.now_of(host), self.hosts[host].address);
        let identity = Identity { name: name.into(), generation_stored: None, address, tags: Tags::new() };
        let seed = std::array::from_fn(|_| self.rng.u32() as u8);
        let mut gossip = Gossip::new(config, identity, seed, now).unwrap();
        if let Some(disk) = &self.hosts[host].disk {
            gossip.enable_persistence(now);
            gossip.use_directory(host as u64 + 1);
            gossip.use_network_namespace(self.hosts[host].network_namespace);
            gossip.use_machine_ips(self.hosts[host].other_ips.clone());
            gossip.restore(now, &Vec::from_iter(disk.values().cloned()));
        }
        self.hosts[host].gossip = gossip;
        self.hosts[host].streams.clear();
    }

    pub fn join(&mut self, host: usize, seed: usize) {
        let addresses = Ok(vec![address(seed)]);
        let seeds = vec![Seed { name: format!("seed-{seed}"), addresses }];
        self.command(host, |g, now| g.join(now, seeds));
    }

    /// Calls `f` on a host's engine, then handles all of the engine's outputs.
    pub fn command<R>(&mut self, host: usize, f: impl FnOnce(&mut Gossip, Now) -> R) -> R {
        let now = self.now_of(host);
        let work = || crate::algorithms::merkle::HASHES.get() + crate::state::store::READS.get();
        let repaired = |world: &World| {
            let metrics = world.hosts[host].gossip.sync.metrics();
            metrics.bytes_sent + metrics.bytes_received
        };
        let (work_before, repaired_before) = (work(), repaired(self));
        let result = f(&mut self.hosts[host].gossip, now);
        self.drain(host);
        if repaired(self) > repaired_before {
            self.repair_work_max = self.repair_work_max.max(work() - work_before);
        }
        result
    }

    fn put(&mut self, after: Duration, host: usize, packet: Packet) {
        self.serial += 1;
        self.network.send(self.mono + after, (host, packet));
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        self.hosts[to].up && !self.cut.contains(&(from.min(to), from.max(to)))
    }

    fn drain(&mut self, host: usize) {
        let now = self.now_of(host);
        let mut buf = Vec::new();
        loop {
            let from = self.hosts[host].address;
            match self.hosts[host].gossip.poll_output(now, &mut buf) {
                Output::Wait(until) => {
                    assert!(until > now.mono, "a deadline in the past spins");
                    self.hosts[host].wait = until;
                    return;
                }
                Output::Event(event) => self.hosts[host].events.push(event),
                Output::Transmit { to } => {
                    let to = self.pinned.get(&(host, to)).copied().unwrap_or(to);
                    self.hosts[host].sent += 1;
                    *self.kinds.entry(buf[HEADER_BYTES]).or_default() += 1;
                    self.hosts[host].longest = self.hosts[host].longest.max(buf.len());
                    match self.hosts.iter().position(|h| h.address == to) {
                        Some(_) if self.muted == Some(host) => {}
                        Some(to) if self.can_reach(host, to) && !self.rng.chance(self.loss) => {
                            // The balancer restores its own address as the source of the backend's datagrams.
                            let flow =
                                self.pinned.iter().find(|((of, _), backend)| *of == to && **backend == from);
                            let from =
                                flow.filter(|_| to != host).map_or(from, |((_, virtual_ip), _)| *virtual_ip);
                            self.put(self.datagram_delay, to, Packet::Datagram(from, buf.clone()));
                        }
                        Some(_) => {}
                        None => self.stray.push((to, buf.clone())),
                    }
                }
                Output::Open { stream, to } => {
                    let target = self.hosts.iter().position(|h| h.address == to);
                    match target.filter(|&to| self.can_reach(host, to)) {
                        Some(to) => {
                            self.serial += 1;
                            let theirs = StreamId(2 * self.serial + 1);
                            self.hosts[host].streams.insert(stream, (to, theirs));
                            self.hosts[to].streams.insert(theirs, (host, stream));
                            self.put(DELAY, host, Packet::Opened(stream));
                            self.put(DELAY, to, Packet::Accepted(theirs, from));
                        }
                        None => self.put(DELAY, host, Packet::Closed(stream)),
                    }
                }
                Output::Send { stream } => {
                    if let Some(&(to, theirs)) = self.hosts[host].streams.get(&stream) {
                        if self.without_streams != Some(to) {
                            self.put(self.frame_delay, to, Packet::Frame(theirs, buf.clone()));
                        }
                        self.put(DELAY, host, Packet::Writable(stream));
                    }
                }
                Output::CheckSeed(check) if self.closed.contains(&check.at) => {
                    self.put(DELAY, host, Packet::Refused(check));
                }
                Output::RefreshLivenessConnections | Output::CheckPorts(_) | Output::CheckSeed(_) => {}
                Output::Persist(batch) => {
                    self.hosts[host].save(batch.writes);
                    self.put(DELAY, host, Packet::Saved(batch.seq));
                }
                Output::Close { stream } => {
                    if let Some((to, theirs)) = self.hosts[host].streams.remove(&stream) {
                        self.hosts[to].streams.remove(&theirs);
                        self.put(DELAY, to, Packet::Closed(theirs));
                    }
                }
            }
        }
    }

    /// Advances the clock by `time`, then checks each member's invariants.
    pub fn run(&mut self, time: Duration) {
        self.pass(time);
        for host in &self.hosts {
            host.gossip.audit().unwrap();
        }
    }

    /// Runs until `done` holds, and returns the elapsed time. Panics if that takes longer than `at_most`.
    pub fn run_until(&mut self, at_most: Duration, done: impl Fn(&World) -> bool) -> Duration {
        let start = self.mono;
        while !done(self) {
            assert!(self.mono.since(start) < at_most, "not within {at_most:?}");
            self.pass(Duration::from_millis(1));
        }
        self.mono.since(start)
    }

    /// Partitions a host from all other hosts.
    pub fn isolate(&mut self, host: usize) {
        let others = (0..self.hosts.len()).filter(|&other| other != host);
        self.cut.extend(others.map(|other| (host.min(other), host.max(other))));
    }

    /// Advances the clock by `time`, without checking invariants.
    pub fn pass(&mut self, time: Duration) {
        let end = self.mono + time;
        loop {
            let due = (0..self.hosts.len()).filter(|&h| self.hosts[h].up).min_by_key(|&h| self.hosts[h].wait);
            let deadline = due.map_or(Mono::FAR, |h| self.hosts[h].wait);
            match (self.network.step(&mut self.mono, deadline, end), due) {
                (Some(Step::Deliver((host, packet))), _) if self.hosts[host].up => {
                    self.command(host, |g, now| deliver(g, now, packet));
                }
                (Some(Step::Timeout), Some(host)) => self.command(host, |g, now| g.handle_timeout(now)),
                (Some(_), _) => {}
                (None, _) => return,
            }
        }
    }
}

fn deliver(g: &mut Gossip, now: Now, packet: Packet) {
    match packet {
        Packet::Datagram(from, plain) => g.handle_datagram(now, from, &plain),
        Packet::Opened(stream) => g.handle_stream_opened(now, stream),
        Packet::Accepted(stream, from) => g.handle_stream_accepted(now, stream, from),
        Packet::Frame(stream, plain) => g.handle_frame(now, stream, &plain),
        Packet::Writable(stream) => g.handle_stream_writable(now, stream),
        Packet::Closed(stream) => g.handle_stream_closed(now, stream),
        Packet::Saved(seq) => g.handle_persisted(seq),
        Packet::Refused(check) => g.handle_seed_refused(now, check),
    }
}
