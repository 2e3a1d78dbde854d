//! Records on their way along the relay tree: a record, its copy for one member, and the queue of entries written here.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashTable;

use crate::member::MemberId;
use crate::record::{Record, RumorId};
use crate::time::Mono;
use crate::wire::{Span, record_message_bytes};

/// A record on its way along the relay tree, shared by all its copies.
#[derive(Debug)]
pub(super) struct RelayRecord {
    pub record: Record,
    pub id: RumorId,
    /// Bytes of its RECORD message.
    pub bytes: usize,
    /// Whether it began here: this member wrote it or let the newcomer in. Such a record waits for bandwidth as long as it must.
    pub own: bool,
    /// When it was written here or arrived.
    pub since: Mono,
    /// Whether a copy has been sent.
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

    /// The member that wrote the record or is described by it, which is never sent it.
    pub fn author(&self) -> MemberId {
        match &self.record {
            Record::Member(member) => member.id(),
            Record::Entry(entry) => entry.version.writer,
        }
    }
}

/// What a receiver is to do with a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Purpose {
    /// Keep it, and pass it on to nobody.
    Keep,
    /// Keep it, too. It comes from a helper, and if the receiver does not answer, that helper asks nobody else for help (`T9`).
    Help,
    /// Send it to the member at this place on the ring, which does not answer the sender.
    Reach(u32),
    /// Bring it to all members of this span.
    Bring(Span),
}

impl Purpose {
    /// The span by which RELAY expresses this purpose.
    pub fn span(self) -> Option<Span> {
        match self {
            Purpose::Keep | Purpose::Help => None,
            Purpose::Reach(position) => Some(Span { first: position, last: position }),
            Purpose::Bring(span) => Some(span),
        }
    }
}

/// A record that is to be sent to one member.
#[derive(Clone, Debug)]
pub(super) struct RecordCopy {
    pub relayed: Arc<RelayRecord>,
    pub purpose: Purpose,
    /// How many times it was sent without an answer.
    pub tries: u8,
}

impl RecordCopy {
    pub fn new(relayed: &Arc<RelayRecord>, purpose: Purpose) -> RecordCopy {
        RecordCopy { relayed: relayed.clone(), purpose, tries: 0 }
    }
}

/// Entries written here, which leave one after the other. There is one for each key: a key that is written again keeps its turn.
#[derive(Debug, Default)]
pub(super) struct WaitingEntries {
    queue: VecDeque<RelayRecord>,
    queued_bytes: usize,
    /// The bucket and the turn of each queued entry. Its index in `queue` is its turn less `first_turn`.
    turns: HashTable<(u16, usize)>,
    first_turn: usize,
    /// Whether the queued entries are to leave in a batch (`T15`).
    pub is_for_batches: bool,
    /// Whether a queued entry may be too large for a datagram.
    pub has_large: bool,
    /// Entries that are queued for neighbours, in order; each is dropped once a copy has left.
    begun: VecDeque<Arc<RelayRecord>>,
    begun_bytes: usize,
    begun_max: usize,
    entries_max: usize,
}

/// A table that is empty keeps room for this many entries.
const ROOM_KEPT: usize = 4;

fn hash(bucket: u16) -> u64 {
    let spread = u64::from(bucket).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    spread ^ spread >> 32
}

impl WaitingEntries {
    /// Holds at most `entries_max` entries. The next one is queued for neighbours while fewer than `begun_max` bytes wait there.
    pub fn new(entries_max: usize, begun_max: usize) -> WaitingEntries {
        WaitingEntries { begun_max, entries_max, ..WaitingEntries::default() }
    }

    /// Adds an entry, or replaces the one of the same key. Returns false if too many wait.
    pub fn put(&mut self, relayed: RelayRecord) -> bool {
        let bucket = relayed.id.bucket;
        let index_of = |turn: usize| turn.wrapping_sub(self.first_turn);
        let has_key = |turn| self.queue.get(index_of(turn)).is_some_and(|old| old.key() == relayed.key());
        let found = self.turns.find(hash(bucket), |&(other, turn)| other == bucket && has_key(turn));
        if let Some(old) = found.map(|&(_, turn)| index_of(turn)).and_then(|index| self.queue.get_mut(index))
        {
            self.queued_bytes = self.queued_bytes - old.bytes + relayed.bytes;
            *old = RelayRecord { since: old.since, ..relayed };
            return true;
        }
        if self.len() >= self.entries_max {
            return false;
        }
        let turn = self.first_turn.wrapping_add(self.queue.len());
        self.turns.insert_unique(hash(bucket), (bucket, turn), |&(bucket, _)| hash(bucket));
        self.queued_bytes += relayed.bytes;
        self.queue.push_back(relayed);
        true
    }

    /// Bytes of the entries that are not queued for neighbours yet.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Removes the next entry if it has at most `room` bytes.
    pub fn take_fitting(&mut self, room: usize) -> Option<RelayRecord> {
        self.queue.front().filter(|first| first.bytes <= room)?;
        let first = self.queue.pop_front()?;
        if let Ok(found) = self.turns.find_entry(hash(first.id.bucket), |&(_, turn)| turn == self.first_turn)
        {
            found.remove();
        }
        self.first_turn = self.first_turn.wrapping_add(1);
        self.queued_bytes -= first.bytes;
        if self.queue.is_empty() {
            self.has_large = false;
            self.queue.shrink_to(ROOM_KEPT);
            self.turns.shrink_to(ROOM_KEPT, |&(bucket, _)| hash(bucket));
        }
        Some(first)
    }

    /// Forgets the first entries of `begun` of which a copy has left, or for which no copy waits any more.
    pub fn drop_sent(&mut self) {
        while let Some(first) = self.begun.front()
            && (first.is_sent.load(Ordering::Relaxed) || Arc::strong_count(first) == 1)
        {
            self.begun_bytes -= first.bytes;
            self.begun.pop_front();
        }
    }

    /// Whether the next entry may be queued for neighbours.
    pub fn is_ready(&self) -> bool {
        !self.queue.is_empty() && !self.is_for_batches && !self.has_large && self.begun_bytes < self.begun_max
    }

    /// Takes the next entry to be queued for neighbours, if it may be.
    pub fn take_next(&mut self) -> Option<Arc<RelayRecord>> {
        if !self.is_ready() {
            return None;
        }
        let relayed = Arc::new(self.take_fitting(usize::MAX)?);
        self.begun_bytes += relayed.bytes;
        self.begun.push_back(relayed.clone());
        Some(relayed)
    }

    /// How many entries have not left yet.
    pub fn len(&self) -> usize {
        self.queue.len() + self.begun.len()
    }

    /// When the oldest entry that has not left was written.
    pub fn oldest(&self) -> Option<Mono> {
        let begun = self.begun.iter().find(|relayed| !relayed.is_sent.load(Ordering::Relaxed));
        begun.map(Arc::as_ref).or(self.queue.front()).map(|relayed| relayed.since)
    }
}
