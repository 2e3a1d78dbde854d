//! Repairs keys that differ in a large state, and counts what that takes: time, requests, datagrams, bytes.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::record::Tree;
use hearsay_proto::time::Mono;
use hearsay_proto::wire::{HOP_COLD, Message};

use crate::table::Row;
use crate::world::World;

/// Wire numbers of the requests.
const WALK: usize = 15;
const LIST: usize = 17;
const VALUE_BYTES: usize = 88;
/// Long enough that no rumor of a write is left.
const APART: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(300);
/// Of this many keys one is written again.
const EVERY: usize = 10;
/// Least number of keys repaired in a second. It is required only where at least [`RATE_FROM_KEYS`] keys
/// differ.
const RATE_MIN: f64 = 200_000.0;
const RATE_FROM_KEYS: f64 = 20_000.0;
/// Most bytes and most requests for each repaired key. The record of a key alone has 124 B.
const BYTES_MAX: f64 = 200.0;
const REQUESTS_MAX: f64 = 0.05;
/// Length of a value that does not fit a datagram.
const LONG_BYTES: usize = 10_000;
/// The bandwidth at which such values are repaired, in bytes per second.
const LIMIT: u64 = 4_000_000;
/// The least share of the bandwidth that the repair of such values uses. Headers need 5 % of it.
const SHARE_MIN: f64 = 0.85;

/// What a repair took.
#[derive(Default)]
struct Repair {
    /// When the first session began.
    begun: Option<Mono>,
    /// From then until both members were equal, s.
    seconds: f64,
    /// WALKs and LISTs.
    requests: usize,
    datagrams: usize,
    /// Sealed bytes of these datagrams, and bytes of frames.
    bytes: usize,
}

/// Whether a message belongs to an anti-entropy session for entries. After a cut, the lists of members may be
/// compared as well.
fn is_repair(message: &Message) -> bool {
    matches!(
        message,
        Message::Walk { tree: Tree::Entries, .. }
            | Message::List { tree: Tree::Entries, .. }
            | Message::PartialList { .. }
            | Message::Diff { tree: Tree::Entries, .. }
            | Message::IHave { repair: true, .. }
            | Message::Want { repair: true, .. }
            | Message::Record { hop: HOP_COLD, .. }
    )
}

fn write(world: &mut World, numbers: impl Iterator<Item = usize>, value: &[u8]) {
    numbers.for_each(|number| world.write(0, &format!("key/{number:08}"), value));
}

/// Two members that hold so many entries with values of this length.
fn two_members(seed: u64, keys: usize, value_bytes: usize, config: Config) -> World {
    let mut world = World::new(seed, 2, config);
    world.checker.audit_every_steps(keys as u64);
    world.start(0, &[]);
    world.run(Duration::from_secs(1));
    write(&mut world, 0..keys, &vec![1; value_bytes]);
    world.run(APART);
    world.start(1, &[0]);
    world.run_until(TIMEOUT, Duration::from_secs(1), |w| w.gossip(1).is_some_and(|g| g.len() == keys));
    world.run(APART);
    world
}

/// One member writes these keys while both are apart. Returns what the repair took.
fn repair(world: &mut World, numbers: impl Iterator<Item = usize>, value_bytes: usize) -> Repair {
    world.network.partition(|host| host as u32);
    write(world, numbers, &vec![2; value_bytes]);
    world.run(APART);
    let repair = world.collect_sent(|repair: &mut Repair, sent| {
        if sent.messages.iter().any(is_repair) {
            repair.begun.get_or_insert(sent.at);
            repair.datagrams += 1;
            repair.bytes += sent.bytes;
        }
    });
    let streamed = |world: &World| world.hosts.iter().map(|host| host.stream_bytes as usize).sum::<usize>();
    let requests =
        |world: &World| world.sum(|metrics| metrics.messages.sent[WALK] + metrics.messages.sent[LIST]);
    let (streamed_before, requests_before) = (streamed(world), requests(world));
    world.network.heal();
    world.expect(TIMEOUT, Duration::from_millis(10), "equal again", World::roots_equal);
    world.tap = None;
    let mut repair = repair.take();
    repair.requests = (requests(world) - requests_before) as usize;
    repair.bytes += streamed(world) - streamed_before;
    repair.seconds = world.now.since(repair.begun.unwrap_or_default()).as_secs_f64();
    repair
}

/// What it takes to repair a tenth of all keys, and a few of them.
pub(super) fn rows(seed: u64, keys: usize) -> Vec<Row> {
    let mut world = two_members(seed, keys, VALUE_BYTES, Config::lan());
    let took = repair(&mut world, (0..keys).step_by(EVERY), VALUE_BYTES);
    let count = keys.div_ceil(EVERY) as f64;
    let rate = count / took.seconds;
    let row = Row::new(format!("{count} of {keys} keys older, scattered"), 2, "1 repair");
    let row = if count >= RATE_FROM_KEYS {
        row.at_least("keys/s", rate, RATE_MIN)
    } else {
        row.shown("keys/s", rate)
    };
    let mut rows = vec![row.at_most("bytes for each", took.bytes as f64 / count, BYTES_MAX).at_most(
        "requests for each",
        took.requests as f64 / count,
        REQUESTS_MAX,
    )];
    // The last figure is the largest allowed number of datagrams.
    let any = f64::INFINITY;
    for (what, from, count, most) in [
        ("missing", keys, 1, 8.0),
        ("older", 0, 1, any),
        ("missing", keys + 1, 10, any),
        ("missing", keys + 11, 1_000, any),
    ] {
        let took = repair(&mut world, from..from + count, VALUE_BYTES);
        let row = Row::new(format!("{count} of {keys} keys {what}"), 2, "1 repair");
        rows.push(
            row.at_most("datagrams", took.datagrams as f64, most)
                .shown("bytes", took.bytes as f64)
                .shown("s", took.seconds),
        );
    }
    let last = rows.pop().map(|row| row.failures(world.checker.failures));
    rows.extend(last);
    rows.push(long_values(seed, keys / 50));
    rows
}

/// What it takes to repair values that are too long for datagrams, and all of which differ. They may use the
/// whole bandwidth.
fn long_values(seed: u64, keys: usize) -> Row {
    let config = Config { bytes_per_second_max: LIMIT, ..Config::lan() };
    let mut world = two_members(seed, keys, LONG_BYTES, config);
    let took = repair(&mut world, 0..keys, LONG_BYTES);
    let share = (keys * LONG_BYTES) as f64 / took.seconds / LIMIT as f64;
    Row::new(
        format!("{keys} values of {LONG_BYTES} B older"),
        2,
        format!("1 repair in {:.1} s", took.seconds),
    )
    .at_least("share of the bandwidth that repairs them", share, SHARE_MIN)
    .failures(world.checker.failures)
}
