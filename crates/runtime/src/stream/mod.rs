//! Gossip streams: length-prefixed frames over TCP. A frame has the format of a datagram, but can be longer.
//!
//! Each stream has its own task, which sends [`StreamEvent`]s to the driver over a bounded channel. A slow
//! driver therefore applies backpressure. The driver passes the task one frame at a time, and waits for
//! `Writable` before the next. When the driver drops its sender, the task writes the queued frames and closes
//! the stream.

pub(crate) mod delay;
mod diagnose;
pub(crate) mod handshake;
mod read;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hearsay_proto::output::StreamId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::timeout;

use crate::metrics::Count;
use crate::net::faults::Direction;
use crate::net::limits::Incoming;
use crate::net::outage::OutageWatch;
use crate::net::socket::{HANDSHAKE_TIMEOUT, connect, tune_stream};
use crate::seal::{FrameOpener, FrameSealer, Purpose, Session, StreamKeys};
use crate::shared::Shared;
use crate::sync::lock::lock;
use delay::DelayQueue;
use handshake::{Accepted, Inbound, Opened};
use read::{IO_CHUNK_BYTES, STALL_TIMEOUT, read_sealed};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A stream is closed after this long without a frame in either direction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the peer to close its half, after shutting down the local half.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Capacity of the event channel to the driver.
pub(crate) const EVENT_QUEUE_MAX: usize = 16;

/// Maximum outgoing frames per stream: the one being written and the next.
pub(crate) const QUEUED_FRAMES_MAX: usize = 2;

/// An event that a stream task sends to the driver.
pub(crate) enum StreamEvent {
    Opened(StreamId),
    Accepted { stream: StreamId, from: SocketAddr, frames: mpsc::Sender<Vec<u8>> },
    Frame(StreamId, Vec<u8>),
    Writable(StreamId),
    Closed(StreamId),
}

/// The context that all stream tasks share.
#[derive(Clone)]
pub(crate) struct StreamContext {
    pub(crate) shared: Arc<Shared>,
    /// Events are boxed because a tokio channel preallocates 32 slots.
    pub(crate) events: mpsc::Sender<Box<StreamEvent>>,
    /// Maximum plaintext length of a frame.
    pub(crate) frame_bytes_max: usize,
}

/// The sending direction of a stream.
struct Writer {
    half: OwnedWriteHalf,
    sealer: FrameSealer,
    /// The rest of the handshake, written before the first frame.
    unsent: Vec<u8>,
    /// Whether this member opened the stream, and so can replace it.
    is_opener: bool,
}

/// When a frame was last read or written on a stream.
type LastActivity = Mutex<tokio::time::Instant>;

/// Counts a stream in the `streams_open` gauge until it is dropped.
pub(crate) struct OpenStreamGuard<'a>(&'a Shared);

impl<'a> OpenStreamGuard<'a> {
    pub(crate) fn new(shared: &'a Shared) -> OpenStreamGuard<'a> {
        shared.counters.streams_open.one();
        shared.counters.streams_total.one();
        OpenStreamGuard(shared)
    }
}

impl Drop for OpenStreamGuard<'_> {
    fn drop(&mut self) {
        self.0.counters.streams_open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl StreamContext {
    /// Connects, then serves the stream until it closes.
    pub(crate) async fn open(self, stream: StreamId, to: SocketAddr, outgoing: mpsc::Receiver<Vec<u8>>) {
        let faults = &self.shared.faults;
        faults.delay_frame(Direction::Out).await;
        let connected = if faults.is_cut(to) {
            None
        } else {
            let connected = timeout(CONNECT_TIMEOUT, connect(to)).await.ok();
            connected
                .and_then(|socket| socket.inspect_err(|e| self.shared.limits.record_socket_error(e)).ok())
        };
        self.shared.diagnostics.record_connect(Instant::now(), to, connected.is_some());
        match connected {
            None => self.shared.counters.streams_failed.one(),
            Some(socket) => {
                let _open = OpenStreamGuard::new(&self.shared);
                tune_stream(&socket);
                if self.emit(StreamEvent::Opened(stream)).await {
                    self.serve_opened(stream, to, socket, outgoing).await;
                }
            }
        }
        self.emit(StreamEvent::Closed(stream)).await;
    }

    async fn serve_opened(
        &self,
        stream: StreamId,
        to: SocketAddr,
        mut socket: TcpStream,
        outgoing: mpsc::Receiver<Vec<u8>>,
    ) {
        let ends = self.shared.with(|gossip, _| (gossip.id(), gossip.stream_receiver_at(to)));
        let Ok((me, receiver)) = ends else { return };
        let opening = Box::pin(handshake::open(&self.shared, &mut socket, Purpose::Gossip, me, receiver));
        let Ok(Ok(Opened { sealer, inbound, unsent })) = timeout(STALL_TIMEOUT, opening).await else {
            return self.shared.counters.streams_failed.one();
        };
        let keys = StreamKeys::new(&sealer, None);
        let (read, half) = socket.into_split();
        let writer = Writer { half, sealer, unsent, is_opener: true };
        tokio::select! {
            () = self.serve(stream, to, (read, inbound), writer, outgoing) => {}
            () = self.shared.sealer.wait_for_key_condition(|| keys.is_outdated()) => {}
        }
    }

    /// Serves an incoming gossip stream. The driver learns of the stream only after its first frame is
    /// authenticated. Until then the peer is sent at most a preamble, and it has five seconds for the
    /// handshake. `pending` counts the connection as unauthenticated, and is dropped after the handshake.
    pub(crate) async fn accept(
        self,
        stream: StreamId,
        mut socket: TcpStream,
        from: SocketAddr,
        pending: impl Send,
    ) {
        let reject = || self.shared.counters.streams_refused.one();
        let accepting = Box::pin(handshake::accept(&self.shared, &mut socket, from, self.frame_bytes_max));
        let Ok(Some(Accepted { from, session, mut unsent, first })) =
            timeout(HANDSHAKE_TIMEOUT, accepting).await
        else {
            return reject();
        };
        drop(pending);
        let Some(_slot) = self.shared.limits.admit(Incoming::Gossip) else { return reject() };
        let Session { sealer, mut opener } = session;
        let keys = StreamKeys::new(&sealer, Some(&opener));
        let (mut read, mut half) = socket.into_split();
        let first = async {
            if first.is_some() {
                return first;
            }
            half.write_all(&std::mem::take(&mut unsent)).await.ok()?;
            self.read_frame(&mut read, &mut opener).await
        };
        let Ok(Some(frame)) = timeout(STALL_TIMEOUT, first).await else { return reject() };
        self.count_received(&frame);
        let _open = OpenStreamGuard::new(&self.shared);
        let (frames, outgoing) = mpsc::channel(QUEUED_FRAMES_MAX);
        if self.emit(StreamEvent::Accepted { stream, from, frames }).await
            && self.deliver_first(stream, frame).await
        {
            let (reader, writer) =
                ((read, Inbound::Ready(opener)), Writer { half, sealer, unsent, is_opener: false });
            tokio::select! {
                () = self.serve(stream, from, reader, writer, outgoing) => {}
                () = self.shared.sealer.wait_for_key_condition(|| keys.is_removed()) => {}
            }
        }
        self.emit(StreamEvent::Closed(stream)).await;
    }

    /// Reads and writes until either side closes, an injected partition begins, or a timeout expires.
    async fn serve(
        &self,
        stream: StreamId,
        peer: SocketAddr,
        (mut read, inbound): (OwnedReadHalf, Inbound),
        mut writer: Writer,
        outgoing: mpsc::Receiver<Vec<u8>>,
    ) {
        let last_use = LastActivity::new(tokio::time::Instant::now());
        let closed_by_us = tokio::select! {
            () = self.read_all(stream, &mut read, inbound, &last_use) => false,
            done = self.write_all(stream, &mut writer, outgoing, &last_use) => done,
            () = self.shared.faults.wait_until_partitioned(peer) => false,
            () = idle_timeout(&last_use) => false,
        };
        if closed_by_us && writer.half.shutdown().await.is_ok() {
            // Drain the socket first. Closing with unread data would reset the connection, which could
            // discard the last frame sent.
            let mut rest = vec![0; 4_096];
            let drain = async { while matches!(read.read(&mut rest).await, Ok(1..)) {} };
            let _ = timeout(LINGER_TIMEOUT, drain).await;
        }
    }

    async fn read_all(
        &self,
        stream: StreamId,
        read: &mut OwnedReadHalf,
        inbound: Inbound,
        last_use: &LastActivity,
    ) {
        let first = Box::pin(inbound.read_first(&self.shared, read, self.frame_bytes_max));
        let Ok((mut opener, first)) = first.await else { return };
        let (mut next, mut delayed) = (Some(first), DelayQueue::default());
        while let Some(frame) = next {
            self.count_received(&frame);
            *lock(last_use) = tokio::time::Instant::now();
            delayed.push(self.shared.faults.frame_delay(Direction::In), frame);
            // Reading a frame is not cancel safe, so the same read continues after each delivery.
            let mut reading = pin!(self.read_frame(read, &mut opener));
            next = loop {
                let due = tokio::select! {
                    biased;
                    Some(due) = delayed.pop() => due,
                    next = &mut reading, if !delayed.is_full() => break next,
                };
                if !self.emit(StreamEvent::Frame(stream, due)).await {
                    return;
                }
            };
        }
        while let Some(due) = delayed.pop().await {
            if !self.emit(StreamEvent::Frame(stream, due)).await {
                return;
            }
        }
    }

    async fn deliver_first(&self, stream: StreamId, frame: Vec<u8>) -> bool {
        self.shared.faults.delay_frame(Direction::In).await;
        self.emit(StreamEvent::Frame(stream, frame)).await
    }

    /// Reads and decrypts the next frame. Returns `None` at EOF, or if the frame is oversized or fails
    /// authentication.
    async fn read_frame(&self, read: &mut OwnedReadHalf, opener: &mut FrameOpener) -> Option<Vec<u8>> {
        let mut frame = read_sealed(&self.shared, read, self.frame_bytes_max).await?;
        let opened = self.shared.sealer.open_frame(opener, &mut frame);
        opened.map_err(|cause| self.shared.counters.dropped(cause)).ok().map(|()| frame)
    }

    fn count_received(&self, plain: &[u8]) {
        self.shared.counters.frames_received.one();
        self.shared.counters.frame_bytes_received.add(4 + plain.len() + self.shared.sealer.frame_overhead());
    }

    /// Writes the driver's frames. Returns true when the driver closes the channel, and false if the stream
    /// fails.
    async fn write_all(
        &self,
        stream: StreamId,
        writer: &mut Writer,
        mut outgoing: mpsc::Receiver<Vec<u8>>,
        last_use: &LastActivity,
    ) -> bool {
        let (mut outage, mut delayed) = (OutageWatch::default(), DelayQueue::default());
        let mut is_open = true;
        while is_open || !delayed.is_empty() {
            let (due, has_new_frame) = tokio::select! {
                Some(due) = delayed.pop() => (Some(due), false),
                next = outgoing.recv(), if is_open && !delayed.is_full() => {
                    is_open = next.is_some();
                    (next.and_then(|plain| self.pass_or_delay(plain, &mut delayed)), is_open)
                }
                () = outage.backed_off(writer.half.as_ref()), if writer.is_opener => return false,
            };
            if let Some(plain) = due {
                // Boxed to keep idle streams small: a task reserves memory for every future that it may await.
                if Box::pin(self.write_frame(writer, &plain)).await.is_err() {
                    return false;
                }
                *lock(last_use) = tokio::time::Instant::now();
                outage.record_write();
            }
            // A delayed frame counts as sent, like one in a kernel's send buffer.
            if has_new_frame && !self.emit(StreamEvent::Writable(stream)).await {
                return false;
            }
        }
        true
    }

    /// Returns an outgoing frame if it can be written now, and otherwise adds it to `delayed`.
    fn pass_or_delay(&self, plain: Vec<u8>, delayed: &mut DelayQueue) -> Option<Vec<u8>> {
        let delay = self.shared.faults.frame_delay(Direction::Out);
        if delay.is_zero() && delayed.is_empty() {
            return Some(plain);
        }
        delayed.push(delay, plain);
        None
    }

    async fn write_frame(&self, writer: &mut Writer, plain: &[u8]) -> io::Result<()> {
        let mut bytes = std::mem::take(&mut writer.unsent);
        let start = bytes.len();
        let sealed = self.shared.sealer.append_frame(&mut writer.sealer, &[plain], &mut bytes);
        sealed.map_err(|_| io::Error::other("a frame cannot be sealed"))?;
        for piece in bytes.chunks(IO_CHUNK_BYTES) {
            timeout(STALL_TIMEOUT, writer.half.write_all(piece)).await??;
        }
        self.shared.counters.frames_sent.one();
        self.shared.counters.frame_bytes_sent.add(bytes.len() - start);
        Ok(())
    }

    async fn emit(&self, event: StreamEvent) -> bool {
        match self.events.try_send(Box::new(event)) {
            Ok(()) => true,
            Err(TrySendError::Full(event)) => Box::pin(self.events.send(event)).await.is_ok(),
            Err(TrySendError::Closed(_)) => false,
        }
    }
}

/// Resolves when the stream has been idle for [`IDLE_TIMEOUT`].
async fn idle_timeout(last_use: &LastActivity) {
    loop {
        let end = *lock(last_use) + IDLE_TIMEOUT;
        if end <= tokio::time::Instant::now() {
            return;
        }
        tokio::time::sleep_until(end).await;
    }
}

#[cfg(test)]
mod tests;
