//! Connects [`SeedChecks`](crate::exits::SeedChecks) to the join and the locks, which must know whether a
//! process runs at each seed (`L17`).

use std::net::SocketAddr;

use hearsay_locks::Joined;
use hearsay_locks::types::{LockRule, Time};

use crate::census::SeedState;
use crate::exits::is_port_refusal_trusted;
use crate::gossip::Gossip;
use crate::member::HAS_LOCKS;
use crate::output::SeedCheck;
use crate::time::Now;

impl Gossip {
    /// What the port checks have shown about a seed address without a live member.
    pub(in crate::gossip) fn seed_port_state(&self, at: SocketAddr) -> SeedState {
        let checks = &self.locking.seed_checks;
        if checks.is_vacant_for_locks(at) && self.trusts_refusal(at) {
            SeedState::Stopped
        } else if checks.is_vacant_for_readiness(at) {
            SeedState::Refusing
        } else {
            SeedState::Silent
        }
    }

    pub(in crate::gossip) fn trusts_refusal(&self, seed: SocketAddr) -> bool {
        is_port_refusal_trusted(seed, &self.roster.me().profile, self.own_address.has_interface(seed.ip()))
            || self.config.locks.lacks(LockRule::LocalRefusal)
    }

    /// Whether this member has probably found the members at all its seeds. Until then, it keeps checking
    /// their ports.
    pub(in crate::gossip) fn has_met(&mut self, now: Now) -> bool {
        if !self.bootstrap.has_met() {
            let at = self.locking.time(now);
            self.locking.locks.request_seed_check(at);
            self.check_unseen_seeds(at);
            let checks = Some(&self.locking.seed_checks).filter(|checks| !checks.is_empty());
            let is_member = |seed| self.join.live_at(seed, &self.roster).is_some();
            let refused_at = checks.map(|checks| checks.all_refused_at(is_member));
            let census = self.seed_census();
            self.bootstrap.record_search(at, &census, refused_at);
        }
        self.bootstrap.has_met()
    }

    /// Whether this member may bootstrap a group of voters with the members that it sees. It must first have
    /// seen more than half of the seeds that may be running. Otherwise the other seeds might form an
    /// unreachable cluster with its own locks.
    fn may_bootstrap(&mut self, at: Time) -> bool {
        if self.locking.locks.term().is_some() {
            return true;
        }
        self.record_seed_majority();
        self.bootstrap.has_seen_majority() || self.join.is_ready() && self.presumes_unknown_seeds_dead(at)
    }

    /// Updates the list of seeds whose ports are checked. Returns the progress of the join and the results of
    /// those checks, from which the locks decide whether to bootstrap a group of voters.
    pub(super) fn check_unseen_seeds(&mut self, at: Time) -> Joined {
        if self.locking.locks.lacks_group_at(at) {
            self.locking.seed_checks.set(self.join.addresses_to_find(&self.roster));
            let is_name = |seed: &String| seed.parse::<SocketAddr>().is_err();
            let has_unresolved = !self.join.knows_seeds() && self.unknown_seeds().iter().any(is_name);
            self.locking.seed_checks.set_unresolved(has_unresolved);
        }
        let (mut joining_members, vacant_at) = if self.locking.locks.needs_seed_check() {
            let member_at = |seed| self.join.live_at(seed, &self.roster);
            self.locking.seed_checks.summarize_results(member_at, |seed| self.trusts_refusal(seed))
        } else {
            (Vec::new(), 0)
        };
        joining_members.retain(|id| self.roster.profile(*id).is_some_and(|p| p.revision & HAS_LOCKS != 0));
        // A lone member delays its readiness, because its seeds might still start. Locks need not wait for
        // that if all seeds were found closed after the join.
        let is_alone = self.roster.live_count() == 1
            && self.join.knows_seeds()
            && (1..Time::MAX).contains(&vacant_at)
            && vacant_at > self.bootstrap.joined_at();
        // Unlike this member's readiness, `ready` does not wait for unresponsive seeds, because the locks
        // wait for those themselves before they bootstrap.
        Joined {
            ready: (self.join.is_synced_or_matched() || is_alone) && self.may_bootstrap(at),
            at: self.bootstrap.joined_at(),
            awaits_calls: self.awaits_calls(at),
            sees_all: self.locking.seed_checks.sees_all(),
            vacant_at,
            joining_members,
        }
    }

    /// Whether the host may route traffic to this member: it is ready, or it only waits for seeds at which no
    /// process runs (`J1`).
    pub fn may_serve(&self) -> bool {
        self.join.may_serve() && !self.leave.has_begun()
    }

    /// The addresses whose ports the host must check, because the locks or this member's readiness depend on
    /// whether a process runs there.
    pub(in crate::gossip) fn take_seed_checks(&mut self, now: Now) -> Vec<SeedCheck> {
        let is_join_waiting = self.join.waits_for_seeds();
        if is_join_waiting && self.locking.locks.term().is_none() {
            self.locking.seed_checks.set(self.join.addresses_to_find(&self.roster));
            let census = self.seed_census();
            self.join.check_seeds_vacant(now.mono, &census);
        }
        let is_lock_waiting = self.locking.locks.needs_seed_check();
        if !is_lock_waiting && !is_join_waiting {
            return Vec::new();
        }
        let at = self.locking.clock(now);
        self.locking.seed_checks.take_checks(at, is_lock_waiting)
    }

    /// While a lock request waits for seeds, tries to join the seeds whose ports were not found closed.
    /// Members that started at the same moment may have formed separate clusters. The lock would otherwise
    /// wait until a periodic contact merges them (`J4`).
    pub(crate) fn send_hello_to_open_seeds(&mut self, now: Now) {
        if self.locking.locks.needs_seed_check() {
            let at = self.locking.clock(now);
            for seed in self.locking.seed_checks.take_possibly_running_seeds(at) {
                self.join.send_hello_if_unseen(now, seed, &self.roster);
            }
        }
    }

    /// Sends a join request (HELLO) to all seeds that are not live members. A member that has joined through
    /// another seed would otherwise contact them only after many seconds (`J4`).
    pub(super) fn send_hello_to_unseen_seeds(&mut self, now: Now) {
        for seed in self.locking.seed_checks.addresses() {
            self.join.send_hello_if_unseen(now, seed, &self.roster);
        }
    }

    /// Handles a port check that found an address that accepts connections and closes them, like a proxy
    /// without a backend.
    pub fn handle_empty_proxy(&mut self, check: SeedCheck) {
        self.locking.seed_checks.handle_closed(check);
    }

    /// Handles a port check that found both the UDP and the TCP port of a seed or peer closed.
    pub fn handle_seed_refused(&mut self, now: Now, check: SeedCheck) {
        self.handle_ports_closed(now, check.at);
        if self.locking.seed_checks.handle_refused(check) {
            self.locks_timeout(now);
        }
    }
}
