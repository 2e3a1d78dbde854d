//! Tests the engine with a few members on an in-memory network: which events users get, and when.

mod absent_seeds;
mod acks;
mod alone;
mod batches;
mod blocked;
mod bulk;
mod capacity;
mod clocks;
mod forming;
mod health;
mod histories;
mod holder_writes;
mod joining;
mod large;
mod leaving;
mod locks;
mod meeting;
mod network;
mod profiles;
mod repair;
mod rewritten;
mod small_store;
mod starts;
mod tap;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use network::{World, address};

use super::*;
use crate::shared::budget::Class;
use crate::shared::entry::Version;
use crate::shared::entry::{Entry, ephemeral_ttl_ms};
use crate::shared::member::{Accuser, MemberId, Statement};
use crate::shared::output::{Change, ChangeKind, Healed};
use crate::shared::record::Record;
use crate::shared::wire::{Beat, Framing, HOP_COLD, Header, Message};
use crate::state::store::MergedEntry;
use crate::time::{Stamp, Wall};

fn secs(s: u64) -> Duration {
    Duration::from_secs(s)
}

impl World {
    fn id(&self, host: usize) -> MemberId {
        self.hosts[host].gossip.id()
    }

    /// Delivers a datagram with these messages to the host `to`, as if `sender` had sent it from `from`.
    fn inject(&mut self, to: usize, sender: MemberId, from: SocketAddr, messages: &[Message]) {
        let mut plain = Vec::new();
        wire::begin(&Header::new(wire::label_hash("engine"), sender), &mut plain);
        for message in messages {
            assert!(wire::encode_message(message, &mut plain, Framing::Datagram));
        }
        self.command(to, |g, now| g.handle_datagram(now, from, &plain));
    }

    fn forget_events(&mut self) {
        self.hosts.iter_mut().for_each(|h| h.events.clear());
    }

    /// The host's membership events in order, such as `joined b`.
    fn member_events(&self, host: usize) -> Vec<String> {
        self.hosts[host].events.iter().filter_map(member_event).collect()
    }

    fn changes(&self, host: usize) -> Vec<Change> {
        let changed = |e: &Event| if let Event::StateChanged(c) = e { Some(c.clone()) } else { None };
        self.hosts[host].events.iter().filter_map(changed).collect()
    }

    fn heals(&self, host: usize) -> Vec<Healed> {
        let healed = |e: &Event| if let Event::PartitionHealed(h) = e { Some(h.clone()) } else { None };
        self.hosts[host].events.iter().filter_map(healed).collect()
    }

    fn liveness(&self, host: usize, of: &str) -> Option<Liveness> {
        self.hosts[host].gossip.member(of).map(|m| m.liveness)
    }
}

fn member_event(event: &Event) -> Option<String> {
    let (what, member) = match event {
        Event::MemberJoined(m) => ("joined", m),
        Event::MemberSuspected(m) => ("suspected", m),
        Event::MemberRefuted(m) => ("refuted", m),
        Event::MemberDied(m) => ("died", m),
        Event::MemberLeft(m) => ("left", m),
        Event::MemberUpdated(m) => ("updated", m),
        Event::MemberRevived(m) => ("revived", m),
        Event::MemberForgotten(m) => ("forgotten", m),
        _ => return None,
    };
    Some(format!("{what} {}", member.name()))
}

fn value(text: &str) -> Arc<[u8]> {
    text.as_bytes().into()
}

fn beat(seq: u32, clock: Stamp) -> Message {
    Message::Beat(Beat { seq, clock, settle_secs: 3, once: true, deaf: false, roots: None })
}

fn decoded(plain: &[u8]) -> Vec<Message> {
    let limits = wire::Limits { value_bytes_max: 1 << 20 };
    wire::decode(plain, &limits, Framing::Datagram).unwrap().messages
}

#[test]
fn join_emits_one_event_per_member_and_one_join_ended() {
    let world = World::joined(3);
    for (host, others) in [(0, ["b", "c"]), (1, ["a", "c"]), (2, ["a", "b"])] {
        let mut events = world.member_events(host);
        events.sort();
        assert_eq!(events, others.map(|name| format!("joined {name}")));
    }
    for host in [1, 2] {
        let ended: Vec<&Event> =
            world.hosts[host].events.iter().filter(|e| matches!(e, Event::JoinEnded { .. })).collect();
        assert_eq!(ended, [&Event::JoinEnded { joined: true }]);
    }
    let roots: BTreeSet<[u8; 32]> = world.hosts.iter().map(|h| h.gossip.root()).collect();
    assert_eq!(roots.len(), 1);
}

#[test]
fn watchers_see_set_delete_and_expiry_once_with_the_writers_name() {
    let mut world = World::joined(3);
    let first = world.command(0, |g, now| g.set(now, b"k", value("1"), None)).unwrap();
    world.command(0, |g, now| g.set(now, b"t", value("2"), Some(2_000))).unwrap();
    world.run(secs(1));
    let found = world.hosts[2].gossip.get(world.now_of(2), b"k").unwrap();
    assert_eq!((found.version, &*found.value), (first.version, &b"1"[..]));
    let second = world.command(1, |g, now| g.delete(now, b"k")).unwrap().unwrap();
    assert!(second.version > first.version);
    assert_eq!(world.command(1, |g, now| g.delete(now, b"k")), Ok(None));
    world.run(secs(3));
    for host in 0..3 {
        let kinds: Vec<(ChangeKind, Vec<u8>, Option<Arc<str>>)> =
            world.changes(host).into_iter().map(|c| (c.kind, c.entry.key.to_vec(), c.origin)).collect();
        let by = |name: &str| Some(Arc::from(name));
        let mut first = kinds[..2].to_vec();
        first.sort_by(|a, b| a.1.cmp(&b.1));
        assert_eq!(first[0], (ChangeKind::Set, b"k".to_vec(), by("a")));
        assert_eq!(first[1], (ChangeKind::Set, b"t".to_vec(), by("a")));
        assert_eq!(kinds[2], (ChangeKind::Delete, b"k".to_vec(), by("b")));
        assert_eq!(kinds[3], (ChangeKind::Expire, b"t".to_vec(), by("a")));
        assert_eq!(kinds.len(), 4);
        assert!(world.hosts[host].gossip.is_empty());
    }
}

#[test]
fn expiry_is_not_emitted_after_a_newer_write() {
    let mut world = World::new();
    world.add("a", 0);
    world.command(0, |g, now| g.set(now, b"k", value("1"), Some(1_000))).unwrap();
    // The process was paused. Computing a Merkle root for a peer expires the value before the timer does.
    world.mono = world.mono + secs(5);
    let set_again = |g: &mut Gossip, now: Now| {
        g.store.settled_root(now, now.wall.second().minus(3));
        g.set(now, b"k", value("2"), None)
    };
    world.command(0, set_again).unwrap();
    let kinds: Vec<ChangeKind> = world.changes(0).iter().map(|change| change.kind).collect();
    assert_eq!(kinds, [ChangeKind::Set, ChangeKind::Set]);
}

#[test]
fn ttl_counts_from_the_stamp_on_every_member() {
    let mut world = World::joined(3);
    let written = world.command(0, |g, now| g.set(now, b"t", value("1"), Some(2_500))).unwrap();
    let end_ms = written.version.stamp.wall().0 + 2_500;
    let mut ended = [None; 3];
    while ended.contains(&None) {
        for (host, ended) in ended.iter_mut().enumerate() {
            let now = world.now_of(host);
            let lives = world.hosts[host].gossip.get(now, b"t").is_some();
            if !lives && now.wall.0 >= end_ms - 2_000 && ended.is_none() {
                *ended = Some(now.wall.0);
            }
        }
        world.run(Duration::from_millis(10));
    }
    for ended in ended {
        assert!((end_ms..end_ms + 11).contains(&ended.unwrap()), "{ended:?}, due {end_ms}");
    }
    world.run(secs(4));
    let root = world.hosts[0].gossip.root();
    assert!(world.hosts.iter().all(|h| h.gossip.root() == root));
}

#[test]
fn leave_finishes_sooner_if_all_peers_confirm_it() {
    for (hears, longest) in [(true, 120), (false, 460)] {
        let mut world = World::joined(3);
        if !hears {
            world.cut.insert((0, 2));
        }
        let from = world.mono;
        world.command(0, |g, now| g.leave(now, secs(5)));
        world.run_until(secs(5), |w| w.hosts[0].gossip.has_left());
        let took = world.mono.since(from).as_millis();
        assert!((longest - 30..=longest).contains(&took), "{took} ms, hears: {hears}");
    }
}

#[test]
fn member_that_leaves_is_reported_as_left_and_rejects_commands() {
    let mut world = World::joined(3);
    world.forget_events();
    world.command(2, |g, now| g.leave(now, secs(2)));
    world.command(2, |g, now| g.leave(now, secs(2)));
    assert_eq!(world.command(2, |g, now| g.set(now, b"k", value("1"), None)), Err(CallError::Left));
    assert_eq!(world.command(2, |g, now| g.update_tags(now, Tags::new())), Err(CallError::Left));
    let revision = world.hosts[2].gossip.me().unwrap().profile.revision;
    world.command(2, |g, now| g.update_address(now, address(99)));
    assert_eq!(world.hosts[2].gossip.me().unwrap().profile.revision, revision);
    world.run(secs(2));
    let sent = world.hosts[2].sent;
    world.join(2, 0);
    world.run(secs(30));
    assert_eq!(world.hosts[2].events, [Event::LeaveEnded]);
    assert_eq!(world.hosts[2].sent, sent, "a member that has left sends nothing");
    for host in [0, 1] {
        assert_eq!(world.member_events(host), ["left c"]);
        assert_eq!(world.liveness(host, "c"), Some(Liveness::Left));
        assert_eq!(world.hosts[host].gossip.live_count(), 2);
    }
    world.command(2, |g, now| g.handle_stream_accepted(now, StreamId(1), address(0)));
    let mut buf = Vec::new();
    let now = world.now_of(2);
    world.hosts[2].gossip.handle_stream_accepted(now, StreamId(3), address(0));
    let output = world.hosts[2].gossip.poll_output(now, &mut buf);
    assert_eq!(output, Output::Close { stream: StreamId(3) });
}

#[test]
fn leave_while_alone_or_joining_finishes_immediately_and_stops_the_join() {
    let mut world = World::new();
    world.add("a", 0);
    world.run(secs(3));
    world.command(0, |g, now| g.leave(now, secs(2)));
    assert_eq!(world.hosts[0].events.last(), Some(&Event::LeaveEnded));

    let mut world = World::new();
    world.add("a", 0);
    world.join(0, 9);
    world.run(Duration::from_millis(300));
    assert!(!world.stray.is_empty(), "it was contacting its seed");
    world.command(0, |g, now| g.leave(now, secs(2)));
    assert_eq!(world.hosts[0].events.last(), Some(&Event::LeaveEnded));
    let sent = world.hosts[0].sent;
    world.run(secs(20));
    assert_eq!(world.hosts[0].sent, sent);

    // The member knows its peers but has no entries yet. The leave is announced, and pending join actions are
    // ignored.
    let mut world = World::new();
    world.add("a", 0);
    world.add("b", 0);
    world.run(secs(2));
    world.join(1, 0);
    while world.hosts[1].gossip.live_count() < 2 {
        world.run(Duration::from_millis(1));
    }
    world.command(1, |g, now| g.leave(now, secs(2)));
    world.command(1, |g, now| {
        g.run_join_action(now, crate::membership::join::JoinAction::StartDetector);
        g.run_join_action(now, crate::membership::join::JoinAction::Renew { generation: Generation::MAX });
    });
    assert_eq!(world.hosts[1].gossip.detector.partners().count(), 0);
    assert_eq!(world.hosts[1].gossip.me().unwrap().liveness, Liveness::Left);
    world.run(secs(20));
    assert_eq!(world.liveness(0, "b"), Some(Liveness::Left));
}

#[test]
fn a_false_accusation_is_refuted_with_a_higher_incarnation() {
    let mut world = World::joined(3);
    world.forget_events();
    let (b, c) = (world.id(1), world.id(2));
    let accuser = Accuser::new(c, 9.0);
    let statement = |liveness, incarnation| Statement {
        id: b,
        incarnation: Incarnation(incarnation),
        liveness,
        accusers: vec![accuser],
    };
    world.inject(0, c, address(2), &[Message::Claims(vec![statement(Liveness::Suspect, 0)])]);
    assert_eq!(world.member_events(0), ["suspected b"]);
    world.run(secs(2));
    assert_eq!(world.member_events(0), ["suspected b", "refuted b"]);
    assert_eq!(world.hosts[1].gossip.me().unwrap().incarnation, Incarnation(1));
    assert_eq!(world.hosts[1].gossip.metrics(world.now_of(1)).detector.refuted_self, 1);
    for host in &world.hosts[..3] {
        assert_eq!(host.gossip.member_table.status(b), Some((Incarnation(1), Liveness::Alive)));
    }
    // An outdated statement changes nothing. A statement whose incarnation is far too high is rejected and counted.
    world.forget_events();
    let refused = world.hosts[0].gossip.traffic.dropped_records_refused;
    world.inject(0, c, address(2), &[Message::Claims(vec![statement(Liveness::Suspect, 0)])]);
    world.inject(0, c, address(2), &[Message::Claims(vec![statement(Liveness::Suspect, 70_000)])]);
    world.inject(0, c, address(2), &[Message::Claims(vec![statement(Liveness::Dead, 70_000)])]);
    assert_eq!(world.hosts[0].gossip.traffic.dropped_records_refused, refused + 2);
    world.run(secs(8));
    assert_eq!(world.member_events(0), Vec::<String>::new());
}

#[test]
fn partition_emits_death_revival_and_heal_once_and_in_order_on_both_sides() {
    let mut world = World::joined(4);
    world.cut = [(0, 2), (0, 3), (1, 2), (1, 3)].into();
    world.forget_events();
    world.run(secs(10));
    for i in 0..5u8 {
        world.command(0, |g, now| g.set(now, &[b'x', i], value("left"), None)).unwrap();
        world.command(2, |g, now| g.set(now, &[b'y', i], value("right"), None)).unwrap();
    }
    world.run(secs(20));
    for (host, gone) in [(0, ["c", "d"]), (1, ["c", "d"]), (2, ["a", "b"]), (3, ["a", "b"])] {
        for name in gone {
            let events: Vec<String> =
                world.member_events(host).into_iter().filter(|e| e.ends_with(name)).collect();
            assert_eq!(events, [format!("suspected {name}"), format!("died {name}")]);
        }
        assert_eq!(world.hosts[host].gossip.metrics(world.now_of(host)).gauges.members_dead, 2);
        assert!(gone.iter().all(|n| {
            let id = world.hosts[host].gossip.member(n).unwrap().id();
            !world.hosts[host].gossip.health.clocks.knows(id)
        }));
    }
    world.cut.clear();
    world.forget_events();
    world.run(secs(40));
    let mut received = 0;
    for (host, back) in [(0, ["c", "d"]), (1, ["c", "d"]), (2, ["a", "b"]), (3, ["a", "b"])] {
        let mut events = world.member_events(host);
        events.sort();
        assert_eq!(events, back.map(|name| format!("revived {name}")));
        let heals = world.heals(host);
        assert_eq!(heals.len(), 1, "once per heal");
        assert_eq!(heals[0].members, back.map(Arc::from));
        assert!(heals[0].bytes > 0 && (1_000..30_000).contains(&heals[0].duration_ms), "{heals:?}");
        received += heals[0].keys_received;
        assert_eq!(world.hosts[host].gossip.len(), 10);
        assert_eq!(world.hosts[host].gossip.metrics(world.now_of(host)).detector.revived, 2);
    }
    assert!(received >= 10, "each side got the other's five keys: {received}");
}

#[test]
fn heal_summary_counts_large_records_and_stream_bytes() {
    const LARGE: usize = 50_000;
    let mut world = World::joined(4);
    world.cut = [(0, 2), (0, 3), (1, 2), (1, 3)].into();
    world.run(secs(15));
    for host in [0, 2] {
        let large: Arc<[u8]> = vec![host as u8; LARGE].into();
        world.command(host, |g, now| g.set(now, &[b'k', host as u8], large, None)).unwrap();
    }
    world.run(secs(15));
    world.cut.clear();
    world.run(secs(40));
    let heals: Vec<Healed> = (0..4).flat_map(|host| world.heals(host)).collect();
    assert_eq!(heals.len(), 4);
    let total = |of: fn(&Healed) -> u64| heals.iter().map(of).sum::<u64>();
    // Sessions transfer each value at least once. An announcement to a member that already got the value by
    // rumor transfers nothing.
    let (received, sent) = (total(|h| h.keys_received), total(|h| h.keys_sent));
    assert!((2..=4).contains(&received) && sent >= received, "{heals:?}");
    let bytes = total(|h| h.bytes) as usize;
    assert!(bytes >= 2 * received as usize * LARGE, "both ends count: {heals:?}");
    assert!((0..4).all(|host| world.hosts[host].gossip.len() == 2));
}

#[test]
fn left_member_is_revived_by_a_newer_incarnation_but_not_by_a_late_verdict() {
    let mut world = World::joined(3);
    let c = world.id(2);
    world.hosts[2].up = false;
    world.forget_events();
    let statement = |incarnation, liveness| {
        Message::Claims(vec![Statement::plain(c, Incarnation(incarnation), liveness)])
    };
    world.inject(0, world.id(1), address(1), &[statement(1, Liveness::Left)]);
    world.command(0, |g, now| g.apply_liveness_verdict(now, c, Liveness::Alive, statements::Verdict::Local));
    world.command(0, |g, now| g.apply_liveness_verdict(now, c, Liveness::Dead, statements::Verdict::Local));
    assert_eq!(world.liveness(0, "c"), Some(Liveness::Left));
    world.inject(0, world.id(1), address(1), &[statement(2, Liveness::Left)]);
    world.inject(0, world.id(1), address(1), &[statement(3, Liveness::Alive)]);
    assert_eq!(world.member_events(0), ["left c", "revived c"]);
}

#[test]
fn replaced_instance_is_sent_its_successors_record_once_a_second_and_never_as_dead() {
    let mut world = World::joined(3);
    let (old, clock) = (world.id(2), Stamp::at(world.now_of(0).wall));
    world.hosts[2].up = false;
    world.hosts[2].address = address(50);
    world.run(Duration::from_millis(100));
    world.forget_events();
    let again = world.add("c", 0);
    world.hosts[again].address = address(again);
    world.join(again, 0);
    world.run(secs(6));
    let events = world.member_events(0);
    assert!(events.ends_with(&["died c".into(), "joined c".into()]), "{events:?}");
    let new = world.id(again);
    assert_ne!(old, new);
    let sender_address = address(60);
    for seq in 0..2 {
        world.inject(0, old, sender_address, &[beat(seq, clock)]);
    }
    let answers: Vec<Message> = world
        .stray
        .drain(..)
        .filter(|(to, _)| *to == sender_address)
        .flat_map(|(_, plain)| decoded(&plain))
        .collect();
    let [Message::Record { hop: HOP_COLD, record: Record::Member(record) }] = &answers[..] else {
        panic!("one record, got {answers:?}")
    };
    assert_eq!((record.id(), record.liveness), (new, Liveness::Alive));
    assert_eq!(world.hosts[0].gossip.traffic.dropped_stale_generation, 2);
    // After the successor dies, its record is still sent, but not marked as dead.
    world.hosts[again].up = false;
    world.run(secs(30));
    assert_eq!(world.liveness(0, "c"), Some(Liveness::Dead));
    world.inject(0, old, sender_address, &[beat(3, clock)]);
    let answers: Vec<Message> = world
        .stray
        .drain(..)
        .filter(|(to, _)| *to == sender_address)
        .flat_map(|(_, plain)| decoded(&plain))
        .collect();
    assert!(
        matches!(&answers[..], [Message::Record { record: Record::Member(m), .. }] if m.id() == new),
        "{answers:?}"
    );
}

#[test]
fn malformed_datagrams_and_other_cluster_labels_are_counted_and_ignored() {
    let mut world = World::joined(2);
    world.forget_events();
    let (members, root, sent) =
        (world.hosts[0].gossip.members(), world.hosts[0].gossip.root(), world.hosts[0].sent);
    let before = world.hosts[0].gossip.traffic;
    let b = world.id(1);
    let mut plain = Vec::new();
    wire::begin(&Header::new(wire::label_hash("other"), b), &mut plain);
    let dead = Statement {
        id: b,
        incarnation: Incarnation(0),
        liveness: Liveness::Suspect,
        accusers: vec![Accuser::new(MemberId(7), 1.0)],
    };
    assert!(wire::encode_message(&Message::Claims(vec![dead]), &mut plain, Framing::Datagram));
    world.command(0, |g, now| g.handle_datagram(now, address(1), &plain));
    let label = wire::label_hash("engine").to_le_bytes();
    plain[2..4].copy_from_slice(&label);
    plain.truncate(plain.len() - 1);
    world.command(0, |g, now| g.handle_datagram(now, address(1), &plain));
    world.command(0, |g, now| g.handle_datagram(now, address(1), &[]));
    plain[0] = 99;
    world.command(0, |g, now| g.handle_datagram(now, address(1), &plain));
    let after = world.hosts[0].gossip.traffic;
    assert_eq!(after.dropped_label, before.dropped_label + 1);
    assert_eq!(after.dropped_malformed, before.dropped_malformed + 2);
    assert_eq!(after.dropped_version, before.dropped_version + 1);
    assert_eq!(after.datagrams_received, before.datagrams_received);
    let host = &world.hosts[0];
    assert_eq!((host.gossip.members(), host.gossip.root(), host.sent), (members, root, sent));
    assert!(host.events.is_empty());
}

#[test]
fn member_with_a_duplicate_name_emits_name_conflict_and_stops() {
    let mut world = World::joined(2);
    world.forget_events();
    let other = world.add("a", 0);
    world.join(other, 1);
    world.run(secs(5));
    let conflicts: Vec<MemberId> = world.hosts[other]
        .events
        .iter()
        .filter_map(|e| if let Event::NameConflict { other } = e { Some(other.id()) } else { None })
        .collect();
    assert_eq!(conflicts, [world.id(0)]);
    assert_eq!(world.hosts[other].events.last().map(member_event), Some(None));
    let sent = world.hosts[other].sent;
    assert_eq!(world.command(other, |g, now| g.set(now, b"k", value("1"), None)), Err(CallError::Left));
    world.run(secs(20));
    assert_eq!(world.hosts[other].sent, sent, "it stopped");
    for host in [0, 1] {
        assert_eq!(world.member_events(host), Vec::<String>::new());
        assert_eq!(world.hosts[host].gossip.member("a").unwrap().id(), world.id(0));
    }
}

#[test]
fn new_tags_or_address_emit_one_update_on_every_member() {
    let mut world = World::joined(3);
    world.forget_events();
    let tags: Tags = [("role".to_string(), "db".to_string())].into();
    world.command(1, |g, now| g.update_tags(now, tags.clone())).unwrap();
    let too_long: Tags = [("role".to_string(), "x".repeat(600))].into();
    let refused = world.command(1, |g, now| g.update_tags(now, too_long));
    assert!(matches!(refused, Err(CallError::Tags { .. })));
    world.run(secs(2));
    for host in 0..3 {
        assert_eq!(world.member_events(host), ["updated b"]);
        assert_eq!(world.hosts[host].gossip.member("b").unwrap().profile.tags, tags);
    }
    world.forget_events();
    world.hosts[1].address = address(40);
    world.command(1, |g, now| g.update_address(now, address(40)));
    world.run(secs(20));
    for host in 0..3 {
        assert_eq!(world.member_events(host), ["updated b"]);
        assert_eq!(world.hosts[host].gossip.member("b").unwrap().address(), address(40));
    }
}

#[test]
fn large_value_is_sent_over_a_stream_and_no_datagram_exceeds_the_mtu() {
    let mut world = World::joined(3);
    let large: Arc<[u8]> = vec![7u8; 200_000].into();
    world.command(0, |g, now| g.set(now, b"large", large.clone(), None)).unwrap();
    world.run(secs(10));
    for host in 0..3 {
        let found = world.hosts[host].gossip.get(world.now_of(host), b"large");
        assert_eq!(found.map(|e: Arc<Entry>| e.value.clone()), Some(large.clone()));
        assert!(world.hosts[host].longest + 24 <= 1_400);
    }
    let frames: u64 = world.hosts.iter().map(|h| h.gossip.traffic.frames_sent).sum();
    let bytes: u64 = world.hosts.iter().map(|h| h.gossip.traffic.frame_bytes_sent).sum();
    assert!(frames >= 4 && bytes >= 400_000, "{frames} frames, {bytes} bytes");
    assert!(world.hosts.iter().all(|h| h.gossip.traffic.dropped_overload == 0));
}

#[test]
fn renewal_of_a_stored_old_ephemeral_value_is_accepted_from_any_sender() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::joined(2);
    let (writer, unknown_sender) = (world.id(1), MemberId(99));
    world.command(0, |g, now| {
        let written = Stamp::at(Wall(now.wall.0 - 13 * HOUR_MS));
        let version = |key: &str, later: u64, hours: u64| {
            let version = Version { stamp: Stamp(written.0 + later), writer };
            let ttl_ms = Some(ephemeral_ttl_ms(hours * HOUR_MS));
            Arc::new(Entry { key: value(key), value: value("v"), version, tombstone: false, ttl_ms })
        };
        g.expect_writer(writer);
        assert!(matches!(g.store.merge(now, &version("held", 0, 24)), MergedEntry::Accepted { .. }));
        let mut accepts =
            |entry| g.handle_record(now, unknown_sender, &Record::Entry(entry), records::Source::Quiet);
        assert!(!accepts(version("other", 1, 37)), "it may have been deleted long ago");
        assert!(accepts(version("held", 1, 37)));
    });
}

#[test]
fn own_ephemeral_values_are_restored_after_a_new_id_as_soon_as_they_fit() {
    let mut config = network::config();
    config.limits.store_bytes_max = 1_024;
    let mut world = World::new();
    let a = world.add_with(config, "a", Tags::new(), 0);
    let held = |world: &World| {
        let has = |key: &str| world.hosts[a].gossip.get(world.now_of(a), key.as_bytes()).is_some();
        ["big", "deleted", "small"].map(has)
    };
    world.command(a, |g, now| {
        for (key, bytes) in [("big", 60), ("deleted", 2), ("small", 2)] {
            g.set_ephemeral(now, key.as_bytes(), value(&"x".repeat(bytes))).unwrap();
        }
        g.queue_ephemerals_for_rewrite();
        g.store = Store::new(&g.config, g.hasher().clone());
        g.store.set_own_id(g.member_table.my_id());
        g.set(now, b"other", value(&"x".repeat(1_004)), None).unwrap();
        assert_eq!(g.delete(now, b"deleted").unwrap(), None);
    });
    world.run(secs(10));
    assert_eq!(held(&world), [false, false, true]);
    assert!(!world.hosts[a].gossip.store.is_full(), "other values still fit");
    world.command(a, |g, now| g.set(now, b"other", value(""), None)).unwrap();
    world.run(secs(3));
    assert_eq!(held(&world), [true, false, true]);
}

#[test]
fn wrong_clock_emits_clock_off_once_and_is_named_by_all_members() {
    let mut world = World::new();
    world.add("a", 0);
    for (name, ahead_ms) in [("b", 0), ("c", 20_000)] {
        let host = world.add(name, ahead_ms);
        world.join(host, 0);
    }
    world.run(secs(30));
    let off = |host: usize| -> Vec<i64> {
        let events = world.hosts[host].events.iter();
        events.filter_map(|e| if let Event::ClockOff { off_ms } = e { Some(*off_ms) } else { None }).collect()
    };
    assert!(matches!(off(2)[..], [ms] if (19_900..=20_100).contains(&ms)), "{:?}", off(2));
    assert_eq!((off(0).len(), off(1).len()), (0, 0), "they are in the majority");
    let wrong_clocks = |host: usize| world.hosts[host].gossip.health_signals(world.now_of(host)).clocks;
    assert!(matches!(wrong_clocks(0)[..], [(ClockOff::Member(id, 19_900..=20_100), _)] if id == world.id(2)));
    assert!(matches!(wrong_clocks(1)[..], [(ClockOff::Member(id, 19_900..=20_100), _)] if id == world.id(2)));
    assert!(matches!(wrong_clocks(2)[..], [(ClockOff::Own(19_900..=20_100), None)]));
}

#[test]
fn host_is_late_after_a_missed_deadline_but_not_for_a_pending_write() {
    let mut world = World::joined(2);
    world.run(secs(30));
    let now = world.now_of(0);
    let gossip = &mut world.hosts[0].gossip;
    gossip.set(now, b"k", value("v"), None).unwrap();
    assert_eq!(gossip.health_signals(now).late, Duration::ZERO);
    assert!(gossip.health_signals(Now { mono: now.mono + secs(15), ..now }).late > secs(10));
}

#[test]
fn clock_a_day_off_is_reported_on_both_sides_and_blocks_the_join_until_corrected() {
    const DAY_MS: u64 = 25 * 3_600_000;
    for (right, wrong) in [(0, DAY_MS), (DAY_MS, 0)] {
        let mut world = World::new();
        for name in ["a", "b"] {
            let host = world.add(name, right);
            world.join(host, 0);
        }
        world.command(0, |g, now| g.set(now, b"k", value("v"), None)).unwrap();
        let c = world.add("c", wrong);
        world.join(c, 0);
        world.run(secs(120));
        let signals =
            |world: &World, host: usize| world.hosts[host].gossip.health_signals(world.now_of(host));
        let off_ms = wrong as i64 - right as i64;
        for (host, name, at, off_ms) in [(0, "c", c, -off_ms), (c, "a", 0, off_ms)] {
            let signals = signals(&world, host);
            assert!(
                matches!(&signals.clocks[..], [(ClockOff::Far(reported_name, from, ms), _)]
                    if &**reported_name == name && *from == address(at) && ms.abs_diff(off_ms) < 100),
                "{:?}",
                signals.clocks
            );
            assert_eq!(signals.silent_seeds, [], "the clock is the cause, and no closed port");
        }
        assert!(!signals(&world, c).joined);
        assert_eq!(world.hosts[0].gossip.live_count(), 2);
        // The member sent an INQUIRY over a stream before its first datagram arrived.
        world.command(0, |g, now| g.handle_inquiry(now, StreamId(1), "c".into(), address(c)));
        assert_eq!(signals(&world, 0).no_datagram, []);

        world.hosts[c].ahead_ms = right;
        world.run_until(secs(20), |w| {
            w.hosts.iter().all(|h| h.gossip.live_count() == 3 && h.gossip.is_ready())
        });
        assert!(world.hosts[c].gossip.get(world.now_of(c), b"k").is_some());
        world.run(secs(5));
        for host in 0..3 {
            assert_eq!(signals(&world, host).clocks, []);
        }
    }
}

#[test]
fn members_that_start_together_become_ready_despite_clock_offsets() {
    for ahead in [secs(0), secs(60), secs(600), secs(7_200)] {
        let mut world = World::new();
        let ms = ahead.as_millis() as u64;
        let hosts = [world.add("a", 0), world.add("b", ms), world.add("c", ms / 2)];
        for host in hosts {
            world.join(host, (host + 1) % 3);
        }
        world.run_until(secs(40), |w| w.hosts.iter().all(|h| h.gossip.is_ready()));
    }
}

#[test]
fn join_at_members_max_is_reported_and_succeeds_after_a_member_leaves() {
    let mut world = World::new();
    let mut config = network::config();
    config.limits.members_max = 2;
    for name in ["a", "b", "c"] {
        let host = world.add_with(config.clone(), name, Tags::new(), 0);
        world.join(host, 0);
        world.run(secs(5));
    }
    world.run(secs(60));
    let signals = |world: &World, host: usize| world.hosts[host].gossip.health_signals(world.now_of(host));
    assert_eq!(signals(&world, 0).refused_as_full, [(Some("c".into()), address(2))]);
    assert_eq!(signals(&world, 2).refused_as_full, [(None, address(0))]);
    assert_eq!(signals(&world, 2).silent_seeds, [], "the seed does answer");
    assert!(!signals(&world, 2).joined, "it must not start its own cluster");

    world.command(1, |g, now| g.leave(now, secs(1)));
    world.run_until(secs(120), |w| w.hosts[2].gossip.live_count() == 2);
    world.run(secs(5));
    assert_eq!((signals(&world, 0).refused_as_full, signals(&world, 2).refused_as_full), (vec![], vec![]));
}

#[test]
fn outbox_packs_messages_by_address_in_order_and_counts_unsendable_ones() {
    let mut world = World::joined(2);
    let now = world.now_of(0);
    let g = &mut world.hosts[0].gossip;
    let count = 3_000u32;
    for seq in 0..count {
        g.post_to(address(80 + seq as usize % 2), Message::Ping { seq, origin: None }, Class::Detector);
    }
    g.audit().unwrap();
    let before = g.traffic;
    let mut dead = g.member("b").unwrap();
    dead.liveness = Liveness::Dead;
    g.post_to(address(82), Message::member(0, dead), Class::Detector);
    let mut buf = Vec::new();
    let mut received_by: BTreeMap<SocketAddr, Vec<u32>> = BTreeMap::new();
    let mut datagrams = 0;
    while let Output::Transmit { to } = g.poll_output(now, &mut buf) {
        datagrams += 1;
        assert!(buf.len() <= 1_400 - 24);
        let seqs = decoded(&buf).into_iter().filter_map(|m| match m {
            Message::Ping { seq, .. } => Some(seq),
            _ => None,
        });
        received_by.entry(to).or_default().extend(seqs);
    }
    let of = |odd: u32| (0..count).filter(|seq| seq % 2 == odd).collect::<Vec<u32>>();
    assert_eq!(received_by.get(&address(80)), Some(&of(0)));
    assert_eq!(received_by.get(&address(81)), Some(&of(1)));
    assert_eq!(received_by.len(), 2, "no empty datagram for an unsendable message");
    let least = 2 * (count as usize / 2 * 7).div_ceil(1_400 - 24 - 12);
    assert!(datagrams <= least + 2, "{datagrams} datagrams, {least} would do");
    assert_eq!(g.traffic.dropped_overload, before.dropped_overload + 1);
    g.audit().unwrap();
}

#[test]
fn a_last_row_counts_only_for_its_complete_receiver_and_for_no_value_that_expired_early() {
    const DAY_MS: u64 = 86_400_000;
    for flaw in ["none", "other process", "rejected entries", "early expiry"] {
        World::joined(1).command(0, |g, now| {
            let version = Version { stamp: Stamp::at(Wall(now.wall.0 - DAY_MS)), writer: MemberId(9) };
            let entry = Entry {
                key: value("k"),
                value: value(""),
                version,
                tombstone: false,
                ttl_ms: Some(2 * DAY_MS),
            };
            let member = if flaw == "other process" { MemberId(8) } else { g.member_table.my_id() };
            let expired = Wall(now.wall.0 + u64::from(flaw == "early expiry") * DAY_MS).second();
            if flaw == "rejected entries" {
                g.health.capacity.record_missing_entry(now);
            }
            g.handle_covered(now, member, expired, &[(version.writer, version.stamp)]);
            assert_eq!(g.store.coverage.proves_delete(now.wall, 7, &entry), flaw == "none", "{flaw}");
        });
    }
}
