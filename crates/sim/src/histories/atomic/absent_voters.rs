//! Tests of members that join after a voter was lost (`L30`).

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;

use super::absences::{SECOND, coordinator_first};
use super::restarts::Deployment;
use super::users::Users;

fn deploy(
    seed: u64,
    hosts: usize,
    members: usize,
    has_disks: bool,
    config: Config,
) -> (Deployment, Vec<usize>) {
    let mut users = Users::new(seed, hosts, 0, config);
    if has_disks {
        users.world.add_disks(Duration::from_millis(5));
    }
    let deployment = Deployment::start_all(users, members, members);
    let hosts = coordinator_first(&deployment, members);
    (deployment, hosts)
}

pub(super) fn problem(deployment: &Deployment, host: usize) -> String {
    deployment.users.world.gossip(host).unwrap().describe_missing_voters().unwrap_or_default()
}

pub(super) fn force_leave(deployment: &mut Deployment, host: usize, lost: usize) {
    let result =
        deployment.users.world.command(host, |gossip, now| gossip.force_leave(now, &format!("m{lost}")));
    assert_eq!(result, Some(Ok(())));
}

/// A minority is partitioned, and the others are replaced one at a time, twice. Returns the number of groups that
/// have granted locks, and whether updates resume after the partition.
fn replace_beside_minority(seed: u64, without: Option<LockRule>) -> (usize, bool) {
    let [has_disks, is_coordinator_cut, has_five, forgets] = [1, 2, 4, 8].map(|bit| seed & bit != 0);
    let mut config = Config::lan();
    config.locks.without = without;
    if forgets {
        config.forget_dead_after = SECOND;
    }
    let members = if has_five { 5 } else { 3 };
    let (mut deployment, mut hosts) = deploy(seed, members, members, has_disks, config);
    if is_coordinator_cut {
        hosts.rotate_left(members / 2);
    }
    let cut = hosts.split_off(members / 2 + 1);
    hosts.reverse();
    // A missing seed would rule a second group out by itself.
    deployment.seeds.clone_from(&hosts);
    // The partition begins during the first restart, or before it.
    if is_coordinator_cut {
        deployment.stop(hosts[0], true);
    }
    deployment.users.world.network.partition(|host| u32::from(cut.contains(&host)));
    deployment.users.run_for(SECOND * 7);
    for &host in hosts.iter().chain(&hosts) {
        if deployment.users.world.is_up(host) {
            deployment.users.world.leave(host, SECOND * 2);
            deployment.users.run_for(SECOND);
            deployment.stop(host, false);
        }
        deployment.start(host);
        deployment.users.run_for(SECOND);
    }
    deployment.update(hosts[0], SECOND * 20);
    deployment.users.world.network.heal();
    let has_resumed = deployment.update(hosts[0], SECOND * 31);
    (deployment.users.groups.granting.len(), has_resumed)
}

#[test]
fn replacements_form_no_second_group_beside_a_partitioned_voter() {
    let results = (0..16).map(|seed| (seed, replace_beside_minority(seed, None)));
    assert_eq!(results.filter(|(_, result)| *result != (1, true)).collect::<Vec<_>>(), []);
    assert_eq!(replace_beside_minority(2, Some(LockRule::UnknownVoters)).0, 2);
}

/// Only the first new member meets a witness of the exits, and each later one meets only its predecessor.
#[test]
fn evidence_of_exits_passes_along_a_chain_of_replacements() {
    let (mut deployment, hosts) = deploy(1, 7, 3, false, Config::lan());
    deployment.start(3);
    deployment.users.run_for(SECOND);
    hosts.iter().for_each(|host| deployment.stop(*host, false));
    deployment.users.run_for(SECOND);
    for host in 4..7 {
        deployment.seeds = vec![host - 1];
        deployment.start(host);
        deployment.users.run_for(SECOND / 2);
        deployment.stop(host - 1, true);
    }
    deployment.list_running_seeds();
    assert!(deployment.update(6, SECOND * 20));
}

/// All members exit a moment apart, and each restarts at once. A new process can then learn the term from a member
/// that exits before it answers anything else. Returns the problems if updates do not resume.
fn restart_in_quick_succession(gap: Duration, leaves: bool, has_disks: bool) -> Option<Vec<String>> {
    let (mut deployment, mut hosts) = deploy(gap.as_micros() as u64, 3, 3, has_disks, Config::lan());
    hosts.rotate_left(deployment.users.rng.below(3));
    let began = deployment.users.world.now;
    let (mut stopped, mut restarted) = (0, Vec::new());
    while restarted.len() < 3 {
        let world = &mut deployment.users.world;
        if stopped < 3 && world.now >= began + gap * stopped as u32 {
            if leaves {
                world.leave(hosts[stopped], SECOND * 2);
            } else {
                world.crash(hosts[stopped]);
            }
            stopped += 1;
        }
        for &host in &hosts[..stopped] {
            if !deployment.users.world.is_up(host) {
                deployment.start(host);
                restarted.push(host);
            }
        }
        deployment.users.run_for(Duration::from_micros(100));
    }
    let has_resumed = (0..8).any(|_| deployment.update(hosts[0], SECOND * 4));
    (!has_resumed).then(|| hosts.iter().map(|host| problem(&deployment, *host)).collect())
}

#[test]
fn updates_resume_after_all_members_restart_in_quick_succession() {
    let gaps = (0..2_500).step_by(100).chain([4_000, 10_000, 50_000, 120_000, 400_000]);
    let kinds = [(false, false), (false, true), (true, false), (true, true)];
    let cases = gaps.flat_map(|gap| kinds.map(|kind| (Duration::from_micros(gap), kind)));
    let stalls = cases.filter_map(|case @ (gap, (leaves, disks))| {
        Some((case, restart_in_quick_succession(gap, leaves, disks)?))
    });
    assert_eq!(stalls.collect::<Vec<_>>(), []);
}

/// Hosts 1 and 2 of three are lost, and 3 and 4 take their place.
fn lose_most_voters(config: Config) -> Deployment {
    let (mut deployment, _) = deploy(1, 8, 3, false, config);
    (1..3).for_each(|host| deployment.users.world.vanish(host));
    deployment.users.run_for(SECOND * 20);
    deployment.seeds = vec![0];
    (3..5).for_each(|host| deployment.start(host));
    deployment.users.run_for(SECOND * 3);
    deployment
}

/// Replaces the hosts 0, 3 and 4 by 5, 6 and 7, each of which starts first.
fn roll_out(deployment: &mut Deployment) {
    for (old, new) in [(0, 5), (3, 6), (4, 7)] {
        deployment.seeds = deployment.users.world.up().collect();
        deployment.start(new);
        deployment.users.run_for(SECOND * 3);
        deployment.stop(old, true);
    }
    deployment.list_running_seeds();
}

#[test]
fn force_leave_removes_voters_that_were_lost_before_the_member_joined() {
    // The old records stay in the member table, expire, or are evicted when it is full.
    let configure: [fn(&mut Config); 3] =
        [|_| {}, |config| config.forget_dead_after = SECOND, |config| config.limits.members_max = 4];
    for (case, has_rollout) in (0..3).flat_map(|case| [(case, false), (case, true)]) {
        let mut config = Config::lan();
        configure[case](&mut config);
        let mut deployment = lose_most_voters(config);
        if has_rollout {
            roll_out(&mut deployment);
        }
        let host = if has_rollout { 6 } else { 3 };
        assert!(!deployment.update(host, SECOND * 31));
        let text = problem(&deployment, host);
        assert!(
            text.contains("m1 (dead for") && text.contains("m2 (dead for"),
            "{case} {has_rollout}: {text}"
        );
        force_leave(&mut deployment, host, 1);
        assert!(!deployment.update(host, SECOND * 31), "m2 may still be running");
        force_leave(&mut deployment, host, 2);
        assert!(deployment.update(host + 1, SECOND * 15), "{case} {has_rollout}");
        assert_eq!(deployment.users.failure, None);
    }
}

#[test]
fn a_rollout_that_sets_presume_dead_after_gives_up_the_lost_voters() {
    let (mut deployment, mut config) = (lose_most_voters(Config::lan()), Config::lan());
    config.locks.presume_dead_after = Some(20_000_000);
    (5..8).for_each(|host| deployment.users.world.configure(host, config.clone()));
    roll_out(&mut deployment);
    assert!(deployment.update(6, SECOND * 30));
    assert_eq!(deployment.users.failure, None);
}

#[test]
fn slow_a_large_cluster_that_joins_after_a_loss_waits_for_the_voters_until_one_command_removes_them() {
    const MEMBERS: usize = 100;
    let (mut deployment, _) = deploy(1, MEMBERS, 3, false, Config::lan());
    (1..3).for_each(|host| deployment.users.world.vanish(host));
    deployment.users.run_for(SECOND * 10);
    deployment.seeds = vec![0];
    (3..MEMBERS).for_each(|host| deployment.start(host));
    deployment.users.run_for(SECOND * 5);
    deployment.stop(0, true);
    for host in 3..MEMBERS {
        deployment.users.world.list_seeds(host, &[3]);
        deployment.users.world.refresh_seeds(host);
    }
    assert!(!deployment.update(3, SECOND * 12));
    (3..MEMBERS).for_each(|host| assert!(problem(&deployment, host).contains("m2 (dead for"), "{host}"));
    (1..3).for_each(|lost| force_leave(&mut deployment, 50, lost));
    assert!(deployment.update(3, SECOND * 15));
}
