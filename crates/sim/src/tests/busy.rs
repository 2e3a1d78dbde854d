//! Tests anti-entropy and `spread` while the writes never stop. Times are virtual.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use hearsay_proto::Config;

use crate::network::Loss;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(5);
const TOKENS: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Writes {
    /// New keys with a TTL of a second.
    Expiring,
    /// This many keys, at random.
    Overwrites(u64),
    /// New keys by `setDefault`, whose stamps are old.
    Defaults,
}

/// A cluster in which some hosts write at a steady rate.
struct Busy {
    world: World,
    writers: Vec<usize>,
    writes: Writes,
    per_second: u32,
    written: u64,
}

impl Busy {
    /// All hosts have [`TOKENS`] keys, and have run under the load for 3 s.
    fn start(hosts: usize, config: Config, writers: &[usize], writes: Writes, per_second: u32) -> Busy {
        let mut world = World::new(1, hosts, config);
        world.checker.audit_every_steps(200_000);
        world.start_whole(hosts);
        (0..TOKENS).for_each(|n| world.write(writers[0], &format!("token/{n}"), *b"valid"));
        let mut busy = Busy { world, writers: writers.to_vec(), writes, per_second, written: 0 };
        busy.run(SECOND * 3);
        busy
    }

    fn step(&mut self) {
        let count = u64::from(self.per_second) * STEP.as_millis() as u64 / 1_000;
        let (writes, each) = (self.writes, count / self.writers.len() as u64);
        for &host in &self.writers {
            let numbers = self.written..self.written + each;
            self.written += each;
            self.world.command(host, |gossip, now| {
                for number in numbers {
                    let (key, value) = (|number: u64| format!("load/{number}").into_bytes(), [7; 8].into());
                    let random = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20).wrapping_pow(2) >> 24;
                    let is_written = match writes {
                        Writes::Expiring => gossip.set(now, &key(number), value, Some(1_000)).is_ok(),
                        Writes::Overwrites(keys) => gossip.set(now, &key(random % keys), value, None).is_ok(),
                        Writes::Defaults => gossip.set_default(now, &key(number), value).is_ok(),
                    };
                    assert!(is_written);
                }
            });
        }
        self.world.run(STEP);
    }

    /// Runs under the load until `done`. Returns false if that takes longer than `most`.
    fn run_until(&mut self, most: Duration, mut done: impl FnMut(&World) -> bool) -> bool {
        let end = self.world.now + most;
        while self.world.now < end {
            (0..20).for_each(|_| self.step());
            assert!(self.world.checker.failures.is_empty(), "{:?}", self.world.checker.failures);
            if done(&self.world) {
                return true;
            }
        }
        false
    }

    fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Deletes the tokens while this host is partitioned for 12 s.
    fn miss_deletes(&mut self, absent: usize) {
        self.world.network.partition(|host| u32::from(host == absent));
        for n in 0..TOKENS {
            let key = format!("token/{n}");
            self.world.command(self.writers[0], |gossip, now| gossip.delete(now, key.as_bytes()).unwrap());
        }
        self.run(SECOND * 12);
        assert_eq!(tokens(&self.world, absent), TOKENS);
        self.world.network.heal();
    }

    /// Asserts that the host gets the deletes within 10 s of the heal, and may then take locks within 15 s,
    /// long before it would stop waiting.
    fn expect_repair(&mut self, absent: usize) {
        self.miss_deletes(absent);
        let what = format!("host {absent} at {} writes a second, {:?}", self.per_second, self.writes);
        assert!(self.run_until(SECOND * 10, |world| tokens(world, absent) == 0), "{what}");
        let may_lock =
            |world: &World| world.members().all(|(host, gossip)| gossip.may_lock(world.clock(host)));
        assert!(self.run_until(SECOND * 15, may_lock), "locks of {what}");
    }
}

fn tokens(world: &World, host: usize) -> usize {
    (0..TOKENS).filter(|n| world.get(host, &format!("token/{n}")).is_some()).count()
}

/// The change log is as much too small at 2,000 writes a second as the default one is at 128,000.
fn small_log() -> Config {
    let mut config = Config::lan();
    config.limits.change_log_max /= 64;
    config
}

#[test]
fn slow_missed_deletes_are_repaired_at_60_000_writes_a_second() {
    Busy::start(2, Config::lan(), &[0], Writes::Expiring, 60_000).expect_repair(1);
}

#[test]
fn slow_missed_deletes_are_repaired_under_each_kind_of_load() {
    // Only one of two members sends heartbeats, so the hosts take turns being absent.
    let loads = [Writes::Expiring, Writes::Overwrites(3), Writes::Overwrites(5_000), Writes::Defaults];
    for (turn, writes) in loads.into_iter().enumerate() {
        for absent in (0..3).cycle().skip(turn).take(crate::sample(1, 3)) {
            let writers = [(absent + 1) % 3, (absent + 2) % 3];
            Busy::start(3, small_log(), &writers, writes, 2_000).expect_repair(absent);
        }
    }
}

#[test]
fn slow_a_newcomer_becomes_ready_under_load() {
    for writes in [Writes::Expiring, Writes::Overwrites(3), Writes::Overwrites(5_000)] {
        let mut busy = Busy::start(3, small_log(), &[0, 1], writes, 2_000);
        busy.world.crash(2);
        busy.run(SECOND * 5);
        busy.world.start(2, &[0]);
        assert!(busy.run_until(SECOND * 10, |world| world.gossip(2).unwrap().is_ready()), "{writes:?}");
        assert_eq!(tokens(&busy.world, 2), TOKENS);
    }
}

#[test]
fn slow_a_busy_cluster_without_faults_wastes_little_and_reports_nothing() {
    for writes in [
        Writes::Expiring,
        Writes::Overwrites(3),
        Writes::Overwrites(300),
        Writes::Overwrites(5_000),
        Writes::Defaults,
    ] {
        let (mut config, scale) = (small_log(), crate::sample(4, 1));
        config.limits.change_log_max /= scale;
        let mut busy = Busy::start(3, config, &[0, 1, 2], writes, 2_400 / scale as u32);
        // Writes overtake each other, so members insert late versions into their past.
        (busy.world.network.reorder, busy.world.network.reorder_by) = (0.3, STEP * 10);
        let mut most_behind = Duration::ZERO;
        busy.run_until(SECOND * 100, |world| {
            for (host, gossip) in world.members() {
                assert_eq!(gossip.divergences(world.clock(host)), [], "{writes:?}");
                most_behind = most_behind.max(gossip.behind(world.clock(host)));
            }
            false
        });
        let (repair, all) = (busy.world.sum(|metrics| metrics.sync.bytes_sent), busy.world.bytes_sent());
        println!("{writes:?}: {repair} of {all} bytes for repair, at most {most_behind:?} behind");
        // Defaults that are in flight count as differences, because their stamps are old.
        let share = if matches!(writes, Writes::Defaults) { 30 } else { 1_000 };
        assert!(repair * share < all, "{writes:?}: {repair} of {all} bytes");
        assert!(most_behind < SECOND * 15, "{writes:?}: {most_behind:?}");
    }
}

#[test]
fn slow_roots_that_differ_under_load_do_not_delay_a_repair() {
    let mut busy = Busy::start(3, Config::lan(), &[0, 1], Writes::Overwrites(20), 800);
    // A lost version is replaced before it is sent again, so the members' roots of past seconds differ.
    busy.world.network.loss = Loss::Independent(0.1);
    busy.run_until(SECOND * 90, |world| {
        for (host, gossip) in world.members() {
            assert_eq!(gossip.divergences(world.clock(host)), []);
            assert!(gossip.behind(world.clock(host)) < SECOND * 15);
        }
        false
    });
    let (repair, all) = (busy.world.sum(|metrics| metrics.sync.bytes_sent), busy.world.bytes_sent());
    println!("{repair} of {all} bytes for repair, {} useless sessions", busy.world.useless_sessions());
    assert!(busy.world.useless_sessions() > 5 && repair * 50 < all, "{repair} of {all} bytes");
    // Host 2 rejects what it cannot store, so it misses the key without a partition, which would make
    // sessions start immediately.
    busy.world.command(2, |gossip, _| gossip.set_memory_exhausted(true));
    busy.world.write(0, "missed", *b"1");
    busy.run(SECOND * 2);
    busy.world.command(2, |gossip, _| gossip.set_memory_exhausted(false));
    assert!(busy.world.get(2, "missed").is_none());
    assert!(busy.run_until(SECOND * 10, |world| world.get(2, "missed").is_some()));
}

#[test]
fn slow_spread_resolves_for_a_key_that_is_overwritten_all_the_time() {
    for per_second in [600, 20_000] {
        let mut busy = Busy::start(3, Config::lan(), &[0], Writes::Overwrites(1), per_second);
        busy.world.network.delay = STEP * 4;
        busy.run(SECOND * 3);
        for _ in 0..20 {
            let before = busy.world.sum(|metrics| metrics.messaging.seen_received);
            // The awaited version is replaced before it is sent, so no other member ever has it.
            busy.world.command(0, |gossip, now| {
                gossip.set(now, b"load/0", [1; 8].into(), None).unwrap();
                gossip.spread(now, b"load/0", None, 2, SECOND).unwrap();
                gossip.set(now, b"load/0", [2; 8].into(), None).unwrap();
            });
            let is_confirmed = |world: &World| world.sum(|m| m.messaging.seen_received) == before + 2;
            assert!(busy.run_until(SECOND * 3 / 10, is_confirmed), "{per_second} writes a second");
        }
    }
}

/// The hosts that have been behind for 30 s, after which `health()` reports it.
fn behind(world: &World) -> Vec<usize> {
    let is_behind = |host: &usize| world.gossip(*host).unwrap().behind(world.clock(*host)) >= SECOND * 30;
    world.up().filter(is_behind).collect()
}

#[test]
fn slow_a_member_that_rejects_a_value_under_load_says_that_it_is_behind() {
    for lacks in 0..3 {
        let mut busy = Busy::start(3, small_log(), &[(lacks + 1) % 3], Writes::Overwrites(300), 1_000);
        let mut small = small_log();
        small.limits.value_bytes_max = 16;
        busy.world.crash(lacks);
        busy.world.configure(lacks, small);
        busy.world.start(lacks, &[(lacks + 1) % 3]);
        busy.run(SECOND * 5);
        busy.world.write((lacks + 1) % 3, "long", [7; 100]);
        busy.run(SECOND * 45);
        assert_eq!(behind(&busy.world), [lacks]);
        busy.world.write((lacks + 1) % 3, "long", [7; 1]);
        assert!(busy.run_until(SECOND * 70, |world| behind(world).is_empty()));
    }
}

#[test]
fn a_member_reports_that_it_is_behind_during_a_long_repair() {
    let mut config = Config::lan();
    config.bytes_per_second_max = 100_000;
    let mut world = World::new(7, 3, config);
    world.start_all(SECOND);
    world.network.partition(|host| u32::from(host == 2));
    for n in 0..600 {
        world.write(n % 2, &format!("key/{n}"), [7; 20_000]);
        world.run(SECOND / 4);
    }
    world.run(SECOND * 30);
    world.network.heal();
    world.run(SECOND * 45);
    assert_eq!(behind(&world), [2]);
    assert!(world.run_until(SECOND * 300, SECOND, World::is_whole).is_some());
    world.run(SECOND * 5);
    assert!(behind(&world).is_empty());
}
