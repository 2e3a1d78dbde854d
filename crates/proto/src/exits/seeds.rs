//! Seeds that are no living members. A process out of sight may run there and hold a lock, unless the seed is on this machine and both
//! ports refuse (`L17`).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hearsay_locks::Joined;
use hearsay_locks::types::{LockRule, MS, Time};

use super::Gossip;
use super::locks::refusal_counts;
use crate::member::{HAS_LOCKS, MemberId};
use crate::output::SeedCheck;
use crate::time::Now;

/// With more addresses than this, no ports are checked.
const ADDRESSES_MAX: usize = 64;

/// How long a port refusal counts for a member that only waits to become ready. Kernels rate-limit refusals, so many checks get none, and a
/// member that has started there answers the next HELLO.
const VACANT_TTL: Time = 10_000 * MS;

/// After this many further checks without a refusal, a process may be running there and may hold a lock.
const INCONCLUSIVE_CHECKS_MAX: Time = 4;

/// Time between two port checks while this member only waits for its seeds (`J1`).
const IDLE_CHECK_INTERVAL: Time = 1_500 * MS;

/// Time that a port has to refuse, within which most do.
const REFUSAL_TIMEOUT: Time = 100 * MS;

/// Time between two port checks of all these seeds while a lock waits for them.
const CHECK_INTERVAL: Time = 300 * MS;

/// The seeds that were no living members when this member last knew no group of locks.
#[derive(Default)]
pub(super) struct SeedChecks {
    /// Each address, and when both of its ports last refused; 0 if they never did.
    addresses: BTreeMap<SocketAddr, Time>,
    /// When a proxy at one of these addresses last closed a connection unasked. That counts for readiness only.
    closed: BTreeMap<SocketAddr, Time>,
    /// Whether one of these seeds was a name without an address, where this member has never met another.
    has_unresolved: bool,
    requested_at: Time,
    /// Time between the last two checks.
    every: Time,
    /// The last check after which HELLO was sent to the seeds whose ports had not refused.
    greeted: Time,
}

impl SeedChecks {
    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    fn set(&mut self, addresses: Vec<SocketAddr>) {
        let known = |at: &SocketAddr| self.addresses.get(at).copied().unwrap_or(0);
        self.addresses = addresses.into_iter().map(|at| (at, known(&at))).collect();
        self.closed.retain(|at, _| self.addresses.contains_key(at));
    }

    /// Whether both ports of this address have refused within `time` before the latest look.
    fn has_refused(&self, at: SocketAddr, time: Time) -> bool {
        self.addresses.get(&at).is_some_and(|&vacant| vacant > 0 && vacant + time > self.requested_at)
    }
}

impl Gossip {
    /// How many seeds are live members, this one included, and those at which another process may run. None does at a seed on this
    /// machine whose ports refused just now.
    pub(crate) fn seeds_in_sight(&self) -> (usize, Vec<String>) {
        let unseen = &self.locking.seed_checks;
        let is_vacant =
            |at| unseen.has_refused(at, INCONCLUSIVE_CHECKS_MAX * unseen.every) && self.trusts_refusal(at);
        self.join.census(&self.roster, &is_vacant)
    }

    fn trusts_refusal(&self, seed: SocketAddr) -> bool {
        refusal_counts(seed, &self.roster.me().profile, self.own_address.has_interface(seed.ip()))
            || self.config.locks.lacks(LockRule::LocalRefusal)
    }

    /// The time after which each seed that is no living member has refused, on any machine; 0 if one has not.
    pub(crate) fn seeds_refused_at(&self) -> Time {
        let addresses = &self.locking.seed_checks.addresses;
        let unseen = addresses.iter().filter(|(at, _)| self.join.living_at(**at, &self.roster).is_none());
        if addresses.len() > ADDRESSES_MAX { 0 } else { unseen.map(|(_, at)| *at).min().unwrap_or(Time::MAX) }
    }

    /// Records whether this member has ever seen more than half of its seeds. From then on it knows the cluster, and its list of members tells
    /// whether they are the larger part.
    pub(crate) fn record_seeds_in_sight(&mut self) {
        if !self.locking.saw_most {
            let (here, unseen) = self.seeds_in_sight();
            self.locking.saw_most = here > unseen.len() || unseen.is_empty() && self.join.is_ready();
        }
    }

    /// Whether this member may found a group of locks with those that it sees. If it has never seen more than half of the seeds at which
    /// somebody may run, a cluster out of sight may have locks of its own.
    fn may_found_group(&mut self, at: Time) -> bool {
        if self.locking.locks.term().is_some() {
            return true;
        }
        self.record_seeds_in_sight();
        self.locking.saw_most || self.join.is_ready() && self.presumes_dead(at)
    }

    /// What this member knows of those that it did not see when it last knew no group of locks.
    pub(crate) fn check_unseen_seeds(&mut self, at: Time) -> Joined {
        if self.locking.locks.lacks_group_at(at) {
            self.locking.seed_checks.set(self.join.addresses_to_find(&self.roster));
            let is_name = |seed: &String| seed.parse::<SocketAddr>().is_err();
            self.locking.seed_checks.has_unresolved =
                !self.join.knows_seeds() && self.strangers().iter().any(is_name);
        }
        let has_unresolved = self.locking.seed_checks.has_unresolved;
        let (mut newcomers, mut vacant_at) = (Vec::new(), 0);
        if self.locking.seed_checks.addresses.len() <= ADDRESSES_MAX && self.locking.locks.awaits_unseen() {
            vacant_at = if has_unresolved { 0 } else { Time::MAX };
            for (&at, &vacant) in &self.locking.seed_checks.addresses {
                match self.join.living_at(at, &self.roster) {
                    Some(id) => newcomers.push(id),
                    None if self.trusts_refusal(at) => vacant_at = vacant_at.min(vacant),
                    None => vacant_at = 0,
                }
            }
            let has_locks =
                |id: &MemberId| self.roster.profile(*id).is_some_and(|p| p.revision & HAS_LOCKS != 0);
            newcomers.retain(has_locks);
        }
        // A member that is alone is ready late, because somebody might start at its seeds. Locks need not wait for that.
        let is_alone = self.roster.living() == 1
            && self.join.knows_seeds()
            && (1..Time::MAX).contains(&vacant_at)
            && vacant_at > self.locking.joined_at;
        // Nor for a silent seed, as readiness does: the founder waits for that one itself.
        Joined {
            ready: (self.join.has_compared() || is_alone) && self.may_found_group(at),
            at: self.locking.joined_at,
            awaits_calls: self.awaits_calls(at),
            sees_all: self.locking.seed_checks.is_empty() && !has_unresolved,
            vacant_at,
            newcomers,
        }
    }

    /// Whether the host may put this member into service: it is ready, or it waits for seeds at which nobody runs (`J1`).
    pub fn may_serve(&self) -> bool {
        self.join.may_serve() && !self.leave.has_begun()
    }

    /// Addresses whose ports the host must check, because the locks or this member's readiness depend on whether a process runs there.
    pub(super) fn take_seed_checks(&mut self, now: Now) -> Vec<SeedCheck> {
        let waits = self.join.waits_for_seeds();
        if waits && self.locking.locks.term().is_none() {
            self.locking.seed_checks.set(self.join.addresses_to_find(&self.roster));
            let unseen = &self.locking.seed_checks;
            let has_closed =
                |at| unseen.closed.get(&at).is_some_and(|closed| closed + VACANT_TTL >= unseen.requested_at);
            let is_vacant = |at| unseen.has_refused(at, VACANT_TTL) || has_closed(at);
            self.join.record_vacant(now.mono, &self.roster, &is_vacant);
        }
        let requested_at = self.locking.clock(now);
        let every = if self.locking.locks.awaits_unseen() {
            CHECK_INTERVAL
        } else if waits {
            IDLE_CHECK_INTERVAL
        } else {
            return Vec::new();
        };
        let unseen = &mut self.locking.seed_checks;
        if unseen.addresses.is_empty()
            || unseen.addresses.len() > ADDRESSES_MAX
            || requested_at < unseen.requested_at + every
        {
            return Vec::new();
        }
        (unseen.requested_at, unseen.every) = (requested_at, every);
        unseen.addresses.keys().map(|&at| SeedCheck { at, requested_at }).collect()
    }

    /// While a lock waits for seeds, greets those whose ports did not refuse at the latest look. Members that started at the same moment may
    /// have joined each other only, and the lock would wait until a contact happens to join the two clusters (`J4`).
    pub(crate) fn greet_unseen(&mut self, now: Now) {
        let at = self.locking.clock(now);
        let unseen = &mut self.locking.seed_checks;
        let is_due = unseen.greeted < unseen.requested_at && at >= unseen.requested_at + REFUSAL_TIMEOUT;
        if !is_due || unseen.addresses.len() > ADDRESSES_MAX || !self.locking.locks.awaits_unseen() {
            return;
        }
        unseen.greeted = unseen.requested_at;
        for (&at, _) in unseen.addresses.iter().filter(|(_, vacant)| **vacant < unseen.requested_at) {
            self.join.greet_unseen(now, at, &self.roster);
        }
    }

    /// Greets all seeds that are no living members. One that has joined through another seed would take many seconds to do so (`J4`).
    pub(crate) fn greet_all_unseen(&mut self, now: Now) {
        for &at in self.locking.seed_checks.addresses.keys().take(ADDRESSES_MAX) {
            self.join.greet_unseen(now, at, &self.roster);
        }
    }

    /// The host has found that this address accepts connections and closes them, as a proxy does that has no member behind it.
    pub fn handle_empty_proxy(&mut self, check: SeedCheck) {
        if self.locking.seed_checks.addresses.contains_key(&check.at) {
            self.locking.seed_checks.closed.insert(check.at, check.requested_at);
        }
    }

    /// The host has found that both ports of this address refuse.
    pub fn handle_nobody_at(&mut self, now: Now, check: SeedCheck) {
        if let Some(vacant) = self.locking.seed_checks.addresses.get_mut(&check.at) {
            *vacant = check.requested_at.max(*vacant);
            self.locks_timeout(now);
        }
    }
}
