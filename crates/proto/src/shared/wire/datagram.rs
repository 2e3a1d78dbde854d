//! Encodes and decodes datagrams and frames, which consist of a header and messages. One malformed message
//! invalidates the whole datagram or frame.

use hearsay_base::codec::{Count, Decode, DecodeError, Field, Layout, Limits, Reader, Sink};

use super::count::kind_name;
use super::message::*;
use super::parts::put_record;
use crate::shared::entry::VALUE_BYTES_CEILING;
use crate::shared::member::{MemberId, Statement};
use crate::shared::record::{Record, Tree};

/// Maximum number of messages in one datagram or frame, including messages of unknown kinds.
pub const MESSAGES_MAX: usize = 16_384;

/// Whether messages are sent in a datagram or in a frame of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Framing {
    /// Message lengths are u16.
    Datagram,
    /// Message lengths are u32.
    Frame,
}

impl Framing {
    /// Size of the kind and length that precede each message's body, in bytes.
    pub fn head_bytes(self) -> usize {
        match self {
            Framing::Datagram => 3,
            Framing::Frame => 5,
        }
    }
}

/// A decoded datagram or frame.
#[derive(Clone, PartialEq, Debug)]
pub struct Decoded {
    pub header: Header,
    /// The messages of known kinds, in order.
    pub messages: Vec<Message>,
    /// How many messages of unknown kinds were skipped.
    pub skipped: usize,
}

/// The hash of a cluster's label that is sent in headers.
pub fn label_hash(label: &str) -> u16 {
    let hash = blake3::derive_key("hearsay 2026 label v1", label.as_bytes());
    u16::from_le_bytes([hash[0], hash[1]])
}

impl Header {
    /// Creates a header with the current wire version and no flags.
    pub fn new(label: u16, sender: MemberId) -> Header {
        Header { version: WIRE_VERSION, flags: 0, label, sender }
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0u8; HEADER_BYTES];
        let [version, flags, label_low, label_high, sender @ ..] = &mut bytes;
        *version = self.version;
        *flags = self.flags;
        [*label_low, *label_high] = self.label.to_le_bytes();
        *sender = self.sender.0.to_le_bytes();
        bytes
    }
}

/// Starts a datagram or frame: clears `buf` and writes the header. Add messages with [`encode_message`].
pub fn begin(header: &Header, buf: &mut Vec<u8>) {
    buf.clear();
    buf.extend_from_slice(&header.encode());
}

/// Appends one message with its kind and length.
///
/// Returns `false` and leaves `buf` unchanged if the message is invalid or too long for the length field. A
/// bug in the caller thus loses one message instead of the whole datagram.
pub fn encode_message<'a, M: Layout<'a> + Field<'a>>(
    message: &M,
    buf: &mut Vec<u8>,
    framing: Framing,
) -> bool {
    let bytes = body_bytes(message);
    let fits = match framing {
        Framing::Datagram => u16::try_from(bytes).is_ok(),
        Framing::Frame => u32::try_from(bytes).is_ok(),
    };
    if !fits || message.check(&Limits { value_bytes_max: VALUE_BYTES_CEILING }).is_err() {
        return false;
    }
    buf.reserve(framing.head_bytes() + bytes);
    buf.u8(message.number());
    match framing {
        Framing::Datagram => buf.u16(bytes as u16),
        Framing::Frame => buf.u32(bytes as u32),
    }
    message.put_fields(buf);
    true
}

fn body_bytes<'a>(message: &impl Layout<'a>) -> usize {
    let mut count = Count::default();
    message.put_fields(&mut count);
    count.0
}

/// The exact size of a message in a datagram, including kind and length. In a frame it takes two more bytes.
/// Does not allocate.
pub fn message_bytes(message: &Message) -> usize {
    Framing::Datagram.head_bytes() + body_bytes(message)
}

/// The encoded size of a liveness statement, in bytes.
pub fn statement_bytes(statement: &Statement) -> usize {
    statement.bytes()
}

/// The size in a datagram of the RECORD message that carries `record`, in bytes.
pub fn record_message_bytes(record: &Record) -> usize {
    5 + record_bytes(record)
}

/// The encoded size of a record without any message header, in bytes.
pub fn record_bytes(record: &Record) -> usize {
    let mut count = Count::default();
    put_record(record, &mut count);
    count.0
}

/// Decodes only the header.
///
/// # Errors
/// [`DecodeError::Header`] if the input is too short, [`DecodeError::Version`] if it has another wire
/// version.
pub fn peek_header(bytes: &[u8]) -> Decode<Header> {
    let mut r = Reader::new(bytes.get(..HEADER_BYTES).ok_or(DecodeError::Header)?);
    let (version, flags) = (r.u8()?, r.u8()?);
    if version != WIRE_VERSION {
        return Err(DecodeError::Version);
    }
    Ok(Header { version, flags, label: r.u16()?, sender: MemberId(r.u64()?) })
}

/// Decodes an unencrypted datagram or frame. The caller must check the header's label. Memory use is
/// proportional to the input size.
///
/// # Errors
/// [`DecodeError`] if any part is malformed.
pub fn decode(bytes: &[u8], limits: &Limits, framing: Framing) -> Decode<Decoded> {
    let header = peek_header(bytes)?;
    let (messages, skipped) = read_messages(bytes.get(HEADER_BYTES..).unwrap_or_default(), limits, framing)?;
    Ok(Decoded { header, messages, skipped })
}

/// Decodes a single message with its kind and length, such as one reassembled from [`Message::Part`]
/// fragments. Returns `None` if its kind is unknown.
///
/// # Errors
/// [`DecodeError`] if the message is malformed.
pub fn decode_message<'a, M: Layout<'a> + Field<'a>>(
    bytes: &'a [u8],
    limits: &Limits,
    framing: Framing,
) -> Decode<Option<M>> {
    let (mut messages, skipped) = read_messages(bytes, limits, framing)?;
    if messages.len() + skipped == 1 { Ok(messages.pop()) } else { Err(DecodeError::Trailing) }
}

/// The key in the first bytes of a WRITES_RECORD with the framing of a stream. `None` for any other bytes.
pub fn peek_writes_record_key(bytes: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader::new(bytes);
    let (kind, _length) = (reader.u8().ok()?, reader.u32().ok()?);
    if kind_name(kind.into()) != Some("writes_record") || Tree::read(&mut reader).ok()? != Tree::Entries {
        return None;
    }
    let key_bytes = usize::try_from(reader.varint().ok()?).ok()?;
    reader.take(key_bytes).ok()
}

/// Reads messages until the input ends. Returns those of known kinds, and the number skipped.
fn read_messages<'a, M: Layout<'a> + Field<'a>>(
    bytes: &'a [u8],
    limits: &Limits,
    framing: Framing,
) -> Decode<(Vec<M>, usize)> {
    let mut reader = Reader::new(bytes);
    // Most short datagrams carry one message. Those with records carry several.
    let (mut messages, mut skipped) = (Vec::with_capacity(if bytes.len() < 64 { 1 } else { 4 }), 0);
    while !reader.is_empty() {
        if messages.len() + skipped == MESSAGES_MAX {
            return Err(DecodeError::Messages);
        }
        let kind = reader.u8()?;
        let length = match framing {
            Framing::Datagram => usize::from(reader.u16()?),
            Framing::Frame => usize::try_from(reader.u32()?).map_err(|_| DecodeError::Truncated)?,
        };
        let mut body = Reader::new(reader.take(length)?);
        match M::read_fields(kind, &mut body)? {
            Some(message) => {
                body.end()?;
                message.check(limits)?;
                messages.push(message);
            }
            None => skipped += 1,
        }
    }
    Ok((messages, skipped))
}
