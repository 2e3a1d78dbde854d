//! A member comes back after it was away for longer than tombstones live (`S7`): from the other side of a
//! partition, or by a restart from its disk.

use std::time::Duration;

use hearsay_proto::config::RepairRule;
use hearsay_proto::{Config, Event};

use crate::histories::deletes::LIFETIME;
use crate::world::World;

/// Keys of the state. Half of them are deleted while the member is away.
const KEYS: usize = 100;
/// Least time a disk takes for a batch.
const DISK_LATENCY: Duration = Duration::from_millis(10);
/// Replicas that are not equal after this time count as never equal.
const EQUAL_WITHIN: Duration = Duration::from_secs(60);

/// The state of the cluster after the member's return.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Returned {
    /// Seconds from the return to equal views and replicas. None if that took over a minute.
    equal_s: Option<f64>,
    /// Deleted keys that some member shows again.
    resurrected: usize,
    /// Kept keys that some member lacks.
    lost: usize,
    /// Old keys that the returning member dropped, as its event said. None without an event.
    dropped: Option<u64>,
    /// Other members that dropped old keys.
    others_rejoined: usize,
}

fn key(n: usize) -> Vec<u8> {
    format!("key/{n:03}").into_bytes()
}

/// One member is away for `share` times the lifetime of tombstones. With `disk` it crashes and restarts from
/// its disk, otherwise it is cut off. `long_absence_check` switches rule `S7` on.
fn returning(seed: u64, members: usize, share: f64, disk: bool, long_absence_check: bool) -> Returned {
    let last = members - 1;
    let mut config = Config::local();
    config.tombstone_lifetime = LIFETIME;
    config.anti_entropy.without = (!long_absence_check).then_some(RepairRule::RepeatedDeletes);
    let mut world = World::new(seed, members, config);
    if disk {
        world.add_disks(DISK_LATENCY);
    }
    let reports = world.collect_events(vec![None; members], |reports, _, host, event| {
        if let Event::Rejoined { dropped } = event {
            *reports[host].get_or_insert(0) += *dropped;
        }
    });
    world.start_whole(members);
    world.run(Duration::from_secs(5));
    for n in 0..KEYS {
        world.command(n % members, |g, now| g.set(now, &key(n), key(n).into(), None));
        world.run(Duration::from_millis(50));
    }
    // Afterwards all entries are older than tombstones live. So only the time of the last synchronisation
    // tells whether they may still be valid.
    world.run(LIFETIME);
    if disk {
        world.crash(last);
    } else {
        world.network.partition(|host| u32::from(host == last));
    }
    let away = LIFETIME.mul_f64(share);
    world.run(Duration::from_secs(10).min(away));
    for n in (0..KEYS).step_by(2) {
        world.command(0, |g, now| g.delete(now, &key(n)));
    }
    world.run(away.saturating_sub(Duration::from_secs(10)));
    if disk {
        world.start(last, &[0]);
    } else {
        world.network.heal();
    }
    let equal = world.run_until(EQUAL_WITHIN, Duration::from_millis(100), World::is_whole);
    world.run(Duration::from_secs(10));
    let shows = |host: usize, n: usize| {
        world.gossip(host).is_some_and(|g| g.get(world.clock(host), &key(n)).is_some())
    };
    let reports = reports.borrow();
    Returned {
        equal_s: equal.map(|time| time.as_secs_f64()),
        resurrected: (0..KEYS).step_by(2).filter(|&n| (0..members).any(|host| shows(host, n))).count(),
        lost: (1..KEYS).step_by(2).filter(|&n| !(0..members).all(|host| shows(host, n))).count(),
        dropped: reports[last],
        others_rejoined: (0..last).filter(|&host| reports[host].is_some()).count(),
    }
}

#[test]
fn a_member_that_returns_after_tombstones_expired_drops_only_the_deleted_keys() {
    for (seed, disk) in [(1, false), (2, false), (3, true), (4, true)] {
        let r = returning(seed, 5, 1.5, disk, true);
        assert_eq!(
            (r.resurrected, r.lost, r.dropped, r.others_rejoined),
            (0, 0, Some(50), 0),
            "{seed}: {r:?}"
        );
        assert!(r.equal_s.is_some(), "{seed}: {r:?}");
    }
}

#[test]
fn of_two_members_the_one_that_was_down_drops_the_deleted_keys() {
    for seed in 1..=6 {
        let r = returning(seed, 2, 1.5, true, true);
        assert_eq!(
            (r.resurrected, r.lost, r.dropped, r.others_rejoined),
            (0, 0, Some(50), 0),
            "{seed}: {r:?}"
        );
    }
}

#[test]
fn two_members_that_were_down_get_the_work_of_the_one_that_kept_working() {
    let mut config = Config::local();
    config.tombstone_lifetime = LIFETIME;
    let mut world = World::new(1, 3, config);
    world.add_disks(DISK_LATENCY);
    world.start_whole(3);
    world.command(0, |g, now| g.set(now, &key(0), key(0).into(), None));
    world.run(Duration::from_secs(20));
    (1..3).for_each(|host| world.crash(host));
    world.run(Duration::from_secs(10));
    world.command(0, |g, now| g.delete(now, &key(0)));
    for n in 1..=8 {
        world.run(LIFETIME / 6);
        world.command(0, |g, now| g.set(now, &key(n), key(n).into(), None));
    }
    world.run(Duration::from_secs(1));
    world.crash(0);
    (1..3).for_each(|host| world.start(host, &[0, 1, 2]));
    world.run(Duration::from_secs(8));
    world.start(0, &[0, 1, 2]);
    world.run(Duration::from_secs(30));
    for (host, gossip) in world.members() {
        assert_eq!((gossip.len(), gossip.get(world.clock(host), &key(0))), (8, None), "host {host}");
    }
}

#[test]
fn who_returns_soon_keeps_what_it_has() {
    for disk in [false, true] {
        let r = returning(1, 5, 0.3, disk, true);
        assert_eq!((r.resurrected, r.lost, r.dropped, r.others_rejoined), (0, 0, None, 0), "{r:?}");
    }
}

#[test]
fn without_s7_it_brings_back_what_was_deleted() {
    for disk in [false, true] {
        assert_eq!(returning(1, 5, 1.5, disk, false).resurrected, 50);
    }
}

#[test]
fn a_member_that_was_away_gets_the_state_of_one_that_has_only_just_restarted() {
    // With over 1,024 keys a member compares its entries instead of pulling them.
    for (seed, keys, pause) in (0..12).map(|seed| (seed, [20, 1_100][seed % 2], [0, 2, 15][seed % 3])) {
        let mut config = Config::local();
        config.tombstone_lifetime = LIFETIME;
        let mut world = World::new(seed as u64, 2, config);
        world.add_disks(DISK_LATENCY);
        world.start_whole(2);
        (0..keys).for_each(|n| _ = world.command(0, |g, now| g.set(now, &key(n), key(n).into(), None)));
        world.run(LIFETIME);
        world.crash(1);
        world.command(0, |g, now| g.delete(now, &key(0)));
        world.run(LIFETIME * 2);
        world.crash(0);
        world.start(1, &[0, 1]);
        world.run(Duration::from_secs(pause));
        world.start(0, &[0, 1]);
        world.run(Duration::from_secs(30));
        let kept: Vec<usize> = world.members().map(|(_, gossip)| gossip.len()).collect();
        assert_eq!(kept, [keys - 1; 2], "seed {seed}");
    }
}
