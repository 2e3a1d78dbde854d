//! Random histories of writes and deletes in small clusters with splits, absences beyond the life of tombstones, restarts (half
//! of the histories with disks) and clocks that are off. No member that has seen a delete may see the deleted value again, unless
//! it was told that it rejoined.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use hearsay_proto::entry::{Key, Version};
use hearsay_proto::output::ChangeKind;
use hearsay_proto::rng::Rng;
use hearsay_proto::{Config, Event};

use crate::fault::{Fault, Lasts, Schedule, Timed};
use crate::histories::{Figures, Summary, play};
use crate::network::Loss;
use crate::world::{Stall, World};

/// Life of a tombstone in these histories, G.
pub const LIFETIME: Duration = Duration::from_secs(120);
/// Writes and deletes of one history.
const WRITES: usize = 65;
/// Least time a disk takes for a batch.
const DISK_LATENCY: Duration = Duration::from_millis(10);
/// After the end of a history all replicas must be equal within this.
const EQUAL_WITHIN: Duration = Duration::from_secs(180);

/// Newest version that each host's user was told of, by key.
#[derive(Default)]
struct Seen {
    newest: Vec<BTreeMap<Key, (Version, bool)>>,
    /// Every value that anybody was told of. A delete under the version of a value is nobody's: it was dropped at a rejoining.
    values: BTreeSet<(Key, Version)>,
    has_rejoined: Vec<bool>,
    back: Vec<String>,
    figures: Figures,
}

impl Seen {
    fn told(&mut self, host: usize, at: f64, event: &Event) {
        match event {
            Event::StateChanged(change) => {
                let deleted = change.kind != ChangeKind::Set;
                let version = change.entry.version;
                let named = (change.entry.key.clone(), version);
                if !deleted {
                    self.values.insert(named);
                } else if self.has_rejoined[host] && self.values.contains(&named) {
                    return;
                }
                let known = self.newest[host].insert(change.entry.key.clone(), (version, deleted));
                if let Some((newest, gone)) = known
                    && version < newest
                {
                    let key = String::from_utf8_lossy(&change.entry.key).into_owned();
                    if gone && !deleted {
                        self.back.push(format!("{at:.1} s: {key} came back at host {host}"));
                    }
                    self.newest[host].insert(change.entry.key.clone(), (newest, gone));
                }
            }
            Event::Rejoined { dropped } => {
                self.figures.count("rejoined", 1);
                self.figures.count("values dropped thereby", *dropped as usize);
                self.newest[host].clear();
                self.has_rejoined[host] = true;
            }
            _ => {}
        }
    }
}

/// Everything that decides a history.
#[derive(Clone, Debug)]
struct History {
    pub seed: u64,
    /// 3 to 7.
    pub members: usize,
    /// What happens.
    pub schedule: Schedule,
    /// Clocks are off by this, ms.
    pub offsets_ms: Vec<i64>,
    /// Share of datagrams lost.
    pub loss: f64,
    /// Members keep their state on disks.
    pub disks: bool,
}

fn at(time: Duration, fault: Fault) -> Timed {
    Timed { at_ms: time.as_millis() as u64, fault }
}

/// How histories are drawn and played.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// Rule `S7` is on.
    pub stale_check: bool,
    /// Larger clusters, three times as many suspensions and crashes, shorter splits.
    pub rough: bool,
}

fn draw(seed: u64, rough: bool) -> History {
    let (sizes, faults, longest) = if rough { (7, 12, 2) } else { (5, 4, 3) };
    let mut rng = Rng::from_number(seed ^ 0x00de_1e7e);
    let members = 3 + rng.below(sizes);
    let keys = 1 + rng.below(6);
    let length = LIFETIME * 6;
    let mut schedule = Schedule::new();
    for value in 0..WRITES {
        let (host, key) = (rng.below(members), rng.below(keys) as u32);
        let write = Fault::Write { host, key, value: value as u32, bytes: 20, lasts: Lasts::Always };
        let fault = if rng.chance(0.5) { Fault::Delete { host, key } } else { write };
        schedule.push(at(rng.up_to(length), fault));
    }
    // A cut ends the one before it, so cuts come one after the other. Pauses and restarts come at any time.
    let mut time = rng.up_to(LIFETIME);
    while time < length {
        let hosts: Vec<usize> = (0..members).filter(|_| rng.chance(0.5)).collect();
        schedule.push(at(time, Fault::Partition { hosts }));
        time += rng.up_to(LIFETIME * longest);
        schedule.push(at(time.min(length), Fault::Heal));
        time += rng.up_to(LIFETIME);
    }
    for _ in 0..rng.below(faults) {
        let host = rng.below(members);
        let from = rng.up_to(length);
        let until = (from + rng.up_to(LIFETIME * longest)).min(length);
        if rng.chance(0.6) {
            schedule.push(at(from, Fault::Stall { host, kind: Stall::Cpu }));
            schedule.push(at(until, Fault::Resume { host }));
        } else {
            schedule.push(at(from, Fault::Crash { host }));
            schedule.push(at(until, Fault::Start { host }));
        }
    }
    let off = (LIFETIME.as_millis() / 33) as usize;
    let offsets_ms = (0..members).map(|_| rng.below(2 * off + 1) as i64 - off as i64).collect();
    for _ in 0..rng.below(3) {
        let offset_ms = rng.below(2 * off + 1) as i64 - off as i64;
        schedule.push(at(rng.up_to(length), Fault::Clock { host: rng.below(members), offset_ms }));
    }
    schedule.sort_by_key(|timed| timed.at_ms);
    let loss = [0.0, 0.0, 0.05, 0.2, 0.3][rng.below(5)];
    History { seed, members, schedule, offsets_ms, loss, disks: seed.is_multiple_of(2) }
}

impl History {
    /// Plays the history, with rule `S7` if `stale_check` is set. Returns values that came back, and other faults, in words.
    fn run(&self, stale_check: bool) -> (Figures, [Vec<String>; 2]) {
        let mut config = Config::local();
        config.tombstone_lifetime = LIFETIME;
        config.anti_entropy.stale_check = stale_check;
        let mut world = World::new(self.seed, self.members, config);
        let (newest, has_rejoined) = (vec![BTreeMap::new(); self.members], vec![false; self.members]);
        let seen = Seen { newest, has_rejoined, ..Seen::default() };
        let seen =
            world.collect_events(seen, |seen, now, host, event| seen.told(host, now.0 as f64 / 1e9, event));
        for (host, offset_ms) in world.hosts.iter_mut().zip(&self.offsets_ms) {
            host.clock_offset_ms = *offset_ms;
        }
        if self.disks {
            world.add_disks(DISK_LATENCY);
        }
        world.start_whole(self.members);
        world.run(Duration::from_secs(5));
        world.network.loss = Loss::Independent(self.loss);
        let start = world.now;
        for timed in &self.schedule {
            world.run((start + Duration::from_millis(timed.at_ms)).since(world.now));
            let mut seen = seen.borrow_mut();
            match timed.fault {
                Fault::Crash { host } | Fault::Start { host } => seen.newest[host].clear(),
                Fault::Write { .. } => seen.figures.count("writes", 1),
                Fault::Delete { .. } => seen.figures.count("deletes", 1),
                _ => {}
            }
            drop(seen);
            world.apply(&timed.fault);
        }
        world.clear_faults();
        for host in (0..self.members).filter(|host| !world.is_up(*host)).collect::<Vec<_>>() {
            seen.borrow_mut().newest[host].clear();
            world.start_usual(host);
        }
        let every = Duration::from_millis(500);
        world.expect(EQUAL_WITHIN, every, "equal replicas after the end", World::is_whole);
        world.run(Duration::from_secs(10));
        // Tombstones go at the same second of clocks that are off: for a moment some still have them.
        world.expect(Duration::from_secs(20), every, "still equal replicas", World::is_whole);
        let seen = seen.take();
        (seen.figures, [seen.back, world.checker.failures])
    }
}

/// The histories of these seeds on so many threads. Without rule `S7` only values that came back count as failures.
pub fn run(seeds: Range<u64>, style: Style, threads: usize) -> Summary {
    play(seeds, threads, false, |seed| {
        let (mut figures, [back, mut faults]) = draw(seed, style.rough).run(style.stale_check);
        figures.count("with a value that came back", usize::from(!back.is_empty()));
        if !style.stale_check {
            faults.clear();
        }
        faults.extend(back);
        (figures, (!faults.is_empty()).then(|| faults.join("; ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Style = Style { stale_check: true, rough: false };

    #[test]
    fn no_deleted_value_comes_back_to_who_saw_the_delete() {
        let summary = run(1..41, USUAL, 2);
        assert_eq!(summary.failures, []);
        assert!(summary.figures.of("rejoined") > 0, "histories must reach beyond G: {summary}");
    }

    /// Each once brought a value back.
    #[test]
    fn histories_that_once_failed() {
        let usual = [324, 4060, 5388, 8593, 28_064, 29_230, 68_938].map(|seed| (seed, false));
        for (seed, rough) in usual.into_iter().chain([2918, 302_308, 302_672].map(|seed| (seed, true))) {
            assert_eq!(run(seed..seed + 1, Style { rough, ..USUAL }, 1).failures, []);
        }
    }

    #[test]
    fn without_s7_deleted_values_come_back() {
        assert!(run(1..41, Style { stale_check: false, ..USUAL }, 2).failed > 0);
    }
}
