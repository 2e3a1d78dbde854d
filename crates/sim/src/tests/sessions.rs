//! Sessions of 30 minutes with default options, while a member is away for hours (`S10`).

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::entry::NAMESPACED;
use hearsay_proto::output::{ChangeKind, Event};

use crate::fault::Fault;
use crate::world::{Stall, World};

const MINUTE: Duration = Duration::from_secs(60);
const TTL_MS: Option<u64> = Some(1_800_000);

fn key(id: &str) -> Vec<u8> {
    [NAMESPACED, b"sessions\0", id.as_bytes()].concat()
}

fn set(world: &mut World, host: usize, id: &str, ttl_ms: Option<u64>) {
    let written = world.command(host, |gossip, now| {
        gossip.shorten_tombstones(b"sessions");
        gossip.set(now, &key(id), b"session"[..].into(), ttl_ms)
    });
    written.unwrap().unwrap();
}

fn tombstones(world: &World, host: usize) -> i64 {
    world.gossip(host).unwrap().metrics(world.clock(host)).gauges.store_tombstones
}

fn settle(world: &mut World) {
    assert!(world.expect(2 * MINUTE, Duration::from_secs(1), "equal replicas", World::is_whole).is_some());
}

#[test]
fn no_session_comes_back_with_a_member_that_was_paused_partitioned_or_down_for_hours() {
    let absences = [
        (Fault::Stall { host: 2, kind: Stall::Cpu }, Fault::Resume { host: 2 }),
        (Fault::Partition { hosts: vec![2] }, Fault::Heal),
        (Fault::Crash { host: 2 }, Fault::Start { host: 2 }),
    ];
    for (away, back) in absences {
        let mut world = World::new(1, 3, Config::lan());
        world.add_disks(Duration::from_millis(5));
        world.start_whole(3);
        let week = Some(7 * 86_400_000);
        let sessions = [("expired", TTL_MS), ("out", TTL_MS), ("shortened", week), ("forever", None)];
        sessions.iter().for_each(|(id, ttl_ms)| set(&mut world, 2, id, *ttl_ms));
        world.run(MINUTE);
        world.apply(&away);
        set(&mut world, 0, "expired", TTL_MS);
        set(&mut world, 0, "shortened", TTL_MS);
        for id in ["out", "forever"] {
            world.command(0, |gossip, now| gossip.delete(now, &key(id))).unwrap().unwrap().unwrap();
        }
        world.run(180 * MINUTE);
        assert_eq!(tombstones(&world, 1), 2, "only those that hide a value of over a day");
        let sets = world.collect_events(0, |sets, _, _, event| {
            *sets +=
                u32::from(matches!(event, Event::StateChanged(change) if change.kind == ChangeKind::Set));
        });
        world.apply(&back);
        settle(&mut world);
        for host in 0..3 {
            assert_eq!(world.gossip(host).unwrap().scan(world.clock(host), &key(""), None, 9), []);
        }
        assert_eq!((*sets.borrow(), &world.checker.failures), (0, &vec![]), "{away:?}");
    }
}

#[test]
fn a_member_that_leaves_while_partitioned_counts_its_unconfirmed_sessions() {
    let mut world = World::new(1, 3, Config::lan());
    world.start_whole(3);
    world.apply(&Fault::Partition { hosts: vec![2] });
    world.run(MINUTE);
    set(&mut world, 2, "lost", TTL_MS);
    let counted = world.collect_events(0, |counted, _, _, event| {
        if let Event::WritesUnconfirmed { writes, .. } = event {
            *counted += writes;
        }
    });
    world.apply(&Fault::Leave { host: 2 });
    world.run(MINUTE);
    assert_eq!(*counted.borrow(), 1);
}
