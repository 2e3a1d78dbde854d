//! A member never takes its own gaps for deletes, and repeats the deletes that it has seen (`S7`).

#![allow(clippy::unwrap_used, reason = "a failed step must fail its test")]

use std::ops::Range;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;

use crate::histories::deletes::LIFETIME;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const DISK_LATENCY: Duration = Duration::from_millis(10);
const ALL: Range<usize> = 0..3;
const YEAR_MS: i64 = 365 * 86_400_000;

/// Three members on two sides. Three more hosts hold copies of their disks.
struct Sides {
    world: World,
    config: Config,
    sound: Range<usize>,
    other: Range<usize>,
    keys: usize,
}

impl Sides {
    fn new(split: usize, without: Option<RepairRule>) -> Sides {
        let mut config = Config::lan();
        (config.tombstone_lifetime, config.anti_entropy.without) = (LIFETIME, without);
        let mut world = World::new(split as u64, 6, config.clone());
        world.add_disks(DISK_LATENCY);
        Sides { world, config, sound: 0..split, other: split..3, keys: 0 }
    }

    fn running(split: usize, without: Option<RepairRule>) -> Sides {
        let mut sides = Sides::new(split, without);
        sides.restart(ALL);
        sides
    }

    fn stop(&mut self, hosts: Range<usize>) {
        for host in hosts {
            if self.world.is_up(host) {
                self.world.crash(host);
            }
        }
    }

    fn restart(&mut self, hosts: Range<usize>) {
        self.stop(hosts.clone());
        hosts.for_each(|host| self.world.start(host, &[0, 1, 2]));
        self.world.run(15 * SECOND);
    }

    /// Sets the limits of the other side's next processes.
    fn limit(&mut self, change: fn(&mut Config)) {
        let mut config = self.config.clone();
        change(&mut config);
        self.other.clone().for_each(|host| self.world.configure(host, config.clone()));
    }

    fn write(&mut self, keys: usize, bytes: usize, ttl_ms: Option<u64>) {
        for n in self.keys..self.keys + keys {
            let key = format!("k{n}");
            self.world
                .command(0, |g, now| g.set(now, key.as_bytes(), vec![1; bytes].into(), ttl_ms).unwrap());
        }
        self.keys += keys;
        self.world.run(25 * SECOND);
    }

    fn delete(&mut self, host: usize, key: &str) {
        assert!(self.world.get(host, key).is_some());
        self.world.command(host, |g, now| g.delete(now, key.as_bytes()).unwrap());
    }

    fn set_default(&mut self, host: usize, key: &str) {
        self.world.command(host, |g, now| g.set_default(now, key.as_bytes(), [9].into()).unwrap());
    }

    fn cut(&mut self) {
        self.world.network.partition(|host| u32::from(self.other.contains(&host)));
    }

    fn meet(&mut self) {
        self.world.network.heal();
        self.world.join(2, 0);
        assert!(self.world.run_until(90 * SECOND, SECOND, World::is_whole).is_some(), "no convergence");
        self.world.run(5 * SECOND);
    }

    fn lacking(&self, host: usize) -> usize {
        (0..self.keys).filter(|n| self.world.get(host, &format!("k{n}")).is_none()).count()
    }

    fn read(&self, key: &str) -> Option<u8> {
        self.world.get(0, key).map(|entry| entry.value[0])
    }
}

/// Gives the smaller and then the larger side a gap, and merges the sides much later. Returns the lost keys.
fn lost(gap: fn(&mut Sides), without: Option<RepairRule>) -> [usize; 2] {
    [2, 1].map(|split| {
        let mut sides = Sides::new(split, without);
        gap(&mut sides);
        sides.world.run(LIFETIME * 5 / 4);
        assert!(sides.lacking(2) > 0, "there is no gap");
        sides.meet();
        assert_eq!(sides.world.checker.failures, [""; 0]);
        sides.lacking(0)
    })
}

fn assert_needs(rule: RepairRule, gap: fn(&mut Sides)) {
    assert_eq!(lost(gap, None), [0, 0]);
    assert!(!lost(gap, Some(rule)).contains(&0), "{rule:?} is not needed");
}

/// Starts the other side beside a large state, and runs until `is_far_enough`.
fn begin_download(s: &mut Sides, is_far_enough: fn(&World) -> bool) {
    s.restart(s.sound.clone());
    s.write(400, 10_000, None);
    s.other.clone().for_each(|host| s.world.start(host, &[0]));
    s.world.run_until(10 * SECOND, SECOND / 5_000, is_far_enough).unwrap();
    s.cut();
}

#[test]
fn a_partial_joiner_erases_nothing() {
    assert_needs(RepairRule::CompleteCopy, |s| {
        begin_download(s, |world| world.gossip(2).unwrap().len() > 20)
    });
}

/// Batches have chained checksums, so a damaged directory that opens has lost only its last batches.
#[test]
fn a_directory_without_its_last_batches_erases_nothing() {
    let gap = |s: &mut Sides| {
        s.other.clone().for_each(|host| s.world.empty_disk(host, SECOND));
        begin_download(s, |world| {
            world.hosts.iter().any(|host| (100..400).contains(&host.disk.as_ref().unwrap().entries().count()))
        });
        assert_eq!(s.lacking(2), 0);
        s.restart(s.other.clone());
    };
    assert_eq!(lost(gap, None), [0, 0]);
}

/// The other side runs with these limits while the keys are written, and with the usual ones after the cut.
fn exceed(s: &mut Sides, limits: fn(&mut Config)) {
    s.limit(limits);
    s.restart(ALL);
    s.write(20, 3_000, None);
    s.write(1, 1, None);
    s.world.write(0, "k0", [2]);
    s.world.run(LIFETIME * 2);
    s.cut();
    s.limit(|_| {});
    s.restart(s.other.clone());
}

#[test]
fn a_full_member_erases_nothing() {
    assert_eq!(lost(|s| exceed(s, |config| config.limits.entries_max = 10), None), [0, 0]);
}

#[test]
fn a_member_that_rejected_large_values_erases_nothing() {
    assert_eq!(lost(|s| exceed(s, |config| config.limits.value_bytes_max = 2_000), None), [0, 0]);
}

/// Member 0 writes keys and leaves at once. Then all restart on their sides.
fn write_and_leave(s: &mut Sides, bytes: usize) {
    (s.keys..s.keys + 20).for_each(|n| s.world.write(0, &format!("k{n}"), vec![1; bytes]));
    s.keys += 20;
    s.world.leave(0, 2 * SECOND);
    s.world.run(20 * SECOND);
    s.cut();
    s.limit(|_| {});
    s.restart(ALL);
}

#[test]
fn an_offload_to_a_member_without_room_erases_nothing() {
    fn offload(s: &mut Sides, limits: fn(&mut Config)) {
        s.limit(limits);
        s.restart(ALL);
        write_and_leave(s, 3_000);
    }
    assert_eq!(lost(|s| offload(s, |config| config.limits.entries_max = 10), None), [0, 0]);
    assert_eq!(lost(|s| offload(s, |config| config.limits.value_bytes_max = 2_000), None), [0, 0]);
}

#[test]
fn an_offload_that_runs_out_of_time_erases_nothing() {
    let gap = |s: &mut Sides| {
        // The limit leaves room for datagrams, but not for all values.
        let mut slow = s.config.clone();
        slow.bytes_per_second_max = 100_000;
        s.world.configure(0, slow);
        s.restart(ALL);
        s.world.configure(0, s.config.clone());
        write_and_leave(s, 100_000);
    };
    assert_eq!(lost(gap, None), [0, 0]);
}

/// Member 2 is reachable only for a moment after the leave.
#[test]
fn the_last_row_of_a_writer_erases_nothing_on_a_member_that_missed_its_writes() {
    let lost = |without| {
        let mut s = Sides::running(2, without);
        s.world.network.cut(0, 2);
        s.world.network.cut(1, 2);
        (0..10).for_each(|_| s.world.write(0, "last", [1]));
        s.world.run(2 * SECOND);
        s.world.leave(0, 2 * SECOND);
        s.world.run_until(3 * SECOND, SECOND / 100_000, |world| world.gossip(0).unwrap().has_left()).unwrap();
        s.world.network.restore(1, 2);
        s.world.run(SECOND / 200);
        s.cut();
        s.restart(0..1);
        s.world.run(LIFETIME * 5 / 4);
        assert!(s.world.get(2, "last").is_none(), "there is no gap");
        s.meet();
        s.read("last").is_none()
    };
    assert_eq!([None, Some(RepairRule::ProvenRows)].map(lost), [false, true]);
}

/// Member 2 misses an overwrite whose writer is lost. The first writer then offloads to a member that is still
/// downloading, and omits the overwritten keys.
#[test]
fn the_last_row_of_a_writer_erases_nothing_on_a_member_that_is_still_downloading() {
    let mut s = Sides::running(2, None);
    s.write(200, 1, None);
    s.world.run(LIFETIME * 3 / 4);
    (0..100).for_each(|n| s.world.write(1, &format!("page{n}"), vec![1; 50_000]));
    s.world.run(30 * SECOND);
    s.cut();
    s.world.run(6 * SECOND);
    (0..200).for_each(|n| s.world.write(1, &format!("k{n}"), [2]));
    s.world.run(SECOND / 2);
    s.world.vanish(1);
    s.world.network.partition(|host| u32::from(host == 2));
    s.world.network.limit_uplink(0, 1e6);
    s.world.start(3, &[0, 2]);
    s.world.run(SECOND / 2);
    s.world.write(0, "last", [1]);
    s.world.leave(0, 2 * SECOND);
    s.world.run_until(5 * SECOND, SECOND / 1_000, |world| world.gossip(0).unwrap().has_left()).unwrap();
    s.world.crash(0);
    assert!(s.lacking(3) > 0 && !s.world.gossip(3).unwrap().is_ready(), "the download has finished");
    s.world.network.heal();
    s.world.run(60 * SECOND);
    assert_eq!([2, 3].map(|host| s.lacking(host)), [0, 0]);
}

#[test]
fn the_last_row_of_a_writer_that_was_only_cut_off_spares_its_later_writes() {
    let gap = |s: &mut Sides| {
        s.restart(ALL);
        s.write(10, 1, None);
        s.cut();
        s.write(10, 1, None);
    };
    assert_eq!(lost(gap, None), [0, 0]);
}

#[test]
fn a_member_that_restarts_with_lower_limits_erases_nothing() {
    let lost = |split, without| {
        let mut s = Sides::running(split, without);
        s.write(20, 10_000, None);
        s.cut();
        s.limit(|config| (config.limits.store_bytes_max, config.limits.value_bytes_max) = (105_000, 10_000));
        s.restart(s.other.clone());
        s.world.checker.failures.retain(|failure| !failure.contains("was on its disk"));
        s.world.run(LIFETIME * 5 / 4);
        assert!(s.lacking(2) > 0);
        s.world.network.heal();
        s.world.join(2, 0);
        s.world.run(60 * SECOND);
        s.lacking(0)
    };
    for split in [1, 2] {
        assert_eq!(lost(split, None), 0);
        assert!(lost(split, Some(RepairRule::CompleteRestore)) > 0);
    }
}

#[test]
fn a_disk_that_was_rolled_back_erases_nothing() {
    let gap = |s: &mut Sides| {
        s.restart(ALL);
        s.write(10, 1, None);
        s.other.clone().for_each(|host| s.world.copy_disk(host, host + 3));
        s.world.write(2, "k10", [1]);
        s.keys += 1;
        s.write(10, 1, None);
        s.cut();
        s.stop(s.other.clone());
        for host in s.other.clone() {
            s.world.empty_disk(host, DISK_LATENCY);
            s.world.copy_disk(host + 3, host);
        }
        s.restart(s.other.clone());
    };
    assert_eq!(lost(gap, None), [0, 0]);
}

#[test]
fn an_unrelated_cluster_erases_nothing() {
    let gap = |s: &mut Sides| {
        s.cut();
        s.restart(ALL);
        s.write(10, 1, None);
        s.world.write(2, "k0", [2]);
        s.delete(2, "k0");
    };
    assert_eq!(lost(gap, None), [0, 0]);
}

#[test]
fn a_clock_that_was_ahead_erases_nothing() {
    assert_needs(RepairRule::EarlyExpiry, |s| {
        s.restart(ALL);
        s.write(10, 1, Some(86_400_000));
        s.cut();
        for offset_ms in [YEAR_MS, 0] {
            s.stop(s.other.clone());
            s.other.clone().for_each(|host| s.world.hosts[host].clock_offset_ms = offset_ms);
            s.restart(s.other.clone());
        }
        s.world.checker.failures.retain(|failure| !failure.contains("generation"));
    });
}

#[test]
fn writes_under_a_clock_that_is_behind_survive() {
    let gap = |s: &mut Sides| {
        s.restart(ALL);
        s.write(10, 1, None);
        s.cut();
        s.sound.clone().for_each(|host| s.world.hosts[host].clock_offset_ms = -YEAR_MS);
        s.write(10, 1, None);
        s.sound.clone().for_each(|host| s.world.hosts[host].clock_offset_ms = 0);
    };
    assert_eq!(lost(gap, None), [0, 0]);
}

#[test]
fn a_default_that_replaces_an_earlier_tombstone_survives() {
    assert_needs(RepairRule::Backdating, |s| {
        s.restart(ALL);
        s.write(1, 1, None);
        s.delete(0, "k0");
        s.write(1, 1, None);
        s.cut();
        s.set_default(0, "k0");
    });
}

#[test]
fn defaults_neither_hide_a_delete_nor_outlive_one() {
    let mut s = Sides::running(2, None);
    ["deleted", "set again"].into_iter().for_each(|key| s.set_default(0, key));
    s.write(1, 1, None);
    s.cut();
    ["deleted", "set again", "k0"].into_iter().for_each(|key| s.delete(0, key));
    s.world.run(LIFETIME * 3 / 2);
    ["set again", "k0"].into_iter().for_each(|key| s.set_default(0, key));
    s.meet();
    assert_eq!(["deleted", "set again", "k0"].map(|key| s.read(key)), [None, Some(9), Some(9)]);
}

#[test]
fn a_repeated_delete_loses_to_the_rewrite_of_a_third_side() {
    let mut s = Sides::running(2, None);
    s.write(1, 1, None);
    s.world.network.partition(|host| host as u32);
    s.delete(0, "k0");
    s.world.run(10 * SECOND);
    s.world.write(2, "k0", [2]);
    s.world.run(LIFETIME * 2);
    s.cut();
    s.world.join(1, 0);
    assert!(s.world.run_until(30 * SECOND, SECOND, |world| world.get(1, "k0").is_none()).is_some());
    s.meet();
    assert_eq!(s.read("k0"), Some(2));
}

#[test]
fn deletes_outlive_their_processes_and_hold_before_a_returning_member_is_ready() {
    let mut s = Sides::running(2, None);
    s.write(2, 1, None);
    // No comparison follows the last write of a process.
    s.world.write(1, "last", [1]);
    s.world.run(SECOND / 2);
    s.restart(1..2);
    s.stop(2..3);
    ["k0", "last"].into_iter().for_each(|key| s.delete(0, key));
    s.world.run(LIFETIME * 2);
    for host in [0, 1, 0, 1] {
        s.world.crash(host);
        s.world.empty_disk(host, DISK_LATENCY);
        s.world.start(host, &[1 - host]);
        s.world.run_until(30 * SECOND, SECOND / 100, |world| world.gossip(host).unwrap().is_ready()).unwrap();
    }
    s.world.start(2, &[0, 1]);
    s.world.run_until(30 * SECOND, SECOND / 5_000, |world| world.gossip(2).unwrap().is_ready()).unwrap();
    assert_eq!(["k0", "last", "k1"].map(|key| s.world.lacking(key)), [3, 3, 0]);
}

#[test]
fn a_member_without_coverage_reports_the_values_that_it_cannot_verify() {
    for (keeps_disk, expected) in [(true, 0), (false, 1)] {
        let mut s = Sides::running(2, None);
        s.write(1, 1, None);
        s.cut();
        s.delete(2, "k0");
        s.world.write(0, "new", [1]);
        s.world.run(SECOND);
        s.stop(2..3);
        if !keeps_disk {
            s.world.empty_disk(2, DISK_LATENCY);
            s.delete(0, "new");
        }
        s.restart(2..3);
        s.world.run(LIFETIME * 2);
        s.world.network.heal();
        s.world.join(0, 2);
        s.world.run(30 * SECOND);
        assert_eq!(s.world.command(2, |g, now| g.unverified_values(now).count), Some(expected));
    }
}

/// The spare server boots briefly and writes a key, or it keeps running while the others write nothing.
#[test]
fn one_write_of_a_stray_member_erases_nothing() {
    for is_down in [true, false] {
        let mut s = Sides::running(2, None);
        s.write(10, 1, None);
        s.cut();
        if is_down {
            s.stop(2..3);
            s.write(10, 1, None);
            s.stop(0..2);
            s.world.run(LIFETIME * 2);
            s.restart(2..3);
        } else {
            s.write(1, 1, None);
        }
        s.world.write(2, "stray", [1]);
        s.world.run(LIFETIME);
        if is_down {
            s.restart(0..2);
        }
        s.meet();
        assert_eq!((s.lacking(0), s.read("stray")), (0, Some(1)));
        assert!(s.world.members().all(|(host, of)| of.discarded(s.world.clock(host)).is_empty()));
    }
}

#[test]
fn a_delete_holds_although_its_value_was_the_last_write_before_a_pause() {
    let mut s = Sides::running(2, None);
    s.world.write(2, "last", [1]);
    s.world.run(SECOND / 2);
    s.world.pause(2);
    s.delete(0, "last");
    s.world.run(LIFETIME * 3 / 2);
    s.world.resume(2);
    s.meet();
    assert_eq!(s.read("last"), None);
}
