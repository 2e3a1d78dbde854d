//! What a seed draws: the fault, the role of the faulty member, and the workload.

use std::time::Duration;

use clap::ValueEnum;
use hearsay_proto::rng::Rng;

/// What is wrong with the faulty member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Fault {
    /// It receives nothing.
    Deaf,
    /// Nothing that it sends arrives.
    Mute,
    /// Its link to one peer fails in both directions.
    Cut,
    /// It receives nothing from one peer.
    DeafToPeer,
    /// One peer receives nothing from it.
    MuteToPeer,
    /// Only its datagrams pass.
    NoTcp,
    /// Its link carries 1 Mbit/s.
    Slow,
    /// Its link adds 150 ms to each round trip.
    Far,
    /// Its link fails and returns every few seconds.
    Flapping,
    /// Its store has no room.
    Full,
    /// Its process is paused.
    Frozen,
    /// Its event loop is blocked.
    Blocked,
}

/// The role of the faulty member when the fault begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    Coordinator,
    Voter,
    NonVoter,
}

const ROLES: [Role; 3] = [Role::Voter, Role::NonVoter, Role::Coordinator];

/// The members that sometimes write a value that needs a stream. All holders write small values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LargeWriters {
    None,
    Healthy,
    All,
}

/// How a healthy coordinator goes away during the fault.
#[derive(Clone, Copy, Debug)]
pub struct Failover {
    /// Whether it leaves. Otherwise its process is killed.
    pub is_graceful: bool,
    /// The time since the faulty member last tried to write its report.
    pub after_report: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub fault: Fault,
    pub role: Role,
    pub members: usize,
    /// Whether the other end of a failed link is the coordinator, unless the faulty member is.
    pub is_peer_coordinator: bool,
    /// Whether the faulty member is the permanent leader when the fault begins.
    pub faulty_leads: bool,
    pub large_writers: LargeWriters,
    /// Whether a healthy member writes megabytes under the lock, once, during the fault.
    pub has_import: bool,
    /// How long a flapping link stays down, and then up.
    pub flap: (Duration, Duration),
    /// The size of a report that the faulty member keeps writing under a lock of its own, if it does.
    pub report_bytes: Option<usize>,
    pub failover: Option<Failover>,
}

impl Plan {
    /// How long the fault lasts: longer than two timeouts of a call, so that a delay that returns with each retry
    /// shows. A flapping link is up for at least 40 s of that time.
    pub fn fault_time(&self) -> Duration {
        let (down, up) = self.flap;
        let cycles = if self.fault == Fault::Flapping { 1 + 40_000 / up.as_millis() as u32 } else { 0 };
        let before_failover = if self.failover.is_some() { Duration::from_secs(15) } else { Duration::ZERO };
        before_failover + Duration::from_secs(65).max(cycles * (down + up))
    }

    /// Twelve consecutive seeds draw each fault and each role, and 36 draw each combination.
    pub fn draw(seed: u64) -> Plan {
        let mut rng = Rng::from_number(seed ^ 0x7072_6f67);
        let faults = Fault::value_variants();
        let fault = faults[(seed % faults.len() as u64) as usize];
        let large_writers = [LargeWriters::None, LargeWriters::Healthy, LargeWriters::All][rng.below(3)];
        let mut between = |low: u64, high: u64| Duration::from_millis(low + rng.u64() % (high - low));
        let flap = (between(300, 8_000), between(3_000, 10_000));
        let mut plan = Plan {
            fault,
            role: ROLES[((seed + seed / faults.len() as u64) % ROLES.len() as u64) as usize],
            members: if rng.chance(0.5) { 3 } else { 5 },
            is_peer_coordinator: rng.chance(0.5),
            faulty_leads: rng.chance(0.5),
            large_writers,
            has_import: fault == Fault::Slow || rng.chance(0.15),
            flap,
            report_bytes: None,
            failover: None,
        };
        // Sizes from 2 kB to 1 MB, with each order of magnitude equally likely.
        let report_bytes = (2_000.0 * 500_f64.powf(rng.below(101) as f64 / 100.0)) as usize;
        let affects_streams = matches!(fault, Fault::NoTcp | Fault::Slow);
        plan.report_bytes = (affects_streams || rng.chance(0.5)).then_some(report_bytes);
        let failover =
            Failover { is_graceful: rng.chance(0.7), after_report: rng.up_to(Duration::from_secs(5)) };
        let chance = if affects_streams { 0.75 } else { 0.4 };
        plan.failover = (plan.survives_failover() && rng.chance(chance)).then_some(failover);
        plan
    }

    /// Whether a quorum remains without the coordinator. Of three members, the faulty one must then still vote,
    /// and store updates.
    fn survives_failover(&self) -> bool {
        self.members > 3 || matches!(self.fault, Fault::NoTcp | Fault::Slow | Fault::Far | Fault::Blocked)
    }
}
