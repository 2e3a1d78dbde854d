//! Histories in which a running member looks as if it had exited (`L14`, `L17`): outdated records name its
//! address, its address goes to another process, or firewalls reject a newcomer. Random faults follow.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::cluster::Cluster;
use super::history::{RunOptions, finish, happen, hold_for, lock_between};
use crate::histories::Figures;

/// The key that one member holds while the others wait for it.
const KEY: u128 = 9;
const WAIT: Duration = Duration::from_secs(30);

fn any_living(c: &mut Cluster) -> usize {
    let living = c.living();
    living[c.rng.below(living.len())]
}

/// One member is paused while another restarts at its address and `spare` joins. The paused one then spreads
/// the record of the old instance.
fn outdated_record(c: &mut Cluster, spare: usize) {
    let paused = any_living(c);
    let restarted = (paused + 1 + c.rng.below(spare - 1)) % spare;
    c.pause(paused);
    c.crash(restarted);
    c.run_between(0, 500);
    c.start(restarted);
    c.run_between(0, 1_500);
    c.start(spare);
    c.run_between(300, 3_000);
    c.resume(paused);
    c.run_between(0, 6_000);
    c.lock(restarted, KEY, WAIT);
    c.run_between(0, 1_000);
    c.lock(spare, KEY, WAIT);
    c.leave(paused);
    c.run_for(Duration::from_secs(12));
}

/// A holder loses its network and keeps running, and `spare` starts at its address.
fn reused_address(c: &mut Cluster, spare: usize) {
    let holder = any_living(c);
    c.lock(holder, KEY, WAIT);
    c.run_between(1_000, 3_000);
    (0..spare).filter(|host| *host != holder).for_each(|host| _ = c.lock(host, KEY, WAIT));
    c.world.take_address(holder, spare);
    c.run_between(0, 2_000);
    c.start(spare);
    c.lock(spare, KEY, WAIT);
    c.run_between(2_000, 20_000);
    c.world.reconnect(holder);
    c.run_for(Duration::from_secs(12));
}

/// `spare` starts while the firewalls of all others reject it, and asks for a lock that is held.
fn rejected_newcomer(c: &mut Cluster, spare: usize) {
    let holder = any_living(c);
    c.lock(holder, KEY, WAIT);
    c.run_between(1_000, 3_000);
    c.partition(&(0..=spare).map(|host| u32::from(host == spare)).collect::<Vec<_>>());
    c.start(spare);
    c.run_between(0, 12_000);
    c.lock(spare, KEY, WAIT);
    c.run_between(2_000, 20_000);
    c.world.network.heal();
}

pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed);
    // Of two voters, a coordinator without a network decides alone, which the rule for reused addresses
    // assumes not to happen.
    let members = if seed % 3 == 1 { 3 } else { 2 } + rng.below(4);
    let mut config = Config::lan();
    config.locks.without = options.without;
    config.detector.lines = rng.chance(0.8);
    let mut c = Cluster::new(rng.u64(), members + 1, config, true);
    (c.trace, c.rejects) = (options.trace, true);
    c.check.borrow_mut().same_seeds = true;
    c.world.network.draw_quality(&mut rng, &[0.0, 0.0, 0.03]);
    (0..members).for_each(|host| c.start(host));
    c.hold_for = Some(hold_for);
    lock_between(&mut c, 12_000, 16_000);
    c.hold_for = None;
    [outdated_record, reused_address, rejected_newcomer][(seed % 3) as usize](&mut c, members);
    c.hold_for = Some(hold_for);
    for _ in 0..rng.below(6) {
        happen(&mut c);
        lock_between(&mut c, 1, 6_000);
    }
    let again = if c.has_failed() { None } else { finish(&mut c) };
    c.end(again)
}
