use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::common::Direct;
use super::reliable::DIRECT_BIT;
use super::*;
use hearsay_base::testing::{Network, Step};
use hearsay_base::time::{Now, Wall};
use hearsay_proto::config::Config;
use hearsay_proto::member::has_tags;
use hearsay_proto::messenger_interface::Peer;
use hearsay_proto::wire::AnswerStatus;

const SECOND: Duration = Duration::from_secs(1);
/// Longer than the interval at which a leaving member checks for work in flight.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The actions that an exchange has produced, in order.
#[derive(Default)]
struct Actions {
    directs: Vec<(u8, u64, Arc<[u8]>)>,
    seqs: Vec<u32>,
    ended: Vec<(u64, FailureReason)>,
    busy: Option<bool>,
    silent: bool,
}

fn poll(exchange: &mut Exchange) -> Actions {
    let mut actions = Actions::default();
    while let Some(action) = exchange.poll() {
        match action {
            Action::Direct(direct) => actions.directs.push((direct.kind, direct.number, direct.payload)),
            Action::Send { message: Message::Direct { seq, .. }, .. } => actions.seqs.push(seq),
            Action::Engine(ToEngine::Busy(busy)) => actions.busy = Some(busy),
            Action::Defer(DeferredEvent::Failed(number, why)) => actions.ended.push((number, why)),
            Action::Defer(DeferredEvent::RetryDue) => actions.silent = true,
            _ => panic!("unexpected action"),
        }
    }
    actions
}

fn numbered(n: u64) -> Exchange {
    // At this rate, no retry is delayed because of a message's size.
    let settings = Settings { network_bytes_per_second: u64::MAX, ..Settings::new(&Config::lan()) };
    Exchange::new(settings, MemberId(n), Arc::from(format!("m{n}")), Rng::from_number(n))
}

fn exchange() -> Exchange {
    numbered(1)
}

/// Delivers a DONE from member `from`.
fn confirm(exchange: &mut Exchange, now: Mono, from: u64, seq: u32) {
    let (from, name) = (MemberId(from), Arc::from("b"));
    exchange.handle_engine(now, FromEngine::Received { from, name, message: Message::Done { seq } });
}

/// Plays the application's response to `RetryDue`. Returns the numbers of the reliable messages that retry
/// requests.
fn retried(exchange: &mut Exchange, now: Mono) -> Vec<u32> {
    let actions = poll(exchange);
    assert_eq!(actions.seqs, [], "RetryDue comes before any retry");
    if !actions.silent {
        return Vec::new();
    }
    exchange.handle_overdue(now);
    poll(exchange).seqs
}

/// Runs an exchange for this range of milliseconds, with an application that responds to `RetryDue` every
/// `turn_ms`. Returns each failed request with the time of its failure.
fn failures(
    exchange: &mut Exchange,
    time: std::ops::Range<u64>,
    turn_ms: u64,
) -> Vec<(u64, u64, FailureReason)> {
    let (mut failed, mut is_due) = (Vec::new(), false);
    for ms in time {
        let now = Mono(0) + Duration::from_millis(ms);
        exchange.handle_timeout(now);
        let mut actions = poll(exchange);
        is_due |= actions.silent;
        if ms % turn_ms == 0 && std::mem::take(&mut is_due) {
            exchange.handle_overdue(now);
            actions.ended.extend(poll(exchange).ended);
        }
        failed.extend(actions.ended.into_iter().map(|(number, why)| (ms, number, why)));
    }
    failed
}

/// Answers the request with this ticket.
fn answer(exchange: &mut Exchange, now: Mono, ticket: u64, result: (u8, u32), payload: &[u8]) {
    let Exchange { common, reliable, inbound, .. } = exchange;
    inbound.answer(now, (common, reliable), ticket, result, payload);
}

fn request(exchange: &mut Exchange, now: Mono, to: u64, timeout: Duration) -> u64 {
    let number = exchange.outbound.next_number().unwrap();
    exchange.outbound.register(
        now,
        &mut exchange.common,
        Some(MemberId(to)),
        Arc::from("b"),
        "t",
        b"x",
        timeout,
    );
    number
}

fn receive_request(exchange: &mut Exchange, now: Mono, number: u64) -> Option<u64> {
    match exchange.handle_direct(now, (MemberId(1), "a"), (REQUEST, number), "t", b"x", false) {
        ReceiveOutcome::Request(ticket) => Some(ticket),
        _ => None,
    }
}

/// Takes the answers sent since the last call, as request number and status.
fn messages(exchange: &mut Exchange) -> Vec<(u64, u8)> {
    poll(exchange).directs.into_iter().map(|(kind, number, _)| (number, kind - ANSWER)).collect()
}

fn receive_notice(exchange: &mut Exchange, number: u64, payload: &[u8]) {
    exchange.handle_direct(Mono(0), (MemberId(1), "a"), (SETTLED, number), "", payload, true);
}

#[test]
fn abandoned_request_does_not_start_and_a_running_one_is_not_answered() {
    let (mut b, now) = (exchange(), Mono(0));
    let [settled, running, patient] = [1, 5, 6].map(|number| receive_request(&mut b, now, number).unwrap());
    receive_notice(&mut b, 0, &[5_u32.to_le_bytes(), 8_u32.to_le_bytes()].concat());
    receive_notice(&mut b, 2, &[]);
    assert_eq!([settled, running, patient].map(|ticket| b.inbound.is_abandoned(ticket)), [true, true, false]);
    assert_eq!(std::iter::from_fn(|| b.poll()).count(), 2);
    for ticket in [settled, running, patient] {
        answer(&mut b, now, ticket, (status::OK, 0), b"x");
    }
    assert_eq!((messages(&mut b), b.inbound.is_abandoned(running)), (vec![(6, status::OK)], false));
    assert_eq!([7, 8, 9].map(|number| receive_request(&mut b, now, number).is_some()), [true, false, true]);
}

#[test]
fn malformed_notice_abandons_nothing() {
    for (number, payload) in [(0, vec![0; 5]), (0, vec![0; 4_000]), (u64::MAX, vec![0; 4])] {
        let mut b = exchange();
        receive_notice(&mut b, number, &payload);
        assert!(receive_request(&mut b, Mono(0), 0).is_some());
    }
}

#[test]
fn burst_of_abandoned_requests_is_reported_in_few_notices() {
    let (mut a, now) = (exchange(), Mono(0));
    for _ in 0..401 {
        let number = request(&mut a, now, 2, SECOND);
        a.abandon_request(now, number);
    }
    a.handle_timeout(a.deadline());
    let sent = poll(&mut a);
    let counts: Vec<usize> = sent.directs.iter().map(|(_, _, payload)| payload.len() / 4).collect();
    assert_eq!((counts, sent.seqs.len()), (vec![1, 200, 200], 3));
}

#[test]
fn rejected_or_settled_request_never_runs() {
    let (mut b, now) = (exchange(), Mono(0));
    let ticket = receive_request(&mut b, now, 5).unwrap();
    assert_eq!(receive_request(&mut b, now, 5), None);
    assert_eq!(messages(&mut b), []);
    answer(&mut b, now, ticket, (status::OK, 0), b"x");
    assert_eq!(receive_request(&mut b, now, 5), None);
    assert_eq!(messages(&mut b), [(5, status::OK), (5, status::OK)]);
    b.inbound.settle(now, &mut b.common, (MemberId(1), "a"), 5);
    assert_eq!((receive_request(&mut b, now, 4), receive_request(&mut b, now, 5)), (None, None));
    assert_eq!(messages(&mut b), [(4, status::LOST), (5, status::OK)]);
    b.inbound.settle(now, &mut b.common, (MemberId(1), "a"), 6);
    assert_eq!(receive_request(&mut b, now, 5), None);
    assert!(!b.leave(now, SECOND));
    assert_eq!((receive_request(&mut b, now, 7), receive_request(&mut b, now, 7)), (None, None));
    assert_eq!(messages(&mut b), [(5, status::LOST), (7, status::LEFT), (7, status::LEFT)]);
    assert_eq!(b.metrics().requests_received, 1);
}

#[test]
fn a_leaving_member_rejects_a_request_even_if_its_stream_delivers_nothing() {
    let (mut a, mut b, now) = (numbered(1), numbered(2), Mono(0));
    let number = request(&mut a, now, 2, SECOND * 10);
    b.leave(now, SECOND);
    assert_eq!(receive_request(&mut b, now, number), None);
    assert!(!b.is_busy());
    while let Some(action) = b.poll() {
        if let Action::Send { message, .. } = action {
            a.handle_engine(now, FromEngine::Received { from: MemberId(2), name: Arc::from("b"), message });
        }
    }
    assert!(!a.outbound.waits_for(MemberId(2)));
}

/// Two instances with the same name pick the same random range of request numbers.
#[test]
fn request_numbers_can_be_reused_after_the_requester_expires() {
    let (mut b, now) = (exchange(), Mono(0));
    b.inbound.settle(now, &mut b.common, (MemberId(1), "a"), 9);
    assert_eq!(receive_request(&mut b, now + SECOND * 1_200, 5), None, "this may be a late copy");
    assert!(receive_request(&mut b, now + SECOND * 5_000, 5).is_some());
}

#[test]
fn answers_are_cached_for_30_s_and_request_numbers_for_60_s() {
    let (mut b, mut now) = (exchange(), Mono(0));
    let ticket = receive_request(&mut b, now, 5).unwrap();
    answer(&mut b, now, ticket, (status::OK, 0), b"x");
    // Request 3 is still running when the number of request 5 is forgotten.
    let slow = receive_request(&mut b, now, 3).unwrap();
    let mut kept = BTreeMap::new();
    for second in 1..100 {
        now = Mono(0) + SECOND * second;
        b.handle_timeout(now);
        messages(&mut b);
        assert_eq!(receive_request(&mut b, now, 5), None);
        kept.insert(second, messages(&mut b));
        assert!(receive_request(&mut b, now, 3).is_none() && messages(&mut b).is_empty());
    }
    let until =
        kept.iter().filter(|(_, messages)| **messages == [(5, status::OK)]).map(|(second, _)| *second).max();
    assert!(until.is_some_and(|until| (29..=45).contains(&until)), "{until:?}");
    assert!(kept.range(46..).all(|(_, messages)| *messages == [(5, status::LOST)]));
    answer(&mut b, now, slow, (status::OK, 0), b"y");
    assert_eq!(messages(&mut b), [(3, status::OK)]);
    assert!(b.common.reached_limits.is_empty(), "an expiry is not a limit");
}

#[test]
fn full_cache_evicts_the_oldest_answers() {
    let (mut b, now) = (exchange(), Mono(0));
    let megabyte = vec![0; 1 << 20];
    for number in 0..65 {
        let ticket = receive_request(&mut b, now, number).unwrap();
        answer(&mut b, now, ticket, (status::OK, 0), &megabyte);
    }
    messages(&mut b);
    assert!(b.common.reached_limits.is_empty(), "an eviction alone fails no request");
    for number in [0, 1, 64] {
        assert_eq!(receive_request(&mut b, now, number), None);
    }
    assert_eq!(messages(&mut b), [(0, status::LOST), (1, status::OK), (64, status::OK)]);
    assert_eq!(Vec::from_iter(b.common.reached_limits), [("cached responses", 65_536)]);
}

#[test]
fn slow_request_that_is_older_than_all_remembered_numbers_reports_the_limit() {
    let (mut b, now) = (exchange(), Mono(0));
    for number in 1..=65_536 + 262_144 + 1 {
        let ticket = receive_request(&mut b, now, number).unwrap();
        answer(&mut b, now, ticket, (status::OK, 0), b"");
        messages(&mut b);
    }
    assert!(b.common.reached_limits.is_empty());
    assert_eq!(receive_request(&mut b, now, 0), None);
    assert_eq!(Vec::from_iter(b.common.reached_limits), [("numbers of completed requests", 262_144)]);
}

#[test]
fn evicted_sender_is_reported_while_its_duplicates_may_arrive() {
    let reached = |age: Duration| {
        let mut b = exchange();
        for id in 10..10 + 16_384 {
            b.inbound.settle(Mono(0), &mut b.common, (MemberId(id), &format!("m{id}")), 1);
            b.reliable.deduplicate(Mono(0), &mut b.common, MemberId(id), 1);
        }
        assert!(b.common.reached_limits.is_empty());
        receive_request(&mut b, Mono(0) + age, 1).unwrap();
        b.reliable.deduplicate(Mono(0) + age, &mut b.common, MemberId(1), 1);
        Vec::from_iter(b.common.reached_limits)
    };
    let both = [("senders of direct messages", 16_384), ("senders of requests", 16_384)];
    assert_eq!(reached(SECOND * 3_599), both);
    assert_eq!(reached(SECOND * 3_600), [], "deployments fill these tables with exited processes");
}

#[test]
fn unanswered_request_is_retried_with_backoff_until_it_times_out() {
    let (mut a, start) = (exchange(), Mono(0));
    let number = request(&mut a, start, 2, SECOND * 30);
    let mut sent = Vec::new();
    while a.deadline() < start + SECOND * 30 {
        let now = a.deadline();
        a.handle_timeout(now);
        for seq in retried(&mut a, now) {
            sent.push(now.since(start).as_millis());
            confirm(&mut a, now, 2, seq);
        }
    }
    assert_eq!(sent, [500, 2_500, 6_500, 14_500, 22_500]);
    a.handle_timeout(start + SECOND * 30);
    assert_eq!(poll(&mut a).ended, [(number, FailureReason::TimedOut)]);
    a.outbound.end(number, &mut a.reliable);
    assert_eq!(a.deadline(), Mono::FAR);
}

#[test]
fn cancelled_request_is_not_retried() {
    let (mut a, start) = (exchange(), Mono(0));
    let numbers = [request(&mut a, start, 2, SECOND * 30), request(&mut a, start, 2, SECOND * 30)];
    a.outbound.end(numbers[0], &mut a.reliable);
    a.handle_timeout(start + SECOND);
    let seqs = retried(&mut a, start + SECOND);
    assert_eq!(seqs.len(), 1);
    a.outbound.end(numbers[1], &mut a.reliable);
    assert_eq!(a.counts(), [0; 3]);
    assert_eq!((a.deadline(), a.outbound.first()), (Mono::FAR, None));
}

#[test]
fn concurrent_retries_are_limited_and_the_rest_are_queued() {
    let (mut a, start) = (exchange(), Mono(0));
    for _ in 0..1_000 {
        request(&mut a, start, 2, SECOND * 30);
    }
    a.handle_timeout(start + SECOND);
    let mut seqs: VecDeque<u32> = retried(&mut a, start + SECOND).into();
    let mut all = seqs.len();
    assert_eq!(all, 256);
    while let Some(seq) = seqs.pop_front() {
        confirm(&mut a, start + SECOND, 2, seq);
        let next = retried(&mut a, start + SECOND);
        all += next.len();
        seqs.extend(next);
    }
    assert_eq!(all, 1_000);
}

#[test]
fn pending_requests_are_limited() {
    let mut a = exchange();
    for _ in 0..REQUESTS_MAX {
        request(&mut a, Mono(0), 2, SECOND);
    }
    assert_eq!(a.outbound.next_number(), None);
    let first = a.outbound.first().unwrap();
    a.outbound.end(first, &mut a.reliable);
    assert!(a.outbound.next_number().is_some());
}

#[test]
fn requests_fail_immediately_on_death_and_after_the_announced_time_on_leave() {
    let (mut a, start) = (exchange(), Mono(0));
    let [dead, left, draining] = [2, 3, 3].map(|to| request(&mut a, start, to, SECOND * 60));
    let ms = 5_000_u32.to_le_bytes();
    a.handle_direct(start, (MemberId(3), "b"), (STILL_RUNNING, draining), "", &ms, false);
    for (id, left) in [(2, false), (3, true)] {
        a.handle_engine(start, FromEngine::Gone { id: MemberId(id), left });
    }
    assert_eq!(
        failures(&mut a, 0..7_000, 1),
        [
            (0, dead, FailureReason::MemberGone),
            (1_000, left, FailureReason::MemberGone),
            (6_000, draining, FailureReason::MemberGone)
        ]
    );
}

#[test]
fn wait_for_a_member_that_left_is_extended_once_for_a_blocked_application() {
    let mut a = exchange();
    let number = request(&mut a, Mono(0), 2, SECOND * 60);
    a.handle_engine(Mono(0), FromEngine::Gone { id: MemberId(2), left: true });
    assert_eq!(failures(&mut a, 0..20_000, 3_000), [(6_000, number, FailureReason::MemberGone)]);
}

#[test]
fn leave_notices_are_reliable_for_retried_requests_and_leave_room_for_answers() {
    let retry = |b: &mut Exchange, number| {
        b.handle_direct(Mono(0), (MemberId(1), "a"), (REQUEST, number), "t", b"x", true);
    };
    let mut b = exchange();
    for number in 0..5_000 {
        receive_request(&mut b, Mono(0), number).unwrap();
    }
    retry(&mut b, 0);
    b.leave(Mono(0), SECOND * 2);
    let actions = poll(&mut b);
    assert_eq!((actions.directs.len(), actions.seqs.len()), (5_000, 1));
    (1..5_000).for_each(|number| retry(&mut b, number));
    assert_eq!(b.reliable.len(), 1_024);
}

#[test]
fn leave_waits_neither_for_a_lost_notice_nor_for_a_dead_requester() {
    for dies in [false, true] {
        let (mut b, now) = (exchange(), Mono(0));
        let ticket = receive_request(&mut b, now, 1).unwrap();
        b.handle_direct(now, (MemberId(1), "a"), (REQUEST, 1), "t", b"x", true);
        b.leave(now, SECOND * 2);
        let mut actions = std::iter::from_fn(|| b.poll());
        assert!(actions.any(|action| matches!(action, Action::Send { waits: None, .. })));
        if dies {
            b.handle_engine(now, FromEngine::Gone { id: MemberId(1), left: false });
        }
        answer(&mut b, now, ticket, (status::OK, 0), b"");
        if !dies {
            assert!(b.is_busy());
            let seq = poll(&mut b).seqs[0];
            confirm(&mut b, now, 1, seq);
        }
        assert!(!b.is_busy());
    }
}

#[test]
fn leave_notifies_requesters_and_waits_for_running_responders() {
    let (mut b, now) = (exchange(), Mono(0));
    let runs = [4, 6].map(|number| receive_request(&mut b, now, number).unwrap());
    assert!(b.leave(now, SECOND * 2));
    let ms: Arc<[u8]> = Arc::from(&2_000_u32.to_le_bytes()[..]);
    assert_eq!(poll(&mut b).directs, [(STILL_RUNNING, 4, Arc::clone(&ms)), (STILL_RUNNING, 6, ms)]);
    answer(&mut b, now, runs[0], (status::OK, 0), b"");
    b.handle_timeout(now + SECOND);
    assert!(poll(&mut b).busy.is_none() && b.leave(now, SECOND));
    answer(&mut b, now + SECOND, runs[1], (status::OK, 0), b"");
    b.handle_timeout(b.deadline());
    assert_ne!(poll(&mut b).busy, Some(false), "the answer must be written first");
    b.handle_timeout(b.deadline());
    assert!(poll(&mut b).busy == Some(false) && !b.leave(now, SECOND));
}

#[test]
fn leave_reports_completion_of_messages_sent_after_it_began() {
    let (mut a, mut now) = (exchange(), Mono(0));
    assert!(!a.leave(now, SECOND));
    a.handle_timeout(now);
    assert_eq!(poll(&mut a).busy, Some(false));
    // The runtime calls `leave` again once it has a thread for it, and the application may send messages in
    // between.
    let seq = a
        .reliable
        .send(now, &mut a.common, MemberId(2), "t", Arc::default(), SECOND, MessagePurpose::Query)
        .unwrap();
    assert!(a.leave(now, SECOND));
    assert_eq!(poll(&mut a).busy, Some(true));
    confirm(&mut a, now, 2, seq);
    while now < Mono(0) + SECOND / 2 {
        now = now + CHECK_INTERVAL;
        a.handle_timeout(now);
    }
    assert_eq!(poll(&mut a).busy, Some(false));
}

#[test]
fn messages_rejected_by_a_full_stream_are_retried_within_size_and_time_limits() {
    let (mut b, now, payload) = (exchange(), Mono(0), Arc::from(vec![0; 1 << 20]));
    let direct = |number| {
        let (topic, payload, until) = (String::new(), Arc::clone(&payload), now + SECOND * 30);
        Direct { to: MemberId(2), kind: ANSWER, number, topic, payload, until }
    };
    (0..300).for_each(|number| b.inbound.retry_later(now, direct(number)));
    b.handle_timeout(now + SECOND);
    assert_eq!(messages(&mut b), (0..256).map(|number| (number, status::OK)).collect::<Vec<_>>());
    b.inbound.retry_later(now + SECOND, direct(0));
    b.handle_timeout(now + SECOND * 2);
    assert_eq!(messages(&mut b).len(), 1, "the queue has capacity again");
    b.inbound.retry_later(now + SECOND * 30, direct(0));
    assert_eq!(b.deadline(), Mono::FAR, "the message has expired");
}

#[test]
fn requester_sends_settled_after_many_answers() {
    let (mut a, mut b, now) = (exchange(), exchange(), Mono(0));
    let open = request(&mut a, now, 2, SECOND);
    for _ in 0..64 {
        let number = request(&mut a, now, 2, SECOND);
        let ticket = receive_request(&mut b, now, number).unwrap();
        answer(&mut b, now, ticket, (status::OK, 3), b"y");
        let topic = format::load_topic(3);
        let outcome = a.handle_direct(now, (MemberId(2), "b"), (ANSWER, number), &topic, b"y", false);
        assert_eq!(outcome, ReceiveOutcome::Answered { status: status::OK, load: 3 });
        assert_eq!(
            a.handle_direct(now, (MemberId(2), "b"), (ANSWER, number), &topic, b"y", false),
            ReceiveOutcome::Nothing
        );
    }
    assert_eq!(poll(&mut a).directs, [(SETTLED, open, Arc::default())]);
    // One long answer counts as many short ones.
    a.handle_direct(now, (MemberId(2), "b"), (ANSWER, open), "", &vec![0; 1 << 20], false);
    assert_eq!(poll(&mut a).directs, [(SETTLED, open + 65, Arc::default())]);
    b.inbound.settle(now, &mut b.common, (MemberId(1), "a"), open + 65);
    assert_eq!(b.inbound.cache_size(), (0, 0));
}

/// The ID of the member with index `n`.
fn id(n: usize) -> MemberId {
    MemberId(n as u64 + 1)
}

fn number_of(id: MemberId) -> usize {
    id.0 as usize - 1
}

enum Packet {
    Direct(Direct),
    Message(Message, bool),
    Query(Vec<u8>),
}

/// A simulated cluster whose streams and datagrams lose messages. Datagrams are also duplicated, and queries
/// always arrive.
struct Net {
    now: Mono,
    members: Vec<Exchange>,
    loss: f64,
    cut: Option<usize>,
    rng: Rng,
    network: Network<(usize, usize, Packet)>,
    events: Vec<Vec<Event>>,
    /// Payloads of the requests that each member ran, and of the answers that it received.
    ran: Vec<Vec<Vec<u8>>>,
    answered: Vec<Vec<Vec<u8>>>,
}

impl Net {
    fn new(count: usize, loss: f64, seed: u64) -> Net {
        let mut net = Net {
            now: Mono(0),
            members: (0..count).map(|n| numbered(id(n).0)).collect(),
            loss,
            cut: None,
            rng: Rng::from_number(seed),
            network: Network::default(),
            events: vec![Vec::new(); count],
            ran: vec![Vec::new(); count],
            answered: vec![Vec::new(); count],
        };
        for (n, member) in net.members.iter_mut().enumerate() {
            let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
            let peer = |n| Peer { id: id(n), address, suspect: false, started: Wall(0) };
            let peers = (0..count).filter(|other| *other != n).map(peer).collect();
            let now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000) };
            let tags = Tags::from([("n".into(), n.to_string())]);
            member.set_view(
                &View { now, round_trips: Default::default(), me: id(n), tags, peers, wait: SECOND / 20 },
                count,
            );
            member.queries.respond("q", 1).unwrap();
        }
        net
    }

    /// Starts a query from member `from` that waits for the members `to`.
    fn query(&mut self, from: usize, to: &[usize], filter: &Tags, timeout: Duration) -> u32 {
        let to = to.iter().map(|n| (id(*n), Arc::from(format!("m{n}")))).collect();
        let (number, plain) =
            self.members[from].query(self.now, to, "q", (b"?", &[]), filter, timeout).unwrap();
        for n in (0..self.members.len()).filter(|n| *n != from) {
            self.put(from, n, Packet::Query(plain.clone()));
        }
        number
    }

    fn put(&mut self, from: usize, to: usize, packet: Packet) {
        self.network.send(self.now + self.rng.up_to(SECOND / 20), (from, to, packet));
    }

    fn act(&mut self, n: usize, action: Action) {
        let is_cut = |to: MemberId| self.cut.is_some_and(|cut| cut == n || cut == number_of(to));
        match action {
            Action::Direct(direct) if is_cut(direct.to) || self.rng.chance(self.loss) => {}
            Action::Direct(direct) => self.put(n, number_of(direct.to), Packet::Direct(direct)),
            Action::Send { to, .. } if is_cut(to) || self.rng.chance(self.loss) => {}
            Action::Send { to, message, waits } => {
                for _ in 0..if waits.is_none() { 2 } else { 1 } {
                    self.put(n, number_of(to), Packet::Message(message.clone(), waits.is_some()));
                }
            }
            Action::Engine(_) => {}
            Action::Event(event) => self.events[n].push(event),
            Action::Defer(DeferredEvent::RetryDue) => self.members[n].handle_overdue(self.now),
            Action::Defer(waiting) => self.handle_event(n, waiting.exchange_event().unwrap()),
        }
    }

    fn handle_event(&mut self, n: usize, event: ExchangeEvent<'_>) {
        match event {
            ExchangeEvent::Request { ticket, payload, .. } => {
                self.ran[n].push(payload.to_vec());
                answer(&mut self.members[n], self.now, ticket, (status::OK, 0), payload);
            }
            ExchangeEvent::Answered { payload, .. } => self.answered[n].push(payload.to_vec()),
            ExchangeEvent::Failed { .. } | ExchangeEvent::Abandoned { .. } | ExchangeEvent::RetryDue => {
                panic!("unexpected timeout")
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            for n in 0..self.members.len() {
                while let Some(action) = self.members[n].poll() {
                    self.act(n, action);
                }
            }
            let deadline = self.members.iter().map(Exchange::deadline).min().unwrap();
            match self.network.step(&mut self.now, deadline, end) {
                Some(Step::Deliver((from, to, packet))) => self.deliver(from, to, packet),
                Some(Step::Timeout) => self.members.iter_mut().for_each(|m| m.handle_timeout(self.now)),
                None => return,
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, packet: Packet) {
        let (sender, name, now) = (id(from), format!("m{from}"), self.now);
        match packet {
            Packet::Query(plain) => self.members[to].handle_query(now, &plain, &[]),
            Packet::Message(message, true) => {
                let plain = self.members[from].encode_as_datagram(&message);
                self.members[to].handle_datagram_encoded(now, (sender, &name), &plain);
            }
            Packet::Message(message, false) => {
                let outcome = FromEngine::Received { from: sender, name: Arc::from(name), message };
                self.members[to].handle_engine(now, outcome);
            }
            Packet::Direct(Direct { kind, number, topic, payload, .. }) => {
                let outcome = self.members[to].handle_direct(
                    now,
                    (sender, &name),
                    (kind, number),
                    &topic,
                    &payload,
                    false,
                );
                if let Some(event) = outcome.exchange_event(&name, number, &topic, &payload) {
                    self.handle_event(to, event);
                }
            }
        }
    }

    /// Answers all pending queries at member `n`, and returns their count.
    fn respond(&mut self, n: usize, status: AnswerStatus) -> usize {
        let is_query = |event: &Event| matches!(event, Event::QueryReceived { .. });
        let (received, rest) = std::mem::take(&mut self.events[n]).into_iter().partition(is_query);
        self.events[n] = rest;
        let received: Vec<Event> = received;
        for event in &received {
            let Event::QueryReceived { query, .. } = event else { continue };
            let Exchange { common, reliable, queries, .. } = &mut self.members[n];
            let payload = Arc::from(format!("m{n}").as_bytes());
            queries.answer(self.now, (common, reliable), *query, (status, payload));
        }
        received.len()
    }

    /// The members that have answered a query, in order.
    fn answers(&self, n: usize, expected: u32) -> Vec<&str> {
        let from = |event: &'_ Event| match event {
            Event::AnswerReceived { query, payload, .. } => (*query == expected).then(|| payload.to_vec()),
            _ => None,
        };
        let names = ["m0", "m1", "m2"];
        let received: Vec<Vec<u8>> = self.events[n].iter().filter_map(from).collect();
        assert!(received.len() <= names.len(), "{received:?}");
        names.into_iter().filter(|name| received.iter().any(|received| received == name.as_bytes())).collect()
    }

    /// The result of a finished query: the numbers of silent and of departed members.
    fn ended(&self, n: usize, expected: u32) -> Option<(usize, usize)> {
        self.events[n].iter().find_map(|event| match event {
            Event::QueryEnded { query, silent, gone } if *query == expected => {
                Some((silent.len(), gone.len()))
            }
            _ => None,
        })
    }

    /// The result of a reliable message: whether it was delivered, and whether its receiver is gone.
    fn sent(&self, n: usize, expected: u32) -> Option<(bool, bool)> {
        self.events[n].iter().find_map(|event| match event {
            Event::DirectEnded { number, delivered, gone } if *number == expected => {
                Some((*delivered, *gone))
            }
            _ => None,
        })
    }
}

#[test]
fn requests_messages_and_answers_are_delivered_exactly_once_under_loss() {
    for seed in 0..3 {
        let mut net = Net::new(3, 0.4, seed);
        let (mut seqs, mut queries) = (Vec::new(), Vec::new());
        for n in 0..200_u32 {
            let payload = n.to_le_bytes();
            let Exchange { common, outbound, .. } = &mut net.members[0];
            outbound.register(net.now, common, Some(id(1)), "m1".into(), "t", &payload, SECOND * 600);
            seqs.push(net.members[0].send(net.now, id(2), "t", payload.to_vec().into(), SECOND * 600));
            if n % 20 == 0 {
                queries.push(net.query(0, &[0, 1, 2], &Tags::new(), SECOND * 600));
            }
        }
        for _ in 0..300 {
            net.run(SECOND / 5);
            for n in 0..3 {
                net.respond(n, AnswerStatus::Ok);
            }
        }
        for received in [&mut net.ran[1], &mut net.answered[0]] {
            received.sort();
            received.dedup();
            assert_eq!(received.len(), 200, "seed {seed}");
        }
        assert_eq!(net.members[1].metrics().requests_received, 200);
        assert!(seqs.into_iter().all(|number| net.sent(0, number.unwrap()) == Some((true, false))));
        let received =
            net.events[2].iter().filter(|event| matches!(event, Event::DirectReceived { .. })).count();
        assert_eq!((received, net.members[2].metrics().mail_known > 0), (200, true));
        for query in queries {
            assert_eq!((net.answers(0, query), net.ended(0, query)), (vec!["m0", "m1", "m2"], Some((0, 0))));
        }
        assert!(net.members.iter().all(|member| member.counts() == [0; 3]), "seed {seed}");
    }
}

#[test]
fn query_reaches_members_with_matching_tags_and_finishes_when_all_answer() {
    let mut net = Net::new(3, 0.0, 1);
    let only = Tags::from([("n".into(), "2".into())]);
    let query = net.query(0, &[2], &only, SECOND * 2);
    net.run(SECOND / 10);
    assert_eq!([net.respond(1, AnswerStatus::Ok), net.respond(2, AnswerStatus::Error)], [0, 1]);
    net.run(SECOND / 10);
    assert_eq!((net.answers(0, query), net.ended(0, query)), (vec!["m2"], Some((0, 0))));

    // m0 has no responder, and m2 does not answer in time.
    net.members[0].queries.unrespond("q");
    let query = net.query(0, &[0, 1, 2], &Tags::new(), SECOND * 2);
    net.run(SECOND / 10);
    assert_eq!((net.respond(1, AnswerStatus::Ok), net.ended(0, query)), (1, None));
    net.run(SECOND * 2);
    assert_eq!((net.answers(0, query), net.ended(0, query)), (vec!["m1"], Some((1, 0))));
    assert_eq!(net.respond(2, AnswerStatus::Ok), 1, "received, but answered too late");

    // A query that matches no member finishes immediately, and a cancelled query leaves no state behind.
    let unmatched = net.query(0, &[], &Tags::from([("n".into(), "9".into())]), SECOND * 2);
    let unread = net.query(0, &[2], &only, SECOND * 2);
    net.members[0].queries.cancel(unread);
    net.run(SECOND / 10);
    assert_eq!((net.ended(0, unmatched), net.respond(2, AnswerStatus::Ok)), (Some((0, 0)), 1));
    net.run(SECOND * 3);
    assert!(net.answers(0, unread).is_empty() && net.ended(0, unread).is_none());
    assert!(net.members.iter().all(|member| member.counts() == [0; 3]));
}

#[test]
fn query_is_answered_within_the_supported_clock_skew_but_not_long_after_its_timeout() {
    for (behind_ms, responders) in [(-9_900, 1), (9_900, 1), (12_000, 0)] {
        let mut net = Net::new(2, 0.0, 1);
        let now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000_u64.saturating_add_signed(behind_ms)) };
        let (tags, peers) = (Tags::new(), Vec::new());
        let view = View { now, round_trips: Default::default(), me: id(1), tags, peers, wait: SECOND / 20 };
        net.members[1].queries.set_view(&view, 2);
        net.query(0, &[1], &Tags::new(), SECOND);
        net.run(SECOND / 10);
        assert_eq!(net.respond(1, AnswerStatus::Ok), responders, "{behind_ms} ms behind");
    }
}

#[test]
fn query_of_maximum_size_is_accepted() {
    let [mut a, mut b] = [1, 2].map(numbered);
    let (topic, payload) = ("t".repeat(256), vec![0; 1 << 20]);
    let filter = Tags::from([("k".repeat(255), "v".repeat(255))]);
    b.set_view(
        &View {
            now: Now::default(),
            round_trips: Default::default(),
            me: MemberId(2),
            tags: filter.clone(),
            peers: Vec::new(),
            wait: SECOND,
        },
        1,
    );
    b.queries.respond(&topic, 1).unwrap();
    let (_, plain) = a.query(Mono(0), BTreeMap::new(), &topic, (&payload, &[]), &filter, SECOND).unwrap();
    b.handle_query(Mono(0), &plain, &[]);
    assert_eq!(b.counts(), [0, 0, 1]);
}

#[test]
fn tag_filter_requires_every_tag_to_match() {
    let tags = |pairs: &[(&str, &str)]| -> Tags {
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    };
    let both = tags(&[("a", "1"), ("b", "2")]);
    assert!(has_tags(&both, &tags(&[])) && has_tags(&both, &tags(&[("a", "1")])));
    assert!(!has_tags(&both, &tags(&[("a", "1"), ("c", "3")])) && !has_tags(&both, &tags(&[("a", "2")])));
}

#[test]
fn send_delivers_locally_skips_other_instances_and_reports_failures() {
    let mut net = Net::new(2, 0.0, 1);
    let send = |net: &mut Net, to, timeout| {
        net.members[0].send(net.now, id(to), "t", Arc::default(), timeout).unwrap()
    };
    let own = send(&mut net, 0, SECOND);
    for (seq, to) in [(1, Some(MemberId(7))), (2, Some(id(1))), (3, None)] {
        let (seq, topic, payload) = (DIRECT_BIT | seq, "t".into(), Arc::default());
        let message = match to {
            Some(to) => Message::DirectTo { to, seq, topic, payload },
            None => Message::Direct { seq, topic, payload },
        };
        net.put(0, 1, Packet::Message(message, false));
    }
    net.run(SECOND / 10);
    assert_eq!((net.sent(0, own), net.events[1].len()), (Some((true, false)), 2));
    assert_eq!((net.members[1].metrics().mail_received, net.members[1].metrics().mail_stray), (2, 1));

    net.cut = Some(1);
    let [late, cancelled, gone] = [1, 60, 60].map(|time| send(&mut net, 1, SECOND * time));
    net.members[0].reliable.cancel(cancelled);
    net.run(SECOND * 9 / 10);
    assert_eq!(net.sent(0, late), None);
    net.run(SECOND / 5);
    assert_eq!((net.sent(0, late), net.sent(0, cancelled)), (Some((false, false)), None));
    net.members[0].handle_engine(net.now, FromEngine::Gone { id: id(1), left: false });
    net.run(SECOND / 5);
    assert_eq!((net.sent(0, gone), net.members[0].counts()), (Some((false, true)), [0; 3]));
}

#[test]
fn queries_in_flight_are_limited() {
    let mut a = exchange();
    let silent = BTreeMap::from([(MemberId(9), Arc::from("silent"))]);
    let mut query = || a.query(Mono(0), silent.clone(), "q", (b"?", &[]), &Tags::new(), SECOND).err();
    assert!((0..65_536).all(|_| query().is_none()));
    assert_eq!(query(), Some(CallError::TooMany { what: "queries", max: 65_536 }));
}

#[test]
fn send_limits_payload_size_and_messages_in_flight() {
    let mut a = exchange();
    let mut send = |bytes: usize| a.send(Mono(0), id(1), "t", vec![0; bytes].into(), SECOND);
    let too_long = CallError::Payload { bytes: (1 << 20) + 1, bytes_max: 1 << 20 };
    assert_eq!(send((1 << 20) + 1), Err(too_long));
    assert!((0..4_096).all(|_| send(1).is_ok()));
    assert_eq!(send(1), Err(CallError::TooMany { what: "unacknowledged messages", max: 4_096 }));
    let accepted = (2..12)
        .flat_map(|to| [to; 4_096])
        .take_while(|to| a.send(Mono(0), id(*to), "t", [0].into(), SECOND).is_ok());
    assert_eq!(accepted.count(), 32_768 - 4_096, "a silent receiver leaves room for the others");
}

#[test]
fn leaving_member_answers_only_the_queries_it_has_accepted() {
    for loss in [0.0, 0.2] {
        let mut net = Net::new(3, loss, 4);
        let accepted = net.query(0, &[2], &Tags::from([("n".into(), "2".into())]), SECOND * 60);
        net.run(SECOND / 5);
        assert!(net.members[2].leave(net.now, SECOND * 20));
        for n in 0..2 {
            net.members[n].handle_engine(net.now, FromEngine::Gone { id: id(2), left: true });
        }
        let later = net.query(1, &[0, 1, 2], &Tags::new(), SECOND * 60);
        net.run(SECOND * 5);
        assert_eq!(net.ended(0, accepted), None, "LEAVING extends the wait");
        assert_eq!([0, 1, 2].map(|n| net.respond(n, AnswerStatus::Ok)), [1, 1, 1]);
        net.run(SECOND * 5);
        assert_eq!((net.answers(0, accepted), net.ended(0, accepted)), (vec!["m2"], Some((0, 0))));
        assert_eq!((net.answers(1, later), net.ended(1, later)), (vec!["m0", "m1"], Some((0, 0))));
    }
}

#[test]
fn a_leave_notice_fails_no_call_while_its_sender_is_still_listed() {
    let mut net = Net::new(2, 0.0, 4);
    let query = net.query(0, &[1], &Tags::new(), SECOND * 60);
    net.run(SECOND / 5);
    net.members[1].leave(net.now, SECOND * 4);
    net.run(SECOND / 2);
    net.cut = Some(1);
    net.run(SECOND * 3);
    assert_eq!(net.ended(0, query), None);
    net.members[0].handle_engine(net.now, FromEngine::Gone { id: id(1), left: true });
    net.run(SECOND * 2);
    assert_eq!(net.ended(0, query), Some((0, 1)));
}

#[test]
fn query_waits_for_a_leaving_member_only_while_it_sends_leaving() {
    for crashes in [true, false] {
        let mut net = Net::new(2, 0.0, 4);
        let query = net.query(0, &[1], &Tags::new(), SECOND * 60);
        net.run(SECOND / 5);
        net.members[1].leave(net.now, SECOND * 4);
        net.members[0].handle_engine(net.now, FromEngine::Gone { id: id(1), left: true });
        net.run(SECOND / 10);
        net.cut = crashes.then_some(1);
        let mut waited = 0;
        while net.ended(0, query).is_none() {
            net.run(SECOND / 10);
            waited += 1;
        }
        assert_eq!(net.ended(0, query), Some((0, 1)));
        let expected = if crashes { 10..=22 } else { 38..=41 };
        assert!(expected.contains(&waited), "{waited}");
    }
}

/// For each reliable message sent in the first two seconds, whether it uses the stream.
fn stream_attempts(exchange: &mut Exchange) -> Vec<bool> {
    let mut attempts = Vec::new();
    for ms in 0..2_000 {
        exchange.handle_timeout(Mono(0) + Duration::from_millis(ms));
        while let Some(action) = exchange.poll() {
            if let Action::Send { waits, .. } = action {
                attempts.push(waits.is_some());
            }
        }
    }
    attempts
}

#[test]
fn connectionless_request_and_its_answer_use_the_stream_only_if_datagrams_fail_or_are_too_small() {
    let now = Mono(0);
    let fallback = [false, false, false, false, true];

    let mut a = exchange();
    a.reliable.wait = Duration::from_millis(20);
    let number = request(&mut a, now, 2, SECOND * 5);
    a.outbound.set_connectionless(number);
    assert!(a.outbound.send_reliably_now(now, &mut a.common, &mut a.reliable, number));
    assert_eq!(stream_attempts(&mut a), fallback);

    for (bytes, expected) in [(100, &fallback[..]), (2_000, &[true, false][..])] {
        let mut b = exchange();
        b.reliable.wait = Duration::from_millis(20);
        let outcome = b.handle_direct(now, (MemberId(2), "a"), (REQUEST, 1), "t", b"x", true);
        let ReceiveOutcome::Request(ticket) = outcome else { panic!("the request was rejected") };
        answer(&mut b, now, ticket, (status::OK, 0), &vec![0; bytes]);
        assert_eq!(stream_attempts(&mut b), expected);
    }
}
