//! Joins: many at once, restarts, joins during a partition, names that are taken, and computers that sleep.

use std::time::Duration;

use hearsay_proto::member::{TAGS_BYTES_MAX, Tags};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::measure::{FULL_WITHIN, SECOND_BYTES_MAX, low_bandwidth, low_bandwidth_cluster};
use super::{Scale, Task, by_size, push};
use crate::network::Loss;
use crate::scenarios::Settings;
use crate::stats::Quantiles;
use crate::table::Row;
use crate::world::{MemberEvent, World};

/// Bytes of a member record without its name and tags.
const RECORD_BYTES: usize = 6 + 8 + 1 + 7 + 1 + 1 + 1 + 1;
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Tags, and the length of a name, with which a member record has this length.
fn padding(record_bytes: usize) -> (Tags, usize) {
    const NAME_BYTES: usize = 6;
    let rest = record_bytes.saturating_sub(RECORD_BYTES + NAME_BYTES);
    // The name takes what the tags have no room for.
    let tagged = rest.min(TAGS_BYTES_MAX);
    let mut tags = Tags::new();
    let (mut left, mut number) = (tagged, 0);
    while left > 6 {
        // A tag costs two lengths, two letters of its key, and its value.
        let value = left.min(200);
        tags.insert(format!("t{number}"), "v".repeat(value - 4));
        left -= value;
        number += 1;
    }
    (tags, NAME_BYTES + rest - tagged)
}

/// Fails if members do not see each other, or have different states, so long after a change.
fn stays_whole(world: &mut World, after: Duration) {
    world.run(after);
    if !world.is_whole() {
        world.checker.fail(format!("not whole {after:?} later"));
    }
}

/// All members start within 2 s and join by one seed. `required`: the seconds to full views, and the MB that
/// the seed may send.
fn mass_join(row: Row, record_bytes: usize, loss: f64, required: (f64, f64), seed: u64) -> Row {
    let members = row.members;
    let settings = Settings { loss, config: low_bandwidth(), ..Settings::lan(members, seed) };
    let mut world = settings.world();
    (world.tags, world.name_bytes) = padding(record_bytes);
    world.start_all(Duration::from_secs(2));
    let full = world.seconds_until(Mono(0), FULL_WITHIN, CHECK_EVERY, World::views_full);
    let (by_seed, by_all) = (world.hosts[0].sent_bytes(), world.bytes_sent());
    stays_whole(&mut world, Duration::from_secs(30));
    row.at_most("full views s", full, required.0)
        .at_most("seed MB", by_seed as f64 / 1e6, required.1)
        .at_most("busiest second kB", world.busiest_second() as f64 / 1e3, SECOND_BYTES_MAX as f64 / 1e3)
        .none("deaths", world.count(MemberEvent::Died))
        .shown("mean kB", by_all as f64 / members as f64 / 1e3)
        .shown("busiest second with streams kB", world.busiest_with_streams() as f64 / 1e3)
        .failures(world.checker.failures)
}

/// A seed runs, and all others start within 50 ms. Newcomers admit each other before they know all members
/// themselves. Even so, all must be known to all before anti-entropy finds a difference. Returns the time
/// from the first start to full views, in s.
fn burst(members: usize, seed: u64) -> f64 {
    let mut world = Settings::lan(members, seed).world();
    world.start(0, &[]);
    world.run(Duration::from_secs(1));
    let begin = world.now;
    for host in 1..members {
        world.start(host, &[0]);
        world.run(Duration::from_millis(50) / members as u32);
    }
    world.seconds_until(begin, FULL_WITHIN, Duration::from_millis(5), World::views_full)
}

/// All processes end within a second and start again under their names.
fn restart_all(row: Row, loss: f64, seed: u64) -> Row {
    let members = row.members;
    let mut world = low_bandwidth_cluster(members, 0, seed);
    world.network.loss = Loss::Independent(loss);
    let before = world.bytes_sent();
    let mut rng = Rng::from_number(seed ^ 0x7265_7374);
    let first = world.now;
    let gap = Duration::from_secs(1) / members as u32;
    for host in rng.distinct(members, members).into_iter().rev() {
        world.crash(host);
        world.run(gap / 2);
        world.start_usual(host);
        world.run(gap / 2);
    }
    let time = world.seconds_until(first, FULL_WITHIN, CHECK_EVERY, World::is_whole);
    let bytes = (world.bytes_sent() - before) as f64 / members as f64;
    // A member that missed news may bring the record of an earlier run back.
    stays_whole(&mut world, Duration::from_secs(20));
    row.at_most("whole again s", time, if loss > 0.0 { 7.0 } else { 4.0 })
        .shown("kB per member", bytes / 1e3)
        .failures(world.checker.failures)
}

/// The members restart one after the other, one in each period `every`. Each is down for `down`.
fn rolling(members: usize, rounds: usize, every: Duration, down: Duration, seed: u64) -> Row {
    let mut world = low_bandwidth_cluster(members, 0, seed);
    world.member_events.clear();
    let mut started = vec![Mono(0); members];
    for host in (0..members).take(rounds) {
        world.crash(host);
        world.run(down);
        started[host] = world.now;
        world.start_usual(host);
        world.run(every.saturating_sub(down));
    }
    let end = world.seconds_until(world.now, FULL_WITHIN, CHECK_EVERY, World::is_whole);
    // The death of an earlier run, which did end, is not counted against one that has run for three seconds.
    let false_deaths = world.member_events.iter().filter(|told| {
        let subject = told.subject as usize;
        told.event == MemberEvent::Died
            && world.is_up(subject)
            && told.at > started[subject] + Duration::from_secs(3)
    });
    let false_deaths = false_deaths.count();
    stays_whole(&mut world, Duration::from_secs(20));
    let what = format!("rolling restart each {every:?} (down {down:?})");
    Row::new(what, members, format!("{} restarts", rounds.min(members)))
        .none("false deaths", false_deaths)
        .at_most("whole after the last s", end, 4.0)
        .failures(world.checker.failures)
}

/// One member after the other joins an idle cluster. Measures the time until all members know it and it knows
/// all.
fn one_join(members: usize, count: usize, required: f64, seed: u64) -> Row {
    let mut world = low_bandwidth_cluster(members, count, seed);
    let mut times = Vec::new();
    for host in members..members + count {
        let at = world.now;
        world.start_usual(host);
        times.push(world.seconds_until(at, FULL_WITHIN, Duration::from_millis(10), World::views_full));
        world.run(Duration::from_secs(5));
    }
    let times = Quantiles::of(times);
    Row::new("one join known to all", members, format!("{count} joins"))
        .at_most("slowest s", times.max, required)
        .shown("median", times.median)
        .failures(world.checker.failures)
}

/// A member joins one side of a partition. After the heal all must know it. If `taken`, a member on the other
/// side has the same name: then the older run stops with a name conflict, and nobody is declared dead by
/// mistake.
fn split_join(members: usize, taken: bool, required: (f64, f64), seed: u64) -> Row {
    let mut world = low_bandwidth_cluster(members, 1, seed);
    let half = members / 2;
    world.network.partition(|h| u32::from(h >= half && h < members));
    world.run(Duration::from_secs(30));
    let at = world.now;
    let owner = members - 1;
    let seeds = world.usual_seeds(members);
    world.start_as(members, if taken { owner } else { members }, &seeds, Tags::new());
    world.expect(Duration::from_secs(10), CHECK_EVERY, "its own side knows it", |w| {
        (0..half).chain([members]).all(|h| w.gossip(h).is_some_and(|g| g.live_count() == half + 1))
    });
    world.run(Duration::from_secs(20).saturating_sub(world.now.since(at)));
    world.network.heal();
    let healed = world.now;
    // The process of the older run ends, as each process does that has lost its name.
    let expected = if taken { members } else { members + 1 };
    let stopped = |w: &World| -> Vec<usize> {
        let conflicts = w.member_events.iter().filter(|told| told.event == MemberEvent::Conflict);
        conflicts.map(|told| told.host as usize).collect()
    };
    let views = world.seconds_until(healed, FULL_WITHIN, CHECK_EVERY, |w| {
        let out = stopped(w);
        w.up().filter(|h| !out.contains(h)).all(|h| w.gossip(h).is_some_and(|g| g.live_count() == expected))
    });
    let out = stopped(&world);
    out.iter().for_each(|&h| world.crash(h));
    let roots = world.seconds_until(healed, FULL_WITHIN, CHECK_EVERY, World::roots_equal);
    let conflicts = if taken { vec![owner] } else { Vec::new() };
    if out != conflicts {
        world.checker.fail(format!("name conflicts told at {out:?}, expected {conflicts:?}"));
    }
    let what =
        if taken { "join during a split under a name of the other side" } else { "join during a split" };
    Row::new(what, members, "1 time")
        .at_most("views s", views, required.0)
        .at_most("roots s", roots, required.1)
        .failures(world.checker.failures)
}

/// A newcomer with the name of a living member must stop, and one with the name of a crashed member takes it
/// over. Other members must not be disturbed.
fn name(members: usize, seed: u64) -> Row {
    let mut world = low_bandwidth_cluster(members, 2, seed);
    let (first, second, owner) = (members, members + 1, members / 2);
    let seeds = world.usual_seeds(first);
    let at = world.now;
    world.start_as(first, owner, &seeds, Tags::new());
    let told = |w: &World| {
        w.member_events.iter().any(|t| t.event == MemberEvent::Conflict && t.host as usize == first)
    };
    let refused = world.seconds_until(at, Duration::from_secs(20), CHECK_EVERY, told);
    world.run(Duration::from_secs(10));
    world.crash(first);
    let hurt = world.count(MemberEvent::Died) + world.count(MemberEvent::Suspected);
    if hurt > 0 || !world.is_whole() {
        world.checker.fail("the owner of the name was hurt".into());
    }
    world.crash(owner);
    let taken_from = world.now;
    world.start_as(second, owner, &seeds, Tags::new());
    // The member of the old run does not answer any more, so the newcomer may have the name.
    let taken = world.seconds_until(taken_from, FULL_WITHIN, CHECK_EVERY, World::is_whole);
    Row::new("name that another member has", members, "1 time")
        .at_most("refused if it lives, s", refused, 5.0)
        .at_most("taken over if it crashed, s", taken, 5.0)
        .failures(world.checker.failures)
}

/// A computer sleeps: its monotonic clock stands still, and the wall clock goes on. Afterwards all members
/// must know each other again.
fn sleep(members: usize, asleep: Duration, required: (f64, f64), seed: u64) -> Row {
    let mut world = low_bandwidth_cluster(members, 0, seed);
    let host = members / 2;
    world.sleep(host);
    world.run(asleep);
    world.wake(host);
    let woken = world.now;
    let views = world.seconds_until(woken, FULL_WITHIN, CHECK_EVERY, World::views_full);
    let roots = world.seconds_until(woken, FULL_WITHIN, CHECK_EVERY, World::is_whole);
    let others = world.seconds_to(MemberEvent::Died, Mono(0), |dead| dead != host).count();
    Row::new(format!("a computer sleeps {asleep:?}"), members, "1 time")
        .at_most("views s", views, required.0)
        .at_most("roots s", roots, required.1)
        .none("others declared dead", others)
        .failures(world.checker.failures)
}

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    let none = f64::INFINITY;
    for &members in scale.sizes.iter().filter(|&&n| n <= 1_000) {
        let (thousand, seed, times) = (members >= 1_000, scale.seed, scale.splits as u64);
        let seeds = seed..seed + times;
        let n = members as f64;
        let mut rows = Vec::new();
        if members >= 100 {
            rows.push(("mass-64", 64, 0.0, by_size(members, [(none, none), (3.0, 0.15), (4.0, 0.7)])));
            rows.push(("mass-300", 300, 0.0, by_size(members, [(none, none), (4.0, none), (10.0, none)])));
            rows.push(("mass-580", 580, 0.0, by_size(members, [(none, none), (4.0, none), (20.0, none)])));
        }
        if thousand {
            rows.push(("mass-64", 64, 0.05, (7.0, 1.5)));
            rows.push(("mass-300", 300, 0.05, (10.0, none)));
            rows.push(("mass-580", 580, 0.05, (20.0, none)));
        }
        for (name, bytes, loss, required) in rows {
            let seeds = seeds.clone();
            push(tasks, name, n * times as f64 * bytes as f64, move || {
                let what = format!("mass join, records {bytes} B, loss {} %", loss * 100.0);
                let row = Row::new(what, members, format!("{times} joins"));
                vec![seeds.clone().fold(row, |row, seed| mass_join(row, bytes, loss, required, seed))]
            });
        }
        if !thousand {
            let count: u64 = if scale.few { 10 } else { 100 };
            let required = by_size(members, [0.5, 1.0, none]);
            push(tasks, "burst", n * count as f64, move || {
                let times = Quantiles::of((seed..seed + count).map(|seed| burst(members, seed)).collect());
                let row = Row::new("all start within 50 ms: full views", members, format!("{count} joins"));
                vec![row.at_most("slowest s", times.max, required).shown("median", times.median)]
            });
        }
        for loss in [0.0, 0.05] {
            let seeds = seeds.clone();
            push(tasks, "restart", n * times as f64 * 40.0, move || {
                let what = format!("all restarted within 1 s, loss {} %", loss * 100.0);
                let row = Row::new(what, members, format!("{times} times"));
                vec![seeds.clone().fold(row, |row, seed| restart_all(row, loss, seed))]
            });
        }
        let rounds = if scale.few { 5 } else { by_size(members, [10, 60, 20]) };
        for (every, down) in [(3, 1), (10, 8)] {
            let [every, down] = [every, down].map(Duration::from_secs);
            push(tasks, "rolling", n * rounds as f64 * every.as_secs_f64(), move || {
                vec![rolling(members, rounds, every, down, seed)]
            });
        }
        let joins = if scale.few { 5 } else { by_size(members, [20, 20, 5]) };
        let required = by_size(members, [0.6, 0.6, 0.8]);
        push(tasks, "one", n * joins as f64 * 6.0, move || vec![one_join(members, joins, required, seed)]);
        let healed = by_size(members, [(6.0, 8.0), (6.0, 6.0), (10.0, 10.0)]);
        for taken in [false, true] {
            push(tasks, "split", n * 90.0, move || vec![split_join(members, taken, healed, seed)]);
        }
        push(tasks, "name", n * 60.0, move || vec![name(members, seed)]);
        for asleep in if scale.few || thousand { vec![60] } else { vec![60, 600] } {
            push(tasks, "sleep", n * asleep as f64, move || {
                vec![sleep(members, Duration::from_secs(asleep), healed, seed)]
            });
        }
    }
}
