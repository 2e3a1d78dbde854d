//! Encodings of the types inside messages: IDs, records, statements and Merkle tree nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::*;
use hearsay_base::layout;
use hearsay_locks::types::VOTERS_MAX;

use super::PageRecords;
use super::forms::name_is_valid;
use super::message::*;
use crate::shared::entry::{Entry, EntryRef, KEY_BYTES_MAX, VALUE_BYTES_CEILING, Version};
use crate::shared::member::{
    Accuser, Generation, Incarnation, Liveness, Member, MemberId, Profile, Statement, TAGS_BYTES_MAX, Tags,
    tags_bytes,
};
use crate::shared::record::{Record, RumorId, Tree};
use crate::time::Stamp;

layout! {
    struct Generation(generation: u64 as U48);
    struct Incarnation(incarnation: u64 as Varint);
    enum Liveness { 1 Alive, 2 Suspect, 3 Dead, 4 Left }
    enum Tree { 0 Members, 1 Entries }
    enum AnswerStatus { 0 Ok, 1 None, 2 Error }

    struct RumorId { bucket: u16, tag: u32 };
    struct Accuser { id: MemberId, phi64: u16 };
    struct Version { stamp: Stamp, writer: MemberId };
    struct PolledKey { key_hash: u64, version: Version, tag: u32 };
    struct Profile {
        name: Arc<str> as U8,
        generation: Generation,
        id: MemberId,
        revision: u64 as Varint,
        address: SocketAddr,
        tags: Tags as TagList,
    } if name_is_valid(name) => Name;
    struct Member { profile: Arc<Profile>, incarnation: Incarnation, liveness: Liveness }
        // A member record never has the status dead. Only a liveness statement can declare a member dead.
        if *liveness != Liveness::Dead => Liveness;
    struct EntryRef<'a> {
        key: &'a [u8] as Varint<KEY_BYTES_MAX>,
        value: &'a [u8] as Varint,
        version: Version,
        (tombstone, ?ttl_ms),
        [ttl_ms]: u64 as Varint,
    } if !key.is_empty() && (!tombstone || value.is_empty()) => Entry;

    struct Roots { members: u32, entries: u32, live_count: u16 };
    struct Beat { seq: u32, clock: Stamp, settle_secs: u8, (once, deaf, !roots), [roots]: Roots };
    struct WalkItem { level: u8, index: u16, children: [u32; 16] } if has_children(*level, *index) => Position;
    struct DiffItem { level: u8, index: u16, bitmap: u16, children: Vec<[u32; 16]> as U8 }
        if has_children(*level, *index) && children.len() <= bitmap.count_ones() as usize => Position;
    struct Span { first: u32, last: u32 };
    struct SavedVoter { id: MemberId, name: Arc<str> as U8 } if name_is_valid(name) => Name;
    struct SavedVoters {
        (is_request, is_current),
        group: u64,
        base: u64,
        voters: Vec<SavedVoter> as U8<VOTERS_MAX>,
        given_up: Vec<MemberId> as U8<VOTERS_MAX>,
        former_ids: Vec<MemberId> as U8<FORMER_IDS_MAX>,
    };
    struct Survivors {
        base: u64,
        members: Vec<SavedVoter> as U8<SURVIVORS_MAX>,
        given_up: Vec<MemberId> as U8<GIVEN_UP_MAX>,
        former_ids: Vec<MemberId> as U8<FORMER_IDS_MAX>,
    };
    struct Cluster { (refused, named, known, full), name: u64, ids: Vec<u64> as Rest<CLUSTER_IDS_MAX> }
        if ids.first() != Some(&0) && ids.is_sorted_by(|a, b| a < b) => Order;
}

/// Whether these are valid member tags: at most 512 bytes when encoded, with keys and values of at most 255
/// bytes.
pub fn tags_are_valid(tags: &Tags) -> bool {
    tags_bytes(tags) <= TAGS_BYTES_MAX && tags.iter().all(|(k, v)| k.len() <= 255 && v.len() <= 255)
}

/// Whether this position is an inner node of the Merkle tree. The tree has a fanout of 16 and 65,536 buckets,
/// so its inner levels are 0..=3.
fn has_children(level: u8, index: u16) -> bool {
    level <= WALK_LEVEL_MAX && u32::from(index) < 1 << (4 * u32::from(level.min(WALK_LEVEL_MAX)))
}

/// The number of tags as a varint, then each key and value with a u8 length. Keys are in ascending order.
struct TagList;

impl Form<'_, Tags> for TagList {
    fn put(tags: &Tags, out: &mut impl Sink) {
        out.varint(tags.len() as u64);
        for text in tags.iter().flat_map(|(key, value)| [key, value]) {
            <U8>::put(text, out);
        }
    }
    fn read(r: &mut Reader<'_>) -> Decode<Tags> {
        let mut tags = Tags::new();
        let (count, before) = (r.varint()?, r.left());
        for _ in 0..count {
            let (key, value) = (r.short_text()?, r.short_text()?);
            let ascends = tags.last_key_value().is_none_or(|(last, _)| last.as_str() < key);
            must(ascends && before - r.left() <= TAGS_BYTES_MAX, DecodeError::Tags)?;
            tags.insert(key.to_owned(), value.to_owned());
        }
        Ok(tags)
    }
    fn check(tags: &Tags, _limits: &Limits) -> Decode<()> {
        must(tags_are_valid(tags), DecodeError::Tags)
    }
}

/// Writes a record without its type.
pub(super) fn put_record(record: &Record, out: &mut impl Sink) {
    match record {
        Record::Member(member) => member.put(out),
        Record::Entry(entry) => entry.put(out),
    }
}

/// The same as `EntryRef`.
impl Field<'_> for Entry {
    fn put(&self, out: &mut impl Sink) {
        self.borrowed().put(out);
    }
    fn read(r: &mut Reader<'_>) -> Decode<Entry> {
        EntryRef::read(r).map(EntryRef::to_entry)
    }
    fn check(&self, limits: &Limits) -> Decode<()> {
        self.borrowed().check(limits)
    }
}

/// Maximum value size that the decoder accepts in an entry. The extra 4 KiB date from releases that sent
/// queries as entries, with the sender, topic and filter in the value.
pub(super) const ENTRY_BYTES_MAX: usize = VALUE_BYTES_CEILING + 4_096;

/// A `Tree` that gives the record's type, then the record.
impl Field<'_> for Record {
    fn put(&self, out: &mut impl Sink) {
        self.tree().put(out);
        put_record(self, out);
    }
    fn read(r: &mut Reader<'_>) -> Decode<Record> {
        match Tree::read(r)? {
            Tree::Members => Field::read(r).map(Record::Member),
            Tree::Entries => Field::read(r).map(Record::Entry),
        }
    }
    fn check(&self, limits: &Limits) -> Decode<()> {
        match self {
            Record::Member(member) => member.check(limits),
            Record::Entry(entry) => {
                // Leave this member's own size limit to the store, so that an oversized value does not
                // invalidate the rest of the datagram.
                must(entry.value.len() <= ENTRY_BYTES_MAX, DecodeError::Value)?;
                entry.check(limits)
            }
        }
    }
}

/// `tree: Tree, from: u64, next: u64, last: bool`, the number of records as a varint, and the records without
/// their types. A page of members then has its statements, also with a varint count.
impl Field<'_> for Page {
    fn put(&self, out: &mut impl Sink) {
        self.tree.put(out);
        (self.from, self.next).put(out);
        self.last.put(out);
        self.records.put(out);
        if self.tree == Tree::Members {
            <Varint>::put(&self.statements, out);
        }
    }
    fn read(r: &mut Reader<'_>) -> Decode<Page> {
        let (tree, (from, next), last) = (Tree::read(r)?, Field::read(r)?, r.bool()?);
        let records = PageRecords::read(tree, r)?;
        let statements = if tree == Tree::Members { <Varint>::read(r)? } else { Vec::new() };
        Ok(Page { tree, from, next, last, records, statements })
    }
    fn check(&self, limits: &Limits) -> Decode<()> {
        self.records.check(self.tree, limits)?;
        must(self.tree == Tree::Members || self.statements.is_empty(), DecodeError::Statement)?;
        <Varint>::check(&self.statements, limits)
    }
}

/// A byte with the liveness in bits 0-3 and the number of accusers in bits 4-7, then
/// `id: MemberId, incarnation: Incarnation` and the accusers.
impl Field<'_> for Statement {
    fn put(&self, out: &mut impl Sink) {
        out.u8(self.liveness as u8 | (self.accusers.len() as u8) << 4);
        self.id.put(out);
        self.incarnation.put(out);
        self.accusers.iter().for_each(|accuser| accuser.put(out));
    }
    fn read(r: &mut Reader<'_>) -> Decode<Statement> {
        let head = r.u8()?;
        let liveness = Liveness::read_fields(head & 15, r)?.ok_or(DecodeError::Enumeration)?;
        let (id, incarnation) = (Field::read(r)?, Field::read(r)?);
        let accusers = (0..head >> 4).map(|_| Field::read(r)).collect::<Decode<_>>()?;
        Ok(Statement { id, incarnation, liveness, accusers })
    }
    /// Checks that the statement names the right number of accusing members: none if alive, one or two distinct
    /// ones if suspect, and one if dead. A statement that a member has left names none, or the member that
    /// reports it (`S6`).
    fn check(&self, limits: &Limits) -> Decode<()> {
        let holds = match (self.liveness, self.accusers.as_slice()) {
            (Liveness::Alive | Liveness::Left, [])
            | (Liveness::Suspect | Liveness::Dead | Liveness::Left, [_]) => true,
            (Liveness::Suspect, [a, b]) => a.id != b.id,
            _ => false,
        };
        must(holds, DecodeError::Statement)?;
        self.id.check(limits)?;
        self.accusers.iter().try_for_each(|accuser| accuser.check(limits))
    }
}

/// `first: u16, last: u16`, the number of records as a varint, and for each record `tag: u16, version: u32`.
/// If `first` differs from `last`, each record starts with its offset from the previous bucket, as a varint.
impl Field<'_> for ListRange {
    fn put(&self, out: &mut impl Sink) {
        (self.first, self.last).put(out);
        out.varint(self.tags.len() as u64);
        let mut before = self.first;
        for tag in &self.tags {
            if self.first != self.last {
                out.varint(u64::from(tag.bucket.wrapping_sub(before)));
                before = tag.bucket;
            }
            (tag.tag, tag.version).put(out);
        }
    }
    fn read(r: &mut Reader<'_>) -> Decode<ListRange> {
        let ((first, last), count) = (Field::read(r)?, r.varint()?);
        let fit = r.left() / if first == last { 6 } else { 7 };
        must(count <= fit as u64, DecodeError::Truncated)?;
        let mut tags = Vec::with_capacity(fit.min(count as usize));
        let mut bucket: u16 = first;
        for _ in 0..count {
            if first != last {
                let step = u16::try_from(r.varint()?).ok();
                bucket = step.and_then(|step| bucket.checked_add(step)).ok_or(DecodeError::Order)?;
            }
            tags.push(ListTag { bucket, tag: r.u16()?, version: r.u32()? });
        }
        Ok(ListRange { first, last, tags })
    }
    fn check(&self, _limits: &Limits) -> Decode<()> {
        let buckets = self.first..=self.last;
        must(!buckets.is_empty(), DecodeError::Position)?;
        let are_in = self.tags.iter().all(|tag| buckets.contains(&tag.bucket));
        must(are_in && self.tags.is_sorted(), DecodeError::Order)
    }
}

/// Bit 0 `to_beat`, bit 1 `watched`, bits 2-3 `members`, bits 4-5 `entries`.
impl Field<'_> for AckFlags {
    fn put(&self, out: &mut impl Sink) {
        let flags = u8::from(self.to_beat) | u8::from(self.watched) << 1;
        out.u8(flags | (self.members as u8) << 2 | (self.entries as u8) << 4);
    }
    fn read(r: &mut Reader<'_>) -> Decode<AckFlags> {
        let flags = r.u8()?;
        let compared = |bits| match bits {
            0 => Compared::Not,
            1 => Compared::Equal,
            2 => Compared::Differ,
            _ => Compared::Far,
        };
        must(flags >> 6 == 0, DecodeError::Flags)?;
        let (members, entries) = (compared(flags >> 2 & 3), compared(flags >> 4));
        Ok(AckFlags { to_beat: flags & 1 != 0, watched: flags & 2 != 0, members, entries })
    }
    fn check(&self, _limits: &Limits) -> Decode<()> {
        must(self.entries != Compared::Far, DecodeError::Flags)
    }
}

/// The number of records in bits 0-6 of a byte. If bit 7 is set, a `Span` follows.
impl Field<'_> for RelayGroup {
    fn put(&self, out: &mut impl Sink) {
        out.u8(self.records | u8::from(self.span.is_some()) << 7);
        self.span.iter().for_each(|span| span.put(out));
    }
    fn read(r: &mut Reader<'_>) -> Decode<RelayGroup> {
        let head = r.u8()?;
        let span = if head & 128 == 0 { None } else { Some(Field::read(r)?) };
        Ok(RelayGroup { records: head & 127, span })
    }
    fn check(&self, _limits: &Limits) -> Decode<()> {
        must((1..=127).contains(&self.records), DecodeError::Number)
    }
}
