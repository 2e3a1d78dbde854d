//! Comparisons of histories (`S7`) and entries (`J1`) with a peer that is in a short-lived state. Some tests
//! prolong that state by rewriting the peer's messages.

#![allow(clippy::unwrap_used, reason = "a failed step must fail its test")]

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::{MERGES_HISTORIES, MemberId};
use hearsay_proto::wire::{self, Framing, Limits, Message};

use crate::histories::deletes::LIFETIME;
use crate::network::BRIDGE;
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
fn a_loser_beside_older_members_downloads_nothing_from_its_own_side() {
    let mut world = world(5);
    (0..5).for_each(|host| world.start(host, &[]));
    (0..3).for_each(|host| _ = world.command(host, |g, _| g.remove_capabilities(MERGES_HISTORIES)));
    (1..5).for_each(|host| world.join(host, 0));
    world.write(0, "deleted", [1]);
    world.run(SECOND * 20);
    world.network.partition(|host| u32::from(host > 2));
    world.command(0, |g, now| g.delete(now, b"deleted").unwrap());
    world.run(LIFETIME * 5 / 4);
    let (loser, until) = (id(&world, 3), world.now + SECOND * 30);
    world.network.partition(|host| [0, 0, 0, BRIDGE, 1][host]);
    world.join(3, 0);
    while id(&world, 3) == loser {
        assert!(world.step(until), "member 3 has lost no conflict");
    }
    // Only member 4, which still has the value, could answer the download.
    world.network.partition(|host| u32::from(host > 2));
    let retries = |world: &World| world.gossip(3).unwrap().metrics(world.clock(3)).join.pulls_repeated;
    let before = retries(&world);
    world.run(SECOND * 4);
    assert_eq!([3, 4].map(|host| world.get(host, "deleted").is_some()), [false, true]);
    assert!(retries(&world) >= before + 3, "the download has not run out of winners");
    world.network.heal();
    assert!(world.run_until(SECOND * 90, SECOND, World::is_whole).is_some());
    assert!(world.get(0, "deleted").is_none());
}

/// Peers may count the previous ID as synchronized with the entries that the loser has dropped.
#[test]
fn a_member_that_loses_while_it_joins_older_members_takes_a_new_id() {
    let mut world = world(3);
    world.add_disks(SECOND / 100);
    (0..3).for_each(|host| world.start(host, &[]));
    (0..2).for_each(|host| _ = world.command(host, |g, _| g.remove_capabilities(MERGES_HISTORIES)));
    (1..3).for_each(|host| world.join(host, 0));
    // The download of these values outlasts the comparison of the histories.
    (0..40).for_each(|n| world.write(0, &n.to_string(), [1; 20_000]));
    world.write(0, "deleted", [1]);
    world.run(SECOND * 20);
    world.network.partition(|host| u32::from(host == 2));
    world.command(0, |g, now| g.delete(now, b"deleted").unwrap());
    world.run(LIFETIME * 5 / 4);
    world.crash(2);
    world.network.heal();
    (0..2).for_each(|host| world.network.limit_uplink(host, 500_000.0));
    world.start(2, &[0]);
    let (loser, until) = (id(&world, 2), world.now + SECOND * 10);
    while world.get(2, "deleted").is_some() {
        assert!(world.gossip(2).unwrap().is_joining() && world.step(until), "no conflict during the join");
    }
    assert_ne!(id(&world, 2), loser);
    assert!(world.run_until(SECOND * 30, SECOND, World::is_whole).is_some());
    assert_eq!((world.gossip(2).unwrap().len(), world.lacking("deleted")), (40, 3));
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
