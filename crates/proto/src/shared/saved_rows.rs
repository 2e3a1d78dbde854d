//! The rows that a member saves. Each kind of data has its own row. Broadcasts and queries are not saved.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::*;
use hearsay_base::layout;
use hearsay_locks::types::{SavedVote, VOTERS_MAX, VotedTerms};

use crate::shared::entry::Entry;
use crate::shared::history::Births;
use crate::shared::member::{Generation, Incarnation, Liveness, MemberId};
use crate::shared::wire::{CoverageRows, ProcessRecord, SavedVoter};
use crate::time::{Second, Stamp, Wall};

/// What a member saves about itself, to continue after a restart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Own {
    pub name: Arc<str>,
    /// The generation of the process that wrote this row. The next process uses a larger generation, even if
    /// the clock has gone back.
    pub generation: Generation,
    /// ID of the process instance.
    pub id: MemberId,
    pub incarnation: Incarnation,
    /// The latest timestamp that the member's hybrid logical clock had issued or seen when this row was
    /// written.
    pub clock: Stamp,
    /// When this row was written, by the member's wall clock.
    pub seen: Wall,
}

/// A peer that is saved so that it can be contacted after a restart (`J4`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedPeer {
    pub name: Arc<str>,
    /// Generation of the peer's last known process instance.
    pub generation: Generation,
    /// ID of that process instance.
    pub id: MemberId,
    pub incarnation: Incarnation,
    /// The peer's status when the row was saved.
    pub liveness: Liveness,
    /// The address from the peer's member record.
    pub address: SocketAddr,
}

/// The lock voters that have a storage directory, as of one election term (`U12`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VoterList {
    pub group: u64,
    /// The first fencing token of the election term. Tokens only increase, even across voter groups, so the
    /// newest voter list has the highest value.
    pub base: u64,
    pub list: Vec<SavedVoter>,
}

impl VoterList {
    pub fn contains(&self, id: MemberId) -> bool {
        self.list.iter().any(|voter| voter.id == id)
    }

    /// Whether the survivors that a directory saved with this list still count once `newest` is known. If the
    /// voters changed and none of them used the directory, they have saved more recent survivors.
    pub fn keeps_survivors(&self, newest: &VoterList, former_ids: &[MemberId]) -> bool {
        self.list == newest.list || former_ids.iter().any(|id| newest.contains(*id))
    }
}

/// Maximum number of voters in [`VoterNotes`]. Only merged directories have more than those of two terms.
const VOTER_NOTES_MAX: usize = 255;

/// What a member knows about the voters of the newest term, beyond its own votes (`L31`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VoterNotes {
    /// The newest terms in any directory, while the member has no group. The exits count only together with them.
    pub terms: Option<VotedTerms>,
    pub voters: Vec<VoterNote>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterNote {
    pub id: MemberId,
    pub has_exited: bool,
    /// It has left gracefully.
    pub has_left: bool,
    /// If the voter had the member's own IP address, identifies their machine.
    pub machine: Option<u64>,
    pub record: Option<ProcessRecord>,
}

impl VoterNotes {
    /// Adds the notes of another directory.
    pub fn merge(&mut self, other: &VoterNotes) {
        if self.terms.as_ref().map(VotedTerms::rank) < other.terms.as_ref().map(VotedTerms::rank) {
            self.terms.clone_from(&other.terms);
        }
        for theirs in &other.voters {
            match self.voters.iter_mut().find(|mine| mine.id == theirs.id) {
                Some(mine) => mine.merge(theirs),
                None => self.voters.push(theirs.clone()),
            }
        }
        self.voters.truncate(VOTER_NOTES_MAX);
    }
}

impl VoterNote {
    fn merge(&mut self, other: &VoterNote) {
        self.has_exited |= other.has_exited;
        self.has_left |= other.has_left;
        if self.record.is_none() {
            self.record.clone_from(&other.record);
            self.machine = other.machine;
        }
    }
}

/// The values that a directory has had (`S7`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedCoverage {
    /// The rows count only if this is [`Own::id`], which is never 0.
    /// An older release may have dropped entries since, and kept this row.
    pub process: u64,
    pub rows: CoverageRows,
}

/// A row to write or remove. At startup, rows are loaded as the same variants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Write {
    /// This member's own row.
    Own(Own),
    /// The process with this ID has left gracefully. The row counts only if that is [`Own::id`].
    Left(MemberId),
    /// For each peer, the second up to which this member has all of that peer's entries (`S7`).
    History(Vec<(MemberId, Second)>),
    /// The head of the coverage. It has all rows if they are few, and after a graceful stop.
    Coverage(SavedCoverage),
    /// Further rows of the coverage.
    CoveragePart { number: u32, saved: SavedCoverage },
    /// Removes the part with this number.
    NoCoveragePart(u32),
    /// When this member's history began (`S14`).
    Births(Births),
    /// A peer's row.
    Member(SavedPeer),
    /// Removes the row of the member with this name.
    NoMember(Arc<str>),
    /// The newest version of a key, by the hash of the key ([`crate::shared::record::RecordHasher::key_hash`]).
    Entry { key_hash: u64, entry: Arc<Entry> },
    /// Removes the row of the key with this hash.
    NoEntry { key_hash: u64 },
    /// The cluster's IDs. It has several if other clusters have merged into it.
    Clusters(Vec<u64>),
    /// The last lock vote of one process (`L22`). It counts only in the storage directory with the ID
    /// `directory`, so that a process with a copy of the directory cannot report it.
    Vote { directory: u64, saved: Box<SavedVote> },
    /// Removes the vote of the process `id`.
    NoVote { directory: u64, id: MemberId },
    /// The voters that atomic updates wait for after a restart of all members.
    Voters(VoterList),
    /// The member IDs of the processes that have used this storage directory, oldest first.
    FormerIds(Vec<MemberId>),
    /// A member that is not a voter, and may keep running after the voters have stopped (`U12`).
    Survivor(SavedVoter),
    /// Removes the row of the survivor with this ID.
    NoSurvivor(MemberId),
    /// Where the last voters ran, and which of them have exited.
    VoterNotes(Box<VoterNotes>),
}

/// Identifies a row. A write replaces or removes the row with the same key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RowKey {
    Own,
    Left,
    History,
    Coverage,
    CoveragePart(u32),
    Births,
    Clusters,
    Vote { directory: u64, id: MemberId },
    Voters,
    FormerIds,
    Survivor(MemberId),
    VoterNotes,
    Member(Arc<str>),
    Entry(u64),
}

impl Write {
    pub fn key(&self) -> RowKey {
        match self {
            Write::Own(_) => RowKey::Own,
            Write::Left(_) => RowKey::Left,
            Write::History(_) => RowKey::History,
            Write::Coverage(_) => RowKey::Coverage,
            Write::CoveragePart { number, .. } | Write::NoCoveragePart(number) => {
                RowKey::CoveragePart(*number)
            }
            Write::Births(_) => RowKey::Births,
            Write::Member(SavedPeer { name, .. }) | Write::NoMember(name) => RowKey::Member(name.clone()),
            Write::Entry { key_hash, .. } | Write::NoEntry { key_hash } => RowKey::Entry(*key_hash),
            Write::Clusters(_) => RowKey::Clusters,
            Write::Vote { directory, saved } => RowKey::Vote { directory: *directory, id: saved.vote.id },
            Write::NoVote { directory, id } => RowKey::Vote { directory: *directory, id: *id },
            Write::Voters(_) => RowKey::Voters,
            Write::FormerIds(_) => RowKey::FormerIds,
            Write::Survivor(SavedVoter { id, .. }) | Write::NoSurvivor(id) => RowKey::Survivor(*id),
            Write::VoterNotes(_) => RowKey::VoterNotes,
        }
    }

    pub fn is_removal(&self) -> bool {
        matches!(
            self,
            Write::NoMember(_)
                | Write::NoEntry { .. }
                | Write::NoVote { .. }
                | Write::NoSurvivor(_)
                | Write::NoCoveragePart(_)
        )
    }

    /// Whether this write is saved even while the disk is too full for others. These are the lock votes
    /// (`L22`), and the rows that say whom to wait for after a restart (`U12`).
    pub fn is_saved_with_votes(&self) -> bool {
        matches!(self.key(), RowKey::Vote { .. } | RowKey::Voters | RowKey::FormerIds | RowKey::Survivor(_))
    }

    /// Whether this write saves a real lock vote. Every start also saves an empty placeholder vote, whose
    /// group ID is 0.
    pub fn is_cast_vote(&self) -> bool {
        matches!(self, Write::Vote { saved, .. } if saved.vote.group != 0)
    }
}

/// Rows that are written atomically: after a crash, either all or none are on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// Sequence number, which the runtime reports back once the batch is durable.
    pub seq: u64,
    /// The rows, without duplicates.
    pub writes: Vec<Write>,
    /// Discarded values, which the host must save to a backup file before it writes the rows (`S14`).
    pub discarded: Vec<Arc<Entry>>,
}

// The on-disk encoding of row values.
layout! {
    struct Own {
        generation: Generation as FixedU64,
        id: MemberId,
        incarnation: Incarnation as FixedU64,
        clock: Stamp,
        seen: Wall,
        name: Arc<str> as Rest,
    };
    struct SavedPeer {
        generation: Generation as FixedU64,
        id: MemberId,
        incarnation: Incarnation as FixedU64,
        liveness: Liveness,
        address: SocketAddr,
        name: Arc<str> as Key,
    };
    struct SavedCoverage { process: u64, rows: CoverageRows };
    struct VoterList { group: u64, base: u64, list: Vec<SavedVoter> as U8<VOTERS_MAX> };
    struct VoterNotes { terms: Option<VotedTerms> as Maybe, voters: Vec<VoterNote> as U8<VOTER_NOTES_MAX> };
    struct VoterNote {
        (has_exited, has_left),
        id: MemberId,
        machine: Option<u64> as Maybe,
        record: Option<ProcessRecord> as Maybe,
    };
}

/// Encodes a number in a fixed eight bytes, unlike the shorter encoding in messages.
struct FixedU64;

macro_rules! long {
    ($($Type:ident)*) => {
        $(impl Form<'_, $Type> for FixedU64 {
            fn put(number: &$Type, out: &mut impl Sink) {
                out.u64(number.0);
            }
            fn read(r: &mut Reader<'_>) -> Decode<$Type> {
                r.u64().map($Type)
            }
        })*
    };
}

long! { Generation Incarnation }

/// Skips a field that is stored as the row's key instead of in its value. Decodes as an empty string.
struct Key;

impl Form<'_, Arc<str>> for Key {
    fn put(_name: &Arc<str>, _out: &mut impl Sink) {}
    fn read(_r: &mut Reader<'_>) -> Decode<Arc<str>> {
        Ok(Arc::default())
    }
}

/// Encodes an entry as `version: Version, (tombstone, ?ttl_ms), [ttl_ms]: u64, key: bytes as U16, value:
/// bytes as Rest`.
pub struct Saved;

impl Form<'_, Entry> for Saved {
    fn put(entry: &Entry, out: &mut impl Sink) {
        entry.version.put(out);
        out.flags([entry.tombstone, entry.ttl_ms.is_some()]);
        entry.ttl_ms.iter().for_each(|ttl| out.u64(*ttl));
        <U16>::put(&entry.key, out);
        out.put(&entry.value);
    }
    fn read(r: &mut Reader<'_>) -> Decode<Entry> {
        let (version, [tombstone, expires]) = (Field::read(r)?, r.flags()?);
        let ttl_ms = if expires { Some(r.u64()?) } else { None };
        Ok(Entry { key: <U16>::read(r)?, value: <Rest>::read(r)?, version, tombstone, ttl_ms })
    }
}
