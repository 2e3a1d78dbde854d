//! The pings that measure round trips.

use super::*;

/// Counts the pings of one minute among 1,000 members whose responses all take 200 ms. With `is_starved`, this
/// member gets a CPU only that often, so its timers are late too.
fn pings_per_minute(is_starved: bool) -> usize {
    let mut world = World::started(1_000);
    for step in 0..300 {
        let responses = std::mem::take(&mut world.inputs);
        if is_starved {
            world.set_now(world.now.mono + MS(200));
        } else {
            world.run(MS(200));
        }
        responses.into_values().for_each(|input| world.take(input));
        world.d.handle_timeout(world.now, &world.member_table, &mut world.rng);
        world.d.contact(world.now, id(step + 2));
        world.drain();
    }
    let is_ping = |action: &_| matches!(action, DetectorAction::Send { message: Message::Ping { .. }, .. });
    world.log.iter().filter(|(_, action)| is_ping(action)).count()
}

#[test]
fn a_member_that_is_short_of_cpu_measures_few_round_trips() {
    let (far, starved) = (pings_per_minute(false), pings_per_minute(true));
    assert!(far > 300 && starved < 150, "{far} pings with far peers, {starved} when short of CPU");
}
