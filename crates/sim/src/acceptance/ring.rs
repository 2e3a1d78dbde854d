//! The hash ring: how evenly it divides keys, how many keys a join moves, and what a partition and its heal
//! change.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::Event;
use hearsay_proto::ring::{HashRing, RingMember, RingOptions};

use super::measure::{FULL_WITHIN, low_bandwidth_cluster};
use super::{Scale, Task, by_size, push};
use crate::table::Row;
use crate::world::World;

const VIRTUAL_NODES: u32 = 100;
/// Number of names from whose shares one figure is computed. The relative error of the figure is 1/sqrt(2 x
/// names).
const NAMES: usize = 20_000;
/// Number of joins from which one figure is computed, because what a single join moves varies by
/// 1/sqrt(`VIRTUAL_NODES`).
const JOINS: usize = 100;
const KEYS: u32 = 20_000;
const PARTITION: Duration = Duration::from_secs(30);

/// A ring of these members. If it refused them, it would be empty, and each figure would show it.
fn ring(virtual_nodes: u32, names: impl IntoIterator<Item = String>) -> HashRing {
    let mut ring = HashRing::new(RingOptions { virtual_nodes, zone_aware: false }).unwrap_or_default();
    ring.change(names.into_iter().map(RingMember::new), []).ok();
    ring
}

/// Each name's share of the ring, as a multiple of the mean share.
fn shares(ring: &HashRing) -> Vec<f64> {
    let members = ring.names().count();
    let mut shares = vec![0.0; members];
    let points = ring.points();
    let mut before = points.last().copied().unwrap_or(0);
    for (&point, &owner) in points.iter().zip(ring.point_owners()) {
        shares[owner as usize] += point.wrapping_sub(before) as f64 / 2f64.powi(64) * members as f64;
        before = point;
    }
    shares
}

fn balance(members: usize, seed: u64) -> Row {
    let rings = NAMES / members;
    let mut squares = 0.0;
    for number in 0..rings {
        let names = (0..members).map(|name| format!("{seed}/{number}/{name}"));
        squares += shares(&ring(VIRTUAL_NODES, names)).iter().map(|s| (s - 1.0).powi(2)).sum::<f64>();
    }
    // The mean is computed from the same shares, which costs one degree of freedom.
    let deviation = (squares / rings as f64 / (members as f64 - 1.0)).sqrt();
    let row = Row::new(format!("ring of {VIRTUAL_NODES} points a member"), members, format!("{rings} rings"));
    row.near("deviation of shares", deviation, 1.0 / f64::from(VIRTUAL_NODES).sqrt(), 0.05)
}

fn join(members: usize, seed: u64) -> Row {
    let names = (0..members).map(|name| format!("{seed}/{name}"));
    let mut ring = ring(VIRTUAL_NODES, names);
    let keys: Vec<[u8; 4]> = (0..KEYS).map(u32::to_le_bytes).collect();
    let owners = |ring: &HashRing| -> Vec<String> {
        keys.iter().flat_map(|key| ring.owners(key, 1)).map(str::to_owned).collect()
    };
    let before = owners(&ring);
    let (mut moved, mut between) = (0, 0);
    for number in 0..JOINS {
        let joiner = format!("joiner {number}");
        ring.change([RingMember::new(&*joiner)], []).ok();
        for (after, _) in owners(&ring).iter().zip(&before).filter(|(after, before)| after != before) {
            moved += 1;
            between += usize::from(*after != joiner);
        }
        ring.change([], [&*joiner]).ok();
    }
    let left_over = owners(&ring).iter().zip(&before).filter(|(after, before)| after != before).count();
    let part = moved as f64 / (JOINS * keys.len()) as f64 * (members as f64 + 1.0);
    Row::new("ring: keys that a join moves", members, format!("{JOINS} joins, {KEYS} keys"))
        .near("share x (N + 1)", part, 1.0, 0.1)
        .none("between others", between)
        .none("not back when the joiners went", left_over)
}

/// The ring of one member, which follows the events that its user gets, and how often they changed it.
struct Follower {
    ring: HashRing,
    changes: usize,
}

impl Follower {
    fn apply(&mut self, event: &Event) {
        let changed = match event {
            Event::MemberJoined(m) | Event::MemberRevived(m) => {
                self.ring.change([RingMember::new(&**m.name())], [])
            }
            Event::MemberDied(m) | Event::MemberLeft(m) => self.ring.change([], [&**m.name()]),
            _ => Ok(false),
        };
        self.changes += usize::from(changed == Ok(true));
    }
}

/// The cluster is cut in halves for half a minute. Meanwhile the rings of each side must be equal. Afterwards
/// all rings must be as before, and each member of the other side must have been removed once and added once.
fn heal(members: usize, seed: u64) -> Row {
    let mut world = low_bandwidth_cluster(members, 0, seed);
    let half = members / 2;
    let mut followers = BTreeMap::new();
    for host in [0, half - 1, half, members - 1] {
        let known = world.gossip(host).map(|g| g.members()).unwrap_or_default();
        let living = known.into_iter().filter(|m| m.liveness.is_live());
        let ring = ring(20, living.map(|m| m.name().to_string()));
        followers.insert(host, Follower { ring, changes: 0 });
    }
    let followers = world.collect_events(followers, |followers, _, host, event| {
        if let Some(follower) = followers.get_mut(&host) {
            follower.apply(event);
        }
    });
    let versions = || -> Vec<u64> { followers.borrow().values().map(|f| f.ring.version()).collect() };
    let whole = versions();
    world.network.partition(|h| u32::from(h >= half));
    world.run(PARTITION);
    let apart = versions();
    if apart[0] != apart[1] || apart[2] != apart[3] || apart[0] == apart[2] {
        world.checker.fail(format!("apart: {apart:?}"));
    }
    world.network.heal();
    world.expect(FULL_WITHIN, Duration::from_millis(50), "whole again", World::is_whole);
    world.run(Duration::from_secs(15));
    let others = versions().iter().chain(&whole).filter(|version| **version != whole[0]).count();
    let away = |host: usize| if host < half { members - half } else { half };
    let changes =
        followers.borrow().iter().map(|(&host, f)| f.changes as f64 / away(host) as f64).fold(0.0, f64::max);
    Row::new(format!("ring after a split of {PARTITION:?}"), members, "4 members' rings")
        .none("rings not as before", others)
        .near("changes per member that was away", changes, 2.0, 0.0)
        .failures(world.checker.failures)
}

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    type Measure = fn(usize, u64) -> Row;
    let seed = scale.seed;
    for &members in scale.sizes.iter().filter(|&&n| n <= 1_000) {
        let rows: [(&str, f64, Measure); 3] = [
            ("balance", 100.0, balance),
            ("move", 100.0, join),
            ("heal", by_size(members, [100.0, 5e3, 1e5]), heal),
        ];
        for (name, cost, measure) in rows {
            push(tasks, name, cost, move || vec![measure(members, seed)]);
        }
    }
}
