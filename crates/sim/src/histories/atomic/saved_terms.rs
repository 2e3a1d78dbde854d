//! Tests of members that restart from disk while voters are missing (`L31`, `L33`). They take locks, and run no update.

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::gossip::RecoveryStatus;
use hearsay_proto::saved_rows::Write;
use hearsay_proto::{Config, Event};

use super::absences::SECOND;
use super::absent_voters::{force_leave, problem};
use super::recovery_tests::{operate, status};
use super::restarts::Deployment;
use super::users::Users;
use crate::world::World;

/// Whether the member of `host` gets a lock within this time.
fn locks(deployment: &mut Deployment, host: usize, seconds: u32) -> bool {
    let world = &mut deployment.users.world;
    let request = world.command(host, |gossip, now| gossip.lock(now, 1, SECOND * seconds)).unwrap().unwrap();
    let is_granted = |(_, at, event): &(_, usize, Event)| {
        *at == host && matches!(event, Event::LockGranted { request: granted, .. } if *granted == request)
    };
    world.run_until(SECOND * seconds, SECOND / 10, |world| world.lock_events.iter().any(is_granted));
    let has_locked = world.lock_events.iter().any(is_granted);
    world.command(host, |gossip, now| gossip.unlock(now, request));
    deployment.users.run_for(Duration::ZERO);
    has_locked
}

/// Members with disks. The first three are the seeds, and the first one is the coordinator.
fn cluster(members: usize, config: Config) -> Deployment {
    let mut users = Users::new(1, members, 0, config);
    users.world.add_disks(Duration::from_millis(5));
    let mut deployment = Deployment { users, seeds: vec![0, 1, 2] };
    (0..members).for_each(|host| deployment.start(host));
    deployment.users.run_for(SECOND * 10);
    deployment.users.world.command(0, |gossip, now| gossip.permit_bootstrap(now, SECOND * 10));
    assert!(locks(&mut deployment, 0, 10));
    deployment.users.run_for(SECOND * 5);
    deployment
}

/// Host 2 leaves, the coordinator's host is partitioned, and the other two restart together.
fn restart_beside_coordinator(config: Config) -> Deployment {
    let mut deployment = cluster(3, config);
    deployment.stop(2, true);
    deployment.users.world.network.partition(|host| u32::from(host == 0));
    deployment.stop(1, false);
    (1..3).for_each(|host| deployment.start(host));
    deployment
}

#[test]
fn restarted_members_wait_for_saved_voters_that_are_a_quorum() {
    for config in [Config::lan(), Config::wan()] {
        let mut deployment = restart_beside_coordinator(config);
        for host in 1..3 {
            assert!(!locks(&mut deployment, host, 40) && locks(&mut deployment, 0, 5));
            assert!(
                problem(&deployment, host).ends_with("the storage directories of the last voters: m0"),
                "{host}"
            );
        }
        deployment.users.world.network.heal();
        assert!(locks(&mut deployment, 1, 20));
        let group = |host| deployment.users.world.gossip(host).unwrap().locks_term().unwrap().group;
        assert_eq!(group(1), group(0));
    }
}

#[test]
fn each_remedy_ends_the_wait_for_a_saved_voter() {
    let lose = |config| {
        let mut deployment = restart_beside_coordinator(config);
        deployment.users.world.vanish(0);
        assert!(!locks(&mut deployment, 1, 15));
        deployment
    };
    for host in 1..3 {
        let mut deployment = lose(Config::lan());
        force_leave(&mut deployment, host, 0);
        assert!(locks(&mut deployment, 1, 10), "forceLeave on {host}");

        let mut deployment = lose(Config::lan());
        let RecoveryStatus::Unconfirmed(plan) = status(&mut deployment.users, host, None) else {
            panic!("no plan")
        };
        assert_eq!(Vec::from_iter(plan.lost.iter().map(|lost| &*lost.record.as_ref().unwrap().name)), ["m0"]);
        assert!(
            operate(&mut deployment.users, &[host]) && locks(&mut deployment, 1, 15),
            "recovery on {host}"
        );
    }
    let mut config = Config::lan();
    config.locks.presume_dead_after = Some(20_000_000);
    assert!(locks(&mut lose(config), 1, 15));
}

#[test]
fn an_empty_directory_at_the_address_of_a_last_voter_does_not_count() {
    let mut deployment = restart_beside_coordinator(Config::lan());
    deployment.users.world.vanish(0);
    deployment.users.world.network.heal();
    deployment.users.world.empty_disk(0, Duration::from_millis(5));
    deployment.start(0);
    assert!(!locks(&mut deployment, 1, 20));
    force_leave(&mut deployment, 1, 0);
    assert!(locks(&mut deployment, 1, 15));
}

#[test]
fn after_a_power_failure_two_of_three_members_wait_for_the_third_also_at_new_addresses() {
    for (lost, returns) in (0..3).flat_map(|lost| [(lost, false), (lost, true)]) {
        let mut deployment = cluster(3, Config::lan());
        (0..3).for_each(|host| deployment.users.world.vanish(host));
        let back = [(lost + 1) % 3, (lost + 2) % 3];
        (0..3).for_each(|host| deployment.users.world.move_address(host));
        back.iter().for_each(|host| deployment.start(*host));
        assert!(!locks(&mut deployment, back[0], 20), "host {lost} stays off");
        assert!(problem(&deployment, back[0]).ends_with(&format!("last voters: m{lost}")));
        if returns {
            deployment.start(lost)
        } else {
            force_leave(&mut deployment, back[1], lost)
        }
        assert!(locks(&mut deployment, back[0], 15), "host {lost} returns: {returns}");
    }
}

/// Host 0 has a disk, and is the only seed. The other two vote without one.
fn server_with_workers(config: Config) -> Deployment {
    let mut users = Users::new(1, 3, 0, config);
    users.world.empty_disk(0, Duration::from_millis(5));
    let mut deployment = Deployment { users, seeds: vec![0] };
    (0..3).for_each(|host| deployment.start(host));
    deployment.users.run_for(SECOND * 10);
    deployment.users.world.command(0, |gossip, now| gossip.permit_bootstrap(now, SECOND * 10));
    assert!(locks(&mut deployment, 0, 10));
    deployment.users.run_for(SECOND * 5);
    assert_eq!(deployment.users.world.gossip(0).unwrap().voters().len(), 3);
    deployment
}

#[test]
fn voters_without_storage_count_once_they_have_exited_unless_bootstrap_is_manual() {
    for (leaves, is_manual) in [(false, false), (true, false), (false, true)] {
        let mut config = Config::lan();
        config.locks.is_bootstrap_manual = is_manual;
        let mut deployment = server_with_workers(config);
        (0..3).for_each(|host| deployment.stop(host, leaves));
        (0..3).for_each(|host| deployment.start(host));
        assert_eq!(locks(&mut deployment, 1, 15), !is_manual, "{}", problem(&deployment, 0));
    }
}

#[test]
fn a_server_that_restarts_behind_a_partition_waits_for_voters_without_storage() {
    let mut deployment = server_with_workers(Config::lan());
    deployment.users.world.network.partition(|host| u32::from(host == 0));
    deployment.stop(0, false);
    deployment.start(0);
    assert!(!locks(&mut deployment, 0, 30) && locks(&mut deployment, 1, 5));
    assert!(
        problem(&deployment, 0).ends_with("without storage, which may be running behind a partition: m1, m2")
    );
}

/// The workers choose a successor that the server's directory does not name, and restart on the server's side.
#[test]
fn after_voters_without_storage_a_new_group_needs_every_seed() {
    let mut users = Users::new(1, 4, 0, Config::lan());
    users.world.empty_disk(0, Duration::from_millis(5));
    let mut deployment = Deployment { users, seeds: vec![0, 1, 2] };
    (0..3).for_each(|host| deployment.start(host));
    assert!(locks(&mut deployment, 0, 10));
    deployment.users.run_for(SECOND * 5);
    deployment.stop(0, false);
    deployment.seeds = vec![0, 1, 2, 3];
    deployment.start(3);
    deployment.users.run_for(SECOND * 10);
    (1..3).for_each(|host| deployment.stop(host, true));
    deployment.users.world.network.partition(|host| u32::from(host == 3));
    (0..3).for_each(|host| deployment.start(host));
    assert!(locks(&mut deployment, 3, 10) && !locks(&mut deployment, 0, 30));
    assert!(problem(&deployment, 0).contains("every seed must be a member; missing: 10.0.0.4"));
}

#[test]
fn after_graceful_stops_only_the_member_that_ran_last_is_awaited() {
    for (missing, resumes) in [(0, true), (2, false)] {
        let mut deployment = cluster(3, Config::lan());
        (0..3).for_each(|host| deployment.stop(host, true));
        (0..3).filter(|host| *host != missing).for_each(|host| deployment.start(host));
        assert_eq!(locks(&mut deployment, 1, 25), resumes);
        deployment.start(missing);
        assert!(locks(&mut deployment, 1, 15));
    }
}

#[test]
fn seeds_that_do_not_vote_wait_for_the_voters_that_they_have_saved() {
    let mut config = Config::lan();
    let mut users = Users::new(1, 6, 0, config.clone());
    users.world.add_disks(Duration::from_millis(5));
    config.locks.declines_to_vote = true;
    (0..3).for_each(|host| users.world.configure(host, config.clone()));
    let mut deployment = Deployment { users, seeds: vec![0, 1, 2] };
    (0..6).for_each(|host| deployment.start(host));
    deployment.users.run_for(SECOND * 10);
    assert!(locks(&mut deployment, 3, 10));
    deployment.users.run_for(SECOND * 5);
    deployment.users.world.network.partition(|host| u32::from(host < 3));
    (0..3).for_each(|host| deployment.stop(host, false));
    (0..3).for_each(|host| deployment.start(host));
    assert!(!locks(&mut deployment, 0, 30));
    assert!(problem(&deployment, 0).ends_with("m3, m4, m5"));
}

/// The initiator of a large cluster first asks only a few members, which need not have the voters' directories.
#[test]
fn slow_a_large_cluster_resumes_after_a_power_failure_with_new_addresses() {
    const MEMBERS: usize = 70;
    let mut deployment = cluster(MEMBERS, Config::lan());
    for host in 0..MEMBERS {
        deployment.users.world.vanish(host);
        deployment.users.world.move_address(host);
    }
    (0..MEMBERS).for_each(|host| deployment.start(host));
    assert!(locks(&mut deployment, MEMBERS - 1, 15));
}

/// The third member hears both leaves, and continues alone although its saved term gives it no quorum.
#[test]
fn members_that_left_together_wait_for_the_third_through_any_number_of_restarts() {
    let mut deployment = cluster(3, Config::lan());
    assert!(locks(&mut deployment, 2, 5));
    deployment.users.world.network.mute(2);
    (0..2).for_each(|host| deployment.users.world.leave(host, SECOND * 2));
    deployment.users.run_for(SECOND * 3);
    for _ in 0..3 {
        (0..2).for_each(|host| deployment.stop(host, false));
        (0..2).for_each(|host| deployment.start(host));
        assert!(!locks(&mut deployment, 0, 20) && locks(&mut deployment, 2, 20));
    }
}

/// The other voter is no quorum of the saved term, but one crash has let it continue alone.
#[test]
fn the_coordinator_of_two_voters_waits_for_the_other_after_a_crash() {
    let mut deployment = cluster(3, Config::lan());
    deployment.stop(2, true);
    assert!(locks(&mut deployment, 0, 5));
    deployment.stop(0, false);
    assert!(locks(&mut deployment, 1, 20));
    deployment.users.world.network.partition(|host| u32::from(host == 1));
    [0, 2].into_iter().for_each(|host| deployment.start(host));
    assert!(!locks(&mut deployment, 0, 30) && locks(&mut deployment, 1, 5));
}

fn manual(mut config: Config) -> Config {
    config.locks.is_bootstrap_manual = true;
    config
}

#[test]
fn slow_a_large_cluster_with_manual_bootstrap_resumes_after_a_power_failure() {
    const MEMBERS: usize = 150;
    let mut deployment = cluster(MEMBERS, manual(Config::lan()));
    for host in 0..MEMBERS {
        deployment.users.world.vanish(host);
        deployment.users.world.move_address(host);
    }
    (0..MEMBERS).for_each(|host| deployment.start(host));
    assert!(locks(&mut deployment, MEMBERS - 1, 25));
}

#[test]
fn no_peer_learns_of_a_resumed_group_before_its_coordinator_has_saved_it() {
    let is_announced_unsaved = |without| {
        let mut config = manual(Config::lan());
        config.locks.without = without;
        let mut deployment = cluster(3, config);
        for host in 0..3 {
            deployment.users.world.vanish(host);
            deployment.users.world.hosts[host].disk.as_mut().unwrap().latency = SECOND;
        }
        (0..3).for_each(|host| deployment.start(host));
        let world = &mut deployment.users.world;
        let term_of = |world: &World, host| world.gossip(host).unwrap().locks_term().cloned();
        world.run_until(SECOND * 30, SECOND / 100, |world| {
            (0..3).filter_map(|host| term_of(world, host)).count() > 1
        });
        let group = (0..3).find_map(|host| term_of(world, host)).unwrap().group;
        let is_saved = |row: &Write| matches!(row, Write::Vote { saved, .. } if saved.vote.group == group);
        let is_unsaved =
            !world.hosts.iter().flat_map(|host| &host.disk).any(|disk| disk.other_rows().any(is_saved));
        assert!(locks(&mut deployment, 0, 60));
        is_unsaved
    };
    assert!(!is_announced_unsaved(None) && is_announced_unsaved(Some(LockRule::SaveFirst)));
}

#[test]
fn only_the_switches_let_a_closed_port_or_an_address_stand_in_for_a_directory() {
    for (rule, is_replaced) in [(LockRule::PortsProveNothing, false), (LockRule::AddressesProveNothing, true)]
    {
        for without in [None, Some(rule)] {
            let mut config = manual(Config::lan());
            config.locks.without = without;
            let mut deployment = cluster(3, config);
            (0..3).for_each(|host| deployment.stop(host, false));
            deployment.users.world.empty_disk(2, Duration::from_millis(5));
            (0..if is_replaced { 3 } else { 2 }).for_each(|host| deployment.start(host));
            assert_eq!(locks(&mut deployment, 0, 30), without.is_some(), "{rule:?}");
        }
    }
}

#[test]
fn a_recovery_ends_the_wait_for_a_directory_and_a_bootstrap_does_not() {
    let mut deployment = cluster(3, manual(Config::lan()));
    (0..3).for_each(|host| deployment.users.world.vanish(host));
    (0..2).for_each(|host| deployment.start(host));
    assert!(!locks(&mut deployment, 1, 15));
    let permit = deployment.users.world.command(0, |gossip, now| gossip.permit_bootstrap(now, SECOND * 15));
    assert!(matches!(permit, Some(Err(_))) && !locks(&mut deployment, 0, 15));
    assert!(operate(&mut deployment.users, &[0]) && locks(&mut deployment, 1, 15));
}
