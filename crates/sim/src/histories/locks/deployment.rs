//! Ordinary deployments, in which nobody may have to do anything for locks to go on: processes that are
//! killed, also two or half of them together, stopped, cut off and replaced one after the other, and clusters
//! that shrink and grow.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::cluster::{Cluster, between};
use crate::histories::Figures;

/// The key that all members lock.
const KEY: u128 = 1;
/// Members that ask for the lock at the same moment.
const ASKERS: usize = 5;
const MEMBERS: usize = 5;
const ROUNDS: usize = 40;
/// Longest time without a lock after the end of one process for which there are witnesses.
const ONE: Duration = Duration::from_secs(1);
/// Longest time without a lock after a member has left.
const LEFT: Duration = ONE;
/// A voter that was killed is replaced within this time: witnesses need one probe round (`D16`), and the
/// other voters a few round trips. If the coordinator is killed sooner, both count as lost at once.
const REPLACED: Duration = Duration::from_millis(300);
/// A voter's replacement also waits this long for an invited member that is still catching up (`U8`, `L13`). Members
/// that restart together must do that.
const INVITATION: Duration = Duration::from_millis(1_500);
/// A restarted seed is a voter within this time, even if it must first catch up (`U8`). That takes a
/// comparison of the state of 3 s ago, and up to two heartbeats.
const VOTES_AGAIN: Duration = Duration::from_secs(8);
/// Longest time without a lock if most voters may have been lost, or if nobody can know whether a process has
/// ended.
const MOST: Duration = Duration::from_secs(9);
/// Longest time from the start of all members to the first lock. The founder waits for the leases of seeds
/// that it has not met (`L17`).
const FIRST: Duration = Duration::from_secs(7);
/// Longest time between the starts of two killed members.
const START_GAP: Duration = Duration::from_millis(500);
/// Time after which a cluster counts as one in which nobody ever gets the lock again.
const NEVER: Duration = Duration::from_secs(60);

/// Runs for this time, in which members ask for the lock again and again.
pub(super) fn load(c: &mut Cluster, time: Duration) {
    let until = c.world.now + time;
    while c.world.now < until && !c.has_failed() {
        let living = c.living();
        let first = c.rng.below(living.len());
        for host in living.iter().cycle().skip(first).take(ASKERS.min(living.len())) {
            c.lock(*host, KEY, Duration::from_secs(5));
        }
        c.run_until((c.world.now + Duration::from_millis(200)).min(until));
    }
}

/// Runs `act`, after which members must be able to lock, and goes on until one does. Fails if nobody got the
/// lock for longer than `within`. Returns the longest time without a grant.
pub(super) fn bear(
    c: &mut Cluster,
    what: &str,
    within: Duration,
    act: impl FnOnce(&mut Cluster),
) -> Duration {
    let (from, mut last) = (c.check.borrow().granted.len(), c.world.now);
    act(c);
    let acted = c.world.now;
    let is_over =
        |c: &Cluster| c.has_failed() || c.check.borrow().granted.last().is_some_and(|(at, ..)| *at > acted);
    while !is_over(c) && c.world.now < acted + NEVER {
        load(c, Duration::from_millis(200));
    }
    let mut gap = Duration::ZERO;
    let mut check = c.check.borrow_mut();
    for at in check.granted[from..].iter().map(|(at, ..)| *at).chain([c.world.now]) {
        gap = gap.max(at.since(last));
        last = at;
    }
    // Newcomers that met nobody else in time have a group of their own, until one of the two ends.
    let within = if check.apart { within.max(MOST) } else { within };
    if gap > within {
        let failure = format!("{:?}: {what}: no lock for {gap:?}; {}", c.world.now, c.states());
        check.failure.get_or_insert(failure);
    }
    gap
}

/// Kills processes together, and starts others at their addresses.
pub(super) fn kill(c: &mut Cluster, hosts: &[usize], pause: Duration) {
    hosts.iter().for_each(|host| c.crash(*host));
    load(c, pause);
    hosts.iter().for_each(|host| c.start(*host));
}

/// Causes a random fault under load, after which as many members live as before.
/// `restarted_at` is when two members last restarted together.
fn faults(c: &mut Cluster, rng: &mut Rng, restarted_at: &mut Option<Mono>) -> Duration {
    let living = c.living();
    let first = rng.below(living.len());
    let (one, other) = (living[first], living[(first + 1) % living.len()]);
    let pause = between(rng, 0, 1_500);
    let long = between(rng, 0, 8_000);
    let may_catch_up = restarted_at.is_some_and(|at| c.world.now.since(at) < VOTES_AGAIN);
    let replaced = if may_catch_up { REPLACED + INVITATION } else { REPLACED };
    let is_soon = c.killed.is_some_and(|at| c.world.now.since(at) < replaced);
    match rng.below(5) {
        0 => bear(c, "killed", if is_soon { MOST } else { ONE }, |c| kill(c, &[one], pause)),
        1 => bear(c, "two killed", MOST, |c| {
            kill(c, &[one, other], pause);
            *restarted_at = Some(c.world.now);
        }),
        2 => bear(c, "stopped", MOST, |c| {
            c.pause(one);
            load(c, long);
            c.resume(one);
        }),
        3 => bear(c, "cut off", MOST, |c| {
            c.world.network.partition(|host| u32::from(host == one));
            load(c, long);
            c.world.network.heal();
        }),
        _ => bear(c, "replaced", LEFT, |c| replace(c, one, pause)),
    }
}

/// Runs until all members of a small cluster are voters, and have had time to open their liveness connections.
fn await_voters(c: &mut Cluster) {
    let until = c.world.now + VOTES_AGAIN;
    load(c, Duration::from_secs(3));
    let all_vote = |c: &Cluster| {
        c.world
            .members()
            .all(|(_, gossip)| gossip.locks_term().is_some_and(|t| t.voters.contains(&gossip.id())))
    };
    while !all_vote(c) && c.world.now < until && !c.has_failed() {
        load(c, Duration::from_millis(200));
    }
    if !all_vote(c) {
        let failure =
            format!("{:?}: a member is no voter after {VOTES_AGAIN:?}; {}", c.world.now, c.states());
        c.check.borrow_mut().failure.get_or_insert(failure);
    }
}

/// A voter is killed, and the coordinator as soon as that one has been replaced. Others start at their
/// addresses.
fn kill_in_turn(c: &mut Cluster, rng: &mut Rng) -> Duration {
    await_voters(c);
    let Some(coordinator) = c.coordinator() else { return Duration::ZERO };
    let others: Vec<usize> = c.living().into_iter().filter(|host| *host != coordinator).collect();
    let first = others[rng.below(others.len())];
    let apart = REPLACED + between(rng, 0, 300);
    bear(c, "killed in turn", ONE, |c| {
        c.crash(first);
        load(c, apart);
        kill(c, &[coordinator], between(rng, 0, 1_500));
        c.start(first);
    })
}

/// A member leaves, and another one starts at an address that was not used lately.
fn replace(c: &mut Cluster, host: usize, pause: Duration) {
    c.leave(host);
    load(c, pause);
    let next = (1..c.hosts()).map(|n| (host + n) % c.hosts()).find(|next| !c.world.is_up(*next));
    if let Some(next) = next {
        // A group that has lost all its voters needs more than half of the seeds, so the list follows the members.
        let seeds = c.seeds.iter().flatten().copied().filter(|seed| *seed != host && *seed != next);
        c.list_seeds(seeds.chain([next]).collect());
        c.start(next);
    }
}

/// All members leave one after the other, or all but a few at once, and as many come back.
fn scale(c: &mut Cluster, rng: &mut Rng, together: bool) -> Duration {
    let living = c.living();
    let (_, leaving) = living.split_at(3.min(living.len()));
    // The coordinator may leave at the same moment as all other voters.
    let shrunk = bear(c, "shrinks", if together { MOST } else { LEFT }, |c| {
        for host in leaving {
            c.leave(*host);
            if !together {
                load(c, between(rng, 0, 2_000));
            }
        }
        load(c, Duration::from_secs(10));
    });
    let grown = bear(c, "grows", ONE, |c| {
        for host in leaving {
            c.start(*host);
            load(c, between(rng, 0, 500));
        }
    });
    shrunk.max(grown)
}

fn includes_all_voters(c: &Cluster, hosts: &[usize]) -> bool {
    let ids = c.ids();
    let terms = c.world.members().filter_map(|(_, gossip)| gossip.locks_term());
    let newest = terms.max_by_key(|term| term.base);
    newest.is_some_and(|term| term.voters.iter().filter_map(|id| ids.get(id)).all(|at| hosts.contains(at)))
}

fn kill_half(c: &mut Cluster, rng: &mut Rng) -> Duration {
    let living = c.living();
    let half: Vec<usize> = rng.distinct(living.len() / 2, living.len()).iter().map(|n| living[*n]).collect();
    let kill = |c: &mut Cluster| half.iter().for_each(|host| c.crash(*host));
    // A new group waits for every seed, and then for the leases of the old one (`L17`).
    let needs_new_group = includes_all_voters(c, &half);
    let killed = if needs_new_group {
        kill(c);
        load(c, Duration::from_secs(5));
        c.figures.count("all voters killed", 1);
        Duration::ZERO
    } else {
        bear(c, "half killed", MOST, kill)
    };
    // Processes that ended without enough witnesses are known to have ended once others have their addresses.
    let within = if needs_new_group { START_GAP * half.len() as u32 + MOST } else { MOST };
    bear(c, "half started", within, |c| {
        for host in &half {
            c.start(*host);
            load(c, between(rng, 0, START_GAP.as_millis() as usize));
        }
        load(c, Duration::from_secs(5));
    });
    killed
}

/// Runs one cluster. The seed decides what happens to it.
pub fn run(seed: u64, trace: bool) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed);
    let kind = seed % 4;
    let in_turn = seed.is_multiple_of(16);
    let members = if in_turn {
        3 + rng.below(3)
    } else if kind == 0 {
        MEMBERS
    } else {
        2 + rng.below(19)
    };
    let mut c = Cluster::new(rng.u64(), 2 * members, Config::lan(), false);
    c.trace = trace;
    c.hold_for = Some(|rng| between(rng, 1, 20));
    c.seeds = Some((0..members).collect());
    for host in 0..members {
        c.start(host);
        load(&mut c, between(&mut rng, 0, 500));
    }
    bear(&mut c, "founded", FIRST, |_| ());
    // Lines are opened within a second or two. Before, a killed process has no witnesses.
    load(&mut c, Duration::from_secs(3));
    let rounds = if kind == 0 { ROUNDS } else { 2 };
    let (mut longest, mut restarted_at) = (Duration::ZERO, None);
    for _ in 0..rounds {
        let gap = match kind {
            0 if in_turn => kill_in_turn(&mut c, &mut rng),
            0 => faults(&mut c, &mut rng, &mut restarted_at),
            1 => c.living().into_iter().fold(Duration::ZERO, |longest, host| {
                let pause = between(&mut rng, 0, 3_000);
                longest.max(bear(&mut c, "replaced", LEFT, |c| replace(c, host, pause)))
            }),
            2 => scale(&mut c, &mut rng, seed % 8 < 4),
            _ => kill_half(&mut c, &mut rng),
        };
        longest = longest.max(gap);
        load(&mut c, between(&mut rng, 0, 2_000));
        if c.has_failed() {
            break;
        }
    }
    let again = (!c.has_failed()).then_some(longest);
    c.end(again)
}
