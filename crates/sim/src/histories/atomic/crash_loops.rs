//! A process that crashes and restarts must not stall the calls of the other members (`D21`, `D22`, `L26`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Event, Gossip};

use super::tests::secs;
use super::users::{Kind, Step, Users};

const MS: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(2);
const DELAY_MAX: Duration = Duration::from_secs(2);
/// The default of `joinTimeoutMs`, after which `Cluster.start` resolves without a join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A claim is retried until all live members answer it, so it needs a period in which all of them run.
const CLAIM_TIME: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
struct CrashLoop {
    survivors: usize,
    lifetime: Duration,
    pause: Duration,
    /// Whether the lifetime counts from the join, as in a process that awaits `Cluster.start`.
    awaits_join: bool,
    has_fixed_name: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Call {
    Update,
    Lock,
    Spread,
    Broadcast,
    Claim,
}

/// The calls of one survivor. It has one of each kind in progress at all times.
#[derive(Default)]
struct Caller {
    /// The number and the start of each call.
    pending: BTreeMap<Call, (u64, Mono)>,
    /// The other live members when the `spread` was last started.
    spread_to: usize,
    exited_member_listed_at: Mono,
}

impl Caller {
    /// Starts and finishes calls, and records how long they have waited.
    fn advance(&mut self, users: &mut Users, host: usize, longest: &mut BTreeMap<Call, Duration>) {
        let now = users.world.now;
        let is_own = |(_, at, _): &mut (Mono, u32, Event)| *at as usize == host;
        let events = Vec::from_iter(users.world.message_events.extract_if(.., is_own));
        let gossip = users.world.gossip(host).unwrap();
        let runs = |id| users.world.members().any(|(_, other)| other.id() == id);
        if gossip.members_not_left(false).iter().any(|member| !runs(member.id())) {
            self.exited_member_listed_at = now;
        }
        let others = gossip.live_count() - 1;
        for call in [Call::Update, Call::Lock, Call::Spread, Call::Broadcast, Call::Claim] {
            let Some((number, began)) = self.pending.get(&call).copied() else {
                // Idle time between calls keeps the simulation cheap.
                if (now - Mono(0)).as_millis() % 100 < TICK.as_millis() {
                    self.spread_to = if call == Call::Spread { others } else { self.spread_to };
                    self.pending.insert(call, (begin(users, host, call, others), now));
                }
                continue;
            };
            longest.entry(call).and_modify(|time| *time = (now - began).max(*time)).or_default();
            let is_done = match call {
                Call::Update => !users.calls.contains_key(&number),
                Call::Lock => users.calls.get(&number).is_none_or(|call| call.step != Step::AwaitFence),
                Call::Spread | Call::Broadcast => events
                    .iter()
                    .any(|(.., event)| matches!(event, Event::Confirmed { waiter, .. } if *waiter == number)),
                Call::Claim => now >= self.exited_member_listed_at.max(began) + CLAIM_TIME,
            };
            if is_done {
                self.pending.remove(&call);
            } else if call == Call::Spread && others != self.spread_to {
                // `setAndSpread` starts over when the number of members changes.
                users.world.command(host, |gossip, _| gossip.cancel_spread(number));
                self.spread_to = others;
                self.pending.insert(call, (spread(users, host, others), began));
            }
        }
    }
}

fn begin(users: &mut Users, host: usize, call: Call, others: usize) -> u64 {
    match call {
        Call::Update => users.call(host, 0, Kind::Change),
        Call::Lock => users.call(host, 1, Kind::Fenced(Duration::ZERO)),
        Call::Spread => {
            users.world.command(host, |gossip, now| gossip.set(now, &[host as u8 + 1], Arc::from([1]), None));
            spread(users, host, others)
        }
        Call::Broadcast => {
            let number = users.world.publish(host, "topic", b"message").unwrap();
            users.world.wait_for_delivery(host, number, secs(30)).unwrap()
        }
        Call::Claim => 0,
    }
}

fn spread(users: &mut Users, host: usize, others: usize) -> u64 {
    let spread = |gossip: &mut Gossip, now| gossip.spread(now, &[host as u8 + 1], None, others, secs(30));
    users.world.command(host, spread).unwrap().unwrap()
}

/// The longest wait of each kind of call on two survivors, while the last host crash-loops.
fn longest_waits(seed: u64, crash_loop: CrashLoop) -> BTreeMap<Call, Duration> {
    let CrashLoop { survivors, lifetime, pause, awaits_join, has_fixed_name } = crash_loop;
    let mut users = Users::new(seed, survivors + 1, survivors, Config::lan());
    let seeds = [0, survivors.min(2) - 1, survivors];
    users.run_for(secs(3));
    assert!(users.update(0, 0, secs(4)), "{crash_loop:?}");
    // The first lock would have waited for the last seed.
    (0..survivors).for_each(|host| users.world.list_seeds(host, &seeds));
    users.run_for(secs(3) + MS * (seed * 137 % 1_000) as u32);
    users.world.random_names = !has_fixed_name;
    users.world.limit_icmp();
    let mut callers = Vec::from_iter((0..survivors.min(2)).map(|_| Caller::default()));
    let mut longest = BTreeMap::new();
    let mut run = |users: &mut Users, time: Duration, is_over: &dyn Fn(&Users) -> bool| {
        let until = users.world.now + time;
        while users.world.now < until && !is_over(users) {
            users.run_for(TICK);
            assert_eq!(users.failure, None, "{crash_loop:?}");
            callers
                .iter_mut()
                .enumerate()
                .for_each(|(host, caller)| caller.advance(users, host, &mut longest));
        }
    };
    let end = users.world.now + secs(6);
    while users.world.now < end {
        users.world.start(survivors, &seeds);
        if awaits_join {
            run(&mut users, JOIN_TIMEOUT, &|users| users.world.gossip(survivors).unwrap().live_count() > 1);
        }
        // The process takes the locks of the survivors' calls just before it crashes.
        let last_moment = lifetime.min(TICK * 3);
        run(&mut users, lifetime - last_moment, &|_| false);
        for (key, kind) in [(0, Kind::Change), (1, Kind::Fenced(secs(60)))] {
            users.call(survivors, key, kind);
        }
        run(&mut users, last_moment, &|_| false);
        users.world.crash(survivors);
        run(&mut users, pause, &|_| false);
    }
    run(&mut users, DELAY_MAX, &|_| false);
    assert_eq!((users.figures.of("rejected"), users.figures.of("in doubt")), (0, 0), "{crash_loop:?}");
    assert_eq!(users.world.checker.failures, [""; 0], "{crash_loop:?}");
    assert_eq!(longest.len(), 5);
    longest
}

fn assert_short_waits(crash_loops: impl Iterator<Item = CrashLoop>) {
    let mut slow = Vec::new();
    for (seed, crash_loop) in (0..).zip(crash_loops) {
        let waits = longest_waits(seed, crash_loop);
        if waits.values().any(|wait| *wait > DELAY_MAX) {
            slow.push(format!("{crash_loop:?}: {waits:?}"));
        }
    }
    assert!(slow.is_empty(), "{}", slow.join("\n"));
}

/// Every pair of a lifetime and a pause, in ms. A simulated liveness connection opens after 100 ms.
fn crash_loops(survivors: usize, lifetimes: &[u32], pauses: &[u32]) -> impl Iterator<Item = CrashLoop> {
    let pairs =
        lifetimes.iter().flat_map(|lifetime| pauses.iter().map(|pause| (MS * *lifetime, MS * *pause)));
    pairs.enumerate().map(move |(number, (lifetime, pause))| CrashLoop {
        survivors,
        lifetime,
        pause,
        awaits_join: number % 4 != 3,
        has_fixed_name: number % 3 == 2,
    })
}

#[test]
fn slow_a_crash_loop_delays_no_call_by_over_two_seconds() {
    assert_short_waits(crash_loops(2, &[0, 6, 100, 110, 400], &[2, 60, 900]));
}

#[test]
fn slow_a_crash_loop_delays_no_call_of_a_sole_survivor_or_a_larger_cluster() {
    let of_size = |survivors| crash_loops(survivors, &[0, 20, 110], &[20]);
    assert_short_waits([1, 10].into_iter().flat_map(of_size));
}

#[test]
fn a_restarted_seed_forms_no_second_group_while_its_join_is_delayed() {
    for seeds in [&[2][..], &[2, 0]] {
        let mut users = Users::new(1, 3, 2, Config::lan());
        (0..2).for_each(|host| users.world.list_seeds(host, &[0, 1, 2]));
        (0..2).for_each(|host| users.world.refresh_seeds(host));
        users.run_for(secs(3));
        users.call(0, 0, Kind::Change);
        users.run_for(secs(3));
        users.world.start(2, seeds);
        users.run_for(secs(1));
        // Without a second witness, the predecessor stays live for the longest delay.
        users.world.pause(1);
        users.world.crash(2);
        users.world.start(2, seeds);
        users.call(2, 0, Kind::Change);
        users.run_for(MS * 1_400);
        let [survivor, restarted] = [0, 2].map(|host| users.world.gossip(host).unwrap());
        assert!(survivor.name_of(restarted.id()).is_none(), "the join is delayed");
        assert_eq!(restarted.locks_term(), None, "{seeds:?}");
        assert!(seeds.len() > 1 || restarted.live_count() > 1, "a majority of the seeds knows its peer");
        users.world.resume(1);
        users.run_for(secs(10));
        let [a, b] = [0, 2].map(|host| users.world.gossip(host).unwrap().locks_term().unwrap().group);
        assert_eq!((a, users.figures.of("resolved"), users.failure), (b, 2, None), "{seeds:?}");
    }
}
