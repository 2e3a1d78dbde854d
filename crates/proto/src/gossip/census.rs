//! Connects the [`Census`] and the [`BootstrapPolicy`](crate::bootstrap::BootstrapPolicy) to their users
//! outside the locks: claims, health checks, backups and seed lookups (`J11`).

use hearsay_locks::types::LockRule;

use super::Gossip;
use crate::census::{Census, SeedState};
use crate::time::{Mono, Now};

/// A seed that started this much earlier than this member has been found by all running members. The margin
/// covers clock skew.
const ESTABLISHED_SEED_AGE_MS: u64 = 120_000;

impl Gossip {
    /// What this member knows about each of its seeds.
    pub fn seed_census(&self) -> Census {
        self.join.census(&self.roster, &|at| self.seed_port_state(at))
    }

    /// Whether this member has reached the cluster that its seeds name: it has seen more than half of them,
    /// or knows a group of voters.
    pub fn has_reached_cluster(&self) -> bool {
        self.locks_term().is_some()
            || self.bootstrap.has_seen_majority()
            || self.seed_census().has_majority(self.join.is_ready())
    }

    pub(super) fn record_seed_majority(&mut self) {
        if !self.bootstrap.has_seen_majority() {
            let census = self.seed_census();
            self.bootstrap.record_census(&census, self.join.is_ready());
        }
    }

    /// Whether this member has no peers, or has found only processes on its own machine and no other seed.
    pub fn lacks_cluster(&self) -> bool {
        let ip = self.roster.me().address().ip();
        let lacks_remote_seeds = || {
            let census = self.join.census(&self.roster, &|at| {
                if self.trusts_refusal(at) { SeedState::Stopped } else { SeedState::Silent }
            });
            !census.has(SeedState::Live) && !census.missing().is_empty()
        };
        self.roster.live_count() <= 1
            || self.join.is_held_by_census()
            || !self.has_reached_cluster()
                && self.roster.live_profiles().all(|profile| profile.address.ip() == ip)
                && lacks_remote_seeds()
    }

    /// Whether this member has waited long enough for the members that may know of earlier claims (`C0`).
    pub fn may_claim(&mut self, now: Now) -> bool {
        if !self.bootstrap.may_claim() && self.has_met(now) {
            let census = self.seed_census();
            let is_new = !self.has_established_seed();
            let successors = if is_new { self.join.successors(&self.roster, &census) } else { Vec::new() };
            for id in self.disk_wait.take_comparisons(now.mono, &successors) {
                self.detector.confirm(now, id);
            }
            // The member that bootstrapped a group has already waited for calls.
            let awaits_calls = is_new && self.may_precede_bootstrap(now);
            let awaits_disks = self.disk_wait.is_waiting(now.mono, &successors);
            self.bootstrap.record_claim_waits(&census, awaits_calls, awaits_disks);
        }
        self.bootstrap.may_claim()
    }

    fn has_established_seed(&self) -> bool {
        let before = self.roster.me().profile.generation.0.saturating_sub(ESTABLISHED_SEED_AGE_MS);
        let mut seeds =
            self.join.live_seeds(&self.roster).into_iter().filter_map(|id| self.roster.profile(id));
        seeds.any(|seed| seed.generation.0 < before)
    }

    /// Whether this member knows something that restarted seeds must learn: the state, or a group of voters.
    pub(super) fn calls_seeds(&self) -> bool {
        self.locks_term().is_some() || self.join.has_all_it_can_store()
    }

    /// Whether this member calls and looks up lost seeds at the highest rate. One member does so: the lock
    /// coordinator, or without a live one, the member with the smallest ID.
    pub fn is_first_caller(&self) -> bool {
        let coordinator =
            self.locks_term().map(|term| term.coordinator).filter(|id| self.roster.is_live(*id));
        let me = self.roster.my_id();
        coordinator.map_or_else(|| self.roster.live_ids().all(|id| id >= me), |id| id == me)
    }

    /// Resumes contacting the seeds that are not live members, so that a seed that restarts finds this
    /// cluster. Call it when a member may be gone.
    pub(super) fn resume_seed_calls(&mut self, now: Now) {
        if self.calls_seeds() {
            self.join.resume_seed_calls(now.mono, &self.roster, &mut self.rng);
        }
    }

    pub(super) fn seed_contact_deadline(&self) -> Mono {
        if !self.calls_seeds() || self.leave.has_begun() || self.config.locks.lacks(LockRule::CallSeeds) {
            return Mono::FAR;
        }
        self.join.next_seed_call_at(&self.roster, || self.is_first_caller())
    }

    /// Whether this member has been in a cluster and none of its seeds is live. The host must then look up
    /// the seeds often, because they may restart at new addresses.
    pub fn has_lost_seeds(&self) -> bool {
        let had_cluster = self.locks_term().is_some() || self.join.has_had_peers(&self.roster);
        had_cluster && self.calls_seeds() && self.join.has_lost_seeds(&self.roster)
    }
}
