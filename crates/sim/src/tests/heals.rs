//! Tests what lock holders and `PartitionHealed` events see when a partition heals. Times are virtual.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Event, Gossip};

use crate::world::{MemberEvent, World};

const SECOND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(20);
const ROUND_TRIP: Duration = Duration::from_millis(150);
const KEYS: usize = 2_000;
/// The keys need about 10 s on this link.
const SLOW_LINK: f64 = 25_000.0;
/// The full queue of this link delays a packet by 4 s, and that of [`SLOW_LINK`] by 8 s.
const RESPONSIVE_LINK: f64 = 50_000.0;
/// A member that has not given up its wait acts well within this time of having all keys.
const PROMPT: Duration = Duration::from_secs(12);

/// When a user first acted after a heal, and how many keys its member had then.
#[derive(Clone, Copy, Debug)]
struct Sight {
    after: Duration,
    keys: usize,
}

/// A cluster whose users take one lock after a heal, as the library does, and listen for the event.
struct Healing {
    world: World,
    healed_at: Mono,
    /// The hosts that want the lock, each with its pending request.
    waiters: BTreeMap<usize, Option<u64>>,
    holders: BTreeMap<usize, Sight>,
    events: BTreeMap<usize, Sight>,
}

impl Healing {
    /// Starts a cluster in which all hosts join through host 0.
    fn start(mut world: World) -> Healing {
        world.locks = true;
        world.checker.audit_every_steps(100_000);
        world.start_all(SECOND);
        world.run(SECOND * 6);
        Healing::of(world)
    }

    fn of(world: World) -> Healing {
        let (waiters, holders, events) = Default::default();
        Healing { healed_at: world.now, world, waiters, holders, events }
    }

    /// Starts a cluster whose `far` hosts send over a slow link from another region.
    fn across_regions(seed: u64, hosts: usize, far: Range<usize>) -> Healing {
        let mut world = World::new(seed, hosts, Config::lan());
        world.network.set_regions(&[ROUND_TRIP / 4; 2], |host| usize::from(far.contains(&host)));
        far.for_each(|host| world.network.limit_uplink(host, SLOW_LINK));
        Healing::start(world)
    }

    /// Takes and releases the lock on host 0, and lets the group of voters grow.
    fn use_lock(&mut self) {
        self.waiters.insert(0, None);
        self.run_until(SECOND * 30, |healing| healing.waiters.is_empty());
        assert!(self.holders.remove(&0).is_some());
        self.world.run(SECOND * 4);
    }

    /// Partitions the cluster until the sides have declared each other dead.
    fn split(&mut self, side_of: impl Fn(usize) -> u32) {
        self.world.network.partition(side_of);
        self.world.run(SECOND * 20);
    }

    /// Writes the keys, and waits until the writer's side has them.
    fn import(&mut self, writer: usize, keys: usize) {
        (0..keys).for_each(|n| self.world.write(writer, &format!("price/{n}"), [7; 100]));
        self.await_spread(writer, keys);
    }

    fn await_spread(&mut self, writer: usize, keys: usize) {
        let is_spread = |world: &World| {
            world.members().all(|(host, g)| !world.network.connected(writer, host) || g.len() == keys)
        };
        assert!(self.world.run_until(SECOND * 600, SECOND / 10, is_spread).is_some());
    }

    fn heal(&mut self, waiters: impl IntoIterator<Item = usize>) {
        self.world.network.heal();
        self.world.message_events.clear();
        self.events.clear();
        self.healed_at = self.world.now;
        self.waiters = waiters.into_iter().map(|host| (host, None)).collect();
    }

    fn run_until(&mut self, most: Duration, done: impl Fn(&Healing) -> bool) {
        let end = self.world.now + most;
        while !done(self) {
            assert!(self.world.now < end, "waiters {:?}, events {:?}", self.waiters, self.events);
            self.request_locks();
            let until = self.world.now + TICK;
            while self.world.step(until) {
                self.handle_events();
            }
        }
        assert!(self.world.checker.failures.is_empty(), "{:?}", self.world.checker.failures);
    }

    /// Runs until each waiter has held the lock, and each running member has emitted the event.
    fn finish(&mut self) {
        self.run_until(SECOND * 600, |healing| {
            healing.waiters.is_empty() && healing.world.up().all(|host| healing.events.contains_key(&host))
        });
    }

    fn request_locks(&mut self) {
        for (&host, request) in self.waiters.iter_mut().filter(|(_, request)| request.is_none()) {
            if may_lock(&self.world, host) {
                *request = self.world.command(host, |g, now| g.lock(now, 1, SECOND * 90).unwrap());
            }
        }
    }

    fn handle_events(&mut self) {
        for (_, host, event) in std::mem::take(&mut self.world.message_events) {
            if matches!(event, Event::PartitionHealed(_)) {
                let sight = self.sight(host as usize);
                self.events.entry(host as usize).or_insert(sight);
            }
        }
        for (_, host, event) in std::mem::take(&mut self.world.lock_events) {
            match event {
                Event::LockGranted { request, .. } => self.handle_grant(host, request),
                Event::LockRefused { .. } => drop(self.waiters.insert(host, None)),
                _ => {}
            }
        }
    }

    /// The library releases a lock and retries if the member may have missed writes.
    fn handle_grant(&mut self, host: usize, request: u64) {
        if may_lock(&self.world, host) {
            self.waiters.remove(&host);
            self.holders.insert(host, self.sight(host));
        } else {
            self.waiters.insert(host, None);
        }
        self.world.command(host, |g, now| g.unlock(now, request));
    }

    fn sight(&self, host: usize) -> Sight {
        Sight { after: self.world.now.since(self.healed_at), keys: self.world.gossip(host).unwrap().len() }
    }
}

fn may_lock(world: &World, host: usize) -> bool {
    world.gossip(host).is_some_and(|gossip| gossip.may_lock(world.clock(host)))
}

fn assert_all_saw(sights: &BTreeMap<usize, Sight>, keys: usize, case: &str) {
    assert!(sights.values().all(|sight| sight.keys == keys), "{case}: {sights:?}");
}

fn latest(sights: &BTreeMap<usize, Sight>) -> Duration {
    sights.values().map(|sight| sight.after).max().unwrap()
}

fn seeds() -> Range<u64> {
    0..crate::sample(4, 40) as u64
}

#[test]
fn slow_holders_have_the_missed_writes_although_their_neighbours_lack_them_too() {
    // The first lock may also be taken during the partition, so that the smaller side knows no voters.
    for (hosts, behind, has_voters) in [(5, 2, true), (12, 3, true), (5, 2, false)] {
        for seed in seeds() {
            let first_behind = hosts - behind;
            let mut healing = Healing::across_regions(seed, hosts, 0..first_behind);
            if has_voters {
                healing.use_lock();
            }
            healing.split(|host| u32::from(host >= first_behind));
            let can_lock =
                healing.world.gossip(0).unwrap().locks_state().is_none_or(|state| state.can_decide);
            let (writer, waiters) =
                if can_lock { (0, first_behind..hosts) } else { (first_behind, 0..first_behind) };
            if !has_voters {
                healing.use_lock();
            }
            healing.import(writer, KEYS);
            healing.heal(waiters);
            healing.finish();
            assert_all_saw(&healing.holders, KEYS, &format!("{hosts} hosts, {has_voters}, seed {seed}"));
        }
    }
}

#[test]
fn holders_have_the_missed_writes_although_the_grant_overtakes_the_return_of_the_coordinator() {
    for seed in seeds() {
        let mut healing = Healing::start(World::new(seed, 12, Config::lan()));
        healing.use_lock();
        let voters = healing.world.gossip(0).unwrap().locks_term().unwrap().voters.clone();
        let is_behind = |world: &World, host| !voters.contains(&world.gossip(host).unwrap().id());
        let (behind, ahead): (Vec<_>, Vec<_>) = (0..12).partition(|host| is_behind(&healing.world, *host));
        healing.split(|host| u32::from(behind.contains(&host)));
        healing.import(ahead[0], 10);
        healing.world.network.reorder = 0.3;
        healing.heal(behind);
        healing.finish();
        assert_all_saw(&healing.holders, 10, &format!("seed {seed}"));
    }
}

#[test]
fn events_follow_the_missed_writes_although_the_neighbours_lack_them_too() {
    for (hosts, writers) in [(5, 2), (12, 3)] {
        for seed in seeds() {
            // The hosts have contacted their seed, host 0, at their start.
            let mut healing = Healing::across_regions(seed, hosts, hosts - writers..hosts);
            healing.split(|host| u32::from(host >= hosts - writers));
            healing.import(hosts - 1, KEYS);
            healing.heal([]);
            healing.finish();
            assert_all_saw(&healing.events, KEYS, &format!("{hosts} hosts, seed {seed}"));
        }
    }
}

#[test]
fn slow_holders_and_events_wait_beyond_30_s_while_missed_writes_arrive() {
    let mut healing = Healing::start(with_low_bandwidth(1, 3, 0..2));
    healing.use_lock();
    healing.split(|host| u32::from(host == 2));
    (0..KEYS).for_each(|n| healing.world.write(0, &format!("price/{n}"), [7; 1_000]));
    healing.await_spread(0, KEYS);
    healing.heal([2]);
    healing.finish();
    assert!(healing.holders[&2].after > SECOND * 35, "{:?}", healing.holders);
    assert_all_saw(&healing.holders, KEYS, "holders");
    assert_all_saw(&healing.events, KEYS, "events");
}

#[test]
fn events_follow_writes_from_the_last_moment_of_the_partition() {
    for seed in seeds() {
        let mut healing = Healing::across_regions(seed, 5, 0..1);
        // Host 0 is the only source. A queue of 5 s or more can make it look like a vanished host, for which
        // members do not wait (`S15`).
        healing.world.network.limit_uplink(0, RESPONSIVE_LINK);
        healing.split(|host| u32::from(host == 0));
        healing.import(0, KEYS);
        healing.heal([]);
        healing.finish();
        assert_all_saw(&healing.events, KEYS, &format!("seed {seed}"));
    }
}

#[test]
fn holders_do_not_rely_on_a_third_side_that_missed_the_same_writes() {
    for seed in seeds() {
        let mut healing = Healing::start(with_low_bandwidth(seed, 5, 0..3));
        healing.use_lock();
        healing.split(|host| host.saturating_sub(2) as u32);
        healing.import(0, KEYS);
        healing.heal(3..5);
        healing.finish();
        assert_all_saw(&healing.holders, KEYS, &format!("seed {seed}"));
    }
}

#[test]
fn members_stop_waiting_for_a_returned_peer_that_exits_again() {
    for (seed, is_graceful) in seeds().flat_map(|seed| [(seed, true), (seed, false)]) {
        let mut healing = Healing::start(with_low_bandwidth(seed, 5, 4..5));
        healing.use_lock();
        healing.split(|host| u32::from(host == 4));
        healing.import(4, KEYS);
        healing.heal([]);
        healing.run_until(SECOND * 30, |healing| healing.world.views_full());
        healing.heal(0..4);
        if is_graceful {
            healing.world.command(4, |gossip, now| gossip.leave(now, SECOND));
            healing.run_until(SECOND * 3, |healing| healing.world.now >= healing.healed_at + SECOND * 2);
        }
        healing.world.vanish(4);
        healing.finish();
        assert!(latest(&healing.events) < PROMPT, "seed {seed}: {:?}", healing.events);
        assert!(latest(&healing.holders) < PROMPT, "seed {seed}: {:?}", healing.holders);
    }
}

/// Hosts on a LAN, of which `slow` have a bandwidth limit. Unlike a slow link, that delays no heartbeats.
fn with_low_bandwidth(seed: u64, hosts: usize, slow: Range<usize>) -> World {
    let mut world = World::new(seed, hosts, Config::lan());
    slow.for_each(|host| world.configure(host, Config { bytes_per_second_max: 20_000, ..Config::lan() }));
    world
}

/// Five hosts on a LAN, of which `full` has room for only a tenth of the keys.
fn with_full_host(seed: u64, full: usize) -> World {
    let mut world = World::new(seed, 5, Config::lan());
    let mut small = Config::lan();
    small.limits.entries_max = KEYS / 10;
    world.configure(full, small);
    world
}

#[test]
fn members_do_not_wait_for_a_returned_peer_that_is_full() {
    for seed in seeds() {
        let mut healing = Healing::start(with_full_host(seed, 4));
        healing.use_lock();
        healing.split(|host| u32::from(host == 4));
        healing.import(0, KEYS);
        healing.heal([]);
        healing.run_until(SECOND * 30, |healing| healing.world.views_full());
        healing.heal(0..4);
        healing.run_until(PROMPT, |healing| {
            healing.waiters.is_empty() && (0..4).all(|host| healing.events.contains_key(&host))
        });
        assert_all_saw(&healing.holders, KEYS, &format!("seed {seed}"));
    }
}

#[test]
fn holders_do_not_rely_on_a_returned_peer_that_had_no_room_for_the_writes() {
    for seed in seeds() {
        let mut world = with_full_host(seed, 2);
        (0..2).for_each(|host| world.network.limit_uplink(host, SLOW_LINK));
        let mut healing = Healing::start(world);
        healing.use_lock();
        healing.split(|host| u32::from(host >= 3));
        (0..KEYS).for_each(|n| healing.world.write(0, &format!("price/{n}"), [7; 100]));
        healing.world.run(SECOND * 40);
        healing.heal(3..5);
        healing.run_until(SECOND * 60, |healing| healing.waiters.is_empty());
        assert_all_saw(&healing.holders, KEYS, &format!("seed {seed}"));
    }
}

#[test]
fn slow_member_that_returns_to_a_large_cluster_is_not_flooded_while_it_differs() {
    let hosts = crate::sample(300, 1_000);
    let mut world = World::new(1, hosts, Config::lan());
    world.start_whole(hosts);
    let mut healing = Healing::of(world);
    healing.split(|host| u32::from(host == 0));
    // The value needs a stream, so all members keep comparing with host 0 until they give up.
    healing.world.write(0, "large", vec![7; 50_000]);
    healing.world.network.without_streams.insert(0);
    healing.heal([]);
    healing.run_until(SECOND * 30, |healing| healing.world.views_full());
    let counts = |world: &World| {
        let sessions = |(host, gossip): (usize, &Gossip)| gossip.metrics(world.clock(host)).sync.sessions;
        (world.members().skip(1).map(sessions).sum::<u64>(), world.count(MemberEvent::Suspected))
    };
    let (sessions, suspicions) = counts(&healing.world);
    healing.run_until(SECOND * 10, |healing| (1..hosts).all(|host| may_lock(&healing.world, host)));
    healing.finish();
    let after = counts(&healing.world);
    assert!(after.0 - sessions < hosts as u64, "{} sessions", after.0 - sessions);
    assert_eq!((after.1, healing.world.hosts[0].dropped), (suspicions, 0));
}

/// Hosts of which only the first `servers` vote. The other hosts are workers.
fn with_servers(seed: u64, hosts: usize, servers: usize) -> World {
    let mut world = World::new(seed, hosts, Config::lan());
    let mut worker = Config::lan();
    worker.locks.declines_to_vote = true;
    (servers..hosts).for_each(|host| world.configure(host, worker.clone()));
    world
}

/// The longest time for which one of the first `servers` hosts may not lock, while the link to three workers fails
/// three times during an import.
fn longest_wait_beside_slow_workers(seed: u64, servers: usize, outage: Duration) -> Duration {
    let mut world = with_servers(seed, servers + 3, servers);
    world.network.set_regions(&[ROUND_TRIP / 4; 2], |host| usize::from(host >= servers));
    let mut healing = Healing::start(world);
    healing.use_lock();
    let world = &mut healing.world;
    // The values need streams, so the workers stay behind.
    world.network.without_streams.extend(servers..servers + 3);
    (0..10).for_each(|n| world.write(0, &format!("price/{n}"), vec![7; 50_000]));
    let (mut allowed_at, mut longest) = (vec![world.now; servers], Duration::ZERO);
    for (is_down, time) in [(false, SECOND * 15), (true, outage)].into_iter().cycle().take(7) {
        world.network.partition(|host| u32::from(is_down && host >= servers));
        let end = world.now + time;
        while world.now < end {
            world.run(TICK);
            for (host, at) in allowed_at.iter_mut().enumerate() {
                *at = if may_lock(world, host) { world.now } else { *at };
                longest = longest.max(world.now.since(*at));
            }
        }
    }
    assert!(world.gossip(servers).unwrap().len() < 10);
    longest
}

#[test]
fn servers_with_the_quorum_do_not_wait_for_workers_that_are_behind() {
    for (seed, servers) in seeds().flat_map(|seed| [(seed, 1), (seed, 3)]) {
        for outage in [3_500, 5_000, 6_500].map(Duration::from_millis) {
            let longest = longest_wait_beside_slow_workers(seed, servers, outage);
            assert!(longest < SECOND * 5, "seed {seed}, {servers} servers, {outage:?}: {longest:?}");
        }
    }
}

impl Healing {
    /// Replaces the process of each of these hosts, as a rolling update does.
    fn deploy(&mut self, hosts: Range<usize>, pause: Duration) {
        let seeds: Vec<usize> = hosts.clone().collect();
        for host in hosts.rev() {
            self.world.leave(host, SECOND * 2);
            self.world.run(SECOND * 2);
            self.world.crash(host);
            self.world.start(host, &seeds);
            self.world.run(pause);
        }
    }

    /// Heals the partition a second after the waiters have requested the lock, and runs until each has held it.
    fn heal_with_waiters(&mut self, waiters: impl IntoIterator<Item = usize>) {
        self.waiters = waiters.into_iter().map(|host| (host, None)).collect();
        assert!(
            self.waiters.keys().all(|host| may_lock(&self.world, *host)),
            "a minority learns of no quorum"
        );
        self.request_locks();
        self.world.run(SECOND);
        self.world.network.heal();
        self.healed_at = self.world.now;
        self.run_until(SECOND * 120, |healing| healing.waiters.is_empty());
    }

    fn coordinator(&self) -> usize {
        let id = self.world.gossip(0).unwrap().locks_term().unwrap().coordinator;
        self.world.members().find(|(_, gossip)| gossip.id() == id).unwrap().0
    }
}

/// Three servers with little bandwidth, and two workers.
fn with_slow_servers(seed: u64) -> World {
    let mut world = with_servers(seed, 5, 3);
    (0..3).for_each(|host| world.configure(host, Config { bytes_per_second_max: 100_000, ..Config::lan() }));
    world
}

#[test]
fn holder_that_restarted_on_the_smaller_side_has_the_missed_writes() {
    for seed in seeds() {
        let mut healing = Healing::start(with_low_bandwidth(seed, 5, 0..3));
        healing.use_lock();
        healing.split(|host| u32::from(host >= 3));
        healing.import(0, KEYS);
        healing.world.crash(4);
        healing.world.start(4, &[0, 1, 3]);
        healing.world.run(SECOND * 8);
        healing.heal_with_waiters(3..5);
        assert_all_saw(&healing.holders, KEYS, &format!("seed {seed}"));
    }
}

#[test]
fn holders_that_were_partitioned_during_a_deployment_have_the_missed_writes() {
    for (seed, knows_voters) in seeds().flat_map(|seed| [(seed, true), (seed, false)]) {
        let mut healing = Healing::start(with_slow_servers(seed));
        if knows_voters {
            healing.use_lock();
        }
        healing.split(|host| u32::from(host >= 3));
        healing.use_lock();
        healing.import(0, KEYS);
        healing.deploy(0..3, SECOND * 10);
        healing.heal_with_waiters(3..5);
        assert_all_saw(&healing.holders, KEYS, &format!("seed {seed}, {knows_voters}"));
    }
}

#[test]
fn holder_has_the_missed_write_after_a_brief_partition_in_which_one_path_fails_late() {
    for (seed, lag) in seeds().flat_map(|seed| [2_500, 3_500, 4_500].map(|lag| (seed, lag))) {
        let mut healing = Healing::start(World::new(seed, 5, Config::lan()));
        healing.use_lock();
        let writer = healing.coordinator();
        let [reader, neighbour, late, early] = [1, 2, 3, 4].map(|n| (writer + n) % 5);
        let world = &mut healing.world;
        for host in [reader, neighbour] {
            [writer, late, early].into_iter().for_each(|other| world.network.cut(host, other));
            [writer, early].into_iter().for_each(|other| world.network.cut(other, host));
        }
        world.run(Duration::from_millis(lag));
        [reader, neighbour].into_iter().for_each(|host| world.network.cut(late, host));
        let is_dead = |world: &World, host, other| {
            !world.gossip(host).unwrap().member(&World::name(other)).unwrap().liveness.is_live()
        };
        world.run_until(SECOND * 20, TICK, |world| is_dead(world, writer, reader)).unwrap();
        world.write(writer, "invoice", [7; 100]);
        world.run_until(SECOND * 20, TICK, |world| is_dead(world, reader, writer)).unwrap();
        world.network.restore(reader, writer);
        world.network.restore(writer, reader);
        healing.waiters.insert(reader, None);
        let heals_at = healing.world.now + Duration::from_millis(700);
        healing.run_until(SECOND, |healing| healing.world.now >= heals_at);
        healing.world.network.heal();
        healing.run_until(SECOND * 30, |healing| healing.waiters.is_empty());
        assert_all_saw(&healing.holders, 1, &format!("seed {seed}, {lag} ms"));
    }
}

/// When a member that was paused during a deployment first holds the lock.
fn wait_after_pause_through_deployment(seed: u64) -> Sight {
    let mut healing = Healing::start(World::new(seed, 4, Config::lan()));
    healing.use_lock();
    healing.world.pause(3);
    healing.world.run(SECOND * 10);
    healing.world.write(0, "invoice", [7; 100]);
    healing.deploy(0..3, SECOND * 5);
    healing.world.resume(3);
    healing.heal([3]);
    healing.run_until(SECOND * 60, |healing| healing.waiters.is_empty());
    healing.holders[&3]
}

#[test]
fn member_that_was_paused_during_a_deployment_does_not_wait_for_the_exited_members() {
    for seed in seeds() {
        let sight = wait_after_pause_through_deployment(seed);
        assert!(sight.keys == 1 && sight.after < SECOND * 7, "seed {seed}: {sight:?}");
    }
}

#[test]
fn locks_need_no_operator_if_the_missed_writes_have_exited_with_the_voters() {
    for seed in seeds() {
        let mut healing = Healing::start(with_servers(seed, 5, 3));
        healing.use_lock();
        healing.world.pause(3);
        healing.world.pause(4);
        healing.world.run(SECOND * 10);
        healing.world.write(0, "invoice", [7; 100]);
        (0..3).for_each(|host| healing.world.crash(host));
        (3..5).for_each(|host| healing.world.resume(host));
        (0..3).for_each(|host| healing.world.start(host, &[0, 1, 2]));
        healing.heal(3..5);
        healing.run_until(SECOND * 25, |healing| healing.waiters.is_empty());
    }
}

#[test]
fn members_that_keep_the_quorum_do_not_wait_after_a_failover_or_a_heal() {
    for seed in seeds() {
        let mut healing = Healing::start(World::new(seed, 5, Config::lan()));
        healing.use_lock();
        let lost = healing.coordinator();
        let waits = |world: &World| (0..5).any(|host| host != lost && !may_lock(world, host));
        healing.world.network.partition(|host| u32::from(host == lost));
        assert_eq!(healing.world.run_until(SECOND * 20, TICK, waits), None, "seed {seed}");
        healing.world.network.heal();
        assert_eq!(healing.world.run_until(SECOND * 20, TICK, waits), None, "seed {seed}");
    }
}

/// Writes under a lock on a neighbour of the coordinator, right after `is_away` has separated some of five hosts from
/// it. Returns whether the write was confirmed, and whether the lock was still held then.
fn spread_in_partition(seed: u64, is_away: impl Fn(usize) -> bool) -> (bool, bool) {
    let mut healing = Healing::start(World::new(seed, 5, Config::lan()));
    healing.use_lock();
    let coordinator = healing.coordinator();
    let (world, holder) = (&mut healing.world, (coordinator + 1) % 5);
    let lock = world.command(holder, |g, now| g.lock(now, 1, SECOND).unwrap()).unwrap();
    world.run(SECOND);
    world.network.partition(|host| u32::from(is_away((host + 5 - coordinator) % 5)));
    world.write(holder, "invoice", [7; 100]);
    let all = u32::MAX as usize;
    world.command(holder, |g, now| {
        g.spread_under_lock(now, b"invoice", None, all, SECOND * 60, Some(lock)).unwrap()
    });
    let outcome = |world: &World| {
        world.message_events.iter().find_map(|(.., event)| match event {
            Event::Confirmed { count, of, .. } => Some(count == of),
            _ => None,
        })
    };
    world.run_until(SECOND * 20, TICK, |world| outcome(world).is_some()).unwrap();
    (outcome(world).unwrap(), world.gossip(holder).unwrap().holds_lock(world.clock(holder), lock))
}

#[test]
fn write_under_a_lock_is_confirmed_only_on_the_side_with_the_quorum() {
    for seed in seeds() {
        assert_eq!(spread_in_partition(seed, |place| place >= 2), (false, false), "seed {seed}");
        assert_eq!(spread_in_partition(seed, |place| place >= 3), (true, true), "seed {seed}");
    }
}
