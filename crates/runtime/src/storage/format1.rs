//! Translates the rows of format 1, which stores four kinds of data as member rows with reserved names. No
//! other module knows this encoding. Numbers in names are hexadecimal.
//!
//! | data | name | ID | generation, incarnation |
//! |---|---|---|---|
//! | cluster ID | U+0001, the ID | the cluster | 0, 0 |
//! | vote | U+0002, process, directory | the process | term, group |
//! | 16 bytes of a vote's terms | the vote's name, position | the process | the bytes |
//! | voter | U+0003, position, name | the voter | first token, group |
//! | former ID | U+0004, the ID | the process | 0, 0 |
//!
//! The liveness is `Suspect` for a vote that has accepted a proposal, and otherwise `Left`.

use std::collections::BTreeMap;
#[cfg(any(test, feature = "fuzzing"))]
use std::net::{Ipv4Addr, SocketAddr};

use hearsay_locks::types::{LastVote, SavedVote, VOTERS_MAX};
use hearsay_proto::member::{Liveness, MemberId};
use hearsay_proto::saved_rows::{SavedPeer, VoterList, Write};
use hearsay_proto::wire::{Reader, SavedVoter, name_is_valid};
#[cfg(any(test, feature = "fuzzing"))]
use {
    hearsay_proto::member::{Generation, Incarnation, NAME_BYTES_MAX},
    hearsay_proto::wire::Field,
};

use super::rows::read_terms;

const CLUSTER: char = '\u{1}';
const VOTE: char = '\u{2}';
const VOTER: char = '\u{3}';
const FORMER_ID: char = '\u{4}';
#[cfg(any(test, feature = "fuzzing"))]
const TERM_BYTES_PER_ROW: usize = 16;

/// Translates the current rows of a file in format 1.
pub(super) fn import(rows: Vec<Write>) -> Vec<Write> {
    let (mut typed, mut votes) = (Vec::new(), BTreeMap::new());
    let (mut clusters, mut voters, mut former_ids) = (Vec::new(), Vec::new(), Vec::new());
    for row in rows {
        match row {
            Write::Member(row) if row.name.starts_with(CLUSTER) => clusters.push(row.id.0),
            Write::Member(row) if row.name.starts_with(VOTE) => drop(votes.insert(row.name.to_string(), row)),
            Write::Member(row) if row.name.starts_with(VOTER) => voters.push(row),
            Write::Member(row) if row.name.starts_with(FORMER_ID) => former_ids.push(row.id),
            row => typed.push(row),
        }
    }
    clusters.sort_unstable();
    if !clusters.is_empty() {
        typed.push(Write::Clusters(clusters));
    }
    typed.extend(votes.values().filter_map(|row| import_vote(row, &votes)));
    typed.extend(import_voters(&voters).map(Write::Voters));
    if !former_ids.is_empty() {
        typed.push(Write::FormerIds(former_ids));
    }
    typed
}

/// Assembles the vote in `row` and its terms. Returns `None` if `row` is itself a part of some terms.
fn import_vote(row: &SavedPeer, all: &BTreeMap<String, SavedPeer>) -> Option<Write> {
    let directory = row.name.strip_prefix(&id_name(VOTE, row.id)).filter(|digits| digits.len() == 16)?;
    let directory = u64::from_str_radix(directory, 16).ok()?;
    // Padding and the parts of an earlier, longer vote can follow the terms. They must not be read as marks.
    let parts = (0..all.len()).map_while(|part| all.get(&part_name(&row.name, part)));
    let bytes: Vec<u8> =
        parts.flat_map(|part| [part.generation.0, part.incarnation.0]).flat_map(u64::to_le_bytes).collect();
    let accepted = row.liveness == Liveness::Suspect;
    let vote = LastVote { id: row.id, group: row.incarnation.0, number: row.generation.0, accepted };
    let terms = read_terms(vote, &mut Reader::new(&bytes));
    Some(Write::Vote { directory, saved: Box::new(SavedVote::new(vote, terms)) })
}

/// Assembles the newest voter list. A file that was merged from two directories can have two lists.
fn import_voters(rows: &[SavedPeer]) -> Option<VoterList> {
    let newest = rows.iter().max_by_key(|row| row.generation)?;
    let voter = |row: &SavedPeer| {
        let name =
            row.name.get(2..).filter(|name| row.generation == newest.generation && name_is_valid(name))?;
        Some(SavedVoter { id: row.id, name: name.into() })
    };
    let mut list: Vec<SavedVoter> = rows.iter().filter_map(voter).collect();
    list.sort_unstable_by_key(|voter| voter.id);
    list.dedup_by_key(|voter| voter.id);
    list.truncate(VOTERS_MAX);
    Some(VoterList { group: newest.incarnation.0, base: newest.generation.0, list })
}

/// Translates the current rows of a file to format 1, as input for tests of [`import`]. That format has no
/// survivors.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn export(rows: Vec<Write>) -> Vec<Write> {
    let id_row = |prefix, id| member_row(id_name(prefix, id), id, [0, 0], Liveness::Left);
    let translate = |row: Write| match row {
        Write::Own(_) | Write::History(_) | Write::Member(_) | Write::Entry { .. } => vec![row],
        Write::Clusters(ids) => ids.into_iter().map(|id| id_row(CLUSTER, MemberId(id))).collect(),
        Write::Vote { directory, saved } => export_vote(directory, &saved),
        Write::Voters(voters) => export_voters(&voters),
        Write::FormerIds(ids) => ids.into_iter().map(|id| id_row(FORMER_ID, id)).collect(),
        Write::Coverage(_)
        | Write::CoveragePart { .. }
        | Write::NoCoveragePart(_)
        | Write::Births(_)
        | Write::VoterNotes(_)
        | Write::Left(_)
        | Write::Survivor(_)
        | Write::NoSurvivor(_)
        | Write::NoMember(_)
        | Write::NoEntry { .. }
        | Write::NoVote { .. } => Vec::new(),
    };
    rows.into_iter().flat_map(translate).collect()
}

#[cfg(any(test, feature = "fuzzing"))]
fn export_vote(directory: u64, SavedVote { vote, terms, .. }: &SavedVote) -> Vec<Write> {
    let name = format!("{}{directory:016x}", id_name(VOTE, vote.id));
    let liveness = if vote.accepted { Liveness::Suspect } else { Liveness::Left };
    let mut rows = vec![member_row(name.clone(), vote.id, [vote.number, vote.group], liveness)];
    let mut bytes: Vec<u8> = Vec::new();
    terms.iter().for_each(|terms| terms.put(&mut bytes));
    bytes.resize(bytes.len().next_multiple_of(TERM_BYTES_PER_ROW), 0);
    for (part, bytes) in bytes.as_chunks().0.iter().enumerate() {
        let bits = u128::from_le_bytes(*bytes);
        rows.push(member_row(
            part_name(&name, part),
            vote.id,
            [bits as u64, (bits >> 64) as u64],
            Liveness::Left,
        ));
    }
    rows
}

#[cfg(any(test, feature = "fuzzing"))]
fn export_voters(voters: &VoterList) -> Vec<Write> {
    let row = |(position, voter): (usize, &SavedVoter)| {
        let mut name = format!("{VOTER}{position}{}", voter.name);
        while name.len() > NAME_BYTES_MAX {
            name.pop();
        }
        member_row(name, voter.id, [voters.base, voters.group], Liveness::Left)
    };
    voters.list.iter().enumerate().map(row).collect()
}

fn id_name(prefix: char, id: MemberId) -> String {
    format!("{prefix}{:016x}", id.0)
}

fn part_name(vote_name: &str, part: usize) -> String {
    format!("{vote_name}{part:02x}")
}

#[cfg(any(test, feature = "fuzzing"))]
fn member_row(name: String, id: MemberId, [first, second]: [u64; 2], liveness: Liveness) -> Write {
    let (generation, incarnation) = (Generation(first), Incarnation(second));
    // A reader of format 1 ignores the address in a row with a reserved name.
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    Write::Member(SavedPeer { name: name.into(), generation, id, incarnation, liveness, address })
}
