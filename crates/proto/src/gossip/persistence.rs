//! Produces the batches that the host saves to disk, and restores saved state at startup.

use std::net::IpAddr;

use super::Gossip;
use super::outbound::ReadyOutput;
use super::placement::has_host_hash;
use crate::shared::config::RepairRule;
use crate::shared::history::Birth;
use crate::shared::member::{HAS_STORAGE, MemberId};
use crate::shared::output::Output;
use crate::shared::record::{EntryHash, RecordHasher};
use crate::shared::saved_rows::{Batch, SavedPeer, VoterList, VoterNotes, Write};
use crate::state::persistence;
use crate::state::store::PREFETCHED_ENTRIES;
use crate::time::{Now, Stamp};

/// A member that has restored at least this many entries from disk skips the full state download when it
/// joins, and lets anti-entropy fetch the differences (`J1`). With fewer entries, the full download is faster
/// and costs little.
const ENTRIES_TO_SKIP_PULL: usize = 1_024;

/// Rows read from disk, with precomputed hashes of their entries. This lets another thread do the hashing
/// before [`Gossip::restore_hashed`] is called.
pub struct HashedRows(Vec<(Write, Option<EntryHash>)>);

impl HashedRows {
    /// Hashes the entries in `rows`. `hasher` must be [`Gossip::hasher`].
    pub fn new(hasher: &RecordHasher, rows: &[Write]) -> HashedRows {
        let hash = |row: &Write| match row {
            Write::Entry { entry, .. } => Some(hasher.entry(entry)),
            _ => None,
        };
        HashedRows(rows.iter().map(|row| (row.clone(), hash(row))).collect())
    }
}

impl Gossip {
    /// Makes this member emit its changes as [`crate::Output::Persist`]. Call it before any other input or
    /// command, and then pass the saved rows to [`Gossip::restore`].
    pub fn enable_persistence(&mut self, now: Now) {
        self.store.track_unsaved();
        self.persistence.start(now);
        self.add_capabilities(HAS_STORAGE);
    }

    /// Identifies the machine on a system without [`crate::Config::host_hash`]. Call it before [`Gossip::restore`].
    pub fn use_fallback_machine_id(&mut self, id: u64) {
        self.persistence.machine.get_or_insert(id);
    }

    /// Tells a container from its host, whose ports it does not see. Call it before [`Gossip::restore`].
    pub fn use_network_namespace(&mut self, id: u64) {
        self.persistence.machine = self.persistence.machine.map(|machine| machine ^ id);
    }

    /// Reports the IP addresses of this machine's interfaces. Call it before [`Gossip::restore`].
    pub fn use_machine_ips(&mut self, ips: Vec<IpAddr>) {
        self.persistence.machine_ips = ips;
    }

    /// Announces how many entries [`Gossip::restore`] will load, which makes loading them faster.
    pub fn reserve_entries(&mut self, entries: usize) {
        self.store.reserve(entries);
    }

    /// Loads rows read from disk, without emitting events. Call it any number of times before
    /// [`Gossip::join`], with its own row and the history first, and otherwise in any order. The saved generation is
    /// not restored here: pass it in [`crate::Identity`].
    pub fn restore(&mut self, now: Now, rows: &[Write]) {
        self.restore_hashed(now, &HashedRows::new(self.hasher(), rows));
    }

    /// The hasher for this cluster's records.
    pub fn hasher(&self) -> &RecordHasher {
        self.member_table.hasher()
    }

    /// Like [`Gossip::restore`], with precomputed hashes.
    pub fn restore_hashed(&mut self, now: Now, rows: &HashedRows) {
        for rows in rows.0.chunks(PREFETCHED_ENTRIES) {
            rows.iter().flat_map(|(_, hash)| hash).for_each(|hash| self.store.prefetch(hash.key_hash));
            rows.iter().for_each(|(row, hash)| self.restore_row(now, row, hash.as_ref()));
        }
        if self.health.capacity.lacks_entries()
            && !self.config.anti_entropy.experiment_disables(RepairRule::CompleteRestore)
        {
            self.store.coverage.clear(now.wall.second());
        }
        // A download would make the member ready before its peers have seen the values that they have deleted.
        let entries_min = if self.long_absence.was_down_long { 1 } else { ENTRIES_TO_SKIP_PULL };
        self.join.set_restored_entries(self.store.rows() >= entries_min);
    }

    fn restore_row(&mut self, now: Now, row: &Write, hash: Option<&EntryHash>) {
        // A directory of an earlier release has no births, but its saved voters date its history.
        if let Write::Voters(VoterList { group: group @ 1.., .. }) = row {
            self.store.ranking.continue_from(Birth::of_group(*group));
        }
        match row {
            Write::Own(own) => {
                self.store.clock.adopt(own.clock);
                self.persistence.coverage.restore(now, row, &mut self.store.coverage);
                self.long_absence.was_down_long = self.long_absence.is_old(now, Stamp::at(own.seen));
                self.long_absence.exchange.poll_soon(now.mono);
                self.locking.previous_instance = Some(own.id);
                self.forming.restore(now.mono, row);
            }
            Write::Member(peer) => self.restore_peer(now, peer),
            Write::VoterNotes(notes) => self.restore_voter_notes(now, notes.clone()),
            Write::Clusters(ids) => {
                self.persistence.restore_clusters(ids);
                self.forming.restore(now.mono, row);
                ids.iter().for_each(|id| self.join.restore_cluster(*id));
            }
            Write::Vote { directory, saved } => {
                self.restore_vote(*directory, saved);
                self.forming.restore(now.mono, row);
            }
            Write::Voters(_) | Write::FormerIds(_) | Write::Survivor(_) => {
                self.forming.restore(now.mono, row)
            }
            Write::Left(id) => {
                if self.locking.previous_instance == Some(*id) {
                    self.health.missing.restore_own_leave();
                }
            }
            Write::History(table) => self.long_absence.restore(table, &self.member_table),
            Write::Births(births) => self.store.ranking.restore(*births),
            Write::Coverage(_) | Write::CoveragePart { .. } => {
                self.persistence.coverage.restore(now, row, &mut self.store.coverage)
            }
            Write::Entry { key_hash, entry } => {
                self.long_absence.handle_accepted(entry.version.stamp);
                let fits = hash.is_some_and(|hash| self.store.restore(now, *key_hash, entry, hash));
                if !fits {
                    self.health.capacity.count_refused();
                }
            }
            Write::NoMember(_)
            | Write::NoEntry { .. }
            | Write::NoVote { .. }
            | Write::NoSurvivor(_)
            | Write::NoCoveragePart(_) => {}
        }
    }

    fn restore_peer(&mut self, now: Now, peer: &SavedPeer) {
        if !self.persistence.restore(peer) {
            return;
        }
        let name = self.member_table.hasher().key_hash(peer.name.as_bytes());
        let address = persistence::restored_address(peer.address, self.member_table.me().address());
        self.join.remember(address, peer.id, name, &mut self.rng);
        self.health.missing.restore(now.mono, peer);
        if persistence::was_neighbor(peer) && self.ran_on_this_machine(peer.id) {
            self.forming.restore_peer(&SavedPeer { address, ..peer.clone() }, address);
        } else {
            self.forming.restore_peer(peer, address);
        }
    }

    /// Whether a saved neighbor ran on this machine, as far as that shows without [`VoterNotes`].
    fn ran_on_this_machine(&self, neighbor: MemberId) -> bool {
        let has_same_machine = match self.config.host_hash {
            Some(host) => has_host_hash(neighbor, host),
            None => self.persistence.machine.is_some(),
        };
        has_same_machine || self.member_table.me().address().ip().is_loopback()
    }

    /// A voter that ran on this machine follows it to a new IP address, if the machine has lost the old one. Any other
    /// voter keeps its address, because it may still be running there.
    fn restore_voter_notes(&mut self, now: Now, mut notes: Box<VoterNotes>) {
        for note in &mut notes.voters {
            if note.machine.is_some()
                && note.machine == self.persistence.machine
                && let Some(record) = &mut note.record
                && !self.persistence.machine_ips.contains(&record.address.ip())
            {
                record.address.set_ip(self.member_table.me().address().ip());
            }
        }
        self.forming.restore(now.mono, &Write::VoterNotes(notes));
    }

    fn append_voter_notes(&mut self, writes: &mut Vec<Write>) {
        self.forming.save_voter_notes(
            &self.member_table,
            &self.locking.locks,
            self.persistence.machine,
            writes,
        );
    }

    /// Whether the next start could wait for the wrong voters, unless a batch is saved first.
    fn has_unsaved_voters(&self) -> bool {
        self.forming.cold_start().has_unsaved(&self.member_table) || self.forming.has_unsaved_voter_notes()
    }

    /// Requests that all writes so far be saved immediately. They are durable once [`Gossip::persisted`]
    /// reaches the returned number.
    pub fn flush(&mut self) -> u64 {
        let (recorded, _) = self.store.unsaved_counts();
        self.persistence.await_saved(recorded);
        recorded
    }

    /// The number of entry changes that are durable; see [`Gossip::flush`].
    pub fn persisted(&self) -> u64 {
        self.persistence.saved()
    }

    /// Records that the batch `seq` is durable, so it would survive a power loss.
    pub fn handle_persisted(&mut self, seq: u64) {
        if self.persistence.handle_persisted(seq) {
            self.mark_votes_saved();
        }
    }

    /// Builds a batch to save to disk, with this member's identity and all unsaved changes that fit. At
    /// startup, the host must save one such batch before any peer learns of this process, and then call
    /// [`Gossip::handle_persisted`].
    pub fn persist_own(&mut self, now: Now) -> Batch {
        // A copy may belong to a test system, so only its seeds may lead it to a cluster.
        if self.locking.is_new_copy() {
            self.join.seeds_mut().forget_saved_peers();
            self.persistence.forget_unseen_peers();
        }
        let history =
            || Write::History(self.long_absence.summary(now, &self.member_table).table.into_iter().collect());
        // Save the timestamp of the newest write instead of the wall clock, which may be wrong.
        let mut writes =
            self.persistence.begin_batch(now, &self.member_table, self.store.clock.newest(), history);
        self.persistence.save_clusters(self.forming.ids_to_save(self.join.cluster_ids()), &mut writes);
        self.persistence.save_births(self.store.ranking.births(), &mut writes);
        self.append_unsaved_votes(&mut writes);
        self.forming.save(&self.member_table, &mut writes);
        self.append_voter_notes(&mut writes);
        self.store.take_unsaved(&mut writes, persistence::ROWS_MAX, persistence::BYTES_MAX);
        let (recorded, taken) = self.store.unsaved_counts();
        let (me, coverage) = (self.member_table.my_id(), &mut self.store.coverage);
        self.persistence.save_coverage(now, me, coverage, recorded == taken, &mut writes);
        Batch {
            discarded: self.store.take_discarded(),
            ..self.persistence.finish_batch(writes, recorded, taken)
        }
    }

    /// Returns the next batch of unsaved changes during shutdown, or `None` if all are saved. Call
    /// [`Gossip::handle_persisted`] for each batch before requesting the next.
    pub fn persist_rest(&mut self, now: Now) -> Option<Batch> {
        let waiting =
            self.ready.iter().position(|ready| matches!(ready, ReadyOutput::Other(Output::Persist(_))));
        if let Some(ReadyOutput::Other(Output::Persist(batch))) = waiting.and_then(|at| self.ready.remove(at))
        {
            return Some(batch);
        }
        let (recorded, taken) = self.store.unsaved_counts();
        let has_unsaved = self.persistence.coverage.stop(now, &mut self.store.coverage)
            || recorded > taken
            || self.persistence.has_unsaved_leaves(&self.member_table)
            || self.has_unsaved_voters();
        (self.persistence.is_on() && has_unsaved).then(|| self.persist_own(now))
    }

    /// Returns a page of the unsaved changes, skipping the first `from`, so that a host with a full disk can
    /// save them early. They still appear in later batches. Empty after the last page.
    pub fn peek_unsaved(&self, from: usize) -> Vec<Write> {
        self.store.peek_unsaved(from, persistence::ROWS_MAX, persistence::BYTES_MAX)
    }

    /// Takes the lock votes that have changed since the last batch, so that a host that cannot save the whole
    /// batch can still save the votes. The host must write them after the votes in that batch. It writes them
    /// either together with the batch, or before it calls [`Gossip::handle_votes_persisted`].
    pub fn take_votes(&mut self) -> Vec<Write> {
        let mut writes = Vec::new();
        self.append_unsaved_votes(&mut writes);
        // Include the voter list. Otherwise a full disk would keep an outdated list after this member voted
        // for a new one.
        self.forming.save(&self.member_table, &mut writes);
        writes
    }

    /// Records that the lock votes are on disk, although the rest of the pending batch is not. This covers
    /// the votes in that batch and those returned by [`Gossip::take_votes`].
    pub fn handle_votes_persisted(&mut self) {
        self.mark_votes_saved();
    }

    /// Queues a batch of changes for the host to save to disk, if one is due. Returns whether it did.
    pub(super) fn queue_storage_batch(&mut self, now: Now) -> bool {
        let (recorded, taken) = self.store.unsaved_counts();
        let clusters = self.forming.ids_to_save(self.join.cluster_ids());
        self.persistence.record_changes(now.mono, recorded, taken, &self.member_table, clusters);
        self.persistence.coverage.track(now.mono, &mut self.store.coverage);
        let has_voters = self.persistence.is_on() && self.has_unsaved_voters();
        self.persistence.await_votes(self.locking.locks.unsaved_votes().0 || has_voters);
        let due = self.persistence.deadline(taken) <= now.mono;
        if due {
            let batch = self.persist_own(now);
            self.output(Output::Persist(batch));
        }
        due
    }
}
