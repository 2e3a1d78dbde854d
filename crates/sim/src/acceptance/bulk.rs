//! Newcomers copy a large replica: how long that takes, how many bytes it costs beyond the records, and
//! whether it delays heartbeats.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::config::Config;
use hearsay_proto::gossip::Gossip;
use hearsay_proto::time::Mono;

use super::{Scale, Task, push};
use crate::table::Row;
use crate::world::{MemberEvent, World};

const MEMBERS: usize = 5;
const VALUE_BYTES: usize = 88;
const KEY_BYTES: usize = 12;
/// Bytes of an entry beside key and value: two lengths, stamp, writer, flags.
const ENTRY_BYTES: usize = 2 + 8 + 8 + 1;
/// Most bytes sent, as a multiple of the bytes of the records.
const OVER_FLOOR_MAX: f64 = 1.02;
const IDLE: Duration = Duration::from_secs(20);
/// A copy that takes longer than this has failed.
const COPY_TIMEOUT: Duration = Duration::from_secs(1_800);

/// For each host, when it sent its last regular heartbeat, and the longest time between two of them. A host
/// that receives heartbeats from all others sends none, and is missing here.
type Beats = Rc<RefCell<BTreeMap<usize, (Mono, Duration)>>>;

fn watch_beats(world: &mut World) -> Beats {
    world.collect_sent(|beats: &mut BTreeMap<usize, (Mono, Duration)>, sent| {
        if sent.has_beat() {
            let (last, gap) = beats.entry(sent.from).or_insert((sent.at, Duration::ZERO));
            *gap = sent.at.since(*last).max(*gap);
            *last = sent.at;
        }
    })
}

/// Longest time between two heartbeats of any of these hosts, s.
fn longest(beats: &Beats, hosts: Range<usize>) -> f64 {
    beats.borrow().range(hosts).map(|(_, (_, gap))| *gap).max().unwrap_or(Duration::MAX).as_secs_f64()
}

/// Newcomers join by the member that has the replica, and get all keys.
fn fill(what: &str, world: &mut World, newcomers: Range<usize>, keys: usize) -> Row {
    let beats = watch_beats(world);
    let (from, bytes) = (world.now, world.bytes_sent());
    newcomers.clone().for_each(|host| world.start(host, &[0]));
    let full = |w: &World| newcomers.clone().all(|h| w.gossip(h).is_some_and(|g| g.len() >= keys));
    let seconds = world.seconds_until(from, COPY_TIMEOUT, Duration::from_millis(50), full);
    let floor = newcomers.len() * keys * (KEY_BYTES + VALUE_BYTES + ENTRY_BYTES);
    let over_floor = (world.bytes_sent() - bytes) as f64 / floor as f64;
    // So that heartbeats which were delayed are counted, too.
    world.run(IDLE);
    let accused = world.count(MemberEvent::Suspected) + world.count(MemberEvent::Died);
    let period = Config::lan().detector.beat_period.as_secs_f64() * 1.05;
    Row::new(what, MEMBERS, format!("{keys} keys of 100 B"))
        .at_most("s", seconds, COPY_TIMEOUT.as_secs_f64())
        .at_most("bytes / floor", over_floor, OVER_FLOOR_MAX)
        .at_most("gap of beats of the source s", longest(&beats, 0..1), period)
        .at_most("of newcomers", longest(&beats, newcomers), period)
        .none("accused", accused)
}

/// One member has all records. Four others join at once, then a sixth member joins.
fn rows(keys: usize, seed: u64) -> Vec<Row> {
    let mut world = World::new(seed, MEMBERS + 1, Config::lan());
    world.checker.audit_every_steps(keys as u64);
    world.start(0, &[]);
    world.run(Duration::from_secs(1));
    for number in 0..keys {
        world.write(0, &format!("key/{number:08}"), [7; VALUE_BYTES]);
        if number % 1_000 == 999 {
            world.run(Duration::from_millis(10));
        }
    }
    world.run(Duration::from_secs(20));
    let four = fill("four join one", &mut world, 1..MEMBERS, keys);
    let beats = watch_beats(&mut world);
    world.run(IDLE);
    let four = four.shown("idle gap s", longest(&beats, 0..1));
    let sixth = fill("a sixth joins", &mut world, MEMBERS..MEMBERS + 1, keys);
    world.run(Duration::from_secs(10));
    if !world.roots_equal() {
        world.checker.fail("roots differ ten seconds later".into());
    }
    for host in 0..=MEMBERS {
        if let Some(Err(error)) = world.gossip(host).map(Gossip::audit) {
            world.checker.fail(format!("host {host}: {error}"));
        }
    }
    vec![four, sixth.failures(world.checker.failures)]
}

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    let (keys, seed) = (scale.keys, scale.seed);
    push(tasks, "bulk", keys as f64, move || rows(keys, seed));
}
