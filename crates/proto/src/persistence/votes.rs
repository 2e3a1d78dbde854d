//! Saves the lock votes of each process that has used a storage directory (`L22`). Votes are stored as member
//! rows with invalid names, so that older releases can read the file.
//!
//! Each process has one row for its [`LastVote`]. Its encoded [`VotedTerms`] are split over extra rows of 16
//! bytes each, which older releases ignore. All rows of a vote are in one batch, so they are saved
//! atomically.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::{Field, Limits, Reader};
use hearsay_locks::types::{LastVote, SavedVote, VoteRow, VotedTerms};

use super::rows::{SavedPeer, Write};
use crate::member::{Generation, Incarnation, Liveness, MemberId};

/// The first character in the name of each row that stores a lock vote. No member name can start with it.
pub(super) const VOTE_ROW_PREFIX: char = '\u{2}';
/// A vote's encoded election terms are split over several rows, with this many bytes in each.
const TERM_BYTES_PER_ROW: usize = 16;
/// Maximum rows for the election terms of one vote. This is enough for the largest case: a ballot and two
/// terms of five voters, each of which names the term of another group that it merged into.
const TERM_ROWS_MAX: usize = 20;

/// The name of the row that stores the vote of the process `id`. The name includes `directory_id`, so that a
/// process with a copy of the storage directory cannot vote on behalf of the process that uses the original.
fn name(id: MemberId, directory_id: u64) -> Arc<str> {
    format!("{VOTE_ROW_PREFIX}{:016x}{directory_id:016x}", id.0).into()
}

fn part_name(id: MemberId, directory_id: u64, part: usize) -> Arc<str> {
    format!("{}{part:02x}", name(id, directory_id)).into()
}

/// Converts a change to a lock vote into the disk writes that save it.
pub fn write(row: VoteRow, directory_id: u64, own: SocketAddr) -> Vec<Write> {
    let SavedVote { vote, terms } = match row {
        VoteRow::Put(saved) => saved,
        VoteRow::Remove(id) => {
            let parts = (0..TERM_ROWS_MAX).map(|part| part_name(id, directory_id, part));
            return parts.chain([name(id, directory_id)]).map(Write::NoMember).collect();
        }
    };
    let row = |name, first, second, liveness| {
        let (generation, incarnation) = (Generation(first), Incarnation(second));
        // Older releases mistake this row for a peer. Using this member's own address keeps them from
        // contacting another host.
        Write::Member(SavedPeer { name, generation, id: vote.id, incarnation, liveness, address: own })
    };
    let liveness = if vote.accepted { Liveness::Suspect } else { Liveness::Left };
    let mut writes = vec![row(name(vote.id, directory_id), vote.number, vote.group, liveness)];
    let mut bytes = Vec::new();
    terms.iter().for_each(|terms| terms.put(&mut bytes));
    bytes.resize(bytes.len().next_multiple_of(TERM_BYTES_PER_ROW), 0);
    for (part, bytes) in bytes.as_chunks().0.iter().enumerate() {
        let bits = u128::from_le_bytes(*bytes);
        writes.push(row(
            part_name(vote.id, directory_id, part),
            bits as u64,
            (bits >> 64) as u64,
            Liveness::Left,
        ));
    }
    writes
}

/// Whether this row stores part of a lock vote instead of a peer.
pub fn is_vote(row: &SavedPeer) -> bool {
    row.name.starts_with(VOTE_ROW_PREFIX)
}

/// Reassembles votes from the rows loaded at startup, which arrive in any order.
#[derive(Default)]
pub struct Restored {
    votes: Vec<LastVote>,
    parts: BTreeMap<(MemberId, usize), u128>,
}

impl Restored {
    /// Adds a vote row that was loaded from disk. Ignores rows that were written in another storage directory
    /// and copied here.
    pub fn add(&mut self, row: &SavedPeer, directory_id: u64) {
        let Some(suffix) = row.name.strip_prefix(&*name(row.id, directory_id)) else { return };
        let (id, first, second) = (row.id, row.generation.0, row.incarnation.0);
        if suffix.is_empty() {
            self.votes.push(LastVote {
                id,
                group: second,
                number: first,
                accepted: row.liveness == Liveness::Suspect,
            });
        } else if let Ok(part) = usize::from_str_radix(suffix, 16) {
            self.parts.insert((id, part), u128::from(second) << 64 | u128::from(first));
        }
    }

    /// Returns the votes, and forgets all rows.
    pub fn take(&mut self) -> Vec<SavedVote> {
        let rows = std::mem::take(self);
        rows.votes.iter().map(|vote| SavedVote { vote: *vote, terms: rows.terms(vote) }).collect()
    }

    /// Decodes the election terms that were saved with a vote. Ignores trailing rows, which an earlier,
    /// longer vote by the same process may have left.
    fn terms(&self, vote: &LastVote) -> Option<VotedTerms> {
        let parts = (0..TERM_ROWS_MAX).map_while(|part| self.parts.get(&(vote.id, part)));
        let bytes: Vec<u8> = parts.flat_map(|bits| bits.to_le_bytes()).collect();
        let terms = VotedTerms::read(&mut Reader::new(&bytes)).ok()?;
        terms.check(&Limits { value_bytes_max: 0 }).ok()?;
        let found = (terms.current.group, terms.current.number, terms.accepted.is_some());
        (found == (vote.group, vote.number, vote.accepted)).then_some(terms)
    }
}

#[cfg(test)]
mod tests {
    use hearsay_locks::types::{Ballot, Term};

    use super::*;

    const ID: MemberId = MemberId(5);

    fn own() -> SocketAddr {
        "127.0.0.1:7946".parse().unwrap()
    }

    /// A vote in term 7. With `is_largest`, it has accepted a proposal and both terms have the maximum size.
    fn saved(is_largest: bool) -> SavedVote {
        let voters = (1..=5).map(MemberId).collect();
        let mut current = Term { group: 6, number: 7, coordinator: ID, voters, base: 99, merged_into: None };
        current.merged_into = is_largest.then(|| Box::new(current.clone()));
        let accepted = is_largest.then(|| (Ballot(3, ID), Term { number: 8, ..current.clone() }));
        let vote = LastVote { id: ID, group: 6, number: 7, accepted: is_largest };
        SavedVote { vote, terms: Some(VotedTerms { current, accepted }) }
    }

    /// The rows of directory 1 after these changes.
    fn rows_after(changes: impl IntoIterator<Item = VoteRow>) -> Vec<SavedPeer> {
        let mut rows = BTreeMap::new();
        for write in changes.into_iter().flat_map(|row| write(row, 1, own())) {
            match write {
                Write::Member(row) => rows.insert(row.name.clone(), row),
                Write::NoMember(name) => rows.remove(&name),
                other => panic!("{other:?} is no row of a member"),
            };
        }
        rows.into_values().collect()
    }

    fn restore(rows: &[SavedPeer], directory_id: u64) -> Vec<SavedVote> {
        let mut restored = Restored::default();
        rows.iter().rev().for_each(|row| restored.add(row, directory_id));
        restored.take()
    }

    #[test]
    fn vote_is_restored_only_in_its_own_directory() {
        for is_largest in [false, true] {
            let rows = rows_after([VoteRow::Put(saved(is_largest))]);
            assert!(rows.iter().all(|row| is_vote(row) && row.address == own()));
            assert_eq!(restore(&rows, 1), [saved(is_largest)]);
            assert_eq!(restore(&rows, 2), [], "a copy of the folder");
            assert_eq!(rows_after([VoteRow::Put(saved(is_largest)), VoteRow::Remove(ID)]), []);
        }
    }

    #[test]
    fn a_shorter_vote_replaces_a_longer_one() {
        let rows = rows_after([true, false].map(|is_largest| VoteRow::Put(saved(is_largest))));
        assert_eq!(restore(&rows, 1), [saved(false)]);
    }

    #[test]
    fn vote_row_without_terms_stays_compatible_with_older_releases() {
        let row = SavedPeer {
            name: "\u{2}00000000000000050000000000000001".into(),
            generation: Generation(7),
            id: ID,
            incarnation: Incarnation(6),
            liveness: Liveness::Suspect,
            address: own(),
        };
        assert!(rows_after([VoteRow::Put(saved(true))]).contains(&row), "that release still finds its row");
        assert_eq!(restore(&[row], 1), [SavedVote { terms: None, ..saved(true) }]);
    }
}
