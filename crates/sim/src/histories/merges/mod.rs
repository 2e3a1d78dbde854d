//! Randomized test of merges after long absences (`S7`). The result is compared with a store that keeps its
//! tombstones forever. A write may survive a delete that never saw it. With small tables, a deleted value may also
//! return, if a member reports that when it accepts the value.

mod load;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::config::RepairRule;
use hearsay_proto::output::ChangeKind;
use hearsay_proto::rng::Rng;
use hearsay_proto::{Config, Event};

use self::load::Load;
use super::Figures;
use crate::world::World;

/// The tombstone lifetime.
const LIFETIME: Duration = Duration::from_secs(160);
const SECOND: Duration = Duration::from_secs(1);
/// The time around each change of the network in which only jobs are written.
const QUIET: Duration = Duration::from_secs(20);
const WRITES_PER_PHASE: u32 = 30;

/// The rules whose absence these histories detect.
pub const RULES: [(&str, RepairRule); 2] =
    [("repeated-deletes", RepairRule::RepeatedDeletes), ("complete-copy", RepairRule::CompleteCopy)];

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Situation {
    TwoSides,
    /// Three sides, whose members change in each phase.
    Regrouping,
    /// Two sides merge, and one member returns later.
    LateReturn,
    /// Two sides with many restarts.
    Restarts,
    /// Three sides that meet for a few seconds after each phase.
    BriefContacts,
    /// One side is a member that had room for only a part of the state.
    PartialStray,
}

impl Situation {
    /// Seeds take the situations in turn.
    pub fn of_seed(seed: u64) -> Situation {
        let all = <Situation as clap::ValueEnum>::value_variants();
        all[seed as usize % all.len()]
    }
}

/// What a side does during a phase.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Work {
    Down,
    Idle,
    Writes,
    WritesAndDeletes,
}

/// What watchers have seen.
#[derive(Default)]
struct Changes {
    vanished: BTreeSet<String>,
    /// The values that each host has accepted in the current step.
    accepted: BTreeMap<usize, Vec<u32>>,
}

/// Each write has a value of its own, so a value identifies its write.
struct Ledger {
    world: World,
    rng: Rng,
    hosts: Vec<usize>,
    /// The state of a store that never forgets.
    ideal: BTreeMap<String, Option<u32>>,
    /// The values that a member has read, and then overwritten or deleted.
    replaced: BTreeSet<u32>,
    deleted_keys: BTreeSet<String>,
    writes: u32,
    load: Load,
    changes: Rc<RefCell<Changes>>,
    /// The values at whose arrival a member has reported `deletes-unverified`.
    reported: BTreeSet<u32>,
    trace: bool,
}

impl Ledger {
    fn read(&self, host: usize, key: &str) -> Option<u32> {
        Some(u32::from_le_bytes((*self.world.get(host, key)?.value).try_into().ok()?))
    }

    fn log(&self, text: impl FnOnce() -> String) {
        if self.trace {
            println!("{:.1} s: {}", self.world.now.0 as f64 / 1e9, text());
        }
    }

    /// Lets time pass, and records which values the members report.
    fn run(&mut self, time: Duration) {
        let until = self.world.now + time;
        while self.world.now < until {
            let count = |world: &World, host| {
                world.gossip(host).map(|of| of.unverified_values(world.clock(host)).count)
            };
            let before: Vec<_> = (0..=self.hosts.len()).map(|host| count(&self.world, host)).collect();
            self.world.run(until.since(self.world.now).min(SECOND / 10));
            for (host, values) in std::mem::take(&mut self.changes.borrow_mut().accepted) {
                if count(&self.world, host) > before[host] {
                    self.reported.extend(values);
                }
            }
        }
    }

    /// Returns whether `is_done` became true within `seconds`.
    fn run_until(&mut self, seconds: u32, is_done: impl Fn(&World) -> bool) -> bool {
        (0..seconds * 10).any(|_| {
            self.run(SECOND / 10);
            is_done(&self.world)
        })
    }

    fn work(&mut self, host: usize, work: Work) {
        let (kind, any) = (self.rng.below(10), self.rng.below(self.ideal.len().max(1)));
        let deletes = work == Work::WritesAndDeletes && kind < 4;
        let known = self.ideal.keys().nth(any).filter(|_| deletes || kind == 9);
        let key = known.cloned().unwrap_or_else(|| format!("k{}", self.writes));
        if !matches!(work, Work::Down | Work::Idle) {
            self.change(host, key, deletes);
        }
    }

    fn change(&mut self, host: usize, key: String, deletes: bool) {
        self.writes += 1;
        let held = self.read(host, &key);
        if deletes && held.is_none() {
            return;
        }
        if deletes {
            self.world.command(host, |gossip, now| gossip.delete(now, key.as_bytes()).is_ok());
            self.deleted_keys.insert(key.clone());
        } else if !self.world.set(host, &key, self.writes.to_le_bytes()) {
            return;
        }
        let value = (!deletes).then_some(self.writes);
        self.log(|| format!("host {host} changes {key} from {held:?} to {value:?}"));
        self.replaced.extend(held);
        self.ideal.insert(key, value);
    }

    /// Partitions the hosts into `sides`, and lets each side do its `work` for up to about a tombstone lifetime.
    fn run_phase(&mut self, sides: &[usize], work: [Work; 3]) {
        self.log(|| format!("the sides {sides:?} do {work:?}"));
        self.world.network.partition(|host| sides.get(host).map_or(0, |side| *side as u32));
        for (host, side) in sides.iter().enumerate() {
            match (work[*side] == Work::Down, self.world.is_up(host)) {
                (true, true) => self.world.crash(host),
                (false, false) => self.world.start(host, &self.hosts),
                _ => {}
            }
        }
        let workers: Vec<usize> =
            (0..sides.len()).filter(|host| work[sides[*host]] == Work::WritesAndDeletes).collect();
        self.finish_jobs(&workers);
        let length = LIFETIME / 8 + self.rng.up_to(LIFETIME);
        for _ in 0..WRITES_PER_PHASE {
            let host = self.rng.below(sides.len());
            self.work(host, work[sides[host]]);
            self.maybe_import(host, sides);
            self.run(length / WRITES_PER_PHASE);
        }
        self.queue_jobs(&workers);
    }

    fn restart_any(&mut self) {
        let host = self.rng.below(self.hosts.len());
        if self.world.is_up(host) {
            self.log(|| format!("host {host} restarts"));
            self.world.crash(host);
            self.run(3 * SECOND);
            self.world.start(host, &self.hosts);
            self.run(10 * SECOND);
        }
    }

    fn run_apart(&mut self, situation: Situation) {
        let hosts = self.hosts.len();
        let regroups = matches!(situation, Situation::Regrouping | Situation::BriefContacts);
        let split = if situation == Situation::PartialStray { 1 } else { 1 + self.rng.below(hosts - 1) };
        let mut sides: Vec<usize> = (0..hosts).map(|host| usize::from(host < split)).collect();
        let late = (situation == Situation::LateReturn).then(|| self.rng.below(hosts));
        for phase in 0..if regroups || late.is_some() { 4 } else { 2 + self.rng.below(2) } {
            for side in sides.iter_mut().filter(|_| regroups) {
                *side = if phase == 0 || self.rng.chance(0.4) { self.rng.below(3) } else { *side };
            }
            let kinds =
                [Work::Down, Work::Idle, Work::Writes, Work::WritesAndDeletes, Work::WritesAndDeletes];
            let mut work = [(); 3].map(|()| kinds[self.rng.below(kinds.len())]);
            if let Some(late) = late.filter(|_| phase >= 1) {
                sides.iter_mut().filter(|_| phase >= 2).for_each(|side| *side = 0);
                (sides[late], work[2]) = (2, Work::Down);
            }
            self.run_phase(&sides, work);
            for _ in 0..if situation == Situation::Restarts { 16 } else { self.rng.below(2) } {
                self.restart_any();
            }
            if situation == Situation::BriefContacts && self.world.is_up(0) {
                self.world.network.heal();
                self.world.join(0, hosts - 1);
                let time = self.rng.up_to(4 * SECOND);
                self.run(time);
            }
        }
    }

    /// Compares the converged state with the ideal one. Returns the figures and the violations.
    fn judge(&self) -> (Figures, Vec<String>) {
        let (mut figures, mut failures) = (Figures::default(), Vec::new());
        for (key, ideal) in &self.ideal {
            let found = self.read(0, key);
            let is_lost = ideal.is_some() && found != *ideal;
            let is_undone = ideal.is_none() && found.is_some_and(|value| self.replaced.contains(&value));
            figures.count(if ideal.is_some() { "values" } else { "deletes" }, 1);
            figures.count("lost writes", usize::from(is_lost));
            let is_excused = is_undone
                && self.load.has_small_tables()
                && found.is_some_and(|value| self.reported.contains(&value));
            figures.count("undone deletes", usize::from(is_undone && !is_excused));
            if is_excused {
                figures.count("reported returns after an overflow", 1);
            } else if is_lost || is_undone {
                failures.push(format!("{key} is {found:?}, not {ideal:?}"));
            } else if found != *ideal {
                figures.count("unseen writes that survive a delete", 1);
            }
        }
        (figures, failures)
    }
}

/// Plays the history of one seed. Returns its figures, and the guarantees that it violated.
pub fn run(
    seed: u64,
    situation: Situation,
    without: Option<RepairRule>,
    trace: bool,
) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed ^ 0x1e_d9e7);
    let load = Load::draw(&mut rng, situation);
    let hosts: Vec<usize> = (0..load.members).collect();
    let mut config = Config::lan();
    (config.tombstone_lifetime, config.forget_dead_after) = (LIFETIME, LIFETIME);
    config.anti_entropy.without = without;
    load.configure(&mut config);
    // The last host runs the importers.
    let mut world = World::new(seed, hosts.len() + 1, config.clone());
    world.add_disks(Duration::from_millis(10));
    let changes = world.collect_events(Changes::default(), |changes, _, host, event| match event {
        Event::StateChanged(change) if change.kind == ChangeKind::Set => {
            let value = (*change.entry.value).try_into().map(u32::from_le_bytes);
            changes.accepted.entry(host).or_default().extend(value);
        }
        Event::StateChanged(change) => {
            changes.vanished.insert(String::from_utf8_lossy(&change.entry.key).into_owned());
        }
        _ => {}
    });
    let is_partial = situation == Situation::PartialStray;
    if is_partial {
        let mut small = config.clone();
        small.limits.entries_max = WRITES_PER_PHASE as usize / 2;
        world.configure(0, small);
    }
    let joins_late = is_partial && rng.chance(0.5);
    hosts.iter().skip(usize::from(joins_late)).for_each(|host| world.start(*host, &hosts));
    world.run(15 * SECOND);
    let (ideal, replaced, deleted_keys, reported) = Default::default();
    let mut ledger = Ledger {
        world,
        rng,
        hosts: hosts.clone(),
        ideal,
        replaced,
        deleted_keys,
        writes: 0,
        load,
        changes,
        reported,
        trace,
    };
    for _ in 0..WRITES_PER_PHASE {
        let host = ledger.rng.below(hosts.len());
        ledger.work(host, Work::Writes);
        ledger.run(SECOND);
    }
    if joins_late {
        ledger.world.start(0, &hosts);
    }
    ledger.maybe_import_to_all();
    ledger.queue_jobs(&hosts);
    ledger.run_apart(situation);

    ledger.log(|| "all members meet".to_owned());
    let world = &mut ledger.world;
    if is_partial && world.is_up(0) {
        world.crash(0);
    }
    world.configure(0, config);
    world.network.heal();
    for &host in &hosts {
        if !world.is_up(host) {
            world.start(host, &hosts);
        }
    }
    let has_converged = ledger.run_until(180, World::is_whole);
    ledger.run(10 * SECOND);
    let (mut figures, mut failures) = ledger.judge();
    load.count(&mut figures);
    failures.extend((!has_converged).then(|| "the replicas differ after the merge".to_owned()));
    failures.extend(
        ledger.changes.take().vanished.difference(&ledger.deleted_keys).map(|key| format!("{key} vanished")),
    );
    failures.extend(ledger.world.checker.failures);
    (figures, (!failures.is_empty()).then(|| format!("{situation:?}, {load:?}: {}", failures.join("; "))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::{play, play_without};

    #[test]
    fn each_side_keeps_its_writes_and_its_deletes() {
        let summary = play(0..12, 2, false, |seed| run(seed, Situation::of_seed(seed), None, false));
        assert_eq!(summary.failures, []);
        assert!(summary.figures.of("deletes") > 50, "{summary}");
    }

    #[test]
    fn the_judge_detects_a_missing_rule() {
        for (rule, situation, damage) in [
            (RepairRule::RepeatedDeletes, Situation::TwoSides, "undone deletes"),
            (RepairRule::CompleteCopy, Situation::PartialStray, "lost writes"),
        ] {
            let summary =
                play_without(0..40, 1, Some(rule), |seed, without| run(seed, situation, without, false));
            assert!(summary.failed > 0 && summary.figures.of(damage) > 0, "without {rule:?}: {summary}");
        }
    }
}
