//! Merges another store under the same storage path into this member's store.
//!
//! The versions of each key are ranked as in replication (`S14`). A key that only one store has was deleted if
//! the other store covers its value (`S7`).
//!
//! Stores of earlier releases have no coverage. One of them is *outdated* if it was unused for so long that tombstones
//! may have expired. Its key counts as deleted if it was written before the two stores were last in sync.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::coverage::{Coverage, CoverageLoader};
use hearsay_proto::entry::writer::Writer;
use hearsay_proto::entry::{Entry, Version};
use hearsay_proto::history::{Births, Ranking};
use hearsay_proto::member::MemberId;
use hearsay_proto::saved_rows::{Own, RowKey, SavedCoverage, SavedPeer, VoterList, VoterNotes, Write};
use hearsay_proto::time::{Second, Wall};
use hearsay_proto::wire::SavedVoter;

use super::{DiskStore, Failure, rows};
use crate::error::Error;

/// Rows are copied in batches of about this size.
const BATCH_BYTES: usize = 8 << 20;

/// A summary of one store, with only the version of each entry.
#[derive(Default)]
struct StoreSummary {
    own: Option<Own>,
    /// For each member, the last second at which this store had all of that member's data.
    synced: BTreeMap<MemberId, Second>,
    members: BTreeMap<Arc<str>, SavedPeer>,
    entries: HashMap<u64, Version>,
    clusters: BTreeSet<u64>,
    votes: BTreeMap<RowKey, Write>,
    voters: VoterList,
    voter_notes: VoterNotes,
    births: Option<Births>,
    coverage: CoverageLoader,
    former_ids: Vec<MemberId>,
    survivors: Vec<SavedVoter>,
}

impl StoreSummary {
    fn index_row(&mut self, row: &Write) {
        self.coverage.read(row);
        match row {
            Write::Own(own) => {
                self.raise_synced_second(own.id, own.seen.second());
                self.own = Some(own.clone());
            }
            Write::History(table) => {
                table.iter().for_each(|(id, second)| self.raise_synced_second(*id, *second))
            }
            Write::Member(member) => drop(self.members.insert(Arc::clone(&member.name), member.clone())),
            Write::Entry { key_hash, entry } => drop(self.entries.insert(*key_hash, entry.version)),
            Write::Clusters(ids) => self.clusters.extend(ids),
            Write::Vote { .. } => drop(self.votes.insert(row.key(), row.clone())),
            Write::Voters(voters) => self.voters.clone_from(voters),
            Write::VoterNotes(notes) => self.voter_notes.clone_from(notes),
            Write::FormerIds(ids) => self.former_ids.clone_from(ids),
            Write::Survivor(member) => self.survivors.push(member.clone()),
            Write::Coverage(_) | Write::CoveragePart { .. } | Write::NoCoveragePart(_) => {}
            Write::Left(_) => {}
            Write::Births(births) => self.births = Some(*births),
            Write::NoMember(_) | Write::NoEntry { .. } | Write::NoVote { .. } | Write::NoSurvivor(_) => {}
        }
    }

    fn raise_synced_second(&mut self, id: MemberId, second: Second) {
        let synced = self.synced.entry(id).or_insert(second);
        *synced = second.max(*synced);
    }

    /// The last second at which both stores were in sync with a common member.
    fn synced_with(&self, other: &StoreSummary) -> Option<Second> {
        self.synced.iter().filter_map(|(id, t)| Some(*other.synced.get(id)?.min(t))).max()
    }
}

/// Two versions of a key, of which at least one is an update that may be demoted.
struct Rival {
    key_hash: u64,
    mine: Version,
    theirs: Arc<Entry>,
}

/// Whether the store described by `left` was last used so long before `other` that it may have missed deletes
/// whose tombstones have expired.
fn is_outdated(left: &Own, other: &Own, tombstone_lifetime: Duration) -> bool {
    let half = u32::try_from(tombstone_lifetime.as_secs() / 2).unwrap_or(u32::MAX);
    left.seen.second() < other.seen.second().minus(half)
}

/// The combined coverage of `stores` at the time `wall`.
fn coverage_of(stores: &[&StoreSummary], tombstone_lifetime: Duration, wall: Wall) -> Coverage {
    let mut coverage = Coverage::new(tombstone_lifetime, wall.second());
    let saved = stores.iter().filter_map(|store| store.coverage.rows()).flatten();
    saved.for_each(|rows| coverage.merge(wall.second(), rows));
    coverage
}

/// What one merge has found so far.
struct Merge {
    /// Once the other store is read, `mine.entries` has only the keys that the other store lacks.
    mine: StoreSummary,
    theirs: StoreSummary,
    their_own: Own,
    /// Describes the member that used its store last. Its time is the time of the merge.
    newer: Own,
    tombstone_lifetime: Duration,
    my_coverage: Coverage,
    /// When the two stores were last in sync. Only a store without coverage has it.
    synced: Option<Second>,
    /// The encoded rows that are not written yet.
    body: Vec<u8>,
    /// Values that one store has and the other has deleted.
    deleted: Vec<Arc<Entry>>,
    /// Their entries that count as deleted unless their store has coverage.
    outdated: Vec<Write>,
    their_defaults: HashMap<u64, Write>,
    /// Marked versions can be ranked only once the births of both stores are known.
    rivals: Vec<Rival>,
}

impl Merge {
    fn new(mine: StoreSummary, theirs: StoreSummary, their_own: Own, tombstone_lifetime: Duration) -> Merge {
        let newer = mine.own.clone().filter(|own| own.seen >= their_own.seen).unwrap_or(their_own.clone());
        Merge {
            my_coverage: coverage_of(&[&mine], tombstone_lifetime, newer.seen),
            synced: mine.synced_with(&theirs).filter(|_| mine.coverage.rows().is_none()),
            mine,
            theirs,
            their_own,
            newer,
            tombstone_lifetime,
            body: Vec::new(),
            deleted: Vec::new(),
            outdated: Vec::new(),
            their_defaults: HashMap::new(),
            rivals: Vec::new(),
        }
    }

    /// Whether the store of `own` is outdated, and `entry` was written before the two stores were last in sync.
    fn is_outdated_entry(&self, own: Option<&Own>, entry: &Entry) -> bool {
        own.is_some_and(|own| is_outdated(own, &self.newer, self.tombstone_lifetime))
            && self.synced.is_some_and(|synced| entry.version.stamp.second() <= synced)
    }

    /// Notes one row of the other store. Returns whether it is an entry that can be copied now.
    fn read_their_row(&mut self, row: &Write) -> bool {
        let Write::Entry { key_hash, entry } = row else {
            self.theirs.index_row(row);
            return false;
        };
        let needs_ranking = |version: Version| Writer::of(version).is_update() || version.is_repeated();
        match self.mine.entries.remove(key_hash) {
            Some(version) if version == entry.version => {}
            // A default may have been set after a delete, so it counts as no version.
            Some(version) if entry.version.stamp.is_default() && version > entry.version => {
                self.mine.entries.insert(*key_hash, version);
                self.their_defaults.insert(*key_hash, row.clone());
            }
            held if held.is_none_or(|held| held.stamp.is_default())
                && self.my_coverage.proves_delete(self.newer.seen, *key_hash, entry) =>
            {
                self.deleted.push(Arc::clone(entry));
            }
            Some(version) if needs_ranking(version) || needs_ranking(entry.version) => {
                self.rivals.push(Rival { key_hash: *key_hash, mine: version, theirs: Arc::clone(entry) });
            }
            Some(version) => return entry.version > version,
            None if self.is_outdated_entry(Some(&self.their_own), entry) => self.outdated.push(row.clone()),
            None => return true,
        }
        false
    }

    /// Removes one row of this store, if it is an entry that the other store has deleted.
    fn remove_if_deleted(&mut self, row: &Write, their_coverage: &Coverage) {
        let Write::Entry { key_hash, entry } = row else { return };
        if !self.mine.entries.contains_key(key_hash) {
            return;
        }
        let their_default = self.their_defaults.get(key_hash);
        let is_deleted = match self.theirs.coverage.rows() {
            Some(_) => their_coverage.proves_delete(self.newer.seen, *key_hash, entry),
            None => their_default.is_none() && self.is_outdated_entry(self.mine.own.as_ref(), entry),
        };
        if is_deleted {
            rows::put(their_default.unwrap_or(&Write::NoEntry { key_hash: *key_hash }), &mut self.body);
            self.deleted.extend((!entry.tombstone).then(|| Arc::clone(entry)));
        }
    }

    /// Replaces this store's coverage by that of both stores.
    fn put_coverage(&mut self) {
        if self.mine.coverage.rows().is_none() && self.theirs.coverage.rows().is_none() {
            return;
        }
        let Own { id, seen, .. } = self.newer;
        let rows =
            coverage_of(&[&self.mine, &self.theirs], self.tombstone_lifetime, seen).rows(seen.second());
        rows::put(&Write::Coverage(SavedCoverage { process: id.0, rows }), &mut self.body);
        for number in &self.mine.coverage.parts {
            rows::put(&Write::NoCoveragePart(*number), &mut self.body);
        }
    }
}

impl DiskStore {
    /// Copies the rows of `other` that this store lacks. Can be retried after an error. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`], with the path of the store that failed.
    pub(super) fn take_over(
        &mut self,
        other: &mut DiskStore,
        tombstone_lifetime: Duration,
    ) -> Result<(), Error> {
        let (mut mine, mut theirs) = (StoreSummary::default(), StoreSummary::default());
        let at = self.path.to_path_buf();
        other.singleton_rows()?.iter().for_each(|row| theirs.index_row(row));
        // Every member saves a row that describes itself, so a store without that row has never been used.
        let Some(their_own) = theirs.own.clone() else { return Ok(()) };
        self.read(|rows| rows.iter().for_each(|row| mine.index_row(row)))?;
        let mut merge = Merge::new(mine, theirs, their_own, tombstone_lifetime);

        let failure = self.copy_newer_entries(other, &mut merge)?;
        self.rank_rivals(&mut merge)?;
        // The row of their coverage can follow their entries, so only now is it known which rule applies.
        if merge.theirs.coverage.rows().is_some() {
            merge.body.extend(rows::body(&merge.outdated));
        }
        self.remove_deleted_entries(&mut merge)?;
        merge.put_coverage();

        // Write the member rows last, atomically with the remaining entries. They decide which store counts
        // as outdated, so they must not change before a retry of this merge.
        let Merge { mine, theirs, their_own, mut body, .. } = merge;
        body.extend(rows::body(&merge_lock_rows(&mine, &theirs)));
        put_members(mine, &theirs, &their_own, &mut body);
        failure.map_or_else(|| self.add(&body), Err).map_err(|failure| failure.at(&at))
    }

    /// Reads all of `other`, and copies its newer entries in batches. Returns the first write that failed.
    fn copy_newer_entries(
        &mut self,
        other: &mut DiskStore,
        merge: &mut Merge,
    ) -> Result<Option<Failure>, Error> {
        let mut failure = None;
        other.read(|rows| {
            for row in rows {
                if merge.read_their_row(row) && failure.is_none() {
                    rows::put(row, &mut merge.body);
                    if merge.body.len() >= BATCH_BYTES {
                        failure = self.add(&std::mem::take(&mut merge.body)).err();
                    }
                }
            }
        })?;
        Ok(failure)
    }

    /// Removes the entries that the other store has deleted, and saves the deleted values of both stores.
    fn remove_deleted_entries(&mut self, merge: &mut Merge) -> Result<(), Error> {
        let their_coverage = coverage_of(&[&merge.theirs], merge.tombstone_lifetime, merge.newer.seen);
        if !merge.mine.entries.is_empty() {
            self.read(|rows| rows.iter().for_each(|row| merge.remove_if_deleted(row, &their_coverage)))?;
        }
        if !merge.deleted.is_empty() {
            self.deleted_values += merge.deleted.len() as u64;
            self.save_discarded(&merge.newer, std::mem::take(&mut merge.deleted));
        }
        Ok(())
    }

    /// Copies the other store's rivals that win. Saves the values that lose although they are newer.
    fn rank_rivals(&mut self, merge: &mut Merge) -> Result<(), Error> {
        let mut ranking = Ranking::new(merge.tombstone_lifetime, false);
        [merge.mine.births, merge.theirs.births]
            .into_iter()
            .flatten()
            .for_each(|births| ranking.restore(births));
        let rivals = std::mem::take(&mut merge.rivals);
        rivals.iter().for_each(|rival| ranking.observe(rival.mine, rival.theirs.version));
        let (mut discarded, mut replaced) = (Vec::new(), BTreeSet::new());
        for Rival { key_hash, mine, theirs } in rivals {
            if ranking.compare(merge.newer.seen, theirs.version, mine).is_gt() {
                if mine > theirs.version && !mine.is_repeated() {
                    replaced.insert(key_hash);
                }
                rows::put(&Write::Entry { key_hash, entry: theirs }, &mut merge.body);
            } else if theirs.version > mine && !theirs.version.is_repeated() {
                discarded.push(theirs);
            }
        }
        if !replaced.is_empty() {
            self.read(|rows| {
                discarded.extend(rows.iter().filter_map(|row| match row {
                    Write::Entry { key_hash, entry } if replaced.contains(key_hash) => {
                        Some(Arc::clone(entry))
                    }
                    _ => None,
                }));
            })?;
        }
        self.discarded_updates += discarded.len() as u64;
        discarded.retain(|entry| !entry.tombstone);
        self.save_discarded(&merge.their_own, discarded);
        Ok(())
    }
}

/// Merges the rows of two stores that are not state entries, and appends them to `body`: the description of
/// this member, the sync history, the cluster IDs and the saved peers.
fn put_members(mut mine: StoreSummary, theirs: &StoreSummary, their_own: &Own, body: &mut Vec<u8>) {
    theirs.synced.iter().for_each(|(id, second)| mine.raise_synced_second(*id, *second));
    let my_own = mine.own.as_ref().unwrap_or(their_own);
    let newer = if their_own.seen > my_own.seen { their_own } else { my_own };
    let own = Own {
        generation: my_own.generation.max(their_own.generation),
        clock: my_own.clock.max(their_own.clock),
        ..newer.clone()
    };
    rows::put(&Write::Own(own), body);
    rows::put(&Write::History(mine.synced.into_iter().collect()), body);
    if !theirs.clusters.is_subset(&mine.clusters) {
        rows::put(&Write::Clusters(mine.clusters.union(&theirs.clusters).copied().collect()), body);
    }
    for member in theirs.members.values() {
        let run = |member: &SavedPeer| (member.generation, member.incarnation);
        let is_known = mine.members.get(&member.name).is_some_and(|known| run(known) >= run(member));
        // Processes that shared this path may have saved each other as peers. Skip those rows, because their
        // stores are being merged.
        if !is_known && member.name != my_own.name && member.name != their_own.name {
            rows::put(&Write::Member(member.clone()), body);
        }
    }
}

/// Returns the writes that add another store's votes (`L22`), and its record of whom to wait for after a restart
/// (`U12`).
fn merge_lock_rows(mine: &StoreSummary, theirs: &StoreSummary) -> Vec<Write> {
    // A process votes in one directory, so a vote that both stores have comes from an interrupted merge.
    let votes = theirs.votes.iter().filter(|(key, _)| !mine.votes.contains_key(key));
    let mut writes: Vec<Write> = votes.map(|(_, vote)| vote.clone()).collect();
    writes.extend(theirs.births.map(|theirs| Write::Births(mine.births.unwrap_or(theirs).merge(theirs))));
    if !theirs.former_ids.is_empty() {
        let added = theirs.former_ids.iter().filter(|id| !mine.former_ids.contains(id));
        writes.push(Write::FormerIds(mine.former_ids.iter().chain(added).copied().collect()));
    }
    let mut notes = mine.voter_notes.clone();
    notes.merge(&theirs.voter_notes);
    if notes != mine.voter_notes {
        writes.push(Write::VoterNotes(Box::new(notes)));
    }
    let is_newer = theirs.voters.base > mine.voters.base;
    let newest = if is_newer { &theirs.voters } else { &mine.voters };
    if is_newer {
        writes.push(Write::Voters(newest.clone()));
    }
    if !mine.voters.keeps_survivors(newest, &mine.former_ids) {
        writes.extend(mine.survivors.iter().map(|member| Write::NoSurvivor(member.id)));
    }
    if theirs.voters.keeps_survivors(newest, &theirs.former_ids) {
        writes.extend(theirs.survivors.iter().cloned().map(Write::Survivor));
    }
    writes
}
