//! The hot list (`R1`): the rumors that are being gossiped, indexed by subject, ID and age. It holds at most
//! one rumor for each liveness statement, member name and state key.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use hashbrown::HashTable;

use crate::shared::config::Limits;
use crate::shared::member::{MemberId, Statement};
use crate::shared::record::{Record, RumorId};
use crate::time::Mono;

/// The content of a rumor.
#[derive(Clone, Debug)]
pub(super) enum Item {
    Statement(Statement),
    Record(Record, RumorId),
}

/// A statement or record that is being gossiped. The struct is kept small, because there is one for every member
/// after a partition heals.
#[derive(Clone, Debug)]
pub(super) struct Rumor {
    pub item: Item,
    pub hop: u8,
    /// The size of the message that carries the record, in bytes. 0 for a liveness statement.
    pub bytes: u32,
    /// Whether the record is too large for a datagram, so that peers must fetch it over a stream (`R6`).
    pub large: bool,
    /// Whether the rumor's first send carries the whole record instead of only its ID.
    pub in_full: bool,
    /// Whether this member wrote the record.
    pub own: bool,
    pub flushed: bool,
    /// Whether the rumor replaced an older one about the same subject.
    pub is_rewrite: bool,
    /// The number of gossip rounds in which the rumor was sent. A peer's request for the record subtracts
    /// one, so that the rumor is gossiped for longer.
    pub rounds: u8,
    pub since: Mono,
    /// The last gossip round in which a peer's request extended this rumor, or 0 if none has. A rumor is
    /// extended at most once per round.
    pub extended_in_tick: u16,
    /// The number of peers that the rumor was sent to since the last gossip round began.
    pub contacts: u8,
    /// How many of the contacted peers reported that they already knew the rumor.
    pub seen: u8,
    /// How many of the contacted peers requested the record because they lacked it.
    pub wants: u8,
    /// The number of contacts that count toward ending this rumor, under the rules of Demers et al.
    pub demers_count: u8,
}

/// What a rumor is about. There is at most one rumor about each subject.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Subject<'a> {
    Statement(MemberId),
    Member(&'a str),
    Entry(&'a [u8]),
}

impl Rumor {
    pub fn new(item: Item, since: Mono) -> Rumor {
        Rumor {
            item,
            hop: 0,
            bytes: 0,
            large: false,
            in_full: true,
            own: false,
            flushed: false,
            is_rewrite: false,
            rounds: 0,
            since,
            extended_in_tick: 0,
            contacts: 0,
            seen: 0,
            wants: 0,
            demers_count: 0,
        }
    }

    /// Records that a peer requested this record. The rumor is then gossiped for one more round, but gains at
    /// most one round per tick (`R3`).
    pub fn count_want(&mut self, tick: u16) {
        self.wants = self.wants.saturating_add(1);
        if self.extended_in_tick != tick {
            self.extended_in_tick = tick;
            self.rounds = self.rounds.saturating_sub(1);
        }
    }

    pub fn as_record(&self) -> Option<Record> {
        match &self.item {
            Item::Record(record, _) => Some(record.clone()),
            Item::Statement(_) => None,
        }
    }

    /// The record's ID, or `None` for a liveness statement.
    pub fn id(&self) -> Option<RumorId> {
        match self.item {
            Item::Record(_, id) => Some(id),
            Item::Statement(_) => None,
        }
    }

    fn subject(&self) -> Subject<'_> {
        match &self.item {
            Item::Statement(statement) => Subject::Statement(statement.id),
            Item::Record(Record::Member(member), _) => Subject::Member(member.name()),
            Item::Record(Record::Entry(entry), _) => Subject::Entry(&entry.key),
        }
    }

    fn kind(&self) -> usize {
        match &self.item {
            Item::Statement(_) => STATEMENT,
            Item::Record(Record::Member(_), _) => MEMBER,
            Item::Record(Record::Entry(_), _) => ENTRY,
        }
    }

    fn queue_index(&self) -> usize {
        match (self.kind(), self.in_full) {
            (STATEMENT, _) => STATEMENTS,
            (MEMBER, true) => MEMBERS_FULL,
            (MEMBER, false) => MEMBERS_IDS,
            (_, true) => ENTRIES_FULL,
            (_, false) => ENTRIES_IDS,
        }
    }
}

const STATEMENT: usize = 0;
const MEMBER: usize = 1;
const ENTRY: usize = 2;

// Indexes of the queues of rumors that have not been sent yet.
pub(super) const STATEMENTS: usize = 0;
pub(super) const MEMBERS_FULL: usize = 1;
pub(super) const MEMBERS_IDS: usize = 2;
pub(super) const ENTRIES_FULL: usize = 3;
pub(super) const ENTRIES_IDS: usize = 4;

/// The queues of unsent rumors for members (0) and for entries (1). Each pair has the queue of records to
/// send in full, and the queue of records to announce by ID.
pub(super) const UNSENT_QUEUES: [(usize, usize); 2] =
    [(MEMBERS_FULL, MEMBERS_IDS), (ENTRIES_FULL, ENTRIES_IDS)];

/// All rumors that this member is currently gossiping. The indexes refer to a rumor by its sequence number,
/// which increases with each new rumor.
#[derive(Default)]
pub(super) struct HotList {
    /// The rumors by sequence number. Boxed, because a B-tree that only gets increasing keys leaves its nodes
    /// half empty.
    all: BTreeMap<u64, Box<Rumor>>,
    /// The sequence number of the rumor about each member or state key.
    by_subject: HashTable<u64>,
    subject_hasher: RandomState,
    by_id: BTreeMap<RumorId, u64>,
    /// For each kind of rumor (liveness statement, member record, entry), the rumors that count toward its size
    /// limit, oldest first. A local write counts only after it was first sent.
    by_age: [BTreeSet<u64>; 3],
    /// The queues of rumors that have not been sent yet.
    waiting: [BTreeSet<u64>; 5],
    /// The total size of the records in each queue of `waiting`, in bytes.
    waiting_bytes: [usize; 5],
    /// The rumors about local writes that have not been sent yet.
    unsent_local_writes: BTreeSet<u64>,
    last_number: u64,
    /// The size limit of each set in `by_age`.
    max_by_kind: [usize; 3],
    unsent_local_writes_max: usize,
}

impl HotList {
    pub fn new(limits: &Limits) -> HotList {
        HotList {
            max_by_kind: [limits.members_max, limits.members_max, limits.hot_entries_max],
            unsent_local_writes_max: limits.unflushed_max,
            ..HotList::default()
        }
    }

    /// Whether the queue of unsent local writes has room for a write to this key. Overwriting a queued key
    /// needs no room.
    pub fn has_room_for_local_write(&self, entry: Subject<'_>) -> bool {
        self.unsent_local_writes.len() < self.unsent_local_writes_max
            || self.find_by_subject(entry).is_some_and(|number| self.unsent_local_writes.contains(&number))
    }

    /// The sequence number of the rumor about this subject.
    fn find_by_subject(&self, subject: Subject<'_>) -> Option<u64> {
        // Each merged entry is looked up, and the list is normally empty.
        if self.by_subject.is_empty() {
            return None;
        }
        let is_it = |number: &u64| self.all.get(number).is_some_and(|rumor| rumor.subject() == subject);
        self.by_subject.find(self.subject_hasher.hash_one(subject), is_it).copied()
    }

    /// Adds a rumor, replacing any older one about the same member or key. Returns the number of rumors
    /// evicted to stay within the size limit.
    ///
    /// If the older rumor has not been sent yet, the new one takes its place in the queue. Otherwise a key
    /// that is written constantly would never be sent.
    pub fn insert(&mut self, mut rumor: Rumor) -> u64 {
        let replaced = self.remove_by_subject(rumor.subject());
        rumor.is_rewrite = replaced.is_some();
        let number = match replaced {
            Some((number, old)) if !old.flushed => {
                rumor.since = old.since;
                number
            }
            _ => {
                self.last_number += 1;
                self.last_number
            }
        };
        if let Item::Record(_, id) = &rumor.item {
            self.by_id.insert(*id, number);
        }
        let (kind, queue) = (rumor.kind(), rumor.queue_index());
        self.waiting[queue].insert(number);
        self.waiting_bytes[queue] += rumor.bytes as usize;
        if kind == ENTRY && rumor.own {
            self.unsent_local_writes.insert(number);
        } else {
            self.by_age[kind].insert(number);
        }
        let hash = self.subject_hasher.hash_one(rumor.subject());
        self.all.insert(number, Box::new(rumor));
        let (all, hasher) = (&self.all, &self.subject_hasher);
        let hash_of = |number: &u64| all.get(number).map_or(0, |rumor| hasher.hash_one(rumor.subject()));
        self.by_subject.insert_unique(hash, number, hash_of);
        self.evict_over_limit(kind)
    }

    fn evict_over_limit(&mut self, kind: usize) -> u64 {
        let mut dropped = 0;
        while self.by_age[kind].len() > self.max_by_kind[kind] {
            let Some(&oldest) = self.by_age[kind].first() else { break };
            self.remove(oldest);
            dropped += 1;
        }
        dropped
    }

    /// Marks a rumor as sent for the first time. A local write only now starts to count toward the size
    /// limit, which may evict other rumors. Returns the number evicted.
    pub fn mark_flushed(&mut self, number: u64) -> u64 {
        let Some(rumor) = self.all.get_mut(&number) else { return 0 };
        rumor.flushed = true;
        let (queue, kind, bytes) = (rumor.queue_index(), rumor.kind(), rumor.bytes);
        if self.remove_from_unsent(number, queue, bytes) {
            self.by_age[kind].insert(number);
            return self.evict_over_limit(kind);
        }
        0
    }

    /// Removes a rumor from the queues of unsent rumors. Returns whether the rumor is about a local write.
    fn remove_from_unsent(&mut self, number: u64, queue: usize, bytes: u32) -> bool {
        self.waiting[queue].remove(&number);
        self.waiting_bytes[queue] -= bytes as usize;
        self.unsent_local_writes.remove(&number)
    }

    pub fn remove(&mut self, number: u64) -> Option<Rumor> {
        let rumor = *self.all.remove(&number)?;
        let hash = self.subject_hasher.hash_one(rumor.subject());
        if let Ok(find_by_subject) = self.by_subject.find_entry(hash, |other| *other == number) {
            find_by_subject.remove();
        }
        if self.by_subject.is_empty() {
            self.by_subject = HashTable::new();
        }
        // If two records share an ID by chance, `by_id` points to the later one.
        if let Item::Record(_, id) = &rumor.item
            && self.by_id.get(id) == Some(&number)
        {
            self.by_id.remove(id);
        }
        self.by_age[rumor.kind()].remove(&number);
        if !rumor.flushed {
            self.remove_from_unsent(number, rumor.queue_index(), rumor.bytes);
        }
        Some(rumor)
    }

    /// Removes the rumor about this member or key, and returns it with its sequence number.
    pub fn remove_by_subject(&mut self, subject: Subject<'_>) -> Option<(u64, Rumor)> {
        let number = self.find_by_subject(subject)?;
        self.remove(number).map(|rumor| (number, rumor))
    }

    /// Whether the current rumor about this member or key carries the record version `id`.
    pub fn carries(&self, subject: Subject<'_>, id: RumorId) -> bool {
        self.find_by_subject(subject).is_some_and(|number| self.by_id.get(&id) == Some(&number))
    }

    pub fn get(&self, number: u64) -> Option<&Rumor> {
        self.all.get(&number).map(AsRef::as_ref)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut Rumor> {
        self.all.get_mut(&number).map(AsMut::as_mut)
    }

    pub fn by_id_mut(&mut self, id: RumorId) -> Option<&mut Rumor> {
        let number = *self.by_id.get(&id)?;
        self.get_mut(number)
    }

    /// The sequence number of the oldest rumor in this queue of unsent rumors.
    pub fn oldest_unsent(&self, queue: usize) -> Option<u64> {
        self.waiting[queue].first().copied()
    }

    /// The total size of the unsent records that will be sent in full. `tree` is 0 for members and 1 for
    /// entries.
    pub fn unsent_record_bytes(&self, tree: usize) -> usize {
        self.waiting_bytes[UNSENT_QUEUES[tree].0]
    }

    /// Whether any rumor has not been sent yet. `tree` is 0 for members and 1 for entries.
    pub fn has_unsent(&self, tree: usize) -> bool {
        let (in_full, ids) = UNSENT_QUEUES[tree];
        !self.waiting[in_full].is_empty()
            || !self.waiting[ids].is_empty()
            || (tree == 0 && !self.waiting[STATEMENTS].is_empty())
    }

    /// The sequence numbers of the rumors to repeat in a gossip round: those that were added at or before
    /// `before` and have been sent once. `tree` is 0 for members and 1 for entries.
    ///
    /// The rumors are ordered by kind (liveness statements, member records, entries), then by fewest rounds, then
    /// by age.
    pub fn rumors_for_tick(&self, tree: usize, before: Mono) -> Vec<u64> {
        let kinds = if tree == 0 { STATEMENT..=MEMBER } else { ENTRY..=ENTRY };
        let mut chosen: Vec<(usize, u8, u64)> = kinds
            .flat_map(|kind| self.by_age[kind].iter().map(move |&number| (kind, number)))
            .filter_map(|(kind, number)| {
                let rumor = self.all.get(&number).filter(|rumor| rumor.flushed && rumor.since <= before)?;
                Some((kind, rumor.rounds, number))
            })
            .collect();
        chosen.sort_unstable();
        chosen.iter().map(|&(_, _, number)| number).collect()
    }

    /// The sequence numbers of the entries to offer in a pure round or to a polling peer, by fewest rounds and
    /// then by age. Another member's write must be `age_min` old. A rewrite does not wait, or a busy key would
    /// never be offered.
    pub fn entries_to_offer(&self, now: Mono, age_min: Duration) -> Vec<u64> {
        let is_due =
            |rumor: &&Rumor| rumor.is_rewrite || rumor.flushed && (rumor.own || rumor.since + age_min <= now);
        let numbers = self.by_age[ENTRY].iter().chain(&self.unsent_local_writes);
        let mut chosen: Vec<(u8, u64)> =
            numbers.filter_map(|&number| Some((self.get(number).filter(is_due)?.rounds, number))).collect();
        chosen.sort_unstable();
        chosen.into_iter().map(|(_, number)| number).collect()
    }

    pub fn oldest_unsent_write(&self) -> Option<Mono> {
        self.unsent_local_writes.first().and_then(|number| self.all.get(number)).map(|rumor| rumor.since)
    }

    /// Whether any state entry is still being gossiped.
    pub fn has_entries(&self) -> bool {
        !self.by_age[ENTRY].is_empty() || !self.unsent_local_writes.is_empty()
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }
}
