//! Tests a member that has written entries while waiting for its seed, and then meets the newly started seed.

use std::sync::Arc;
use std::time::Duration;

use super::network::World;
use crate::rng::Rng;
use crate::shared::member::{Liveness, MemberId};

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Returns how long the seed takes, after the two have met, to receive the other member's earlier write.
fn time_until_seed_has_write(wait: Duration, seed: u64, write_default: bool) -> Duration {
    let mut net = World::new();
    net.rng = Rng::from_number(seed);
    net.add("waits", 0);
    net.join(0, 1);
    net.command(0, |g, now| g.set(now, b"k", b"1"[..].into(), None).unwrap());
    if write_default {
        net.command(0, |g, now| g.set_default(now, b"default", b"1"[..].into()).unwrap());
    }
    net.run(wait);
    net.add("seed", 0);
    net.command(1, |g, now| g.join(now, Vec::new()));
    net.run_until(secs(20), |net| net.hosts[1].gossip.live_count() == 2);
    net.run_until(secs(60), |net| net.hosts[1].gossip.get(net.now_of(1), b"k").is_some())
}

#[test]
fn default_value_does_not_delay_the_sync_with_a_new_seed() {
    for seed in 0..20 {
        for write_default in [false, true] {
            let after = time_until_seed_has_write(secs(4), seed, write_default);
            assert!(after < secs(8), "{after:?}");
        }
    }
}

#[test]
fn slow_new_seed_soon_gets_the_old_entries_of_a_member_that_waited_for_it() {
    for seed in 0..12 {
        let after = time_until_seed_has_write(secs(13 * 3_600), seed, false);
        assert!(after < secs(6), "{after:?}");
    }
}

#[test]
fn a_member_that_had_left_before_it_was_known_was_never_synchronized() {
    let mut net = World::new();
    net.add("a", 0);
    let (now, gossip) = (net.now_of(0), &mut net.hosts[0].gossip);
    let mut left = gossip.member_table.me();
    let profile = Arc::make_mut(&mut left.profile);
    (profile.id, profile.name, left.liveness) = (MemberId(7), "left".into(), Liveness::Left);
    gossip.member_table.merge(now, &left);
    gossip.handle_liveness_change(now, left.id(), None);
    assert_eq!(gossip.long_absence.last_synced(now, left.id(), &gossip.member_table), None);
}
