//! One randomized test of deployments: all members restart from disk in any order (`U12`), or all seeds
//! restart beside running members (`L17`). There is no partition, so every update must be linearizable.

use std::time::Duration;

use hearsay_proto::Config;

use super::users::{KEYS, Kind, Users};
use crate::histories::Figures;
use crate::histories::operator::permit_bootstrap;

const ROUNDS: usize = 3;
/// Time in which every member has saved a confirmed update.
pub(super) const SAVED_WITHIN: Duration = Duration::from_millis(400);

/// Members that can restart. The first `seeds` hosts are the seeds of all.
pub struct Deployment {
    pub users: Users,
    pub seeds: Vec<usize>,
}

impl Deployment {
    /// Starts all members with disks, and runs one update.
    pub fn new(seed: u64, hosts: usize, seeds: usize, config: Config) -> Deployment {
        let mut users = Users::new(seed, hosts, 0, config);
        users.world.add_disks(Duration::from_millis(5));
        Deployment::start_all(users, hosts, seeds)
    }

    /// Starts all members, and runs one update. With manual bootstrap, an operator permits that first.
    pub fn start_all(users: Users, hosts: usize, seeds: usize) -> Deployment {
        let mut deployment = Deployment { users, seeds: (0..seeds).collect() };
        (0..hosts).for_each(|host| deployment.start(host));
        deployment.users.run_for(Duration::from_secs(5));
        permit_bootstrap(&mut deployment.users.world, 0);
        deployment.update(0, Duration::from_secs(10));
        deployment
    }

    pub fn start(&mut self, host: usize) {
        self.users.note(|| format!("{host} starts"));
        self.users.world.start(host, &self.seeds);
    }

    /// Makes the running hosts the seeds of all members, as a DNS name does.
    #[cfg(test)]
    pub fn list_running_seeds(&mut self) {
        self.seeds = self.users.world.up().collect();
        for &host in &self.seeds {
            self.users.world.list_seeds(host, &self.seeds);
            self.users.world.refresh_seeds(host);
        }
    }

    pub fn stop(&mut self, host: usize, leaves: bool) {
        self.users.note(|| format!("{host} exits"));
        if leaves {
            self.users.world.command(host, |gossip, now| gossip.leave(now, Duration::from_secs(2)));
            self.users.run_for(Duration::from_secs(3));
        }
        if self.users.world.is_up(host) {
            self.users.world.crash(host);
        }
    }

    /// Calls `update` on a host and runs for this time. Returns whether a call has resolved meanwhile.
    pub fn update(&mut self, host: usize, time: Duration) -> bool {
        self.users.update(host, 0, time)
    }

    /// Calls `update` on any running member, and runs for a random time up to this many milliseconds.
    fn load(&mut self, most_ms: usize) {
        let up: Vec<usize> = self.users.world.up().collect();
        if let Some(host) = up.get(self.users.rng.below(up.len())) {
            let time = Duration::from_millis(self.users.rng.below(most_ms) as u64);
            self.update(*host, time);
        }
    }

    /// Stops a member once no update is in flight, because a write that no disk has yet is not durable.
    fn stop_when_saved(&mut self, host: usize) {
        while !self.users.calls.is_empty() && self.users.failure.is_none() {
            self.users.run_for(Duration::from_millis(500));
        }
        self.users.run_for(SAVED_WITHIN);
        let leaves = self.users.rng.chance(0.5);
        self.stop(host, leaves);
    }

    /// Stops these hosts one after another while updates continue, and starts them in another order.
    fn redeploy(&mut self, hosts: usize) {
        let is_together = self.users.rng.chance(0.3);
        for host in self.users.rng.distinct(hosts, hosts) {
            self.stop_when_saved(host);
            if !is_together {
                self.load(3_000);
            }
        }
        self.load(70_000);
        for host in self.users.rng.distinct(hosts, hosts) {
            self.start(host);
            self.update(host, Duration::ZERO);
            self.load(if is_together { 100 } else { 25_000 });
        }
    }
}

pub fn run(seed: u64, config: Config, trace: bool) -> (Figures, Option<String>) {
    let hosts = [3, 4, 3, 5, 8][(seed % 5) as usize];
    let mut deployment = Deployment::new(seed, hosts, 3, config);
    deployment.users.trace = trace;
    for _ in 0..ROUNDS {
        let restarts_all = hosts == 3 || deployment.users.rng.chance(0.5);
        deployment
            .users
            .figures
            .count(if restarts_all { "restarts of all members" } else { "restarts of all seeds" }, 1);
        deployment.redeploy(if restarts_all { hosts } else { 3 });
        deployment.users.run_for(Duration::from_secs(40));
    }
    let mut users = deployment.users;
    let before = users.figures.of("resolved");
    (0..hosts).for_each(|host| (0..KEYS.len()).for_each(|key| _ = users.call(host, key, Kind::Change)));
    users.run_for(Duration::from_secs(31));
    let missing = hosts * KEYS.len() - (users.figures.of("resolved") - before);
    let stalled = (missing > 0).then(|| format!("{missing} calls failed after all faults"));
    (users.figures, users.failure.or(users.world.checker.failures.first().cloned()).or(stalled))
}

#[cfg(test)]
mod tests {
    use hearsay_locks::types::LockRule;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn awaited(deployment: &Deployment, host: usize) -> Vec<String> {
        let (world, gossip) = (&deployment.users.world, deployment.users.world.gossip(host).unwrap());
        let names = gossip.awaited_voters(world.clock(host)).map_or(Vec::new(), |(names, _)| names);
        names.iter().map(ToString::to_string).collect()
    }

    /// Three members stop one after another while updates continue. The first two restart.
    fn without_the_newest_disk(config: Config) -> Deployment {
        let mut deployment = Deployment::new(1, 3, 3, config);
        for host in 0..3 {
            assert!(deployment.update(2, SECOND * 2));
            deployment.stop(host, true);
        }
        (0..2).for_each(|host| deployment.start(host));
        deployment
    }

    #[test]
    fn updates_wait_for_the_last_running_member_and_continue_from_its_value() {
        let mut deployment = without_the_newest_disk(Config::lan());
        assert!(!deployment.update(0, SECOND * 40));
        assert_eq!([awaited(&deployment, 0), awaited(&deployment, 1)], [["m2"], ["m2"]]);
        // The wait survives another restart.
        deployment.stop(1, false);
        deployment.start(1);
        assert!(!deployment.update(1, SECOND * 40));
        deployment.start(2);
        assert!(deployment.update(0, SECOND * 15));
        deployment.stop(2, true);
        assert!(deployment.update(1, SECOND * 5), "the wait has ended");
        assert_eq!(deployment.users.failure, None);
    }

    #[test]
    fn updates_wait_again_if_the_last_running_member_crashes_just_after_its_return() {
        for lasts_ms in [50, 300, 700, 1_500, 3_000, 6_000] {
            let mut deployment = without_the_newest_disk(Config::lan());
            deployment.users.run_for(SECOND * 20);
            deployment.start(2);
            deployment.users.run_for(Duration::from_millis(lasts_ms));
            deployment.stop(2, false);
            deployment.update(0, SECOND * 31);
            deployment.start(2);
            assert!(deployment.update(1, SECOND * 30), "{lasts_ms} ms");
            assert_eq!(deployment.users.failure, None, "{lasts_ms} ms");
        }
    }

    #[test]
    fn updates_wait_for_members_that_outlived_all_voters() {
        let mut deployment = Deployment::new(1, 7, 7, Config::lan());
        let (voters, others): (Vec<usize>, Vec<usize>) = (0..7).partition(|host| {
            let gossip = deployment.users.world.gossip(*host).unwrap();
            gossip.locks_term().unwrap().voters.contains(&gossip.me().unwrap().id())
        });
        voters.iter().for_each(|host| deployment.stop(*host, false));
        assert!(!deployment.update(others[0], SECOND * 31), "the voters' directories may return");
        voters
            .iter()
            .for_each(|lost| super::super::absent_voters::force_leave(&mut deployment, others[0], *lost));
        assert!(deployment.update(others[0], SECOND * 30));
        others.iter().for_each(|host| deployment.stop(*host, true));
        voters.iter().for_each(|host| deployment.start(*host));
        assert!(!deployment.update(voters[0], SECOND * 40));
        assert_eq!(awaited(&deployment, voters[0]), [0, 1].map(|n| format!("m{}", others[n])));
        others.iter().for_each(|host| deployment.start(*host));
        assert!(deployment.update(voters[0], SECOND * 15));
        assert_eq!(deployment.users.failure, None);
    }

    #[test]
    fn updates_that_have_resumed_continue_when_a_member_stops() {
        for (seed, is_together) in (0..6).flat_map(|seed| [(seed, false), (seed, true)]) {
            let mut deployment = Deployment::new(seed, 3, 3, Config::lan());
            (0..3).for_each(|host| deployment.stop(host, !is_together));
            (0..3).for_each(|host| deployment.start(host));
            deployment.update(0, Duration::ZERO);
            while !deployment.users.calls.is_empty() && deployment.users.failure.is_none() {
                deployment.users.run_for(SECOND / 100);
            }
            deployment.stop(2, seed % 2 == 0);
            assert!(deployment.update(0, SECOND * 15), "seed {seed}, together: {is_together}");
            assert_eq!(deployment.users.failure, None);
        }
    }

    #[test]
    fn force_leave_on_one_member_ends_the_wait_on_all() {
        let mut deployment = without_the_newest_disk(Config::lan());
        deployment.users.run_for(SECOND * 20);
        let given_up = deployment.users.world.command(0, |gossip, now| gossip.force_leave(now, "m2"));
        assert_eq!(given_up, Some(Ok(())));
        deployment.update(1, SECOND * 15);
        assert!(
            deployment.users.failure.is_some_and(|why| why.contains("stale read")),
            "it reads an old disk"
        );
    }

    #[test]
    fn presume_dead_after_ends_the_wait() {
        let mut config = Config::lan();
        config.locks.presume_dead_after = Some(20_000_000);
        let mut deployment = without_the_newest_disk(config);
        deployment.users.run_for(SECOND * 19);
        assert_eq!(awaited(&deployment, 0), ["m2"]);
        deployment.users.run_for(SECOND * 2);
        assert_eq!(awaited(&deployment, 0), [""; 0]);
    }

    #[test]
    fn a_member_with_an_old_disk_does_not_hold_up_a_running_cluster() {
        let mut deployment = Deployment::new(1, 4, 3, Config::lan());
        for host in [2, 3] {
            deployment.stop(host, true);
        }
        deployment.start(2);
        deployment.users.run_for(SECOND);
        assert!(deployment.update(2, SECOND) && deployment.update(0, SECOND));
        assert_eq!(deployment.users.failure, None);
    }

    #[test]
    fn no_order_of_restarts_undoes_an_update() {
        let history = |seed, without| {
            let mut config = Config::lan();
            config.locks.without = without;
            run(seed, config, false)
        };
        let failures = |without| crate::histories::play_without(0..15, 1, without, history).failures;
        assert_eq!(failures(None), []);
        assert_ne!(failures(Some(LockRule::SavedVoters)), []);
    }
}
