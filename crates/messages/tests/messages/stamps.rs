//! The stamps that streams carry for the hybrid logical clock (`M23`).

use std::time::Duration;

use hearsay_messages::{Messenger, MessengerAction, Sink, hello};
use hearsay_proto::time::{Mono, Stamp};

use crate::common::Plain;
use crate::pair::{NOW, NullSink, member};

/// Records stamps and broadcasts in their order of arrival.
struct Arrivals(Vec<String>);

impl Sink for Arrivals {
    fn message(&mut self, _: &str, topic: &str, _: &[u8]) {
        self.0.push(topic.to_owned());
    }

    fn stamp(&mut self, stamp: Stamp) {
        self.0.push(stamp.0.to_string());
    }
}

/// Opens the stream that a first broadcast requests.
fn connect(now: Mono, from: &mut Messenger, to: &mut Messenger) -> u64 {
    to.subscribe(now, "message").unwrap();
    publish(now, from);
    let opened = from.tick(now, &Plain, &mut NullSink).into_iter().find_map(|action| match action {
        MessengerAction::Open { stream, .. } => Some(stream),
        _ => None,
    });
    let (_, welcome) = to.accept(now, from.id(), &hello()).unwrap();
    from.handle_opened(now, to.id(), opened.unwrap(), &welcome).unwrap();
    opened.unwrap()
}

fn publish(now: Mono, from: &mut Messenger) {
    from.publish(now, "message", b"", &Plain).unwrap();
    from.flush(now, &Plain);
}

fn deliver(now: Mono, from: &mut Messenger, to: &mut Messenger, stream: u64) -> Vec<String> {
    let mut arrivals = Arrivals(Vec::new());
    while let Some(frame) = from.next_frame(now, to.id(), stream) {
        let announced = to.handle_frame(now, from.id(), &frame.head, &Plain, &mut arrivals).unwrap();
        if let Some((announced, chunk)) = announced.zip(frame.chunk) {
            to.handle_chunk(now, from.id(), &announced, &chunk.sealed[..], &Plain, &mut arrivals).unwrap();
        }
    }
    arrivals.0
}

#[test]
fn a_stamp_precedes_a_message_only_if_the_peer_may_lack_it() {
    let (mut a, mut b) = (member(1, 2), member(2, 1));
    let (forth, back) = (connect(NOW, &mut a, &mut b), connect(NOW, &mut b, &mut a));
    a.set_stamp(Stamp(7));
    assert_eq!(deliver(NOW, &mut a, &mut b, forth), ["7", "message"]);
    publish(NOW, &mut a);
    assert_eq!(deliver(NOW, &mut a, &mut b, forth), ["message"]);
    b.set_stamp(Stamp(7));
    assert_eq!(deliver(NOW, &mut b, &mut a, back), ["message"], "the stamp came from this peer");
    a.set_stamp(Stamp(8));
    assert!(deliver(NOW, &mut a, &mut b, forth).is_empty(), "a write alone sends no frame");
}

#[test]
fn a_new_stream_repeats_the_stamp_that_a_broken_one_has_lost() {
    let (mut a, mut b) = (member(1, 2), member(2, 1));
    let broken = connect(NOW, &mut a, &mut b);
    a.set_stamp(Stamp(7));
    while a.next_frame(NOW, b.id(), broken).is_some() {}
    a.handle_closed(NOW, b.id(), broken);
    let later = NOW + Duration::from_secs(3);
    let stream = connect(later, &mut a, &mut b);
    assert_eq!(deliver(later, &mut a, &mut b, stream)[..2], ["7", "message"]);
}
