//! Tests when a member whose peers are all silent reports that it is isolated, and what its peers notice.

use std::time::Duration;

use super::network::{World, config};
use crate::shared::member::{HAS_LOCKS, Incarnation, Tags};
use crate::shared::output::Event;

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

#[test]
fn an_isolated_member_tells_no_peer_of_its_local_deaths() {
    let mut world = World::joined(3);
    world.isolate(0);
    world.run(secs(8));
    assert_eq!(world.hosts[0].gossip.live_count(), 1);
    world.cut.clear();
    world.run(secs(10));
    assert!(world.hosts.iter().all(|host| host.gossip.live_count() == 3));
    assert!(world.hosts[1..].iter().all(|host| host.gossip.member_table.me().incarnation == Incarnation(0)));
}

/// Three members that support locks. The first holds one, and `voters` of them may vote.
fn with_locks(voters: usize, change: impl Fn(&mut crate::Config)) -> World {
    let mut world = World::new();
    for (host, name) in ["a", "b", "c"].into_iter().enumerate() {
        let mut config = config();
        config.locks.declines_to_vote = host >= voters;
        change(&mut config);
        world.add_with(config, name, Tags::new(), 0);
        world.command(host, |g, _| g.add_capabilities(HAS_LOCKS));
        world.join(host, 0);
    }
    world.run(secs(8));
    world.command(0, |g, now| g.lock(now, 1, secs(20))).unwrap();
    world.run(secs(8));
    assert_eq!(world.hosts[0].gossip.voters().len(), voters);
    world
}

/// The peers never declare the voter dead, so only its own verdict shows that they may have missed writes.
#[test]
fn a_member_that_is_a_quorum_by_itself_tells_its_peers_of_their_deaths() {
    let mut world = with_locks(1, |config| {
        if config.locks.declines_to_vote {
            config.detector.patience = secs(60);
        }
    });
    world.isolate(0);
    world.run(secs(8));
    assert_eq!(world.hosts[0].gossip.live_count(), 1);
    world.cut.clear();
    for host in [1, 2] {
        world.run_until(secs(15), |w| w.hosts[host].gossip.member_table.me().incarnation > Incarnation(0));
    }
}

fn has_been_granted(world: &World, host: usize) -> bool {
    world.hosts[host].events.iter().any(|event| matches!(event, Event::LockGranted { .. }))
}

#[test]
fn an_isolated_member_presumes_its_peers_exited_a_minute_after_the_configured_time() {
    let mut world = with_locks(3, |config| config.set("locks.presumeDeadAfterMs", "20000").unwrap());
    world.isolate(2);
    world.command(2, |g, now| g.lock(now, 1, secs(120))).unwrap();
    world.run(secs(84));
    assert!(!has_been_granted(&world, 2));
    world.run_until(secs(30), |world| has_been_granted(world, 2));
}

#[test]
fn no_member_presumes_an_exit_in_a_short_outage_of_the_whole_network() {
    let mut world = with_locks(3, |config| config.set("locks.presumeDeadAfterMs", "30000").unwrap());
    for _ in 0..2 {
        (0..2).for_each(|host| world.isolate(host));
        world.run(secs(80));
        assert!(world.hosts.iter().all(|host| host.gossip.locking.locks.exited().count() == 0));
        world.cut.clear();
        world.run(secs(10));
    }
}

#[test]
fn an_earlier_isolation_does_not_delay_a_presumed_exit() {
    let mut world = with_locks(3, |config| config.set("locks.presumeDeadAfterMs", "20000").unwrap());
    world.isolate(0);
    world.run(secs(10));
    world.cut.clear();
    world.run(secs(5));
    world.hosts[2].up = false;
    world.run(secs(30));
    let (gossip, lost) = (&world.hosts[0].gossip, world.id(2));
    assert!(gossip.locking.locks.has_exited(lost));
    assert_eq!(gossip.member_table.presumable_from(lost), gossip.member_table.gone_since(lost));
}
