//! Messengers that a test drives by hand.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_messages::{ExchangeEvent, Messenger, Settings, Sink};
use hearsay_proto::config::Config;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{Peer, View};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now, Wall};

pub struct NullSink;

impl Sink for NullSink {
    fn message(&mut self, _: &str, _: &str, _: &[u8]) {}
    fn exchange_event(&mut self, _: ExchangeEvent<'_>) {}
}

pub const NOW: Mono = Mono(1_000_000_000_000);

/// A member with one peer.
pub fn member(id: u64, other: u64) -> Messenger {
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
