//! Tests large records (`R6`) and streams.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod lost_requests;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::shared::budget::{Budget, Class};
use crate::shared::entry::{Entry, Version};
use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile};
use crate::shared::record::RecordHasher;
use crate::shared::wire::{self, message_bytes};
use crate::time::{Stamp, Wall};

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(ms) }
}

fn address(n: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7946))
}

fn member(n: u64) -> Member {
    let profile = Profile {
        name: format!("m{n}").as_str().into(),
        generation: Generation(1),
        id: MemberId(n),
        revision: 0,
        address: address(n),
        tags: Default::default(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

fn entry(n: u64, bytes: usize) -> Arc<Entry> {
    let version = Version { stamp: Stamp(n + 1), writer: MemberId(9) };
    let key = format!("key{n}").into_bytes().into();
    Arc::new(Entry { key, value: vec![7; bytes].into(), version, tombstone: false, ttl_ms: None })
}

/// A fake [`StreamSource`], with entries by ID and a configurable number of pages.
#[derive(Default)]
struct FakeSource {
    records: BTreeMap<RumorId, Arc<Entry>>,
    pages: u64,
    page_bytes: usize,
}

impl StreamSource for FakeSource {
    fn record(&mut self, id: RumorId) -> Option<(u8, Record)> {
        self.records.get(&id).map(|e| (3, Record::Entry(e.clone())))
    }
    fn page(&mut self, tree: Tree, from: u64, _: usize) -> Page {
        let last = from + 1 >= self.pages;
        let records = [Record::Entry(entry(from, self.page_bytes))].into_iter().collect();
        Page { tree, from, next: from + 1, last, records, statements: Vec::new() }
    }
}

/// One member under test.
struct TestMember {
    transfer: Transfer,
    member_table: MemberTable,
    budget: Budget,
    source: FakeSource,
}

impl TestMember {
    fn new(n: u64, others: u64) -> TestMember {
        let config = Config { bytes_per_second_max: 256_000, ..Config::lan() };
        let hasher = RecordHasher::new("test");
        let mut member_table = MemberTable::new(hasher, member(n), 1, 1_000, Duration::from_secs(86_400));
        for other in (1..=others).filter(|&o| o != n) {
            member_table.merge(at(0), &member(other));
        }
        let budget = Budget::new(config.bytes_per_second_max, at(0).mono);
        TestMember {
            transfer: Transfer::new(&config, at(0)),
            member_table,
            budget,
            source: FakeSource::default(),
        }
    }

    fn put(&mut self, e: &Arc<Entry>) -> RumorId {
        let id = self.member_table.hasher().entry_rumor(e);
        self.source.records.insert(id, e.clone());
        id
    }

    fn polled(&mut self, ms: u64) -> Vec<TransferAction> {
        let mut actions = Vec::new();
        while let Some(a) = self.transfer.poll_action(at(ms), &mut self.budget, &mut self.source) {
            actions.push(a);
        }
        actions
    }

    fn message(&mut self, ms: u64, stream: StreamId, from: u64, message: Message) -> Delivered {
        self.transfer.handle_message(at(ms), stream, MemberId(from), message, &self.member_table)
    }

    fn announced(&mut self, ms: u64, from: u64, id: RumorId) {
        self.transfer.handle_announced(at(ms), MemberId(from), id, false, &self.member_table);
    }

    fn closed(&mut self, ms: u64, stream: StreamId) {
        self.transfer.handle_closed(at(ms), stream, &self.member_table);
    }

    fn timeout(&mut self, ms: u64) {
        self.transfer.handle_timeout(at(ms), &self.member_table);
    }
}

fn opened(actions: &[TransferAction]) -> Vec<(StreamId, SocketAddr)> {
    let open = |a: &TransferAction| {
        if let TransferAction::Open { stream, to } = a { Some((*stream, *to)) } else { None }
    };
    actions.iter().filter_map(open).collect()
}

fn frames(actions: Vec<TransferAction>) -> Vec<Message> {
    let frame = |a| if let TransferAction::SendFrame { message, .. } = a { Some(message) } else { None };
    actions.into_iter().filter_map(frame).collect()
}

/// Runs a member with streams that are always writable. Returns its reassembled messages, each with the time
/// of its last part.
fn sent_by(side: &mut TestMember, from_ms: u64, to_ms: u64) -> Vec<(u64, StreamId, Message)> {
    let mut parts: BTreeMap<StreamId, Vec<u8>> = BTreeMap::new();
    let mut sent = Vec::new();
    for ms in from_ms..to_ms {
        if side.transfer.deadline() <= at(ms).mono {
            side.timeout(ms);
        }
        loop {
            let actions = side.polled(ms);
            if actions.is_empty() {
                break;
            }
            for action in actions {
                let TransferAction::SendFrame { stream, message } = action else { continue };
                side.transfer.handle_writable(at(ms), stream);
                if let Message::Part { last, bytes } = message {
                    let kept = parts.entry(stream).or_default();
                    kept.extend_from_slice(&bytes);
                    if last {
                        let limits = wire::Limits { value_bytes_max: 1 << 20 };
                        let whole =
                            wire::decode_message(kept, &limits, wire::Framing::Frame).unwrap().unwrap();
                        kept.clear();
                        sent.push((ms, stream, whole));
                    }
                } else {
                    sent.push((ms, stream, message));
                }
            }
        }
    }
    sent
}

fn want(id: RumorId) -> Message {
    Message::Want { repair: false, large: true, ids: vec![id] }
}

fn busy(id: RumorId) -> Message {
    Message::Busy { tree: None, id: Some(id) }
}

#[test]
fn large_record_is_requested_once_and_arrives_in_parts() {
    let (mut a, mut b) = (TestMember::new(1, 3), TestMember::new(2, 3));
    let e = entry(1, 500_000);
    let id = b.put(&e);
    a.announced(0, 2, id);
    a.announced(1, 3, id);
    let open = opened(&a.polled(1));
    let &[(stream, to)] = &open[..] else { panic!("{open:?}") };
    assert_eq!((stream.0 % 2, to), (0, address(2)));
    a.transfer.handle_opened(at(2), stream);
    assert_eq!(frames(a.polled(2)), [want(id)]);
    let theirs = StreamId(1);
    b.transfer.handle_accepted(at(2), theirs, address(1));
    assert_eq!(b.message(2, theirs, 1, want(id)), Delivered::Nothing);
    let record = Record::Entry(e);
    let whole = Message::Record { hop: 3, record: record.clone() };
    let mut got = Vec::new();
    for ms in 2..4_000 {
        if b.transfer.deadline() <= at(ms).mono {
            b.timeout(ms);
        }
        for part in frames(b.polled(ms)) {
            assert!(matches!(&part, Message::Part { bytes, .. } if bytes.len() <= 8_000));
            b.transfer.handle_writable(at(ms), theirs);
            got.push(a.message(ms, stream, 2, part));
        }
    }
    assert_eq!(got.pop(), Some(Delivered::Record { hop: 3, record, repair: false }));
    assert!(got.len() >= 62 && got.iter().all(|d| *d == Delivered::Nothing), "{}", got.len());
    assert!(!a.transfer.wants.contains_key(&id));
    // A second copy is unrequested, so it is dropped.
    assert_eq!(a.message(4_000, stream, 2, whole), Delivered::Nothing);
    assert_eq!(a.transfer.metrics.dropped, 1);
}

#[test]
fn newer_version_completes_the_request_for_the_replaced_one() {
    let (mut a, mut b) = (TestMember::new(1, 3), TestMember::new(2, 3));
    let old = entry(1, 2_000);
    let id = b.put(&old);
    a.announced(0, 2, id);
    let stream = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(1), stream);
    assert_eq!(frames(a.polled(1)), [want(id)]);
    let version = Version { stamp: Stamp(50), writer: MemberId(9) };
    let newer = Arc::new(Entry { version, ..(*old).clone() });
    b.source.records.insert(id, newer.clone());
    b.transfer.handle_accepted(at(1), StreamId(1), address(1));
    b.message(1, StreamId(1), 1, want(id));
    let sent: Vec<Message> = sent_by(&mut b, 1, 1_000).into_iter().map(|(.., m)| m).collect();
    let record = Record::Entry(newer);
    assert_eq!(sent, [Message::Record { hop: 3, record: record.clone() }]);
    let got = a.message(1_000, stream, 2, Message::Record { hop: 3, record: record.clone() });
    assert_eq!(got, Delivered::Record { hop: 3, record, repair: false });
    assert!(!a.transfer.wants.contains_key(&id));
    assert!(a.transfer.streams.values().all(|s| s.requested.is_empty()), "its place is free for another");
}

#[test]
fn at_most_four_records_are_fetched_concurrently_over_a_reused_stream() {
    let mut a = TestMember::new(1, 3);
    let ids: Vec<RumorId> = (0..10).map(|n| RumorId { bucket: 1, tag: n }).collect();
    ids.iter().for_each(|&id| a.announced(0, 2, id));
    let open = opened(&a.polled(0));
    assert_eq!(open.len(), 1);
    let stream = open[0].0;
    a.transfer.handle_opened(at(1), stream);
    let mut requested = Vec::new();
    for ms in 2..20 {
        requested.extend(frames(a.polled(ms)));
        a.transfer.handle_writable(at(ms), stream);
    }
    assert_eq!(requested, ids[..4].iter().map(|&id| want(id)).collect::<Vec<_>>());
    // When one record arrives by another route, the next is requested.
    a.transfer.handle_arrived(at(20), ids[1], &a.member_table);
    assert_eq!(frames(a.polled(20)), [want(ids[4])]);
}

#[test]
fn server_rejects_a_fifth_record_with_busy_and_sends_one_frame_at_a_time() {
    let mut b = TestMember::new(2, 9);
    let ids: Vec<RumorId> = (0..6).map(|n| b.put(&entry(n, 5_000))).collect();
    for (n, &id) in ids.iter().enumerate() {
        let stream = StreamId(1 + 2 * n as u64);
        b.transfer.handle_accepted(at(0), stream, address(3 + n as u64));
        b.message(0, stream, 3 + n as u64, want(id));
    }
    let mut sent = frames(b.polled(0));
    b.timeout(200);
    sent.extend(frames(b.polled(200)));
    let records = sent.iter().filter(|m| matches!(m, Message::Record { .. })).count();
    assert_eq!((records, sent.len()), (4, 6));
    assert!(sent.contains(&busy(ids[4])) && sent.contains(&busy(ids[5])));
    // Nothing more is sent on a stream until it is writable.
    b.message(1, StreamId(1), 3, want(ids[1]));
    assert!(b.message(1, StreamId(1), 3, want(ids[1])) == Delivered::Nothing && b.polled(1).is_empty());
    b.transfer.handle_writable(at(2), StreamId(1));
    assert_eq!(frames(b.polled(2)), [busy(ids[1])], "small messages first");
}

#[test]
fn failed_fetch_is_retried_with_another_announcer_after_250_ms() {
    let mut a = TestMember::new(1, 4);
    let id = RumorId { bucket: 1, tag: 1 };
    a.announced(0, 2, id);
    let first = opened(&a.polled(0))[0];
    assert_eq!(first.1, address(2));
    a.announced(1, 3, id);
    a.announced(2, 4, id);
    a.transfer.handle_opened(at(3), first.0);
    a.polled(3);
    a.message(10, first.0, 2, busy(id));
    assert_eq!(a.transfer.deadline(), at(260).mono);
    a.timeout(259);
    assert!(a.polled(259).is_empty());
    a.timeout(260);
    let second = opened(&a.polled(260))[0];
    assert_eq!(second.1, address(4));
    a.closed(300, second.0);
    a.timeout(550);
    assert_eq!(opened(&a.polled(550))[0].1, address(3));
    // The current source dies, and another announcer takes over.
    a.member_table.set_liveness(at(551).mono, MemberId(3), Liveness::Dead);
    let third = StreamId(first.0.0 + 4);
    a.closed(560, third);
    a.timeout(810);
    assert_eq!(opened(&a.polled(810))[0].1, address(4));
}

/// Sets up member 1 in the middle of fetching a record from member 2. Returns the member, the record's ID,
/// the stream, and the last three parts, which are not delivered yet.
fn partly_fetched(bytes: usize) -> (TestMember, RumorId, StreamId, Vec<Message>) {
    let (mut a, mut b) = (TestMember::new(1, 9), TestMember::new(2, 9));
    let id = b.put(&entry(1, bytes));
    a.announced(0, 2, id);
    let up = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(0), up);
    a.polled(0);
    a.transfer.handle_writable(at(0), up);
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    b.message(0, StreamId(1), 1, want(id));
    let mut pieces = Vec::new();
    for ms in 0..4_000 {
        b.timeout(ms);
        pieces.extend(frames(b.polled(ms)));
        b.transfer.handle_writable(at(ms), StreamId(1));
    }
    let rest = pieces.split_off(pieces.len() - 3);
    for part in pieces {
        assert_eq!(a.message(4_000, up, 2, part), Delivered::Nothing);
    }
    let began = TransferAction::Began { id };
    assert_eq!(a.polled(4_000).iter().filter(|x| **x == began).count(), 1, "announced once");
    (a, id, up, rest)
}

#[test]
fn record_is_forwarded_while_it_is_still_arriving() {
    let (mut a, id, up, rest) = partly_fetched(500_000);
    a.transfer.handle_accepted(at(4_000), StreamId(1), address(3));
    a.message(4_000, StreamId(1), 3, want(id));
    let mut c = TestMember::new(3, 9);
    c.announced(4_000, 1, id);
    let theirs = opened(&c.polled(4_000))[0].0;
    c.transfer.handle_opened(at(4_000), theirs);
    c.polled(4_000);
    let mut got = Vec::new();
    let mut run = |a: &mut TestMember, from_ms: u64| {
        let mut pieces = 0;
        for ms in from_ms..from_ms + 4_000 {
            a.timeout(ms);
            for part in frames(a.polled(ms)) {
                a.transfer.handle_writable(at(ms), StreamId(1));
                got.push(c.message(ms, theirs, 1, part));
                pieces += 1;
            }
        }
        (pieces, got.last().cloned())
    };
    let (before, last) = run(&mut a, 4_000);
    assert!(before >= 60 && last == Some(Delivered::Nothing), "parts forwarded so far: {before}");
    let mut whole = Vec::new();
    for part in rest {
        whole.push(a.message(8_000, up, 2, part));
    }
    assert!(matches!(whole.last(), Some(Delivered::Record { .. })));
    let (after, last) = run(&mut a, 8_000);
    assert_eq!((after, last.as_ref()), (3, whole.last()), "and the rest");
    // Later requests are served from the store.
    assert_eq!(a.transfer.metrics.records_sent, 1);
    a.message(12_000, StreamId(1), 3, want(id));
    assert_eq!(frames(a.polled(12_000)), [busy(id)], "the fake source is empty");
}

#[test]
fn forwarding_is_aborted_with_busy_if_the_upstream_breaks_or_is_invalid() {
    let end = Message::Part { last: true, bytes: Vec::new().into() };
    for closed in [true, false] {
        let (mut a, id, up, _) = partly_fetched(500_000);
        a.transfer.handle_accepted(at(4_000), StreamId(1), address(3));
        a.message(4_000, StreamId(1), 3, want(id));
        assert!(matches!(&frames(a.polled(4_000))[..], [Message::Part { last: false, .. }]));
        a.transfer.handle_writable(at(4_000), StreamId(1));
        if closed {
            a.closed(4_000, up);
        } else {
            a.message(4_000, up, 2, Message::Part { last: true, bytes: vec![7; 100].into() });
        }
        let mut sent = Vec::new();
        for ms in 4_000..4_400 {
            a.timeout(ms);
            let more = frames(a.polled(ms));
            if !more.is_empty() {
                a.transfer.handle_writable(at(ms), StreamId(1));
            }
            sent.extend(more.into_iter().filter(|m| !matches!(m, Message::Want { .. })));
        }
        assert_eq!(sent, [end.clone(), busy(id)], "closed: {closed}");
        // The requester starts over with another announcer.
        let mut c = TestMember::new(3, 9);
        c.announced(0, 1, id);
        let theirs = opened(&c.polled(0))[0].0;
        c.message(1, theirs, 1, Message::Part { last: false, bytes: vec![7; 100].into() });
        for message in sent {
            c.message(2, theirs, 1, message);
        }
        c.announced(2, 4, id);
        c.timeout(252);
        assert_eq!(opened(&c.polled(252))[0].1, address(4));
    }
}

#[test]
fn second_requester_gets_busy_while_much_of_the_record_is_unsent() {
    for (bytes, refused) in [(200_000, true), (40_000, false)] {
        let mut b = TestMember::new(2, 9);
        let id = b.put(&entry(1, bytes));
        for n in 0..2 {
            b.transfer.handle_accepted(at(0), StreamId(1 + 2 * n), address(3 + n));
            b.message(0, StreamId(1 + 2 * n), 3 + n, want(id));
        }
        assert_eq!(frames(b.polled(0)).contains(&busy(id)), refused, "{bytes}");
    }
}

#[test]
fn stalled_reader_or_dead_source_does_not_block_other_peers() {
    let mut b = TestMember::new(2, 9);
    let id = b.put(&entry(1, 200_000));
    for n in 0..2 {
        b.transfer.handle_accepted(at(0), StreamId(1 + 2 * n), address(3 + n));
    }
    b.message(0, StreamId(1), 3, want(id));
    b.polled(0);
    b.message(900, StreamId(3), 4, want(id));
    assert_eq!(frames(b.polled(900)), [busy(id)]);
    b.transfer.handle_writable(at(950), StreamId(3));
    b.message(1_000, StreamId(3), 4, want(id));
    assert!(
        matches!(&frames(b.polled(1_000))[..], [Message::Part { .. }]),
        "the first took nothing for a second"
    );
    // The record is requested from member 2, which dies. Member 4 has it too.
    let mut a = TestMember::new(1, 9);
    a.announced(0, 2, id);
    a.announced(0, 4, id);
    assert_eq!(opened(&a.polled(0))[0].1, address(2));
    a.member_table.set_liveness(at(5_000).mono, MemberId(2), Liveness::Dead);
    a.transfer.handle_dead(at(5_000), address(2), &a.member_table);
    a.timeout(5_250);
    assert_eq!(opened(&a.polled(5_250))[0].1, address(4));
}

#[test]
fn source_that_is_silent_for_15_s_is_replaced() {
    let mut a = TestMember::new(1, 4);
    let id = RumorId { bucket: 1, tag: 1 };
    a.announced(0, 2, id);
    let silent = opened(&a.polled(0))[0];
    a.announced(1, 3, id);
    a.transfer.handle_opened(at(10), silent.0);
    assert_eq!(frames(a.polled(10)), [want(id)]);
    a.transfer.handle_writable(at(20), silent.0);
    assert!(a.polled(20).is_empty());
    assert_eq!(a.transfer.deadline(), at(15_010).mono);
    a.timeout(15_020);
    assert_eq!(a.polled(15_020), [TransferAction::Close { stream: silent.0 }]);
    a.timeout(15_270);
    assert_eq!(opened(&a.polled(15_270))[0].1, address(3));
}

#[test]
fn record_is_abandoned_after_six_broken_streams() {
    let mut a = TestMember::new(1, 2);
    let id = RumorId { bucket: 1, tag: 1 };
    a.announced(0, 2, id);
    let mut tries = 0;
    for ms in (0..60_000).step_by(50) {
        a.timeout(ms);
        for action in a.polled(ms) {
            match action {
                TransferAction::Open { stream, .. } => {
                    tries += 1;
                    a.closed(ms, stream);
                }
                TransferAction::GaveUp { id: which } => {
                    assert_eq!((which, tries), (id, 6));
                    assert!(!a.transfer.wants.contains_key(&id));
                    return;
                }
                other => panic!("{other:?}"),
            }
        }
    }
    panic!("never given up");
}

#[test]
fn probably_replaced_record_is_abandoned_after_thirty_busy_responses() {
    let mut a = TestMember::new(1, 2);
    let id = RumorId { bucket: 1, tag: 1 };
    a.announced(0, 2, id);
    let stream = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(0), stream);
    a.transfer.handle_arrived(at(0), RumorId { bucket: 1, tag: 2 }, &a.member_table);
    let mut tries = 0;
    for ms in (0..60_000).step_by(500) {
        a.timeout(ms);
        for message in frames(a.polled(ms)) {
            assert_eq!(message, want(id));
            tries += 1;
            a.transfer.handle_writable(at(ms), stream);
            a.message(ms, stream, 2, busy(id));
        }
    }
    assert_eq!((tries, a.transfer.wants.contains_key(&id)), (30, false));
}

#[test]
fn request_for_an_unknown_record_gets_busy() {
    let mut b = TestMember::new(2, 3);
    let id = RumorId { bucket: 1, tag: 1 };
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    b.message(0, StreamId(1), 1, want(id));
    assert_eq!(frames(b.polled(0)), [busy(id)]);
}

#[test]
fn busy_responses_are_charged_to_the_budget() {
    let mut b = TestMember::new(2, 3);
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    let before = b.budget.available(at(0).mono, Class::Members);
    b.message(0, StreamId(1), 1, want(RumorId { bucket: 1, tag: 1 }));
    let sent = frames(b.polled(0));
    let least: usize = sent.iter().map(message_bytes).sum();
    assert_eq!(sent.len(), 1);
    assert!(b.budget.available(at(0).mono, Class::Members) + least < before);
}

#[test]
fn large_records_are_sent_one_after_another_within_the_budget() {
    let mut b = TestMember::new(2, 9);
    let ids: Vec<RumorId> = (0..3).map(|n| b.put(&entry(n, 300_000))).collect();
    for (n, &id) in (0..).zip(&ids) {
        b.transfer.handle_accepted(at(0), StreamId(1 + 2 * n), address(3 + n));
        b.message(0, StreamId(1 + 2 * n), 3 + n, want(id));
    }
    let times: Vec<u64> = sent_by(&mut b, 0, 20_000).iter().map(|(ms, ..)| *ms).collect();
    assert_eq!(times.len(), 3);
    // 900 kB at 256 kB/s, minus the initial burst. Every sixteenth part goes to the longest-waiting stream.
    assert!((3_100..=4_200).contains(&times[2]), "{times:?}");
    assert!((900..=1_600).contains(&times[0]) && times[2] - times[1] >= 300, "{times:?}");
}

#[test]
fn transfer_leaves_budget_for_rumors_and_keeps_its_guaranteed_share() {
    let mut b = TestMember::new(2, 9);
    let id = b.put(&entry(1, 200_000));
    b.transfer.handle_accepted(at(0), StreamId(1), address(3));
    b.message(0, StreamId(1), 3, want(id));
    for ms in 0..500 {
        if b.transfer.deadline() <= at(ms).mono {
            b.timeout(ms);
        }
        drop(frames(b.polled(ms)));
        b.transfer.handle_writable(at(ms), StreamId(1));
        assert!(b.budget.available(at(ms).mono, Class::Entries) >= 16_000, "budget left for rumors at {ms}");
    }
    // Now small rumors consume all the available budget.
    let mut b = TestMember::new(2, 9);
    b.put(&entry(1, 200_000));
    b.transfer.handle_accepted(at(0), StreamId(1), address(3));
    b.message(0, StreamId(1), 3, want(id));
    let (mut small, mut large) = (0, 0);
    for ms in 0..4_000 {
        for class in [Class::Members, Class::Entries, Class::Repair] {
            while b.budget.try_spend(at(ms).mono, class, 1_400) {
                small += 1_400;
            }
        }
        if b.transfer.deadline() <= at(ms).mono {
            b.timeout(ms);
        }
        large += frames(b.polled(ms)).iter().map(message_bytes).sum::<usize>();
        b.transfer.handle_writable(at(ms), StreamId(1));
    }
    assert!((110_000..140_000).contains(&large), "an eighth of 1,024 kB: {large}, small {small}");
    assert!(small + large <= 4 * 256_000 + 80_000, "{small} and {large}");
}

#[test]
fn undecodable_parts_are_dropped_and_oversized_ones_close_the_stream() {
    let mut a = TestMember::new(1, 3);
    a.transfer.handle_accepted(at(0), StreamId(1), address(2));
    let part = |last, bytes: usize| Message::Part { last, bytes: vec![255; bytes].into() };
    assert_eq!(a.message(0, StreamId(1), 2, part(true, 100)), Delivered::Nothing);
    assert_eq!((a.transfer.metrics.dropped, a.polled(0).len()), (1, 0));
    for _ in 0..70 {
        a.message(0, StreamId(1), 2, part(false, 16_000));
    }
    assert_eq!(a.polled(0), [TransferAction::Close { stream: StreamId(1) }], "over 1 MiB and 64 KiB");
}

#[test]
fn pull_is_served_to_completion_at_ten_megabytes_per_second() {
    let mut b = TestMember::new(2, 3);
    (b.source.pages, b.source.page_bytes) = (400, 60_000);
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    b.message(0, StreamId(1), 1, Message::Pull { tree: Tree::Entries, cursor: 0 });
    let (mut bytes, mut pages, mut ended) = (0, Vec::new(), 0);
    for ms in 0..10_000 {
        if b.transfer.deadline() <= at(ms).mono {
            b.timeout(ms);
        }
        for message in frames(b.polled(ms)) {
            bytes += message_bytes(&message);
            let Message::Page(page) = message else { panic!() };
            pages.push(page.from);
            ended = ms;
            assert!(bytes as f64 <= 500_000.0 + 61_000.0 + 10_000.0 * ms as f64, "{bytes} at {ms}");
            b.transfer.handle_writable(at(ms), StreamId(1));
        }
    }
    assert_eq!(pages, (0..400).collect::<Vec<_>>());
    assert!((2_300..2_700).contains(&ended), "24 MB: {ended} ms");
}

#[test]
fn backpressure_pauses_pages_and_a_stalled_reader_is_disconnected() {
    let mut b = TestMember::new(2, 3);
    (b.source.pages, b.source.page_bytes) = (400, 60_000);
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    b.message(0, StreamId(1), 1, Message::Pull { tree: Tree::Entries, cursor: 7 });
    assert_eq!(frames(b.polled(0)).len(), 1);
    assert!(b.polled(1_000).is_empty());
    b.transfer.handle_writable(at(1_000), StreamId(1));
    let next = frames(b.polled(1_000));
    assert!(matches!(&next[..], [Message::Page(p)] if p.from == 8));
    b.timeout(60_999);
    assert!(b.polled(60_999).is_empty());
    b.timeout(61_000);
    assert_eq!(b.polled(61_000), [TransferAction::Close { stream: StreamId(1) }]);
    assert_eq!(b.transfer.deadline(), Mono::FAR);
}

#[test]
fn pull_over_the_limit_gets_busy_and_fails_on_the_requester() {
    const MAX: u64 = PULLS_SERVED_MAX as u64;
    let (mut a, mut b) = (TestMember::new(1, 9), TestMember::new(2, 9 + MAX));
    (b.source.pages, b.source.page_bytes) = (100, 1_000);
    for n in 0..=MAX {
        b.transfer.handle_accepted(at(0), StreamId(1 + 2 * n), address(3 + n));
        b.message(0, StreamId(1 + 2 * n), 3 + n, Message::Pull { tree: Tree::Entries, cursor: 0 });
    }
    let sent = frames(b.polled(0));
    let refused = Message::Busy { tree: Some(Tree::Entries), id: None };
    assert_eq!(sent.iter().filter(|m| **m == refused).count(), 1);
    assert_eq!(sent.iter().filter(|m| matches!(m, Message::Page(_))).count(), PULLS_SERVED_MAX);
    a.transfer.pull(at(0), Tree::Entries, address(2), 0, &a.member_table);
    let stream = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(1), stream);
    assert_eq!(frames(a.polled(1)), [Message::Pull { tree: Tree::Entries, cursor: 0 }]);
    a.message(2, stream, 2, refused);
    assert_eq!(a.polled(2), [TransferAction::PullFailed { tree: Tree::Entries, busy: true }]);
    // A page that arrives after the BUSY is unrequested, so it is dropped.
    let late = Page {
        tree: Tree::Entries,
        from: 0,
        next: 1,
        last: true,
        records: Default::default(),
        statements: Vec::new(),
    };
    assert_eq!(a.message(3, stream, 2, Message::Page(late.clone())), Delivered::Nothing);
    a.transfer.pull(at(4), Tree::Entries, address(2), 5, &a.member_table);
    assert!(opened(&a.polled(4)).is_empty(), "reused");
    assert_eq!(a.message(5, stream, 2, Message::Page(late.clone())), Delivered::Page(late.clone()));
    assert_eq!(a.message(6, stream, 2, Message::Page(late)), Delivered::Nothing, "it was the last");
}

#[test]
fn idle_streams_close_after_ten_seconds() {
    let mut a = TestMember::new(1, 3);
    a.transfer.pull(at(0), Tree::Entries, address(2), 0, &a.member_table);
    let stream = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(100), stream);
    a.polled(100);
    a.transfer.handle_writable(at(100), stream);
    let last = Page {
        tree: Tree::Entries,
        from: 0,
        next: 1,
        last: true,
        records: Default::default(),
        statements: Vec::new(),
    };
    a.message(5_000, stream, 2, Message::Page(last));
    assert_eq!(a.transfer.deadline(), at(15_000).mono);
    a.timeout(14_999);
    assert!(a.polled(14_999).is_empty());
    a.timeout(15_000);
    assert_eq!(a.polled(15_000), [TransferAction::Close { stream }]);
    // A stream that never connects times out after five seconds, and its pull fails.
    a.transfer.pull(at(20_000), Tree::Entries, address(3), 0, &a.member_table);
    let dead = opened(&a.polled(20_000))[0].0;
    a.timeout(25_000);
    let failed = TransferAction::PullFailed { tree: Tree::Entries, busy: false };
    assert_eq!(a.polled(25_000), [TransferAction::Close { stream: dead }, failed]);
}

#[test]
fn send_delivers_a_message_once_or_reports_the_failure() {
    let mut a = TestMember::new(1, 3);
    let mail =
        Message::DirectTo { to: MemberId(2), seq: 1, topic: "t".into(), payload: vec![0; 100_000].into() };
    a.transfer.send(at(0), MemberId(2), mail.clone(), &a.member_table);
    let stream = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(1), stream);
    // A retry is not queued while the first copy is still being sent.
    a.transfer.send(at(1), MemberId(2), mail.clone(), &a.member_table);
    let sent: Vec<Message> = sent_by(&mut a, 1, 3_000).into_iter().map(|(.., m)| m).collect();
    assert_eq!(sent, std::slice::from_ref(&mail));
    let failed = TransferAction::SendFailed { to: MemberId(3), message: mail.clone() };
    a.transfer.send(at(2), MemberId(3), mail.clone(), &a.member_table);
    let dead = opened(&a.polled(2))[0].0;
    a.closed(3, dead);
    assert_eq!(a.polled(3), [failed]);
    a.transfer.send(at(4), MemberId(77), mail.clone(), &a.member_table);
    assert_eq!(a.polled(4), [TransferAction::SendFailed { to: MemberId(77), message: mail.clone() }]);
    let mut b = TestMember::new(2, 3);
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    assert_eq!(b.message(0, StreamId(1), 1, mail.clone()), Delivered::Message(mail.clone()));
    // A stream belongs to one member.
    assert_eq!(b.message(0, StreamId(1), 3, mail), Delivered::Nothing);
    assert_eq!(b.polled(0), [TransferAction::Close { stream: StreamId(1) }]);
}

#[test]
fn answer_uses_the_requesters_stream_while_it_is_open() {
    let mut b = TestMember::new(2, 3);
    let history = |unused| Message::History { unused, table: Vec::new() };
    b.transfer.handle_accepted(at(0), StreamId(1), address(1));
    b.message(0, StreamId(1), 1, history(1));
    b.transfer.answer(at(1), MemberId(1), history(2), &b.member_table);
    let sent: Vec<_> = sent_by(&mut b, 1, 10).into_iter().map(|(_, stream, m)| (stream, m)).collect();
    assert_eq!(sent, [(StreamId(1), history(2))]);
    b.closed(10, StreamId(1));
    b.transfer.answer(at(11), MemberId(1), history(3), &b.member_table);
    let to: Vec<_> = opened(&b.polled(11)).into_iter().map(|(_, to)| to).collect();
    assert_eq!(to, [address(1)]);
}

#[test]
fn streams_queues_and_wants_are_bounded() {
    let mut a = TestMember::new(1, 3);
    for n in 0..300u64 {
        a.transfer.handle_accepted(at(0), StreamId(1 + 2 * n), address(2));
    }
    assert_eq!(a.polled(0).len(), 300 - INCOMING_STREAMS_MAX);
    let ids: Vec<RumorId> = (0..10_000).map(|n| RumorId { bucket: 2, tag: n }).collect();
    a.message(0, StreamId(1), 2, Message::Want { repair: false, large: true, ids: ids.clone() });
    assert!(a.transfer.streams.get(&StreamId(1)).unwrap().queue.len() <= QUEUED_RESPONSES_MAX);
    ids.iter().for_each(|&id| a.announced(0, 2, id));
    assert_eq!(a.transfer.wants.len(), Config::lan().limits.wants_max);
    // With 64 busy streams, opening another fails. Once they are idle, one is evicted instead.
    let mut a = TestMember::new(1, 200);
    for n in 2..=66u64 {
        a.transfer.send(at(n), MemberId(n), Message::Claims(Vec::new()), &a.member_table);
    }
    let actions = a.polled(100);
    assert_eq!(opened(&actions).len(), OUTGOING_STREAMS_MAX);
    assert_eq!(actions.iter().filter(|x| matches!(x, TransferAction::SendFailed { .. })).count(), 1);
    for (stream, _) in opened(&actions) {
        a.transfer.handle_opened(at(101), stream);
    }
    a.polled(101);
    for (stream, _) in opened(&actions) {
        a.transfer.handle_writable(at(102), stream);
    }
    a.transfer.pull(at(103), Tree::Entries, address(190), 0, &a.member_table);
    let more = a.polled(103);
    assert!(matches!(more[..], [TransferAction::Close { .. }, TransferAction::Open { .. }]), "{more:?}");
}

#[test]
fn repeated_sends_do_not_hide_a_broken_stream() {
    let mut a = TestMember::new(1, 2);
    let history = Message::History { unused: 1, table: Vec::new() };
    a.transfer.send(at(0), MemberId(2), history.clone(), &a.member_table);
    let stream = opened(&a.polled(0))[0].0;
    a.transfer.handle_opened(at(1), stream);
    assert_eq!(frames(a.polled(1)), std::slice::from_ref(&history));
    // The frame is never written, and no error is reported.
    for ms in (10_000..60_000).step_by(10_000) {
        a.transfer.send(at(ms), MemberId(2), history.clone(), &a.member_table);
        a.timeout(ms);
        assert!(a.polled(ms).is_empty());
    }
    a.timeout(60_001);
    assert_eq!(a.polled(60_001).first(), Some(&TransferAction::Close { stream }));
    a.transfer.send(at(60_002), MemberId(2), history, &a.member_table);
    assert_eq!(opened(&a.polled(60_002)).len(), 1, "over a new one");
}

#[test]
fn records_found_by_anti_entropy_are_queued_instead_of_dropped() {
    let mut a = TestMember::new(1, 3);
    let max = Config::lan().limits.wants_max;
    let ids: Vec<RumorId> =
        (0..3 * max as u64).map(|n| a.member_table.hasher().entry_rumor(&entry(n, 10_000))).collect();
    for &id in &ids {
        a.transfer.handle_announced(at(0), MemberId(2), id, true, &a.member_table);
    }
    assert_eq!(a.transfer.metrics.dropped, 0);
    let mut requested = 0;
    for (n, &id) in ids.iter().enumerate() {
        assert!(a.transfer.awaits_repair_records_from(MemberId(2)), "{n} have come");
        requested += usize::from(a.transfer.wants.contains_key(&id));
        a.transfer.handle_arrived(at(1), id, &a.member_table);
    }
    assert!(requested >= max, "{requested}");
    assert!(!a.transfer.awaits_repair_records_from(MemberId(2)));
    // Records from rumors are dropped instead, because they will be announced again.
    (0..=max).for_each(|n| a.announced(2, 2, ids[n]));
    assert_eq!(a.transfer.metrics.dropped, 1);
}

#[test]
fn record_stays_outstanding_for_a_session_despite_other_announcers() {
    let mut a = TestMember::new(1, 3);
    let max = Config::lan().limits.wants_max;
    let ids: Vec<RumorId> =
        (0..=max as u64).map(|n| a.member_table.hasher().entry_rumor(&entry(n, 10_000))).collect();
    a.announced(0, 3, ids[0]);
    a.transfer.handle_announced(at(0), MemberId(2), ids[0], true, &a.member_table);
    assert!(a.transfer.awaits_repair_records_from(MemberId(2)), "a rumor announced it first");
    a.transfer.handle_arrived(at(1), ids[0], &a.member_table);
    ids[..max].iter().for_each(|id| a.announced(1, 3, *id));
    for peer in [2, 3] {
        a.transfer.handle_announced(at(1), MemberId(peer), ids[max], true, &a.member_table);
    }
    assert!(
        a.transfer.awaits_repair_records_from(MemberId(2)),
        "it waits, and another session announced it last"
    );
}

#[test]
fn a_record_that_one_announcer_no_longer_has_is_fetched_from_another() {
    let mut a = TestMember::new(1, 4);
    let id = a.member_table.hasher().entry_rumor(&entry(1, 10_000));
    for peer in [2, 3] {
        a.transfer.handle_announced(at(0), MemberId(peer), id, true, &a.member_table);
    }
    let [(stream, _)] = opened(&a.polled(0))[..] else { panic!("one request") };
    for peer in [2, 4] {
        a.transfer.handle_missing(at(1), MemberId(peer), id, &a.member_table);
    }
    a.closed(1, stream);
    a.timeout(2_000);
    assert_eq!(opened(&a.polled(2_000))[0].1, address(3));
    a.transfer.handle_missing(at(2_001), MemberId(3), id, &a.member_table);
    assert_eq!(a.polled(2_001), [TransferAction::GaveUp { id }]);
}

#[test]
fn records_are_abandoned_when_all_their_announcers_are_gone() {
    let mut a = TestMember::new(1, 3);
    let max = Config::lan().limits.wants_max;
    for n in 0..2 * max as u64 {
        let id = a.member_table.hasher().entry_rumor(&entry(n, 10_000));
        a.transfer.handle_announced(at(0), MemberId(2), id, true, &a.member_table);
    }
    a.member_table.set_liveness(at(0).mono, MemberId(2), Liveness::Dead);
    a.transfer.handle_dead(at(0), address(2), &a.member_table);
    let mut actions = a.polled(0);
    a.timeout(250);
    actions.extend(a.polled(250));
    assert!(actions.contains(&TransferAction::SourcesGone), "others may have them");
    assert!(!a.transfer.awaits_repair_records_from(MemberId(2)));
    assert_eq!(a.transfer.deadline(), Mono::FAR, "nothing is left to do");
}

fn direct_message(to: u64) -> Message {
    Message::DirectTo { to: MemberId(to), seq: 1, topic: "t".into(), payload: vec![0; 5_000].into() }
}

#[test]
fn messages_to_all_members_leave_streams_for_replication_and_joins() {
    let mut a = TestMember::new(1, 1_000);
    (4..=1_000).for_each(|n| a.transfer.send(at(0), MemberId(n), direct_message(n), &a.member_table));
    a.polled(0);
    a.announced(1, 2, RumorId { bucket: 1, tag: 1 });
    a.transfer.pull(at(1), Tree::Entries, address(3), 0, &a.member_table);
    let to: Vec<_> = opened(&a.polled(1)).into_iter().map(|(_, to)| to).collect();
    assert_eq!(to, [address(2), address(3)]);
    assert_eq!(Vec::from_iter(a.transfer.reached_limits), [("outgoing gossip streams with messages", 32)]);
}

#[test]
fn messages_from_all_members_leave_streams_for_replication_and_joins() {
    let first_part = |message: &Message| {
        let mut bytes = Vec::new();
        assert!(wire::encode_message(message, &mut bytes, wire::Framing::Frame));
        bytes.truncate(1_000);
        Message::Part { last: false, bytes: bytes.into() }
    };
    let incomplete = first_part(&direct_message(1));
    for (message, reached) in [(direct_message(1), 0), (incomplete, 1)] {
        let mut a = TestMember::new(1, 1_000);
        for n in 3..=1_000 {
            a.transfer.handle_accepted(at(0), StreamId(2 * n + 1), address(n));
            a.message(0, StreamId(2 * n + 1), n, message.clone());
        }
        a.polled(0);
        let ids = vec![a.put(&entry(1, 2_000))];
        a.transfer.handle_accepted(at(1), StreamId(1), address(2));
        a.message(1, StreamId(1), 2, Message::Want { repair: false, large: true, ids });
        assert!(matches!(sent_by(&mut a, 1, 500)[..], [(_, StreamId(1), Message::Record { .. })]));
        a.message(600, StreamId(1), 2, first_part(&Message::Claims(Vec::new())));
        assert!(!a.transfer.streams[&StreamId(1)].parts.is_empty(), "the engine's messages have room");
        assert!(a.transfer.streams.len() <= INCOMING_STREAMS_MAX);
        assert_eq!(a.transfer.reached_limits.len(), reached);
    }
}
