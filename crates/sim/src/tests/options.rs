//! Shows the documented effect of each option under `failureDetector`, `gossip` and `antiEntropy`. All times are
//! virtual, and in seconds.

use std::ops::Range;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::wire::Message;

use crate::world::{MemberEvent, World};

const SIZES: [usize; 2] = [5, 50];
const VICTIM: usize = 1;

/// The options of one group, what is measured, and the expected result for each of [`SIZES`].
type Row = (&'static str, fn(&mut World) -> f64, [Range<f64>; 2]);

const fn both(range: Range<f64>) -> [Range<f64>; 2] {
    [range.start..range.end, range]
}

const DETECTOR: &[Row] = &[
    ("", suspicion, both(0.9..3.3)),
    ("", death, both(4.9..7.4)),
    ("threshold=12", suspicion, both(1.1..3.5)),
    ("minStdDevMs=2000", suspicion, both(11.7..14.3)),
    ("minStdDevMs=500,threshold=100", suspicion, both(11.1..13.7)),
    ("minStdDevMs=500,threshold=100,model=pekko", suspicion, both(7.5..10.2)),
    ("model=exponential", suspicion, both(35.0..38.0)),
    ("model=exponential,threshold=12", death, both(57.0..61.0)),
    // Silence that something other than a missed heartbeat reveals gets the same time.
    ("minStdDevMs=2000", suspicion_after_reset, both(11.7..14.3)),
    ("minStdDevMs=2000", suspicion_of_newcomer, both(11.7..14.3)),
    ("minStdDevMs=2000", suspicion_of_deaf_member, both(11.7..21.0)),
    // A small window soon forgets the deviation that it started with.
    ("threshold=1000,minStdDevMs=30", suspicion, both(7.0..13.0)),
    ("threshold=1000,minStdDevMs=30,windowSize=2", suspicion, both(2.5..5.5)),
    ("probeRounds=20", suspicion, both(2.5..4.8)),
    ("patienceMs=10000", death, both(10.9..13.4)),
    ("", heartbeats, both(0.9..1.1)),
    ("heartbeatIntervalMs=500", heartbeats, both(3.8..4.2)),
    ("heartbeatIntervalMs=30000", death, both(4.9..55.0)),
    ("partners=4", heartbeats, [0.9..1.1, 1.9..2.1]),
    ("observeAllUpTo=50", heartbeats, [0.9..1.1, 11.5..13.0]),
    ("observeAllUpTo=0,partners=1", heartbeats, both(0.4..0.6)),
    ("model=exponential", death_after_kill, both(0.0..0.5)),
    ("lines=false", death_after_kill, both(4.9..7.4)),
];

const GOSSIP: &[Row] = &[
    ("", latency, both(0.0..0.01)),
    ("fanout=1,intervalMs=2000", latency, both(0.0..0.01)),
    ("", copies, both(1.0..1.1)),
    ("style=lazy-push", copies, both(1.0..1.1)),
    ("style=lazy-push", polls, both(0.0..0.01)),
    // Each member sends 4 copies, and then `fanout` in each of 2 or 3 rounds.
    ("style=push,flush=true", copies, [12.4..12.6, 13.2..13.4]),
    ("style=push,flush=true,fanout=1", copies, [7.4..7.6, 7.0..7.2]),
    ("style=push,flush=true,rumor=false counter 5", copies, [23.7..23.8, 19.3..19.5]),
    ("", polls, both(0.0..0.01)),
    ("style=push-pull,rumor=true counter 2", polls, both(14.9..15.1)),
    ("style=push-pull,flush=false,fanout=1", latency, [0.2..0.7, 0.8..1.4]),
    ("style=pull", copies, both(1.0..1.1)),
    ("style=pull", polls, both(14.9..15.1)),
    ("style=pull", latency, [0.1..0.4, 0.5..1.0]),
    ("style=pull,fanout=1", latency, [0.4..1.0, 1.2..2.2]),
    ("style=pull,intervalMs=100", latency, [0.05..0.2, 0.25..0.5]),
];

const ANTI_ENTROPY: &[Row] = &[
    ("", repair, both(3.0..7.0)),
    ("settleMs=10000", repair, both(10.0..14.0)),
    ("confirmMs=8000", repair, both(10.0..14.0)),
];

const GROUPS: [(&str, &[Row]); 3] =
    [("failureDetector", DETECTOR), ("gossip", GOSSIP), ("antiEntropy", ANTI_ENTROPY)];

/// The time until `done`, or infinity if that exceeds the default timeout of `spread`.
fn time_until(world: &mut World, done: impl Fn(&World) -> bool) -> f64 {
    let timeout = world.gossip(0).map_or(Duration::ZERO, |g| g.detection_time());
    world.run_until(timeout, Duration::from_millis(5), done).map_or(f64::INFINITY, |time| time.as_secs_f64())
}

fn time_to_suspicion(world: &mut World) -> f64 {
    world.member_events.clear();
    time_until(world, |w| w.count(MemberEvent::Suspected) > 0)
}

fn suspicion(world: &mut World) -> f64 {
    world.run(Duration::from_secs(8));
    world.vanish(VICTIM);
    time_to_suspicion(world)
}

fn suspicion_after_reset(world: &mut World) -> f64 {
    world.pause(VICTIM);
    world.reset_lines(VICTIM);
    time_to_suspicion(world)
}

fn suspicion_of_newcomer(world: &mut World) -> f64 {
    death_after_kill(world);
    world.start(VICTIM, &[0]);
    time_until(world, World::views_full);
    world.vanish(VICTIM);
    time_to_suspicion(world)
}

fn suspicion_of_deaf_member(world: &mut World) -> f64 {
    world.network.deafen(VICTIM);
    time_to_suspicion(world)
}

fn death(world: &mut World) -> f64 {
    world.vanish(VICTIM);
    time_until(world, World::views_full)
}

fn death_after_kill(world: &mut World) -> f64 {
    world.crash(VICTIM);
    time_until(world, World::views_full)
}

/// How many of the selected messages an idle member sends per second.
fn rate(world: &mut World, is_counted: fn(&Message) -> bool) -> f64 {
    let count = world.collect_sent(move |count: &mut usize, sent| {
        *count += sent.messages.iter().filter(|m| is_counted(m)).count()
    });
    world.run(Duration::from_secs(4));
    count.take() as f64 / 4.0 / world.hosts.len() as f64
}

fn heartbeats(world: &mut World) -> f64 {
    rate(world, |message| matches!(message, Message::Beat(beat) if !beat.once))
}

fn polls(world: &mut World) -> f64 {
    rate(world, |message| *message == Message::RumorPoll)
}

/// The mean time until all members have a write.
fn latency(world: &mut World) -> f64 {
    let times = ["a", "b", "c", "d", "e"].into_iter().enumerate().map(|(writer, key)| {
        world.run(Duration::from_millis(100));
        world.write(writer, key, vec![1]);
        time_until(world, |w| w.lacking(key) == 0)
    });
    times.sum::<f64>() / 5.0
}

/// The copies of a write that are sent for each other member.
fn copies(world: &mut World) -> f64 {
    let before = world.records_sent();
    world.write(0, "k", vec![1]);
    world.run(Duration::from_secs(2));
    (world.records_sent() - before) as f64 / (world.hosts.len() - 1) as f64
}

/// The time until a second member has a write whose rumor was lost.
fn repair(world: &mut World) -> f64 {
    world.network.mute(0);
    world.write(0, "k", vec![1]);
    world.run(Duration::from_secs(1));
    world.network.heal();
    1.0 + time_until(world, |w| w.lacking("k") < w.hosts.len() - 1)
}

fn config(group: &str, options: &str) -> Config {
    let mut config = Config::lan();
    // The relay tree would retransmit a lost write.
    config.gossip.relay = group != "antiEntropy";
    for (name, value) in options.split(',').filter_map(|option| option.split_once('=')) {
        assert!(config.set(&format!("{group}.{name}"), value).is_ok(), "{name}");
    }
    config
}

#[test]
fn each_option_has_its_documented_effect() {
    let mut faults = Vec::new();
    for (group, rows) in GROUPS {
        let prefix = format!("| `{group}.");
        let manual = include_str!("../../../../docs/reference/options.md").lines();
        for (name, _) in manual.filter_map(|line| line.strip_prefix(&prefix)?.split_once('`')) {
            assert!(rows.iter().any(|row| row.0.contains(name)), "{group}.{name} has no row");
        }
        for (row, (options, measure, expected)) in rows.iter().enumerate() {
            for (members, expected) in SIZES.into_iter().zip(expected) {
                let mut world = World::new(1, members, config(group, options));
                world.start_whole(members);
                world.run(Duration::from_millis(4_500));
                let result = measure(&mut world);
                if !expected.contains(&result) {
                    faults.push(format!(
                        "{group} row {row} ({options}), {members} members: {result} is not in {expected:?}"
                    ));
                }
                faults.append(&mut world.checker.failures);
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// The ninth member ends the full mesh, so some members stop getting heartbeats from healthy peers.
#[test]
fn tolerated_outages_raise_no_suspicion_after_partners_have_changed() {
    for victim in 0..3 {
        let mut world = World::new(2, 9, config("failureDetector", "model=exponential,threshold=16"));
        world.start_all(Duration::from_secs(5));
        for _ in 0..2 {
            world.run(Duration::from_secs(20));
            world.network.partition(|host| u32::from(host == victim));
            world.run(Duration::from_secs(70));
            world.network.heal();
        }
        assert_eq!((world.count(MemberEvent::Suspected), world.count(MemberEvent::Died)), (0, 0));
    }
}
