//! Simulations from which the measurements of the failure detector and others are taken.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;
use hearsay_proto::wire;

use crate::fault::Fault;
use crate::network::{Loss, Network};
use crate::scenarios::Settings;
use crate::stats::Quantiles;
use crate::table::Row;
use crate::world::{MemberEvent, Stall, World};

/// Views that are not full after this time count as never full.
pub(super) const FULL_WITHIN: Duration = Duration::from_secs(120);
/// Bytes that a [`low_bandwidth`] member may send per second.
const LOW_BANDWIDTH: u64 = 256_000;
/// Most bytes that a member may send in any one second under that limit.
pub(super) const SECOND_BYTES_MAX: u64 = LOW_BANDWIDTH * 13 / 10;

/// A failure of one member, or of several at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Blow {
    /// The member's process is killed.
    Killed,
    /// The processes of half of all members are killed at once.
    KilledHalf,
    /// The member's host vanishes without a sign.
    Crash,
    /// The member's host vanishes together with those of all members that it exchanges heartbeats with.
    CrashWithPartners,
    /// The member receives nothing.
    Deaf,
    /// Nothing that the member sends arrives.
    Mute,
    /// The member joins, and its host vanishes within a second.
    CrashYoung,
    /// The member joins, and its process is killed within a second.
    KilledYoung,
}

impl Blow {
    fn is_young(self) -> bool {
        matches!(self, Blow::CrashYoung | Blow::KilledYoung)
    }
}

/// Times after failures, in seconds.
#[derive(Clone, Debug, Default)]
pub struct Series {
    /// Until the first member suspects the failed one.
    pub first_suspicion: Quantiles,
    /// Until the last healthy member knows of the death.
    pub last_member: Quantiles,
    /// Failures of which some healthy member did not know after two minutes, or after whose end the views did
    /// not become equal.
    pub unfinished: usize,
    /// Violated invariants.
    pub failures: Vec<String>,
}

/// What was measured while no member failed.
#[derive(Clone, Debug, Default)]
pub struct Quiet {
    /// Healthy members that were declared dead. Counted once, however many members did so.
    pub false_deaths: usize,
    /// Healthy members that were suspected. Counted once, however many members did so.
    pub false_suspicions: usize,
    /// Payload bytes per member and second.
    pub payload: f64,
    /// Datagrams per member and second.
    pub datagrams: f64,
    /// Violated invariants.
    pub failures: Vec<String>,
}

/// The `lan` preset with a small part of its bandwidth. Joins and heals must work within it.
pub(super) fn low_bandwidth() -> Config {
    Config { bytes_per_second_max: LOW_BANDWIDTH, ..Config::lan() }
}

/// `members` members with full views on a clean local network with [`low_bandwidth`], and `spare` hosts that
/// are down.
pub(super) fn low_bandwidth_cluster(members: usize, spare: usize, seed: u64) -> World {
    settled_cluster(members, spare, seed, low_bandwidth(), false)
}

/// `members` members with full views and `spare` hosts that are down, on a network that loses nothing yet.
/// With `wan`, a datagram takes 40 +- 8 ms instead of 0.3 ms.
pub fn settled_cluster(members: usize, spare: usize, seed: u64, config: Config, wan: bool) -> World {
    let mut world = World::new(seed, members + spare, config);
    if wan {
        world.network = Network::wan(members + spare);
    }
    world.start_whole(members);
    world.run(Duration::from_secs(15));
    if !world.is_whole() {
        world.checker.fail(format!("{members} members did not stay whole"));
    }
    world
}

/// The hosts to which a host sends heartbeats by its own choice, observed for three heartbeat periods.
fn partners(world: &mut World, host: usize) -> Vec<usize> {
    let seen = world.collect_sent(move |seen: &mut BTreeSet<SocketAddr>, sent| {
        if sent.from == host && sent.has_beat() {
            seen.insert(sent.to);
        }
    });
    world.run(Duration::from_secs(6));
    world.tap = None;
    let seen = seen.borrow();
    seen.iter().filter_map(|&a| world.host_at(a)).filter(|&h| h != host).collect()
}

/// Whether all others know that this member is dead.
fn known_dead(world: &World, victim: usize) -> bool {
    let name = World::name(victim);
    world
        .up()
        .filter(|&h| h != victim)
        .all(|h| world.gossip(h).is_none_or(|g| g.member(&name).is_none_or(|m| !m.liveness.is_live())))
}

/// Lets random members fail `count` times, each time after the cluster has come to rest.
pub fn series(
    config: Config,
    wan: bool,
    blow: Blow,
    members: usize,
    loss: f64,
    count: usize,
    seed: u64,
) -> Series {
    let mut world = settled_cluster(members, usize::from(blow.is_young()), seed, config, wan);
    world.network.loss = Loss::Independent(loss);
    let mut rng = Rng::from_number(seed ^ 0x0062_6c6f_7700);
    let (mut first, mut last) = (Vec::new(), Vec::new());
    let mut unfinished = 0;
    for _ in 0..count {
        world.run(Duration::from_secs(10) + rng.up_to(Duration::from_secs(5)));
        let victim = if blow.is_young() { members } else { rng.below(members) };
        let mut down = vec![victim];
        match blow {
            Blow::CrashYoung | Blow::KilledYoung => {
                world.start_usual(victim);
                let joined = |w: &World| w.gossip(victim).is_some_and(|g| g.live_count() > 1);
                world.run_until(Duration::from_secs(10), Duration::from_millis(10), joined);
                let young = rng.up_to(Duration::from_secs(1));
                world.run(young);
            }
            Blow::CrashWithPartners => down.extend(partners(&mut world, victim)),
            Blow::KilledHalf => down.extend((0..members).filter(|h| *h != victim).take(members / 2 - 1)),
            _ => {}
        }
        let at = world.now;
        match blow {
            Blow::Deaf => world.network.deafen(victim),
            Blow::Mute => world.network.mute(victim),
            Blow::Killed | Blow::KilledHalf | Blow::KilledYoung => down.iter().for_each(|&h| world.crash(h)),
            _ => down.iter().for_each(|&h| world.vanish(h)),
        }
        let all = if blow == Blow::KilledHalf { down.clone() } else { vec![victim] };
        let all = all.as_slice();
        let done = world.run_until(FULL_WITHIN, Duration::from_millis(100), |w| {
            all.iter().all(|victim| known_dead(w, *victim))
        });
        let times = |event| world.seconds_to(event, at, |host| all.contains(&host));
        match done {
            Some(_) => {
                first.extend(times(MemberEvent::Suspected).reduce(f64::min));
                last.extend(times(MemberEvent::Died).reduce(f64::max));
            }
            None => unfinished += 1,
        }
        world.network.heal();
        for &host in down.iter().filter(|&&h| h < members) {
            world.apply(&Fault::Start { host });
        }
        unfinished += usize::from(
            world.run_until(FULL_WITHIN, Duration::from_millis(500), World::views_full).is_none(),
        );
    }
    Series {
        first_suspicion: Quantiles::of(first),
        last_member: Quantiles::of(last),
        unfinished,
        failures: world.checker.failures,
    }
}

/// Measures for this many member-hours, in which datagrams are lost but nobody fails.
pub fn quiet(config: Config, members: usize, loss: Loss, member_hours: f64, seed: u64) -> Quiet {
    let mut world = settled_cluster(members, 0, seed, config, false);
    world.network.loss = loss;
    world.run(Duration::from_secs(15));
    world.member_events.clear();
    let (payload, datagrams) = world.load(Duration::from_secs_f64(member_hours * 3_600.0 / members as f64));
    let of = |starts: MemberEvent, ends: &[MemberEvent]| {
        let told = world.member_events.iter().filter(|t| t.event == starts || ends.contains(&t.event));
        incidents(told.map(|t| (t.subject, t.host, t.event == starts)))
    };
    Quiet {
        false_deaths: of(MemberEvent::Died, &[MemberEvent::Revived]),
        false_suspicions: of(MemberEvent::Suspected, &[MemberEvent::Refuted, MemberEvent::Died]),
        payload,
        datagrams,
        failures: world.checker.failures,
    }
}

/// Payload bytes per member and second by kind of message, while nobody fails; "datagrams" stands for headers
/// and seals.
pub fn traffic(settings: &Settings, member_hours: f64) -> Row {
    let &Settings { members, seed, loss, .. } = settings;
    let mut world = settled_cluster(members, 0, seed, Config::lan(), false);
    world.network.loss = Loss::Independent(loss);
    world.run(Duration::from_secs(15));
    let around = wire::HEADER_BYTES + world.config.seal_bytes;
    let seen = world.collect_sent(move |seen: &mut BTreeMap<String, usize>, sent| {
        *seen.entry("datagrams".into()).or_default() += around;
        for message in sent.messages {
            let text = format!("{message:?}");
            let kind = text.chars().take_while(char::is_ascii_alphanumeric).collect();
            *seen.entry(kind).or_default() += wire::message_bytes(message);
        }
    });
    let (all, _) = world.load(Duration::from_secs_f64(member_hours * 3_600.0 / members as f64));
    let row =
        Row::new("payload B/s by kind", members, format!("{member_hours} member-hours")).shown("all", all);
    let kinds = seen.borrow();
    kinds.iter().fold(row, |row, (kind, &bytes)| row.shown(kind, bytes as f64 / member_hours / 3_600.0))
}

/// How often a member held something of another one that no other member held of it at the time. Each change
/// has the other one, the member, and whether it holds that from now on.
fn incidents(changes: impl Iterator<Item = (u32, u32, bool)>) -> usize {
    let mut holders: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
    let mut count = 0;
    for (subject, member, holds) in changes {
        let held_by = holders.entry(subject).or_default();
        if holds {
            count += usize::from(held_by.is_empty());
            held_by.insert(member);
        } else {
            held_by.remove(&member);
        }
    }
    count
}

/// What happened while processes stood still.
#[derive(Clone, Debug, Default)]
pub struct Stalled {
    pub stalls: usize,
    /// Members that did not stall and were declared dead somewhere. Counted once per round.
    pub healthy_dead: usize,
    /// Stalled members that were declared dead somewhere.
    pub stalled_dead: usize,
    /// Simulated time of all members together.
    pub member_hours: f64,
    /// Violated invariants.
    pub failures: Vec<String>,
}

/// In each round of two minutes, `at_once` of 128 members stall for `time`.
pub fn stalls(
    config: Config,
    kind: Stall,
    at_once: usize,
    time: Duration,
    rounds: usize,
    seed: u64,
) -> Stalled {
    const MEMBERS: usize = 128;
    // A single round only has to outlast the verdicts, and needs no rest before the next one.
    let round = if rounds == 1 { time + Duration::from_secs(20) } else { Duration::from_secs(120) };
    let mut world = settled_cluster(MEMBERS, 0, seed, config, false);
    let mut rng = Rng::from_number(seed ^ 0x7374_616c);
    let mut result = Stalled::default();
    for _ in 0..rounds {
        let from = world.now;
        let stalled = rng.distinct(at_once, MEMBERS);
        stalled.iter().for_each(|&h| world.stall(h, kind));
        world.run(time);
        stalled.iter().for_each(|&h| world.resume(h));
        world.run(round.saturating_sub(time));
        let died: BTreeSet<usize> = world
            .told_since(from)
            .iter()
            .filter(|t| t.event == MemberEvent::Died)
            // A member without I/O declares its peers dead in its own view (`D14`).
            .filter(|t| kind == Stall::Cpu || !stalled.contains(&(t.host as usize)))
            .map(|t| t.subject as usize)
            .collect();
        result.stalls += at_once;
        result.stalled_dead += died.iter().filter(|h| stalled.contains(h)).count();
        result.healthy_dead += died.iter().filter(|h| !stalled.contains(h)).count();
    }
    result.member_hours = MEMBERS as f64 * rounds as f64 * round.as_secs_f64() / 3_600.0;
    result.failures = world.checker.failures;
    result
}
