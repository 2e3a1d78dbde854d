//! Checks the ports of seeds that are not live members. An unreachable process may run at such a seed and
//! hold a lock, unless the seed is on this machine and both its ports refuse traffic (`L17`).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hearsay_locks::types::{MS, Time};

use crate::member::MemberId;
use crate::output::SeedCheck;

/// Maximum addresses to check. With more seeds, no ports are checked at all.
const ADDRESSES_MAX: usize = 64;

/// How long a port refusal counts for readiness. Kernels rate-limit refusals, so many checks get none, and a
/// member that has started there since answers the next HELLO.
const VACANT_TTL: Time = 10_000 * MS;

/// Number of check intervals for which a refusal counts for the locks. After that, a process may be running
/// there and may hold a lock.
const INCONCLUSIVE_CHECKS_MAX: Time = 4;

/// Interval between port checks while only the join waits for the seeds (`J1`).
const IDLE_CHECK_INTERVAL: Time = 1_500 * MS;

/// How long a check waits for a refusal. Most refusals arrive within this time.
const REFUSAL_TIMEOUT: Time = 100 * MS;

/// Interval between port checks while a lock waits for the seeds.
const CHECK_INTERVAL: Time = 300 * MS;

/// The seeds that were not live members when this member last had no group of voters, and the results of
/// their port checks.
#[derive(Default)]
pub struct SeedChecks {
    /// Each address, and when both of its ports last refused; 0 if they never did.
    addresses: BTreeMap<SocketAddr, Time>,
    /// When a proxy at each address last accepted a connection and closed it. This counts only for readiness.
    closed: BTreeMap<SocketAddr, Time>,
    /// Whether a seed name did not resolve, and this member has never met a member there.
    has_unresolved: bool,
    requested_at: Time,
    /// The interval that applied to the latest check.
    interval: Time,
    /// The time of the last check after which HELLO was sent to the seeds that had not refused.
    hello_sent_for: Time,
}

impl SeedChecks {
    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    /// Whether every seed was a live member.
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

    /// Whether both ports of this address have refused within `time` before the latest check.
    fn has_refused(&self, at: SocketAddr, time: Time) -> bool {
        self.addresses.get(&at).is_some_and(|&vacant| vacant > 0 && vacant + time > self.requested_at)
    }

    /// Whether both ports of this address have refused recently enough for the locks to rely on it.
    pub fn is_vacant_for_locks(&self, at: SocketAddr) -> bool {
        self.has_refused(at, INCONCLUSIVE_CHECKS_MAX * self.interval)
    }

    /// Whether this address has looked vacant recently enough for this member to become ready without it.
    pub fn is_vacant_for_readiness(&self, at: SocketAddr) -> bool {
        self.has_refused(at, VACANT_TTL)
            || self.closed.get(&at).is_some_and(|closed| closed + VACANT_TTL >= self.requested_at)
    }

    /// The time of the oldest refusal among the seeds that are not live members, local or remote; 0 if any of
    /// them has not refused.
    pub fn all_refused_at(&self, is_member: impl Fn(SocketAddr) -> bool) -> Time {
        if self.addresses.len() > ADDRESSES_MAX {
            return 0;
        }
        let unseen = self.addresses.iter().filter(|(at, _)| !is_member(**at));
        unseen.map(|(_, refused_at)| *refused_at).min().unwrap_or(Time::MAX)
    }

    /// Returns the members that have appeared at the seeds, and the time after which no process ran at any
    /// other seed. That time is 0 if it is unknown, and [`Time::MAX`] if there is no other seed.
    pub fn survey(
        &self,
        member_at: impl Fn(SocketAddr) -> Option<MemberId>,
        trusts_refusal: impl Fn(SocketAddr) -> bool,
    ) -> (Vec<MemberId>, Time) {
        let mut members = Vec::new();
        if self.addresses.len() > ADDRESSES_MAX {
            return (members, 0);
        }
        let mut vacant_at = if self.has_unresolved { 0 } else { Time::MAX };
        for (&at, &refused_at) in &self.addresses {
            match member_at(at) {
                Some(id) => members.push(id),
                None if trusts_refusal(at) => vacant_at = vacant_at.min(refused_at),
                None => vacant_at = 0,
            }
        }
        (members, vacant_at)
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
        self.addresses.keys().map(|&at| SeedCheck { at, requested_at: now }).collect()
    }

    /// Returns the seeds whose ports did not refuse the latest check in time, because a process may run
    /// there. Each check is reported once.
    pub fn take_unrefused(&mut self, now: Time) -> Vec<SocketAddr> {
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

    /// Records that both ports of this address refused. Returns false if the address is not among the seeds
    /// to check.
    pub fn handle_refused(&mut self, check: SeedCheck) -> bool {
        let Some(refused_at) = self.addresses.get_mut(&check.at) else { return false };
        *refused_at = check.requested_at.max(*refused_at);
        true
    }
}
