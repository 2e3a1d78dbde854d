//! Tests which cluster a member joins if its storage directory was copied.

use super::*;

/// Three voters with storage, and a fourth host that has a copy of the last voter's directory.
fn with_copy() -> World {
    let mut world = hosts(4, true);
    world.boot(&[0, 1, 2], &[0, 1, 2]);
    assert!(world.updates(0, secs(10)));
    world.run(secs(15));
    world.hosts[3].disk = world.hosts[2].disk.clone();
    world
}

/// Starts the fourth host as the runtime does, which saves a batch before it joins.
fn boot_copy(world: &mut World, seeds: &[usize]) {
    world.spawn(3, config());
    let (now, seeds) = (world.now_of(3), world.seeds(seeds));
    let batch = world.hosts[3].gossip.persist_own(now);
    world.hosts[3].save(batch.writes);
    world.command(3, |g, now| {
        g.handle_persisted(batch.seq);
        g.join(now, seeds);
    });
}

#[test]
fn a_copy_without_seeds_never_contacts_the_original_cluster() {
    let mut world = with_copy();
    for start in ["first", "second"] {
        boot_copy(&mut world, &[]);
        world.locks(3, secs(30));
        world.run(secs(30));
        assert_eq!((world.hosts[3].gossip.live_count(), world.hosts[3].sent), (1, 0), "{start} start");
        assert!(world.hosts[3].gossip.is_ready());
    }
}

#[test]
fn a_moved_directory_joins_through_its_seeds_and_saves_its_peers_again() {
    let mut world = with_copy();
    world.stop(2);
    for (key, seeds) in [(b"1", &[0][..]), (b"2", &[])] {
        world.command(0, |g, now| g.set(now, key, b"v"[..].into(), None)).unwrap();
        boot_copy(&mut world, seeds);
        world.run_until(secs(15), |world| world.hosts[3].gossip.is_ready());
        assert!(world.hosts[3].gossip.get(world.now_of(3), key).is_some());
        world.run(secs(15));
        world.stop(3);
    }
}
