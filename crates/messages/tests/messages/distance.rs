//! Waits that follow the round trip.

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_messages::{ExchangeEvent, Sink};
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{Peer, View};
use hearsay_proto::time::{Now, Wall};
use hearsay_proto::{RoundTrip, RoundTrips};

use crate::common::Plain;
use crate::pair::{NOW, member};

const PEER: MemberId = MemberId(2);

struct HasFailed(bool);

impl Sink for HasFailed {
    fn message(&mut self, _: &str, _: &str, _: &[u8]) {}

    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        self.0 |= matches!(event, ExchangeEvent::Failed { .. });
    }
}

fn view(peers: Vec<Peer>, round_trips: RoundTrips) -> View {
    let now = Now { mono: NOW, wall: Wall(0) };
    View { now, round_trips, me: MemberId(1), tags: Tags::new(), peers, wait: Duration::ZERO }
}

#[test]
fn a_request_waits_for_a_departed_member_by_its_round_trip() {
    let tenths_until_failure = |round_trip_ms| {
        let mut caller = member(1, PEER.0);
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut round_trips = RoundTrips::default();
        round_trips.set(PEER, Some(RoundTrip::new(Duration::from_millis(round_trip_ms))));
        caller
            .set_view(view(vec![Peer { id: PEER, address, suspect: false, started: Wall(0) }], round_trips));
        caller
            .request_connectionless(NOW, (PEER, "m2".into()), "topic", b"", Duration::from_secs(60))
            .unwrap();
        caller.set_view(view(Vec::new(), RoundTrips::default()));
        let mut has_failed = HasFailed(false);
        (0..100).find(|tenths| {
            let now = NOW + Duration::from_millis(100 * tenths);
            caller.tick(now, &Plain, &mut has_failed);
            caller.repeat_requests(now);
            caller.tick(now, &Plain, &mut has_failed);
            has_failed.0
        })
    };
    assert_eq!([1, 400].map(tenths_until_failure), [Some(10), Some(18)]);
}
