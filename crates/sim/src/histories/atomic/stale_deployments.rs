//! Tests of members that leave or restart while others are stale (`U13`, `U14`).

use std::time::Duration;

use hearsay_proto::Config;

use super::absences::{Fault, SECOND, awaited, coordinator_first, end_faults, miss_an_update};
use super::restarts::Deployment;
use super::stale_voters::{is_ready, reports_loss};
use super::users::Users;

const STEP: Duration = Duration::from_millis(20);

/// Voters of which the last is paused, and has missed updates by the last but one. The coordinator is first.
fn with_paused_voter(seed: u64, count: usize, has_disks: bool) -> (Deployment, Vec<usize>) {
    let mut users = Users::new(seed, count, 0, Config::lan());
    if has_disks {
        users.world.add_disks(Duration::from_millis(5));
    }
    let mut deployment = Deployment::start_all(users, count, count);
    let hosts = coordinator_first(&deployment, count);
    miss_an_update(&mut deployment, hosts[count - 2], &hosts[count - 1..], Fault::Pause);
    assert!(deployment.users.update(hosts[count - 2], 1, SECOND / 10));
    (deployment, hosts)
}

fn run_until(deployment: &mut Deployment, condition: impl Fn(&Deployment) -> bool) {
    let deadline = deployment.users.world.now + SECOND * 60;
    while !condition(deployment) {
        assert_eq!((&deployment.users.failure, deployment.users.world.now < deadline), (&None, true));
        deployment.users.run_for(STEP);
    }
}

fn resume(deployment: &mut Deployment, host: usize) {
    end_faults(deployment, &[host]);
    deployment.users.run_for(STEP);
    assert!(!deployment.users.has_all(host));
}

fn leave(deployment: &mut Deployment, host: usize) {
    deployment.users.world.leave(host, SECOND * 2);
    run_until(deployment, |deployment| !deployment.users.world.is_up(host));
}

fn restart(deployment: &mut Deployment, host: usize) {
    leave(deployment, host);
    deployment.start(host);
    run_until(deployment, |deployment| is_ready(deployment, host));
}

/// Checks that an update on `caller` continues from the latest value, and that no member reports a loss.
fn assert_intact(deployment: &mut Deployment, caller: usize, case: impl std::fmt::Debug) {
    let has_resolved = deployment.users.update(caller, 1, SECOND * 10);
    let reports = deployment.users.world.up().filter(|host| reports_loss(deployment, *host)).count();
    assert_eq!((has_resolved, reports, &deployment.users.failure), (true, 0, &None), "{case:?}");
}

#[test]
fn a_fast_deployment_after_a_pause_reports_no_loss() {
    for case @ (seed, count, has_disks) in
        [(1, 3, false), (2, 3, false), (3, 3, true), (4, 5, false), (5, 2, false)]
    {
        let (mut deployment, hosts) = with_paused_voter(seed, count, has_disks);
        resume(&mut deployment, hosts[count - 1]);
        for host in &hosts {
            assert!(!reports_loss(&deployment, *host), "{case:?}");
            restart(&mut deployment, *host);
        }
        assert_intact(&mut deployment, hosts[0], case);
    }
}

#[test]
fn the_survivor_of_a_scale_down_after_a_pause_waits_for_no_directory() {
    for case @ (count, has_disks) in [(2, true), (3, true), (5, true), (3, false)] {
        let (mut deployment, hosts) = with_paused_voter(1, count, has_disks);
        resume(&mut deployment, hosts[count - 1]);
        hosts[..count - 1].iter().for_each(|host| leave(&mut deployment, *host));
        assert_intact(&mut deployment, hosts[count - 1], case);
    }
}

#[test]
fn a_leaving_voter_also_offloads_the_updates_of_a_live_writer() {
    let (mut deployment, hosts) = with_paused_voter(1, 3, true);
    resume(&mut deployment, hosts[2]);
    leave(&mut deployment, hosts[0]);
    assert!(deployment.users.has_all(hosts[2]));
    deployment.stop(hosts[1], false);
    assert_intact(&mut deployment, hosts[2], ());
}

#[test]
fn a_graceful_leave_whose_offload_fails_still_counts_as_a_loss() {
    for case @ (has_disks, is_full) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut deployment, hosts) = with_paused_voter(1, 2, has_disks);
        resume(&mut deployment, hosts[1]);
        if is_full {
            deployment.users.exhaust_memory(hosts[1], true);
        } else {
            deployment.users.world.network.mute(hosts[1]);
        }
        leave(&mut deployment, hosts[0]);
        resume(&mut deployment, hosts[1]);
        deployment.users.exhaust_memory(hosts[1], false);
        deployment.users.update(hosts[1], 1, SECOND * 20);
        let outcome = (
            awaited(&deployment, hosts[1]),
            reports_loss(&deployment, hosts[1]),
            deployment.users.failure.is_some(),
        );
        assert_eq!(outcome, (usize::from(has_disks), !has_disks, !has_disks), "{case:?}");
    }
}

#[test]
fn a_member_that_restarts_with_a_higher_limit_updates_beside_full_and_stale_voters() {
    let mut config = Config::lan();
    config.limits.entries_max = 20;
    let mut deployment = Deployment::start_all(Users::new(1, 3, 0, config), 3, 3);
    assert!(deployment.users.update(0, 1, SECOND));
    deployment.users.world.network.partition(|host| host as u32);
    for (host, n) in (0..3).flat_map(|host| (0..20).map(move |n| (host, n))) {
        let key = format!("{host}/{n}");
        deployment
            .users
            .world
            .command(host, |gossip, now| gossip.set(now, key.as_bytes(), [0].into(), None).is_ok());
    }
    deployment.users.run_for(SECOND * 7);
    end_faults(&mut deployment, &[]);
    deployment.users.run_for(SECOND * 70);
    deployment.users.world.config.limits.entries_max = 200;
    restart(&mut deployment, 2);
    assert_intact(&mut deployment, 2, "one higher limit");
    [1, 0].into_iter().for_each(|host| restart(&mut deployment, host));
    assert_intact(&mut deployment, 0, "all higher limits");
}

#[test]
fn an_offload_ends_a_wait_for_directories_that_has_begun() {
    let (mut deployment, hosts) = with_paused_voter(1, 5, true);
    hosts[..3].iter().for_each(|host| leave(&mut deployment, *host));
    resume(&mut deployment, hosts[4]);
    deployment.users.run_for(SECOND * 2);
    leave(&mut deployment, hosts[3]);
    assert_intact(&mut deployment, hosts[4], ());
}
