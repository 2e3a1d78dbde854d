//! Tests how a leaving member answers statements about itself (`D13`).

use super::{World, address, secs};
use crate::shared::member::{Accuser, Liveness, Statement};
use crate::shared::messenger_interface::ToEngine;
use crate::shared::wire::Message;

/// Three members, of which `c` leaves. It cannot announce that yet, because a peer lacks its broadcasts.
fn slow_leave() -> World {
    let mut world = World::joined(3);
    world.forget_events();
    world.command(2, |g, now| {
        g.handle_messenger(now, ToEngine::Draining(true));
        g.leave(now, secs(120));
    });
    world
}

fn announce(world: &mut World) {
    world.command(2, |g, now| g.handle_messenger(now, ToEngine::Draining(false)));
}

/// Tells `to` that `b` suspects `c` at its current incarnation.
fn suspect(world: &mut World, to: usize) {
    let (accused, accuser) = (world.hosts[2].gossip.me().unwrap(), world.id(1));
    let plain = Statement::plain(accused.id(), accused.incarnation, Liveness::Suspect);
    let statement = Statement { accusers: vec![Accuser::new(accuser, 9.0)], ..plain };
    world.inject(to, accuser, address(1), &[Message::Claims(vec![statement])]);
}

#[test]
fn a_member_refutes_a_suspicion_until_it_announces_its_leave() {
    let mut world = slow_leave();
    suspect(&mut world, 0);
    world.run(secs(20));
    announce(&mut world);
    world.run(secs(2));
    assert_eq!(world.member_events(0), ["suspected c", "refuted c", "left c"]);
}

#[test]
fn a_member_refutes_its_death_until_it_announces_its_leave() {
    let mut world = slow_leave();
    world.isolate(2);
    world.run_until(secs(30), |w| w.liveness(0, "c") == Some(Liveness::Dead));
    world.cut.clear();
    world.run_until(secs(20), |w| w.liveness(0, "c") == Some(Liveness::Alive));
    announce(&mut world);
    world.run(secs(2));
    assert_eq!(world.member_events(0), ["suspected c", "died c", "revived c", "left c"]);
}

#[test]
fn a_member_refutes_nothing_after_it_has_announced_its_leave() {
    let mut world = slow_leave();
    world.command(2, |g, now| g.handle_messenger(now, ToEngine::Busy(true)));
    announce(&mut world);
    world.run(secs(2));
    let before = world.hosts[2].gossip.me().unwrap();
    suspect(&mut world, 2);
    world.run(secs(10));
    assert!(!world.hosts[2].gossip.has_left());
    assert_eq!(world.hosts[2].gossip.me().unwrap().incarnation, before.incarnation);
    assert_eq!(world.member_events(0), ["left c"]);
}
