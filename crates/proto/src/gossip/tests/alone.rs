//! Tests when a member whose peers are all silent reports that it is isolated.

use std::time::Duration;

use super::network::World;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// The silence that the survivor of two members reports, two minutes after `end` has stopped its peer.
fn silence_after(end: impl FnOnce(&mut World)) -> Option<Duration> {
    let mut world = World::joined(2);
    world.run(secs(10));
    end(&mut world);
    world.run(secs(120));
    world.hosts[0].gossip.health_signals(world.now_of(0)).silence
}

#[test]
fn survivor_reports_isolation_only_if_its_peer_may_still_be_running() {
    let vanishes = silence_after(|w| w.hosts[1].up = false);
    assert!(vanishes.is_some_and(|time| time > secs(100)), "{vanishes:?}");
    let is_killed = silence_after(|w| {
        w.hosts[1].up = false;
        let id = w.id(1);
        w.command(0, |g, now| g.handle_process_exited(now, id));
    });
    assert_eq!(is_killed, None);
    let leaves = silence_after(|w| {
        w.command(1, |g, now| g.leave(now, secs(5)));
        w.run(secs(6));
        w.hosts[1].up = false;
    });
    assert_eq!(leaves, None);
}

/// After the outage, heartbeats finish the probes before any ping is answered.
#[test]
fn no_member_reports_isolation_after_an_outage_of_the_whole_network() {
    for seconds in 5..=12 {
        let mut world = World::joined(3);
        let isolated = |world: &World| {
            let signals = (0..3).map(|host| world.hosts[host].gossip.health_signals(world.now_of(host)));
            signals.filter(|signals| signals.silence.is_some()).count()
        };
        world.run(secs(10));
        (0..2).for_each(|host| world.isolate(host));
        world.run(secs(seconds));
        assert!(seconds < 8 || isolated(&world) == 3);
        world.cut.clear();
        world.run(secs(3));
        assert_eq!(isolated(&world), 0, "after {seconds} s");
    }
}

#[test]
fn heartbeats_alone_do_not_clear_a_report_of_isolation() {
    let mut world = World::joined(3);
    world.run(secs(10));
    (0..2).for_each(|host| world.isolate(host));
    world.run(secs(9));
    world.cut.clear();
    world.muted = Some(0);
    world.run(secs(3));
    assert!(world.hosts[0].gossip.health_signals(world.now_of(0)).silence.is_some());
}
