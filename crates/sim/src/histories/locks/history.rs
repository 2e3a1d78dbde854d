//! Random histories: members come, go, crash, pause and restart, the network is cut in all ways, and
//! meanwhile all members use locks.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::{LockRule, Presence, Term};
use hearsay_proto::Config;
use hearsay_proto::member::MemberId;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::cluster::{Cluster, between};
use super::{fault_free, servers};
use crate::Loss;
use crate::histories::Figures;
use crate::histories::groups::lacks_saved_voter;
use crate::histories::limits::{reports_incomplete_state, reports_no_locks};
use crate::network::BRIDGE;

const KEYS: usize = 3;
/// Time after the last fault within which every member must be able to lock again.
const AGAIN_WITHIN: Duration = Duration::from_secs(90);

#[derive(Clone, Default)]
pub struct RunOptions {
    /// A rule of the lock protocol to switch off. The checks must notice that.
    pub without: Option<LockRule>,
    /// Prints each step.
    pub trace: bool,
    pub kind: Kind,
    /// The servers have `storage` and `locks.bootstrap: 'manual'`, and an operator bootstraps them. Only
    /// [`Kind::Random`] and [`Kind::Maintenance`] support it.
    pub is_manual: bool,
}

/// Which histories to run.
#[derive(Clone, Copy, Default)]
pub enum Kind {
    /// Faults at random times, or none.
    #[default]
    Random,
    /// Ordinary deployments.
    Deployments,
    /// Holders read and write the state, through failovers, partitions and deployments.
    Reads,
    /// Faults just as a group is founded.
    Foundings,
    /// Faults just as the voters decide on a term.
    Terms,
    /// Faults that make a running member look as if it had exited.
    Exits,
    /// Restarts of all seeds together.
    Seeds,
    /// Restarts, moves and rollouts of servers, some of them beside a partition.
    Maintenance,
}

pub fn hold_for(rng: &mut Rng) -> Duration {
    match rng.below(10) {
        0..6 => between(rng, 1, 300),
        6..9 => between(rng, 300, 5_000),
        _ => between(rng, 5_000, 40_000),
    }
}

fn lock_somewhere(c: &mut Cluster) {
    let living = c.living();
    if !living.is_empty() {
        let host = living[c.rng.below(living.len())];
        let key = 1 + c.rng.below(KEYS) as u128;
        let timeout = between(&mut c.rng, 0, 20_000);
        c.lock(host, key, timeout);
    }
}

/// Locks are used for a random time between these, in ms.
pub(super) fn lock_between(c: &mut Cluster, low: usize, high: usize) {
    let time = between(&mut c.rng, low, high);
    lock_for(c, time);
}

fn lock_for(c: &mut Cluster, time: Duration) {
    let until = c.world.now + time;
    while c.world.now < until && !c.has_failed() {
        lock_somewhere(c);
        let step = between(&mut c.rng, 20, 1_500);
        c.run_until((c.world.now + step).min(until));
    }
}

fn split(c: &mut Cluster, chance: f64) {
    let side: Vec<u32> = (0..c.hosts()).map(|_| u32::from(c.rng.chance(chance))).collect();
    c.partition(&side);
}

fn start_missing(c: &mut Cluster, chance: f64) {
    for host in 0..c.hosts() {
        if !c.world.is_up(host) && c.rng.chance(chance) {
            c.start(host);
        }
    }
}

/// Causes a random fault, or ends the faults of the network and all pauses.
pub(super) fn happen(c: &mut Cluster) {
    let host = c.rng.below(c.hosts());
    let other = c.rng.below(c.hosts());
    let lives = c.world.is_up(host);
    match c.rng.below(20) {
        0..3 if lives => {
            c.crash(host);
            if c.rng.chance(0.6) {
                // The process starts again soon, as a supervisor does it.
                c.run_between(200, 4_000);
                c.start(host);
            }
        }
        3 if lives => {
            for host in c.living() {
                if c.rng.chance(0.4) {
                    c.crash(host);
                }
            }
        }
        4..6 if lives => c.leave(host),
        0..9 if !lives => c.start(host),
        9..11 => c.pause(host),
        11 if c.rng.chance(0.5) => c.hang(host),
        11 => {
            // The wall clock is set, by up to an hour in either direction.
            let by = c.rng.below(7_200_000) as i64 - 3_600_000;
            let by = if c.rng.chance(0.5) { by } else { by / 1_000 };
            c.set_clock(host, by);
        }
        12..14 => split(c, 0.5),
        14 => {
            c.world.network.cut(host, other);
            if c.rng.chance(0.5) {
                c.world.network.cut(other, host);
            }
        }
        15 if c.rng.chance(0.5) => c.world.network.deafen(host),
        15 => c.world.network.mute(host),
        _ => heal(c),
    }
}

fn heal(c: &mut Cluster) {
    c.world.network.heal();
    for host in 0..c.hosts() {
        c.resume(host);
    }
}

/// Causes long cuts, while processes crash and start again at their addresses. So the voters change on one
/// side of a cut, and those on the other side may believe that they are still the only ones.
fn drift(c: &mut Cluster) {
    match c.rng.below(10) {
        0..3 => split(c, 0.4),
        3 => c.world.network.heal(),
        _ => {
            let first = c.rng.below(c.hosts());
            let many = if c.rng.chance(0.3) { 1 + c.rng.below(c.hosts() - 1) } else { 1 };
            for next in 0..many {
                let host = (first + next) % c.hosts();
                if c.rng.chance(0.2) {
                    c.leave(host);
                } else if c.world.is_up(host) {
                    c.crash(host);
                }
            }
            c.run_between(100, 3_000);
            start_missing(c, 0.9);
        }
    }
}

/// One of three voters is cut off, and the others replace it by newcomers. Then those two crash, and start
/// again on the side of the first one. That one sees that both have ended, and must not believe that it is
/// the last voter. `at_once`: they crash just after they have decided to replace the first one. If their
/// disks did not know of that, it would go on with them.
fn swap(c: &mut Cluster, at_once: bool) {
    if at_once {
        c.forgets = 0.0;
        for disk in c.world.hosts.iter_mut().filter_map(|host| host.disk.as_mut()) {
            disk.latency = Duration::from_millis(300);
        }
    }
    lock_between(c, 4_000, 9_000);
    let coordinator = c.coordinator();
    let Some(lost) = (0..3).find(|host| c.world.is_up(*host) && coordinator != Some(*host)) else { return };
    let Some(id) = c.world.gossip(lost).map(|gossip| gossip.id()) else { return };
    c.world.network.partition(|host| u32::from(host == lost));
    (3..c.hosts()).for_each(|host| c.start(host));
    if at_once {
        c.run_up_to(Duration::from_secs(25), Duration::from_millis(1), |c| {
            let check = c.check.borrow();
            let newest = check.terms().max_by_key(|term| term.number);
            !newest.is_some_and(|term| term.voters.contains(&id))
        });
    } else {
        lock_between(c, 3_000, 25_000);
    }
    let others: Vec<usize> = (0..3).filter(|host| *host != lost).collect();
    others.iter().for_each(|host| c.crash(*host));
    c.world.network.heal();
    c.world.network.partition(|host| u32::from(host < 3));
    if !at_once {
        c.run_between(200, 3_000);
    }
    others.iter().for_each(|host| c.start(*host));
    lock_for(c, Duration::from_secs(if at_once { 30 } else { 20 }));
}

/// One voter no longer hears the coordinator, while the others do. If it could replace the coordinator before
/// the lease is over, that one would go on with those that hear it alone.
fn rebel(c: &mut Cluster) {
    lock_between(c, 4_000, 9_000);
    let Some(coordinator) = c.coordinator() else { return };
    let living = c.living();
    let at = living.iter().position(|host| *host == coordinator).unwrap_or(0);
    let (holder, voter) = (living[(at + 1) % living.len()], living[(at + 2) % living.len()]);
    c.hold_for = None;
    c.lock(holder, 50, Duration::from_secs(5));
    c.run_for(Duration::from_secs(2));
    for near in [coordinator, holder] {
        c.world.network.cut(near, voter);
        c.world.network.cut(voter, near);
    }
    let terms = c.check.borrow().terms().count();
    c.run_up_to(Duration::from_secs(5), Duration::from_millis(1), |c| {
        c.check.borrow().terms().count() != terms
    });
    c.world.network.heal();
    c.world.network.partition(|host| u32::from(host == coordinator || host == holder));
    c.lock(voter, 50, Duration::from_secs(20));
    c.run_for(Duration::from_secs(12));
    c.hold_for = Some(hold_for);
}

/// A member asks for its first lock just as it is cut off together with the coordinator, whose lease still
/// runs. If it got the lock before the voters have it on their list, the next coordinator would not wait for
/// it.
fn strand(c: &mut Cluster) {
    let hosts = c.living();
    c.hold_for = None;
    c.lock(hosts[0], 70, Duration::from_secs(10));
    c.run_between(8_000, 12_000);
    let coordinator = c.coordinator();
    let mut others = hosts[1..].iter().copied().filter(|host| Some(*host) != coordinator);
    if let (Some(coordinator), Some(stranded), Some(rival)) = (coordinator, others.next(), others.next()) {
        c.world.network.partition(|host| u32::from(host == coordinator || host == stranded));
        c.run_between(0, 1_500);
        c.lock(stranded, 71, Duration::from_secs(5));
        c.lock(rival, 71, Duration::from_secs(20));
        c.run_for(Duration::from_secs(12));
        c.world.network.heal();
    }
    c.hold_for = Some(hold_for);
}

/// The coordinator leaves, and the next one is cut off as soon as it has taken over. It has a lock of the
/// coordinator before, which the others must not get while it still believes that it holds it.
fn bequeath(c: &mut Cluster) {
    lock_between(c, 4_000, 9_000);
    c.hold_for = None;
    for host in c.living() {
        c.lock(host, 60 + host as u128, Duration::from_secs(5));
    }
    c.run_between(500, 2_500);
    let Some(first) = c.coordinator() else { return };
    c.leave(first);
    let next = |c: &Cluster| c.coordinator().filter(|host| *host != first);
    c.run_up_to(Duration::from_secs(3), Duration::from_millis(1), |c| next(c).is_some());
    if let Some(next) = next(c) {
        let wait = c.world.network.delay * c.rng.below(12) as u32;
        c.run_for(wait);
        c.world.network.partition(|host| u32::from(host == next));
        for host in c.living().into_iter().filter(|host| *host != next) {
            c.lock(host, 60 + next as u128, Duration::from_secs(20));
        }
        c.run_for(Duration::from_secs(12));
        c.world.network.heal();
    }
    c.hold_for = Some(hold_for);
}

/// Two of three members start anew while the third one, which has the locks, is out of their sight. The cut
/// ends at any time while they found their group, for one of them or for both.
pub(super) fn begin_anew(c: &mut Cluster) {
    c.run_for(Duration::from_secs(6));
    c.lock(0, 1, Duration::from_secs(5));
    c.run_for(Duration::from_secs(3));
    (1..3).for_each(|host| c.crash(host));
    c.run_for(Duration::from_secs(8));
    c.world.network.partition(|host| u32::from(host == 0));
    (1..3).for_each(|host| c.start(host));
    if c.rng.chance(0.5) {
        c.run_between(0, 1_500);
        (1..3).for_each(|host| _ = c.lock(host, 1, Duration::from_secs(30)));
        c.run_between(0, 1_500);
        let sees = 1 + c.rng.below(3);
        c.world
            .network
            .partition(|host| if host == sees || sees == 3 { BRIDGE } else { u32::from(host == 0) });
    } else {
        // One meets the third one while the other founds the group, and stands still before it can tell that
        // one what it learns.
        c.run_between(2_000, 4_000);
        c.partition(&[1, 0, BRIDGE]);
        c.join(0, 2);
        let delay = c.world.network.delay;
        let wait = delay.mul_f64(4.0 * c.rng.unit());
        c.run_for(wait);
        c.lock(1, 1, Duration::from_secs(30));
        c.run_for(delay * 7 / 2);
        c.pause(2);
    }
    c.run_for(Duration::from_secs(20));
    heal(c);
}

/// Everybody waits for one lock, and the coordinator leaves each time just after it has granted it. Many
/// messages are late.
fn hurry(c: &mut Cluster) {
    let (reorder, by) = (c.world.network.reorder, c.world.network.reorder_by);
    (c.world.network.reorder, c.world.network.reorder_by) = (0.5, Duration::from_secs(3));
    c.hold_for = Some(|rng| between(rng, 500, 4_000));
    for _ in 0..6 {
        for host in c.living() {
            c.lock(host, 1, Duration::from_secs(20));
        }
        let granted = c.check.borrow().granted.len();
        let is_granted = |c: &Cluster| c.check.borrow().granted.len() != granted;
        c.run_up_to(Duration::from_secs(8), Duration::from_micros(200), is_granted);
        c.run_between(0, 4_000);
        let Some(coordinator) = c.coordinator() else { break };
        let held = c.check.borrow().held.get(&1).and_then(|all| all.first()).map(|h| (h.host, h.request));
        if let Some((host, request)) = held.filter(|(host, _)| c.runs(*host)) {
            c.release(host, request);
        }
        c.run_for(Duration::from_micros(700));
        c.leave(coordinator);
        c.run_between(100, 3_000);
        start_missing(c, 1.0);
    }
    (c.world.network.reorder, c.world.network.reorder_by) = (reorder, by);
    c.hold_for = Some(hold_for);
}

/// All members are replaced, one after the other.
fn roll(c: &mut Cluster) {
    for host in c.living() {
        c.resume(host);
        if c.rng.chance(0.8) {
            c.leave(host);
        } else {
            c.crash(host);
        }
        c.run_between(100, 6_000);
        if c.world.is_up(host) {
            c.crash(host);
        }
        c.start(host);
        lock_between(c, 200, 4_000);
    }
}

/// Lets the tables of the locks be full soon in some histories.
pub fn small_tables(config: &mut Config, rng: &mut Rng) {
    if rng.chance(0.3) {
        config.locks.tokens = 8;
    }
    if rng.chance(0.3) {
        config.locks.tables = 2 + rng.below(3);
    }
}

/// Gives all hosts a disk, or in a third of the histories with automatic bootstrap every second one.
fn draw_disks(c: &mut Cluster, rng: &mut Rng) {
    c.add_disks(Duration::from_millis([1, 20, 300][rng.below(3)]));
    c.forgets = [0.0, 0.0, 0.3][rng.below(3)];
    if !c.world.config.locks.is_bootstrap_manual && rng.chance(0.33) {
        c.world.hosts.iter_mut().skip(rng.below(2)).step_by(2).for_each(|host| host.disk = None);
        c.figures.count("histories with mixed disks", 1);
    }
}

/// Runs one random history. In every fourth one nothing fails, and another fourth spans regions.
pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    if seed % 4 == 3 {
        return fault_free::run(seed, options);
    }
    let mut rng = Rng::from_number(seed);
    let hosts = 2 + rng.below(7);
    let mut config = Config::lan();
    small_tables(&mut config, &mut rng);
    config.locks.blocked_max = [2_000_000, 30_000_000][rng.below(2)];
    config.locks.without = options.without;
    config.locks.is_bootstrap_manual = options.is_manual;
    let disks = rng.chance(0.6) || options.is_manual;
    if disks {
        // A tiny table of exits would reach the limit of `L33`, which takes over 1,024 exits in production.
        config.locks.tables = Config::lan().locks.tables;
    }
    let mut c = Cluster::new(rng.u64(), hosts, config, true);
    c.trace = options.trace;
    c.zones = super::cluster::zones_of(seed);
    c.rejects = Rng::from_number(!seed).chance(0.3);
    c.check.borrow_mut().same_seeds = true;
    c.world.network.draw_quality(&mut rng, &[0.0, 0.01, 0.03, 0.2]);
    c.world.network.reorder_by = Duration::from_secs([1, 3, 10][rng.below(3)]);
    if seed % 4 == 1 {
        c.world.network.draw_regions(seed);
    }
    if disks {
        draw_disks(&mut c, &mut rng);
    }
    let (rolls, drifts) = (rng.chance(0.2), rng.chance(0.25));
    let swaps = hosts >= 6 && rng.chance(0.3);
    let faults = 5 + rng.below(20);
    c.hold_for = Some(hold_for);
    if options.is_manual || rng.chance(0.3) {
        servers::add_visitors(&mut c, &mut rng);
    }
    let keeps_directories = c.forgets == 0.0 && c.world.hosts.iter().all(|host| host.disk.is_some());
    c.check.borrow_mut().is_strict |= keeps_directories;
    for host in 0..hosts {
        if host < c.servers || rng.chance(0.5) {
            c.start(host);
        }
        c.run_for(Duration::from_millis(rng.below(500) as u64));
    }
    // In the other histories, faults can come before the first lock.
    if options.is_manual || swaps || rng.chance(0.8) {
        c.bootstrap();
    }
    if swaps {
        // The bootstrap has needed all seeds.
        for host in 3..hosts {
            c.leave(host);
            c.run_up_to(Duration::from_secs(20), Duration::from_secs(1), |c| !c.world.is_up(host));
        }
    }
    if hosts == 3 && rng.chance(0.2) {
        c.hold_for = None;
        begin_anew(&mut c);
        c.hold_for = Some(hold_for);
    } else if swaps {
        let at_once = disks && rng.chance(0.5);
        swap(&mut c, at_once);
    } else if rng.chance(0.1) {
        hurry(&mut c);
    } else if hosts >= 5 && rng.chance(0.1) {
        rebel(&mut c);
    } else if hosts >= 4 && rng.chance(0.15) {
        bequeath(&mut c);
    } else if hosts >= 5 && rng.chance(0.1) {
        strand(&mut c);
    }
    for _ in 0..faults {
        if c.has_failed() {
            break;
        }
        if options.is_manual && rng.chance(0.2) {
            servers::repeat_command(&mut c);
        }
        if rng.chance(0.1) {
            servers::restart_servers(&mut c)
        } else if drifts {
            drift(&mut c)
        } else {
            happen(&mut c)
        }
        let wait = if rng.chance(0.3) { between(&mut rng, 1, 500) } else { between(&mut rng, 500, 8_000) };
        lock_for(&mut c, wait);
    }
    if rolls && !c.has_failed() {
        c.world.network.heal();
        roll(&mut c);
    }
    let again = if c.has_failed() { None } else { finish(&mut c) };
    if again.is_some() && !c.has_failed() {
        fault_free::check(&mut c, &mut rng, 3);
    }
    c.end(again)
}

/// Ends all faults. Then each living member must soon get a lock for a key of its own, unless it reports missing voters
/// or seeds. In that case all hosts return, and an operator ends any remaining wait. Returns the time until all had a
/// lock, if that needed neither.
pub(super) fn finish(c: &mut Cluster) -> Option<Duration> {
    heal(c);
    c.world.network.loss = Loss::Independent(0.01);
    c.run_for(Duration::from_secs(6));
    c.forgets = 0.0;
    if c.living().is_empty() {
        c.start(0);
    }
    let healed = c.world.now;
    let mut waits = BTreeSet::new();
    let from = c.check.borrow().granted.len();
    for host in c.living() {
        if let Some(request) = c.lock(host, 100 + host as u128, Duration::from_secs(600)) {
            waits.insert((host, request));
        }
    }
    let last = await_grants(c, &mut waits, from);
    if waits.is_empty() {
        return Some(last.since(healed));
    }
    if let Err(failure) = resume_stopped_locks(c, &mut waits, from) {
        let known = Vec::from_iter(c.world.members().filter_map(|(_, gossip)| gossip.locks_term()));
        let failure = format!("{failure} for {waits:?}; terms {known:?}; {}", c.states());
        c.check.borrow_mut().failure.get_or_insert(failure);
    }
    None
}

/// Starts the missing hosts, and then follows the advice of `health()` if requests still wait.
fn resume_stopped_locks(
    c: &mut Cluster,
    waits: &mut BTreeSet<(usize, u64)>,
    from: usize,
) -> Result<(), String> {
    let is_explained = has_lost_voters(c)
        || reports_missing_host(c, waits)
        || reports_missing_seeds(c, waits)
        || lacks_saved_voter(&c.world);
    if !is_explained {
        return Err("no lock within 90 s".to_owned());
    }
    if c.living().len() < c.hosts() {
        start_missing(c, 1.0);
        await_grants(c, waits, from);
    }
    c.figures.count("resumed when all hosts were back", usize::from(waits.is_empty()));
    if waits.is_empty() { Ok(()) } else { servers::follow_remedy(c, waits) }
}

/// Waits up to [`AGAIN_WITHIN`] for the requests in `waits`, each of which is a host and a number, and removes those
/// that have finished. `from` is the number of earlier grants. Returns the time of the last grant.
pub(super) fn await_grants(c: &mut Cluster, waits: &mut BTreeSet<(usize, u64)>, from: usize) -> Mono {
    let began = c.world.now;
    let mut last = began;
    while !waits.is_empty() && c.world.now < began + AGAIN_WITHIN && !c.has_failed() {
        c.run_for(Duration::from_millis(250));
        for (at, host, request) in &c.check.borrow().granted[from..] {
            if waits.remove(&(*host, *request)) {
                last = last.max(*at);
            }
        }
        waits.retain(|(host, request)| c.check.borrow().requests.contains_key(&(*host, *request)));
    }
    last
}

/// Whether too few voters are running for a quorum.
fn has_lost_voters(c: &Cluster) -> bool {
    let ids = c.ids();
    let known: Vec<Term> = c.world.members().filter_map(|(_, gossip)| gossip.locks_term().cloned()).collect();
    let decide = |voters: &[MemberId], coordinator: MemberId| {
        let alive = voters.iter().filter(|v| ids.contains_key(v)).count();
        alive * 2 > voters.len() || alive * 2 == voters.len() && ids.contains_key(&coordinator)
    };
    let can = |term: &Term| decide(&term.voters, term.coordinator);
    // A new group waits for another one whose voters were lost, and tells its users whom to give up (`L23`).
    let awaits_lost = c.world.members().any(|(_, gossip)| {
        let rival = gossip.locks_state().filter(|s| gossip.locks_term().is_some_and(|t| t.group != s.group));
        rival.is_some_and(|rival| {
            let voters: Vec<MemberId> = rival.voters.iter().map(|voter| voter.id).collect();
            !decide(&voters, rival.coordinator)
                && rival.voters.iter().any(|voter| voter.presence == Presence::Dead)
        })
    });
    awaits_lost || !known.is_empty() && !known.iter().any(can)
}

/// Whether a host is down before a group's first lock, and each request in `waits` reports a wait. A new group needs
/// every seed or the last voters' directories, and the state of dead members (`J1`).
fn reports_missing_host(c: &Cluster, waits: &BTreeSet<(usize, u64)>) -> bool {
    let ids = c.ids();
    let mut known = c.world.members().filter_map(|(_, gossip)| gossip.locks_term());
    let is_first = !known.any(|term| c.groups.granting.contains(&term.group));
    // Only the voters of a new group know that it still lacks its majority (`L23`).
    let coordinator_of = |host: usize| ids.get(&c.world.gossip(host)?.locks_term()?.coordinator);
    let reports =
        |host: &usize| reports_incomplete_state(&c.world, *host) || reports_no_locks(&c.world, *host);
    let is_reported =
        waits.iter().all(|(host, _)| reports(host) || coordinator_of(*host).is_some_and(reports));
    is_first && c.living().len() < c.hosts() && is_reported
}

/// Whether each request in `waits` is on a member whose seeds are all down, and which reports that it gets no locks.
fn reports_missing_seeds(c: &Cluster, waits: &BTreeSet<(usize, u64)>) -> bool {
    waits.iter().all(|(host, _)| {
        let has_joined = c.world.gossip(*host).is_some_and(|gossip| gossip.locks_term().is_some());
        let has_seed = c.world.seeds_of(*host).iter().any(|seed| c.world.is_up(*seed));
        !has_joined && !has_seed && reports_no_locks(&c.world, *host)
    })
}
