//! Tests all values of `gossip.style` and `gossip.rumor`: anti-entropy must repair what rumors miss.

use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::{Interest, Loss, Style};
use hearsay_proto::rng::Rng;
use hearsay_proto::wire::Message;

use crate::network::Loss as NetworkLoss;
use crate::world::{MemberEvent, World};

const RANDOM_STYLES: [Style; 4] = [Style::PushPull, Style::Push, Style::LazyPush, Style::Pull];
const STYLES: [Style; 5] = [Style::Tree, Style::PushPull, Style::Push, Style::LazyPush, Style::Pull];

fn config(style: Style, interest: Interest) -> Config {
    let mut config = Config::lan();
    (config.gossip.style, config.gossip.interest) = (style, interest);
    config
}

fn variants() -> Vec<Interest> {
    let mut all = vec![Interest::Adaptive];
    for feedback in [true, false] {
        for loss in [Loss::Coin, Loss::Counter] {
            all.extend([1, 3].map(|k| Interest::Demers { feedback, loss, k }));
        }
    }
    all
}

/// Ids, payloads and feedback that rumors sent.
#[derive(Debug, Default)]
struct Sent {
    records: u64,
    ids: u64,
    hot: i64,
}

/// Makes twenty small writes and a large one at this loss. Afterwards all members must have the same state,
/// and stop sending rumors.
fn converges(what: &str, world: &mut World, loss: f64) -> Sent {
    let members = world.hosts.len();
    world.start_whole(members);
    world.run(Duration::from_secs(5));
    world.network.loss = NetworkLoss::Independent(loss);
    let mut rng = Rng::from_number(7);
    for key in 0..20 {
        let bytes = if key == 10 { 20_000 } else { 64 };
        let value: Arc<[u8]> = vec![key as u8; bytes].into();
        let host = rng.below(members);
        let written =
            world.command(host, |g, now| g.set(now, format!("k{key}").as_bytes(), value, None).is_ok());
        assert_eq!(written, Some(true));
        world.run(Duration::from_millis(50));
    }
    world.run(Duration::from_secs(2));
    let sent = world.up().filter_map(|h| world.gossip(h)).fold(Sent::default(), |sum, g| {
        let m = g.metrics(world.clock(0)).rumors;
        Sent { records: sum.records + m.records_sent, ids: sum.ids + m.ids_sent, hot: sum.hot }
    });
    let whole = |w: &World| {
        w.roots_equal() && w.up().all(|h| w.gossip(h).is_some_and(|g| g.len() == 20)) && w.views_full()
    };
    let equal = world.run_until(Duration::from_secs(40), Duration::from_millis(200), whole);
    assert!(equal.is_some(), "{what} at loss {loss}: not equal after 40 s; {sent:?}");
    world.network.loss = NetworkLoss::Independent(0.0);
    world.run(Duration::from_secs(15));
    let hot = world.up().filter_map(|h| world.gossip(h)).map(|g| g.metrics(world.clock(0)).gauges.rumors_hot);
    let sent = Sent { hot: hot.sum(), ..sent };
    assert!(world.checker.failures.is_empty(), "{what}: {:?}", world.checker.failures);
    sent
}

#[test]
fn each_style_and_each_loss_of_interest_converges() {
    for style in STYLES {
        let interests = if style == Style::Tree { vec![Interest::Adaptive] } else { variants() };
        for interest in interests {
            let what = format!("{style:?} {interest:?}");
            for loss in [0.0, 0.2] {
                let mut world = World::new(3, 20, config(style, interest));
                let sent = converges(&what, &mut world, loss);
                assert_eq!(sent.hot, 0, "{what}: rumors grow cold");
                match style {
                    // At least 19 small records go to 19 others each. Only the large record is announced by
                    // its id.
                    Style::Push => assert!(sent.ids < sent.records, "{what}: {sent:?}"),
                    Style::LazyPush | Style::Pull => assert!(sent.ids > sent.records, "{what}: {sent:?}"),
                    Style::Tree | Style::PushPull => {
                        assert!(sent.records > 0 && sent.ids > 0, "{what}: {sent:?}")
                    }
                }
            }
        }
    }
}

#[test]
fn members_of_different_styles_converge() {
    for (seed, loss) in [(1, 0.0), (2, 0.2)] {
        let mut world = World::new(seed, 27, Config::lan());
        let variants = variants();
        // The first member keeps the relay tree.
        for host in 1..27 {
            let mut config = config(RANDOM_STYLES[host % 4], variants[host / 3]);
            config.gossip.flush = host % 5 != 1;
            world.configure(host, config);
        }
        assert_eq!(converges("mixed", &mut world, loss).hot, 0);
    }
}

/// With `feedback`, members stop spreading a rumor after useless contacts. Members that do not count such
/// contacts must report them, too.
#[test]
fn feedback_comes_from_members_that_do_not_count_it() {
    let feedback = Interest::Demers { feedback: true, loss: Loss::Counter, k: 1 };
    let mut world = World::new(5, 10, Config::lan());
    world.configure(0, config(Style::Push, feedback));
    world.start_whole(10);
    world.run(Duration::from_secs(5));
    world.command(0, |g, now| g.set(now, b"k", Arc::from(&b"v"[..]), None).is_ok());
    world.run(Duration::from_secs(3));
    let hot = world.gossip(0).map(|g| g.metrics(world.clock(0)).gauges.rumors_hot);
    assert_eq!(hot, Some(0), "64 rounds would be 13 s");
    assert!(world.gossip(0).is_some_and(|g| g.metrics(world.clock(0)).rumors.records_sent < 40));
}

#[test]
fn statements_are_pushed_in_every_style() {
    for style in STYLES {
        let mut world = World::new(4, 50, config(style, Interest::Adaptive));
        world.start_whole(50);
        world.run(Duration::from_secs(10));
        let from = world.member_events.len();
        world.crash(17);
        let found = world.run_until(Duration::from_secs(12), Duration::from_millis(50), World::views_full);
        assert!(found.is_some(), "{style:?}");
        // All members must know of a suspicion soon, in whatever style records are spread.
        let suspected: Vec<f64> = world.member_events[from..]
            .iter()
            .filter(|t| t.event == MemberEvent::Suspected)
            .map(|t| t.at.0 as f64 / 1e6)
            .collect();
        let (first, last) = suspected.iter().fold((f64::MAX, 0f64), |(a, b), &t| (a.min(t), b.max(t)));
        assert!(
            suspected.len() >= 49 && last - first < 400.0,
            "{style:?}: {} in {}",
            suspected.len(),
            last - first
        );
    }
}

/// Starts a cluster whose first `polling` members have the style `pull`. Anti-entropy is too slow to help.
fn polling_cluster(members: usize, polling: usize, others: Style, interval: Duration) -> World {
    let mut world = World::new(6, members, Config::lan());
    for host in 0..members {
        let mut config = config(if host < polling { Style::Pull } else { others }, Interest::Adaptive);
        (config.gossip.interval, config.anti_entropy.settle_secs) = (interval, 60);
        world.configure(host, config);
    }
    world.start_whole(members);
    world.run(Duration::from_secs(1));
    world
}

#[test]
fn pull_announces_entries_only_when_polled() {
    let mut world = polling_cluster(20, 20, Style::Pull, Duration::from_millis(200));
    let addresses: Vec<_> = (0..20).map(|host| world.address(host)).collect();
    let seen = world.collect_sent(move |(polls, unasked): &mut (Vec<_>, usize), sent| {
        let from = addresses[sent.from];
        polls.retain(|(_, at)| sent.at.since(*at) < Duration::from_millis(5));
        for message in sent.messages {
            match message {
                Message::RumorPoll => polls.push(((from, sent.to), sent.at)),
                Message::IHave { .. } if polls.iter().all(|(pair, _)| *pair != (sent.to, from)) => {
                    *unasked += 1
                }
                _ => {}
            }
        }
    });
    // The statements about this crash must not carry the entries along.
    world.crash(19);
    world.write(0, "small", vec![1]);
    world.write(1, "large", vec![1; 100_000]);
    world.run(Duration::from_secs(3));
    assert_eq!((world.lacking("small"), world.lacking("large"), seen.borrow().1), (0, 0, 0));
}

#[test]
fn rumors_pass_between_members_that_poll_and_members_that_do_not() {
    for others in [Style::Tree, Style::Push, Style::LazyPush] {
        for polling in [1, 6, 11] {
            let mut world = polling_cluster(12, polling, others, Duration::from_millis(200));
            world.write(0, "a", vec![1]);
            world.write(11, "b", vec![1]);
            world.run(Duration::from_secs(2));
            assert_eq!((world.lacking("a"), world.lacking("b")), (0, 0), "{polling} beside {others:?}");
        }
    }
}

#[test]
fn an_awaited_write_does_not_wait_for_a_polling_round() {
    let mut world = polling_cluster(5, 5, Style::Pull, Duration::from_secs(60));
    world.write(0, "k", vec![1]);
    world.run(Duration::from_millis(50));
    assert_eq!(world.lacking("k"), 4);
    world.command(0, |g, now| g.spread(now, b"k", None, 4, Duration::from_secs(1)));
    world.run(Duration::from_millis(50));
    assert_eq!(world.lacking("k"), 0);
}

#[test]
fn the_last_write_of_a_polling_member_spreads_when_it_leaves() {
    let mut world = polling_cluster(12, 12, Style::Pull, Duration::from_millis(200));
    world.write(0, "k", vec![1]);
    world.command(0, |g, now| g.leave(now, Duration::from_secs(5)));
    world.run(Duration::from_secs(2));
    assert_eq!(world.lacking("k"), 0);
}

fn pure_rounds(style: Style, interval: Duration) -> Config {
    let mut config = config(style, Interest::Adaptive);
    (config.gossip.flush, config.gossip.interval, config.anti_entropy.settle_secs) = (false, interval, 60);
    config
}

#[test]
fn each_style_converges_in_pure_rounds() {
    for style in RANDOM_STYLES {
        for loss in [0.0, 0.2] {
            let mut config = config(style, Interest::Adaptive);
            config.gossip.flush = false;
            let sent = converges(&format!("{style:?}"), &mut World::new(3, 20, config), loss);
            assert_eq!(sent.hot, 0, "{style:?}: rumors grow cold");
        }
    }
}

#[test]
fn one_exchange_moves_entries_in_both_directions() {
    let mut world = World::new(9, 2, Config::lan());
    // Only the first member starts a round in time.
    for (host, interval) in [200, 60_000].into_iter().enumerate() {
        world.configure(host, pure_rounds(Style::PushPull, Duration::from_millis(interval)));
    }
    world.start_whole(2);
    world.write(0, "a", vec![1]);
    world.write(1, "b", vec![1]);
    world.run(Duration::from_millis(250));
    assert_eq!((world.lacking("a"), world.lacking("b"), world.records_sent()), (0, 0, 2));
}

#[test]
fn in_pure_rounds_only_an_awaited_write_travels_before_its_round() {
    for style in RANDOM_STYLES {
        let mut world = World::new(6, 5, pure_rounds(style, Duration::from_secs(60)));
        world.start_whole(5);
        world.write(0, "k", vec![1]);
        // The statements about this member must not carry the entry along.
        world.leave(4, Duration::from_secs(1));
        world.run(Duration::from_millis(500));
        assert!((1..4).all(|host| world.get(host, "k").is_none()), "{style:?}");
        world.command(0, |g, now| g.spread(now, b"k", None, 3, Duration::from_secs(1)));
        world.run(Duration::from_millis(50));
        assert!((1..4).all(|host| world.get(host, "k").is_some()), "{style:?}");
    }
}

#[test]
fn in_pure_rounds_the_last_write_of_a_member_spreads_when_it_leaves() {
    for style in RANDOM_STYLES {
        let mut world = World::new(6, 12, pure_rounds(style, Duration::from_millis(200)));
        world.start_whole(12);
        world.write(0, "k", vec![1]);
        world.leave(0, Duration::from_secs(5));
        world.run(Duration::from_secs(3));
        assert_eq!(world.lacking("k"), 0, "{style:?}");
    }
}

/// The mean time until all members have a write that is flushed, on a network with a delay of 100 ms.
fn flushed_spread_time(style: Style, members: usize, loss: f64) -> Duration {
    const WRITES: u32 = 20;
    let mut config = config(style, Interest::Demers { feedback: true, loss: Loss::Counter, k: 2 });
    config.anti_entropy.settle_secs = 60;
    let mut world = World::new(8, members, config);
    world.checker.audit_every_steps(100_000);
    world.network.delay = Duration::from_millis(100);
    world.start_whole(members);
    world.run(Duration::from_secs(3));
    world.network.loss = NetworkLoss::Independent(loss);
    let mut total = Duration::ZERO;
    for write in 0..WRITES {
        let key = format!("k{write}");
        world.write(write as usize % members, &key, vec![1]);
        let (at_most, every) = (Duration::from_secs(5), Duration::from_millis(5));
        total += world.run_until(at_most, every, |w| w.lacking(&key) == 0).unwrap_or(at_most);
    }
    total / WRITES
}

#[test]
fn with_the_flush_push_pull_over_random_peers_is_the_fastest_style() {
    for (members, loss) in [(16, 0.0), (16, 0.1), (256, 0.0), (256, 0.1)] {
        let times = [Style::PushPull, Style::Push, Style::Pull]
            .map(|style| flushed_spread_time(style, members, loss));
        println!("{members} members, loss {loss}: {times:?}");
        assert!(times.is_sorted(), "{members} members, loss {loss}: {times:?}");
    }
}
