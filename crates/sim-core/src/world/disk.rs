//! A simulated disk. A batch takes some time, and is written completely or not at all. A batch that is being
//! written during a crash may be lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::Gossip;
use hearsay_proto::entry::Entry;
use hearsay_proto::member::{Generation, MemberId};
use hearsay_proto::rng::Rng;
use hearsay_proto::saved_rows::{Batch, Own, RowKey, Write};
use hearsay_proto::time::{Now, Second};

use super::World;
use super::event::SimEvent;

/// Rows that a start reads at a time.
const ROWS_PER_READ: usize = 256;
/// A batch that a full disk has rejected is tried again after this time.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The stored rows of a host, which survive its processes.
pub struct Disk {
    /// Shortest time for a batch. The longest is three times as much.
    pub latency: Duration,
    /// Whether batches fail. Votes are still saved, because the runtime reserves space for them.
    pub is_full: bool,
    own: Option<Own>,
    history: Vec<(MemberId, Second)>,
    /// The rows of all other kinds.
    others: BTreeMap<RowKey, Write>,
    entries: BTreeMap<u64, Arc<Entry>>,
    under_way: Option<Batch>,
    /// Identity of the folder, which a copy of it does not have.
    pub folder: u64,
    rng: Rng,
}

impl Disk {
    fn new(seed: u64, latency: Duration) -> Disk {
        Disk {
            latency,
            is_full: false,
            own: None,
            history: Vec::new(),
            others: BTreeMap::new(),
            entries: BTreeMap::new(),
            under_way: None,
            folder: seed,
            rng: Rng::from_number(seed),
        }
    }

    /// All stored entries, tombstones included.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.values()
    }

    /// All stored rows except the entries, the history and the member's own row.
    pub fn other_rows(&self) -> impl Iterator<Item = &Write> {
        self.others.values()
    }

    /// Generation of the last process that saved anything.
    pub fn generation(&self) -> Option<Generation> {
        self.own.as_ref().map(|own| own.generation)
    }

    fn apply(&mut self, writes: Vec<Write>) {
        for write in writes {
            match write {
                Write::Own(own) => self.own = Some(own),
                Write::History(table) => self.history = table,
                Write::Entry { key_hash, entry } => {
                    self.entries.insert(key_hash, entry);
                }
                Write::NoEntry { key_hash } => {
                    self.entries.remove(&key_hash);
                }
                row if row.is_removal() => drop(self.others.remove(&row.key())),
                row => drop(self.others.insert(row.key(), row)),
            }
        }
    }

    /// Records that the process has ended. A batch that was being written may be on the disk afterwards or
    /// not.
    pub(super) fn crash(&mut self) {
        if let Some(batch) = self.under_way.take()
            && !self.is_full
            && self.rng.chance(0.5)
        {
            self.apply(batch.writes);
        }
    }

    /// All rows, in the order in which a start reads them.
    fn rows(&self) -> Vec<Write> {
        let own = self.own.iter().cloned().map(Write::Own);
        let others = self.others.values().cloned();
        let entries =
            self.entries.iter().map(|(&key_hash, entry)| Write::Entry { key_hash, entry: entry.clone() });
        own.chain([Write::History(self.history.clone())]).chain(others).chain(entries).collect()
    }

    pub(super) fn restore(&self, gossip: &mut Gossip, now: Now) {
        gossip.enable_persistence(now);
        gossip.use_directory(self.folder);
        for rows in self.rows().chunks(ROWS_PER_READ) {
            gossip.restore(now, rows);
        }
    }
}

impl World {
    /// Gives each host an empty disk. To be called before the hosts start.
    pub fn add_disks(&mut self, latency: Duration) {
        let seed = self.seed;
        for (host, h) in self.hosts.iter_mut().enumerate() {
            h.disk = Some(Disk::new(seed ^ (host as u64) << 32 ^ 0x6469_736b, latency));
        }
    }

    /// Replaces the disk of a host by an empty one. Its process must be down.
    pub fn empty_disk(&mut self, host: usize, latency: Duration) {
        self.hosts[host].disk = Some(Disk::new(self.seed ^ (host as u64) << 32 ^ 0x656d_7074, latency));
    }

    /// Gives a host whose process is down a copy of what the disk of another one holds now.
    pub fn copy_disk(&mut self, from: usize, to: usize) {
        let writes = self.hosts[from].disk.iter().flat_map(Disk::rows).collect();
        if let Some(disk) = &mut self.hosts[to].disk {
            disk.apply(writes);
        }
    }

    /// Begins to write a batch.
    pub(super) fn save(&mut self, host: usize, batch: Batch) {
        let h = &mut self.hosts[host];
        let Some(disk) = h.disk.as_mut() else {
            self.checker.fail(format!("host {host} saves without a disk"));
            return;
        };
        if disk.under_way.is_some() {
            self.checker.fail(format!("host {host}: two batches under way"));
        }
        let saved = SimEvent::Saved { host: host as u32, runs: h.runs, seq: batch.seq };
        disk.under_way = Some(batch);
        let time = disk.latency + disk.rng.up_to(disk.latency * 2);
        self.queue.push(self.now + time, saved);
    }

    pub(super) fn saved(&mut self, host: usize, runs: u64, seq: u64) {
        let h = &mut self.hosts[host];
        if h.runs != runs || h.gossip.is_none() {
            return;
        }
        let Some(disk) = h.disk.as_mut() else { return };
        let Some(mut batch) = disk.under_way.take_if(|batch| batch.seq == seq) else { return };
        if !disk.is_full {
            disk.apply(batch.writes);
            return self.with(host, |g, _| g.handle_persisted(seq));
        }
        let mut votes: Vec<Write> = batch.writes.extract_if(.., |row| row.is_saved_with_votes()).collect();
        votes.extend(h.gossip.iter_mut().flat_map(Gossip::take_votes));
        disk.under_way = Some(batch);
        self.queue.push(self.now + RETRY_DELAY, SimEvent::Saved { host: host as u32, runs, seq });
        if !votes.is_empty() {
            disk.apply(votes);
            self.with(host, |g, _| g.handle_votes_persisted());
        }
    }

    /// Saves all changes of a member immediately, as the runtime does at the end of a leave. A full disk
    /// saves nothing.
    pub fn flush(&mut self, host: usize) {
        let now = self.clock(host);
        let h = &mut self.hosts[host];
        let (Some(gossip), Some(disk)) = (h.gossip.as_mut(), h.disk.as_mut()) else { return };
        while !disk.is_full
            && let Some(batch) = disk.under_way.take().or_else(|| gossip.persist_rest(now))
        {
            disk.apply(batch.writes);
            gossip.handle_persisted(batch.seq);
        }
    }

    /// Checks that a started process has all live entries of its disk, and a higher generation.
    pub(super) fn check_restored(&mut self, host: usize, gossip: &Gossip) {
        let now = self.clock(host);
        let Some(disk) = self.hosts[host].disk.as_ref() else { return };
        let lost = disk.entries().filter(|e| !e.tombstone && e.ttl_ms.is_none()).find(|e| {
            gossip.get(now, &e.key).is_none_or(|held| held.version != e.version || held.value != e.value)
        });
        let later = gossip.me().map(|me| me.profile.generation);
        let risen = disk.generation().is_none_or(|before| later.is_some_and(|later| later > before));
        if let Some(entry) = lost {
            let what = format!("host {host}: {:?} was on its disk and is lost", entry.version);
            self.checker.fail(what);
        }
        if !risen {
            self.checker.fail(format!("host {host}: its generation did not rise to {later:?}"));
        }
    }
}
