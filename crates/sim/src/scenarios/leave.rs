//! One member leaves.

use std::time::Duration;

use hearsay_proto::Gossip;
use hearsay_proto::rng::Rng;

use super::Settings;
use crate::table::Row;
use crate::world::{MemberEvent, World};

/// A random member leaves, and its process ends as soon as it may.
pub fn leave(settings: &Settings) -> Row {
    let mut world = settings.cluster();
    world.run(Duration::from_secs(15));
    let leaver = Rng::from_number(settings.seed ^ 0x1eaf).below(settings.members);
    let at = world.now;
    world.command(leaver, |g, now| g.leave(now, Duration::from_secs(2)));
    let has_left = |world: &World| world.gossip(leaver).is_none_or(Gossip::has_left);
    let ended = world.seconds_until(at, Duration::from_secs(2), Duration::from_millis(1), has_left);
    world.crash(leaver);
    world.run(Duration::from_secs(20));
    let told = world.seconds_to(MemberEvent::Left, at, |host| host == leaver);
    let mut times: Vec<f64> = told.map(|seconds| seconds * 1e3).collect();
    times.sort_by(f64::total_cmp);
    let unaware = settings.members - 1 - times.len();
    if !world.views_full() {
        world.checker.fail("views are not full after the leave".into());
    }
    let at = |index: usize| times.get(index).copied().unwrap_or(f64::INFINITY);
    settings
        .row("leave")
        .shown("ms until the first member knows", at(0))
        .shown("half of them", at(times.len() / 2))
        .shown("all", at(times.len().saturating_sub(1)))
        .shown("the leave ends", ended * 1e3)
        .none("unaware", unaware)
        .failures(world.checker.failures)
}
