//! Outgoing message streams, which carry this member's frames and chunks.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hearsay_messages::{Chunk, Malformed, hello};
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::Peer;
use hearsay_proto::wire::{HEADER_BYTES, Header};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::frames::{FrameParser, HAS_DIGEST, Piece as Received};
use super::{Messages, Transmit};
use crate::metrics::Count;
use crate::net::faults::Direction;
use crate::net::outage;
use crate::net::socket::{self, tune_stream};
use crate::seal::{FrameSealer, Purpose, StreamKeys};
use crate::stream::OpenStreamGuard;
use crate::stream::handshake::{self, Opened};
use crate::sync::lock::lock;

/// Combined timeout for connecting and the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time without write progress while data is queued.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of encrypted batches that wait to be written to a stream, and maximum number of frames
/// taken from the messenger at a time.
const READY_BATCHES_MAX: usize = 32;
const FRAMES_PER_FILL_MAX: usize = 1_024;
/// Maximum encrypted bytes that wait to be written to a stream. A single frame with its chunk of broadcasts
/// may exceed this.
const READY_BYTES_MAX: usize = 1 << 20;
/// Consecutive frames are encrypted into the same buffer until it has this many bytes.
const FRAME_BATCH_BYTES: usize = 64 << 10;

/// Consecutive encrypted frames that are written together, followed by the chunk of broadcasts that the last
/// frame announces, if any.
#[derive(Default)]
struct FrameBatch {
    frames: Vec<u8>,
    count: usize,
    chunk: Option<Arc<Chunk>>,
}

impl FrameBatch {
    fn parts(&self) -> [&[u8]; 2] {
        [&self.frames, self.chunk.as_ref().map_or(&[], |chunk| &chunk.sealed)]
    }

    fn len(&self) -> usize {
        self.parts().iter().map(|part| part.len()).sum()
    }
}

struct Writer {
    sealer: FrameSealer,
    ready: VecDeque<FrameBatch>,
    /// How many bytes of the first batch in `ready` have already been written to the socket.
    written_bytes: usize,
    /// Whether the last write would have blocked.
    is_full: bool,
    /// Whether the kernel may be waiting for more frames before it transmits the last ones.
    is_corked: bool,
}

/// A message stream that this member opened to a peer.
pub(super) struct OutgoingStream {
    to: MemberId,
    me: MemberId,
    pub(super) stream: u64,
    socket: TcpStream,
    keys: StreamKeys,
    writer: Mutex<Writer>,
    /// Wakes the stream's task to write or to close.
    wake_task: Notify,
    written: Notify,
    closing: AtomicBool,
}

impl Writer {
    /// Takes queued frames from the messenger and seals (encrypts) them.
    fn seal_queued_frames(&mut self, messages: &Messages, out: &OutgoingStream) -> io::Result<()> {
        let mut bytes: usize = self.ready.iter().map(FrameBatch::len).sum();
        let mut pieces = self.ready.len();
        // After a key rotation, take no more frames. They stay queued for the new stream that replaces this
        // one.
        if pieces >= READY_BATCHES_MAX || bytes >= READY_BYTES_MAX || out.keys.is_outdated() {
            return Ok(());
        }
        let mut frames = Vec::new();
        {
            let mut messenger = lock(&messages.messenger);
            let now = messages.shared.mono();
            messenger.set_stamp(messages.clock.newest());
            while pieces < READY_BATCHES_MAX && bytes < READY_BYTES_MAX && frames.len() < FRAMES_PER_FILL_MAX
            {
                let Some(frame) = messenger.next_frame(now, out.to, out.stream) else { break };
                bytes += frame.len();
                pieces += usize::from(frame.chunk.is_some());
                frames.push(frame);
            }
            if messenger.is_urgent() {
                messages.tick_wanted.notify_one();
            }
        }
        let header = messages.header(out.me);
        let has_chunks = frames.iter().any(|frame| frame.chunk.is_some());
        let needs_digests = has_chunks && self.sealer.is_encrypted() && messages.seal.needs_digests();
        for frame in frames {
            let fits = |last: &FrameBatch| last.chunk.is_none() && last.frames.len() < FRAME_BATCH_BYTES;
            if !self.ready.back().is_some_and(fits) {
                self.ready.push_back(FrameBatch::default());
            }
            let Some(piece) = self.ready.back_mut() else { continue };
            let sealer = &messages.shared.sealer;
            let sealed = match frame.chunk.as_ref().filter(|_| needs_digests) {
                None => sealer.append_frame(&mut self.sealer, &[&header, &frame.head], &mut piece.frames),
                Some(chunk) => {
                    let header = Header { flags: HAS_DIGEST, ..Header::new(messages.label, out.me) }.encode();
                    let digest = blake3::hash(&chunk.sealed);
                    sealer.append_frame(
                        &mut self.sealer,
                        &[&header, &frame.head, digest.as_bytes()],
                        &mut piece.frames,
                    )
                }
            };
            sealed.map_err(|_| io::Error::other("a frame cannot be sealed"))?;
            piece.count += 1;
            piece.chunk = frame.chunk;
        }
        Ok(())
    }

    /// Writes until the queue is empty or the socket would block.
    fn write_until_blocked(
        &mut self,
        messages: &Messages,
        out: &OutgoingStream,
        transmit: Transmit,
    ) -> io::Result<()> {
        loop {
            self.seal_queued_frames(messages, out)?;
            if self.ready.is_empty() {
                return Ok(());
            }
            let mut slices = [IoSlice::new(&[]); 2 * READY_BATCHES_MAX];
            let (mut used, mut skip) = (0, self.written_bytes);
            for part in self.ready.iter().flat_map(FrameBatch::parts) {
                let rest = part.get(skip..).unwrap_or_default();
                skip = skip.saturating_sub(part.len());
                if let Some(slice) = slices.get_mut(used).filter(|_| !rest.is_empty()) {
                    *slice = IoSlice::new(rest);
                    used += 1;
                }
            }
            match try_write(&out.socket, slices.get(..used).unwrap_or_default(), transmit) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.is_corked = transmit.corks();
                    self.advance(messages, written);
                    out.written.notify_one();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_full = true;
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn advance(&mut self, messages: &Messages, written: usize) {
        messages.shared.counters.frame_bytes_sent.add(written);
        self.written_bytes += written;
        while let Some(first) = self.ready.front().filter(|first| first.len() <= self.written_bytes) {
            self.written_bytes -= first.len();
            messages.shared.counters.frames_sent.add(first.count);
            self.ready.pop_front();
        }
    }
}

#[cfg(target_os = "linux")]
fn try_write(socket: &TcpStream, slices: &[IoSlice<'_>], transmit: Transmit) -> io::Result<usize> {
    let flags = libc::MSG_NOSIGNAL | if transmit.corks() { libc::MSG_MORE } else { 0 };
    let send = || socket2::SockRef::from(socket).send_vectored_with_flags(slices, flags);
    socket.try_io(tokio::io::Interest::WRITABLE, send)
}

#[cfg(not(target_os = "linux"))]
fn try_write(socket: &TcpStream, slices: &[IoSlice<'_>], _: Transmit) -> io::Result<usize> {
    socket.try_write_vectored(slices)
}

impl OutgoingStream {
    /// Writes queued frames on the calling thread. If the socket would block, the stream's task writes the
    /// rest.
    pub(super) fn write(&self, messages: &Messages, transmit: Transmit) {
        let mut writer = lock(&self.writer);
        if writer.is_full {
            return;
        }
        let was_corked = writer.is_corked;
        let done = writer.write_until_blocked(messages, self, transmit);
        if done.is_err() {
            self.closing.store(true, Ordering::Release);
        }
        if done.is_err() || writer.is_full {
            self.wake_task.notify_one();
        }
        if writer.is_corked && !was_corked {
            drop(writer);
            messages.corked.add(self.to);
        }
    }

    /// Has the kernel transmit the frames that were written with [`Transmit::Later`].
    pub(super) fn uncork(&self) {
        let mut writer = lock(&self.writer);
        if std::mem::take(&mut writer.is_corked) {
            // Setting this option again transmits all pending data. The stream's task notices a broken socket.
            let _ = self.socket.set_nodelay(true);
        }
    }

    /// Wakes the stream's task to write the queued frames.
    pub(super) fn wake(&self) {
        self.wake_task.notify_one();
    }

    /// Closes the stream after writing its pending frames.
    pub(super) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.wake_task.notify_one();
    }

    /// Writes and reads until either side closes the stream.
    async fn serve(&self, messages: &Messages, mut frames: FrameParser) -> io::Result<()> {
        let mut bytes = vec![0; 4_096];
        let mut rotations = messages.shared.sealer.rotations();
        loop {
            messages.shared.faults.delay_frame(Direction::Out).await;
            if self.keys.is_removed() {
                return Ok(());
            }
            let is_full = {
                let mut writer = lock(&self.writer);
                writer.is_full = false;
                writer.write_until_blocked(messages, self, Transmit::Now)?;
                writer.is_full
            };
            if !is_full && (self.closing.load(Ordering::Acquire) || self.keys.is_outdated()) {
                return Ok(());
            }
            let writable = async {
                if is_full {
                    timeout(STALL_TIMEOUT, self.socket.writable()).await?
                } else {
                    std::future::pending().await
                }
            };
            tokio::select! {
                () = self.wake_task.notified() => {}
                _ = rotations.changed() => {}
                done = writable => done?,
                done = self.socket.readable() => {
                    done?;
                    match self.socket.try_read(&mut bytes) {
                        Ok(0) => return Ok(()),
                        Ok(length) => {
                            let read = bytes.get(..length).unwrap_or_default();
                            let taken = messages.with_messenger(|messenger, now| {
                                messages.parse_stream_bytes(&mut frames, read, |piece| match piece {
                                    Received::Frame(frame) => {
                                        messenger.handle_reverse_frame(now, self.to, self.stream, frame).map(|()| None)
                                    }
                                    Received::Chunk { .. } => Err(Malformed),
                                })
                            });
                            taken.map_err(io::Error::other)??;
                        }
                        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
    }
}

/// Opens a stream to a member and serves it until it closes.
pub(super) async fn open(messages: Arc<Messages>, peer: Peer, stream: u64) {
    let opened = async {
        messages.shared.faults.delay_frame(Direction::Out).await;
        if messages.shared.faults.is_cut(peer.address) {
            return None;
        }
        timeout(CONNECT_TIMEOUT, Box::pin(connect(&messages, &peer))).await.ok()?
    };
    let Some(Connected { socket, sealer, keys, frames, answer }) = opened.await else {
        messages.shared.counters.streams_failed.one();
        let _ = messages.with_messenger(|messenger, now| messenger.handle_closed(now, peer.id, stream));
        return;
    };
    let _open = OpenStreamGuard::new(&messages.shared);
    let me = MemberId(sealer.id);
    let writer =
        Writer { sealer, ready: VecDeque::new(), written_bytes: 0, is_full: false, is_corked: false };
    let (wake_task, closing) = (Notify::new(), AtomicBool::new(false));
    let out = Arc::new(OutgoingStream {
        to: peer.id,
        me,
        stream,
        socket,
        keys,
        writer: Mutex::new(writer),
        wake_task,
        written: Notify::new(),
        closing,
    });
    let opened = messages.with_messenger(|messenger, now| {
        messenger.handle_opened(now, peer.id, stream, &answer)?;
        // Register the stream only after the messenger has accepted it. Otherwise an outdated stream could
        // replace a newer stream to the same peer.
        lock(&messages.outgoing).insert(peer.id, Arc::clone(&out));
        Ok::<(), Malformed>(())
    });
    if matches!(opened, Ok(Ok(()))) {
        tokio::select! {
            _ = out.serve(&messages, frames) => {}
            () = outage::backed_off(&out.socket, &out.written) => {}
            () = messages.shared.faults.wait_until_partitioned(peer.address) => {}
        }
    }
    {
        let mut outgoing = lock(&messages.outgoing);
        if outgoing.get(&peer.id).is_some_and(|present| present.stream == stream) {
            outgoing.remove(&peer.id);
        }
    }
    let _ = messages.with_messenger(|messenger, now| messenger.handle_closed(now, peer.id, stream));
}

/// A stream whose handshake is complete.
struct Connected {
    socket: TcpStream,
    sealer: FrameSealer,
    keys: StreamKeys,
    frames: FrameParser,
    /// The peer's response to the handshake (a WELCOME frame), without its header.
    answer: Vec<u8>,
}

/// Connects to the peer `to` and runs the handshake. Returns `None` on failure, or if another process now
/// responds at the peer's address.
async fn connect(messages: &Messages, to: &Peer) -> Option<Connected> {
    let shared = &*messages.shared;
    let socket = socket::stream_socket(to.address).inspect_err(|e| shared.limits.record_socket_error(e));
    let socket = socket.ok().filter(|socket| shared.limits.has_descriptor_for_messages(socket))?;
    let mut socket = socket::connect_socket(socket, to.address).await.ok()?;
    tune_stream(&socket);
    let me = lock(&messages.messenger).id();
    let Opened { mut sealer, inbound, mut unsent } =
        handshake::open(shared, &mut socket, Purpose::Messages, me, to.id).await.ok()?;
    if !sealer.is_encrypted() {
        shared.sealer.append_frame(&mut sealer, &[&messages.header(me), &hello()], &mut unsent).ok()?;
        socket.write_all(&unsent).await.ok()?;
    }
    let (opener, mut frame) = inbound.read_first(shared, &mut socket, messages.frame_bytes_max).await.ok()?;
    (opener.id == to.id.0).then(|| Connected {
        socket,
        keys: StreamKeys::new(&sealer, Some(&opener)),
        sealer,
        frames: FrameParser::new(opener, messages.frame_bytes_max),
        answer: frame.split_off(HEADER_BYTES.min(frame.len())),
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Read;

    use super::*;

    /// The kernel's own timer transmits corked bytes after 200 ms, less one tick of its clock.
    const CORK_TIME_MIN: Duration = Duration::from_millis(190);

    #[tokio::test]
    async fn the_kernel_holds_corked_bytes_until_the_stream_is_uncorked_or_closed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for closes in [false, true] {
            let sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut receiver, _) = listener.accept().unwrap();
            tune_stream(&sender);
            receiver.set_nonblocking(true).unwrap();
            sender.writable().await.unwrap();
            let written_at = std::time::Instant::now();
            try_write(&sender, &[IoSlice::new(&[7])], Transmit::Later).unwrap();
            let is_held = receiver.peek(&mut [0]).is_err();
            assert!(is_held || written_at.elapsed() >= CORK_TIME_MIN, "the write was not corked");
            if closes {
                drop(sender);
            } else {
                sender.set_nodelay(true).unwrap();
            }
            receiver.set_nonblocking(false).unwrap();
            receiver.read_exact(&mut [0]).unwrap();
        }
    }
}
