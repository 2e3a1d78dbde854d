//! Tests that whole members, gossiping in pure rounds, spread a write as the published push, pull and push-pull
//! do.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::{Interest, Loss, Style};
use hearsay_proto::rng::Rng;

use super::mean;
use super::rounds::{self, Callers};
use crate::network::Loss as NetworkLoss;
use crate::world::World;

/// Each style with the published algorithm that it implements, from the fastest to the slowest.
const STYLES: [(Style, Callers); 3] =
    [(Style::PushPull, Callers::PushPull), (Style::Pull, Callers::Pull), (Style::Push, Callers::Push)];
const SIZES: [usize; 2] = [16, 256];
const WRITES: usize = 100;
/// How far the measured rounds may be from the published ones, as a fraction.
const TOLERANCE: f64 = 0.1;
/// Several writes spread at a time, which keeps the tests short.
const ROUNDS_BETWEEN_WRITES: usize = 2;
/// The papers' rumors never grow cold. These stay hot for longer than any write needs.
const HOT_ROUNDS: u8 = 40;

/// Starts members that contact one peer in each round. Anti-entropy is too slow to help.
fn start(style: Style, members: usize, loss: f64) -> World {
    let mut config = Config::lan();
    (config.gossip.style, config.gossip.flush, config.gossip.fanout) = (style, false, 1);
    config.gossip.interest = Interest::Demers { feedback: false, loss: Loss::Counter, k: HOT_ROUNDS };
    config.anti_entropy.settle_secs = 60;
    let mut world = World::new(1987, members, config);
    world.checker.audit_every_steps(100_000);
    world.start_whole(members);
    world.run(Duration::from_secs(1));
    world.network.loss = NetworkLoss::Independent(loss);
    world
}

/// The mean rounds until all members have a write. As in the papers, the last round counts as a whole one.
fn measured_rounds(style: Style, members: usize, loss: f64) -> f64 {
    let mut world = start(style, members, loss);
    let mut spreading: Vec<String> = Vec::new();
    let mut total = 0;
    for round in 0..WRITES * ROUNDS_BETWEEN_WRITES + 2 * usize::from(HOT_ROUNDS) {
        let write = round / ROUNDS_BETWEEN_WRITES;
        if round % ROUNDS_BETWEEN_WRITES == 0 && write < WRITES {
            let key = write.to_string();
            world.write(write % members, &key, [1]);
            spreading.push(key);
        }
        world.run(world.config.gossip.interval);
        total += spreading.len();
        spreading.retain(|key| world.lacking(key) > 0);
    }
    assert!(spreading.is_empty(), "{style:?}, {members} members, loss {loss}: {spreading:?} missed a member");
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
    total as f64 / WRITES as f64
}

/// The mean rounds of the published algorithm, whose rounds are synchronous.
fn published_rounds(callers: Callers, members: usize) -> f64 {
    let mut rng = Rng::from_number(1987);
    mean((0..2_000).map(|_| rounds::spread(members, callers, 1, &mut rng).rounds))
}

#[test]
fn each_style_needs_the_published_rounds_and_push_pull_the_fewest() {
    for members in SIZES {
        let measured = STYLES.map(|(style, _)| measured_rounds(style, members, 0.0));
        let published = STYLES.map(|(_, callers)| published_rounds(callers, members));
        let figures = format!("{members} members: measured {measured:.2?}, published {published:.2?}");
        println!("{figures}");
        assert!(measured.is_sorted_by(|faster, slower| faster < slower), "{figures}");
        assert!(
            (0..STYLES.len()).all(|at| (measured[at] / published[at] - 1.0).abs() <= TOLERANCE),
            "{figures}"
        );
    }
}

#[test]
fn the_styles_keep_their_order_under_loss() {
    for members in SIZES {
        let [push_pull, pull, push] = STYLES.map(|(style, _)| measured_rounds(style, members, 0.1));
        let figures = format!("{members} members: push-pull {push_pull}, pull {pull}, push {push}");
        println!("{figures}");
        assert!(push_pull < 0.8 * pull && pull < push, "{figures}");
    }
}
