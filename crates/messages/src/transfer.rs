//! Tracks whether an incoming stream is supplying a log's missing messages, so that a member on a slow link does
//! not request them from further peers (`M13`).

use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

/// After this time without a frame a stream counts as silent, and its sender's log is requested from other
/// members.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// A transfer must bring this many bytes within each [`SILENCE_TIMEOUT`]. Otherwise a trickle could hold up a
/// repair until the other peers have evicted the messages.
const PROGRESS_BYTES: usize = 16 << 10;

/// Consecutive chunks of one log on an incoming stream, none of which follows missing messages.
#[derive(Clone, Copy)]
pub struct Transfer {
    /// The sender of the log.
    pub log: MemberId,
    /// When the transfer began, or last completed [`PROGRESS_BYTES`].
    progress_at: Mono,
    /// Bytes received since `progress_at`.
    bytes: usize,
    /// Bytes received of the current chunk.
    chunk_bytes: usize,
}

impl Transfer {
    /// The transfer after a chunk of `log` was announced on a stream whose transfer was `before`.
    pub fn with_next_chunk(before: Option<Transfer>, now: Mono, log: MemberId) -> Transfer {
        match before {
            Some(before) if before.log == log => Transfer { chunk_bytes: 0, ..before },
            _ => Transfer { log, progress_at: now, bytes: 0, chunk_bytes: 0 },
        }
    }

    /// Records that the first `chunk_bytes` of the current chunk have arrived.
    pub fn advance(&mut self, now: Mono, chunk_bytes: usize) {
        self.bytes += chunk_bytes.saturating_sub(self.chunk_bytes);
        self.chunk_bytes = chunk_bytes;
        if self.bytes >= PROGRESS_BYTES {
            (self.progress_at, self.bytes) = (now, 0);
        }
    }

    /// Whether the transfer is likely to fill a gap that was detected at `gap_since`.
    pub fn is_filling(&self, now: Mono, gap_since: Mono) -> bool {
        gap_since < self.progress_at && now < self.progress_at + SILENCE_TIMEOUT
    }
}
