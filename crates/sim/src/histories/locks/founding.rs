//! Histories in which faults come just as a group is founded (`L17`). That takes a few round trips, which
//! faults at random times hardly ever meet. So each history first runs without faults to find that moment,
//! and then once more with them.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::cluster::{Cluster, between};
use super::history::{RunOptions, finish};
use crate::histories::Figures;
use crate::network::BRIDGE;

/// The key that all members want. Who gets it keeps it.
const KEY: u128 = 1;
const WAIT: Duration = Duration::from_secs(60);

/// A cluster whose members are about to found a group.
struct Beginning {
    c: Cluster,
    /// The hosts below this number are out of the sight of all others. They are down, or have a group of
    /// their own.
    unseen: usize,
}

fn begin(seed: u64, options: &RunOptions) -> Beginning {
    let mut rng = Rng::from_number(seed);
    let hosts = 2 + rng.below(6);
    let unseen = if rng.chance(0.3) { 0 } else { rng.below(hosts.div_ceil(2)).max(usize::from(hosts > 2)) };
    let mut config = Config::lan();
    config.locks.without = options.without;
    let mut c = Cluster::new(rng.u64(), hosts, config, true);
    // A bootstrap needs every seed, so the hosts that are out of sight are none.
    (c.trace, c.seeds) = (options.trace, Some(Vec::from_iter(unseen..hosts)));
    c.rejects = seed % 3 == 1;
    c.check.borrow_mut().same_seeds = true;
    c.world.network.draw_quality(&mut rng, &[0.0, 0.0, 0.03]);
    if unseen > 0 && rng.chance(0.7) {
        (0..hosts).for_each(|host| c.start(host));
        c.run_for(Duration::from_secs(2));
        c.lock(0, KEY, WAIT);
        c.run_for(Duration::from_secs(10));
        for host in unseen..hosts {
            c.leave(host);
            c.run_for(Duration::from_secs(6));
        }
    }
    c.partition(&(0..hosts).map(|host| u32::from(host < unseen)).collect::<Vec<_>>());
    (unseen..hosts).for_each(|host| c.start(host));
    c.run_between(0, 1_500);
    let first = unseen + rng.below(hosts - unseen);
    for host in (unseen..hosts).filter(|host| *host == first || rng.chance(0.5)) {
        c.lock(host, KEY, WAIT);
    }
    Beginning { c, unseen }
}

/// When the members that have just started found their group if nothing fails, and the host of the founder.
fn moment(seed: u64, options: &RunOptions) -> Option<(Mono, usize)> {
    let Beginning { mut c, unseen } = begin(seed, &RunOptions { trace: false, ..options.clone() });
    let founder = |c: &Cluster| {
        (unseen..c.hosts()).find(|host| c.world.gossip(*host).is_some_and(|g| g.locks_term().is_some()))
    };
    let step = c.world.network.delay / 2;
    c.run_up_to(Duration::from_secs(15), step, |c| founder(c).is_some());
    Some((c.world.now, founder(&c)?))
}

/// One of the members that have just started ends or stands still, or is cut off from the founder together
/// with some others.
fn happen(c: &mut Cluster, sides: &mut [u32], unseen: usize, founder: usize) {
    let host = unseen + c.rng.below(c.hosts() - unseen);
    match c.rng.below(6) {
        0 if c.world.is_up(host) => c.crash(host),
        0 => c.start(host),
        1 => c.leave(host),
        2 => c.pause(host),
        3 => c.resume(host),
        _ => {
            for (other, side) in sides.iter_mut().enumerate().skip(unseen) {
                if other != founder && (other == host || c.rng.chance(0.3)) {
                    *side = 1;
                }
            }
            c.partition(sides);
        }
    }
}

/// The members that see both sides meet the other one, and then a few faults come. The group is founded in
/// `early`.
fn disturb(c: &mut Cluster, sides: &mut [u32], (unseen, founder): (usize, usize), early: Duration) {
    let delay = c.world.network.delay;
    let bridges: Vec<usize> = (0..c.hosts()).filter(|host| sides[*host] == BRIDGE).collect();
    for &host in &bridges {
        if unseen > 0 && c.rng.chance(0.7) {
            let (from, to) = if c.rng.chance(0.5) { (host, 0) } else { (0, host) };
            c.join(from, to);
        }
    }
    if c.rng.chance(0.3) {
        // They take the new term over, and stand still before they can tell what else they learn.
        let joined = early + delay.mul_f64(1.0 + c.rng.unit());
        c.run_for(joined);
        bridges.into_iter().for_each(|host| c.pause(host));
    }
    for _ in 0..1 + c.rng.below(4) {
        let soon = delay.mul_f64(c.rng.below(60) as f64 / 10.0);
        let wait = if c.rng.chance(0.6) { soon } else { between(&mut c.rng, 0, 20_000) };
        c.run_for(wait);
        happen(c, sides, unseen, founder);
    }
}

/// The members that see both sides end before they have joined the new group, and are replaced. The new ones
/// find both at their seeds, in any order.
fn replace_bridges(c: &mut Cluster, sides: &[u32]) {
    let bridges: Vec<usize> = (0..c.hosts()).filter(|host| sides[*host] == BRIDGE).collect();
    c.living().into_iter().filter(|host| bridges.contains(host)).for_each(|host| c.crash(host));
    c.run_between(0, 10_000);
    c.seeds = None;
    bridges.into_iter().for_each(|host| c.start(host));
}

pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let moment = moment(seed, options);
    let is_replacing = Rng::from_number(!seed).chance(0.2);
    let Beginning { mut c, unseen } = begin(seed, options);
    if let Some((at, founder)) = moment {
        let delay = c.world.network.delay;
        let early = delay.mul_f64(c.rng.below(70) as f64 / 10.0);
        c.run_for(at.since(c.world.now).saturating_sub(early));
        // The cut ends for some, who then see both sides.
        let mut sides: Vec<u32> = (0..c.hosts()).map(|host| u32::from(host < unseen)).collect();
        for (host, side) in sides.iter_mut().enumerate().skip(unseen) {
            if host != founder && c.rng.chance(0.5) {
                *side = BRIDGE;
            }
        }
        c.partition(&sides);
        if is_replacing {
            let has_begun = |c: &Cluster| c.world.gossip(founder).is_some_and(|g| g.locks_term().is_some());
            c.run_up_to(early, delay / 2, has_begun);
            replace_bridges(&mut c, &sides);
        } else {
            disturb(&mut c, &mut sides, (unseen, founder), early);
        }
        for host in c.living() {
            c.lock(host, KEY, WAIT);
        }
        c.run_for(Duration::from_secs(40));
    }
    let again = if c.has_failed() { None } else { finish(&mut c) };
    c.end(again)
}
