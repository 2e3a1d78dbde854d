//! One randomized test: callers update two keys while faults strike, most of them at a chosen step of a
//! round.

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::gossip::UpdateRule;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::RunOptions;
use super::restarts::SAVED_WITHIN;
use super::users::{KEYS, Kind, Step, Users};
use crate::histories::Figures;
use crate::histories::groups::lacks_saved_voter;
use crate::histories::limits::reports_high_latency;
use crate::histories::operator::{Operator, permit_bootstrap, repeat_bootstrap};
use crate::histories::remedy::Remedy;
use crate::histories::visitors;
use crate::network::Loss;

/// Wall clocks differ by up to this many milliseconds, just within the 10 s that members accept.
const SKEW_MS: usize = 9_990;
const FAULTS: usize = 8;
/// The time that `docs/reference/restarts.md` allows for replacing the voter of a lost host, with a margin.
const REPLACED_WITHIN: Duration = Duration::from_secs(25);

struct History {
    users: Users,
    /// The servers. The other hosts are visitors.
    seeds: Vec<usize>,
    /// The longest time between two calls, in milliseconds.
    gap_ms: usize,
    /// When a network fault or a pause was last in effect.
    disrupted_at: Option<Mono>,
    /// A member has exited while another may have been unreachable, or too soon after that. Or most members
    /// have exited together, and not all had a disk.
    has_exit_beside_fault: bool,
}

pub fn run(seed: u64, RunOptions { without, trace, is_manual }: RunOptions) -> (Figures, Option<String>) {
    let mut config = Config::lan();
    config.locks.is_bootstrap_manual = is_manual;
    if seed % 7 == 6 {
        return super::restarts::run(seed / 7, config, trace);
    }
    let members = [3, 3, 4, 5, 7, 2][(seed % 6) as usize];
    config.detector.patience = Duration::from_millis([4_000, 4_000, 2_000, 500, 100][(seed % 5) as usize]);
    // The wait after an absence would hide a stale voter.
    config.locks.without = (without == Some(UpdateRule::CaughtUp)).then_some(LockRule::SavedVoters);
    let hosts = members + if is_manual { visitors::draw_count(&mut Rng::from_number(!seed)) } else { 0 };
    let mut users = Users::new(seed, hosts, 0, config);
    users.checks_grants = true;
    // With automatic bootstrap, all hosts, every second one or none have a disk.
    let disks = if is_manual { 0 } else { Rng::from_number(!seed).below(3) };
    if disks < 2 {
        users.world.add_disks(Duration::from_millis(5));
    }
    if disks == 1 {
        users.world.hosts.iter_mut().step_by(2).for_each(|host| host.disk = None);
    }
    (members..hosts).for_each(|host| _ = visitors::make_visitor(&mut users.world, host, &mut users.rng));
    users.figures.count("visitors", hosts - members);
    let seeds = Vec::from_iter(0..members);
    seeds.iter().for_each(|host| users.world.start(*host, &seeds));
    (users.without, users.trace) = (without, trace);
    // The shorter patiences are below the round trips between regions.
    if seed % 5 == 1 {
        users.world.network.draw_regions(seed);
    }
    let gap_ms = [100, 500, 2_000][users.rng.below(3)];
    let mut history = History { users, seeds, gap_ms, disrupted_at: None, has_exit_beside_fault: false };
    (0..members).for_each(|host| history.set_clock(host));
    history.bootstrap();
    history.load(Duration::from_secs(10), None);
    for _ in 0..FAULTS {
        history.start_visitors(0.4);
        history.fault();
        if history.users.rng.chance(if is_manual { 0.25 } else { 0.1 }) {
            history.restart_most();
        }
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

    /// Lets an update create the group, once the members have joined. Manual bootstrap also needs the command.
    fn bootstrap(&mut self) {
        const JOIN_TIME: Duration = Duration::from_secs(5);
        const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
        let (host, key) = (0, 0);
        self.users.run_for(JOIN_TIME);
        permit_bootstrap(&mut self.users.world, host);
        let has_resolved = self.users.update(host, key, BOOTSTRAP_TIMEOUT);
        if !has_resolved {
            self.users.failure.get_or_insert_with(|| "the bootstrap failed".to_owned());
        }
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
                self.disrupted_at = Some(self.users.world.now);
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
        let network = &mut self.users.world.network;
        if !network.is_whole() || network.loss != Loss::Independent(0.0) {
            self.disrupted_at = Some(self.users.world.now);
        }
        network.heal();
        network.loss = Loss::Independent(0.0);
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
        self.disrupted_at = Some(self.users.world.now);
        self.users.resumed = Some((host, self.users.world.now));
    }

    /// Kills a process or lets it leave, and starts another one with an empty store.
    fn restart(&mut self, host: usize, leaves: bool) {
        // The state is in memory, so it lasts only while a process has it.
        if !(0..self.hosts()).any(|other| other != host && self.users.has_all(other)) {
            return;
        }
        self.heal();
        self.has_exit_beside_fault |=
            self.disrupted_at.is_some_and(|at| self.users.world.now < at + REPLACED_WITHIN);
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
        self.users.world.start(host, &self.seeds);
        self.load_between(500, 4_000);
    }

    /// Kills most members or cuts their power, and restarts them, often behind a partition.
    fn restart_most(&mut self) {
        // A write that no disk has yet is not durable.
        while !self.users.calls.is_empty() && self.users.failure.is_none() {
            self.users.run_for(SAVED_WITHIN);
        }
        self.users.run_for(SAVED_WITHIN);
        let is_power_failure = self.users.rng.chance(0.3);
        let hosts = visitors::draw_restarting(self.seeds.len(), &mut self.users.rng);
        let lacks_disks = hosts.iter().any(|host| self.users.world.hosts[*host].disk.is_none());
        // The state of a member without a disk lasts only while another process has it.
        if lacks_disks && !(0..self.hosts()).any(|other| !hosts.contains(&other) && self.users.has_all(other))
        {
            return;
        }
        self.has_exit_beside_fault |= lacks_disks;
        self.users.note(|| format!("{hosts:?} exit; power failure: {is_power_failure}"));
        self.users.figures.count("restarts of most members", 1);
        for &host in &hosts {
            if is_power_failure { self.users.world.vanish(host) } else { self.users.world.crash(host) }
        }
        self.load_between(0, 15_000);
        if self.users.rng.chance(0.7) {
            self.users.note(|| format!("{hosts:?} are partitioned"));
            self.users.world.network.partition(|host| u32::from(hosts.contains(&host)));
        }
        hosts.iter().for_each(|host| self.users.world.start(*host, &self.seeds));
        self.start_visitors(0.4);
        self.load_between(0, 8_000);
        if self.users.rng.chance(0.5) && repeat_bootstrap(&mut self.users.world, hosts[0]) {
            self.users.figures.count("repeated bootstrap commands", 1);
            self.users.call(hosts[0], 0, Kind::Change);
        }
        self.load_between(10_000, 25_000);
        self.heal();
    }

    /// Starts each visitor that is down, with this probability.
    fn start_visitors(&mut self, chance: f64) {
        for host in self.seeds.len()..self.hosts() {
            if !self.users.world.is_up(host) && self.users.rng.chance(chance) {
                self.users.note(|| format!("the visitor {host} starts"));
                self.users.world.start(host, &self.seeds);
            }
        }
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

    /// Runs the command that a random one of the `failed` hosts names. Each of them must report an error.
    fn follow_remedy(&mut self, failed: &[usize]) {
        let remedy_of = |host: &usize| Some((*host, Remedy::of(&self.users.world, *host)?));
        let Some(mut remedies) = failed.iter().map(remedy_of).collect::<Option<Vec<_>>>() else {
            self.users
                .failure
                .get_or_insert_with(|| format!("silent failure on one of the hosts {failed:?}"));
            return;
        };
        let (host, remedy) = remedies.swap_remove(self.users.rng.below(remedies.len()));
        self.users.note(|| format!("an operator runs {remedy:?} on {host}"));
        self.users.figures.count(remedy.figure(), 1);
        if let Some(mut operator) = remedy.run(&mut self.users.world, host) {
            while operator.step(&mut self.users.world).is_none() && self.users.failure.is_none() {
                self.users.run_for(Operator::INTERVAL);
            }
        }
    }

    /// Ends all faults. Every member must then update every key. That may need an operator only if a voter has exited
    /// beside a fault, and left no vote.
    fn finish(mut self) -> (Figures, Option<String>) {
        self.heal();
        self.start_visitors(1.0);
        let mut failed = self.update_everywhere();
        if !failed.is_empty() && failed.iter().all(|host| reports_high_latency(&self.users.world, *host)) {
            self.users.figures.count("excused by high-latency", 1);
            self.users.world.network.limit_to_supported_distance();
            failed = self.update_everywhere();
        }
        let has_visitors = self.hosts() > self.seeds.len();
        if !failed.is_empty()
            && (self.has_exit_beside_fault || has_visitors)
            && lacks_saved_voter(&self.users.world)
        {
            self.follow_remedy(&failed);
            failed = self.update_everywhere();
        }
        let Users { world, figures, failure, .. } = self.users;
        let stalled =
            (!failed.is_empty()).then(|| format!("calls of hosts {failed:?} failed after all faults"));
        (figures, failure.or(world.checker.failures.first().cloned()).or(stalled))
    }
}
