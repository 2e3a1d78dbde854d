//! Repairs and replays for a member behind a slow link (`M10`, `M13`).

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_messages::{Announced, Frame};
use hearsay_proto::member::MemberId;

use super::{LONG, Net, SHORT};
use crate::common::Plain;

const RECEIVER: u64 = 5;
const STEP: Duration = Duration::from_millis(20);
/// 4 Mbit/s.
const BYTES_PER_STEP: usize = 10_000;
const CHUNKS: usize = 8;
const CHUNK_BYTES: usize = 250_000;

/// Five members, with a link that all streams to [`RECEIVER`] share.
struct SlowLink {
    net: Net,
    /// For each peer, the chunk that is crossing the link, and how many of its bytes have arrived.
    crossing: BTreeMap<u64, (Frame, Announced, usize)>,
    /// Bytes per step of the peers whose paths are slower than the link.
    throttled: BTreeMap<u64, usize>,
    bytes: usize,
}

impl SlowLink {
    /// The receiver misses [`CHUNKS`] broadcasts of each of these senders.
    fn after_outage(senders: &[u64]) -> SlowLink {
        let mut net = Net::new(RECEIVER);
        net.subscribe(RECEIVER, "t");
        senders.iter().for_each(|sender| net.broadcast(*sender, "t", "first"));
        net.run(LONG);
        net.stalled.extend((1..RECEIVER).map(|from| (from, RECEIVER)));
        for sender in senders {
            (0..CHUNKS).for_each(|_| net.broadcast(*sender, "t", &"x".repeat(CHUNK_BYTES)));
        }
        SlowLink { net, crossing: BTreeMap::new(), throttled: BTreeMap::new(), bytes: 0 }
    }

    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.net.run(STEP);
            for (from, to, stream, _) in self.net.streams.clone() {
                while to == RECEIVER && self.start_frame(from, stream) {}
            }
            let share = BYTES_PER_STEP / self.crossing.len().max(1);
            for from in self.crossing.keys().copied().collect::<Vec<_>>() {
                self.carry(from, self.throttled.get(&from).copied().unwrap_or(share));
            }
        }
    }

    /// Delivers a stream's next frame without its chunk. Returns false if the stream has none, or is busy.
    fn start_frame(&mut self, from: u64, stream: u64) -> bool {
        let now = self.net.now;
        if self.crossing.contains_key(&from) || self.throttled.get(&from) == Some(&0) {
            return false;
        }
        let Some(frame) = self.net.messenger(from).next_frame(now, MemberId(RECEIVER), stream) else {
            return false;
        };
        let (messenger, received) = self.net.members.get_mut(&RECEIVER).unwrap();
        if let Some(announced) =
            messenger.handle_frame(now, MemberId(from), &frame.head, &Plain, received).unwrap()
        {
            self.crossing.insert(from, (frame, announced, 0));
        }
        true
    }

    fn carry(&mut self, from: u64, bytes: usize) {
        let (frame, announced, arrived) = self.crossing.get_mut(&from).unwrap();
        let (now, (messenger, received)) = (self.net.now, self.net.members.get_mut(&RECEIVER).unwrap());
        let bytes = bytes.min(announced.bytes - *arrived);
        (*arrived, self.bytes) = (*arrived + bytes, self.bytes + bytes);
        if *arrived < announced.bytes {
            return messenger.handle_partial_chunk(now, MemberId(from), *arrived);
        }
        let sealed = &frame.chunk.as_ref().unwrap().sealed;
        messenger.handle_chunk(now, MemberId(from), announced, sealed, &Plain, received).unwrap();
        self.crossing.remove(&from);
    }

    fn run_until_crossing(&mut self) -> u64 {
        let first = (0..1_000).find_map(|_| {
            self.run(STEP);
            self.crossing.keys().next().copied()
        });
        first.unwrap()
    }

    /// Checks that all broadcasts of this many senders have arrived, with at most `extra` duplicate chunks.
    fn assert_complete(&self, senders: usize, extra: usize) {
        assert_eq!((self.net.received(RECEIVER).len(), self.net.lagged), (senders * (1 + CHUNKS), 0));
        assert!(self.bytes / CHUNK_BYTES <= senders * CHUNKS + extra, "{} bytes", self.bytes);
    }
}

#[test]
fn broadcasts_of_crashed_senders_cross_once() {
    for senders in [&[1][..], &[1, 2]] {
        let mut link = SlowLink::after_outage(senders);
        senders.iter().for_each(|sender| link.net.crash(*sender));
        link.run(LONG * 3);
        link.assert_complete(senders.len(), 0);
    }
}

#[test]
fn sender_whose_stream_resumes_late_repeats_only_what_peers_have_supplied() {
    let mut link = SlowLink::after_outage(&[1]);
    link.throttled.insert(1, 0);
    link.run_until_crossing();
    link.throttled.clear();
    link.run(LONG * 2);
    link.assert_complete(1, 1);
}

#[test]
fn source_that_falls_silent_or_trickles_is_replaced() {
    for bytes_per_step in [0, 10] {
        let mut link = SlowLink::after_outage(&[1]);
        link.net.crash(1);
        let source = link.run_until_crossing();
        link.throttled.insert(source, bytes_per_step);
        // 3 s of silence, and then 8 s for the chunks at half the rate of the link.
        link.run(Duration::from_secs(12));
        link.assert_complete(1, 0);
    }
}

#[test]
fn source_that_never_responds_is_replaced() {
    let mut link = SlowLink::after_outage(&[1]);
    link.net.crash(1);
    link.throttled.insert(2, 0);
    link.run(LONG);
    link.assert_complete(1, 0);
}

#[test]
fn small_request_gets_all_chunks_that_are_about_to_be_evicted() {
    let mut link = SlowLink::after_outage(&[1]);
    link.net.crash(1);
    // The receiver's requests are lost until shortly before the retention time is over.
    link.net.slow = Some(RECEIVER);
    link.run(Duration::from_secs(58));
    link.net.slow = None;
    link.net.start(6);
    link.run(LONG);
    assert_eq!(link.net.received(RECEIVER).len(), 1 + CHUNKS);
}

#[test]
fn new_subscriptions_replay_no_chunk_that_is_already_on_its_way() {
    // Member 2 is a backup replica, and member 4 gets the chunks only by a replay.
    for receiver in [2, 4] {
        let mut net = Net::new(4);
        net.broadcast(1, "t", "first");
        net.run(SHORT);
        net.stalled.insert((1, receiver));
        let (.., out, accepted) = *net.streams.iter().find(|ends| (ends.0, ends.1) == (1, receiver)).unwrap();
        let now = net.now;
        net.subscribe(receiver, "t");
        (0..10).for_each(|_| net.broadcast(1, "t", &"x".repeat(10_000)));
        for _ in 0..5 {
            net.messenger(receiver).unsubscribe("t");
            net.subscribe(receiver, "t");
        }
        while let Some(frame) = net.messenger(receiver).next_reverse_frame(MemberId(1), accepted) {
            net.messenger(1).handle_reverse_frame(now, MemberId(receiver), out, &frame).unwrap();
        }
        let before = net.messenger(1).metrics().bytes_sent;
        net.stalled.clear();
        net.run(SHORT);
        let chunks = (net.messenger(1).metrics().bytes_sent - before) / 10_000;
        assert_eq!((chunks, net.received(receiver).len()), (10, 10));
    }
}
