//! One randomized test: callers update two keys while faults strike, most of them at a chosen step of a
//! round.

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::gossip::UpdateRule;

use super::users::{KEYS, Kind, Step, Users};
use crate::histories::Figures;
use crate::histories::limits::reports_high_latency;
use crate::network::Loss;

/// Wall clocks differ by up to this many milliseconds, just within the 10 s that members accept.
const SKEW_MS: usize = 9_990;
const FAULTS: usize = 8;

struct History {
    users: Users,
    /// The longest time between two calls, in milliseconds.
    gap_ms: usize,
}

pub fn run(seed: u64, without: Option<UpdateRule>, trace: bool) -> (Figures, Option<String>) {
    if seed % 7 == 6 {
        return super::restarts::run(seed / 7, None, trace);
    }
    let members = [3, 3, 4, 5, 7, 2][(seed % 6) as usize];
    let mut config = Config::lan();
    config.detector.patience = Duration::from_millis([4_000, 4_000, 2_000, 500, 100][(seed % 5) as usize]);
    // The wait after an absence would hide a stale voter.
    config.locks.without = (without == Some(UpdateRule::CaughtUp)).then_some(LockRule::SavedVoters);
    let mut users = Users::new(seed, members, members, config);
    (users.without, users.trace) = (without, trace);
    // The shorter patiences are below the round trips between regions.
    if seed % 5 == 1 {
        users.world.network.draw_regions(seed);
    }
    let gap_ms = [100, 500, 2_000][users.rng.below(3)];
    let mut history = History { users, gap_ms };
    (0..members).for_each(|host| history.set_clock(host));
    history.load(Duration::from_secs(10), None);
    for _ in 0..FAULTS {
        history.fault();
    }
    if seed.is_multiple_of(2) {
        history.replace_all();
    }
    history.finish()
}

impl History {
    fn millis(&mut self, low: usize, high: usize) -> Duration {
        Duration::from_millis((low + self.users.rng.below(high - low + 1)) as u64)
    }

    fn hosts(&self) -> usize {
        self.users.world.hosts.len()
    }

    fn any_host(&mut self) -> usize {
        self.users.rng.below(self.users.world.hosts.len())
    }

    fn set_clock(&mut self, host: usize) {
        let offset = [0, SKEW_MS, self.users.rng.below(SKEW_MS)][self.users.rng.below(3)];
        self.users.note(|| format!("the clock of {host} is {offset} ms ahead"));
        self.users.world.hosts[host].clock_offset_ms = offset as i64;
    }

    /// Invokes calls for this long, or until one is about to take the step `trap`.
    fn load(&mut self, time: Duration, trap: Option<Step>) -> Option<u64> {
        let until = self.users.world.now + time;
        while self.users.world.now < until && self.users.failure.is_none() {
            let host = self.any_host();
            if self.users.runs(host) && self.users.calls.values().filter(|call| call.host == host).count() < 3
            {
                let kind = match self.users.rng.below(16) {
                    0 => Kind::Delete,
                    1..=4 => Kind::Read,
                    5 => Kind::Fenced(self.millis(0, 12_000)),
                    6 | 7 => Kind::Fenced(Duration::ZERO),
                    _ => Kind::Change,
                };
                let key = self.users.rng.below(3) % KEYS.len();
                self.users.call(host, key, kind);
            }
            let gap = self.millis(0, self.gap_ms);
            if let Some(call) = self.users.run_to(until.min(self.users.world.now + gap), trap) {
                return Some(call);
            }
        }
        None
    }

    fn load_between(&mut self, low: usize, high: usize) {
        let time = self.millis(low, high);
        self.load(time, None);
    }

    fn fault(&mut self) {
        let trap = [Step::Begin, Step::Write, Step::Write][self.users.rng.below(3)];
        let call = self.load(Duration::from_secs(20), Some(trap));
        let caller = call.map_or(0, |call| self.users.calls[&call].host);
        let host = match self.users.rng.below(6) {
            0 => self.any_host(),
            1 => self.users.coordinator().unwrap_or(caller),
            _ => caller,
        };
        let (other, fault) = (self.any_host(), self.users.rng.below(11));
        self.users.note(|| format!("fault {fault} strikes {host} (and {other}) as {caller} is at {trap:?}"));
        if let Some(call) = call.filter(|_| self.users.rng.chance(0.3)) {
            let slow = self.millis(0, 9_000);
            self.users.delay(call, slow);
        }
        let network = &mut self.users.world.network;
        match fault {
            0 | 1 => network.partition(|each| u32::from(each == host)),
            2 => network.partition(|each| u32::from(each == host || each == other)),
            3 => network.partition_one_way(|each| u32::from(each == host || each == other)),
            4 => network.mute(host),
            5 => network.deafen(host),
            6 => network.loss = Loss::Independent(0.25),
            7 => return self.pause(host, call.filter(|_| host == caller)),
            8 => {
                // The write reaches one member at most before its writer is killed.
                (0..self.hosts())
                    .filter(|to| *to != other)
                    .for_each(|to| self.users.world.network.cut(host, to));
                self.load_between(1, 3);
                self.users.world.network.heal();
                return self.restart(host, false);
            }
            9 => return self.restart(host, true),
            _ => return self.set_clock(host),
        }
        self.users.figures.count("network faults", 1);
        self.load_between(500, 14_000);
        // Without later writes to bury it, a stale write that wins stays visible.
        let is_quiet = self.users.rng.chance(0.5);
        if self.users.rng.chance(0.75) {
            self.heal();
        }
        if is_quiet {
            let time = self.millis(0, 20_000);
            self.users.run_for(time);
        }
    }

    fn heal(&mut self) {
        self.users.note(|| "the network heals".to_owned());
        self.users.world.network.heal();
        self.users.world.network.loss = Loss::Independent(0.0);
    }

    fn pause(&mut self, host: usize, call: Option<u64>) {
        if !self.users.runs(host) {
            return;
        }
        self.users.figures.count("pauses", 1);
        self.users.world.pause(host);
        self.load_between(500, 14_000);
        if let Some(call) = call.filter(|_| self.users.rng.chance(0.5)) {
            self.users.take_step(call);
        }
        self.users.world.resume(host);
        self.users.resumed = Some((host, self.users.world.now));
    }

    /// Kills a process or lets it leave, and starts another one with an empty store.
    fn restart(&mut self, host: usize, leaves: bool) {
        // The state is in memory, so it lasts only while a process has it.
        if !(0..self.hosts()).any(|other| other != host && self.users.has_all(other)) {
            return;
        }
        self.heal();
        self.users.note(|| format!("{host} exits"));
        self.users.figures.count(if leaves { "leaves" } else { "kills" }, 1);
        if leaves {
            self.users.world.command(host, |gossip, now| gossip.leave(now, Duration::from_secs(2)));
            self.load(Duration::from_secs(4), None);
        }
        if self.users.world.is_up(host) {
            self.users.world.crash(host);
        }
        self.load_between(0, 3_000);
        self.set_clock(host);
        let seeds: Vec<usize> = (0..self.hosts()).collect();
        self.users.world.start(host, &seeds);
        self.load_between(500, 4_000);
    }

    fn replace_all(&mut self) {
        self.heal();
        self.load(Duration::from_secs(15), None);
        let before: Vec<u64> = (0..self.hosts()).map(|host| self.users.world.runs(host)).collect();
        for host in 0..self.hosts() {
            let leaves = self.users.rng.chance(0.5);
            self.restart(host, leaves);
        }
        let is_replaced = before.iter().enumerate().all(|(host, run)| self.users.world.runs(host) > *run);
        self.users.figures.count("replacements of all members", usize::from(is_replaced));
    }

    /// Lets the cluster settle, and every member update every key. Returns the host of each failed call.
    fn update_everywhere(&mut self) -> Vec<usize> {
        self.users.run_for(Duration::from_secs(60));
        self.users.resolved_at.clear();
        for host in 0..self.hosts() {
            (0..KEYS.len()).for_each(|key| _ = self.users.call(host, key, Kind::Change));
        }
        for _ in 0..31 {
            if !self.users.calls.is_empty() {
                self.users.run_for(Duration::from_secs(1));
            }
        }
        let calls = (0..self.hosts()).flat_map(|host| (0..KEYS.len()).map(move |key| (host, key)));
        calls.filter(|call| !self.users.resolved_at.contains_key(call)).map(|(host, _)| host).collect()
    }

    /// Ends all faults. Every member must then update every key, unless it reports a lost quorum.
    fn finish(mut self) -> (Figures, Option<String>) {
        self.heal();
        let mut failed = self.update_everywhere();
        if !failed.is_empty() && failed.iter().all(|host| reports_high_latency(&self.users.world, *host)) {
            self.users.figures.count("excused by high-latency", 1);
            self.users.world.network.limit_to_supported_distance();
            failed = self.update_everywhere();
        }
        let Users { world, mut figures, failure, .. } = self.users;
        let lacks_quorum = |host: &usize| world.gossip(*host).is_some_and(|g| g.locks_problem().is_some());
        let is_stuck = !failed.is_empty() && failed.iter().all(lacks_quorum);
        figures.count("without a quorum at the end", usize::from(is_stuck));
        let stalled = (!failed.is_empty() && !is_stuck)
            .then(|| format!("calls of hosts {failed:?} failed after all faults"));
        (figures, failure.or(world.checker.failures.first().cloned()).or(stalled))
    }
}
