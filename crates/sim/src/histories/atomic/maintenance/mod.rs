//! Randomized tests of the maintenance of servers: restarts, moves, rollouts and retirements, some of them beside a
//! partition (`L6`, `L31`). Members may share servers, lock rarely, lack `storage` and change their profile.
//!
//! An exception of the manual applies only if the operations meet its conditions.

mod fleet;
mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use hearsay_proto::rng::Rng;

use crate::histories::Figures;
use crate::histories::limits::reports_no_locks;
use crate::histories::locks::RunOptions;
use crate::histories::operator::{Operator, permit_bootstrap};
use fleet::{Fleet, SECOND, SPARE_HOSTS};
use plan::{Disks, Operation, Plan, Split, Stop};

/// How long a partition outlasts an operation: enough for a bootstrap, and for the replacement of a voter.
const AFTERMATH: Duration = Duration::from_secs(30);
/// The pause that `docs/reference/restarts.md` asks for between two restarts after a failure, with `wan`.
const SETTLE_TIME: Duration = Duration::from_secs(40);
/// The default `delayMs` of `shutdown`.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(5);
/// The longest time for which the members of a restart stay down.
const DOWNTIME_MAX: Duration = Duration::from_secs(12);

struct Run {
    fleet: Fleet,
    /// The operations meet an exception of "One group of voters" in `docs/reference/guarantees.md`.
    may_split: bool,
    /// Since the last lock, a member without `storage` has stopped unseen, and no member has its address.
    may_need_operator: bool,
}

pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let plan = Plan::draw(&mut Rng::from_number(seed));
    play(seed, Plan { disks: if options.is_manual { Disks::All } else { plan.disks }, ..plan }, options)
}

fn play(seed: u64, plan: Plan, options: &RunOptions) -> (Figures, Option<String>) {
    let mut run =
        Run { fleet: Fleet::new(seed, plan.clone(), options), may_split: false, may_need_operator: false };
    let failure = run.play().err().map(|why| format!("{why}; {plan:?}"));
    (run.fleet.users.figures, failure)
}

impl Run {
    fn play(&mut self) -> Result<(), String> {
        let fleet = &mut self.fleet;
        fleet.start(&fleet.members.clone());
        permit_bootstrap(&mut fleet.users.world, 0);
        self.lock_everywhere()?;
        for operation in self.fleet.plan.operations.clone() {
            self.fleet.is_busy = !self.fleet.plan.locks_rarely;
            self.fleet.withdraw_all();
            self.fleet.wait(SHUTDOWN_DELAY * 2);
            self.fleet.users.note(|| format!("{operation:?}"));
            let groups = self.fleet.users.groups.granting.len();
            self.may_split = false;
            self.apply(operation)?;
            self.end_partition();
            let is_excused = self.may_split && self.fleet.users.groups.granting.len() > groups;
            if is_excused && !self.fleet.violations.is_empty() {
                return self.finish_after_split();
            }
            self.check_violations()?;
            if !self.fleet.plan.locks_rarely {
                self.lock_everywhere()?;
            }
        }
        self.fleet.wait(SHUTDOWN_DELAY);
        self.lock_everywhere()
    }

    fn apply(&mut self, operation: Operation) -> Result<(), String> {
        match operation {
            Operation::Restart { staying, stop, moves, split } => self.restart(staying, stop, moves, split),
            Operation::Rollout { stop, moves, changes_profile, cuts_first } => {
                self.fleet.is_wan ^= changes_profile;
                self.fleet.users.figures.count("changes of profile", usize::from(changes_profile));
                let mut hosts = self.shuffled_members();
                if cuts_first {
                    let first = hosts.remove(0);
                    self.roll_out(&[first], stop, moves);
                    self.isolate_as_leader(first)?;
                }
                self.roll_out(&hosts, stop, moves);
            }
            Operation::Retire => self.retire(),
            Operation::Replace { stop, reuses_address } => self.replace(stop, reuses_address)?,
            Operation::Lock => self.lock_everywhere()?,
        }
        Ok(())
    }

    fn shuffled_members(&mut self) -> Vec<usize> {
        let Fleet { users, members, .. } = &mut self.fleet;
        users.rng.distinct(members.len(), members.len()).into_iter().map(|index| members[index]).collect()
    }

    fn stop(&mut self, host: usize, stop: Stop) {
        self.may_need_operator |= !self.fleet.has_disk(host) && self.fleet.is_split();
        let is_killed = self.fleet.stop(host, stop);
        self.fleet.users.figures.count(if is_killed { "kills" } else { "leaves" }, 1);
    }

    fn move_away(&mut self, host: usize) {
        self.fleet.move_to_new_server(&[host]);
        self.fleet.users.figures.count("moves", 1);
    }

    /// See [`Operation::Restart`].
    fn restart(&mut self, staying_count: usize, stop: Stop, moves: bool, split: Split) {
        let members = self.shuffled_members();
        let (staying, restarting) = members.split_at(staying_count.min(members.len() - 1));
        if split == Split::BeforeStops {
            self.cut_off(staying);
        }
        self.stop_in_turn(restarting, stop);
        self.fleet.wait_up_to(DOWNTIME_MAX);
        if split == Split::AfterStops {
            self.cut_off(staying);
        }
        if moves {
            for &host in restarting {
                self.move_away(host);
            }
        }
        let lacks_disks = restarting.iter().any(|host| !self.fleet.has_disk(*host));
        let are_stops_unseen = staying.is_empty() || split == Split::BeforeStops;
        self.may_need_operator |= moves && lacks_disks && are_stops_unseen;
        self.fleet.start(restarting);
    }

    /// Stops processes up to a second apart.
    fn stop_in_turn(&mut self, hosts: &[usize], stop: Stop) {
        for &host in hosts {
            self.stop(host, stop);
            self.fleet.wait_up_to(SECOND);
        }
    }

    /// Restarts these members one at a time, and skips the servers that a partition has cut off. With `moves`, each
    /// takes its directory to a new server.
    fn roll_out(&mut self, hosts: &[usize], stop: Stop, moves: bool) {
        for &host in hosts {
            if self.fleet.is_cut_off(host) {
                continue;
            }
            self.fleet.wait(SHUTDOWN_DELAY);
            self.stop(host, stop);
            self.fleet.wait(SECOND);
            if moves {
                self.move_away(host);
            }
            self.fleet.start(&[host]);
        }
    }

    /// Lets the member of `host` lead the job, and then partitions its server.
    fn isolate_as_leader(&mut self, host: usize) -> Result<(), String> {
        self.lock_on(host)?;
        self.fleet.wait_up_to(SHUTDOWN_DELAY);
        self.cut_off(&[host]);
        self.fleet.wait_up_to(SHUTDOWN_DELAY * 2);
        Ok(())
    }

    /// See [`Operation::Retire`].
    fn retire(&mut self) {
        if self.fleet.members.len() < 3 {
            return;
        }
        let host = self.shuffled_members()[0];
        self.stop(host, Stop::Leave);
        self.fleet.members.retain(|other| *other != host);
        self.fleet.users.figures.count("retirements", 1);
        let (hosts, moves) = (self.shuffled_members(), false);
        self.roll_out(&hosts, Stop::Leave, moves);
    }

    /// See [`Operation::Replace`].
    fn replace(&mut self, stop: Stop, reuses_address: bool) -> Result<(), String> {
        self.lock_everywhere()?;
        self.fleet.is_busy = true;
        self.fleet.wait(SHUTDOWN_DELAY);
        let old_seeds = self.fleet.members.clone();
        let mut old = self.shuffled_members();
        let last = old.remove(0);
        for &host in &old {
            self.stop(host, stop);
        }
        self.fleet.wait(SHUTDOWN_DELAY * 4);
        let new = self.move_to_new_servers(last);
        if reuses_address {
            if self.fleet.has_disk(last) {
                self.fleet.users.world.empty_disk(last, Duration::from_millis(5));
            }
            old.push(last);
        }
        self.boot_behind_partition(&old, old_seeds, &new);
        // The new voters are no seeds of the old hosts, so only directories can show that `last` had successors.
        self.may_split = self.fleet.plan.disks != Disks::All;
        self.fleet.users.figures.count("returns of replaced servers", 1);
        Ok(())
    }

    /// Starts members on the spare hosts, and lets the member of `last` leave. Returns those hosts.
    fn move_to_new_servers(&mut self, last: usize) -> Vec<usize> {
        let new = Vec::from_iter((self.fleet.plan.members..).take(SPARE_HOSTS));
        for &host in &new {
            self.fleet.move_to_new_server(&[host]);
        }
        self.fleet.members = [&new[..], &[last]].concat();
        self.fleet.start(&new);
        self.fleet.wait(SHUTDOWN_DELAY * 2);
        self.stop(last, Stop::Leave);
        new
    }

    /// Starts the `old` hosts with their former seeds, while a partition hides the `new` ones.
    fn boot_behind_partition(&mut self, old: &[usize], old_seeds: Vec<usize>, new: &[usize]) {
        self.cut_off(new);
        self.fleet.members = old_seeds;
        self.fleet.start(old);
        self.fleet.members = [old, new].concat();
    }

    /// Partitions the network. All members then compete for the job.
    fn cut_off(&mut self, hosts: &[usize]) {
        self.fleet.cut_off(hosts);
        self.fleet.is_busy = true;
    }

    fn end_partition(&mut self) {
        if self.fleet.members.iter().any(|host| self.fleet.is_cut_off(*host)) {
            self.fleet.users.figures.count("partitions", usize::from(self.fleet.is_split()));
            self.fleet.wait(AFTERMATH);
            // Replaced servers learn of the new ones only from DNS.
            for &host in &self.fleet.members {
                self.fleet.users.world.list_seeds(host, &self.fleet.members);
            }
            self.fleet.cut_off(&[]);
            self.fleet.wait(SETTLE_TIME);
        }
    }

    fn check_violations(&mut self) -> Result<(), String> {
        let first = self.fleet.violations.first().or(self.fleet.users.world.checker.failures.first());
        first.map_or(Ok(()), |why| Err(why.clone()))
    }

    /// After a documented split, updates may have forked, but the merged group must grant locks correctly.
    fn finish_after_split(&mut self) -> Result<(), String> {
        self.fleet.users.figures.count("documented splits", 1);
        self.fleet.violations.retain(|why| why.contains("beside group"));
        self.fleet.users.calls.clear();
        self.lock_everywhere()
    }

    fn lock_everywhere(&mut self) -> Result<(), String> {
        self.fleet.members.clone().into_iter().try_for_each(|host| self.lock_on(host))?;
        self.may_need_operator = false;
        Ok(())
    }

    /// The member of `host` must get the job. If it may need an operator, it must report that, and a recovery must help.
    fn lock_on(&mut self, host: usize) -> Result<(), String> {
        let has_locked = self.fleet.pass_job_to(host);
        self.check_violations()?;
        if has_locked {
            return Ok(());
        }
        let world = &self.fleet.users.world;
        let problem = world.gossip(host).map(|gossip| (gossip.locks_problem(), gossip.bootstrap_problem()));
        if !self.may_need_operator || !reports_no_locks(world, host) {
            return Err(format!("{:?}: host {host} needs an operator, and reports {problem:?}", world.now));
        }
        self.fleet.users.figures.count("documented outages", 1);
        let mut operator = Operator::new(world, host);
        while operator.step(&mut self.fleet.users.world).is_none() {
            self.fleet.tick();
        }
        if !self.fleet.pass_job_to(host) {
            return Err(format!("host {host} gets no lock after a recovery, and had reported {problem:?}"));
        }
        self.check_violations()
    }
}
