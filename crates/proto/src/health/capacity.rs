//! Tracks the replicated entries that a full store rejects. Decides when anti-entropy pauses, and which
//! writers must be notified that the store is full (STORE_FULL).

use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;

use super::heal::Heal;
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::tables::Recent;
use crate::time::{Mono, Now, Second};

/// Maximum number of members in each table of [`Capacity`]. A full table evicts its oldest member.
const MEMBERS_MAX: usize = 256;
/// Minimum interval between two STORE_FULL notices to one writer.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a peer counts as full after its last STORE_FULL notice. This is long enough to tolerate one lost
/// notice.
const NOTICE_TTL: Duration = Duration::from_secs(15);
/// How long a writer keeps getting STORE_FULL notices after its last rejected entry, unless the store has
/// space again.
const REJECTED_WRITER_TTL: Duration = Duration::from_secs(24 * 3600);
/// While its store is full, a member waits this long between anti-entropy sessions, because each session
/// would fetch the rejected entries again. The wait doubles up to [`REPAIR_PAUSE_MAX`].
const REPAIR_PAUSE: Backoff = Backoff::new(Duration::from_secs(5), REPAIR_PAUSE_MAX);
const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the store is still reported as full after a pause of anti-entropy has ended. This gives the next
/// session time to find out whether entries still do not fit.
const FULL_REPORT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// After the store has rejected this many entries, running anti-entropy sessions stop fetching missing keys.
/// Fewer rejections may only mean that a few values are too large.
const REJECTED_ENTRIES_MAX: usize = 512;

/// A pause of anti-entropy, caused by a full store.
#[derive(Clone, Copy)]
struct RepairPause {
    /// When the store last rejected an entry that anti-entropy had fetched.
    since: Mono,
    length: Duration,
    /// The store counts as full until its size drops below this many bytes. A full store briefly accepts
    /// entries after any overwrite, which must not end the pause.
    free_below: usize,
    /// Number of entries that were rejected during this pause.
    refused: usize,
    /// The member that sent the last rejected entry.
    peer: MemberId,
}

/// How full the store is.
#[derive(Clone, Copy)]
pub struct StoreLevel {
    /// The size of all keys and values.
    pub bytes: usize,
    pub is_full: bool,
}

impl RepairPause {
    fn is_still_full(&self, store: StoreLevel) -> bool {
        store.is_full || store.bytes >= self.free_below
    }
}

/// Tracks the entries that a full store rejects, on this member and on its peers.
pub struct Capacity {
    /// Members whose entries this member has rejected.
    refused_writers: Recent<MemberId>,
    /// The writers that were sent STORE_FULL within the last [`NOTICE_INTERVAL`].
    notified: Recent<MemberId>,
    /// Peers that reject this member's entries because their stores are full.
    full_members: Recent<MemberId>,
    /// The number of replicated or restored entries that were rejected since the store became full.
    entries_refused: u64,
    pause: Option<RepairPause>,
    /// When an entry was last rejected because of this member's limits, until the member has caught up.
    missed_at: Option<(Mono, Second)>,
    is_memory_exhausted: bool,
    /// The store size at which a value of the maximum size does not fit.
    limit_bytes: usize,
}

impl Capacity {
    pub(super) fn new(config: &Config) -> Capacity {
        Capacity {
            refused_writers: Recent::new(MEMBERS_MAX, REJECTED_WRITER_TTL),
            notified: Recent::new(MEMBERS_MAX, NOTICE_INTERVAL),
            full_members: Recent::new(MEMBERS_MAX, NOTICE_TTL),
            entries_refused: 0,
            pause: None,
            missed_at: None,
            is_memory_exhausted: false,
            limit_bytes: config.limits.store_bytes_max.saturating_sub(config.limits.value_bytes_max),
        }
    }

    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.is_memory_exhausted = is_exhausted;
    }

    /// The latest pause of anti-entropy, or `None` if a partition has healed since. After a partition, this
    /// member must run anti-entropy to fetch the deletes that it missed.
    fn last_pause(&self, heal: &Heal) -> Option<RepairPause> {
        self.pause.filter(|pause| !heal.has_returned_since(pause.since))
    }

    /// Whether anti-entropy for entries is paused because the store is full. The pause is always temporary:
    /// this member still needs the deletes and overwrites of its keys, which may free space.
    pub fn is_repair_paused(&self, now: Mono, store: StoreLevel, heal: &Heal) -> bool {
        self.last_pause(heal)
            .is_some_and(|pause| pause.is_still_full(store) && now < pause.since + pause.length)
    }

    /// Whether anti-entropy must skip the keys that this member lacks, because the store has rejected too
    /// many entries.
    pub fn skips_missing(&self, now: Mono, store: StoreLevel, heal: &Heal) -> bool {
        self.pause.is_some_and(|pause| pause.refused >= REJECTED_ENTRIES_MAX)
            && self.is_repair_paused(now, store, heal)
    }

    /// Whether anti-entropy recently found entries that still do not fit in the store.
    pub fn has_missing_entries(&self, now: Mono, store: StoreLevel) -> bool {
        self.pause.is_some_and(|pause| {
            pause.is_still_full(store) && now < pause.since + pause.length + FULL_REPORT_GRACE_PERIOD
        })
    }

    /// Begins or extends a pause of anti-entropy, because an entry fetched from `peer` did not fit in the
    /// store.
    pub fn pause_repair(&mut self, now: Mono, peer: MemberId, store: StoreLevel, heal: &Heal) {
        let (length, refused) = match self.last_pause(heal).map(|pause| (now.since(pause.since), pause)) {
            Some((elapsed, last)) if elapsed < last.length => (last.length, last.refused.saturating_add(1)),
            Some((elapsed, last)) if elapsed < last.length + REPAIR_PAUSE_MAX => {
                (REPAIR_PAUSE.next(last.length), 1)
            }
            _ => (REPAIR_PAUSE.first(), 1),
        };
        let is_at_limit = store.bytes >= self.limit_bytes && !self.is_memory_exhausted;
        let free_below = if is_at_limit { store.bytes - store.bytes / 64 } else { usize::MAX };
        self.pause = Some(RepairPause { since: now, length, free_below, refused, peer });
    }

    /// Resumes anti-entropy if it was paused because an entry from `peer` did not fit. Call it once this
    /// member has all entries of that peer.
    pub fn end_pause(&mut self, peer: MemberId) {
        self.pause.take_if(|pause| pause.peer == peer);
    }

    /// Whether this member lacks entries that exceeded its limits, so that new members must not rely on its state.
    pub fn lacks_entries(&self) -> bool {
        self.missed_at.is_some()
    }

    pub fn record_missing_entry(&mut self, now: Now) {
        self.missed_at = Some((now.mono, now.wall.second()));
    }

    /// Records that this member's entries equal a peer's as of the second `settled`. A peer that is not complete
    /// may lack the same entries, so its match counts only if anti-entropy has long found none that does not fit.
    pub fn record_match(&mut self, now: Now, settled: Second, is_peer_complete: bool) {
        self.missed_at.take_if(|(at, second)| {
            is_peer_complete && settled > *second || *at + REPAIR_PAUSE_MAX * 2 <= now.mono
        });
    }

    pub fn entries_refused(&self) -> u64 {
        self.entries_refused
    }

    /// Counts an entry that did not fit in the store.
    pub fn count_refused(&mut self) {
        self.entries_refused += 1;
        // An entry from disk is older than any snapshot.
        self.missed_at.get_or_insert((Mono(0), Second(0)));
    }

    /// Counts a replicated entry that did not fit in the store. Returns whether its writer must be sent
    /// STORE_FULL.
    pub fn record_refused(&mut self, now: Mono, writer: MemberId, member_table: &MemberTable) -> bool {
        self.count_refused();
        if !member_table.is_live(writer) {
            return false;
        }
        self.refused_writers.insert(now, writer, ());
        self.notified.insert_new(now, writer)
    }

    /// Returns the writers of rejected entries that must be sent STORE_FULL again.
    pub fn take_due_notices(&mut self, now: Mono, member_table: &MemberTable) -> Vec<MemberId> {
        let writers = self.refused_writers.iter(now).map(|(id, ())| *id);
        writers.filter(|id| member_table.is_live(*id) && self.notified.insert_new(now, *id)).collect()
    }

    /// Resets the count of rejected entries and stops notifying their writers.
    pub fn clear_rejections(&mut self) {
        self.entries_refused = 0;
        self.refused_writers = Recent::new(MEMBERS_MAX, REJECTED_WRITER_TTL);
    }

    /// Records that the peer `from` rejects this member's entries because its store is full.
    pub fn record_full_member(&mut self, now: Mono, from: MemberId) {
        self.full_members.insert(now, from, ());
    }

    /// The names of the live members that reject this member's entries because their store is full.
    pub fn full_members(&self, now: Mono, member_table: &MemberTable) -> Vec<Arc<str>> {
        let ids = self.full_members.iter(now).map(|(id, ())| *id).filter(|id| member_table.is_live(*id));
        ids.filter_map(|id| member_table.profile(id)).map(|profile| profile.name.clone()).collect()
    }
}
