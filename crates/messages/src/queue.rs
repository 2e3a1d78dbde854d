//! The send queue of one peer: direct messages first, then chunks and frames.

use std::collections::VecDeque;
use std::sync::Arc;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use crate::chunk::Chunk;
use crate::frames::{ChunkHead, Head};
use crate::ring::Span;

/// Maximum number of ranges of dropped messages to remember per peer. A delivery wait uses them to tell that
/// the peer never got a message.
const LOST_RANGES_MAX: usize = 32;
/// The name of a send queue's size limit in errors and health reports.
pub const QUEUE_LIMIT_NAME: &str = "bytes queued for a member";

/// A frame for the host to write to a stream.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The plaintext frame without the common header. The host encrypts it.
    pub head: Vec<u8>,
    /// A chunk to write unchanged after the frame. It is already encrypted.
    pub chunk: Option<Arc<Chunk>>,
}

impl Frame {
    /// Length of head and chunk, in bytes.
    pub fn len(&self) -> usize {
        self.head.len() + self.chunk.as_ref().map_or(0, |chunk| chunk.sealed.len())
    }

    /// Whether the frame has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A chunk that waits to be sent, with the fields of its [`ChunkHead`].
pub struct QueuedChunk {
    pub chunk: Arc<Chunk>,
    pub base: u64,
    pub again: Option<(u32, u32)>,
    pub span: Option<Span>,
    /// If earlier messages were filtered out, the SKIPPED frame that must precede this chunk.
    pub skipped: Option<Vec<u8>>,
}

impl QueuedChunk {
    pub fn new(chunk: &Arc<Chunk>, base: u64) -> QueuedChunk {
        QueuedChunk { chunk: Arc::clone(chunk), base, again: None, span: None, skipped: None }
    }
}

enum QueueItem {
    Chunk(QueuedChunk),
    Frame(Vec<u8>),
}

impl QueueItem {
    fn len(&self) -> usize {
        match self {
            QueueItem::Chunk(queued) => {
                queued.chunk.sealed.len() + queued.skipped.as_ref().map_or(0, Vec::len)
            }
            QueueItem::Frame(frame) => frame.len(),
        }
    }
}

/// An encoded direct message, with its expiry.
struct Direct {
    head: Vec<u8>,
    until: Mono,
    /// The request number, if this message is an RPC request.
    request: Option<u64>,
}

#[derive(Default)]
pub struct SendQueue {
    directs: VecDeque<Direct>,
    items: VecDeque<QueueItem>,
    /// Total bytes in `directs` and `items`.
    pub bytes: usize,
    /// Number of control frames in `items`.
    pub frames: usize,
    /// This member's messages that were dropped for the peer and are not reported to it yet: the first
    /// number, the number after the last, and the count.
    pub lost: Option<(u64, u64, u64)>,
    /// The newest [`LOST_RANGES_MAX`] ranges of dropped messages that were reported to the peer.
    missed: VecDeque<(u64, u64)>,
}

impl SendQueue {
    pub fn is_empty(&self) -> bool {
        self.directs.is_empty() && self.items.is_empty() && self.lost.is_none()
    }

    /// Whether any chunk or control frame is queued.
    pub fn has_items(&self) -> bool {
        !self.items.is_empty()
    }

    fn push(&mut self, item: QueueItem, first: bool) {
        self.bytes += item.len();
        self.frames += usize::from(matches!(item, QueueItem::Frame(_)));
        if first { self.items.push_front(item) } else { self.items.push_back(item) }
    }

    /// Queues a chunk, and drops the oldest chunks while the queue exceeds `bytes_max`. If any of this
    /// member's own messages are dropped, a LOST frame reports them to the peer. Returns whether any chunk
    /// was dropped.
    pub fn add(&mut self, me: MemberId, queued: QueuedChunk, bytes_max: usize) -> bool {
        self.push(QueueItem::Chunk(queued), false);
        let mut drops = false;
        while self.bytes > bytes_max && self.items.len() > 1 {
            let oldest = self.items.iter().position(|item| matches!(item, QueueItem::Chunk(_)));
            let Some(gone) = oldest.and_then(|at| self.items.remove(at)) else { break };
            self.bytes -= gone.len();
            drops = true;
            if let QueueItem::Chunk(QueuedChunk { chunk, again, .. }) = gone
                && chunk.name.sender == me
            {
                // Dropping a replayed chunk does not affect the peer's position in the log.
                let name = chunk.name;
                let (first, until) = if again.is_none() { (name.first, name.end()) } else { (u64::MAX, 0) };
                self.record_lost(first, until, u64::from(name.count));
            }
        }
        drops
    }

    /// Appends a frame to the queue.
    pub fn push_frame(&mut self, frame: Vec<u8>) {
        self.push(QueueItem::Frame(frame), false);
    }

    /// Puts `frame`, followed by `chunks`, at the front of the queue.
    pub fn push_front(&mut self, frame: Option<&Head<'_>>, chunks: Vec<QueuedChunk>) {
        chunks.into_iter().rev().for_each(|queued| self.push(QueueItem::Chunk(queued), true));
        if let Some(frame) = frame {
            self.push(QueueItem::Frame(frame.encode()), true);
        }
    }

    /// Queues a direct message, which goes before all chunks and frames.
    pub fn push_direct(&mut self, head: Vec<u8>, until: Mono, request: Option<u64>) {
        self.bytes += head.len();
        self.directs.push_back(Direct { head, until, request });
    }

    pub fn has_direct_messages(&self) -> bool {
        !self.directs.is_empty()
    }

    /// The numbers of the RPC requests that are queued and have not been written yet.
    pub fn queued_request_numbers(&self) -> impl Iterator<Item = u64> {
        self.directs.iter().filter_map(|direct| direct.request)
    }

    /// Drops expired direct messages from the front of the queue. While no stream can be opened, nothing else
    /// shrinks the queue.
    pub fn drop_expired(&mut self, now: Mono) {
        while self.directs.front().is_some_and(|direct| direct.until <= now) {
            self.bytes -= self.directs.pop_front().map_or(0, |direct| direct.head.len());
        }
    }

    /// Removes control frames and this member's own chunks. They depend on the peer's position, so a new
    /// stream queues them afresh.
    pub fn remove_own_chunks(&mut self, me: MemberId) {
        let stays = |item: &QueueItem| matches!(item, QueueItem::Chunk(w) if w.chunk.name.sender != me);
        self.items.retain(stays);
        self.frames = 0;
        let directs = self.directs.iter().map(|direct| direct.head.len());
        self.bytes = self.items.iter().map(QueueItem::len).chain(directs).sum();
    }

    /// The number of the first queued message of this member's log.
    pub fn first_own_message(&self, me: MemberId) -> Option<u64> {
        self.items.iter().find_map(|item| match item {
            QueueItem::Chunk(queued) if queued.chunk.name.sender == me => Some(queued.chunk.name.first),
            _ => None,
        })
    }

    /// Records that `count` of this member's messages in `first..until` were dropped. A LOST frame reports
    /// them to the peer before any further chunk.
    pub fn record_lost(&mut self, first: u64, until: u64, count: u64) {
        let (known, before, lost) = self.lost.unwrap_or((first, 0, 0));
        self.lost = Some((known.min(first), until.max(before), lost + count));
    }

    /// Whether this message was reported to the peer as lost.
    pub fn has_missed(&self, number: u64) -> bool {
        self.missed.iter().any(|(first, until)| (*first..*until).contains(&number))
    }

    /// Resumes the peer at position `next`. Later messages are resent from the log, so they no longer count
    /// as lost.
    pub fn resume_at(&mut self, next: u64) {
        self.lost = None;
        self.missed.retain(|(first, _)| *first < next);
    }

    /// The next frame to write.
    pub fn next_frame(&mut self, now: Mono, me: MemberId) -> Option<Frame> {
        while let Some(direct) = self.directs.pop_front() {
            self.bytes -= direct.head.len();
            if direct.until > now {
                return Some(Frame { head: direct.head, chunk: None });
            }
        }
        if let Some((first, until, lost)) = self.lost.take() {
            if self.missed.len() >= LOST_RANGES_MAX {
                self.missed.pop_front();
            }
            self.missed.push_back((first, until));
            return Some(Frame { head: Head::Lost { sender: me, until, lost }.encode(), chunk: None });
        }
        if let Some(QueueItem::Chunk(queued)) = self.items.front_mut()
            && let Some(head) = queued.skipped.take()
        {
            self.bytes -= head.len();
            return Some(Frame { head, chunk: None });
        }
        let item = self.items.pop_front()?;
        self.bytes -= item.len();
        match item {
            QueueItem::Frame(head) => {
                self.frames -= 1;
                Some(Frame { head, chunk: None })
            }
            QueueItem::Chunk(QueuedChunk { chunk, base, again, span, .. }) => {
                let head = ChunkHead {
                    name: chunk.name,
                    bytes: u32::try_from(chunk.sealed.len()).unwrap_or(u32::MAX),
                    base,
                    age_ms: u32::try_from(now.since(chunk.created_at).as_millis()).unwrap_or(u32::MAX),
                    again,
                    span,
                };
                Some(Frame { head: Head::Chunk(head).encode(), chunk: Some(chunk) })
            }
        }
    }
}
