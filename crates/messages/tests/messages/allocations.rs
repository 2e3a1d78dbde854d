//! Counts heap allocations per request and answer, across both members' messengers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_messages::{ExchangeEvent, Messenger, MessengerAction, Settings, Sink, hello, status};
use hearsay_proto::config::Config;
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::messenger_interface::{Peer, View};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now, Wall};

use crate::common::Plain;
use crate::counting::allocations;

const REQUESTS: u64 = 2_000;
const BUDGET: f64 = 10.0;

#[derive(Default)]
struct Events {
    /// The ticket of the pending request.
    ticket: Option<u64>,
    answers: u64,
}

impl Sink for Events {
    fn message(&mut self, _: &str, _: &str, _: &[u8]) {}

    fn exchange_event(&mut self, event: ExchangeEvent<'_>) {
        match event {
            ExchangeEvent::Request { ticket, .. } => self.ticket = Some(ticket),
            ExchangeEvent::Answered { status: status::OK, .. } => self.answers += 1,
            _ => {}
        }
    }
}

struct Node {
    id: MemberId,
    messenger: Messenger,
    events: Events,
    /// The stream to the other member: its number here, and its number there.
    stream: Option<(u64, u64)>,
}

impl Node {
    fn start(id: u64, other: u64, mono: Mono) -> Node {
        let (settings, rng, id) = (Settings::new(&Config::lan()), Rng::from_number(id), MemberId(id));
        let mut messenger = Messenger::new(settings, id, Arc::from("member"), mono, rng);
        let address = SocketAddr::from(([127, 0, 0, 1], other as u16));
        let peers = vec![Peer { id: MemberId(other), address, suspect: false, started: Wall(0) }];
        let now = Now { mono, wall: Wall(mono.0 / 1_000_000) };
        messenger.set_view(View {
            now,
            round_trips: Default::default(),
            me: id,
            tags: Tags::new(),
            peers,
            wait: Duration::ZERO,
        });
        Node { id, messenger, events: Events::default(), stream: None }
    }

    fn tick(&mut self, now: Mono, other: &mut Node) {
        for action in self.messenger.tick(now, &Plain, &mut self.events) {
            if let MessengerAction::Open { stream, .. } = action {
                let (incoming, answer) = other.messenger.accept(now, self.id, &hello()).unwrap();
                self.messenger.handle_opened(now, other.id, stream, &answer).unwrap();
                self.stream = Some((stream, incoming));
            }
        }
    }

    /// Delivers what is queued for the other member, and what that member sends back on the stream.
    fn send(&mut self, now: Mono, other: &mut Node) {
        self.messenger.flush(now, &Plain);
        self.messenger.take_ready();
        let Some((stream, incoming)) = self.stream else { return };
        while let Some(frame) = self.messenger.next_frame(now, other.id, stream) {
            other.messenger.handle_frame(now, self.id, &frame.head, &Plain, &mut other.events).unwrap();
        }
        while let Some(frame) = other.messenger.next_reverse_frame(self.id, incoming) {
            self.messenger.handle_reverse_frame(now, other.id, stream, &frame).unwrap();
        }
    }
}

#[test]
fn allocations_for_each_request_stay_within_their_budget() {
    let at = |step: u64| Mono(1_000_000_000_000 + step * 100_000);
    let (mut caller, mut responder) = (Node::start(1, 2, at(0)), Node::start(2, 1, at(0)));
    responder.messenger.respond("topic").unwrap();
    let (name, payload, timeout) = (Arc::<str>::from("member"), [b'p'; 100], Duration::from_secs(5));
    let mut request = |step: u64, ticks: bool| {
        let now = at(step);
        caller.messenger.request(now, (responder.id, name.clone()), "topic", &payload, timeout).unwrap();
        if ticks {
            caller.tick(now, &mut responder);
        }
        caller.send(now, &mut responder);
        let ticket = responder.events.ticket.take().unwrap();
        responder.messenger.answer_request(now, ticket, status::OK, 0, &payload).unwrap();
        if ticks {
            responder.tick(now, &mut caller);
        }
        responder.send(now, &mut caller);
    };
    // The first request opens the streams.
    request(0, true);
    let count = allocations(|| (1..=REQUESTS).for_each(|step| request(step, step % 200 == 0)));
    assert_eq!(caller.events.answers, REQUESTS + 1);
    let each = count as f64 / REQUESTS as f64;
    println!("{each:.2} allocations for each request");
    assert!(each <= BUDGET, "{each:.2} allocations for each request");
}
