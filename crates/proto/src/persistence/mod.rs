//! Decides what is saved on disk, and when. The host writes one batch at a time; changes are gathered meanwhile.
//!
//! A write waits at most [`BATCH_DELAY`] for others to share its batch, and not at all while a caller waits for it to be saved. If the
//! disk is slower than the writes, each key waits once and is saved with its newest value.

pub mod rows;
pub(crate) mod votes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use self::rows::{Acquaintance, Batch, Own, Write};
use crate::config::Config;
use crate::member::{Generation, Incarnation, Liveness, MemberId};
use crate::roster::Roster;
use crate::time::{Mono, Now, Second, Stamp};

/// How long writes are gathered when nobody waits for them to be saved.
pub const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Most entries in a batch.
pub const ROWS_MAX: usize = 4_096;
/// Most bytes of entries in a batch, approximately. A single entry may be longer.
pub const BYTES_MAX: usize = 1 << 20;
/// Changes of members are saved after this time.
const SAVE_MEMBERS_DELAY: Duration = Duration::from_secs(2);
/// The times at which other members were last synchronised are saved this often, and more often if tombstones live for less than a few
/// hours. After a restart a member learns from them how long it was away (`S7`).
const HISTORY_INTERVAL: Duration = Duration::from_secs(600);

/// Name of the row that holds an identity of the cluster.
fn cluster_row(id: u64) -> Arc<str> {
    format!("\u{1}{id:016x}").into()
}

/// The row of another member that is on disk.
struct SavedMember {
    id: MemberId,
    revision: u64,
    /// Whether this run has met the member, and has not only read its row.
    met: bool,
}

/// Knows which rows are on disk or being written. Does nothing before [`Persistence::start`].
#[derive(Default)]
pub struct Persistence {
    on: bool,
    seq: u64,
    /// The number of the batch that is being written, and how many changes of entries are on disk once it is.
    under_way: Option<(u64, u64)>,
    /// How many changes of entries are on disk.
    saved: u64,
    /// A caller waits until this many changes of entries are on disk.
    awaited: u64,
    /// A vote waits to be saved, and others wait for it.
    urgent: bool,
    /// Since when changes of entries wait to be saved.
    waiting_since: Option<Mono>,
    /// Since when changes of members wait to be saved.
    members_since: Option<Mono>,
    /// The state of the roster ([`Roster::changes`]) that is on disk or being written.
    roster_changes: Option<u64>,
    members: BTreeMap<Arc<str>, SavedMember>,
    /// Identities of the cluster that are on disk or being written.
    clusters: Vec<u64>,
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
            history_every: HISTORY_INTERVAL.min(config.tombstone_lifetime / 16),
            history_at: now.mono,
            ..Persistence::default()
        }
    }

    /// Starts to save. The first batch comes soon, with the row of this member.
    pub fn start(&mut self, now: Now) {
        self.on = true;
        self.started = now.mono;
        self.waiting_since = Some(now.mono);
    }

    /// Whether this member saves anything.
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Records that the disk has a row of this member. Returns false if there are too many.
    pub fn restore(&mut self, member: &Acquaintance) -> bool {
        if self.members.len() >= self.members_max && !self.members.contains_key(&member.name) {
            return false;
        }
        // Revision 0, so that the row is written again when the member is met.
        let saved = SavedMember { id: member.id, revision: 0, met: false };
        self.members.insert(member.name.clone(), saved);
        true
    }

    /// The identity of the cluster that this row holds, or None if it is the row of a member. Identities are saved as members with names
    /// that no member may have, so that older versions can read the file.
    pub fn restore_cluster(&mut self, row: &Acquaintance) -> Option<u64> {
        let id = row.id.0;
        if *row.name != *cluster_row(id) {
            return None;
        }
        if !self.clusters.contains(&id) {
            self.clusters.push(id);
            self.clusters.sort_unstable();
        }
        Some(id)
    }

    /// Adds the rows by which the identities on disk become `ids`.
    pub fn save_clusters(&mut self, ids: &[u64], own: SocketAddr, writes: &mut Vec<Write>) {
        let gone = self.clusters.iter().filter(|id| !ids.contains(id));
        writes.extend(gone.map(|&id| Write::NoMember(cluster_row(id))));
        let new = ids.iter().filter(|id| !self.clusters.contains(id));
        writes.extend(new.map(|&id| {
            Write::Member(Acquaintance {
                name: cluster_row(id),
                generation: Generation(0),
                id: MemberId(id),
                incarnation: Incarnation(0),
                liveness: Liveness::Left,
                // Older versions take the row for that of a member. With their own address in it they look for nobody.
                address: own,
            })
        }));
        self.clusters = ids.to_vec();
        // Otherwise a change of identities alone would keep a batch due until the roster changes.
        self.members_since = None;
    }

    /// Records that a caller waits until the first `changes_made` changes of entries are on disk.
    pub fn await_saved(&mut self, changes_made: u64) {
        self.awaited = self.awaited.max(changes_made);
    }

    /// Records whether a vote waits to be saved.
    pub fn await_votes(&mut self, wait: bool) {
        self.urgent = wait;
    }

    /// How many changes of entries are on disk.
    pub fn saved(&self) -> u64 {
        self.saved
    }

    /// Records whether anything waits to be saved. Of `changes_made` changes of entries, `taken` are in a batch already.
    pub fn record_changes(
        &mut self,
        now: Mono,
        changes_made: u64,
        taken: u64,
        roster: &Roster,
        clusters: &[u64],
    ) {
        if !self.on {
            return;
        }
        if changes_made > taken {
            self.waiting_since.get_or_insert(now);
        }
        if self.roster_changes != Some(roster.changes()) || self.clusters != clusters {
            self.members_since.get_or_insert(now);
        }
    }

    /// When the next batch is due, as of the last [`Persistence::record_changes`].
    pub fn deadline(&self, taken: u64) -> Mono {
        if !self.on || self.under_way.is_some() {
            return Mono::FAR;
        }
        if self.awaited > taken || self.urgent {
            return Mono(0);
        }
        let entries = self.waiting_since.map_or(Mono::FAR, |since| since + BATCH_DELAY);
        let members = self.members_since.map_or(Mono::FAR, |since| since + SAVE_MEMBERS_DELAY);
        entries.min(members).min(self.history_at + self.history_every)
    }

    /// Begins a batch with the row of this member and, if it is time, the changed rows of others and the times at which they were last
    /// synchronised.
    pub fn begin_batch(
        &mut self,
        now: Now,
        roster: &Roster,
        clock: Stamp,
        history: impl FnOnce() -> Vec<(MemberId, Second)>,
    ) -> Vec<Write> {
        let me = roster.me();
        let own = Own {
            name: me.name().clone(),
            generation: me.profile.generation,
            id: me.id(),
            incarnation: me.incarnation,
            clock,
            seen: now.wall,
        };
        let mut writes = vec![Write::Own(own)];
        if self.roster_changes != Some(roster.changes()) || self.history_at + self.history_every <= now.mono {
            self.roster_changes = Some(roster.changes());
            self.members_since = None;
            self.history_at = now.mono;
            writes.push(Write::History(history()));
            self.add_changed_members(now.mono, roster, &mut writes);
        }
        writes
    }

    /// Adds the rows of members that have changed, and removes those of members that are no longer remembered.
    fn add_changed_members(&mut self, now: Mono, roster: &Roster, writes: &mut Vec<Write>) {
        let me = roster.my_id();
        for member in roster.iter().filter(|m| m.id() != me) {
            let profile = &member.profile;
            let saved = SavedMember { id: profile.id, revision: profile.revision, met: true };
            let known = self.members.get(&profile.name);
            if known.is_some_and(|k| k.met && (k.id, k.revision) == (saved.id, saved.revision)) {
                continue;
            }
            self.members.insert(profile.name.clone(), saved);
            writes.push(Write::Member(Acquaintance {
                name: profile.name.clone(),
                generation: profile.generation,
                id: profile.id,
                incarnation: member.incarnation,
                liveness: member.liveness,
                address: profile.address,
            }));
        }
        // The row of a member that this run has not met is kept for as long as a dead member is remembered.
        let patient = now < self.started + self.forget_after;
        self.members.retain(|name, saved| {
            let keep = if saved.met {
                roster.by_name(name).is_some_and(|member| member.id() != me)
            } else {
                patient
            };
            if !keep {
                writes.push(Write::NoMember(name.clone()));
            }
            keep
        });
    }

    /// Completes a batch, which the host then writes. `changes_made` changes of entries were made so far, and the first `taken` of them are in
    /// this batch or earlier ones.
    pub fn finish_batch(&mut self, writes: Vec<Write>, changes_made: u64, taken: u64) -> Batch {
        self.seq += 1;
        self.under_way = Some((self.seq, taken));
        if changes_made == taken {
            self.waiting_since = None;
        }
        Batch { seq: self.seq, writes }
    }

    /// Records that the batch `seq` is on disk and would survive a loss of power. Returns false if no such batch is being written.
    pub fn handle_persisted(&mut self, seq: u64) -> bool {
        let Some((_, taken)) = self.under_way.take_if(|(under_way, _)| *under_way == seq) else {
            return false;
        };
        self.saved = self.saved.max(taken);
        true
    }
}
