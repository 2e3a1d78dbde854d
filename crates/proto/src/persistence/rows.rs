//! The rows that a member saves: its own identity, each known peer, each state key, and the peers' last
//! synchronized times. Broadcasts and queries are not saved.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::*;
use hearsay_base::layout;

use crate::entry::Entry;
use crate::member::{Generation, Incarnation, Liveness, MemberId};
use crate::time::{Second, Stamp, Wall};

/// Marks a row that stores a lock voter instead of a peer (`U12`). The row's name is this character, a digit
/// and the voter's name.
pub(crate) const VOTER: char = '\u{3}';
/// Marks a row that stores the member ID of an earlier process that used this storage directory. The row's
/// name is this character and the ID, so that merging two directories keeps the IDs of both.
pub(crate) const FORMER_ID: char = '\u{4}';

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

/// A row to write or remove. At startup, rows are loaded as the same variants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Write {
    /// This member's own row.
    Own(Own),
    /// For each peer, the second up to which this member has all of that peer's entries (`S7`).
    History(Vec<(MemberId, Second)>),
    /// A peer's row.
    Member(SavedPeer),
    /// Removes the row of the member with this name.
    NoMember(Arc<str>),
    /// The newest version of a key, by the hash of the key ([`crate::record::RecordHasher::key_hash`]).
    Entry { key_hash: u64, entry: Arc<Entry> },
    /// Removes the row of the key with this hash.
    NoEntry { key_hash: u64 },
}

impl Write {
    /// The name of the affected row, if it stores part of a lock vote (`L22`) or of the saved list of voters
    /// (`U12`).
    pub fn vote_name(&self) -> Option<&Arc<str>> {
        let (Write::Member(SavedPeer { name, .. }) | Write::NoMember(name)) = self else { return None };
        name.starts_with([super::votes::VOTE_ROW_PREFIX, VOTER, FORMER_ID]).then_some(name)
    }

    /// Whether this write saves a real lock vote. Every start also saves an empty placeholder vote, whose
    /// group ID is 0.
    pub fn is_cast_vote(&self) -> bool {
        matches!(self, Write::Member(row) if super::votes::is_vote(row) && row.incarnation.0 != 0)
    }
}

/// Rows that are written atomically: after a crash, either all or none are on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// Sequence number, which the runtime reports back once the batch is durable.
    pub seq: u64,
    /// The rows, without duplicates.
    pub writes: Vec<Write>,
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
