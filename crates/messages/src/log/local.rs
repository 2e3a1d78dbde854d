//! This member's log: its numbered broadcasts, retained for members that lack them.

use std::sync::Arc;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::RetainedChunks;
use crate::chunk::{Chunk, ChunkBuilder, Seal};
use crate::context::{CONTEXT_TOPIC, is_sendable};

/// A chunk that reaches this size is sent immediately, without waiting for the end of the event loop turn.
const CHUNK_FLUSH_BYTES: usize = 64 << 10;

#[derive(Default)]
pub struct LocalLog {
    /// Number of the next message.
    next: u64,
    /// The chunk that is being written.
    open: ChunkBuilder,
    pub retained: RetainedChunks,
    /// Bytes of all retained chunks.
    pub bytes: usize,
}

impl LocalLog {
    /// Appends a message, preceded by its trace context if it has one (`O3`). Returns the message's number,
    /// and whether the current chunk has reached its size limit.
    pub fn add(&mut self, name: &str, topic: &str, payload: &[u8], context: &[u8]) -> (u64, bool) {
        if is_sendable(context) {
            self.next += 1;
            self.open.add(name, CONTEXT_TOPIC, context);
        }
        let number = self.next;
        self.next += 1;
        self.open.add(name, topic, payload);
        (number, self.open.len() >= CHUNK_FLUSH_BYTES)
    }

    /// Encrypts the buffered messages as a chunk, and retains it for retransmissions; `None` if no message is
    /// buffered. Evicts the oldest chunks while the log exceeds `bytes_max`.
    pub fn close(
        &mut self,
        me: MemberId,
        now: Mono,
        seal: &dyn Seal,
        bytes_max: usize,
    ) -> Option<Arc<Chunk>> {
        let chunk = self.open.close(me, self.next, now, seal)?;
        self.bytes += chunk.sealed.len();
        self.retained.put(Arc::clone(&chunk));
        while self.bytes > bytes_max && self.retained.len() > 1 {
            self.drop_oldest();
        }
        Some(chunk)
    }

    fn drop_oldest(&mut self) {
        let first = self.retained.iter().next().map(|chunk| chunk.name.first);
        self.bytes -= first.map_or(0, |first| self.retained.evict(first));
    }

    /// Drops chunks written before `since`.
    pub fn expire(&mut self, since: Mono) {
        while self.oldest_chunk_time().is_some_and(|created_at| created_at < since) {
            self.drop_oldest();
        }
    }

    /// When the oldest retained chunk was written.
    pub fn oldest_chunk_time(&self) -> Option<Mono> {
        self.retained.iter().next().map(|chunk| chunk.created_at)
    }

    /// When the newest retained chunk was written.
    pub fn newest_chunk_time(&self) -> Option<Mono> {
        self.retained.iter().next_back().map(|chunk| chunk.created_at)
    }

    /// The number after the last message of the newest chunk.
    pub fn end(&self) -> u64 {
        self.next - u64::from(self.open.count)
    }

    /// Whether the log holds any message that peers may still lack, in a retained chunk or in the current
    /// one.
    pub fn has_any(&self) -> bool {
        self.open.count > 0 || !self.retained.is_empty()
    }

    /// Starts a new log, keeping the unflushed messages as its first chunk. Returns the old log's end and its
    /// retained chunks.
    pub fn start_new_log(&mut self) -> (u64, RetainedChunks) {
        let end = self.end();
        (self.next, self.bytes) = (u64::from(self.open.count), 0);
        (end, std::mem::take(&mut self.retained))
    }
}
