//! Timeouts of a member whose own timers run late (`D20`).

use super::*;

/// Gives the member a CPU only once in each `period`, until `is_done`. Returns the time that took.
fn starve(world: &mut World, period: Duration, is_done: impl Fn(&World) -> bool) -> Duration {
    let began = world.now.mono;
    while !is_done(world) {
        assert!(world.now.mono - began < MS(120_000));
        world.set_now(world.now.mono + period);
        std::mem::take(&mut world.inputs).into_values().for_each(|input| world.take(input));
        world.d.handle_timeout(world.now, &world.member_table, &mut world.rng);
        world.drain();
    }
    world.now.mono - began
}

/// How long a starved member takes to suspect a silent peer, and then to declare it dead.
fn detection_times(members: u64) -> [Duration; 2] {
    let mut world = World::started(members);
    let warm_at = world.now.mono + MS(20_000);
    starve(&mut world, MS(700), |world| world.now.mono >= warm_at);
    world.down.insert(id(2));
    world.d.probe_if_live(world.now.mono, id(2), &world.member_table);
    [Liveness::Suspect, Liveness::Dead].map(|liveness| {
        starve(&mut world, MS(700), |world| world.member_table.liveness(id(2)) == Some(liveness))
    })
}

#[test]
fn d20_a_starved_member_of_a_large_cluster_waits_longer() {
    let (small, large) = (detection_times(100), detection_times(101));
    assert!(large[0] >= 2 * small[0] && large[1] >= 2 * small[1], "{small:?} and {large:?}");
}

#[test]
fn d20_the_delay_is_reported_until_the_member_has_enough_cpu() {
    let mut world = World::started(101);
    let until = world.now.mono + MS(60_000);
    starve(&mut world, MS(4_000), |world| world.now.mono >= until);
    assert!((MS(40_000)..=MS(45_000)).contains(&world.d.detection_delay()));
    world.run(MS(60_000));
    assert!(world.d.detection_delay() < MS(100));
}

#[test]
fn d20_one_pause_extends_no_timeout() {
    let mut world = World::started(101);
    world.run(MS(5_000));
    world.set_now(world.now.mono + MS(3_000));
    world.run(MS(1_500));
    assert_eq!(world.d.lag.extra_wait(), Duration::ZERO);
}
