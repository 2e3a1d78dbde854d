//! The stated exceptions to the goal. Each depends on the injected fault and on what can be observed from outside,
//! and stops the clock of one operation on one member only while its condition holds.

use std::collections::BTreeMap;
use std::time::Duration;

use super::callers::{Callers, Operation, Success, Write};
use super::history::{FAR_ROUND_TRIP, History};
use super::meter::DELAY_MAX;
use super::plan::{Fault, Role};

/// The default of `locks.blockedMaxMs`, and the interval at which an event loop reports.
const BLOCKED_HOLD_MAX: Duration = Duration::from_millis(33_750);
/// A slow caller may keep a lock for 5 s and a few round trips while it fetches earlier writes.
const SLOW_TURN_MAX: Duration = Duration::from_secs(6);
/// After a failover, all locks wait for a stuck value for up to this long, instead of [`DELAY_MAX`].
const FAILOVER_DELAY_MAX: Duration = Duration::from_secs(20);
/// The same for a new coordinator without a link to the writer, which can release more until its lease expires.
const CUT_FAILOVER_DELAY_MAX: Duration = Duration::from_secs(25);

/// How the faulty member has kept one lock while it fetched earlier writes.
#[derive(Default)]
struct Fetching {
    /// The length of the current turn; zero between turns.
    turn: Duration,
    /// How much longer it must leave the lock to others, to make up for its earlier turns.
    owed: Duration,
}

/// What the faulty member has done under its locks, as far as an exception depends on it.
#[derive(Default)]
pub struct FaultyHolder {
    /// Its large writes under each lock that some member lacks.
    large_writes: Vec<(Operation, Write)>,
    /// Those that it made before the failover.
    before_failover: Vec<Write>,
    fetching: BTreeMap<Operation, Fetching>,
}

impl FaultyHolder {
    /// Records the last `tick`, which had these successes.
    pub fn record(&mut self, callers: &Callers, faulty: usize, tick: Duration, successes: &[Success]) {
        self.record_large_writes(callers, faulty, successes);
        for operation in [Operation::Lock, Operation::Election] {
            let Fetching { turn, owed } = self.fetching.entry(operation).or_default();
            if callers.is_withheld(faulty, operation) {
                *turn += tick;
            } else {
                *owed = (*owed + std::mem::take(turn)).saturating_sub(tick);
            }
        }
    }

    pub fn record_failover(&mut self) {
        self.before_failover = self.large_writes.iter().map(|(_, write)| write.clone()).collect();
    }

    fn record_large_writes(&mut self, callers: &Callers, faulty: usize, successes: &[Success]) {
        for success in successes.iter().filter(|success| success.host == faulty) {
            // A lock covers all writes of its holder's process.
            let covers = |lock: &Operation| *lock == success.operation || callers.holds(faulty, *lock);
            let locks = [Operation::Lock, Operation::Election, Operation::Leader, Operation::Report];
            for lock in locks.into_iter().filter(covers) {
                let large = success.writes.iter().filter(|write| write.is_large);
                self.large_writes.extend(large.map(|write| (lock, write.clone())));
            }
        }
        let world = &callers.users.world;
        self.large_writes.retain(|(_, write)| world.up().any(|host| lacks(callers, host, write)));
    }

    /// Whether `host` lacks a large value that the next holder of this operation's lock must read.
    fn has_missing_write(&self, callers: &Callers, operation: Operation, host: usize) -> bool {
        self.large_writes.iter().any(|(lock, write)| *lock == operation && lacks(callers, host, write))
    }

    fn has_missing_write_from_before_failover(&self, callers: &Callers, host: usize) -> bool {
        self.before_failover.iter().any(|write| lacks(callers, host, write))
    }

    fn is_in_slow_turn(&self, operation: Operation) -> bool {
        let fetching = self.fetching.get(&operation);
        fetching.is_some_and(|Fetching { turn, owed }| !turn.is_zero() && *turn + *owed <= SLOW_TURN_MAX)
    }
}

fn lacks(callers: &Callers, host: usize, write: &Write) -> bool {
    let gossip = callers.users.world.gossip(host);
    gossip.is_some_and(|gossip| gossip.version_of(write.key.as_bytes()) < Some(write.version))
}

/// The name of the exception that now excuses this operation on this healthy host.
pub fn exception(history: &History, operation: Operation, host: usize) -> Option<&'static str> {
    let History { plan, callers, faulty, peer, holder, .. } = history;
    // Any healthy member can be the next leader.
    let hosts = || history.healthy().filter(|other| *other == host || operation == Operation::Leader);
    let lacks_own_write = || hosts().any(|host| holder.has_missing_write(callers, operation, host));
    let lacks_earlier_write = || {
        operation != Operation::Update
            && hosts().any(|host| holder.has_missing_write_from_before_failover(callers, host))
    };
    let extends_delay_to = |max| history.failover_age().is_some_and(|age| age + DELAY_MAX < max);
    match plan.fault {
        Fault::Cut | Fault::DeafToPeer | Fault::MuteToPeer if host == *peer => match operation {
            Operation::Update => Some("s of updates at the end of a failed link"),
            Operation::Leader => None,
            _ if history.coordinator() == Some(host) && extends_delay_to(CUT_FAILOVER_DELAY_MAX) => {
                Some("s of a new coordinator at the end of a failed link")
            }
            _ => (history.coordinator() == Some(*faulty)).then_some("s without a link to the coordinator"),
        },
        Fault::Blocked if callers.holds(*faulty, operation) && history.fault_age() < BLOCKED_HOLD_MAX => {
            Some("s behind a blocked holder")
        }
        Fault::Flapping if history.is_link_down() => Some("s in outages of a flapping link"),
        Fault::NoTcp | Fault::Slow if lacks_own_write() => {
            Some("s without a large write of the faulty member")
        }
        Fault::NoTcp if extends_delay_to(FAILOVER_DELAY_MAX) && lacks_earlier_write() => {
            Some("s after a failover beside a stuck writer")
        }
        Fault::Slow if lacks_earlier_write() => Some("s after a failover until a slow writer has caught up"),
        Fault::Slow if holder.is_in_slow_turn(operation) => Some("s in the turns of a slow caller"),
        _ => None,
    }
}

/// The rate that replaces the usual one. Callers take turns, so the round trips of each turn delay all of them.
pub fn expected_rate(history: &History, operation: Operation, usual: f64) -> f64 {
    let plan = &history.plan;
    if plan.fault != Fault::Far {
        return usual;
    }
    let members = plan.members as u32;
    // Each grant takes a round trip to the coordinator.
    let coordinates = plan.role == Role::Coordinator || history.coordinator() == Some(history.faulty);
    let grants = if coordinates { members } else { 1 };
    let trips = match operation {
        Operation::UnrelatedLock if coordinates => grants,
        Operation::Leader | Operation::UnrelatedLock | Operation::Report => 0,
        // The far member fetches the earlier writes, and its successor fetches those of the far member.
        Operation::Lock | Operation::Election => grants + 2,
        // Each update reads from all members, and then writes to them.
        Operation::Update => grants + 2 * members,
    };
    1.0 / (1.0 / usual + (FAR_ROUND_TRIP * trips).as_secs_f64())
}
