//! Decides what is saved to disk, and when. The runtime writes one batch at a time, and changes accumulate
//! meanwhile.
//!
//! A change waits up to [`BATCH_DELAY`] for others to share its batch, or not at all if a caller is waiting
//! for it to be saved. If the disk cannot keep up, each key is queued once and saved with its newest value.

mod coverage;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use self::coverage::CoverageSaver;
use crate::shared::config::Config;
use crate::shared::coverage::Coverage;
use crate::shared::history::Births;
use crate::shared::member::{Liveness, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::saved_rows::{Batch, Own, SavedPeer, Write};
use crate::time::{Mono, Now, Stamp};

/// How long changes accumulate before a batch is written, unless a caller is waiting for them.
pub const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Maximum entries per batch.
pub const ROWS_MAX: usize = 4_096;
/// Approximate maximum size of the entries in a batch. A single entry may exceed it.
pub const BYTES_MAX: usize = 1 << 20;
/// Delay before changes to the member list are saved.
const SAVE_MEMBERS_DELAY: Duration = Duration::from_secs(2);
/// How often to save when this member last synchronized with each peer. After a restart, these times show how
/// long the member was absent (`S7`). The interval is shorter if tombstones are kept for less than a few
/// hours.
const SAVE_SYNC_TIMES_INTERVAL: Duration = Duration::from_secs(600);

/// Stands for this member's own IP address in a peer's row, because the host may return at another one.
const OWN_HOST: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

fn saved_address(peer: SocketAddr, me: SocketAddr) -> SocketAddr {
    if peer.ip() == me.ip() { SocketAddr::new(OWN_HOST, peer.port()) } else { peer }
}

/// Whether a saved peer had the IP address of the member that saved it.
pub(crate) fn was_neighbor(peer: &SavedPeer) -> bool {
    peer.address.ip() == OWN_HOST
}

/// Where a member that now runs at `me` looks for a saved peer. The directory may have moved to another machine
/// without that peer, so this address proves nothing about the peer's process.
pub(crate) fn restored_address(saved: SocketAddr, me: SocketAddr) -> SocketAddr {
    if saved.ip() == OWN_HOST { SocketAddr::new(me.ip(), saved.port()) } else { saved }
}

/// Which version of a peer's member record is on disk.
struct PeerRow {
    id: MemberId,
    revision: u64,
    liveness: Liveness,
    /// Whether this process has seen the peer in its member table, as opposed to only loading the peer from
    /// disk.
    is_seen: bool,
}

/// Tracks which rows are on disk or being written. Inactive until [`Persistence::start`].
#[derive(Default)]
pub struct Persistence {
    on: bool,
    seq: u64,
    /// The batch being written: its sequence number, and the value of `saved` once it completes.
    in_flight: Option<(u64, u64)>,
    /// The number of entry changes that are on disk.
    saved: u64,
    /// A caller is waiting until this many entry changes are on disk.
    awaited: u64,
    /// Whether other members are waiting for this member's lock vote to be saved, so that the next batch must
    /// be written immediately.
    urgent: bool,
    /// When the oldest unsaved entry change was recorded.
    waiting_since: Option<Mono>,
    /// When the oldest unsaved member change was recorded.
    members_since: Option<Mono>,
    /// The member table's change counter when the peers were last added to a batch. If the counter has moved
    /// on, they need saving again.
    member_table_changes: Option<u64>,
    members: BTreeMap<Arc<str>, PeerRow>,
    /// Saved peers that the member table lacks, and that must be saved as left.
    unsaved_leaves: Vec<SavedPeer>,
    has_saved_own_leave: bool,
    /// The cluster IDs that are on disk or being written. A cluster has several if other clusters have merged
    /// into it.
    clusters: Vec<u64>,
    /// The births that are on disk or being written.
    births: Option<Births>,
    pub coverage: CoverageSaver,
    /// Identifies this machine. `None` if that is unknown.
    pub machine: Option<u64>,
    /// The IP addresses that this machine had when the process started.
    pub machine_ips: Vec<IpAddr>,
    started: Mono,
    forget_after: Duration,
    members_max: usize,
    history_every: Duration,
    history_at: Mono,
}

impl Persistence {
    /// Saves nothing until [`Persistence::start`] is called.
    pub fn new(now: Now, config: &Config) -> Persistence {
        Persistence {
            forget_after: config.forget_dead_after,
            members_max: config.limits.members_max,
            history_every: SAVE_SYNC_TIMES_INTERVAL.min(config.tombstone_lifetime / 16),
            history_at: now.mono,
            machine: config.host_hash,
            ..Persistence::default()
        }
    }

    /// Enables saving, and schedules the first batch, which saves this member's own name, ID and clock.
    pub fn start(&mut self, now: Now) {
        self.on = true;
        self.started = now.mono;
        self.waiting_since = Some(now.mono);
    }

    /// Whether saving is enabled.
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Registers a peer's row that was loaded from disk. Returns `false` if the member limit is reached.
    pub fn restore(&mut self, member: &SavedPeer) -> bool {
        if self.members.len() >= self.members_max && !self.members.contains_key(&member.name) {
            return false;
        }
        // Use revision 0, so that the row is rewritten once the peer appears in the member table.
        let saved = PeerRow { id: member.id, revision: 0, liveness: member.liveness, is_seen: false };
        self.members.insert(member.name.clone(), saved);
        true
    }

    /// Makes the next batch remove the restored peers from the disk.
    pub fn forget_unseen_peers(&mut self) {
        self.forget_after = Duration::ZERO;
    }

    /// Schedules saving that a restored peer has left, although the member table lacks it.
    pub fn record_left(&mut self, now: Mono, peer: SavedPeer) {
        self.unsaved_leaves.push(SavedPeer { liveness: Liveness::Left, ..peer });
        self.waiting_since.get_or_insert(now);
    }

    /// Whether the leave of this member, or one from [`Persistence::record_left`], is in no batch yet.
    pub fn has_unsaved_leaves(&self, member_table: &MemberTable) -> bool {
        !self.unsaved_leaves.is_empty() || self.has_unsaved_own_leave(member_table)
    }

    fn has_unsaved_own_leave(&self, member_table: &MemberTable) -> bool {
        !self.has_saved_own_leave && !member_table.is_live(member_table.my_id())
    }

    fn add_leaves(&mut self, member_table: &MemberTable, writes: &mut Vec<Write>) {
        if self.has_unsaved_own_leave(member_table) {
            self.has_saved_own_leave = true;
            writes.push(Write::Left(member_table.my_id()));
        }
        for peer in std::mem::take(&mut self.unsaved_leaves) {
            // The peer may have returned or expired in the meantime.
            if self.members.get(&peer.name).is_some_and(|row| !row.is_seen) {
                writes.push(Write::Member(peer));
            }
        }
    }

    /// Registers the cluster IDs that were loaded from disk.
    pub fn restore_clusters(&mut self, ids: &[u64]) {
        self.clusters = ids.to_vec();
    }

    /// Appends the row of the cluster IDs, if they have changed.
    pub fn save_clusters(&mut self, ids: &[u64], writes: &mut Vec<Write>) {
        if self.clusters != ids {
            self.clusters = ids.to_vec();
            writes.push(Write::Clusters(ids.to_vec()));
        }
        // Stop the timer for saving members. If only the cluster IDs had changed, a batch would otherwise
        // stay due until the member table changes.
        self.members_since = None;
    }

    /// Appends the row of the births, if they have changed. They matter only together with entries, so they
    /// need no batch of their own.
    pub fn save_births(&mut self, births: Births, writes: &mut Vec<Write>) {
        if births != Births::NONE && self.births.replace(births) != Some(births) {
            writes.push(Write::Births(births));
        }
    }

    /// Appends the rows of the coverage that are due.
    pub fn save_coverage(
        &mut self,
        now: Now,
        process: MemberId,
        coverage: &mut Coverage,
        has_all_entries: bool,
        writes: &mut Vec<Write>,
    ) {
        // The disk already has all entries that the restored coverage needs.
        let has_all_entries = has_all_entries || self.seq == 0;
        let expiry_step = (self.history_every.as_secs() as u32).max(1);
        self.coverage.save(now, process, coverage, has_all_entries, expiry_step, writes);
    }

    /// Records that a caller is waiting for the first `changes_made` entry changes to reach the disk.
    pub fn await_saved(&mut self, changes_made: u64) {
        self.awaited = self.awaited.max(changes_made);
    }

    /// Sets whether a lock vote is waiting to be saved, in which case the next batch is due immediately.
    pub fn await_votes(&mut self, wait: bool) {
        self.urgent = wait;
    }

    /// The number of entry changes that are on disk.
    pub fn saved(&self) -> u64 {
        self.saved
    }

    /// Starts the timers for the next batch if any entries or members are unsaved. `changes_made` counts all
    /// entry changes so far, and `taken` counts those that are already in a batch.
    pub fn record_changes(
        &mut self,
        now: Mono,
        changes_made: u64,
        taken: u64,
        member_table: &MemberTable,
        clusters: &[u64],
    ) {
        if !self.on {
            return;
        }
        if changes_made > taken {
            self.waiting_since.get_or_insert(now);
        }
        if self.member_table_changes != Some(member_table.changes()) || self.clusters != clusters {
            self.members_since.get_or_insert(now);
        }
    }

    /// When the next batch is due, as of the last [`Persistence::record_changes`].
    pub fn deadline(&self, taken: u64) -> Mono {
        if !self.on || self.in_flight.is_some() {
            return Mono::FAR;
        }
        if self.awaited > taken || self.urgent {
            return Mono(0);
        }
        let entries = self.waiting_since.map_or(Mono::FAR, |since| since + BATCH_DELAY);
        let members = self.members_since.map_or(Mono::FAR, |since| since + SAVE_MEMBERS_DELAY);
        let coverage = if self.waiting_since.is_none() { self.coverage.deadline() } else { Mono::FAR };
        entries.min(members).min(coverage).min(self.history_at + self.history_every)
    }

    /// Starts a batch with this member's own row. If the member table has changed or a periodic save is due,
    /// also adds the changed peers, and the row that `history` returns.
    pub fn begin_batch(
        &mut self,
        now: Now,
        member_table: &MemberTable,
        clock: Stamp,
        history: impl FnOnce() -> Write,
    ) -> Vec<Write> {
        let me = member_table.me();
        let own = Own {
            name: me.name().clone(),
            generation: me.profile.generation,
            id: me.id(),
            incarnation: me.incarnation,
            clock,
            seen: now.wall,
        };
        let mut writes = vec![Write::Own(own)];
        if self.member_table_changes != Some(member_table.changes())
            || self.history_at + self.history_every <= now.mono
        {
            self.member_table_changes = Some(member_table.changes());
            self.members_since = None;
            self.history_at = now.mono;
            writes.push(history());
            self.coverage.refresh(now.mono);
            self.add_changed_members(now.mono, member_table, &mut writes);
        }
        self.add_leaves(member_table, &mut writes);
        writes
    }

    /// Appends the disk writes that save the peers that have changed, and remove the peers that the member
    /// table has forgotten.
    fn add_changed_members(&mut self, now: Mono, member_table: &MemberTable, writes: &mut Vec<Write>) {
        let me = member_table.my_id();
        for member in member_table.iter().filter(|m| m.id() != me) {
            let profile = &member.profile;
            // A suspicion is too brief to be worth a write.
            let liveness = if member.liveness.is_live() { Liveness::Alive } else { member.liveness };
            let saved = PeerRow { id: profile.id, revision: profile.revision, liveness, is_seen: true };
            let known = self.members.get(&profile.name);
            if known.is_some_and(|k| {
                k.is_seen && (k.id, k.revision, k.liveness) == (saved.id, saved.revision, liveness)
            }) {
                continue;
            }
            self.members.insert(profile.name.clone(), saved);
            writes.push(Write::Member(SavedPeer {
                name: profile.name.clone(),
                generation: profile.generation,
                id: profile.id,
                incarnation: member.incarnation,
                liveness: member.liveness,
                address: saved_address(profile.address, member_table.me().address()),
            }));
        }
        // A saved peer that this process has never seen stays on disk for as long as a dead member would be
        // remembered.
        let keeps_unseen = now < self.started + self.forget_after;
        self.members.retain(|name, saved| {
            let keep = if saved.is_seen {
                member_table.by_name(name).is_some_and(|member| member.id() != me)
            } else {
                keeps_unseen
            };
            if !keep {
                writes.push(Write::NoMember(name.clone()));
            }
            keep
        });
    }

    /// Completes a batch for the runtime to write. `changes_made` counts all entry changes, and `taken` those
    /// in this batch or earlier ones.
    pub fn finish_batch(&mut self, writes: Vec<Write>, changes_made: u64, taken: u64) -> Batch {
        self.seq += 1;
        self.in_flight = Some((self.seq, taken));
        if changes_made == taken {
            self.waiting_since = None;
        }
        Batch { seq: self.seq, writes, discarded: Vec::new() }
    }

    /// Records that the batch `seq` is durable, even across a power loss. Returns `false` if that batch is
    /// not being written.
    pub fn handle_persisted(&mut self, seq: u64) -> bool {
        let Some((_, taken)) = self.in_flight.take_if(|(in_flight, _)| *in_flight == seq) else {
            return false;
        };
        self.saved = self.saved.max(taken);
        true
    }
}
