//! Tests large repairs under load: their order, and the work that one input causes under the engine's mutex.

use super::*;

const TOKENS: usize = 100;
const STEP: Duration = Duration::from_millis(5);

fn token(number: usize) -> Vec<u8> {
    format!("token/{number}").into_bytes()
}

fn tokens(world: &World, host: usize) -> usize {
    (0..TOKENS).filter(|n| world.hosts[host].gossip.get(world.now_of(host), &token(*n)).is_some()).count()
}

/// Two partitioned members. `writer` has deleted the tokens that both had.
fn with_missed_deletes(writer: usize) -> World {
    let mut world = World::joined(2);
    world.hosts.iter_mut().for_each(|host| host.gossip.set_watched(false));
    world.command(writer, |g, now| (0..TOKENS).for_each(|n| drop(g.set(now, &token(n), value("1"), None))));
    world.run(secs(5));
    world.isolate(0);
    world.run(secs(15));
    world.command(writer, |g, now| (0..TOKENS).for_each(|n| drop(g.delete(now, &token(n)))));
    world
}

/// Writes `count` new keys, numbered from `written`, and advances that number.
fn write(world: &mut World, host: usize, written: &mut usize, count: usize, ttl_ms: Option<u64>) {
    world.command(host, |g, now| {
        for number in *written..*written + count {
            g.set(now, format!("load/{number}").as_bytes(), value("1"), ttl_ms).unwrap();
        }
    });
    *written += count;
}

#[test]
fn slow_the_work_for_one_repair_message_is_bounded_at_30_000_writes_a_second() {
    for writer in [0, 1] {
        let (mut world, mut written) = (with_missed_deletes(writer), 0);
        for step in 0..1_800 {
            if step == 600 {
                assert_eq!(tokens(&world, 1 - writer), TOKENS);
                world.cut.clear();
            }
            write(&mut world, writer, &mut written, 150, Some(1_000));
            world.pass(STEP);
        }
        assert_eq!(tokens(&world, 1 - writer), 0);
        let fetched = world.hosts[1 - writer].gossip.sync.metrics().records_received;
        assert!(fetched >= 60_000, "{fetched} records");
        // The store and the change log each have about 260,000 rows.
        assert!(world.repair_work_max <= 75_000, "writer {writer}: {}", world.repair_work_max);
    }
}

#[test]
fn slow_a_long_repair_brings_deletes_before_most_missing_keys_in_bounded_steps() {
    const MISSING: usize = 150_000;
    for writer in [0, 1] {
        let (mut world, reader) = (with_missed_deletes(writer), 1 - writer);
        write(&mut world, writer, &mut 0, MISSING, None);
        world.run(secs(20));
        // With round trips of this length, the whole repair takes seconds.
        world.frame_delay = Duration::from_millis(50);
        world.cut.clear();
        world.run_until(secs(30), |w| tokens(w, reader) == 0);
        let fetched = world.hosts[reader].gossip.len();
        assert!(fetched < MISSING / 2, "writer {writer}: {fetched} keys came before the last delete");
        world.run_until(secs(30), |w| w.hosts[reader].gossip.len() == MISSING);
        let sent = world.hosts[writer].gossip.sync.metrics().records_sent as usize;
        assert!(sent <= (MISSING + TOKENS) * 101 / 100, "writer {writer}: {sent} records");
        assert!(world.repair_work_max <= 15_000, "writer {writer}: {}", world.repair_work_max);
    }
}

#[test]
fn member_whose_clock_lags_too_far_to_compare_heartbeats_reports_that_it_is_behind() {
    for slow in [0, 3] {
        let mut world = World::joined(5);
        (0..5).filter(|host| *host != slow).for_each(|host| world.hosts[host].ahead_ms = 20_000);
        let mut written = 0;
        for _ in 0..60 {
            write(&mut world, (slow + 1) % 5, &mut written, 1, None);
            world.run(secs(1));
        }
        let behind = world.hosts[slow].gossip.behind(world.now_of(slow));
        assert!(behind >= secs(30), "host {slow}: {behind:?}");
    }
}
