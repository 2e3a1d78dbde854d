//! Who gets a broadcast to which only a few members of a large cluster subscribe, and what that costs.

use std::time::Duration;

use hearsay_proto::Config;

use crate::table::Row;
use crate::world::World;

/// Broadcasts that are measured.
const BROADCASTS: usize = 50;
const PAYLOAD_BYTES: usize = 1_000;

/// One member broadcasts every 20 ms to a topic of `subscribers` others. With `everywhere`, the interest of
/// members is ignored.
pub fn spread(seed: u64, members: usize, subscribers: usize, topics_each: usize, everywhere: bool) -> Row {
    let mut world = World::new(seed, members, Config::lan());
    world.interest = !everywhere;
    world.start_whole(members);
    for host in 0..members {
        for topic in 0..topics_each {
            world.lock_messenger(host, |messenger, now| {
                messenger.subscribe(now, &format!("user {host} {topic}")).is_ok()
            });
        }
    }
    let subscribed: Vec<usize> = (1..=subscribers).map(|nth| nth * (members - 1) / subscribers).collect();
    for host in &subscribed {
        world.subscribe(*host, "room");
    }
    world.run(Duration::from_secs(1));
    let payload = [7; PAYLOAD_BYTES];
    // The first broadcasts open the streams, over which members say what they subscribe to.
    for _ in 0..5 {
        world.publish(0, "room", &payload);
        world.run(Duration::from_secs(1));
    }
    let figures = |world: &World| {
        let all = (0..members).filter_map(|host| world.messenger(host)).map(|messenger| messenger.metrics());
        all.fold((0, 0), |(chunks, bytes), m| (chunks + m.chunks_received, bytes + m.bytes_sent))
    };
    let (before, heard) = (figures(&world), world.message_events.len());
    for _ in 0..BROADCASTS {
        world.publish(0, "room", &payload);
        world.run(Duration::from_millis(20));
    }
    world.run(Duration::from_secs(3));
    let after = figures(&world);
    let (delivered, due) = (world.message_events.len() - heard, BROADCASTS * subscribers);
    let what = if everywhere { "broadcast to everybody" } else { "broadcast by topic" };
    Row::new(what, members, format!("{subscribers} subscribers, {topics_each} other topics at each member"))
        .none("not delivered", due - delivered)
        .shown("members that receive one", (after.0 - before.0) as f64 / BROADCASTS as f64)
        .shown("bytes for one of 1,000 B", (after.1 - before.1) as f64 / BROADCASTS as f64)
}
