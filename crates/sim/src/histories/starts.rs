//! Random histories in which members start again, mostly with their disks, while others write. Whoever
//! becomes ready must have what all ready members had when it started. In the end all start again together,
//! and must have what the last one had (`J1`).

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_proto::entry::Version;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use crate::histories::Figures;
use crate::network::BRIDGE;
use crate::world::World;

/// Keys that are written again and again.
const CHANGING: usize = 20;
/// With so many further keys, a member that has its disk compares its entries instead of pulling all.
const MANY: usize = 1_100;
const RESTARTS: usize = 8;
const READY_WITHIN: Duration = Duration::from_secs(60);
const DISK_LATENCY: Duration = Duration::from_millis(5);

struct History {
    world: World,
    rng: Rng,
    /// Hosts that have started and are not ready yet: when each started, and the version of each key that it
    /// must have then.
    starting: BTreeMap<usize, (Mono, Vec<Option<Version>>)>,
    figures: Figures,
}

fn name(key: usize) -> String {
    format!("k/{key}")
}

impl History {
    fn ready(&self) -> Vec<usize> {
        self.world.up().filter(|host| !self.starting.contains_key(host)).collect()
    }

    fn version(&self, host: usize, key: usize) -> Option<Version> {
        self.world.gossip(host)?.version_of(name(key).as_bytes())
    }

    fn start(&mut self, host: usize) {
        let due = self.due();
        self.start_with(host, due);
    }

    /// The version of each key that all ready members have.
    fn due(&self) -> Vec<Option<Version>> {
        let ready = self.ready();
        let oldest = |key| ready.iter().map(|other| self.version(*other, key)).min().flatten();
        (0..CHANGING).map(oldest).collect()
    }

    fn start_with(&mut self, host: usize, due: Vec<Option<Version>>) {
        self.starting.insert(host, (self.world.now, due));
        let seeds: Vec<usize> = (0..self.world.hosts.len()).collect();
        self.world.start(host, &seeds);
    }

    /// Looks at those that have become ready with the last step.
    fn check(&mut self) -> Result<(), String> {
        let now = self.world.now;
        for (host, (since, due)) in std::mem::take(&mut self.starting) {
            if !self.world.gossip(host).is_some_and(|gossip| gossip.is_ready()) {
                if now.since(since) > READY_WITHIN {
                    return Err(format!("host {host} started at {since:?}, and is not ready at {now:?}"));
                }
                self.starting.insert(host, (since, due));
                continue;
            }
            self.figures.time("ready", now.since(since));
            self.figures.count("starts", 1);
            self.figures.count("ready after over 9 s", usize::from(now.since(since).as_secs() >= 9));
            if let Some(key) = (0..CHANGING).find(|key| self.version(host, *key) < due[*key]) {
                let (has, due) = (self.version(host, key), due[key]);
                return Err(format!(
                    "host {host} started at {since:?} and is ready at {now:?}, with {has:?} of key {key} instead of {due:?}"
                ));
            }
        }
        Ok(())
    }

    /// Lets up to so many ms pass.
    fn run(&mut self, most_ms: usize) -> Result<(), String> {
        let until = self.world.now + Duration::from_millis(self.rng.below(most_ms) as u64);
        while self.world.now < until && self.world.step(until) {
            self.check()?;
        }
        Ok(())
    }

    /// Ready members write some keys, with pauses of up to so many ms.
    fn write(&mut self, pause_ms: usize) -> Result<(), String> {
        for _ in 0..self.rng.below(6) {
            let ready = self.ready();
            let (host, key) = (ready[self.rng.below(ready.len())], self.rng.below(CHANGING));
            self.world.write(host, &name(key), &self.rng.u64().to_le_bytes()[..]);
            self.run(pause_ms)?;
        }
        Ok(())
    }

    /// A ready member writes all keys at once.
    fn write_all(&mut self) {
        let ready = self.ready();
        let host = ready[self.rng.below(ready.len())];
        (0..CHANGING).for_each(|key| self.world.write(host, &name(key), &self.rng.u64().to_le_bytes()[..]));
    }

    /// Some members end, miss writes, and start again, together or one after the other.
    fn restart(&mut self) -> Result<(), String> {
        let ready = self.ready();
        let count = if self.rng.chance(0.5) { 1 } else { 1 + self.rng.below(ready.len()) };
        let ended: Vec<usize> =
            self.rng.distinct(count.min(ready.len() - 1), ready.len()).iter().map(|n| ready[*n]).collect();
        for &host in &ended {
            self.world.crash(host);
            if self.rng.chance(0.15) {
                self.world.empty_disk(host, DISK_LATENCY);
            }
        }
        let (away_ms, pause_ms) = ([10, 1_000, 10_000][self.rng.below(3)], [5, 300][self.rng.below(2)]);
        self.run(away_ms)?;
        self.write(pause_ms)?;
        // Those that are let in late also miss the versions that replace the due ones. By then these are past
        // on all clocks.
        let is_late = self.rng.chance(0.3);
        self.run(if is_late { 6_000 } else { 300 })?;
        self.world.network.partition(|host| u32::from(is_late && ended.contains(&host)));
        for &host in &ended {
            self.start(host);
            self.run(if is_late { 5 } else { pause_ms })?;
        }
        if is_late {
            self.write_all();
            self.run(800)?;
            if ended.len() > 1 {
                // One of them is let in first, and the others can only compare their entries with that one.
                let side = |host| if host == ended[0] { BRIDGE } else { u32::from(ended.contains(&host)) };
                self.world.network.partition(side);
                self.run(3_000)?;
            }
            self.world.network.heal();
        }
        self.write(300)?;
        // Sometimes the writes never pause.
        let is_busy = self.rng.chance(0.2);
        while !self.starting.is_empty() {
            if is_busy { self.write(10) } else { self.run(1_000) }?;
        }
        self.run(5_000)
    }

    /// The members end one after the other while they write, and all start again together.
    fn restart_all(&mut self) -> Result<(), String> {
        let hosts = self.rng.distinct(self.world.hosts.len(), self.world.hosts.len());
        let mut due = Vec::new();
        for &host in &hosts {
            self.write(300)?;
            self.world.command(host, |gossip, _| gossip.flush());
            due = self.due();
            self.world.run(DISK_LATENCY * 10);
            self.world.crash(host);
        }
        hosts.into_iter().for_each(|host| self.start_with(host, due.clone()));
        while !self.starting.is_empty() {
            self.run(1_000)?;
        }
        Ok(())
    }

    fn play(&mut self, has_expiries: bool) -> Result<(), String> {
        self.world.start_all(Duration::from_secs(1));
        self.world.run(Duration::from_secs(12));
        let keys = if self.rng.chance(0.8) { MANY } else { 0 };
        (0..CHANGING + keys).for_each(|key| self.world.write(0, &name(key), &b"first"[..]));
        // While keys expire, a member cannot compare its entries as of a faster clock's time.
        for secs in (1..=400).filter(|_| has_expiries) {
            let (key, ttl) = (format!("expiring/{secs}"), Some(1_000 * secs));
            self.world.command(0, |gossip, now| gossip.set(now, key.as_bytes(), [0].into(), ttl).is_ok());
        }
        self.world.run(Duration::from_secs(10));
        (0..RESTARTS).try_for_each(|_| self.restart())?;
        self.restart_all()?;
        self.world.checker.failures.first().cloned().map_or(Ok(()), Err)
    }
}

/// Runs one history, in which members do `without` a rule. Prints what the host `traced` does. Returns the
/// figures, and what went wrong.
pub fn run(seed: u64, without: Option<RepairRule>, traced: Option<usize>) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed ^ 0x7374_6172);
    let mut config = Config::lan();
    config.anti_entropy.without = without;
    let mut world = World::new(seed, 2 + rng.below(5), config);
    world.add_disks(DISK_LATENCY);
    traced.into_iter().for_each(|host| world.watch(host));
    world.checker.audit_every_steps(10_000);
    world.network.draw_quality(&mut rng, &[0.0, 0.01]);
    let apart_ms = [1, 9_900, 100, 2_000][rng.below(4)];
    for host in &mut world.hosts {
        host.clock_offset_ms = rng.below(apart_ms) as i64;
    }
    let mut history = History { world, rng, starting: BTreeMap::new(), figures: Figures::default() };
    let failure = history.play(seed.is_multiple_of(3)).err();
    (history.figures, failure)
}
