//! Saves this member's state to disk, and restores it at a start.

use super::Gossip;
use super::outbound::ReadyOutput;
use crate::cold_start;
use crate::member::HAS_STORAGE;
use crate::output::Output;
use crate::persistence;
use crate::persistence::rows::{Batch, Write};
use crate::persistence::votes;
use crate::record::{EntryHash, RecordHasher};
use crate::time::Now;

/// A member that has at least this many entries from its disk pulls none when it joins, and anti-entropy
/// brings those that differ (`J1`). With fewer it pulls all, because a stream is quicker and costs little.
const ENTRIES_TO_SKIP_PULL: usize = 1_024;

/// The index slots of this many restored entries are prefetched together.
const PREFETCHED_ROWS: usize = 16;

/// Rows from the disk, with the hashes of their entries. Another thread can prepare them for
/// [`Gossip::restore_hashed`].
pub struct HashedRows(Vec<(Write, Option<EntryHash>)>);

impl HashedRows {
    /// `hasher` is [`Gossip::hasher`].
    pub fn new(hasher: &RecordHasher, rows: &[Write]) -> HashedRows {
        let hash = |row: &Write| match row {
            Write::Entry { entry, .. } => Some(hasher.entry(entry)),
            _ => None,
        };
        HashedRows(rows.iter().map(|row| (row.clone(), hash(row))).collect())
    }
}

impl Gossip {
    /// Lets this member save its changes from now on, by [`crate::Output::Persist`]. To be called before any
    /// other input or command. Then [`Gossip::restore`] takes the rows from the disk.
    pub fn enable_persistence(&mut self, now: Now) {
        self.store.track_unsaved();
        self.persistence.start(now);
        self.add_abilities(HAS_STORAGE);
    }

    /// Takes rows that were read from the disk, in any order and any number of calls, before
    /// [`Gossip::join`]. The generation of this member's row belongs into [`crate::Identity`]. No events
    /// follow, because nothing has changed.
    pub fn restore(&mut self, now: Now, rows: &[Write]) {
        self.restore_hashed(now, &HashedRows::new(self.hasher(), rows));
    }

    /// Computes the hashes of this cluster's records.
    pub fn hasher(&self) -> &RecordHasher {
        self.roster.hasher()
    }

    /// As [`Gossip::restore`].
    pub fn restore_hashed(&mut self, now: Now, rows: &HashedRows) {
        for rows in rows.0.chunks(PREFETCHED_ROWS) {
            rows.iter().flat_map(|(_, hash)| hash).for_each(|hash| self.store.prefetch(hash.key_hash));
            rows.iter().for_each(|(row, hash)| self.restore_row(now, row, hash.as_ref()));
        }
        self.join.set_restored_entries(self.store.rows() >= ENTRIES_TO_SKIP_PULL);
    }

    fn restore_row(&mut self, now: Now, row: &Write, hash: Option<&EntryHash>) {
        match row {
            Write::Own(own) => {
                self.store.clock.adopt(own.clock);
                self.locking.previous_instance = Some(own.id);
            }
            Write::Member(row) if votes::is_vote(row) => self.locks_restore(row),
            Write::Member(row) if cold_start::is_row(row) => self.cold_start.restore(now.mono, row),
            Write::Member(row) => match self.persistence.restore_cluster(row) {
                Some(id) => self.join.restore_cluster(id),
                None if self.persistence.restore(row) => {
                    let name = self.roster.hasher().key_hash(row.name.as_bytes());
                    self.join.remember(row.address, row.id, name, &mut self.rng);
                }
                None => {}
            },
            Write::History(table) => self.staleness.restore(table, &self.roster),
            Write::Entry { key_hash, entry } => {
                self.staleness.handle_accepted(entry.version.stamp);
                let fits = hash.is_some_and(|hash| self.store.restore(now, *key_hash, entry, hash));
                if !fits {
                    self.health.capacity.count_refused();
                }
            }
            Write::NoMember(_) | Write::NoEntry { .. } => {}
        }
    }

    /// Asks for all writes so far to be saved without delay. They are saved once [`Gossip::persisted`] has
    /// reached the returned number.
    pub fn flush(&mut self) -> u64 {
        let (noted, _) = self.store.unsaved_counts();
        self.persistence.await_saved(noted);
        noted
    }

    /// How many changes of entries are saved; see [`Gossip::flush`].
    pub fn persisted(&self) -> u64 {
        self.persistence.saved()
    }

    /// The batch with this number is on the disk and would survive a loss of power.
    pub fn handle_persisted(&mut self, seq: u64) {
        if self.persistence.handle_persisted(seq) {
            self.locks_saved();
        }
    }

    /// A batch with the row of this member and all changes that are not saved yet. The host saves it at the
    /// start, before any other member hears of this run, and then calls [`Gossip::handle_persisted`].
    pub fn persist_own(&mut self, now: Now) -> Batch {
        let history =
            || self.staleness.summary(now, &self.roster).table.iter().map(|(id, t)| (*id, *t)).collect();
        // The wall clock may be wrong, so it is not saved.
        let mut writes = self.persistence.begin_batch(now, &self.roster, self.store.clock.newest(), history);
        self.persistence.save_clusters(self.join.cluster_ids(), self.roster.me().address(), &mut writes);
        self.locks_save(&mut writes);
        self.cold_start.save(&self.roster, &mut writes);
        self.store.take_unsaved(&mut writes, persistence::ROWS_MAX, persistence::BYTES_MAX);
        let (noted, taken) = self.store.unsaved_counts();
        self.persistence.finish_batch(writes, noted, taken)
    }

    /// The next batch of changes that are not saved yet, for the end of a member; None if all are saved.
    /// [`Gossip::handle_persisted`] must be called for each batch before the next call.
    pub fn persist_rest(&mut self, now: Now) -> Option<Batch> {
        let waiting =
            self.ready.iter().position(|ready| matches!(ready, ReadyOutput::Other(Output::Persist(_))));
        if let Some(ReadyOutput::Other(Output::Persist(batch))) = waiting.and_then(|at| self.ready.remove(at))
        {
            return Some(batch);
        }
        let (noted, taken) = self.store.unsaved_counts();
        (self.persistence.is_on() && noted > taken).then(|| self.persist_own(now))
    }

    /// One page of the changes that wait for a batch, after the first `from`, so that a full disk can save
    /// them early. They still come in their batches. Empty after the last page.
    pub fn peek_unsaved(&self, from: usize) -> Vec<Write> {
        self.store.peek_unsaved(from, persistence::ROWS_MAX, persistence::BYTES_MAX)
    }

    /// The rows of the votes that have changed since the last batch, for a host that cannot save that batch.
    /// It must save them after the votes in the batch, and either with the batch or before
    /// [`Gossip::handle_votes_persisted`].
    pub fn take_votes(&mut self) -> Vec<Write> {
        let mut writes = Vec::new();
        self.locks_save(&mut writes);
        // Otherwise a full disk would keep an outdated list, although this member has voted for other voters.
        self.cold_start.save(&self.roster, &mut writes);
        writes
    }

    /// The votes of the batch under way and of [`Gossip::take_votes`] are on the disk, although the rest of
    /// the batch is not.
    pub fn handle_votes_persisted(&mut self) {
        self.locks_saved();
    }

    /// Makes a batch if one is due. Returns whether there was one.
    pub(super) fn pack_batch(&mut self, now: Now) -> bool {
        let (noted, taken) = self.store.unsaved_counts();
        self.persistence.record_changes(now.mono, noted, taken, &self.roster, self.join.cluster_ids());
        let has_voters = self.persistence.is_on() && self.cold_start.has_unsaved(&self.roster);
        self.persistence.await_votes(self.locking.locks.unsaved_votes().0 || has_voters);
        let due = self.persistence.deadline(taken) <= now.mono;
        if due {
            let batch = self.persist_own(now);
            self.output(Output::Persist(batch));
        }
        due
    }
}
