//! Tries every sequence of a bounded number of faults, depth first. States contain their time and never recur, so
//! the search remembers none.

use std::time::Duration;

use hearsay_proto::time::Mono;

use super::cluster::{Cluster, Fault};
use super::deployment::{Deployment, SeedForm};
use super::process::Process;
use crate::Violation;

/// Time within which all processes must have updated, once everything is back. It exceeds the longest documented
/// waits: 60 s for a directory (`U12`), and 30 s after a rejected key (`J1`).
const RECOVERY: Duration = Duration::from_secs(120);

/// How long idle processes run before the first fault, and stay idle after everything is back.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// What a search covers.
#[derive(Clone, Debug)]
pub struct Bounds {
    pub deployment: Deployment,
    /// Most faults in one run. Each strikes any set of hosts.
    pub faults: usize,
    pub kinds: Vec<Fault>,
    /// The times after a fault at which the next one strikes or everything comes back, in ascending order.
    pub delays: Vec<Duration>,
    /// The first processes stop their updates until shortly after everything is back. A member that wants a lock
    /// keeps contacting the voters, which hides a failure to call the seeds.
    pub is_idle: bool,
    /// The search stops after this many violations.
    pub violations_max: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            deployment: Deployment::default(),
            faults: 1,
            kinds: Fault::ALL.map(|(kind, _)| kind).into(),
            // Together, during the wait for calls, after a death, after a voter's removal, and after the wait for a directory.
            delays: [0, 1, 9, 32, 71].map(Duration::from_secs).into(),
            is_idle: false,
            violations_max: 1,
        }
    }
}

/// A fault, the hosts that it strikes, and the time until the next one.
#[derive(Clone, Debug)]
pub struct Step {
    pub fault: Fault,
    pub hosts: Vec<usize>,
    pub delay: Duration,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of runs that were checked to their end.
    pub runs: usize,
    /// How many of them had a second group in a case that `docs/reference/guarantees.md` allows.
    pub documented_splits: usize,
    /// How many of them began any other second group, even if it granted no lock.
    pub needless_groups: usize,
    /// How many of them needed an operator in a case that `docs/reference/guarantees.md` allows.
    pub documented_outages: usize,
    /// Each has the property `one group` or `no operator`.
    pub violations: Vec<Violation>,
}

impl Outcome {
    fn record(&mut self, Cluster { checks, trace, .. }: &Cluster) {
        self.runs += 1;
        self.documented_splits += usize::from(checks.has_split());
        self.needless_groups += usize::from(checks.has_needless_group);
        self.documented_outages += usize::from(checks.has_documented_outage);
        self.violations.extend(checks.violated.map(|property| Violation { property, trace: trace.clone() }));
    }
}

impl Bounds {
    /// Searches all runs within these bounds. Runs with fewer faults come first.
    pub fn search(&self) -> Outcome {
        let mut outcome = Outcome::default();
        // The first coordinator is a seed or another host, and has the smallest or the largest ID.
        let is_symmetric = self.deployment.seeds.is_none_or(|seeds| seeds == self.deployment.servers());
        let firsts = if is_symmetric { vec![0] } else { vec![0, self.deployment.servers() - 1] };
        let orders = firsts.into_iter().flat_map(|first| [(first, false), (first, true)]);
        let mut clusters: Vec<Cluster> =
            orders.map(|(first, is_reversed)| self.form(first, is_reversed)).collect();
        clusters
            .extract_if(.., |cluster| cluster.checks.violated.is_some())
            .for_each(|failed| outcome.record(&failed));
        for faults in 1..=self.faults {
            clusters.iter().for_each(|cluster| self.strike(cluster, faults, &mut outcome));
        }
        outcome
    }

    /// Checks one run, which may have more faults than a search can cover. The first coordinator is on host 0.
    pub fn replay(&self, steps: &[Step]) -> Outcome {
        let (mut cluster, mut outcome) = (self.form(0, false), Outcome::default());
        for Step { fault, hosts, delay } in steps {
            cluster.apply(*fault, hosts);
            cluster.run_until(cluster.now + *delay, |_| false);
            if cluster.checks.violated.is_some() {
                outcome.record(&cluster);
                return outcome;
            }
        }
        self.finish(&cluster, &mut outcome);
        outcome
    }

    /// Starts all hosts, lets the process on `first` request the first lock, and runs until all have updated.
    fn form(&self, first: usize, is_reversed: bool) -> Cluster {
        let mut cluster = Cluster::new(self.deployment, is_reversed);
        let joins_late =
            |at: &usize| self.deployment.visitor_on(*at).is_some_and(|visitor| visitor.joins_late);
        let hosts: Vec<usize> = (0..self.deployment.hosts).filter(|at| !joins_late(at)).collect();
        cluster.apply(Fault::Start, &hosts);
        if self.deployment.is_manual {
            cluster.input(first, Process::permit_bootstrap);
        }
        for at in hosts.into_iter().filter(|at| *at != first) {
            cluster.input(at, |process| process.application.idle_until = Mono(0) + Duration::from_secs(8));
        }
        cluster.check_recovery(RECOVERY);
        if self.is_idle {
            cluster
                .hosts
                .iter_mut()
                .flat_map(|host| &mut host.process)
                .for_each(|process| process.application.idle_until = Mono::FAR);
            cluster.run_until(cluster.now + IDLE_TIME, |_| false);
        }
        cluster
    }

    /// Continues a run with exactly `faults` more faults, the first of which strikes now.
    fn strike(&self, cluster: &Cluster, faults: usize, outcome: &mut Outcome) {
        for (fault, hosts) in self.possible_faults(cluster) {
            let mut cluster = cluster.clone();
            cluster.apply(fault, &hosts);
            let struck_at = cluster.now;
            for delay in &self.delays {
                if outcome.violations.len() >= self.violations_max {
                    return;
                }
                cluster.run_until(struck_at + *delay, |_| false);
                if cluster.checks.violated.is_some() {
                    // If more faults were to follow, a shorter run has already found this violation.
                    if faults == 1 {
                        outcome.record(&cluster);
                    }
                    break;
                }
                if faults > 1 {
                    self.strike(&cluster, faults - 1, outcome);
                } else if !self.finish(&cluster, outcome) {
                    // With nothing to bring back, a longer delay would repeat this run.
                    break;
                }
            }
        }
    }

    fn possible_faults(&self, cluster: &Cluster) -> Vec<(Fault, Vec<usize>)> {
        let count = self.deployment.hosts;
        let sets =
            (1_u32..1 << count).map(|set| (0..count).filter(|at| set >> at & 1 == 1).collect::<Vec<_>>());
        let is_possible = |(fault, set): &(Fault, Vec<usize>)| {
            let mut hosts = set.iter().map(|at| &cluster.hosts[*at]);
            match fault {
                Fault::Kill => hosts.all(|host| host.process.is_some()),
                Fault::PowerOff => hosts.all(|host| !host.is_off),
                Fault::Pause | Fault::Leave => {
                    hosts.all(|host| host.process.is_some() && host.paused_at.is_none())
                }
                // A set with the first host would repeat the partition of its complement.
                Fault::Partition => !set.contains(&0),
                Fault::Start | Fault::NewKey => true,
                Fault::Misroute => matches!(self.deployment.form, SeedForm::Name | SeedForm::VirtualIp),
                Fault::Bootstrap => {
                    let is_server = set.iter().all(|at| *at < self.deployment.servers());
                    let runs = hosts.all(|host| host.process.is_some() && host.paused_at.is_none());
                    self.deployment.is_manual && is_server && runs
                }
                Fault::Wipe => false,
                Fault::Heal => set.len() == count && needs_heal(cluster),
            }
        };
        let all = sets.flat_map(|set| self.kinds.iter().map(move |fault| (*fault, set.clone())));
        all.filter(is_possible).collect()
    }

    /// Brings everything back, once with and once without the hosts that the cluster has removed, and checks that
    /// it recovers. Returns whether anything was broken.
    fn finish(&self, cluster: &Cluster, outcome: &mut Outcome) -> bool {
        let all: Vec<usize> = (0..self.deployment.hosts).collect();
        let is_down = |at: &usize| {
            cluster.hosts[*at].process.as_ref().is_none_or(|process| process.is_leaving)
                || cluster.hosts[*at].has_new_key
        };
        let down: Vec<usize> = all.iter().copied().filter(is_down).collect();
        let dispensable = cluster.dispensable_hosts();
        let mut choices =
            vec![down.clone(), down.iter().copied().filter(|at| !dispensable.contains(at)).collect()];
        choices.dedup();
        for returning in choices {
            let mut cluster = cluster.clone();
            if needs_heal(&cluster) {
                cluster.apply(Fault::Heal, &all);
            }
            if !returning.is_empty() {
                cluster.apply(Fault::Start, &returning);
            }
            for process in cluster.hosts.iter_mut().flat_map(|host| &mut host.process) {
                process.application.idle_until = process.application.idle_until.min(cluster.now + IDLE_TIME);
            }
            cluster.check_recovery(RECOVERY);
            outcome.record(&cluster);
        }
        needs_heal(cluster) || !down.is_empty()
    }
}

fn needs_heal(cluster: &Cluster) -> bool {
    cluster.hosts.iter().any(|host| host.side != 0 || host.paused_at.is_some())
}
