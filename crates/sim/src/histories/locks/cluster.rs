//! Members that lock: a [`World`] with users who hold each lock for a while, and the [`Checker`] beside it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use hearsay_locks::types::{LockKey, LocksConfig, Time};
use hearsay_proto::member::MemberId;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Event, Gossip};

use super::check::Checker;
use crate::histories::Figures;
use crate::histories::groups::Groups;
use crate::histories::operator::permit_bootstrap;
use crate::world::World;

/// A random time between these, in ms.
pub fn between(rng: &mut Rng, low: usize, high: usize) -> Duration {
    Duration::from_millis((low + rng.below(high - low + 1)) as u64)
}

/// The number of zones in the random history of this seed. Two of seven histories have some.
pub fn zones_of(seed: u64) -> usize {
    [0, 0, 3, 0, 0, 4, 0][(seed % 7) as usize]
}

/// Draws how long a user holds a lock. A [`Cluster`] without it keeps all locks until the caller releases
/// them.
pub type HoldFor = fn(&mut Rng) -> Duration;

pub struct Cluster {
    pub world: World,
    pub rng: Rng,
    pub check: Rc<RefCell<Checker>>,
    pub hold_for: Option<HoldFor>,
    /// Locks that users will give back: when, host, run of the host, request.
    releases: BTreeSet<(Mono, usize, u64, u64)>,
    /// Number of grants in `check` for which a release is planned already.
    seen: usize,
    pub(super) groups: Groups,
    pub(super) figures: Figures,
    leaving: BTreeSet<usize>,
    /// Hosts whose event loop stands still, while the native thread of the process goes on.
    hung: BTreeSet<usize>,
    /// When the event loops of all others next say that they turn (`L21`), and how often they do.
    attends: (Mono, Duration),
    /// Locks that members have lost without leaving: when, host, request.
    pub lost: Vec<(Mono, usize, u64)>,
    /// How long the disks take at least for a batch; `None` if the hosts have none.
    disks: Option<Duration>,
    /// How likely a process starts with an empty disk, if it had one.
    pub forgets: f64,
    /// When a process was last killed.
    pub killed: Option<Mono>,
    /// The seeds of all processes that start; `None` for all other hosts.
    pub seeds: Option<Vec<usize>>,
    /// How many hosts, from the first, have the options of the [`World`]. The others are visitors.
    pub servers: usize,
    /// The visitors that decline to vote, as `hearsay lock` does.
    pub jobs: BTreeSet<usize>,
    /// Whether some members start without a seed in common.
    pub has_disjoint_seeds: bool,
    /// Whether partitions are made by firewalls that reject packets instead of dropping them.
    pub rejects: bool,
    /// Each process starts in a random one of so many zones, so that live voters are replaced (`L12`); 0 for
    /// no zones.
    pub zones: usize,
    /// Prints what happens.
    pub trace: bool,
}

/// The times of a member whose clock is fast by `ppm` millionths: all of them are that much shorter.
fn drifted(config: &LocksConfig, ppm: i64) -> LocksConfig {
    let scale = |time: Time| (time as i64 * (1_000_000 - ppm) / 1_000_000) as Time;
    LocksConfig {
        session: scale(config.session),
        margin: scale(config.margin),
        beat: scale(config.beat),
        poll: scale(config.poll),
        lease: scale(config.lease),
        renew: scale(config.renew),
        hold: scale(config.hold),
        retry: scale(config.retry),
        ..config.clone()
    }
}

impl Cluster {
    /// A cluster whose hosts are all down. `drifts`: their clocks run up to 1 % too fast or too slow.
    pub fn new(seed: u64, hosts: usize, config: Config, drifts: bool) -> Cluster {
        let mut rng = Rng::from_number(seed ^ 0x6c6f_636b);
        let mut world = World::new(seed, hosts, config.clone());
        world.locks = true;
        world.random_names = !seed.is_multiple_of(3);
        if drifts {
            for host in 0..hosts {
                let ppm = rng.below(20_000) as i64 - 10_000;
                world.configure(host, Config { locks: drifted(&config.locks, ppm), ..config.clone() });
            }
        }
        let check: Rc<RefCell<Checker>> = Rc::default();
        check.borrow_mut().is_strict = config.locks.is_bootstrap_manual;
        let every = Duration::from_micros(config.locks.blocked_max.min(3_600_000_000) / 8);
        Cluster {
            world,
            rng,
            check,
            hold_for: None,
            releases: BTreeSet::new(),
            seen: 0,
            groups: Groups::default(),
            figures: Figures::default(),
            leaving: BTreeSet::new(),
            hung: BTreeSet::new(),
            attends: (Mono::default() + every, every),
            lost: Vec::new(),
            disks: None,
            forgets: 0.0,
            killed: None,
            seeds: None,
            servers: hosts,
            jobs: BTreeSet::new(),
            has_disjoint_seeds: false,
            rejects: false,
            zones: 0,
            trace: false,
        }
    }

    fn note(&self, what: impl FnOnce() -> String) {
        if self.trace {
            println!("{:?} {}", self.world.now, what());
        }
    }

    pub fn hosts(&self) -> usize {
        self.world.hosts.len()
    }

    pub fn living(&self) -> Vec<usize> {
        self.world.up().collect()
    }

    pub fn runs(&self, host: usize) -> bool {
        self.world.is_up(host) && !self.world.hosts[host].is_stalled() && !self.hung.contains(&host)
    }

    /// Gives each host a disk. Call it before they start.
    pub fn add_disks(&mut self, latency: Duration) {
        self.world.add_disks(latency);
        self.disks = Some(latency);
    }

    /// How long the slowest disk takes at least for a batch; 0 if there are none.
    pub fn disk_latency(&self) -> Duration {
        let disks = self.world.hosts.iter().filter_map(|host| host.disk.as_ref());
        disks.map(|disk| disk.latency).max().unwrap_or_default()
    }

    pub fn start(&mut self, host: usize) {
        if let Some(latency) = self.disks.filter(|_| self.forgets > 0.0 && host < self.servers)
            && self.world.hosts[host].disk.is_some()
            && self.rng.chance(self.forgets)
        {
            self.note(|| format!("{host} loses its disk"));
            self.world.empty_disk(host, latency);
        }
        self.note(|| format!("{host} starts"));
        // As in the manual, the seeds of all members are the same and may name the member itself.
        let seeds = self.seeds.clone().unwrap_or_else(|| (0..self.hosts()).collect());
        let mut tags = self.world.tags.clone();
        if self.zones > 0 {
            tags.insert("zone".to_owned(), self.rng.below(self.zones).to_string());
        }
        self.world.start_with(host, &seeds, tags);
        self.look();
    }

    /// Takes the first lock on the first host, and releases it. With manual bootstrap, `hearsay bootstrap-locks` does that.
    pub fn bootstrap(&mut self) {
        const KEY: LockKey = 99;
        const TIMEOUT: Duration = Duration::from_secs(60);
        self.run_for(Duration::from_secs(5));
        permit_bootstrap(&mut self.world, 0);
        let request = self.lock(0, KEY, TIMEOUT);
        let is_granted = |c: &Cluster| !c.check.borrow().granted.is_empty();
        self.run_up_to(TIMEOUT, Duration::from_millis(100), is_granted);
        match request.filter(|_| is_granted(self)) {
            Some(request) => self.release(0, request),
            None => _ = self.check.borrow_mut().failure.get_or_insert("the bootstrap failed".to_owned()),
        }
    }

    /// Changes the seeds as a DNS record does: new processes get them, and running ones at their next lookup.
    pub fn list_seeds(&mut self, seeds: Vec<usize>) {
        self.living().into_iter().for_each(|host| self.world.list_seeds(host, &seeds));
        self.seeds = Some(seeds);
    }

    pub fn crash(&mut self, host: usize) {
        self.leaving.remove(&host);
        self.hung.remove(&host);
        self.note(|| format!("{host} ends"));
        self.check.borrow_mut().crashed(host);
        self.killed = Some(self.world.now);
        self.world.crash(host);
    }

    /// Leaves as a user's process does, which then ends.
    pub fn leave(&mut self, host: usize) {
        if self.runs(host) && self.leaving.insert(host) {
            self.note(|| format!("{host} leaves"));
            self.world.command(host, |gossip, now| gossip.leave(now, Duration::from_secs(5)));
            self.look();
        }
    }

    pub fn pause(&mut self, host: usize) {
        if self.runs(host) {
            self.note(|| format!("{host} pauses"));
            self.world.pause(host);
            self.check.borrow_mut().paused(host, true);
        }
    }

    /// Blocks the event loop of a process. Its native thread goes on, and its user's code does nothing until
    /// [`Cluster::resume`].
    pub fn hang(&mut self, host: usize) {
        if self.runs(host) {
            self.note(|| format!("{host} hangs"));
            self.hung.insert(host);
            self.check.borrow_mut().paused(host, true);
        }
    }

    /// Sets the wall clock of a host forward or back.
    pub fn set_clock(&mut self, host: usize, by_ms: i64) {
        self.note(|| format!("the clock of {host} jumps by {by_ms} ms"));
        self.world.hosts[host].clock_offset_ms += by_ms;
        self.check.borrow_mut().clocks_set = true;
    }

    pub fn resume(&mut self, host: usize) {
        let hung = self.hung.remove(&host);
        if !self.world.is_up(host) || !self.world.hosts[host].is_stalled() && !hung {
            return;
        }
        self.check.borrow_mut().paused(host, false);
        let now = self.world.clock(host);
        if let Some(gossip) = self.world.gossip(host) {
            // The user's code may run before anything else, and asks whether it still has its locks.
            let holds = |request| gossip.holds_lock(now, request);
            self.check.borrow_mut().check_resumed(self.world.now, host, holds);
        }
        self.world.resume(host);
        self.look();
        self.check.borrow_mut().check_resumed(self.world.now, host, |_| true);
    }

    /// Cuts the network into these sides, one for each host.
    pub fn partition(&mut self, sides: &[u32]) {
        self.note(|| format!("the sides are {sides:?}"));
        self.world.network.partition(|host| sides[host]);
        self.world.network.refuses = self.rejects;
    }

    /// A running member joins through another host, of which it did not know.
    pub fn join(&mut self, host: usize, seed: usize) {
        self.note(|| format!("{host} joins through {seed}"));
        self.world.join(host, seed);
        self.look();
    }

    /// Asks for a lock. `None` if the member takes no requests.
    pub fn lock(&mut self, host: usize, key: LockKey, timeout: Duration) -> Option<u64> {
        if !self.runs(host) {
            return None;
        }
        let check = Rc::clone(&self.check);
        let request = self.world.command(host, |gossip, now| {
            let request = gossip.lock(now, key, timeout).ok()?;
            check.borrow_mut().requests.insert((host, request), key);
            Some(request)
        });
        self.look();
        request.flatten()
    }

    pub fn release(&mut self, host: usize, request: u64) {
        self.check.borrow_mut().ended(host, request);
        self.world.command(host, |gossip, now| gossip.unlock(now, request));
        self.look();
    }

    /// The host of a member that is coordinator in the term that it knows.
    pub fn coordinator(&self) -> Option<usize> {
        let keeps = |gossip: &Gossip| gossip.locks_term().is_some_and(|term| term.coordinator == gossip.id());
        self.world.members().find(|(_, gossip)| keeps(gossip)).map(|(host, _)| host)
    }

    /// What living members know of the group that decides, for messages about failures.
    pub fn states(&self) -> String {
        let states = self.world.members().filter_map(|(host, gossip)| Some((host, gossip.locks_state()?)));
        format!("{:?}", states.collect::<Vec<_>>())
    }

    /// Hosts by the ids of their members.
    pub fn ids(&self) -> BTreeMap<MemberId, usize> {
        self.world.members().map(|(host, gossip)| (gossip.id(), host)).collect()
    }

    /// Runs the cluster until this time, and gives locks back when their users are done with them.
    pub fn run_until(&mut self, until: Mono) {
        self.run_unless(until, || false);
    }

    /// Like [`Cluster::run_until`], but ends with the first step after which `is_over` is true.
    pub fn run_unless(&mut self, until: Mono, is_over: impl Fn() -> bool) {
        self.groups.record_faults(&self.world);
        self.run_steps(until, is_over);
        self.groups.record_faults(&self.world);
    }

    fn run_steps(&mut self, until: Mono, is_over: impl Fn() -> bool) {
        while !self.has_failed() {
            let next = self.releases.first().copied().filter(|(at, ..)| *at <= until);
            let stop = next.map_or(until, |(at, ..)| at).min(self.attends.0).max(self.world.now);
            while self.world.now < stop && self.world.step(stop) {
                if !self.world.lock_events.is_empty() {
                    self.look();
                }
                if is_over() {
                    return;
                }
            }
            if self.world.now >= self.attends.0 {
                self.attend();
                continue;
            }
            let Some((at, host, run, request)) = next else { break };
            if self.world.now < at || self.has_failed() {
                continue;
            }
            self.releases.remove(&(at, host, run, request));
            if self.world.runs(host) == run && self.world.is_up(host) {
                if self.runs(host) {
                    self.release(host, request);
                } else {
                    let later = self.world.now + Duration::from_millis(10);
                    self.releases.insert((later, host, run, request));
                }
            }
        }
    }

    /// The event loops of all processes but those that hang say that they turn.
    fn attend(&mut self) {
        self.attends.0 = self.world.now + self.attends.1;
        for host in self.living() {
            if self.runs(host) {
                self.world.command(host, |gossip, now| gossip.attend_locks(now));
            }
        }
        self.look();
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_until(self.world.now + time);
    }

    /// Runs for a random time between these, in ms.
    pub fn run_between(&mut self, low: usize, high: usize) {
        let time = between(&mut self.rng, low, high);
        self.run_for(time);
    }

    /// Runs until `done` is true, which is checked at intervals of `every`, or until this much time has
    /// passed, or a rule is violated.
    pub fn run_up_to(&mut self, most: Duration, every: Duration, done: impl Fn(&Cluster) -> bool) {
        let until = self.world.now + most;
        while !done(self) && self.world.now < until && !self.has_failed() {
            self.run_for(every);
        }
    }

    /// The figures of a history that has ended, and the first violation. `again` is the time until all could
    /// lock again; none if that was impossible.
    pub fn end(self, again: Option<Duration>) -> (Figures, Option<String>) {
        self.has_failed();
        let check = self.check.take();
        let is_stuck = again.is_none() && check.failure.is_none();
        let mut figures = self.figures;
        figures.count("locks", check.granted.len());
        figures.count("stuck, as most voters were lost without a proof", usize::from(is_stuck));
        let is_revived = check.terms().any(|term| term.number >= 1 << 20);
        figures.count("went on without voters that had ended", usize::from(is_revived));
        figures.count("founded apart", usize::from(check.apart));
        figures.count("merged", usize::from(check.terms().any(|term| term.merged_into.is_some())));
        again.into_iter().for_each(|time| figures.time("all lock again", time));
        (figures, check.failure)
    }

    /// Whether a rule was violated. Then nothing runs any more.
    pub fn has_failed(&self) -> bool {
        if let Some(failure) = self.world.checker.failures.first() {
            self.check.borrow_mut().failure.get_or_insert_with(|| failure.clone());
        }
        self.check.borrow().failure.is_some()
    }

    /// Passes the events about locks to the checker, and plans when users give back the locks that they got.
    fn look(&mut self) {
        while !self.world.lock_events.is_empty() {
            self.groups.record_faults(&self.world);
            for (at, host, event) in std::mem::take(&mut self.world.lock_events) {
                self.hear(at, host, &event);
            }
        }
        let granted = self.check.borrow().granted.get(self.seen..).unwrap_or_default().to_vec();
        self.seen += granted.len();
        for (at, host, request) in granted {
            if let Some(hold_for) = self.hold_for {
                let until = at + hold_for(&mut self.rng);
                self.releases.insert((until, host, self.world.runs(host), request));
            }
        }
    }

    fn hear(&mut self, at: Mono, host: usize, event: &Event) {
        self.note(|| format!("{host} hears {event:?}"));
        match event {
            Event::LockGranted { request, token } => {
                let group = self.world.gossip(host).and_then(Gossip::locks_term).map_or(0, |t| t.group);
                match self.groups.record_grant(&self.world, group) {
                    Ok(true) if self.groups.is_excused(&self.world, group) => {
                        self.check.borrow_mut().founded_anew.insert(group);
                    }
                    // Members with disjoint seeds are separate clusters until a user joins them.
                    Err(why) if !self.has_disjoint_seeds => {
                        _ = self.check.borrow_mut().failure.get_or_insert(why)
                    }
                    _ => {}
                }
                self.check.borrow_mut().granted(at, host, *request, *token, group);
                if !self.runs(host) {
                    // Its process stands still, and only the lines to it were looked after.
                    self.check.borrow_mut().paused(host, true);
                }
            }
            Event::LockLost { request } => {
                if !self.leaving.contains(&host) {
                    self.lost.push((at, host, *request));
                }
                self.check.borrow_mut().ended(host, *request);
            }
            Event::LockTerm(term) => {
                self.groups.record_term(&self.world, at, host, term);
                let others = self.groups.has_working_rival(&self.world, term.group);
                let anew = term.number == 1 && self.groups.is_excused(&self.world, term.group);
                self.check.borrow_mut().began(at, term, others, anew);
            }
            Event::LeaveEnded => self.crash(host),
            _ => {}
        }
    }
}
