//! Checks the ports of seeds that are not live members. An unreachable process may run at such a seed and
//! hold a lock (`L17`). This is ruled out only if the seed is on this machine and is *vacant*: its UDP and
//! TCP ports both refuse traffic.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hearsay_locks::Vacancy;
use hearsay_locks::types::{MS, Time};

use crate::shared::member::MemberId;
use crate::shared::output::SeedCheck;

/// Maximum number of seed addresses whose ports are checked. With more seeds, no ports are checked at all.
const ADDRESSES_MAX: usize = 64;

/// For readiness, a seed whose ports were found closed counts as not running for this long. Kernels
/// rate-limit their "port closed" replies, so many checks get none. A member that starts there meanwhile is
/// found by the next join request.
const CLOSED_PORTS_TTL: Time = 10_000 * MS;

/// For the locks, a seed whose ports were found closed counts as not running for this many check intervals.
/// After that, a process may have started there and may hold a lock.
const INCONCLUSIVE_CHECKS_MAX: Time = 4;

/// Interval between checks of the seeds' ports while the join waits for the seeds, but no lock request does
/// (`J1`).
pub(in crate::coordination::forming) const IDLE_CHECK_INTERVAL: Time = 1_500 * MS;

/// How long a port check waits for the reply that the port is closed. Most such replies arrive within this
/// time.
const REFUSAL_TIMEOUT: Time = 100 * MS;

/// Interval between checks of the seeds' ports while a lock request waits for the result.
const CHECK_INTERVAL: Time = 300 * MS;

/// The seeds that are not live members, and the results of checking their ports. The list is updated only
/// while this member has no group of voters.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct SeedChecks {
    /// Each seed address, and when both of its ports were last found closed; 0 if never.
    addresses: BTreeMap<SocketAddr, Time>,
    /// When each address last accepted a connection and closed it, like a proxy without a backend. Readiness
    /// treats such a seed as not running, but the locks do not.
    closed: BTreeMap<SocketAddr, Time>,
    /// Whether some seed's host name failed to resolve, and that seed has never been seen as a member.
    has_unresolved: bool,
    requested_at: Time,
    /// The check interval that was in effect at the latest port check.
    interval: Time,
    /// The time of the latest port check whose open seeds have been sent a join request (HELLO).
    hello_sent_for: Time,
}

impl SeedChecks {
    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    /// Whether all seeds were live members at the last update, so that there is nothing to check.
    pub fn sees_all(&self) -> bool {
        self.is_empty() && !self.has_unresolved
    }

    /// The addresses of the seeds, at most [`ADDRESSES_MAX`].
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.addresses.keys().copied().take(ADDRESSES_MAX)
    }

    /// Replaces the addresses to check. Results are kept for the addresses that stay.
    pub fn set(&mut self, addresses: Vec<SocketAddr>) {
        let known = |at: &SocketAddr| self.addresses.get(at).copied().unwrap_or(0);
        self.addresses = addresses.into_iter().map(|at| (at, known(&at))).collect();
        self.closed.retain(|at, _| self.addresses.contains_key(at));
    }

    pub fn set_unresolved(&mut self, has_unresolved: bool) {
        self.has_unresolved = has_unresolved;
    }

    /// Whether both ports of this address were found closed within `time` before the latest check.
    fn has_refused(&self, at: SocketAddr, time: Time) -> bool {
        self.addresses.get(&at).is_some_and(|&vacant| vacant > 0 && vacant + time > self.requested_at)
    }

    /// Whether both ports of this address were found closed recently enough for the locks to assume that no
    /// process runs there.
    pub fn is_vacant_for_locks(&self, at: SocketAddr) -> bool {
        self.has_refused(at, INCONCLUSIVE_CHECKS_MAX * self.interval)
    }

    /// Whether this address seemed to have no process recently enough for this member to become ready without
    /// that seed.
    pub fn is_vacant_for_readiness(&self, at: SocketAddr) -> bool {
        self.has_refused(at, CLOSED_PORTS_TTL)
            || self.closed.get(&at).is_some_and(|closed| closed + CLOSED_PORTS_TTL >= self.requested_at)
    }

    /// The time since which every seed that is not a live member has been found with closed ports, on any
    /// machine. 0 if one of them has never been found closed.
    pub fn all_refused_at(&self, is_member: impl Fn(SocketAddr) -> bool) -> Time {
        if self.addresses.len() > ADDRESSES_MAX {
            return 0;
        }
        let unseen = self.addresses.iter().filter(|(at, _)| !is_member(**at));
        unseen.map(|(_, refused_at)| *refused_at).min().unwrap_or(Time::MAX)
    }

    /// Returns the members that have appeared at the checked seeds, and whether all other seeds were found
    /// without a process.
    pub fn summarize_results(
        &self,
        member_at: impl Fn(SocketAddr) -> Option<MemberId>,
        trusts_refusal: impl Fn(SocketAddr) -> bool,
    ) -> (Vec<MemberId>, Vacancy) {
        let mut members = Vec::new();
        if self.addresses.len() > ADDRESSES_MAX {
            return (members, Vacancy::Unknown);
        }
        let mut vacancy = if self.has_unresolved { Vacancy::Unknown } else { Vacancy::NoAddresses };
        for (&at, &refused_at) in &self.addresses {
            match member_at(at) {
                Some(id) => members.push(id),
                None if refused_at > 0 && trusts_refusal(at) => {
                    vacancy = vacancy.min(Vacancy::At(refused_at))
                }
                None => vacancy = Vacancy::Unknown,
            }
        }
        (members, vacancy)
    }

    /// Returns the port checks that are due. They are more frequent while a lock waits for them.
    pub fn take_checks(&mut self, now: Time, is_lock_waiting: bool) -> Vec<SeedCheck> {
        let interval = if is_lock_waiting { CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL };
        if self.addresses.is_empty()
            || self.addresses.len() > ADDRESSES_MAX
            || now < self.requested_at + interval
        {
            return Vec::new();
        }
        (self.requested_at, self.interval) = (now, interval);
        self.addresses.keys().map(|&at| SeedCheck { at, requested_at: now, is_tcp_enough: false }).collect()
    }

    /// Returns the seeds at which a process may run, because the latest check did not find their ports closed
    /// in time. The result of each check is returned only once.
    pub fn take_possibly_running_seeds(&mut self, now: Time) -> Vec<SocketAddr> {
        let is_due = self.hello_sent_for < self.requested_at && now >= self.requested_at + REFUSAL_TIMEOUT;
        if !is_due || self.addresses.len() > ADDRESSES_MAX {
            return Vec::new();
        }
        self.hello_sent_for = self.requested_at;
        let unrefused = self.addresses.iter().filter(|(_, refused_at)| **refused_at < self.requested_at);
        unrefused.map(|(at, _)| *at).collect()
    }

    /// Records that a proxy at this address accepted a connection and closed it.
    pub fn handle_closed(&mut self, check: SeedCheck) {
        if self.addresses.contains_key(&check.at) {
            self.closed.insert(check.at, check.requested_at);
        }
    }

    /// Records that both ports of a seed were found closed. Returns false if the address is not among the
    /// seeds to check.
    pub fn handle_refused(&mut self, check: SeedCheck) -> bool {
        let Some(refused_at) = self.addresses.get_mut(&check.at) else { return false };
        *refused_at = check.requested_at.max(*refused_at);
        true
    }
}
