//! One member's trouble must not stop the updates of the others (`U9` to `U11`).

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::gossip::UpdateRule;

use super::tests::{about_to_write, secs, settled};
use super::users::{KEYS, Kind, Step, Users};

/// A settled cluster, and its hosts with the coordinator first.
fn cluster<const N: usize>(without: Option<UpdateRule>) -> (Users, [usize; N]) {
    let users = settled(N, N, Config::lan(), without);
    let coordinator = users.coordinator().unwrap();
    (users, std::array::from_fn(|index| (coordinator + index) % N))
}

fn cut_link(users: &mut Users, a: usize, b: usize) {
    users.world.network.cut(a, b);
    users.world.network.cut(b, a);
}

/// How long a call takes to resolve; `None` if it fails.
fn latency(users: &mut Users, host: usize, key: usize) -> Option<Duration> {
    let (began, resolved) = (users.world.now, users.figures.of("resolved"));
    let call = users.call(host, key, Kind::Change);
    while users.calls.contains_key(&call) && users.failure.is_none() {
        users.run_for(Duration::from_millis(10));
    }
    (users.figures.of("resolved") > resolved).then(|| users.world.now - began)
}

fn outcomes(users: &Users) -> [usize; 3] {
    assert_eq!(users.failure, None);
    ["resolved", "rejected", "in doubt"].map(|outcome| users.figures.of(outcome))
}

#[test]
fn a_failed_link_between_two_members_delays_the_others_only_until_it_is_known() {
    let (mut users, [a, b, c, d, e]) = cluster(None);
    cut_link(&mut users, d, e);
    let mut latencies = Vec::new();
    for _ in 0..4 {
        [d, e].into_iter().for_each(|host| _ = users.call(host, 0, Kind::Change));
        users.run_for(Duration::from_millis(10));
        latencies
            .push([a, b, c].map(|host| latency(&mut users, host, 0).unwrap()).into_iter().max().unwrap());
        users.run_for(secs(31));
    }
    assert!(latencies[0] < secs(6) && latencies[1..].iter().all(|took| *took < secs(1) / 5), "{latencies:?}");
    assert_eq!(outcomes(&users), [13, 8, 0]);
    users.call(d, 0, Kind::Change);
    users.run_for(secs(10));
    users.world.network.heal();
    users.run_for(secs(1));
    assert_eq!(outcomes(&users), [14, 8, 0], "a suspended round resumes when the link is back");
}

#[test]
fn a_failed_link_is_reported_at_its_ends_until_it_works_again() {
    for is_one_way in [false, true] {
        let (mut users, [_, _, _, d, e]) = cluster(None);
        let reports = |users: &mut Users| {
            let of = |host| {
                let signals = users.world.command(host, |gossip, now| gossip.health_signals(now)).unwrap();
                signals.unreachable.len()
            };
            (0..5).map(of).collect::<Vec<_>>()
        };
        users.world.network.cut(d, e);
        if !is_one_way {
            users.world.network.cut(e, d);
        } else {
            // One end still receives heartbeats, and finds the failure only when it needs an answer.
            [d, e].into_iter().for_each(|host| _ = users.call(host, 0, Kind::Change));
        }
        for _ in 0..3 {
            users.run_for(secs(20));
            let ends: Vec<usize> = (0..5).map(|host| usize::from(host == d || host == e)).collect();
            assert_eq!(reports(&mut users), ends, "one way: {is_one_way}");
        }
        users.world.network.heal();
        users.run_for(secs(3));
        assert_eq!(reports(&mut users), [0; 5]);
    }
}

#[test]
fn a_write_that_stalls_is_confirmed_later_unless_another_round_came_between() {
    for is_contended in [false, true] {
        let (mut users, [a, b, c]) = cluster(None);
        about_to_write(&mut users, b);
        cut_link(&mut users, b, c);
        users.run_for(Duration::from_millis(10));
        if is_contended {
            assert!(latency(&mut users, a, 0).unwrap() < secs(3));
        }
        users.run_for(secs(10));
        users.world.network.heal();
        users.run_for(secs(1));
        assert_eq!(outcomes(&users), [2, 0, usize::from(is_contended)]);
    }
}

#[test]
fn a_lost_host_leaves_no_write_of_a_contended_key_in_doubt() {
    for offset_ms in (0..2_000).step_by(250) {
        let (mut users, [a, b, c, _, lost]) = cluster(None);
        users.run_for(Duration::from_millis(offset_ms));
        about_to_write(&mut users, b);
        users.world.network.partition(|host| u32::from(host == lost));
        [a, c].into_iter().for_each(|host| _ = users.call(host, 0, Kind::Change));
        users.run_for(secs(10));
        assert_eq!(outcomes(&users), [4, 0, 0], "{offset_ms}");
    }
}

#[test]
fn a_blocked_event_loop_holds_a_key_for_two_seconds_at_any_step() {
    for (step, expected) in [
        (Step::Begin, [3, 0, 0]),
        (Step::Read, [3, 0, 0]),
        (Step::Write, [2, 1, 0]),
        (Step::Resolve, [3, 0, 0]),
    ] {
        let (mut users, [a, b, _]) = cluster(None);
        users.call(b, 0, Kind::Change);
        let call = users.run_to(users.world.now + secs(1), Some(step)).unwrap();
        users.delay(call, secs(20));
        assert!(latency(&mut users, a, 0).unwrap() < Duration::from_millis(2_500), "{step:?}");
        users.run_for(secs(25));
        assert_eq!(outcomes(&users), expected, "{step:?}");
    }
}

#[test]
fn a_slow_function_writes_only_if_the_key_has_not_changed() {
    let outcome = |is_contended, without| {
        let (mut users, [a, b, _]) = cluster(without);
        let call = about_to_write(&mut users, b);
        users.delay(call, secs(10));
        if is_contended {
            users.call(a, 0, Kind::Change);
        }
        users.run_for(secs(15));
        (users.figures.of("resolved"), users.figures.of("resumed"), users.failure.is_some())
    };
    assert_eq!(outcome(false, None), (2, 1, false));
    assert_eq!(outcome(true, None), (2, 0, false));
    assert!(outcome(true, Some(UpdateRule::Resume)).2);
}

#[test]
fn updates_continue_beside_a_member_without_room_and_need_a_quorum_of_copies() {
    let (mut users, [a, b, c]) = cluster(None);
    users.exhaust_memory(c, true);
    for host in [a, b, a] {
        assert!(latency(&mut users, host, 1).unwrap() < secs(1) / 10);
    }
    assert_eq!(users.world.gossip(c).unwrap().version_of(KEYS[1]), None);
    assert_eq!(latency(&mut users, c, 1), None, "it cannot read the value");
    assert_eq!(outcomes(&users), [4, 1, 0]);

    let (mut users, [a, b, c]) = cluster(None);
    [b, c].into_iter().for_each(|host| users.exhaust_memory(host, true));
    users.call(a, 1, Kind::Change);
    users.run_for(secs(1));
    assert_eq!(outcomes(&users), [1, 0, 1]);
}

#[test]
fn a_member_that_had_no_room_for_a_confirmed_update_never_continues_without_it() {
    let (mut users, [a, b, c]) = cluster(None);
    users.exhaust_memory(c, true);
    assert!(latency(&mut users, a, 1).is_some());
    for host in [a, b] {
        users.world.crash(host);
        users.run_for(secs(20));
    }
    users.exhaust_memory(c, false);
    assert!(latency(&mut users, c, 0).is_some(), "it has the locks, and other keys");
    assert_eq!(latency(&mut users, c, 1), None);
    users.world.start(a, &[c]);
    users.run_for(secs(20));
    assert_eq!(latency(&mut users, a, 1), None, "a new member learns of the version from it");
    assert_eq!(outcomes(&users), [3, 2, 0]);
}
