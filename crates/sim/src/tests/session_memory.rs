//! A store of sessions with default options, at a hundredth of 500 new ones a second: where it levels off,
//! and what an entry costs.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::entry::NAMESPACED;

use super::heap::allocated;
use crate::world::World;

const MEMBERS: usize = 3;
const LOGINS_PER_SECOND: usize = 5;
const SCALE: usize = 100;
const TTL_MS: u64 = 1_800_000;
/// A session as `hearsay/express-session` stores it.
const SESSION: &[u8] = br#"{"at":1700000000000,"data":{"cookie":{"originalMaxAge":1800000,"expires":"2023-11-14T22:43:20.000Z","httpOnly":true,"path":"/"},"user":"ada@example.com"}}"#;

fn key(prefix: char, id: usize) -> Vec<u8> {
    let id = (id as u128).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    [NAMESPACED, format!("express-session\0{prefix}{id:032x}").as_bytes()].concat()
}

/// One second: new sessions, a touch of those that are five minutes old, and a logout of every fifth one that
/// is ten minutes old.
fn serve(world: &mut World, second: usize) {
    let ids = |age: usize| {
        let logins = second.checked_sub(age).into_iter();
        logins.flat_map(|at| at * LOGINS_PER_SECOND..(at + 1) * LOGINS_PER_SECOND)
    };
    world.command(second % MEMBERS, |gossip, now| {
        gossip.shorten_tombstones(b"express-session");
        for id in ids(0).chain(ids(301)) {
            gossip.set(now, &key('+', id), Arc::from(SESSION), Some(TTL_MS)).unwrap();
        }
        for id in ids(602).step_by(5) {
            gossip.delete(now, &key('+', id)).unwrap().unwrap();
            gossip.set(now, &key('-', id), b"1"[..].into(), Some(TTL_MS - 301_000 + 3_600_000)).unwrap();
        }
    });
    world.run(Duration::from_secs(1));
    // The checker remembers every key that had a TTL, which is no memory of the members.
    world.checker.limited.iter_mut().for_each(|keys| keys.clear());
}

#[test]
fn sessions_level_off_below_the_default_limits_and_under_a_gigabyte() {
    let config = Config::lan();
    let limits = config.limits;
    let mut world = World::new(1, MEMBERS, config);
    world.checker.audit_every_steps(20_000);
    world.start_whole(MEMBERS);
    world.run(Duration::from_secs(30));
    let empty = allocated();
    let mut levels = Vec::new();
    for hour in 0..3 {
        (0..3_600).for_each(|second| serve(&mut world, hour * 3_600 + second));
        let gauges = world.gossip(0).unwrap().metrics(world.clock(0)).gauges;
        let entries = (gauges.store_keys + gauges.store_tombstones) as usize;
        let heap = (allocated() - empty) as usize / MEMBERS;
        println!(
            "hour {}: {entries} entries, {} of them tombstones, {} B each; at 500 a second {} entries and {} MB",
            hour + 1,
            gauges.store_tombstones,
            heap / entries,
            entries * SCALE,
            heap * SCALE / 1_000_000
        );
        assert!(entries * SCALE < limits.entries_max && heap * SCALE < 1_000_000_000);
        assert!(gauges.store_bytes as usize * SCALE < limits.store_bytes_max);
        levels.push((entries, heap));
    }
    let [_, (entries, heap), (last_entries, last_heap)] = levels[..] else { panic!() };
    assert!(last_entries <= entries + LOGINS_PER_SECOND && last_heap <= heap + heap / 10, "{levels:?}");
    assert_eq!(world.checker.failures, [""; 0]);
}
