//! Applications that read and write the state under locks, as `cluster.lock` lets them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use hearsay_locks::types::LockKey;
use hearsay_proto::time::Mono;

use super::cluster::{Cluster, between};
use super::reads::{ReadChecker, Write};

const LOCKS: usize = 2;
/// The lock under which a member leads, while it also takes the other locks.
const LEADER_LOCK: LockKey = LOCKS as LockKey + 1;
const LEADERSHIP_MAX_MS: usize = 1_500;
/// The number of keys under each lock. Most of them keep their value through a whole partition.
const KEYS: usize = 600;
const LOCK_TIMEOUT: Duration = Duration::from_secs(4);
/// How often an application checks whether its member may lock again.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The two applications of a process. Their holds nest and overlap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Caller,
    Leader,
}

const ROLES: [Role; 2] = [Role::Caller, Role::Leader];

/// A host, the number of its process, and a role.
type Application = (usize, u64, Role);

/// What an application does until its next step.
#[derive(Clone, Copy)]
enum Activity {
    Idle,
    Waiting { lock: LockKey, request: u64 },
    Holding { lock: LockKey, request: u64 },
}

/// A cluster with the applications of [`ROLES`] on each member.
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
    /// The activity of each application, and the time of the next step.
    applications: BTreeMap<Application, (Activity, Mono)>,
    /// For each application that holds a lock: all that its process has written since the grant.
    unreleased: BTreeMap<Application, Vec<Write>>,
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
            unreleased: BTreeMap::new(),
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
        for role in ROLES {
            let application = self.application(host, role);
            let before = self.applications.insert(application, (Activity::Idle, Mono::FAR));
            if let Some((Activity::Holding { lock, request }, _)) = before {
                self.write(host, lock, request);
                self.record_release(host, role, lock, request);
            }
        }
        self.cluster.leave(host);
    }

    fn application(&self, host: usize, role: Role) -> Application {
        (host, self.cluster.world.runs(host), role)
    }

    fn step_applications(&mut self) {
        let world = &self.cluster.world;
        let now = world.now;
        self.applications.retain(|(host, run, _), _| world.is_up(*host) && world.runs(*host) == *run);
        for (host, role) in self.cluster.living().into_iter().flat_map(|host| ROLES.map(|role| (host, role)))
        {
            let application = self.application(host, role);
            let (activity, at) =
                self.applications.get(&application).copied().unwrap_or((Activity::Idle, now));
            if at <= now {
                let (activity, wait) = self.step(host, role, activity);
                self.applications.insert(application, (activity, now + wait));
            }
        }
    }

    fn step(&mut self, host: usize, role: Role, activity: Activity) -> (Activity, Duration) {
        if !self.cluster.runs(host) {
            return (activity, SYNC_POLL_INTERVAL);
        }
        match activity {
            Activity::Idle => {
                let lock = match role {
                    Role::Caller => 1 + self.cluster.rng.below(LOCKS) as LockKey,
                    Role::Leader => LEADER_LOCK,
                };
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
                self.record_release(host, role, lock, request);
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
            for role in ROLES {
                let application = self.application(host, role);
                if let Some((Activity::Waiting { lock, request }, _)) =
                    self.applications.get(&application).copied()
                    && request == granted
                {
                    let (activity, wait) = self.read(host, role, lock, request);
                    self.applications.insert(application, (activity, self.cluster.world.now + wait));
                }
            }
        }
    }

    /// Checks what a new holder reads. Like `cluster.lock`, it returns the lock if its member is catching up.
    fn read(&mut self, host: usize, role: Role, lock: LockKey, request: u64) -> (Activity, Duration) {
        if !self.may_lock(host) || !self.cluster.runs(host) {
            return (Activity::Waiting { lock, request }, Duration::ZERO);
        }
        if let Err(failure) = self.checker.check_holder(&self.cluster.world, host, lock) {
            self.cluster.check.borrow_mut().failure.get_or_insert(failure);
        }
        self.cluster.figures.count("checked holders", 1);
        self.unreleased.insert(self.application(host, role), Vec::new());
        let hold_max_ms = match role {
            Role::Caller => {
                self.read_at.insert(host, self.cluster.world.now);
                30
            }
            Role::Leader => {
                self.write(host, lock, request);
                LEADERSHIP_MAX_MS
            }
        };
        (Activity::Holding { lock, request }, between(&mut self.cluster.rng, 0, hold_max_ms))
    }

    /// Increments the lock's counter, and sometimes writes or deletes other keys.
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
        let mut holds = 0;
        for role in ROLES {
            let application = self.application(host, role);
            if let Some(unreleased) = self.unreleased.get_mut(&application) {
                unreleased.extend_from_slice(&writes);
                holds += 1;
            }
        }
        self.cluster.figures.count("writes under two locks", if holds > 1 { writes.len() } else { 0 });
    }

    /// Requires the writes of a hold for the next holders, unless the lock is lost. The release must follow.
    fn record_release(&mut self, host: usize, role: Role, lock: LockKey, request: u64) {
        let application = self.application(host, role);
        let writes = self.unreleased.remove(&application).unwrap_or_default();
        let world = &self.cluster.world;
        if world.gossip(host).is_some_and(|gossip| gossip.holds_lock(world.clock(host), request)) {
            self.checker.record_release(world, host, lock, writes);
        }
        if self.minority.contains(&host) {
            self.excuse(host);
        }
    }
}
