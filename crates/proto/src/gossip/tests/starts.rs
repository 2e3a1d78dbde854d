//! Takes the seed census in every combination of the ways to start. The expected results are those of
//! "Readiness" in `docs/production/health.md`. `__test__/system/starts` runs the same table on real processes.

use super::network::{World, address};
use super::secs;
use crate::Seed;
use crate::coordination::forming::SeedState;
use crate::coordination::forming::Sign;
use crate::rng::Rng;
use crate::shared::member::{HAS_LOCKS, MemberId};

const SEEDS: [usize; 3] = [0, 1, 2];
const SURVIVOR: usize = 3;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Form {
    Addresses,
    Dns,
    Function,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Restart {
    Member,
    Seed,
    Seeds,
    All,
}

/// What fails on the first machine that restarts.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    None,
    Dns,
    Network,
    Key,
}

/// What the runtime passes to the engine. A seed function that fails passes nothing.
fn look_up(form: Form, fault: Fault) -> Option<Vec<Seed>> {
    let name = "seeds.internal:7946".to_owned();
    let addresses = SEEDS.map(address);
    match (form, fault) {
        (Form::Function, Fault::Dns) => None,
        (Form::Dns, Fault::Dns) => Some(vec![Seed { name, addresses: Err("no answer".into()) }]),
        (Form::Dns, _) => Some(vec![Seed { name, addresses: Ok(addresses.to_vec()) }]),
        _ => Some(addresses.map(|at| Seed { name: at.to_string(), addresses: Ok(vec![at]) }).to_vec()),
    }
}

fn start(world: &mut World, host: usize, seeds: Option<Vec<Seed>>) {
    world.command(host, |g, now| {
        g.add_capabilities(HAS_LOCKS);
        g.await_seeds(now);
        seeds.into_iter().for_each(|seeds| g.join(now, seeds));
    });
}

fn running_cluster(form: Form) -> World {
    let mut world = World::new();
    for host in 0..=SURVIVOR {
        world.add(&format!("m{host}"), 0);
        start(&mut world, host, look_up(form, Fault::None));
    }
    world.run_until(secs(20), |world| world.hosts.iter().all(|host| host.gossip.is_ready()));
    world
}

fn restart(world: &mut World, hosts: &[usize]) {
    for &host in hosts {
        world.command(host, |g, now| g.leave(now, secs(1)));
    }
    world.run(secs(3));
    hosts.iter().for_each(|&host| world.restart(host, &format!("m{host}")));
}

fn check(form: Form, workers: usize, has_storage: bool, who: Restart, fault: Fault) {
    let mut world = running_cluster(form);
    let saved: Vec<MemberId> = (0..=SURVIVOR).map(|host| world.id(host)).collect();
    let mut restarted = match who {
        Restart::Member => vec![],
        Restart::Seed => vec![0],
        Restart::Seeds => SEEDS.to_vec(),
        Restart::All => (0..=SURVIVOR).collect(),
    };
    restart(&mut world, &restarted);
    if who == Restart::Member {
        restarted.push(world.add("moved", 0));
    }
    let owner = restarted[0];
    let mut machine = vec![owner];
    machine.extend((1..workers).map(|worker| world.add(&format!("worker-{worker}"), 0)));
    let is_blocked = matches!(fault, Fault::Network | Fault::Key);
    for other in (0..=SURVIVOR).filter(|other| is_blocked && *other != owner) {
        world.cut.extend(machine.iter().map(|&host| (host.min(other), host.max(other))));
    }
    for &host in &restarted {
        let gossip = &mut world.hosts[host].gossip;
        for (peer, id) in saved.iter().enumerate().filter(|(peer, _)| has_storage && *peer != host) {
            let name = gossip.hasher().key_hash(format!("m{peer}").as_bytes());
            gossip.join.remember(address(peer), *id, name, &mut Rng::from_number(1));
        }
        start(&mut world, host, look_up(form, if host == owner { fault } else { Fault::None }));
    }
    for &worker in &machine[1..] {
        world.command(worker, |g, now| g.join_through_port_owner(now, address(owner)));
    }
    world.run(secs(1));
    for &host in &machine {
        if let Some(seeds) = look_up(form, fault) {
            world.command(host, |g, now| g.refresh_seeds(now, seeds));
        }
        if fault == Fault::Key {
            world.command(host, |g, now| g.record_unjoinable(now, address(1), Sign::Rejection));
        }
    }
    world.run(secs(20));

    let is_seed = who != Restart::Member;
    let lacks_list = fault == Fault::Dns && form != Form::Addresses;
    let joins = !is_blocked && (!lacks_list || is_seed || has_storage);
    let is_ready = joins || is_seed && fault == Fault::Network;
    for host in machine {
        let g = &world.hosts[host].gossip;
        assert_eq!(
            [g.live_count() > workers, g.is_ready(), g.may_serve(), g.has_reached_cluster()],
            [joins, is_ready, is_ready, joins && !lacks_list],
            "host {host}: {form:?}, {workers} workers, storage {has_storage}, {who:?}, fault {fault:?}"
        );
    }
}

#[test]
fn slow_every_way_to_start_has_the_documented_result() {
    for form in [Form::Addresses, Form::Dns, Form::Function] {
        for (workers, has_storage) in [(1, false), (1, true), (4, false), (4, true)] {
            for who in [Restart::Member, Restart::Seed, Restart::Seeds, Restart::All] {
                for fault in [Fault::None, Fault::Dns, Fault::Network, Fault::Key] {
                    check(form, workers, has_storage, who, fault);
                }
            }
        }
    }
}

#[test]
fn workers_that_find_only_each_other_have_not_reached_the_cluster() {
    check(Form::Dns, 4, false, Restart::Member, Fault::Dns);
}

/// The runtime passes the seeds to the engine as soon as it is no longer joining.
#[test]
fn a_worker_waits_for_a_slow_port_owner_beyond_the_join_timeout() {
    let mut world = World::new();
    let [owner, worker] = ["owner", "worker"].map(|name| world.add(name, 0));
    start(&mut world, owner, Some(Vec::new()));
    world.cut.extend([(owner, worker)]);
    world.command(worker, |g, now| g.join_through_port_owner(now, address(owner)));
    world.run(secs(2));
    assert!(world.hosts[worker].gossip.is_joining());
    world.cut.clear();
    world.run(secs(1));
    assert_eq!(world.hosts[worker].gossip.live_count(), 2);
}

#[test]
fn restarted_seeds_meet_a_running_member_before_their_first_claim() {
    let mut world = running_cluster(Form::Addresses);
    restart(&mut world, &SEEDS);
    assert!(world.hosts[SURVIVOR].gossip.has_lost_seeds());
    SEEDS.into_iter().for_each(|host| start(&mut world, host, look_up(Form::Addresses, Fault::None)));
    let may_claim = (0..200).any(|_| {
        world.pass(secs(1) / 100);
        world.command(0, |g, now| g.is_ready() && g.may_claim(now))
    });
    assert!(may_claim);
    assert!(world.hosts[0].gossip.member_table.is_live(world.id(SURVIVOR)));
}

/// Starts three workers that share the port of the first and reach no other seed. Then restarts one of them
/// from a directory in which it has saved the other two.
fn restart_a_waiting_worker(restarted: usize, seeds: &[Seed]) -> World {
    let start_worker = |world: &mut World, host| {
        if host == 0 {
            return start(world, host, Some(seeds.to_vec()));
        }
        world.command(host, |g, now| g.join_through_port_owner(now, address(0)));
        world.run(secs(1));
        world.command(host, |g, now| g.refresh_seeds(now, seeds.to_vec()));
    };
    let mut world = World::new();
    for host in 0..3 {
        world.add(&format!("m{host}"), 0);
        start_worker(&mut world, host);
    }
    restart(&mut world, &[restarted]);
    for peer in (0..3).filter(|peer| *peer != restarted) {
        let id = world.id(peer);
        let gossip = &mut world.hosts[restarted].gossip;
        let name = gossip.hasher().key_hash(format!("m{peer}").as_bytes());
        gossip.join.remember(address(peer), id, name, &mut Rng::from_number(1));
    }
    start_worker(&mut world, restarted);
    world.run(secs(20));
    assert!(world.hosts.iter().all(|host| host.gossip.live_count() == 3));
    world
}

#[test]
fn a_restarted_worker_does_not_take_its_waiting_siblings_for_the_cluster() {
    for restarted in [0, 2] {
        let mut world = restart_a_waiting_worker(restarted, &look_up(Form::Dns, Fault::Dns).unwrap());
        assert!(world.hosts.iter().all(|host| !host.gossip.may_serve()), "worker {restarted} restarted");

        let seed = world.add("seed", 0);
        start(&mut world, seed, Some(Vec::new()));
        world.join(0, seed);
        world.run_until(secs(20), |world| world.hosts.iter().all(|host| host.gossip.is_ready()));
    }
}

#[test]
fn a_restarted_port_owner_is_not_another_seed() {
    let addresses = Ok(vec![address(0), address(8), address(9)]);
    let world = restart_a_waiting_worker(0, &[Seed { name: "seeds.internal:7946".to_owned(), addresses }]);
    for host in &world.hosts {
        let census = host.gossip.seed_census();
        assert!(census.has(SeedState::Own) && !census.has(SeedState::Live), "{census:?}");
    }
}
