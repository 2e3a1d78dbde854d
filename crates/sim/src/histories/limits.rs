//! Documented limits of availability. A limit excuses a failure only while `health()` names it.

use hearsay_proto::RoundTrip;

use crate::world::World;

/// Whether the network exceeds the supported round trip, and a member reports `high-latency`.
pub fn is_reported_too_far(world: &World) -> bool {
    2 * (world.network.delay + world.network.distance_max()) > RoundTrip::SUPPORTED.duration()
        && world
            .members()
            .any(|(host, gossip)| !gossip.health_signals(world.clock(host)).out_of_range.is_empty())
}

/// Whether this host reports `state-incomplete`.
pub fn reports_incomplete_state(world: &World, host: usize) -> bool {
    world.gossip(host).is_some_and(|gossip| !gossip.awaited_sources(world.clock(host)).is_empty())
}

/// Whether this host reports `no-lock-quorum`, or that it is not ready.
pub fn reports_no_locks(world: &World, host: usize) -> bool {
    world.gossip(host).is_some_and(|gossip| {
        !gossip.may_serve() || gossip.bootstrap_problem().is_some() || gossip.locks_problem().is_some()
    })
}
