//! The servers of a run, their processes and the application on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Event, Gossip};

use super::super::job::Job;
use super::super::users::{KEYS, Kind, Users};
use super::plan::{Disks, Plan, Stop};
use crate::histories::locks::RunOptions;
use crate::world::World;

pub const SECOND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);
/// The default `timeoutMs` of `shutdown`, and the timeout of each phase of the leave.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const PHASE_TIMEOUT: Duration = Duration::from_secs(2);
/// A deployment continues if a new member is not ready by then.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// A lock that waits this long in a whole network needs an operator.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// Time in which every member has saved a confirmed update: the documented 100 ms, and a margin.
const SAVED_WITHIN: Duration = Duration::from_millis(500);
/// No update begins for this long once a stop is due. That outlasts the wait for the disks.
const UPDATE_PAUSE: Duration = SAVED_WITHIN.saturating_mul(2);
/// Hosts for the members that later operations add.
pub const SPARE_HOSTS: usize = 2;

pub struct Fleet {
    pub users: Users,
    pub plan: Plan,
    /// The hosts of the deployment, which are the seeds of each new process.
    pub members: Vec<usize>,
    /// Whether new processes have the profile `wan`.
    pub is_wan: bool,
    /// Whether all members compete for the job, and run updates.
    pub is_busy: bool,
    pub violations: Vec<String>,
    job: Job,
    servers: BTreeMap<usize, u8>,
    next_server: u8,
    /// The servers that a partition separates from the others.
    cut_off: BTreeSet<u8>,
    stopping: Option<usize>,
    next_update_at: Mono,
}

impl Fleet {
    /// Places the hosts on their servers. No process runs yet.
    pub fn new(seed: u64, plan: Plan, options: &RunOptions) -> Fleet {
        let mut config = Config::lan();
        (config.locks.is_bootstrap_manual, config.locks.without) = (options.is_manual, options.without);
        let mut users = Users::new(seed, plan.members + SPARE_HOSTS, 0, config);
        (users.trace, users.checks_grants) = (options.trace, true);
        users.world.add_disks(Duration::from_millis(5));
        for (number, host) in users.world.hosts.iter_mut().enumerate() {
            if plan.disks == Disks::None || plan.disks == Disks::Some && number % 2 == 1 {
                host.disk = None;
            }
        }
        let mut fleet = Fleet {
            users,
            members: Vec::from_iter(0..plan.members),
            is_wan: plan.starts_with_wan,
            is_busy: false,
            violations: Vec::new(),
            job: Job::default(),
            servers: BTreeMap::new(),
            next_server: 0,
            cut_off: BTreeSet::new(),
            stopping: None,
            next_update_at: Mono(0),
            plan,
        };
        for hosts in fleet.members.clone().chunks(fleet.plan.members_per_server) {
            fleet.move_to_new_server(hosts);
        }
        fleet
    }

    pub fn has_disk(&self, host: usize) -> bool {
        self.users.world.hosts[host].disk.is_some()
    }

    /// Puts these hosts on one new server, each with its directory. Their processes must be down.
    pub fn move_to_new_server(&mut self, hosts: &[usize]) {
        let server = self.next_server;
        self.next_server += 1;
        self.users.note(|| format!("{hosts:?} get server {server}"));
        for &host in hosts {
            self.servers.insert(host, server);
            self.users.world.place(host, server);
        }
        self.apply_partition();
    }

    /// Separates the servers of these hosts from all others. Without hosts, heals the partition.
    pub fn cut_off(&mut self, hosts: &[usize]) {
        self.cut_off = hosts.iter().map(|host| self.servers[host]).collect();
        self.users.note(|| format!("the servers {:?} are cut off", self.cut_off));
        self.apply_partition();
    }

    pub fn is_cut_off(&self, host: usize) -> bool {
        self.servers.get(&host).is_some_and(|server| self.cut_off.contains(server))
    }

    /// Whether a partition separates some members from others.
    pub fn is_split(&self) -> bool {
        let cut_off = self.members.iter().filter(|host| self.is_cut_off(**host)).count();
        (1..self.members.len()).contains(&cut_off)
    }

    fn apply_partition(&mut self) {
        let is_split = self.servers.values().any(|server| !self.cut_off.contains(server));
        let sides =
            Vec::from_iter((0..self.users.world.hosts.len()).map(|host| is_split && self.is_cut_off(host)));
        self.users.world.network.partition(|host| u32::from(sides[host]));
    }

    /// Starts processes on these hosts together, and waits until they are ready.
    pub fn start(&mut self, hosts: &[usize]) {
        for &host in hosts {
            let mut config = if self.is_wan { Config::wan() } else { Config::lan() };
            let common = &self.users.world.config.locks;
            (config.locks.is_bootstrap_manual, config.locks.without) =
                (common.is_bootstrap_manual, common.without);
            if self.plan.knows_machine {
                config.host_hash = Some(Rng::from_number(self.servers[&host].into()).u64());
            }
            self.users.note(|| format!("{host} starts; wan: {}", self.is_wan));
            self.users.world.configure(host, config);
            self.users.world.start(host, &self.members);
        }
        let is_ready =
            |fleet: &Fleet, host: usize| fleet.users.world.gossip(host).is_some_and(Gossip::is_ready);
        self.run_until(READY_TIMEOUT, |fleet| hosts.iter().all(|host| is_ready(fleet, *host)));
    }

    /// Stops the process of a host, and returns whether it was killed. It leaves as in `ts/lifecycle.ts`.
    pub fn stop(&mut self, host: usize, stop: Stop) -> bool {
        self.quiesce_updates();
        if stop == Stop::Kill || stop == Stop::Mixed && self.users.rng.chance(0.5) {
            self.users.note(|| format!("{host} is killed"));
            self.users.world.crash(host);
            return true;
        }
        self.stopping = Some(host);
        self.job.withdraw(&mut self.users, host);
        let deadline = self.users.world.now + SHUTDOWN_TIMEOUT + PHASE_TIMEOUT;
        self.run_until(SHUTDOWN_TIMEOUT, |Fleet { users: Users { world, .. }, .. }| {
            let (now, time_left) = (world.clock(host), deadline.since(world.now));
            !world.gossip(host).is_some_and(|gossip| gossip.should_postpone_leave(now, time_left))
        });
        self.users.note(|| format!("{host} leaves"));
        self.users.world.leave(host, deadline.since(self.users.world.now));
        if !self.run_until(SHUTDOWN_TIMEOUT * 4, |fleet| !fleet.users.world.is_up(host)) {
            self.violations.push(format!("the leave of host {host} does not finish"));
            self.users.world.crash(host);
        }
        self.stopping = None;
        false
    }

    /// Postpones new updates, and waits until the confirmed ones are on disk. A crash of all members may lose others.
    fn quiesce_updates(&mut self) {
        let now = self.users.world.now;
        self.next_update_at = self.next_update_at.max(now + UPDATE_PAUSE);
        let is_unsaved = |at: &Mono| now < *at + SAVED_WITHIN;
        if self.users.resolved_at.values().any(is_unsaved) {
            self.wait(SAVED_WITHIN);
        }
    }

    /// Lets only the member of `host` request the job. Returns whether it gets it.
    pub fn pass_job_to(&mut self, host: usize) -> bool {
        let (was_busy, deadline) = (std::mem::take(&mut self.is_busy), self.users.world.now + STALL_TIMEOUT);
        self.withdraw_all();
        while !self.job.is_led_by(&self.users, host) && self.users.world.now < deadline {
            self.job.compete(&mut self.users, host);
            self.tick();
        }
        self.is_busy = was_busy;
        self.job.is_led_by(&self.users, host)
    }

    pub fn withdraw_all(&mut self) {
        (0..self.users.world.hosts.len()).for_each(|host| self.job.withdraw(&mut self.users, host));
    }

    pub fn tick(&mut self) {
        let is_active = |host: &usize| self.is_busy && self.stopping != Some(*host);
        let hosts = Vec::from_iter(self.users.world.up().filter(is_active));
        hosts.iter().for_each(|host| self.job.compete(&mut self.users, *host));
        // Updates survive a full restart only if all members have `storage`.
        if self.plan.disks == Disks::All && !hosts.is_empty() && self.users.world.now >= self.next_update_at {
            self.next_update_at = self.users.world.now + SECOND * 2;
            let (host, key) = (hosts[self.users.rng.below(hosts.len())], self.users.rng.below(KEYS.len()));
            self.users.call(host, key, Kind::Change);
        }
        let until = self.users.world.now + TICK;
        loop {
            self.users.run_observed(until, None, flush_after_leaves);
            let Some(violation) = self.users.failure.take() else { break };
            self.users.note(|| format!("violation: {violation}"));
            self.violations.push(violation);
        }
    }

    /// Runs until the condition holds, for at most this long. Returns whether it holds.
    pub fn run_until(&mut self, limit: Duration, condition: impl Fn(&Fleet) -> bool) -> bool {
        let until = self.users.world.now + limit;
        while !condition(self) && self.users.world.now < until {
            self.tick();
        }
        condition(self)
    }

    pub fn wait(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Waits for a random time up to `most`.
    pub fn wait_up_to(&mut self, most: Duration) {
        let time = self.users.rng.up_to(most);
        self.wait(time);
    }
}

/// The runtime saves all changes at the end of a leave.
fn flush_after_leaves(world: &mut World) {
    let leaves = world.lock_events.iter().filter(|(.., event)| matches!(event, Event::LeaveEnded));
    for host in Vec::from_iter(leaves.map(|(_, host, _)| *host)) {
        world.flush(host);
    }
}
