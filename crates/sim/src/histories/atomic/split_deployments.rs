//! A sweep of deployments on three servers, one of which is cut off from each second on, until long after the
//! deployment (`L30`, `L31`). All members compete for one lock, and run updates.

use std::time::Duration;

use hearsay_proto::member::Tags;
use hearsay_proto::{Config, Gossip};

use super::absences::SECOND;
use super::job::Job;
use super::restarts::Deployment;
use super::rolling_updates::{PHASE_TIMEOUT, SHUTDOWN_DELAY_SECONDS, SHUTDOWN_TIMEOUT, TICKS_PER_SECOND};
use super::users::{KEYS, Kind, Users};
use crate::histories::Figures;
use crate::histories::remedy::Remedy;

const SERVERS: usize = 3;
/// How long a split outlasts the deployment: enough for a bootstrap, and for the replacement of a voter.
const AFTERMATH_SECONDS: u32 = 25;
/// A deployment continues if a new member is not ready by then.
const READY_SECONDS: u32 = 30;
/// An update that waits this long after the heal needs an operator.
const STALL_SECONDS: u32 = 60;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Partition,
    /// The server receives packets, but its own are lost.
    Mute,
    /// The server sends packets, but receives none.
    Deaf,
    /// The server never returns.
    Loss,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Order {
    /// One process at a time, with `delayMs: 0`.
    Fast,
    /// One process at a time, with the default `shutdown`.
    Default,
    /// All processes of the two other servers at once, and later again.
    Together,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    /// Processes per server.
    workers: usize,
    has_disks: bool,
    /// An operator bootstraps the locks once.
    is_manual: bool,
    order: Order,
    /// The time from an exit to the next start.
    restart_seconds: u32,
    fault: Fault,
    /// Whether the fault hits the server of the first coordinator.
    hits_coordinator: bool,
    /// When the fault begins. The first member leaves at second 1.
    second: u32,
}

impl Case {
    fn is_deaf_coordinator_in_memory(&self) -> bool {
        self.fault == Fault::Deaf && self.hits_coordinator && !self.has_disks
    }
}

/// The simulator has one process on each of its hosts. A server is a set of such hosts with one `zone` tag.
struct Run {
    case: Case,
    users: Users,
    ticks: u32,
    faulty_server: usize,
    /// The hosts whose processes have begun to shut down.
    draining: Vec<usize>,
    job: Job,
    violations: Vec<String>,
}

impl Run {
    fn new(seed: u64, case: Case) -> Run {
        let hosts = SERVERS * case.workers;
        let mut config = Config::lan();
        config.locks.is_bootstrap_manual = case.is_manual;
        let mut users = Users::new(seed, hosts, 0, config);
        users.checks_grants = true;
        if case.has_disks {
            users.world.add_disks(Duration::from_millis(5));
        }
        (0..hosts).for_each(|host| start(&mut users, host));
        let users = Deployment::start_all(users, 0, SERVERS).users;
        let coordinator = users.coordinator().unwrap();
        let offset = if case.hits_coordinator { 0 } else { 1 + seed as usize / 7 % 2 };
        Run {
            case,
            users,
            ticks: 0,
            faulty_server: (coordinator + offset) % SERVERS,
            draining: Vec::new(),
            job: Job::default(),
            violations: Vec::new(),
        }
    }

    fn hosts(&self, is_faulty: bool) -> Vec<usize> {
        let all = 0..SERVERS * self.case.workers;
        all.filter(|host| (host % SERVERS == self.faulty_server) == is_faulty).collect()
    }

    fn begin_fault(&mut self) {
        let faulty = self.hosts(true);
        self.users.note(|| format!("{:?} of {faulty:?}", self.case.fault));
        let (world, is_faulty) = (&mut self.users.world, |host| faulty.contains(&host));
        match self.case.fault {
            Fault::Partition => world.network.partition(|host| u32::from(is_faulty(host))),
            Fault::Mute => world.network.partition_one_way(|host| u32::from(is_faulty(host))),
            Fault::Deaf => world.network.partition_one_way(|host| u32::from(!is_faulty(host))),
            Fault::Loss => faulty.iter().for_each(|host| world.vanish(*host)),
        }
    }

    fn tick(&mut self) {
        if self.ticks == self.case.second * TICKS_PER_SECOND + 1 {
            self.begin_fault();
        }
        let hosts: Vec<usize> = self.users.world.up().filter(|host| !self.draining.contains(host)).collect();
        hosts.iter().for_each(|host| self.job.compete(&mut self.users, *host));
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) && !hosts.is_empty() {
            let (host, key) = (hosts[self.users.rng.below(hosts.len())], self.users.rng.below(KEYS.len()));
            self.users.call(host, key, Kind::Change);
        }
        let until = self.users.world.now + SECOND / TICKS_PER_SECOND;
        loop {
            self.users.run_to(until, None);
            let Some(violation) = self.users.failure.take() else { break };
            self.violations.push(violation);
        }
        self.ticks += 1;
    }

    /// Runs until the condition holds, for at most this long. Returns whether it holds.
    fn run_until(&mut self, seconds: u32, condition: impl Fn(&Run) -> bool) -> bool {
        let until = self.ticks + seconds * TICKS_PER_SECOND;
        while !condition(self) && self.ticks < until {
            self.tick();
        }
        condition(self)
    }

    fn wait(&mut self, seconds: u32) {
        self.run_until(seconds, |_| false);
    }

    /// Shuts these processes down as `ts/lifecycle.ts` does, and starts their replacements.
    fn restart(&mut self, hosts: &[usize]) {
        let deadline = self.users.world.now + SHUTDOWN_TIMEOUT + PHASE_TIMEOUT;
        self.draining = hosts.to_vec();
        let mut running = hosts.to_vec();
        while hosts.iter().any(|host| self.users.world.is_up(*host)) {
            running.retain(|&host| {
                let world = &mut self.users.world;
                let (now, time_left) = (world.clock(host), deadline.since(world.now));
                let stays = world.gossip(host).is_some_and(|g| g.should_postpone_leave(now, time_left));
                if !stays {
                    world.leave(host, time_left.max(PHASE_TIMEOUT));
                    self.users.note(|| format!("{host} leaves"));
                }
                stays
            });
            self.tick();
        }
        self.wait(self.case.restart_seconds);
        self.draining.clear();
        hosts.iter().for_each(|host| start(&mut self.users, *host));
        let is_ready = |run: &Run, host: usize| run.users.world.gossip(host).is_some_and(Gossip::is_ready);
        self.run_until(READY_SECONDS, |run| hosts.iter().all(|host| is_ready(run, *host)));
    }

    /// Deploys, heals the network, and returns whether every member can then update every key.
    fn deploy(&mut self) -> bool {
        let mut hosts = self.hosts(false);
        let first = self.users.rng.below(hosts.len());
        hosts.rotate_left(first);
        let batches = match self.case.order {
            Order::Together => vec![hosts.clone(), hosts],
            Order::Fast | Order::Default => hosts.into_iter().map(|host| vec![host]).collect(),
        };
        for batch in batches {
            self.wait(if self.case.order == Order::Fast || self.ticks == 0 {
                1
            } else {
                SHUTDOWN_DELAY_SECONDS
            });
            self.restart(&batch);
        }
        self.wait(AFTERMATH_SECONDS.max(self.case.second));
        self.users.note(|| "the network heals".to_owned());
        self.users.world.network.heal();
        self.updates_everywhere()
    }

    /// Runs the command that `health()` names on the faulty server, and returns whether it helps.
    fn follow_remedy(&mut self) -> bool {
        let (world, host) = (&mut self.users.world, self.faulty_server);
        let Some(remedy) = Remedy::of(world, host) else { return false };
        if let Some(mut operator) = remedy.run(world, host) {
            while operator.step(&mut self.users.world).is_none() {
                self.tick();
            }
        }
        self.updates_everywhere()
    }

    fn updates_everywhere(&mut self) -> bool {
        let (healed_at, hosts) = (self.users.world.now, Vec::from_iter(self.users.world.up()));
        let calls = || hosts.iter().flat_map(|host| (0..KEYS.len()).map(move |key| (*host, key)));
        let has_resolved = |run: &Run, call| run.users.resolved_at.get(&call) > Some(&healed_at);
        (0..STALL_SECONDS / 10).any(|_| {
            for (host, key) in Vec::from_iter(calls().filter(|call| !has_resolved(self, *call))) {
                self.users.call(host, key, Kind::Change);
            }
            self.run_until(10, |run| calls().all(|call| has_resolved(run, call)))
        })
    }
}

fn start(users: &mut Users, host: usize) {
    users.note(|| format!("{host} starts"));
    let tags = Tags::from_iter([("zone".to_owned(), (host % SERVERS).to_string())]);
    users.world.start_with(host, &Vec::from_iter(0..SERVERS), tags);
}

fn play(seed: u64, case: Case) -> (Figures, Option<String>) {
    let mut run = Run::new(seed, case);
    run.users.trace = std::env::var_os("HEARSAY_TRACE").is_some();
    let has_resumed = run.deploy();
    // Without disks, the third server cannot tell whether the voters that exited behind the partition had successors.
    let has_lost_quorum = !case.has_disks && case.order == Order::Together;
    let has_recovered = has_resumed || has_lost_quorum && run.follow_remedy();
    let (of_groups, others): (Vec<String>, Vec<String>) =
        run.violations.into_iter().partition(|why| why.contains("beside group"));
    let (of_locks, of_updates): (Vec<String>, Vec<String>) =
        others.into_iter().partition(|why| why.contains("held twice") || why.contains("got token"));
    let mut figures = Figures::default();
    let [runs, holders, repeats, operators] = if case.has_disks {
        ["with storage", "two holders with storage", "wrong update with storage", "operator with storage"]
    } else {
        ["in memory", "two holders in memory", "wrong update in memory", "operator in memory"]
    };
    figures.count(runs, 1);
    figures.count(holders, usize::from(!of_locks.is_empty()));
    figures.count(repeats, usize::from(!of_updates.is_empty()));
    figures.count(operators, usize::from(!has_resumed));
    // The limit in `docs/protocol/forming.md#known-limits`: a leave just after this fault can count as a crash.
    let may_stall = case.is_deaf_coordinator_in_memory() && case.workers > 1 && case.second == 0;
    let failure = (of_groups.into_iter().next())
        .or(run.users.world.checker.failures.first().cloned())
        .or(of_locks.into_iter().chain(of_updates).next())
        .or((!has_recovered && !may_stall).then(|| "needs an operator".to_owned()));
    (figures, failure.map(|failure| format!("{case:?}: {failure}")))
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (workers, restart_seconds) in [(1, 1), (1, 12), (2, 1), (2, 12)] {
        for order in [Order::Fast, Order::Default, Order::Together] {
            // The fault begins at each second of the first restart and of the pause after it.
            for second in 0..=restart_seconds + 4 {
                for [has_disks, hits_coordinator] in (0..4).map(|bits| [bits & 1 != 0, bits & 2 != 0]) {
                    let case = |fault| Case {
                        workers,
                        has_disks,
                        is_manual: false,
                        order,
                        restart_seconds,
                        fault,
                        hits_coordinator,
                        second,
                    };
                    cases.extend([Fault::Partition, Fault::Mute, Fault::Deaf].map(case));
                    // `rolling_updates` loses servers that have one process.
                    cases.extend((workers > 1 && order == Order::Default).then(|| case(Fault::Loss)));
                }
            }
        }
    }
    cases
}

fn assert_resumes(select: impl Fn(&Case) -> bool) {
    let cases = (0..).zip(cases()).filter(|(_, case)| select(case) && case.order == Order::Default);
    let failures = Vec::from_iter(cases.map(|(seed, case)| play(seed, case).1));
    assert!(!failures.is_empty() && failures.iter().all(Option::is_none), "{failures:?}");
}

#[test]
fn a_rolling_update_keeps_the_quorum_beside_a_lost_server_with_two_voters() {
    assert_resumes(|case| case.fault == Fault::Loss && case.has_disks && case.restart_seconds == 1);
}

#[test]
fn a_leaving_voter_stays_until_a_coordinator_that_receives_nothing_is_replaced() {
    assert_resumes(|c| c.is_deaf_coordinator_in_memory() && c.second == 0 && c.restart_seconds == 1);
}

/// Plays one of `stride` cases. Set `HEARSAY_FULL_SWEEP` to play all, or `HEARSAY_TRACE` to seeds such as `8,80` to
/// trace those.
fn sweep(cases: &[Case], stride: usize) {
    let seeds: Vec<u64> = match std::env::var("HEARSAY_TRACE") {
        Ok(seeds) => seeds.split(',').map(|seed| seed.parse().unwrap()).collect(),
        Err(_) => (0..cases.len() as u64).step_by(crate::sweep_sample(stride, 1)).collect(),
    };
    let summary =
        crate::histories::play(seeds.into_iter(), 1, false, |seed| play(seed, cases[seed as usize]));
    println!("{summary}");
    assert_eq!(summary.failures, []);
}

#[test]
fn a_deployment_beside_a_split_gives_no_second_holder_and_resumes_after_the_heal() {
    sweep(&cases(), 11);
}

#[test]
fn with_manual_bootstrap_no_deployment_beside_a_split_forms_a_second_group_or_needs_an_operator() {
    let with_disks = cases().into_iter().filter(|case| case.has_disks);
    sweep(&Vec::from_iter(with_disks.map(|case| Case { is_manual: true, ..case })), 23);
}
