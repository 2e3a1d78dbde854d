//! The messenger's wire format: the frames on its streams, and three kinds of datagram.
//!
//! A frame consists of the common header and a [`Head`], and is encrypted by the host. A CHUNK frame is
//! followed by the sealed chunk, whose plaintext is:
//!
//! ```text
//! name (u8 length, UTF-8) | (payload bytes u32 | topic bytes u16 | topic | payload)*
//! ```

use hearsay_base::codec::*;
use hearsay_base::{MemberId, layout, messages};
use hearsay_proto::wire::{Framing, decode_message, encode_message};

use crate::chunk::ChunkName;
use crate::ring::Span;
use crate::skipped::{SKIPPED_TOPICS_MAX, SkippedRange};

/// The datagram message kinds that are reserved for the messenger.
pub const KINDS: std::ops::RangeInclusive<u8> = 32..=39;
/// Maximum number of log positions in one HELD datagram. With the header and the authentication tag, this
/// many fit the smallest configurable datagram of 1,200 B.
pub const POSITIONS_PER_DATAGRAM_MAX: usize = 72;
/// A wildcard for the `sender` of a REPEAT datagram. Instead of a retransmission, it requests the receiver's
/// positions in all logs. The field `next` then holds the requester's uptime in milliseconds.
pub const ALL_SENDERS: MemberId = MemberId(u64::MAX);

/// Number of 32-bit words in the Bloom filter of subscribed topics, which thus takes 128 KiB.
pub const FILTER_WORDS: usize = 1 << 15;

/// The frame that precedes a chunk on a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkHead {
    pub name: ChunkName,
    /// Length of the sealed chunk in bytes.
    pub bytes: u32,
    /// The sender filtered out the messages from this number up to the chunk, because the receiver does not
    /// subscribe to them. The receiver must not treat them as missing.
    pub base: u64,
    /// Age of the chunk when it is sent.
    pub age_ms: u32,
    /// Set if the chunk is replayed for a new subscription. Holds the topic's hash and the sequence number of
    /// the subscription.
    pub again: Option<(u32, u32)>,
    /// The range of member IDs to which the receiver must relay the chunk, if any.
    pub span: Option<Span>,
}

/// Describes an encrypted chunk that follows a CHUNK frame, and that the host must read next from the stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Announced {
    /// Length of the sealed chunk in bytes, already checked against the limit.
    pub bytes: usize,
    pub(crate) head: ChunkHead,
}

impl Announced {
    /// The sender and the message numbers of the announced chunk.
    pub fn name(&self) -> ChunkName {
        self.head.name
    }
}

layout! {
    struct ChunkName { sender: MemberId, first: u64, count: u32 }
        if *count > 0 && first.checked_add(u64::from(*count)).is_some() => Number;
    struct ChunkHead {
        (?again, ?span),
        base: u64,
        age_ms: u32,
        name: ChunkName,
        bytes: u32,
        [again]: (u32, u32),
        [span]: Span,
    };
}

messages! {
    /// Tells a sender how to interpret the topic filter that a relay reports in an INTEREST frame.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Scope {
        /// The filter holds the topics of the relay and of the members that it relays to.
        1 Block,
        /// The relay's members have too many topics for the filter, so the relay needs every chunk.
        2 All,
    }
}

messages! {
    /// A decoded frame of a message stream.
    #[derive(Clone, PartialEq, Debug)]
    pub enum Head<'a> {
        /// The first frame from the member that opened the stream.
        1 Hello,
        /// The response to HELLO, with the receiver's uptime, the next message number that it expects, and
        /// its subscriptions.
        2 Welcome { uptime_ms: u64, next: Option<u64> as Known, topics: Vec<u32> as Rest },
        /// Receiver to sender: subscribes to a topic, or unsubscribes.
        3 Topic { wanted: bool, topic: u32, turn: u32, since: u64 },
        /// Announces an encrypted chunk, which follows this frame on the stream.
        4 Chunk(head: ChunkHead),
        /// The sender dropped `lost` messages before `until`, because the receiver was too slow.
        5 Lost { sender: MemberId, until: u64, lost: u64 },
        /// The messages in `base..until` of the sender's log were filtered out for the receiver.
        6 Mark { base: u64, until: u64 },
        /// Acknowledges the subscription with the sequence number `turn`, after the sender has replayed its
        /// messages of that topic.
        7 Answered { topic: u32, turn: u32 },
        /// A message to one member.
        8 Direct {
            name: &'a str as U8,
            kind: u8,
            number: u64,
            topic: &'a str as U16<TOPIC_BYTES_MAX>,
            payload: &'a [u8] as Rest,
        },
        /// Tells a receiver that is new to the log of `sender` at which message number to start reading.
        9 Begin { sender: MemberId, next: u64 },
        /// Completes a retransmission of the log of `sender` that was requested from number `next`. No
        /// further chunks follow for that request.
        10 End { sender: MemberId, next: u64 },
        /// Receiver to sender: further subscriptions, in addition to those sent when the stream opened.
        11 Topics(topics: Vec<u32> as Rest),
        /// Lists the topics of messages that were filtered out for the receiver. See `SkippedRange`.
        12 Skipped {
            (!topics, ?span),
            sender: MemberId,
            base: u64,
            until: u64,
            [span]: Span,
            [topics]: Vec<u32> as Rest<SKIPPED_TOPICS_MAX>,
        } if base <= until => Order,
        /// Relay to sender: updates the Bloom filter of topics that the relay needs. Each 32-bit word of the
        /// filter comes with its index.
        13 Interest { scope: Scope, words: Vec<(u16, u32)> as Rest }
            if words.iter().all(|(word, _)| usize::from(*word) < FILTER_WORDS) => Position,
    }
}

messages! {
    /// A decoded datagram of the messenger.
    #[derive(Clone, PartialEq, Debug)]
    pub enum DatagramMessage {
        /// The sending member's position in each listed log: it has all messages before that number.
        32 Held(logs: Vec<(MemberId, u64)> as Rest),
        /// Asks the receiver to report, in a `Held` datagram, its position in the requester's log.
        33 AskHeld,
        /// Requests a retransmission of the log of `sender`, from number `next` or else from the requester's
        /// start time.
        34 Repeat {
            sender: MemberId,
            next: Option<u64> as Known,
            /// The peer may stop after this many bytes. 0 leaves the limit to the peer. Older members ignore it.
            bytes_max: u64,
        },
    }
}

/// Encodes an optional number with a fixed size: a presence byte, then eight bytes.
struct Known;

impl Form<'_, Option<u64>> for Known {
    fn put(next: &Option<u64>, out: &mut impl Sink) {
        (next.is_some(), next.unwrap_or(0)).put(out);
    }
    fn read(r: &mut Reader<'_>) -> Decode<Option<u64>> {
        let (known, next): (bool, _) = Field::read(r)?;
        Ok(known.then_some(next))
    }
}

/// Encodes HELLO, the first frame on a newly opened stream.
pub fn hello() -> Vec<u8> {
    Head::Hello.encode()
}

/// Encodes a SKIPPED frame, which tells a peer which messages of `sender` were filtered out for it.
pub fn skipped(sender: MemberId, skipped: SkippedRange) -> Vec<u8> {
    let SkippedRange { base, until, topics, span } = skipped;
    let topics = topics.map(|topics| topics.into_iter().collect());
    Head::Skipped { sender, base, until, topics, span }.encode()
}

impl Head<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes());
        self.put(&mut out);
        out
    }

    /// Decodes a frame; `None` unless all of it is well-formed.
    pub fn decode(frame: &[u8]) -> Option<Head<'_>> {
        read_whole(frame).ok()
    }
}

impl DatagramMessage {
    /// Encodes the message for a datagram, prefixed with its kind and length.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        encode_message(self, &mut out, Framing::Datagram);
        out
    }

    /// Decodes exactly one message; `None` if it is malformed or followed by another.
    pub fn decode(message: &[u8]) -> Option<DatagramMessage> {
        let limits = Limits { value_bytes_max: 0 };
        decode_message(message, &limits, Framing::Datagram).ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_truncated_frames_are_rejected() {
        let name = ChunkName { sender: MemberId(7), first: 9, count: 2 };
        let head = ChunkHead { name, bytes: 40, base: 3, age_ms: 5, again: Some((1, 2)), span: None };
        let skipped = |topics: Option<Vec<u32>>, span| {
            let sender = MemberId(3);
            Head::Skipped { sender, base: 4, until: 9, topics, span }
        };
        let frames = [
            Head::Hello,
            Head::Welcome { uptime_ms: 4, next: Some(2), topics: vec![1, 2] },
            Head::Topic { wanted: true, topic: 3, turn: 6, since: 4 },
            Head::Topics(vec![5, 6]),
            Head::Chunk(head),
            Head::Chunk(ChunkHead { again: None, span: Some((8, 9)), ..head }),
            Head::Lost { sender: MemberId(1), until: 5, lost: 2 },
            Head::Mark { base: 70, until: 77 },
            Head::Begin { sender: MemberId(2), next: 3 },
            Head::End { sender: MemberId(2), next: 3 },
            Head::Answered { topic: 4, turn: 6 },
            skipped(Some(vec![1, 2]), Some((5, 6))),
            skipped(None, None),
            Head::Interest { scope: Scope::Block, words: vec![(7, 8), (9, 10)] },
        ];
        for frame in frames {
            let bytes = frame.encode();
            assert_eq!(Head::decode(&bytes), Some(frame.clone()));
            for cut in 0..bytes.len() {
                let has_list = matches!(
                    frame,
                    Head::Welcome { .. } | Head::Topics(_) | Head::Skipped { .. } | Head::Interest { .. }
                );
                assert!(has_list || Head::decode(&bytes[..cut]).is_none(), "{frame:?} cut at {cut}");
            }
        }
        let direct = Head::Direct { name: "m", kind: 1, number: 5, topic: "t", payload: b"xyz" };
        assert_eq!(Head::decode(&direct.encode()), Some(direct));
    }

    #[test]
    fn datagrams_round_trip_and_truncated_datagrams_are_rejected() {
        let datagrams = [
            DatagramMessage::Held(vec![(MemberId(1), 2), (MemberId(3), 4)]),
            DatagramMessage::AskHeld,
            DatagramMessage::Repeat { sender: MemberId(9), next: None, bytes_max: 8 },
        ];
        for datagram in datagrams {
            let bytes = datagram.encode();
            assert!(KINDS.contains(&bytes[0]));
            assert_eq!(DatagramMessage::decode(&bytes), Some(datagram));
            assert!((0..bytes.len()).all(|cut| DatagramMessage::decode(&bytes[..cut]).is_none()));
        }
    }

    /// Members of other releases read these bytes.
    #[test]
    fn encoding_matches_the_test_vectors() {
        let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
        let sender = MemberId(7);
        let name = ChunkName { sender, first: 9, count: 2 };
        let chunk = ChunkHead { name, bytes: 40, base: 3, age_ms: 5, again: Some((1, 2)), span: None };
        let skipped = |topics: Option<&[u32]>, span| Head::Skipped {
            sender,
            base: 4,
            until: 9,
            topics: topics.map(<[u32]>::to_vec),
            span,
        };
        let frames = [
            (Head::Hello, "01"),
            (
                Head::Welcome { uptime_ms: 4, next: Some(2), topics: vec![1, 2] },
                "0204000000000000000102000000000000000100000002000000",
            ),
            (
                Head::Welcome { uptime_ms: 4, next: None, topics: vec![] },
                "020400000000000000000000000000000000",
            ),
            (
                Head::Topic { wanted: true, topic: 3, turn: 6, since: 4 },
                "030103000000060000000400000000000000",
            ),
            (
                Head::Chunk(chunk),
                "04010300000000000000050000000700000000000000090000000000000002000000280000000100000002000000",
            ),
            (
                Head::Chunk(ChunkHead { again: None, span: Some((8, 9)), ..chunk }),
                "040203000000000000000500000007000000000000000900000000000000020000002800000008000000000000000900000000000000",
            ),
            (Head::Lost { sender, until: 5, lost: 2 }, "05070000000000000005000000000000000200000000000000"),
            (Head::Mark { base: 70, until: 77 }, "0646000000000000004d00000000000000"),
            (Head::Answered { topic: 4, turn: 6 }, "070400000006000000"),
            (
                Head::Direct { name: "m", kind: 1, number: 5, topic: "t", payload: b"xyz" },
                "08016d01050000000000000001007478797a",
            ),
            (Head::Begin { sender, next: 3 }, "0907000000000000000300000000000000"),
            (Head::End { sender, next: 3 }, "0a07000000000000000300000000000000"),
            (Head::Topics(vec![5, 6]), "0b0500000006000000"),
            (
                skipped(Some(&[1, 2]), None),
                "0c000700000000000000040000000000000009000000000000000100000002000000",
            ),
            (
                skipped(None, Some((5, 6))),
                "0c0307000000000000000400000000000000090000000000000005000000000000000600000000000000",
            ),
            (
                Head::Interest { scope: Scope::All, words: vec![(7, 8), (9, 10)] },
                "0d0207000800000009000a000000",
            ),
        ];
        for (frame, bytes) in frames {
            assert_eq!(hex(&frame.encode()), bytes, "{frame:?}");
        }
        let datagrams = [
            (DatagramMessage::Held(vec![(sender, 2)]), "20100007000000000000000200000000000000"),
            (DatagramMessage::AskHeld, "210000"),
            (
                DatagramMessage::Repeat { sender, next: Some(4), bytes_max: 8 },
                "22190007000000000000000104000000000000000800000000000000",
            ),
            (
                DatagramMessage::Repeat { sender, next: None, bytes_max: 8 },
                "22190007000000000000000000000000000000000800000000000000",
            ),
        ];
        for (datagram, bytes) in datagrams {
            assert_eq!(hex(&datagram.encode()), bytes, "{datagram:?}");
        }
    }
}
