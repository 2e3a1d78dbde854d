//! Tests which addresses members on several networks advertise, and that they reach each other.

// Clippy exempts only `#[test]` functions from these lints, not their helpers.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use hearsay_base::testing::{Network, Step};
use hearsay_proto::address::{Interface, Local};
use hearsay_proto::member::Tags;
use hearsay_proto::time::{Mono, Now, Wall};
use hearsay_proto::{Config, Event, Gossip, Identity, Output, Seed};

const MS: u64 = 1_000_000;
const PORT: u16 = 7946;

fn at(ip: &str) -> SocketAddr {
    SocketAddr::new(ip.parse().unwrap(), PORT)
}

/// A machine whose addresses are each in a /24 subnet.
struct Host {
    gossip: Gossip,
    port: u16,
    ips: Vec<IpAddr>,
    chosen: Vec<SocketAddr>,
    /// The remote members that were named when peers rejected this member's loopback address.
    rejected_for: Vec<SocketAddr>,
    wait: Mono,
}

struct World {
    now: Mono,
    hosts: Vec<Host>,
    /// Each packet holds the receiving host, the source address and a datagram.
    network: Network<(usize, SocketAddr, Vec<u8>)>,
}

fn same_subnet(a: IpAddr, b: IpAddr) -> bool {
    Interface { ip: a, prefix: 24 }.reaches(b)
}

impl World {
    fn new() -> World {
        World { now: Mono(1_000 * MS), hosts: Vec::new(), network: Network::default() }
    }

    fn clock(&self) -> Now {
        Now { mono: self.now, wall: Wall(1_700_000_000_000 + self.now.0 / MS) }
    }

    /// Adds a member that advertises the first of `ips`. With `automatic`, address discovery may change that.
    fn add(&mut self, ips: &[&str], seed: Option<&str>, automatic: bool) -> usize {
        self.add_at(PORT, ips, seed, automatic)
    }

    fn add_at(&mut self, port: u16, ips: &[&str], seed: Option<&str>, automatic: bool) -> usize {
        let host = self.hosts.len();
        let address = SocketAddr::new(at(ips[0]).ip(), port);
        let identity =
            Identity { name: format!("m{host}"), generation_stored: None, address, tags: Tags::new() };
        let mut gossip = Gossip::new(Config::lan(), identity, [host as u8 + 1; 32], self.clock()).unwrap();
        let ips: Vec<IpAddr> = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        if automatic {
            // Like the runtime, exclude loopback.
            let interfaces =
                ips.iter().filter(|ip| !ip.is_loopback()).map(|&ip| Interface { ip, prefix: 24 }).collect();
            let (why, by_seed) = ("guessed".to_owned(), false);
            gossip.handle_local(
                self.clock(),
                Local { interfaces, proposed: address, why, by_seed, only: false },
            );
        }
        let seeds = seed.map(|ip| Seed { name: ip.to_owned(), addresses: Ok(vec![at(ip)]) });
        gossip.join(self.clock(), seeds.into_iter().collect());
        self.hosts.push(Host {
            gossip,
            port,
            ips,
            chosen: Vec::new(),
            rejected_for: Vec::new(),
            wait: Mono(0),
        });
        self.drain(host);
        host
    }

    fn drain(&mut self, host: usize) {
        let mut bytes = Vec::new();
        loop {
            let now = self.clock();
            match self.hosts[host].gossip.poll_output(now, &mut bytes) {
                Output::Wait(until) => {
                    self.hosts[host].wait = until;
                    return;
                }
                Output::Transmit { to } => self.deliver(host, to, &bytes),
                Output::Event(Event::AddressChosen { address, .. }) => self.hosts[host].chosen.push(address),
                Output::Event(Event::LoopbackRejected { remote }) => {
                    self.hosts[host].rejected_for.push(remote);
                    self.hosts[host].gossip.leave(now, Duration::from_secs(2));
                }
                Output::Open { stream, .. } => {
                    let now = self.clock();
                    self.hosts[host].gossip.handle_stream_closed(now, stream);
                }
                _ => {}
            }
        }
    }

    /// Delivers a datagram if both machines share a subnet, using the sender's address in that subnet as the
    /// source.
    fn deliver(&mut self, host: usize, to: SocketAddr, bytes: &[u8]) {
        let source = self.hosts[host].ips.iter().copied().find(|&ip| same_subnet(ip, to.ip()));
        let receiver = self.hosts.iter().position(|h| h.ips.contains(&to.ip()) && h.port == to.port());
        if let (Some(source), Some(receiver)) = (source, receiver) {
            let datagram = (receiver, SocketAddr::new(source, self.hosts[host].port), bytes.to_vec());
            self.network.send(self.now + Duration::from_millis(1), datagram);
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let (deadline, due) = self.hosts.iter().enumerate().map(|(i, h)| (h.wait, i)).min().unwrap();
            let Some(step) = self.network.step(&mut self.now, deadline, end) else { return };
            let now = self.clock();
            match step {
                Step::Deliver((to, from, bytes)) => {
                    self.hosts[to].gossip.handle_datagram(now, from, &bytes);
                    self.drain(to);
                }
                Step::Timeout => {
                    self.hosts[due].gossip.handle_timeout(now);
                    self.drain(due);
                }
            }
        }
    }

    /// Gives the machine of all members this address beside loopback.
    fn move_machine(&mut self, ip: &str) {
        self.set_addresses(0..self.hosts.len(), &[ip, "127.0.0.1"], false);
    }

    /// Replaces the addresses of one machine and proposes the first. Its members notice that one after another.
    fn set_addresses(&mut self, hosts: Range<usize>, ips: &[&str], by_seed: bool) {
        let ips: Vec<IpAddr> = ips.iter().map(|ip| at(ip).ip()).collect();
        self.hosts[hosts.clone()].iter_mut().for_each(|host| host.ips.clone_from(&ips));
        for host in hosts {
            let interfaces =
                ips.iter().filter(|ip| !ip.is_loopback()).map(|&ip| Interface { ip, prefix: 24 }).collect();
            let (proposed, now) = (SocketAddr::new(ips[0], self.hosts[host].port), self.clock());
            let local = Local { interfaces, proposed, why: "guessed".to_owned(), by_seed, only: false };
            self.hosts[host].gossip.handle_local(now, local);
            self.drain(host);
            self.run(Duration::from_secs(1));
        }
    }

    fn address(&self, host: usize) -> SocketAddr {
        self.hosts[host].gossip.me().unwrap().address()
    }

    fn alive(&self, host: usize) -> usize {
        let members = self.hosts[host].gossip.members();
        members.iter().filter(|m| m.liveness == hearsay_proto::member::Liveness::Alive).count()
    }
}

const LONG: Duration = Duration::from_secs(30);

#[test]
fn first_member_learns_its_address_from_joining_peers() {
    let mut world = World::new();
    world.add(&["172.20.0.2", "10.9.0.1"], None, true);
    world.run(LONG);
    world.add(&["10.9.0.2"], Some("10.9.0.1"), true);
    world.add(&["10.9.0.3"], Some("10.9.0.1"), false);
    world.run(LONG);
    assert_eq!(world.address(0), at("10.9.0.1"));
    assert_eq!(world.hosts[0].chosen, [at("172.20.0.2"), at("10.9.0.1")], "told once, and at the change");
    assert_eq!([0, 1, 2].map(|host| world.alive(host)), [3; 3]);
}

#[test]
fn a_member_that_joins_learns_its_address_from_the_seed() {
    let mut world = World::new();
    world.add(&["10.9.0.2"], None, true);
    let joins = world.add(&["172.20.0.2", "10.9.0.1"], Some("10.9.0.2"), true);
    world.run(LONG);
    assert_eq!(world.address(joins), at("10.9.0.1"));
    assert_eq!([0, 1].map(|host| world.alive(host)), [2; 2]);
}

#[test]
fn peers_on_two_networks_both_reach_a_dual_homed_member() {
    let mut world = World::new();
    world.add(&["10.1.0.1", "10.2.0.1"], None, false);
    world.add(&["10.1.0.2"], Some("10.1.0.1"), true);
    world.run(LONG);
    world.add(&["10.2.0.2"], Some("10.2.0.1"), true);
    for _ in 0..6 {
        world.run(LONG);
        assert_eq!([0, 1, 2].map(|host| world.alive(host)), [3; 3]);
    }
    assert_eq!(world.address(0), at("10.1.0.1"));
}

/// As on Windows, datagrams from a loopback address cannot reach another interface.
#[test]
fn a_member_on_all_interfaces_joins_a_seed_on_loopback() {
    for automatic in [true, false] {
        let mut world = World::new();
        world.add(&["127.0.0.1"], None, false);
        world.add(&["10.9.0.1", "127.0.0.2"], Some("127.0.0.1"), automatic);
        world.run(Duration::from_millis(100));
        assert_eq!([0, 1].map(|host| world.alive(host)), [2, 2]);
        world.add(&["127.0.0.3"], Some("127.0.0.1"), false);
        for _ in 0..10 {
            world.run(LONG);
            assert_eq!([0, 1, 2].map(|host| world.alive(host)), [3, 3, 3]);
        }
        assert_eq!(world.address(1), at("10.9.0.1"), "other machines still reach it");
    }
}

#[test]
fn members_on_one_machine_stay_together_offline_and_in_other_networks() {
    let mut world = World::new();
    for port in PORT..PORT + 3 {
        world.add_at(port, &["10.0.0.1", "127.0.0.1"], Some("10.0.0.1"), true);
    }
    world.run(LONG);
    for ip in ["127.0.0.1", "192.168.7.20", "10.5.0.9"] {
        world.move_machine(ip);
        for host in &world.hosts {
            let known: Vec<IpAddr> =
                host.gossip.members().iter().map(|member| member.address().ip()).collect();
            assert_eq!(known, [at(ip).ip(); 3]);
        }
        world.run(LONG);
        assert_eq!([0, 1, 2].map(|host| world.alive(host)), [3; 3], "at {ip}");
    }
}

#[test]
fn offline_member_keeps_its_address_if_it_has_peers_on_other_machines() {
    let mut world = World::new();
    world.add(&["10.0.0.1"], None, true);
    world.add(&["10.0.0.2"], Some("10.0.0.1"), true);
    world.run(LONG);
    world.move_machine("127.0.0.1");
    assert_eq!([world.address(0), world.address(1)], [at("10.0.0.1"), at("10.0.0.2")]);
}

#[test]
fn workers_give_up_a_bridge_address_when_the_network_returns() {
    let ips = ["10.0.0.1", "172.17.0.1"];
    for (workers, outage_secs, by_seed) in [(2, 0, true), (2, 8, true), (2, 40, false), (4, 8, false)] {
        let mut world = World::new();
        world.add(&["10.0.0.2"], None, true);
        for port in (PORT..).take(workers) {
            world.add_at(port, &ips, Some("10.0.0.2"), true);
        }
        world.run(LONG);
        world.set_addresses(1..workers + 1, &ips[1..], false);
        world.run(Duration::from_secs(outage_secs));
        assert_eq!(world.address(1), at(ips[1]));
        world.set_addresses(1..workers + 1, &ips, by_seed);
        world.run(LONG);
        for host in 1..=workers {
            assert_eq!(world.address(host).ip(), at(ips[0]).ip(), "{workers} workers, {outage_secs} s");
            assert_eq!(world.alive(host), workers + 1);
        }
    }
}

#[test]
fn workers_stay_together_when_a_route_to_their_seeds_appears() {
    let mut world = World::new();
    for port in PORT..PORT + 2 {
        world.add_at(port, &["172.17.0.1"], Some("172.17.0.1"), true);
    }
    world.run(3 * LONG);
    world.set_addresses(0..2, &["10.0.0.1", "172.17.0.1"], true);
    world.run(LONG);
    assert_eq!([0, 1].map(|host| world.alive(host)), [2; 2]);
    world.add(&["10.0.0.2"], Some("10.0.0.1"), true);
    world.run(LONG);
    assert_eq!([0, 1].map(|host| world.address(host).ip()), [at("10.0.0.1").ip(); 2]);
    assert_eq!([0, 1, 2].map(|host| world.alive(host)), [3; 3]);
}

/// Adds a server and a member on loopback to the machine 10.0.0.1. `between` runs before the second one starts.
fn server_and_script(between: impl FnOnce(&mut World)) -> (World, usize) {
    let mut world = World::new();
    world.add(&["10.0.0.1", "127.0.0.1"], None, true);
    between(&mut world);
    world.run(LONG);
    let script = world.add_at(PORT + 1, &["127.0.0.1", "10.0.0.1"], Some("127.0.0.1"), false);
    world.run(LONG);
    (world, script)
}

#[test]
fn member_on_loopback_is_not_admitted_to_a_cluster_of_several_machines() {
    let (world, script) = server_and_script(|world| _ = world.add(&["10.0.0.2"], Some("10.0.0.1"), true));
    assert_eq!(world.hosts[script].rejected_for.first(), Some(&at("10.0.0.2")));
    assert_eq!([0, 1].map(|host| world.hosts[host].gossip.members().len()), [2; 2]);
}

#[test]
fn member_on_loopback_stays_until_a_second_machine_joins() {
    let (mut world, script) = server_and_script(|_| {});
    assert_eq!((world.alive(0), world.alive(script)), (2, 2));
    let remote = world.add(&["10.0.0.2"], Some("10.0.0.1"), true);
    world.run(Duration::from_secs(3));
    assert_eq!(world.hosts[script].rejected_for.first(), Some(&at("10.0.0.2")));
    for host in [0, remote] {
        let members = world.hosts[host].gossip.members();
        let live = members.iter().filter(|member| member.liveness.is_live());
        assert_eq!(Vec::from_iter(live.map(|member| member.address().port())), [PORT; 2]);
    }
}

#[test]
fn member_on_loopback_joins_members_on_several_interfaces_of_its_machine() {
    let mut world = World::new();
    world.add(&["10.0.0.1", "172.17.0.1", "127.0.0.1"], None, true);
    world.add_at(PORT + 2, &["172.17.0.1", "10.0.0.1", "127.0.0.1"], Some("10.0.0.1"), false);
    world.run(LONG);
    let script = world.add_at(PORT + 1, &["127.0.0.1", "10.0.0.1", "172.17.0.1"], Some("127.0.0.1"), false);
    world.run(LONG);
    assert_eq!((world.alive(script), world.hosts[script].rejected_for.len()), (3, 0));
}
