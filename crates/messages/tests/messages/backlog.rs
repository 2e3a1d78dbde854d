//! Backpressure on broadcasts (`M5`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::common::Plain;
use hearsay_messages::{ExchangeEvent, Messenger, MessengerAction, Settings, Sink, hello};
use hearsay_proto::config::Config;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{Peer, View};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now, Wall};

struct NullSink;

impl Sink for NullSink {
    fn message(&mut self, _: &str, _: &str, _: &[u8]) {}
    fn exchange_event(&mut self, _: ExchangeEvent<'_>) {}
}

const NOW: Mono = Mono(1_000_000_000_000);

fn member(id: u64, other: u64) -> Messenger {
    let (now, me) = (Now { mono: NOW, wall: Wall(0) }, MemberId(id));
    let settings = Settings::new(&Config::lan());
    let mut messenger = Messenger::new(settings, me, Arc::from(format!("m{id}")), NOW, Rng::from_number(id));
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let peers = vec![Peer { id: MemberId(other), address, suspect: false, started: Wall(0) }];
    messenger.set_view(View {
        now,
        round_trips: Default::default(),
        me,
        tags: Tags::new(),
        peers,
        wait: Duration::ZERO,
    });
    messenger
}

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
