//! Randomized test of two sides that meet: a second history, or members that were absent or given up.
//! Members restart from disk before the meeting, and crash during the merge. The checks follow "Which history
//! wins" in `docs/reference/guarantees.md`, and use only what an application sees.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::key_of;
use hearsay_proto::config::RepairRule;
use hearsay_proto::gossip::{UpdateTtl, UpdateWrite, UpdateWritten};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now};
use hearsay_proto::{Config, Event, Gossip};

use super::Figures;
use super::operator::Operator;
use crate::world::World;

/// The tombstone lifetime. A history is young for half of it.
const LIFETIME: Duration = Duration::from_secs(240);
/// How long a history is young with the default tombstone lifetime.
const YOUTH: Duration = Duration::from_secs(3_600);
/// A counter as in `hearsay/counters`: each member sets a key of its own to the sum of its additions, and a reset
/// updates this key to the amount that readers subtract.
const COUNTER: &str = "calls";
const DISK_LATENCY: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
/// Maximum time for a step of an update, or for the members to converge.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Meeting {
    world: World,
    rng: Rng,
    /// The hosts of the side that must win, and of the other side.
    winners: Range<usize>,
    losers: Range<usize>,
    has_disks: bool,
    /// What every member must read after the merge.
    expected: BTreeMap<String, Option<u8>>,
    /// The counter's value after the merge.
    counted: u8,
    late: Option<Late>,
    /// Whether each loser has entries to discard.
    must_report: bool,
    figures: Figures,
    trace: bool,
}

/// The young side's order number, which may win if the merge is not finished in time.
struct Late {
    young_until: Mono,
    order: u8,
}

#[derive(Clone, Copy, PartialEq)]
enum Scenario {
    SecondHistory,
    LateMeeting,
    LongAbsence,
    LongPartition,
    ForgottenMembers,
    StrayWriters,
    Recovery,
}

/// Seeds take the scenarios in turn.
const SCENARIOS: [Scenario; 8] = [
    Scenario::SecondHistory,
    Scenario::LongAbsence,
    Scenario::ForgottenMembers,
    Scenario::StrayWriters,
    Scenario::SecondHistory,
    Scenario::LongPartition,
    Scenario::LateMeeting,
    Scenario::Recovery,
];

/// Plays the meeting of one seed, and prints what the host `traced` does. Returns its figures, and the guarantee that
/// it violated.
pub fn run(seed: u64, without: Option<RepairRule>, traced: Option<usize>) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed ^ 0x6d65_6574);
    let scenario = SCENARIOS[seed as usize % SCENARIOS.len()];
    let (one, other) = (1 + rng.below(3), 1 + rng.below(3));
    let (split, hosts) = match scenario {
        // A larger side that kept writing is the working cluster, and only a minority needs a recovery.
        Scenario::StrayWriters => (one.max(other), one + other),
        Scenario::LongPartition => (other + one.min(2), 2 * other + one.min(2)),
        Scenario::Recovery => (one.min(2), 5),
        _ => (one, one + other),
    };
    let mut config = Config::lan();
    if scenario != Scenario::LateMeeting {
        config.tombstone_lifetime = LIFETIME;
        config.forget_dead_after = LIFETIME;
    }
    config.anti_entropy.without = without;
    let mut world = World::new(seed, hosts, config);
    world.locks = true;
    traced.into_iter().for_each(|host| world.watch(host));
    let has_disks = rng.chance(0.7);
    if has_disks {
        world.add_disks(DISK_LATENCY);
    }
    let mut meeting = Meeting {
        world,
        rng,
        winners: 0..split,
        losers: split..hosts,
        has_disks,
        expected: BTreeMap::new(),
        counted: 0,
        late: None,
        must_report: false,
        figures: Figures::default(),
        trace: traced.is_some(),
    };
    let outcome = match scenario {
        Scenario::SecondHistory => meeting.second_history(),
        Scenario::LateMeeting => meeting.late_meeting(),
        Scenario::LongAbsence => meeting.long_absence(),
        Scenario::LongPartition => meeting.long_partition(),
        Scenario::ForgottenMembers => meeting.forgotten_members(),
        Scenario::StrayWriters => meeting.stray_writers(),
        Scenario::Recovery => meeting.recovery(),
    };
    let failure = outcome.err().or_else(|| meeting.world.checker.failures.first().cloned());
    (meeting.figures, failure)
}

/// The sum of the additions to the counter that a member has.
fn additions(gossip: &Gossip, now: Now, hosts: usize) -> u8 {
    (0..hosts)
        .filter_map(|host| gossip.value(now, format!("{COUNTER}/{host}").as_bytes()))
        .map(|of| of[0])
        .sum()
}

impl Meeting {
    /// A young history loses its updates of the keys that the older one has, and keeps everything else.
    fn second_history(&mut self) -> Result<(), String> {
        let (winners, losers) = (self.winners.clone(), self.losers.clone());
        self.start(&winners);
        self.must_report = true;
        self.set(&winners, "config", Some(7))?;
        self.set(&winners, "plain", Some(1))?;
        for _ in 0..4 {
            self.increment(&winners, "orders")?;
        }
        self.add(&winners)?;
        let has_reset = self.rng.chance(0.5);
        if has_reset {
            self.counted -= self.reset(&winners)?;
        }
        let age = if self.rng.chance(0.3) { LIFETIME / 2 } else { SECOND };
        self.world.run(age);
        let is_down = self.has_disks && self.rng.chance(0.3);
        if is_down {
            self.note("older sides that were down");
            winners.clone().for_each(|host| self.world.crash(host));
        } else {
            self.maybe_restart(&winners);
        }

        self.start(&losers);
        self.increment(&losers, "own")?;
        self.set(&losers, "own plain", Some(1))?;
        self.set(&losers, "plain", Some(2))?;
        self.add(&losers)?;
        // A reset is an update, so it is undone if the older side has made one too.
        self.counted -= self.reset(&losers)? * u8::from(!has_reset);
        self.add(&losers)?;
        if !is_down {
            self.increment(&winners, "own plain")?;
            self.increment(&winners, "late")?;
            self.increment(&winners, "late")?;
            self.add(&winners)?;
            if self.rng.chance(0.5) {
                self.increment(&winners, "orders")?;
            }
        }
        for key in ["orders", "config", "late"] {
            let host = self.pick(&losers);
            self.update(host, key, &|old| old + 1)?;
        }
        self.maybe_restart(&losers);
        if is_down {
            self.start(&winners);
        } else {
            self.maybe_restart(&winners);
        }
        self.merge()
    }

    /// The sides meet within seconds of the end of the young history's first hour.
    fn late_meeting(&mut self) -> Result<(), String> {
        let (winners, losers) = (self.winners.clone(), self.losers.clone());
        self.start(&winners);
        for _ in 0..3 {
            self.increment(&winners, "orders")?;
        }
        self.start(&losers);
        let born_after = self.world.now;
        let order = self.update(losers.start, "orders", &|old| old + 1)?;
        self.late = Some(Late { young_until: born_after + (YOUTH - SECOND), order });
        let early = self.rng.up_to(20 * SECOND);
        self.world.run(YOUTH - early - self.world.now.since(born_after) + 5 * SECOND);
        self.merge()
    }

    /// The later update of a key wins, also if a recovery has given up its writer.
    fn recovery(&mut self) -> Result<(), String> {
        let (winners, losers, all) = (self.winners.clone(), self.losers.clone(), 0..self.losers.end);
        self.start(&all);
        self.increment(&all, "orders")?;
        self.set(&all, "limit", Some(7))?;
        let age = if self.rng.chance(0.5) { LIFETIME / 2 } else { 5 * SECOND };
        self.world.run(age);
        self.increment(&losers, "orders")?;
        self.world.run(SECOND);
        self.world.network.partition(|host| u32::from(losers.contains(&host)));
        let is_down = self.has_disks && self.rng.chance(0.5);
        losers.clone().filter(|_| is_down).for_each(|host| self.world.crash(host));
        self.world.run(12 * SECOND);
        // A recovery counts the processes that it gives up as exited, even if they run.
        losers.clone().filter(|_| !is_down).for_each(|host| self.world.excuse_exit(host));
        let mut operator = Operator::new(&self.world, winners.start);
        loop {
            match operator.step(&mut self.world) {
                Some(true) => break,
                Some(false) => return Err("the quorum is not recovered".to_owned()),
                None => self.world.run(Operator::INTERVAL),
            }
        }
        self.note("recoveries");
        self.increment(&winners, "orders")?;
        self.increment(&winners, "new")?;
        self.set(&winners, "plain", Some(1))?;
        self.add(&winners)?;
        if is_down {
            self.start(&losers);
        } else {
            self.note("given-up sides that update");
            for key in ["orders", "orders", "limit", "new", "new", "own"] {
                self.increment(&losers, key)?;
            }
            // Across a partition, an update is the later one only if the gap exceeds the hosts' clock skew.
            self.world.run(SECOND / 2);
            self.increment(&winners, "new")?;
            self.increment(&winners, "new")?;
            self.maybe_restart(&losers);
        }
        self.set(&losers, "plain", Some(2))?;
        self.add(&losers)?;
        self.maybe_restart(&winners);
        self.merge()
    }

    /// A side that is down or idle undoes no work of the other side.
    fn long_absence(&mut self) -> Result<(), String> {
        let (winners, losers, all) = (self.winners.clone(), self.losers.clone(), 0..self.losers.end);
        self.start(&all);
        self.set(&all, "deleted", Some(1))?;
        self.set(&all, "kept", Some(1))?;
        self.must_report = true;
        self.world.run(20 * SECOND);
        let is_down = self.has_disks && self.rng.chance(0.6);
        self.note(if is_down { "outages" } else { "idle sides" });
        self.world.network.partition(|host| u32::from(losers.contains(&host)));
        losers.clone().filter(|_| is_down).for_each(|host| self.world.crash(host));
        self.world.run(20 * SECOND);
        self.set(&winners, "deleted", None)?;
        self.add(&winners)?;
        for n in 0..6 + self.rng.below(4) {
            self.world.run(LIFETIME / 6);
            self.set(&winners, &format!("work/{n}"), Some(1))?;
            if n % 3 == 0 && self.rng.chance(0.5) {
                self.roll(&winners);
            }
        }
        self.maybe_restart(&winners);
        if is_down {
            self.start(&losers);
        }
        self.set(&losers, "recent", Some(1))?;
        self.add(&losers)?;
        self.merge()
    }

    /// If both sides write after their split, both keep their writes.
    fn long_partition(&mut self) -> Result<(), String> {
        let (winners, losers, all) = (self.winners.clone(), self.losers.clone(), 0..self.losers.end);
        self.note("sides that both write");
        self.start(&all);
        self.set(&all, "deleted", Some(1))?;
        self.must_report = true;
        self.world.run(20 * SECOND);
        self.world.network.partition(|host| u32::from(losers.contains(&host)));
        self.world.run(30 * SECOND);
        self.set(&winners, "deleted", None)?;
        self.set(&winners, "kept", Some(1))?;
        self.world.run(20 * SECOND);
        self.roll(&winners);
        self.roll(&losers);
        self.world.run(30 * SECOND);
        self.set(&losers, "also kept", Some(1))?;
        self.world.run(LIFETIME);
        self.merge()
    }

    /// Members of an older history do not roll back a history that is no longer young.
    fn forgotten_members(&mut self) -> Result<(), String> {
        let (winners, losers) = (self.winners.clone(), self.losers.clone());
        self.note(if losers.len() > winners.len() { "larger forgotten sides" } else { "forgotten sides" });
        self.start(&losers);
        self.update(losers.start, "orders", &|old| old + 1)?;
        let is_down = self.has_disks && self.rng.chance(0.3);
        self.world.run(SECOND);
        losers.clone().filter(|_| is_down).for_each(|host| self.world.crash(host));
        self.start(&winners);
        for _ in 0..3 {
            self.increment(&winners, "orders")?;
        }
        self.world.run(20 * SECOND);
        if self.rng.chance(0.7) {
            self.add(&winners)?;
        }
        self.world.run(LIFETIME * 3 / 4);
        if is_down {
            self.start(&losers);
        } else {
            self.maybe_restart(&losers);
        }
        self.merge()
    }

    /// A side that never had the state does not erase it, although only that side has written since.
    fn stray_writers(&mut self) -> Result<(), String> {
        let (winners, losers) = (self.winners.clone(), self.losers.clone());
        self.note("stray sides");
        self.start(&winners);
        self.set(&winners, "data", Some(1))?;
        self.world.run(LIFETIME / 4);
        let is_down = self.has_disks && self.rng.chance(0.5);
        winners.clone().filter(|_| is_down).for_each(|host| self.world.crash(host));
        self.start(&losers);
        self.world.run(30 * SECOND);
        self.set(&losers, "stray", Some(1))?;
        self.world.run(LIFETIME * 3 / 4);
        if is_down {
            self.start(&winners);
        }
        self.merge()
    }

    fn note(&mut self, what: &'static str) {
        self.figures.count(what, 1);
        if self.trace {
            println!("{:?} {what}; winners {:?}, losers {:?}", self.world.now, self.winners, self.losers);
        }
    }

    fn pick(&mut self, side: &Range<usize>) -> usize {
        side.start + self.rng.below(side.len())
    }

    fn start(&mut self, side: &Range<usize>) {
        let seeds: Vec<usize> = side.clone().collect();
        side.clone().for_each(|host| self.world.start(host, &seeds));
        self.world.run(8 * SECOND);
    }

    fn maybe_restart(&mut self, side: &Range<usize>) {
        self.world.run(SECOND);
        if self.has_disks && self.rng.chance(0.4) {
            self.note("restarts of a side");
            side.clone().for_each(|host| self.world.crash(host));
            self.start(side);
        }
    }

    /// Replaces the processes of a side one after the other, if its state survives that.
    fn roll(&mut self, side: &Range<usize>) {
        if self.has_disks || side.len() > 1 {
            self.note("rolling restarts");
            for host in side.clone() {
                self.world.run(SECOND);
                self.world.crash(host);
                self.world.start(host, &Vec::from_iter(side.clone()));
                self.world.run(8 * SECOND);
            }
        }
    }

    fn set(&mut self, side: &Range<usize>, key: &str, value: Option<u8>) -> Result<(), String> {
        let host = self.pick(side);
        let write = |gossip: &mut Gossip, now| match value {
            Some(value) => gossip.set(now, key.as_bytes(), Arc::from([value]), None).is_ok(),
            None => gossip.delete(now, key.as_bytes()).is_ok(),
        };
        self.world.command(host, write).filter(|is_written| *is_written).ok_or("a write failed")?;
        self.expected.insert(key.to_owned(), value);
        self.world.run(SECOND / 2);
        Ok(())
    }

    /// Adds to the counter.
    fn add(&mut self, side: &Range<usize>) -> Result<(), String> {
        let (host, amount) = (self.pick(side), 1 + self.rng.below(9) as u8);
        let key = format!("{COUNTER}/{host}");
        let before = self.expected.get(&key).copied().flatten().unwrap_or(0);
        self.note("counter additions");
        self.counted += amount;
        self.set(&(host..host + 1), &key, Some(before + amount))
    }

    /// Resets the counter for the first time on this side, and returns the amount that it has subtracted.
    fn reset(&mut self, side: &Range<usize>) -> Result<u8, String> {
        let (host, hosts) = (self.pick(side), self.losers.end);
        let sum = self.world.command(host, |gossip, now| additions(gossip, now, hosts)).unwrap_or(0);
        self.update(host, COUNTER, &|_| sum)
    }

    /// Makes an update that must survive the merge.
    fn increment(&mut self, side: &Range<usize>, key: &str) -> Result<u8, String> {
        let host = self.pick(side);
        let value = self.update(host, key, &|old| old + 1)?;
        self.expected.insert(key.to_owned(), Some(value));
        Ok(value)
    }

    /// Changes a key with the steps of `state.update`, and returns the result. A missing value counts as 0.
    fn update(&mut self, host: usize, name: &str, change: &dyn Fn(u8) -> u8) -> Result<u8, String> {
        let key = name.as_bytes();
        // Groups that merge revoke their locks, so a round can fail before it has written. So can those of a
        // given-up member, until the recovered term reaches it.
        for _ in 0..5 {
            let lock = |gossip: &mut Gossip, now| {
                gossip.attend_locks(now);
                gossip.lock_for_update(now, key_of(key), TIMEOUT).ok()
            };
            let request = self.world.command(host, lock).flatten().ok_or("a lock request failed")?;
            let written = self.write_under_lock(host, request, key, change);
            let is_confirmed = written.is_some() && self.await_progress(host, request);
            self.world.command(host, |gossip, now| {
                gossip.end_update(request, key);
                gossip.unlock(now, request);
            });
            if let Some(value) = written {
                return is_confirmed.then_some(value).ok_or(format!("an update of {name} was not confirmed"));
            }
        }
        let problem = self.world.command(host, |gossip, now| gossip.updates_problem(now)).flatten();
        Err(format!("host {host} cannot update {name} at {:?}: {problem:?}", self.world.now))
    }

    fn write_under_lock(
        &mut self,
        host: usize,
        request: u64,
        key: &[u8],
        change: &dyn Fn(u8) -> u8,
    ) -> Option<u8> {
        self.await_progress(host, request).then_some(())?;
        self.world.command(host, |gossip, now| gossip.begin_update(now, request, key))?.ok()?;
        self.await_progress(host, request).then_some(())?;
        self.world.command(host, |gossip, now| {
            let value = change(gossip.read_update(now, request, key).map_or(0, |value| value[0]));
            let write =
                UpdateWrite { value: Some(Arc::from([value])), ttl: UpdateTtl::Unchanged, fence: None };
            matches!(gossip.write_update(now, request, key, write), Ok(UpdateWritten::Yes)).then_some(value)
        })?
    }

    /// Runs until a lock is granted or its update advances. Returns false if that fails.
    fn await_progress(&mut self, host: usize, awaited: u64) -> bool {
        let until = self.world.now + TIMEOUT;
        while self.world.now < until && !self.world.is_stopped() {
            for (_, _, event) in
                std::mem::take(&mut self.world.lock_events).into_iter().filter(|of| of.1 == host)
            {
                if self.trace {
                    println!("{:?} host {host} hears {event:?}", self.world.now);
                }
                match event {
                    Event::LockGranted { request, .. } | Event::UpdateAdvanced { request }
                        if request == awaited =>
                    {
                        return true;
                    }
                    Event::LockLost { request } | Event::LockRefused { request, .. }
                        if request == awaited =>
                    {
                        return false;
                    }
                    _ => {}
                }
            }
            self.world.command(host, |gossip, now| gossip.attend_locks(now));
            self.world.run(Duration::from_millis(20));
        }
        false
    }

    /// Connects the sides, crashes members meanwhile, and checks what all members read afterwards.
    fn merge(&mut self) -> Result<(), String> {
        let (winners, losers, all) = (self.winners.clone(), self.losers.clone(), 0..self.losers.end);
        self.world.lock_events.clear();
        self.world.network.heal();
        let (mut from, mut to) = (self.pick(&losers), self.pick(&winners));
        if self.rng.chance(0.3) {
            (from, to) = (to, from);
        }
        self.world.join(from, to);
        let crashes = if self.has_disks { self.rng.below(3) } else { 0 };
        for _ in 0..crashes {
            let (host, wait) = (self.pick(&all), if self.rng.chance(0.5) { SECOND / 20 } else { 4 * SECOND });
            self.world.run(self.rng.up_to(wait));
            self.note("crashes during a merge");
            self.world.crash(host);
            self.world.run(self.rng.up_to(2 * SECOND));
            self.world.start(host, &all.clone().collect::<Vec<_>>());
        }
        // An update as soon as the sides share their voters may overtake the merge of the entries.
        let group = |gossip: &Gossip| gossip.locks_term().map(|term| term.group);
        let is_one = |world: &World| {
            world.views_full() && world.members().all(|(_, of)| group(of) == world.gossip(0).and_then(group))
        };
        if let Some(&Some(last)) = self.expected.get("orders").filter(|_| self.rng.chance(0.5)) {
            if self.world.run_until(TIMEOUT, SECOND / 50, is_one).is_none() {
                // A member that has restarted may learn of a group only from its first lock.
                for host in all.clone() {
                    self.world.command(host, |gossip, now| {
                        group(gossip).is_none().then(|| gossip.lock(now, 0, SECOND))
                    });
                }
                self.world
                    .run_until(SECOND, SECOND / 50, is_one)
                    .ok_or("the groups of voters do not merge")?;
            }
            self.note("updates during a merge");
            self.check_next_order(last)?;
        }
        self.world.run_until(TIMEOUT, SECOND / 2, World::is_whole).ok_or("the members do not converge")?;
        let converged_at = self.world.now;
        self.world.run(5 * SECOND);
        if let Some(late) = self.late.take() {
            let is_late = converged_at > late.young_until;
            self.note(if is_late { "merges after the hour" } else { "merges just within the hour" });
            let order = self.world.command(0, |gossip, now| gossip.value(now, b"orders").map(|of| of[0]));
            if is_late && order.flatten() == Some(late.order) {
                self.expected.insert("orders".to_owned(), Some(late.order));
            }
        }
        for (host, gossip) in self.world.members() {
            let now = self.world.clock(host);
            for (key, expected) in &self.expected {
                let found = gossip.value(now, key.as_bytes()).map(|value| value[0]);
                if found != *expected {
                    return Err(format!("host {host} reads {found:?} for {key}, not {expected:?}"));
                }
            }
            let subtracted = gossip.value(now, COUNTER.as_bytes()).map_or(0, |value| value[0]);
            let counted = additions(gossip, now, all.end).wrapping_sub(subtracted);
            if counted != self.counted {
                return Err(format!("host {host} counts {counted}, not {}", self.counted));
            }
            let discarded: u64 = gossip.discarded(now).iter().map(|of| of.entries).sum();
            self.figures.count("discarded entries", discarded as usize);
            if self.must_report && crashes == 0 && losers.contains(&host) && discarded == 0 {
                return Err(format!("host {host} does not report what it has discarded"));
            }
        }
        self.expected.get("orders").copied().flatten().map_or(Ok(()), |last| self.check_next_order(last))
    }

    fn check_next_order(&mut self, last: u8) -> Result<(), String> {
        let next = self.increment(&(0..self.losers.end), "orders")?;
        let late = self.late.take_if(|late| self.world.now > late.young_until);
        if next == last + 1 || late.is_some_and(|late| next == late.order + 1) {
            return Ok(());
        }
        Err(format!("order {next} follows {last}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::{play, play_without};

    #[test]
    fn slow_the_established_history_wins() {
        let summary = play(0..24, 1, false, |seed| run(seed, None, None));
        assert_eq!(summary.failures, []);
        for drawn in
            ["restarts of a side", "crashes during a merge", "discarded entries", "counter additions"]
        {
            assert!(summary.figures.of(drawn) > 0, "no {drawn}: {summary}");
        }
    }

    #[test]
    fn slow_without_the_ranking_a_second_history_destroys_data() {
        let run = |seed, without| run(seed, without, None);
        let summary = play_without((0..160).step_by(SCENARIOS.len()), 1, Some(RepairRule::Ranking), run);
        assert_eq!(summary.failed, 1, "{summary}");
    }
}
