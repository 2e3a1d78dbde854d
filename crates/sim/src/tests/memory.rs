//! How much memory a simulated member needs for each other one. In a cluster of thousands that is nearly all.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::time::Duration;

use super::heap::allocated;
use crate::scenarios::Settings;

/// Bytes of a cluster whose members have joined and come to rest.
fn bytes(members: usize) -> f64 {
    let settings = Settings::lan(members, 1);
    let mut world = settings.world();
    let before = allocated();
    settings.joined(&mut world, Duration::from_secs(2)).expect("all know each other");
    world.run(Duration::from_secs(30));
    (allocated() - before) as f64
}

#[test]
fn members_share_most_of_what_they_know_of_each_other() {
    const FEW: f64 = 110.0;
    // What each member needs for itself is in both, so it cancels out.
    let of_a_pair = (bytes(2 * FEW as usize) - 2.0 * bytes(FEW as usize)) / (2.0 * FEW * FEW);
    println!("{of_a_pair:.0} bytes for each pair");
    assert!((50.0..180.0).contains(&of_a_pair), "{of_a_pair:.0} bytes for each pair");
}
