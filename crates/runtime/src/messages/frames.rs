//! Parses the bytes of a message stream, without I/O. The stream is a sequence of frames. A frame may
//! announce a *chunk*, a batch of broadcasts, which follows it directly.

use std::borrow::Cow;
use std::mem::take;

use hearsay_messages::{Announced, Malformed};
use hearsay_proto::wire::{HEADER_BYTES, peek_header};

use crate::seal::{DropCause, FrameOpener, Sealer};

/// Header flag for a frame whose last bytes are the BLAKE3 digest of the chunk of broadcasts that follows it
/// (`H4`). Only encrypted streams use the flag.
pub(super) const HAS_DIGEST: u8 = 0x80;
/// Size of a frame's length prefix.
const LENGTH_PREFIX_BYTES: usize = 4;
/// The buffer for a partly received frame or chunk reserves at most this multiple of the bytes received so
/// far, so that a false length cannot force a large allocation.
const BUFFER_GROWTH_FACTOR: usize = 3;

/// An incremental parser for the frames and chunks of a message stream.
pub(crate) struct FrameParser {
    opener: FrameOpener,
    /// Maximum plaintext length of a frame, including its header.
    frame_bytes_max: usize,
    /// The received part of an incomplete frame or chunk.
    rest: Vec<u8>,
    frame: Vec<u8>,
    chunk: Option<Announced>,
    /// The digest that the next chunk must have, if the latest frame contained one.
    digest: Option<[u8; blake3::OUT_LEN]>,
}

/// One complete item of a message stream: a frame, or a chunk of broadcasts.
pub enum Piece<'a> {
    /// An authenticated frame, without its header.
    Frame(&'a [u8]),
    /// A chunk of broadcasts that is not decrypted or verified yet. `needs_current_key` forbids decrypting it
    /// with a removed key, because no digest on the encrypted stream vouches for it.
    Chunk { announced: Announced, sealed: Cow<'a, [u8]>, needs_current_key: bool },
}

impl FrameParser {
    pub(crate) fn new(opener: FrameOpener, frame_bytes_max: usize) -> FrameParser {
        FrameParser {
            opener,
            frame_bytes_max,
            rest: Vec::new(),
            frame: Vec::new(),
            chunk: None,
            digest: None,
        }
    }

    /// Parses received bytes, and calls `each` for every complete frame or chunk. If a frame announces a
    /// chunk, `each` must return that announcement. Only items that span several reads are copied.
    ///
    /// # Errors
    /// Any error means that the stream must be closed. The error is `None` if `each` failed.
    pub(crate) fn take(
        &mut self,
        sealer: &Sealer,
        bytes: &[u8],
        mut each: impl FnMut(Piece<'_>) -> Result<Option<Announced>, Malformed>,
    ) -> Result<(), Option<DropCause>> {
        let mut left = bytes;
        loop {
            let piece = if self.rest.is_empty() {
                let Some(length) = self.length(sealer, left)? else { break };
                let Some((piece, behind)) = left.split_at_checked(length) else { break };
                left = behind;
                Cow::Borrowed(piece)
            } else {
                let length = self.length(sealer, &self.rest)?.unwrap_or(LENGTH_PREFIX_BYTES);
                let missing = length.saturating_sub(self.rest.len());
                let Some((more, behind)) = left.split_at_checked(missing) else { break };
                self.rest.extend_from_slice(more);
                left = behind;
                if self.length(sealer, &self.rest)?.is_none_or(|length| length > self.rest.len()) {
                    continue;
                }
                Cow::Owned(take(&mut self.rest))
            };
            let handled = if let Some(announced) = self.chunk.take() {
                let digest = self.digest.take();
                if self.opener.is_removed() || digest.is_some_and(|digest| blake3::hash(&piece) != digest) {
                    return Err(Some(DropCause::Unauthentic));
                }
                let needs_current_key = digest.is_none() && self.opener.is_encrypted();
                each(Piece::Chunk { announced, sealed: piece, needs_current_key })
            } else {
                each(Piece::Frame(self.open(sealer, piece.get(LENGTH_PREFIX_BYTES..).unwrap_or_default())?))
            };
            self.chunk = handled.map_err(|Malformed| None)?;
        }
        if !left.is_empty() {
            let length = self.length(sealer, if self.rest.is_empty() { left } else { &self.rest })?;
            let received = self.rest.len() + left.len();
            // Memory grows with the bytes received, not with the announced length.
            let extra = length.unwrap_or(0).saturating_sub(received).min(received * BUFFER_GROWTH_FACTOR);
            self.rest.reserve_exact(left.len() + extra);
            self.rest.extend_from_slice(left);
        }
        Ok(())
    }

    /// How many bytes of an incomplete chunk have arrived; `None` if no chunk is due.
    pub(crate) fn partial_chunk_bytes(&self) -> Option<usize> {
        self.chunk.map(|_| self.rest.len())
    }

    /// Decrypts a frame, and returns it without its header and digest.
    fn open(&mut self, sealer: &Sealer, sealed: &[u8]) -> Result<&[u8], DropCause> {
        self.frame.clear();
        self.frame.extend_from_slice(sealed);
        sealer.open_frame(&mut self.opener, &mut self.frame)?;
        let body = self.frame.get(HEADER_BYTES..).unwrap_or_default();
        self.digest = None;
        if !self.opener.is_encrypted()
            || !peek_header(&self.frame).is_ok_and(|header| header.flags & HAS_DIGEST != 0)
        {
            return Ok(body);
        }
        let (body, digest) = body.split_last_chunk().ok_or(DropCause::Size)?;
        self.digest = Some(*digest);
        Ok(body)
    }

    /// Length of the frame or chunk at the start of `bytes`, including a frame's length prefix. `None` if the
    /// prefix is incomplete.
    fn length(&self, sealer: &Sealer, bytes: &[u8]) -> Result<Option<usize>, DropCause> {
        if let Some(announced) = self.chunk {
            return Ok(Some(announced.bytes));
        }
        let Some(length) = bytes.first_chunk::<LENGTH_PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > self.frame_bytes_max + sealer.frame_overhead() {
            return Err(DropCause::Size);
        }
        Ok(Some(LENGTH_PREFIX_BYTES + length))
    }
}
