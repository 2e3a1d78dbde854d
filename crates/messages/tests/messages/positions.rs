//! The log positions that members report to each other (`M13`).

use std::net::SocketAddr;
use std::time::Duration;

use crate::common::Plain;
use crate::pair::{NOW, NullSink, member};
use hearsay_proto::member::MemberId;

const HELD: u8 = 32;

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
