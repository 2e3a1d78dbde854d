//! Compares two [`MerkleMap`]s in different processes, by questions and answers that the caller transports.
//!
//! A [`Comparison`](super::Comparison) descends its own map, one level per round trip, and sends the digests of the subtrees that
//! may differ. At a leaf it sends a hash of each entry, and the peer returns its other keys in that subtree.
//! The peer keeps no state. Subtrees are named by a prefix of the key hash, which stays valid when writes
//! split or merge nodes.
//!
//! ```text
//! message   version: u8, items, checksum: [u8; 8]
//! path      length: u8, one byte for each nibble
//!
//! item of a question (a probe)                            item of the answer
//! path, 0, digest: [u8; 16]                               0 equal, 1 different, or 2 empty
//! path, 1, count: u8, hashes, bool, [after: [u8; 32]]     (1, length: varint, key)*, 0, matched: u16, more: bool
//! ```
//!
//! A full answer covers only the first probes, and the others are sent again. An answer's checksum includes
//! the question, so an answer to another question is rejected.

use std::ops::ControlFlow;

use hearsay_base::codec::{DecodeError, Reader, Sink};

use super::map::{DEPTH_MAX, Entry, LEAF_ENTRIES_MAX, MerkleMap, hash};

const VERSION: u8 = 1;
/// The maximum size of a message. Only an answer whose single key is about as long can exceed it.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// A message takes no more items at this size. The rest is room for the largest probe and the checksum.
pub(super) const FULL_BYTES: usize = MESSAGE_BYTES_MAX - 512;

pub(super) const EQUAL: u8 = 0;
pub(super) const DIFFERENT: u8 = 1;
pub(super) const EMPTY: u8 = 2;

type ShortHash = [u8; 16];

/// Why a question or answer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageError {
    /// The bytes were changed in transit, or answer another question.
    Checksum,
    /// The sender does not follow the format.
    Format(DecodeError),
}

impl From<DecodeError> for MessageError {
    fn from(error: DecodeError) -> Self {
        Self::Format(error)
    }
}

/// One item of a question.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    /// Does the peer's subtree have this digest?
    Digest { path: Vec<u8>, digest: ShortHash },
    /// Which of these entries does the peer's subtree have, and which other keys with a hash above `after`?
    Leaf { path: Vec<u8>, entries: Vec<(ShortHash, Vec<u8>)>, after: Option<[u8; 32]> },
}

impl Probe {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (Self::Digest { path, .. } | Self::Leaf { path, .. }) = self;
        out.u8(path.len() as u8);
        out.put(path);
        out.flags([matches!(self, Self::Leaf { .. })]);
        match self {
            Self::Digest { digest, .. } => out.put(digest),
            Self::Leaf { entries, after, .. } => {
                out.u8(entries.len() as u8);
                entries.iter().for_each(|(hash, _)| out.put(hash));
                out.flags([after.is_some()]);
                if let Some(after) = after {
                    out.put(after);
                }
            }
        }
    }

    /// The keys of a leaf are not sent, so they are empty in the result.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let depth = usize::from(reader.u8()?);
        let path = reader.take(depth)?.to_vec();
        if depth > DEPTH_MAX || path.iter().any(|nibble| *nibble > 15) {
            return Err(DecodeError::Position);
        }
        if !reader.bool()? {
            return Ok(Self::Digest { path, digest: reader.array()? });
        }
        let count = usize::from(reader.u8()?);
        if count > LEAF_ENTRIES_MAX {
            return Err(DecodeError::Length);
        }
        let entries =
            (0..count).map(|_| reader.array().map(|hash| (hash, Vec::new()))).collect::<Result<_, _>>()?;
        let after = reader.bool()?.then(|| reader.array()).transpose()?;
        Ok(Self::Leaf { path, entries, after })
    }

    /// Appends the answer to this probe, and returns whether there are room and `work` for another.
    fn answer(&self, map: &MerkleMap, out: &mut Vec<u8>, work: &mut usize) -> bool {
        match self {
            Self::Digest { path, digest } => {
                let subtree = map.subtree(path);
                match subtree.digest_within(work) {
                    Some(ours) if truncate(&ours) == *digest => out.u8(EQUAL),
                    Some(_) if subtree.count() == 0 => out.u8(EMPTY),
                    None if !out.is_empty() => {}
                    // The first probe needs an answer. This one is always safe: the peer then probes the children.
                    _ => out.u8(DIFFERENT),
                }
            }
            Self::Leaf { path, entries, after } => {
                let (start, mut matched) = (out.len(), 0);
                let visit = &mut |entry: &Entry| {
                    let hash = entry_hash(entry);
                    if let Some(index) = entries.iter().position(|(theirs, _)| *theirs == hash) {
                        matched |= 1 << index;
                    } else if out.is_empty() || out.len() + entry.key.len() < FULL_BYTES {
                        out.flags([true]);
                        out.varint(entry.key.len() as u64);
                        out.put(&entry.key);
                    } else {
                        return ControlFlow::Break(());
                    }
                    ControlFlow::Continue(())
                };
                let has_more = map.subtree(path).visit(path.len(), after.as_ref(), visit).is_break();
                // If not even one key fits, the probe stays unanswered.
                if !has_more || out.len() > start {
                    out.flags([false]);
                    out.u16(matched);
                    out.flags([has_more]);
                }
                if has_more {
                    return false;
                }
            }
        }
        out.len() < FULL_BYTES && *work > 0
    }
}

impl MerkleMap {
    /// Answers a question from the [`Comparison`](super::Comparison) of another map.
    ///
    /// It hashes about `work` entries at most. If more have changed since their digests were last needed, the
    /// comparison takes more round trips.
    ///
    /// # Errors
    /// [`MessageError`] if the question is malformed.
    pub fn answer(&self, question: &[u8], mut work: usize) -> Result<Vec<u8>, MessageError> {
        if question.len() > MESSAGE_BYTES_MAX {
            return Err(DecodeError::Length.into());
        }
        let mut reader = open(question, &[])?;
        let (mut items, mut has_room) = (Vec::new(), true);
        while !reader.is_empty() {
            let probe = Probe::decode(&mut reader)?;
            has_room = has_room && probe.answer(self, &mut items, &mut work);
        }
        Ok(seal(&items, question))
    }
}

pub(super) fn truncate<const N: usize>(hash: &[u8; 32]) -> [u8; N] {
    *hash.first_chunk().unwrap_or(&[0; N])
}

pub(super) fn entry_hash(entry: &Entry) -> ShortHash {
    truncate(&hash([entry.key_hash, entry.value_hash].as_flattened()))
}

fn checksum(body: &[u8], question: &[u8]) -> [u8; 8] {
    truncate(blake3::keyed_hash(&hash(question), body).as_bytes())
}

/// Builds a message. `question` is the message that it answers, or empty.
pub(super) fn seal(items: &[u8], question: &[u8]) -> Vec<u8> {
    let mut message = [&[VERSION], items].concat();
    message.extend(checksum(&message, question));
    message
}

/// Verifies a message from [`seal`], and returns a reader of its items.
pub(super) fn open<'a>(message: &'a [u8], question: &[u8]) -> Result<Reader<'a>, MessageError> {
    let (body, sum) = message.split_last_chunk().ok_or(DecodeError::Truncated)?;
    if *sum != checksum(body, question) {
        return Err(MessageError::Checksum);
    }
    let mut reader = Reader::new(body);
    if reader.u8()? != VERSION {
        return Err(DecodeError::Version.into());
    }
    Ok(reader)
}
