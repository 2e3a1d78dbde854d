//! Comparisons of histories (`S7`) and entries (`J1`) with a peer that is in a short-lived state. Some tests
//! prolong that state by rewriting the peer's messages.

#![allow(clippy::unwrap_used, reason = "a failed step must fail its test")]

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::MemberId;
use hearsay_proto::wire::{self, Framing, Limits, Message};

use crate::histories::deletes::LIFETIME;
use crate::world::{Way, World};

const SECOND: Duration = Duration::from_secs(1);

fn world(hosts: usize) -> World {
    World::new(1, hosts, Config { tombstone_lifetime: LIFETIME, ..Config::lan() })
}

fn id(world: &World, host: usize) -> MemberId {
    world.gossip(host).unwrap().id()
}

/// Lets `edit` change each message, given its sender. Returns what `edit` has returned so far.
fn intercept<T: 'static>(
    world: &mut World,
    edit: impl Fn(MemberId, &mut Message) -> Option<T> + 'static,
) -> Rc<RefCell<Vec<T>>> {
    let seen = Rc::new(RefCell::new(Vec::new()));
    let sink = Rc::clone(&seen);
    world.meddler = Some(Box::new(move |way, bytes| {
        let framing = if way == Way::Datagram { Framing::Datagram } else { Framing::Frame };
        let decoded = wire::decode(bytes, &Limits { value_bytes_max: 1 << 20 }, framing).unwrap();
        wire::begin(&decoded.header, bytes);
        for mut message in decoded.messages {
            sink.borrow_mut().extend(edit(decoded.header.sender, &mut message));
            assert!(wire::encode_message(&message, bytes, framing));
        }
    }));
    seen
}

#[test]
fn the_empty_history_of_a_downloading_peer_admits_no_old_entries() {
    for is_empty in [true, false] {
        let mut world = world(2);
        (0..2).for_each(|host| world.start(host, &[]));
        (0..2).for_each(|host| world.write(host, &format!("old/{host}"), [1]));
        world.run(LIFETIME);
        let peer = id(&world, 1);
        let rewritten = intercept(&mut world, move |from, message| match message {
            Message::History { table, .. } if from == peer => {
                let now = table.iter().map(|(_, at)| *at).max()?;
                *table = vec![(peer, now.minus(u32::from(!is_empty))), (peer, now), (peer, now)];
                Some(())
            }
            _ => None,
        });
        world.join(1, 0);
        world.run(SECOND * 30);
        assert!(!rewritten.borrow().is_empty());
        assert_eq!(world.get(0, "old/1").is_none(), is_empty);
    }
}

/// The peer may have crashed before it saved a merge, and then knows no other process that both have matched.
#[test]
fn the_history_for_a_peer_that_restarts_from_disk_lists_its_previous_process() {
    for has_disks in [true, false] {
        let mut world = world(2);
        if has_disks {
            world.add_disks(SECOND / 100);
        }
        world.start_whole(2);
        world.write(0, "old", [1]);
        world.run(LIFETIME);
        let (survivor, previous) = (id(&world, 0), id(&world, 1));
        let lists_previous = intercept(&mut world, move |from, message| match message {
            Message::History { table, .. } if from == survivor => {
                Some(table.iter().any(|(id, _)| *id == previous))
            }
            _ => None,
        });
        world.crash(1);
        world.start(1, &[0]);
        world.run(SECOND * 10);
        assert_eq!(lists_previous.borrow().first(), Some(&has_disks));
    }
}

#[test]
fn a_cold_start_waits_for_a_peer_that_answers_but_cannot_compare_yet() {
    let mut world = World::new(1, 3, Config::lan());
    world.checker.audit_every_steps(10_000);
    world.add_disks(SECOND / 200);
    world.start_whole(3);
    // With this many keys, a restarted member compares its entries instead of downloading them.
    (0..1_200).for_each(|n| world.write(0, &n.to_string(), [0]));
    world.run(SECOND * 15);
    (1..3).for_each(|host| world.crash(host));
    world.write(0, "last", [0]);
    world.run(SECOND);
    world.crash(0);
    let address = world.address(0);
    let involves_peer =
        world.collect_sent(move |last: &mut bool, sent| *last = sent.from == 0 || sent.to == address);
    let withheld = intercept(&mut world, move |_, message| match message {
        Message::Beat(beat) if *involves_peer.borrow() => beat.roots.take(),
        _ => None,
    });
    (0..3).for_each(|host| world.start(host, &[0, 1, 2]));
    let states = |world: &World| {
        [1, 2].map(|host| (world.gossip(host).unwrap().is_ready(), world.get(host, "last").is_some()))
    };
    // Without a sign of other entries, a cold start finishes after 8 s.
    world.run(SECOND * 20);
    assert!(!withheld.borrow().is_empty());
    assert_eq!(states(&world), [(false, false); 2]);
    world.meddler = None;
    world.run(SECOND * 20);
    assert_eq!(states(&world), [(true, true); 2]);
}
