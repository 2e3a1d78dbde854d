//! A member that has no room for entries of others: what the host says about memory, and how the writers learn of it (STORE_FULL).

use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::budget::Class;
use crate::member::MemberId;
use crate::store::{HeapUse, Intake};
use crate::tables::Recent;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Most members in each table. When full, the oldest makes room.
const MEMBERS_MAX: usize = 256;
/// A writer is notified at most this often.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// A notice counts for this long, so it outlasts the loss of the next one.
const NOTICE_TTL: Duration = Duration::from_secs(15);
/// A writer is notified for this long after its last entry was refused, unless the store has room again.
const WRITER_TTL: Duration = Duration::from_secs(24 * 3600);
/// A member without room pauses anti-entropy for this long after a session, because each session fetches refused entries again. The
/// pause doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A member still reports a full store for this long after a pause, until the next session finds that it has no room.
const REPORT_GRACE: Duration = Duration::from_secs(10);
/// After this many refused entries, running sessions fetch no more missing keys. Fewer may just be values that are too large.
const REFUSED_MAX: usize = 512;

/// A pause of anti-entropy.
#[derive(Clone, Copy)]
struct Pause {
    /// When this member last had no room for an entry that a session found.
    since: Mono,
    length: Duration,
    /// The store has room again below this many bytes. Any overwrite makes a store accept entries for a moment, which does not count.
    room_below: usize,
    /// How many entries were refused during this pause.
    refused: usize,
    /// The member that sent the last refused entry.
    peer: MemberId,
}

pub(super) struct Capacity {
    /// Members whose entries this member has refused.
    refused_writers: Recent<MemberId>,
    /// Those of them that were notified lately.
    notified: Recent<MemberId>,
    /// Members that refuse entries of this member.
    full_members: Recent<MemberId>,
    pause: Option<Pause>,
    is_memory_exhausted: bool,
}

impl Default for Capacity {
    fn default() -> Capacity {
        Capacity {
            refused_writers: Recent::new(MEMBERS_MAX, WRITER_TTL),
            notified: Recent::new(MEMBERS_MAX, NOTICE_INTERVAL),
            full_members: Recent::new(MEMBERS_MAX, NOTICE_TTL),
            pause: None,
            is_memory_exhausted: false,
        }
    }
}

impl Gossip {
    /// While memory is exhausted, entries of others by which the store would grow are refused, as at `limits.storeBytesMax`.
    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.capacity.is_memory_exhausted = is_exhausted;
        self.store.set_memory_exhausted(is_exhausted);
    }

    /// The entries of others that were stored since the previous call.
    pub fn take_intake(&mut self) -> Intake {
        self.store.take_intake()
    }

    /// How much memory the store takes, and has taken since the previous call.
    pub fn take_heap_use(&mut self) -> HeapUse {
        self.store.take_heap_use()
    }

    /// The last pause, unless a member has come back since: this member may have missed deletes during the partition.
    fn last_pause(&self) -> Option<Pause> {
        self.capacity.pause.filter(|pause| !self.heal.has_returned_since(pause.since))
    }

    /// Whether this member takes part in no new session for entries. A full member only pauses, because it needs the deletes and
    /// overwrites of the keys that it holds, and these may free room.
    pub(super) fn skips_repair(&self, now: Now) -> bool {
        self.last_pause()
            .is_some_and(|pause| self.lacks_room(&pause) && now.mono < pause.since + pause.length)
    }

    fn lacks_room(&self, pause: &Pause) -> bool {
        self.store.is_full() || self.store.bytes() >= pause.room_below
    }

    /// Whether the store refuses entries, or has no room for missing ones. Any overwrite makes a store accept entries for a moment.
    pub(super) fn is_store_full(&self, now: Now) -> bool {
        let is_recent = |pause: &Pause| now.mono < pause.since + pause.length + REPORT_GRACE;
        self.store.refuses() || self.capacity.pause.is_some_and(|p| self.lacks_room(&p) && is_recent(&p))
    }

    /// Ends the pause that an entry of `peer` caused, because this member now has all entries of that peer.
    pub(super) fn end_pause(&mut self, peer: MemberId) {
        self.capacity.pause.take_if(|pause| pause.peer == peer);
    }

    /// Whether running sessions repair only the keys that this member holds.
    pub(super) fn skips_missing(&self, now: Now) -> bool {
        self.capacity.pause.is_some_and(|pause| pause.refused >= REFUSED_MAX) && self.skips_repair(now)
    }

    /// Begins or extends a pause, because a session found an entry for which this member has no room.
    pub(super) fn pause_repair(&mut self, now: Now, peer: MemberId) {
        let (length, refused) = match self.last_pause().map(|pause| (now.mono.since(pause.since), pause)) {
            Some((passed, last)) if passed < last.length => (last.length, last.refused.saturating_add(1)),
            Some((passed, last)) if passed < last.length + PAUSE_MAX => ((last.length * 2).min(PAUSE_MAX), 1),
            _ => (PAUSE_MIN, 1),
        };
        let bytes = self.store.bytes();
        let is_at_limit = bytes + self.config.limits.value_bytes_max >= self.config.limits.store_bytes_max;
        let room_below =
            if is_at_limit && !self.capacity.is_memory_exhausted { bytes - bytes / 64 } else { usize::MAX };
        self.capacity.pause = Some(Pause { since: now.mono, length, room_below, refused, peer });
        self.sync.handle_no_room();
    }

    /// Counts an entry that was refused for lack of room, and notifies its writer.
    pub(super) fn record_no_room(&mut self, now: Now, writer: MemberId) {
        self.reports.entries_refused += 1;
        if self.roster.is_living(writer) {
            self.capacity.refused_writers.insert(now.mono, writer, ());
            self.notify_writer(now, writer);
        }
    }

    fn notify_writer(&mut self, now: Now, writer: MemberId) {
        if self.roster.is_living(writer) && self.capacity.notified.insert_new(now.mono, writer) {
            self.post(writer, Message::StoreFull, Class::Members);
        }
    }

    /// Notifies the writers of refused entries again, if that is due. The host calls this every second or two while the store is full.
    pub fn repeat_refusals(&mut self, now: Now) {
        let writers: Vec<MemberId> =
            self.capacity.refused_writers.iter(now.mono).map(|(id, ())| *id).collect();
        writers.into_iter().for_each(|writer| self.notify_writer(now, writer));
    }

    /// Forgets that entries were refused, because the store has room again and anti-entropy brings them.
    pub fn forget_refusals(&mut self) {
        self.reports.entries_refused = 0;
        self.capacity.refused_writers = Recent::new(MEMBERS_MAX, WRITER_TTL);
    }

    pub(super) fn handle_store_full(&mut self, now: Now, from: MemberId) {
        self.capacity.full_members.insert(now.mono, from, ());
    }

    /// The live members that refuse entries of this member for lack of room.
    pub(super) fn full_members(&self, now: Now) -> Vec<Arc<str>> {
        let ids = self.capacity.full_members.iter(now.mono).map(|(id, ())| *id);
        ids.filter(|id| self.roster.is_living(*id)).filter_map(|id| self.name_of(id)).collect()
    }
}
