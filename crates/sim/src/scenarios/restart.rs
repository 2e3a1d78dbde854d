//! Restarts of members with disks. First all restart together, and find each other by the addresses on their
//! disks. Then one member restarts alone, and needs only what has changed.

use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::rng::Rng;

use super::{Settings, ms};
use crate::table::Row;
use crate::world::World;

/// Keys of the state. With fewer keys, a newcomer would copy the whole state even if it has most of it.
const KEYS: usize = 3_000;
/// Keys that change while one member is away.
const CHANGED: usize = 30;
const VALUE_BYTES: usize = 100;
/// Least time a disk takes for a batch.
const LATENCY: Duration = Duration::from_millis(20);

fn value(key: usize, round: u32) -> Arc<[u8]> {
    let mut text = format!("{key}.{round}.").into_bytes();
    text.resize(VALUE_BYTES, b'x');
    Arc::from(text)
}

fn name(key: usize) -> String {
    format!("k/{key:05}")
}

/// Crashes a host, changes keys, and starts the host again, with its disk or an empty one. Returns the time
/// to equal roots, and the bytes that all sent.
fn return_of(world: &mut World, host: usize, round: u32, empty: bool) -> (f64, f64) {
    let seed = (host + 1) % world.hosts.len();
    world.crash(host);
    world.run(Duration::from_secs(20));
    for key in 0..CHANGED {
        let key = key * (KEYS / CHANGED);
        world.write(seed, &name(key), value(key, round));
        world.run(Duration::from_millis(20));
    }
    world.run(Duration::from_secs(20));
    if empty {
        world.empty_disk(host, LATENCY);
    }
    let before = world.bytes_sent();
    world.start(host, &[seed]);
    let what = format!("host {host} has the same state (empty before: {empty})");
    let time = world.expect(Duration::from_secs(60), Duration::from_millis(10), &what, World::is_whole);
    (ms(time), (world.bytes_sent() - before) as f64)
}

/// All members crash at once and start again within a second, without seeds. Then a single member restarts
/// twice.
pub fn restart(settings: &Settings) -> Row {
    let mut world = settings.world();
    world.add_disks(LATENCY);
    settings.joined(&mut world, Duration::from_secs(2));
    let mut rng = Rng::from_number(settings.seed ^ 0x7265_7374);
    for key in 0..KEYS {
        world.write(rng.below(settings.members), &name(key), value(key, 0));
        if key % 4 == 3 {
            world.run(Duration::from_millis(10));
        }
    }
    let (most, every) = (Duration::from_secs(120), Duration::from_millis(100));
    world.expect(most, every, "equal roots after the writes", World::roots_equal);
    // Waits until all writes are saved. The addresses of members are saved up to two seconds later.
    for host in 0..settings.members {
        let asked = world.command(host, |g, _| g.flush()).unwrap_or(0);
        let saved = |w: &World| w.gossip(host).is_some_and(|g| g.persisted() >= asked);
        world.expect(Duration::from_secs(5), Duration::from_millis(10), "the state is saved", saved);
    }
    world.run(Duration::from_secs(3));
    (0..settings.members).for_each(|host| world.crash(host));
    world.run(Duration::from_secs(1));
    let (before, from) = (world.bytes_sent(), world.now);
    for host in 0..settings.members {
        world.start(host, &[]);
        world.run(Duration::from_secs(1) / settings.members as u32);
    }
    let (most, every) = (Duration::from_secs(60), Duration::from_millis(50));
    let views = world.expect(most, every, "full views after the restart", World::views_full);
    let full_views = ms(views.map(|_| world.now.since(from)));
    let equal = world.expect(most, every, "equal roots after the restart", World::roots_equal);
    let bytes = world.bytes_sent() - before;
    let holds = |host, key| world.get(host, &name(key)).is_some_and(|entry| entry.value == value(key, 0));
    let keys_lost = (0..KEYS).filter(|&key| !world.up().all(|host| holds(host, key))).count();
    world.run(Duration::from_secs(20));
    let last = settings.members - 1;
    let (returned, return_bytes) = return_of(&mut world, last, 1, false);
    world.run(Duration::from_secs(20));
    let (copied, copy_bytes) = return_of(&mut world, last, 2, true);
    settings
        .row("restart")
        .shown("ms from the first start to full views", full_views)
        .shown("ms from then to equal roots", ms(equal))
        .none("keys lost", keys_lost)
        .shown("bytes per member", bytes as f64 / settings.members as f64)
        .shown("ms until one that returns is equal", returned)
        .shown("bytes for it", return_bytes)
        .shown("ms with an empty disk", copied)
        .shown("bytes with an empty disk", copy_bytes)
        .failures(world.checker.failures)
}
