//! Tests that every table of the relay tree is bounded, and behaves safely when full.

use std::sync::Arc;

use super::in_flight::{IN_FLIGHT_MAX, SentDatagram};
use super::peers::{PEERS_MAX, QUEUED_IDS_MAX, QUEUED_RECORDS_MAX, RelayPeers};
use super::records::{ReceiverTask, RecordCopy, RelayRecord};
use super::tests::{entry, ids, member_table};
use super::*;

const WRITER: MemberId = MemberId(3);

fn id(tag: u32) -> RumorId {
    RumorId { bucket: 1, tag }
}

fn relayed(tag: u32) -> Arc<RelayRecord> {
    Arc::new(RelayRecord::new(entry("key", 1, WRITER), id(tag), false, Mono(0)))
}

fn keep(tag: u32) -> RecordCopy {
    RecordCopy::new(&relayed(tag), ReceiverTask::Store)
}

/// One member of a cluster of ten. It sends only when a test polls it.
struct TestMember {
    relay: Relay,
    members: Vec<MemberId>,
    member_table: MemberTable,
    budget: Budget,
    rng: Rng,
}

impl TestMember {
    fn new(config: &Config) -> TestMember {
        let members = ids(10, 4);
        TestMember {
            relay: Relay::new(config),
            member_table: member_table(&members),
            members,
            budget: Budget::new(config.datagram_rate(), Mono(0)),
            rng: Rng::from_number(1),
        }
    }

    fn poll(&mut self, now: Mono) -> Option<Datagram> {
        self.poll_with(now, Mono(0))
    }

    /// Whether the oldest pending ID may be sent to `to` at the time `ms`.
    fn may_send_id(&self, to: MemberId, ms: u64) -> bool {
        let (me, round_trip) = (self.members[0], Duration::from_millis(1));
        let member_table = &self.member_table;
        let context = RelayContext {
            me,
            member_table,
            is_replaced: &|_, _, _| false,
            round_trip,
            own_records_from: Mono(0),
        };
        self.relay.may_send_oldest_id(Mono(ms * 1_000_000), &context, to)
    }

    fn poll_with(&mut self, now: Mono, own_records_from: Mono) -> Option<Datagram> {
        let (me, round_trip) = (self.members[0], Duration::from_millis(1));
        let context = RelayContext {
            me,
            member_table: &self.member_table,
            is_replaced: &|_, _, _| false,
            round_trip,
            own_records_from,
        };
        self.relay.poll_datagram(now, &context, &mut self.budget, &mut self.rng)
    }
}

#[test]
fn put_entry_rejects_new_keys_when_the_queue_is_full() {
    let mut config = Config::lan();
    config.limits.unflushed_max = 8;
    let mut relay = Relay::new(&config);
    let mut put = |key: u32| relay.put_entry(Mono(0), entry(&format!("{key}"), 1, WRITER), id(key));
    assert!((0..8).all(&mut put) && !put(8));
    assert!(put(3), "a queued key can be overwritten");
    assert_eq!((relay.metrics.unflushed_dropped, relay.waiting()), (1, 8));
}

#[test]
fn queued_copies_are_limited_across_all_peers() {
    let mut peers = RelayPeers::default();
    let mut push = |tag| peers.push(Mono(0), MemberId(u64::from(tag % 7)), keep(tag), Duration::ZERO);
    assert!((0..QUEUED_RECORDS_MAX as u32).all(&mut push) && !push(0));
    assert_eq!(peers.copies, QUEUED_RECORDS_MAX);
    peers.forget_records(MemberId(1));
    assert!(peers.push(Mono(0), MemberId(2), keep(0), Duration::ZERO));
    peers.audit().unwrap();
}

#[test]
fn full_peer_table_evicts_the_longest_idle_peer() {
    let mut peers = RelayPeers::default();
    for number in 0..PEERS_MAX as u64 {
        assert!(peers.get_or_add(Mono(number), MemberId(number)).is_some());
    }
    // The first peer is busy, so the second is evicted.
    assert!(peers.push(Mono(0), MemberId(0), keep(1), Duration::ZERO));
    assert!(peers.get_or_add(Mono(5_000), MemberId(5_000)).is_some());
    assert!(peers.get(MemberId(0)).is_some() && peers.get(MemberId(1)).is_none());
    for number in 2..PEERS_MAX as u64 {
        peers.push(Mono(0), MemberId(number), keep(1), Duration::ZERO);
    }
    peers.push(Mono(0), MemberId(5_000), keep(1), Duration::ZERO);
    assert!(!peers.push(Mono(0), MemberId(6_000), keep(1), Duration::ZERO), "none is idle");
    assert_eq!(peers.len(), PEERS_MAX);
    peers.audit().unwrap();
}

#[test]
fn records_wait_while_too_many_datagrams_are_in_flight() {
    let mut site = TestMember::new(&Config::lan());
    let other = site.members[1];
    let wait = Duration::from_secs(5);
    for _ in 0..IN_FLIGHT_MAX {
        let number = site.relay.in_flight.next_unused_number();
        let sent = SentDatagram { to: other, sent_at: Mono(0), copies: Vec::new(), ids: Vec::new() };
        site.relay.in_flight.insert(number, wait, sent);
    }
    assert!(site.relay.put_entry(Mono(1), entry("key", 1, site.members[0]), id(1)));
    assert_eq!(site.poll(Mono(1)), None);
    // After a second the record's ID is due too, and is blocked as well.
    let next = site.relay.deadline(Mono(0));
    assert_eq!(site.poll(next), None);
    let due = site.relay.deadline(Mono(0));
    assert_eq!(due, Mono(0) + wait, "no earlier wake-up is scheduled");
    assert!(site.poll(due).is_some());
    site.relay.audit().unwrap();
}

#[test]
fn local_writes_wait_until_the_member_list_has_arrived() {
    let mut site = TestMember::new(&Config::lan());
    assert!(site.relay.put_entry(Mono(1), entry("key", 1, site.members[0]), id(1)));
    let list_comes = Mono(0) + Duration::from_millis(300);
    assert_eq!(site.poll_with(Mono(1), list_comes), None);
    assert_eq!(site.relay.deadline(list_comes), list_comes, "the host is not kept busy");
    assert_eq!(site.relay.deadline(Mono(0)), Mono(0));
    let to: Vec<MemberId> = std::iter::from_fn(|| site.poll(Mono(2))).map(|datagram| datagram.to).collect();
    assert!(to.len() > 2, "then it goes to all blocks: {to:?}");
}

#[test]
fn joining_members_are_announced_together() {
    let mut site = TestMember::new(&Config::lan());
    let put = |site: &mut TestMember, at, tag| {
        let writer = site.members[5];
        site.relay.put_joining_member(Mono(at), entry(&format!("{tag}"), 1, writer), id(tag))
    };
    put(&mut site, 1, 1);
    let first: Vec<Datagram> = std::iter::from_fn(|| site.poll(Mono(1))).collect();
    for datagram in &first {
        let Some(Message::Relay { number, .. }) = datagram.messages.first() else { panic!("{datagram:?}") };
        site.relay.handle_relayed(Mono(2), datagram.to, false, &[*number]);
    }
    (2..6).for_each(|tag| put(&mut site, 2, tag));
    assert_eq!(site.poll(Mono(2)), None);
    let due = site.relay.deadline(Mono(0));
    assert!(due > Mono(2) && due <= Mono(1) + JOIN_ANNOUNCE_INTERVAL, "{due:?}");
    let records = |datagram: &Datagram| {
        datagram.messages.iter().filter(|m| matches!(m, Message::Record { .. })).count()
    };
    let sent: Vec<usize> = std::iter::from_fn(|| site.poll(due)).map(|datagram| records(&datagram)).collect();
    assert_eq!(sent, vec![4; first.len()], "as many datagrams as for one");
}

#[test]
fn spans_pending_ids_and_the_forward_queue_are_bounded() {
    let mut site = TestMember::new(&Config::lan());
    let span = Some(Span { first: 1, last: 9 });
    let count = REMEMBERED_SPANS_MAX.max(PENDING_IDS_MAX).max(FORWARD_QUEUE_MAX) as u32 + 10;
    for tag in 0..count {
        site.relay.handle_record(Mono(0), entry("key", 1, WRITER), id(tag), span, true);
    }
    site.relay.audit().unwrap();
    assert!(!site.relay.spans.contains_key(&id(0)) && site.relay.spans.contains_key(&id(count - 1)));
    assert_eq!(
        site.relay.pending_ids.front().map(|pending| pending.2),
        Some(id(count - PENDING_IDS_MAX as u32))
    );
    assert_eq!(site.relay.metrics.hot_dropped, u64::from(count) - FORWARD_QUEUE_MAX as u64);
}

#[test]
fn queued_ids_and_acknowledgements_are_limited_per_peer() {
    let mut site = TestMember::new(&Config::lan());
    let next = site.members[1];
    let peer = site.relay.peers.get_or_add(Mono(0), next).unwrap();
    (0..5_000).for_each(|number| peer.acknowledge(number, false));
    assert_eq!(peer.queues().acks[0].len(), 1_024);
    site.relay.peers.schedule(next, Mono(0));
    for tag in 0..2 * QUEUED_IDS_MAX as u32 {
        site.relay.queue_id(Mono(0), Tree::Entries, id(tag));
    }
    // The IDs move to the successor's queue once they are a second old.
    let later = Mono(0) + Duration::from_secs(2);
    site.poll(later);
    let (members, peers) = (&site.members, &mut site.relay.peers);
    let waiting = |id: &MemberId| peers.get_mut(*id).map_or(0, |n| n.queues().ids.len());
    let max = members.iter().map(waiting).max();
    assert!(max.is_some_and(|ids| ids > QUEUED_IDS_MAX / 2 && ids <= QUEUED_IDS_MAX), "{max:?}");
    site.relay.audit().unwrap();
}

#[test]
fn ids_for_a_slow_peer_are_delayed_unless_too_many_are_pending() {
    let mut site = TestMember::new(&Config::lan());
    let (quick, late) = (site.members[1], site.members[2]);
    site.relay.peers.get_or_add(Mono(0), quick).unwrap().record_round_trip(Duration::from_millis(1));
    // This peer's timeout is 603 ms.
    site.relay.peers.get_or_add(Mono(0), late).unwrap().record_late_round_trip(Duration::from_millis(200));
    site.relay.queue_id(Mono(0), Tree::Entries, id(0));
    assert_eq!([90, 110].map(|ms| site.may_send_id(quick, ms)), [false, true]);
    assert_eq!([110, 590, 610].map(|ms| site.may_send_id(late, ms)), [false, false, true]);
    (0..QUEUED_IDS_MAX as u32 / 2).for_each(|tag| site.relay.queue_id(Mono(0), Tree::Entries, id(tag)));
    assert_eq!([90, 110].map(|ms| site.may_send_id(late, ms)), [false, true]);
}

#[test]
fn non_relaying_members_are_limited_to_members_max() {
    let mut config = Config::lan();
    config.limits.members_max = 4;
    let mut relay = Relay::new(&config);
    (1..10).for_each(|id| relay.handle_header(MemberId(id), 0));
    relay.audit().unwrap();
    assert_eq!(relay.non_relaying_members.len(), 4);
    relay.handle_header(MemberId(2), HEADER_RELAYS);
    assert_eq!(relay.non_relaying_members.len(), 3, "one that has begun to relay is no longer among them");
    relay.forget(MemberId(3));
    assert_eq!(relay.non_relaying_members.len(), 2, "a retired ID is removed");
}

#[test]
fn timeout_grows_after_late_acknowledgements_and_then_recovers() {
    let mut peer = peers::RelayPeer::default();
    let longest = Duration::from_millis(1);
    (0..50).for_each(|_| peer.record_round_trip(Duration::from_millis(1)));
    assert!(peer.ack_timeout(longest) < Duration::from_millis(6));
    peer.record_late_round_trip(Duration::from_millis(200));
    assert_eq!(peer.ack_timeout(longest), Duration::from_millis(603));
    peer.record_late_round_trip(Duration::from_millis(150));
    assert!(peer.ack_timeout(longest) > Duration::from_millis(500), "a shorter one does not start over");
    peer.record_late_round_trip(Duration::from_secs(3));
    assert_eq!(peer.ack_timeout(longest), Duration::from_millis(903));
    (0..10).for_each(|_| peer.record_round_trip(Duration::from_millis(1)));
    assert!(peer.ack_timeout(longest) < Duration::from_millis(100), "{:?}", peer.ack_timeout(longest));
}
