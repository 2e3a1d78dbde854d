//! Reads one frame from a socket.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use crate::seal::DropCause;
use crate::shared::Shared;

/// Maximum time without progress while reading or writing a frame.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum bytes per read or write. Buffers therefore grow with the bytes received, not with the announced
/// length.
pub(super) const IO_CHUNK_BYTES: usize = 64 * 1024;

/// Reads the next sealed frame, without its length prefix. Returns `None` at EOF, or if the plaintext would
/// exceed `frame_bytes_max`.
pub(super) async fn read_sealed(
    shared: &Shared,
    socket: &mut (impl AsyncRead + Unpin),
    frame_bytes_max: usize,
) -> Option<Vec<u8>> {
    let length = usize::try_from(socket.read_u32_le().await.ok()?).ok()?;
    if length > frame_bytes_max + shared.sealer.frame_overhead() {
        shared.counters.dropped(DropCause::Size);
        return None;
    }
    let mut frame = Vec::with_capacity(length.min(IO_CHUNK_BYTES));
    while frame.len() < length {
        let missing = (length - frame.len()).min(IO_CHUNK_BYTES);
        frame.reserve(missing);
        let mut piece = (&mut *socket).take(missing as u64);
        match timeout(STALL_TIMEOUT, piece.read_buf(&mut frame)).await {
            Ok(Ok(1..)) => {}
            _ => return None,
        }
    }
    Some(frame)
}
