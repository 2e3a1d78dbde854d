//! Runs the application on all members, applies faults, and passes what happens to the checks.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Event, Gossip};

use super::assumptions::{Assumptions, Excuse, REPAIRS_WITHIN};
use super::availability::{Availability, Feature, RECOVERS_WITHIN};
use super::health::{Code, Health};
use super::holders::Holders;
use super::writers::Writers;
use super::{Application, Rule};
use crate::fault::Fault;
use crate::histories::Figures;
use crate::histories::atomic::users::{KEYS, Kind, Users};
use crate::histories::messages::{self, Talk};
use crate::histories::operator::Operator;
use crate::histories::swarm::{Case, DISK_LATENCY, WHOLE_WITHIN, check, converge};
use crate::network::Loss;
use crate::world::World;

/// The application acts this often.
const TICK: Duration = Duration::from_millis(50);
/// Health and availability are checked each second.
const TICKS_PER_CHECK: u64 = 20;
/// The coordinator resolves lost seeds every 250 ms, and the other members together as often (`L17`).
const TICKS_PER_LOOKUP: u64 = 5;
/// Calls that a member starts each second.
const UPDATE_RATE: f64 = 0.5;
const MESSAGE_RATE: f64 = 1.0;
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Members that start together report no problem after this time.
const STARTS_WITHIN: Duration = Duration::from_secs(15);
/// An operator follows the remedy of `no-lock-quorum` at most this often.
const REMEDIES_MAX: usize = 3;

/// The application's code on all members, apart from the callers of `update`, which own the world.
struct Workloads {
    talk: Talk,
    holders: Holders,
    writers: Writers,
    health: Health,
    availability: Availability,
}

impl Workloads {
    /// Handles the events of the world. The lock events stay there for the callers of `update`.
    fn observe(&mut self, world: &mut World, may_have_rival: bool) {
        let mut read = 0;
        while let Some(heard) = world.lock_events.get(read).cloned() {
            if matches!(heard.2, Event::LeaveEnded) {
                world.lock_events.remove(read);
                world.flush(heard.1);
                self.record_exit(world, heard.1, false);
                world.end_in_order(heard.1);
            } else {
                self.holders.hear(world, &heard, may_have_rival);
                read += 1;
            }
        }
    }

    fn hear_messages(&mut self, world: &mut World) {
        for (at, host, event) in &world.message_events {
            if matches!(event, Event::BroadcastReceived { .. }) {
                self.availability.record_success(*host as usize, Feature::Messages, *at);
            }
        }
        self.talk.hear(world);
    }

    fn record_exit(&mut self, world: &mut World, host: usize, is_killed: bool) {
        self.hear_messages(world);
        self.talk.record_exit(world, host, is_killed);
        self.holders.record_exit(host);
        self.writers.record_exit(host);
        self.health.forget(host);
        self.availability.suspend(host);
    }
}

pub struct History<'a> {
    application: &'a Application,
    config: Config,
    has_disks: bool,
    users: Users,
    workloads: Workloads,
    assumptions: Assumptions,
    /// The latest call of `update` by host and key.
    calls: BTreeMap<(usize, usize), u64>,
    ticks: u64,
    has_faults: bool,
    /// Whether new processes start without the application's limit.
    is_limit_raised: bool,
    figures: Figures,
}

impl<'a> History<'a> {
    /// A history whose hosts are all down. With `traced`, it prints each step, and the datagrams of that host
    /// if it exists.
    pub fn new(case: &Case, application: &'a Application, traced: Option<usize>) -> History<'a> {
        let mut users = Users::new(case.seed, case.members, 0, case.config());
        users.trace = traced.is_some();
        let world = &mut users.world;
        traced.into_iter().filter(|host| *host < case.members).for_each(|host| world.watch(host));
        world.random_names = application.has_new_addresses;
        world.checker.audit_every_steps(20_000);
        if case.disks {
            world.add_disks(DISK_LATENCY);
        }
        match application.without {
            Some(Rule::Update(rule)) => users.without = Some(rule),
            Some(Rule::Messages(rule)) => users.world.broken = Some(rule),
            _ => {}
        }
        History {
            application,
            config: case.config(),
            has_disks: case.disks,
            users,
            workloads: Workloads {
                talk: Talk::new(case.seed, Rng::from_number(case.seed ^ 0x7461_6c6b), false),
                holders: Holders::new(case.seed),
                writers: Writers::new(case.seed, application),
                health: Health::default(),
                availability: Availability::default(),
            },
            assumptions: Assumptions::new(application, case.members, case.disks),
            calls: BTreeMap::new(),
            ticks: 0,
            has_faults: false,
            is_limit_raised: false,
            figures: Figures::default(),
        }
    }

    fn now(&self) -> Mono {
        self.users.world.now
    }

    fn hosts(&self) -> std::ops::Range<usize> {
        0..self.users.world.hosts.len()
    }

    fn has_limit(&self, host: usize) -> bool {
        !self.is_limit_raised
            && self.application.limit.is_some_and(|limit| limit.host.is_none_or(|of| of == host))
    }

    /// Applies a fault of the schedule.
    pub fn inject(&mut self, fault: &Fault) -> Result<(), String> {
        self.users.note(|| format!("FAULT {fault:?}"));
        self.has_faults = true;
        self.apply(fault)
    }

    pub fn apply(&mut self, fault: &Fault) -> Result<(), String> {
        let host = fault.hosts().first().copied().unwrap_or(0);
        let (is_running, was_active) = (self.assumptions.is_running(host), self.assumptions.is_active(host));
        match fault {
            // A process that cannot handle the signal is killed.
            Fault::Leave { .. } if !was_active => return self.apply(&Fault::Crash { host }),
            Fault::Start { .. } if is_running => return Ok(()),
            Fault::Crash { .. } | Fault::Vanish { .. } | Fault::Stall { .. } | Fault::EventLoop { .. }
                if !is_running =>
            {
                return Ok(());
            }
            _ => {}
        }
        self.assumptions.apply(self.now(), fault, self.has_limit(host));
        let (world, workloads) = (&mut self.users.world, &mut self.workloads);
        workloads.hear_messages(world);
        match (is_running && self.assumptions.is_running(host), was_active, self.assumptions.is_active(host))
        {
            (true, true, false) => {
                workloads.holders.check.paused(host, true);
                workloads.talk.record_awake(host, Mono::FAR);
                workloads.availability.suspend(host);
            }
            (true, false, true) => {
                workloads.holders.record_resume(world, host);
                workloads.talk.record_awake(host, world.now);
            }
            _ => {}
        }
        match fault {
            Fault::Start { .. } => self.start(host),
            Fault::Leave { .. } => {
                workloads.talk.record_awake(host, Mono::FAR);
                world.leave(host, LEAVE_TIMEOUT);
            }
            Fault::Crash { .. } | Fault::Vanish { .. } => {
                workloads.record_exit(world, host, true);
                world.apply(fault);
            }
            _ => world.apply(fault),
        }
        self.users.full.extend(self.hosts().filter(|host| self.assumptions.may_be_full(*host)));
        self.run_calls(self.now())
    }

    fn start(&mut self, host: usize) {
        let config = self.application.config(self.config.clone(), host, self.has_limit(host));
        let seeds: Vec<usize> = self.hosts().take(self.application.seeds).collect();
        let world = &mut self.users.world;
        if world.is_up(host) {
            // Its predecessor has not finished leaving.
            world.flush(host);
            self.workloads.record_exit(world, host, true);
            world.crash(host);
        }
        let is_first = world.hosts.iter().enumerate().all(|(host, _)| world.runs(host) == 0);
        let is_empty = is_first || !self.has_disks && world.up().next().is_none();
        if self.application.has_new_addresses && world.runs(host) > 0 {
            world.move_address(host);
        }
        world.configure(host, config);
        self.workloads.talk.start(world, host, &seeds);
        if is_empty {
            self.workloads.writers.populate(world, host);
            self.users.forget_updates();
            self.assumptions.withdraw(Excuse::LostState);
        }
    }

    /// Runs the members and the pending calls, and checks the safety of locks and updates.
    fn run_calls(&mut self, until: Mono) -> Result<(), String> {
        let has_rival = self.assumptions.has(Excuse::SecondGroup);
        loop {
            self.users.run_observed(until, None, |world| self.workloads.observe(world, has_rival));
            let Some(why) = self.users.failure.take() else { break };
            let is_about_groups = why.contains("grants locks beside group");
            if why.contains("whose voters its founders knew") {
                return Err(format!("one group of voters: {why}"));
            }
            if !has_rival && (is_about_groups || !self.assumptions.has(Excuse::LostState)) {
                return Err(format!(
                    "{}: {why}",
                    if is_about_groups { "one group of voters" } else { "atomic update" }
                ));
            }
            self.figures.count("excused violations", 1);
        }
        match &self.workloads.holders.check.failure {
            Some(why) => Err(format!("mutual exclusion and fencing tokens: {why}")),
            None => check(&self.users.world).map_err(|why| format!("invariant: {why}")),
        }
    }

    pub fn run_to_ms(&mut self, at_ms: u64) -> Result<(), String> {
        self.run_to(Mono(0) + Duration::from_millis(at_ms))
    }

    /// Runs under load.
    fn run_to(&mut self, until: Mono) -> Result<(), String> {
        loop {
            let tick_at = Mono((self.ticks + 1) * TICK.as_nanos() as u64);
            self.run_calls(tick_at.min(until))?;
            if tick_at > until {
                return Ok(());
            }
            self.ticks += 1;
            self.tick()?;
        }
    }

    /// Runs under load until `done`. Returns false if that takes longer than `most`.
    fn run_until(&mut self, most: Duration, done: impl Fn(&History<'_>) -> bool) -> Result<bool, String> {
        let until = self.now() + most;
        while !done(self) && self.now() < until {
            self.run_to(self.now() + Duration::from_secs(1))?;
        }
        Ok(done(self))
    }

    fn tick(&mut self) -> Result<(), String> {
        self.workloads.hear_messages(&mut self.users.world);
        if let Some(why) = self.workloads.talk.poll(&mut self.users.world) {
            return Err(format!("messaging: {why}"));
        }
        for host in self.hosts() {
            if self.assumptions.is_active(host) {
                self.act(host);
                // A release must reach the checker before the grant that it causes.
                self.run_calls(self.now())?;
            }
            self.look_up_seeds(host);
        }
        if self.ticks.is_multiple_of(TICKS_PER_CHECK) { self.check_members() } else { Ok(()) }
    }

    fn act(&mut self, host: usize) {
        let (seconds, users) = (TICK.as_secs_f64(), &mut self.users);
        let share = seconds / users.world.hosts.len() as f64;
        self.workloads.writers.act(&mut users.world, host, share);
        self.workloads.holders.act(&mut users.world, host);
        if users.rng.chance(MESSAGE_RATE * seconds) {
            self.workloads.hear_messages(&mut users.world);
            self.workloads.talk.talk(&mut users.world, host);
        }
        if users.rng.chance(UPDATE_RATE * seconds / 4.0)
            && users.calls.values().filter(|call| call.host == host).count() < 3
        {
            let (key, work) = (users.rng.below(KEYS.len()), users.rng.below(3_000));
            users.call(host, key, Kind::Fenced(Duration::from_millis(work as u64)));
        }
        for key in 0..KEYS.len() {
            let is_pending = self.calls.get(&(host, key)).is_some_and(|call| users.calls.contains_key(call));
            if !is_pending && users.rng.chance(UPDATE_RATE * seconds) {
                let kind = [Kind::Delete, Kind::Read, Kind::Read].get(users.rng.below(12)).copied();
                self.calls.insert((host, key), users.call(host, key, kind.unwrap_or(Kind::Change)));
            }
        }
    }

    /// Resolves the seeds often while none of them is live, as the runtime does.
    fn look_up_seeds(&mut self, host: usize) {
        let Some(gossip) = self.users.world.gossip(host) else { return };
        if self.ticks.is_multiple_of(TICKS_PER_LOOKUP) && gossip.has_lost_seeds() {
            let is_keeper = gossip.locks_term().is_some_and(|term| term.coordinator == gossip.id());
            if is_keeper || self.users.rng.chance(2.0 / gossip.live_count() as f64) {
                self.users.world.refresh_seeds(host);
            }
        }
    }

    /// Checks what each member reads, which of its features work, and what it reports.
    fn check_members(&mut self) -> Result<(), String> {
        let now = self.now();
        self.assumptions.advance(now);
        let is_awake =
            |host: &usize| self.assumptions.is_running(*host) && !self.users.world.hosts[*host].is_stalled();
        let awake: Vec<usize> = self.hosts().filter(is_awake).collect();
        let Workloads { holders, writers, health, availability, .. } = &mut self.workloads;
        for &host in &awake {
            if self.assumptions.is_active(host) {
                self.users.world.command(host, Gossip::attend_locks);
            }
            if self.application.without != Some(Rule::Health) && health.update(&mut self.users.world, host) {
                self.users.note(|| format!("HEALTH {health}"));
            }
            if self.assumptions.may_be_full(host) {
                availability.record_full(host, now);
            }
        }
        let world = &self.users.world;
        writers.sample(world, &awake)?;
        for &host in awake.iter().filter(|host| self.assumptions.is_active(**host)) {
            for feature in Feature::ALL {
                let mut witnesses = Vec::new();
                let worked_at = match feature {
                    Feature::Lock => holders.granted_at.get(&host).copied(),
                    Feature::Update(key) => self.users.resolved_at.get(&(host, key)).copied(),
                    Feature::State | Feature::HeldKeys => {
                        // A member cannot know of writes on members that it has never met, so their reports
                        // count too.
                        witnesses = writers.ahead_of(world, host, feature, &awake);
                        witnesses
                            .iter()
                            .all(|other| self.assumptions.are_strangers(host, *other))
                            .then_some(now)
                    }
                    Feature::Messages => None,
                };
                worked_at.into_iter().for_each(|at| availability.record_success(host, feature, at));
                witnesses.push(host);
                let is_promised = self.assumptions.promises(host, feature);
                availability.check(now, (host, feature), is_promised, health, &witnesses)?;
            }
        }
        if !self.has_faults && now > Mono(0) + STARTS_WITHIN && self.has_unexpected_problem() {
            return Err(format!(
                "health: a problem is reported although there was no fault: {now:?}, {}",
                self.workloads.health
            ));
        }
        Ok(())
    }

    /// Whether a member reports a problem other than those that last after the faults.
    fn has_unexpected_problem(&self) -> bool {
        let machines = self.hosts().map(|host| self.application.machine_of(host));
        let machines = machines.collect::<std::collections::BTreeSet<usize>>().len();
        self.workloads.health.has_unexpected(|code| match code {
            Code::QuorumAtRisk => machines == 2,
            // In a young cluster, a process that starts before its predecessor is declared dead does not
            // count as a replacement.
            Code::MemberDead => self.has_faults && self.application.has_new_addresses,
            Code::LockGroupsMerged => self.assumptions.excused.contains(&Excuse::SecondGroup),
            _ => false,
        })
    }

    /// Ends all faults, and checks that every feature works again on every member while the load continues.
    pub fn recover(&mut self) -> Result<(), String> {
        self.users.note(|| "FAULTS END".to_owned());
        self.apply(&Fault::Heal)?;
        self.apply(&Fault::Loss { model: Loss::Independent(0.0) })?;
        for host in self.hosts() {
            let ends = [
                Fault::Resume { host },
                Fault::EventLoop { host, is_blocked: false },
                Fault::Memory { host, is_exhausted: false },
                Fault::Disk { host, is_full: false },
                Fault::Slow { host, micros: 0 },
                Fault::Uplink { host, bytes_per_second: 0 },
                Fault::Start { host },
            ];
            ends.iter().try_for_each(|fault| self.apply(fault))?;
        }
        self.raise_limit()?;
        let since = self.now();
        if self.assumptions.has(Excuse::LostVoters) {
            self.restore_quorum()?;
        }
        if self.assumptions.has(Excuse::LostValue) {
            self.replace_lost_values()?;
        }
        // The check of each second fails first if a promised feature is late.
        if !self.run_until(RECOVERS_WITHIN * 3, |history| history.works_since(since, &Feature::ALL))? {
            return Err(format!(
                "recovery: not all features work after the last fault; {}",
                self.workloads.health
            ));
        }
        self.figures.time("all features work again", self.now().since(since));
        if !self.run_until(WHOLE_WITHIN, |history| !history.has_unexpected_problem())? {
            return Err(format!(
                "health: a problem is still reported after the recovery; {}",
                self.workloads.health
            ));
        }
        Ok(())
    }

    fn works_since(&self, since: Mono, features: &[Feature]) -> bool {
        let works =
            |host, feature: &Feature| self.workloads.availability.has_worked_since(host, *feature, since);
        self.hosts().all(|host| features.iter().all(|feature| works(host, feature)))
    }

    fn restart(&mut self, host: usize) -> Result<(), String> {
        self.run_to(self.now() + REPAIRS_WITHIN + Duration::from_secs(1))?;
        self.inject(&Fault::Leave { host })?;
        self.run_to(self.now() + LEAVE_TIMEOUT * 2)?;
        self.inject(&Fault::Start { host })
    }

    /// Restarts the members that are still full with the default limits, as an operator would.
    fn raise_limit(&mut self) -> Result<(), String> {
        let full: Vec<usize> = self.hosts().filter(|host| self.assumptions.may_be_full(*host)).collect();
        self.is_limit_raised |= !full.is_empty();
        full.into_iter().try_for_each(|host| self.restart(host))
    }

    /// Follows the remedy of `no-lock-quorum`, if the locks do not recover by themselves. They must work
    /// afterwards.
    fn restore_quorum(&mut self) -> Result<(), String> {
        for _ in 0..REMEDIES_MAX {
            let since = self.now();
            if self.run_until(RECOVERS_WITHIN, |history| history.works_since(since, &[Feature::Lock]))? {
                break;
            }
            let world = &self.users.world;
            let remedy = |(host, gossip): (usize, &Gossip)| Some((host, gossip.locks_problem()?));
            let Some((host, remedy)) = world.members().find_map(remedy) else { break };
            self.users.note(|| format!("REMEDY on {host}: {remedy}"));
            self.figures.count("quorums that an operator recovered", 1);
            let mut operator = Operator::new(&self.users.world, host);
            while operator.step(&mut self.users.world).is_none() {
                self.run_to(self.now() + Operator::INTERVAL)?;
            }
        }
        self.assumptions.withdraw(Excuse::LostVoters);
        Ok(())
    }

    /// Follows the remedy of `update-value-missing`, if updates do not recover by themselves. They must work
    /// afterwards.
    fn replace_lost_values(&mut self) -> Result<(), String> {
        let (since, updates) = (self.now(), [Feature::Update(0), Feature::Update(1)]);
        if !self.run_until(RECOVERS_WITHIN * 2, |history| history.works_since(since, &updates))? {
            let (health, now) = (&self.workloads.health, self.now());
            let reports =
                |host: &usize| health.recent(*host, now).any(|code| code == Code::UpdateValueMissing);
            if let Some(host) = self.hosts().find(reports) {
                self.users.note(|| format!("REMEDY on {host}: set"));
                self.figures.count("lost values that an operator replaced", 1);
                self.users.reset_values(host);
            }
        }
        self.assumptions.withdraw(Excuse::LostValue);
        Ok(())
    }

    /// Stops the load, and checks the final state and the delivery of messages.
    pub fn finish(mut self, bound: Duration) -> Result<Figures, String> {
        let until = self.now() + RECOVERS_WITHIN;
        while !self.users.calls.is_empty() && self.now() < until {
            self.run_calls(self.now() + TICK)?;
            self.workloads.talk.poll(&mut self.users.world);
        }
        let History { users, workloads, assumptions, mut figures, has_faults, .. } = self;
        let (mut world, of_messages, failures) = messages::finish(users.world, workloads.talk);
        if let Some(why) = failures.first() {
            return Err(format!("messaging: {why}"));
        }
        converge(&mut world, bound, &KEYS).map_err(|why| format!("convergence: {why}"))?;
        match workloads.writers.check_kept(&world) {
            Err(_) if assumptions.has(Excuse::LostState) => figures.count("excused violations", 1),
            verdict => verdict?,
        }
        figures.add(workloads.availability.figures);
        figures.count("steps", world.steps as usize);
        figures.count("without faults", usize::from(!has_faults));
        figures.count("locks", workloads.holders.check.granted.len());
        figures.count("updates", users.figures.of("resolved"));
        figures.count("broadcasts delivered", of_messages.of("delivered"));
        figures.count("requests answered", of_messages.of("requests answered"));
        assumptions.excused.iter().for_each(|excuse| figures.count(excuse.figure(), 1));
        Ok(figures)
    }
}
