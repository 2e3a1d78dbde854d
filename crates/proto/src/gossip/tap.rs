//! Summarizes tapped packets for the playground: kinds, keys and Merkle nodes, but never values.

use super::Gossip;
use super::contents::DatagramSummary;
use crate::shared::entry::{EntryRef, VALUE_BYTES_CEILING};
use crate::shared::member::MemberId;
use crate::shared::record::{Record, RecordHasher, RumorId, Tree};
use crate::shared::wire::{self, DiffItem, Framing, Layout, ListRange, Message, WalkItem};

/// What a datagram or frame contains.
#[derive(Clone, PartialEq, Debug)]
pub struct PacketSummary {
    pub sender: MemberId,
    /// Whether it counts as anti-entropy traffic in the metrics.
    pub is_repair: bool,
    pub messages: Vec<MessageSummary>,
}

/// A message without the values that it carries.
#[derive(Clone, PartialEq, Debug)]
pub struct MessageSummary {
    /// The name of its kind in the metrics.
    pub kind: &'static str,
    pub detail: MessageDetail,
}

/// The part of a message that shows how entries spread, or how members monitor each other.
#[derive(Clone, PartialEq, Debug)]
pub enum MessageDetail {
    /// The sequence number of a regular heartbeat, or of any heartbeat that is acknowledged.
    Heartbeat(u32),
    /// The key and ID of each entry that is sent in full.
    Entries(Vec<(Vec<u8>, RumorId)>),
    /// The records that are announced, requested or confirmed.
    Ids(Vec<RumorId>),
    /// The number of a datagram of the relay tree, or the numbers that are acknowledged.
    RelayNumbers(Vec<u16>),
    /// A WALK in the tree of entries.
    Walk { seq: u32, salt: u32, nodes: Vec<WalkItem> },
    /// A DIFF in the tree of entries. It describes nodes only if `seq` is that of a WALK.
    Diff { seq: u32, nodes: Vec<DiffItem> },
    /// A LIST or PARTIAL_LIST in the tree of entries.
    List { seq: u32, ranges: Vec<ListRange> },
    /// Any other message.
    None,
}

impl Gossip {
    /// Summarizes an unencrypted datagram or frame. Returns `None` if it is malformed.
    pub fn summarize_packet(&self, plain: &[u8], framing: Framing) -> Option<PacketSummary> {
        let limits = wire::Limits { value_bytes_max: VALUE_BYTES_CEILING };
        let decoded = wire::decode(plain, &limits, framing).ok()?;
        let summarize = |message: Message| MessageSummary {
            kind: Message::label(message.number()),
            detail: detail_of(message, self.member_table.hasher()),
        };
        Some(PacketSummary {
            sender: decoded.header.sender,
            is_repair: DatagramSummary::of(&decoded.messages).is_repair,
            messages: decoded.messages.into_iter().map(summarize).collect(),
        })
    }

    /// The ID of this member's version of a key, which can be a tombstone, and whether that version is a hot
    /// rumor here. `None` if the member has no version.
    pub fn rumor_of(&self, key: &[u8]) -> Option<(RumorId, bool)> {
        let hasher = self.member_table.hasher();
        let id = hasher.version(hasher.key_hash(key), key, self.store.version_of(key)?).rumor();
        Some((id, self.rumors.is_entry_hot(key, id)))
    }
}

fn detail_of(message: Message, hasher: &RecordHasher) -> MessageDetail {
    let identify = |entry: EntryRef<'_>| (entry.key.to_vec(), hasher.borrowed_entry(entry).rumor());
    match message {
        Message::Beat(beat) if !beat.once => MessageDetail::Heartbeat(beat.seq),
        Message::Ack { seq, flags, .. } if flags.to_beat => MessageDetail::Heartbeat(seq),
        Message::Record { record: Record::Entry(entry), .. } => {
            MessageDetail::Entries(vec![identify(entry.borrowed())])
        }
        Message::Batch { entries, .. } => {
            let entries = wire::decode_batch(&entries).unwrap_or_default();
            MessageDetail::Entries(entries.into_iter().map(identify).collect())
        }
        Message::IHave { ids, .. } | Message::Want { ids, .. } | Message::Poll(ids) | Message::Seen(ids) => {
            MessageDetail::Ids(ids)
        }
        Message::Relay { number, .. } => MessageDetail::RelayNumbers(vec![number]),
        Message::Relayed { numbers, .. } => MessageDetail::RelayNumbers(numbers),
        Message::Walk { seq, tree: Tree::Entries, salt, items, .. } => {
            MessageDetail::Walk { seq, salt, nodes: items }
        }
        Message::Diff { seq, tree: Tree::Entries, items, .. } => MessageDetail::Diff { seq, nodes: items },
        Message::List { seq, tree: Tree::Entries, ranges, .. } | Message::PartialList { seq, ranges, .. } => {
            MessageDetail::List { seq, ranges }
        }
        _ => MessageDetail::None,
    }
}
