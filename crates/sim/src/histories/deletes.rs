//! Random histories of writes and deletes in small clusters with splits, absences beyond the life of
//! tombstones, restarts (half of the histories with disks) and clocks that are off. No member that has seen a
//! delete may see the deleted value again. A write that neither this member nor the deleting one had seen may
//! appear once the tombstone has expired. Two more documented cases need a third side: a later deleted value may
//! replace such a write, and a member that never had the value may accept it while cut off from the deleting one.
//!
//! With [`Style::ttls`] the keys have short tombstones (`S10`). Even keys always get the same TTL, and the
//! rule above holds for them. Odd keys get any TTL or none. One of their values may appear after a newer
//! write only if neither this member nor that writer had seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use hearsay_proto::config::RepairRule;
use hearsay_proto::entry::{Key, NAMESPACED, Version};
use hearsay_proto::output::{Change, ChangeKind};
use hearsay_proto::rng::Rng;
use hearsay_proto::{Config, Event};

use crate::fault::{Fault, Lasts, Schedule, Timed, value_bytes};
use crate::histories::{Figures, Summary, play};
use crate::network::Loss;
use crate::world::{Stall, World};

/// Life of a tombstone in these histories, G.
pub const LIFETIME: Duration = Duration::from_secs(120);
/// A tombstone lasts at least this long on members whose clocks are off.
const REMEMBERED: Duration = Duration::from_secs(112);
/// Writes and deletes of one history.
const WRITES: usize = 65;
/// Writes and deletes of one history with TTLs.
const TTL_WRITES: usize = 200;
/// TTLs in such a history, from far below G to above it.
const TTLS_MS: [u64; 6] = [1_000, 4_000, 12_000, 30_000, 80_000, 200_000];
const NAMESPACE: &[u8] = b"sessions";
/// Least time a disk takes for a batch.
const DISK_LATENCY: Duration = Duration::from_millis(10);
/// After the end of a history all replicas must be equal within this.
const EQUAL_WITHIN: Duration = Duration::from_secs(180);

/// Newest version that each host's user was told of, by key.
#[derive(Default)]
struct Seen {
    newest: Vec<BTreeMap<Key, (Version, bool)>>,
    /// The values that each host's process was told of.
    values_at: Vec<BTreeSet<(Key, Version)>>,
    /// For each write, the values of its key that its writer had been told of.
    known_to_writer: BTreeMap<(Key, Version), BTreeSet<Version>>,
    /// For each host, the deleted keys that show an unseen write.
    survivors: Vec<BTreeSet<Key>>,
    /// The hosts on one side of the current partition; empty without one.
    side: Vec<usize>,
    /// The host that made each write.
    written_by: BTreeMap<Version, usize>,
    /// When each write was made, in seconds.
    written_at: BTreeMap<Version, f64>,
    back: Vec<String>,
    figures: Figures,
}

fn short_key(key: u32) -> Vec<u8> {
    [NAMESPACED, NAMESPACE, &[0], key.to_string().as_bytes()].concat()
}

fn has_mixed_ttls(key: &[u8]) -> bool {
    key.starts_with(NAMESPACED) && key.last().is_some_and(|digit| digit % 2 == 1)
}

/// A version without its retention, which can grow while the write stays the same.
fn write_of(version: Version) -> Version {
    Version { stamp: version.ranked_stamp(), ..version.with_retention(0) }
}

impl Seen {
    fn forget(&mut self, host: usize) {
        self.newest[host].clear();
        self.values_at[host].clear();
        self.survivors[host].clear();
    }

    /// Whether the value `old` must not appear on `host`, which has seen the later write `newest`.
    fn is_replaced(&self, host: usize, key: &Key, old: Version, newest: Version, at: f64) -> bool {
        let is_remembered = self.written_at.get(&newest).is_some_and(|of| at < of + REMEMBERED.as_secs_f64());
        if is_remembered && !has_mixed_ttls(key) {
            return true;
        }
        let was_seen_here = self.values_at[host].contains(&(key.clone(), old));
        let was_seen_by_writer =
            self.known_to_writer.get(&(key.clone(), newest)).is_some_and(|known| known.contains(&old));
        // Short tombstones do not depend on coverage, so its limits excuse nothing there.
        if key.starts_with(NAMESPACED) {
            return was_seen_here || was_seen_by_writer;
        }
        let is_apart = |writer: &usize| self.side.contains(writer) != self.side.contains(&host);
        let is_cut_off = self.written_by.get(&newest).is_some_and(is_apart);
        !self.survivors[host].contains(key) && (was_seen_here || was_seen_by_writer && !is_cut_off)
    }

    fn told(&mut self, host: usize, at: f64, event: &Event) {
        match event {
            Event::StateChanged(change) => {
                let deleted = change.kind != ChangeKind::Set;
                let version = write_of(change.entry.version);
                let named = (change.entry.key.clone(), version);
                // The writer is the first to be told of a write.
                if !self.known_to_writer.contains_key(&named) {
                    self.written_at.insert(version, at);
                    self.written_by.insert(version, host);
                    let of_key = self.values_at[host].iter().filter(|(key, _)| *key == named.0);
                    self.known_to_writer.insert(named.clone(), of_key.map(|(_, of)| *of).collect());
                }
                let known = self.newest[host].insert(change.entry.key.clone(), (version, deleted));
                if let Some((newest, gone)) = known
                    && version < newest
                {
                    let key = String::from_utf8_lossy(&change.entry.key).into_owned();
                    if gone && !deleted && self.is_replaced(host, &named.0, version, newest, at) {
                        let written = self.written_at.get(&version);
                        self.back
                            .push(format!("{at:.1} s: {key} of {written:.1?} s came back at host {host}"));
                    } else if gone && !deleted {
                        self.figures.count("unseen writes that survive a delete", 1);
                        self.survivors[host].insert(named.0.clone());
                    }
                    self.newest[host].insert(change.entry.key.clone(), (newest, gone));
                }
                if deleted {
                    self.survivors[host].remove(&named.0);
                } else {
                    self.values_at[host].insert(named);
                }
            }
            Event::Rejoined { dropped } => {
                self.figures.count("rejoined", 1);
                self.figures.count("values dropped thereby", *dropped as usize);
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
    pub long_absence_check: bool,
    /// Larger clusters, three times as many suspensions and crashes, shorter splits.
    pub rough: bool,
    /// Keys have TTLs and short tombstones.
    pub ttls: bool,
    /// A rule that is switched off.
    pub without: Option<RepairRule>,
    /// Prints the faults, and the changes that each member reports.
    pub trace: bool,
}

impl Style {
    /// Whether a rule is off, so that values are expected to come back.
    pub fn is_broken(self) -> bool {
        !self.long_absence_check || self.without.is_some()
    }
}

fn draw_ttl(seed: u64, key: u32, rng: &mut Rng) -> Lasts {
    let fixed = (seed as usize + key as usize / 2) % TTLS_MS.len();
    // A key keeps the longest retention that it has had for as long as it is written, so most TTLs are short.
    let any = rng.below(TTLS_MS.len() + 1).min(rng.below(TTLS_MS.len() + 1));
    TTLS_MS.get(if key.is_multiple_of(2) { fixed } else { any }).map_or(Lasts::Always, |ms| Lasts::ForMs(*ms))
}

/// As [`World::apply`], but writes and deletes go to a namespace with short tombstones.
fn apply_short(world: &mut World, fault: &Fault) {
    let (Fault::Write { host, key, .. } | Fault::Delete { host, key }) = *fault else {
        return world.apply(fault);
    };
    if world.hosts[host].stands_still() {
        return;
    }
    world.command(host, |gossip, now| {
        gossip.shorten_tombstones(NAMESPACE);
        let Fault::Write { value, bytes, lasts, .. } = *fault else {
            return gossip.delete(now, &short_key(key)).is_ok();
        };
        let ttl_ms = if let Lasts::ForMs(ms) = lasts { Some(ms) } else { None };
        gossip.set(now, &short_key(key), value_bytes(host, key, value, bytes), ttl_ms).is_ok()
    });
}

fn draw(seed: u64, Style { rough, ttls, .. }: Style) -> History {
    let (sizes, faults, longest) = if rough { (7, 12, 2) } else { (5, 4, 3) };
    let mut rng = Rng::from_number(seed ^ 0x00de_1e7e);
    let members = 3 + rng.below(sizes);
    let keys = if ttls { 6 + rng.below(30) } else { 1 + rng.below(6) };
    let length = LIFETIME * 6;
    let mut schedule = Schedule::new();
    for value in 0..if ttls { TTL_WRITES } else { WRITES } {
        let (host, key) = (rng.below(members), rng.below(keys) as u32);
        let lasts = if ttls { draw_ttl(seed, key, &mut rng) } else { Lasts::Always };
        let write = Fault::Write { host, key, value: value as u32, bytes: 20, lasts };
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
    // These steps can exceed the margin of a short retention.
    for _ in 0..if ttls { 0 } else { rng.below(3) } {
        let offset_ms = rng.below(2 * off + 1) as i64 - off as i64;
        schedule.push(at(rng.up_to(length), Fault::Clock { host: rng.below(members), offset_ms }));
    }
    schedule.sort_by_key(|timed| timed.at_ms);
    let loss = [0.0, 0.0, 0.05, 0.2, 0.3][rng.below(5)];
    History { seed, members, schedule, offsets_ms, loss, disks: seed.is_multiple_of(2) }
}

impl History {
    /// Plays the history. Returns values that came back, and other faults, in words.
    fn run(&self, style: Style) -> (Figures, [Vec<String>; 2]) {
        let mut config = Config::local();
        config.tombstone_lifetime = LIFETIME;
        config.anti_entropy.long_absence_check = style.long_absence_check;
        config.anti_entropy.without =
            if style.long_absence_check { style.without } else { Some(RepairRule::RepeatedDeletes) };
        let mut world = World::new(self.seed, self.members, config);
        let newest = vec![BTreeMap::new(); self.members];
        let values_at = vec![BTreeSet::new(); self.members];
        let survivors = vec![BTreeSet::new(); self.members];
        let seen = Seen { newest, values_at, survivors, ..Seen::default() };
        let seen = world.collect_events(seen, move |seen, now, host, event| {
            let at = now.0 as f64 / 1e9;
            if let (true, Event::StateChanged(Change { kind, entry, .. })) = (style.trace, event) {
                println!("{at:.1} s: host {host}: {kind:?} {} {}", entry.key.escape_ascii(), entry.version);
            }
            seen.told(host, at, event);
        });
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
            if style.trace {
                println!("{:.1} s: {:?}", world.now.0 as f64 / 1e9, timed.fault);
            }
            let mut seen = seen.borrow_mut();
            match timed.fault {
                Fault::Crash { host } | Fault::Start { host } => seen.forget(host),
                Fault::Partition { ref hosts } => seen.side.clone_from(hosts),
                Fault::Heal => seen.side.clear(),
                Fault::Write { .. } => seen.figures.count("writes", 1),
                Fault::Delete { .. } => seen.figures.count("deletes", 1),
                _ => {}
            }
            drop(seen);
            if style.ttls { apply_short(&mut world, &timed.fault) } else { world.apply(&timed.fault) }
        }
        world.clear_faults();
        for host in (0..self.members).filter(|host| !world.is_up(*host)).collect::<Vec<_>>() {
            seen.borrow_mut().forget(host);
            world.start_usual(host);
        }
        let every = Duration::from_millis(500);
        world.expect(EQUAL_WITHIN, every, "equal replicas after the end", World::is_whole);
        world.run(Duration::from_secs(10));
        // Tombstones go at the same second of clocks that are off: for a moment some still have them.
        // That takes up to 7 s for each, and several short tombstones can expire in a row.
        let within = Duration::from_secs(if style.ttls { 40 } else { 20 });
        world.expect(within, every, "still equal replicas", World::is_whole);
        let seen = seen.take();
        (seen.figures, [seen.back, world.checker.failures])
    }
}

/// The histories of these seeds on so many threads. With a rule off, only values that came back count as
/// failures.
pub fn run(seeds: Range<u64>, style: Style, threads: usize) -> Summary {
    play(seeds, threads, style.is_broken(), |seed| {
        let (mut figures, [mut back, mut faults]) = draw(seed, style).run(style);
        figures.count("with a value that came back", usize::from(!back.is_empty()));
        if style.is_broken() {
            // Only a value that the missing rule would have kept away shows that rule.
            faults.clear();
            let intact = Style { long_absence_check: true, without: None, ..style };
            if !back.is_empty() && !draw(seed, intact).run(intact).1[0].is_empty() {
                back.clear();
            }
        }
        faults.extend(back);
        (figures, (!faults.is_empty()).then(|| faults.join("; ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Style =
        Style { long_absence_check: true, rough: false, ttls: false, without: None, trace: false };

    #[test]
    fn no_deleted_value_returns_on_a_member_that_saw_the_delete() {
        let summary = run(1..crate::sample(13, 41), USUAL, 2);
        assert_eq!(summary.failures, []);
        assert!(summary.figures.of("rejoined") > 0, "histories must reach beyond G: {summary}");
        assert_eq!(run(1..3, Style { rough: true, ..USUAL }, 2).failures, []);
    }

    #[test]
    fn no_replaced_value_outlives_a_short_tombstone() {
        assert_eq!(run(1..crate::sample(13, 41), Style { ttls: true, ..USUAL }, 2).failures, []);
    }

    #[test]
    fn without_s7_deleted_values_come_back() {
        assert!(
            (1..41)
                .any(|seed| run(seed..seed + 1, Style { long_absence_check: false, ..USUAL }, 1).failed > 0)
        );
    }

    #[test]
    fn without_inheritance_values_outlive_short_tombstones() {
        let style = Style { ttls: true, without: Some(RepairRule::Inheritance), ..USUAL };
        assert!(run(1..61, style, 2).failed > 0);
    }
}
