//! Follows a schedule, and decides which guarantees of `docs/reference/guarantees.md` apply. It sees only the faults,
//! never what members make of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::time::Mono;

use super::Application;
use super::availability::Feature;
use crate::fault::Fault;
use crate::histories::groups::HEAVY_LOSS;
use crate::network::{Loss, Network};

/// A new member has the state after running beside a seed for this long.
const JOINS_WITHIN: Duration = Duration::from_secs(10);
/// Members have met again and repaired their state this long after a network fault or a pause.
pub const REPAIRS_WITHIN: Duration = Duration::from_secs(20);
/// The same for a member that had no room, whose repair can wait for a minute.
const REFILLS_WITHIN: Duration = Duration::from_secs(80);
/// Voters that are lost without evidence of their exit are replaced within this time (`L13`).
const REPLACED_WITHIN: Duration = Duration::from_secs(25);

/// An assumption that the schedule has violated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Excuse {
    /// Half of the seeds started while they could not reach all running members.
    SecondGroup,
    /// All members that were certain to have some write have exited, and no disk is certain to bring it back.
    LostState,
    /// State may be lost while a member without room survives. That member can remember the version of a lost
    /// value, and updates of the key then wait until the application replaces the value.
    LostValue,
    /// Most voters may have been lost without evidence of their exit. An operator must then follow the remedy
    /// in `health()`.
    LostVoters,
}

impl Excuse {
    /// The name under which histories with this excuse are counted.
    pub fn figure(self) -> &'static str {
        match self {
            Excuse::SecondGroup => "excusable: seeds started out of reach",
            Excuse::LostState => "excusable: all copies of a write may be lost",
            Excuse::LostValue => "excusable: a member without room may outlive a value",
            Excuse::LostVoters => "excusable: voters may be lost without evidence",
        }
    }
}

#[derive(Clone, Default)]
struct Process {
    started_at: Mono,
    /// Whether it has had the time to join, with all members in reach.
    is_settled: bool,
    is_paused: bool,
    is_blocked: bool,
    is_out_of_memory: bool,
    has_limit: bool,
    flushed_at: Option<Mono>,
    /// Until when it may lack writes for which it had no room.
    lacks_until: Mono,
    /// The hosts that no partition has separated it from at some time since its start.
    reached: BTreeSet<usize>,
}

pub struct Assumptions {
    application: Application,
    has_disks: bool,
    now: Mono,
    /// The faults of the network that connect or separate hosts.
    network: Network,
    is_partitioned: bool,
    broken_links: BTreeSet<(usize, usize)>,
    running: BTreeMap<usize, Process>,
    slow: BTreeSet<usize>,
    throttled: BTreeSet<usize>,
    full_disks: BTreeSet<usize>,
    /// Hosts whose disks may lack their last voters or writes.
    outdated_disks: BTreeSet<usize>,
    /// Until when a [`Fault::Fill`] keeps the members with a limit full.
    filled_until: Mono,
    /// When members could last have been out of each other's reach.
    hidden_at: Option<Mono>,
    /// When replication was last hindered, by that or by a slow uplink.
    hindered_at: Option<Mono>,
    seedless_at: Mono,
    exited_at: Option<Mono>,
    /// The machine that was lost last, and when.
    lost: Option<(usize, Mono)>,
    /// Whether the cluster is starting from nothing or from its disks, for which it may need every member.
    is_starting: bool,
    /// Each set is the members that are certain to have some confirmed write.
    copies: BTreeSet<BTreeSet<usize>>,
    excuses: BTreeSet<Excuse>,
    /// All excuses that have applied at some time.
    pub excused: BTreeSet<Excuse>,
}

impl Assumptions {
    pub fn new(application: &Application, members: usize, has_disks: bool) -> Assumptions {
        Assumptions {
            application: Application { seeds: application.seeds.min(members), ..application.clone() },
            has_disks,
            now: Mono(0),
            network: Network::lan(members),
            is_partitioned: false,
            broken_links: BTreeSet::new(),
            running: BTreeMap::new(),
            slow: BTreeSet::new(),
            throttled: BTreeSet::new(),
            full_disks: BTreeSet::new(),
            outdated_disks: BTreeSet::new(),
            filled_until: Mono(0),
            hidden_at: None,
            hindered_at: None,
            seedless_at: Mono(0),
            exited_at: None,
            lost: None,
            is_starting: true,
            copies: BTreeSet::new(),
            excuses: BTreeSet::new(),
            excused: BTreeSet::new(),
        }
    }

    pub fn has(&self, excuse: Excuse) -> bool {
        self.excuses.contains(&excuse)
    }

    /// Withdraws an excuse, because its cause is gone.
    pub fn withdraw(&mut self, excuse: Excuse) {
        self.excuses.remove(&excuse);
    }

    fn excuse(&mut self, excuse: Excuse) {
        self.excuses.insert(excuse);
        self.excused.insert(excuse);
    }

    /// Whether a process runs on this host and has not begun to leave.
    pub fn is_running(&self, host: usize) -> bool {
        self.running.contains_key(&host)
    }

    /// Whether the application's code on this host can run.
    pub fn is_active(&self, host: usize) -> bool {
        self.running.get(&host).is_some_and(|process| !process.is_paused && !process.is_blocked)
    }

    fn is_within(&self, time: Duration, of: Option<Mono>) -> bool {
        of.is_some_and(|at| self.now < at + time)
    }

    fn is_full(&self, process: &Process) -> bool {
        process.is_out_of_memory || process.has_limit && self.now < self.filled_until
    }

    /// Whether the member on this host may have no room for a write.
    pub fn may_be_full(&self, host: usize) -> bool {
        self.running.get(&host).is_some_and(|process| self.is_full(process))
    }

    /// Whether the processes on both hosts started during a partition that has separated them ever since.
    /// Neither can then know that the other side exists.
    pub fn are_strangers(&self, one: usize, other: usize) -> bool {
        let has_reached =
            |from, to| self.running.get(&from).is_none_or(|process| process.reached.contains(&to));
        !has_reached(one, other) && !has_reached(other, one)
    }

    /// Whether a fault other than a broken link can keep members from hearing each other.
    fn is_disrupted(&self) -> bool {
        self.is_partitioned
            || !matches!(self.network.loss, Loss::Independent(share) if share < HEAVY_LOSS)
            || self.running.iter().any(|(host, process)| process.is_paused || self.slow.contains(host))
    }

    fn is_throttled(&self) -> bool {
        self.throttled.iter().any(|host| self.is_running(*host))
    }

    /// Records a fault. `has_limit` applies to a process that it starts.
    pub fn apply(&mut self, now: Mono, fault: &Fault, has_limit: bool) {
        self.advance(now);
        self.network.apply(fault);
        let set = |hosts: &mut BTreeSet<usize>, host, is_in| {
            _ = if is_in { hosts.insert(host) } else { hosts.remove(&host) };
        };
        let process = fault.hosts().first().and_then(|host| self.running.get_mut(host));
        match (fault, process) {
            (&Fault::Start { host }, None) => {
                self.running.insert(host, Process { started_at: now, has_limit, ..Process::default() });
            }
            (&Fault::Leave { host }, Some(process)) => {
                process.flushed_at = Some(now);
                self.exit(host);
            }
            (&Fault::Crash { host }, Some(_)) => self.exit(host),
            (&Fault::Vanish { host }, Some(_)) => self.vanish(host),
            (Fault::Flush { .. }, Some(process)) => process.flushed_at = Some(now),
            (Fault::Stall { .. }, Some(process)) => process.is_paused = true,
            (Fault::Resume { .. }, Some(process)) => process.is_paused = false,
            (&Fault::EventLoop { is_blocked, .. }, Some(process)) => process.is_blocked = is_blocked,
            (&Fault::Memory { is_exhausted, .. }, Some(process)) => process.is_out_of_memory = is_exhausted,
            (&Fault::Disk { host, is_full }, _) => set(&mut self.full_disks, host, is_full),
            (&Fault::Slow { host, micros }, _) => set(&mut self.slow, host, micros > 0),
            (&Fault::Uplink { host, bytes_per_second }, _) => {
                set(&mut self.throttled, host, bytes_per_second > 0)
            }
            (&Fault::Fill { ttl_ms, .. }, _) => {
                // Tombstones count as entries, and outlast the history.
                let is_lasting = self.application.limit.is_some_and(|limit| limit.counts_entries);
                let until = if is_lasting { Mono::FAR } else { now + Duration::from_millis(ttl_ms) };
                self.filled_until = self.filled_until.max(until);
            }
            (Fault::Partition { .. } | Fault::OneWay { .. } | Fault::Bridge { .. }, _) => {
                self.is_partitioned = true
            }
            (&Fault::Cut { from, to }, _) => _ = self.broken_links.insert((from, to)),
            (&Fault::Restore { from, to }, _) => _ = self.broken_links.remove(&(from, to)),
            (Fault::Heal, _) => (self.is_partitioned, self.broken_links) = (false, BTreeSet::new()),
            _ => {}
        }
        self.advance(now);
    }

    /// Lets time pass. Call it at least once a second.
    pub fn advance(&mut self, now: Mono) {
        self.now = now;
        let seeds = self.application.seeds;
        if self.is_disrupted() || !self.broken_links.is_empty() {
            self.hidden_at = Some(now);
            let new_seeds = self.running.range(..seeds).filter(|(_, process)| !process.is_settled).count();
            if new_seeds * 2 >= seeds {
                self.excuse(Excuse::SecondGroup);
            }
            if self.is_within(REPLACED_WITHIN, self.exited_at) {
                self.excuse(Excuse::LostVoters);
            }
        }
        if self.hidden_at == Some(now) || self.is_throttled() {
            self.hindered_at = Some(now);
        }
        if self.running.range(..seeds).next().is_none() {
            self.seedless_at = now;
        }
        let is_calm = !self.is_within(REPAIRS_WITHIN, self.hindered_at);
        let full: Vec<usize> = self.running.keys().copied().filter(|host| self.may_be_full(*host)).collect();
        for (host, process) in &mut self.running {
            let is_in_reach = |other: &usize| !self.is_partitioned || self.network.connected(*host, *other);
            process.reached.extend((0..self.network.hosts()).filter(is_in_reach));
            process.is_settled |= is_calm && now >= process.started_at.max(self.seedless_at) + JOINS_WITHIN;
            if full.contains(host) {
                process.lacks_until = now + REFILLS_WITHIN;
            }
            if self.full_disks.contains(host) || !process.is_settled {
                self.outdated_disks.insert(*host);
            } else if is_calm {
                self.outdated_disks.remove(host);
            }
        }
        let is_complete = self.running.len() == self.network.hosts();
        self.is_starting = !is_complete && (self.is_starting || self.settled().next().is_none());
        if is_calm {
            self.copies.clear();
        }
        self.record_copies();
    }

    fn settled(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.running.iter().filter(|(_, process)| process.is_settled).map(|(host, process)| (*host, process))
    }

    /// A write that is confirmed now is on the members that its writer reaches.
    fn record_copies(&mut self) {
        let network = &self.network;
        let copies_of = |writer: usize| {
            let has_copy = |(host, process): &(usize, &Process)| {
                let is_reached = network.connected(writer, *host) && network.connected(*host, writer);
                is_reached && !process.is_paused && self.now >= process.lacks_until
            };
            self.settled().filter(has_copy).map(|(host, _)| host).collect()
        };
        let writers = self.running.iter().filter(|(_, process)| !process.is_paused);
        let copies: Vec<BTreeSet<usize>> = writers.map(|(writer, _)| copies_of(*writer)).collect();
        self.copies.extend(copies);
    }

    fn vanish(&mut self, host: usize) {
        let machine = self.application.machine_of(host);
        if self.lost != Some((machine, self.now)) {
            let machines: BTreeSet<usize> =
                self.settled().map(|(host, _)| self.application.machine_of(host)).collect();
            let is_placed = !self.is_within(REPLACED_WITHIN, self.exited_at)
                && self.running.values().all(|process| self.now >= process.started_at + REPLACED_WITHIN);
            if machines.len() < 3 || !is_placed {
                self.excuse(Excuse::LostVoters);
            }
        }
        self.lost = Some((machine, self.now));
        self.exit(host);
    }

    fn exit(&mut self, host: usize) {
        let Some(process) = self.running.remove(&host) else { return };
        let is_with_loss = self.lost == Some((self.application.machine_of(host), self.now));
        let follows_loss = !is_with_loss && self.is_within(REPLACED_WITHIN, self.lost.map(|(_, at)| at));
        if follows_loss || self.is_within(REPAIRS_WITHIN, self.hidden_at) {
            self.excuse(Excuse::LostVoters);
        }
        self.exited_at = Some(self.now);
        let without = |mut hosts: BTreeSet<usize>| {
            hosts.remove(&host);
            hosts
        };
        self.copies = std::mem::take(&mut self.copies).into_iter().map(without).collect();
        let is_saved =
            self.has_disks && process.flushed_at == Some(self.now) && self.outdated_disks.is_empty();
        if self.copies.contains(&BTreeSet::new()) && !(is_saved && self.running.is_empty()) {
            self.excuse(Excuse::LostState);
            if self.running.values().any(|process| self.now < process.lacks_until) {
                self.excuse(Excuse::LostValue);
            }
        }
        if self.running.is_empty() {
            self.copies.clear();
            self.withdraw(Excuse::LostValue);
        }
    }

    /// Whether the guarantees promise that this feature works on this host under the current faults.
    pub fn promises(&self, host: usize, feature: Feature) -> bool {
        let has_seeds = self.running.range(..self.application.seeds).count() == self.application.seeds;
        let is_joined =
            self.settled().count() == self.running.len() || has_seeds && self.broken_links.is_empty();
        if !self.is_active(host) || self.is_disrupted() || self.is_throttled() || !is_joined {
            return false;
        }
        let ends: BTreeSet<usize> = self.broken_links.iter().flat_map(|(from, to)| [*from, *to]).collect();
        let has_detours = ends.is_empty() || ends.len() == 2 && self.running.len() >= 3;
        let has_quorum =
            has_detours && !ends.contains(&host) && !self.is_starting && !self.has(Excuse::LostVoters);
        let full = self.running.values().filter(|process| self.is_full(process)).count();
        match feature {
            Feature::Lock => has_quorum,
            Feature::Update(_) if self.has(Excuse::LostValue) => false,
            Feature::Update(_) => {
                has_quorum && (full == 0 || full == 1 && self.running.len() >= 3 && !self.may_be_full(host))
            }
            Feature::State => has_detours && full == 0,
            Feature::HeldKeys => has_detours,
            Feature::Messages => {
                ends.is_empty() && self.running.keys().any(|other| *other != host && self.is_active(*other))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::swarm::system::draw;

    #[test]
    fn members_are_strangers_only_if_both_started_behind_the_partition() {
        let mut assumptions = Assumptions::new(&draw(1, None).application.unwrap(), 2, false);
        let mut are_strangers_after = |faults: &[Fault]| {
            faults.iter().for_each(|fault| assumptions.apply(Mono(0), fault, false));
            assumptions.are_strangers(0, 1)
        };
        let restart = |host| [Fault::Crash { host }, Fault::Start { host }];
        let partition = || Fault::Partition { hosts: vec![0] };
        assert!(!are_strangers_after(&[Fault::Start { host: 0 }, Fault::Start { host: 1 }, partition()]));
        assert!(!are_strangers_after(&restart(0)));
        assert!(are_strangers_after(&restart(1)));
        assert!(!are_strangers_after(&[Fault::Heal, partition()]));
    }
}
