//! Tests keys that are overwritten many times a second.

use std::time::Duration;

use super::network::config;
use super::{World, secs, value};
use crate::shared::config::Style;
use crate::shared::member::Tags;

/// The message kind of WANT in `wire/message.rs`.
const WANT: u8 = 9;

#[test]
fn no_want_is_sent_for_versions_that_were_overwritten_immediately() {
    let mut world = World::joined(5);
    let wants_sent = |world: &World| world.kinds.get(&WANT).copied().unwrap_or(0);
    let before = wants_sent(&world);
    for number in 0..150 {
        world.command(0, |g, now| g.set(now, b"k", value(&number.to_string()), None)).unwrap();
        world.run(Duration::from_millis(20));
    }
    world.run(Duration::from_secs(3));
    assert_eq!(wants_sent(&world), before);
    for host in 0..5 {
        let found = world.hosts[host].gossip.get(world.now_of(host), b"k").unwrap();
        assert_eq!(&*found.value, b"149");
    }
}

/// Rewrites a key for 4 s among three members that are 40 ms apart. Returns the age of the oldest read in ms, and
/// the number of requests that were retried to the end.
fn rewrite_far_apart(style: Style, flush: bool, every_ms: u64, bytes: usize) -> (u64, u64) {
    let (mut world, mut config) = (World::new(), config());
    (config.gossip.style, config.gossip.flush) = (style, flush);
    (world.datagram_delay, world.frame_delay) = (Duration::from_millis(40), Duration::from_millis(40));
    for name in ["a", "b", "c"] {
        let host = world.add_with(config.clone(), name, Tags::new(), 0);
        world.join(host, 0);
    }
    world.run(secs(8));
    let mut oldest = 0;
    for ms in (0..4_000).step_by(every_ms as usize) {
        world.command(0, |g, now| g.set(now, b"k", value(&format!("{ms:0bytes$}")), None)).unwrap();
        world.pass(Duration::from_millis(every_ms));
        let read = world.hosts[1].gossip.get(world.now_of(1), b"k");
        let written_at: u64 = read.map_or(0, |read| str::from_utf8(&read.value).unwrap().parse().unwrap());
        oldest = oldest.max(ms - written_at);
    }
    (oldest, world.hosts[1].gossip.rumors.metrics.wants_given_up)
}

#[test]
fn a_pulled_key_stays_fresh_although_it_changes_within_each_round_trip() {
    let cases =
        [(Style::Pull, 20, 8), (Style::Pull, 2, 8), (Style::Pull, 20, 3_000), (Style::LazyPush, 20, 8)];
    let results = cases.map(|(style, every_ms, bytes)| rewrite_far_apart(style, true, every_ms, bytes));
    assert!(results.iter().all(|&(oldest, given_up)| oldest <= 500 && given_up == 0), "{results:?}");
}

#[test]
fn a_busy_key_stays_fresh_in_pure_rounds() {
    for style in [Style::PushPull, Style::Push, Style::LazyPush] {
        for bytes in [8, 3_000] {
            let (oldest, given_up) = rewrite_far_apart(style, false, 20, bytes);
            assert!(oldest <= 500 && given_up == 0, "{style:?}, {bytes} bytes: {oldest} ms, {given_up}");
        }
    }
}
