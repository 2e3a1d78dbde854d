//! Tests requests for large records on streams that also carry batches.

use super::*;

const BATCH_ACK: Message = Message::BatchAck { refused: false };

/// A member that has requested these entries from member 2, in this order. Member 3 has them too.
fn requesting(entries: &[Arc<Entry>]) -> (TestMember, StreamId) {
    let mut a = TestMember::new(1, 3);
    for entry in entries {
        let id = a.member_table.hasher().entry_rumor(entry);
        a.announced(0, 2, id);
        a.announced(0, 3, id);
    }
    let (stream, _) = opened(&a.polled(0))[0];
    a.transfer.handle_opened(at(0), stream);
    assert_eq!(sent_by(&mut a, 0, 1).len(), entries.len());
    (a, stream)
}

/// The first second in which the member turns to member 3, while member 2 sends this message every second.
fn second_of_retry(a: &mut TestMember, stream: StreamId, message: &Message) -> Option<u64> {
    (1..100).find(|second| {
        a.message(second * 1_000, stream, 2, message.clone());
        a.timeout(second * 1_000);
        opened(&a.polled(second * 1_000)).iter().any(|(_, to)| *to == address(3))
    })
}

#[test]
fn request_is_served_behind_a_full_window_of_batch_acknowledgements() {
    let (mut b, stream, e) = (TestMember::new(2, 3), StreamId(1), entry(1, 20));
    let id = b.put(&e);
    b.transfer.handle_accepted(at(0), stream, address(1));
    (0..48).for_each(|_| b.transfer.reply(at(0), stream, BATCH_ACK, &b.member_table));
    b.message(0, stream, 1, want(id));
    let sent = sent_by(&mut b, 0, 1_000);
    assert_eq!((sent.len(), &sent[1].2), (49, &Message::Record { hop: 3, record: Record::Entry(e) }));
}

#[test]
fn records_pages_and_repairs_are_sent_while_a_batch_arrives_for_each_frame() {
    let (mut b, stream) = (TestMember::new(2, 3), StreamId(1));
    let id = b.put(&entry(1, 20_000));
    b.source.pages = 5;
    b.transfer.handle_accepted(at(0), stream, address(1));
    b.message(0, stream, 1, want(id));
    b.message(0, stream, 1, Message::Pull { tree: Tree::Entries, cursor: 0 });
    b.transfer.send_bulk(at(0).mono, stream, vec![Message::Repair]);
    let mut acknowledged = 0;
    for ms in (0..1_000).step_by(10) {
        b.transfer.reply(at(ms), stream, BATCH_ACK, &b.member_table);
        acknowledged += usize::from(frames(b.polled(ms)) == [BATCH_ACK]);
        b.transfer.handle_writable(at(ms), stream);
    }
    assert_eq!((b.transfer.metrics.records_sent, b.transfer.metrics.pages_sent), (1, 5));
    assert_eq!(acknowledged, 91, "all frames but three parts, five pages and the repair");
}

#[test]
fn unanswered_request_times_out_while_batches_keep_its_stream_active() {
    let (mut a, stream) = requesting(&[entry(1, 20_000)]);
    assert_eq!(second_of_retry(&mut a, stream, &BATCH_ACK), Some(16));
    assert!(a.transfer.streams.contains_key(&stream));
}

#[test]
fn only_a_rejection_of_the_oldest_request_restarts_the_timeout() {
    let entries = [entry(1, 2_000), entry(2, 2_000)];
    for (rejected, deadline_ms) in [(0, 25_000), (1, 15_000)] {
        let (mut a, stream) = requesting(&entries);
        a.message(10_000, stream, 2, busy(a.member_table.hasher().entry_rumor(&entries[rejected])));
        assert_eq!(a.transfer.streams[&stream].requested.deadline(), at(deadline_ms).mono);
    }
}

#[test]
fn request_does_not_time_out_while_parts_arrive() {
    let (mut a, stream) = requesting(&[entry(1, 20_000)]);
    let part = Message::Part { last: false, bytes: [0; 100].into() };
    assert_eq!(second_of_retry(&mut a, stream, &part), None);
}

#[test]
fn request_is_retried_as_soon_as_a_later_one_is_answered() {
    let entries = [entry(1, 2_000), entry(2, 2_000)];
    for (answered, retry) in [(1, 1), (0, 16)] {
        let (mut a, stream) = requesting(&entries);
        a.message(0, stream, 2, Message::Record { hop: 3, record: Record::Entry(entries[answered].clone()) });
        assert_eq!(second_of_retry(&mut a, stream, &BATCH_ACK), Some(retry));
    }
}

#[test]
fn silent_stream_is_closed_although_this_member_writes_to_it() {
    let (mut a, stream) = requesting(&[entry(1, 2_000)]);
    a.announced(8_000, 2, RumorId { bucket: 1, tag: 1 });
    assert_eq!(sent_by(&mut a, 8_000, 8_001).len(), 1);
    a.timeout(15_000);
    assert_eq!(a.polled(15_000), [TransferAction::Close { stream }]);
}

#[test]
fn timeout_on_an_active_stream_aborts_forwarding() {
    let (mut a, id, up, _) = partly_fetched(500_000);
    a.transfer.handle_accepted(at(18_000), StreamId(1), address(3));
    a.message(18_000, StreamId(1), 3, want(id));
    a.message(18_000, up, 2, BATCH_ACK);
    let mut is_aborted = false;
    for ms in (18_000..19_100).step_by(10) {
        a.timeout(ms);
        is_aborted |= frames(a.polled(ms)).contains(&busy(id));
        a.transfer.handle_writable(at(ms), StreamId(1));
    }
    assert!(is_aborted && a.transfer.streams.contains_key(&up));
}
