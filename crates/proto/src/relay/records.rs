//! Records on their way along the relay tree: a record, its copy for one member, and the queue of entries written here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::entry::Key;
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
    by_turn: BTreeMap<u64, Arc<RelayRecord>>,
    turns: BTreeMap<Key, u64>,
    last_turn: u64,
    /// Entries that are queued for neighbours, in order; each is dropped once a copy has left.
    begun: VecDeque<Arc<RelayRecord>>,
    begun_bytes: usize,
    begun_max: usize,
    entries_max: usize,
}

impl WaitingEntries {
    /// Holds at most `entries_max` entries. The next one is queued for neighbours while fewer than `begun_max` bytes wait there.
    pub fn new(entries_max: usize, begun_max: usize) -> WaitingEntries {
        WaitingEntries { begun_max, entries_max, ..WaitingEntries::default() }
    }

    /// Adds an entry, or replaces the one of the same key. Returns false if too many wait.
    pub fn put(&mut self, key: &Key, mut relayed: RelayRecord) -> bool {
        let turn = match self.turns.get(key) {
            Some(&turn) => {
                relayed.since = self.by_turn.get(&turn).map_or(relayed.since, |old| old.since);
                turn
            }
            None if self.len() >= self.entries_max => return false,
            None => {
                self.last_turn += 1;
                self.turns.insert(key.clone(), self.last_turn);
                self.last_turn
            }
        };
        self.by_turn.insert(turn, Arc::new(relayed));
        true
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
        !self.by_turn.is_empty() && self.begun_bytes < self.begun_max
    }

    /// Takes the next entry to be queued for neighbours, if it may be.
    pub fn take_next(&mut self) -> Option<Arc<RelayRecord>> {
        if !self.is_ready() {
            return None;
        }
        let (_, relayed) = self.by_turn.pop_first()?;
        if let Record::Entry(entry) = &relayed.record {
            self.turns.remove(&entry.key);
        }
        self.begun_bytes += relayed.bytes;
        self.begun.push_back(relayed.clone());
        Some(relayed)
    }

    /// How many entries have not left yet.
    pub fn len(&self) -> usize {
        self.by_turn.len() + self.begun.len()
    }

    /// When the oldest entry that has not left was written.
    pub fn oldest(&self) -> Option<Mono> {
        let begun = self.begun.iter().find(|relayed| !relayed.is_sent.load(Ordering::Relaxed));
        begun.or_else(|| self.by_turn.values().next()).map(|relayed| relayed.since)
    }
}
