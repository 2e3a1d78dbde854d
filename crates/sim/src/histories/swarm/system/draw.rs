//! Draws the topology, the load and the faults of a history.

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::writers::{DOCUMENT_BYTES, state_size};
use super::{Application, Limit, Rule};
use crate::fault::Fault;
use crate::histories::swarm::Case;
use crate::histories::swarm::draw::Draw;
use crate::network::Loss;
use crate::world::Stall;

/// Adds the faults of one kind, from this time on.
type Kind = fn(&mut Draw, &Application, u64);

const KINDS: [Kind; 18] = [
    |d, _, at| restart_one(d, at),
    |d, _, at| _ = pause(d, at),
    |d, _, at| _ = partition(d, at),
    |d, _, at| {
        let model = Loss::Independent([0.02, 0.05, 0.2][d.rng.below(3)]);
        spell(d, at, Fault::Loss { model }, Fault::Loss { model: Loss::Independent(0.0) });
    },
    broken_link,
    rolling_update,
    |d, application, at| redeploy(d, at, application.seeds),
    |d, _, at| redeploy(d, at, d.members),
    |d, _, at| _ = scale_from_one(d, at),
    lose_machine,
    fill,
    |d, _, at| on_one_or_all(d, at, |host, is_exhausted| Fault::Memory { host, is_exhausted }),
    |d, _, at| {
        on_one_or_all(d, at, |host, is_full| Fault::Disk { host, is_full });
        // Votes are saved only when the voters change.
        let later = at + d.between(0..10_000);
        restart_one(d, later);
    },
    |d, _, at| {
        let host = d.host();
        spell(
            d,
            at,
            Fault::EventLoop { host, is_blocked: true },
            Fault::EventLoop { host, is_blocked: false },
        );
    },
    |d, _, at| {
        let (host, micros) = (d.host(), d.between(500..30_000));
        spell(d, at, Fault::Slow { host, micros }, Fault::Slow { host, micros: 0 });
    },
    fault_during_join,
    fault_during_repair,
    |d, application, at| {
        // A member misses changes while it has no room.
        fill(d, application, at);
        let later = at + d.between(1_000..10_000);
        partition(d, later);
    },
];

/// The case of this seed. One in ten has no faults.
pub fn draw(seed: u64, without: Option<Rule>) -> Case {
    let mut rng = Rng::from_number(seed ^ 0x7379_7374_656d);
    let members = [2, 3, 3, 3, 4, 4, 5, 5, 6, 9][rng.below(10)];
    let machines = [1, 2, 3, 3, members, members][rng.below(6)].min(members);
    let limit = Limit { counts_entries: rng.chance(0.5), host: rng.chance(0.6).then(|| rng.below(members)) };
    let application = Application {
        seeds: [1, 2, 3, 3, 3, members][rng.below(6)].min(members),
        machines: (0..members).map(|host| host * machines / members).collect(),
        has_new_addresses: rng.chance(0.4),
        documents: [0, 50, 400][rng.below(3)],
        writes_per_second: [2, 2, 20, 20, 200][rng.below(5)],
        limit: rng.chance(0.5).then_some(limit),
        without,
    };
    let disks = rng.chance(0.5);
    let mut draw = Draw { rng, members, length_ms: u64::MAX, schedule: Vec::new() };
    let mut at = if draw.rng.chance(0.1) { draw.between(0..10_000) } else { draw.between(26_000..35_000) };
    for _ in 0..[0, 1, 1, 1, 2, 2, 2, 3, 3, 5][draw.rng.below(10)] {
        KINDS[draw.rng.below(KINDS.len())](&mut draw, &application, at);
        at += if draw.rng.chance(0.5) { draw.between(0..15_000) } else { draw.between(30_000..70_000) };
    }
    draw.schedule.sort_by_key(|timed| timed.at_ms);
    let defaults = Config::lan();
    Case {
        seed,
        members,
        style: "tree".to_owned(),
        rumor: "adaptive".to_owned(),
        patience_ms: defaults.detector.patience.as_millis() as u64,
        bytes_per_second: defaults.bytes_per_second_max,
        length_ms: draw.schedule.last().map_or(90_000, |last| last.at_ms + 1),
        schedule: draw.schedule,
        disks,
        hashes: defaults.hashes,
        small_tables: false,
        without: None,
        application: Some(application),
    }
}

/// How long a fault lasts. Long ones outlast the time after which a failure must be reported.
fn duration(d: &mut Draw) -> u64 {
    let range = [100..5_000, 5_000..30_000, 70_000..140_000][d.rng.below(3)].clone();
    d.between(range)
}

/// Adds a fault and its end, and returns the time of the end.
fn spell(d: &mut Draw, at: u64, begin: Fault, end: Fault) -> u64 {
    let until = at + duration(d);
    d.at(at, begin);
    d.at(until, end);
    until
}

fn on_one_or_all(d: &mut Draw, at: u64, fault: fn(usize, bool) -> Fault) {
    let (hosts, until) =
        (if d.rng.chance(0.7) { vec![d.host()] } else { (0..d.members).collect() }, at + duration(d));
    for host in hosts {
        d.at(at, fault(host, true));
        d.at(until, fault(host, false));
    }
}

/// Stops a member gracefully, or kills it after a `flush`, or just kills it.
fn stop(d: &mut Draw, at: u64, host: usize) {
    match d.rng.below(5) {
        0 | 1 => return d.at(at, Fault::Leave { host }),
        2 | 3 => d.at(at, Fault::Flush { host }),
        _ => {}
    }
    d.at(at, Fault::Crash { host });
}

fn restart_one(d: &mut Draw, at: u64) {
    let (host, until) = (d.host(), at + duration(d));
    stop(d, at, host);
    d.at(until, Fault::Start { host });
}

fn pause(d: &mut Draw, at: u64) -> u64 {
    let host = d.host();
    spell(d, at, Fault::Stall { host, kind: Stall::Cpu }, Fault::Resume { host })
}

fn partition(d: &mut Draw, at: u64) -> u64 {
    let hosts = d.side();
    let fault = if d.rng.chance(0.8) { Fault::Partition { hosts } } else { Fault::OneWay { hosts } };
    spell(d, at, fault, Fault::Heal)
}

fn broken_link(d: &mut Draw, _: &Application, at: u64) {
    let (ends, until) = (d.rng.distinct(2, d.members), at + duration(d));
    for (from, to) in [(ends[0], ends[1]), (ends[1], ends[0])].into_iter().take(d.times(2)) {
        d.at(at, Fault::Cut { from, to });
        d.at(until, Fault::Restore { from, to });
    }
}

fn rolling_update(d: &mut Draw, _: &Application, mut at: u64) {
    let (down, gap) = (d.between(500..5_000), d.between(2_000..15_000));
    for host in d.rng.distinct(d.members, d.members) {
        stop(d, at, host);
        d.at(at + down, Fault::Start { host });
        at += down + gap;
    }
}

/// Stops the first `hosts` hosts, together or one after another, and starts them in another order.
fn redeploy(d: &mut Draw, mut at: u64, hosts: usize) {
    let gap = [1, 50, 8_000][d.rng.below(3)];
    for host in d.rng.distinct(hosts, hosts) {
        stop(d, at, host);
        at += d.between(0..gap);
    }
    at += 500 + duration(d);
    let gap = [50, 3_000, 40_000][d.rng.below(3)];
    for host in d.rng.distinct(hosts, hosts) {
        d.at(at, Fault::Start { host });
        at += d.between(0..gap);
    }
}

/// Stops all members but the first seed, and starts them together. Returns the time of their start.
fn scale_from_one(d: &mut Draw, mut at: u64) -> u64 {
    let gap = [1, 3_000][d.rng.below(2)];
    for host in (1..d.members).rev() {
        stop(d, at, host);
        at += d.between(0..gap);
    }
    at += d.between(5_000..30_000);
    (1..d.members).for_each(|host| d.at(at, Fault::Start { host }));
    at
}

fn lose_machine(d: &mut Draw, application: &Application, at: u64) {
    let (machine, until) = (application.machine_of(d.host()), at + 10_000 + duration(d));
    for host in (0..d.members).filter(|host| application.machine_of(*host) == machine) {
        d.at(at, Fault::Vanish { host });
        d.at(until, Fault::Start { host });
    }
}

/// Doubles the state for a while, which exceeds the limit of the members that have one.
fn fill(d: &mut Draw, application: &Application, at: u64) {
    let (entries, bytes) = state_size(application.documents);
    let (host, ttl_ms) = (d.host(), 10_000 + 2 * duration(d));
    d.at(at, Fault::Fill { host, keys: entries as u32, bytes: bytes / entries, ttl_ms });
    // Without a later entry, the schedule would finish before the values expire.
    d.at(at + ttl_ms, Fault::Flush { host });
}

/// New members copy the state slowly from the only member that has it, and a fault interrupts them.
fn fault_during_join(d: &mut Draw, application: &Application, at: u64) {
    let joined_at = scale_from_one(d, at);
    let bytes_per_second = (application.documents * DOCUMENT_BYTES as u32 / 8).max(100_000);
    d.at(joined_at - 1, Fault::Uplink { host: 0, bytes_per_second });
    let at = joined_at + d.between(0..4_000);
    let until = match d.rng.below(4) {
        0 => pause(d, at),
        1 => spell(d, at, Fault::Partition { hosts: vec![0] }, Fault::Heal),
        _ => spell(d, at, Fault::Stall { host: 0, kind: Stall::Cpu }, Fault::Resume { host: 0 }),
    };
    d.at(until, Fault::Uplink { host: 0, bytes_per_second: 0 });
}

fn fault_during_repair(d: &mut Draw, _: &Application, at: u64) {
    let at = partition(d, at) + d.between(0..5_000);
    match d.rng.below(3) {
        0 => restart_one(d, at),
        1 => _ = pause(d, at),
        _ => _ = partition(d, at),
    }
}
