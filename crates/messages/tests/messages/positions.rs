//! The log positions that members report to each other (`M13`).

use std::net::SocketAddr;
use std::time::Duration;

use crate::common::Plain;
use crate::pair::{NOW, NullSink, member};
use hearsay_messages::MessengerAction;
use hearsay_proto::member::MemberId;

const BEGIN: u8 = 9;
const HELD: u8 = 32;
const REPEAT: u8 = 34;

#[test]
fn an_empty_log_is_not_requested() {
    let requests_after_report = |next: u64| {
        let mut messenger = member(1, 2);
        // The kind and the length precede the position in the log of member 3.
        let held = [&[HELD, 16, 0][..], &3_u64.to_le_bytes(), &next.to_le_bytes()].concat();
        messenger.handle_datagram(NOW, (MemberId(2), SocketAddr::from(([127, 0, 0, 1], 1))), &held);
        messenger.tick(NOW + Duration::from_secs(1), &Plain, &mut NullSink);
        messenger.metrics().asked
    };
    assert_eq!([0, 1].map(requests_after_report), [0, 1]);
}

#[test]
fn an_empty_log_is_not_reported() {
    let is_reported = |next: u64, after: Duration| {
        let (mut messenger, caller) = (member(1, 2), 0xca11_u64);
        let begin = [&[BEGIN][..], &caller.to_le_bytes(), &next.to_le_bytes()].concat();
        messenger.handle_frame(NOW, MemberId(caller), &begin, &Plain, &mut NullSink).unwrap();
        let uptime_ms = 3_600_000_u64.to_le_bytes();
        let all_logs = [&[REPEAT, 25, 0][..], &u64::MAX.to_le_bytes(), &[1], &uptime_ms, &[0; 8]].concat();
        messenger.handle_datagram(
            NOW + after,
            (MemberId(2), SocketAddr::from(([127, 0, 0, 1], 1))),
            &all_logs,
        );
        let names_caller = |message: &[u8]| message.windows(8).any(|id| id == caller.to_le_bytes());
        let actions = messenger.tick(NOW + after, &Plain, &mut NullSink);
        actions
            .iter()
            .any(|action| matches!(action, MessengerAction::Send { message, .. } if names_caller(message)))
    };
    // Recent and old logs are listed separately.
    for after in [1, 600].map(Duration::from_secs) {
        assert_eq!([0, 1].map(|next| is_reported(next, after)), [false, true], "{after:?}");
    }
}

#[test]
fn an_evicted_position_is_reported_within_the_retention() {
    let mut messenger = member(1, 2);
    let mut begin = |sender: u64, after_secs| {
        let frame = [&[BEGIN][..], &sender.to_le_bytes(), &1_u64.to_le_bytes()].concat();
        let now = NOW + Duration::from_secs(after_secs);
        messenger.handle_frame(now, MemberId(2), &frame, &Plain, &mut NullSink).unwrap();
        Vec::from_iter(messenger.take_reached_limits())
    };
    assert!((10..10 + 16_384).all(|sender| begin(sender, 0).is_empty()));
    assert_eq!(begin(8, 59), [("senders of broadcasts", 16_384)]);
    assert_eq!(begin(9, 60), []);
}
