//! Documented limits of availability. A limit excuses a failure only while `health()` names it.

use hearsay_proto::RoundTrip;

use crate::world::World;

/// Whether the network exceeds the supported round trip, and this host reports `high-latency`.
pub fn reports_high_latency(world: &World, host: usize) -> bool {
    2 * (world.network.delay + world.network.distance_max()) > RoundTrip::SUPPORTED.duration()
        && world
            .gossip(host)
            .is_some_and(|gossip| !gossip.health_signals(world.clock(host)).out_of_range.is_empty())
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_distance_between_two_members_does_not_excuse_a_third_between_them() {
        let mut world = World::new(1, 3, hearsay_proto::Config::lan());
        world.network.set_regions(&[150, 0, 150].map(Duration::from_millis), |host| host);
        world.start_whole(3);
        world.run(Duration::from_secs(45));
        assert_eq!([0, 1, 2].map(|host| reports_high_latency(&world, host)), [true, false, true]);
    }
}
