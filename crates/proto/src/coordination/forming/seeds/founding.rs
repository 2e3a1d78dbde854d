//! Decides when a member that has found no synced peer may treat its own state as complete, and so *found* a
//! cluster (`J1`). It does so:
//!
//! - immediately, if it is its only seed;
//! - after [`OTHER_SEEDS_TIMEOUT`], if it is one of several seeds, because the others may be gone permanently;
//! - otherwise only when a seed responds, because a cluster may be running that it cannot reach yet.
//!
//! The same waits apply to members that have found only each other, such as workers that share a port.
//!
//! Many platforms add a process to DNS, or start the next one, only after its readiness probe passes. A waiting
//! member may therefore accept traffic before it is synced, once it knows that no process runs at its seeds.

use std::time::Duration;

use super::balancers::has_only_shared_seeds;
use super::census::SyncWait;
use crate::coordination::forming::{Census, Forming, SeedState, View};
use crate::time::Mono;

/// If DNS has no address for any seed, a member waits this long and then considers its own state complete.
/// This breaks a deadlock: DNS may list only processes that pass their readiness probe, and the probe may
/// wait for `ready()`.
const SEEDS_MISSING_FROM_DNS_TIMEOUT: Duration = Duration::from_secs(25);

/// A member that is itself a seed waits this long for the other seeds to resolve and respond, and then
/// considers its own state complete.
const OTHER_SEEDS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct Founding {
    /// Since when no process has been running at any seed address.
    vacant_since: Option<Mono>,
    /// Whether this member may accept traffic while it is still waiting for its seeds.
    serves: bool,
    /// Whether this member has met another seed or a saved peer.
    pub has_found_cluster: bool,
    /// Since when the port that this member shares has been among its seeds.
    port_seed_since: Option<Mono>,
}

impl Founding {
    fn record_seeds(&mut self, now: Mono, view: &View<'_>, census: &Census) {
        self.has_found_cluster = self.has_found_cluster || view.seeds.has_found_peer(view.member_table);
        if !view.seeds.lists_me() && census.has(SeedState::Own) {
            self.port_seed_since.get_or_insert(now);
        }
    }

    /// When members that have found only each other stop waiting for their seeds.
    fn wait_ends_at(&self, view: &View<'_>, wait: SyncWait) -> Mono {
        let since = view.seeds.search_since().max(self.port_seed_since.unwrap_or_default());
        match wait {
            SyncWait::None => Mono(0),
            SyncWait::Search => since + OTHER_SEEDS_TIMEOUT,
            SyncWait::Listing => view.seeds.unlisted_since() + SEEDS_MISSING_FROM_DNS_TIMEOUT,
            SyncWait::Seed => Mono::FAR,
        }
    }
}

/// Whether this member's join has found no cluster, and the member is not synced yet.
fn is_searching(view: &View<'_>) -> bool {
    let has_found_no_member = view.join.started_alone && !view.join.is_synced;
    has_found_no_member || view.join.is_held
}

impl Forming {
    /// When a member that started alone stops waiting for its seeds, and founds a cluster.
    pub(crate) fn founds_at(&self, view: &View<'_>) -> Mono {
        let View { member_table, seeds, join, .. } = *view;
        let is_unsynced_alone = join.started_alone && !join.is_synced;
        if !is_unsynced_alone || join.is_found_by_cluster {
            return Mono::FAR;
        }
        // A member that has objected compares its entries instead, because the peer that it awaited may have the state.
        if self.may_object() || self.is_founding_forbidden(view) {
            return Mono::FAR;
        }
        let is_only_seed = || !seeds.is_pending() && seeds.resolve_only_to_me(member_table.me().address());
        if member_table.live_count() == 1 && is_only_seed() {
            return Mono(0);
        }
        self.founding.wait_ends_at(view, if seeds.lists_me() { SyncWait::Search } else { SyncWait::Listing })
    }

    /// Records what the seeds show now, and returns whether this member must stay unsynced.
    pub fn holds_cold_start(&mut self, now: Mono, view: &View<'_>) -> bool {
        let census = self.census(view);
        self.founding.record_seeds(now, view, &census);
        self.must_stay_unsynced(now, view, &census)
    }

    /// Whether this member must not yet become synced by matching peers that are not synced either.
    fn must_stay_unsynced(&self, now: Mono, view: &View<'_>, census: &Census) -> bool {
        let is_waiting = |wait| now < self.founding.wait_ends_at(view, wait);
        if !self.founding.has_found_cluster && is_waiting(census.sync_wait()) {
            return true;
        }
        // A load balancer may have led only to other new members, and hide a running cluster.
        if has_only_shared_seeds(view) && is_waiting(SyncWait::Search) {
            return true;
        }
        self.is_founding_forbidden(view)
    }

    /// Whether this member has reached no seed, and must keep waiting for one because it is not a seed itself.
    pub fn waits_for_seeds(&self, view: &View<'_>) -> bool {
        let is_seed = || view.seeds.lists_me() || self.founding.port_seed_since.is_some();
        is_searching(view) && !is_seed()
    }

    /// Whether the host may route traffic to this member: it is synced, or it only waits for seeds at which no
    /// process runs. Locks, claims and other users of the state wait until it is synced.
    pub fn may_serve(&self, view: &View<'_>) -> bool {
        if view.is_leaving {
            return false;
        }
        if view.join.is_synced {
            return true;
        }
        let has_only_vacant_seeds = self.founding.serves && is_searching(view);
        has_only_vacant_seeds && !self.is_founding_forbidden(view)
    }

    /// Tracks for how long no process has been running at any seed, and lets this member accept traffic after
    /// [`OTHER_SEEDS_TIMEOUT`].
    pub(crate) fn record_vacancy(&mut self, now: Mono, census: &Census) {
        let founding = &mut self.founding;
        founding.vacant_since = census.is_vacant().then(|| founding.vacant_since.unwrap_or(now));
        let has_waited = founding.vacant_since.is_some_and(|since| since + OTHER_SEEDS_TIMEOUT <= now);
        founding.serves |= has_waited;
    }
}
