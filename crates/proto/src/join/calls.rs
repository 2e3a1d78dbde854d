//! *Calls* are periodic HELLOs to seed addresses that have no live member (`L17`). A process that restarts at
//! such an address does not know the running members, so it waits for a call before it bootstraps a group of
//! lock voters or grants a claim.

use std::time::Duration;

use super::{HelloReason, Join, Phase};
use crate::census::SeedState;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::Mono;

/// Minimum interval at which a member sends HELLO to the seed addresses that have no live member.
pub const SEED_CALL_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The interval between HELLOs to a vacant seed address grows by this much per live member. The address
/// therefore gets eight HELLOs a second from a cluster of any size.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(125);
/// Maximum number of vacant seed addresses that get a HELLO at a time. If there are more, a random subset is
/// chosen.
const VACANT_SEEDS_PER_CALL_MAX: usize = 8;

/// The interval at which each of `members` members contacts a seed address, if they share that work.
pub fn seed_call_interval(members: usize) -> Duration {
    SEED_CALL_INTERVAL_MIN.max(INTERVAL_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX))
}

impl Join {
    /// Resumes the periodic HELLOs to vacant seed addresses. Call this when the member at a seed address may
    /// have gone.
    pub fn resume_seed_calls(&mut self, now: Mono, roster: &Roster, rng: &mut Rng) {
        if self.seeds_called_at.is_none() {
            let phase = rng.up_to(seed_call_interval(roster.live_count()));
            self.seeds_called_at = Some(Mono(now.0.saturating_sub(phase.as_nanos() as u64)));
        }
    }

    /// When [`Join::call_seeds`] is due. The interval depends on the current cluster size, so that the
    /// survivors of a mass exit contact the vacant seed addresses soon.
    pub fn next_seed_call_at(&self, roster: &Roster, is_first: impl FnOnce() -> bool) -> Mono {
        let seeds_called_at = self.seeds_called_at.filter(|_| self.has_joined_or_bootstrapped());
        // One member always uses the minimum interval. The other members send at random times, which
        // can leave long gaps in a large cluster.
        let members = || if is_first() { 1 } else { roster.live_count() };
        seeds_called_at.map_or(Mono::FAR, |at| at + seed_call_interval(members()))
    }

    /// Sends HELLO to the seed addresses without a live member, so that a process that restarts there finds
    /// the cluster. If there are no such addresses, these HELLOs stop until [`Join::resume_seed_calls`].
    pub fn call_seeds(&mut self, now: Mono, roster: &Roster, rng: &mut Rng) {
        let mut vacant = self.seeds.unclaimed_seed_addresses(roster, usize::MAX);
        vacant.retain(|at| !self.is_other_cluster_at(now, *at));
        self.seeds_called_at = (!vacant.is_empty()).then_some(now);
        for _ in 0..vacant.len().min(VACANT_SEEDS_PER_CALL_MAX) {
            let to = vacant.swap_remove(rng.below(vacant.len()));
            self.send_hello(now, to, HelloReason::Seed, false, roster);
        }
    }

    /// Whether this member has seeds, but none of them is a live member or this member itself.
    pub fn has_lost_seeds(&self, roster: &Roster) -> bool {
        !self.seeds.includes_me(roster.me().address())
            && self.seeds.census(roster, false, &|_| SeedState::Silent).reached() == 0
    }

    /// Whether this member has joined other members, or has been found by them.
    pub fn has_had_peers(&self, roster: &Roster) -> bool {
        self.phase == Phase::Joined || roster.live_count() > 1 || self.seeds.has_found_peer(roster)
    }
}
