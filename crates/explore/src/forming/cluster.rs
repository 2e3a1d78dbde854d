//! Hosts with a network, DNS and a load balancer, and the faults that strike them. Between two faults everything is
//! deterministic.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::Seed;
use hearsay_proto::member::{
    BOOTSTRAPS_MANUALLY, DECLINES_TO_VOTE, Generation, HAS_LIVENESS_CONNECTIONS, HAS_LOCKS, HAS_STORAGE,
    MemberId, Profile, Tags,
};
use hearsay_proto::time::{Mono, Now, Wall};

use super::checks::Checks;
use super::deployment::{Deployment, SeedForm, VIRTUAL_IP};
use super::process::{Datagram, Disk, Output, Packet, Process};

/// Latency of every datagram. All timers are rounded up to it.
const ROUND: Duration = Duration::from_millis(10);
/// The wall clock of all hosts at `Mono(0)`, in milliseconds.
pub(super) const EPOCH_MS: u64 = 1_800_000_000_000;
/// How long a process needs to find out that a silent seed has another key.
const DIAGNOSIS_TIME: Duration = Duration::from_secs(3);
/// How long DNS caches that a name has no address.
const NEGATIVE_TTL: Duration = Duration::from_secs(30);

/// What happens to a set of hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The processes are killed, and their kernels close the connections.
    Kill,
    /// The processes shut down gracefully.
    Leave,
    /// The hosts go silent.
    PowerOff,
    Pause,
    /// The hosts reach only each other.
    Partition,
    /// New processes start. A running process is killed first, and a host that is off boots.
    Start,
    /// Like `Start`, with another encryption key.
    NewKey,
    /// Like `Start`, but the load balancer pins each process to itself, or DNS has no address for 30 s.
    Misroute,
    /// Hosts without a process get empty disks. No search includes it, because the updates on them are lost.
    Wipe,
    /// An operator repeats `hearsay bootstrap-locks` on servers with manual bootstrap.
    Bootstrap,
    /// All partitions heal, and all paused processes resume.
    Heal,
}

impl Fault {
    pub const ALL: [(Fault, &str); 11] = [
        (Fault::Kill, "kill"),
        (Fault::Leave, "leave"),
        (Fault::PowerOff, "power-off"),
        (Fault::Pause, "pause"),
        (Fault::Partition, "partition"),
        (Fault::Start, "start"),
        (Fault::NewKey, "new-key"),
        (Fault::Misroute, "misroute"),
        (Fault::Wipe, "wipe"),
        (Fault::Bootstrap, "bootstrap"),
        (Fault::Heal, "heal"),
    ];
}

#[derive(Clone, Default)]
pub(super) struct Host {
    pub process: Option<Process>,
    pub is_off: bool,
    pub paused_at: Option<Mono>,
    /// Hosts reach each other if they are on the same side of all partitions.
    pub side: u32,
    pub has_new_key: bool,
    is_misrouted: bool,
    /// The IDs of all its processes so far.
    pub ids: Vec<MemberId>,
    pub started_at: Mono,
    /// When it last lost its power while a process ran.
    pub lost_at: Option<Mono>,
    /// How many flows and connections from new ports the load balancer has assigned to its backends, in turn.
    flows: usize,
    connections: usize,
    /// The peers whose liveness connections have closed while its process was paused.
    closed: Vec<(MemberId, SocketAddr)>,
    /// Its storage directory, while no process uses it.
    disk: Option<Disk>,
}

#[derive(Clone)]
pub(super) struct Cluster {
    pub deployment: Deployment,
    pub now: Mono,
    pub hosts: Vec<Host>,
    pub checks: Checks,
    pub trace: Vec<String>,
    /// Each process gets a smaller ID than the previous one, and the hosts run in reverse order in each round.
    is_reversed: bool,
    /// Each datagram with the host of its sender, and whether it has the new key.
    in_flight: Vec<(usize, bool, Datagram)>,
}

impl Cluster {
    /// Hosts without processes.
    pub fn new(deployment: Deployment, is_reversed: bool) -> Cluster {
        let host = |at| Host { disk: deployment.has_storage_on(at).then(Disk::default), ..Host::default() };
        Cluster {
            deployment,
            now: Mono(0) + ROUND,
            hosts: (0..deployment.hosts).map(host).collect(),
            checks: Checks::default(),
            trace: Vec::new(),
            is_reversed,
            in_flight: Vec::new(),
        }
    }

    /// The running processes, including paused ones, each with its host.
    pub fn processes(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.hosts.iter().enumerate().filter_map(|(at, host)| Some((at, host.process.as_ref()?)))
    }

    /// Whether a partition or a pause keeps the processes of two hosts from talking.
    pub fn are_apart(&self, one: usize, other: usize) -> bool {
        let [one, other] = [one, other].map(|at| &self.hosts[at]);
        one.side != other.side || one.paused_at.is_some() || other.paused_at.is_some()
    }

    pub fn apply(&mut self, fault: Fault, hosts: &[usize]) {
        self.note(format!("{fault:?} of hosts {hosts:?}").to_uppercase());
        if fault == Fault::Heal {
            self.record_heal();
            self.hosts.iter_mut().for_each(|host| host.side = 0);
        }
        if matches!(fault, Fault::Kill | Fault::Start | Fault::NewKey | Fault::Misroute | Fault::PowerOff) {
            self.stop(hosts, fault == Fault::PowerOff);
        }
        if matches!(fault, Fault::Start | Fault::NewKey | Fault::Misroute) {
            // DNS lists all the new processes before the first one looks its seeds up.
            hosts.iter().for_each(|at| self.add_id(*at));
        }
        let side = self.hosts.iter().map(|host| host.side).max().unwrap_or(0) + 1;
        for &at in hosts {
            let host = &mut self.hosts[at];
            match fault {
                Fault::Kill | Fault::PowerOff => {}
                Fault::Leave => self.input(at, Process::leave),
                Fault::Pause => host.paused_at = Some(self.now),
                Fault::Partition => host.side = side,
                Fault::Wipe => host.disk.iter_mut().for_each(|disk| *disk = Disk::default()),
                Fault::Bootstrap => self.input(at, Process::permit_bootstrap),
                Fault::Heal => self.resume(at),
                Fault::Start | Fault::NewKey | Fault::Misroute => {
                    (host.has_new_key, host.is_misrouted) =
                        (fault == Fault::NewKey, fault == Fault::Misroute);
                    self.start(at);
                }
            }
        }
    }

    fn stop(&mut self, hosts: &[usize], is_power_off: bool) {
        let mut stopped = Vec::new();
        for &at in hosts {
            self.record_exit(at, is_power_off);
            let host = &mut self.hosts[at];
            (host.is_off, host.paused_at) = (is_power_off, None);
            if let Some(process) = host.process.take() {
                host.disk = process.disk;
                host.lost_at = is_power_off.then_some(self.now);
                stopped.push((host.side, process.me.id, process.me.address));
            }
        }
        for (side, id, address) in stopped {
            for at in 0..self.hosts.len() {
                let host = &mut self.hosts[at];
                let is_connected =
                    host.process.as_ref().is_some_and(|process| process.member_table.is_live(id));
                if !is_power_off && host.side == side && is_connected {
                    host.closed.push((id, address));
                }
            }
        }
        (0..self.hosts.len()).for_each(|at| self.report_closed_connections(at));
    }

    fn report_closed_connections(&mut self, at: usize) {
        if self.hosts[at].paused_at.is_none() {
            let mut closed = std::mem::take(&mut self.hosts[at].closed);
            // A witness must also find the ports closed or taken over (`D16`).
            closed.retain(|(_, address)| self.route(at, *address).is_some());
            self.input(at, |process| closed.into_iter().for_each(|(id, _)| process.handle_exit(id)));
        }
    }

    fn resume(&mut self, at: usize) {
        if let Some(pause) = self.hosts[at].paused_at.take().map(|since| self.now.since(since)) {
            self.input(at, |process| process.resume(pause));
            self.report_closed_connections(at);
        }
    }

    fn add_id(&mut self, at: usize) {
        let count = self.hosts.iter().map(|host| host.ids.len() as u64).sum::<u64>();
        self.hosts[at].ids.push(MemberId(if self.is_reversed { 1_000 - count } else { 1 + count }));
    }

    fn start(&mut self, at: usize) {
        let (now, config) = (self.clock(), Rc::new(self.deployment.config(at)));
        let (has_storage, keeps_names) = (self.deployment.has_storage_on(at), self.deployment.keeps_names);
        let host = &mut self.hosts[at];
        let starts = host.ids.len() - 1;
        let id = host.ids[starts];
        host.started_at = self.now;
        let storage = if has_storage { HAS_STORAGE } else { 0 };
        let bootstrap = if config.locks.is_bootstrap_manual { BOOTSTRAPS_MANUALLY } else { 0 };
        let voting = if config.locks.declines_to_vote { DECLINES_TO_VOTE } else { 0 };
        let me = Profile {
            name: format!("{at}.{}", if has_storage || keeps_names { 0 } else { starts }).into(),
            // Two starts of one host in the same round must still have an order.
            generation: Generation(now.wall.0 + starts as u64),
            id,
            revision: HAS_LOCKS | HAS_LIVENESS_CONNECTIONS | storage | bootstrap | voting,
            address: self.deployment.address(at, starts as u8),
            tags: Tags::new(),
        };
        let (disk, seeds) = (host.disk.take(), self.look_up_seeds(at));
        self.hosts[at].process = Some(Process::start(now, me, config, seeds, disk));
        self.record_start(at);
        self.input(at, |_| {});
    }

    fn clock(&self) -> Now {
        Now { mono: self.now, wall: Wall(EPOCH_MS + self.now.0 / 1_000_000) }
    }

    /// The address of the latest process of a host, or of its first one if none has started yet.
    fn address(&self, at: usize) -> SocketAddr {
        self.deployment.address(at, (self.hosts[at].ids.len() as u8).saturating_sub(1))
    }

    fn look_up_seeds(&self, at: usize) -> Vec<Seed> {
        let seed = |address: SocketAddr| Seed { name: address.to_string(), addresses: Ok(vec![address]) };
        let addresses = self.deployment.seeds_of(at).into_iter().map(|seed| self.address(seed));
        match self.deployment.form {
            SeedForm::Addresses | SeedForm::Unequal => addresses.map(seed).collect(),
            SeedForm::VirtualIp => vec![seed(VIRTUAL_IP)],
            SeedForm::Name => {
                let host = &self.hosts[at];
                let is_cached = host.is_misrouted && self.now < host.started_at + NEGATIVE_TTL;
                vec![Seed { name: "seeds".into(), addresses: Ok(addresses.filter(|_| !is_cached).collect()) }]
            }
        }
    }

    /// The host that gets what the host `from` sends to this address.
    fn route(&self, from: usize, to: SocketAddr) -> Option<usize> {
        let is_reachable =
            |at: &usize| self.hosts[*at].side == self.hosts[from].side && !self.hosts[*at].is_off;
        if to != VIRTUAL_IP {
            return (0..self.hosts.len()).filter(is_reachable).find(|at| self.address(*at) == to);
        }
        // Unless it has pinned a process to itself, the load balancer prefers another backend.
        let backends = self.deployment.seeds_of(from).into_iter().filter(is_reachable);
        backends
            .filter(|at| self.hosts[*at].process.is_some())
            .min_by_key(|at| (*at == from) != self.hosts[from].is_misrouted)
    }

    /// Where the `count`th new flow or connection from a host to this address ends.
    fn balance(&self, from: usize, to: SocketAddr, count: usize) -> SocketAddr {
        let backends = self.deployment.seeds_of(from);
        if to == VIRTUAL_IP { self.address(backends[count % backends.len()]) } else { to }
    }

    fn rejects_key(&self, at: usize, from: usize) -> bool {
        let host = &self.hosts[at];
        host.process.is_some() && host.paused_at.is_none() && host.has_new_key != self.hosts[from].has_new_key
    }

    /// Runs until `limit`, or until the condition holds or a check fails.
    pub fn run_until(&mut self, limit: Mono, condition: impl Fn(&Cluster) -> bool) {
        while self.now < limit && self.checks.violated.is_none() && !condition(self) {
            let running = self.processes().filter(|(at, _)| self.hosts[*at].paused_at.is_none());
            let due = running.map(|(_, process)| process.due).fold(limit, Mono::min);
            let idle_until = if self.in_flight.is_empty() { due.0 } else { 0 };
            self.now = Mono(idle_until.next_multiple_of(ROUND.as_nanos() as u64)).max(self.now + ROUND);
            self.run_round();
        }
    }

    fn run_round(&mut self) {
        for (from, has_new_key, datagram) in std::mem::take(&mut self.in_flight) {
            self.deliver(from, has_new_key, datagram);
        }
        for index in 0..self.hosts.len() {
            let at = if self.is_reversed { self.hosts.len() - 1 - index } else { index };
            let host = &self.hosts[at];
            if host.paused_at.is_none()
                && host.process.as_ref().is_some_and(|process| process.due <= self.now)
            {
                self.input(at, Process::handle_timeout);
            }
        }
    }

    fn deliver(&mut self, from: usize, has_new_key: bool, datagram: Datagram) {
        let Some(to) = self.route(from, datagram.to).filter(|to| self.hosts[*to].paused_at.is_none()) else {
            return;
        };
        if self.hosts[to].has_new_key == has_new_key {
            return self.input(to, |process| process.handle_datagram(datagram));
        }
        let is_diagnosed = matches!(datagram.packet, Packet::Hello { target } if target == datagram.to)
            && self.rejects_key(to, from)
            && self.hosts[from].paused_at.is_none()
            && self.now >= self.hosts[from].started_at + DIAGNOSIS_TIME;
        if is_diagnosed {
            self.input(from, |process| process.handle_rejected_key(datagram.to));
        }
    }

    /// Passes one input to the process of a host, and handles its outputs.
    pub fn input(&mut self, at: usize, input: impl FnOnce(&mut Process)) {
        let now = self.clock();
        let Some(process) = &mut self.hosts[at].process else { return };
        process.input(now, input);
        let outputs = std::mem::take(&mut process.outputs);
        self.record_term(at);
        self.handle_outputs(at, outputs);
    }

    fn handle_outputs(&mut self, at: usize, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send(datagram) => self.in_flight.push((at, self.hosts[at].has_new_key, datagram)),
                Output::SendOnNewFlow(mut datagram) => {
                    self.hosts[at].flows += 1;
                    datagram.to = self.balance(at, datagram.to, self.hosts[at].flows);
                    self.in_flight.push((at, self.hosts[at].has_new_key, datagram));
                }
                Output::ProbeKey(seed) => {
                    self.hosts[at].connections += 1;
                    let backend = self.route(at, self.balance(at, seed, self.hosts[at].connections));
                    if backend.is_some_and(|backend| self.rejects_key(backend, at)) {
                        self.input(at, |process| process.handle_rejected_key(seed));
                    }
                }
                Output::Exit => {
                    self.record_exit(at, false);
                    let host = &mut self.hosts[at];
                    host.disk = host.process.take().and_then(|process| process.disk);
                }
                Output::CheckPorts(check) => {
                    if self.route(at, check.at).is_some_and(|to| self.hosts[to].process.is_none()) {
                        self.input(at, |process| {
                            process.with_forming(|forming, cx| forming.handle_ports_closed(cx, check))
                        });
                    }
                }
                Output::LookUpSeeds if self.deployment.form != SeedForm::Name => {}
                Output::LookUpSeeds => {
                    let seeds = self.look_up_seeds(at);
                    self.input(at, |process| process.refresh_seeds(seeds));
                }
                Output::Granted(token) => self.check_grant(at, token),
                Output::Updated => self.record_update(at),
                Output::Note(text) => self.note(format!("  {} {text}", self.label_of_host(at))),
            }
        }
    }

    /// Names a process by its host and the number of earlier processes there, such as `2.0`.
    pub fn label(&self, id: MemberId) -> String {
        let starts = |host: &Host| host.ids.iter().position(|other| *other == id);
        let found = self.hosts.iter().enumerate().find_map(|(at, host)| Some((at, starts(host)?)));
        found.map_or_else(String::new, |(at, starts)| format!("{at}.{starts}"))
    }

    pub fn label_of_host(&self, at: usize) -> String {
        format!("{at}.{}", self.hosts[at].ids.len() - 1)
    }

    pub fn note(&mut self, text: String) {
        self.trace.push(format!("{:7.2} s  {text}", self.now.0 as f64 / 1e9));
    }
}
