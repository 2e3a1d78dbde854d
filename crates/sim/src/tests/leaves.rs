//! Members that leave just after they have written (`J5`), or while they ask others.

use std::time::Duration;

use hearsay_proto::config::RepairRule;
use hearsay_proto::member::Tags;
use hearsay_proto::{Config, Event, Gossip};

use crate::World;
use crate::histories::leaves;
use crate::histories::leaves::unconfirmed;
use crate::histories::{play, play_without};
use crate::network::Loss;
use crate::world::{MemberEvent, RequestEvent};

const MS: Duration = Duration::from_millis(1);
/// The time that a leave has by default.
const TIMEOUT: Duration = Duration::from_secs(2);

#[test]
fn no_write_of_a_leaving_member_is_lost_silently() {
    let summary = play(1..21, 2, false, |seed| leaves::run(seed, None, None));
    assert!(summary.failures.is_empty(), "{:?}", summary.failures);
    assert!(summary.figures.of("backlogged") > 1_000 && summary.figures.of("unconfirmed") > 0, "{summary}");
}

#[test]
fn a_leave_without_an_offload_is_noticed() {
    assert!(
        play_without(0..20, 1, Some(RepairRule::Offload), |seed, without| leaves::run(seed, without, None))
            .failed
            > 0
    );
}

fn leave(members: usize, leavers: usize, count: usize, bytes: usize) -> (Duration, usize, usize) {
    leave_with(Config::lan(), members, leavers, count, bytes)
}

/// The first `leavers` of `members` each write `count` values of `bytes` and leave together. Returns how long
/// that takes, how many writes they report as unconfirmed, and how many no other member has.
fn leave_with(
    config: Config,
    members: usize,
    leavers: usize,
    count: usize,
    bytes: usize,
) -> (Duration, usize, usize) {
    let mut world = World::new(1, members, config);
    world.start_whole(members);
    world.run(Duration::from_secs(10));
    let unconfirmed = unconfirmed(&mut world);
    let keys = |host| (0..count).map(move |n| format!("{host}/{n}"));
    for host in 0..leavers {
        keys(host).for_each(|key| world.write(host, &key, vec![7; bytes]));
    }
    for host in 0..leavers {
        world.command(host, |g, now| g.leave(now, TIMEOUT));
    }
    let have_left = |world: &World| (0..leavers).all(|host| world.gossip(host).is_some_and(Gossip::has_left));
    let took = world.run_until(TIMEOUT, MS, have_left).unwrap_or(Duration::MAX);
    let is_lost = |key: &String| (leavers..members).all(|host| world.get(host, key).is_none());
    (took, unconfirmed.take(), (0..leavers).flat_map(keys).filter(is_lost).count())
}

#[test]
fn a_leave_takes_little_longer_than_its_writes_need_at_the_bandwidth() {
    for (members, leavers, count, bytes, most_ms) in [
        (3, 1, 0, 0, 120),
        (3, 1, 10, 100, 130),
        (2, 1, 1, 900_000, 600),
        (8, 1, 10, 300_000, 1_300),
        (8, 6, 3, 300_000, 1_600),
        (2, 1, 30_000, 100, 1_600),
    ] {
        let (took, unconfirmed, lost) = leave(members, leavers, count, bytes);
        let case = format!("{leavers} of {members} with {count} of {bytes} B: {took:?}");
        assert_eq!((unconfirmed, lost), (0, 0), "{case}");
        assert!(took <= MS * most_ms, "{case}");
    }
}

#[test]
fn writes_for_which_the_time_is_too_short_are_counted() {
    let config = Config { bytes_per_second_max: 4_000_000, ..Config::lan() };
    let (took, unconfirmed, lost) = leave_with(config, 2, 1, 20, 500_000);
    assert_eq!((took, unconfirmed), (TIMEOUT, lost));
    assert!((1..10).contains(&lost), "{lost}");
}

#[test]
fn members_that_all_leave_wait_for_no_heir() {
    for members in [2, 50] {
        let (took, unconfirmed, _) = leave(members, members, 1, 100);
        assert!(took < MS * 800 && unconfirmed == 0, "{members} members: {took:?}, {unconfirmed}");
    }
}

#[test]
fn a_partitioned_member_that_leaves_counts_its_unreplicated_writes() {
    for apart_s in [0, 10, 300] {
        let mut world = World::new(1, 3, Config::lan());
        world.start_whole(3);
        world.write(0, "before", &b"1"[..]);
        world.run(Duration::from_secs(10));
        let unconfirmed = unconfirmed(&mut world);
        world.network.partition(|host| u32::from(host == 0));
        world.run(Duration::from_secs(apart_s));
        world.write(0, "since", &b"1"[..]);
        world.leave(0, TIMEOUT);
        world.run(TIMEOUT * 2);
        assert_eq!(unconfirmed.take(), 1, "after {apart_s} s");
    }
}

/// Host 0 hands its write to host 1, and is cut off before it can tell of its leave. Host 1 leaves at once as
/// well.
#[test]
fn an_heir_hands_on_what_it_took_although_it_has_not_heard_of_the_leave() {
    let mut world = World::new(1, 3, Config::lan());
    world.start_whole(3);
    world.run(Duration::from_secs(10));
    let unconfirmed = unconfirmed(&mut world);
    world.network.partition(|host| u32::from(host == 2));
    world.write(0, "last", vec![7; 20_000]);
    world.leave(0, TIMEOUT);
    assert!(world.run_until(TIMEOUT, MS / 20, |world| world.get(1, "last").is_some()).is_some());
    world.network.mute(0);
    world.run(MS);
    world.vanish(0);
    assert_eq!(world.gossip(1).map(Gossip::live_count), Some(3));
    world.leave(1, MS * 20);
    world.run(MS * 50);
    assert_eq!(unconfirmed.take(), 1);
}

#[test]
fn a_newcomer_gets_all_from_the_only_other_member_although_that_leaves_at_once() {
    let mut world = World::new(1, 2, Config::lan());
    world.start(0, &[]);
    (0..20).for_each(|n| world.write(0, &n.to_string(), vec![7; 100_000]));
    world.run(Duration::from_secs(60));
    world.start(1, &[0]);
    world.run_until(TIMEOUT, MS, |world| world.gossip(0).is_some_and(|gossip| gossip.live_count() == 2));
    world.leave(0, TIMEOUT);
    world.run(TIMEOUT);
    assert_eq!(world.gossip(1).map(Gossip::len), Some(20));
}

/// Answers the request that a host has got last.
fn answer(world: &mut World, host: usize, bytes: usize) {
    let runs = world.request_events.iter().filter_map(|(_, at, event)| match event {
        RequestEvent::Run { run, .. } if *at == host => Some(*run),
        _ => None,
    });
    if let Some(run) = runs.max() {
        world.answer_request(host, run, hearsay_messages::status::OK, &vec![7; bytes]);
    }
}

#[test]
fn a_responder_whose_member_leaves_gets_answers_at_once() {
    for (asks_before, bytes) in [(false, 10), (true, 10), (false, 20_000), (true, 20_000)] {
        let mut world = World::new(1, 2, Config::lan());
        world.start_whole(2);
        // The responder of this request keeps the leave from ending.
        world.ask(0, 1, b"", TIMEOUT * 10);
        world.run(TIMEOUT);
        let before = asks_before.then(|| world.ask(1, 0, b"", TIMEOUT));
        world.leave(1, TIMEOUT);
        world.run(MS * 100);
        let asked = before.unwrap_or_else(|| world.ask(1, 0, b"", TIMEOUT));
        world.run(MS * 5);
        answer(&mut world, 0, bytes);
        world.run(MS * 20);
        let is_answer = |event: &RequestEvent| matches!(event, RequestEvent::Answered { number, .. } if Some(*number) == asked);
        let is_answered = world.request_events.iter().any(|(_, host, event)| *host == 1 && is_answer(event));
        assert!(is_answered, "asks before the leave: {asks_before}, {bytes} B");
    }
}

#[test]
fn a_broadcast_in_the_last_moment_of_a_leave_arrives_or_is_reported_as_lost() {
    for (bytes, arrives) in [(10, true), (10_000, false)] {
        let mut world = World::new(1, 2, Config::lan());
        world.start_whole(2);
        world.subscribe(0, "news");
        world.set_window(1_000);
        // The responder of this request keeps the leave from ending.
        world.ask(0, 1, b"", TIMEOUT * 10);
        world.run(TIMEOUT);
        world.leave(1, TIMEOUT);
        world.run(TIMEOUT - MS * 50);
        // With the small window, a stream needs a round trip for each of the large ones.
        let mut accepted = 0;
        while !world.gossip(1).unwrap().has_left() {
            (0..10).for_each(|_| _ = world.publish(1, "news", &vec![0; bytes]).unwrap());
            accepted += 10;
            world.run(MS);
        }
        assert_eq!(world.publish(1, "news", b""), None);
        world.crash(1);
        world.run(TIMEOUT * 10);
        let (mut received, mut lost) = (0, 0);
        for (.., event) in &world.message_events {
            match event {
                Event::BroadcastReceived { .. } => received += 1,
                Event::BroadcastsLagged { dropped } => lost += dropped,
                _ => {}
            }
        }
        assert_eq!((received + lost, lost == 0), (accepted, arrives), "{bytes} B");
    }
}

#[test]
fn the_notices_of_a_leaving_member_do_not_grow_with_its_broadcasts() {
    let notices = |broadcasts: u32| {
        let mut world = World::new(1, 2, Config::lan());
        world.start_whole(2);
        world.subscribe(0, "news");
        world.ask(0, 1, b"", TIMEOUT * 10);
        world.run(TIMEOUT);
        world.leave(1, TIMEOUT);
        for _ in 0..broadcasts {
            world.publish(1, "news", b"").unwrap();
            world.run(TIMEOUT / 2 / broadcasts);
        }
        world.run(TIMEOUT);
        world.messenger(1).unwrap().metrics().notes_sent
    };
    assert_eq!(notices(0), 0);
    let (few, many) = (notices(200), notices(2_000));
    assert!(few > 0 && many < 2 * few, "{few} notices, and {many} for ten times the broadcasts");
}

#[test]
fn tags_that_arrive_after_a_leave_or_a_death_cause_no_event() {
    for is_graceful in [true, false] {
        for seed in 0..8 {
            let mut world = World::new(seed, 12, Config::lan());
            world.start_whole(12);
            world.run(MS * 3_000);
            world.network.loss = Loss::Independent(0.05);
            (world.network.reorder, world.network.reorder_by) = (0.3, MS * 500);
            for host in 6..12 {
                let tags = Tags::from([("draining".into(), "true".into())]);
                world.command(host, |gossip, now| gossip.update_tags(now, tags).unwrap());
                world.run(MS * 5);
                if is_graceful {
                    world.command(host, |gossip, now| gossip.leave(now, TIMEOUT));
                } else {
                    world.crash(host);
                }
            }
            world.run(MS * 10_000);
            assert!(world.count(if is_graceful { MemberEvent::Left } else { MemberEvent::Died }) >= 30);
            assert!(world.checker.failures.is_empty(), "seed {seed}: {:?}", world.checker.failures);
        }
    }
}
