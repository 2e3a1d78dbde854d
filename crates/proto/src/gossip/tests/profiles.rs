//! Tests the locks while members have different profiles (`L32`).

use std::time::Duration;

use super::network::{World, config};
use crate::Config;
use crate::shared::member::{HAS_LOCKS, Tags};

const KEY: u128 = 1;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Profile {
    Lan,
    Wan,
}
use Profile::{Lan, Wan};

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn add(world: &mut World, profile: Profile, is_voter: bool) -> usize {
    let mut config = config();
    if profile == Wan {
        config.locks = Config::wan().locks;
    }
    config.locks.declines_to_vote = !is_voter;
    let host = world.add_with(config, &format!("m{}", world.hosts.len()), Tags::new(), 0);
    world.command(host, |gossip, _| gossip.add_capabilities(HAS_LOCKS));
    world.join(host, 0);
    host
}

/// A cluster of these voters, of which the first is the coordinator.
fn cluster(voters: &[Profile]) -> World {
    let mut world = World::new();
    for profile in voters {
        add(&mut world, *profile, true);
    }
    world.run(secs(8));
    let request = hold(&mut world, 0);
    world.command(0, |gossip, now| gossip.unlock(now, request));
    world.run(secs(5));
    assert_eq!(world.hosts[0].gossip.locks_term().unwrap().coordinator, world.id(0));
    assert_eq!(world.hosts[0].gossip.voters().len(), voters.len());
    world
}

fn request(world: &mut World, host: usize) -> u64 {
    world.command(host, |gossip, now| gossip.lock(now, KEY, secs(90))).unwrap()
}

fn holds(world: &World, host: usize, request: u64) -> bool {
    world.hosts[host].gossip.holds_lock(world.now_of(host), request)
}

fn hold(world: &mut World, host: usize) -> u64 {
    let request = request(world, host);
    world.run_until(secs(30), |world| holds(world, host, request));
    request
}

/// Lets `next` request the lock, and returns whether the holder still has it when `next` gets it.
fn overlaps(world: &mut World, (holder, held): (usize, u64), next: usize) -> bool {
    let wanted = request(world, next);
    world.run_until(secs(60), |world| holds(world, next, wanted));
    holds(world, holder, held)
}

#[test]
fn a_holder_that_is_cut_off_loses_its_lock_before_the_next_grant() {
    for voters in [[Lan, Lan, Wan], [Wan, Lan, Lan], [Wan, Wan, Lan], [Lan, Wan, Wan]] {
        for holder in 0..3 {
            let mut world = cluster(&voters);
            let held = hold(&mut world, holder);
            world.run(secs(20));
            assert!(holds(&world, holder, held), "{voters:?}: {holder} renews in time");
            world.isolate(holder);
            assert!(!overlaps(&mut world, (holder, held), (holder + 1) % 3), "{voters:?}: {holder}");
        }
    }
}

#[test]
fn leases_are_long_only_while_all_voters_have_long_ones() {
    let survives_outage = |world: &mut World, held| {
        world.isolate(1);
        world.run(Duration::from_millis(4_600));
        world.cut.clear();
        world.run(secs(10));
        holds(world, 1, held)
    };
    let mut world = cluster(&[Wan; 3]);
    let held = hold(&mut world, 1);
    add(&mut world, Lan, false);
    world.run(secs(10));
    assert!(survives_outage(&mut world, held), "a member that does not vote changes nothing");
    add(&mut world, Lan, true);
    add(&mut world, Lan, true);
    world.run_until(secs(60), |world| world.hosts[1].gossip.voters().len() == 5);
    assert!(holds(&world, 1, held));
    assert!(!survives_outage(&mut world, held));
}

/// Makes a member that has just started the coordinator in place of host 0, the only voter.
fn hand_over(world: &mut World, successor: usize) {
    world.run_until(secs(3), |world| world.hosts[0].gossip.voters().len() == 2);
    world.command(0, |gossip, now| gossip.leave(now, secs(2)));
    let (id, term) =
        (world.id(successor), |world: &World| world.hosts[successor].gossip.locks_term().cloned());
    world.run_until(secs(1), |world| term(world).is_some_and(|term| term.coordinator == id));
}

#[test]
fn a_long_lease_from_an_earlier_term_ends_before_a_coordinator_with_short_leases_grants_the_lock() {
    for has_reported in [false, true] {
        let mut world = cluster(&[Wan]);
        let holder = add(&mut world, Wan, false);
        world.run(secs(8));
        let held = hold(&mut world, holder);
        let successor = add(&mut world, Lan, true);
        if !has_reported {
            world.isolate(holder);
        }
        hand_over(&mut world, successor);
        world.run(Duration::from_millis(300));
        world.isolate(holder);
        assert!(holds(&world, holder, held));
        assert!(!overlaps(&mut world, (holder, held), successor), "reported: {has_reported}");
    }
}

/// The silent voter may have missed the change to short leases, and still be certain that it votes (`L13`).
#[test]
fn a_coordinator_with_short_leases_replaces_a_voter_with_long_ones_later() {
    for (profile, is_replaced) in [(Lan, true), (Wan, false)] {
        let mut world = cluster(&[Lan, Lan, profile]);
        hold(&mut world, 0);
        add(&mut world, Lan, true);
        world.isolate(2);
        let silent = world.id(2);
        let votes = |world: &World| world.hosts[0].gossip.locks_term().unwrap().voters.contains(&silent);
        world.run(secs(29));
        assert_eq!(!votes(&world), is_replaced, "{profile:?}");
        world.run_until(secs(10), |world| !votes(world));
    }
}

#[test]
fn members_report_live_peers_with_other_leases() {
    let mut world = cluster(&[Lan, Wan, Wan]);
    let mismatch = |world: &mut World, host| {
        let found = world.command(host, |gossip, now| gossip.profile_mismatch(now))?;
        Some((found.member.to_string(), found.peers, found.is_wan))
    };
    assert_eq!(mismatch(&mut world, 0), Some(("m1".to_owned(), 2, false)));
    assert_eq!(mismatch(&mut world, 1), Some(("m0".to_owned(), 1, true)));
    world.command(0, |gossip, now| gossip.leave(now, secs(2)));
    world.run(secs(3));
    assert_eq!(mismatch(&mut world, 1), None, "the only member with other leases has left");
}

#[test]
fn a_peer_that_declines_to_vote_raises_no_warning() {
    let mut world = cluster(&[Wan, Wan]);
    let job = add(&mut world, Lan, false);
    world.run(secs(5));
    let warns =
        [0, 1, job].map(|host| world.command(host, |gossip, now| gossip.profile_mismatch(now)).is_some());
    assert_eq!(warns, [false, false, true]);
}
