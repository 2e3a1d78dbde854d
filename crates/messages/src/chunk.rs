//! Chunks: batches of the messages that a member broadcasts in one turn of the event loop. A chunk is
//! numbered, sealed (encrypted) once, and forwarded unchanged.

use std::sync::Arc;

use hearsay_base::time::Mono;
use hearsay_proto::member::{MemberId, NAME_BYTES_MAX};
use hearsay_proto::wire::{Reader, Sink};

use crate::context::CONTEXT_TOPIC;

/// Bytes reserved for the authentication tag or checksum that sealing appends.
const TAG_BYTES: usize = 16;

/// Identifies a chunk by its sender and its range of message numbers. These fields are authenticated together
/// with the chunk's content, but not encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkName {
    /// The member that wrote the chunk.
    pub sender: MemberId,
    /// Number of the chunk's first message in the sender's log.
    pub first: u64,
    /// Number of messages in the chunk.
    pub count: u32,
}

impl ChunkName {
    /// The number after the chunk's last message.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(u64::from(self.count))
    }
}

/// An invalid frame or chunk. The host must close its stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Malformed;

/// Encrypts and decrypts chunks with the host's keys. A sender never encrypts the same message number twice,
/// so [`ChunkName::first`] can serve as the nonce.
pub trait Seal {
    /// Encrypts `text` in place and appends the tag that authenticates it.
    fn seal(&self, name: &ChunkName, text: &mut Vec<u8>);
    /// The plaintext of a sealed chunk, if it is authentic. `space` is a scratch buffer.
    fn open<'a>(&self, name: &ChunkName, sealed: &'a [u8], space: &'a mut Vec<u8>) -> Option<&'a [u8]>;
    /// Whether the host has authenticated this chunk without its key. If [`Seal::open`] fails for such a
    /// chunk, this member lacks the key, and the stream is not at fault.
    fn is_verified(&self, _name: &ChunkName) -> bool {
        false
    }
}

/// An encrypted batch of consecutive broadcasts from one sender, as it is stored and sent.
#[derive(PartialEq, Eq, Debug)]
pub struct Chunk {
    pub name: ChunkName,
    /// The encrypted content, with its authentication tag.
    pub sealed: Vec<u8>,
    /// When the sender wrote the chunk, by this member's clock.
    pub(crate) created_at: Mono,
    /// Hashes of the chunk's topics. Empty for another member's chunk, unless this member may have to relay
    /// it and has its key.
    pub(crate) topics: Vec<u32>,
}

/// Members identify topics by a 32-bit hash (FNV-1a). A collision only makes a member receive chunks that it
/// does not need.
pub fn topic_hash(topic: &str) -> u32 {
    topic.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Collects broadcasts in plaintext until they are encrypted as one chunk.
#[derive(Default)]
pub struct ChunkBuilder {
    text: Vec<u8>,
    pub count: u32,
    topics: Vec<u32>,
}

impl ChunkBuilder {
    /// Appends a message. The sender's name is written once, before the first message.
    pub fn add(&mut self, name: &str, topic: &str, payload: &[u8]) {
        if self.count == 0 {
            self.text.short_text(name);
        }
        // Reserve space for the tag too, so that sealing does not reallocate a large buffer.
        self.text.reserve(6 + topic.len() + payload.len() + TAG_BYTES);
        self.text.u32(u32::try_from(payload.len()).unwrap_or(0));
        self.text.topic(topic);
        self.text.put(payload);
        self.count += 1;
        let hash = topic_hash(topic);
        if !self.topics.contains(&hash) && topic != CONTEXT_TOPIC {
            self.topics.push(hash);
        }
    }

    pub fn len(&self) -> usize {
        self.text.len()
    }

    /// Seals the buffered messages into a chunk and resets the buffer; `None` if it is empty. `next` is the
    /// number after the last message.
    pub fn close(
        &mut self,
        sender: MemberId,
        next: u64,
        created_at: Mono,
        seal: &dyn Seal,
    ) -> Option<Arc<Chunk>> {
        if self.count == 0 {
            return None;
        }
        let ChunkBuilder { mut text, count, topics } = std::mem::take(self);
        let name = ChunkName { sender, first: next - u64::from(count), count };
        seal.seal(&name, &mut text);
        Some(Arc::new(Chunk { name, sealed: text, created_at, topics }))
    }
}

/// One message of a decrypted chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkMessage<'a> {
    pub number: u64,
    pub topic: &'a str,
    pub payload: &'a [u8],
}

/// The sender's name and the messages of a decrypted chunk.
pub type ChunkContent<'a> = (&'a str, Vec<ChunkMessage<'a>>);

/// Decrypts and parses a chunk; `None` if it is authentic, but this member lacks its key. `space` is a
/// scratch buffer.
///
/// # Errors
/// [`Malformed`] if the chunk fails authentication or parsing.
pub fn read<'a>(
    name: &ChunkName,
    sealed: &'a [u8],
    seal: &dyn Seal,
    space: &'a mut Vec<u8>,
) -> Result<Option<ChunkContent<'a>>, Malformed> {
    // Each message takes several bytes, which bounds the count even if the chunk cannot be decrypted.
    let is_count_valid = (1..=sealed.len()).contains(&(name.count as usize));
    if !is_count_valid || name.first.checked_add(u64::from(name.count)).is_none() {
        return Err(Malformed);
    }
    match seal.open(name, sealed, space) {
        Some(text) => parse(name, text).map(Some).ok_or(Malformed),
        None if seal.is_verified(name) => Ok(None),
        None => Err(Malformed),
    }
}

/// Parses a chunk's plaintext into the sender's name and the messages; `None` if any part is malformed.
fn parse<'a>(name: &ChunkName, text: &'a [u8]) -> Option<ChunkContent<'a>> {
    let mut r = Reader::new(text);
    let from = r.short_text().ok()?;
    if !(1..=NAME_BYTES_MAX).contains(&from.len()) {
        return None;
    }
    let count = usize::try_from(name.count).ok()?;
    let mut messages = Vec::with_capacity(count.min(r.left() / 7 + 1));
    while !r.is_empty() {
        let payload_bytes = usize::try_from(r.u32().ok()?).ok()?;
        let topic = r.topic().ok().filter(|topic| !topic.is_empty())?;
        let payload = r.take(payload_bytes).ok()?;
        messages.push(ChunkMessage { number: name.first + messages.len() as u64, topic, payload });
    }
    (messages.len() == count).then_some((from, messages))
}
