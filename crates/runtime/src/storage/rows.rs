//! Encodes and decodes rows. The body of a batch is a sequence of rows.
//! `docs/protocol/wire-format.md#storage` has the key and the value of each kind.
//!
//! ```text
//! row   tag u8 | key length u16 | value length u32 | key | value
//! ```

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use hearsay_base::codec::read_whole;
use hearsay_locks::types::{LastVote, SavedVote, VOTERS_MAX, VotedTerms};
use hearsay_proto::entry::{Entry, KEY_BYTES_MAX};
use hearsay_proto::history::Births;
use hearsay_proto::member::{MemberId, NAME_BYTES_MAX};
use hearsay_proto::saved_rows::{Own, Saved, SavedCoverage, SavedPeer, VoterList, VoterNotes, Write};
use hearsay_proto::wire::{Decode, Field, Form, Limits, Reader, Rest, SavedVoter, Sink, name_is_valid};

const OWN: u8 = 1;
const HISTORY: u8 = 2;
const MEMBER: u8 = 3;
const ENTRY: u8 = 4;
const NO_MEMBER: u8 = 5;
const NO_ENTRY: u8 = 6;
const CLUSTERS: u8 = 7;
const VOTE: u8 = 8;
const NO_VOTE: u8 = 9;
const VOTERS: u8 = 10;
const FORMER_IDS: u8 = 11;
const SURVIVOR: u8 = 12;
const NO_SURVIVOR: u8 = 13;
/// Tags from this one on are for data that a member can do without. A reader skips such a row if it does not
/// know the tag. Any other unknown row makes it reject the file.
const FIRST_OPTIONAL: u8 = 128;
// The tag 129 is taken: directories of early releases have such a row.
const BIRTHS: u8 = 130;
const COVERAGE: u8 = 131;
const COVERAGE_PART: u8 = 132;
const NO_COVERAGE_PART: u8 = 133;
const VOTER_NOTES: u8 = 134;
const LEFT: u8 = 135;
/// The optional tags whose rows this release keeps.
const KNOWN_OPTIONAL: [u8; 5] = [COVERAGE, COVERAGE_PART, BIRTHS, VOTER_NOTES, LEFT];

/// A row in the body of a batch.
pub(super) struct Row<'a> {
    tag: u8,
    key: &'a [u8],
    value: &'a [u8],
    /// The encoded row, with tag and lengths.
    pub(super) bytes: &'a [u8],
}

impl<'a> Row<'a> {
    /// Splits the first row off `body`.
    fn take(body: &mut &'a [u8]) -> Option<Row<'a>> {
        let mut r = Reader::new(body);
        let (tag, key_bytes, value_bytes) = (r.u8().ok()?, r.u16().ok()?, r.u32().ok()?);
        let (key, value) = (r.take(key_bytes.into()).ok()?, r.take(value_bytes.try_into().ok()?).ok()?);
        let bytes = &body[..body.len() - r.left()];
        *body = r.rest();
        Some(Row { tag, key, value, bytes })
    }

    pub(super) fn is_entry(&self) -> bool {
        self.tag == ENTRY
    }

    /// The row's tag, if this release neither knows it nor may skip the row.
    pub(super) fn unknown_tag(&self) -> Option<u8> {
        (NO_SURVIVOR < self.tag && self.tag < FIRST_OPTIONAL).then_some(self.tag)
    }

    /// Whether this is the row of an entry with one of these key hashes.
    pub(super) fn is_entry_of(&self, key_hashes: &HashSet<u64>) -> bool {
        self.tag == ENTRY && key_hash(self.key).is_some_and(|key_hash| key_hashes.contains(&key_hash))
    }

    /// Decodes the row; `None` if it is malformed.
    pub(super) fn parse(&self) -> Option<Write> {
        match (self.tag, self.key) {
            (OWN, []) => value(self.value, Own::read).filter(|own| is_name(&own.name)).map(Write::Own),
            (LEFT, []) => read_whole(self.value).ok().map(Write::Left),
            (HISTORY, []) => value(self.value, <Rest>::read).map(Write::History),
            (COVERAGE, []) => read_whole(self.value).ok().map(Write::Coverage),
            (COVERAGE_PART, key) => Some(Write::CoveragePart {
                number: read_whole(key).ok()?,
                saved: read_whole(self.value).ok()?,
            }),
            (BIRTHS, []) => read_whole(self.value).ok().map(Write::Births),
            (MEMBER, key) => {
                let name: Arc<str> = std::str::from_utf8(key).ok().filter(|name| is_name(name))?.into();
                value(self.value, SavedPeer::read).map(|member| Write::Member(SavedPeer { name, ..member }))
            }
            (ENTRY, key) => {
                let entry: Entry = value(self.value, Saved::read)?;
                let is_valid = (1..=KEY_BYTES_MAX).contains(&entry.key.len());
                let is_valid = is_valid && (!entry.tombstone || entry.value.is_empty());
                is_valid.then_some(Write::Entry { key_hash: key_hash(key)?, entry: Arc::new(entry) })
            }
            (CLUSTERS, []) => value(self.value, <Rest>::read)
                .filter(|ids: &Vec<u64>| !ids.contains(&0))
                .map(Write::Clusters),
            (VOTE, key) => {
                let (directory, id) = value(key, |r| Ok((r.u64()?, MemberId::read(r)?)))?;
                let mut r = Reader::new(self.value);
                let (group, number, [accepted]) = (r.u64().ok()?, r.u64().ok()?, r.flags().ok()?);
                Some(vote_with_terms(directory, LastVote { id, group, number, accepted }, r.rest()))
            }
            (VOTERS, []) => read_whole(self.value).ok().map(Write::Voters),
            (VOTER_NOTES, []) => {
                let is_valid = |notes: &VoterNotes| notes.check(&Limits { value_bytes_max: 0 }).is_ok();
                read_whole(self.value).ok().filter(is_valid).map(Box::new).map(Write::VoterNotes)
            }
            (FORMER_IDS, []) => value(self.value, <Rest>::read).map(Write::FormerIds),
            (SURVIVOR, key) => {
                let name = std::str::from_utf8(self.value).ok().filter(|name| name_is_valid(name))?.into();
                Some(Write::Survivor(SavedVoter { id: read_whole(key).ok()?, name }))
            }
            _ => None,
        }
    }
}

/// Reads the election terms of `vote`. Returns `None` if they are invalid or belong to another vote.
pub(super) fn read_terms(vote: LastVote, r: &mut Reader<'_>) -> Option<VotedTerms> {
    VotedTerms::read(r).ok().filter(|terms| {
        let found = (terms.current.group, terms.current.number, terms.accepted.is_some());
        found == (vote.group, vote.number, vote.accepted)
            && terms.check(&Limits { value_bytes_max: 0 }).is_ok()
    })
}

/// Builds the row of a vote from the `bytes` that follow it: its terms, and then optional marks. These are a byte of 1
/// for a graceful leave, another for a voter that was alone, and the IDs of the voters without storage. Version 0.1.0
/// reads and writes only the first mark.
fn vote_with_terms(directory: u64, vote: LastVote, bytes: &[u8]) -> Write {
    let mut r = Reader::new(bytes);
    let terms = read_terms(vote, &mut r);
    let mut marks = Reader::new(if terms.is_some() { r.rest() } else { &[] });
    let [has_left, was_alone] = [(); 2].map(|()| marks.u8() == Ok(1));
    let diskless = std::iter::from_fn(|| MemberId::read(&mut marks).ok()).take(2 * VOTERS_MAX).collect();
    Write::Vote { directory, saved: Box::new(SavedVote { vote, terms, has_left, was_alone, diskless }) }
}

fn vote_key(directory: u64, id: MemberId) -> Vec<u8> {
    [directory.to_le_bytes(), id.0.to_le_bytes()].concat()
}

fn put_vote(SavedVote { vote, terms, has_left, was_alone, diskless }: &SavedVote, out: &mut Vec<u8>) {
    out.u64(vote.group);
    out.u64(vote.number);
    out.flags([vote.accepted]);
    terms.iter().for_each(|terms| terms.put(out));
    if *has_left || *was_alone || !diskless.is_empty() {
        out.put(&[u8::from(*has_left), u8::from(*was_alone)]);
        diskless.iter().for_each(|id| id.put(out));
    }
}

/// Decodes a value that must consume all of `bytes`.
fn value<'a, T>(bytes: &'a [u8], read: impl FnOnce(&mut Reader<'a>) -> Decode<T>) -> Option<T> {
    let mut r = Reader::new(bytes);
    read(&mut r).ok().filter(|_| r.is_empty())
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// Calls `act` with each row of a batch and its file offset. `at` is the body's offset. Returns `None` if a
/// row is malformed or `act` fails.
pub(super) fn for_each_row(
    at: u64,
    body: &[u8],
    mut act: impl FnMut(u64, &Row<'_>) -> Option<()>,
) -> Option<()> {
    let mut rest = body;
    while !rest.is_empty() {
        let at = at + (body.len() - rest.len()) as u64;
        act(at, &Row::take(&mut rest)?)?;
    }
    Some(())
}

/// Tells which rows of a file are current: the last row of each key, unless a later row removes the key.
pub(super) struct Index {
    singleton_rows: Vec<Write>,
    /// The number of current rows that are state entries.
    pub(super) entries: usize,
    /// The sorted file offsets of the rows that a later row replaces or removes.
    superseded: Vec<u64>,
}

/// Builds an [`Index`]. It holds the file offset of each key's last row so far.
#[derive(Default)]
pub(super) struct Indexer {
    own: Option<(u64, Write)>,
    history: Option<(u64, Write)>,
    /// The rows of all other kinds except entries, by tag and key.
    others: HashMap<(u8, Box<[u8]>), u64>,
    entries: HashMap<u64, u64, BuildHasherDefault<IdentityHasher>>,
    superseded: Vec<u64>,
}

/// An identity hasher, for keys that are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, _: &[u8]) {}
    fn write_u64(&mut self, key_hash: u64) {
        self.0 = key_hash;
    }
}

impl Indexer {
    /// Indexes the file's next row. Returns `None` if it is malformed.
    pub(super) fn index_row(&mut self, at: u64, row: &Row<'_>) -> Option<()> {
        let previous_at = match row.tag {
            OWN => self.own.replace((at, row.parse()?)).map(|(at, _)| at),
            HISTORY => self.history.replace((at, row.parse()?)).map(|(at, _)| at),
            MEMBER | CLUSTERS | VOTE | VOTERS | FORMER_IDS | SURVIVOR | COVERAGE | COVERAGE_PART | BIRTHS
            | VOTER_NOTES | LEFT => self.others.insert((row.tag, row.key.into()), at),
            NO_MEMBER => self.others.remove(&(MEMBER, row.key.into())),
            NO_VOTE => self.others.remove(&(VOTE, row.key.into())),
            NO_SURVIVOR => self.others.remove(&(SURVIVOR, row.key.into())),
            NO_COVERAGE_PART => self.others.remove(&(COVERAGE_PART, row.key.into())),
            ENTRY => self.entries.insert(key_hash(row.key)?, at),
            NO_ENTRY => self.entries.remove(&key_hash(row.key)?),
            FIRST_OPTIONAL.. => None,
            _ => return None,
        };
        self.superseded.extend(previous_at);
        Some(())
    }

    pub(super) fn finish(mut self) -> Index {
        self.superseded.sort_unstable();
        let singleton_rows = [self.own, self.history].into_iter().flatten().map(|(_, row)| row).collect();
        Index { singleton_rows, entries: self.entries.len(), superseded: self.superseded }
    }
}

impl Index {
    /// Returns the row that describes this member and then the sync history row, if present.
    pub(super) fn singleton_rows(&self) -> Vec<Write> {
        self.singleton_rows.clone()
    }

    /// Whether the row at offset `at` is the current one for its key.
    pub(super) fn is_valid(&self, at: u64, row: &Row<'_>) -> bool {
        !matches!(row.tag, NO_MEMBER | NO_ENTRY | NO_VOTE | NO_SURVIVOR)
            && (row.tag < FIRST_OPTIONAL || KNOWN_OPTIONAL.contains(&row.tag))
            && self.superseded.binary_search(&at).is_err()
    }
}

fn key_hash(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_le_bytes)
}

/// Encodes rows as the body of a batch.
pub(super) fn body(writes: &[Write]) -> Vec<u8> {
    let mut body = Vec::new();
    writes.iter().for_each(|write| put(write, &mut body));
    body
}

/// Appends an encoded row to `out`.
pub(super) fn put(write: &Write, out: &mut Vec<u8>) {
    match write {
        Write::Own(own) => put_row(OWN, &[], own, Own::put, out),
        Write::Left(id) => put_row(LEFT, &[], id, MemberId::put, out),
        Write::History(table) => put_row(HISTORY, &[], table, <Rest>::put, out),
        Write::Coverage(saved) => put_row(COVERAGE, &[], saved, SavedCoverage::put, out),
        Write::CoveragePart { number, saved } => {
            put_row(COVERAGE_PART, &number.to_le_bytes(), saved, SavedCoverage::put, out)
        }
        Write::NoCoveragePart(number) => {
            put_row(NO_COVERAGE_PART, &number.to_le_bytes(), &(), |(), _| {}, out)
        }
        Write::Births(births) => put_row(BIRTHS, &[], births, Births::put, out),
        Write::Member(member) => put_row(MEMBER, member.name.as_bytes(), member, SavedPeer::put, out),
        Write::NoMember(name) => put_row(NO_MEMBER, name.as_bytes(), &(), |(), _| {}, out),
        Write::Entry { key_hash, entry } => {
            put_row(ENTRY, &key_hash.to_le_bytes(), &**entry, Saved::put, out)
        }
        Write::NoEntry { key_hash } => put_row(NO_ENTRY, &key_hash.to_le_bytes(), &(), |(), _| {}, out),
        Write::Clusters(ids) => put_row(CLUSTERS, &[], ids, <Rest>::put, out),
        Write::Vote { directory, saved } => {
            put_row(VOTE, &vote_key(*directory, saved.vote.id), &**saved, put_vote, out)
        }
        Write::NoVote { directory, id } => put_row(NO_VOTE, &vote_key(*directory, *id), &(), |(), _| {}, out),
        Write::Voters(voters) => put_row(VOTERS, &[], voters, VoterList::put, out),
        Write::VoterNotes(notes) => put_row(VOTER_NOTES, &[], &**notes, VoterNotes::put, out),
        Write::FormerIds(ids) => put_row(FORMER_IDS, &[], ids, <Rest>::put, out),
        Write::Survivor(SavedVoter { id, name }) => {
            put_row(SURVIVOR, &id.0.to_le_bytes(), name, <Rest>::put, out)
        }
        Write::NoSurvivor(id) => put_row(NO_SURVIVOR, &id.0.to_le_bytes(), &(), |(), _| {}, out),
    }
}

fn put_row<T>(tag: u8, key: &[u8], value: &T, put: impl FnOnce(&T, &mut Vec<u8>), out: &mut Vec<u8>) {
    out.u8(tag);
    out.u16(key.len() as u16);
    let length_at = out.len();
    out.u32(0);
    out.put(key);
    let value_at = out.len();
    put(value, out);
    let length = (out.len() - value_at) as u32;
    out[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use hearsay_proto::entry::Version;
    use hearsay_proto::member::{Generation, Incarnation, Liveness};
    use hearsay_proto::saved_rows::VoterNote;
    use hearsay_proto::time::{Second, Stamp, Wall};

    use hearsay_proto::wire::{CoverageRow, CoverageRows};

    use super::*;

    /// Other releases have stored these exact bytes.
    #[test]
    fn row_encoding_matches_the_stored_format() {
        let (generation, id, incarnation) = (Generation(1), MemberId(2), Incarnation(3));
        let (clock, seen, name) = (Stamp(4), Wall(5), Arc::from("api-1"));
        let own = Own { name, generation, id, incarnation, clock, seen };
        let member = |address: &str| {
            let (name, liveness, address) = ("api-2".into(), Liveness::Suspect, address.parse().unwrap());
            Write::Member(SavedPeer { name, generation, id, incarnation, liveness, address })
        };
        let entry = |value: &[u8], ttl_ms| {
            let version = Version { stamp: Stamp(5), writer: MemberId(6) };
            let (key, value, tombstone) = (Arc::from(*b"k"), Arc::from(value), value.is_empty());
            Write::Entry { key_hash: 9, entry: Arc::new(Entry { key, value, version, tombstone, ttl_ms }) }
        };
        let rows = [
            (
                Write::Own(own),
                "0100002d000000010000000000000002000000000000000300000000000000040000000000000005000000000000006170692d31",
            ),
            (Write::History(vec![(MemberId(7), Second(8))]), "0200000c000000070000000000000008000000"),
            (
                member("10.0.0.1:7946"),
                "030500200000006170692d3201000000000000000200000000000000030000000000000002040a0000010a1f",
            ),
            (
                member("[fe80::1]:80"),
                "0305002c0000006170692d320100000000000000020000000000000003000000000000000206fe8000000000000000000000000000015000",
            ),
            (
                entry(b"value", None),
                "040800190000000900000000000000050000000000000006000000000000000001006b76616c7565",
            ),
            (
                entry(b"", Some(60_000)),
                "0408001c0000000900000000000000050000000000000006000000000000000360ea00000000000001006b",
            ),
            (
                Write::Coverage(SavedCoverage {
                    process: 9,
                    rows: CoverageRows {
                        began: Second(1),
                        evicted: Second(2),
                        expired: Second(3),
                        writers: vec![CoverageRow { id: 4, until: Stamp(5), used: Second(6) }],
                        keys: Vec::new(),
                    },
                }),
                "8300002c00000009000000000000000100000002000000030000000100\
                 04000000000000000500000000000000060000000000",
            ),
            (
                Write::CoveragePart { number: 7, saved: SavedCoverage::default() },
                "8404001800000007000000000000000000000000000000000000000000000000000000",
            ),
            (Write::NoCoveragePart(7), "8504000000000007000000"),
            (Write::Births(Births::NONE), "82000011000000ffffffffffffffffffffffffffffffff00"),
            (Write::Left(MemberId(1)), "870000080000000100000000000000"),
            (Write::NoMember("api-2".into()), "050500000000006170692d32"),
            (Write::NoEntry { key_hash: 9 }, "060800000000000900000000000000"),
            (Write::Clusters(vec![7]), "070000080000000700000000000000"),
            (
                vote_with_terms(1, LastVote { id, group: 3, number: 4, accepted: true }, &[]),
                "08100011000000010000000000000002000000000000000300000000000000040000000000000001",
            ),
            (Write::NoVote { directory: 1, id }, "0910000000000001000000000000000200000000000000"),
            (
                Write::Voters(VoterList {
                    group: 3,
                    base: 4,
                    list: vec![SavedVoter { id, name: "a".into() }],
                }),
                "0a00001b000000030000000000000004000000000000000102000000000000000161",
            ),
            (
                Write::VoterNotes(Box::new(VoterNotes {
                    terms: None,
                    voters: vec![VoterNote {
                        id,
                        has_exited: true,
                        has_left: false,
                        machine: Some(7),
                        record: None,
                    }],
                })),
                "86000015000000000101020000000000000001070000000000000000",
            ),
            (Write::FormerIds(vec![id]), "0b0000080000000200000000000000"),
            (Write::Survivor(SavedVoter { id, name: "a".into() }), "0c080001000000020000000000000061"),
            (Write::NoSurvivor(id), "0d0800000000000200000000000000"),
        ];
        for (write, bytes) in rows {
            let mut body = Vec::new();
            put(&write, &mut body);
            let hex: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, bytes, "{write:?}");
            let is_removal = write.is_removal();
            assert_eq!(Row::take(&mut &*body).unwrap().parse(), (!is_removal).then_some(write));
        }
    }

    #[test]
    fn the_marks_of_a_vote_follow_its_terms_and_may_end_early() {
        use hearsay_locks::types::Term;
        let id = MemberId(2);
        let current =
            Term { group: 3, number: 4, coordinator: id, voters: vec![id], base: 5, merged_into: None };
        let vote = LastVote { id, group: 3, number: 4, accepted: false };
        let plain = SavedVote::new(vote, Some(VotedTerms { current, accepted: None }));
        let marked = [
            (SavedVote { has_left: true, ..plain.clone() }, vec![1, 0]),
            (SavedVote { was_alone: true, ..plain.clone() }, vec![0, 1]),
            (SavedVote { diskless: vec![MemberId(7)], ..plain.clone() }, vec![0, 0, 7, 0, 0, 0, 0, 0, 0, 0]),
        ];
        let encode = |saved: &SavedVote| {
            let mut value = Vec::new();
            put_vote(saved, &mut value);
            value
        };
        let parse = |value: &[u8]| vote_with_terms(1, vote, &value[17..]);
        let row = |saved: &SavedVote| Write::Vote { directory: 1, saved: Box::new(saved.clone()) };
        assert_eq!(parse(&encode(&plain)), row(&plain));
        for (saved, marks) in &marked {
            assert_eq!(encode(saved), [encode(&plain), marks.clone()].concat());
            assert_eq!(parse(&encode(saved)), row(saved));
        }
        // Version 0.1.0 writes only the first mark.
        assert_eq!(parse(&[encode(&plain), vec![1]].concat()), row(&marked[0].0));
    }
}
