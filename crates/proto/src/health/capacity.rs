//! Tracks the replicated entries that a full store rejects: when anti-entropy pauses, and which writers must
//! be sent STORE_FULL.

use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;

use super::heal::Heal;
use crate::config::Config;
use crate::member::MemberId;
use crate::roster::Roster;
use crate::tables::Recent;
use crate::time::Mono;

/// Maximum members in each table. A full table evicts its oldest member.
const MEMBERS_MAX: usize = 256;
/// Minimum interval between two STORE_FULL notices to one writer.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a received notice stays valid. It outlasts the loss of the next notice.
const NOTICE_TTL: Duration = Duration::from_secs(15);
/// How long notices to a writer continue after its last rejected entry, unless the store has space again.
const WRITER_TTL: Duration = Duration::from_secs(24 * 3600);
/// How long a full member pauses anti-entropy after a session. Without a pause, each session would fetch the
/// rejected entries again. The pause doubles up to [`PAUSE_MAX`].
const PAUSE: Backoff = Backoff::new(Duration::from_secs(5), PAUSE_MAX);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the store is still reported as full after a pause, which gives the next session time to check
/// again.
const REPORT_GRACE: Duration = Duration::from_secs(10);
/// Number of rejected entries after which running sessions stop fetching missing keys. A lower count may only
/// mean that some values are too large.
const REFUSED_MAX: usize = 512;

/// A pause of anti-entropy, caused by a full store.
#[derive(Clone, Copy)]
struct Pause {
    /// When the store last rejected an entry that a session had found.
    since: Mono,
    length: Duration,
    /// The store counts as full until it is smaller than this number of bytes. Any overwrite makes it accept
    /// entries for a moment, which must not cancel the pause.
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

impl Pause {
    fn is_still_full(&self, store: StoreLevel) -> bool {
        store.is_full || store.bytes >= self.free_below
    }
}

/// Tracks the entries that a full store rejects, on this member and on its peers.
pub struct Capacity {
    /// Members whose entries this member has rejected.
    refused_writers: Recent<MemberId>,
    /// The writers that were notified within [`NOTICE_INTERVAL`].
    notified: Recent<MemberId>,
    /// Members that reject the entries of this member.
    full_members: Recent<MemberId>,
    /// The number of replicated or restored entries that were rejected since the store became full.
    entries_refused: u64,
    pause: Option<Pause>,
    is_memory_exhausted: bool,
    /// The store size at which a value of the maximum size does not fit.
    limit_bytes: usize,
}

impl Capacity {
    pub(super) fn new(config: &Config) -> Capacity {
        Capacity {
            refused_writers: Recent::new(MEMBERS_MAX, WRITER_TTL),
            notified: Recent::new(MEMBERS_MAX, NOTICE_INTERVAL),
            full_members: Recent::new(MEMBERS_MAX, NOTICE_TTL),
            entries_refused: 0,
            pause: None,
            is_memory_exhausted: false,
            limit_bytes: config.limits.store_bytes_max.saturating_sub(config.limits.value_bytes_max),
        }
    }

    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.is_memory_exhausted = is_exhausted;
    }

    /// The last pause, unless a partition has healed since: this member may have missed deletes, which it
    /// must fetch.
    fn last_pause(&self, heal: &Heal) -> Option<Pause> {
        self.pause.filter(|pause| !heal.has_returned_since(pause.since))
    }

    /// Whether new anti-entropy sessions for entries are paused. A full member never stops them for good,
    /// because it needs the deletes and overwrites of the keys that it holds, and these may free space.
    pub fn skips_repair(&self, now: Mono, store: StoreLevel, heal: &Heal) -> bool {
        self.last_pause(heal)
            .is_some_and(|pause| pause.is_still_full(store) && now < pause.since + pause.length)
    }

    /// Whether running sessions repair only the keys that this member holds.
    pub fn skips_missing(&self, now: Mono, store: StoreLevel, heal: &Heal) -> bool {
        self.pause.is_some_and(|pause| pause.refused >= REFUSED_MAX) && self.skips_repair(now, store, heal)
    }

    /// Whether a recent session found entries that still do not fit in the store.
    pub fn has_missing_entries(&self, now: Mono, store: StoreLevel) -> bool {
        self.pause.is_some_and(|pause| {
            pause.is_still_full(store) && now < pause.since + pause.length + REPORT_GRACE
        })
    }

    /// Begins or extends a pause, because a session with `peer` found an entry that does not fit in the
    /// store.
    pub fn pause_repair(&mut self, now: Mono, peer: MemberId, store: StoreLevel, heal: &Heal) {
        let (length, refused) = match self.last_pause(heal).map(|pause| (now.since(pause.since), pause)) {
            Some((elapsed, last)) if elapsed < last.length => (last.length, last.refused.saturating_add(1)),
            Some((elapsed, last)) if elapsed < last.length + PAUSE_MAX => (PAUSE.next(last.length), 1),
            _ => (PAUSE.first(), 1),
        };
        let is_at_limit = store.bytes >= self.limit_bytes && !self.is_memory_exhausted;
        let free_below = if is_at_limit { store.bytes - store.bytes / 64 } else { usize::MAX };
        self.pause = Some(Pause { since: now, length, free_below, refused, peer });
    }

    /// Cancels the pause that an entry of `peer` caused, because this member has all entries of that peer.
    pub fn end_pause(&mut self, peer: MemberId) {
        self.pause.take_if(|pause| pause.peer == peer);
    }

    pub fn entries_refused(&self) -> u64 {
        self.entries_refused
    }

    /// Counts an entry that did not fit in the store.
    pub fn count_refused(&mut self) {
        self.entries_refused += 1;
    }

    /// Counts a replicated entry that did not fit in the store. Returns whether its writer must be sent
    /// STORE_FULL.
    pub fn record_refused(&mut self, now: Mono, writer: MemberId, roster: &Roster) -> bool {
        self.count_refused();
        if !roster.is_live(writer) {
            return false;
        }
        self.refused_writers.insert(now, writer, ());
        self.notified.insert_new(now, writer)
    }

    /// Returns the writers of rejected entries that must be sent STORE_FULL again.
    pub fn take_due_notices(&mut self, now: Mono, roster: &Roster) -> Vec<MemberId> {
        let writers = self.refused_writers.iter(now).map(|(id, ())| *id);
        writers.filter(|id| roster.is_live(*id) && self.notified.insert_new(now, *id)).collect()
    }

    /// Resets the count of rejected entries and stops notifying their writers.
    pub fn clear_rejections(&mut self) {
        self.entries_refused = 0;
        self.refused_writers = Recent::new(MEMBERS_MAX, WRITER_TTL);
    }

    /// Handles STORE_FULL: `from` rejects the entries of this member.
    pub fn record_full_member(&mut self, now: Mono, from: MemberId) {
        self.full_members.insert(now, from, ());
    }

    /// The names of the live members that reject this member's entries because their store is full.
    pub fn full_members(&self, now: Mono, roster: &Roster) -> Vec<Arc<str>> {
        let ids = self.full_members.iter(now).map(|(id, ())| *id).filter(|id| roster.is_live(*id));
        ids.filter_map(|id| roster.profile(id)).map(|profile| profile.name.clone()).collect()
    }
}
