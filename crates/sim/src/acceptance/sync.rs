//! Measures anti-entropy: how soon a missed entry arrives, what a difference costs, and how many sessions
//! find nothing.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::measure::settled_cluster;
use super::{Scale, Task, push, scattered};
use crate::network::Loss;
use crate::stats::Quantiles;
use crate::table::Row;

/// Makes one member of 100 miss an entry, again and again. Measures the time from the moment when the entry
/// is 3 s old, and so is compared, until the member has it.
fn repairs(loss: f64, count: usize, seed: u64) -> Row {
    const MEMBERS: usize = 100;
    let mut world = settled_cluster(MEMBERS, 0, seed, Config::lan(), false);
    let mut rng = Rng::from_number(seed ^ 0x1057);
    let mut times = Vec::new();
    for n in 0..count {
        world.network.loss = Loss::Independent(0.0);
        let victim = rng.below(MEMBERS);
        let writer = (victim + 1 + rng.below(MEMBERS - 1)) % MEMBERS;
        let key = format!("lost/{n}");
        world.network.deafen(victim);
        world.write(writer, &key, [b'v'; 88]);
        // Long enough that no rumor brings the entry later, and too short for the member to be declared dead.
        world.run(Duration::from_millis(1_800));
        world.network.end_deaf_and_mute(victim);
        world.network.loss = Loss::Independent(loss);
        if world.get(victim, &key).is_some() {
            world.checker.fail(format!("{key} was not lost"));
        }
        world.run(Duration::from_millis(1_200));
        let (timeout, every) = (Duration::from_secs(30), Duration::from_millis(20));
        let time = world.expect(timeout, every, "a lost entry repaired", |w| w.get(victim, &key).is_some());
        times.extend(time.map(|time| time.as_secs_f64()));
        world.run(Duration::from_secs(2) + rng.up_to(Duration::from_secs(2)));
    }
    let times = Quantiles::of(times);
    Row::new(format!("lost old entry repaired, loss {} %", loss * 100.0), MEMBERS, format!("{count} entries"))
        .at_most("mean s", times.mean, 1.8)
        .at_most("max s", times.max, 3.0)
        .failures(world.checker.failures)
}

/// In every 10 s one member joins and another one crashes, at random moments. A newcomer that joins while a
/// member is suspected declares that member dead later than the others do (`D9`). Until it does, sessions
/// with the newcomer find nothing to exchange.
fn churn(members: usize, rounds: usize, seed: u64) -> Row {
    let mut world = settled_cluster(members, rounds, seed, Config::lan(), false);
    let mut rng = Rng::from_number(seed ^ 0xc0);
    let mut living: Vec<usize> = (0..members).collect();
    let before = world.useless_sessions();
    let mut of_the_dead = 0;
    let period = Duration::from_secs(10);
    for newcomer in members..members + rounds {
        let (crash, join) = (rng.up_to(period), rng.up_to(period));
        let mut steps = [(crash, false), (join, true)];
        steps.sort_unstable();
        let mut passed = Duration::ZERO;
        for (at, joins) in steps {
            world.run(at - passed);
            passed = at;
            if joins {
                world.start(newcomer, &[living[rng.below(living.len())]]);
                living.push(newcomer);
            } else {
                let victim = living.swap_remove(rng.below(living.len()));
                let all = world.useless_sessions();
                world.crash(victim);
                of_the_dead += all - world.useless_sessions();
            }
        }
        world.run(period - passed);
    }
    let seconds = 10 * rounds;
    let useless = (world.useless_sessions() + of_the_dead - before) as f64;
    Row::new("one join and one crash per 10 s", members, format!("{seconds} s"))
        .at_most("useless sessions/s", useless / seconds as f64, if members > 100 { 0.2 } else { 0.05 })
        .failures(world.checker.failures)
}

/// Each member makes 10 updates a second, all to the same 20,000 keys.
fn load(members: usize, seconds: usize, loss: f64, seed: u64) -> Row {
    let mut world = settled_cluster(members, 0, seed, Config::lan(), false);
    world.network.loss = Loss::Independent(loss);
    let mut rng = Rng::from_number(seed ^ 0x10ad);
    let rate = members * 10;
    let before = world.useless_sessions();
    for _ in 0..rate * seconds {
        let key = format!("k/{}", rng.below(20_000));
        world.write(rng.below(members), &key, [b'v'; 88]);
        world.run(Duration::from_secs(1) / rate as u32);
    }
    let useless = (world.useless_sessions() - before) as f64;
    // Allowed are two sessions a second at 5 % loss, and two in all without loss.
    let most = if loss == 0.0 { 2.0 / seconds as f64 } else { 2.0 };
    let what = format!("{rate} updates/s over 20,000 keys, loss {} %", loss * 100.0);
    Row::new(what, members, format!("{seconds} s"))
        .at_most("useless sessions/s", useless / seconds as f64, most)
        .failures(world.checker.failures)
}

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    let seed = scale.seed;
    // The numbers of missed entries and of keys; members that write all the time, and for how many seconds;
    // members and rounds of churn.
    let (losses, keys, (members, seconds), churns) = if scale.few {
        (5, 10_000, (20, 4), vec![(100, 40)])
    } else {
        (100, 500_000, (100, 12), vec![(100, 60), (1_000, 12)])
    };
    for (members, rounds) in churns {
        push(tasks, "churn", members as f64 / 100.0, move || vec![churn(members, rounds, seed)]);
    }
    for loss in [0.0, 0.05] {
        push(tasks, "repair", 3.0, move || vec![repairs(loss, losses, seed)]);
        push(tasks, "load", 5.0, move || vec![load(members, seconds, loss, seed)]);
    }
    push(tasks, "scattered", 8.0, move || scattered::rows(seed, keys));
}
