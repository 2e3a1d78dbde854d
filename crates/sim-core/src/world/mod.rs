//! Hosts, the event queue and virtual time.

mod broken;
mod check;
mod checksum;
mod disk;
mod drive;
mod event;
mod exits;
mod host;
mod lines;
mod messenger;
mod requests;
mod servers;
mod streams;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hearsay_proto::member::{HAS_LIVENESS_CONNECTIONS, HAS_LOCKS, IS_FORWARDED, Member, Tags};
use hearsay_proto::member_table::share_profiles;
use hearsay_proto::output::StreamId;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now, Wall};
use hearsay_proto::{Config, Event, Gossip, Identity, Seed};

use crate::network::Network;
use crate::queue::Queue;
pub use broken::Broken;
use check::Checker;
pub use disk::Disk;
use event::SimEvent;
use exits::Exits;
pub use host::{Host, MemberEvent, Observation, SOCKET_BYTES, SOCKET_OVERHEAD, Stall};
use lines::Lines;
use messenger::MessageStreams;
pub use requests::RequestEvent;
use streams::Conn;

/// Wall clock at the start of every simulation: 2026-01-01T00:00:00Z.
pub const EPOCH_MS: u64 = 1_767_225_600_000;
const PORT: u16 = 7946;

/// From more hosts than this on, members that are busy read their sockets only every [`READ_EVERY`], as the
/// runtime lets them. So thousands of them can be simulated; smaller clusters do without, and show the
/// protocol alone.
pub const LARGE: usize = 1_000;
/// Time between two reads of a busy member.
const READ_EVERY: Duration = Duration::from_millis(10);
/// Records a second from which a member is busy, and below which it no longer is.
const BUSY: (f64, f64) = (250.0, 150.0);

/// Marks an address that no host has any more.
const NOBODY: u32 = u32::MAX;
/// While a member knows no other, it resolves its seeds again after this time, and then after pauses that
/// grow by half each time, up to [`RESOLVE_PAUSE_MAX`].
const RESOLVE_PAUSE: Duration = Duration::from_secs(5);
const RESOLVE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// While a member knows others, it waits this long for each living member, and at least
/// [`RESOLVE_PAUSE_MAX`].
const RESOLVE_PER_MEMBER: Duration = Duration::from_millis(250);

/// Is called for each datagram sent, with the time, the sending host, the destination and the plain bytes.
pub type Tap = Box<dyn FnMut(Mono, usize, SocketAddr, &[u8])>;

/// Is called for each event that a member reports to its user, with the time and the host.
pub type EventListener = Box<dyn FnMut(Mono, usize, &Event)>;

/// Sees the plain bytes of each datagram, and of each frame and chunk on a stream, before they are under way,
/// and may change them.
pub type Meddler = Box<dyn FnMut(Way, &mut Vec<u8>)>;

/// What a [`Meddler`] sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    Datagram,
    Frame,
    /// A frame between messengers, or the text of a chunk.
    Messengers,
}

/// The n-th address: 10.x.y.z:7946.
fn nth_address(n: usize) -> SocketAddr {
    let [_, a, b, c] = (n as u32 + 1).to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, a, b, c)), PORT)
}

/// The number of an address made by [`nth_address`].
fn address_number(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        IpAddr::V4(ip) if ip.octets()[0] == 10 => {
            let [_, a, b, c] = ip.octets();
            (u32::from_be_bytes([0, a, b, c]) as usize).checked_sub(1)
        }
        _ => None,
    }
}

/// A simulated cluster: hosts, the network between them, and the queue of events.
pub struct World {
    /// Virtual time since the start.
    pub now: Mono,
    /// The network and its faults.
    pub network: Network,
    /// All hosts, whether their processes run or not.
    pub hosts: Vec<Host>,
    /// Checks invariants, and collects violations.
    pub checker: Checker,
    /// What members reported to their users about other members, oldest first.
    pub member_events: Vec<Observation>,
    /// Whether `member_events` is wanted. In a large cluster that is cut in two it has tens of millions of
    /// events.
    pub notes_members: bool,
    /// In a cluster of up to this many members, a broadcast goes from its sender to each of them, and
    /// otherwise along a tree. None means the default.
    pub fanout: Option<usize>,
    /// Whether broadcasts go only where somebody subscribes.
    pub interest: bool,
    /// The rule that members break on purpose.
    pub broken: Option<Broken>,
    /// What members reported to their users about broadcasts, queries, mail, confirmations and heals, with
    /// time and host, oldest first.
    pub message_events: Vec<(Mono, u32, Event)>,
    /// Most bytes that wait for one member, in place of 64 MiB. Callers are told to wait from a sixteenth of
    /// it on.
    pub queue_bytes: Option<usize>,
    /// Hosts that were told that too much waits, and not yet that they may go on.
    pub backlogged: BTreeSet<usize>,
    /// How often hosts were told that they may go on.
    pub drained: usize,
    /// What the users of hosts were told of requests: when, which host, and what.
    pub request_events: Vec<(Mono, usize, RequestEvent)>,
    /// How many events of the simulation were handled.
    pub steps: u64,
    /// Is called for each datagram that is sent.
    pub tap: Option<Tap>,
    /// Gets all events that members report to their users.
    pub event_listener: Option<EventListener>,
    /// Damages what members send.
    pub meddler: Option<Meddler>,
    /// Whether members use locks.
    pub locks: bool,
    /// Number of the host that is reached through a proxy, and tells the others so.
    pub proxied: Option<usize>,
    /// What members reported to their users about locks and leaving, with time and host. Whoever reads them
    /// takes them out.
    pub lock_events: Vec<(Mono, usize, Event)>,
    /// Names of members are padded to this length, which makes their records large.
    pub name_bytes: usize,
    /// Whether each process has a name of its own, as by default. Otherwise a restarted process has the name
    /// of its predecessor.
    pub random_names: bool,
    /// Tags of members that are started without any.
    pub tags: Tags,
    /// Once this is set, no more events are handled, so that each run ends soon.
    pub stop: Arc<AtomicBool>,
    /// The host whose datagrams and events are printed.
    watched: Option<usize>,
    /// The configuration of all hosts without one of their own.
    pub config: Config,
    /// Configurations of hosts that do not have `config`.
    configs: BTreeMap<usize, Config>,
    seed: u64,
    queue: Queue<SimEvent>,
    net_rng: Rng,
    /// The host at each address, by the number of the address.
    at_address: Vec<u32>,
    /// The number of each host's address.
    address_of: Vec<u32>,
    /// The addresses of the hosts that [`World::place`] has moved to a server.
    placed: BTreeMap<usize, SocketAddr>,
    conns: Vec<Conn>,
    /// For each stream of a host its index in `conns`, and whether the host opened it.
    by_stream: BTreeMap<(usize, StreamId), (usize, bool)>,
    lines: Lines,
    exits: Exits,
    message_streams: MessageStreams,
    trace: blake3::Hasher,
    /// Whether each step is hashed from now on; see [`World::trace`].
    pub trace_on: bool,
    buf: Vec<u8>,
}

impl World {
    /// A cluster of this many hosts, whose processes are not started yet, on a local network without faults.
    pub fn new(seed: u64, hosts: usize, config: Config) -> World {
        share_profiles();
        let mut offsets = Rng::from_number(seed ^ 0x0ff5_e75e);
        World {
            now: Mono(0),
            network: Network::lan(hosts),
            hosts: (0..hosts).map(|_| Host::down(offsets.below(101) as i64 - 50)).collect(),
            checker: Checker::new(hosts, config.datagram_rate()),
            member_events: Vec::new(),
            notes_members: true,
            message_events: Vec::new(),
            request_events: Vec::new(),
            queue_bytes: None,
            backlogged: BTreeSet::new(),
            drained: 0,
            fanout: None,
            interest: true,
            broken: None,
            steps: 0,
            tap: None,
            event_listener: None,
            meddler: None,
            locks: false,
            proxied: None,
            lock_events: Vec::new(),
            lines: Lines::default(),
            message_streams: MessageStreams::default(),
            exits: Exits::default(),
            name_bytes: 0,
            random_names: false,
            tags: Tags::new(),
            stop: Arc::default(),
            watched: None,
            config,
            configs: BTreeMap::new(),
            seed,
            queue: Queue::new(Some(seed)),
            net_rng: Rng::from_number(seed ^ 0x006e_6574),
            at_address: (0..hosts as u32).collect(),
            address_of: (0..hosts as u32).collect(),
            placed: BTreeMap::new(),
            conns: Vec::new(),
            by_stream: BTreeMap::new(),
            trace: blake3::Hasher::new(),
            trace_on: false,
            buf: Vec::with_capacity(2048),
        }
    }

    pub fn address(&self, host: usize) -> SocketAddr {
        self.placed.get(&host).copied().unwrap_or_else(|| nth_address(self.address_of[host] as usize))
    }

    /// The host at an address, if there is one.
    pub fn host_at(&self, address: SocketAddr) -> Option<usize> {
        let Some(number) = address_number(address) else { return self.host_placed_at(address) };
        self.at_address.get(number).filter(|&&h| h != NOBODY).map(|&h| h as usize)
    }

    /// Lets two hosts exchange their addresses. The streams of both break, and running processes are told
    /// their new address.
    pub fn swap_addresses(&mut self, a: usize, b: usize) {
        for host in [a, b] {
            self.leave_address(host);
        }
        self.address_of.swap(a, b);
        for host in [a, b] {
            self.at_address[self.address_of[host] as usize] = host as u32;
        }
        for host in [a, b] {
            self.tell_address(host);
        }
    }

    /// Breaks the streams and lines of a host, whose address changes.
    fn leave_address(&mut self, host: usize) {
        self.drop_lines(host);
        let broken = self.close_streams_of(host);
        self.report_broken(host, broken);
        self.end_message_streams_of(host);
    }

    fn tell_address(&mut self, host: usize) {
        let address = self.address(host);
        self.command(host, |g, now| g.update_address(now, address));
    }

    /// Gives a host an address that none had before. Its streams break, and its process is told.
    pub fn move_address(&mut self, host: usize) {
        self.leave_address(host);
        self.at_address[self.address_of[host] as usize] = NOBODY;
        self.address_of[host] = self.at_address.len() as u32;
        self.at_address.push(host as u32);
        self.tell_address(host);
    }

    /// Takes the network from the running process of `host`, which does not notice, and gives its address to
    /// `to`, whose process is down. That happens when a container is disconnected, or a floating address
    /// moves. [`World::reconnect`] ends it.
    pub fn take_address(&mut self, host: usize, to: usize) {
        self.network.deafen(host);
        self.network.mute(host);
        self.address_of.swap(host, to);
        for host in [host, to] {
            self.at_address[self.address_of[host] as usize] = host as u32;
        }
        self.record_displaced(host);
    }

    /// Gives a host its network back after [`World::take_address`], with another address.
    pub fn reconnect(&mut self, host: usize) {
        self.network.end_deaf_and_mute(host);
        self.leave_address(host);
        self.tell_address(host);
    }

    /// The host whose member has this name.
    pub fn host_named(name: &str) -> Option<u32> {
        name.split(['-', '.']).next()?.strip_prefix('m')?.parse().ok()
    }

    /// Gives one host a configuration of its own, from its next start on.
    pub fn configure(&mut self, host: usize, config: Config) {
        self.configs.insert(host, config);
    }

    /// Hash of every step so far: time, kind, hosts, bytes.
    pub fn trace(&self) -> String {
        self.trace.finalize().to_hex().to_string()
    }

    /// The time that the clocks of this host show.
    pub fn clock(&self, host: usize) -> Now {
        let ms = (EPOCH_MS + self.now.0 / 1_000_000) as i64 + self.hosts[host].clock_offset_ms;
        let asleep = self.hosts[host].asleep_since.map_or(Duration::ZERO, |since| self.now.since(since));
        let lag = (self.hosts[host].mono_lag + asleep).as_nanos() as u64;
        Now { mono: Mono(self.now.0.saturating_sub(lag)), wall: Wall(ms.max(0) as u64) }
    }

    /// Name of a host's member.
    pub fn name(host: usize) -> String {
        format!("m{host}")
    }

    /// Name of the member that runs on a host, which differs from [`World::name`] with
    /// [`World::random_names`].
    pub fn running_name(&self, host: usize) -> String {
        let me = self.hosts.get(host).and_then(|host| host.gossip.as_ref()?.me());
        me.filter(|_| self.random_names).map_or_else(|| World::name(host), |me| me.name().to_string())
    }

    /// Starts the process of a host under its name and tells it these hosts as seeds.
    pub fn start(&mut self, host: usize, seeds: &[usize]) {
        self.start_with(host, seeds, self.tags.clone());
    }

    /// Like [`World::start`], with tags.
    pub fn start_with(&mut self, host: usize, seeds: &[usize], tags: Tags) {
        self.start_as(host, host, seeds, tags);
    }

    /// Like [`World::start_with`], under the name of another host.
    pub fn start_as(&mut self, host: usize, named: usize, seeds: &[usize], tags: Tags) {
        let Some(mut gossip) = self.new_process(host, named, tags) else { return };
        gossip.join(self.clock(host), self.resolved(seeds));
        self.run_process(host, gossip, seeds);
    }

    /// Starts the first `members` hosts as a cluster in which all members already know each other.
    pub fn start_whole(&mut self, members: usize) {
        let started: Vec<Gossip> =
            (0..members).filter_map(|h| self.new_process(h, h, self.tags.clone())).collect();
        let all: Vec<Member> = started.iter().filter_map(Gossip::me).collect();
        for (host, mut gossip) in started.into_iter().enumerate() {
            gossip.adopt(self.clock(host), &all);
            self.run_process(host, gossip, &[]);
        }
    }

    /// The state machine for a new process of a host.
    fn new_process(&mut self, host: usize, named: usize, tags: Tags) -> Option<Gossip> {
        let runs = self.hosts[host].runs + 1;
        let mut rng = Rng::from_number(self.seed ^ (host as u64) << 20 ^ runs << 52 ^ 0x0067_6f73);
        let mut seed = [0u8; 32];
        rng.fill(&mut seed);
        let suffix = if self.random_names { format!(".{:08x}", rng.u32()) } else { String::new() };
        let identity = Identity {
            name: format!("{:-<1$}", World::name(named) + &suffix, self.name_bytes),
            generation_stored: self.hosts[host].disk.as_ref().and_then(Disk::generation),
            address: self.address(host),
            tags,
        };
        let config = self.configs.get(&host).unwrap_or(&self.config).clone();
        let has_liveness_connections = config.detector.lines;
        match Gossip::new(config, identity, seed, self.clock(host)) {
            Ok(mut gossip) => {
                let now = self.clock(host);
                if let Some(disk) = &self.hosts[host].disk {
                    disk.restore(&mut gossip, now);
                    self.check_restored(host, &gossip);
                }
                gossip.set_logging(self.watched == Some(host));
                let is_proxied = self.locks && self.proxied == Some(host);
                let bits = [
                    (self.locks, HAS_LOCKS),
                    (is_proxied, IS_FORWARDED),
                    (has_liveness_connections, HAS_LIVENESS_CONNECTIONS),
                ];
                gossip.add_capabilities(bits.iter().filter(|(is_so, _)| *is_so).map(|(_, bit)| bit).sum());
                Some(gossip)
            }
            Err(error) => {
                self.checker.fail(format!("start of {host} refused: {error}"));
                None
            }
        }
    }

    /// Runs this state machine as the process of a host.
    fn run_process(&mut self, host: usize, gossip: Gossip, seeds: &[usize]) {
        let messenger = self.make_messenger(host, &gossip);
        let h = &mut self.hosts[host];
        let runs = h.runs + 1;
        h.clear();
        h.runs = runs;
        h.messenger = Some(messenger);
        // Each process has its own bandwidth limit.
        h.current_second.1 = 0;
        h.seeds = seeds.to_vec();
        h.gossip = Some(gossip);
        self.begin_lines();
        self.resolve_later(host, runs, RESOLVE_PAUSE);
        self.checker.started(host);
        self.drain(host);
    }

    /// The user of a running member names a further seed.
    pub fn join(&mut self, host: usize, seed: usize) {
        self.hosts[host].seeds.push(seed);
        let seeds = self.resolved(&self.hosts[host].seeds);
        self.command(host, |gossip, now| gossip.join(now, seeds));
    }

    fn resolved(&self, seeds: &[usize]) -> Vec<Seed> {
        let of = |&s: &usize| Seed { name: World::name(s), addresses: Ok(vec![self.address(s)]) };
        seeds.iter().map(of).collect()
    }

    fn resolve_later(&mut self, host: usize, runs: u64, pause: Duration) {
        if !self.hosts[host].seeds.is_empty() {
            let resolve = SimEvent::Resolve { host: host as u32, runs, pause };
            self.queue.push(self.now + pause, resolve);
        }
    }

    /// Resolves the seeds of a host again, as a task of the runtime does.
    fn resolve(&mut self, host: usize, runs: u64, pause: Duration) {
        let h = &self.hosts[host];
        if h.runs != runs {
            return;
        }
        let Some(gossip) = h.gossip.as_ref() else { return };
        let living = gossip.live_count();
        let next = match living {
            0 | 1 => (pause * 3 / 2).min(RESOLVE_PAUSE_MAX),
            _ => RESOLVE_PAUSE_MAX.max(RESOLVE_PER_MEMBER * living as u32),
        };
        self.refresh_seeds(host);
        self.resolve_later(host, runs, next);
    }

    /// Sets the seeds that a member's next lookup returns.
    pub fn list_seeds(&mut self, host: usize, seeds: &[usize]) {
        self.hosts[host].seeds = seeds.to_vec();
    }

    /// The hosts that the seeds of this host's member name.
    pub fn seeds_of(&self, host: usize) -> &[usize] {
        &self.hosts[host].seeds
    }

    /// Passes the current addresses of its seeds to a member, unless it is stalled.
    pub fn refresh_seeds(&mut self, host: usize) {
        if !self.hosts[host].is_stalled() {
            let seeds = self.resolved(&self.hosts[host].seeds);
            self.with(host, |g, now| g.refresh_seeds(now, seeds));
        }
    }

    /// Kills the process of a host. Its kernel closes the streams and lines, and refuses new ones.
    pub fn crash(&mut self, host: usize) {
        self.end_lines(host);
        self.hosts[host].clear();
        self.close_streams_of(host);
        self.end_message_streams_of(host);
    }

    /// Lets a host lose its power or its network for good. Nobody answers at its address, and nothing closes
    /// its connections.
    pub fn vanish(&mut self, host: usize) {
        self.take_lines(host);
        self.hosts[host].clear();
        self.hosts[host].has_vanished = true;
        self.close_streams_of(host);
    }

    /// Lets a process stand still, as SIGSTOP does: its socket fills, and its timers wait.
    pub fn pause(&mut self, host: usize) {
        self.stall(host, Stall::Cpu);
    }

    /// Lets a process stand still until [`World::resume`].
    pub fn stall(&mut self, host: usize, stall: Stall) {
        if self.hosts[host].gossip.is_some() && !self.hosts[host].is_asleep() {
            self.hosts[host].stall = Some(stall);
        }
    }

    /// Continues a stalled process: datagrams that were held back leave, then the socket is drained, then
    /// timers run.
    pub fn resume(&mut self, host: usize) {
        if self.hosts[host].is_asleep() || self.hosts[host].stall.take().is_none() {
            return;
        }
        for (to, bytes) in std::mem::take(&mut self.hosts[host].held_sends) {
            self.carry(host, to, bytes);
        }
        if self.hosts[host].slowness.is_zero() {
            while let Some((from, bytes)) = self.hosts[host].dequeue() {
                self.deliver(host, from, &bytes);
            }
        } else {
            self.take_later(host);
        }
        if self.hosts[host].timer <= self.now {
            self.run_timers(host);
        }
    }

    /// Puts the computer of a host to sleep: nothing runs, its monotonic clock stands still, datagrams to it
    /// are lost, and its streams break.
    pub fn sleep(&mut self, host: usize) {
        if self.is_up(host) && !self.hosts[host].is_asleep() {
            self.stall(host, Stall::Cpu);
            self.hosts[host].asleep_since = Some(self.now);
            self.hosts[host].broken = self.close_streams_of(host);
        }
    }

    /// Wakes the computer of a host. Its wall clock has gone on, its monotonic clock has not.
    pub fn wake(&mut self, host: usize) {
        let Some(since) = self.hosts[host].asleep_since.take() else { return };
        let slept = self.now.since(since);
        let h = &mut self.hosts[host];
        h.mono_lag += slept;
        if h.timer != Mono::FAR {
            h.timer = h.timer + slept;
        }
        let lag = h.mono_lag;
        if let Some(gossip) = &mut h.gossip {
            gossip.set_slept(lag);
        }
        let broken = std::mem::take(&mut self.hosts[host].broken);
        self.report_broken(host, broken);
        self.resume(host);
        let timer = self.hosts[host].timer;
        if timer != Mono::FAR {
            self.set_timer(host, timer);
        }
    }

    /// How many processes this host has started. The number identifies the latest one.
    pub fn runs(&self, host: usize) -> u64 {
        self.hosts[host].runs
    }

    /// Whether the process of a host exists, stalled or not.
    pub fn is_up(&self, host: usize) -> bool {
        self.hosts[host].gossip.is_some()
    }

    /// The state machine of a host that is up.
    pub fn gossip(&self, host: usize) -> Option<&Gossip> {
        self.hosts[host].gossip.as_ref()
    }

    /// Calls the state machine of a host, and carries out what follows. None if the process is down.
    pub fn command<T>(&mut self, host: usize, act: impl FnOnce(&mut Gossip, Now) -> T) -> Option<T> {
        let now = self.clock(host);
        let result = act(self.hosts[host].gossip.as_mut()?, now);
        self.drain(host);
        Some(result)
    }

    /// Whether [`World::stop`] was set.
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Runs for this long.
    pub fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.step(until) {}
    }

    /// Runs until `done` is true, which is checked at intervals of `every`. Returns the time that took, or
    /// none after `at_most`.
    pub fn run_until(
        &mut self,
        at_most: Duration,
        every: Duration,
        mut done: impl FnMut(&World) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        loop {
            if done(self) {
                return Some(self.now.since(start));
            }
            if self.now.since(start) >= at_most || self.is_stopped() {
                return None;
            }
            self.run(every);
        }
    }

    /// Runs as [`World::run_until`] does. Returns the seconds since `from`, or infinity if `done` was never
    /// true.
    pub fn seconds_until(
        &mut self,
        from: Mono,
        at_most: Duration,
        every: Duration,
        done: impl FnMut(&World) -> bool,
    ) -> f64 {
        let took = self.run_until(at_most, every, done);
        took.map_or(f64::INFINITY, |_| self.now.since(from).as_secs_f64())
    }

    /// Bytes that each host has sent so far: datagrams as sealed, and frames.
    pub fn bytes_by_host(&self) -> Vec<u64> {
        self.hosts.iter().map(Host::sent_bytes).collect()
    }

    /// Bytes sent by all hosts so far.
    pub fn bytes_sent(&self) -> u64 {
        self.hosts.iter().map(Host::sent_bytes).sum()
    }

    /// Most bytes of datagrams that any host has sent in one second, headers included.
    pub fn busiest_second(&self) -> u64 {
        self.hosts.iter().map(|h| h.busiest_second).max().unwrap_or(0)
    }

    /// How often members have reported this event.
    pub fn count(&self, event: MemberEvent) -> usize {
        self.member_events.iter().filter(|told| told.event == event).count()
    }

    /// Starts all hosts one after the other within this time. They join by host 0.
    pub fn start_all(&mut self, within: Duration) {
        let gap = within / self.hosts.len().max(1) as u32;
        for host in 0..self.hosts.len() {
            self.start(host, if host == 0 { &[] } else { &[0] });
            self.run(gap);
        }
    }

    /// Indices of hosts that are up.
    pub fn up(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|&h| self.is_up(h))
    }

    /// Whether all hosts that are up know each other, and nobody else, as living.
    pub fn views_full(&self) -> bool {
        let up = self.up().count();
        self.all_see(|_| up)
    }

    /// Whether all hosts that are up know each other, and have the same state.
    pub fn is_whole(&self) -> bool {
        self.views_full() && self.roots_equal()
    }

    /// Whether the replicas of all hosts that are up have the same Merkle root.
    pub fn roots_equal(&self) -> bool {
        let mut roots = self.members().map(|(_, gossip)| gossip.root());
        let first = roots.next();
        roots.all(|r| Some(r) == first)
    }
}
