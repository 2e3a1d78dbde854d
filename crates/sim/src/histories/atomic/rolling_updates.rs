//! A sweep of rolling updates, in which one host is lost or silent from each second on (`L28`, `L29`, `U13`).

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Gossip};

use super::absences::{SECOND, coordinator_first};
use super::job::Job;
use super::restarts::Deployment;
use super::users::{KEYS, Kind, Users};
use crate::histories::Figures;

pub(super) const TICKS_PER_SECOND: u32 = 4;
const SILENCE: Duration = Duration::from_secs(10);
/// The defaults of `shutdown`: its `delayMs`, its `timeoutMs`, and the timeout of each phase of the leave.
pub(super) const SHUTDOWN_DELAY_SECONDS: u32 = 5;
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const PHASE_TIMEOUT: Duration = Duration::from_secs(2);
/// A rollout or an update that waits this long needs an operator.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Least seconds from one leave to the next: with `delayMs: 0`, with the default delay, and with a further pause.
const FAST_PACE: u32 = 3;
const DEFAULT_PACE: u32 = 7;
const SLOW_PACE: u32 = 20;
/// The part of the wait of `L13` that the last voter cannot spend in its shutdown (`L29`).
const UNCOVERED_WAIT: Duration = Duration::from_secs(5);
/// What the loss of the coordinator adds to [`UNCOVERED_WAIT`].
const ELECTION_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Loss,
    Partition,
    Pause,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    members: usize,
    has_disks: bool,
    /// An operator bootstraps the locks once.
    is_manual: bool,
    pace: u32,
    /// Each replacement starts on a new host, before the old member leaves.
    has_surge: bool,
    fault: Fault,
    hits_coordinator: bool,
    /// When the fault begins. The first member leaves at second 1.
    second: u32,
}

struct Rollout {
    case: Case,
    deployment: Deployment,
    ticks: u32,
    /// The hosts that still run their first process, in the order of their restarts.
    pending: Vec<usize>,
    /// The host that has begun to leave, and whose new process is not ready yet.
    restarting: Option<usize>,
    /// The host that is lost or silent, and since when.
    faulty: Option<(usize, Mono)>,
    /// The other hosts that were voters when the fault began, and have not left since.
    survivors: BTreeSet<usize>,
    /// How long after the fault the last of those voters began to leave.
    voters_lasted: Option<Duration>,
    /// The fault began during a restart that had left only two voters.
    had_two_voters: bool,
    has_reported_loss: bool,
}

impl Rollout {
    fn new(seed: u64, case: Case) -> Rollout {
        let mut config = Config::lan();
        config.locks.is_bootstrap_manual = case.is_manual;
        let mut users = Users::new(seed, case.members * if case.has_surge { 2 } else { 1 }, 0, config);
        if case.has_disks {
            users.world.add_disks(Duration::from_millis(5));
        }
        let mut deployment = Deployment::start_all(users, case.members, case.members);
        let mut pending = coordinator_first(&deployment, case.members);
        pending.rotate_left(deployment.users.rng.below(case.members));
        Rollout {
            case,
            deployment,
            ticks: 0,
            pending,
            restarting: None,
            faulty: None,
            survivors: BTreeSet::new(),
            voters_lasted: None,
            had_two_voters: false,
            has_reported_loss: false,
        }
    }

    fn is_faulty(&self, host: usize) -> bool {
        self.faulty.is_some_and(|(faulty, _)| faulty == host)
    }

    fn hosts_in_service(&self) -> Vec<usize> {
        self.deployment.users.world.up().filter(|host| Some(*host) != self.restarting).collect()
    }

    fn begin_fault(&mut self) {
        let mut hosts = self.hosts_in_service();
        let users = &mut self.deployment.users;
        let coordinator = users.coordinator().unwrap();
        let voters = &users.world.gossip(coordinator).unwrap().locks_term().unwrap().voters;
        let is_voter = |host: &usize| voters.contains(&users.world.gossip(*host).unwrap().id());
        self.survivors = hosts.iter().copied().filter(is_voter).collect();
        self.had_two_voters = self.restarting.is_some() && voters.len() == 2;
        hosts.retain(|host| *host != coordinator);
        let host = if self.case.hits_coordinator { coordinator } else { hosts[users.rng.below(hosts.len())] };
        users.note(|| format!("{:?} of {host}", self.case.fault));
        match self.case.fault {
            Fault::Loss => {
                users.world.vanish(host);
                self.pending.retain(|other| *other != host);
            }
            Fault::Partition => users.world.network.partition(|other| u32::from(other == host)),
            Fault::Pause => users.world.pause(host),
        }
        self.survivors.remove(&host);
        self.faulty = Some((host, users.world.now));
    }

    /// Begins or ends the fault if that is due, and calls `update` once a second.
    fn tick(&mut self) {
        // A fault at the second of a leave follows that leave.
        if self.ticks == self.case.second * TICKS_PER_SECOND + 1 {
            self.begin_fault();
        }
        let hosts = self.hosts_in_service();
        let users = &mut self.deployment.users;
        let is_over = |since: Mono| self.case.fault != Fault::Loss && users.world.now >= since + SILENCE;
        if let Some((host, _)) = self.faulty.take_if(|(_, since)| is_over(*since)) {
            users.world.network.heal();
            users.world.resume(host);
        }
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            let (host, key) = (hosts[users.rng.below(hosts.len())], users.rng.below(KEYS.len()));
            users.call(host, key, Kind::Change);
        }
        users.run_for(SECOND / TICKS_PER_SECOND);
        let reports_loss =
            |(host, gossip): (usize, &Gossip)| gossip.updates_lost(users.world.clock(host)).is_some();
        self.has_reported_loss |= users.world.members().any(reports_loss);
        self.ticks += 1;
    }

    /// Runs until the condition holds. Returns `None` if it stalls.
    fn run_until(&mut self, condition: impl Fn(&Rollout) -> bool) -> Option<()> {
        let deadline = self.deployment.users.world.now + STALL_TIMEOUT;
        while !condition(self) {
            let users = &self.deployment.users;
            (users.failure.is_none() && users.world.now < deadline).then(|| self.tick())?;
        }
        Some(())
    }

    fn run_to_tick(&mut self, tick: u32) -> Option<()> {
        self.run_until(|rollout| rollout.ticks >= tick)
    }

    fn restart(&mut self, host: usize) -> Option<()> {
        self.restarting = Some(host);
        if self.survivors.remove(&host) && self.survivors.is_empty() {
            self.voters_lasted = self.faulty.map(|(_, at)| self.deployment.users.world.now.since(at));
        }
        self.shut_down(host)?;
        if !self.case.has_surge {
            self.run_to_tick(self.ticks + TICKS_PER_SECOND)?;
            self.start(host)?;
        }
        self.restarting = None;
        Some(())
    }

    /// Leaves as `ts/lifecycle.ts` does in a `shutdown` whose servers have closed promptly.
    fn shut_down(&mut self, host: usize) -> Option<()> {
        let deadline = self.deployment.users.world.now + SHUTDOWN_TIMEOUT;
        self.run_until(|rollout| {
            let world = &rollout.deployment.users.world;
            let wait_max = (deadline + PHASE_TIMEOUT).since(world.now);
            !world
                .gossip(host)
                .is_some_and(|gossip| gossip.should_postpone_leave(world.clock(host), wait_max))
        })?;
        let users = &mut self.deployment.users;
        users.note(|| format!("{host} leaves"));
        if users.world.is_up(host) {
            users.world.leave(host, deadline.since(users.world.now) + PHASE_TIMEOUT);
        }
        self.run_until(|rollout| !rollout.deployment.users.world.is_up(host))
    }

    /// Starts a member, and waits until it is ready or lost.
    fn start(&mut self, host: usize) -> Option<()> {
        self.deployment.start(host);
        self.run_until(|rollout| rollout.deployment.users.world.gossip(host).is_none_or(Gossip::is_ready))
    }

    /// Restarts each host once it is reachable, and then updates each key on each. Returns `None` if that stalls.
    fn run(&mut self) -> Option<()> {
        self.run_to_tick(TICKS_PER_SECOND)?;
        let delay = if self.case.pace == FAST_PACE { 0 } else { SHUTDOWN_DELAY_SECONDS * TICKS_PER_SECOND };
        let mut new_hosts = self.case.members..;
        while !self.pending.is_empty() {
            if self.case.has_surge {
                self.deployment.seeds = self.hosts_in_service();
                self.start(new_hosts.next()?)?;
                self.run_to_tick(self.ticks + delay)?;
                if self.pending.is_empty() {
                    break;
                }
            }
            let next = |rollout: &Rollout| rollout.pending.iter().position(|host| !rollout.is_faulty(*host));
            self.run_until(|rollout| next(rollout).is_some())?;
            let (host, began) = (self.pending.remove(next(self)?), self.ticks);
            self.restart(host)?;
            if !self.case.has_surge {
                self.run_to_tick((began + self.case.pace * TICKS_PER_SECOND).max(self.ticks + delay))?;
            }
        }
        self.run_to_tick(self.case.second * TICKS_PER_SECOND + 2)?;
        self.run_until(|rollout| rollout.faulty.is_none() || rollout.case.fault == Fault::Loss)?;
        for host in self.hosts_in_service() {
            for key in 0..KEYS.len() {
                let began = self.deployment.users.world.now;
                self.deployment.users.call(host, key, Kind::Change);
                self.run_until(|rollout| {
                    rollout.deployment.users.resolved_at.get(&(host, key)) > Some(&began)
                })?;
            }
        }
        // A loss is reported only after the wait for the missing updates.
        self.run_to_tick(self.ticks + 10 * TICKS_PER_SECOND)
    }

    /// Starts the lost host again. Returns whether each member then gets a lock.
    fn resumes_with_all_directories(&mut self) -> bool {
        let hosts = 0..self.case.members;
        for host in hosts.clone() {
            if !self.deployment.users.world.is_up(host) {
                self.deployment.start(host);
            }
        }
        let (users, mut job) = (&mut self.deployment.users, Job::default());
        let deadline = users.world.now + STALL_TIMEOUT;
        for host in hosts {
            while !job.is_led_by(users, host) {
                if users.failure.is_some() || users.world.now >= deadline {
                    return false;
                }
                job.compete(users, host);
                users.run_for(SECOND / TICKS_PER_SECOND);
            }
            job.withdraw(users, host);
        }
        true
    }

    /// The limit in `docs/protocol/forming.md#known-limits` that this run has met.
    fn documented_limit(&self) -> Option<&'static str> {
        let Case { members, pace, has_surge, fault, hits_coordinator, .. } = self.case;
        if fault != Fault::Loss || has_surge {
            None
        } else if members == 3 && hits_coordinator && self.had_two_voters {
            Some("lost the coordinator of two voters")
        } else {
            let needed = UNCOVERED_WAIT + ELECTION_TIME * u32::from(hits_coordinator);
            let is_too_fast = pace == FAST_PACE && self.voters_lasted.is_some_and(|time| time < needed);
            is_too_fast.then_some("replaced all other voters too fast")
        }
    }
}

fn run(seed: u64, case: Case) -> (Figures, Option<String>) {
    let mut rollout = Rollout::new(seed, case);
    let has_stalled = rollout.run().is_none();
    let mut limit = rollout.documented_limit().filter(|_| has_stalled);
    if limit.is_some() && case.is_manual && !rollout.resumes_with_all_directories() {
        limit = None;
    }
    let Users { mut figures, failure, world, .. } = rollout.deployment.users;
    limit.into_iter().for_each(|limit| figures.count(limit, 1));
    let failure = failure
        .or(world.checker.failures.first().cloned())
        .or((has_stalled && limit.is_none()).then(|| "needs an operator".to_owned()))
        .or(rollout.has_reported_loss.then(|| "reports a false loss".to_owned()));
    (figures, failure.map(|failure| format!("{case:?}: {failure}")))
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let in_place = [FAST_PACE, SLOW_PACE].map(|pace| [(3, pace, false), (5, pace, false)]).concat();
    let by_default = [(5, DEFAULT_PACE, false), (3, DEFAULT_PACE, false), (3, DEFAULT_PACE, true)];
    for (members, pace, has_surge) in in_place.into_iter().chain(by_default) {
        for second in 0..=(members as u32 - 1) * pace + FAST_PACE {
            for (has_disks, hits_coordinator) in [(false, false), (false, true), (true, false), (true, true)]
            {
                let case = |fault| Case {
                    members,
                    has_disks,
                    is_manual: false,
                    pace,
                    has_surge,
                    fault,
                    hits_coordinator,
                    second,
                };
                cases.extend([Fault::Loss, Fault::Partition, Fault::Pause].map(case));
            }
        }
    }
    cases
}

/// Plays the cases that `is_sampled` selects by their seeds. Set `HEARSAY_FULL_SWEEP` to play all.
fn sweep(cases: &[Case], is_sampled: impl Fn(u64) -> bool) {
    let seeds = (0..cases.len() as u64).filter(|seed| crate::sweep_sample(is_sampled(*seed), true));
    let summary = crate::histories::play(seeds, 1, false, |seed| run(seed, cases[seed as usize]));
    println!("{summary}");
    assert_eq!(summary.failures, []);
}

/// Runs at the slower paces are long, so only every 13th is played: about one for each second, of each kind in turn.
#[test]
fn a_rolling_update_keeps_all_updates_whenever_one_host_is_lost_or_silent() {
    let cases = cases();
    sweep(&cases, |seed| cases[seed as usize].pace == FAST_PACE || seed.is_multiple_of(13));
}

#[test]
fn with_manual_bootstrap_a_rolling_update_needs_no_operator_if_the_lost_host_returns() {
    let with_disks = cases().into_iter().filter(|case| case.has_disks);
    let cases = Vec::from_iter(with_disks.map(|case| Case { is_manual: true, ..case }));
    sweep(&cases, |seed| seed.is_multiple_of(if cases[seed as usize].pace == FAST_PACE { 5 } else { 47 }));
}
