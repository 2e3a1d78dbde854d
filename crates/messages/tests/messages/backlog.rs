//! Backpressure on broadcasts (`M5`).

use crate::common::Plain;
use crate::pair::{NOW, NullSink, member};
use hearsay_messages::{Messenger, MessengerAction, hello};
use hearsay_proto::member::MemberId;

/// Broadcasts 5 MB. Returns the stream that the host is asked to open, and whether the last call reported a
/// backlog.
fn broadcast_5_mb(messenger: &mut Messenger) -> (u64, bool) {
    let (mut stream, mut backlogged) = (None, false);
    for _ in 0..50 {
        backlogged = messenger.publish(NOW, "t", &[0; 100_000], &Plain).unwrap().backlogged;
        messenger.flush(NOW, &Plain);
        for action in messenger.tick(NOW, &Plain, &mut NullSink) {
            if let MessengerAction::Open { stream: opened, .. } = action {
                stream = Some(opened);
            }
        }
    }
    (stream.unwrap(), backlogged)
}

fn is_drained(messenger: &mut Messenger) -> bool {
    messenger.tick(NOW, &Plain, &mut NullSink).contains(&MessengerAction::Drained)
}

#[test]
fn bytes_waiting_for_a_connecting_stream_count_as_backlog() {
    let (mut messenger, mut other) = (member(1, 2), member(2, 1));
    other.subscribe(NOW, "t").unwrap();
    let (stream, backlogged) = broadcast_5_mb(&mut messenger);
    assert!(backlogged);
    let (_, answer) = other.accept(NOW, MemberId(1), &hello()).unwrap();
    messenger.handle_opened(NOW, MemberId(2), stream, &answer).unwrap();
    assert!(!is_drained(&mut messenger));
    while messenger.next_frame(NOW, MemberId(2), stream).is_some() {}
    assert!(is_drained(&mut messenger));
}

#[test]
fn failed_connect_ends_the_backpressure() {
    let mut messenger = member(1, 2);
    let (stream, backlogged) = broadcast_5_mb(&mut messenger);
    assert!(backlogged);
    messenger.handle_closed(NOW, MemberId(2), stream);
    assert!(is_drained(&mut messenger));
}
