//! Applications that read and write the state under locks, as `cluster.lock` lets them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use hearsay_locks::types::LockKey;
use hearsay_proto::time::Mono;

use super::cluster::{Cluster, between};
use super::reads::{ReadChecker, Write};

const LOCKS: usize = 2;
/// The number of keys under each lock. Most of them keep their value through a whole partition.
const KEYS: usize = 600;
const LOCK_TIMEOUT: Duration = Duration::from_secs(4);
/// How often an application checks whether its member may lock again.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What an application does until its next step.
#[derive(Clone, Copy)]
enum Activity {
    Idle,
    Waiting { lock: LockKey, request: u64 },
    Holding { lock: LockKey, request: u64 },
}

/// A cluster with one application on each member.
pub struct Writers {
    pub cluster: Cluster,
    /// The longest pause between two locks of an application, in ms.
    pub pause_max_ms: usize,
    /// The chance that a holder writes.
    pub write_chance: f64,
    /// The hosts that are separated from the quorum.
    pub minority: Vec<usize>,
    /// When each host last checked its reads under a lock.
    pub read_at: BTreeMap<usize, Mono>,
    checker: ReadChecker,
    /// By host and process number: the activity, and the time of the next step.
    applications: BTreeMap<(usize, u64), (Activity, Mono)>,
    grants_seen: usize,
}

impl Writers {
    pub fn new(cluster: Cluster) -> Writers {
        Writers {
            cluster,
            pause_max_ms: 500,
            write_chance: 0.7,
            minority: Vec::new(),
            read_at: BTreeMap::new(),
            checker: ReadChecker::default(),
            applications: BTreeMap::new(),
            grants_seen: 0,
        }
    }

    pub fn run_between(&mut self, low_ms: usize, high_ms: usize) {
        let until = self.cluster.world.now + between(&mut self.cluster.rng, low_ms, high_ms);
        while self.cluster.world.now < until && !self.cluster.has_failed() {
            self.step_applications();
            self.handle_grants();
            let next = self.applications.values().map(|(_, at)| *at).fold(until, Mono::min);
            let (check, seen) = (Rc::clone(&self.cluster.check), self.grants_seen);
            self.cluster.run_unless(next, || check.borrow().granted.len() > seen);
            self.handle_grants();
        }
    }

    /// Excuses the writes that `host` has not replicated, because it crashes or is separated from the quorum.
    pub fn excuse(&mut self, host: usize) {
        let mut others = self.cluster.living();
        others.retain(|other| !self.minority.contains(other));
        let excused = self.checker.excuse_unreplicated(&self.cluster.world, host, &others);
        self.cluster.figures.count("excused writes", excused);
    }

    /// Starts a graceful leave. A holder writes first, and leaves the release to its member.
    pub fn leave(&mut self, host: usize) {
        let process = (host, self.cluster.world.runs(host));
        if let Some((Activity::Holding { lock, request }, _)) = self.applications.get(&process).copied() {
            self.write(host, lock, request);
        }
        self.applications.insert(process, (Activity::Idle, Mono::FAR));
        self.cluster.leave(host);
    }

    fn step_applications(&mut self) {
        let world = &self.cluster.world;
        let now = world.now;
        self.applications.retain(|(host, run), _| world.is_up(*host) && world.runs(*host) == *run);
        for host in self.cluster.living() {
            let process = (host, self.cluster.world.runs(host));
            let (activity, at) = self.applications.get(&process).copied().unwrap_or((Activity::Idle, now));
            if at <= now {
                let (activity, wait) = self.step(host, activity);
                self.applications.insert(process, (activity, now + wait));
            }
        }
    }

    fn step(&mut self, host: usize, activity: Activity) -> (Activity, Duration) {
        if !self.cluster.runs(host) {
            return (activity, SYNC_POLL_INTERVAL);
        }
        match activity {
            Activity::Idle => {
                let lock = 1 + self.cluster.rng.below(LOCKS) as LockKey;
                match self.may_lock(host).then(|| self.cluster.lock(host, lock, LOCK_TIMEOUT)).flatten() {
                    Some(request) => (Activity::Waiting { lock, request }, LOCK_TIMEOUT),
                    None => (Activity::Idle, SYNC_POLL_INTERVAL),
                }
            }
            Activity::Waiting { request, .. } => {
                self.cluster.release(host, request);
                (Activity::Idle, Duration::ZERO)
            }
            Activity::Holding { lock, request } => {
                if self.cluster.rng.chance(self.write_chance) {
                    self.write(host, lock, request);
                }
                self.cluster.release(host, request);
                (Activity::Idle, between(&mut self.cluster.rng, 0, self.pause_max_ms))
            }
        }
    }

    fn may_lock(&self, host: usize) -> bool {
        let world = &self.cluster.world;
        world.gossip(host).is_some_and(|gossip| gossip.may_lock(world.clock(host)))
    }

    fn handle_grants(&mut self) {
        loop {
            let Some((_, host, granted)) = self.cluster.check.borrow().granted.get(self.grants_seen).copied()
            else {
                return;
            };
            self.grants_seen += 1;
            let process = (host, self.cluster.world.runs(host));
            if let Some((Activity::Waiting { lock, request }, _)) = self.applications.get(&process).copied()
                && request == granted
            {
                let (activity, wait) = self.read(host, lock, request);
                self.applications.insert(process, (activity, self.cluster.world.now + wait));
            }
        }
    }

    /// Checks what a new holder reads. Like `cluster.lock`, it returns the lock if its member is catching up.
    fn read(&mut self, host: usize, lock: LockKey, request: u64) -> (Activity, Duration) {
        if !self.may_lock(host) || !self.cluster.runs(host) {
            return (Activity::Waiting { lock, request }, Duration::ZERO);
        }
        if let Err(failure) = self.checker.check_holder(&self.cluster.world, host, lock) {
            self.cluster.check.borrow_mut().failure.get_or_insert(failure);
        }
        self.cluster.figures.count("checked holders", 1);
        self.read_at.insert(host, self.cluster.world.now);
        (Activity::Holding { lock, request }, between(&mut self.cluster.rng, 0, 30))
    }

    /// Increments the lock's counter, and sometimes writes or deletes other keys. The release must follow.
    fn write(&mut self, host: usize, lock: LockKey, request: u64) {
        let Cluster { world, rng, .. } = &mut self.cluster;
        let more = [0, 0, 0, 0, 1, 1, 1, 3, 3, 40][rng.below(10)];
        let writes = world.command(host, |gossip, now| {
            if !gossip.holds_lock(now, request) {
                return Vec::new();
            }
            let counter = format!("{lock}/counter");
            let stored = gossip.value(now, counter.as_bytes()).and_then(|bytes| bytes.try_into().ok());
            let count = (stored.map_or(0, u64::from_le_bytes) + 1).to_le_bytes();
            let others = (0..more).map(|_| {
                let value = rng.chance(0.8).then(|| count.repeat(if rng.chance(0.05) { 400 } else { 2 }));
                (format!("{lock}/{}", rng.below(KEYS)), value)
            });
            let apply = |(key, value): (String, Option<Vec<u8>>)| {
                let written = match &value {
                    Some(value) => gossip.set(now, key.as_bytes(), value.as_slice().into(), None).ok(),
                    None => gossip.delete(now, key.as_bytes()).ok().flatten(),
                };
                written.map(|written| Write { key, value, version: written.version })
            };
            [(counter, Some(count.to_vec()))].into_iter().chain(others).filter_map(apply).collect()
        });
        let writes = writes.unwrap_or_default();
        self.cluster.figures.count("writes", writes.len());
        self.checker.record_release(&self.cluster.world, host, lock, writes);
        if self.minority.contains(&host) {
            self.excuse(host);
        }
    }
}
