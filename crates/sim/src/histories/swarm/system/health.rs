//! The problems that `health()` derives from the protocol's signals, with the delays of
//! `crates/runtime/src/health/`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use hearsay_proto::Gossip;
use hearsay_proto::metrics::Metrics;
use hearsay_proto::time::{Mono, Now};

use crate::world::World;

const BEHIND_TIMEOUT: Duration = Duration::from_secs(30);
const AWAITED_VOTERS_DELAY: Duration = Duration::from_secs(3);
/// A member is overloaded if it has dropped packets in [`OVERLOADED_MIN`] of the last [`SAMPLES`] intervals.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES: u32 = 12;
const OVERLOADED_MIN: usize = 3;
/// A problem still explains a failure this long after it has cleared, because a member without room waits 30
/// s to catch up before it locks.
const GRACE: Duration = Duration::from_secs(35);

/// The problem codes of `docs/production/health.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Code {
    /// `health().ready` is false.
    NotReady,
    Isolated,
    SeedSilent,
    MemberUnreachable,
    MemberDead,
    NoLockQuorum,
    QuorumAtRisk,
    LockGroupsMerged,
    UpdatesWaiting,
    UpdateValueMissing,
    StateIncomplete,
    StateBehind,
    StateDiffers,
    StoreFilling,
    StoreFull,
    WritesRefused,
    Overload,
    /// A problem that none of the injected faults should cause: a wrong clock, a refuted exit, a closed port.
    Other,
}

/// Checks the health of a member, with the side effects that this has in the runtime.
fn judge(gossip: &mut Gossip, now: Now) -> Vec<Code> {
    let signals = gossip.health_signals(now);
    if signals.entries_refused > 0 && signals.store_full {
        gossip.repeat_store_full(now);
    } else if signals.entries_refused > 0 {
        gossip.clear_rejections();
    }
    let has_no_group = gossip.bootstrap_problem().is_some() && signals.joined;
    let is_waiting = gossip.awaited_voters(now).is_some_and(|(_, waited)| waited >= AWAITED_VOTERS_DELAY);
    let has_other = !signals.clocks.is_empty()
        || !signals.no_stream.is_empty()
        || !signals.refused_as_full.is_empty()
        || !gossip.refuted_exits(now).is_empty();
    let problems = [
        (Code::NotReady, !signals.joined),
        (Code::Isolated, signals.silence.is_some()),
        (Code::SeedSilent, signals.others == 0 && !signals.silent_seeds.is_empty()),
        (Code::MemberUnreachable, !signals.unreachable.is_empty()),
        (Code::MemberDead, !signals.lost.is_empty()),
        (Code::NoLockQuorum, gossip.locks_problem().is_some() || has_no_group),
        (Code::QuorumAtRisk, gossip.quorum_risk(now).is_some()),
        (Code::LockGroupsMerged, gossip.groups_merged(now).is_some()),
        (Code::UpdatesWaiting, is_waiting),
        (Code::UpdateValueMissing, gossip.missing_update_values(now) > 0),
        (Code::StateIncomplete, !gossip.awaited_sources(now).is_empty()),
        (Code::StateBehind, gossip.behind(now) >= BEHIND_TIMEOUT),
        (Code::StateDiffers, !gossip.divergences(now).is_empty()),
        (Code::StoreFilling, !signals.store_full && signals.filling.is_some()),
        (Code::StoreFull, signals.store_full),
        (Code::WritesRefused, !signals.full_members.is_empty()),
        (Code::Other, has_other),
    ];
    problems.into_iter().filter_map(|(code, is_present)| is_present.then_some(code)).collect()
}

/// When a process has dropped packets.
#[derive(Default)]
struct Drops {
    sampled_at: Mono,
    count: Option<u64>,
    grew_at: Vec<Mono>,
}

impl Drops {
    fn is_overloaded(&mut self, world: &World, host: usize) -> bool {
        if let Some(gossip) = world.gossip(host).filter(|_| world.now >= self.sampled_at + SAMPLE_INTERVAL) {
            let Metrics { traffic, rumors, .. } = gossip.metrics(world.clock(host));
            let count = world.hosts[host].dropped
                + traffic.dropped_overload
                + rumors.hot_dropped
                + rumors.unflushed_dropped;
            self.sampled_at = world.now;
            self.grew_at.retain(|at| world.now.since(*at) < SAMPLE_INTERVAL * SAMPLES);
            if self.count.is_some_and(|before| count > before) {
                self.grew_at.push(world.now);
            }
            self.count = Some(count);
        }
        self.grew_at.len() >= OVERLOADED_MIN
    }
}

/// The problems of all members.
#[derive(Default)]
pub struct Health {
    current: BTreeMap<usize, Vec<Code>>,
    drops: BTreeMap<usize, Drops>,
    seen_at: BTreeMap<(usize, Code), Mono>,
}

impl Health {
    /// Checks the health of a host. Returns whether its problems have changed.
    pub fn update(&mut self, world: &mut World, host: usize) -> bool {
        let mut codes = world.command(host, judge).unwrap_or_default();
        let drops = self.drops.entry(host).or_default();
        if drops.is_overloaded(world, host) {
            codes.push(Code::Overload);
        }
        self.seen_at.extend(codes.iter().map(|code| ((host, *code), world.now)));
        self.current.insert(host, codes.clone()).unwrap_or_default() != codes
    }

    /// Forgets the problems of a process that has exited.
    pub fn forget(&mut self, host: usize) {
        self.current.remove(&host);
        self.drops.remove(&host);
        self.seen_at.retain(|(of, _), _| *of != host);
    }

    pub fn recent(&self, host: usize, now: Mono) -> impl Iterator<Item = Code> {
        let seen = self.seen_at.range((host, Code::NotReady)..=(host, Code::Other));
        seen.filter(move |(_, at)| now.since(**at) <= GRACE).map(|((_, code), _)| *code)
    }

    pub fn is_any_overloaded(&self) -> bool {
        self.current.values().flatten().any(|code| *code == Code::Overload)
    }

    /// Whether any member reports a problem that is not `expected`.
    pub fn has_unexpected(&self, expected: impl Fn(Code) -> bool) -> bool {
        self.current.values().flatten().any(|code| !expected(*code))
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "problems by host: {:?}", self.current)
    }
}
