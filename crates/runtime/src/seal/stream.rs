//! Seals the frames of a stream. Each direction has its own session key, and uses a consecutive counter as
//! its nonce. An attacker therefore cannot replay, reorder, reflect or drop frames, or move them to another
//! stream.

use std::sync::Arc;

use hearsay_proto::wire::HEADER_BYTES;

use super::cipher::{Cipher, TAG_BYTES};
use super::key::Key;
use super::{CHECKSUM_BYTES, DropCause, Sealer, Unsealable, sender};

/// The cluster key that authenticated one direction of a stream, and that direction's cipher. `None` in a
/// cluster without keys.
type StreamCipher = Option<(Arc<Key>, Cipher)>;

/// Both directions of a stream after its handshake.
pub(crate) struct Session {
    pub(crate) sealer: FrameSealer,
    pub(crate) opener: FrameOpener,
}

/// The state for encrypting or checksumming the outgoing frames of one stream.
pub(crate) struct FrameSealer {
    /// This member's ID, which the header of every frame must contain.
    pub(crate) id: u64,
    keyed: StreamCipher,
    counter: u64,
}

/// The state for decrypting or verifying the incoming frames of one stream.
pub(crate) struct FrameOpener {
    /// The peer's ID, which the header of every frame must contain.
    pub(crate) id: u64,
    keyed: StreamCipher,
    counter: u64,
}

/// The cluster keys of a stream's two directions, for the task that closes the stream after a rotation.
#[derive(Clone)]
pub(crate) struct StreamKeys {
    send: Option<Arc<Key>>,
    receive: Option<Arc<Key>>,
}

impl StreamKeys {
    pub(crate) fn new(sealer: &FrameSealer, opener: Option<&FrameOpener>) -> StreamKeys {
        let key = |keyed: &StreamCipher| keyed.as_ref().map(|(key, _)| Arc::clone(key));
        StreamKeys { send: key(&sealer.keyed), receive: opener.and_then(|opener| key(&opener.keyed)) }
    }

    /// Whether the key of either direction was removed. Both sides then close the stream.
    pub(crate) fn is_removed(&self) -> bool {
        [&self.send, &self.receive].into_iter().flatten().any(|key| key.is_removed())
    }

    /// Whether the member that opened the stream should reconnect after a key rotation: it sends with a key
    /// that is not the primary key any more, or one of the stream's keys was removed.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_removed() || self.send.as_ref().is_some_and(|key| !key.is_primary())
    }
}

impl FrameSealer {
    pub(super) fn new(id: u64, keyed: StreamCipher) -> FrameSealer {
        FrameSealer { id, keyed, counter: 0 }
    }

    /// Whether frames are encrypted, as opposed to checksummed.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.keyed.is_some()
    }
}

impl FrameOpener {
    pub(super) fn new(id: u64, keyed: StreamCipher) -> FrameOpener {
        FrameOpener { id, keyed, counter: 0 }
    }

    /// Whether frames are encrypted, as opposed to checksummed.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.keyed.is_some()
    }

    /// Whether the cluster key that authenticated this direction was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.keyed.as_ref().is_some_and(|(key, _)| key.is_removed())
    }
}

impl Sealer {
    /// Returns a sealed frame with its length prefix.
    pub(crate) fn seal_frame(&self, by: &mut FrameSealer, plain: &[u8]) -> Result<Vec<u8>, Unsealable> {
        let mut out = Vec::new();
        self.append_frame(by, &[plain], &mut out)?;
        Ok(out)
    }

    /// Seals the concatenation of `parts` as one frame, and appends it to `out`. Fails if the stream's key
    /// was removed.
    pub(crate) fn append_frame(
        &self,
        by: &mut FrameSealer,
        parts: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> Result<(), Unsealable> {
        let is_removed = by.keyed.as_ref().is_some_and(|(key, _)| key.is_removed());
        if is_removed || sender(parts.first().unwrap_or(&&[][..])) != by.id {
            return Err(Unsealable);
        }
        let bytes = parts.iter().map(|part| part.len()).sum::<usize>() + self.frame_overhead();
        let length = u32::try_from(bytes).map_err(|_| Unsealable)?;
        out.reserve(4 + bytes);
        out.extend_from_slice(&length.to_le_bytes());
        let start = out.len();
        parts.iter().for_each(|part| out.extend_from_slice(part));
        let text = out.get_mut(start..).ok_or(Unsealable)?;
        match &by.keyed {
            None => {
                let sum = self.checksum(text);
                out.extend_from_slice(&sum);
            }
            Some((_, cipher)) => {
                let tag = cipher.encrypt(by.counter, &[], text).ok_or(Unsealable)?;
                out.extend_from_slice(&tag);
            }
        }
        by.counter = by.counter.checked_add(1).ok_or(Unsealable)?;
        Ok(())
    }

    /// Bytes that sealing adds to a frame, excluding the length prefix.
    pub(crate) fn frame_overhead(&self) -> usize {
        if self.ring.is_some() { TAG_BYTES } else { CHECKSUM_BYTES }
    }

    /// Verifies and decrypts a frame in place. `frame` excludes the length prefix. Fails if the stream's key
    /// was removed.
    pub(crate) fn open_frame(&self, by: &mut FrameOpener, frame: &mut Vec<u8>) -> Result<(), DropCause> {
        let text_bytes = frame.len().checked_sub(self.frame_overhead()).ok_or(DropCause::Size)?;
        if text_bytes < HEADER_BYTES {
            return Err(DropCause::Size);
        }
        let (text, tag) = frame.split_at_mut_checked(text_bytes).ok_or(DropCause::Size)?;
        let is_authentic = match &by.keyed {
            None => *tag == self.checksum(text),
            Some((key, cipher)) => {
                let tag = (&*tag).try_into().map_err(|_| DropCause::Size)?;
                !key.is_removed() && cipher.decrypt(by.counter, &[], text, tag)
            }
        };
        if !is_authentic || sender(text) != by.id {
            return Err(DropCause::Unauthentic);
        }
        by.counter = by.counter.checked_add(1).ok_or(DropCause::Unauthentic)?;
        frame.truncate(text_bytes);
        Ok(())
    }
}
