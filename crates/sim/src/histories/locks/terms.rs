//! Histories in which faults come just as the voters decide on a term (`L1`). That takes a round trip or two,
//! which faults at random times hardly ever meet. So these histories watch the network for proposals, and
//! strike within a round trip of each.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use hearsay_locks::Body;
use hearsay_proto::Config;
use hearsay_proto::rng::Rng;
use hearsay_proto::wire::{self, Framing, Limits, Message};

use super::cluster::{Cluster, between};
use super::history::{RunOptions, finish, small_tables};
use crate::histories::Figures;

/// The key that all members want.
const KEY: u128 = 1;
const WAIT: Duration = Duration::from_secs(60);
/// A proposal is awaited for so long, in which a coordinator that is silent has been replaced.
const PROPOSED_WITHIN: Duration = Duration::from_secs(8);

/// Runs until a host proposes a term, and returns it. Those that are cut off repeat their proposals in vain,
/// and do not count.
fn await_proposal(c: &mut Cluster, sides: &[u32]) -> Option<usize> {
    let proposer: Rc<Cell<Option<usize>>> = Rc::default();
    let (noted, sides) = (Rc::clone(&proposer), sides.to_vec());
    c.world.tap = Some(Box::new(move |_, from, _, plain| {
        let proposes =
            |message: &Message| matches!(message, Message::Locks(m) if matches!(m.body, Body::Accept { .. }));
        let decoded = wire::decode(plain, &Limits { value_bytes_max: 1 << 20 }, Framing::Datagram);
        let is_heard = sides.iter().filter(|side| **side == sides[from]).count() > 1;
        if is_heard && decoded.is_ok_and(|decoded| decoded.messages.iter().any(proposes)) {
            noted.set(Some(from));
        }
    }));
    c.run_unless(c.world.now + PROPOSED_WITHIN, || proposer.get().is_some());
    c.world.tap = None;
    proposer.get()
}

/// Gives the coordinator a reason for a new term: members come, or one ends or leaves.
fn provoke(c: &mut Cluster) {
    let living = c.living();
    if living.len() < c.hosts() && c.rng.chance(0.8) || living.is_empty() {
        (0..c.hosts()).filter(|host| !living.contains(host)).for_each(|host| c.start(host));
    } else {
        let any = living[c.rng.below(living.len())];
        let host = c.coordinator().filter(|_| c.rng.chance(0.5)).unwrap_or(any);
        if c.rng.chance(0.5) { c.leave(host) } else { c.crash(host) }
    }
}

/// Chooses the proposer, with this chance, or a voter that it has asked. Mostly runs until that host has said
/// its part and has not heard the result.
fn choose_victim(c: &mut Cluster, from: usize, chance: f64) -> Option<usize> {
    let ids = c.ids();
    let voters = c.world.gossip(from)?.locks_term()?.voters.iter().filter_map(|id| ids.get(id).copied());
    let asked: Vec<usize> =
        voters.filter(|host| *host != from && c.world.network.connected(from, *host)).collect();
    let victim =
        if asked.is_empty() || c.rng.chance(chance) { from } else { asked[c.rng.below(asked.len())] };
    let hops = if c.rng.chance(0.8) { usize::from(victim != from) } else { c.rng.below(3) };
    let wait = c.world.network.delay.mul_f64(hops as f64 + c.rng.unit());
    c.run_for(wait);
    Some(victim)
}

/// The host is cut off from all others, stands still or ends.
fn strike(c: &mut Cluster, sides: &mut [u32], host: usize) {
    match c.rng.below(8) {
        0 if c.world.is_up(host) => c.crash(host),
        1 | 2 => c.pause(host),
        _ => {
            sides[host] = 1 + host as u32;
            c.partition(sides);
        }
    }
}

/// Those that were struck go on, and meet each other or all.
fn relent(c: &mut Cluster, sides: &mut [u32]) {
    let side = u32::from(c.rng.chance(0.7));
    sides.iter_mut().filter(|side| **side != 0).for_each(|cut| *cut = side);
    c.partition(sides);
    (0..c.hosts()).for_each(|host| c.resume(host));
}

fn all_lock(c: &mut Cluster) {
    c.living().into_iter().for_each(|host| _ = c.lock(host, KEY, WAIT));
}

pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed);
    let hosts = 3 + rng.below(5);
    let mut config = Config::lan();
    small_tables(&mut config, &mut rng);
    config.locks.without = options.without;
    let mut c = Cluster::new(rng.u64(), hosts, config, true);
    c.trace = options.trace;
    c.zones = super::cluster::zones_of(seed);
    c.check.borrow_mut().same_seeds = true;
    c.world.network.draw_quality(&mut rng, &[0.0, 0.0, 0.03]);
    if rng.chance(0.3) {
        c.add_disks(Duration::from_millis([1, 20][rng.below(2)]));
    }
    c.hold_for = Some(|rng| between(rng, 1_000, 40_000));
    let first = if rng.chance(0.5) { 3 } else { 2 + rng.below(hosts - 1) };
    (0..first).for_each(|host| c.start(host));
    c.run_for(Duration::from_secs(2));
    c.lock(0, 2, WAIT);
    c.run_between(3_000, 5_000);
    let mut sides = vec![0; hosts];
    for _ in 0..1 + rng.below(3) {
        // If nobody else holds a lock, the next coordinator has to wait for nobody.
        if rng.chance(0.4) {
            // A voter may miss who does.
            let behind = rng.below(first);
            if rng.chance(0.6) && c.coordinator() != Some(behind) {
                sides[behind] = 1 + behind as u32;
                c.partition(&sides);
                c.run_between(0, 3_000);
            }
            all_lock(&mut c);
            c.run_between(0, 500);
        }
        provoke(&mut c);
        // If the first proposer is struck, another one has to finish its work.
        for chance in [0.8, 0.3, 0.5].into_iter().take([1, 2, 2, 3][rng.below(4)]) {
            let proposer = await_proposal(&mut c, &sides);
            let Some(host) = proposer.and_then(|from| choose_victim(&mut c, from, chance)) else { break };
            strike(&mut c, &mut sides, host);
        }
        all_lock(&mut c);
        c.run_between(0, [2_000, 20_000][rng.below(2)]);
        relent(&mut c, &mut sides);
        all_lock(&mut c);
        c.run_between(0, 8_000);
    }
    let again = if c.has_failed() { None } else { finish(&mut c) };
    c.end(again)
}
