//! Plays one history: measures the usual rates, injects the fault, measures again, and heals it.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::time::Mono;

use super::callers::{Callers, Operation, Success};
use super::exceptions::{FaultyHolder, exception, expected_rate};
use super::meter::Meter;
use super::plan::{Failover, Fault, LargeWriters, Plan, Role};
use crate::histories::Figures;
use crate::histories::atomic::users::Users;

/// The event loops take a turn at this interval.
const TICK: Duration = Duration::from_millis(5);
const USUAL_TIME: Duration = Duration::from_secs(10);
/// The import comes after the first delay, so that it cannot hide in it.
const IMPORT_AFTER: Duration = Duration::from_secs(20);
/// The failover follows a report at this time, after the first delay and one whole window of the goal.
const LAST_REPORT_AFTER: Duration = Duration::from_secs(26);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// After the fault, every member must succeed again within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
const SLOW_BYTES_PER_SECOND: f64 = 125_000.0;
pub const FAR_ROUND_TRIP: Duration = Duration::from_millis(150);

/// The progress of one operation on one healthy member, or on all members for [`Operation::Leader`].
#[derive(Default)]
pub struct Measurement {
    pub usual: Meter,
    /// During the whole fault.
    pub actual: Meter,
    /// Since the fault or the failover, without the time that an exception covers.
    pub checked: Meter,
}

pub type Measurements = BTreeMap<(Operation, usize), Measurement>;

pub struct Outcome {
    pub measurements: Measurements,
    pub figures: Figures,
    pub failure: Option<String>,
}

pub struct History {
    pub plan: Plan,
    pub callers: Callers,
    pub faulty: usize,
    /// The other end of a failed link.
    pub peer: usize,
    pub holder: FaultyHolder,
    /// The coordinator that has gone away, and when.
    departed: Option<(usize, Mono)>,
    fault_began_at: Mono,
    measurements: Measurements,
    excused: BTreeMap<&'static str, Duration>,
}

pub fn run(seed: u64, plan: &Plan, trace: Option<usize>) -> Outcome {
    let mut history = History::new(seed, plan);
    let result = history.play(trace);
    let mut figures = std::mem::take(&mut history.callers.users.figures);
    history.excused.iter().for_each(|(name, time)| figures.count(name, time.as_secs() as usize));
    Outcome { measurements: history.measurements, figures, failure: result.err() }
}

impl History {
    fn new(seed: u64, plan: &Plan) -> History {
        let mut users = Users::new(seed, plan.members, 0, Config::lan());
        users.checks_grants = true;
        users.world.checker.audit_every_steps(20_000);
        let last = plan.members - 1;
        let mut config = Config::lan();
        config.locks.declines_to_vote = plan.role == Role::NonVoter;
        users.world.configure(last, config);
        let hosts = Vec::from_iter(0..plan.members);
        hosts.iter().for_each(|host| users.world.start(*host, &hosts));
        History {
            plan: *plan,
            callers: Callers::new(users),
            faulty: last,
            peer: 0,
            holder: FaultyHolder::default(),
            departed: None,
            fault_began_at: Mono::FAR,
            measurements: Measurements::new(),
            excused: BTreeMap::new(),
        }
    }

    fn play(&mut self, trace: Option<usize>) -> Result<(), String> {
        self.choose_faulty_member()?;
        self.start_applications()?;
        self.measure_usual_rates()?;
        if let Some(host) = trace {
            println!("m{} is faulty, and its peer is m{}: {:?}", self.faulty, self.peer, self.plan);
            self.callers.users.world.watch(host);
        }
        self.inject_fault();
        self.measure_fault()?;
        self.check_progress()?;
        self.heal();
        self.check_recovery()
    }

    pub fn healthy(&self) -> impl Iterator<Item = usize> + use<> {
        let (faulty, departed) = (self.faulty, self.departed.map(|(host, _)| host));
        (0..self.plan.members).filter(move |host| *host != faulty && Some(*host) != departed)
    }

    /// The coordinator of the newest term that a healthy member knows.
    pub fn coordinator(&self) -> Option<usize> {
        let world = &self.callers.users.world;
        let terms = self.healthy().filter_map(|host| world.gossip(host)?.locks_term());
        let id = terms.max_by_key(|term| term.number)?.coordinator;
        world.members().find(|(_, gossip)| gossip.id() == id).map(|(host, _)| host)
    }

    pub fn fault_age(&self) -> Duration {
        self.callers.users.world.now.since(self.fault_began_at)
    }

    pub fn failover_age(&self) -> Option<Duration> {
        self.departed.map(|(_, at)| self.callers.users.world.now.since(at))
    }

    /// Whether a flapping link is down now.
    pub fn is_link_down(&self) -> bool {
        let (down, up) = self.plan.flap;
        self.fault_age().as_millis() % (down + up).as_millis() < down.as_millis()
    }

    fn tick(&mut self) -> Result<Vec<Success>, String> {
        let successes = self.callers.run_for(TICK);
        self.callers.users.failure.clone().map_or(Ok(successes), Err)
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        (0..time.div_duration_f64(TICK) as usize).try_for_each(|_| self.tick().map(drop))
    }

    /// Lets the voters form, and finds a member in the planned role.
    fn choose_faulty_member(&mut self) -> Result<(), String> {
        let Plan { members, role, is_peer_coordinator, .. } = self.plan;
        let users = &mut self.callers.users;
        users.run_for(Duration::from_secs(5));
        users.update(0, 0, Duration::from_secs(15));
        let coordinator = users.coordinator().ok_or("no coordinator was elected")?;
        let other = (coordinator + 1 + users.rng.below(members - 1)) % members;
        let faulty = match role {
            Role::Coordinator => coordinator,
            Role::Voter => other,
            Role::NonVoter => members - 1,
        };
        let rest = Vec::from_iter((0..members).filter(|host| ![faulty, coordinator].contains(host)));
        let is_peer_coordinator = is_peer_coordinator && faulty != coordinator;
        self.peer = if is_peer_coordinator { coordinator } else { rest[users.rng.below(rest.len())] };
        self.faulty = faulty;
        let voters = users.world.gossip(faulty).and_then(|g| Some((g.id(), &g.locks_term()?.voters)));
        match voters {
            Some((id, voters)) if voters.contains(&id) != (role == Role::NonVoter) => Ok(()),
            _ => Err(format!("host {faulty} does not have its role among {voters:?}")),
        }
    }

    fn start_applications(&mut self) -> Result<(), String> {
        self.callers.large_writers = match self.plan.large_writers {
            LargeWriters::None => Vec::new(),
            LargeWriters::Healthy => self.healthy().collect(),
            LargeWriters::All => (0..self.plan.members).collect(),
        };
        let leader = if self.plan.faulty_leads { self.faulty } else { self.peer };
        self.callers.start(leader, Operation::Leader);
        self.run_for(Duration::from_secs(1))?;
        for host in 0..self.plan.members {
            Operation::SHARED.into_iter().for_each(|operation| self.callers.start(host, operation));
        }
        self.healthy().for_each(|host| self.callers.start(host, Operation::UnrelatedLock));
        let warm_up = Duration::from_secs(1) + self.callers.users.rng.up_to(Duration::from_secs(2));
        self.run_for(warm_up)
    }

    fn measure_usual_rates(&mut self) -> Result<(), String> {
        for operation in Operation::SHARED.into_iter().chain([Operation::UnrelatedLock]) {
            let hosts = self.healthy().take(if operation == Operation::Leader { 1 } else { usize::MAX });
            self.measurements.extend(hosts.map(|host| ((operation, host), Measurement::default())));
        }
        let until = self.callers.users.world.now + USUAL_TIME;
        while self.callers.users.world.now < until {
            let successes = self.tick()?;
            for (&(operation, host), measurement) in &mut self.measurements {
                measurement.usual.record(TICK, count(&successes, operation, host));
            }
        }
        match self.measurements.iter().find(|(_, measurement)| measurement.usual.rate() < 0.5) {
            Some((what, _)) => Err(format!("{what:?} makes no progress without a fault")),
            None => Ok(()),
        }
    }

    fn inject_fault(&mut self) {
        let (faulty, peer) = (self.faulty, self.peer);
        let Users { world, full, .. } = &mut self.callers.users;
        self.fault_began_at = world.now;
        let network = &mut world.network;
        match self.plan.fault {
            Fault::Deaf => network.deafen(faulty),
            Fault::Mute => network.mute(faulty),
            Fault::Cut => [(faulty, peer), (peer, faulty)].into_iter().for_each(|(a, b)| network.cut(a, b)),
            Fault::DeafToPeer => network.cut(peer, faulty),
            Fault::MuteToPeer => network.cut(faulty, peer),
            Fault::NoTcp => world.block_state_streams(faulty),
            Fault::Slow => {
                network.limit_uplink(faulty, SLOW_BYTES_PER_SECOND);
                network.limit_downlink(faulty, SLOW_BYTES_PER_SECOND);
            }
            Fault::Far => {
                network
                    .set_regions(&[Duration::ZERO, FAR_ROUND_TRIP / 2], |host| usize::from(host == faulty));
            }
            Fault::Flapping => {}
            Fault::Full => {
                full.insert(faulty);
                world.command(faulty, |gossip, _| gossip.set_memory_exhausted(true));
                // A full store still accepts a new value of the same size, so the updates move to a new key.
                (self.callers.full, self.callers.updated_key) = (Some(faulty), 1);
            }
            Fault::Frozen => world.pause(faulty),
            Fault::Blocked => world.set_busy(faulty, true),
        }
    }

    fn measure_fault(&mut self) -> Result<(), String> {
        if let Some(bytes) = self.plan.report_bytes {
            self.callers.report_bytes = bytes;
            self.callers.start(self.faulty, Operation::Report);
        }
        self.measure_until(IMPORT_AFTER)?;
        if self.plan.has_import {
            self.callers.importers = self.healthy().collect();
        }
        if let Some(failover) = self.plan.failover {
            self.measure_until(LAST_REPORT_AFTER)?;
            self.callers.wake(self.faulty, Operation::Report);
            self.measure_until(LAST_REPORT_AFTER + failover.after_report)?;
            self.fail_over(failover)?;
        }
        self.measure_until(self.plan.fault_time())
    }

    /// Removes the coordinator, unless that would end the fault. The goal then applies anew.
    fn fail_over(&mut self, failover: Failover) -> Result<(), String> {
        let Some(host) = self.coordinator().filter(|host| *host != self.faulty) else { return Ok(()) };
        self.check_progress()?;
        self.measurements.retain(|(operation, of), _| *of != host || *operation == Operation::Leader);
        self.measurements.values_mut().for_each(|measurement| measurement.checked = Meter::default());
        self.holder.record_failover();
        self.callers.stop(host);
        let Users { world, figures, .. } = &mut self.callers.users;
        if failover.is_graceful {
            world.leave(host, LEAVE_TIMEOUT)
        } else {
            world.crash(host)
        }
        figures.count("failovers", 1);
        self.departed = Some((host, world.now));
        Ok(())
    }

    fn measure_until(&mut self, fault_age: Duration) -> Result<(), String> {
        while self.fault_age() < fault_age {
            if self.plan.fault == Fault::Flapping {
                let (faulty, is_down) = (self.faulty, self.is_link_down());
                self.callers.users.world.network.partition(|host| u32::from(is_down && host == faulty));
            }
            let successes = self.tick()?;
            self.holder.record(&self.callers, self.faulty, TICK, &successes);
            self.record_tick(&successes);
        }
        Ok(())
    }

    fn record_tick(&mut self, successes: &[Success]) {
        let mut measurements = std::mem::take(&mut self.measurements);
        for (&(operation, host), measurement) in &mut measurements {
            let count = count(successes, operation, host);
            measurement.actual.record(TICK, count);
            match exception(self, operation, host) {
                Some(name) => *self.excused.entry(name).or_default() += TICK,
                None => measurement.checked.record(TICK, count),
            }
        }
        self.measurements = measurements;
    }

    fn check_progress(&self) -> Result<(), String> {
        let missed = self.measurements.iter().filter_map(|((operation, host), measurement)| {
            let why =
                measurement.checked.check(expected_rate(self, *operation, measurement.usual.rate())).err()?;
            Some(format!("{operation:?} on host {host}: {why}"))
        });
        let missed = Vec::from_iter(missed.take(3)).join("; ");
        let when = if self.departed.is_some() { " after the failover" } else { "" };
        if missed.is_empty() { Ok(()) } else { Err(format!("beside host {}{when}: {missed}", self.faulty)) }
    }

    fn heal(&mut self) {
        let (faulty, world) = (self.faulty, &mut self.callers.users.world);
        world.network.heal();
        world.network.without_streams.clear();
        world.network.limit_uplink(faulty, 0.0);
        world.network.limit_downlink(faulty, 0.0);
        world.network.set_regions(&[Duration::ZERO], |_| 0);
        world.set_busy(faulty, false);
        world.resume(faulty);
        world.command(faulty, |gossip, _| gossip.set_memory_exhausted(false));
        self.callers.users.resumed = Some((faulty, world.now));
        self.callers.full = None;
    }

    /// Checks that no member stays excluded, whatever it paid during the fault.
    fn check_recovery(&mut self) -> Result<(), String> {
        let operations = [Operation::Lock, Operation::Election, Operation::Update];
        let hosts = self.healthy().chain([self.faulty]);
        let mut missing =
            Vec::from_iter(hosts.flat_map(|host| operations.map(|operation| (operation, host))));
        while !missing.is_empty() {
            if self.fault_age() > self.plan.fault_time() + RECOVERY_MAX {
                return Err(format!("no success after the fault of host {}: {missing:?}", self.faulty));
            }
            let successes = self.tick()?;
            missing.retain(|(operation, host)| count(&successes, *operation, *host) == 0);
        }
        Ok(())
    }
}

/// The successes of a host. A task needs one working leader, so those of a leader count on whichever host it runs.
fn count(successes: &[Success], operation: Operation, host: usize) -> usize {
    let counts = |success: &&Success| success.host == host || operation == Operation::Leader;
    successes.iter().filter(|success| success.operation == operation).filter(counts).count()
}
