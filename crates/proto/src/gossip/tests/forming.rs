//! Tests the order of evidence by which members form a cluster (`docs/protocol/forming.md`).

mod copies;
mod manual;
mod resumption;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::network::{Host, World, config};
use super::secs;
use crate::coordination::forming::Sign;
use crate::gossip::BootstrapProblem;
use crate::shared::member::{Accuser, HAS_LOCKS, Incarnation, Liveness, MemberId, Statement};
use crate::shared::output::{Event, Output, StreamId};
use crate::shared::saved_rows::RowKey;
use crate::{Config, Gossip, Seed};

fn expecting(bootstrap_expect: usize) -> Config {
    Config { bootstrap_expect, ..config() }
}

fn of_size(deployment_size: usize) -> Config {
    Config { deployment_size, ..config() }
}

fn seed(at: SocketAddr) -> Seed {
    Seed { name: at.to_string(), addresses: Ok(vec![at]) }
}

/// Hosts that are all down, each with its own IP address.
fn hosts(count: usize, has_storage: bool) -> World {
    let mut world = World::new();
    for host in 0..count {
        world.add("unstarted", 0);
        world.hosts[host].address = SocketAddr::from(([10, 0, 0, host as u8 + 1], 7946));
        world.hosts[host].disk = has_storage.then(BTreeMap::new);
        world.hosts[host].up = false;
    }
    world
}

impl World {
    fn seeds(&self, hosts: &[usize]) -> Vec<Seed> {
        hosts.iter().map(|host| seed(self.hosts[*host].address)).collect()
    }

    fn spawn(&mut self, host: usize, config: Config) {
        self.restart_with(config, host, &format!("m{host}"));
        self.hosts[host].gossip.add_capabilities(HAS_LOCKS);
        self.hosts[host].events.clear();
        self.hosts[host].up = true;
    }

    fn boot_with(&mut self, host: usize, config: Config, seeds: Vec<Seed>) {
        self.spawn(host, config);
        self.command(host, |g, now| g.join(now, seeds));
    }

    fn boot(&mut self, hosts: &[usize], seeds: &[usize]) {
        hosts.iter().for_each(|host| self.boot_with(*host, config(), self.seeds(seeds)));
    }

    /// Starts a worker on the machine of `owner`, whose port it shares.
    fn boot_worker(&mut self, host: usize, owner: usize, config: Config, seeds: &[usize]) {
        let (owner, seeds) = (self.hosts[owner].address, self.seeds(seeds));
        self.hosts[host].address = SocketAddr::new(owner.ip(), 40_000 + host as u16);
        self.spawn(host, config);
        self.command(host, |g, now| g.join_through_port_owner(now, owner));
        self.run(secs(1) / 10);
        self.command(host, |g, now| g.refresh_seeds(now, seeds));
    }

    /// Runs for `seconds`, during which `host` keeps finding a process with other keys at `seed`.
    fn reject(&mut self, host: usize, seed: usize, seconds: u64) {
        let at = self.hosts[seed].address;
        for _ in 0..seconds {
            self.command(host, |g, now| g.record_unjoinable(now, at, Sign::Rejection));
            self.run(secs(1));
        }
    }

    fn power_off(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.hosts[*host].up = false);
    }

    fn stop(&mut self, host: usize) {
        self.command(host, |g, now| g.leave(now, secs(2)));
        self.run(secs(3));
        self.power_off(&[host]);
    }

    /// Whether each running member is synced or accepts traffic.
    fn readiness(&self) -> Vec<bool> {
        self.hosts
            .iter()
            .filter(|host| host.up)
            .map(|host| host.gossip.is_ready() || host.gossip.may_serve())
            .collect()
    }

    /// Runs until the request is granted or refused.
    fn is_granted(&mut self, host: usize, wanted: u64) -> bool {
        let result = |world: &World| {
            world.hosts[host].events.iter().find_map(|event| match event {
                Event::LockGranted { request, .. } if *request == wanted => Some(true),
                Event::LockRefused { request, .. } if *request == wanted => Some(false),
                _ => None,
            })
        };
        while result(self).is_none() {
            self.pass(secs(1) / 20);
        }
        result(self).unwrap()
    }

    /// Whether the member gets a lock within `timeout`. It keeps the lock.
    fn locks(&mut self, host: usize, timeout: Duration) -> bool {
        let request = self.command(host, |g, now| g.lock(now, 1, timeout)).unwrap();
        self.is_granted(host, request)
    }

    /// Whether the member completes the read of an atomic update within `timeout` of getting its lock.
    fn updates(&mut self, host: usize, timeout: Duration) -> bool {
        let request = self.command(host, |g, now| g.lock_for_update(now, 2, secs(30))).unwrap();
        assert!(self.is_granted(host, request));
        self.hosts[host].events.clear();
        self.command(host, |g, now| g.begin_update(now, request, b"k")).unwrap();
        let has_read =
            |w: &World| w.hosts[host].events.iter().any(|e| matches!(e, Event::UpdateAdvanced { .. }));
        let until = self.mono + timeout;
        self.run_until(timeout * 2, |world| has_read(world) || world.mono >= until);
        self.command(host, |g, now| (g.end_update(request, b"k"), g.unlock(now, request)));
        has_read(self)
    }
}

#[test]
fn a_new_cluster_waits_for_the_expected_members() {
    let mut world = hosts(5, false);
    world.boot_with(0, expecting(3), world.seeds(&[0]));
    world.boot_with(1, expecting(3), world.seeds(&[0]));
    world.boot_worker(3, 0, expecting(3), &[0]);
    assert!(!world.locks(0, secs(30)));
    assert_eq!(world.readiness(), [false; 3]);
    assert_eq!(world.hosts[1].gossip.health_signals(world.now_of(1)).awaited_members, Some((2, 3)));
    world.boot_with(2, expecting(3), world.seeds(&[0]));
    world.run(secs(4));
    assert_eq!(world.readiness(), [true; 4]);
    assert!(world.locks(1, secs(3)));

    [3, 2, 1].into_iter().for_each(|host| world.stop(host));
    world.boot_with(4, expecting(3), world.seeds(&[0]));
    world.run(secs(2));
    assert_eq!(world.readiness(), [true; 2], "a member that finds a cluster does not wait");
}

#[test]
fn a_member_without_the_option_does_not_found_a_cluster_beside_waiting_members() {
    let mut world = hosts(2, false);
    world.boot_with(0, expecting(3), world.seeds(&[0]));
    world.boot(&[1], &[0]);
    assert!(!world.locks(1, secs(30)));
    assert_eq!(world.readiness(), [false; 2]);
}

#[test]
fn only_a_directory_of_a_formed_cluster_lifts_the_expectation() {
    let mut world = hosts(2, true);
    for _ in 0..2 {
        world.boot_with(0, expecting(2), world.seeds(&[0]));
        world.run(secs(15));
        assert_eq!(world.readiness(), [false]);
    }
    world.boot_with(1, expecting(2), world.seeds(&[0]));
    world.run(secs(10));
    [1, 0].into_iter().for_each(|host| world.stop(host));
    world.boot_with(0, expecting(2), world.seeds(&[0]));
    world.run(secs(11));
    assert_eq!(world.readiness(), [true]);
}

#[test]
fn a_waiting_seed_copies_the_state_of_the_cluster_that_finds_it() {
    let mut world = hosts(2, false);
    (0..2).for_each(|host| world.boot_with(host, expecting(2), world.seeds(&[0])));
    world.run(secs(5));
    world.command(1, |g, now| g.set(now, b"k", b"v"[..].into(), None)).unwrap();
    world.isolate(0);
    world.boot_with(0, expecting(2), world.seeds(&[0]));
    assert!(!world.locks(0, secs(30)));
    world.cut.clear();
    world.run_until(secs(15), |world| world.hosts[0].gossip.is_ready());
    assert!(world.hosts[0].gossip.get(world.now_of(0), b"k").is_some());
}

#[test]
fn a_member_agrees_to_no_bootstrap_that_its_own_seeds_forbid() {
    let mut world = hosts(4, false);
    world.boot(&[0, 1], &[0, 1]);
    assert!(world.locks(0, secs(20)));
    world.cut.extend([(0, 2), (1, 2), (0, 3), (1, 3)]);
    world.boot(&[2], &[0, 1, 2]);
    world.boot(&[3], &[2]);
    assert!(!world.locks(3, secs(25)));
    let why = world.hosts[3].gossip.describe_missing_voters().unwrap();
    assert!(why.ends_with("not agreed yet: m2"), "{why}");
}

#[test]
fn a_member_agrees_to_a_bootstrap_once_its_other_seeds_are_found_stopped() {
    let mut world = hosts(4, false);
    world.hosts.iter_mut().enumerate().for_each(|(host, h)| h.address = super::address(host));
    world.boot(&[0], &[0, 2, 3]);
    world.run(secs(11));
    world.boot(&[1], &[0]);
    world.closed.extend([2, 3].map(super::address));
    assert!(world.locks(1, secs(10)));
}

#[test]
fn a_survivor_finds_a_rebooted_seed_whether_it_lists_it_as_live_or_dead() {
    for (down, patience) in [12, 15, 18, 21].into_iter().flat_map(|down| [(down, 4), (down, 60)]) {
        let mut world = hosts(3, false);
        let mut survivor = config();
        survivor.detector.patience = secs(patience);
        world.boot(&[0], &[0]);
        world.boot_worker(1, 0, config(), &[0]);
        world.boot_with(2, survivor, world.seeds(&[0]));
        world.run(secs(5));
        world.power_off(&[0, 1]);
        world.run(secs(down));
        assert_eq!(world.hosts[2].gossip.live_count(), if patience > down { 3 } else { 1 });
        world.boot(&[0], &[0]);
        world.run(secs(1) / 2);
        assert!(
            world.hosts[0].gossip.member_table.is_live(world.id(2)),
            "after {down} s, patience {patience} s"
        );
    }
}

#[test]
fn a_restart_awaits_a_lost_host_only_if_it_has_missed_no_update() {
    for has_missed_update in [true, false] {
        let mut world = hosts(3, true);
        world.boot(&[0, 1, 2], &[0, 1, 2]);
        world.run(secs(5));
        assert!(world.updates(0, secs(1)));
        world.run(secs(3));
        world.power_off(&[2]);
        world.run(secs(26));
        assert!(!has_missed_update || world.updates(0, secs(1)));
        world.run(secs(1));
        world.power_off(&[0, 1]);
        world.boot(&[0, 1], &[0, 1, 2]);
        world.run(secs(15));
        let awaited = world.hosts[0].gossip.awaited_voters(world.now_of(0)).map(|(names, _)| names);
        assert_eq!(awaited, (!has_missed_update).then(|| vec!["m2".into()]));
        assert!(!has_missed_update || world.updates(0, secs(2)));
    }
}

/// Two servers. The first has the coordinator and `workers` more processes, and reboots.
fn reboot_coordinator(config: &Config, workers: usize, seeds: &[usize]) -> World {
    let mut world = hosts(5, false);
    [0, 1].into_iter().for_each(|host| world.boot_with(host, config.clone(), world.seeds(seeds)));
    (2..2 + workers).for_each(|host| world.boot_worker(host, 0, config.clone(), seeds));
    world.command(0, |g, now| g.permit_bootstrap(now, secs(30))).unwrap();
    assert!(world.locks(0, secs(30)));
    world.run(secs(8));
    assert_eq!(world.hosts[1].gossip.voters().len(), 2 + workers);
    world.power_off(&[0, 2, 3]);
    world.run(secs(25));
    world.boot_with(0, config.clone(), world.seeds(seeds));
    world
}

#[test]
fn slow_locks_resume_when_the_coordinator_of_two_servers_of_a_fixed_size_has_rebooted() {
    assert!(reboot_coordinator(&of_size(2), 0, &[0, 1]).locks(1, secs(20)));
}

#[test]
fn slow_a_lost_visitor_keeps_locks_from_resuming_only_if_it_was_lost_with_the_quorum() {
    for is_lost_earlier in [true, false] {
        let mut world = hosts(3, false);
        (0..2).for_each(|host| world.boot_with(host, of_size(2), world.seeds(&[0, 1])));
        assert!(world.locks(0, secs(10)));
        let mut visitor = of_size(2);
        visitor.locks.declines_to_vote = true;
        world.boot_with(2, visitor, world.seeds(&[0, 1]));
        world.run(secs(8));
        if is_lost_earlier {
            world.power_off(&[2]);
            world.run(secs(10));
            world.power_off(&[0]);
            world.run(secs(25));
        } else {
            // The visitor inherits the group behind a partition.
            world.isolate(1);
            world.run(secs(25));
            world.stop(0);
            assert!(world.locks(2, secs(10)));
            world.cut.clear();
            world.isolate(2);
        }
        world.boot_with(0, of_size(2), world.seeds(&[0, 1]));
        assert_eq!(world.locks(1, secs(30)), is_lost_earlier);
    }
}

#[test]
fn slow_a_survivor_that_cannot_rule_out_newer_voters_waits_and_says_why() {
    let mut world = reboot_coordinator(&expecting(2), 0, &[0, 1]);
    assert!(!world.locks(1, secs(30)));
    let why = world.hosts[1].gossip.locks_problem().unwrap();
    assert!(why.contains("as after a reboot") && why.ends_with("set storage"), "{why}");
}

#[test]
fn slow_workers_of_a_rebooted_server_count_as_exited_once_their_ports_are_closed() {
    let mut world = reboot_coordinator(&of_size(2), 2, &[0, 1]);
    assert!(!world.locks(1, secs(35)), "they may be paused");
    world.closed.extend([2, 3].map(|host| world.hosts[host].address));
    world.isolate(0);
    world.run(secs(10));
    assert_eq!(world.hosts[1].gossip.locks_exited().count(), 1, "a firewall may reject the whole host");
    world.cut.clear();
    assert!(world.locks(1, secs(20)));
}

#[test]
fn slow_a_survivor_waits_for_an_operator_if_bootstrap_is_manual() {
    let mut manual = of_size(2);
    manual.locks.is_bootstrap_manual = true;
    assert!(!reboot_coordinator(&manual, 0, &[0, 1]).locks(1, secs(40)));
}

#[test]
fn slow_presume_dead_after_also_covers_a_voter_whose_address_was_taken() {
    let mut presuming = config();
    presuming.set("locks.presumeDeadAfterMs", "30000").unwrap();
    assert!(reboot_coordinator(&presuming, 0, &[0, 1]).locks(1, secs(50)));
}

#[test]
fn a_seed_that_rejects_the_key_keeps_all_new_members_from_founding_a_cluster() {
    let mut world = hosts(3, false);
    world.boot(&[1], &[0, 1]);
    world.reject(1, 0, 15);
    world.boot(&[2], &[0, 1, 2]);
    let request = world.command(2, |g, now| g.lock(now, 1, secs(30))).unwrap();
    world.reject(1, 0, 40);
    assert!(!world.is_granted(2, request));
    assert_eq!(world.readiness(), [false; 2]);
    world.run(secs(35));
    assert_eq!(world.readiness(), [true; 2], "the sign has expired");
    world.reject(1, 0, 2);
    assert_eq!(world.readiness(), [true; 2], "a sign does not disable a synced member");
}

#[test]
fn a_sign_of_another_cluster_is_void_once_that_seed_is_a_member() {
    let mut world = hosts(2, false);
    world.boot(&[1], &[0, 1]);
    world.reject(1, 0, 15);
    assert_eq!(world.readiness(), [false]);
    world.boot(&[0], &[0, 1]);
    world.run(secs(4));
    assert_eq!(world.readiness(), [true; 2]);
}

const VIRTUAL_IP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100)), 7946);

impl World {
    /// Starts a member whose seed is the virtual IP, and whose own port is pinned to `backend`.
    fn boot_behind_balancer(&mut self, host: usize, backend: usize) {
        self.pinned.insert((host, VIRTUAL_IP), self.hosts[backend].address);
        self.boot_with(host, config(), vec![seed(VIRTUAL_IP)]);
    }

    /// Runs for `seconds`, and passes datagrams from new ports to the running hosts in turn.
    fn balance(&mut self, seconds: u64) {
        let backends = Vec::from_iter((0..self.hosts.len()).filter(|host| self.hosts[*host].up));
        let mut turns = backends.iter().cycle();
        for _ in 0..seconds {
            self.run(secs(1));
            for &host in &backends {
                let from = SocketAddr::new(self.hosts[host].address.ip(), 50_000);
                for ((_, plain), to) in
                    self.command(host, |g, now| g.take_new_flows(now)).iter().zip(&mut turns)
                {
                    self.command(*to, |g, now| g.handle_datagram(now, from, plain));
                }
            }
        }
    }
}

#[test]
fn new_members_find_the_cluster_behind_a_virtual_ip() {
    // Each new member reaches itself, or they reach each other.
    for backends in [[1, 2], [2, 1]] {
        let mut world = hosts(3, false);
        world.boot_behind_balancer(0, 0);
        world.balance(12);
        assert_eq!(world.hosts[0].gossip.health_signals(world.now_of(0)).looped_seed, Some(VIRTUAL_IP));
        assert!(world.locks(0, secs(10)));
        world.command(0, |g, now| g.set(now, b"k", b"v"[..].into(), None)).unwrap();
        world.boot_behind_balancer(1, backends[0]);
        world.boot_behind_balancer(2, backends[1]);
        let request = world.command(1, |g, now| g.lock(now, 1, secs(15))).unwrap();
        world.run(secs(4));
        assert_eq!(world.readiness(), [true, false, false]);
        world.balance(5);
        assert!(
            world.hosts.iter().all(|h| h.gossip.is_ready() && h.gossip.get(world.now_of(0), b"k").is_some())
        );
        assert!(!world.is_granted(1, request));
    }
}

fn listed(world: &World, hosts: &[usize]) -> Vec<Seed> {
    let addresses = Ok(hosts.iter().map(|host| world.hosts[*host].address).collect());
    vec![Seed { name: "members:7946".to_owned(), addresses }]
}

fn may_claim(world: &mut World, host: usize) -> bool {
    world.command(host, |g, now| g.is_ready() && g.may_claim(now))
}

#[test]
fn claims_outwait_a_cached_answer_without_addresses() {
    let mut world = hosts(4, false);
    (0..4).for_each(|host| world.boot_with(host, config(), listed(&world, &[])));
    world.run(secs(31));
    assert_eq!(world.readiness(), [true; 4]);
    for host in 0..3 {
        assert!(!may_claim(&mut world, host));
        let seeds = listed(&world, &[0, 1, 2]);
        world.command(host, |g, now| g.refresh_seeds(now, seeds));
        assert!(!may_claim(&mut world, host), "it must first meet the listed members");
    }
    world.run(secs(2));
    assert!((0..3).all(|host| may_claim(&mut world, host) && world.hosts[host].gossip.live_count() == 3));
    world.run(secs(13));
    assert!(may_claim(&mut world, 3), "a name that never resolves does not block claims");
}

#[test]
fn a_member_has_still_reached_its_cluster_when_dns_lists_starting_pods() {
    for (members, age, has_reached) in [(&[0, 1][..], 5, true), (&[0], 5, false), (&[0], 125, true)] {
        let mut world = hosts(4, false);
        members.iter().for_each(|host| world.boot_with(*host, config(), listed(&world, members)));
        world.run(secs(age));
        let seeds = listed(&world, &[0, 1, 2, 3]);
        world.command(0, |g, now| g.refresh_seeds(now, seeds));
        assert_eq!(world.hosts[0].gossip.has_reached_cluster(), has_reached, "{members:?} after {age} s");
        assert!(!world.locks(0, secs(5)), "a new group still needs a majority of the longer list");
    }
}

const MONTH_MS: u64 = 30 * 86_400_000;

/// Three members with storage, of which the first has taken a lock. Their clocks can be set back by a month.
fn cluster_with_storage() -> World {
    let mut world = hosts(3, true);
    world.hosts.iter_mut().for_each(|host| host.ahead_ms = MONTH_MS);
    world.boot(&[0, 1, 2], &[0, 1, 2]);
    assert!(world.locks(0, secs(10)));
    world.run(secs(5));
    world
}

#[test]
fn a_lone_process_on_loopback_waits_for_no_lease_after_a_restart_unless_a_peer_may_hold_one() {
    let mut world = hosts(2, true);
    for (host, port) in world.hosts.iter_mut().zip(7946..) {
        host.address = SocketAddr::from(([127, 0, 0, 1], port));
    }
    let restarts_quickly = |world: &mut World| {
        world.run(secs(1));
        world.power_off(&[1]);
        world.boot(&[0], &[]);
        world.command(0, |g, now| g.lock(now, 3, secs(30))).unwrap();
        world.run_until(secs(15), |world| world.hosts[0].gossip.locks_term().is_some());
        let is_quick = world.locks(0, secs(1));
        assert!(is_quick || world.locks(0, secs(10)));
        is_quick
    };
    assert!((0..3).all(|_| restarts_quickly(&mut world)));
    let mut script = config();
    script.locks.declines_to_vote = true;
    world.boot_with(1, script, world.seeds(&[0]));
    let request = world.command(1, |g, now| g.lock(now, 2, secs(10))).unwrap();
    assert!(world.is_granted(1, request));
    assert_eq!([(); 2].map(|()| restarts_quickly(&mut world)), [false, true]);
}

/// Members with storage, all of which are seeds. All but the first have left.
fn scaled_down(count: usize) -> World {
    let (mut world, all) = (hosts(count, true), Vec::from_iter(0..count));
    world.boot(&all, &all);
    assert!(world.locks(0, secs(10)));
    world.run(secs(5));
    (1..count).rev().for_each(|host| world.stop(host));
    world
}

#[test]
fn the_last_member_says_that_its_other_seeds_could_have_a_group() {
    let mut world = scaled_down(2);
    world.boot(&[0], &[0, 1]);
    assert!(!world.locks(0, secs(20)));
    let problem = world.hosts[0].gossip.bootstrap_problem();
    let advice = "start them, or remove them from seeds if they no longer run";
    assert!(
        matches!(&problem, Some(BootstrapProblem::NoQuorum(why)) if why.ends_with(advice)),
        "{problem:?}"
    );
    world.boot(&[0], &[0]);
    assert!(world.locks(0, secs(20)));
    let mut presuming = config();
    presuming.set("locks.presumeDeadAfterMs", "20000").unwrap();
    world.boot_with(0, presuming, world.seeds(&[0, 1]));
    assert!(world.locks(0, secs(35)));
    world.power_off(&[0]);
    world.boot(&[1], &[0, 1]);
    assert!(!world.locks(1, secs(15)), "this member was not the last");
    let why = world.hosts[1].gossip.describe_missing_voters().unwrap();
    assert!(why.contains("last voters: m0; after a restart, more than half of the seeds"), "{why}");
}

#[test]
fn the_last_member_gets_locks_once_its_other_seeds_run() {
    let mut world = scaled_down(2);
    world.boot(&[0], &[0, 1]);
    assert!(!world.locks(0, secs(20)));
    world.boot(&[1], &[0, 1]);
    assert!(world.locks(0, secs(20)));
}

#[test]
fn a_lone_host_with_workers_restarts_at_a_new_ip_address() {
    let mut world = hosts(3, true);
    (0..2).for_each(|host| world.boot_with(host, expecting(2), world.seeds(&[0])));
    world.boot_worker(2, 0, expecting(2), &[0]);
    world.run(secs(5));
    world.stop(1);
    for ip in [[10, 0, 1, 1], [10, 0, 2, 1]] {
        world.power_off(&[0, 2]);
        world.hosts[0].address = SocketAddr::from((ip, 7946));
        world.boot_with(0, expecting(2), world.seeds(&[0]));
        world.run(secs(12));
        assert_eq!(world.readiness(), [true]);
    }
}

fn on_machine(machine: u64) -> Config {
    Config { host_hash: Some(machine), ..config() }
}

/// Two voters on machine 1. The first has `storage`, and has just crashed. The second has none.
fn crash_beside_neighbor() -> World {
    let mut world = hosts(2, true);
    world.hosts[1].address = SocketAddr::from(([10, 0, 0, 1], 7947));
    world.hosts[1].disk = None;
    (0..2).for_each(|host| world.boot_with(host, on_machine(1), world.seeds(&[0])));
    assert!(world.locks(1, secs(10)));
    world.run(secs(5));
    assert_eq!(world.hosts[0].gossip.voters().len(), 2);
    world.power_off(&[0]);
    world
}

/// Restarts host 0 at 10.0.0.`ip`, where the port of its former neighbor is closed. Returns whether it gets a lock.
fn locks_at(world: &mut World, machine: u64, ip: u8, port: u16) -> bool {
    world.hosts[0].address = SocketAddr::from(([10, 0, 0, ip], port));
    world.closed.insert(SocketAddr::from(([10, 0, 0, ip], 7947)));
    world.boot_with(0, on_machine(machine), world.seeds(&[0]));
    world.locks(0, secs(15))
}

/// Makes the directory of host 0 look like one of an early release.
fn remove_voter_notes(world: &mut World) {
    assert!(world.hosts[0].disk.as_mut().unwrap().remove(&RowKey::VoterNotes).is_some());
}

#[test]
fn a_moved_directory_does_not_look_for_the_exit_of_its_neighbor_on_the_new_machine() {
    for (port, has_notes) in [(7946, true), (7947, true), (7946, false)] {
        let mut world = crash_beside_neighbor();
        world.isolate(1);
        if !has_notes {
            remove_voter_notes(&mut world);
        }
        for start in 0..2 {
            assert!(!locks_at(&mut world, 2, 9, port), "port {port}, start {start}");
            let why = world.hosts[0].gossip.describe_missing_voters().unwrap();
            assert!(why.contains("earlier voters") && why.contains("m1"), "{why}");
        }
    }
}

#[test]
fn a_directory_that_moves_into_a_container_on_its_machine_counts_as_moved() {
    let mut world = crash_beside_neighbor();
    world.isolate(1);
    world.hosts[0].network_namespace = 7;
    for start in 0..2 {
        assert!(!locks_at(&mut world, 1, 9, 7946), "start {start}");
    }
}

#[test]
fn a_member_that_moves_to_another_ip_address_of_its_machine_does_not_look_for_its_neighbor_there() {
    let mut world = crash_beside_neighbor();
    world.isolate(1);
    world.hosts[0].other_ips = vec![world.hosts[1].address.ip()];
    for start in 0..2 {
        assert!(!locks_at(&mut world, 1, 9, 7946), "start {start}");
    }
}

#[test]
fn each_earlier_voter_that_an_error_names_must_be_given_up() {
    let mut world = cluster_with_storage();
    world.power_off(&[0, 1, 2]);
    world.boot(&[0], &[0]);
    assert!(!world.locks(0, secs(15)));
    let why = world.hosts[0].gossip.describe_missing_quorum().unwrap();
    assert!(why.ends_with("`hearsay force-leave --yes m1; hearsay force-leave --yes m2`"), "{why}");
    world.command(0, |g, now| g.force_leave(now, "m1")).unwrap();
    assert!(!world.locks(0, secs(15)));
    world.command(0, |g, now| g.force_leave(now, "m2")).unwrap();
    assert!(world.locks(0, secs(15)));
    assert!(world.command(0, |g, now| g.force_leave(now, "m3")).is_err());
}

#[test]
fn a_machine_sees_that_a_neighbor_has_exited_after_a_reboot_or_at_a_new_ip_address() {
    for (machine, ip, has_notes) in [(2, 1, true), (1, 9, true), (1, 9, false)] {
        let mut world = crash_beside_neighbor();
        world.power_off(&[1]);
        if !has_notes {
            remove_voter_notes(&mut world);
        }
        assert!(locks_at(&mut world, machine, ip, 7946), "machine {machine} at 10.0.0.{ip}");
    }
}

#[test]
fn the_exit_of_a_saved_voter_is_remembered_after_its_directory_is_retired() {
    for retired in 0..3 {
        let mut world = cluster_with_storage();
        (0..3).for_each(|host| world.stop(host));
        world.boot(&[0, 1, 2], &[0, 1, 2]);
        world.run(secs(5));
        world.stop(retired);
        let rest = [(retired + 1) % 3, (retired + 2) % 3];
        for host in rest {
            world.stop(host);
            world.boot(&[host], &rest);
            world.run(secs(3));
        }
        assert!(world.locks(rest[0], secs(20)), "host {retired} is retired");
    }
}

/// No peer stays up to repeat the exit, so it must come from the remaining directories.
#[test]
fn the_exit_of_a_retired_voter_outlasts_a_second_restart_of_all_members() {
    for retired in 0..3 {
        let mut world = cluster_with_storage();
        (0..3).for_each(|host| world.stop(host));
        world.boot(&[0, 1, 2], &[0, 1, 2]);
        world.run(secs(5));
        world.stop(retired);
        let rest = [(retired + 1) % 3, (retired + 2) % 3];
        rest.into_iter().for_each(|host| world.stop(host));
        world.boot(&rest, &rest);
        assert!(world.locks(rest[0], secs(20)), "host {retired} is retired");
    }
}

#[test]
fn a_retired_directory_leaves_its_later_term_with_the_others() {
    let mut world = hosts(4, true);
    world.boot(&[0, 1, 2], &[0, 1, 2]);
    assert!(world.locks(0, secs(10)));
    world.run(secs(5));
    (0..2).for_each(|host| world.stop(host));
    world.boot(&[3], &[2]);
    world.run_until(secs(60), |world| world.hosts[3].gossip.voters().len() == 2);
    world.stop(2);
    world.isolate(3);
    assert!(world.locks(3, secs(10)));
    world.boot(&[0, 1, 2], &[0, 1, 2]);
    world.run(secs(5));
    world.stop(2);
    world.boot(&[0, 1], &[0, 1]);
    assert!(!world.locks(0, secs(20)));
    let why = world.hosts[0].gossip.describe_missing_voters().unwrap();
    assert!(why.contains("m3"), "{why}");
}

#[test]
fn a_member_with_storage_names_the_voters_without_it() {
    let mut world = hosts(4, false);
    world.hosts[0].disk = Some(BTreeMap::new());
    let mut declining = config();
    declining.locks.declines_to_vote = true;
    world.boot(&[0, 1, 2], &[0]);
    world.boot_with(3, declining, world.seeds(&[0]));
    assert!(world.locks(0, secs(10)));
    world.run(secs(5));
    assert_eq!(world.hosts[0].gossip.voters_without_storage(), ["m1".into(), "m2".into()]);
    assert_eq!(world.hosts[1].gossip.voters_without_storage(), []);
}

#[test]
fn the_error_tells_an_earlier_voter_from_its_namesake_and_names_a_command_that_works() {
    let mut world = cluster_with_storage();
    (0..3).for_each(|host| world.stop(host));
    world.hosts[2].disk = Some(BTreeMap::new());
    world.hosts[2].address = SocketAddr::from(([10, 0, 0, 9], 7946));
    world.boot(&[0, 1, 2], &[0, 1, 2]);
    assert!(!world.locks(0, secs(15)));
    assert_eq!(
        world.hosts[0].gossip.describe_missing_quorum().unwrap(),
        "after a restart, locks wait for the storage directories of the last voters: m2 (an earlier process at \
         10.0.0.3:7946); start or reconnect them first (a copy of a directory does not count); if you have confirmed \
         that they have stopped permanently, run `hearsay force-leave --yes m2`"
    );
    world.command(0, |g, now| g.force_leave(now, "m2")).unwrap();
    assert!(world.locks(0, secs(15)));
}

#[test]
fn the_first_claim_after_a_restart_awaits_only_peers_that_had_not_left() {
    for has_left in [true, false] {
        let mut world = cluster_with_storage();
        if has_left {
            world.stop(2);
            world.run(secs(5));
        }
        world.power_off(&[0, 1, 2]);
        world.boot(&[0, 1], &[0, 1]);
        let claims = (0..50).any(|_| {
            world.run(secs(1) / 10);
            may_claim(&mut world, 0)
        });
        assert_eq!(claims, has_left);
    }
}

#[test]
fn a_group_grants_nothing_if_a_sign_of_another_cluster_follows_its_bootstrap() {
    let mut world = hosts(3, false);
    // Only an operator can bootstrap while a seed is missing.
    let mut manual = config();
    manual.locks.is_bootstrap_manual = true;
    (1..3).for_each(|host| world.boot_with(host, manual.clone(), world.seeds(&[0, 1, 2])));
    world.command(1, |g, now| g.permit_bootstrap(now, secs(20))).unwrap();
    let request = world.command(1, |g, now| g.lock(now, 1, secs(20))).unwrap();
    world.run(secs(3));
    assert!(world.hosts[1].gossip.locks_term().is_some());
    world.reject(2, 0, 20);
    assert!(!world.is_granted(1, request));
}

#[test]
fn locks_resume_when_the_only_voter_continues_under_a_new_id() {
    let mut world = hosts(3, false);
    world.hosts[0].ahead_ms = 9_000;
    world.boot(&[0, 1], &[0]);
    world.run(secs(2));
    // The next process has a lower generation than the one that the second member remembers.
    world.hosts[0].ahead_ms = 0;
    world.cut.extend([(0, 1), (1, 2)]);
    world.boot(&[0], &[0]);
    let mut declining = config();
    declining.locks.declines_to_vote = true;
    world.boot_with(2, declining, world.seeds(&[0]));
    assert!(world.locks(0, secs(10)));
    let first_id = world.id(0);
    world.run(secs(10));
    world.cut.clear();
    world.run_until(secs(30), |world| world.id(0) != first_id);
    assert!(
        world.locks(1, secs(30)),
        "{:?}",
        Vec::from_iter(world.hosts.iter().map(|h| h.gossip.describe_missing_voters()))
    );
}

#[test]
fn a_restarted_seed_is_ready_but_its_locks_expect_a_majority_of_the_hosts_in_its_directory() {
    let mut world = hosts(3, true);
    (0..3).for_each(|host| world.boot_with(host, expecting(3), world.seeds(&[0])));
    world.run(secs(10));
    world.power_off(&[1, 2]);
    for _ in 0..2 {
        world.boot_with(0, expecting(3), world.seeds(&[0]));
        assert!(!world.locks(0, secs(20)));
        assert_eq!(world.readiness(), [true]);
        let why = "after a restart, locks need 2 members (bootstrapExpect), and have 1".to_owned();
        assert_eq!(world.hosts[0].gossip.bootstrap_problem(), Some(BootstrapProblem::NoQuorum(why)));
    }
    world.boot_with(1, expecting(3), world.seeds(&[0]));
    world.run(secs(5));
    world.stop(1);
    assert!(world.locks(0, secs(20)), "it is enough to have met them");
}

#[test]
fn one_of_two_servers_restarts_while_the_other_is_down_and_both_keep_their_writes() {
    let mut world = hosts(2, true);
    (0..2).for_each(|host| world.boot_with(host, expecting(2), world.seeds(&[0, 1])));
    world.run(secs(10));
    world.power_off(&[0]);
    world.command(1, |g, now| g.set(now, b"missed", b"v"[..].into(), None)).unwrap();
    world.run(secs(2));
    world.power_off(&[1]);
    world.boot_with(0, expecting(2), world.seeds(&[0, 1]));
    assert!(!world.locks(0, secs(12)));
    assert_eq!(world.readiness(), [true]);
    assert!(may_claim(&mut world, 0));
    world.command(0, |g, now| g.set(now, b"alone", b"v"[..].into(), None)).unwrap();
    world.boot_with(1, expecting(2), world.seeds(&[0, 1]));
    assert!(world.locks(0, secs(20)));
    world.run_until(secs(20), |world| world.hosts.iter().all(|host| host.gossip.len() == 2));
}

#[test]
fn most_saved_hosts_restart_beside_one_with_a_wrong_clock() {
    for subnet in [0, 1] {
        let mut world = cluster_with_storage();
        world.power_off(&[0, 1, 2]);
        (0..3).for_each(|host| world.hosts[host].address.set_ip([10, 0, subnet, host as u8 + 1].into()));
        world.hosts[2].ahead_ms -= MONTH_MS;
        world.boot(&[2, 0], &[0, 1, 2]);
        world.run(secs(12));
        assert_eq!(world.readiness(), [false; 2], "either clock may be the wrong one");
        world.boot(&[1], &[0, 1, 2]);
        world.run(secs(12));
        assert_eq!(world.readiness(), [true, true, false]);
        assert!(!world.locks(0, secs(20)));
        assert!(world.hosts[0].gossip.describe_missing_voters().unwrap().ends_with("last voters: m2"));
        world.hosts[2].ahead_ms += MONTH_MS;
        world.boot(&[2], &[0, 1, 2]);
        assert!(world.locks(0, secs(20)), "{:?}", world.hosts[0].gossip.describe_missing_voters());
    }
}

#[test]
fn most_saved_hosts_restart_beside_a_wrong_clock_on_one_of_two_seeds() {
    let mut world = cluster_with_storage();
    world.power_off(&[0, 1, 2]);
    world.hosts[2].ahead_ms -= MONTH_MS;
    world.boot(&[2, 0, 1], &[0, 2]);
    world.run(secs(15));
    assert_eq!(world.readiness(), [true, true, false]);
}

#[test]
fn most_seeds_start_without_storage_beside_one_with_a_wrong_clock() {
    let mut world = hosts(3, false);
    (0..2).for_each(|host| world.hosts[host].ahead_ms = MONTH_MS);
    world.boot(&[2, 0], &[0, 1, 2]);
    world.run(secs(12));
    assert_eq!(world.readiness(), [false; 2], "either clock may be the wrong one");
    world.boot(&[1], &[0, 1, 2]);
    world.run(secs(12));
    assert_eq!(world.readiness(), [true, true, false]);
    assert!(!world.locks(0, secs(20)), "that seed may be granting locks");
    world.hosts[2].ahead_ms = MONTH_MS;
    world.boot(&[2], &[0, 1, 2]);
    assert!(world.locks(0, secs(20)));
}

#[test]
fn half_of_the_seeds_with_a_wrong_clock_form_no_second_group() {
    let mut world = hosts(6, false);
    world.boot(&[0, 1], &[0, 1]);
    assert!(world.locks(0, secs(10)));
    (2..6).for_each(|host| world.hosts[host].ahead_ms = MONTH_MS);
    // They are most of the processes, which does not count.
    world.boot(&[2, 3, 4], &[0, 1, 2, 3]);
    world.boot_worker(5, 2, config(), &[0, 1, 2, 3]);
    assert!(!world.locks(2, secs(20)));
    assert_eq!(world.readiness(), [true, true, false, false, false, false]);
}

#[test]
fn most_saved_hosts_that_restart_with_a_wrong_clock_erase_nothing() {
    let write = |world: &mut World, host, key: &[u8]| {
        world.command(host, |g, now| g.set(now, key, b"v"[..].into(), None)).unwrap();
        world.run(secs(2));
    };
    for saved in [0, 1] {
        let mut world = cluster_with_storage();
        (0..saved).for_each(|_| write(&mut world, 2, b"saved"));
        (0..2).for_each(|host| world.hosts[host].ahead_ms -= MONTH_MS);
        world.boot(&[0, 1], &[0, 1, 2]);
        world.run(secs(15));
        write(&mut world, 0, b"wrong clock");
        write(&mut world, 2, b"right clock");
        (0..2).for_each(|host| world.hosts[host].ahead_ms += MONTH_MS);
        world.run_until(secs(90), |world| world.hosts.iter().all(|host| host.gossip.len() == saved + 2));
    }
}

#[test]
fn most_saved_hosts_do_not_restart_beside_one_that_rejects_their_key() {
    let mut world = cluster_with_storage();
    world.isolate(2);
    world.boot(&[0, 1], &[0, 1, 2]);
    (0..8).for_each(|_| (0..2).for_each(|host| world.reject(host, 2, 1)));
    assert_eq!(world.readiness(), [false, false, true]);
}

#[test]
fn claims_wait_for_dns_while_the_directory_remembers_other_hosts() {
    let mut world = cluster_with_storage();
    world.power_off(&[1, 2]);
    world.boot_with(0, config(), listed(&world, &[]));
    world.run(secs(60));
    assert!(world.hosts[0].gossip.is_ready() && !may_claim(&mut world, 0));
    let unresolved = world.hosts[0].gossip.health_signals(world.now_of(0)).unresolved_seeds;
    assert!(unresolved[0].1.text.ends_with("claims wait for an address"), "{unresolved:?}");
}

#[test]
fn members_that_meet_through_their_directories_notice_a_looping_seed() {
    let mut world = cluster_with_storage();
    (0..3).for_each(|host| world.boot_behind_balancer(host, host));
    assert!(world.locks(0, secs(20)));
}

#[test]
fn a_sign_at_a_virtual_ip_counts_although_a_new_member_responds_there() {
    let mut world = hosts(2, false);
    world.boot_behind_balancer(0, 1);
    world.boot_behind_balancer(1, 0);
    world.run(secs(3));
    assert_eq!(world.hosts[0].gossip.health_signals(world.now_of(0)).searched_seeds, [VIRTUAL_IP]);
    world.command(0, |g, now| g.record_unjoinable(now, VIRTUAL_IP, Sign::Rejection));
    world.run(secs(20));
    assert_eq!(world.readiness(), [false; 2]);
}

#[test]
fn the_last_voter_needs_a_seed_majority_if_its_peers_only_died() {
    let mut world = hosts(2, true);
    world.boot(&[0, 1], &[0, 1]);
    assert!(world.locks(0, secs(10)));
    world.run(secs(3));
    world.power_off(&[1]);
    world.run(secs(22));
    assert_eq!(world.hosts[0].gossip.voters().len(), 1);
    world.boot(&[0], &[0, 1]);
    assert!(!world.locks(0, secs(20)));
}

#[test]
fn slow_locks_resume_after_a_late_exit_once_the_whole_deployment_is_live() {
    let mut world = hosts(4, false);
    (0..2).for_each(|host| world.boot_with(host, of_size(2), listed(&world, &[0, 1])));
    assert!(world.locks(0, secs(10)));
    world.run(secs(3));
    let coordinator = world.id(0);
    world.power_off(&[0]);
    world.run(secs(20));
    world.command(1, |g, now| g.handle_exit_confirmed(now, &witnessed(g, coordinator)));
    let seeds = listed(&world, &[1]);
    world.command(1, |g, now| g.refresh_seeds(now, seeds));
    assert!(world.hosts[1].gossip.has_exit_evidence(coordinator) && !world.locks(1, secs(10)));
    let mut visitor = config();
    visitor.locks.declines_to_vote = true;
    world.boot_with(2, visitor, listed(&world, &[1]));
    assert!(!world.locks(1, secs(10)), "a visitor is not the second member");
    assert!(world.hosts[1].gossip.locks_problem().unwrap().contains("exactly 2 members"));
    world.boot_with(3, of_size(2), listed(&world, &[1, 3]));
    assert!(world.locks(1, secs(20)));
}

#[test]
fn workers_visitors_and_predecessors_do_not_exceed_the_deployment_size() {
    let mut world = hosts(5, false);
    let is_exceeded = |w: &World| w.hosts[0].gossip.health_signals(w.now_of(0)).exceeded_size.is_some();
    let mut visitor = config();
    visitor.locks.declines_to_vote = true;
    let seeds = world.seeds(&[0]);
    (0..2).for_each(|host| world.boot_with(host, of_size(2), seeds.clone()));
    world.boot_worker(2, 0, of_size(2), &[0]);
    world.boot_with(3, visitor, seeds.clone());
    world.run(secs(2));
    world.restart_with(of_size(2), 1, "renamed");
    world.command(1, |g, now| g.join(now, seeds));
    world.run_until(secs(2), |world| world.hosts[0].gossip.live_count() == 5);
    assert!(!is_exceeded(&world));
    world.boot(&[4], &[0]);
    world.run_until(secs(2), is_exceeded);
}

fn witnessed(gossip: &Gossip, id: MemberId) -> Statement {
    Statement {
        accusers: vec![Accuser::witness(gossip.id())],
        ..Statement::plain(id, Incarnation(0), Liveness::Dead)
    }
}

#[test]
fn a_sign_at_a_former_seed_does_not_stop_a_cluster_whose_hosts_are_all_back() {
    let mut world = hosts(3, true);
    world.boot(&[0, 1], &[0, 1, 2]);
    world.run(secs(15));
    world.boot(&[0, 1], &[0, 1, 2]);
    world.reject(0, 2, 12);
    assert_eq!(world.readiness(), [true; 2]);
}

#[test]
fn a_member_answers_its_own_probe_of_a_seed() {
    let mut world = hosts(1, false);
    world.boot(&[0], &[0]);
    let (now, Host { gossip, address, .. }) = (world.now_of(0), &mut world.hosts[0]);
    gossip.handle_stream_accepted(now, StreamId(1), *address);
    gossip.handle_frame(now, StreamId(1), &gossip.inquiry());
    let mut frame = Vec::new();
    assert_eq!(gossip.poll_output(now, &mut frame), Output::Send { stream: StreamId(1) });
    assert!(gossip.is_inquiry_ack(&frame));
}
