//! Histories in which all seeds are redeployed together while other members keep running (`L17`). There is no
//! partition, so the cluster must keep its group of voters.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::cluster::{Cluster, between};
use super::history::{RunOptions, finish};
use crate::histories::Figures;

/// The key that a survivor holds, and that the restarted seeds want.
const KEY: u128 = 1;
const WAIT: Duration = Duration::from_secs(20);
const ROUNDS: usize = 3;

pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed);
    let seeds = [1, 2, 3, 3, 3, 5][rng.below(6)];
    let hosts = seeds + [1, 1, 2, 4, 12][rng.below(5)];
    let mut config = Config::lan();
    config.locks.without = options.without;
    let mut c = Cluster::new(rng.u64(), hosts, config, true);
    (c.trace, c.seeds) = (options.trace, Some((0..seeds).collect()));
    c.check.borrow_mut().same_seeds = true;
    c.world.network.draw_quality(&mut rng, &[0.0, 0.0, 0.01]);
    if seed % 4 == 1 {
        c.world.network.draw_regions(seed);
    }
    if rng.chance(0.3) {
        c.add_disks(Duration::from_millis(5));
    }
    (0..hosts).for_each(|host| c.start(host));
    for _ in 0..ROUNDS {
        c.run_between(4_000, 8_000);
        let held = c.lock(hosts - 1, KEY, WAIT);
        c.run_between(4_000, 8_000);
        if rng.chance(0.5) {
            (0..seeds).for_each(|host| c.leave(host));
            c.run_for(Duration::from_secs(1));
        }
        c.living().into_iter().filter(|host| *host < seeds).for_each(|host| c.crash(host));
        c.run_for(between(&mut rng, 0, [2_000, 10_000, 90_000][seed as usize % 3]));
        for host in 0..seeds {
            c.start(host);
            c.lock(host, KEY, Duration::from_secs(3));
            c.run_for(between(&mut rng, 0, 50));
        }
        c.run_for(Duration::from_secs(12));
        held.into_iter().for_each(|request| c.release(hosts - 1, request));
        let holdings = c.check.borrow().held.get(&KEY).cloned().unwrap_or_default();
        holdings.into_iter().for_each(|holding| c.release(holding.host, holding.request));
    }
    let again = if c.has_failed() { None } else { finish(&mut c) };
    c.end(again)
}
