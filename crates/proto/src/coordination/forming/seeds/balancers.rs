//! Searches behind seed addresses that several members may share, such as a virtual IP (`J1`).
//!
//! A load balancer sends all datagrams from one port to the same backend, which may be this member, another new
//! one, or a lost host. Only a HELLO from a new port can reach a running cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_locks::types::LockRule;

use crate::coordination::forming::{Context, Forming, View};
use crate::shared::seeds::Sighting;
use crate::time::Mono;

/// HELLOs per round to a shared address, while this member has found no cluster.
const FLOWS_PER_SHARED_SEED: usize = 8;
/// Maximum number of addresses per round. If there are more, a random subset is chosen.
const ADDRESSES_PER_ROUND_MAX: usize = 4;
/// Interval between the rounds of a member that has founded a cluster and is still alone.
const ALONE_ROUND_INTERVAL: Duration = Duration::from_secs(5);

fn is_remote(view: &View<'_>, at: SocketAddr) -> bool {
    !at.ip().is_loopback() && !view.observed.has_interface(at.ip())
}

pub(super) fn shared_seeds(view: &View<'_>) -> BTreeSet<SocketAddr> {
    if view.config.locks.experiment_disables(LockRule::NewFlows) {
        return BTreeSet::new();
    }
    view.seeds
        .looped()
        .chain(view.seeds.forwarded(view.member_table))
        .filter(|at| is_remote(view, *at))
        .collect()
}

/// Whether this member has reached its seeds only through shared addresses, which may hide a cluster.
pub(super) fn has_only_shared_seeds(view: &View<'_>) -> bool {
    let shared = shared_seeds(view);
    let is_direct = |seed: &Sighting<'_>| matches!(seed, Sighting::Member(at) if !shared.contains(at));
    !shared.is_empty() && !view.seeds.survey(view.member_table).iter().any(is_direct)
}

/// Whether this member neither has the state of a cluster nor knows a peer that does.
fn lacks_state(view: &View<'_>) -> bool {
    !view.join.is_synced && !view.join.knows_synced_member
}

impl Forming {
    /// The shared seed addresses behind which this member still searches. The host must probe them on new
    /// connections, because members with other keys ignore a HELLO.
    pub fn searched_seeds(view: &View<'_>) -> Vec<SocketAddr> {
        if lacks_state(view) { Vec::from_iter(shared_seeds(view)) } else { Vec::new() }
    }

    /// A seed address that has led back to this member, if this member has founded a cluster and is alone.
    pub fn looped_seed(view: &View<'_>) -> Option<SocketAddr> {
        let is_alone = view.join.is_synced && view.member_table.live_count() == 1;
        view.seeds.looped().find(|at| is_alone && is_remote(view, *at))
    }

    fn are_new_flows_due(&self, now: Mono, view: &View<'_>) -> bool {
        let has_tried_seeds = view.join.has_joined || view.join.started_alone;
        if view.is_leaving || !has_tried_seeds {
            return false;
        }
        if lacks_state(view) {
            return true;
        }
        view.member_table.live_count() == 1 && now >= self.next_flows_at
    }

    /// The addresses to send HELLO to, each from a new UDP port. Call it about once a second.
    pub fn take_new_flows(&mut self, cx: &mut Context<'_>) -> Vec<SocketAddr> {
        let (now, view) = (cx.now.mono, cx.view);
        if !self.are_new_flows_due(now, &view) {
            return Vec::new();
        }
        self.next_flows_at = now + ALONE_ROUND_INTERVAL;
        let shared = shared_seeds(&view);
        let mut addresses = Vec::from_iter(shared.iter().copied());
        if view.member_table.live_count() == 1 {
            let silent = view.seeds.unoccupied_seed_addresses(view.member_table, usize::MAX);
            addresses.extend(silent.into_iter().filter(|at| is_remote(&view, *at) && !shared.contains(at)));
        }
        addresses.retain(|at| !view.observed.is_other_cluster_at(now, *at));
        let flows = |at| if lacks_state(&view) && shared.contains(&at) { FLOWS_PER_SHARED_SEED } else { 1 };
        let chosen = cx.rng.distinct(ADDRESSES_PER_ROUND_MAX, addresses.len());
        chosen
            .into_iter()
            .filter_map(|index| addresses.get(index))
            .flat_map(|at| vec![*at; flows(*at)])
            .collect()
    }
}
