//! Tests the bandwidth limit: no member may send more than 1.3 times the limit in any second, also with
//! bursts and large records.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::Event;
use hearsay_proto::member::Tags;
use hearsay_proto::rng::Rng;

use crate::world::World;

/// A bandwidth limit that large records and bursts reach, in bytes per second.
const SMALL: u64 = 256_000;

fn small() -> Config {
    Config { bytes_per_second_max: SMALL, message_bytes_per_second_max: SMALL, ..Config::lan() }
}

/// Tags with the largest allowed size, 512 bytes.
fn full_tags(version: usize) -> Tags {
    let mut tags = Tags::new();
    tags.insert("v".into(), format!("{version:08}"));
    tags.insert("a".into(), "x".repeat(248));
    tags.insert("b".into(), "y".repeat(247));
    tags
}

fn busiest(world: &World) -> u64 {
    world.hosts.iter().map(|h| h.busiest_second).max().unwrap_or(0)
}

/// Asserts that no member exceeded the limit. The checker tests the same after each event.
fn kept(world: &World, bytes_per_second: u64) {
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
    assert!(busiest(world) <= bytes_per_second * 13 / 10, "{}", busiest(world));
}

#[test]
fn member_records_with_all_tags_used_stay_within_the_budget() {
    for (members, bytes_per_second, rate) in
        [(60, SMALL, 20), (30, 60_000, 5)].into_iter().skip(crate::sample(1, 0))
    {
        let mut world =
            World::new(9, members, Config { bytes_per_second_max: bytes_per_second, ..Config::lan() });
        for host in 0..members {
            let seeds: &[usize] = if host == 0 { &[] } else { &[0] };
            world.start_with(host, seeds, full_tags(0));
            world.run(Duration::from_millis(2_000 / members as u64));
        }
        let full = world.run_until(Duration::from_secs(60), Duration::from_millis(100), World::views_full);
        assert!(full.is_some(), "{members}: views are full");
        // All members change their tags within a second, and again within the next, while values are written.
        let mut rng = Rng::from_number(3);
        for version in 1..=2 {
            for host in 0..members {
                let tags = full_tags(version);
                let changed = world.command(host, |g, now| g.update_tags(now, tags).is_ok());
                assert_eq!(changed, Some(true));
                for _ in 0..rate {
                    let (writer, key) = (rng.below(members), rng.below(500));
                    let value: Arc<[u8]> = vec![version as u8; 64].into();
                    world.command(writer, |g, now| {
                        g.set(now, format!("k{key}").as_bytes(), value, None).is_ok()
                    });
                }
                world.run(Duration::from_millis(1_000 / members as u64));
            }
        }
        let equal = world.run_until(Duration::from_secs(60), Duration::from_millis(100), |w| {
            w.roots_equal() && w.views_full()
        });
        assert!(equal.is_some(), "{members}: equal");
        println!("{members} members of 580 B: busiest second {} of {bytes_per_second}", busiest(&world));
        kept(&world, bytes_per_second);
    }
}

#[test]
fn members_that_restart_together_stay_within_a_small_budget() {
    // All 55 members of this case restart in the same instant, from their disks. Their handshakes use up
    // the rate and the burst of the first seed, which must still compare its entries with them.
    let mut case = crate::histories::swarm::draw(32_002_766);
    let mut most = 0;
    for seed in 0..10 {
        case.seed = seed;
        let mut world = case.play(None);
        world.run(Duration::from_secs(5));
        println!("seed {seed}: busiest second {} of {}", busiest(&world), case.bytes_per_second);
        kept(&world, case.bytes_per_second);
        most = most.max(busiest(&world));
    }
    assert!(most > case.bytes_per_second * 11 / 10, "the case no longer exhausts the budget");
}

#[test]
fn a_burst_beyond_the_hot_list_is_counted_told_and_arrives_by_repair() {
    const WRITES: usize = 6_000;
    let mut world = World::new(4, 10, small());
    world.checker.audit_every_steps(5_000);
    world.start_whole(10);
    world.run(Duration::from_secs(5));
    let mut backlogged = 0;
    for key in 0..WRITES {
        let value: Arc<[u8]> = vec![7; 64].into();
        let written = world.command(3, |g, now| g.set(now, format!("key/{key:05}").as_bytes(), value, None));
        let Some(Ok(written)) = written else { panic!("{written:?}") };
        backlogged += usize::from(written.backlogged);
    }
    let dropped = world.gossip(3).map(|g| g.metrics(world.clock(3)).rumors.unflushed_dropped);
    assert_eq!(dropped, Some(backlogged as u64), "each that was left to repair was told so");
    assert!(backlogged > 1_000 && backlogged < WRITES - 4_000, "{backlogged}");
    let arrived = |w: &World| w.up().all(|h| w.gossip(h).is_some_and(|g| g.len() == WRITES));
    let all = world.run_until(Duration::from_secs(120), Duration::from_millis(100), arrived);
    assert!(all.is_some() && world.roots_equal(), "all keys everywhere");
    println!("{WRITES} writes at once, {backlogged} left to repair: everywhere after {:?}", all.unwrap());
    kept(&world, SMALL);
}

/// Ten members write below the limit, and then above it. Returns how many of the last 120 and 3,000 writes of
/// these phases were backlogged.
fn backlogged_writes(seed: u64) -> [usize; 2] {
    const MEMBERS: usize = 10;
    let config = Config { bytes_per_second_max: 60_000, ..Config::lan() };
    let mut world = World::new(seed, MEMBERS, config);
    world.checker.audit_every_steps(10_000);
    world.start_whole(MEMBERS);
    world.run(Duration::from_secs(5));
    // An update costs each member some 250 bytes. So 60 a second need a quarter of the limit, and 1,500 six
    // times as much as it allows.
    let mut written = 0;
    let mut told = [0, 0];
    for (phase, per_second) in [60, 1_500].into_iter().enumerate() {
        for number in 0..per_second * 8 {
            let value: Arc<[u8]> = vec![7; 64].into();
            let key = format!("key/{written:05}");
            let done = world.command(written % MEMBERS, |g, now| g.set(now, key.as_bytes(), value, None));
            let Some(Ok(done)) = done else { panic!("{done:?}") };
            written += 1;
            // Only the last quarter of each phase counts: a backlog is reported when the waiting records are
            // old enough.
            told[phase] += usize::from(done.backlogged && number >= per_second * 6);
            world.run(Duration::from_secs(1) / per_second as u32);
        }
    }
    let arrived = |w: &World| w.up().all(|h| w.gossip(h).is_some_and(|g| g.len() == written));
    let all = world.run_until(Duration::from_secs(180), Duration::from_millis(100), arrived);
    assert!(all.is_some(), "seed {seed}: nothing is lost for ever");
    kept(&world, 60_000);
    told
}

#[test]
fn writes_beyond_what_the_budget_carries_are_told_so_and_others_never() {
    let told: Vec<[usize; 2]> = (0..5).map(backlogged_writes).collect();
    // In a single run, a few members may still send their own writes in time.
    assert!(told.iter().all(|[below, above]| *below == 0 && *above >= 2_100), "{told:?}");
    let above: usize = told.iter().map(|[_, above]| above).sum();
    assert!(above >= told.len() * 2_700, "{told:?}");
}

#[test]
fn large_writes_beyond_what_the_budget_carries_are_told_so_and_others_never() {
    let mut told = [0, 0];
    for (phase, pause) in [1_000, 50].into_iter().enumerate() {
        let mut world = World::new(6, 3, small());
        world.start_whole(3);
        world.run(Duration::from_secs(5));
        // Each costs the writer some 25 kB, or twice as much: a fifth of the limit, or twice the limit and
        // more.
        for number in 0..8_000 / pause {
            let value: Arc<[u8]> = vec![7; 25_000].into();
            let key = format!("key/{number}");
            let done = world.command(0, |g, now| g.set(now, key.as_bytes(), value, None));
            let Some(Ok(done)) = done else { panic!("{done:?}") };
            told[phase] += usize::from(done.backlogged && number * pause >= 4_000);
            world.run(Duration::from_millis(pause));
        }
    }
    assert!(told[0] == 0 && told[1] >= 75, "{told:?} of 4 and 80");
}

/// Host 0 makes a small write each 50 ms. Returns the ms until 90 % of the members, and until all of them,
/// have each write.
fn small_updates(world: &mut World) -> [Vec<f64>; 2] {
    const WRITES: usize = 80;
    let members = world.hosts.len();
    let arrived: Rc<RefCell<Vec<Vec<f64>>>> = Rc::new(RefCell::new(vec![Vec::new(); WRITES]));
    let sink = arrived.clone();
    world.event_listener = Some(Box::new(move |at, _, event| {
        let Event::StateChanged(change) = event else { return };
        let key = String::from_utf8_lossy(&change.entry.key);
        if let Some(number) = key.strip_prefix("small/").and_then(|n| n.parse::<usize>().ok()) {
            sink.borrow_mut()[number].push(at.0 as f64 / 1e6);
        }
    }));
    for write in 0..WRITES {
        let value: Arc<[u8]> = vec![write as u8; 64].into();
        world.command(0, |g, now| g.set(now, format!("small/{write}").as_bytes(), value, None).is_ok());
        world.run(Duration::from_millis(50));
    }
    world.run(Duration::from_secs(2));
    world.event_listener = None;
    let reached = |count: usize| -> Vec<f64> {
        let taken = |times: &Vec<f64>| times.get(count - 1).map_or(f64::INFINITY, |t| t - times[0]);
        arrived.borrow().iter().map(taken).collect()
    };
    [reached(members * 9 / 10), reached(members)]
}

fn mean(times: &[f64]) -> f64 {
    times.iter().sum::<f64>() / times.len() as f64
}

#[test]
fn small_rumors_and_the_detector_are_not_delayed_by_large_records() {
    const MEMBERS: usize = 30;
    let (mut alone, mut beside) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    for seed in 1..4 {
        let settled_cluster = || {
            let mut world = World::new(seed, MEMBERS, small());
            world.start_whole(MEMBERS);
            world.run(Duration::from_secs(5));
            world
        };
        for (all, these) in alone.iter_mut().zip(small_updates(&mut settled_cluster())) {
            all.extend(these);
        }
        let mut world = settled_cluster();
        let value: Arc<[u8]> = vec![1; 1_000_000].into();
        world.command(0, |g, now| g.set(now, b"large", value.clone(), None).is_ok());
        world.run(Duration::from_millis(200));
        for (all, these) in beside.iter_mut().zip(small_updates(&mut world)) {
            all.extend(these);
        }
        assert!(world.member_events.is_empty(), "nobody was suspected");
        let has = |w: &World, h: usize| w.gossip(h).is_some_and(|g| g.get(w.clock(h), b"large").is_some());
        let coming = world.up().filter(|&h| !has(&world, h)).count();
        assert!(coming > 0, "the large record was under way all the time: {coming} lack it");
        kept(&world, SMALL);
        if seed > 1 {
            continue;
        }
        let all = world
            .run_until(Duration::from_secs(120), Duration::from_millis(100), |w| w.up().all(|h| has(w, h)));
        println!("1 MB at all {MEMBERS} after {:.1} s", all.unwrap_or_default().as_secs_f64() + 6.2);
        // At the limit, a member needs 4.1 s to send one copy. If 30 members got it one after the other, each
        // from a member that has all of it, that would take more than 20 s.
        assert!(all.is_some_and(|more| more.as_secs_f64() + 6.2 <= 14.0), "{all:?}");
        kept(&world, SMALL);
    }
    let [a90, a100] = alone.map(|t| mean(&t));
    let [b90, b100] = beside.map(|t| mean(&t));
    println!("small update to 90 %, all: {a90:.1}, {a100:.0} ms alone; {b90:.1}, {b100:.0} ms beside 1 MB");
    assert!(
        b90 <= a90 * 1.25 && b100 <= a100 * 1.25,
        "{b90}, {b100} beside a large record, {a90}, {a100} alone"
    );
}

#[test]
fn large_messages_keep_to_the_rate_of_messages_and_do_not_hold_up_small_ones() {
    let mut world = World::new(8, 4, small());
    world.start_whole(4);
    world.run(Duration::from_secs(5));
    for host in 1..4 {
        world.subscribe(host, "t");
    }
    let mail = |world: &mut World, to: usize, bytes: usize| {
        let payload: Arc<[u8]> = vec![to as u8; bytes].into();
        assert!(world.send(0, to, "t", &payload, Duration::from_secs(60)).is_some());
    };
    let start = world.now;
    mail(&mut world, 1, 500_000);
    mail(&mut world, 2, 500_000);
    world.run(Duration::from_millis(300));
    mail(&mut world, 3, 20_000);
    world.run(Duration::from_secs(20));
    let arrived = |host: u32| {
        let got = world
            .message_events
            .iter()
            .filter(|(_, h, e)| *h == host && matches!(e, Event::DirectReceived { .. }));
        let times: Vec<f64> = got.map(|(at, ..)| at.since(start).as_secs_f64()).collect();
        assert_eq!(times.len(), 1, "host {host}: {times:?}");
        times[0]
    };
    let (one, two, small) = (arrived(1), arrived(2), arrived(3));
    println!("two of 500 kB: {one:.2}, {two:.2} s; one of 20 kB begun at 0.3 s: {small:.2} s");
    let last = one.max(two);
    // A quarter of a second's bytes and one message may leave at once. The other large one must wait for its
    // turn.
    assert!(last >= 500_000.0 / SMALL as f64 - 0.25, "{one} {two}");
    // Nothing is sent a second time while it still waits for its turn.
    assert!(last <= 1_000_000.0 / SMALL as f64 + 0.5, "{one} {two}");
    assert!(small < last, "{small} {last}");
    kept(&world, SMALL);
}
