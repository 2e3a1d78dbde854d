//! Histories in which nothing fails, so all that is promised must hold at once: free locks come soon, nobody
//! loses a lock, and each holder has the largest token of its key. Members are idle, then ask for several
//! keys at a time, leave in order, and start again.

use std::ops::RangeInclusive;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use super::cluster::{Cluster, between};
use super::history::{RunOptions, small_tables};
use crate::histories::Figures;
use crate::histories::limits::reports_high_latency;

/// Time in which groups that were founded apart become one, and their holders get new tokens.
const MEET: Duration = Duration::from_secs(45);
/// First of the keys that are used only once, so they are free.
const FRESH: u128 = 1_000;
/// With disks this slow, two leaves in a row, or that of the last voter, can outlast the leases (`L16`).
const SLOW_DISK: Duration = Duration::from_millis(300);
/// A member can catch up with a voter if its clock is ahead by this many ms. Negative values are slow clocks.
const TOLERATED_LEAD_MS: RangeInclusive<i64> = -70_000..=11_000;

/// Failures of availability, each with the host whose lock was late or lost.
type Outages = Vec<(usize, String)>;

/// Longest time for a free lock: the coordinator may have to call its member and to tell the voters of it,
/// which takes a few round trips. Where a term has few tokens, the next one must be on disks first: two
/// batches, each of which takes up to three times the least.
fn soon(c: &Cluster) -> Duration {
    Duration::from_millis(700)
        + 12 * (c.world.network.delay + c.world.network.distance_max())
        + 6 * c.disk_latency()
}

fn any(c: &mut Cluster) -> usize {
    let living = c.living();
    living[c.rng.below(living.len())]
}

/// Waits until these requests are granted, and gives the locks back.
fn expect(c: &mut Cluster, host: usize, requests: Vec<u64>, what: &str) -> Outages {
    let has = |c: &Cluster, request: &u64| {
        c.check.borrow().held.values().flatten().any(|h| (h.host, h.request) == (host, *request))
    };
    c.run_up_to(soon(c), Duration::from_millis(5), |c| requests.iter().all(|request| has(c, request)));
    let late = requests.iter().filter(|request| !has(c, request)).count();
    let (all, time) = (requests.len(), soon(c));
    requests.into_iter().for_each(|request| c.release(host, request));
    let text = format!("{late} of {all} free locks of host {host}, {what}, took over {time:?}");
    Vec::from_iter((late > 0).then_some((host, text)))
}

/// A member that may have been idle asks for several free keys, in one turn of its event loop or almost so.
fn burst(c: &mut Cluster, fresh: &mut u128) -> Outages {
    let host = any(c);
    let mut requests = Vec::new();
    for _ in 0..1 + c.rng.below(5) {
        *fresh += 1;
        requests.extend(c.lock(host, *fresh, Duration::from_secs(20)));
        if c.rng.chance(0.3) {
            let wait = c.world.network.delay.mul_f64(c.rng.below(30) as f64 / 10.0);
            c.run_for(wait);
        }
    }
    expect(c, host, requests, "asked for at once")
}

/// A member takes one key after the other without a pause. Meanwhile it stands still for a moment, in which
/// it may miss its turn for another key. That one must come nevertheless.
fn hurry(c: &mut Cluster, fresh: &mut u128) -> Outages {
    let (host, other) = (any(c), any(c));
    *fresh += 1;
    let key = *fresh;
    let Some(before) = c.lock(other, key, Duration::from_secs(20)) else { return Vec::new() };
    c.run_for(Duration::from_secs(1));
    let Some(wanted) = c.lock(host, key, Duration::from_secs(60)) else { return Vec::new() };
    if host != other && c.rng.chance(0.5) {
        c.run_for(Duration::from_millis(100));
        c.pause(host);
        c.run_for(Duration::from_millis(600));
        c.release(other, before);
        c.run_for(Duration::from_millis(600));
        c.resume(host);
    } else {
        c.release(other, before);
    }
    let until = c.world.now + Duration::from_secs(12);
    let has = |c: &Cluster| c.check.borrow().granted.iter().rev().any(|(_, h, r)| (*h, *r) == (host, wanted));
    while c.world.now < until && !has(c) && !c.has_failed() {
        *fresh += 1;
        let Some(request) = c.lock(host, *fresh, Duration::from_secs(20)) else { break };
        c.run_for(c.world.network.delay * 3 + Duration::from_millis(1));
        c.release(host, request);
    }
    let text = format!("host {host}, which takes other keys all the time, did not get a free one for 12 s");
    let outages = Vec::from_iter((!has(c)).then_some((host, text)));
    c.release(host, wanted);
    outages
}

/// Whether `host` runs a job to which `other`, which has storage, leaves no vote: the job has none, or the handover
/// is not on disk before the leave ends.
fn lacks_vote_by_storage(c: &Cluster, host: usize, other: usize) -> bool {
    let has_storage = |host: usize| c.world.hosts[host].disk.is_some();
    c.jobs.contains(&host) && has_storage(other) && (!has_storage(host) || c.disk_latency() >= SLOW_DISK)
}

/// Whether the member on `host` is no voter, and its clock is too far from that of `other` to catch up with it.
fn lacks_vote_by_skew(c: &Cluster, host: usize, other: usize) -> bool {
    let lead_ms = c.world.hosts[host].clock_offset_ms - c.world.hosts[other].clock_offset_ms;
    let is_voter = c
        .world
        .gossip(host)
        .is_some_and(|gossip| gossip.locks_term().is_some_and(|term| term.voters.contains(&gossip.id())));
    !TOLERATED_LEAD_MS.contains(&lead_ms) && !is_voter
}

/// One or two members leave in order while all hold locks, mostly the one that grants them. The others must
/// keep theirs.
fn leave(c: &mut Cluster, rng: &mut Rng, fresh: &mut u128) -> Outages {
    let living = c.living();
    let mut held = Vec::new();
    for host in &living {
        *fresh += 1;
        held.extend(c.lock(*host, *fresh, Duration::from_secs(20)).map(|request| (*host, request)));
    }
    c.run_for(soon(c) + between(rng, 0, 5_000));
    let lost = c.lost.len();
    let mut left = Vec::new();
    for _ in 0..1 + usize::from(living.len() > 3 && rng.chance(0.3)) {
        let leaver = c.coordinator().filter(|_| rng.chance(0.7)).unwrap_or_else(|| any(c));
        // When the last voter stops, the others lose their locks unless one of them can take its vote (`L16`, `L20`).
        let is_successor = |host: &usize| {
            *host != leaver
                && !left.contains(host)
                && !lacks_vote_by_storage(c, *host, leaver)
                && !lacks_vote_by_skew(c, *host, leaver)
        };
        if !living.iter().any(is_successor) {
            break;
        }
        c.leave(leaver);
        left.push(leaver);
        c.run_for(between(rng, 0, 3_000));
    }
    c.run_for(Duration::from_secs(8));
    let mut outages: Outages = c.lost[lost..]
        .iter()
        .map(|(at, host, _)| (*host, format!("host {host} lost a lock at {at:?}, as {left:?} left")))
        .collect();
    if !outages.is_empty() && left.len() > 1 && c.disk_latency() >= SLOW_DISK {
        c.figures.count("excused by two leaves with slow disks", 1);
        outages.clear();
    }
    for (host, request) in held {
        if c.runs(host) && !left.contains(&host) {
            c.release(host, request);
        }
    }
    for host in left {
        if !c.world.is_up(host) {
            c.start(host);
        }
    }
    c.run_for(Duration::from_secs(3));
    outages
}

/// Ends all faults of the network, waits until everybody has met, and checks what is promised. If locks
/// are late or lost only on hosts that report `high-latency`, they must work at the supported distance.
pub fn check(c: &mut Cluster, rng: &mut Rng, rounds: usize) {
    c.hold_for = None;
    c.world.network.loss = crate::Loss::Independent(0.0);
    c.world.network.reorder = 0.0;
    let held: Vec<(usize, u64)> =
        c.check.borrow().held.values().flatten().map(|h| (h.host, h.request)).collect();
    held.into_iter().for_each(|(host, request)| c.release(host, request));
    c.run_for(MEET);
    // A report disappears when the distant member leaves, so the reports are read before the first round.
    let is_too_far = Vec::from_iter((0..c.hosts()).map(|host| reports_high_latency(&c.world, host)));
    let mut fresh = FRESH;
    // The first lock after a long time may need an election.
    let host = any(c);
    if let Some(request) = c.lock(host, fresh, Duration::from_secs(20)) {
        c.run_for(Duration::from_secs(8));
        c.release(host, request);
    }
    for _ in 0..rounds {
        if c.has_failed() {
            break;
        }
        c.run_for(between(rng, 0, 12_000));
        let outages = match rng.below(5) {
            0 if c.living().len() > 1 => leave(c, rng, &mut fresh),
            1 => hurry(c, &mut fresh),
            _ => burst(c, &mut fresh),
        };
        if let Some((_, text)) = outages.iter().find(|(host, _)| !is_too_far[*host]) {
            let failure = format!("{:?}: although nothing fails, {text}", c.world.now);
            c.check.borrow_mut().failure.get_or_insert(failure);
        } else if !outages.is_empty() && !c.has_failed() {
            c.figures.count("excused by high-latency", 1);
            c.world.network.limit_to_supported_distance();
            return check(c, rng, rounds);
        }
    }
}

/// Members that know nothing of each other use the same keys, and then meet. Each key must soon have one
/// holder, whose token is the largest.
fn meet(c: &mut Cluster, rng: &mut Rng) {
    let hosts = c.hosts();
    let side = |host: usize| host % 2;
    for host in 0..hosts {
        (c.seeds, c.has_disjoint_seeds) = (Some(vec![side(host)]), true);
        c.start(host);
        c.run_for(between(rng, 0, 3_000));
    }
    c.run_for(Duration::from_secs(12));
    let mut wants: Vec<(usize, u128, Option<u64>)> = Vec::new();
    for key in 1..=3 {
        for host in [any(c), any(c), any(c)] {
            wants.push((host, key, None));
        }
    }
    // As leaders do, all ask again whenever they have lost a lock.
    let met = c.world.now + between(rng, 2_000, 20_000);
    let until = met + MEET;
    let mut has_met = false;
    while c.world.now < until && !c.has_failed() {
        if !has_met && c.world.now >= met {
            has_met = true;
            let from = any(c);
            c.join(from, 1 - side(from));
        }
        for (host, key, request) in &mut wants {
            let lost = request.is_some_and(|r| c.lost.iter().any(|(_, h, lost)| (*h, *lost) == (*host, r)));
            if request.is_none() || lost {
                *request = c.lock(*host, *key, Duration::from_secs(600));
            }
        }
        c.run_for(Duration::from_millis(500));
    }
    let now = c.world.now;
    c.check.borrow_mut().check_met(now);
    // Only the members that list a seed find it after its restart.
    c.list_seeds(vec![0, 1]);
    c.has_disjoint_seeds = false;
    for (host, _, request) in wants {
        request.into_iter().for_each(|request| c.release(host, request));
    }
}

/// Runs one history without a fault.
pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed);
    let hosts = 2 + rng.below(6);
    let mut config = Config::lan();
    config.locks.blocked_max = [1_000_000, 30_000_000][rng.below(2)];
    small_tables(&mut config, &mut rng);
    config.locks.without = options.without;
    config.locks.is_bootstrap_manual = options.is_manual;
    let mut c = Cluster::new(rng.u64(), hosts, config, true);
    if options.is_manual {
        c.add_disks(Duration::from_millis(5));
    }
    c.trace = options.trace;
    c.world.network.delay = Duration::from_micros([100, 1_500, 10_000, 45_000][rng.below(4)]);
    c.world.network.delay_deviation = c.world.network.delay / 4;
    if rng.chance(0.4) && !options.is_manual {
        meet(&mut c, &mut rng);
    } else {
        for host in 0..hosts {
            c.start(host);
            c.run_for(between(&mut rng, 0, 1_000));
        }
        if options.is_manual {
            c.bootstrap();
        }
    }
    if !c.has_failed() {
        check(&mut c, &mut rng, 12);
    }
    c.end(Some(Duration::ZERO))
}
