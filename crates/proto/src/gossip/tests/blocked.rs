//! Reports of blocked event loops, through the engine.

use super::*;

fn blocked_names(world: &World, host: usize) -> Vec<String> {
    world.hosts[host].gossip.blocked_peers().map(|(peer, _)| peer.name.to_string()).collect()
}

#[test]
fn a_restart_under_the_same_name_removes_the_report() {
    let mut world = World::joined(3);
    world.command(2, |g, now| g.handle_loop_blocked(now, now.mono));
    world.run(Duration::from_millis(10));
    assert_eq!([blocked_names(&world, 0), blocked_names(&world, 1)], [["c"], ["c"]]);
    world.forget_events();
    world.restart(2, "c");
    world.join(2, 0);
    world.run(secs(1));
    assert!(blocked_names(&world, 0).is_empty());
    assert!(world.hosts[0].events.contains(&Event::BlockedChanged));
    // The new process counts its phases from the start.
    world.command(2, |g, now| g.handle_loop_blocked(now, now.mono));
    world.run(Duration::from_millis(10));
    assert_eq!(blocked_names(&world, 0), ["c"]);
}
