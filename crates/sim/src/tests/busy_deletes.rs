//! Deletes stay deleted although the cluster replaces far more values than its coverage has rows (`S7`).

#![allow(clippy::unwrap_used, reason = "a failed step must fail its test")]

use std::ops::Range;
use std::time::Duration;

use hearsay_proto::config::RepairRule;
use hearsay_proto::{Config, UnverifiedValues};

use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const DISK_LATENCY: Duration = Duration::from_millis(10);
/// The member that is away for more than a day.
const ABSENT: usize = 0;

/// Members with disks and the default tombstone lifetime. One more host runs scripts.
struct Shop {
    world: World,
    members: usize,
    jobs: usize,
}

impl Shop {
    fn new(members: usize, rows: Option<usize>, without: Option<RepairRule>) -> Shop {
        let mut config = Config::lan();
        config.anti_entropy.coverage_rows = rows.unwrap_or(config.anti_entropy.coverage_rows);
        config.anti_entropy.without = without;
        let mut world = World::new(1, members + 1, config);
        world.checker.audit_every_steps(100_000);
        world.add_disks(DISK_LATENCY);
        world.hosts[members].disk = None;
        world.start_whole(members);
        world.write(1, "config", [1]);
        world.run(10 * SECOND);
        Shop { world, members, jobs: 0 }
    }

    /// Each of `writers` adds 50 jobs a second, and the last deletes all jobs every second.
    fn work(&mut self, writers: Range<usize>, seconds: u32) {
        for _ in 0..seconds {
            self.delete(writers.end - 1, "job/");
            for host in writers.clone() {
                self.write(host, &format!("job/{}/", self.jobs), 50);
                self.jobs += 1;
            }
            self.world.run(SECOND);
        }
    }

    fn write(&mut self, host: usize, prefix: &str, keys: usize) {
        (0..keys).for_each(|n| self.world.write(host, &format!("{prefix}{n}"), [1]));
    }

    fn delete(&mut self, host: usize, prefix: &str) {
        self.world.command(host, |g, now| {
            for entry in g.scan(now, prefix.as_bytes(), None, 10_000) {
                g.delete(now, &entry.key).unwrap();
            }
        });
    }

    fn start(&mut self, host: usize, seed: usize) {
        self.world.start(host, &[seed]);
        self.world
            .run_until(30 * SECOND, SECOND / 100, |world| world.gossip(host).unwrap().is_ready())
            .unwrap();
    }

    fn leave(&mut self, host: usize) {
        self.world.leave(host, 5 * SECOND);
        self.world
            .run_until(6 * SECOND, SECOND / 100, |world| world.gossip(host).unwrap().has_left())
            .unwrap();
        self.world.flush(host);
        self.world.crash(host);
    }

    fn import(&mut self, prefix: &str, keys: usize) {
        self.start(self.members, 1);
        self.write(self.members, prefix, keys);
        self.leave(self.members);
    }

    /// Starts the absent member 28 hours later. Returns the keys with this prefix, and the largest report.
    fn return_later(&mut self, prefix: &str) -> (usize, UnverifiedValues) {
        self.world.run(70 * SECOND);
        for _ in 0..14 {
            self.world.hosts.iter_mut().for_each(|host| host.clock_offset_ms += 2 * 3_600_000);
            self.world.run(6 * SECOND);
        }
        self.start(ABSENT, 1);
        self.world.run_until(60 * SECOND, SECOND, World::is_whole).unwrap();
        self.world.run(5 * SECOND);
        assert_eq!((self.world.lacking("config"), &self.world.checker.failures), (0, &vec![]));
        let reports = self.world.members().map(|(host, of)| of.unverified_values(self.world.clock(host)));
        let report = reports.max_by_key(|report| report.count).unwrap();
        (self.world.command(1, |g, now| g.scan(now, prefix.as_bytes(), None, 10_000).len()).unwrap(), report)
    }

    /// The absent member loses its power among open jobs, which the others finish.
    fn lose_power(&mut self) {
        self.work(0..3, 10);
        self.world.vanish(ABSENT);
        self.work(1..3, 15);
        self.delete(1, "job/");
    }
}

#[test]
fn finished_jobs_stay_deleted_after_a_power_failure() {
    for members in [3, 20] {
        let mut shop = Shop::new(members, None, None);
        shop.lose_power();
        let (jobs, report) = shop.return_later("job/");
        assert_eq!((jobs, report.count), (0, 0), "{members} members");
    }
}

/// A member that has lost all its peers is slow to declare them dead.
#[test]
fn finished_jobs_stay_deleted_if_the_only_survivor_soon_restarts() {
    let mut shop = Shop::new(3, None, None);
    shop.work(0..3, 10);
    [ABSENT, 2].into_iter().for_each(|host| shop.world.vanish(host));
    shop.delete(1, "job/");
    shop.world.run(15 * SECOND);
    shop.world.crash(1);
    shop.world.start(1, &[]);
    assert_eq!(shop.return_later("job/").0, 0);
}

#[test]
fn jobs_that_return_through_a_full_table_are_reported_by_name() {
    let mut shop = Shop::new(3, Some(64), None);
    shop.lose_power();
    let (jobs, report) = shop.return_later("job/");
    assert!(jobs > 0 && report.count >= jobs as u64, "{jobs} jobs, {report:?}");
    assert!(report.keys.len() == 10 && report.keys.iter().all(|key| key.starts_with(b"job/")));
}

#[test]
fn defaults_that_return_through_a_full_table_are_reported() {
    let mut shop = Shop::new(3, Some(64), None);
    for n in 0..100 {
        shop.world
            .command(1, |g, now| g.set_default(now, format!("flag/{n}").as_bytes(), [1].into()).unwrap());
    }
    shop.world.run(10 * SECOND);
    shop.leave(ABSENT);
    shop.delete(1, "flag/");
    let (flags, report) = shop.return_later("flag/");
    assert!(flags > 0 && report.count >= flags as u64, "{flags} flags, {report:?}");
}

#[test]
fn importers_that_leave_at_once_do_not_flush_the_deletes() {
    let returned = |members, without| {
        let mut shop = Shop::new(members, Some(512), without);
        shop.import("withdrawn/", 20);
        shop.world.run(10 * SECOND);
        shop.leave(ABSENT);
        shop.delete(1, "withdrawn/");
        for run in 0..10 {
            shop.import("price/", 150);
            shop.world.run(run % 2 * 70 * SECOND);
        }
        shop.return_later("withdrawn/").0
    };
    assert_eq!([returned(3, None), returned(20, None), returned(3, Some(RepairRule::LastRows))], [0, 0, 20]);
}

#[test]
fn scripts_that_write_one_key_do_not_flush_the_rows_of_other_writers() {
    let mut shop = Shop::new(3, Some(64), None);
    shop.import("withdrawn/", 20);
    shop.world.run(10 * SECOND);
    shop.leave(ABSENT);
    shop.delete(1, "withdrawn/");
    for _ in 0..30 {
        shop.import("last-run/", 1);
        shop.world.run(SECOND);
    }
    assert_eq!(shop.return_later("withdrawn/").0, 0);
}

#[test]
fn deployments_of_busy_writers_do_not_flush_the_deletes() {
    for (members, keeps_disks) in [(4, true), (4, false), (12, false)] {
        let mut shop = Shop::new(members, Some(2_048), None);
        shop.lose_power();
        for host in (1..members).cycle().take(33) {
            let writer = if host == 1 { 2 } else { 1 };
            shop.work(host..host + 1, 6);
            shop.leave(host);
            if !keeps_disks {
                shop.world.empty_disk(host, DISK_LATENCY);
            }
            shop.start(host, writer);
        }
        shop.delete(1, "job/");
        assert_eq!(shop.return_later("job/").0, 0, "{members} members, disks: {keeps_disks}");
    }
}

#[test]
fn a_delete_on_disk_has_its_evidence_on_disk() {
    let mut shop = Shop::new(2, None, None);
    for n in 0..3_000 {
        shop.world.command(1, |g, now| {
            g.set_default(now, format!("flag/{}/{n}", n % 6).as_bytes(), [1].into()).unwrap()
        });
    }
    shop.world.run(10 * SECOND);
    shop.leave(ABSENT);
    for group in 0..6 {
        shop.delete(1, &format!("flag/{group}/"));
        shop.world.run(SECOND / 5);
        if group % 2 == 1 {
            shop.world.crash(1);
            shop.world.start(1, &[]);
        }
    }
    assert_eq!(shop.return_later("flag/").0, 0);
}
