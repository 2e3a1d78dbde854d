//! The records that the relay tree is sending, their per-peer copies, and the queue of local writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashTable;

use crate::shared::member::MemberId;
use crate::shared::record::{Record, RumorId};
use crate::shared::wire::{Span, record_message_bytes};
use crate::time::Mono;

/// A record that is being replicated. The send queues of all peers share one instance.
#[derive(Debug)]
pub(super) struct RelayRecord {
    pub record: Record,
    pub id: RumorId,
    /// The size of the message that carries the record, in bytes.
    pub bytes: usize,
    /// Whether the record originates here: it is a local write, or describes a member that joined through
    /// this member. Such a record is never dropped for waiting too long.
    pub own: bool,
    /// When the record was written here or arrived.
    pub since: Mono,
    /// Whether the record has been sent to at least one peer.
    pub is_sent: AtomicBool,
}

impl RelayRecord {
    pub fn new(record: Record, id: RumorId, own: bool, since: Mono) -> RelayRecord {
        let bytes = record_message_bytes(&record);
        RelayRecord { record, id, bytes, own, since, is_sent: AtomicBool::new(false) }
    }

    fn key(&self) -> Option<&[u8]> {
        match &self.record {
            Record::Member(_) => None,
            Record::Entry(entry) => Some(&entry.key),
        }
    }

    /// The member that wrote the entry, or that the member record describes. That member already has the
    /// record, so it is never sent there.
    pub fn author(&self) -> MemberId {
        match &self.record {
            Record::Member(member) => member.id(),
            Record::Entry(entry) => entry.version.writer,
        }
    }
}

/// What the receiver should do with a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ReceiverTask {
    /// Store the record without forwarding it.
    Store,
    /// Like `Store`, but this member is delivering the record for another member that cannot reach the
    /// receiver. If that fails too, no further member is asked (`T9`).
    StoreFromHelper,
    /// Deliver the record to the member at this ring position, which the sender cannot reach.
    DeliverTo(u32),
    /// Forward the record to all members in this range of the ring.
    Forward(Span),
}

impl ReceiverTask {
    /// Encodes this purpose for the wire, as the range of members to which the receiver must forward the
    /// record.
    pub fn span(self) -> Option<Span> {
        match self {
            ReceiverTask::Store | ReceiverTask::StoreFromHelper => None,
            ReceiverTask::DeliverTo(position) => Some(Span { first: position, last: position }),
            ReceiverTask::Forward(span) => Some(span),
        }
    }
}

/// A record queued for one peer.
#[derive(Clone, Debug)]
pub(super) struct RecordCopy {
    pub relayed: Arc<RelayRecord>,
    pub purpose: ReceiverTask,
    /// The number of times that sending the record to this peer has timed out.
    pub attempts: u8,
}

impl RecordCopy {
    pub fn new(relayed: &Arc<RelayRecord>, purpose: ReceiverTask) -> RecordCopy {
        RecordCopy { relayed: relayed.clone(), purpose, attempts: 0 }
    }
}

/// A FIFO queue of local writes, with one entry per key. Overwriting a queued key keeps its position.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    queue: VecDeque<RelayRecord>,
    queued_bytes: usize,
    /// An index for finding a queued entry by its key, as (Merkle bucket, sequence number). An entry's
    /// position in `queue` is its sequence number minus `first_seq`.
    seq_by_bucket: HashTable<(u16, usize)>,
    first_seq: usize,
    /// Whether the queued entries will be sent in a batch (`T15`).
    pub is_for_batches: bool,
    /// Whether a queued entry may be too large for a datagram.
    pub has_large: bool,
    /// Whether a queued entry may be too urgent to wait for a batch in a busy cluster (`T19`).
    pub is_urgent: bool,
    /// Whether a caller waits for a queued entry, so that its batch is due immediately (`T15`).
    pub is_awaited: bool,
    /// The entries that have moved on to the peers' send queues, in order. Each is dropped from this list
    /// once it has been sent to a peer.
    released: VecDeque<Arc<RelayRecord>>,
    released_bytes: usize,
    released_max: usize,
    entries_max: usize,
}

/// When the queue becomes empty, its capacity shrinks to this many entries.
const IDLE_CAPACITY: usize = 4;

fn bucket_hash(bucket: u16) -> u64 {
    let spread = u64::from(bucket).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    spread ^ spread >> 32
}

impl WriteQueue {
    /// Creates a queue for up to `entries_max` entries. Entries move on to the peers' send queues only while
    /// fewer than `released_max` bytes of them are waiting there unsent.
    pub fn new(entries_max: usize, released_max: usize) -> WriteQueue {
        WriteQueue { released_max, entries_max, ..WriteQueue::default() }
    }

    /// Adds an entry, or replaces the one with the same key. Returns `false` if the queue is full.
    pub fn put(&mut self, relayed: RelayRecord) -> bool {
        let bucket = relayed.id.bucket;
        let index_of = |seq: usize| seq.wrapping_sub(self.first_seq);
        let has_key = |seq| self.queue.get(index_of(seq)).is_some_and(|old| old.key() == relayed.key());
        let found =
            self.seq_by_bucket.find(bucket_hash(bucket), |&(other, seq)| other == bucket && has_key(seq));
        if let Some(old) = found.map(|&(_, seq)| index_of(seq)).and_then(|index| self.queue.get_mut(index)) {
            self.queued_bytes = self.queued_bytes - old.bytes + relayed.bytes;
            *old = RelayRecord { since: old.since, ..relayed };
            return true;
        }
        if self.len() >= self.entries_max {
            return false;
        }
        let seq = self.first_seq.wrapping_add(self.queue.len());
        self.seq_by_bucket
            .insert_unique(bucket_hash(bucket), (bucket, seq), |&(bucket, _)| bucket_hash(bucket));
        self.queued_bytes += relayed.bytes;
        self.queue.push_back(relayed);
        true
    }

    /// Whether the entry with this ID has yet to move on to a batch or to the peers' send queues.
    pub fn contains(&self, id: RumorId) -> bool {
        let has_id =
            |seq: usize| self.queue.get(seq.wrapping_sub(self.first_seq)).is_some_and(|e| e.id == id);
        self.seq_by_bucket.find(bucket_hash(id.bucket), |&(_, seq)| has_id(seq)).is_some()
    }

    /// The total size of the entries that have not yet moved on to the peers' send queues.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Pops the next entry if it fits in `max_bytes` bytes.
    pub fn take_fitting(&mut self, max_bytes: usize) -> Option<RelayRecord> {
        self.queue.front().filter(|first| first.bytes <= max_bytes)?;
        let first = self.queue.pop_front()?;
        if let Ok(found) =
            self.seq_by_bucket.find_entry(bucket_hash(first.id.bucket), |&(_, seq)| seq == self.first_seq)
        {
            found.remove();
        }
        self.first_seq = self.first_seq.wrapping_add(1);
        self.queued_bytes -= first.bytes;
        if self.queue.is_empty() {
            (self.has_large, self.is_urgent, self.is_awaited) = (false, false, false);
            self.queue.shrink_to(IDLE_CAPACITY);
            self.seq_by_bucket.shrink_to(IDLE_CAPACITY, |&(bucket, _)| bucket_hash(bucket));
        }
        Some(first)
    }

    /// Stops tracking the oldest entries that moved on to the peers' send queues, once they have been sent or
    /// dropped from those queues.
    pub fn drop_sent(&mut self) {
        while let Some(first) = self.released.front()
            && (first.is_sent.load(Ordering::Relaxed) || Arc::strong_count(first) == 1)
        {
            self.released_bytes -= first.bytes;
            self.released.pop_front();
        }
    }

    /// Whether the next entry may move on to the peers' send queues.
    pub fn is_ready(&self) -> bool {
        !self.queue.is_empty()
            && !self.is_for_batches
            && !self.has_large
            && self.released_bytes < self.released_max
    }

    /// Takes the next entry for the peers' send queues, unless it must wait for a batch or for those queues
    /// to drain.
    pub fn take_next(&mut self) -> Option<Arc<RelayRecord>> {
        if !self.is_ready() {
            return None;
        }
        let relayed = Arc::new(self.take_fitting(usize::MAX)?);
        self.released_bytes += relayed.bytes;
        self.released.push_back(relayed.clone());
        Some(relayed)
    }

    /// The number of entries that have not been sent yet.
    pub fn len(&self) -> usize {
        self.queue.len() + self.released.len()
    }

    /// The write time of the oldest unsent entry.
    pub fn oldest(&self) -> Option<Mono> {
        let released = self.released.iter().find(|relayed| !relayed.is_sent.load(Ordering::Relaxed));
        released.map(Arc::as_ref).or(self.queue.front()).map(|relayed| relayed.since)
    }
}
