//! The applications on each member. They take the steps of `ts/coordination/lock.ts` and `lead.ts`, and all
//! compete for the same keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{LockKey, key_of};
use hearsay_proto::Event;
use hearsay_proto::entry::Version;
use hearsay_proto::time::Mono;

use crate::histories::atomic::grants::{Grants, Request};
use crate::histories::atomic::users::{Kind, Users};
use crate::world::World;

/// The default timeout of `cluster.lock`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// A candidate of `lead` has no timeout.
const LEAD_TIMEOUT: Duration = Duration::from_secs(86_400);
/// The mean pause between two calls of an application.
const PAUSE: Duration = Duration::from_millis(200);
/// A leader works for this long between two writes.
const LEADER_STEP: Duration = Duration::from_millis(100);
/// `lead` waits for this long before it is a candidate again.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Such a value does not fit in a datagram.
const LARGE_BYTES_MIN: usize = 2_000;
const LARGE_VALUE_BYTES: usize = 4_000;
const LARGE_VALUE_CHANCE: f64 = 0.05;
const IMPORTED_VALUES: usize = 1_000;
/// Reports are written at most once a second, and at this mean rate, which even the slow link carries.
const REPORT_BYTES_PER_SECOND: f64 = 10_000.0;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Operation {
    /// Takes a lock, writes and releases it.
    Lock,
    /// Becomes the leader of a task, writes and steps down.
    Election,
    /// Leads a task until the lock is lost. Each write is a success.
    Leader,
    /// Calls `state.update`.
    Update,
    /// Like [`Operation::Lock`], with a lock that the faulty member never requests.
    UnrelatedLock,
    /// Writes a large value under a lock that only the faulty member requests.
    Report,
}

impl Operation {
    /// The operations of all members.
    pub const SHARED: [Operation; 4] =
        [Operation::Lock, Operation::Election, Operation::Leader, Operation::Update];

    fn lock(self) -> LockKey {
        key_of(format!("{self:?}").as_bytes())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    Idle,
    Waiting { request: u64 },
    Holding { request: u64 },
    Updating { call: u64, since: Mono },
}

/// A write under a lock.
#[derive(Clone)]
pub struct Write {
    pub key: String,
    pub version: Version,
    pub is_large: bool,
}

/// A call that has succeeded, with what it wrote under its lock.
pub struct Success {
    pub operation: Operation,
    pub host: usize,
    pub writes: Vec<Write>,
}

pub struct Callers {
    pub users: Users,
    /// The hosts whose holders sometimes write a large value.
    pub large_writers: Vec<usize>,
    /// The next holder of [`Operation::Lock`] among these hosts imports 4 MB.
    pub importers: Vec<usize>,
    /// The size of the value that [`Operation::Report`] writes.
    pub report_bytes: usize,
    /// A host that has no memory for writes of its own.
    pub full: Option<usize>,
    /// The index of the key that all members update.
    pub updated_key: usize,
    /// Each application's activity, and the time of its next step.
    applications: BTreeMap<(usize, Operation), (Activity, Mono)>,
    /// The events that have not reached their event loops: host, request, and whether it was granted.
    answers: Vec<(usize, u64, bool)>,
    grants: Grants,
    /// When each event loop next reports that it runs (`L21`).
    attends_at: BTreeMap<usize, Mono>,
}

impl Callers {
    pub fn new(users: Users) -> Callers {
        Callers {
            users,
            large_writers: Vec::new(),
            importers: Vec::new(),
            report_bytes: 0,
            full: None,
            updated_key: 0,
            applications: BTreeMap::new(),
            answers: Vec::new(),
            grants: Grants::default(),
            attends_at: BTreeMap::new(),
        }
    }

    /// Starts an application, unless it runs.
    pub fn start(&mut self, host: usize, operation: Operation) {
        self.applications.entry((host, operation)).or_insert((Activity::Idle, self.users.world.now));
    }

    /// Cuts the pause of an application short.
    pub fn wake(&mut self, host: usize, operation: Operation) {
        if let Some((Activity::Idle, at)) = self.applications.get_mut(&(host, operation)) {
            *at = self.users.world.now;
        }
    }

    /// Stops all applications of a host, without releasing their locks.
    pub fn stop(&mut self, host: usize) {
        self.applications.retain(|(of, _), _| *of != host);
    }

    /// Whether a host has a valid lease for this operation, even if its event loop has not heard of the grant.
    pub fn holds(&self, host: usize, operation: Operation) -> bool {
        match self.applications.get(&(host, operation)) {
            Some((Activity::Waiting { request } | Activity::Holding { request }, _)) => {
                Request::new(&self.users.world, host, *request).is_held(&self.users.world)
            }
            _ => false,
        }
    }

    /// Whether a host has a valid lease for this operation, but its application has not been given the lock.
    pub fn is_withheld(&self, host: usize, operation: Operation) -> bool {
        matches!(self.applications.get(&(host, operation)), Some((Activity::Waiting { .. }, _)))
            && self.holds(host, operation)
    }

    /// Runs the cluster for this long, and then gives each running event loop a turn.
    pub fn run_for(&mut self, time: Duration) -> Vec<Success> {
        let Callers { users, answers, grants, .. } = self;
        let mut violation = None;
        users.run_observed(users.world.now + time, None, |world| {
            violation = violation.take().or(record_answers(world, answers, grants));
        });
        users.failure = users.failure.take().or(violation).or(users.world.checker.failures.first().cloned());
        self.deliver_answers();
        let now = self.users.world.now;
        let due =
            self.applications.iter().filter(|((host, _), (_, at))| *at <= now && self.users.runs(*host));
        let due = Vec::from_iter(due.map(|(application, (activity, _))| (*application, *activity)));
        let mut successes = Vec::new();
        for ((host, operation), activity) in due {
            self.attend(host);
            let (activity, wait) = self.step(host, operation, activity, &mut successes);
            self.applications.insert((host, operation), (activity, now + wait));
        }
        successes
    }

    fn attend(&mut self, host: usize) {
        let world = &mut self.users.world;
        if self.attends_at.get(&host).is_none_or(|at| *at <= world.now) {
            let every = world.command(host, |gossip, now| gossip.attend_locks(now)).unwrap_or_default();
            self.attends_at.insert(host, world.now + every);
        }
    }

    fn deliver_answers(&mut self) {
        let Callers { users, answers, applications, .. } = self;
        let delivered = Vec::from_iter(answers.extract_if(.., |(host, ..)| users.runs(*host)));
        for (host, request, is_granted) in delivered {
            let waits = |application: &(&(usize, Operation), &mut (Activity, Mono))| {
                application.0.0 == host && application.1.0 == Activity::Waiting { request }
            };
            let Some(((_, operation), state)) = applications.iter_mut().find(waits) else { continue };
            let world = &mut users.world;
            *state = if is_granted && may_lock(world, host) {
                world.command(host, |gossip, _| gossip.begin_hold(request));
                let leads = matches!(operation, Operation::Election | Operation::Leader);
                let work = if leads { LEADER_STEP } else { Duration::from_millis(5) };
                (Activity::Holding { request }, world.now + work)
            } else {
                world.command(host, |gossip, now| gossip.unlock(now, request));
                (Activity::Idle, world.now)
            };
        }
    }

    /// Returns the application's next activity, and the time until its next step.
    fn step(
        &mut self,
        host: usize,
        operation: Operation,
        activity: Activity,
        successes: &mut Vec<Success>,
    ) -> (Activity, Duration) {
        match activity {
            Activity::Idle => (self.call(host, operation), Duration::ZERO),
            Activity::Waiting { .. } => (activity, LEADER_STEP),
            Activity::Updating { call, .. } if self.users.calls.contains_key(&call) => {
                (activity, Duration::ZERO)
            }
            Activity::Updating { since, .. } => {
                if self.users.resolved_at.iter().any(|((caller, _), at)| *caller == host && *at >= since) {
                    successes.push(Success { operation, host, writes: Vec::new() });
                }
                (Activity::Idle, self.pause_after(operation))
            }
            Activity::Holding { request } => {
                if self.holds(host, operation) {
                    successes.push(Success { operation, host, writes: self.write(host, operation) });
                    if operation == Operation::Leader {
                        return (activity, LEADER_STEP);
                    }
                }
                self.users.world.command(host, |gossip, now| gossip.unlock(now, request));
                (Activity::Idle, self.pause_after(operation))
            }
        }
    }

    fn pause_after(&mut self, operation: Operation) -> Duration {
        match operation {
            Operation::Election | Operation::Leader => RESTART_DELAY,
            Operation::Report => {
                Duration::from_secs_f64((self.report_bytes as f64 / REPORT_BYTES_PER_SECOND).max(1.0))
            }
            _ => self.users.rng.jitter(PAUSE, 0.4),
        }
    }

    /// Makes the application's call, unless its member is catching up.
    fn call(&mut self, host: usize, operation: Operation) -> Activity {
        if !may_lock(&self.users.world, host) {
            return Activity::Idle;
        }
        let timeout = match operation {
            Operation::Update => {
                let call = self.users.call(host, self.updated_key, Kind::Change);
                return Activity::Updating { call, since: self.users.world.now };
            }
            Operation::Lock | Operation::UnrelatedLock | Operation::Report => LOCK_TIMEOUT,
            Operation::Election | Operation::Leader => LEAD_TIMEOUT,
        };
        let world = &mut self.users.world;
        let request = world.command(host, |gossip, now| gossip.lock(now, operation.lock(), timeout).ok());
        let Some(request) = request.flatten() else { return Activity::Idle };
        self.grants.record_request(Request::new(world, host, request), operation.lock());
        Activity::Waiting { request }
    }

    /// Overwrites the operation's own key, and sometimes writes further keys.
    fn write(&mut self, host: usize, operation: Operation) -> Vec<Write> {
        if self.full == Some(host) {
            return Vec::new();
        }
        let Users { world, rng, .. } = &mut self.users;
        let bytes = if operation == Operation::Report { self.report_bytes } else { 8 };
        let mut sizes = vec![(format!("{operation:?}"), bytes)];
        if rng.chance(0.2) {
            sizes.push((format!("{operation:?}/{}", rng.below(1_000)), 40));
        }
        if self.large_writers.contains(&host) && rng.chance(LARGE_VALUE_CHANCE) {
            sizes.push((format!("{operation:?}/large/{}", rng.below(20)), LARGE_VALUE_BYTES));
        }
        if operation == Operation::Lock && self.importers.contains(&host) {
            self.importers.clear();
            sizes.extend((0..IMPORTED_VALUES).map(|n| (format!("import/{n}"), LARGE_VALUE_BYTES)));
        }
        let writes = world.command(host, |gossip, now| {
            let set = |(key, bytes): (String, usize)| {
                let mut value = vec![0; bytes];
                rng.fill(&mut value);
                let version = gossip.set(now, key.as_bytes(), Arc::from(value), None).ok()?.version;
                Some(Write { key, version, is_large: bytes >= LARGE_BYTES_MIN })
            };
            sizes.into_iter().filter_map(set).collect()
        });
        writes.unwrap_or_default()
    }
}

fn may_lock(world: &World, host: usize) -> bool {
    world.gossip(host).is_some_and(|gossip| gossip.may_lock(world.clock(host)))
}

/// Queues the new grants and refusals for their event loops. Returns the first grant that breaks mutual exclusion.
fn record_answers(
    world: &World,
    answers: &mut Vec<(usize, u64, bool)>,
    grants: &mut Grants,
) -> Option<String> {
    let mut violation = None;
    for (_, host, event) in &world.lock_events {
        match *event {
            Event::LockGranted { request, token } => {
                violation = violation.or(grants.check(world, Request::new(world, *host, request), token));
                answers.push((*host, request, true));
            }
            Event::LockRefused { request, .. } => answers.push((*host, request, false)),
            _ => {}
        }
    }
    violation
}
