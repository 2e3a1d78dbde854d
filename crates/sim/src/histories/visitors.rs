//! Members that are no seeds and have default options, such as scripts and `hearsay lock`.

use hearsay_proto::rng::Rng;

use crate::world::World;

/// Most visitors in one history.
const VISITORS_MAX: usize = 3;

/// Draws the number of visitors. A third of the histories have none.
pub fn draw_count(rng: &mut Rng) -> usize {
    if rng.below(3) == 0 { 0 } else { 1 + rng.below(VISITORS_MAX) }
}

/// Gives the processes of `host` automatic bootstrap, and draws whether they vote and whether they keep the disk.
/// Returns whether they decline to vote.
pub fn make_visitor(world: &mut World, host: usize, rng: &mut Rng) -> bool {
    let (mut config, declines) = (world.config.clone(), rng.chance(0.6));
    config.locks.is_bootstrap_manual = false;
    config.locks.declines_to_vote = declines;
    world.configure(host, config);
    if rng.chance(0.6) {
        world.hosts[host].disk = None;
    }
    declines
}

/// Draws the servers that restart together: all in half of the cases, and otherwise most of them.
pub fn draw_restarting(servers: usize, rng: &mut Rng) -> Vec<usize> {
    let count = if rng.chance(0.5) { servers } else { servers - rng.below(servers.div_ceil(2)) };
    rng.distinct(count, servers)
}
