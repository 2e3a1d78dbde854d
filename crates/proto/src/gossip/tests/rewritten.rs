//! Tests keys that are overwritten many times a second.

use std::time::Duration;

use super::{World, value};

/// The message kind of WANT in `wire/message.rs`.
const WANT: u8 = 9;

#[test]
fn no_want_is_sent_for_versions_that_were_overwritten_immediately() {
    let mut world = World::joined(5);
    let wants_sent = |world: &World| world.kinds.get(&WANT).copied().unwrap_or(0);
    let before = wants_sent(&world);
    for number in 0..150 {
        world.command(0, |g, now| g.set(now, b"k", value(&number.to_string()), None)).unwrap();
        world.run(Duration::from_millis(20));
    }
    world.run(Duration::from_secs(3));
    assert_eq!(wants_sent(&world), before);
    for host in 0..5 {
        let found = world.hosts[host].gossip.get(world.now_of(host), b"k").unwrap();
        assert_eq!(&*found.value, b"149");
    }
}
