//! The records of a PAGE message.

use hearsay_base::codec::{Decode, DecodeError, Field, Form, Limits, Reader, Sink, Varint, must};

use super::parts::ENTRY_BYTES_MAX;
use crate::shared::entry::EntryRef;
use crate::shared::member::Member;
use crate::shared::record::{Record, Tree};

/// The members or entries of one page. Entries stay encoded, so that a page of them takes one allocation.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PageRecords {
    members: Vec<Member>,
    encoded_entries: Vec<u8>,
    entry_count: usize,
}

impl PageRecords {
    /// Appends a record. A page with both members and entries cannot be sent.
    pub fn push(&mut self, record: Record) {
        match record {
            Record::Member(member) => self.members.push(member),
            Record::Entry(entry) => self.push_entry(entry.borrowed()),
        }
    }

    pub fn push_entry(&mut self, entry: EntryRef<'_>) {
        entry.put(&mut self.encoded_entries);
        self.entry_count += 1;
    }

    pub fn len(&self) -> usize {
        self.members.len() + self.entry_count
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        let mut reader = Reader::new(&self.encoded_entries);
        (0..self.entry_count).map_while(move |_| EntryRef::read(&mut reader).ok())
    }

    pub(super) fn put(&self, out: &mut impl Sink) {
        out.varint(self.len() as u64);
        self.members.iter().for_each(|member| member.put(out));
        out.put(&self.encoded_entries);
    }

    pub(super) fn read(tree: Tree, r: &mut Reader<'_>) -> Decode<PageRecords> {
        if tree == Tree::Members {
            return Ok(PageRecords { members: <Varint>::read(r)?, ..PageRecords::default() });
        }
        let entry_count = usize::try_from(r.varint()?).unwrap_or(usize::MAX);
        let mut end = *r;
        (0..entry_count).try_for_each(|_| EntryRef::read(&mut end).map(drop))?;
        let encoded_entries = r.take(r.left() - end.left())?.to_vec();
        Ok(PageRecords { members: Vec::new(), encoded_entries, entry_count })
    }

    pub(super) fn check(&self, tree: Tree, limits: &Limits) -> Decode<()> {
        let of_tree = if tree == Tree::Members { self.members.len() } else { self.entry_count };
        must(of_tree == self.len(), DecodeError::Enumeration)?;
        self.members.iter().try_for_each(|member| member.check(limits))?;
        self.entries().try_for_each(|entry| {
            must(entry.value.len() <= ENTRY_BYTES_MAX, DecodeError::Value)?;
            entry.check(limits)
        })
    }
}

impl FromIterator<Record> for PageRecords {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> PageRecords {
        let mut page = PageRecords::default();
        records.into_iter().for_each(|record| page.push(record));
        page
    }
}
