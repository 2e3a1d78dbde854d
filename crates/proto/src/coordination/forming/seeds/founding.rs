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
    view.join.started_alone && !view.join.is_synced || view.join.is_held
}

impl Forming {
    /// When a member that started alone stops waiting for its seeds, and founds a cluster.
    pub(crate) fn founds_at(&self, view: &View<'_>) -> Mono {
        let View { member_table, seeds, join, .. } = *view;
        // A member that has objected compares its entries instead, because the peer that it awaited may have the state.
        let needs_peers = || self.may_object() || self.is_founding_forbidden(view);
        if !join.started_alone || join.is_synced || join.is_found_by_cluster || needs_peers() {
            Mono::FAR
        } else if !seeds.is_pending()
            && member_table.live_count() == 1
            && seeds.resolve_only_to_me(member_table.me().address())
        {
            Mono(0)
        } else {
            self.founding
                .wait_ends_at(view, if seeds.lists_me() { SyncWait::Search } else { SyncWait::Listing })
        }
    }

    /// Whether this member must not yet become synced by matching peers that are not synced either.
    pub fn holds_cold_start(&mut self, now: Mono, view: &View<'_>) -> bool {
        let census = self.census(view);
        let is_guess = has_only_shared_seeds(view);
        let founding = &mut self.founding;
        founding.has_found_cluster =
            founding.has_found_cluster || view.seeds.has_found_peer(view.member_table);
        if !view.seeds.lists_me() && census.has(SeedState::Own) {
            founding.port_seed_since.get_or_insert(now);
        }
        !founding.has_found_cluster && now < founding.wait_ends_at(view, census.sync_wait())
            || is_guess && now < founding.wait_ends_at(view, SyncWait::Search)
            || self.is_founding_forbidden(view)
    }

    /// Whether this member has reached no seed, and must keep waiting for one because it is not a seed itself.
    pub fn waits_for_seeds(&self, view: &View<'_>) -> bool {
        is_searching(view) && !view.seeds.lists_me() && self.founding.port_seed_since.is_none()
    }

    /// Whether the host may route traffic to this member: it is synced, or it only waits for seeds at which no
    /// process runs. Locks, claims and other users of the state wait until it is synced.
    pub fn may_serve(&self, view: &View<'_>) -> bool {
        let is_vacant = || self.founding.serves && is_searching(view) && !self.is_founding_forbidden(view);
        (view.join.is_synced || is_vacant()) && !view.is_leaving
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
