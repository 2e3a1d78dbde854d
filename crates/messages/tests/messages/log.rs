//! Broadcast delivery, repair and loss reporting during crashes, leaves, partitions and stalled streams.

mod slow_link;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{MissingKey, Plain};
use hearsay_messages::{
    ExchangeEvent, FailureReason, Messenger, MessengerAction, Seal, Settings, Sink, hello, status,
};
use hearsay_proto::config::Config;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{FromEngine, Peer, ToEngine, View};
use hearsay_proto::output::Event;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now, Wall};

/// What a member has received: broadcast payloads, answer statuses, and tickets of inbound requests.
#[derive(Default)]
struct Received(Vec<String>, Vec<u8>, Vec<u64>);

impl Sink for Received {
    fn message(&mut self, _: &str, _: &str, payload: &[u8]) {
        self.0.push(String::from_utf8(payload.to_vec()).unwrap());
    }
    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        match event {
            ExchangeEvent::Answered { status, .. } => self.1.push(status),
            ExchangeEvent::Request { ticket, .. } => self.2.push(ticket),
            _ => {}
        }
    }
}

/// A simulated cluster with IDs from 1 and no network delay. Members 2 and 3 follow member 1 on the ring, so
/// they are its backup replicas.
struct Net {
    now: Mono,
    members: BTreeMap<u64, (Messenger, Received)>,
    /// When each member started, in ms.
    started: BTreeMap<u64, u64>,
    /// Opener, acceptor, and the stream's number at each of them.
    streams: Vec<(u64, u64, u64, u64)>,
    /// Members whose reverse frames are held back.
    mute: BTreeSet<u64>,
    /// Stalled streams, by opener and acceptor.
    stalled: BTreeSet<(u64, u64)>,
    lagged: u64,
    fanout: usize,
    /// Each member's rate limit in bytes per second.
    rate: u64,
    /// Members that are gone but still count as alive.
    undetected: BTreeSet<u64>,
    /// For each finished delivery wait, the number of members that have the message.
    confirmed: Vec<u64>,
    /// A member whose datagrams are held back in `late`.
    slow: Option<u64>,
    late: Vec<MessengerAction>,
    /// A member that lacks the key of message 1 in each log.
    keyless: Option<u64>,
}

impl Net {
    fn new(count: u64) -> Net {
        let mut net = Net {
            now: Mono(1_000_000_000_000),
            members: BTreeMap::new(),
            started: BTreeMap::new(),
            streams: Vec::new(),
            mute: BTreeSet::new(),
            stalled: BTreeSet::new(),
            lagged: 0,
            fanout: 33,
            rate: 1 << 30,
            undetected: BTreeSet::new(),
            confirmed: Vec::new(),
            slow: None,
            late: Vec::new(),
            keyless: None,
        };
        (1..=count).for_each(|id| net.start(id));
        net
    }

    fn start(&mut self, id: u64) {
        let (fanout, bytes_per_second) = (self.fanout, self.rate);
        let settings = Settings { fanout, bytes_per_second, ..Settings::new(&Config::lan()) };
        let rng = Rng::from_number(id);
        let messenger = Messenger::new(settings, MemberId(id), Arc::from(format!("m{id}")), self.now, rng);
        self.started.insert(id, self.now.0 / 1_000_000);
        self.members.insert(id, (messenger, Received::default()));
        self.update_views();
    }

    fn messenger(&mut self, id: u64) -> &mut Messenger {
        &mut self.members.get_mut(&id).unwrap().0
    }

    fn received(&self, id: u64) -> Vec<&str> {
        self.members[&id].1.0.iter().map(String::as_str).collect()
    }

    fn subscribe(&mut self, id: u64, topic: &str) {
        let now = self.now;
        self.messenger(id).subscribe(now, topic).unwrap();
    }

    fn broadcast(&mut self, id: u64, topic: &str, text: &str) {
        let now = self.now;
        self.messenger(id).publish(now, topic, text.as_bytes(), &Plain).unwrap();
        self.messenger(id).flush(now, &Plain);
        self.deliver_frames();
    }

    /// Crashes a member. The others notice immediately.
    fn crash(&mut self, id: u64) {
        self.members.remove(&id);
        self.break_streams(id);
        self.update_views();
    }

    /// Breaks all streams from and to a member.
    fn break_streams(&mut self, id: u64) {
        let now = self.now;
        for (from, to, out, accepted) in std::mem::take(&mut self.streams) {
            if from != id && to != id {
                self.streams.push((from, to, out, accepted));
                continue;
            }
            if let Some((messenger, _)) = self.members.get_mut(&to) {
                messenger.handle_incoming_closed(now, MemberId(from), accepted);
            }
            if let Some((messenger, _)) = self.members.get_mut(&from) {
                messenger.handle_closed(now, MemberId(to), out);
            }
        }
    }

    fn update_views(&mut self) {
        let peer = |id: &u64| Peer {
            id: MemberId(*id),
            address: SocketAddr::from(([127, 0, 0, 1], *id as u16)),
            suspect: false,
            started: Wall(self.started.get(id).copied().unwrap_or(0)),
        };
        let all: Vec<Peer> = self.members.keys().chain(&self.undetected).map(peer).collect();
        for (id, (messenger, _)) in &mut self.members {
            let peers = all.iter().filter(|peer| peer.id.0 != *id).copied().collect();
            let (now, wait) = (Now { mono: self.now, wall: Wall(self.now.0 / 1_000_000) }, Duration::ZERO);
            messenger.set_view(View {
                now,
                round_trips: Default::default(),
                me: MemberId(*id),
                tags: Tags::new(),
                peers,
                wait,
            });
        }
    }

    /// Delivers all queued frames on all streams.
    fn deliver_frames(&mut self) {
        let now = self.now;
        for (from, to, out, accepted) in self.streams.clone() {
            if self.stalled.contains(&(from, to)) {
                continue;
            }
            while self.deliver_frame(from, to, out) {}
            while !self.mute.contains(&to) {
                let Some(back) = self.messenger(to).next_reverse_frame(MemberId(from), accepted) else {
                    break;
                };
                self.messenger(from).handle_reverse_frame(now, MemberId(to), out, &back).unwrap();
            }
        }
    }

    /// Delivers the next frame of a stream. Returns false if there is none.
    fn deliver_frame(&mut self, from: u64, to: u64, stream: u64) -> bool {
        let now = self.now;
        let Some(frame) = self.messenger(from).next_frame(now, MemberId(to), stream) else { return false };
        let (messenger, received) = self.members.get_mut(&to).unwrap();
        let seal: &dyn Seal = if self.keyless == Some(to) { &MissingKey } else { &Plain };
        let announced = messenger.handle_frame(now, MemberId(from), &frame.head, seal, received).unwrap();
        if let Some(announced) = announced {
            let sealed = &frame.chunk.unwrap().sealed;
            messenger.handle_chunk(now, MemberId(from), &announced, sealed, seal, received).unwrap();
        }
        true
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + Duration::from_millis(20);
            self.tick();
        }
    }

    /// Ticks every member, carries out its actions and delivers its frames.
    fn tick(&mut self) {
        let (now, mut actions) = (self.now, Vec::new());
        for (id, (messenger, received)) in &mut self.members {
            actions.extend(messenger.tick(now, &Plain, received).into_iter().map(|action| (*id, action)));
        }
        for (id, action) in actions {
            self.act(id, action);
        }
        self.deliver_frames();
    }

    fn act(&mut self, id: u64, action: MessengerAction) {
        let now = self.now;
        match action {
            MessengerAction::Open { peer, stream } if self.undetected.contains(&peer.id.0) => {
                self.messenger(id).handle_closed(now, peer.id, stream);
            }
            MessengerAction::Open { peer, stream } => {
                let to = peer.id.0;
                let (accepted, answer) = self.messenger(to).accept(now, MemberId(id), &hello()).unwrap();
                self.messenger(id).handle_opened(now, peer.id, stream, &answer).unwrap();
                self.streams.push((id, to, stream, accepted));
            }
            MessengerAction::Send { .. } if self.slow == Some(id) => self.late.push(action),
            MessengerAction::Send { to, message } if self.members.contains_key(&u64::from(to.port())) => {
                let from = (MemberId(id), SocketAddr::from(([127, 0, 0, 1], id as u16)));
                self.messenger(u64::from(to.port())).handle_datagram(now, from, &message);
            }
            MessengerAction::Emit(Event::BroadcastsLagged { dropped }) => self.lagged += dropped,
            MessengerAction::Emit(Event::Confirmed { count, .. }) => self.confirmed.push(count),
            _ => {}
        }
    }
}

const SHORT: Duration = Duration::from_millis(500);
const LONG: Duration = Duration::from_secs(10);

#[test]
fn closing_the_newest_stream_closes_the_older_ones() {
    let mut net = Net::new(2);
    let now = net.now;
    let [first, second] = [(); 2].map(|()| net.messenger(1).accept(now, MemberId(2), &hello()).unwrap().0);
    net.messenger(1).handle_incoming_closed(now, MemberId(2), second);
    let actions = net.messenger(1).tick(now, &Plain, &mut Received::default());
    assert!(
        actions.contains(&MessengerAction::CloseIncoming { from: MemberId(2), stream: first }),
        "{actions:?}"
    );
}

/// Member 1 with these peers, no open streams, and a queue limit of 10,000 bytes per peer.
fn alone(others: &[u64]) -> Messenger {
    let (now, id) = (Now { mono: Mono(0), wall: Wall(0) }, MemberId(1));
    let settings = Settings { queue_bytes_max: 10_000, ..Settings::new(&Config::lan()) };
    let mut messenger = Messenger::new(settings, id, Arc::from("m1"), now.mono, Rng::from_number(1));
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let peers = others
        .iter()
        .map(|id| Peer { id: MemberId(*id), address, suspect: false, started: Wall(0) })
        .collect();
    messenger.set_view(View {
        now,
        round_trips: Default::default(),
        me: id,
        tags: Tags::new(),
        peers,
        wait: Duration::ZERO,
    });
    messenger
}

#[test]
fn expired_requests_free_queue_capacity_while_no_stream_is_open() {
    let mut messenger = alone(&[2]);
    let mut request =
        |now: Mono| messenger.request(now, (MemberId(2), Arc::from("m2")), "t", &[0; 6_000], LONG).is_ok();
    assert_eq!([(); 3].map(|()| request(Mono(0))), [true, true, false]);
    assert!(request(Mono(0) + LONG));
}

/// [`Net`] has no gossip engine, so it drops the copy of a notice that goes by datagram.
#[test]
fn notice_of_abandoned_requests_arrives_without_udp() {
    let mut net = Net::new(2);
    let (now, to) = (net.now, (MemberId(2), Arc::from("m2")));
    let numbers = [(); 500].map(|()| net.messenger(1).request(now, to.clone(), "t", b"", LONG).unwrap());
    net.run(SHORT);
    let now = net.now;
    numbers[1..].iter().for_each(|number| net.messenger(1).abandon_request(now, *number));
    net.run(SHORT);
    let (responder, Received(.., tickets)) = &net.members[&2];
    let wanted: Vec<u64> =
        tickets.iter().copied().filter(|ticket| !responder.is_abandoned(*ticket)).collect();
    assert_eq!((tickets.len(), &wanted[..]), (500, &tickets[..1]));
}

#[test]
fn query_does_not_wait_for_a_member_that_is_already_gone() {
    let mut messenger = alone(&[2]);
    let to = BTreeMap::from([(MemberId(3), Arc::from("m3"))]);
    messenger.query(Mono(0), to, "t", b"", &Tags::new(), LONG, &Plain).unwrap();
    let now = Mono(0) + LONG / 10;
    messenger.tick(now, &Plain, &mut Received::default());
    messenger.repeat_requests(now);
    let mut ended = messenger.tick(now, &Plain, &mut Received::default()).into_iter().filter_map(|action| {
        if let MessengerAction::Emit(Event::QueryEnded { gone, .. }) = action { Some(gone) } else { None }
    });
    assert_eq!(ended.next(), Some(vec![Arc::from("m3")]));
}

#[test]
fn new_topic_is_delivered_if_the_sender_crashes_before_learning_of_it() {
    for subscriber in [2, 4] {
        let mut net = Net::new(4);
        net.subscribe(subscriber, "old");
        net.broadcast(1, "old", "first");
        net.run(SHORT);
        assert_eq!(net.received(subscriber), ["first"]);
        net.mute.insert(subscriber);
        net.subscribe(subscriber, "new");
        net.broadcast(1, "new", "second");
        net.broadcast(1, "old", "third");
        net.crash(1);
        net.run(LONG);
        assert_eq!(net.received(subscriber), ["first", "second", "third"], "member {subscriber}");
        assert_eq!(net.lagged, 0);
    }
}

/// The stream from 1 to 4 stalls. Member 4 subscribes to another topic, and times out waiting for the ack.
fn stalled_subscription() -> Net {
    let mut net = Net::new(4);
    net.subscribe(4, "old");
    net.broadcast(1, "old", "first");
    net.run(SHORT);
    net.stalled.insert((1, 4));
    net.subscribe(4, "new");
    net.run(LONG);
    net.broadcast(1, "new", "second");
    net
}

#[test]
fn late_subscription_ack_does_not_hide_skipped_messages() {
    let mut net = stalled_subscription();
    net.stalled.clear();
    net.deliver_frames();
    net.broadcast(1, "old", "third");
    net.run(LONG);
    assert_eq!((net.received(4), net.lagged), (vec!["first", "second", "third"], 0));
}

#[test]
fn subscribing_during_a_gap_delivers_each_message_once() {
    let mut net = stalled_subscription();
    let now = net.now;
    net.messenger(1).publish(now, "old", b"third", &Plain).unwrap();
    net.broadcast(1, "newer", "fourth");
    net.stalled.clear();
    net.deliver_frames();
    assert_eq!(net.received(4), ["first"]);
    net.subscribe(4, "newer");
    net.run(LONG);
    assert_eq!((net.received(4), net.lagged), (vec!["first", "second", "third", "fourth"], 0));
}

/// Four members, of which `subscriber` has received one message of the topic "old" from member 1.
fn subscribed(subscriber: u64) -> Net {
    let mut net = Net::new(4);
    net.subscribe(subscriber, "old");
    net.broadcast(1, "old", "first");
    net.run(SHORT);
    net
}

#[test]
fn resubscribing_during_a_replay_delivers_each_message_once() {
    let mut net = subscribed(4);
    net.subscribe(4, "new");
    net.broadcast(1, "new", "second");
    let stream = net.streams.iter().find(|(from, to, ..)| (*from, *to) == (1, 4)).unwrap().2;
    while !net.received(4).contains(&"second") {
        assert!(net.deliver_frame(1, 4, stream));
    }
    // The subscription ack is still in flight.
    net.messenger(4).unsubscribe("new");
    net.subscribe(4, "new");
    net.broadcast(1, "new", "third");
    net.run(LONG);
    assert_eq!((net.received(4), net.lagged), (vec!["first", "second", "third"], 0));
}

/// Member 2 is a backup replica and gets every chunk. Member 4 gets only its topics.
#[test]
fn new_topic_keeps_the_order_of_its_sender() {
    for subscriber in [2, 4] {
        let mut net = subscribed(subscriber);
        net.mute.insert(subscriber);
        net.subscribe(subscriber, "a");
        net.subscribe(subscriber, "b");
        for (topic, text) in [("other", "0"), ("b", "1"), ("old", "2"), ("a", "3"), ("b", "4"), ("old", "5")]
        {
            net.broadcast(1, topic, text);
        }
        net.mute.clear();
        (0..2).for_each(|_| net.deliver_frames());
        assert_eq!(net.received(subscriber), ["first", "1", "2", "3", "4", "5"]);
    }
}

/// A subscription is pending at all times, and the sender filters out every second chunk.
#[test]
fn constant_subscribing_delays_a_message_by_one_round_trip_and_needs_no_repair() {
    let mut net = subscribed(4);
    for round in 0..300 {
        net.subscribe(4, &format!("job/{round}"));
        let now = net.now;
        for topic in ["other", "old"] {
            net.messenger(1).publish(now, topic, b"", &Plain).unwrap();
            net.messenger(1).flush(now, &Plain);
        }
        net.run(Duration::from_millis(20));
        assert!(net.received(4).len() > round);
    }
    net.run(LONG);
    assert_eq!((net.received(4).len(), net.lagged), (301, 0));
    assert_eq!(net.messenger(4).metrics().asked, 0);
}

#[test]
fn new_topic_is_fetched_from_peers_if_an_active_sender_never_confirms_it() {
    let mut net = subscribed(4);
    net.mute.insert(4);
    net.subscribe(4, "new");
    net.broadcast(1, "new", "second");
    for _ in 0..10 {
        net.broadcast(1, "old", "later");
        net.run(SHORT);
    }
    assert_eq!(net.received(4)[..3], ["first", "second", "later"]);
}

/// The sender has not yet told member 4 that it filtered out the early message.
#[test]
fn new_subscriber_gets_no_replay_of_earlier_messages() {
    let mut net = subscribed(4);
    net.broadcast(1, "new", "early");
    net.now = net.now + Duration::from_millis(10);
    net.mute.insert(4);
    net.subscribe(4, "new");
    net.broadcast(1, "new", "second");
    net.now = net.now + Duration::from_millis(40);
    net.mute.clear();
    (0..2).for_each(|_| net.deliver_frames());
    net.run(LONG);
    assert_eq!((net.received(4), net.lagged), (vec!["first", "second"], 0));
}

#[test]
fn new_topic_keeps_its_order_if_the_stream_breaks_repeatedly() {
    let mut net = subscribed(4);
    net.mute.insert(4);
    net.subscribe(4, "new");
    let now = net.now;
    net.messenger(1).publish(now, "old", b"second", &Plain).unwrap();
    net.broadcast(1, "new", "third");
    net.broadcast(1, "new", "fourth");
    net.broadcast(1, "old", "fifth");
    net.stalled.extend([(1, 4), (2, 4), (3, 4)]);
    for topic in ["newer", "newest"] {
        net.break_streams(1);
        net.run(SHORT);
        assert_eq!(net.received(4), ["first", "second", "third"]);
        net.subscribe(4, topic);
    }
    net.mute.clear();
    net.stalled.clear();
    net.run(LONG);
    assert_eq!((net.received(4), net.lagged), (vec!["first", "second", "third", "fourth", "fifth"], 0));
}

/// Members 2 and 3 are the backup replicas of member 1. When they crash, member 4 takes over.
#[test]
fn new_backup_replica_receives_topics_it_does_not_subscribe_to() {
    let mut net = Net::new(5);
    net.subscribe(4, "b");
    net.subscribe(5, "a");
    let five = net.members.remove(&5).unwrap();
    net.update_views();
    for (topic, text) in [("b", "first"), ("a", "second"), ("b", "third"), ("a", "fourth")] {
        net.broadcast(1, topic, text);
    }
    net.run(SHORT);
    for id in [2, 3] {
        net.crash(id);
        net.run(SHORT);
    }
    assert_eq!(net.messenger(4).metrics().chunks_received, 4);
    net.crash(1);
    net.members.insert(5, five);
    net.update_views();
    net.run(LONG);
    assert_eq!(
        (net.received(4), net.received(5), net.lagged),
        (vec!["first", "third"], vec!["second", "fourth"], 0)
    );
}

/// Member 4 subscribes to a topic that was skipped for it earlier, and its stream breaks during the backfill.
#[test]
fn backfill_resumes_after_the_stream_breaks() {
    let mut net = Net::new(5);
    net.subscribe(5, "a");
    let five = net.members.remove(&5).unwrap();
    net.update_views();
    net.broadcast(1, "a", "first");
    net.broadcast(1, "b", "second");
    net.run(SHORT);
    net.subscribe(4, "a");
    net.run(SHORT);
    net.stalled.insert((1, 4));
    [2, 3].into_iter().for_each(|id| net.crash(id));
    net.run(SHORT);
    net.break_streams(4);
    net.stalled.clear();
    net.run(SHORT);
    net.crash(1);
    net.members.insert(5, five);
    net.update_views();
    net.run(LONG);
    assert_eq!((net.received(5), net.lagged), (vec!["first"], 0));
}

#[test]
fn unflushed_messages_survive_a_change_of_member_id() {
    let mut net = Net::new(2);
    net.subscribe(2, "a");
    net.broadcast(1, "a", "first");
    net.run(SHORT);
    let now = net.now;
    net.messenger(1).publish(now, "a", b"second", &Plain).unwrap();
    let one = net.members.remove(&1).unwrap();
    net.crash(1);
    net.members.insert(3, one);
    net.update_views();
    net.broadcast(3, "a", "third");
    net.run(SHORT);
    assert_eq!((net.received(2), net.lagged), (vec!["first", "second", "third"], 0));
}

#[test]
fn a_missing_key_costs_only_that_member_and_only_that_chunk() {
    for (fanout, keyless) in [33, 3].into_iter().flat_map(|fanout| (2..=12).map(move |id| (fanout, id))) {
        let mut net = Net::new(0);
        (net.fanout, net.keyless) = (fanout, Some(keyless));
        (1..=12).for_each(|id| net.start(id));
        (2..=12).for_each(|id| net.subscribe(id, "a"));
        for text in ["0", "1", "2"] {
            net.broadcast(1, "a", text);
            net.run(SHORT);
        }
        for id in 2..=12 {
            let expected = if id == keyless { &["0", "2"][..] } else { &["0", "1", "2"] };
            assert_eq!(net.received(id), expected, "member {id}, fanout {fanout}, keyless {keyless}");
        }
        assert_eq!(net.lagged, 1);
    }
}

#[test]
fn idle_streams_are_closed_in_direct_and_relayed_mode() {
    for fanout in [33, 2] {
        let mut net = Net::new(0);
        net.fanout = fanout;
        (1..=5).for_each(|id| net.start(id));
        for id in 1..=5 {
            net.subscribe(id, "a");
        }
        net.broadcast(1, "a", "first");
        net.run(SHORT);
        assert_eq!(net.received(5), ["first"]);
        assert!(net.messenger(1).metrics().streams_open > 0);
        net.run(Duration::from_secs(70));
        assert!((1..=5).all(|id| net.messenger(id).metrics().streams_open == 0), "fanout {fanout}");
    }
}

/// Member 5 is not a backup replica of member 1, so it receives only its subscribed topics.
#[test]
fn slow_a_member_may_subscribe_to_100_000_topics() {
    for is_late in [false, true] {
        let mut net = Net::new(5);
        if is_late {
            net.broadcast(1, "other", "before");
            net.run(SHORT);
        }
        for topic in 0..100_000 {
            net.subscribe(5, &format!("user/{topic}"));
        }
        for topic in [0, 7_999, 99_999] {
            net.broadcast(1, &format!("user/{topic}"), "early");
            net.broadcast(1, "other", "early");
        }
        net.run(LONG);
        let skipped = net.messenger(1).metrics().chunks_skipped;
        net.broadcast(1, "other", "late");
        assert_eq!(net.messenger(1).metrics().chunks_skipped, skipped + 2, "members 4 and 5 do not want it");
        net.broadcast(1, "user/50000", "late");
        net.run(LONG);
        assert_eq!((net.received(5), net.lagged), (vec!["early", "early", "early", "late"], 0));
        for topic in 0..100_000 {
            net.messenger(5).unsubscribe(&format!("user/{topic}"));
        }
        net.run(SHORT);
        net.broadcast(1, "user/50000", "last");
        net.run(SHORT);
        assert_eq!(net.received(5).len(), 4);
    }
}

/// The clock does not advance, so no poll is retried.
#[test]
fn delivery_wait_completes_as_soon_as_all_members_have_the_message() {
    let mut net = Net::new(5);
    net.subscribe(5, "a");
    net.broadcast(1, "a", "first");
    net.run(SHORT);
    let now = net.now;
    let number = net.messenger(1).publish(now, "a", b"second", &Plain).unwrap().number;
    net.messenger(1).wait_for_delivery(now, number, LONG).unwrap();
    net.tick();
    net.messenger(1).flush(now, &Plain);
    (0..4).for_each(|_| net.tick());
    assert_eq!(net.confirmed, [5]);
}

/// Member 1 can queue 10 kB for each peer, and has sent a first broadcast to all of them.
fn sender_with_small_queues(members: u64) -> Net {
    let mut net = Net::new(members);
    let settings = Settings { queue_bytes_max: 10_000, ..Settings::new(&Config::lan()) };
    *net.messenger(1) = Messenger::new(settings, MemberId(1), Arc::from("m1"), net.now, Rng::from_number(1));
    net.update_views();
    (2..=members).for_each(|id| net.subscribe(id, "a"));
    net.broadcast(1, "a", "first");
    net.run(SHORT);
    net
}

/// Only relayed broadcasts are queued while a stream is closed.
#[test]
fn a_broadcast_that_a_full_queue_dropped_before_its_stream_opened_is_not_lost() {
    let mut net = sender_with_small_queues(40);
    assert!(!net.messenger(1).is_direct());
    net.break_streams(1);
    (0..20).for_each(|_| net.broadcast(1, "a", &"x".repeat(1_000)));
    net.run(SHORT * 4);
    assert_eq!(net.lagged, 0);
    assert!((2..=40).all(|id| net.received(id).len() == 21));
}

#[test]
fn a_broadcast_that_a_full_queue_dropped_is_confirmed_only_if_a_new_stream_repeats_it() {
    for breaks in ["never", "before the report", "after the report"] {
        let (mut net, reconnects) = (sender_with_small_queues(2), breaks != "never");
        net.stalled.insert((1, 2));
        (0..20).for_each(|_| net.broadcast(1, "a", &"x".repeat(1_000)));
        if breaks == "after the report" {
            // The report of the dropped broadcasts is lost with the stream.
            let (now, stream) = (net.now, net.streams.iter().find(|stream| stream.0 == 1).unwrap().2);
            while net.messenger(1).next_frame(now, MemberId(2), stream).is_some() {}
        }
        if reconnects {
            net.break_streams(2);
        }
        net.stalled.clear();
        net.run(SHORT * 4);
        let now = net.now;
        net.messenger(1).wait_for_delivery(now, 1, LONG).unwrap();
        net.run(SHORT);
        assert_eq!(net.received(2).len() as u64 + net.lagged, 21);
        assert_eq!(
            (net.lagged == 0, net.confirmed),
            (reconnects, vec![1 + u64::from(reconnects)]),
            "{breaks}"
        );
    }
}

#[test]
fn backfill_evicts_no_queued_broadcast() {
    let mut net = Net::new(5);
    let settings = Settings { queue_bytes_max: 10_000, ..Settings::new(&Config::lan()) };
    *net.messenger(1) = Messenger::new(settings, MemberId(1), Arc::from("m1"), net.now, Rng::from_number(1));
    net.update_views();
    net.subscribe(4, "b");
    net.broadcast(1, "b", "first");
    net.run(SHORT);
    (0..20).for_each(|_| net.broadcast(1, "a", &"x".repeat(1_000)));
    net.stalled.insert((1, 4));
    net.broadcast(1, "b", "queued");
    // Member 4 becomes a backup replica.
    net.crash(2);
    net.stalled.clear();
    net.run(SHORT);
    assert_eq!((net.received(4), net.lagged), (vec!["first", "queued"], 0));
}

/// Member 5 is partitioned while member 1 broadcasts and crashes. It returns either before the others notice
/// the crash, or long after their announcements.
#[test]
fn partitioned_member_recovers_the_messages_of_a_crashed_sender() {
    for (noticed_after, silence) in [(Duration::ZERO, SHORT), (LONG, SHORT), (LONG, LONG * 3)] {
        let mut net = Net::new(5);
        net.subscribe(5, "a");
        net.broadcast(1, "a", "first");
        net.run(SHORT);
        let five = net.members.remove(&5).unwrap();
        net.break_streams(5);
        net.update_views();
        net.broadcast(1, "a", "second");
        net.run(SHORT);
        net.undetected.insert(1);
        net.crash(1);
        net.run(silence);
        net.members.insert(5, five);
        net.update_views();
        net.run(noticed_after);
        net.undetected.clear();
        net.update_views();
        net.run(LONG);
        assert_eq!(
            (net.received(5), net.lagged),
            (vec!["first", "second"], 0),
            "{noticed_after:?} {silence:?}"
        );
    }
}

/// Member 5 is partitioned while member 1 broadcasts, and for five more minutes. Member 6 starts after all
/// broadcasts.
#[test]
fn slow_member_reports_its_losses_after_a_long_partition() {
    for (fanout, knows_sender, sender_ends) in [33, 3]
        .into_iter()
        .flat_map(|f| [(f, true, true), (f, false, true), (f, true, false), (f, false, false)])
    {
        let mut net = Net::new(0);
        net.fanout = fanout;
        (1..=5).for_each(|id| net.start(id));
        net.subscribe(5, "a");
        if knows_sender {
            net.broadcast(1, "a", "first");
        }
        net.run(LONG);
        let five = net.members.remove(&5).unwrap();
        net.break_streams(5);
        net.update_views();
        (0..3).for_each(|_| net.broadcast(1, "a", "missed"));
        net.run(LONG);
        if sender_ends {
            net.crash(1);
        }
        net.run(LONG * 30);
        net.members.insert(5, five);
        net.start(6);
        net.run(LONG * 8);
        assert_eq!(
            net.lagged, 3,
            "fanout {fanout}, knows the sender: {knows_sender}, which ends: {sender_ends}"
        );
    }
}

/// Member 1 broadcasts while isolated, so no other member knows its log. It returns just before, or long
/// after, the message expires.
#[test]
fn slow_broadcast_during_a_long_isolation_is_delivered_or_reported_lost() {
    for (members, fanout) in [(2, 33), (30, 33), (30, 3)] {
        for away in [Duration::from_secs(55), LONG * 30] {
            let mut net = Net::new(0);
            net.fanout = fanout;
            (1..=members).for_each(|id| net.start(id));
            (2..=members).for_each(|id| net.subscribe(id, "a"));
            net.run(SHORT);
            let mut others = net.members.split_off(&2);
            net.update_views();
            net.broadcast(1, "a", "missed");
            net.run(away);
            // The first peer returns while the sender is still in direct mode.
            net.members.extend(others.pop_first());
            net.update_views();
            net.members.append(&mut others);
            net.update_views();
            net.run(LONG * 8);
            let received = (2..=members).map(|id| net.received(id).len() as u64).sum::<u64>();
            assert_eq!(received + net.lagged, members - 1, "{members} members, fanout {fanout}, {away:?}");
        }
    }
}

/// Member 3 considers the others dead while member 1 broadcasts and crashes, but member 2 never considers
/// member 3 dead.
#[test]
fn member_requests_a_catch_up_after_a_one_way_partition() {
    let mut net = Net::new(3);
    net.run(SHORT);
    let mut three = net.members.remove(&3).unwrap();
    net.undetected.insert(3);
    let now = Now { mono: net.now, wall: Wall(net.now.0 / 1_000_000) };
    three.0.set_view(View {
        now,
        round_trips: Default::default(),
        me: MemberId(3),
        tags: Tags::new(),
        peers: Vec::new(),
        wait: Duration::ZERO,
    });
    net.broadcast(1, "a", "missed");
    net.run(LONG);
    net.crash(1);
    net.run(LONG * 30);
    net.undetected.clear();
    net.members.insert(3, three);
    net.update_views();
    net.run(LONG * 8);
    assert_eq!(net.lagged, 1);
}

/// The stream stalls with a message in it, and breaks after that message has expired. No datagram announces
/// the message meanwhile.
#[test]
fn stream_that_breaks_after_the_retention_time_reconnects_to_report_the_loss() {
    let mut net = Net::new(2);
    net.subscribe(2, "a");
    net.broadcast(1, "a", "first");
    net.run(SHORT);
    net.slow = Some(1);
    net.stalled.insert((1, 2));
    net.broadcast(1, "a", "missed");
    net.run(LONG * 9);
    net.break_streams(1);
    net.stalled.clear();
    net.run(SHORT);
    assert_eq!((net.received(2), net.lagged), (vec!["first"], 1));
    // A proxy that closes idle streams must not make the sender reconnect forever.
    for _ in 0..2 {
        net.break_streams(1);
        net.run(SHORT);
    }
    assert_eq!((net.messenger(1).metrics().streams_open, net.lagged), (0, 1));
}

/// Members 2 and 3 are partitioned while member 1 broadcasts. Member 4 starts much later, just before the
/// partition heals.
#[test]
fn new_member_does_not_report_messages_from_before_its_start() {
    let mut net = Net::new(3);
    net.run(SHORT);
    let mut others = net.members.split_off(&2);
    net.update_views();
    net.broadcast(1, "a", "missed");
    net.run(LONG * 30);
    net.start(4);
    net.run(SHORT);
    net.members.append(&mut others);
    net.update_views();
    net.run(LONG * 9);
    assert_eq!(net.lagged, 2);
}

/// The stream from member 1 stalls, while an older one still delivers control frames.
#[test]
fn control_frames_do_not_delay_a_repair_from_other_members() {
    let mut net = Net::new(3);
    net.subscribe(3, "a");
    net.broadcast(1, "a", "first");
    net.run(LONG);
    net.stalled.insert((1, 3));
    net.broadcast(1, "a", "second");
    let mark = [&[6][..], &[0; 16]].concat();
    for _ in 0..30 {
        let (now, (messenger, received)) = (net.now, net.members.get_mut(&3).unwrap());
        messenger.handle_frame(now, MemberId(1), &mark, &Plain, received).unwrap();
        net.run(SHORT);
    }
    assert_eq!(net.received(3), ["first", "second"]);
}

/// Member 2, the first repair source, has given up on member 1's messages. Member 6 starts soon afterwards.
#[test]
fn new_member_does_not_report_messages_that_its_repair_source_lost_earlier() {
    let mut net = Net::new(5);
    let two = net.members.remove(&2).unwrap();
    net.update_views();
    (0..3).for_each(|_| net.broadcast(1, "a", "missed"));
    net.run(LONG);
    net.crash(1);
    net.run(LONG * 30);
    net.members.insert(2, two);
    net.update_views();
    net.run(LONG * 9);
    assert_eq!(net.lagged, 3);
    net.start(6);
    net.run(LONG * 9);
    assert_eq!(net.lagged, 3);
}

/// Member 4 lacks the topic that it does not subscribe to, and must not give member 5 a starting point after
/// that message.
#[test]
fn starting_point_from_a_partial_copy_hides_no_loss() {
    for topics in [["a", "b"], ["b", "a"]] {
        let mut net = Net::new(4);
        net.subscribe(4, "b");
        net.start(5);
        net.subscribe(5, "a");
        net.subscribe(5, "b");
        // Member 5 will only ever reach member 4.
        let five = net.members.remove(&5).unwrap();
        net.update_views();
        topics.into_iter().for_each(|topic| net.broadcast(1, topic, topic));
        net.run(SHORT);
        assert_eq!(net.received(4), ["b"]);
        (1..=3).for_each(|id| net.crash(id));
        net.members.insert(5, five);
        net.update_views();
        net.run(Duration::from_secs(70));
        assert_eq!((net.received(5), net.lagged), (vec!["b"], 1), "{topics:?}");
    }
}

/// Member 5 is isolated from its start, and only a younger member has member 1's last messages.
#[test]
fn member_older_than_all_repair_sources_receives_what_they_have() {
    let mut net = Net::new(0);
    net.start(5);
    net.subscribe(5, "a");
    let five = net.members.remove(&5).unwrap();
    net.run(SHORT);
    net.start(1);
    net.broadcast(1, "a", "first");
    net.run(SHORT);
    net.start(4);
    net.run(SHORT);
    ["second", "third"].into_iter().for_each(|text| net.broadcast(1, "a", text));
    net.crash(1);
    net.members.insert(5, five);
    net.update_views();
    net.run(Duration::from_secs(70));
    assert_eq!((net.received(5), net.lagged), (vec!["second", "third"], 1));
}

/// The only remaining repair source has every second message of a crashed sender.
#[test]
fn expired_gaps_are_skipped_together() {
    let mut net = Net::new(5);
    net.subscribe(4, "b");
    ["a", "b"].into_iter().for_each(|topic| net.subscribe(5, topic));
    net.broadcast(1, "b", "first");
    net.run(SHORT);
    let five = net.members.remove(&5).unwrap();
    net.break_streams(5);
    net.update_views();
    for _ in 0..10 {
        ["a", "b"].into_iter().for_each(|topic| net.broadcast(1, topic, topic));
    }
    net.run(SHORT);
    (1..=3).for_each(|id| net.crash(id));
    net.members.insert(5, five);
    net.update_views();
    net.run(Duration::from_secs(70));
    assert_eq!((net.received(5).len(), net.lagged), (11, 10));
    // Each chunk was retransmitted once, although member 5 sent dozens of requests.
    assert_eq!(net.messenger(4).metrics().chunks_repeated, 10);
}

/// Member 5's request for its starting point in member 1's log arrives two seconds late.
#[test]
fn delayed_repair_request_does_not_move_the_starting_point() {
    let mut net = Net::new(2);
    net.broadcast(1, "a", "before");
    net.run(SHORT);
    net.stalled.insert((1, 5));
    net.start(5);
    net.subscribe(5, "a");
    // Open a stream from member 2 to member 5, so that member 2 can respond to the first request.
    net.broadcast(2, "a", "hello");
    net.run(SHORT);
    net.broadcast(1, "a", "after");
    net.slow = Some(5);
    net.crash(1);
    net.run(SHORT * 4);
    net.slow = None;
    let late = std::mem::take(&mut net.late);
    assert!(!late.is_empty());
    late.into_iter().for_each(|action| net.act(5, action));
    net.run(LONG);
    assert_eq!((net.received(5), net.lagged), (vec!["hello", "after"], 0));
}

/// Member 2 lacks message 1 when a LOST frame reports that message 4 was dropped.
#[test]
fn messages_behind_a_gap_are_delivered_when_later_ones_are_lost() {
    let mut net = Net::new(2);
    net.subscribe(2, "a");
    net.broadcast(1, "a", "0");
    net.run(SHORT);
    let now = net.now;
    let (.., stream, _) = net.streams.iter().copied().find(|(from, ..)| *from == 1).unwrap();
    for text in ["1", "2", "3", "4", "5"] {
        net.messenger(1).publish(now, "a", text.as_bytes(), &Plain).unwrap();
        net.messenger(1).flush(now, &Plain);
        if ["1", "4"].contains(&text) {
            net.messenger(1).next_frame(now, MemberId(2), stream).unwrap();
        } else {
            if text == "5" {
                let lost: Vec<u8> =
                    [5].into_iter().chain([1, 5, 1_u64].map(u64::to_le_bytes).concat()).collect();
                let (messenger, received) = net.members.get_mut(&2).unwrap();
                assert!(messenger.handle_frame(now, MemberId(1), &lost, &Plain, received).unwrap().is_none());
            }
            net.deliver_frame(1, 2, stream);
        }
    }
    net.run(SHORT);
    assert_eq!((net.received(2), net.lagged), (vec!["0", "2", "3", "5"], 2));
}

/// The draining state that this member last reported to its engine; `None` if it reported none since the last
/// call.
fn is_draining(net: &mut Net, id: u64) -> Option<bool> {
    let last = |wanted: ToEngine| {
        if let ToEngine::Draining(is_draining) = wanted { Some(is_draining) } else { None }
    };
    net.messenger(id).take_for_engine().into_iter().filter_map(last).next_back()
}

#[test]
fn leave_waits_until_peers_have_all_broadcasts() {
    let mut net = Net::new(3);
    net.subscribe(3, "a");
    net.broadcast(1, "a", "first");
    net.run(SHORT);
    net.stalled.insert((1, 3));
    let now = net.now;
    net.messenger(1).publish(now, "a", b"second", &Plain).unwrap();
    assert!(!net.messenger(1).leave(now, LONG), "no answers are in flight");
    net.run(SHORT);
    assert_eq!(is_draining(&mut net, 1), Some(true));
    net.stalled.clear();
    net.run(SHORT);
    assert_eq!((is_draining(&mut net, 1), net.received(3)), (Some(false), vec!["first", "second"]));
}

#[test]
fn leave_does_not_wait_without_recent_broadcasts() {
    let mut net = Net::new(3);
    net.broadcast(1, "a", "first");
    net.run(LONG * 7);
    let now = net.now;
    assert!(!net.messenger(1).leave(now, LONG));
    assert_eq!(is_draining(&mut net, 1), Some(false));
}

/// Tells the second of two members that the first has left.
fn announce_leave_of_first(net: &mut Net) {
    let now = net.now;
    net.messenger(2).handle_engine(now, FromEngine::Gone { id: MemberId(1), left: true });
    let view = Now { mono: net.now, wall: Wall(0) };
    let (tags, wait) = (Tags::new(), Duration::ZERO);
    net.messenger(2).set_view(View {
        now: view,
        round_trips: Default::default(),
        me: MemberId(2),
        tags,
        peers: Vec::new(),
        wait,
    });
}

#[test]
fn end_of_a_leave_reports_only_broadcasts_that_peers_may_not_know_of() {
    for unflushed in [0, 2] {
        let mut net = Net::new(2);
        net.subscribe(2, "a");
        net.broadcast(1, "a", "first");
        let now = net.now;
        net.messenger(1).leave(now, LONG);
        net.run(SHORT);
        let now = net.now;
        announce_leave_of_first(&mut net);
        (0..unflushed).for_each(|_| _ = net.messenger(1).publish(now, "a", b"last", &Plain).unwrap());
        let notices = net.messenger(1).end_leave(now, &Plain);
        assert_eq!(notices.len(), usize::from(unflushed > 0));
        net.members.remove(&1);
        net.break_streams(1);
        for (_, notice) in notices {
            net.messenger(2).handle_datagram(now, (MemberId(1), ([127, 0, 0, 1], 1).into()), &notice);
        }
        net.run(LONG);
        assert_eq!((net.received(2), net.lagged), (vec!["first"], unflushed));
    }
}

#[test]
fn broadcast_after_the_leave_is_delivered_or_reported_lost() {
    for (is_read, sent) in [(true, 1), (false, 1), (false, 0)] {
        let mut net = Net::new(2);
        net.subscribe(2, "a");
        let now = net.now;
        net.messenger(2).request(now, (MemberId(1), Arc::from("m1")), "t", b"", LONG).unwrap();
        (0..sent).for_each(|_| net.broadcast(1, "a", "first"));
        net.run(SHORT);
        let now = net.now;
        assert!(net.messenger(1).leave(now, LONG));
        net.run(SHORT);
        assert_eq!(is_draining(&mut net, 1), Some(false));
        announce_leave_of_first(&mut net);
        if !is_read {
            net.stalled.insert((1, 2));
        }
        net.broadcast(1, "a", "last");
        let now = net.now;
        net.messenger(1).wait_for_delivery(now, 1, LONG).unwrap();
        net.run(SHORT);
        assert_eq!(net.confirmed, if is_read { vec![2] } else { vec![] }, "the receiver still acks");
        net.members.remove(&1);
        net.break_streams(1);
        net.run(LONG);
        assert_eq!((net.received(2).len(), net.lagged), if is_read { (2, 0) } else { (sent, 1) });
    }
}

/// Member 1 broadcasts five messages and leaves, while its streams to some peers are stalled.
#[test]
fn undelivered_broadcasts_of_a_leaving_member_are_repaired_or_reported_lost() {
    for (count, stuck) in [(2, vec![2]), (3, vec![2, 3]), (3, vec![3])] {
        let mut net = Net::new(count);
        (2..=count).for_each(|id| net.subscribe(id, "a"));
        net.broadcast(1, "a", "first");
        net.run(SHORT);
        net.stalled = stuck.iter().map(|id| (1, *id)).collect();
        (0..5).for_each(|_| net.broadcast(1, "a", "more"));
        let now = net.now;
        net.messenger(1).leave(now, LONG / 5);
        net.run(LONG / 5);
        assert_eq!(is_draining(&mut net, 1), Some(false), "it does not wait forever");
        net.crash(1);
        let now = net.now;
        (2..=count).for_each(|id| {
            net.messenger(id).handle_engine(now, FromEngine::Gone { id: MemberId(1), left: true });
        });
        net.run(LONG * 2 / 5);
        let lost = if stuck.len() as u64 == count - 1 { 5 * (count - 1) } else { 0 };
        assert_eq!(net.lagged, lost, "{count} members, {stuck:?} hear nothing");
        let received: usize = (2..=count).map(|id| net.received(id).len() - 1).sum();
        assert_eq!(received as u64 + lost, 5 * (count - 1));
        net.run(LONG * 10);
        assert_eq!(net.lagged, lost, "nothing is reported twice");
    }
}

/// Collects failed requests.
#[derive(Default)]
struct Failures(Vec<(u64, FailureReason)>);

impl Sink for Failures {
    fn message(&mut self, _: &str, _: &str, _: &[u8]) {}
    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        if let ExchangeEvent::Failed { number, why } = event {
            self.0.push((number, why));
        }
    }
}

#[test]
fn request_that_was_never_written_fails_as_unsent() {
    for repeated in [false, true] {
        let mut messenger = alone(&[2]);
        let number = messenger.request(Mono(0), (MemberId(2), Arc::from("m2")), "t", b"", LONG).unwrap();
        let (mut now, mut failures) = (Mono(0), Failures::default());
        if repeated {
            now = now + LONG / 10;
            messenger.tick(now, &Plain, &mut failures);
            messenger.repeat_requests(now);
        }
        let (view, wait) = (Now { mono: now, wall: Wall(0) }, Duration::ZERO);
        messenger.set_view(View {
            now: view,
            round_trips: Default::default(),
            me: MemberId(1),
            tags: Tags::new(),
            peers: Vec::new(),
            wait,
        });
        now = now + LONG / 10;
        messenger.tick(now, &Plain, &mut failures);
        messenger.repeat_requests(now);
        messenger.tick(now, &Plain, &mut failures);
        assert_eq!(
            failures.0,
            [(number, if repeated { FailureReason::MemberGone } else { FailureReason::Unsent })]
        );
    }
}

/// Member 1 sends a request right after starting. Member 2 is leaving, and does not know member 1 yet.
#[test]
fn leaving_member_rejects_requests_from_members_it_does_not_know_yet() {
    let mut net = Net::new(1);
    net.start(2);
    let (now, wait) = (Now { mono: net.now, wall: Wall(0) }, Duration::ZERO);
    let view = View {
        now,
        round_trips: Default::default(),
        me: MemberId(2),
        tags: Tags::new(),
        peers: Vec::new(),
        wait,
    };
    net.messenger(2).set_view(view);
    let now = net.now;
    net.messenger(2).leave(now, LONG);
    net.messenger(1).request(now, (MemberId(2), Arc::from("m2")), "t", b"", LONG).unwrap();
    (0..3).for_each(|_| net.tick());
    let busy = |wanted: ToEngine| if let ToEngine::Busy(is_busy) = wanted { Some(is_busy) } else { None };
    let last = net.messenger(2).take_for_engine().into_iter().filter_map(busy).next_back();
    assert_eq!(last, Some(true), "it has to answer");
    net.update_views();
    net.run(SHORT);
    assert_eq!(
        net.messenger(2).take_for_engine().into_iter().find_map(busy),
        None,
        "another request may be on its way"
    );
    // Member 1 learns of the leave and closes its streams.
    net.break_streams(1);
    net.run(SHORT / 5);
    let last = net.messenger(2).take_for_engine().into_iter().filter_map(busy).next_back();
    assert_eq!((last, net.members[&1].1.1.as_slice()), (Some(false), &[status::LEFT][..]));
}

#[test]
fn throttled_stream_resumes_even_if_another_stream_refills_the_bucket_first() {
    let mut net = Net::new(0);
    net.rate = 100_000;
    (1..=3).for_each(|id| net.start(id));
    net.run(SHORT);
    // Sending this to one of the two peers exhausts the rate limit.
    net.broadcast(1, "t", &"x".repeat(40_000));
    assert!(net.messenger(1).is_urgent(), "a tick must be due, or the other stream would never resume");
    net.tick();
    net.messenger(1).take_ready();
    net.now = net.now + Duration::from_secs(1);
    let now = net.now;
    let mut streams = net.streams.clone().into_iter().filter(|(from, ..)| *from == 1);
    let [(_, first, stream, _), (_, second, ..)] = [(); 2].map(|()| streams.next().unwrap());
    net.messenger(1).send(now, MemberId(first), "t", Arc::from(*b"short"), LONG).unwrap();
    while net.deliver_frame(1, first, stream) {}
    net.messenger(1).take_ready();
    net.messenger(1).tick(now, &Plain, &mut Received::default());
    assert_eq!(net.messenger(1).take_ready(), [MemberId(second)]);
}
