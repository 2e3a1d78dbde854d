//! Tracks the problems that a member reports to its user: wrong clocks, partitions, a full store, unreachable
//! ports, dead members that have no replacement, and seeds that have not returned after a restart.
//!
//! The monitors send nothing themselves. They return events, log records or the members to notify, and the
//! engine acts on those.

mod capacity;
mod clock;
mod departures;
mod discards;
mod foreign_seeds;
pub mod heal;
pub mod logging;
mod missing;
mod replaced;
mod reports;

use std::net::SocketAddr;
use std::time::Duration;

pub use capacity::StoreLevel;
pub use clock::{CLOCK_SEND_INTERVAL, ClockOff};
pub use discards::{Discarded, Discards};
pub use foreign_seeds::SeedMismatch;
pub use reports::Lost;

use crate::shared::config::Config;
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// Up to this many members, a health check may read the whole member table each time.
const SCANNED_MEMBERS_MAX: usize = 200;
const SCAN_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(5);

/// How long a finding stays valid if it needs a scan of the member table. Health is checked every second, and
/// its cost must not grow with the cluster.
pub fn scan_interval(member_table: &MemberTable) -> Duration {
    let members =
        Some(member_table.live_count() + member_table.dead()).filter(|count| *count > SCANNED_MEMBERS_MAX);
    SCAN_INTERVAL_PER_MEMBER * members.map_or(0, |count| u32::try_from(count).unwrap_or(u32::MAX))
}

/// The health monitors of one member.
pub struct Health {
    pub clocks: clock::Clocks,
    pub heal: heal::Heal,
    pub departures: departures::DepartureQuestions,
    pub missing: missing::MissingPeers,
    pub foreign_seeds: foreign_seeds::ForeignSeeds,
    pub capacity: capacity::Capacity,
    pub reports: reports::Reports,
    pub logger: logging::Logger,
}

impl Health {
    pub fn new(config: &Config) -> Health {
        Health {
            clocks: clock::Clocks::default(),
            heal: heal::Heal::new(),
            departures: departures::DepartureQuestions::default(),
            missing: missing::MissingPeers::default(),
            foreign_seeds: foreign_seeds::ForeignSeeds::default(),
            capacity: capacity::Capacity::new(config),
            reports: reports::Reports::default(),
            logger: logging::Logger::default(),
        }
    }

    /// Whether the process at this address is reachable, but a clock offset or `limits.membersMax` prevents
    /// the join.
    pub fn is_unjoinable(&self, now: Mono, address: &SocketAddr) -> bool {
        self.clocks.is_far(now, address) || self.reports.was_refused_as_full(now, address)
    }

    /// Returns the unresponsive `seeds` if they suggest that this member is misconfigured, and an empty list
    /// otherwise.
    pub fn silent_seeds(
        &self,
        now: Mono,
        mut seeds: Vec<SocketAddr>,
        is_alone: bool,
        member_table: &MemberTable,
    ) -> Vec<SocketAddr> {
        let others = live_peers(member_table);
        seeds.retain(|address| !self.is_unjoinable(now, address));
        // Members that share the same wrong encryption keys still find each other, so having peers is not
        // enough. Report the unresponsive seeds if they outnumber the live members.
        let outnumber = |seeds: &[SocketAddr]| is_alone || seeds.len() > others + 1;
        if others > 0 && outnumber(&seeds) {
            seeds.retain(|&address| !member_table.live_profiles().any(|profile| profile.address == address));
        }
        if !outnumber(&seeds) {
            seeds.clear();
        }
        seeds
    }

    /// The name, length and limit of each table that peers can fill.
    pub fn tables(&self) -> impl Iterator<Item = (&'static str, usize, usize)> {
        [self.heal.size(), self.clocks.size()].into_iter().chain(self.reports.tables())
    }
}

/// The number of live members other than this one.
pub fn live_peers(member_table: &MemberTable) -> usize {
    member_table.live_count() - usize::from(member_table.is_live(member_table.my_id()))
}
