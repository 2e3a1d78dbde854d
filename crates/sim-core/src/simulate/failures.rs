//! Crashes and partitions.

use std::time::Duration;

use hearsay_proto::time::Mono;
use serde_json::json;

use super::{AT_MOST, Bench, Figures, IDLE, NEVER, Request, load, quantiles};
use crate::world::{MemberEvent, World};

/// How often it is checked whether all members know of a change.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Longest pause between two writes during a partition.
const WRITE_GAP: Duration = Duration::from_millis(20);
/// Longest wait for the detection of a failure, whatever the options.
const DETECTION_WAIT_MAX: Duration = Duration::from_secs(600);

/// A partition that has not healed yet.
struct Split {
    /// The first `cut` hosts are one side.
    cut: usize,
    since: Mono,
    /// How long it took until each side had declared the other dead.
    buried_after: Option<Duration>,
}

impl Split {
    /// Lets exactly this much time pass, and notes when each side has declared the other dead.
    fn run(&mut self, world: &mut World, time: Duration) {
        let end = world.now + time;
        while world.now < end && !world.is_stopped() {
            world.run(CHECK_EVERY.min(end.since(world.now)));
            if self.buried_after.is_none() && world.is_buried(self.cut) {
                self.buried_after = Some(world.now.since(self.since));
            }
        }
    }
}

impl Bench {
    pub(super) fn crash(&mut self) -> Figures {
        let idle = load(self.world.load(IDLE));
        let mut figures = self.detect(World::crash);
        let lost_host = self.detect(World::vanish).into_iter().collect();
        figures.extend([("lostHost", lost_host), ("idle", idle)]);
        figures
    }

    /// Lets random members `fail` and restart, one at a time, and measures their detection.
    fn detect(&mut self, fail: fn(&mut World, usize)) -> Figures {
        let (members, world) = (self.request.members, &mut self.world);
        let wait = world.gossip(0).map_or(AT_MOST, |g| g.detection_time().clamp(AT_MOST, DETECTION_WAIT_MAX));
        let (mut suspected, mut died, mut known) = (Vec::new(), Vec::new(), Vec::new());
        let (mut unnoticed, mut false_deaths) = (0, 0);
        for _ in 0..self.request.count {
            let rest = Duration::from_secs(5) + self.rng.up_to(Duration::from_secs(4));
            let victim = self.rng.below(members);
            world.member_events.clear();
            world.run(rest);
            false_deaths += world.count(MemberEvent::Died);
            fail(world, victim);
            let at = world.now;
            let is_noticed = world.run_until(wait, CHECK_EVERY, |w| w.all_see(|_| members - 1)).is_some();
            false_deaths += world.seconds_to(MemberEvent::Died, at, |host| host != victim).count();
            let times =
                |event| world.seconds_to(event, at, |host| host == victim).map(|seconds| seconds * 1e3);
            suspected.push(times(MemberEvent::Suspected).fold(NEVER, f64::min));
            died.push(times(MemberEvent::Died).fold(NEVER, f64::min));
            known.push(if is_noticed { times(MemberEvent::Died).fold(0.0, f64::max) } else { NEVER });
            unnoticed += usize::from(!is_noticed);
            world.start(victim, &[(victim + 1) % members]);
            world.expect(AT_MOST, CHECK_EVERY, "full views after a restart", World::views_full);
        }
        vec![
            ("firstSuspicionMs", quantiles(suspected)),
            ("firstDeathMs", quantiles(died)),
            ("lastDeathMs", quantiles(known)),
            ("falseDeaths", json!(false_deaths)),
            ("unnoticed", json!(unnoticed)),
        ]
    }

    pub(super) fn partition(&mut self) -> Figures {
        let Request { members, lasts, share, count: keys, .. } = self.request;
        let cut = ((members as f64 * share).round() as usize).clamp(1, members - 1);
        let world = &mut self.world;
        world.network.partition(|h| u32::from(h < cut));
        let mut split = Split { cut, since: world.now, buried_after: None };
        let gap = WRITE_GAP.min(lasts / (2 * keys as u32 + 1));
        let names: Vec<String> = (0..2 * keys).map(|key| format!("side{}/{}", key % 2, key / 2)).collect();
        for (key, name) in names.iter().enumerate() {
            let (side, key) = (key % 2, key / 2);
            let writer = if side == 0 { self.rng.below(cut) } else { cut + self.rng.below(members - cut) };
            world.write(writer, name, format!("{side}-{key}").into_bytes());
            split.run(world, gap);
        }
        let left = lasts.saturating_sub(world.now.since(split.since));
        split.run(world, left);
        let buried_ms = split.buried_after.map(|time| time.as_secs_f64() * 1e3);
        world.network.heal();
        let healed = world.now;
        let before = world.bytes_by_host();
        let mut until = |what, done: fn(&World) -> bool| {
            let took = world.expect(AT_MOST, CHECK_EVERY, what, done);
            took.map(|_| world.now.since(healed).as_secs_f64() * 1e3)
        };
        let full_views_ms = until("full views after the heal", World::views_full);
        let equal_roots_ms = until("equal roots after the heal", World::roots_equal);
        let spent = world.bytes_by_host().into_iter().zip(before).map(|(now, then)| now - then);
        let busiest_member_bytes = spent.max().unwrap_or(0);
        let keys_lost = names.iter().filter(|name| world.lacking(name) > 0).count();
        if keys_lost > 0 {
            world.checker.fail(format!("{keys_lost} keys lost"));
        }
        vec![
            ("cut", json!(cut)),
            ("buriedMs", json!(buried_ms)),
            ("fullViewsMs", json!(full_views_ms)),
            ("equalRootsMs", json!(equal_roots_ms)),
            ("busiestMemberBytes", json!(busiest_member_bytes)),
            ("busiestSecondBytes", json!(world.busiest_second())),
            ("keysLost", json!(keys_lost)),
        ]
    }
}
