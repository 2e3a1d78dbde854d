//! The methods of [`NativeCluster`] through which the playground sees a member's packets. They reveal no values.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::{Gossip, MessageDetail, MessageSummary};
use hearsay_proto::record::RumorId;
use hearsay_proto::wire::{DiffItem, ListRange, WalkItem};
use hearsay_runtime::{TapPoint, TappedPacket};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::JsError;

/// The zero point of the tap's clock, which all members of the process share.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A node of the Merkle tree in a `walk` or `diff`.
#[napi(object, object_from_js = false)]
pub struct TapNode {
    /// 0 for the root.
    pub level: u32,
    pub index: u32,
    /// In a `diff`, bit i is set if child i differs.
    pub differing: u32,
    /// In a `walk`, the digests of the 16 children. In a `diff`, 16 digests below each child that differs, if sent.
    pub digests: Vec<u32>,
}

/// A range of Merkle buckets in a `list`, including both ends.
#[napi(object, object_from_js = false)]
pub struct TapRange {
    pub first: u32,
    pub last: u32,
    pub records: u32,
}

/// A message in a tapped packet. Fields that its kind lacks are absent.
#[napi(object, object_from_js = false)]
#[derive(Default)]
pub struct TapMessage {
    /// Its name in `metrics().messagesSent`.
    pub kind: String,
    /// The sequence number of a regular heartbeat, or of any heartbeat that is acknowledged.
    pub heartbeat: Option<u32>,
    /// The IDs of the records that it names or carries. The highest 16 of an ID's 48 bits are its Merkle bucket.
    pub ids: Option<Vec<f64>>,
    /// If it carries entries, the key of each ID.
    pub keys: Option<Vec<String>>,
    /// The number of a datagram of the relay tree, or the numbers that are acknowledged.
    pub relay_numbers: Option<Vec<u32>>,
    /// Pairs a `walk` or `list` in the tree of entries with its `diff`.
    pub seq: Option<u32>,
    /// Identifies the session of a `walk`.
    pub salt: Option<u32>,
    pub nodes: Option<Vec<TapNode>>,
    pub ranges: Option<Vec<TapRange>>,
}

/// A datagram that this member sent, or a gossip frame that it received.
#[napi(object, object_from_js = false)]
pub struct TapPacket {
    /// When that happened, on the clock of `startTap`.
    pub at_ms: f64,
    /// The address to which a datagram was sent.
    pub to: Option<String>,
    /// The name of the member that sent a frame, if it is known.
    pub from: Option<String>,
    /// Its size on the network, without IP, UDP and TCP headers.
    pub bytes: u32,
    /// The delay that this member's faults added to a datagram.
    pub delay_ms: f64,
    /// Whether this member's faults dropped it.
    pub is_dropped: bool,
    /// Whether it belongs to anti-entropy.
    pub is_repair: bool,
    pub messages: Vec<TapMessage>,
}

/// The packets since the last `drainTap`, oldest first.
#[napi(object, object_from_js = false)]
pub struct TapBatch {
    pub packets: Vec<TapPacket>,
    /// The number of packets that did not fit in the buffer.
    pub missed: f64,
}

/// A member's version of a key.
#[napi(object, object_from_js = false)]
pub struct TapRumor {
    /// Its ID in tapped messages.
    pub id: f64,
    /// Whether the member still gossips it to random peers.
    pub is_hot: bool,
}

#[napi]
impl NativeCluster {
    /// Starts recording this member's packets. Returns the time of the tap's clock, in milliseconds.
    #[napi]
    pub fn start_tap(&self) -> Result<f64, JsError> {
        let now = millis(ORIGIN.elapsed());
        self.handle()?.tap().start();
        Ok(now)
    }

    /// Takes the recorded packets.
    #[napi]
    pub fn drain_tap(&self) -> Result<TapBatch, JsError> {
        let tapped = self.handle()?.tap().drain();
        // One read for each packet keeps the engine's mutex free in between.
        let packets = tapped.packets.iter().map(|packet| self.read(|gossip, _| tap_packet(gossip, packet)));
        Ok(TapBatch { packets: packets.collect::<Result<_, _>>()?, missed: tapped.missed as f64 })
    }

    /// This member's value or tombstone of a key as a rumor. Null if it has neither.
    #[napi]
    pub fn rumor_of(&self, key: String) -> Result<Option<TapRumor>, JsError> {
        let rumor = self.read(|gossip, _| gossip.rumor_of(key.as_bytes()))?;
        Ok(rumor.map(|(id, is_hot)| TapRumor { id: id_number(id), is_hot }))
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

fn id_number(id: RumorId) -> f64 {
    ((u64::from(id.bucket) << u32::BITS) | u64::from(id.tag)) as f64
}

fn tap_packet(gossip: &Gossip, packet: &TappedPacket) -> TapPacket {
    let summary = gossip.summarize_packet(&packet.plain, packet.framing());
    let (to, from, delay) = match packet.point {
        TapPoint::Sent { to, delay } => (Some(to), None, delay),
        TapPoint::Dropped { to } => (Some(to), None, Duration::ZERO),
        TapPoint::Frame => (None, summary.as_ref().and_then(|s| gossip.name_of(s.sender)), Duration::ZERO),
    };
    TapPacket {
        at_ms: millis(packet.at.saturating_duration_since(*ORIGIN)),
        to: to.map(|address| address.to_string()),
        from: from.map(|name| name.to_string()),
        bytes: packet.bytes as u32,
        delay_ms: millis(delay),
        is_dropped: matches!(packet.point, TapPoint::Dropped { .. }),
        is_repair: summary.as_ref().is_some_and(|summary| summary.is_repair),
        messages: summary.into_iter().flat_map(|summary| summary.messages).map(tap_message).collect(),
    }
}

fn tap_message(MessageSummary { kind, detail }: MessageSummary) -> TapMessage {
    let mut message = TapMessage { kind: kind.to_owned(), ..TapMessage::default() };
    match detail {
        MessageDetail::Heartbeat(seq) => message.heartbeat = Some(seq),
        MessageDetail::Entries(entries) => {
            message.ids = Some(entries.iter().map(|(_, id)| id_number(*id)).collect());
            message.keys = Some(entries.iter().map(|(key, _)| String::from_utf8_lossy(key).into()).collect());
        }
        MessageDetail::Ids(ids) => message.ids = Some(ids.into_iter().map(id_number).collect()),
        MessageDetail::RelayNumbers(numbers) => {
            message.relay_numbers = Some(numbers.into_iter().map(u32::from).collect());
        }
        MessageDetail::Walk { seq, salt, nodes } => {
            (message.seq, message.salt) = (Some(seq), Some(salt));
            message.nodes = Some(nodes.into_iter().map(walk_node).collect());
        }
        MessageDetail::Diff { seq, nodes } => {
            message.seq = Some(seq);
            message.nodes = Some(nodes.into_iter().map(diff_node).collect());
        }
        MessageDetail::List { seq, ranges } => {
            message.seq = Some(seq);
            message.ranges = Some(ranges.into_iter().map(tap_range).collect());
        }
        MessageDetail::None => {}
    }
    message
}

fn walk_node(WalkItem { level, index, children }: WalkItem) -> TapNode {
    TapNode { level: level.into(), index: index.into(), differing: 0, digests: children.to_vec() }
}

fn diff_node(DiffItem { level, index, bitmap, children }: DiffItem) -> TapNode {
    TapNode { level: level.into(), index: index.into(), differing: bitmap.into(), digests: children.concat() }
}

fn tap_range(ListRange { first, last, tags }: ListRange) -> TapRange {
    TapRange { first: first.into(), last: last.into(), records: tags.len() as u32 }
}
